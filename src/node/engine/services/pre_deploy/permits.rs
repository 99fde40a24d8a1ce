//! Decides whether the lease holder executes a `preDeploy` run that it has claimed. Pure.
//!
//! The runner claims every request, including those of a deploy that has lost or was replaced, and those for content
//! whose command has succeeded since. The ledger allows one open run at a time. A history that contains the claimed run
//! therefore also contains the final result of every earlier run, even if a follower served it.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{RunId, ServiceName};
use narun_core::time::Mono;
use narun_ledger_core::command::CronKey;
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::run::{Run, Trigger};

use super::{ANSWERED_WITHIN, CONTENT_LEN, PreDeploys, Request, SKIPS_MAX, has_succeeded, request, skips_before};
use crate::ClusterState;
use crate::out::Out;
use crate::services::{Rev, Service};

/// The delay before the history is read again if it lacks the claimed run. A follower is milliseconds behind.
const READ_AGAIN: Duration = Duration::from_millis(50);

/// How long the lease holder waits for a request's revision to become current, before the first skip. The request can
/// overtake the gossip of its revision.
const FIRST_SKIP_AFTER: Duration = Duration::from_millis(250);

/// The claimed runs that have not started yet.
#[derive(Debug, Default)]
pub(crate) struct Permits {
    claimed: BTreeMap<RunId, Claimed>,
}

#[derive(Debug)]
struct Claimed {
    request: Request,
    /// When the run is skipped, unless its revision is current by then.
    skip_at: Mono,
    earlier: Earlier,
}

/// What is known of the earlier runs for the same content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Earlier {
    /// The history is read at `due`, unless the request in flight is answered first.
    Unknown {
        question: Option<u64>,
        due: Mono,
    },
    Succeeded,
    NoneSucceeded,
}

/// What to do with a claimed run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Permit {
    Run,
    Wait,
    /// Do not start the command, for this reason.
    Skip(&'static str),
}

impl Permits {
    pub(crate) fn next_deadline(&self, now: Mono) -> Option<Mono> {
        let due = |claimed: &Claimed| match claimed.earlier {
            Earlier::Unknown { due, .. } => Some(due),
            Earlier::Succeeded | Earlier::NoneSucceeded => Some(claimed.skip_at).filter(|at| *at > now),
        };
        self.claimed.values().filter_map(due).min()
    }

    /// Handles a response, if it is to one of this module's requests.
    pub(super) fn answered(&mut self, now: Mono, id: u64, answer: &Answer) {
        let is_asked =
            |claimed: &Claimed| matches!(claimed.earlier, Earlier::Unknown { question, .. } if question == Some(id));
        let Some((run, claimed)) = self.claimed.iter_mut().find(|(_, claimed)| is_asked(claimed)) else { return };
        claimed.earlier = match answer {
            Answer::History(Some(account)) if account.runs.iter().any(|listed| listed.id == *run) => {
                if has_succeeded(account, &claimed.request) { Earlier::Succeeded } else { Earlier::NoneSucceeded }
            }
            _ => Earlier::Unknown { question: None, due: now + READ_AGAIN },
        };
    }
}

/// The current revision of a service, if the run was requested for it.
pub(crate) fn requested<'a>(service: &'a Service, run: &Run) -> Option<&'a Rev> {
    let current = &service.current;
    let is_requested = !current.spec.pre_deploy.is_empty() && skips_before(run, &request(current)).is_some();
    (is_requested && !bug!(PreDeployForAnyRequest)).then_some(current)
}

impl PreDeploys {
    /// Reads the history for each `preDeploy` run that is waiting to start on this node.
    pub(crate) fn settle_permits(&mut self, now: Mono, waiting: Vec<(ServiceName, RunId, Trigger)>, out: &mut Out) {
        let Self { permits, asked, .. } = self;
        permits.claimed.retain(|claimed, _| waiting.iter().any(|(_, run, _)| run == claimed));
        for (name, run, trigger) in waiting {
            let Trigger::Asked(request) = trigger else { continue };
            let claimed = permits.claimed.entry(run).or_insert_with(|| {
                // No real restart count reaches this byte, so it holds the number of skips alone.
                let skips = request[CONTENT_LEN] % SKIPS_MAX;
                let skip_at = now + FIRST_SKIP_AFTER * (1 << skips);
                Claimed { request, skip_at, earlier: Earlier::Unknown { question: None, due: now } }
            });
            if matches!(claimed.earlier, Earlier::Unknown { due, .. } if due <= now) {
                let id = Self::ask(
                    asked,
                    Question::History { cron_job: CronKey { is_workflow: false, name, node: None } },
                    out,
                );
                claimed.earlier = Earlier::Unknown { question: Some(id), due: now + ANSWERED_WITHIN };
            }
        }
    }
}

impl ClusterState {
    /// Whether a claimed run may start. It does not wait beyond `until`.
    pub(crate) fn pre_deploy_permit(&self, name: &ServiceName, run: &Run, until: Mono) -> Permit {
        if bug!(PreDeployForAnyRequest) {
            return Permit::Run;
        }
        let now = self.now.mono;
        let Some(claimed) = self.pre_deploys.permits.claimed.get(&run.id) else {
            return Permit::Skip("no deploy requested it");
        };
        let is_current = self.services.get(name).is_some_and(|it| it.wants_instances() && requested(it, run).is_some());
        match claimed.earlier {
            Earlier::Succeeded => Permit::Skip("an earlier run has succeeded"),
            Earlier::NoneSucceeded if is_current => Permit::Run,
            Earlier::NoneSucceeded if now >= claimed.skip_at => {
                Permit::Skip("its revision is not current on the node that holds the lease")
            }
            Earlier::Unknown { .. } if now >= until => Permit::Skip("the ledger's history is unavailable"),
            Earlier::NoneSucceeded | Earlier::Unknown { .. } => Permit::Wait,
        }
    }
}
