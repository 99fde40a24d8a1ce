//! The lifecycle of workflow runs: start, progress, end and removal. Pure.
//!
//! A step starts on the leader's command, and the same log entry submits its job. The entry that ends the job also ends
//! the step. No step is therefore started twice, whichever node leads.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{NodeKey, RunId, WorkflowName, WorkflowRunId};
use narun_spec::workflow::flat::{name_in, seen_from, trusted_prefix};
use narun_spec::workflow::graph::{Facts, Link, Moves, Now, Outcome, next, steps_seen};
use narun_spec::workflow::recipe::{Archive, Context, Report, Seen};
use narun_spec::workflow::{INPUTS_LEN_MAX, STEPS_MAX, fail_fast_error, filled_prompt, title};

use super::plans::STALE_PLAN;
use super::workflow_index::Sums;
use super::{Entry, Machine};
use crate::command::{CommandError, Reply};
use crate::job::{Job, Pin};
use crate::question::Happened;
use crate::rules::Rules;
use crate::run::RunStatus;
use crate::survey::{Limit, Usage};
use crate::workflow_run::{
    ApprovalDecision, NewWorkflowRun, StepEnd, TEXT_LEN_MAX, WorkflowRun, WorkflowRunEnd, WorkflowRunMoves,
    WorkflowRunStep, approval, texts_len,
};

/// Maximum number of unfinished workflow runs.
const OPEN_MAX: usize = 1_000;

/// Maximum total size of all workflow runs, in bytes. Finished runs are evicted to make space for new ones.
const ALL_LEN_MAX: usize = 64 << 20;

/// Maximum total size of a run's step outputs, in bytes, so that they fit on a later step's command line.
const OUTPUTS_LEN_MAX: usize = 48 << 10;

/// How long a finished run is kept.
const KEPT: Duration = Duration::from_secs(30 * 24 * 3_600);

/// How long the archives of a finished run are kept: long enough for a retry after a weekend.
const ARCHIVES_KEPT: Duration = Duration::from_secs(3 * 24 * 3_600);

/// Maximum number of archives across all runs. The full list is sent to every node.
const ARCHIVES_MAX: usize = 1_024;

/// How long the steps of a run may take to arrive. After that, the sending node is assumed lost.
const ARRIVES_WITHIN: Duration = Duration::from_secs(60);

impl Machine {
    pub(super) fn start_workflow_run(&mut self, entry: Entry, new: &NewWorkflowRun) -> Result<Reply, CommandError> {
        let known = self.index.workflow_runs.requests.get(&new.request).copied();
        if let Some(id) = known.or(self.state.workflow_runs.all.contains_key(&new.id).then_some(new.id)) {
            if id == new.id || self.workflow_run(&id).is_some_and(|workflow_run| workflow_run.is_whole) {
                return Ok(Reply::Submitted(vec![RunId(id.0)]));
            }
            // The request is being repeated, and the node that first sent it may be lost.
            self.remove_workflow_run(&id);
        }
        if new.text.len() > TEXT_LEN_MAX || texts_len(&new.inputs) > INPUTS_LEN_MAX {
            return Err(CommandError::Malformed);
        }
        if self.index.workflow_runs.open.len() >= OPEN_MAX {
            return Err(CommandError::Full);
        }
        if let Some(open) = self.skip_slot(new)? {
            return Ok(Reply::Skipped(RunId(open.0)));
        }
        self.check_start(new)?;
        self.state.workflow_runs.count += 1;
        let workflow_run = WorkflowRun {
            new: new.clone(),
            number: self.state.workflow_runs.count,
            steps: Vec::new(),
            is_whole: false,
            is_cancelled: false,
            end: None,
            expires: Some(entry.time + ARRIVES_WITHIN),
            changed: entry.index,
            brief: None,
            workspaces: BTreeMap::new(),
            archives_until: None,
            is_restored: false,
            joined: 0,
            behind: None,
            superseded_by: None,
            resumed: 0,
        };
        self.index.workflow_runs.add(&workflow_run);
        self.state.workflow_runs.all.insert(new.id, Arc::new(workflow_run));
        self.evict_for_workflow_runs();
        Ok(Reply::Submitted(vec![RunId(new.id.0)]))
    }

