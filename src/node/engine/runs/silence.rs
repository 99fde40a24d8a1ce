//! Detects that slots of this node's cron jobs were decided ahead of the wall clock. That means that the clock was set
//! back, and nothing fires until it catches up. Pure.

use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::time::{Mono, Now};
use narun_ledger_core::runner::Runner;
use narun_ledger_core::time::Slot;

/// How far ahead the last decided slot must be. Ordinary clock skew is smaller.
const AHEAD_MIN: Duration = Duration::from_secs(5);

/// How often to check while the condition holds or may hold.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The result of the last check.
#[derive(Debug)]
pub(super) struct Silence {
    cron_job: Option<(ServiceName, Slot)>,
    due: Option<Mono>,
}

impl Silence {
    /// Schedules a first check, because the clock may have been set back while this process was not running.
    pub(super) fn new(now: Mono) -> Self {
        Self { cron_job: None, due: Some(now + POLL_INTERVAL) }
    }

    /// Schedules a check after a clock step, or after a response that may have given this node a lease.
    pub(super) fn look(&mut self, now: Mono) {
        self.due.get_or_insert(now + POLL_INTERVAL);
    }

    /// Returns true if the result changed.
    pub(super) fn settle(&mut self, now: Now, runner: &Runner) -> bool {
        if self.due.is_none_or(|due| due > now.mono) {
            return false;
        }
        let found = runner.decided_beyond(now.wall.plus(AHEAD_MIN)).map(|(name, until)| (name.clone(), until));
        // The node cannot know until it has a session.
        let looks_on = found.is_some() || !runner.is_present();
        self.due = looks_on.then(|| now.mono + POLL_INTERVAL);
        std::mem::replace(&mut self.cron_job, found) != self.cron_job
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.due
    }

    /// A cron job that does not fire, and until when.
    pub(super) fn cron_job(&self) -> Option<&(ServiceName, Slot)> {
        self.cron_job.as_ref()
    }
}
