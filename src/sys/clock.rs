//! The wall clock, for shells and clients. The engine gets its time from the runtime. Shell.

use std::time::{Duration, SystemTime};

use narun_core::time::Wall;

/// The current time of this host's clock.
pub fn now() -> Wall {
    Wall(0).plus(since_epoch())
}

/// The time in nanoseconds, as log records have it.
pub fn now_ns() -> u64 {
    u64::try_from(since_epoch().as_nanos()).unwrap_or(u64::MAX)
}

pub fn since_epoch() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