    /// Starts a run with all its steps, or changes nothing.
    pub(super) fn submit_workflow_run(
        &mut self,
        entry: Entry,
        new: &NewWorkflowRun,
        steps: &[WorkflowRunStep],
    ) -> Result<Reply, CommandError> {
        let reply = self.start_workflow_run(entry, new)?;
        if self.workflow_run(&new.id).is_some_and(|run| !run.is_whole) {
            self.add_steps(entry, &new.id, 0, steps, true).inspect_err(|_| self.remove_workflow_run(&new.id))?;
        }
        Ok(reply)
    }

    /// Checks that no other run has taken this run's place. Repeated when the run's last steps arrive.
    fn check_start(&self, new: &NewWorkflowRun) -> Result<(), CommandError> {
        self.check_claim(new)?;
        self.check_group(new)?;
        let Some(original) = new.original.filter(|_| !bug!(RetriedTwice)) else { return Ok(()) };
        let has_won = |run: &&WorkflowRun| {
            run.is_whole
                && run.new.original == Some(original)
                && run.end.is_none_or(|end| end.outcome == Outcome::Succeeded)
        };
        self.runs_of(&new.workflow).find(has_won).map_or(Ok(()), |run| Err(CommandError::Retried(run.new.id)))
    }

    /// The runs of a workflow, newest first.
    pub(super) fn runs_of(&self, workflow: &WorkflowName) -> impl Iterator<Item = &WorkflowRun> {
        let index = &self.index.workflow_runs;
        let numbers = index.of_workflows.get(workflow).into_iter().flatten().rev();
        numbers.filter_map(|number| self.workflow_run(index.numbers.get(number)?))
    }

    /// The unfinished runs that have all their steps.
    pub(super) fn open_runs(&self) -> impl Iterator<Item = &WorkflowRun> {
        self.index.workflow_runs.open.iter().filter_map(|(_, id)| self.workflow_run(id)).filter(|run| run.is_whole)
    }

    /// How much of each limit the unfinished runs use.
    pub(super) fn workflow_usage(&self) -> [Usage; 2] {
        let index = &self.index.workflow_runs;
        let len = index.open.iter().filter_map(|(_, id)| index.sums.get(id)).map(|sums| sums.all).sum();
        [(Limit::WorkflowRuns, index.open.len(), OPEN_MAX), (Limit::WorkflowBytes, len, ALL_LEN_MAX)]
            .map(|(limit, used, max)| Usage { limit, used: used as u64, max: max as u64 })
    }

    /// Adds steps to an incomplete run. Steps that the run already has are skipped, so a repeated command counts once.
    pub(super) fn add_steps(
        &mut self,
        entry: Entry,
        id: &WorkflowRunId,
        from: u32,
        steps: &[WorkflowRunStep],
        is_last: bool,
    ) -> Result<Reply, CommandError> {
        let workflow_run = self.workflow_run(id).ok_or(CommandError::NoJob)?;
        let (from, count) = (from as usize, workflow_run.steps.len());
        if workflow_run.is_whole {
            return Ok(Reply::Done);
        }
        let known = count.checked_sub(from).ok_or(CommandError::Malformed)?;
        let all = from + steps.len();
        let is_sound = |step: &WorkflowRunStep| {
            (step.job.is_some() || step.question.is_some() || step.end.is_some())
                && step.run.is_none()
                && step.begun.is_none()
        };
        if all > STEPS_MAX || !steps.iter().all(is_sound) {
            return Err(CommandError::Malformed);
        }
        let [_, bytes] = self.workflow_usage();
        let added: usize = steps.iter().skip(known).map(WorkflowRunStep::len).sum();
        let is_full = self.state.is_upgraded && bytes.used + added as u64 > bytes.max;
        let checked = if is_full { Err(CommandError::Full) } else { self.check_start(&workflow_run.new) };
        checked.inspect_err(|_| self.remove_workflow_run(id))?;
        if is_last && let Some(open) = self.take_slot(entry, id)? {
            return Ok(Reply::Skipped(RunId(open.0)));
        }
        self.change_workflow_run(entry, id, |workflow_run| {
            workflow_run.steps.extend(steps.iter().skip(known).cloned());
            workflow_run.is_whole = is_last;
            if is_last {
                workflow_run.expires = None;
            }
        });
        if is_last {
            self.join_group(entry, id);
            self.take_claim(entry, id);
        }
        self.evict_for_workflow_runs();
        Ok(Reply::Done)
    }

