//! Connects the slots of scheduled workflows to their runs. Pure.
//!
//! A workflow's schedule is a cron job like any other. The node that claims a slot starts the workflow run under the
//! claim's fence, and the entry that completes the run takes the claim over from the node. If the node is lost before
//! that entry, another node gets a new fence for the slot, so exactly one of them can start a run.
//!
//! Until the ledger is upgraded, the leader names the slot in the run itself, as 0.12.1 does. The second half of this
//! file has those rules.

use narun_core::ids::{RunId, WorkflowName, WorkflowRunId};
use narun_crdt::document::RevisionId;
use narun_spec::workflow::graph::Outcome;

use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{CommandError, CronKey};
use crate::run::{Fence, OnNodeLoss, Overlap, Run, RunEnd, RunStatus, Trigger};
use crate::time::Slot;
use crate::workflow_run::{NewWorkflowRun, WorkflowRun};

impl Machine {
    /// Checks that the claim of a scheduled run, if it has one, is still valid.
    pub(super) fn check_claim(&self, new: &NewWorkflowRun) -> Result<(), CommandError> {
        let Some((run, fence)) = new.claim else { return Ok(()) };
        let cron_job = self.cron_job(&CronKey::of_workflow(&new.workflow))?;
        let current = cron_job.current(&run, fence).filter(|at| !cron_job.open[*at].is_waiting());
        current.map(drop).ok_or(CommandError::PassedOver)
    }

    /// Makes the slot's run follow a workflow run whose last steps have arrived.
    pub(super) fn take_claim(&mut self, entry: Entry, id: &WorkflowRunId) {
        let Some(NewWorkflowRun { workflow, claim: Some((run, _)), .. }) = self.workflow_run(id).map(|run| &run.new)
        else {
            return;
        };
        let (key, run) = (CronKey::of_workflow(workflow), *run);
        self.change(entry, &key, |cron_job| {
            for run in cron_job.open.iter_mut().filter(|open| open.id == run) {
                (run.workflow_run, run.node, run.orphaned) = (Some(*id), None, None);
                (run.started, run.is_started) = (Some(entry.wall), true);
            }
        });
        self.cancel_replaced(entry, &key);
    }

    /// Cancels the workflow runs of slots that a later slot replaces.
    pub(super) fn cancel_replaced(&mut self, entry: Entry, key: &CronKey) {
        let open = self.cron_job(key).into_iter().flat_map(|cron_job| &cron_job.open);
        let replaced = open.filter(|run| run.is_replaced).filter_map(|run| self.workflow_run(&run.workflow_run?));
        // A second cancellation would stop the steps that clean up after the first.
        let replaced: Vec<WorkflowRunId> = replaced.filter(|run| !run.is_cancelled).map(|run| run.new.id).collect();
        for id in replaced {
            // Cannot fail: the run exists.
            let _ = self.cancel_workflow_run(entry, &id);
        }
    }

    /// Ends the run of a slot if its workflow run has finished.
    pub(super) fn end_slot(&mut self, entry: Entry, id: &WorkflowRunId) {
        let Some((run, end)) = self.workflow_run(id).and_then(|run| Some((run, run.end?))) else { return };
        let key = CronKey::of_workflow(&run.new.workflow);
        let Ok(cron_job) = self.cron_job(&key) else { return };
        let Some(at) = cron_job.open.iter().position(|open| open.workflow_run == Some(*id)) else { return };
        let status = match end.outcome {
            Outcome::Succeeded | Outcome::Skipped => RunStatus::Success,
            Outcome::Cancelled if cron_job.open[at].is_replaced => RunStatus::Replaced,
            Outcome::Cancelled | Outcome::Rejected => RunStatus::Cancelled,
            Outcome::Failed | Outcome::TimedOut | Outcome::Lost => RunStatus::Failure,
        };
        let error = run.first_failure().map(|(step, error)| format!("step `{step}`: {error}"));
        let end = RunEnd { status, at: end.at, code: None, signal: None, error, started: None }.shortened();
        self.change(entry, &key, |cron_job| cron_job.finish(at, end));
    }

