//! Checks the starts of programs: each has its own grant, is on time, and waits for earlier runs if that was
//! guaranteed.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::RunId;
use narun_ledger::machine::ORPHAN_GRACE;
use narun_ledger::run::{Fence, OnNodeLoss, Overlap, RunStatus, Trigger};
use narun_spec::{CatchUp, Concurrency, CronPolicy};

use super::calm::sound_majority;
use super::{Case, due};
use crate::VIEW_LAG;
use crate::history::{Affected, Cause, History, Moment, Start};
use crate::jobs::is_job;

/// How long before its slot a run may start: the clocks of its node and of the leader may each be off by half of this.
const EARLY: Moment = 4_000;

/// How long after its deadline a run may start that was claimed in time. A grant is used within two seconds, by a clock
/// that may be off as well.
const LATE: Moment = 6_000;

/// How long after its timeout a run must have ended.
const TIMEOUT_WITHIN: Moment = 4_000;

/// How long after the ledger has marked a run as lost its node may still start it, not yet knowing that its session has
/// ended.
const GIVEN_UP_WITHIN: Moment = 8_000;

/// How long a node may still start runs of a cron job after it has become ineligible: the change must reach it, and the
/// lease must move.
const UNWANTED_FOR: Moment = VIEW_LAG + 15_000;

/// Each fence belongs to one attempt, and is greater than the fences of all earlier slots of its cron job.
pub(super) fn check_fences(history: &History, violations: &mut Vec<String>) {
    let mut attempts: BTreeMap<Fence, (RunId, u32)> = BTreeMap::new();
    // Jobs that are assigned together share a fence.
    for start in history.starts.iter().filter(|start| !is_job(&start.cron_job)) {
        let this = (start.run.id, start.run.attempt);
        if *attempts.entry(start.run.fence).or_insert(this) != this {
            violations.push(format!("{} at {}: its fence was another attempt's", start.cron_job.name, start.at));
        }
    }
    let mut latest = BTreeMap::new();
    for start in &history.starts {
        let Trigger::Slot(slot) = start.run.trigger else { continue };
        if start.run.attempt == 1 {
            latest.entry((&start.cron_job, slot)).or_insert(start.run.fence);
        }
    }
    for (((cron_job, slot), fence), ((next_cron_job, next), later)) in latest.iter().zip(latest.iter().skip(1)) {
        if cron_job == next_cron_job && later <= fence {
            violations
                .push(format!("{}: {next} has fence {}, and {slot} before it {}", cron_job.name, later.0, fence.0));
        }
    }
}

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    let mut slots: BTreeMap<Trigger, RunId> = BTreeMap::new();
    for start in &case.starts {
        let run = &start.run;
        if *slots.entry(run.trigger).or_insert(run.id) != run.id {
            violations.push(format!("{:?} was run twice, again at {} on host {}", run.trigger, start.at, start.host));
        }
        match case.runs.get(&run.id) {
            None => violations.push(format!("{:?} was started at {} and has no record", run.trigger, start.at)),
            Some(record) if record.fence < run.fence || record.trigger != run.trigger => {
                violations.push(format!("{:?} was started at {} under no grant", run.trigger, start.at));
            }
            Some(_) => {}
        }
        check_time(case, start, violations);
        check_edits(case, start, violations);
        check_place(case, start, violations);
        check_timeout(case, start, violations);
        check_others(case, start, violations);
    }
    check_attempts(case, violations);
}

fn policy(case: &Case<'_>, start: &Start) -> CronPolicy {
    case.cron_job.revision(start.run.revision).expect("it was deployed").policy
}

