//! Checks the slots: each has one record, and a timely run if that was guaranteed.

use std::collections::BTreeMap;

use narun_ledger::run::{Gap, GapReason, Run, RunStatus, Trigger};
use narun_ledger::runner::CronPlan;
use narun_ledger::time::Slot;
use narun_spec::CatchUp;

use super::calm::sound_majority;
use super::{Case, CheckReport, due};
use crate::VIEW_LAG;
use crate::catalog::slot_of;
use crate::history::{Affected, Moment, Start};

/// How far the ledger may be behind after the faults are over.
const BEHIND: Moment = 42_000;

/// How long before a slot the cluster must be healthy for its run to be guaranteed. Earlier faults may still have
/// effects.
const BEFORE: Moment = 5_000;

/// After a cron job has been deleted for this long, none of its slots may run.
const DELETED_FOR: Moment = VIEW_LAG + 15_000;

/// The outcome of a slot.
#[derive(Clone, Copy, Debug)]
enum Record {
    Run,
    Gap(GapReason),
}

pub(super) fn check(case: &Case<'_>, verdict: &mut CheckReport, violations: &mut Vec<String>) {
    let runs = case.account.runs.iter();
    let mut records: BTreeMap<Slot, Record> = BTreeMap::new();
    for run in runs {
        let Trigger::Slot(slot) = run.trigger else { continue };
        verdict.lost += u64::from(run.end.as_ref().is_some_and(|end| end.status == RunStatus::Lost));
        if records.insert(slot, Record::Run).is_some() {
            violations.push(format!("{slot} has two runs"));
        }
        if slot > case.account.cursor {
            violations.push(format!("{slot} has a run, and the cursor stands at {}", case.account.cursor));
        }
    }
    let mut gaps: Vec<&Gap> = case.account.gaps.iter().collect();
    gaps.sort_by_key(|gap| gap.first);
    for pair in gaps.windows(2).filter(|pair| pair[1].first <= pair[0].last) {
        violations.push(format!("{} is in two gaps", pair[1].first));
    }
    for gap in &gaps {
        if let Some((slot, _)) = records.range(gap.first..=gap.last).find(|(_, record)| matches!(record, Record::Run)) {
            violations.push(format!("{slot} has a run and lies in a gap: {gap:?}"));
        }
    }
    verdict.runs += records.len() as u64;
    verdict.starts += case.starts.len() as u64;
    check_chapters(case, &records, &gaps, verdict, violations);
    check_deletions(case, violations);
}

fn check_chapters(
    case: &Case<'_>,
    records: &BTreeMap<Slot, Record>,
    gaps: &[&Gap],
    verdict: &mut CheckReport,
    violations: &mut Vec<String>,
) {
    let end = case.evidence.end;
    let mut reached = 0;
    for (number, period) in case.cron_job.periods.iter().enumerate() {
        let next = case.cron_job.periods.get(number + 1);
        let until = next.map_or(end, |next| next.from);
        let Some(spec) = &period.spec else {
            reached = until;
            continue;
        };
        // If only the eligible hosts changed, the slots stay the same.
        let before = number.checked_sub(1).and_then(|before| case.cron_job.periods[before].spec.as_ref());
        let is_same = before.is_some_and(|before| before.revision == spec.revision);
        if !is_same {
            reached = if number == 0 { period.from } else { period.from + VIEW_LAG + 5_000 };
        }
        // After a deletion, the cron job starts again when the ledger learns of the deploy.
        let from = reached.max(period.from);
        let slots = spec.schedule.slots_between(slot_of(from).wall(), slot_of(until).wall(), usize::MAX).map(Slot::at);
        for slot in slots {
            if slot > case.account.cursor {
                let is_behind = next.is_none() && end.saturating_sub(due(slot)) > BEHIND;
                if is_behind && !period.nodes.is_empty() && !waits_for_late_run(case, slot) {
                    violations.push(format!("{slot} is not decided at the end"));
                    break;
                }
                continue;
            }
            verdict.slots += 1;
            let is_near = |incident: &super::super::history::Incident| {
                incident.is_in(due(slot).saturating_sub(10_000), due(slot) + 10_000)
            };
            verdict.near += u64::from(case.evidence.history.incidents.iter().any(is_near));
            let gap = gaps.iter().find(|gap| gap.first <= slot && slot <= gap.last);
            let record = records.get(&slot).copied().or(gap.map(|gap| Record::Gap(gap.reason)));
            match record {
                // A slot that was undecided when the next schedule arrived is decided by that schedule.
                None if may_be_anothers(case, number, slot) => {}
                None => violations.push(format!("{slot} has no record")),
                Some(record) => check_record(case, slot, record, verdict, violations),
            }
        }
        check_counts(case, period.from + VIEW_LAG + 5_000, until, gaps, number, violations);
    }
}

/// Whether an open run started after this slot was due. Late slots run in turn, so this one waits for that run and its
/// retries. `ends` checks that no run stays open without cause.
fn waits_for_late_run(case: &Case<'_>, slot: Slot) -> bool {
    let first_start = |run: &Run| case.starts.iter().find(|start| start.run.id == run.id);
    case.runs.values().any(|run| run.end.is_none() && first_start(run).is_some_and(|start| start.at > due(slot)))
}

