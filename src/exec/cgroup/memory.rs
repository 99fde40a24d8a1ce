//! An instance's memory reservation and limit.
//!
//! The limit includes swap, so a program reaches it at the same point with or without swap, and cannot slow the host by
//! swapping. At the limit, the kernel reclaims and then kills: the whole instance under v2, so that no partial instance
//! remains, and one process under v1 (Documentation/admin-guide/cgroup-v2.rst, cgroup-v1/memory.rst).

use std::path::{Path, PathBuf};

use narun_core::confinement::Limits;

use super::files::read;
use super::hierarchy::Version;
use super::setting::Setting;
use crate::usage::{Usage, keyed, number};

/// Cgroup v1 reports "no limit" as a near-maximum value rounded down to a page. No host has this much memory.
const UNLIMITED_MIN: u64 = 1 << 60;

pub(super) fn settings(limits: &Limits, version: Version) -> Vec<Setting> {
    let mut all = Vec::new();
    if limits.memory_low > 0 {
        let file = match version {
            Version::One => "memory.soft_limit_in_bytes",
            Version::Two => "memory.low",
        };
        all.push(Setting::needed(file, limits.memory_low));
    }
    if limits.memory_max > 0 {
        match version {
            Version::One => {
                all.push(Setting::needed("memory.limit_in_bytes", limits.memory_max));
                // Memory plus swap. It must not be below the memory limit, so it is written second. The file exists
                // only with swap accounting.
                all.push(Setting::wished("memory.memsw.limit_in_bytes", limits.memory_max));
            }
            Version::Two => {
                all.push(Setting::needed("memory.max", limits.memory_max));
                all.push(Setting::wished("memory.swap.max", 0_u64));
                all.push(Setting::wished("memory.oom.group", 1_u64));
            }
        }
    }
    all
}

/// Returns a warning if a v1 cgroup ignored its soft limit. Newer kernels discard the value without an error.
pub(super) fn ignored_reservation(group: &Path) -> Option<String> {
    let kept = number(&read(&group.join("memory.soft_limit_in_bytes"))?)?;
    let text = "memory is not reserved against the rest of the host: this kernel supports that only with cgroup v2";
    (kept >= UNLIMITED_MIN).then(|| text.to_owned())
}

/// The number of OOM kills in the cgroup, regardless of which limit caused them.
pub(super) fn oom_kills(group: &Path, version: Version) -> Option<u64> {
    let file = match version {
        Version::One => "memory.oom_control",
        Version::Two => "memory.events",
    };
    keyed(&read(&group.join(file))?, "oom_kill")
}

/// Whether a cgroup has reached its own limit. Under v2, this means that the limit of the cgroup or of a descendant was
/// about to fail an allocation.
pub(super) fn has_run_out(group: &Path, version: Version) -> bool {
    match version {
        Version::One => has_reached(group),
        Version::Two => keyed(&read(&group.join("memory.events")).unwrap_or_default(), "oom").unwrap_or(0) > 0,
    }
}

/// The nearest ancestor of a v1 cgroup that has reached its own limit.
pub(super) fn short_above(group: &Path) -> Option<PathBuf> {
    let mut above = group.ancestors().skip(1).take_while(|path| path.join("memory.failcnt").exists());
    above.find(|path| has_reached(path)).map(Path::to_owned)
}

/// A v1 cgroup has reached its limit if its peak usage is within this margin, which is smaller than any limit.
const NEAR: u64 = 1 << 20;

/// Cgroup v1 counts how often an allocation hit the limit, but not every kernel does so for the limit that includes
/// swap. For that limit, the peak usage decides.
fn has_reached(group: &Path) -> bool {
    let get = |file: &str| read(&group.join(file)).and_then(|text| number(&text));
    let limit = get("memory.memsw.limit_in_bytes").filter(|limit| *limit < UNLIMITED_MIN);
    let most = get("memory.memsw.max_usage_in_bytes").unwrap_or(0);
    get("memory.failcnt").is_some_and(|count| count > 0) || limit.is_some_and(|limit| most.saturating_add(NEAR) > limit)
}