    /// Applies the leader's decisions. They may be based on stale state, so those that do not apply any more are
    /// skipped.
    pub(super) fn advance(&mut self, entry: Entry, moves: &[WorkflowRunMoves]) -> Reply {
        for WorkflowRunMoves { workflow_run: id, starts, skips, end, resumed } in moves {
            let is_current = |run: &&WorkflowRun| run.may_move() && run.resumed == *resumed;
            let Some(workflow_run) = self.workflow_run(id).filter(is_current) else { continue };
            let is_waiting =
                |number: &&u32| workflow_run.steps.get(**number as usize).is_some_and(WorkflowRunStep::waits);
            // The run may have been cancelled since.
            let may_begin = |number: &&u32| {
                !workflow_run.is_cancelled
                    || workflow_run.steps[**number as usize].link.is_always
                    || bug!(StepsOutliveCancel)
            };
            let starts: Vec<u32> = starts.iter().filter(is_waiting).filter(may_begin).copied().collect();
            let skips: Vec<u32> = skips.iter().filter(is_waiting).copied().collect();
            let (starts, overtaken): (Vec<u32>, Vec<u32>) = starts
                .into_iter()
                .partition(|number| self.may_apply(workflow_run, &workflow_run.steps[*number as usize]));
            let jobs = starts.iter().filter_map(|number| workflow_run.steps[*number as usize].job.as_deref().cloned());
            let jobs: Vec<_> = jobs.collect();
            let (mut asks, is_upgraded) = (false, self.state.is_upgraded);
            // If the lost step is adopted, the steps that are skipped now must be able to start.
            let is_lost = |step: &WorkflowRunStep| step.end.as_ref().is_some_and(|end| end.outcome == Outcome::Lost);
            let may_resume =
                !skips.is_empty() && self.rules() >= Rules::V0_14 && workflow_run.steps.iter().any(is_lost);
            let begun_index = if is_upgraded { entry.index } else { 0 };
            // If there is no space for the jobs, the leader retries.
            if !jobs.is_empty() && self.submit(entry, &jobs).is_err() {
                continue;
            }
            starts.iter().for_each(|number| self.note_apply(entry, id, *number));
            let pins: Vec<(RunId, Pin)> =
                starts.iter().filter_map(|number| workflow_run_pin(self.workflow_run(id)?, *number)).collect();
            pins.into_iter().for_each(|(job, pin)| self.pin_job(entry, &job, pin));
            self.change_workflow_run(entry, id, |workflow_run| {
                for number in starts {
                    if is_upgraded {
                        workflow_run.fill_prompt(number);
                    }
                    let step = &mut workflow_run.steps[number as usize];
                    step.run = step.job.take().map(|job| job.id);
                    (step.begun, step.begun_index) = (Some(entry.wall), begun_index);
                    asks |= step.question.is_some();
                }
                for number in overtaken {
                    let step = &mut workflow_run.steps[number as usize];
                    let error = Some(STALE_PLAN.to_owned());
                    (step.job, step.end) = (None, Some(StepEnd { error, ..StepEnd::new(Outcome::Failed, entry.wall) }));
                }
                for number in skips {
                    let step = &mut workflow_run.steps[number as usize];
                    let index = if may_resume { entry.index } else { 0 };
                    step.end = Some(StepEnd { index, ..StepEnd::new(Outcome::Skipped, entry.wall) });
                    step.job.take_if(|_| !may_resume);
                }
                if let Some(outcome) = end.filter(|_| workflow_run.steps.iter().all(|step| step.end.is_some())) {
                    workflow_run.finish(entry, outcome);
                }
            });
            self.tell_workflow_run(entry, id, asks);
            self.end_slot(entry, id);
            self.leave_group(entry, id);
        }
        self.evict_for_workflow_runs();
        Reply::Done
    }