/// A run starts neither too early nor too late, nor long after the ledger has marked it as lost.
fn check_time(case: &Case<'_>, start: &Start, violations: &mut Vec<String>) {
    let (run, policy) = (&start.run, policy(case, start));
    let Trigger::Slot(slot) = run.trigger else { return };
    let history = case.evidence.history;
    let due = due(slot);
    let is_clock_wrong = |from, until| {
        history.incidents.iter().any(|incident| matches!(incident.of, Affected::Clock) && incident.is_in(from, until))
    };
    // A leader with a wrong clock lets itself claim slots early, until it notices.
    let led =
        history.leaders.iter().rev().find(|(at, _)| *at <= start.at.saturating_sub(300)).map(|(_, leader)| *leader);
    if start.at + EARLY < due && !is_leader_troubled(history, led, start.at) {
        violations.push(format!("{slot} was started {} ms too early, on host {}", due - start.at, start.host));
    }
    // The deadline and `catchUp` of the slot's time apply. A node or the ledger may learn of a change late.
    let periods = &case.cron_job.periods;
    let first = periods.iter().rposition(|period| period.from + VIEW_LAG + LATE < due).unwrap_or(0);
    let of_slot = periods[first..].iter().filter(|period| period.from <= due).filter_map(|period| period.spec.as_ref());
    let policies: Vec<CronPolicy> = of_slot.map(|spec| spec.policy).chain([policy]).collect();
    let deadline = due + policies.iter().map(|it| it.starting_deadline_seconds).max().unwrap_or(0) * 1_000;
    let had_incident = is_host_troubled(history, start.host, start.at.saturating_sub(5_000), start.at);
    let waits = policies.iter().any(|it| it.catch_up != CatchUp::None)
        || policy.concurrency == Concurrency::Replace
        || run.attempt > 1;
    if start.at > deadline + LATE && !waits && !had_incident {
        violations.push(format!("{slot} was started {} ms after its deadline", start.at - deadline));
    }
    let record = case.runs.get(&run.id).filter(|record| record.fence == run.fence);
    let given_up = record.and_then(|record| record.end.as_ref()).filter(|end| end.status == RunStatus::Lost);
    if let Some(end) = given_up.filter(|end| end.error.is_none()) {
        let at = end.at.0.saturating_sub(super::EPOCH.0);
        // The time is that of the leader's clock.
        if start.at > at + GIVEN_UP_WITHIN && !is_clock_wrong(start.at.saturating_sub(120_000), start.at + 120_000) {
            violations.push(format!("{slot} was started {} ms after it was recorded as lost", start.at - at));
        }
    }
}

/// A slot has a run only if a schedule that was deployed before the slot contains it.
fn check_edits(case: &Case<'_>, start: &Start, violations: &mut Vec<String>) {
    let Trigger::Slot(slot) = start.run.trigger else { return };
    let earlier = case.cron_job.periods.iter().filter(|period| period.from < due(slot));
    let mut schedules = earlier.filter_map(|period| Some(&period.spec.as_ref()?.schedule));
    let is_scheduled = schedules.any(|schedule| schedule.last_at_or_before(slot.wall()) == Some(slot.wall()));
    // The clocks of the voters decide where an edit takes effect.
    let mut incidents = case.evidence.history.incidents.iter();
    if !is_scheduled && !incidents.any(|it| matches!(it.of, Affected::Clock) && it.is_in(due(slot), start.at)) {
        violations.push(format!("{slot} was started at {}, but only a later edit has that slot", start.at));
    }
}

/// Whether a fault, especially of its clock, affected the leader around that moment.
fn is_leader_troubled(history: &History, leader: Option<usize>, at: Moment) -> bool {
    leader.is_none_or(|leader| is_host_troubled(history, leader, at.saturating_sub(5_000), at))
}

/// Checks that the node is eligible for the cron job.
fn check_place(case: &Case<'_>, start: &Start, violations: &mut Vec<String>) {
    let from = start.at.saturating_sub(UNWANTED_FOR);
    let was_wanted = case.cron_job.periods.iter().enumerate().any(|(number, period)| {
        let next = case.cron_job.periods.get(number + 1).map_or(Moment::MAX, |next| next.from);
        period.from <= start.at && next >= from && period.nodes.contains(&start.host)
    });
    let others = case.wanted(from, start.at);
    let sound = sound_majority(case.evidence, from + VIEW_LAG, start.at);
    if !was_wanted && sound.is_some_and(|sound| !sound.is_disjoint(&others)) {
        violations.push(format!(
            "{:?} was started at {} on host {}, where nobody wants it",
            start.run.trigger, start.at, start.host
        ));
    }
}

