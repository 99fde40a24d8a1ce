//! Reports about attempts, and claims for the next attempt. Pure.
//!
//! A report counts only if it carries the fence of the run's current attempt.

use narun_core::ids::RunId;
use narun_core::time::Wall;

use super::state::CronJob;
use super::{Entry, Machine};
use crate::command::{CommandError, CronKey, Reply, SessionId};
use crate::run::{Fence, Run, RunEnd, RunStatus};

impl Machine {
    pub(super) fn started(
        &mut self,
        entry: Entry,
        key: &CronKey,
        run: RunId,
        fence: Fence,
        at: Wall,
    ) -> Result<Reply, CommandError> {
        let cron_job = self.cron_job(key)?;
        let position = cron_job.current(&run, fence).ok_or(CommandError::PassedOver)?;
        let run = &cron_job.open[position];
        // The node was lost and another node will make the next attempt, so this report is too late.
        if run.node.is_none() && run.last_failure.is_none() {
            return Err(CommandError::PassedOver);
        }
        let is_started = !run.is_waiting();
        if run.is_started != is_started || run.started.is_none() {
            self.change(entry, key, |cron_job| {
                let run = &mut cron_job.open[position];
                run.is_started = is_started;
                run.started.get_or_insert(at);
            });
        }
        Ok(Reply::Done)
    }

    pub(super) fn ended(
        &mut self,
        entry: Entry,
        key: &CronKey,
        run: RunId,
        fence: Fence,
        end: &RunEnd,
        again: bool,
    ) -> Result<Reply, CommandError> {
        let cron_job = self.cron_job(key)?;
        let end = end.shortened();
        let Some(position) = cron_job.current(&run, fence) else {
            let is_said = |run: &Run| run.fence == fence && run.end.as_ref() == Some(&end);
            let is_known = cron_job.ended.iter().any(|ended| ended.id == run && is_said(ended));
            return if is_known { Ok(Reply::Done) } else { Err(CommandError::PassedOver) };
        };
        let is_followed = again && cron_job.may_follow(&cron_job.open[position], &end);
        if is_followed && cron_job.open[position].last_failure.is_some() {
            return Ok(Reply::Done);
        }
        self.change(entry, key, |cron_job| match is_followed {
            true => cron_job.await_next(position, end),
            false => cron_job.finish(position, end),
        });
        Ok(Reply::Done)
    }

    /// A node claims the next attempt.
    pub(super) fn attempt(
        &mut self,
        entry: Entry,
        key: &CronKey,
        run: RunId,
        fence: Fence,
        session: SessionId,
    ) -> Result<Reply, CommandError> {
        let node = self.node_of(session)?;
        let cron_job = self.cron_job(key)?;
        let position = cron_job.current(&run, fence).ok_or(CommandError::PassedOver)?;
        let run = &cron_job.open[position];
        let is_own = run.node.map_or(cron_job.holder == Some(session), |own| own == node);
        if !is_own {
            return Err(CommandError::NotHolder);
        }
        if !run.is_waiting() {
            return Err(CommandError::NotEnded);
        }
        // A run with no attempts left never waits. Only a snapshot from elsewhere could contain such a run.
        if run.attempt >= run.attempts_allowed() {
            return Err(CommandError::NoAttemptLeft);
        }
        let fence = if bug!(RetryUnderOldFence) { fence } else { Fence(entry.index) };
        self.change(entry, key, |cron_job| {
            let id = cron_job.open[position].id;
            cron_job.supersede(&id);
            let run = &mut cron_job.open[position];
            run.node = Some(node);
            run.fence = fence;
            run.attempt += 1;
            run.claimed = entry.time;
            run.last_failure = None;
        });
        Ok(Reply::Granted(fence))
    }
}

impl CronJob {
    fn may_follow(&self, run: &Run, end: &RunEnd) -> bool {
        end.status != RunStatus::Success && run.has_attempt_left() && self.retired.is_none()
    }

    fn await_next(&mut self, position: usize, end: RunEnd) {
        let id = self.open[position].id;
        self.supersede(&id);
        let run = &mut self.open[position];
        run.started = run.started.or(end.started);
        run.last_failure = Some(end);
        (run.is_started, run.orphaned) = (false, None);
    }
}