    /// Emits an event if the run is waiting for approval or has finished.
    pub(super) fn tell_workflow_run(&mut self, entry: Entry, id: &WorkflowRunId, asks: bool) {
        let Some(workflow_run) = self.workflow_run(id).filter(|workflow_run| asks || workflow_run.end.is_some()) else {
            return;
        };
        let (workflow, state) = (workflow_run.new.workflow.clone(), workflow_run.brief().state);
        self.news.tell(entry, Happened::WorkflowRun { run: *id, workflow, state });
    }

    /// Records a user's decision on an approval step.
    pub(super) fn rule(&mut self, entry: Entry, decision: &ApprovalDecision) -> Result<Reply, CommandError> {
        let workflow_run = self.workflow_run(&decision.workflow_run).ok_or(CommandError::NoJob)?;
        let step = workflow_run.steps.get(decision.step as usize).ok_or(CommandError::NoJob)?;
        if step.question.is_none() || step.begun.is_none() || step.end.is_some() {
            return Err(CommandError::PassedOver);
        }
        let person = decision.person.as_deref();
        // A step with a rule counts users, so a decision without one, or a second approval, changes nothing.
        let counts = |person| !decision.is_approved || !step.has_approval_of(person);
        if step.rule.is_some() && !person.is_some_and(counts) {
            return Err(CommandError::PassedOver);
        }
        self.change_workflow_run(entry, &decision.workflow_run, |workflow_run| {
            let (step, mut by) = (&mut workflow_run.steps[decision.step as usize], decision.by.clone());
            if let Some(rule) = step.rule.as_ref().filter(|_| decision.is_approved) {
                step.approvals.push(decision.clone());
                if step.approvals.len() < rule.required as usize {
                    return;
                }
                by = step.approvals.iter().map(|given| given.by.as_str()).collect::<Vec<_>>().join(", ");
            }
            let outcome = if decision.is_approved { Outcome::Succeeded } else { Outcome::Rejected };
            step.end = Some(StepEnd { by: Some(by), ..StepEnd::new(outcome, decision.at) });
        });
        Ok(Reply::Done)
    }

    /// Cancels a run. Running steps are stopped, including those marked to run always. Such steps that have not started
    /// yet still start.
    pub(super) fn cancel_workflow_run(&mut self, entry: Entry, id: &WorkflowRunId) -> Result<Reply, CommandError> {
        let workflow_run = self.workflow_run(id).ok_or(CommandError::NoJob)?;
        if workflow_run.end.is_some() {
            for job in workflow_run.steps.iter().filter_map(|step| step.run).collect::<Vec<_>>() {
                self.supersede_job(entry, &job);
            }
            return Ok(Reply::Done);
        }
        if workflow_run.behind.is_some() {
            self.cancel_queued(entry, id);
            return Ok(Reply::Done);
        }
        let open = workflow_run.steps.iter().filter(|step| step.end.is_none()).filter_map(|step| step.run);
        let open: Vec<RunId> = open.collect();
        self.change_workflow_run(entry, id, |workflow_run| {
            workflow_run.is_cancelled = true;
            // Cancel pending approvals.
            let asks =
                |step: &&mut WorkflowRunStep| step.question.is_some() && step.begun.is_some() && step.end.is_none();
            for step in workflow_run.steps.iter_mut().filter(asks) {
                step.end = Some(StepEnd::new(Outcome::Cancelled, entry.wall));
            }
        });
        for job in open {
            // Cannot fail: an open step has an open job.
            let _ = self.cancel(entry, &job);
        }
        Ok(Reply::Done)
    }

