//! Builds a [`Survey`]. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{NodeKey, WorkflowName};
use narun_spec::workflow::graph::Outcome;

use super::Machine;
use crate::job::{JobBody, NewJob};
use crate::question::FAILED_MAX;
use crate::run::ERROR_LEN_MAX;
use crate::survey::{FailedWorkflow, Survey, SurveyScope, UNSTARTED_MAX, WaitingJobs, WaitingPlan, Work};
use crate::time::LedgerTime;
use crate::workflow_run::WorkflowRun;

/// How long a job must have waited to be listed. Nodes evaluate a new class of jobs within a second or two.
const WAITING_AFTER: Duration = Duration::from_secs(5);

/// Maximum groups of waiting jobs. Each includes a body.
const WAITING_MAX: usize = 16;

/// Maximum entries of [`Survey::on_node`]. A departure waits until the list is empty.
const ON_NODE_MAX: usize = 1_000;

/// How many of a workflow's newest runs are searched for a success or an unattended failure.
const RUNS_SEARCHED_MAX: usize = 50;

/// The share of a limit, in percent, from which it is reported.
const FULL_FROM: u64 = 90;

impl Machine {
    /// `time` is the leader's current time. The state machine's own time advances only with new entries.
    pub fn survey(&self, scope: SurveyScope, time: LedgerTime) -> Survey {
        let workflows = self.index.workflow_runs.of_workflows.keys();
        let usage = self.job_usage().into_iter().chain(self.workflow_usage());
        let restored = self.open_runs().filter(|run| run.is_restored && run.brief().question.is_some());
        Survey {
            restored: restored.map(|run| (run.new.workflow.clone(), run.new.id)).collect(),
            failed: self.failed(),
            unreported: self.unreported_workflows(),
            interrupted_states: self.interrupted_states().take(FAILED_MAX).collect(),
            failed_workflows: workflows.filter_map(|name| self.failed_workflow(name)).take(FAILED_MAX).collect(),
            waiting: self.waiting_jobs(time),
            held: self.index.jobs.held.iter().map(|(queue, jobs)| (queue.clone(), jobs.len() as u64)).collect(),
            full: usage.filter(|usage| usage.used * 100 >= usage.max * FULL_FROM).collect(),
            plans: self.open_runs().flat_map(waiting_plans).collect(),
            on_node: scope.node.map(|node| self.work_on(&node)).unwrap_or_default(),
            unstarted: if scope.with_unstarted { self.unstarted() } else { Vec::new() },
        }
    }

    fn failed_workflow(&self, workflow: &WorkflowName) -> Option<FailedWorkflow> {
        let decides = |run: &&WorkflowRun| match run.end.map(|end| end.outcome) {
            Some(Outcome::Succeeded) => true,
            Some(Outcome::Failed) => run.new.is_unattended || run.new.slot.is_some(),
            _ => false,
        };
        let run = self.runs_of(workflow).take(RUNS_SEARCHED_MAX).find(decides)?;
        let end = run.end.filter(|end| end.outcome == Outcome::Failed)?;
        let (step, mut error) = run.first_failure()?;
        error.truncate(error.floor_char_boundary(ERROR_LEN_MAX));
        Some(FailedWorkflow { workflow: workflow.clone(), run: run.new.id, at: end.at, step: step.to_owned(), error })
    }

    fn waiting_jobs(&self, time: LedgerTime) -> Vec<WaitingJobs> {
        let firsts = self.lines().filter_map(|line| Some((self.job(&line.places.first()?.2)?, line.places.len())));
        let is_old = |since: LedgerTime| since + WAITING_AFTER <= time;
        let mut firsts: Vec<_> = firsts.filter(|(job, _)| job.pin.is_none() && is_old(job.run.claimed)).collect();
        firsts.sort_unstable_by_key(|(job, _)| job.number);
        let waiting = firsts.into_iter().take(WAITING_MAX).map(|(job, count)| WaitingJobs {
            first: self.work_of(&job.new),
            body: self.body_of(&job.new),
            count: count as u64,
        });
        waiting.collect()
    }

    fn work_of(&self, job: &NewJob) -> Work {
        match job.step.and_then(|of| self.workflow_run(&of.workflow_run)) {
            Some(run) => Work::WorkflowRun(run.new.workflow.clone(), run.new.id),
            None => Work::Job(job.id),
        }
    }

    fn work_on(&self, node: &NodeKey) -> Vec<Work> {
        let jobs = self.index.jobs.on.get(node).into_iter().flatten();
        let mut work: BTreeSet<Work> = jobs.filter_map(|id| self.job(id)).map(|job| self.work_of(&job.new)).collect();
        for key in self.index.runs.get(node).into_iter().flatten() {
            let open = self.cron_job(key).into_iter().flat_map(|cron_job| &cron_job.open);
            let here = open.filter(|run| run.node == Some(*node) && !run.is_waiting());
            work.extend(here.map(|run| Work::Run(key.name.clone(), run.id)));
        }
        let needs_workspace = |run: &&WorkflowRun| {
            run.steps.iter().any(|step| step.end.is_none() && run.workspaces.get(&step.link.workspace) == Some(node))
        };
        let runs = self.open_runs().filter(needs_workspace);
        work.extend(runs.map(|run| Work::WorkflowRun(run.new.workflow.clone(), run.new.id)));
        work.into_iter().take(ON_NODE_MAX).collect()
    }

    fn unstarted(&self) -> Vec<(Work, JobBody)> {
        // A running job may get another attempt.
        let jobs = self.state.jobs.all.values().filter(|job| {
            job.run.end.is_none() && (!job.run.is_started || job.run.attempt < job.run.attempts_allowed())
        });
        let steps = self.open_runs().flat_map(|run| &run.steps).filter_map(|step| step.job.as_deref());
        let mut classes = BTreeMap::new();
        for job in jobs.map(|job| &job.new).chain(steps) {
            classes.entry(job.class).or_insert(job);
        }
        classes.into_values().take(UNSTARTED_MAX).map(|job| (self.work_of(job), self.body_of(job))).collect()
    }
}

fn waiting_plans(run: &WorkflowRun) -> impl Iterator<Item = WaitingPlan> {
    let unapplied = run.steps.iter().filter(|step| step.end.is_none()).filter_map(|step| step.applies);
    unapplied.collect::<BTreeSet<u32>>().into_iter().filter_map(|number| {
        let step = run.steps.get(number as usize)?;
        let end = step.end.as_ref().filter(|end| end.report.plan.is_some())?;
        Some(WaitingPlan {
            workflow: run.new.workflow.clone(),
            run: run.new.id,
            step: number,
            node: end.node,
            begun: step.begun.unwrap_or(end.at),
            readers: end.readers.clone(),
        })
    })
}