pub(super) fn usage(group: &Path, version: Version, usage: &mut Usage) {
    let [now, peak, max] = match version {
        Version::One => ["memory.usage_in_bytes", "memory.max_usage_in_bytes", "memory.limit_in_bytes"],
        Version::Two => ["memory.current", "memory.peak", "memory.max"],
    };
    let get = |file: &str| number(&read(&group.join(file))?);
    usage.memory = get(now);
    usage.memory_peak = get(peak);
    usage.memory_max = get(max).filter(|max| *max < UNLIMITED_MIN);
    usage.oom_kills = oom_kills(group, version);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(limits: &Limits, version: Version) -> Vec<(&'static str, String)> {
        settings(limits, version).into_iter().map(|setting| (setting.file, setting.value)).collect()
    }

    #[test]
    fn each_version_has_its_own_files() {
        let limits = Limits { memory_low: 1 << 20, memory_max: 1 << 21, ..Limits::default() };
        let two =
            [("memory.low", "1048576"), ("memory.max", "2097152"), ("memory.swap.max", "0"), ("memory.oom.group", "1")];
        assert_eq!(written(&limits, Version::Two), two.map(|(file, value)| (file, value.to_owned())));
        let one = [
            ("memory.soft_limit_in_bytes", "1048576"),
            ("memory.limit_in_bytes", "2097152"),
            ("memory.memsw.limit_in_bytes", "2097152"),
        ];
        assert_eq!(written(&limits, Version::One), one.map(|(file, value)| (file, value.to_owned())));
        assert_eq!(written(&Limits::default(), Version::One), []);
    }

    #[test]
    fn whose_limit_was_reached_is_seen() {
        let dir = tempfile::tempdir().unwrap();
        let group = dir.path().join("above/group");
        std::fs::create_dir_all(&group).unwrap();
        let write = |file: &str, text: &str| std::fs::write(group.join(file), text).unwrap();
        write("memory.events", "low 0\nhigh 0\nmax 0\noom 0\noom_kill 1\noom_group_kill 0\n");
        assert!(!has_run_out(&group, Version::Two), "killed, and not for a limit of its own");
        write("memory.events", "low 0\nhigh 0\nmax 7\noom 1\noom_kill 1\noom_group_kill 0\n");
        assert!(has_run_out(&group, Version::Two));
        write("memory.failcnt", "0\n");
        write("memory.memsw.limit_in_bytes", "33554432\n");
        write("memory.memsw.max_usage_in_bytes", "33554432\n");
        assert!(has_run_out(&group, Version::One), "with swap");
        write("memory.memsw.max_usage_in_bytes", "16777216\n");
        std::fs::write(dir.path().join("above/memory.failcnt"), "3\n").unwrap();
        assert!(!has_run_out(&group, Version::One));
        assert_eq!(short_above(&group), Some(dir.path().join("above")));
    }

    #[test]
    fn no_limit_is_none_in_both_versions() {
        let dir = tempfile::tempdir().unwrap();
        let mut found = Usage::default();
        std::fs::write(dir.path().join("memory.max"), "max\n").unwrap();
        std::fs::write(dir.path().join("memory.current"), "8192\n").unwrap();
        usage(dir.path(), Version::Two, &mut found);
        assert_eq!((found.memory, found.memory_max, found.oom_kills), (Some(8192), None, None));
        std::fs::write(dir.path().join("memory.limit_in_bytes"), "9223372036854771712\n").unwrap();
        std::fs::write(dir.path().join("memory.oom_control"), "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n").unwrap();
        usage(dir.path(), Version::One, &mut found);
        assert_eq!((found.memory_max, found.oom_kills), (None, Some(3)));
    }
}
