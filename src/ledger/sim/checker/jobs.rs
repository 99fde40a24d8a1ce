//! Checks the jobs: none is forgotten, none runs twice at once unless allowed, and each record is accurate.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::RunId;
use narun_ledger::job::{Job, JobQuery};
use narun_ledger::machine::Machine;
use narun_ledger::run::{OnNodeLoss, RunEnd, RunStatus};

use super::Evidence;
use crate::history::{Affected, Cause, Moment, Start};
use crate::jobs::is_job;

/// How long after its timeout or cancellation a job must have ended.
const STOPS_WITHIN: Moment = 4_000;

pub(super) fn check(evidence: &Evidence<'_>, machine: &Machine, violations: &mut Vec<String>) {
    let jobs = all(machine);
    for submitted in &evidence.history.jobs {
        let Some(id) = submitted.id else { continue };
        if jobs.get(&id).is_none_or(|job| job.new.request != submitted.new.request) {
            violations.push(format!("job {id} was submitted, and is forgotten"));
        }
    }
    let requests: BTreeSet<_> = jobs.values().map(|job| job.new.request).collect();
    if requests.len() < jobs.len() {
        violations.push(format!("{} requests have made {} tasks", requests.len(), jobs.len()));
    }
    let mut starts: BTreeMap<RunId, Vec<&Start>> = BTreeMap::new();
    for start in evidence.history.starts.iter().filter(|start| is_job(&start.cron_job)) {
        starts.entry(start.run.id).or_default().push(start);
    }
    for (id, starts) in &starts {
        if !jobs.contains_key(id) {
            violations.push(format!("job {id} was started at {}, and has no record", starts[0].at));
        }
    }
    for (id, job) in &jobs {
        let starts = starts.get(id).map_or(&[][..], Vec::as_slice);
        check_starts(job, starts, violations);
        match &job.run.end {
            Some(end) => check_end(evidence, job, end, starts, violations),
            None => violations.push(format!("job {id} has no end: {:?}", job.run)),
        }
        for start in starts {
            check_stop(evidence, job, start, violations);
        }
    }
}

fn all(machine: &Machine) -> BTreeMap<RunId, Job> {
    let (mut all, mut before) = (BTreeMap::new(), None);
    loop {
        let page = machine.jobs(&JobQuery { before, limit: u32::MAX, ..JobQuery::default() });
        all.extend(page.jobs.into_iter().map(|job| (job.run.id, job)));
        before = page.next;
        if before.is_none() {
            return all;
        }
    }
}

fn check_starts(job: &Job, starts: &[&Start], violations: &mut Vec<String>) {
    let id = job.run.id;
    if starts.len() > job.run.attempts_allowed() as usize {
        violations.push(format!("job {id} was started {} times", starts.len()));
    }
    for (one, next) in starts.iter().zip(starts.iter().skip(1)) {
        if next.run.fence <= one.run.fence {
            violations.push(format!("job {id} was started at {} under an old or used fence", next.at));
        }
        let is_over = one.end.is_some_and(|end| end.at <= next.at);
        if !is_over && job.new.on_node_loss != OnNodeLoss::Rerun {
            violations.push(format!("job {id} was started at {} while it ran on host {}", next.at, one.host));
        }
        // Only a program that has failed is retried.
        let has_failed = one.end.is_some_and(|end| end.cause == Cause::Itself && end.code != Some(0));
        if !has_failed && job.new.on_node_loss != OnNodeLoss::Rerun {
            violations.push(format!("job {id} was started at {}, and had not failed on host {}", next.at, one.host));
        }
    }
}

/// The recorded end is that of the program that ran under the last fence.
fn check_end(evidence: &Evidence<'_>, job: &Job, end: &RunEnd, starts: &[&Start], violations: &mut Vec<String>) {
    let current = starts.iter().find(|start| start.run.fence == job.run.fence);
    let really = current.and_then(|start| start.end);
    let is_it = really.is_some_and(|really| really.wall == end.at && really.code == end.code);
    let was_cancelled = || job.new.step.is_some() || evidence.history.jobs.iter().any(|one| one.id == Some(job.run.id));
    let is_true = match end.status {
        RunStatus::Success => is_it && end.code == Some(0),
        RunStatus::Failure => is_it && end.code != Some(0),
        RunStatus::Timeout => is_it && job.new.timeout_seconds > 0,
        RunStatus::FailureToStart => current.is_none(),
        RunStatus::Cancelled => job.is_cancelled && was_cancelled(),
        RunStatus::Dead => job.new.on_node_loss == OnNodeLoss::Rerun,
        // A program that kept running while its node was unreachable is stopped when the node returns.
        RunStatus::Lost | RunStatus::Aborted => true,
        RunStatus::Replaced => false,
    };
    if !is_true {
        let really = really.map(|really| (really.wall, really.code, really.cause));
        violations.push(format!("job {} is recorded as {end:?}, and really {really:?}", job.run.id));
    }
}

/// A program ends soon after its timeout or its job's cancellation, unless a fault interfered.
fn check_stop(evidence: &Evidence<'_>, job: &Job, start: &Start, violations: &mut Vec<String>) {
    let history = evidence.history;
    let timeout = (job.new.timeout_seconds > 0).then(|| start.at + job.new.timeout_seconds * 1_000);
    let cancelled = history.jobs.iter().filter(|one| one.id == Some(job.run.id)).filter_map(|one| one.cancelled).min();
    let cancelled = cancelled.map(|at| at.max(start.at));
    let Some(due) = timeout.into_iter().chain(cancelled).min() else { return };
    let end = start.end.map_or(evidence.end, |end| end.at);
    let is_well = |from: Moment, until: Moment| {
        let concerns = |of: &Affected| !matches!(of, Affected::Host(host) if *host != start.host);
        !history.incidents.iter().any(|incident| concerns(&incident.of) && incident.is_in(from, until))
    };
    let was_stopped = start.end.is_some_and(|end| end.cause != Cause::Itself);
    if end > due + STOPS_WITHIN && is_well(start.at, due + STOPS_WITHIN) && !was_stopped {
        violations.push(format!("job {} had to end at {due}, and ran until {end}", job.run.id));
    }
}
