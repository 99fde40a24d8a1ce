//! Memory: how much is kept for an instance, and how much it cannot exceed.
//!
//! The limit counts swap too: on a host without swap a program meets it at the same place as on one with, and none slows a
//! host down by swapping. Where it is met the kernel reclaims, and then kills: under version 2 the whole instance, so that no half of it
//! is left; under version 1 one process. (Documentation/admin-guide/cgroup-v2.rst, cgroup-v1/memory.rst)

use std::path::{Path, PathBuf};

use super::files::read;
use super::hierarchy::Version;
use super::setting::Setting;
use crate::confinement::Limits;
use crate::exec::usage::{Usage, keyed, number};

/// Version 1 says "no limit" with a number near the greatest one, rounded down to a page; no host has this much memory.
const UNLIMITED_MIN: u64 = 1 << 60;

/// What to write.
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
                // Memory and swap together; after the limit, below which it may not be. There only where swap is counted.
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

/// Says so if a group of version 1 has not kept the soft limit that it was given. Newer kernels drop it without an error.
pub(super) fn ignored_reservation(group: &Path) -> Option<String> {
    let kept = number(&read(&group.join("memory.soft_limit_in_bytes"))?)?;
    let text =
        "memory is not kept for it where the rest of the host needs it: this kernel does that only with cgroup v2";
    (kept >= UNLIMITED_MIN).then(|| text.to_owned())
}

/// How many processes of the group the kernel has killed for lack of memory, whoever lacked it.
pub(super) fn oom_kills(group: &Path, version: Version) -> Option<u64> {
    let file = match version {
        Version::One => "memory.oom_control",
        Version::Two => "memory.events",
    };
    keyed(&read(&group.join(file))?, "oom_kill")
}

/// Whether a group has reached a limit of its own: under version 2 when an allocation was about to fail for that, or in
/// one of the groups that its processes have made beneath it.
pub(super) fn has_run_out(group: &Path, version: Version) -> bool {
    match version {
        Version::One => has_reached(group),
        Version::Two => keyed(&read(&group.join("memory.events")).unwrap_or_default(), "oom").unwrap_or(0) > 0,
    }
}

/// The nearest group above one of version 1 that has reached a limit of its own.
pub(super) fn short_above(group: &Path) -> Option<PathBuf> {
    let mut above = group.ancestors().skip(1).take_while(|path| path.join("memory.failcnt").exists());
    above.find(|path| has_reached(path)).map(Path::to_owned)
}

/// How near to a limit the most memory is of a group of version 1 that has reached it: less than a limit has.
const NEAR: u64 = 1 << 20;

/// Version 1 counts how often a group's limit held up an allocation, though not each kernel does so for the limit with
/// swap. There the most that was used tells.
fn has_reached(group: &Path) -> bool {
    let get = |file: &str| read(&group.join(file)).and_then(|text| number(&text));
    let limit = get("memory.memsw.limit_in_bytes").filter(|limit| *limit < UNLIMITED_MIN);
    let most = get("memory.memsw.max_usage_in_bytes").unwrap_or(0);
    get("memory.failcnt").is_some_and(|count| count > 0) || limit.is_some_and(|limit| most.saturating_add(NEAR) > limit)
}

/// What is used.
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
