//! The ancestors of the instances' v2 cgroups: how much memory they protect, and whether their limits caused an
//! instance to be killed. Shell.
//!
//! A cgroup's memory protection is capped by that of each ancestor, and a cgroup's protection is divided among its
//! children in proportion to their claims (`memory.low` in Documentation/admin-guide/cgroup-v2.rst). Service managers
//! leave it at 0 in the cgroups that they create. Each ancestor is therefore raised to the sum of its children's
//! claims, where this process has write access, and is never set below its original value. If the keeper is killed, the
//! values stay raised until the host reboots or the service manager resets them.
//!
//! When a limit is reached, the kernel counts the event (`oom`) in `memory.events.local` of the cgroup that has the
//! limit, and counts the victims in their own cgroups. If no cgroup counted an event, the host itself ran out of
//! memory.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::files::{children, read, write};
use crate::usage::{keyed, number};

/// Buffer size for `memory.events.local`, which has half a dozen short lines.
const EVENTS_LEN_MAX: usize = 512;

/// The instances' base cgroup and all its ancestors.
#[derive(Debug)]
pub(super) struct Above {
    /// The base cgroup first.
    levels: Vec<Level>,
    /// The total protection requested by all instances.
    claimed: Cell<u64>,
}

#[derive(Debug)]
struct Level {
    path: PathBuf,
    /// Kept open, because it is read at every start.
    events: Option<File>,
    /// The value of `memory.low` before this process changed it.
    found: Cell<Option<u64>>,
}

impl Above {
    /// Collects a new base cgroup and its ancestors up to `top`, the highest visible cgroup.
    pub(super) fn of(base: &Path, top: &Path) -> Rc<Self> {
        let level = |path: &Path| Level {
            path: path.to_owned(),
            events: File::open(path.join("memory.events.local")).ok(),
            found: Cell::new(None),
        };
        // The root cgroup has no `memory.low` and imposes no cap.
        let keeps = |path: &&Path| *path == base || path.join("memory.low").exists();
        let way = base.ancestors().take_while(|path| path.starts_with(top)).filter(keeps);
        Rc::new(Self { levels: way.map(level).collect(), claimed: Cell::new(0) })
    }

    /// Protects `bytes` more memory until the share is dropped. Also returns a warning if the protection is
    /// ineffective.
    pub(super) fn share(self: &Rc<Self>, bytes: u64) -> (Share, Option<String>) {
        self.claim(self.claimed.get().saturating_add(bytes));
        (Share { above: self.clone(), bytes }, self.gap())
    }

    fn claim(&self, sum: u64) {
        self.claimed.set(sum);
        for (height, level) in self.levels.iter().enumerate() {
            level.keep(if height == 0 { sum } else { claimed_in(&level.path) });
        }
    }

    /// Describes the lowest ancestor that protects less memory than its children claim.
    fn gap(&self) -> Option<String> {
        let short = self.levels.iter().skip(1).find(|level| low(&level.path) < claimed_in(&level.path))?;
        Some(format!(
            "memory is not reserved against the rest of the host: the cgroup `{}` reserves {} bytes, and narun cannot change that; `systemctl \
             set-property` sets `MemoryLow=` for a unit or slice",
            short.path.display(),
            low(&short.path)
        ))
    }

    /// The number of OOM events at each level.
    pub(super) fn shortages(&self) -> Vec<u64> {
        self.levels.iter().map(Level::shortages).collect()
    }

    /// The lowest cgroup that has had an OOM event since the counts in `before` were taken.
    pub(super) fn short_since(&self, before: &[u64]) -> Option<&Path> {
        let mut levels = self.levels.iter().zip(before);
        levels.find(|(level, before)| level.shortages() > **before).map(|(level, _)| &*level.path)
    }
}

impl Level {
    fn keep(&self, wanted: u64) {
        let now = low(&self.path);
        let found = self.found.get().unwrap_or(now);
        let wanted = wanted.max(found);
        if wanted == now {
            return;
        }
        match write(&self.path.join("memory.low"), &wanted.to_string()) {
            Ok(()) => self.found.set(Some(found)),
            // The warning is reported with the instance.
            Err(error) => tracing::debug!(group = %self.path.display(), %error, "cannot reserve memory for instances"),
        }
    }

