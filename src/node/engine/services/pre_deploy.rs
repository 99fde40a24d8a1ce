//! `preDeploy`: a command that runs once per cluster before any instance starts with new content. Pure.
//!
//! The command is a ledger run of a cron job that has the service's name and no slots; the lease holder runs it. A node
//! that is about to start an instance reads the cron job's history, and requests the run if it is missing. The ledger
//! accepts each request ID once, from whichever node.
//!
//! The request ID combines a hash of the content with the service's restart count. A restart needs no second run, but
//! redeploying after a failure gets one. The lease holder skips a request that is not for its current revision
//! (`permits`). A node that still needs the run then requests it again, with the number of skips mixed into the ID.
//!
//! The ledger's history is limited, so each revision also records that the command of its parent has succeeded.

pub(crate) mod permits;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{BlobHash, ServiceName};
use narun_core::reason::Reason;
use narun_core::time::Mono;
use narun_core::time::Now;
use narun_crdt::roster::InstanceReport;
use narun_ledger_core::command::{Command, CronKey};
use narun_ledger_core::question::{Account, Answer, Question};
use narun_ledger_core::run::{Run, RunStatus, Trigger};
use narun_spec::ServiceSpec;

use super::{Rev, Service};
use crate::ClusterState;
use crate::backups::outcomes::REBUILD;
use crate::effect::Effect;
use crate::out::Out;
use crate::services::draft::Draft;
use crate::view::RevisionHealth;
use permits::Permits;

/// The polling interval while the command runs. An update is waiting for it.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The polling interval after the command has failed.
const FAILED_EVERY: Duration = Duration::from_secs(5);

/// How long to wait for a response before repeating a request.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// The first request ID of this module. The runner's IDs count up from 0.
const QUESTIONS: u64 = 1 << 63;

type Request = [u8; 16];

/// How many bytes of a request ID identify the content.
const CONTENT_LEN: usize = 12;

/// How many skipped runs count as a failure. The lease holder waits twice as long before each skip, so it has about a
/// minute to learn of a revision.
const SKIPS_MAX: u8 = 8;

/// The state of `preDeploy` for each service whose current revision has one.
#[derive(Debug, Default)]
pub(crate) struct PreDeploys {
    known: BTreeMap<ServiceName, TrackedPreDeploy>,
    pub(crate) permits: Permits,
    asked: u64,
}

#[derive(Debug)]
struct TrackedPreDeploy {
    request: Request,
    state: State,
    /// The request that the ledger lacks.
    missing: Option<Request>,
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

/// What the ledger knows of the command.
enum Found {
    State(State),
    /// The run must be requested with this ID.
    Missing(Request),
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

    /// Returns the services that are due for polling. Their deadlines are removed even if they cannot be settled now.
    pub(crate) fn take_due(&mut self, now: Mono) -> Vec<ServiceName> {
        let take = |(name, known): (&ServiceName, &mut TrackedPreDeploy)| {
            known.due.take_if(|due| *due <= now).map(|_| name.clone())
        };
        self.known.iter_mut().filter_map(take).collect()
    }

    /// Whether a request ID belongs to this module.
    pub(crate) fn asks(id: u64) -> bool {
        (QUESTIONS..u64::MAX).contains(&id)
    }

    /// Handles the response to one of this module's requests. Returns the affected service.
    pub(crate) fn answered(&mut self, now: Mono, id: u64, answer: &Answer) -> Option<ServiceName> {
        self.permits.answered(now, id, answer);
        let (name, known) = self.known.iter_mut().find(|(_, known)| known.question == Some(id))?;
        known.question = None;
        match answer {
            Answer::History(Some(account)) => {
                (known.state, known.missing) = match found(account, &known.request) {
                    Found::State(state) => (state, None),
                    Found::Missing(request) => (State::Waits(Reason::PreDeployPending), Some(request)),
                };
            }
            // A new cron job exists as soon as a node holds its lease.
            Answer::History(None) => known.state = State::Waits(Reason::PreDeployPending),
            // The run was requested.
            Answer::Applied { .. } => {}
            _ => known.state = State::Waits(Reason::PreDeployUnknown),
        }
        known.due = match &known.state {
            State::Done => None,
            State::Waits(_) if known.missing.is_some() => Some(now),
            State::Waits(_) => Some(now + POLL_INTERVAL),
            State::Failed(_) => Some(now + FAILED_EVERY),
        };
        Some(name.clone())
    }