fn check_timeout(case: &Case<'_>, start: &Start, violations: &mut Vec<String>) {
    let limit = policy(case, start).timeout_seconds * 1_000;
    let until = start.end.map_or(case.evidence.end, |end| end.at);
    let is_current = case.runs.get(&start.run.id).is_some_and(|record| {
        record.fence == start.run.fence && record.end.as_ref().is_none_or(|end| end.status != RunStatus::Lost)
    });
    let (history, over) = (case.evidence.history, start.at + limit + TIMEOUT_WITHIN);
    let excused = is_host_troubled(history, start.host, start.at, over)
        || case.is_changed(start.at.saturating_sub(VIEW_LAG), over)
        || sound_majority(case.evidence, start.at, over).is_none_or(|sound| !sound.contains(&start.host));
    if limit > 0 && until > over && is_current && !excused {
        let took = until - start.at;
        violations.push(format!("{:?} took {took} ms, and may take {limit}", start.run.trigger));
    }
}

/// Other runs of the cron job may be running only if the spec allows it, or after the ledger has marked them as lost.
fn check_others(case: &Case<'_>, start: &Start, violations: &mut Vec<String>) {
    if policy(case, start).concurrency == Concurrency::Allow {
        return;
    }
    for other in case.starts.iter().filter(|other| other.run.id != start.run.id && other.at < start.at) {
        let is_running = other.end.is_none_or(|end| end.at > start.at);
        let is_given_up = case.runs.get(&other.run.id).is_some_and(|record| {
            record.fence != other.run.fence
                || record.reruns > 0
                || record.end.as_ref().is_some_and(|end| end.status == RunStatus::Lost)
        });
        // The record of an adopted run does not show that it was lost. A run whose start was not reported has no grace.
        let is_graceless = u128::from(start.at - other.at) < ORPHAN_GRACE.as_millis();
        let until = if is_graceless { other.at + LATE } else { start.at };
        let was_away = other.host != start.host && is_host_troubled(case.evidence.history, other.host, other.at, until);
        // A later run may have joined this one after a change of the policy.
        let has_joined =
            other.run.scheduled > start.run.scheduled && policy(case, other).concurrency == Concurrency::Allow;
        if is_running && !is_given_up && !was_away && !has_joined {
            let overlap = match policy(case, start).concurrency {
                Concurrency::Skip => Overlap::Skip,
                _ => Overlap::Replace,
            };
            violations.push(format!(
                "{:?} was started at {} beside {:?}, under {overlap:?}",
                start.run.trigger, start.at, other.run.trigger
            ));
        }
    }
}

/// The attempts of a run follow each other. Each is made once, and only after a failure.
fn check_attempts(case: &Case<'_>, violations: &mut Vec<String>) {
    let mut runs: BTreeMap<RunId, Vec<&Start>> = BTreeMap::new();
    for start in &case.starts {
        runs.entry(start.run.id).or_default().push(start);
    }
    for starts in runs.values() {
        let fences: BTreeSet<Fence> = starts.iter().map(|start| start.run.fence).collect();
        let run = &starts[0].run;
        if fences.len() != starts.len() {
            violations.push(format!("an attempt of {:?} was started twice", run.trigger));
        }
        for pair in starts.windows(2) {
            let (one, next) = (pair[0], pair[1]);
            if next.run.fence < one.run.fence {
                let [one, next] = [one, next].map(|start| (start.at, start.host, start.run.fence));
                violations.push(format!("a later attempt of {:?} has a lower fence: {one:?}, {next:?}", run.trigger));
            }
            if run.on_node_loss == OnNodeLoss::Rerun {
                continue;
            }
            if one.end.is_none_or(|end| end.at > next.at) {
                violations.push(format!("attempts of {:?} overlap at {}", run.trigger, next.at));
            }
            if one.end.is_some_and(|end| end.cause == Cause::Itself && end.code == Some(0)) {
                violations.push(format!("{:?} was tried again after it had ended well", run.trigger));
            }
        }
        let allowed = case.runs.get(&run.id).map_or(u32::MAX, |record| record.attempts_allowed());
        if u32::try_from(starts.len()).is_ok_and(|count| count > allowed) {
            violations.push(format!("{:?} was tried {} times, and {allowed} are allowed", run.trigger, starts.len()));
        }
    }
}

/// Whether a fault affected a host between two moments.
pub(super) fn is_host_troubled(history: &History, host: usize, from: Moment, until: Moment) -> bool {
    history.incidents.iter().any(|incident| match &incident.of {
        Affected::Host(of) => *of == host && incident.is_in(from, until),
        Affected::Ways(ways) => ways.iter().any(|(a, b)| *a == host || *b == host) && incident.is_in(from, until),
        Affected::MessageFaults => incident.is_in(from, until),
        Affected::Clock => false,
    })
}
