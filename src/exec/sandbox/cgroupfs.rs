//! Keeps root from leaving its cgroup, by making every cgroup file system read-only in a separate mount namespace.
//! Shell.
//!
//! Moving a process requires write access to `cgroup.procs` of both cgroups (cgroups(7)), which root has regardless of
//! its capabilities. Read-only mounts (mount_namespaces(7)) also apply to root, and without SYS_ADMIN it can neither
//! remount them nor enter another namespace.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::unistd;

use narun_sys::cause::Cause;

use super::chroot;
use super::mount_watch::MountWatch;
use crate::proc;

/// Applies mount_setattr(2) to all mounts under a path.
const AT_RECURSIVE: libc::c_uint = 0x8000;
/// The read-only mount attribute.
const MOUNT_ATTR_RDONLY: u64 = 1;

/// Why the cgroup file systems stay writable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CgroupfsError {
    #[error("cannot create a mount namespace, so the program could leave its cgroup: {0}")]
    Unshare(Cause),
    #[error("cannot enter a mount namespace, so the program could leave its cgroup: {0}")]
    Enter(Cause),
    #[error("cannot list the cgroup mounts: {0}")]
    Mounts(Cause),
    #[error("cannot make `{}` read-only, so the program could leave its cgroup: {cause}", path.display())]
    ReadOnly { path: PathBuf, cause: Cause },
}

/// A mount namespace in which every cgroup file system is read-only. It is shared by all root instances without their
/// own mount namespace, because creating one per start would dominate the start time.
#[derive(Debug, Default)]
pub(crate) struct Closed {
    made: Option<Made>,
}

#[derive(Debug)]
struct Made {
    namespace: File,
    /// Watches the source namespace.
    mounts: MountWatch,
}

impl Closed {
    /// Creates the namespace ahead of the first start that needs it. If that fails, the start reports the error.
    pub(crate) fn prepared() -> Self {
        let mut this = Self::default();
        if unistd::geteuid().is_root() {
            let _ = this.namespace();
        }
        this
    }

    /// Returns the namespace, recreating it if the host's mounts have changed. The caller must be single-threaded.
    pub(crate) fn namespace(&mut self) -> Result<BorrowedFd<'_>, CgroupfsError> {
        if self.made.as_ref().is_none_or(|made| made.mounts.has_changed()) {
            self.made = Some(Made::make()?);
        }
        Ok(self.made.as_ref().expect("just made").namespace.as_fd())
    }
}

impl Made {
    fn make() -> Result<Self, CgroupfsError> {
        let open = |path| File::open(path).map_err(|e| CgroupfsError::Mounts(e.into()));
        let root = open("/")?;
        let enter = |namespace: &File| chroot::return_to(namespace, &root).map_err(|e| CgroupfsError::Enter(e.into()));
        // Open this before copying the mounts, so that no change is missed.
        let mounts = MountWatch::open().map_err(|e| CgroupfsError::Mounts(e.into()))?;
        let home = open("/proc/self/ns/mnt")?;
        // A no-op that verifies that this process can return.
        enter(&home)?;
        unshare(CloneFlags::CLONE_NEWNS).map_err(|e| CgroupfsError::Unshare(e.into()))?;
        let made = make_read_only().and_then(|()| open("/proc/self/ns/mnt"));
        enter(&home).expect("re-entering was tested, and no privilege was dropped since");
        Ok(Self { namespace: made?, mounts })
    }
}

/// Moves this process, and thus its future children, into the mount namespace.
pub(crate) fn enter(namespace: BorrowedFd<'_>) -> Result<(), CgroupfsError> {
    chroot::enter_mounts(namespace).map_err(|e| CgroupfsError::Enter(e.into()))
}

/// Makes every cgroup file system read-only in this process's mount namespace, which must not be the host's.
pub(crate) fn make_read_only() -> Result<(), CgroupfsError> {
    let mounts = proc::read("/proc/self/mountinfo").map_err(|e| CgroupfsError::Mounts(e.into()))?;
    for path in outermost(mounted(&mounts)) {
        set_read_only(&path).map_err(|e| CgroupfsError::ReadOnly { path, cause: e.into() })?;
    }
    Ok(())
}

/// Makes all mounts at and beneath a path read-only.
pub(crate) fn set_read_only(path: &Path) -> nix::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    let path = std::ffi::CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno::EINVAL)?;
    // `struct mount_attr`: attributes to set, attributes to clear, propagation, user namespace.
    let attributes = [MOUNT_ATTR_RDONLY, 0, 0, 0];
    // SAFETY: the path and the attributes outlive the call, and the size is correct.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            path.as_ptr(),
            AT_RECURSIVE,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
    Errno::result(result).map(drop)
}

/// The mount points of cgroup file systems, given the content of /proc/PID/mountinfo (proc_pid_mountinfo(5)).
fn mounted(mountinfo: &str) -> Vec<PathBuf> {
    let line = |line: &str| {
        let (left, right) = line.split_once(" - ")?;
        let kind = right.split(' ').next()?;
        let point = left.split(' ').nth(4)?;
        matches!(kind, "cgroup" | "cgroup2").then(|| proc::path(point))
    };
    mountinfo.lines().filter_map(line).collect()
}

/// Removes paths that are under another path in the list.
fn outermost(mut paths: Vec<PathBuf>) -> Vec<PathBuf> {
    paths.sort();
    paths.dedup_by(|later, earlier| later.starts_with(&*earlier));
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_cgroup_mounts_are_found_and_those_beneath_another_are_left_to_it() {
        let mounts = "31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
                      41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw\n\
                      42 31 0:39 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids\n\
                      43 41 0:40 / /sys/fs/cgroup/unified/in rw - cgroup2 none rw\n\
                      44 23 0:40 / /mnt/my\\040groups rw - cgroup2 none rw\n";
        let found: Vec<_> = outermost(mounted(mounts)).into_iter().map(|path| path.display().to_string()).collect();
        assert_eq!(found, ["/mnt/my groups", "/sys/fs/cgroup/pids", "/sys/fs/cgroup/unified"]);
    }
}
