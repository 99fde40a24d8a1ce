//! The cgroups of one run: one in the v2 hierarchy, which tracks its processes, and one in each v1 hierarchy that
//! limits it. Shell.

use std::cell::RefCell;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use narun_core::confinement::Limits;
use narun_core::plan::Memory;

use super::above::{Above, Share};
use super::base::Base;
use super::error::GroupError;
use super::files::{is_gone, make, make_all, read, remove_tree, write};
use super::hierarchy::{Controller, Version};
use super::{memory, sweep};

/// The cgroups of one run. Its encoding has only what [`Group::to_enter`] keeps.
#[derive(Debug, Default, minicbor::Encode, minicbor::Decode)]
pub(crate) struct Group {
    /// The v2 cgroup.
    #[n(0)]
    path: PathBuf,
    /// The v1 cgroups.
    #[n(1)]
    others: Vec<PathBuf>,
    /// The cgroup that accounts for the run's memory.
    #[cbor(skip)]
    memory: Option<(Version, PathBuf)>,
    /// The ancestors, and their OOM counts when this cgroup was created.
    #[cbor(skip)]
    above: Option<(Rc<Above>, Vec<u64>)>,
    /// The run's share of the base cgroup's memory protection.
    #[cbor(skip)]
    share: RefCell<Option<Share>>,
    /// Requested limits that are not enforced, one line each.
    #[cbor(skip)]
    pub(super) missing: Vec<String>,
}

impl Group {
    /// Creates the v2 cgroup at `path`, without limits.
    pub(super) fn make(path: PathBuf) -> Result<Self, GroupError> {
        make(&path)?;
        Ok(Self { path, ..Self::default() })
    }

    /// What a child needs to enter the cgroups.
    pub(crate) fn to_enter(&self) -> Self {
        Self { path: self.path.clone(), others: self.others.clone(), ..Self::default() }
    }

    /// Records where the kernel counts the run's OOM kills, which can happen even without a memory limit.
    pub(super) fn watch_memory(&mut self, base: &Base) {
        if let Ok((Version::Two, _)) = base.of(Controller::Memory) {
            self.memory = Some((Version::Two, self.path.clone()));
            self.above = Some((base.above.clone(), base.above.shortages()));
        }
    }

    /// Applies one controller's limits, in the cgroup `name` of that controller's hierarchy. On failure, a newly
    /// created v1 cgroup is removed.
    pub(super) fn limit(
        &mut self,
        controller: Controller,
        base: &Base,
        name: &str,
        limits: &Limits,
    ) -> Result<(), GroupError> {
        let asks_nothing = controller.settings(limits, Version::Two).is_empty();
        if asks_nothing {
            return Ok(());
        }
        let (version, folder) = base.of(controller)?;
        let path = folder.join(name);
        // Several controllers may share a hierarchy.
        let is_new = version == Version::One && !self.others.contains(&path);
        if is_new {
            base.made.borrow_mut().extend(make_beneath(folder, &path)?);
            self.others.push(path.clone());
        }
        let written = set(controller, &path, version, limits);
        if written.is_err() && is_new {
            self.others.pop();
            remove_tree(&path)?;
        }
        written?;
        if controller == Controller::Memory {
            if version == Version::Two && limits.memory_low > 0 {
                let (share, gap) = base.above.share(limits.memory_low);
                self.share = RefCell::new(Some(share));
                self.missing.extend(gap);
            } else if limits.memory_low > 0 {
                self.missing.extend(memory::ignored_reservation(&path));
            }
            self.memory = Some((version, path));
        }
        Ok(())
    }

    /// Requested limits that are not enforced, one line each.
    pub(crate) fn missing(&self) -> &[String] {
        &self.missing
    }

    /// Opens the v2 cgroup's directory, for starting a child directly in it (clone3(2), CLONE_INTO_CGROUP).
    pub(crate) fn directory(&self) -> Result<OwnedFd, GroupError> {
        let open = File::options().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(&self.path);
        open.map(OwnedFd::from).map_err(|cause| GroupError::Enter { path: self.path.clone(), cause })
    }

