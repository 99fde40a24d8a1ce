//! Chooses the slots of a cron job to decide: one gets a run, and others are recorded as gaps with a reason. Pure.

use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::RunId;
use narun_core::time::Wall;
use narun_crdt::document::RevisionId;
use narun_spec::schedule::Schedule;
use narun_spec::{CatchUp, Concurrency, CronPolicy, CronScope, CronSpec};

use super::periods::Stretch;
use super::under_way::UnderWay;
use crate::leader::SINGLETON_TTL;
use crate::question::RunRequest;
use crate::run::{Gap, GapReason, Run, RunEnd, RunStatus, Trigger};
use crate::time::Slot;
use crate::timetable::{Timeline, Timetable};

/// The longest time whose slots are counted at once. More is decided by several commands, so that none of them stalls
/// the node.
const GAP_SPAN_MAX: Duration = Duration::from_secs(366 * 86_400);

/// How often the slots of a suspended spec are recorded: rarely, because there are many and nothing waits for them, but
/// often enough that few are left when the spec is resumed.
const SUSPENDED_EVERY: Duration = Duration::from_secs(600);

/// How late a slot must be before runs that have since ended count against it. The ledger itself knows which runs were
/// open a moment ago.
const LATE_MIN: Duration = Duration::from_secs(2);

/// How long a run on another node must stay open, with that node's session, before it counts as running: the time in
/// which the longest session expires and a renewal shows that.
const CONFIRMED_WITHIN: Duration = SINGLETON_TTL.saturating_add(Duration::from_secs(1));

/// The parts of a cron spec that its slots and runs depend on.
#[derive(Clone, Debug)]
pub struct CronPlan {
    pub schedule: Schedule,
    /// Rules for runs that overlap or fail, and for missed slots.
    pub policy: CronPolicy,
    /// The revision to run.
    pub revision: RevisionId,
    /// Slots up to this one count as suspended: until then the spec was paused or deleted.
    pub suspended_until: Slot,
    /// When the slots last changed. It takes the place of the ledger's boundary while a member is older than 0.14.0.
    pub edited: Slot,
    /// What `schedule` and `policy` say about slots. `None` if the spec runs only on request.
    pub timetable: Option<Arc<Timetable>>,
    /// Whether each node has a cron job of its own.
    pub is_per_node: bool,
    /// Runs of revisions with a lower number were cancelled, so they are stopped and not retried.
    pub cancelled_before: u32,
}

impl CronPlan {
    /// The plan of a schedule that was never paused or edited. `None` if its expression is invalid.
    pub fn new(name: &str, cron: &CronSpec, is_paused: bool, revision: RevisionId) -> Option<Self> {
        let timetable = Timetable::of(cron, is_paused);
        Some(Self {
            schedule: cron.slots(name).ok()?,
            policy: CronPolicy { suspend: timetable.is_suspended, ..cron.policy },
            revision,
            suspended_until: Slot(0),
            edited: Slot(0),
            timetable: Some(Arc::new(timetable)),
            is_per_node: cron.scope == CronScope::Node,
            cancelled_before: 0,
        })
    }

    /// Whether the spec has been paused, deleted or no schedule at some time since `slot`.
    fn has_withdrawn(&self, slot: Slot) -> bool {
        self.policy.suspend || self.timetable.is_none() || slot <= self.suspended_until
    }

    /// Whether a slot has missed its deadline, and `catchUp` forbids a late run. Under `replace`, a run may wait for
    /// its predecessor to stop.
    fn is_too_late(&self, slot: Slot, timeline: Option<&Timeline>, now: Wall) -> bool {
        let CronPolicy { catch_up, concurrency, starting_deadline_seconds, .. } = self.policy;
        let is_current =
            timeline.is_none_or(|it| it.deployed < slot.wall() && it.current.as_ref() == self.timetable.as_deref());
        let is_late = now.since(slot.wall()) > Duration::from_secs(starting_deadline_seconds) + LATE_MIN;
        is_late
            && is_current
            && catch_up == CatchUp::None
            && concurrency != Concurrency::Replace
            && !bug!(DeadlineIgnored)
    }