    pub(super) fn discard_workflow_run(&mut self, id: &WorkflowRunId) -> Result<Reply, CommandError> {
        if self.workflow_run(id).ok_or(CommandError::NoJob)?.end.is_none() {
            return Err(CommandError::NotEnded);
        }
        self.remove_workflow_run(id);
        Ok(Reply::Done)
    }

    /// Called when a job finishes. Ends the job's workflow step, if it has one.
    pub(super) fn step_has_ended(&mut self, entry: Entry, id: &RunId) {
        let Some((of, end)) = self.job(id).and_then(|job| Some((job.new.step?, end_of_step(job)?))) else { return };
        let is_its = |workflow_run: &WorkflowRun| {
            let step = workflow_run.steps.get(of.step as usize);
            step.is_some_and(|step| step.run == Some(*id) && step.end.is_none())
        };
        if !self.workflow_run(&of.workflow_run).is_some_and(is_its) || bug!(StepEndForgotten) {
            return;
        }
        self.evict_for_archives();
        let has_space = self.index.workflow_runs.archives.len() < ARCHIVES_MAX;
        let end = if has_space || end.report.archives().next().is_none() { end } else { without_archive(end) };
        let cause = self.workflow_run(&of.workflow_run).and_then(|run| run.fail_fast_cause(of.step, end.outcome));
        self.end_step(entry, &of.workflow_run, of.step, StepEnd { error: cause.or(end.error), ..end });
        if self.state.is_upgraded {
            self.note_apply(entry, &of.workflow_run, of.step);
        }
        for job in self.workflow_run(&of.workflow_run).map(|run| run.cancelled_by(of.step)).unwrap_or_default() {
            // Cannot fail: an open step has an open job.
            let _ = self.cancel(entry, &job);
        }
    }

    /// Removes expired runs and archives.
    pub(super) fn settle_workflow_runs(&mut self, entry: Entry) {
        while let Some((due, id)) = self.index.workflow_runs.expiring.first().copied()
            && due <= entry.time
        {
            match self
                .workflow_run(&id)
                .and_then(|workflow_run| workflow_run.expires)
                .is_none_or(|expires| expires <= entry.time)
            {
                true => self.remove_workflow_run(&id),
                false => self.drop_archives(&id),
            }
        }
    }

    /// Evicts the archives of finished runs, which only a retry needs, to make space for new ones.
    fn evict_for_archives(&mut self) {
        while self.index.workflow_runs.archives.len() >= ARCHIVES_MAX
            && let Some((_, id)) = self.index.workflow_runs.archived.first().copied()
        {
            self.drop_archives(&id);
        }
    }

    fn drop_archives(&mut self, id: &WorkflowRunId) {
        let Some(workflow_run) = self.state.workflow_runs.all.get_mut(id).map(Arc::make_mut) else { return };
        let (index, before) = (&mut self.index.workflow_runs, workflow_run.archives().collect::<Vec<_>>());
        index.leave(workflow_run);
        workflow_run.archives_until = None;
        for end in workflow_run.steps.iter_mut().filter_map(|step| step.end.as_mut()) {
            (end.report.archive, end.report.large_plan) = (None, None);
        }
        index.enter(workflow_run);
        index.keep_archives(self.state.applied, &before, &[]);
    }

    /// Records that a step starts on `node`. If the step has a workspace, the workspace is bound to that node.
    pub(super) fn note_workspace(&mut self, entry: Entry, job: &RunId, node: NodeKey) {
        let Some(of) = self.job(job).and_then(|job| job.new.step) else { return };
        let Some(workflow_run) = self.workflow_run(&of.workflow_run) else { return };
        let workspace = workflow_run.steps.get(of.step as usize).map_or("", |step| &step.link.workspace);
        if workspace.is_empty() || workflow_run.workspaces.get(workspace) == Some(&node) {
            return;
        }
        let workspace = workspace.to_owned();
        self.change_workflow_run(entry, &of.workflow_run, |workflow_run| {
            workflow_run.workspaces.insert(workspace, node);
        });
    }