    /// Sends a request to the ledger and returns its ID.
    fn ask(asked: &mut u64, question: Question, out: &mut Out) -> u64 {
        let id = QUESTIONS + *asked;
        *asked += 1;
        out.act(Effect::AskLedger { id, question });
        id
    }
}

fn found(account: &Account, request: &Request) -> Found {
    if has_succeeded(account, request) {
        return Found::State(State::Done);
    }
    if runs_of_content(account, request).any(|run| run.end.is_none()) {
        return Found::State(State::Waits(Reason::PreDeployRunning));
    }
    let ended = account.runs.iter().filter_map(|run| Some((skips_before(run, request)?, run, run.end.as_ref()?)));
    let missing = |skips: u8| {
        let mut request = *request;
        request[CONTENT_LEN] ^= skips;
        match account.asked.iter().any(|asked| asked.request == request) {
            true if account.runs.iter().any(|run| run.started.is_some() && run.end.is_none()) => {
                Found::State(State::Waits(Reason::PreDeployBehind))
            }
            true => Found::State(State::Waits(Reason::PreDeployPending)),
            false => Found::Missing(request),
        }
    };
    let Some((skips, run, end)) = ended.max_by_key(|(skips, ..)| *skips) else { return missing(0) };
    let was_skipped = end.status == RunStatus::Aborted && run.started.is_none();
    if was_skipped && skips + 1 < SKIPS_MAX {
        return missing(skips + 1);
    }
    let how = match (end.status, end.code, end.signal, &end.error) {
        (RunStatus::Lost, ..) => "its node was lost".to_owned(),
        (.., Some(error)) => error.clone(),
        (RunStatus::Aborted, ..) => "it was stopped".to_owned(),
        (_, Some(code), ..) => format!("exited with code {code}"),
        (_, _, Some(signal), _) => format!("ended by signal {signal}"),
        _ => "it was stopped".to_owned(),
    };
    Found::State(State::Failed(Reason::PreDeployFailed { how }))
}

/// The runs for the same content as a request, whatever their restart count.
fn runs_of_content<'a>(account: &'a Account, request: &'a Request) -> impl Iterator<Item = &'a Run> {
    let is_same =
        |run: &&Run| matches!(run.trigger, Trigger::Asked(asked) if asked[..CONTENT_LEN] == request[..CONTENT_LEN]);
    account.runs.iter().filter(is_same)
}

fn has_succeeded(account: &Account, request: &Request) -> bool {
    runs_of_content(account, request).any(|run| run.end.as_ref().is_some_and(|end| end.status == RunStatus::Success))
}

/// If a run is for this request or one of its repetitions, the number of skips that preceded the run.
fn skips_before(run: &Run, request: &Request) -> Option<u8> {
    let Trigger::Asked(mut asked) = run.trigger else { return None };
    let skips = asked[CONTENT_LEN] ^ request[CONTENT_LEN];
    asked[CONTENT_LEN] = request[CONTENT_LEN];
    (asked == *request && skips < SKIPS_MAX).then_some(skips)
}

/// The ID of a revision's first request. Older versions use the same ID.
fn request(rev: &Rev) -> Request {
    let mut request = [0; 16];
    request[..CONTENT_LEN].copy_from_slice(&rev.content_hash.0[..CONTENT_LEN]);
    request[CONTENT_LEN..].copy_from_slice(&rev.revision.generation.to_be_bytes());
    request
}

/// Whether an instance's report shows that `preDeploy` of a revision has failed.
pub(crate) fn shows_failure(one: &InstanceReport, rev: &Rev) -> bool {
    let reason = match &one.pending {
        Some(pending) => pending.reason.as_deref().filter(|_| pending.is(rev.id.number, rev.launch_hash)),
        None => one.error.as_deref().filter(|_| one.launch_hash == rev.launch_hash),
    };
    reason.is_some_and(|reason| matches!(Reason::parse(reason), Reason::PreDeployFailed { .. }))
}

/// Whether a user has stopped or deleted a service since the revision with this number, which ends its command. A
/// deploy or a rollback does not, because few migrations can be interrupted.
pub(crate) fn is_cancelled(service: Option<&Service>, revision: u32) -> bool {
    let interrupts = |rev: &Rev| rev.revision.stopped || rev.revision.parent.is_none();
    service.is_none_or(|service| service.line().take_while(|rev| rev.id.number > revision).any(interrupts))
}

/// The `preDeploy` command of a service's current revision.
pub(crate) struct WantedPreDeploy {
    request: [u8; 16],
    is_done: bool,
    /// Whether an instance on this node waits for the command, and for nothing before it.
    is_awaited_here: bool,
}

impl ClusterState {
    pub(crate) fn wanted_pre_deploy(&self, name: &ServiceName) -> Option<WantedPreDeploy> {
        let has_command = |service: &&Service| service.wants_instances() && !service.current.spec.pre_deploy.is_empty();
        let service = self.services.get(name).filter(has_command)?;
        let is_mine = self.assignments.get(name).into_iter().flatten().any(|assignment| assignment.is_of(&self.me));
        Some(WantedPreDeploy {
            request: request(&service.current),
            is_done: self.is_pre_deployed(service),
            is_awaited_here: is_mine && self.apps.hold(name).is_none(),
        })
    }
}

impl PreDeploys {
    /// Finds out whether the current revision of a service may start, and requests its command's run if there is none.
    pub(crate) fn settle(&mut self, now: Now, name: &ServiceName, wanted: Option<WantedPreDeploy>, out: &mut Out) {
        let Some(WantedPreDeploy { request, is_done, is_awaited_here }) = wanted else {
            self.known.remove(name);
            return;
        };
        let new = || TrackedPreDeploy {
            request,
            state: State::Waits(Reason::PreDeployPending),
            missing: None,
            question: None,
            due: None,
        };
        let known = self.known.entry(name.clone()).or_insert_with(new);
        if known.request != request {
            *known = new();
        }
        if is_done {
            // Forget the request in flight, whose response may be older.
            (known.state, known.due, known.question) = (State::Done, None, None);
            return;
        }
        if !is_awaited_here {
            known.due = None;
            return;
        }
        if known.due.is_some_and(|due| due > now.mono) {
            return;
        }
        let cron_job = CronKey { is_workflow: false, name: name.clone(), node: None };
        let question = match known.missing.take() {
            Some(request) => Question::Propose(Command::RequestRun { cron_job, request, at: now.wall }),
            None => Question::History { cron_job },
        };
        let id = Self::ask(&mut self.asked, question, out);
        (known.question, known.due) = (Some(id), Some(now.mono + ANSWERED_WITHIN));
    }
}

impl ClusterState {
    /// Whether `preDeploy` of the current revision has failed. Only nodes with an instance poll the ledger, each at its
    /// own time, so their reports count as well.
    pub(crate) fn has_pre_deploy_failed(&self, service: &Service) -> bool {
        let mut reported = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        self.pre_deploys.has_failed(&service.name) || reported.any(|one| shows_failure(one, &service.current))
    }

