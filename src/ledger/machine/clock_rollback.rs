//! What happens to cron jobs when the ledger continues from a rolled-back disk. Pure.

use narun_core::time::Wall;

use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{Command, CronKey, Stamped};
use crate::run::{Gap, GapReason, RunStatus};
use crate::time::Slot;

impl Machine {
    /// Continues at `index` without the decisions made after the rolled-back state. Slots up to `now` may already have
    /// run, so they are skipped, and open runs count as lost.
    ///
    /// # Panics
    ///
    /// Under the same conditions as [`Machine::apply`].
    pub fn pass_over(&mut self, index: u64, now: Wall) {
        self.apply(index, &Stamped { at: self.time(), command: Command::Tick, wall: now });
        let entry = Entry { index, time: self.state.time, wall: now };
        let upto = Slot::at(now);
        self.state.floor = self.state.floor.max(upto);
        for key in self.state.cron_jobs.keys().cloned().collect::<Vec<CronKey>>() {
            self.change(entry, &key, |cron_job| cron_job.pass_over(entry, upto));
        }
    }
}

impl CronJob {
    fn pass_over(&mut self, entry: Entry, upto: Slot) {
        while !self.open.is_empty() {
            self.give_up(entry, 0, RunStatus::Lost);
        }
        if self.cursor < upto {
            // The number of slots is not known here.
            let first = Slot(self.cursor.0 + 1);
            self.record_gap(Gap { first, last: upto, count: 0, reason: GapReason::Missed });
            self.cursor = upto;
        }
    }
}