    /// Whether any run in this ID range is unfinished.
    pub(super) fn is_workflow_run_open(&self, ids: RangeInclusive<WorkflowRunId>) -> bool {
        self.state.workflow_runs.all.range(ids).any(|(_, workflow_run)| workflow_run.end.is_none())
    }

    fn evict_for_workflow_runs(&mut self) {
        while self.index.workflow_runs.len > ALL_LEN_MAX
            && let Some((_, id)) = self.index.workflow_runs.ended.first().copied()
        {
            self.remove_workflow_run(&id);
        }
    }

    pub(super) fn remove_workflow_run(&mut self, id: &WorkflowRunId) {
        let Some(workflow_run) = self.state.workflow_runs.all.remove(id) else { return };
        // These jobs cannot be read without the run.
        for id in workflow_run.steps.iter().filter_map(|step| step.run) {
            if self.job(&id).is_some_and(|job| job.new.base.is_some()) {
                self.remove_job(self.state.applied, &id);
            }
        }
        let index = &mut self.index.workflow_runs;
        index.leave(&workflow_run);
        index.put_sums(id, None);
        index.keep_archives(self.state.applied, &workflow_run.archives().collect::<Vec<_>>(), &[]);
        index.requests.remove(&workflow_run.new.request);
        index.numbers.remove(&workflow_run.number);
        if let Some(numbers) = index.of_workflows.get_mut(&workflow_run.new.workflow) {
            numbers.remove(&workflow_run.number);
            if numbers.is_empty() {
                index.of_workflows.remove(&workflow_run.new.workflow);
            }
        }
        index.changed = self.state.applied;
    }

    /// All changes to a run go through here, which keeps the index up to date.
    pub(super) fn change_workflow_run(
        &mut self,
        entry: Entry,
        id: &WorkflowRunId,
        change: impl FnOnce(&mut WorkflowRun),
    ) {
        let Some(workflow_run) = self.state.workflow_runs.all.get_mut(id).map(Arc::make_mut) else { return };
        let (index, before) = (&mut self.index.workflow_runs, workflow_run.archives().collect::<Vec<_>>());
        index.leave(workflow_run);
        change(workflow_run);
        workflow_run.changed = entry.index;
        index.enter(workflow_run);
        index.weigh(workflow_run);
        index.keep_archives(entry.index, &before, &workflow_run.archives().collect::<Vec<_>>());
    }

    /// Ends a step and updates the index incrementally, because this happens once for every step.
    fn end_step(&mut self, entry: Entry, id: &WorkflowRunId, number: u32, end: StepEnd) {
        let Some(workflow_run) = self.state.workflow_runs.all.get_mut(id).map(Arc::make_mut) else { return };
        let index = &mut self.index.workflow_runs;
        let sums = index.sums.get(id).copied().unwrap_or_default();
        index.leave(workflow_run);
        let step = &mut workflow_run.steps[number as usize];
        let before = Sums::of_step(step);
        step.end = Some(StepEnd { index: entry.index, ..bounded(end, sums.outputs) });
        let after = Sums::of_step(step);
        let archive: Vec<Archive> = step.end.iter().flat_map(|end| end.report.archives()).collect();
        workflow_run.changed = entry.index;
        index.enter(workflow_run);
        let (all, outputs) = (sums.all - before.all + after.all, sums.outputs + after.outputs);
        index.put_sums(id, Some(Sums { all, outputs }));
        index.keep_archives(entry.index, &[], &archive);
    }

    pub(super) fn workflow_run(&self, id: &WorkflowRunId) -> Option<&WorkflowRun> {
        self.state.workflow_runs.all.get(id).map(|workflow_run| &**workflow_run)
    }

