//! Decides which slots get a run. This module guarantees that a slot runs at most once. Pure.

use narun_core::ids::{NodeKey, RunId};
use narun_core::time::Wall;

use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{Claim, CommandError, CronKey, Decide, Reply};
use crate::question::RunRequest;
use crate::run::{Fence, Gap, GapReason, Overlap, RunStatus, Trigger};
use crate::time::Slot;

/// Maximum gaps in one command. Consecutive slots missed for the same reason form one gap, and reasons rarely change.
const GAPS_MAX: usize = 256;

/// Maximum open runs of a cron job under `concurrencyPolicy: allow` and `replace`; further slots are skipped. A cron
/// job that is due every minute reaches this if a run takes an hour, and more runs would only slow it down.
pub(super) const OPEN_MAX: usize = 64;

/// Maximum pending manual run requests per cron job. Users make them one at a time.
const ASKED_MAX: usize = 32;

impl Machine {
    pub(super) fn decide(&mut self, entry: Entry, decide: &Decide) -> Result<Reply, CommandError> {
        let node = self.node_of(decide.session)?;
        let cron_job = self.cron_job(&decide.cron_job)?;
        if cron_job.holder != Some(decide.session) && !bug!(LeaseNotTakenAway) {
            return Err(CommandError::NotHolder);
        }
        // A holder of 0.13.0 names no edition.
        let edition = cron_job.timeline.as_ref().map(|timeline| timeline.edition);
        let is_outdated = decide.edition.is_some() && decide.edition != edition;
        if is_outdated || (cron_job.cursor != decide.cursor && !bug!(CursorIgnored)) {
            return Err(CommandError::Cursor(cron_job.cursor));
        }
        cron_job.check(decide)?;
        let reply = self.change(entry, &decide.cron_job, |cron_job| {
            let reply = cron_job.decide(entry, decide, node);
            cron_job.drop_past_periods();
            reply
        });
        let reply = reply.ok_or(CommandError::NoCronJob)?;
        self.news.tell_decision(entry, decide, &reply);
        self.cancel_replaced(entry, &decide.cron_job);
        Ok(reply)
    }

    /// Queues a user's request for a manual run.
    pub(super) fn ask(
        &mut self,
        entry: Entry,
        key: &CronKey,
        request: [u8; 16],
        at: Wall,
    ) -> Result<Reply, CommandError> {
        let cron_job = self.cron_job(key)?;
        if cron_job.retired.is_some() || cron_job.is_unassigned {
            return Err(CommandError::NoCronJob);
        }
        let is_waiting = cron_job.asked.iter().any(|asked| asked.request == request);
        let is_known = cron_job.runs().any(|run| run.trigger == Trigger::Asked(request));
        if is_waiting || is_known {
            return Ok(Reply::Done);
        }
        if cron_job.asked.len() >= ASKED_MAX {
            return Err(CommandError::Full);
        }
        self.change(entry, key, |cron_job| cron_job.asked.push(RunRequest { request, at }));
        Ok(Reply::Done)
    }
}

impl CronJob {
    /// Checks that the decided slots follow the cursor in order and end at `upto`.
    fn check(&self, decide: &Decide) -> Result<(), CommandError> {
        if decide.gaps.len() > GAPS_MAX {
            return Err(CommandError::Malformed);
        }
        let mut last = if bug!(CursorIgnored) { decide.cursor } else { self.cursor };
        for gap in &decide.gaps {
            let slots = gap.last.0.saturating_sub(gap.first.0).saturating_add(1);
            let is_sound = gap.first > last && gap.last >= gap.first && (1..=slots).contains(&gap.count);
            if !is_sound {
                return Err(CommandError::Malformed);
            }
            last = gap.last;
        }
        let is_sound = match &decide.claim {
            Some(claim) => self.is_sound(claim, last, decide.upto),
            None if decide.gaps.is_empty() => decide.edition.is_some() && self.ends_period(decide.upto),
            None => decide.upto == last,
        };
        if is_sound { Ok(()) } else { Err(CommandError::Malformed) }
    }

    fn is_sound(&self, claim: &Claim, last: Slot, upto: Slot) -> bool {
        let is_new = bug!(CursorIgnored) || self.runs().all(|run| run.id != claim.run);
        let is_for = match claim.trigger {
            Trigger::Slot(slot) => slot > last && slot == upto,
            Trigger::Asked(request) => upto == last && self.asked.iter().any(|asked| asked.request == request),
        };
        is_new && is_for && claim.attempts_max > 0
    }

    /// The caller has validated the decision.
    fn decide(&mut self, entry: Entry, decide: &Decide, node: NodeKey) -> Reply {
        for gap in &decide.gaps {
            self.record_gap(gap.clone());
            self.cursor = gap.last;
        }
        let Some(claim) = &decide.claim else {
            self.cursor = decide.upto;
            return Reply::Done;
        };
        self.limit_history(claim.history_limit);
        let reply = match self.in_the_way(entry, claim.overlap) {
            Some(open) => self.skip(claim, open),
            None => self.claim(entry, claim, node),
        };
        if !bug!(CaughtUpTwice) || decide.gaps.is_empty() {
            self.cursor = decide.upto;
        }
        reply
    }

    /// The open run that prevents a new one. Under `replace`, open runs are marked to be stopped and prevent nothing.
    fn in_the_way(&mut self, entry: Entry, overlap: Overlap) -> Option<RunId> {
        if overlap == Overlap::Skip && self.open.is_empty() {
            // If a lost run is adopted, its retry would start beside this run.
            self.lost.iter_mut().for_each(|run| run.attempts_max = run.attempt.saturating_sub(run.reruns));
        }
        if overlap == Overlap::Replace {
            self.give_up_waiting(entry, RunStatus::Replaced);
            self.lost.clear();
            for run in &mut self.open {
                run.is_replaced = true;
            }
        }
        let has_space = (overlap != Overlap::Skip || bug!(SkipIgnored)) && self.open.len() < OPEN_MAX;
        self.open.first().filter(|_| !has_space).map(|run| run.id)
    }

    /// A skipped slot is recorded. A skipped request stays in the queue.
    fn skip(&mut self, claim: &Claim, open: RunId) -> Reply {
        if let Trigger::Slot(slot) = claim.trigger {
            self.record_gap(Gap { first: slot, last: slot, count: 1, reason: GapReason::Skipped(open) });
        }
        Reply::Skipped(open)
    }

    fn claim(&mut self, entry: Entry, claim: &Claim, node: NodeKey) -> Reply {
        if let Trigger::Asked(request) = claim.trigger {
            self.asked.retain(|asked| asked.request != request);
        }
        let fence = Fence(if bug!(FenceReused) { entry.index & !7 } else { entry.index });
        self.open.push(claim.granted(fence, node, entry.time));
        Reply::Granted(fence)
    }
}