/// Whether a later schedule decides this slot: one was deployed, and the slot did not have to be decided before then.
fn may_be_anothers(case: &Case<'_>, number: usize, slot: Slot) -> bool {
    let periods = &case.cron_job.periods;
    let Some(spec) = &periods[number].spec else { return true };
    let is_other = |later: &CronPlan| {
        let slots = |spec: &CronPlan| {
            spec.schedule.slots_between(slot.wall(), Slot(slot.0 + 30).wall(), 30).collect::<Vec<_>>()
        };
        slots(later) != slots(spec)
    };
    let Some(next) = periods[number + 1..].iter().find(|next| next.spec.as_ref().is_none_or(is_other)) else {
        return false;
    };
    let deadline = due(slot) + spec.policy.starting_deadline_seconds * 1_000;
    next.from < deadline || sound_majority(case.evidence, due(slot).saturating_sub(BEFORE), deadline).is_none()
}

/// The counts of gaps match their slots.
fn check_counts(
    case: &Case<'_>,
    from: Moment,
    until: Moment,
    gaps: &[&Gap],
    number: usize,
    violations: &mut Vec<String>,
) {
    let Some(spec) = &case.cron_job.periods[number].spec else { return };
    for gap in gaps.iter().filter(|gap| due(gap.first) > from && due(gap.last) <= until) {
        let before = Slot(gap.first.0 - 1);
        let count =
            |spec: &CronPlan| spec.schedule.slots_between(before.wall(), gap.last.wall(), usize::MAX).count() as u64;
        // A gap that is recorded late may follow a later schedule.
        let later = case.cron_job.periods[number..].iter().filter_map(|period| period.spec.as_ref());
        if later.map(count).all(|count| count != gap.count) {
            violations.push(format!("{gap:?} has {} slots", count(spec)));
        }
    }
}

/// Checks the guarantee for a slot.
fn check_record(case: &Case<'_>, slot: Slot, record: Record, verdict: &mut CheckReport, violations: &mut Vec<String>) {
    let is_missed = matches!(record, Record::Gap(GapReason::Missed | GapReason::CaughtUp(_)));
    // This search is expensive, so only every tenth slot counts in the numbers.
    if !is_missed && !slot.0.is_multiple_of(10) {
        return;
    }
    let Some(spec) = case.cron_job.periods.iter().rev().find(|period| period.from <= due(slot)) else { return };
    let Some(spec) = &spec.spec else { return };
    let deadline = due(slot) + spec.policy.starting_deadline_seconds * 1_000;
    // Under `catchUp: all`, a slot waits for the catch-up runs before it.
    let before = if matches!(spec.policy.catch_up, CatchUp::All { .. }) { 90_000 } else { BEFORE };
    let from = due(slot).saturating_sub(before);
    let is_young = case.cron_job.periods[0].from + BEFORE > due(slot);
    if is_young || deadline > case.evidence.end || case.is_changed(from.saturating_sub(VIEW_LAG + 10_000), deadline) {
        return;
    }
    let Some(sound) = sound_majority(case.evidence, from, deadline) else { return };
    if sound.is_disjoint(&case.wanted(from, deadline)) {
        return;
    }
    verdict.promised += u64::from(slot.0.is_multiple_of(10));
    if is_missed && !follows_unobserved_overlap(case, slot, deadline) {
        violations.push(format!("{slot} was missed ({record:?}), while {sound:?} were up"));
    }
}

/// Whether a slot may have waited for late runs, because a wrong clock made an earlier run seem to have ended before
/// the slots that it overlapped.
fn follows_unobserved_overlap(case: &Case<'_>, slot: Slot, deadline: Moment) -> bool {
    let is_late = |start: &&Start| {
        matches!(start.run.trigger, Trigger::Slot(earlier) if earlier < slot)
            && (due(slot)..deadline).contains(&start.at)
    };
    let mut incidents = case.evidence.history.incidents.iter();
    case.starts.iter().any(is_late)
        && incidents.any(|it| matches!(it.of, Affected::Clock) && it.is_in(due(slot), deadline))
}

/// A deleted spec has no slots.
fn check_deletions(case: &Case<'_>, violations: &mut Vec<String>) {
    let periods = &case.cron_job.periods;
    // If the eligible hosts change meanwhile, there are several periods.
    let begins = |number: &usize| periods[*number].spec.is_none() && periods[number - 1].spec.is_some();
    for number in (1..periods.len()).filter(begins) {
        let period = &periods[number];
        let back = periods[number..].iter().find(|later| later.spec.is_some());
        let until = back.map_or(case.evidence.end, |back| back.from);
        let from = slot_of(period.from + VIEW_LAG);
        let is_in =
            |start: &&&Start| matches!(start.run.trigger, Trigger::Slot(slot) if slot > from && slot < slot_of(until));
        // Otherwise the ledger may not have learned of the deletion.
        let sound = sound_majority(case.evidence, period.from + VIEW_LAG, period.from + DELETED_FOR);
        if until > period.from + DELETED_FOR
            && sound.is_some()
            && let Some(start) = case.starts.iter().find(is_in)
        {
            violations.push(format!("{:?} was run at {}, while it was deleted", start.run.trigger, start.at));
        }
    }
}
