//! Tracks how long a problem has existed or been absent, for notifications and for the node's log. Pure.

use std::time::Duration;

use narun_core::time::Mono;

/// How long a problem must last before it is reported. Instances wait briefly during every deploy.
pub(super) const STARTED_AFTER: Duration = Duration::from_secs(1);

/// How long a problem must be absent to count as resolved.
pub(super) const QUIET: Duration = Duration::from_secs(5);

/// The quiet time of instances, which may run for a while before they fail again: the longest backoff plus a margin.
const INSTANCES_QUIET: Duration = Duration::from_secs(90);

/// The history of one problem. A problem that returns within its quiet time is still the same one.
#[derive(Clone, Copy, Debug)]
pub struct Presence {
    pub(super) first: Mono,
    /// The last time at which the problem existed, or may have.
    pub(super) last: Mono,
    /// How long it had already been absent at `last`, according to another node.
    pub(super) absent_before: Duration,
    pub(super) quiet: Duration,
    /// Whether it existed, or may have, at the last observation.
    pub(super) is_present: bool,
}

impl Presence {
    /// A problem that has just appeared.
    pub fn new(now: Mono, is_of_instances: bool) -> Self {
        let quiet = if is_of_instances { INSTANCES_QUIET } else { QUIET };
        Self { first: now, last: now, absent_before: Duration::ZERO, quiet, is_present: true }
    }

    pub fn observe(&mut self, now: Mono, is_present: bool) {
        if std::mem::replace(&mut self.is_present, is_present) || is_present {
            (self.last, self.absent_before) = (now, Duration::ZERO);
        }
    }

    /// When the problem counts as started, if it exists then.
    pub fn starts_at(&self) -> Mono {
        self.first + STARTED_AFTER
    }

    /// When the problem counts as resolved, unless it is observed again.
    pub fn ends_at(&self) -> Mono {
        self.last + self.quiet.saturating_sub(self.absent_before)
    }
}
