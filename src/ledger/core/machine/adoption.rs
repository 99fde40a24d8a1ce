//! Adopts the attempts of a node that returns after the ledger has given them up. Pure.
//!
//! An adopted attempt is current again under its old fence, and its node reports the result as usual. The ledger
//! refuses if anything has relied on the loss: a retry, a cancellation, a replacing slot, a later step, or another
//! holder of the attempt's lock. The node then stops the attempt, because its renewals do not list it.

use std::collections::BTreeSet;

use narun_core::ids::{NodeKey, RunId, WorkflowRunId};
use narun_spec::workflow::graph::Outcome;

use super::slots::OPEN_MAX;
use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::CronKey;
use crate::job::Job;
use crate::run::Run;
use crate::runner::{attempt_of, runs_of_attempt};
use crate::workflow_run::{StepOf, WorkflowRun, WorkflowRunStep};

impl Machine {
    /// Adopts the lost attempts of `node` that are among `attempts`.
    pub(super) fn adopt(&mut self, entry: Entry, node: &NodeKey, attempts: &[RunId]) {
        let attempts: BTreeSet<RunId> = attempts.iter().copied().collect();
        let is_held = |run: &Run| attempts.contains(&attempt_of(run.id, run.fence));
        let jobs = attempts.iter().flat_map(|attempt| self.state.jobs.all.range(runs_of_attempt(*attempt)));
        for id in jobs.filter(|(_, job)| is_held(&job.run)).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.adopt_job(entry, node, &id);
        }
        let is_of_node = |run: &Run| run.node == Some(*node);
        let concerned = self.state.cron_jobs.iter().filter(|(_, cron_job)| cron_job.lost.iter().any(is_of_node));
        for key in concerned.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.change(entry, &key, |cron_job| {
                let lost: Vec<Run> = cron_job.lost.extract_if(.., |run| is_of_node(run)).collect();
                lost.into_iter().filter(is_held).for_each(|run| cron_job.adopt(run));
            });
        }
    }

    /// Makes the latest attempt of a job current again, if it was lost with `node` and is not superseded.
    pub(super) fn adopt_job(&mut self, entry: Entry, node: &NodeKey, id: &RunId) {
        let Some(job) = self.job(id).filter(|job| job.lost_on == Some(*node)) else { return };
        // A step whose job is queued for a rerun has not ended.
        if let Some(step) = job.new.step.filter(|_| job.run.end.is_some()) {
            if !self.may_resume(step, node) {
                return self.supersede_job(entry, id);
            }
            self.resume(entry, step);
        }
        let orphaned = self.session_of(node).is_none().then_some(entry.time);
        self.change_job(entry, id, |job| {
            let run = &mut job.run;
            run.reruns -= u32::from(run.end.is_none());
            (run.node, run.end, run.is_started, run.orphaned) = (Some(*node), None, true, orphaned);
            (job.lost_on, job.expires, job.is_surplus, job.is_held) = (None, None, false, false);
        });
    }

    /// Rules out the adoption of a job's lost attempt.
    pub(super) fn supersede_job(&mut self, entry: Entry, id: &RunId) {
        if self.job(id).is_some_and(|job| job.lost_on.is_some()) {
            self.change_job(entry, id, |job| job.lost_on = None);
        }
    }

    /// Whether the loss of a step has had no consequence except that other steps were skipped or queued.
    fn may_resume(&self, of: StepOf, node: &NodeKey) -> bool {
        let Some(run) = self.workflow_run(&of.workflow_run) else { return false };
        let Some(step) = run.steps.get(of.step as usize) else { return false };
        let Some(lost) = step.end.as_ref().filter(|end| end.outcome == Outcome::Lost).map(|end| end.index) else {
            return false;
        };
        let is_consequence = |other: &WorkflowRunStep| {
            (other.begun_index > lost && self.queued_job(other).is_none())
                || other.end.as_ref().is_some_and(|end| end.outcome == Outcome::Cancelled)
        };
        let is_successor = |other: &WorkflowRun| {
            let is_in_group =
                run.new.group.as_ref().zip(other.new.group.as_ref()).is_some_and(|(a, b)| a.name == b.name);
            let has_taken_over = run.end.is_some() && is_in_group && other.new.id != run.new.id && other.changed > lost;
            has_taken_over || other.new.like == Some(run.new.id)
        };
        // Nodes remove the workspaces of a finished run, unless one of its steps is using them.
        let has_workspaces = run.end.is_none()
            || run.workspaces.values().all(|holder| holder == node && !step.link.workspace.is_empty());
        !run.is_cancelled
            && !run.steps.iter().any(is_consequence)
            && !self.runs_of(&run.new.workflow).any(is_successor)
            && !self.has_other_applied(run, step, lost)
            && has_workspaces
            && (run.end.is_none() || self.is_last_slot(run))
    }

    /// The job of a step, if no node has had it and queueing it has had no other effect.
    fn queued_job(&self, step: &WorkflowRunStep) -> Option<&Job> {
        self.job(&step.run?).filter(|job| job.run.attempt == 0 && job.run.end.is_none() && step.applies.is_none())
    }

    /// Whether no later slot has a run, if a finished run belongs to a slot.
    fn is_last_slot(&self, run: &WorkflowRun) -> bool {
        let is_last = |cron_job: &CronJob| {
            cron_job.open.is_empty() && cron_job.ended.back().is_some_and(|last| last.workflow_run == Some(run.new.id))
        };
        run.new.claim.is_none() || self.cron_job(&CronKey::of_workflow(&run.new.workflow)).is_ok_and(is_last)
    }

    /// Undoes the end of a lost step, what has happened to other steps since, and the end of its run.
    fn resume(&mut self, entry: Entry, of: StepOf) {
        let Some(steps) = self.workflow_run(&of.workflow_run).map(|run| &run.steps) else { return };
        let Some(lost) = steps[of.step as usize].end.as_ref().map(|end| end.index) else { return };
        let later = steps.iter().enumerate().filter(|(_, step)| step.begun_index > lost);
        let queued: Vec<_> =
            later.filter_map(|(number, step)| Some((number, self.queued_job(step)?.new.clone()))).collect();
        queued.iter().for_each(|(_, job)| self.remove_job(entry.index, &job.id));
        self.reopen_slot(entry, &of.workflow_run);
        self.change_workflow_run(entry, &of.workflow_run, |run| {
            run.steps[of.step as usize].end = None;
            for step in &mut run.steps {
                step.end.take_if(|end| end.outcome == Outcome::Skipped && end.index > lost);
            }
            for (number, job) in queued {
                let step = &mut run.steps[number];
                (step.job, step.run, step.begun, step.begun_index) = (Some(Box::new(job)), None, None, 0);
            }
            (run.end, run.expires, run.archives_until, run.resumed) = (None, None, None, entry.index);
        });
    }

    fn reopen_slot(&mut self, entry: Entry, id: &WorkflowRunId) {
        let Some(run) = self.workflow_run(id).filter(|run| run.end.is_some() && run.new.claim.is_some()) else {
            return;
        };
        self.change(entry, &CronKey::of_workflow(&run.new.workflow), |cron_job| {
            cron_job.open.extend(cron_job.ended.pop_back().map(|run| Run { end: None, ..run }));
        });
    }
}

impl CronJob {
    pub(super) fn remember_lost(&mut self, run: Run) {
        if self.lost.len() == OPEN_MAX {
            self.lost.remove(0);
        }
        self.lost.push(run);
    }

    /// Rules out the adoption of a run's lost attempt.
    pub(super) fn supersede(&mut self, run: &RunId) {
        self.lost.retain(|lost| lost.id != *run);
    }

    fn adopt(&mut self, lost: Run) {
        let run = Run { is_started: true, orphaned: None, ..lost };
        if let Some(at) = self.position(&run.id) {
            // The run is waiting for a rerun.
            self.open[at] = run;
        } else if self.open.len() < OPEN_MAX {
            self.ended.retain(|ended| ended.id != run.id);
            let at = self.open.iter().position(|open| open.fence > run.fence).unwrap_or(self.open.len());
            self.open.insert(at, run);
        }
    }
}
