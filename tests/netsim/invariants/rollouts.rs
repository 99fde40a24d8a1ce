//! What the keepers of one host have done for rollouts.

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, RunId, ServiceName};
use narun_core::plan::{Kept, LaunchPlan};

use super::one_run::STARTS_FIRST;
use crate::program::{Program, mark_in};

/// A `preDeploy` command, with the mark of its deploy and a hash of its launch and its files.
type Command = (ServiceName, String, BlobHash);

/// The first signal to a `start-first` run, and whether no other run could serve in its place.
type Stop = (ServiceName, RunId, bool);

#[derive(Default)]
pub(crate) struct Evidence {
    commands: Vec<Command>,
    stops: Vec<Stop>,
    /// The `start-first` runs that were asked to stop.
    retiring: BTreeSet<RunId>,
}

impl Evidence {
    /// Records the start of a program. A run can be stopped before that.
    pub(crate) fn started(&mut self, plan: &LaunchPlan) {
        if !plan.instead.is_empty() && narun_core::ids::job_digits(&plan.instance.service).is_none() {
            // With a live `onChange`, the launch hash does not cover the files.
            let files: Vec<_> = plan.files.iter().map(|file| file.content.file_name()).collect();
            let content = BlobHash::of(format!("{} {files:?}", plan.launch_hash).as_bytes());
            self.commands.push((plan.instance.service.clone(), mark_in(&plan.args), content));
        }
    }

    /// Records a signal to a run. `held` are all runs of the keeper.
    pub(crate) fn signalled<'a>(&mut self, stopped: &Kept, mut held: impl Iterator<Item = &'a Kept>) {
        let plan = &stopped.plan;
        let starts_first = plan.instead.is_empty() && plan.env.iter().any(|(name, _)| name == STARTS_FIRST);
        if !starts_first || stopped.ended.is_some() || !self.retiring.insert(plan.run) {
            return;
        }
        // A run that has exited counts until the node acknowledges the exit, because the node may not know of it.
        let serves =
            |other: &Kept| other.plan.instance == plan.instance && is_well(other) && !self.is_retiring(&other.plan.run);
        // A replaceable instance may have moved to another host.
        let is_alone = !plan.replaceable && !held.any(serves);
        self.stops.push((plan.instance.service.clone(), plan.run, is_alone));
    }

    /// Whether a `start-first` run was asked to stop. Its revision may start again before it has exited.
    pub(crate) fn is_retiring(&self, run: &RunId) -> bool {
        self.retiring.contains(run)
    }

    /// The commands and the stops since the last call.
    pub(crate) fn take(&mut self) -> (Vec<Command>, Vec<Stop>) {
        (std::mem::take(&mut self.commands), std::mem::take(&mut self.stops))
    }
}

/// Whether a run is an instance that has started and passes its health check.
fn is_well(kept: &Kept) -> bool {
    kept.plan.instead.is_empty() && !kept.is_starting && Program::of_args(&kept.plan.args) != Some(Program::Sick)
}
