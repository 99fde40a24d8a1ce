//! Kills processes that have escaped their instance's cgroup, when an instance exits. Shell.
//!
//! Only root, or a user to whom the hierarchy is delegated, can move a process out. The process keeps its ancestry, so
//! once orphaned it becomes the keeper's child. It is then a child outside the cgroups of all live instances, which the
//! keeper's own children never are.

use std::collections::BTreeSet;
use std::fs;

use nix::unistd::{self, Pid};

use super::instance::Instance;
use crate::cgroup;

/// Escaped processes that were killed but not yet reaped. Their children become the keeper's children in turn.
#[derive(Debug, Default)]
pub(super) struct Escapees {
    killed: BTreeSet<Pid>,
    is_due: bool,
}

impl Escapees {
    /// Schedules a scan, because an instance has exited and some of its processes may have escaped.
    pub(super) fn look(&mut self) {
        self.is_due = true;
    }

    /// Records that a child was reaped.
    pub(super) fn reaped(&mut self, child: Pid) {
        if self.killed.remove(&child) {
            self.is_due = true;
        }
    }

    /// Whether all known escaped processes are gone.
    pub(super) fn are_gone(&self) -> bool {
        self.killed.is_empty() && !self.is_due
    }

    /// Kills escaped processes if a scan is due. `helpers` are the keeper's other children.
    pub(super) fn end<'a>(
        &mut self,
        instances: impl Iterator<Item = &'a Instance> + Clone,
        helpers: impl Iterator<Item = Pid>,
    ) {
        if !std::mem::take(&mut self.is_due) {
            return;
        }
        let alive = instances.filter(|instance| instance.is_alive());
        // A reaped PID may have been reused.
        let known: BTreeSet<Pid> =
            alive.clone().filter(|one| !one.is_ending()).map(Instance::child).chain(helpers).collect();
        for child in children() {
            if known.contains(&child) || self.killed.contains(&child) {
                continue;
            }
            let Some(group) = group_of(child) else { continue };
            if alive.clone().any(|instance| instance.holds(&group)) || has_ended(child) {
                continue;
            }
            tracing::warn!(pid = child.as_raw(), group, "killed a process that had left its instance's cgroup");
            // SAFETY: the child has not been reaped, so its PID cannot have been reused.
            unsafe { libc::kill(child.as_raw(), libc::SIGKILL) };
            self.killed.insert(child);
        }
    }
}

/// This process's children (proc_tid_children(5)); empty if the kernel does not list them.
fn children() -> Vec<Pid> {
    let own = unistd::getpid();
    let list = fs::read_to_string(format!("/proc/{own}/task/{own}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|number| number.parse().ok().map(Pid::from_raw)).collect()
}

fn group_of(child: Pid) -> Option<String> {
    let groups = crate::proc::read(format!("/proc/{child}/cgroup")).ok()?;
    cgroup::path_in_hierarchy(&groups).map(str::to_owned)
}

/// Whether the child is a zombie.
fn has_ended(child: Pid) -> bool {
    let stat = crate::proc::read(format!("/proc/{child}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().next());
    state.is_none_or(|state| matches!(state, "Z" | "X"))
}
