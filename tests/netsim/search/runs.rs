//! The programs that the keepers run, as an observer of the hosts sees them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::LaunchPlan;

use super::history::Running;
use crate::files::value_of;
use crate::program::{Program, mark_in};
use crate::world::World;

/// A program that has lived this long has not failed at its start.
const STEADY_AFTER: Duration = Duration::from_secs(4);

pub(super) struct Run {
    pub(super) host: usize,
    pub(super) plan: LaunchPlan,
    pub(super) program: Program,
    pub(super) since: Instant,
    is_stopping: bool,
}

#[derive(Default)]
pub(super) struct Runs(pub(super) BTreeMap<RunId, Run>);

impl Run {
    pub(super) fn service(&self) -> &ServiceName {
        &self.plan.instance.service
    }

    pub(super) fn mark(&self) -> String {
        mark_in(&self.plan.args)
    }

    /// Whether this is neither a job, a run of a schedule nor a `preDeploy` command.
    pub(super) fn is_instance(&self) -> bool {
        !self.plan.is_ledger_run && self.plan.instead.is_empty()
    }

    pub(super) fn is_steady(&self) -> bool {
        self.is_instance() && self.program.stays() && self.since.elapsed() >= STEADY_AFTER
    }

    /// The values of the secrets that the program was started with.
    pub(super) fn values(&self) -> Vec<String> {
        self.plan.secrets.iter().map(|secret| value_of(&secret.sealed)).collect()
    }
}

impl Runs {
    /// Looks at the keepers, and returns the runs that have started since the last look.
    pub(super) fn look(&mut self, world: &World) -> Vec<RunId> {
        let (mut before, mut started) = (std::mem::take(&mut self.0), Vec::new());
        for (host, it) in world.hosts.iter().enumerate() {
            it.keeper.each_program(|plan, program, is_stopping| {
                let run = before.remove(&plan.run).unwrap_or_else(|| {
                    started.push(plan.run);
                    Run { host, plan: plan.clone(), program, since: Instant::now(), is_stopping }
                });
                self.0.insert(plan.run, Run { is_stopping, ..run });
            });
        }
        started
    }

    pub(super) fn instances<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = &'a Run> {
        self.0.values().filter(move |run| run.is_instance() && run.service() == service)
    }

    /// What each service runs, if all its instances run the same, have done so for a while and are not stopping, and
    /// one of them is on a host that `is_known` selects.
    pub(super) fn steady(&self, is_known: impl Fn(usize) -> bool) -> Running {
        let of_service = |run: &Run| {
            let same = (run.mark(), run.values());
            let is_same = |other: &Run| {
                other.is_steady()
                    && other.program.serves()
                    && !other.is_stopping
                    && (other.mark(), other.values()) == same
            };
            self.instances(run.service())
                .all(is_same)
                .then(|| (run.service().clone(), (run.mark(), run.values(), run.plan.revision)))
        };
        self.0.values().filter(|run| run.is_instance() && is_known(run.host)).filter_map(of_service).collect()
    }
}
