//! Concurrency groups: the runs of a workflow that must not overlap. Pure.
//!
//! A run joins its group in the entry that completes it, and leaves in the entry that finishes it. Only the run that
//! joined first may start steps. Each other run is queued behind the one that joined before it.

use narun_core::ids::WorkflowRunId;
use narun_spec::workflow::graph::Outcome;

use super::{Entry, Machine};
use crate::command::CommandError;
use crate::workflow_run::{NewWorkflowRun, StepEnd, WorkflowRun};

/// Maximum number of unfinished runs in a group, so that one stuck run does not fill the ledger with its queue.
pub const GROUP_RUNS_MAX: usize = 100;

impl Machine {
    /// The unfinished runs of the group that `new` names, in the order in which they joined.
    fn group_of(&self, new: &NewWorkflowRun) -> Vec<&WorkflowRun> {
        let Some(group) = &new.group else { return Vec::new() };
        let is_member = |run: &&WorkflowRun| {
            (run.new.workflow == new.workflow || bug!(StepGroupsShared))
                && run.new.group.as_ref().is_some_and(|other| other.name == group.name)
        };
        let mut members: Vec<&WorkflowRun> = self.open_runs().filter(is_member).collect();
        members.sort_by_key(|run| run.joined);
        members
    }

    /// Checks that the group of a new run has space for it. A run that cancels the others makes space.
    pub(super) fn check_group(&self, new: &NewWorkflowRun) -> Result<(), CommandError> {
        let queues = new.group.as_ref().is_some_and(|group| !group.cancels);
        if queues && self.group_of(new).len() >= GROUP_RUNS_MAX { Err(CommandError::GroupFull) } else { Ok(()) }
    }

    /// Puts a run whose last steps have arrived at the end of its group, if it has one.
    pub(super) fn join_group(&mut self, entry: Entry, id: &WorkflowRunId) {
        let Some(new) = self.workflow_run(id).map(|run| &run.new) else { return };
        let Some(cancels) = new.group.as_ref().map(|group| group.cancels) else { return };
        let earlier: Vec<&WorkflowRun> = self.group_of(new).into_iter().filter(|run| run.new.id != *id).collect();
        let behind = earlier.last().map(|run| run.new.id).filter(|_| !bug!(StepGroupIgnored));
        // A second cancellation would stop the steps that clean up after the first.
        let superseded = earlier.iter().filter(|run| cancels && !run.is_cancelled).map(|run| run.new.id);
        let superseded: Vec<WorkflowRunId> = superseded.collect();
        self.change_workflow_run(entry, id, |run| (run.joined, run.behind) = (entry.index, behind));
        for other in superseded {
            self.change_workflow_run(entry, &other, |run| run.superseded_by = Some(*id));
            // Cannot fail: the run exists.
            let _ = self.cancel_workflow_run(entry, &other);
        }
    }

    /// Cancels a queued run. It has done nothing that steps with `always` could clean up, so it finishes at once.
    pub(super) fn cancel_queued(&mut self, entry: Entry, id: &WorkflowRunId) {
        self.change_workflow_run(entry, id, |run| {
            for step in run.steps.iter_mut().filter(|step| step.end.is_none()) {
                (step.job, step.end) = (None, Some(StepEnd::new(Outcome::Skipped, entry.wall)));
            }
            run.is_cancelled = true;
            run.finish(entry, Outcome::Cancelled);
        });
        self.tell_workflow_run(entry, id, false);
        self.end_slot(entry, id);
        self.leave_group(entry, id);
    }

    /// Closes the gap in the queue if the run has finished.
    pub(super) fn leave_group(&mut self, entry: Entry, id: &WorkflowRunId) {
        let Some(run) = self.workflow_run(id).filter(|run| run.end.is_some()) else { return };
        let members = self.group_of(&run.new);
        let Some(at) = members.iter().position(|run| run.behind == Some(*id)) else { return };
        let (next, behind) = (members[at].new.id, members[..at].last().map(|run| run.new.id));
        self.change_workflow_run(entry, &next, |run| run.behind = behind);
    }
}