    /// The kernel's ID of the v2 cgroup, which is the number of its inode.
    pub(crate) fn id(&self) -> Result<u64, GroupError> {
        let found = std::fs::metadata(&self.path).map_err(|cause| GroupError::Enter { path: self.path.clone(), cause });
        found.map(|found| std::os::unix::fs::MetadataExt::ino(&found))
    }

    /// Lets every user read the v2 cgroup. An image has it as `/sys/fs/cgroup`, where runtimes look for their limits.
    pub(crate) fn make_readable(&self) -> Result<(), GroupError> {
        let changed = std::fs::set_permissions(&self.path, Permissions::from_mode(0o755));
        changed.map_err(|cause| GroupError::Make { path: self.path.clone(), cause })
    }

    /// Moves the calling process into the v2 cgroup. Its future children inherit the cgroup.
    pub(crate) fn enter(&self) -> Result<(), GroupError> {
        write(&self.path.join("cgroup.procs"), "0")
            .map_err(|cause| GroupError::Enter { path: self.path.clone(), cause })
    }

    /// Moves the calling thread, which must be the process's only thread, into the v1 cgroups. This uses `tasks`
    /// because a thread that moves itself need not wait for all forks on the host, unlike a process migration
    /// (kernel/cgroup/cgroup.c, cgroup_procs_write_start). With three limits, that takes 0.4 ms instead of 3.3 ms.
    pub(crate) fn enter_others(&self) -> Result<(), GroupError> {
        self.others.iter().try_for_each(|path| {
            write(&path.join("tasks"), "0").map_err(|cause| GroupError::Enter { path: path.clone(), cause })
        })
    }

    /// Kills every process in the cgroup and its descendants. A concurrent fork cannot escape.
    pub(crate) fn kill(&self) -> Result<(), GroupError> {
        write(&self.path.join("cgroup.kill"), "1").map_err(|cause| GroupError::Kill { path: self.path.clone(), cause })
    }

    /// Signals every process in the cgroup and its descendants. Unlike with [`Group::kill`], a concurrent fork can
    /// escape.
    pub(crate) fn signal(&self, number: i32) {
        self.signal_except(number, None);
    }

    /// Like [`Group::signal`], but skips the process group `spared`.
    pub(crate) fn signal_except(&self, number: i32, spared: Option<nix::unistd::Pid>) {
        sweep::signal_members(&self.path, number, spared);
    }

    /// Starts to freeze the cgroup and its descendants, or thaws them. Frozen processes can still be killed.
    pub(crate) fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        write(&self.path.join("cgroup.freeze"), if is_frozen { "1" } else { "0" })
    }

    /// Whether every process has stopped. None is then in the middle of a write.
    pub(crate) fn is_frozen(&self) -> bool {
        read(&self.path.join("cgroup.events")).is_some_and(|text| text.lines().any(|line| line == "frozen 1"))
    }

    /// Kills processes that left the v2 cgroup, which root processes can do, but are still in the v1 cgroups.
    pub(crate) fn kill_strays(&self) {
        for path in &self.others {
            sweep::kill_members(path);
        }
    }

    /// Whether any of the cgroups or their descendants contains a live process.
    pub(crate) fn is_populated(&self) -> Result<bool, GroupError> {
        Ok(populated(&self.path)? || self.others.iter().any(|path| sweep::has_members(path)))
    }

    /// Whether `path`, as shown in /proc/PID/cgroup, is this cgroup or a descendant. Only the cgroup's last two path
    /// components are compared, because the mount point does not reveal the root of such paths.
    pub(crate) fn holds(&self, path: &str) -> bool {
        let last = |path: &Path| -> Option<[std::ffi::OsString; 2]> {
            Some([path.parent()?.file_name()?.to_owned(), path.file_name()?.to_owned()])
        };
        last(&self.path).is_some_and(|own| Path::new(path).ancestors().any(|at| last(at).as_ref() == Some(&own)))
    }

    /// The file that reports EPOLLPRI when the cgroup becomes empty.
    pub(crate) fn events(&self) -> Result<File, GroupError> {
        let path = self.path.join("cgroup.events");
        File::open(&path).map_err(|cause| GroupError::Read { path, cause })
    }

    /// The number of the run's processes that were OOM-killed, and whose memory ran out.
    pub(crate) fn killed_for_memory(&self) -> Killed {
        let nothing = Killed::default();
        let Some((version, path)) = &self.memory else { return nothing };
        let Some(count @ 1..) = memory::oom_kills(path, *version) else { return nothing };
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        if memory::has_run_out(path, *version) {
            return Killed { count, ..nothing };
        }
        let above = match (version, &self.above) {
            (Version::One, _) => memory::short_above(path),
            (Version::Two, Some((above, before))) => above.short_since(before).map(Path::to_owned),
            (Version::Two, None) => None,
        };
        match above {
            Some(above) => Killed { count, whose: Memory::Above, above: Some(above) },
            None => Killed { count, whose: Memory::Host, above: None },
        }
    }

    pub(crate) fn processes(&self) -> Vec<i32> {
        sweep::processes(&self.path)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        sweep::names(&self.path)
    }

    /// Removes the empty cgroups, including any children that the run created. Tries all of them and returns the first
    /// error.
    pub(crate) fn remove(&self) -> Result<(), GroupError> {
        drop(self.share.take());
        let removed: Vec<_> = std::iter::once(&self.path).chain(&self.others).map(|path| remove_tree(path)).collect();
        removed.into_iter().collect()
    }
}

