//! Commits the boundaries between the timetables of a cron job. Pure.

use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{CommandError, CronKey, Reply};
use crate::run::{Gap, GapReason};
use crate::time::Slot;
use crate::timetable::{Edit, Period};

/// Maximum earlier periods of a cron job. They accumulate only while no node decides its slots. The slots of older
/// periods are recorded as missed.
const PERIODS_MAX: usize = 32;

impl Machine {
    pub(super) fn reschedule(&mut self, entry: Entry, key: &CronKey, edit: &Edit) -> Result<Reply, CommandError> {
        // After a change of `cronScope`, the cron jobs of the other scope have owned the earlier slots.
        let is_new = self.timeline(key).is_none_or(|timeline| timeline.current.is_none());
        let after = edit.after.max(self.owned_by_other_scope(key).filter(|_| is_new).unwrap_or_default());
        if edit.timetable.is_some() {
            self.create_if_missing(entry, key, after)?;
        }
        self.change(entry, key, |cron_job| cron_job.reschedule(entry, edit, after)).ok_or(CommandError::NoCronJob)?;
        Ok(Reply::Done)
    }

    /// The last second that a cron job of the same schedule and the other scope has decided, or may still decide.
    fn owned_by_other_scope(&self, key: &CronKey) -> Option<Slot> {
        let of_cluster = CronKey { node: None, ..key.clone() };
        if key.node.is_some() {
            return self.cron_job(&of_cluster).ok().map(CronJob::last_boundary);
        }
        let same = self.state.cron_jobs.range(&of_cluster..).take_while(|(other, _)| other.is_of_same_schedule(key));
        same.filter(|(other, _)| other.node.is_some()).map(|(_, cron_job)| cron_job.last_boundary()).max()
    }
}

impl CronJob {
    /// The current timetable decides the slots after this one.
    fn last_boundary(&self) -> Slot {
        let last = self.timeline.iter().filter_map(|timeline| timeline.earlier.last()).map(|period| period.until);
        last.fold(self.cursor, Slot::max)
    }

    fn reschedule(&mut self, entry: Entry, edit: &Edit, after: Slot) {
        let last = self.last_boundary();
        let timeline = self.timeline.get_or_insert_default();
        if timeline.current == edit.timetable && timeline.edition > 0 {
            return;
        }
        (timeline.edition, timeline.deployed) = (entry.index, edit.deployed);
        let before = std::mem::replace(&mut timeline.current, edit.timetable.clone());
        let is_ignored = if before.is_some() { bug!(EditHasNoBoundary) } else { bug!(BegunBeforeDeploy) };
        if after > last && !is_ignored {
            timeline.earlier.push(Period { until: after, timetable: before });
        }
        if timeline.earlier.len() > PERIODS_MAX {
            let Period { until, timetable } = timeline.earlier.remove(0);
            if timetable.is_some() && until > self.cursor {
                // The number of slots is not known here.
                let first = Slot(self.cursor.0 + 1);
                self.record_gap(Gap { first, last: until, count: 0, reason: GapReason::Missed });
            }
            self.cursor = self.cursor.max(until);
        }
    }

    /// Whether `slot` is the end of the period that follows the cursor.
    pub(super) fn ends_period(&self, slot: Slot) -> bool {
        let mut periods = self.timeline.iter().flat_map(|timeline| &timeline.earlier);
        periods.find(|period| period.until > self.cursor).is_some_and(|period| period.until == slot)
    }

    pub(super) fn drop_past_periods(&mut self) {
        if let Some(timeline) = &mut self.timeline {
            timeline.earlier.retain(|period| period.until > self.cursor);
        }
    }
}