    /// The open runs that changed after log index `since`, each with its next moves.
    pub fn next_moves(&self, since: u64) -> impl Iterator<Item = (u64, WorkflowRunMoves)> {
        let changed = self.index.workflow_runs.open.range((Excluded((since, WorkflowRunId([u8::MAX; 16]))), Unbounded));
        changed.filter_map(|(at, id)| Some((*at, self.workflow_run(id)?.moves()?)))
    }
}

impl WorkflowRunStep {
    fn waits(&self) -> bool {
        self.begun.is_none() && self.end.is_none()
    }

    fn cancels_others(&self) -> bool {
        self.end.as_ref().is_some_and(|end| self.link.cancels_others(end.outcome))
    }
}

impl WorkflowRun {
    /// Whether the run has all its steps, is not queued, and has not finished.
    fn may_move(&self) -> bool {
        self.is_whole && self.behind.is_none() && self.end.is_none()
    }

    /// Replaces the expressions in the prompt of a step, if it is an approval.
    fn fill_prompt(&mut self, number: u32) {
        if let Some(prompt) = self.steps[number as usize].question.as_ref().filter(|prompt| prompt.contains("${{")) {
            self.steps[number as usize].question = Some(filled_prompt(prompt, &self.context(number)));
        }
    }

    /// All combinations of a step's matrix.
    fn combinations(&self, number: u32) -> impl Iterator<Item = &WorkflowRunStep> {
        let of = &self.steps[number as usize];
        self.steps.iter().filter(|step| step.scope == of.scope && step.name == of.name)
    }

    /// The jobs that the end of a step cancels because of `fail-fast`.
    fn cancelled_by(&self, number: u32) -> Vec<RunId> {
        if !self.steps[number as usize].cancels_others() {
            return Vec::new();
        }
        self.combinations(number).filter(|step| step.is_open()).filter_map(|step| step.run).collect()
    }

    /// The error of a step that ends with this outcome, if `fail-fast` has cancelled it.
    fn fail_fast_cause(&self, number: u32, outcome: Outcome) -> Option<String> {
        if outcome != Outcome::Cancelled || !self.steps[number as usize].link.is_fail_fast {
            return None;
        }
        let failed = self.combinations(number).find(|step| step.cancels_others())?;
        Some(fail_fast_error(&failed.title.clone().unwrap_or_else(|| title(&failed.name, &failed.link.matrix))))
    }

    pub(super) fn finish(&mut self, entry: Entry, outcome: Outcome) {
        self.end = Some(WorkflowRunEnd { outcome, at: entry.wall });
        (self.expires, self.behind) = (Some(entry.time + KEPT), None);
        let has_archives = self.archives().next().is_some();
        self.archives_until = has_archives.then(|| entry.time + ARCHIVES_KEPT);
    }

    /// The next moves, or `None` if there is nothing to do.
    pub(super) fn moves(&self) -> Option<WorkflowRunMoves> {
        if !self.may_move() {
            return None;
        }
        let links: Vec<&Link> = self.steps.iter().map(|step| &step.link).collect();
        let now = |step: &WorkflowRunStep| match &step.end {
            Some(end) => Now::Over(end.outcome),
            None if step.begun.is_some() && bug!(StepBegunEarly) => Now::Over(Outcome::Succeeded),
            None if step.begun.is_some() => Now::Open,
            None => Now::Waiting,
        };
        let now: Vec<Now> = self.steps.iter().map(now).collect();
        let is_cancelled = self.is_cancelled && !bug!(StepsOutliveCancel);
        let Moves { starts, skips, end } = next(&links, &now, is_cancelled, self);
        let is_nothing = starts.is_empty() && skips.is_empty() && end.is_none();
        (!is_nothing).then_some(WorkflowRunMoves {
            workflow_run: self.new.id,
            starts,
            skips,
            end,
            resumed: self.resumed,
        })
    }
}

