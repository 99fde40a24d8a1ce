//! Checks the jobs: none is forgotten, none runs twice at once unless allowed, and each record is accurate.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::RunId;

use super::Evidence;
use crate::job::{Task, TaskQuery};
use crate::machine::Machine;
use crate::run::{OnNodeLoss, RunEnd, RunStatus};
use crate::sim::history::{Affected, Cause, Moment, Start};
use crate::sim::jobs::is_task;

/// How long after its timeout or cancellation a job must have ended.
const STOPS_WITHIN: Moment = 4_000;

pub(super) fn check(evidence: &Evidence<'_>, machine: &Machine, violations: &mut Vec<String>) {
    let tasks = all(machine);
    for submitted in &evidence.history.tasks {
        let Some(id) = submitted.id else { continue };
        if tasks.get(&id).is_none_or(|task| task.new.request != submitted.new.request) {
            violations.push(format!("task {id} was submitted, and is forgotten"));
        }
    }
    let requests: BTreeSet<_> = tasks.values().map(|task| task.new.request).collect();
    if requests.len() < tasks.len() {
        violations.push(format!("{} requests have made {} tasks", requests.len(), tasks.len()));
    }
    let mut starts: BTreeMap<RunId, Vec<&Start>> = BTreeMap::new();
    for start in evidence.history.starts.iter().filter(|start| is_task(&start.job)) {
        starts.entry(start.run.id).or_default().push(start);
    }
    for (id, starts) in &starts {
        if !tasks.contains_key(id) {
            violations.push(format!("task {id} was started at {}, and has no record", starts[0].at));
        }
    }
    for (id, task) in &tasks {
        let starts = starts.get(id).map_or(&[][..], Vec::as_slice);
        check_starts(task, starts, violations);
        match &task.run.end {
            Some(end) => check_end(evidence, task, end, starts, violations),
            None => violations.push(format!("task {id} has no end: {:?}", task.run)),
        }
        for start in starts {
            check_stop(evidence, task, start, violations);
        }
    }
}

fn all(machine: &Machine) -> BTreeMap<RunId, Task> {
    let (mut all, mut before) = (BTreeMap::new(), None);
    loop {
        let page = machine.tasks(&TaskQuery { before, limit: u32::MAX, ..TaskQuery::default() });
        all.extend(page.tasks.into_iter().map(|task| (task.run.id, task)));
        before = page.next;
        if before.is_none() {
            return all;
        }
    }
}

fn check_starts(task: &Task, starts: &[&Start], violations: &mut Vec<String>) {
    let id = task.run.id;
    if starts.len() > task.run.attempts_allowed() as usize {
        violations.push(format!("task {id} was started {} times", starts.len()));
    }
    for (one, next) in starts.iter().zip(starts.iter().skip(1)) {
        if next.run.fence <= one.run.fence {
            violations.push(format!("task {id} was started at {} under an old or used fence", next.at));
        }
        let is_over = one.end.is_some_and(|end| end.at <= next.at);
        if !is_over && task.new.on_node_loss != OnNodeLoss::Rerun {
            violations.push(format!("task {id} was started at {} while it ran on host {}", next.at, one.host));
        }
        // Only a program that has failed is retried.
        let has_failed = one.end.is_some_and(|end| end.cause == Cause::Itself && end.code != Some(0));
        if !has_failed && task.new.on_node_loss != OnNodeLoss::Rerun {
            violations.push(format!("task {id} was started at {}, and had not failed on host {}", next.at, one.host));
        }
    }
}

/// The recorded end is that of the program that ran under the last fence.
fn check_end(evidence: &Evidence<'_>, task: &Task, end: &RunEnd, starts: &[&Start], violations: &mut Vec<String>) {
    let current = starts.iter().find(|start| start.run.fence == task.run.fence);
    let really = current.and_then(|start| start.end);
    let is_it = really.is_some_and(|really| really.wall == end.at && really.code == end.code);
    let was_cancelled =
        || task.new.step.is_some() || evidence.history.tasks.iter().any(|one| one.id == Some(task.run.id));
    let is_true = match end.status {
        RunStatus::Success => is_it && end.code == Some(0),
        RunStatus::Failure => is_it && end.code != Some(0),
        RunStatus::Timeout => is_it && task.new.timeout_seconds > 0,
        RunStatus::FailureToStart => current.is_none(),
        RunStatus::Cancelled => task.is_cancelled && was_cancelled(),
        RunStatus::Dead => task.new.on_node_loss == OnNodeLoss::Rerun,
        // A program that kept running while its node was unreachable is stopped when the node returns.
        RunStatus::Lost | RunStatus::Aborted => true,
        RunStatus::Replaced => false,
    };
    if !is_true {
        let really = really.map(|really| (really.wall, really.code, really.cause));
        violations.push(format!("task {} is recorded as {end:?}, and really {really:?}", task.run.id));
    }
}

/// A program ends soon after its timeout or its job's cancellation, unless a fault interfered.
fn check_stop(evidence: &Evidence<'_>, task: &Task, start: &Start, violations: &mut Vec<String>) {
    let history = evidence.history;
    let timeout = (task.new.timeout_seconds > 0).then(|| start.at + task.new.timeout_seconds * 1_000);
    let cancelled =
        history.tasks.iter().filter(|one| one.id == Some(task.run.id)).filter_map(|one| one.cancelled).min();
    let cancelled = cancelled.map(|at| at.max(start.at));
    let Some(due) = timeout.into_iter().chain(cancelled).min() else { return };
    let end = start.end.map_or(evidence.end, |end| end.at);
    let is_well = |from: Moment, until: Moment| {
        let concerns = |of: &Affected| !matches!(of, Affected::Host(host) if *host != start.host);
        !history.troubles.iter().any(|trouble| concerns(&trouble.of) && trouble.is_in(from, until))
    };
    let was_stopped = start.end.is_some_and(|end| end.cause != Cause::Itself);
    if end > due + STOPS_WITHIN && is_well(start.at, due + STOPS_WITHIN) && !was_stopped {
        violations.push(format!("task {} had to end at {due}, and ran until {end}", task.run.id));
    }
}
