//! The resource usage of a process tree, summed from `/proc`, for runs that have no cgroup to account for them. Shell.
//!
//! A tree is a process with its descendants and its session. A process that has left both is not counted.

use std::collections::{BTreeMap, BTreeSet};

use nix::unistd::{SysconfVar, sysconf};

use crate::usage::Usage;

/// All processes of the host at one moment, by ID.
#[derive(Debug, Default)]
pub(crate) struct Processes(BTreeMap<u32, Process>);

/// Some fields of proc_pid_stat(5).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Process {
    parent: u32,
    group: u32,
    session: u32,
    /// CPU time in clock ticks, including that of the children that it has waited for.
    ticks: u64,
    threads: u64,
}

impl Process {
    fn parse(stat: &str) -> Option<Self> {
        // The name before the last parenthesis may contain anything.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
        let id = |field| u32::try_from(number(field)?).ok();
        let ticks = (14..=17).map(number).sum::<Option<u64>>()?;
        Some(Self { parent: id(4)?, group: id(5)?, session: id(6)?, ticks, threads: number(20)? })
    }
}

impl Processes {
    pub(crate) fn read() -> Self {
        let ids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = ids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let process = |id| Some((id, Process::parse(&crate::proc::read(format!("/proc/{id}/stat")).ok()?)?));
        Self(ids.filter_map(process).collect())
    }

    fn tree(&self, first: u32) -> BTreeSet<u32> {
        let mut tree = BTreeSet::from([first]);
        // Children usually have higher IDs than their parents, so two passes find all.
        loop {
            let before = tree.len();
            for (id, process) in &self.0 {
                if process.session == first || tree.contains(&process.parent) {
                    tree.insert(*id);
                }
            }
            if tree.len() == before {
                return tree;
            }
        }
    }

    /// The process groups of a session. That of its leader is included even if `/proc` could not be read.
    pub(crate) fn groups(&self, session: u32) -> BTreeSet<u32> {
        let members = self.0.values().filter(|process| process.session == session);
        members.map(|process| process.group).chain([session]).collect()
    }

    /// `None` if the process has exited.
    pub(crate) fn usage(&self, first: u32) -> Option<Usage> {
        self.0.get(&first)?;
        let tree = self.tree(first);
        let sum = |of: fn(&Process) -> u64| tree.iter().filter_map(|id| self.0.get(id)).map(of).sum::<u64>();
        let ticks_per_second = sysconf(SysconfVar::CLK_TCK).ok().flatten().and_then(|it| u64::try_from(it).ok());
        Some(Usage {
            memory: Some(tree.iter().map(|id| memory(*id, RESIDENT)).sum()),
            memory_is_summed: true,
            memory_peak: Some(tree.iter().map(|id| memory(*id, RESIDENT_PEAK)).sum()),
            cpu_us: ticks_per_second.and_then(|rate| (sum(|it| it.ticks) * 1_000_000).checked_div(rate)),
            pids: Some(sum(|it| it.threads)),
            ..Usage::default()
        })
    }
}

/// Keys of proc_pid_status(5).
pub(crate) const RESIDENT: &str = "VmRSS:";
pub(crate) const RESIDENT_PEAK: &str = "VmHWM:";

/// A figure of a process's memory in bytes, or 0 if the process has exited.
pub(crate) fn memory(pid: impl std::fmt::Display, key: &str) -> u64 {
    let status = crate::proc::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix(key)?.trim().strip_suffix("kB")?.trim().parse().ok());
    value.map_or(0, |kibibytes: u64| kibibytes.saturating_mul(1_024))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_shift_the_fields() {
        let stat = "7 (a) b (c) S 1 7 6 0 -1 4194560 10 0 0 0 1 2 3 4 20 0 5 0 100 1000 20";
        assert_eq!(Process::parse(stat), Some(Process { parent: 1, group: 7, session: 6, ticks: 10, threads: 5 }));
    }

    #[test]
    fn a_tree_has_descendants_and_orphans_of_the_session() {
        let all = [(10, 1, 10), (3, 11, 3), (11, 10, 11), (12, 1, 10), (13, 1, 13)];
        let all =
            all.map(|(id, parent, session)| (id, Process { parent, group: session, session, ticks: 0, threads: 1 }));
        assert_eq!(Processes(all.into()).tree(10), BTreeSet::from([3, 10, 11, 12]));
    }

    #[test]
    fn a_session_has_its_leaders_group_even_without_a_process_list() {
        assert_eq!(Processes([].into()).groups(10), BTreeSet::from([10]));
        let all = [(11, 10), (12, 12)];
        let all = all.map(|(id, session)| (id, Process { parent: 1, group: id, session, ticks: 0, threads: 1 }));
        assert_eq!(Processes(all.into()).groups(10), BTreeSet::from([10, 11]));
    }

    #[test]
    fn this_process_has_memory_and_threads() {
        let usage = Processes::read().usage(std::process::id()).unwrap();
        assert!(usage.memory > Some(1 << 20) && usage.memory_peak > Some(1 << 20) && usage.pids > Some(0), "{usage:?}");
    }
}
