//! Checks the ends of runs: each record describes the program that ran under its fence.

use narun_ledger::run::{Run, RunEnd, RunStatus, Trigger};

use super::calm::sound_majority;
use super::{Case, due};
use crate::history::{Affected, End, Moment, Start};

/// How long a run may stay open after its last program has exited. This includes retry delays and the wait for an
/// unreachable node.
const OPEN_FOR: Moment = 35_000;

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    for run in case.runs.values() {
        let starts: Vec<&Start> = case.starts.iter().filter(|start| start.run.id == run.id).copied().collect();
        let current = starts.iter().find(|start| start.run.fence == run.fence).copied();
        if run.started.is_some() && starts.is_empty() {
            violations.push(format!("{:?} is recorded as started, and nothing was", run.trigger));
        }
        match &run.end {
            Some(end) => {
                check_end(case, run, end, current, violations);
                check_loss(case, run, end, &starts, violations);
            }
            None => check_open(case, run, &starts, violations),
        }
    }
}

/// Checks that the recorded end is that of the current attempt's program.
fn check_end(case: &Case<'_>, run: &Run, end: &RunEnd, current: Option<&Start>, violations: &mut Vec<String>) {
    let really = current.and_then(|start| start.end);
    let is_it = |really: End| really.wall == end.at && really.code == end.code;
    let is_true = match end.status {
        RunStatus::Success => really.is_some_and(|really| is_it(really) && really.code == Some(0)),
        RunStatus::Failure => really.is_some_and(|really| is_it(really) && really.code != Some(0)),
        RunStatus::Timeout => really.is_some_and(is_it),
        // The ledger itself ended the run while it waited for its next attempt. If it waited because its node was
        // unreachable, that node's report came too late.
        RunStatus::Replaced if end.code.is_none() && end.signal.is_none() => {
            run.node.is_none() || really.is_none_or(|really| really.code != Some(0))
        }
        RunStatus::Replaced => really.is_some_and(is_it),
        RunStatus::FailureToStart => current.is_none(),
        // The node reports that it started nothing, or that its host has failed.
        RunStatus::Lost if end.error.is_some() => current.is_none_or(|start| lost_power(case, start)),
        RunStatus::Lost | RunStatus::Aborted => true,
        RunStatus::Cancelled | RunStatus::Dead => false,
    };
    if !is_true {
        let really = really.map(|really| (really.wall, really.code, really.cause));
        violations.push(format!("{:?} is recorded as {end:?}, and really {really:?}", run.trigger));
    }
    if let Some(start) = current.filter(|start| start.run.attempt != run.attempt) {
        let (recorded, started) = (run.attempt, start.run.attempt);
        violations.push(format!("{:?}: attempt {recorded} is recorded under the fence of {started}", run.trigger));
    }
}

/// Whether a host lost power after a start. Its keeper then forgot the program or its end.
fn lost_power(case: &Case<'_>, start: &Start) -> bool {
    case.evidence.history.power_cuts.iter().any(|(host, at)| *host == start.host && *at >= start.at)
}

/// A run is not lost if its node was up and had a majority from claim to end.
fn check_loss(case: &Case<'_>, run: &Run, end: &RunEnd, starts: &[&Start], violations: &mut Vec<String>) {
    let Trigger::Slot(slot) = run.trigger else { return };
    let Some(host) = run.node.and_then(|node| case.host(node)).filter(|_| end.status == RunStatus::Lost) else {
        return;
    };
    let ended = end.at.0.saturating_sub(super::EPOCH.0);
    let last = starts.iter().map(|start| start.end.map_or(case.evidence.end, |end| end.at)).max();
    let until = ended.max(last.unwrap_or_default()) + 3_000;
    // The ledger uses the leader's clock for runs that it ends itself, and that may be wrong.
    let is_stamp_wrong = case.evidence.history.incidents.iter().any(|incident| matches!(incident.of, Affected::Clock));
    if end.error.is_none() && is_stamp_wrong {
        return;
    }
    let sound = sound_majority(case.evidence, due(slot).saturating_sub(3_000), until);
    if sound.is_some_and(|sound| sound.contains(&host)) {
        violations.push(format!("{slot} is recorded as lost on host {host}, to which nothing was done: {end:?}"));
    }
}

/// Checks that every end is recorded once all faults are over.
fn check_open(case: &Case<'_>, run: &Run, starts: &[&Start], violations: &mut Vec<String>) {
    let last = starts.iter().map(|start| start.end.map_or(case.evidence.end, |end| end.at)).max();
    let since = last.unwrap_or_else(|| due(narun_ledger::time::Slot::at(run.scheduled)));
    if case.evidence.end.saturating_sub(since) > OPEN_FOR {
        violations.push(format!(
            "{:?} is open, {} ms after its last sign of life",
            run.trigger,
            case.evidence.end - since
        ));
    }
}