/// The OOM kills in a cgroup.
#[derive(Debug, Default)]
pub(crate) struct Killed {
    /// The number of processes killed.
    pub(crate) count: u32,
    /// Whose memory ran out.
    pub(crate) whose: Memory,
    /// The ancestor cgroup whose limit was reached.
    pub(crate) above: Option<PathBuf>,
}

/// Creates a v1 cgroup, and its base cgroup if missing. Returns the base's ancestors that had to be created.
fn make_beneath(base: &Path, path: &Path) -> Result<Vec<PathBuf>, GroupError> {
    match make(path) {
        Err(GroupError::Make { cause, .. }) if cause.kind() == io::ErrorKind::NotFound => {
            let mut made = make_all(base)?;
            made.pop();
            make(path).map(|()| made)
        }
        made => made.map(|()| Vec::new()),
    }
}

fn set(controller: Controller, path: &Path, version: Version, limits: &Limits) -> Result<(), GroupError> {
    for setting in controller.settings(limits, version) {
        let path = path.join(setting.file);
        match write(&path, &setting.value) {
            Err(cause) if setting.is_needed => {
                return Err(GroupError::Set { controller, path, value: setting.value, cause });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether a v2 cgroup or its descendants contain a live process.
pub(super) fn populated(path: &Path) -> Result<bool, GroupError> {
    let file = path.join("cgroup.events");
    let mut text = String::new();
    match File::open(&file).and_then(|mut events| events.read_to_string(&mut text)) {
        Ok(_) => Ok(text.lines().any(|line| line == "populated 1")),
        // A removed cgroup has no processes.
        Err(cause) if is_gone(&cause) => Ok(false),
        Err(cause) => Err(GroupError::Read { path: file, cause }),
    }
}

/// Whether the cgroup at this path is v2 rather than v1.
pub(super) fn is_unified(path: &Path) -> bool {
    path.join("cgroup.events").exists()
}

/// The processes in a cgroup.
pub(super) fn members(path: &Path) -> Vec<i32> {
    let text = read(&path.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_holds_what_is_in_it_and_beneath() {
        let group = Group {
            path: "/sys/fs/cgroup/unified/narun-0123456789abcdef/web-0-aabbccdd".into(),
            others: Vec::new(),
            memory: None,
            above: None,
            share: RefCell::default(),
            missing: Vec::new(),
        };
        for inside in ["/narun-0123456789abcdef/web-0-aabbccdd", "/pod/narun-0123456789abcdef/web-0-aabbccdd/x/y"] {
            assert!(group.holds(inside), "{inside}");
        }
        for outside in
            ["/", "", "/web-0-aabbccdd", "/narun-0123456789abcdef/web-0", "/narun-0123456789abcdef/x/web-0-aabbccdd"]
        {
            assert!(!group.holds(outside), "{outside}");
        }
    }
}