impl Facts for WorkflowRun {
    fn is_gate(&self, step: u32, earlier: u32) -> bool {
        let (step, earlier) = (&self.steps[step as usize], &self.steps[earlier as usize]);
        earlier.question.is_some() && !approval::tests(step, earlier, &self.new.scopes)
    }

    fn is_within(&self, step: u32, scope: u32) -> bool {
        self.steps[step as usize].name.starts_with(approval::prefix_of(&self.new.scopes, scope))
    }

    fn context(&self, number: u32) -> Context {
        let scope = self.steps.get(number as usize).map_or(0, |step| step.scope);
        let trusted = trusted_prefix(&self.new.scopes, scope);
        let links: Vec<&Link> = self.steps.iter().map(|step| &step.link).collect();
        let before = steps_seen(&links, number, |step| Some(self.steps[step as usize].end.as_ref()?.outcome));
        let whole = |prefix: &str| {
            let mut steps: BTreeMap<String, Seen> = BTreeMap::new();
            let mut commits = BTreeMap::new();
            for step in before.iter().map(|before| &self.steps[*before as usize]) {
                for (key, commit) in
                    step.end.iter().filter(|_| step.name.starts_with(trusted)).flat_map(|end| &end.report.commits)
                {
                    commits.entry(key.clone()).or_insert_with(|| commit.clone());
                }
                if let (Some(end), Some(name)) = (&step.end, name_in(&step.name, prefix)) {
                    steps.entry(name.to_owned()).or_default().add(end.outcome, &end.report.outputs);
                }
            }
            Context {
                run: self.new.id.to_string(),
                inputs: self.new.inputs.clone(),
                steps,
                commits,
                ..Context::default()
            }
        };
        seen_from(&self.new.scopes, scope, &whole)
    }
}

/// The job of a starting step and the node that has its workspace, if any.
fn workflow_run_pin(workflow_run: &WorkflowRun, number: u32) -> Option<(RunId, Pin)> {
    let step = workflow_run.steps.get(number as usize)?;
    let node = *workflow_run.workspaces.get(&step.link.workspace).filter(|_| !bug!(StepLeavesWorkspace))?;
    Some((step.job.as_ref()?.id, Pin { node, is_loose: step.link.is_always }))
}

/// Turns the end of a step into a failure because there is no space for its archive.
fn without_archive(end: StepEnd) -> StepEnd {
    let error = Some(format!("too many archives: the limit is {ARCHIVES_MAX} across all runs"));
    StepEnd { outcome: Outcome::Failed, error, report: Report { archive: None, large_plan: None, ..end.report }, ..end }
}

/// The result of a step whose job has finished.
fn end_of_step(job: &Job) -> Option<StepEnd> {
    let end = job.run.end.as_ref()?;
    let report = job.report.clone().unwrap_or_default();
    let outcome = match end.status {
        RunStatus::Success => Outcome::Succeeded,
        RunStatus::Timeout => Outcome::TimedOut,
        RunStatus::Cancelled | RunStatus::Replaced | RunStatus::Aborted => Outcome::Cancelled,
        RunStatus::Lost | RunStatus::Dead => Outcome::Lost,
        RunStatus::Failure | RunStatus::FailureToStart => Outcome::Failed,
    };
    Some(StepEnd {
        started: job.run.started,
        node: job.run.node,
        code: end.code,
        error: end.error.clone().or_else(|| report.error.clone()),
        report,
        ..StepEnd::new(outcome, end.at)
    })
}

/// Drops the step's outputs and fails the step if they exceed the run's limit.
fn bounded(end: StepEnd, before: usize) -> StepEnd {
    let len = before + texts_len(&end.report.outputs);
    if len <= OUTPUTS_LEN_MAX {
        return end;
    }
    let error = format!("the outputs of all steps take {len} bytes: the limit is {OUTPUTS_LEN_MAX}");
    let outcome = if end.outcome == Outcome::Succeeded { Outcome::Failed } else { end.outcome };
    let report = Report { outputs: BTreeMap::new(), ..end.report };
    StepEnd { outcome, error: Some(error), report, ..end }
}
