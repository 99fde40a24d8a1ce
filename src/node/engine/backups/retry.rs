//! When the backup of a slot is attempted again, for volumes and for the cluster. Pure.

use std::time::Duration;

/// The time from the start of a failed attempt to the next one. A busy moment or a short outage is over by then.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(600);

/// Maximum attempts for one slot. Each may freeze instances.
pub(crate) const ATTEMPTS_MAX: u32 = 3;

/// The time from the start of an attempt, counted from 1, to the next one. `None` if it is the last.
pub(crate) fn retry_after(attempt: u32) -> Option<Duration> {
    (attempt < ATTEMPTS_MAX).then_some(RETRY_AFTER)
}
