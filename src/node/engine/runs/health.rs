//! What this node reports about its keeper, and about programs that the ledger does not show. Pure.

use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::time::Mono;
use narun_crdt::roster::HostProblem;

use crate::runs::Runs;
use crate::view::LeftoverRun;
use crate::{ClusterState, Dirty};

/// The maximum number of runs in each list. The lists are part of the node's facts, which every member stores.
const LISTED_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) is_keeper_silent: bool,
    /// The runs that continue although their schedules were deleted, or the ledger has closed them.
    pub(crate) leftovers: Vec<(ServiceName, RunId)>,
    /// The attempts that were killed and have not exited.
    stuck: Vec<InstanceId>,
}

impl Health {
    pub(crate) fn problems(&self) -> impl Iterator<Item = HostProblem> {
        let keeper = self.is_keeper_silent.then(|| HostProblem {
            message: "the keeper does not respond: this node starts and stops no programs".to_owned(),
            hint: "narun replaces the keeper and its instances within a minute, unless the keeper is waiting for a \
                   disk; check the disk if this lasts"
                .to_owned(),
        });
        let stuck = self.stuck.iter().filter(|_| !self.is_keeper_silent).map(|instance| HostProblem {
            message: format!("a run of `{}` does not exit: its processes have ignored SIGKILL", instance.service),
            hint: "they are waiting in the kernel, usually for a disk or a network file system".to_owned(),
        });
        keeper.into_iter().chain(stuck)
    }
}

impl Runs {
    pub(super) fn set_keeper_silent(&mut self, is_silent: bool, dirty: &mut Dirty) {
        self.health.is_keeper_silent = is_silent;
        self.runner.set_keeper_silent(is_silent);
        dirty.cluster = true;
    }

    /// Updates the lists of runs in this node's facts. Returns whether they have changed.
    pub(crate) fn update_health(&mut self, now: Mono, is_caught_up: bool) -> bool {
        // Until this node has caught up, any schedule could seem to be deleted.
        let leftovers = self.runner.leftovers(&self.specs).filter(|_| is_caught_up).take(LISTED_MAX);
        let leftovers: Vec<_> = leftovers.map(|(name, run)| (name.clone(), run)).collect();
        let stuck: Vec<_> = self.attempts.stuck(now).take(LISTED_MAX).cloned().collect();
        let is_changed = leftovers != self.health.leftovers || stuck != self.health.stuck;
        (self.health.leftovers, self.health.stuck) = (leftovers, stuck);
        is_changed
    }
}

impl ClusterState {
    /// The leftover runs of the members that are up.
    pub(crate) fn leftover_runs(&self) -> Vec<LeftoverRun> {
        let of_members = self.nodes.members().iter().flat_map(|(key, member)| {
            let runs = self.reports.facts(key).into_iter().flat_map(|facts| &facts.leftover_runs);
            let runs = runs.filter(|_| self.is_up(key));
            runs.map(|(schedule, run)| LeftoverRun { schedule: schedule.clone(), run: *run, node: member.name.clone() })
        });
        of_members.collect()
    }
}
