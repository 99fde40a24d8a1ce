//! The wall clock, for shells and clients. The engine gets its time from the runtime. Shell.

use std::time::SystemTime;

use narun_core::time::Wall;

/// The current time of this host's clock.
pub fn now() -> Wall {
    Wall(0).plus(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}