    /// Makes a workflow's new cron job continue from the slots that were decided before the upgrade.
    pub(super) fn take_over_slots(&self, entry: Entry, workflow: &WorkflowName, cron_job: &mut CronJob) {
        let last = self.state.workflow_runs.slots.get(workflow).filter(|_| !bug!(EarlierSlotsForgotten));
        cron_job.cursor = cron_job.cursor.max(last.copied().unwrap_or_default());
        cron_job.open.extend(self.open_slots(workflow).filter_map(|WorkflowRun { new, .. }| {
            Some(Run {
                id: RunId(new.id.0),
                trigger: Trigger::Slot(new.slot?),
                scheduled: new.slot?.wall(),
                revision: RevisionId { number: new.revision, hash: [0; 4] },
                node: None,
                fence: Fence(entry.index),
                attempt: 1,
                attempts_max: 1,
                on_node_loss: OnNodeLoss::Rerun,
                claimed: entry.time,
                started: Some(new.at),
                is_started: true,
                orphaned: None,
                is_replaced: false,
                end: None,
                last_failure: None,
                reruns: 0,
                workflow_run: Some(new.id),
            })
        }));
    }

    /// Checks the slot that a new run names. If the slot is skipped, returns the open run that caused the skip.
    pub(super) fn skip_slot(&mut self, new: &NewWorkflowRun) -> Result<Option<WorkflowRunId>, CommandError> {
        let Some(slot) = new.slot else { return Ok(None) };
        self.is_next_slot(&new.workflow, slot)?;
        let open = self.open_slot(&new.workflow).filter(|_| new.overlap == Overlap::Skip);
        if open.is_some() {
            self.state.workflow_runs.slots.insert(new.workflow.clone(), slot);
        }
        Ok(open)
    }

    fn is_next_slot(&self, workflow: &WorkflowName, slot: Slot) -> Result<(), CommandError> {
        if self.state.is_upgraded && !bug!(BothSchedulersRun) {
            return Err(CommandError::Cursor(slot));
        }
        let last = self.state.workflow_runs.slots.get(workflow).copied().filter(|last| *last >= slot);
        last.map_or(Ok(()), |last| Err(CommandError::Cursor(last)))
    }

    /// Returns an open scheduled run of the workflow.
    fn open_slot(&self, workflow: &WorkflowName) -> Option<WorkflowRunId> {
        self.open_slots(workflow).next().map(|run| run.new.id)
    }

    fn open_slots(&self, workflow: &WorkflowName) -> impl Iterator<Item = &WorkflowRun> {
        self.open_runs().filter(move |run| run.new.slot.is_some() && run.new.workflow == *workflow)
    }

    /// Decides the slot of a run whose last steps are arriving. This cannot happen earlier: the sending node may be
    /// lost partway, and another node then starts the same slot. If the run is skipped, removes it and returns the open
    /// run that caused the skip.
    pub(super) fn take_slot(
        &mut self,
        entry: Entry,
        id: &WorkflowRunId,
    ) -> Result<Option<WorkflowRunId>, CommandError> {
        let Some((workflow, slot, overlap)) = self.workflow_run(id).and_then(|workflow_run| {
            Some((workflow_run.new.workflow.clone(), workflow_run.new.slot?, workflow_run.new.overlap))
        }) else {
            return Ok(None);
        };
        if let Err(error) = self.is_next_slot(&workflow, slot) {
            self.remove_workflow_run(id);
            return Err(error);
        }
        self.state.workflow_runs.slots.insert(workflow.clone(), slot);
        match (self.open_slot(&workflow), overlap) {
            (Some(open), Overlap::Skip) => {
                self.remove_workflow_run(id);
                return Ok(Some(open));
            }
            (Some(open), Overlap::Replace) => drop(self.cancel_workflow_run(entry, &open)),
            (_, Overlap::Allow) | (None, _) => {}
        }
        Ok(None)
    }
}
