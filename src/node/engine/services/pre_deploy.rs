//! `preDeploy`: a command that runs once per cluster before any instance starts with new content. Pure.
//!
//! The command is a ledger run of a cron job that has the service's name and no slots; the lease holder runs it. A node
//! that is about to start an instance reads the cron job's history, and requests the run if it is missing. The ledger
//! accepts each request ID once, from whichever node.
//!
//! The request ID combines a hash of the content with the service's restart count. A restart needs no second run, but
//! redeploying after a failure gets one.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::reason::Reason;
use narun_core::time::Mono;
use narun_crdt::revision::Revision;
use narun_ledger::command::{Command, CronKey};
use narun_ledger::question::{Account, Answer, Question};
use narun_ledger::run::{Run, RunStatus, Trigger};

use super::{Rev, Service};
use crate::Engine;
use crate::effect::Effect;
use crate::out::Out;

/// The polling interval while the command runs. An update is waiting for it.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// The polling interval after the command has failed.
const FAILED_EVERY: Duration = Duration::from_secs(5);

/// How long to wait for a response before repeating a request.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// The first request ID of this module. The runner's IDs count up from 0.
const QUESTIONS: u64 = 1 << 63;

type Request = [u8; 16];

/// How many bytes of a request ID identify the content.
const CONTENT_LEN: usize = 12;

/// The state of `preDeploy` for each service whose current revision has one.
#[derive(Debug, Default)]
pub(crate) struct PreDeploys {
    known: BTreeMap<ServiceName, Known>,
    asked: u64,
}

#[derive(Debug)]
struct Known {
    request: Request,
    state: State,
    /// The ledger has no such run.
    is_missing: bool,
    /// The ID of the request in flight.
    question: Option<u64>,
    /// When to poll again, or `None` if that is up to another node.
    due: Option<Mono>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    Done,
    /// Why instances have to wait.
    Waits(Reason),
    Failed(Reason),
}

impl PreDeploys {
    /// Why no instance of a revision can be started yet, or `None` if one can.
    pub(crate) fn trouble(&self, rev: &Rev) -> Option<&Reason> {
        let known = self.known.get(&rev.spec.name).filter(|known| known.request == request(rev))?;
        match &known.state {
            State::Done => None,
            State::Waits(why) | State::Failed(why) => Some(why),
        }
    }

    /// Whether `preDeploy` has failed for the current revision of a service.
    pub(crate) fn has_failed(&self, name: &ServiceName) -> bool {
        self.known.get(name).is_some_and(|known| matches!(known.state, State::Failed(_)))
    }

    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.known.values().filter_map(|known| known.due).min()
    }

    /// The services that are due for polling.
    pub(crate) fn due(&self, now: Mono) -> impl Iterator<Item = &ServiceName> {
        self.known.iter().filter(move |(_, known)| known.due.is_some_and(|due| due <= now)).map(|(name, _)| name)
    }

    /// Whether a request ID belongs to this module.
    pub(crate) fn asks(id: u64) -> bool {
        (QUESTIONS..u64::MAX).contains(&id)
    }

    /// Handles the response to one of this module's requests. Returns the affected service.
    pub(crate) fn answered(&mut self, now: Mono, id: u64, answer: &Answer) -> Option<ServiceName> {
        let (name, known) = self.known.iter_mut().find(|(_, known)| known.question == Some(id))?;
        known.question = None;
        match answer {
            Answer::History(account) => {
                let state = found(account.as_ref(), &known.request);
                // A new cron job exists as soon as a node holds its lease.
                known.is_missing = state.is_none() && account.is_some();
                known.state = state.unwrap_or(State::Waits(Reason::PreDeployPending));
            }
            // The run was requested.
            Answer::Applied { .. } => {}
            _ => known.state = State::Waits(Reason::PreDeployUnknown),
        }
        known.due = match &known.state {
            State::Done => None,
            State::Waits(_) if known.is_missing => Some(now),
            State::Waits(_) => Some(now + LOOK_EVERY),
            State::Failed(_) => Some(now + FAILED_EVERY),
        };
        Some(name.clone())
    }
}

/// The state of the command, or `None` if no node has run it.
fn found(account: Option<&Account>, request: &Request) -> Option<State> {
    let runs = || account.into_iter().flat_map(|account| &account.runs);
    let is_same =
        |run: &&Run, len: usize| matches!(run.trigger, Trigger::Asked(asked) if asked[..len] == request[..len]);
    let has_worked = |run: &Run| run.end.as_ref().is_some_and(|end| end.status == RunStatus::Success);
    if runs().filter(|run| is_same(run, CONTENT_LEN)).any(has_worked) {
        return Some(State::Done);
    }
    let run = runs().find(|run| is_same(run, request.len()))?;
    let Some(end) = &run.end else { return Some(State::Waits(Reason::PreDeployRunning)) };
    let how = match (end.status, end.code, end.signal, &end.error) {
        (RunStatus::Lost, ..) => "its node was lost".to_owned(),
        (.., Some(error)) => error.clone(),
        (_, Some(code), ..) => format!("exited with code {code}"),
        (_, _, Some(signal), _) => format!("ended by signal {signal}"),
        _ => "it was stopped".to_owned(),
    };
    Some(State::Failed(Reason::PreDeployFailed { how }))
}

fn request(rev: &Rev) -> Request {
    let revision = Revision { generation: 0, ..rev.revision.clone() };
    let content = revision.launch_hash(&rev.spec, &rev.files, &[]);
    let mut request = [0; 16];
    request[..CONTENT_LEN].copy_from_slice(&content.0[..CONTENT_LEN]);
    request[CONTENT_LEN..].copy_from_slice(&rev.revision.generation.to_be_bytes());
    request
}

