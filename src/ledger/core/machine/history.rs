//! A cron job's history of finished runs and gaps. Pure.

use super::Entry;
use super::state::CronJob;
use crate::run::{Gap, RunEnd, RunStatus};

/// Maximum finished runs, and gaps, that a cron job keeps regardless of its claims: the largest valid `historyLimit`.
const HISTORY_MAX: u32 = 1_000;

impl CronJob {
    /// Moves an open run to the history.
    pub(super) fn finish(&mut self, position: usize, end: RunEnd) {
        let mut run = self.open.remove(position);
        self.supersede(&run.id);
        if end.status == RunStatus::Success {
            self.last_success = Some(run.id);
        }
        (run.orphaned, run.last_failure) = (None, None);
        run.started = run.started.or(end.started);
        run.end = Some(end);
        self.ended.push_back(run);
        self.cut();
    }

    /// Ends a run for which no more reports are expected.
    pub(super) fn give_up(&mut self, entry: Entry, position: usize, status: RunStatus) {
        self.finish(position, RunEnd { status, at: entry.wall, code: None, signal: None, error: None, started: None });
    }

    /// Ends all runs that are waiting for their next attempt.
    pub(super) fn give_up_waiting(&mut self, entry: Entry, status: RunStatus) {
        while let Some(position) = self.open.iter().position(|run| run.is_waiting()) {
            self.give_up(entry, position, status);
        }
    }

    /// Records slots without a run. A gap that directly follows the last one and has the same reason extends it.
    pub(super) fn record_gap(&mut self, gap: Gap) {
        if bug!(GapsDropped) {
            return;
        }
        match self.gaps.back_mut() {
            // A count of 0 means unknown, which cannot be added to.
            Some(last) if last.last == self.cursor && last.reason == gap.reason && last.count > 0 && gap.count > 0 => {
                last.last = gap.last;
                last.count = last.count.saturating_add(gap.count);
            }
            _ => self.gaps.push_back(gap),
        }
        self.cut();
    }

    /// Applies a history limit. At least one run and one gap are kept, so that nothing ends without a record.
    pub(super) fn limit_history(&mut self, limit: u32) {
        self.history_limit = limit.clamp(1, HISTORY_MAX);
        self.cut();
    }

    fn cut(&mut self) {
        let limit = self.history_limit as usize;
        self.ended.drain(..self.ended.len().saturating_sub(limit));
        self.gaps.drain(..self.gaps.len().saturating_sub(limit));
    }
}