    /// Whether `preDeploy` of the current revision is known to have succeeded, without a request to the ledger.
    pub(crate) fn is_pre_deployed(&self, service: &Service) -> bool {
        let rev = &service.current;
        let known = self.pre_deploys.known.get(&service.name);
        let mut reported = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        known.is_some_and(|known| known.request == request(rev) && known.state == State::Done)
            || service.observed().any(|observed| observed.pre_deployed.contains(&rev.content_hash))
            || reported.any(|one| one.launch_hash == rev.launch_hash && one.run.is_some())
    }

    /// The content hashes that a new revision records as needing no `preDeploy`: that of the current revision if its
    /// command has succeeded, that of the healthy revision that a rollback returns to, and its own if it repeats
    /// either.
    pub(crate) fn newly_pre_deployed(&self, service: &Service, spec: &ServiceSpec, draft: &Draft) -> Vec<BlobHash> {
        let is_target = |rev: &&Rev| {
            Some(rev.id) == draft.like && self.outcomes(service).health(rev) == Some(RevisionHealth::Healthy)
        };
        let current = Some(&service.current).filter(|_| draft.cause == REBUILD || self.is_pre_deployed(service));
        let target = service.history.iter().find(is_target).filter(|rev| !rev.spec.pre_deploy.is_empty());
        // A rollback may have other values than its target, and scaling may declare the volumes of an image.
        let repeated = target.or(current.filter(|rev| draft.cause == "scale" && !rev.spec.pre_deploy.is_empty()));
        let own = repeated.and_then(|rev| {
            let mut spec = spec.clone();
            self.declare_image_volumes(&mut spec);
            let own = self.revision(&spec, draft.clone(), None).content_hash(&spec, &rev.files);
            (own != rev.content_hash).then_some(own)
        });
        let done = current.into_iter().chain(target);
        done.filter(|rev| !rev.spec.pre_deploy.is_empty()).map(|rev| rev.content_hash).chain(own).collect()
    }
}