impl Engine {
    /// Whether `preDeploy` of the current revision has failed. Only nodes with an instance poll the ledger, each at its
    /// own time, so their reports count as well.
    pub(crate) fn has_pre_deploy_failed(&self, service: &Service) -> bool {
        let current = service.current.id.number;
        let mut reasons =
            self.known.reports(&service.name).flat_map(|(_, report)| &report.instances).filter_map(|one| {
                match &one.pending {
                    Some(pending) => pending.reason.as_deref().filter(|_| pending.revision == current),
                    None => one.error.as_deref().filter(|_| one.launch_hash == service.current.launch_hash),
                }
            });
        self.pre_deploys.has_failed(&service.name)
            || reasons.any(|reason| matches!(Reason::parse(reason), Reason::PreDeployFailed { .. }))
    }

    /// Checks whether the current revision of a service may start.
    pub(crate) fn settle_pre_deploy(&mut self, name: &ServiceName, out: &mut Out) {
        let has_command = |service: &&Service| service.wants_instances() && !service.current.spec.pre_deploy.is_empty();
        let Some(service) = self.services.get(name).filter(has_command) else {
            self.pre_deploys.known.remove(name);
            return;
        };
        let rev = &service.current;
        let request = request(rev);
        let now = self.now.mono;
        let new = || Known {
            request,
            state: State::Waits(Reason::PreDeployPending),
            is_missing: false,
            question: None,
            due: None,
        };
        let known = self.pre_deploys.known.entry(name.clone()).or_insert_with(new);
        if known.request != request {
            *known = new();
        }
        if known.state == State::Done {
            return;
        }
        // A revision that has started on any node may start here, even if the ledger is unreachable.
        let reported = self.known.reports(name).flat_map(|(_, report)| &report.instances);
        if reported.into_iter().any(|one| one.launch_hash == rev.launch_hash && one.run.is_some()) {
            (known.state, known.due) = (State::Done, None);
            return;
        }
        let is_mine = self
            .assignments
            .get(name)
            .is_some_and(|assignments| assignments.iter().any(|assignment| assignment.is_of(&self.me)));
        if !is_mine {
            known.due = None;
            return;
        }
        if known.due.is_some_and(|due| due > now) {
            return;
        }
        let cron_job = CronKey { is_workflow: false, name: name.clone(), node: None };
        let question = match std::mem::take(&mut known.is_missing) {
            true => Question::Propose(Command::RequestRun { cron_job, request, at: self.now.wall }),
            false => Question::History { cron_job },
        };
        let id = QUESTIONS + self.pre_deploys.asked;
        self.pre_deploys.asked += 1;
        (known.question, known.due) = (Some(id), Some(now + ANSWERED_WITHIN));
        out.act(Effect::AskLedger { id, question });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::solo_cluster::SoloCluster;

    const WEB: &str = "{name: web, tag: v1, args: [a], preDeploy: [./app, migrate]}";

    /// The commands and programs started since the last call.
    fn started(cluster: &mut SoloCluster) -> Vec<(Vec<String>, narun_core::ids::RunId)> {
        cluster.launched.drain(..).map(|plan| (plan.instead, plan.run)).collect()
    }

    #[test]
    fn a_command_runs_once_before_anything_of_its_revision() {
        let mut cluster = SoloCluster::with(WEB);
        cluster.wait(Duration::from_secs(3));
        let first = started(&mut cluster);
        let [(command, run)] = &first[..] else { panic!("{first:?}") };
        assert_eq!(command[..], ["./app", "migrate"]);
        cluster.end(*run, 0);
        cluster.wait(Duration::from_secs(3));
        let next = started(&mut cluster);
        assert!(matches!(&next[..], [(instead, _)] if instead.is_empty()), "{next:?}");

        // A restart replaces the instance and runs no command.
        let service = ServiceName::new("web").unwrap();
        cluster.node.request(crate::input::Request::Restart { service }).unwrap();
        cluster.wait(Duration::from_secs(3));
        assert!(started(&mut cluster).iter().all(|(instead, _)| instead.is_empty()));

        // A failed command is reported, replaces nothing, and runs again with the next deploy.
        let second = WEB.replace("[a]", "[b]");
        for _ in 0..2 {
            cluster.node.deploy(&second).unwrap();
            cluster.wait(Duration::from_secs(3));
            let again = started(&mut cluster);
            let [(command, run)] = &again[..] else { panic!("{again:?}") };
            assert_eq!(command.len(), 2);
            cluster.end(*run, 3);
            cluster.wait(Duration::from_secs(10));
            assert!(started(&mut cluster).is_empty());
            let pending = cluster.node.engine.view().instances[0].pending.clone().unwrap();
            assert!(pending.cannot_start && pending.reason.unwrap().contains("exited with code 3"));
        }
    }

    #[test]
    fn a_failure_is_known_from_reports_alone() {
        let has_failed = |cluster: &mut SoloCluster| {
            // A node without an instance of the service never polls the ledger.
            let engine = &mut cluster.node.engine;
            let polled = std::mem::take(&mut engine.pre_deploys);
            let has_failed =
                engine.has_pre_deploy_failed(engine.services.get(&ServiceName::new("web").unwrap()).unwrap());
            engine.pre_deploys = polled;
            has_failed
        };
        let mut cluster = SoloCluster::with(WEB);
        cluster.wait(Duration::from_secs(3));
        assert!(!has_failed(&mut cluster));
        let run = started(&mut cluster)[0].1;
        cluster.end(run, 3);
        cluster.wait(Duration::from_secs(3));
        assert!(has_failed(&mut cluster));
    }
}
