//! Checks the workflow runs: each finishes, its steps run in order, and their records match the outcomes of their jobs.

use std::collections::BTreeMap;

use narun_core::ids::RunId;
use narun_ledger::job::{JobQuery, JobState};
use narun_ledger::machine::Machine;
use narun_ledger::workflow_run::{WorkflowRun, WorkflowRunQuery, WorkflowRunStep};
use narun_spec::workflow::graph::Outcome;

use super::Evidence;
use super::starts::is_host_troubled;
use crate::history::{Cause, Moment, Start};
use crate::workflow_runs::Begun;

/// How long after a cancellation a node may still start a job that it was assigned earlier. A node that was paused or
/// cut off may do so later.
const STOPS_WITHIN: Moment = 4_000;

pub(super) fn check(evidence: &Evidence<'_>, machine: &Machine, violations: &mut Vec<String>) {
    let mut starts: BTreeMap<RunId, Vec<&Start>> = BTreeMap::new();
    for start in &evidence.history.starts {
        starts.entry(start.run.id).or_default().push(start);
    }
    let mut found = Vec::new();
    for begun in evidence.history.workflow_runs.iter().filter(|workflow_run| workflow_run.is_whole) {
        let query = WorkflowRunQuery { id: Some(begun.id.to_string()), limit: 1, ..WorkflowRunQuery::default() };
        let Some(workflow_run) = machine.workflow_runs(&query).workflow_runs.pop() else {
            violations.push(format!("workflow run {} was begun, and is forgotten", begun.id));
            continue;
        };
        check_workflow_run(evidence, machine, &workflow_run, begun, &starts, violations);
        found.push(workflow_run);
    }
    for (first, later) in found.iter().flat_map(|first| found.iter().map(move |later| (first, later))) {
        check_group(first, later, &starts, violations);
    }
}

/// Runs of one group take turns in the order in which they joined. Only a later run of the same group cancels a run.
fn check_group(
    first: &WorkflowRun,
    later: &WorkflowRun,
    starts: &BTreeMap<RunId, Vec<&Start>>,
    violations: &mut Vec<String>,
) {
    let (id, later_id) = (first.new.id, later.new.id);
    let groups = first.new.group.as_ref().zip(later.new.group.as_ref());
    let group = groups.filter(|(one, other)| one.name == other.name && first.new.workflow == later.new.workflow);
    let cancels = group.filter(|_| first.joined < later.joined).map(|(_, group)| group.cancels);
    if first.superseded_by == Some(later_id) && cancels != Some(true) {
        violations.push(format!("workflow run {id} was cancelled by {later_id}, which had no right to"));
    }
    let Some(cancels) = cancels else { return };
    // The last change of a finished run is its end.
    if cancels && first.changed > later.joined && !first.is_cancelled {
        violations.push(format!("workflow run {id} was not cancelled by {later_id}"));
    }
    if later.steps.iter().any(|step| step.begun.is_some() && step.begun_index < first.changed) {
        violations.push(format!("workflow run {later_id} started before {id} of its group had finished"));
    }
    let started = |step: &WorkflowRunStep| step.run.and_then(|job| starts.get(&job)).into_iter().flatten();
    // A lost step, or an attempt before the last one, may keep running unobserved.
    let seen = first.steps.iter().filter(|step| step.end.as_ref().is_some_and(|end| end.outcome == Outcome::Succeeded));
    let only = seen.filter(|step| started(step).count() == 1).flat_map(started);
    let ended = only.filter_map(|start| Some(start.end?.at)).max();
    if later.steps.iter().flat_map(started).any(|start| Some(start.at) < ended) {
        violations.push(format!("programs of the workflow runs {id} and {later_id} ran at once in their group"));
    }
}