    pub(super) fn cancels(&self, run: &Run) -> bool {
        run.revision.number < self.cancelled_before
    }
}

/// The end of a claimed slot whose first attempt must no longer start. A claim is confirmed long after it was made if
/// the ledger loses its majority meanwhile.
pub(super) fn unstarted_end(
    run: &Run,
    spec: Option<&CronPlan>,
    timeline: Option<&Timeline>,
    now: Wall,
) -> Option<RunEnd> {
    let (Trigger::Slot(slot), 1) = (run.trigger, run.attempt) else { return None };
    let (status, error) = match spec.filter(|spec| !spec.has_withdrawn(slot)) {
        None => (RunStatus::Aborted, "its schedule was paused or deleted before it started"),
        Some(spec) if spec.is_too_late(slot, timeline, now) => {
            (RunStatus::FailureToStart, "its claim was not confirmed within `startingDeadlineSeconds`")
        }
        Some(_) => return None,
    };
    Some(RunEnd { status, at: now, code: None, signal: None, error: Some(error.to_owned()), started: None })
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum SlotDecision {
    /// Nothing to do until this time, or until something changes.
    Wait(Option<Wall>),
    Decide(Decision),
}

/// Decides all slots up to `upto`.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Decision {
    pub(super) gaps: Vec<Gap>,
    pub(super) claim: Option<(Trigger, Wall)>,
    pub(super) upto: Slot,
}

/// The next decision after `cursor`.
pub(super) fn decision(
    cursor: Slot,
    stretch: &Stretch<'_>,
    runs: &UnderWay,
    asked: &[RunRequest],
    spec: &CronPlan,
    now: Wall,
) -> SlotDecision {
    let verdict = in_stretch(cursor, stretch, runs, now);
    let waits = matches!(verdict, SlotDecision::Wait(_));
    let may_run = !runs.has_open() || spec.policy.concurrency != Concurrency::Skip;
    match asked.first().filter(|_| waits && may_run) {
        Some(asked) => {
            let claim = Some((Trigger::Asked(asked.request), asked.at));
            SlotDecision::Decide(Decision { gaps: Vec::new(), claim, upto: cursor })
        }
        None => verdict,
    }
}

fn in_stretch(cursor: Slot, Stretch { plan, until }: &Stretch<'_>, runs: &UnderWay, now: Wall) -> SlotDecision {
    let end = until.map(Slot::wall);
    let last = plan.as_ref().and_then(|plan| plan.schedule.last_at_or_before(end.map_or(now, |end| end.min(now))));
    match (plan, last.map(Slot::at).filter(|last| *last > cursor), *until) {
        (Some(plan), Some(last), None) if plan.policy.suspend => {
            let due = plan.schedule.next_after(cursor.wall()).unwrap_or(now).plus(SUSPENDED_EVERY);
            if due > now { SlotDecision::Wait(Some(due)) } else { pass(plan, cursor, last, GapReason::Suspended) }
        }
        (Some(plan), Some(last), _) if plan.policy.suspend => pass(plan, cursor, last, GapReason::Suspended),
        (Some(plan), Some(last), _) => due_slots(cursor, last, runs, plan, now),
        (.., Some(upto)) if upto.wall() <= now => {
            SlotDecision::Decide(Decision { gaps: Vec::new(), claim: None, upto })
        }
        _ => {
            let next = plan.as_ref().and_then(|plan| plan.schedule.next_after(now.max(cursor.wall())));
            SlotDecision::Wait(next.into_iter().chain(end).min())
        }
    }
}

