//! Decides whether a plan may be applied, and replaces plans that were encrypted again. Pure.
//!
//! A plan describes changes to a state that only applies change. It is valid if no other run of the workflow has been
//! applying a plan at any time since the step that made it was started. Two applies therefore never overlap. A step
//! that was included with `uses` also counts for the workflow that defines it.

use narun_core::ids::{WorkflowName, WorkflowRunId};

use super::{Entry, Machine};
use crate::command::{CommandError, Reply};
use crate::workflow_run::{ResealedPlan, WorkflowRun, WorkflowRunStep};

/// The error of a step whose plan is not valid any more.
pub(super) const STALE_PLAN: &str =
    "another plan was applied after this one was made: use `narun workflow run` to plan again";

/// The workflows for which a step applies a plan.
fn applies_for<'a>(run: &'a WorkflowRun, step: &'a WorkflowRunStep) -> impl Iterator<Item = &'a WorkflowName> {
    step.applies.into_iter().flat_map(|_| [&run.new.workflow].into_iter().chain(&step.defined_in))
}

impl Machine {
    /// Whether a step may start, as far as its plan is concerned.
    pub(super) fn may_apply(&self, run: &WorkflowRun, step: &WorkflowRunStep) -> bool {
        let Some(plan) = step.applies.and_then(|plan| run.steps.get(plan as usize)) else { return true };
        let Some(end) = &plan.end else { return true };
        let table = &self.state.workflow_runs;
        if !self.state.is_upgraded || bug!(AppliesOverlap) {
            return table.applied.get(&run.new.workflow).is_none_or(|(at, by)| *by == run.new.id || *at < end.index);
        }
        let made = if plan.begun_index > 0 { plan.begun_index } else { end.index };
        applies_for(run, step).all(|workflow| {
            let last = match table.applied.get(workflow) {
                Some((at, by)) if *by != run.new.id => Some(at),
                _ => table.applied_before.get(workflow),
            };
            let is_applying = |other: &WorkflowRun| {
                let mut open = other.steps.iter().filter(|step| step.is_open());
                other.new.id != run.new.id && open.any(|step| applies_for(other, step).any(|name| name == workflow))
            };
            last.is_none_or(|last| *last < made) && !self.open_runs().any(is_applying)
        })
    }

    /// Whether a step applies a plan, and another run has been applying one since log index `since`.
    pub(super) fn has_other_applied(&self, run: &WorkflowRun, step: &WorkflowRunStep, since: u64) -> bool {
        let mut last = applies_for(run, step).filter_map(|workflow| self.state.workflow_runs.applied.get(workflow));
        last.any(|(at, by)| *by != run.new.id && *at > since)
    }

    /// Records that a step starts or ends, if it applies a plan.
    pub(super) fn note_apply(&mut self, entry: Entry, id: &WorkflowRunId, step: u32) {
        let Some(run) = self.workflow_run(id) else { return };
        let step = run.steps.get(step as usize).into_iter();
        for workflow in step.flat_map(|step| applies_for(run, step)).cloned().collect::<Vec<_>>() {
            let table = &mut self.state.workflow_runs;
            let before = table.applied.insert(workflow.clone(), (entry.index, *id));
            if let Some((at, _)) = before.filter(|(_, by)| by != id && self.state.is_upgraded) {
                table.applied_before.insert(workflow, at);
            }
        }
    }

    pub(super) fn reseal_plan(&mut self, entry: Entry, plan: &ResealedPlan) -> Result<Reply, CommandError> {
        let run = self.workflow_run(&plan.workflow_run).filter(|run| run.end.is_none()).ok_or(CommandError::NoJob)?;
        let end = run.steps.get(plan.step as usize).and_then(|step| step.end.as_ref());
        if !end.is_some_and(|end| end.report.plan.is_some() && end.readers == plan.before) {
            return Err(CommandError::PassedOver);
        }
        self.change_workflow_run(entry, &plan.workflow_run, |run| {
            if let Some(end) = &mut run.steps[plan.step as usize].end {
                end.readers.clone_from(&plan.readers);
                end.report.plan.iter_mut().for_each(|stored| stored.sealed.clone_from(&plan.sealed));
            }
        });
        Ok(Reply::Done)
    }
}
