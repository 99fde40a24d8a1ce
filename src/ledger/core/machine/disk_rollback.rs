//! What happens to unfinished work when the ledger continues from a rolled-back disk. Pure.
//!
//! Anything that was due or waiting in the restored state may have run since, so none of it starts by itself.

use narun_core::ids::{RunId, WorkflowRunId};
use narun_core::time::Wall;
use narun_spec::workflow::graph::Outcome;

use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{Command, CronKey, Stamped};
use crate::event_queue::EventQueue;
use crate::rules::Rules;
use crate::run::{Gap, GapReason, OnNodeLoss, RunStatus};
use crate::time::Slot;
use crate::workflow_run::{StepEnd, WorkflowRunStep};

/// The error of work whose outcome the restored state does not have.
const RESTORED: &str = "the ledger was restored from a backup that was made before this ended: it may have run";

impl Machine {
    /// Continues at `index` without the decisions made after the rolled-back state. Slots up to `now` may already have
    /// run, so they are skipped. Queued jobs are held, and runs that only wait for an approval keep waiting. All other
    /// unfinished work counts as lost.
    ///
    /// # Panics
    ///
    /// Under the same conditions as [`Machine::apply`].
    pub fn pass_over(&mut self, index: u64, now: Wall) {
        self.apply(index, &Stamped { at: self.time(), command: Command::Tick, wall: now });
        let entry = Entry { index, time: self.state.time, wall: now };
        let upto = Slot::at(now);
        self.state.floor = self.state.floor.max(upto);
        for key in self.state.cron_jobs.keys().cloned().collect::<Vec<CronKey>>() {
            self.change(entry, &key, |cron_job| cron_job.pass_over(entry, upto));
        }
        if bug!(RestoredWorkRuns) {
            return;
        }
        if self.rules() >= Rules::V0_14 {
            self.state.event_queue = EventQueue::after(index);
        }
        // Until the ledger is upgraded, these decide the slots of workflows.
        self.state.workflow_runs.slots.values_mut().for_each(|last| *last = upto.max(*last));
        let unfinished = self.state.jobs.all.values().filter(|job| job.run.end.is_none());
        for id in unfinished.map(|job| job.run.id).collect::<Vec<RunId>>() {
            self.hold_or_lose(entry, &id);
        }
        for id in self.open_runs().map(|run| run.new.id).collect::<Vec<WorkflowRunId>>() {
            // A queued run is lost too, so no queue remains.
            self.hold_or_lose_run(entry, &id);
        }
    }

    fn hold_or_lose(&mut self, entry: Entry, id: &RunId) {
        let has_ended = self.change_job(entry, id, |job| {
            let may_rerun = job.run.on_node_loss == OnNodeLoss::Rerun && !job.is_cancelled;
            job.is_held = job.new.step.is_none() && (job.run.node.is_none() || may_rerun);
            if !job.is_held {
                job.give_up(entry, RunStatus::Lost, Some(RESTORED.to_owned()));
            } else if job.run.node.is_some() {
                job.run.reruns += 1;
                job.queue_again(None);
            }
            !job.is_held
        });
        if has_ended == Some(true) {
            self.has_ended(entry, id);
        }
    }

    /// A run that only waits for approvals is marked, because it continues only if a user decides so. Any other run
    /// ends without its remaining steps. A user can retry it, which plans and asks for approvals again.
    fn hold_or_lose_run(&mut self, entry: Entry, id: &WorkflowRunId) {
        let is_upgraded = self.state.is_upgraded;
        let is_due = self.workflow_run(id).is_some_and(|run| run.moves().is_some());
        self.change_workflow_run(entry, id, |run| {
            let is_idle = run.steps.iter().all(|step| step.awaits_approval() || !step.is_open());
            // Steps that the leader has not started yet do not wait for the approval.
            if is_idle && run.steps.iter().any(WorkflowRunStep::awaits_approval) && !is_due {
                run.is_restored = true;
                return;
            }
            let lost = StepEnd { error: Some(RESTORED.to_owned()), ..StepEnd::new(Outcome::Lost, entry.wall) };
            for step in run.steps.iter_mut().filter(|step| step.end.is_none()) {
                (step.job, step.end) = (None, Some(lost.clone()));
            }
            run.new.is_unattended = is_upgraded;
            let is_failed = run.first_failure().is_some();
            run.finish(entry, if is_failed { Outcome::Failed } else { Outcome::Cancelled });
        });
    }
}

impl CronJob {
    fn pass_over(&mut self, entry: Entry, upto: Slot) {
        self.asked.clear();
        while !self.open.is_empty() {
            self.give_up(entry, 0, RunStatus::Lost);
        }
        if self.cursor < upto && !bug!(RestoredSlotsRun) {
            // The number of slots is not known here.
            let first = Slot(self.cursor.0 + 1);
            self.record_gap(Gap { first, last: upto, count: 0, reason: GapReason::Missed });
            self.cursor = upto;
        }
    }
}
