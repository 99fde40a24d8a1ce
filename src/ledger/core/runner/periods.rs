//! Selects the timetable that decides a cron job's next slots. Pure.

use std::borrow::Cow;

use narun_core::time::Wall;
use narun_spec::CatchUp;

use super::CronPlan;
use crate::command::CronKey;
use crate::time::Slot;
use crate::timetable::{Period, Timeline, Timetable};

/// The time from a cron job's cursor to its next edit.
pub(super) struct Stretch<'a> {
    /// The current spec with the timetable of that time. `None` if there are no slots.
    pub(super) plan: Option<Cow<'a, CronPlan>>,
    /// `None` if no edit follows.
    pub(super) until: Option<Slot>,
}

impl<'a> Stretch<'a> {
    pub(super) fn after(
        cursor: Slot,
        key: &CronKey,
        timeline: Option<&Timeline>,
        spec: &'a CronPlan,
        now: Wall,
    ) -> Self {
        // The ledger ends the cron jobs of a former scope shortly after the catalog has changed.
        let has_slots = spec.timetable.is_some() && spec.is_per_node == key.node.is_some();
        let Some(timeline) = timeline else {
            // Without a committed boundary, the slots before the last edit count as suspended.
            let plan = match spec.edited > cursor.max(spec.suspended_until) {
                true => Cow::Owned(CronPlan { suspended_until: spec.edited, ..spec.clone() }),
                false => Cow::Borrowed(spec),
            };
            return Self { plan: has_slots.then_some(plan), until: None };
        };
        let Some(at) = timeline.earlier.iter().position(|period| period.until > cursor) else {
            let plan = timeline.current.as_ref().filter(|_| has_slots).and_then(|current| spec.under(current, key));
            return Self { plan, until: None };
        };
        let Period { until, timetable } = &timeline.earlier[at];
        let mut plan = timetable.as_ref().filter(|_| spec.timetable.is_some()).and_then(|it| spec.under(it, key));
        // `latest` runs one missed slot of an outage, however often the schedule was edited during it.
        if let Some(plan) = plan.as_mut().filter(|plan| plan.policy.catch_up == CatchUp::Latest)
            && has_later_slot(timeline, at, key, now)
        {
            plan.to_mut().policy.catch_up = CatchUp::None;
        }
        Self { plan, until: Some(*until) }
    }
}

/// Whether a slot has been due since the earlier period at index `at`.
fn has_later_slot(timeline: &Timeline, at: usize, key: &CronKey, now: Wall) -> bool {
    let later = timeline.earlier[at + 1..].iter().map(|period| (&period.timetable, period.until.wall().min(now)));
    let begins = timeline.earlier[at..].iter().map(|period| period.until.wall());
    later.chain([(&timeline.current, now)]).zip(begins).any(|((timetable, until), after)| {
        let slots = timetable.as_ref().filter(|it| !it.is_suspended).and_then(|it| it.slots(key.name.as_str()));
        slots.and_then(|slots| slots.next_after(after)).is_some_and(|slot| slot <= until)
    })
}

impl CronPlan {
    /// This plan with another timetable. A suspension of either applies.
    fn under(&self, timetable: &Timetable, key: &CronKey) -> Option<Cow<'_, Self>> {
        if self.timetable.as_deref() == Some(timetable) {
            return Some(Cow::Borrowed(self));
        }
        let mut plan = Self { schedule: timetable.slots(key.name.as_str())?, ..self.clone() };
        plan.policy.starting_deadline_seconds = timetable.deadline_seconds;
        plan.policy.catch_up = timetable.catch_up;
        plan.policy.suspend |= timetable.is_suspended;
        Some(Cow::Owned(plan))
    }
}