/// Steps that share a workspace run one after another, on the workspace's node.
fn check_workspaces(
    workflow_run: &WorkflowRun,
    begun: &Begun,
    starts: &BTreeMap<RunId, Vec<&Start>>,
    violations: &mut Vec<String>,
) {
    let shares = |number: &usize| !workflow_run.steps[*number].link.workspace.is_empty();
    let outcome = |number: usize| workflow_run.steps[number].end.as_ref().map(|end| end.outcome);
    let sharing: Vec<usize> = (0..workflow_run.steps.len()).filter(shares).collect();
    // A lost step may keep running unobserved, and cleanup steps then start elsewhere.
    if sharing.iter().any(|number| outcome(*number) == Some(Outcome::Lost)) {
        return;
    }
    let started = |number: &usize| {
        let job = begun.steps[*number].job.as_ref().expect("every step is a job").id;
        starts.get(&job).into_iter().flatten().map(|start| (*number, *start)).collect::<Vec<_>>()
    };
    let mut all: Vec<(usize, &Start)> = sharing.iter().flat_map(started).collect();
    all.sort_by_key(|(_, start)| start.at);
    for pair in all.windows(2) {
        let [(before, first), (after, second)] = pair else { continue };
        if before == after || first.end.is_none_or(|end| end.cause != Cause::Itself) {
            continue;
        }
        if first.end.is_some_and(|end| end.at > second.at) {
            violations.push(format!(
                "workflow run {}: the steps {before} and {after} were in their workspace at once",
                begun.id
            ));
        }
        let is_cleaning = workflow_run.steps[*after].link.is_always;
        if first.host != second.host && !is_cleaning {
            violations
                .push(format!("workflow run {}: step {after} was not in the workspace of step {before}", begun.id));
        }
    }
}

fn check_workflow_run(
    evidence: &Evidence<'_>,
    machine: &Machine,
    workflow_run: &WorkflowRun,
    begun: &Begun,
    starts: &BTreeMap<RunId, Vec<&Start>>,
    violations: &mut Vec<String>,
) {
    let id = begun.id;
    if workflow_run.end.is_none() {
        let steps: Vec<_> = workflow_run.steps.iter().map(|step| (&step.run, &step.end)).collect();
        violations.push(format!("workflow run {id} has no end: {steps:?}"));
    }
    check_workspaces(workflow_run, begun, starts, violations);
    for (number, step) in workflow_run.steps.iter().enumerate() {
        let planned = begun.steps[number].job.as_ref().expect("every step is a job");
        let of_step = starts.get(&planned.id).map_or(&[][..], Vec::as_slice);
        let cancelled = begun.cancelled.filter(|_| !step.link.is_always);
        let is_late = |start: &&&Start| {
            cancelled.is_some_and(|at| {
                start.at > at + STOPS_WITHIN && !is_host_troubled(evidence.history, start.host, at, start.at)
            })
        };
        if let Some(start) = of_step.iter().find(is_late) {
            violations.push(format!("workflow run {id} was cancelled, and step {number} was started at {}", start.at));
        }
        let Some(end) = &step.end else { continue };
        if (end.outcome == Outcome::Skipped) != step.run.is_none() || (step.run.is_none() && !of_step.is_empty()) {
            violations
                .push(format!("workflow run {id}: step {number} is {:?}, and was started {of_step:?}", end.outcome));
        }
        // Jobs that finished long ago may have been removed.
        let query = JobQuery { id: step.run.map(|run| run.to_string()), limit: 1, ..JobQuery::default() };
        let job = machine.jobs(&query).jobs.into_iter().next().filter(|_| step.run.is_some());
        let is_same = |state: JobState| match end.outcome {
            Outcome::Succeeded => state == JobState::Succeeded,
            Outcome::Failed => state == JobState::Failed,
            Outcome::TimedOut => state == JobState::TimedOut,
            Outcome::Cancelled => state == JobState::Cancelled,
            Outcome::Lost => matches!(state, JobState::Lost | JobState::Dead),
            Outcome::Skipped | Outcome::Rejected => false,
        };
        if let Some(job) = job.filter(|job| !is_same(job.state())) {
            violations.push(format!(
                "workflow run {id}: step {number} is {:?}, and its job {:?}",
                end.outcome,
                job.state()
            ));
        }
        for need in &step.link.needs {
            let needed = begun.steps[*need as usize].job.as_ref().expect("every step is a job").id;
            let before = starts.get(&needed).and_then(|starts| starts.last());
            let is_over = |before: &Start| before.end.is_some_and(|end| of_step.iter().all(|one| one.at >= end.at));
            // A lost step may keep running unobserved.
            let was_seen =
                workflow_run.steps[*need as usize].end.as_ref().is_some_and(|end| end.outcome != Outcome::Lost);
            let by_itself = before.is_some_and(|start| start.end.is_some_and(|end| end.cause == Cause::Itself));
            if was_seen && by_itself && !before.is_some_and(|before| is_over(before)) {
                violations.push(format!("workflow run {id}: step {number} was started before step {need} had ended"));
            }
        }
    }
}
