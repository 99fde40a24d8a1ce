//! The rules that keep uploads and pruning of one series apart. Pure.
//!
//! Each side writes its lock, and then lists the locks. So of two that overlap, at least one sees the other. Pruning
//! then gives up. It looks a second time after it has selected the unused objects, so an upload that starts later needs
//! to wait only if it would reuse one of them. This needs no conditional writes, which some servers ignore. It does
//! need consistent listings. The lock of a dead node delays only an upload that would reuse an unused object.
//!
//! A holder rewrites its lock regularly. Ages are measured by the server's clock, so nodes need not agree on the time.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::time::Wall;

/// How often a holder rewrites its lock.
pub const RENEW_EVERY: Duration = Duration::from_secs(30);

/// A holder gives up if it has not renewed its lock for this long. With the longest request that it may have started
/// by then, it stays below [`ABANDONED_AFTER`].
pub const HELD_FOR: Duration = Duration::from_secs(5 * 60);

/// The age from which a lock belongs to a node that died.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Side {
    Upload,
    Prune,
    /// The pruning of 0.13.0, which looks only once, so that every upload must wait for it.
    ExclusivePrune,
}

impl Side {
    /// The end of the name of a lock. 0.13.0 waits for both kinds of pruning.
    pub fn suffix(self) -> &'static str {
        match self {
            Self::Upload => ".upload",
            Self::Prune => ".2.prune",
            Self::ExclusivePrune => ".prune",
        }
    }

    fn of(name: &str) -> Option<Self> {
        [Self::Upload, Self::Prune, Self::ExclusivePrune].into_iter().find(|side| name.ends_with(side.suffix()))
    }
}

/// When a holder last wrote its lock, by its wall clock, which also advances while the host is suspended.
#[derive(Clone, Copy, Debug)]
pub struct Tenure(Wall);

impl Tenure {
    /// `started` is the time before the first write.
    pub fn since(started: Wall) -> Self {
        Self(started)
    }

    /// Records a write that began at `started`. It does not revive a lock that has lapsed in the meantime.
    pub fn renew(&mut self, started: Wall, now: Wall) {
        if self.is_valid(now) {
            self.0 = started;
        }
    }

    /// False once others may have taken the lock for abandoned at any time.
    pub fn is_valid(self, now: Wall) -> bool {
        now.since(self.0) < HELD_FOR
    }
}

/// What a listing of the locks shows.
#[derive(Debug)]
pub struct Inspection<'a> {
    /// The sides that have a lock.
    pub sides: BTreeSet<Side>,
    /// The locks to remove.
    pub abandoned: Vec<&'a str>,
}

/// Inspects the locks, each a name and the server's time of its last write in seconds. `None` if `own` is missing.
pub fn inspect<'a>(own: &str, locks: &[(&'a str, i64)]) -> Option<Inspection<'a>> {
    let (_, written) = locks.iter().find(|(name, _)| *name == own)?;
    let oldest = written - ABANDONED_AFTER.as_secs().cast_signed();
    Some(Inspection {
        sides: locks.iter().filter(|(_, written)| *written >= oldest).filter_map(|(name, _)| Side::of(name)).collect(),
        abandoned: locks.iter().filter(|(_, written)| *written < oldest).map(|(name, _)| *name).collect(),
    })
}