/// Decides the first of the slots after `cursor` up to `last`, all of which are due.
fn due_slots(cursor: Slot, last: Slot, runs: &UnderWay, spec: &CronPlan, now: Wall) -> SlotDecision {
    if cursor < spec.suspended_until {
        let until = spec.suspended_until.min(last);
        if let passed @ SlotDecision::Decide(_) = pass(spec, cursor, until, GapReason::Suspended) {
            return passed;
        }
    }
    let (target, is_late) = match target(cursor, last, spec, now) {
        NextSlot::Run(slot) => (slot, false),
        NextSlot::CatchUp(slot) => (slot, true),
        NextSlot::None => return pass(spec, cursor, last, why_missed(cursor, runs, spec)),
    };
    // Catch-up runs execute one at a time: they are neither skipped nor run concurrently.
    if is_late && runs.has_open() {
        return SlotDecision::Wait(None);
    }
    match conflict(runs, target, &spec.policy, now) {
        _ if is_late => {}
        Conflict::None => {}
        Conflict::Later => return SlotDecision::Wait(None),
        Conflict::Unconfirmed(until) => return SlotDecision::Wait(until),
        Conflict::Then { run, until } => {
            // First record the slots that were too late before that run started.
            return match pass(spec, cursor, Slot(target.0 - 1), why_missed(cursor, runs, spec)) {
                SlotDecision::Wait(_) => pass(spec, cursor, until.min(last), GapReason::Skipped(run)),
                missed @ SlotDecision::Decide(_) => missed,
            };
        }
    }
    let reason = match spec.policy.catch_up {
        CatchUp::Latest if is_late => GapReason::CaughtUp(target),
        _ => why_missed(cursor, runs, spec),
    };
    let claim = Some((Trigger::Slot(target), target.wall()));
    match gap(spec, cursor, Slot(target.0 - 1), reason) {
        None => SlotDecision::Decide(Decision { gaps: Vec::new(), claim, upto: target }),
        Some((gap, true)) => SlotDecision::Decide(Decision { gaps: vec![gap], claim, upto: target }),
        Some((gap, false)) => SlotDecision::Decide(Decision { upto: gap.last, gaps: vec![gap], claim: None }),
    }
}

/// Why the next slot is too late: a run was open just before its deadline, or no node could claim it.
fn why_missed(cursor: Slot, runs: &UnderWay, spec: &CronPlan) -> GapReason {
    let deadline = Duration::from_secs(spec.policy.starting_deadline_seconds);
    let due = spec.schedule.next_after(cursor.wall()).filter(|_| spec.policy.concurrency == Concurrency::Skip);
    let run = due.and_then(|due| runs.between(due.plus(deadline.saturating_sub(LATE_MIN)), due.plus(deadline)));
    run.map_or(GapReason::Missed, GapReason::Skipped)
}

/// What blocked a slot when it was due. A slot that is decided late is not blocked by runs that started since.
enum Conflict {
    /// Nothing, or a run that the ledger checks itself when the slot is claimed.
    None,
    /// Runs that started later, for earlier slots. This slot waits its turn.
    Later,
    /// A run on another node, which may have ended unnoticed. If it is still open at this time, it has not. `None`
    /// while that node has no session.
    Unconfirmed(Option<Wall>),
    /// A run that has ended since, or that the ledger does not know. All slots up to `until` are skipped.
    Then { run: RunId, until: Slot },
}

fn conflict(runs: &UnderWay, slot: Slot, policy: &CronPolicy, now: Wall) -> Conflict {
    let due = slot.wall();
    if policy.concurrency != Concurrency::Skip {
        return Conflict::None;
    }
    if let Some((began, run)) = runs.stray() {
        return if began <= due { Conflict::Then { run, until: Slot::at(now) } } else { Conflict::Later };
    }
    if !runs.has_open() {
        let ended = runs.ended_after(due).filter(|_| due.plus(LATE_MIN) < now);
        return ended.map_or(Conflict::None, |(run, ended)| Conflict::Then { run, until: Slot::at(ended) });
    }
    if !runs.is_open_since(due) {
        return Conflict::Later;
    }
    // The slot must not miss its deadline while it waits.
    let within = CONFIRMED_WITHIN.min(Duration::from_secs(policy.starting_deadline_seconds) / 2);
    match runs.confirmed_at(due, within) {
        Some(at) if at <= now => Conflict::None,
        at => Conflict::Unconfirmed(at),
    }
}