    fn shortages(&self) -> u64 {
        let mut text = [0; EVENTS_LEN_MAX];
        let len = self.events.as_ref().and_then(|events| events.read_at(&mut text, 0).ok()).unwrap_or(0);
        std::str::from_utf8(&text[..len]).ok().and_then(|text| keyed(text, "oom")).unwrap_or(0)
    }
}

/// A cgroup's `memory.low` in bytes.
fn low(group: &Path) -> u64 {
    let text = read(&group.join("memory.low")).unwrap_or_default();
    if text.trim() == "max" { u64::MAX } else { number(&text).unwrap_or(0) }
}

/// The total protection claimed by a cgroup's direct children.
fn claimed_in(group: &Path) -> u64 {
    children(group).unwrap_or_default().iter().map(|child| low(child)).fold(0, u64::saturating_add)
}

/// One instance's share of the protected memory.
#[derive(Debug)]
pub(super) struct Share {
    above: Rc<Above>,
    bytes: u64,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.above.claim(self.above.claimed.get().saturating_sub(self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Creates `top/system.slice/narun.service/base`, with no files in the root. As in cgroupfs, the control files
    /// exist from the start.
    fn groups(slice_low: &str) -> (tempfile::TempDir, [PathBuf; 3]) {
        let dir = tempfile::tempdir().unwrap();
        let slice = dir.path().join("system.slice");
        let service = slice.join("narun.service");
        let groups = [service.join("base"), service, slice];
        fs::create_dir_all(&groups[0]).unwrap();
        for (group, low) in groups.iter().zip(["0", "0", slice_low]) {
            fs::write(group.join("memory.low"), low).unwrap();
            fs::write(group.join("memory.events.local"), "low 0\nhigh 0\nmax 0\noom 0\noom_kill 0\n").unwrap();
        }
        (dir, groups)
    }

    /// Unlike cgroup files, regular files keep trailing bytes when overwritten with a shorter value.
    fn kept(groups: &[PathBuf; 3]) -> [u64; 3] {
        groups.each_ref().map(|group| low(group))
    }

    #[test]
    fn memory_is_kept_on_the_whole_way_up() {
        let (dir, groups) = groups("2000");
        let above = Above::of(&groups[0], dir.path());
        let (first, gap) = above.share(1000);
        assert_eq!((kept(&groups), gap), ([1000, 1000, 2000], None), "what is enough stays");
        let (second, gap) = above.share(2345);
        assert_eq!((kept(&groups), gap), ([3345, 3345, 3345], None));
        drop(first);
        assert_eq!(kept(&groups), [2345, 2345, 2345]);
        let (third, _) = above.share(7000);
        drop(second);
        assert_eq!(kept(&groups), [7000, 7000, 7000]);
        drop(third);
        assert_eq!(low(&groups[2]), 2000, "as it was found");
    }

    #[test]
    fn a_group_that_keeps_nothing_and_cannot_be_changed_is_reported() {
        let (dir, groups) = groups("0");
        // A directory cannot be opened for writing, even by root.
        fs::remove_file(groups[2].join("memory.low")).unwrap();
        fs::create_dir(groups[2].join("memory.low")).unwrap();
        let (_share, gap) = Above::of(&groups[0], dir.path()).share(1000);
        let gap = gap.unwrap();
        assert!(gap.contains("system.slice` reserves 0 bytes"), "{gap}");
    }

    #[test]
    fn the_group_is_named_whose_memory_was_used_up() {
        let (dir, groups) = groups("0");
        let above = Above::of(&groups[0], dir.path());
        let before = above.shortages();
        assert_eq!(above.short_since(&before), None, "it was the host");
        fs::write(groups[2].join("memory.events.local"), "low 0\nhigh 0\nmax 9\noom 1\noom_kill 0\n").unwrap();
        assert_eq!(above.short_since(&before), Some(&*groups[2]));
        assert_eq!(above.short_since(&above.shortages()), None);
    }
}