/// The slot to run next.
enum NextSlot {
    /// Within its deadline.
    Run(Slot),
    /// Late, under the policy for missed slots.
    CatchUp(Slot),
    /// All slots are too late.
    None,
}

fn target(cursor: Slot, last: Slot, spec: &CronPlan, now: Wall) -> NextSlot {
    let first_after = |time: u64| {
        let after = Slot(time).max(cursor);
        spec.schedule.next_after(after.wall()).map(Slot::at).filter(|slot| *slot <= last)
    };
    let second = now.0.div_ceil(1_000);
    let deadline = if bug!(DeadlineIgnored) { u64::MAX - 1 } else { spec.policy.starting_deadline_seconds };
    let in_time = first_after(second.saturating_sub(deadline + 1));
    match (spec.policy.catch_up, in_time) {
        (CatchUp::All { window_seconds }, _) => match first_after(second.saturating_sub(window_seconds + 1)) {
            Some(slot) if Some(slot) == in_time => NextSlot::Run(slot),
            Some(slot) => NextSlot::CatchUp(slot),
            None => in_time.map_or(NextSlot::None, NextSlot::Run),
        },
        (_, Some(slot)) => NextSlot::Run(slot),
        (CatchUp::Latest, None) => NextSlot::CatchUp(last),
        (CatchUp::None, None) => NextSlot::None,
    }
}

/// Records the slots after `cursor` up to `until` as a gap.
fn pass(spec: &CronPlan, cursor: Slot, until: Slot, reason: GapReason) -> SlotDecision {
    match gap(spec, cursor, until, reason) {
        Some((gap, _)) => SlotDecision::Decide(Decision { upto: gap.last, gaps: vec![gap], claim: None }),
        None => SlotDecision::Wait(None),
    }
}

/// A gap of the slots after `cursor` up to `until`, and whether it covers all of them within [`GAP_SPAN_MAX`]. `None`
/// if there are no such slots.
fn gap(spec: &CronPlan, cursor: Slot, until: Slot, reason: GapReason) -> Option<(Gap, bool)> {
    let schedule = &spec.schedule;
    let first = schedule.next_after(cursor.wall()).filter(|first| *first <= until.wall())?;
    let last = schedule.last_at_or_before(until.wall().min(first.plus(GAP_SPAN_MAX)))?;
    let count = schedule.count_between(cursor.wall(), last);
    let is_whole = schedule.next_after(last).is_none_or(|next| next > until.wall());
    Some((Gap { first: Slot::at(first), last: Slot::at(last), count, reason }, is_whole))
}

#[cfg(test)]
mod tests {
    use narun_spec::schedule::Zone;

    use super::*;

    #[test]
    fn a_year_of_slots_is_one_gap() {
        const DAY: u64 = 86_400;
        let (timezone, policy) = (Zone::parse("Europe/Berlin").unwrap(), CronPolicy::default());
        let cron = CronSpec { schedule: "* * * * * *".to_owned(), timezone, scope: CronScope::Cluster, policy };
        let plan = CronPlan::new("job", &cron, false, RevisionId { number: 1, hash: [0; 4] }).unwrap();
        let (cursor, reason) = (Slot(1_800_000_000), GapReason::Suspended);
        let of = |count: u64| Gap { first: Slot(cursor.0 + 1), last: Slot(cursor.0 + count), count, reason };
        let until = |days: u64| gap(&plan, cursor, Slot(cursor.0 + days * DAY), reason);
        assert_eq!(until(365), Some((of(365 * DAY), true)));
        assert_eq!(until(1_000), Some((of(366 * DAY + 1), false)));
        assert_eq!(until(0), None);
    }
}
