//! Bind mounts from and to file descriptors (open_tree(2), move_mount(2)). Shell.
//!
//! These calls resolve no paths, so neither a symbolic link nor an earlier mount can redirect them.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use nix::errno::Errno;

use narun_folders::beneath::Entry;

/// Applies a call to all mounts under a path.
const AT_RECURSIVE: libc::c_uint = 0x8000;

/// A bind mount that is not attached yet. Only this process can access it.
pub(crate) struct MountTree(OwnedFd);

impl MountTree {
    /// Clones the mount of a file or directory, without submounts.
    pub(crate) fn of(source: &Entry) -> nix::Result<Self> {
        Self::open(source, 0)
    }

    /// Clones the mount of a file or directory and all mounts under it.
    pub(crate) fn with_submounts(source: &Entry) -> nix::Result<Self> {
        Self::open(source, AT_RECURSIVE)
    }

    fn open(source: &Entry, flags: libc::c_uint) -> nix::Result<Self> {
        let flags = flags | libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | libc::AT_EMPTY_PATH.cast_unsigned();
        // SAFETY: the path outlives the call, and nothing else owns the returned file descriptor.
        unsafe {
            let opened = libc::syscall(libc::SYS_open_tree, source.as_fd().as_raw_fd(), c"".as_ptr(), flags);
            Ok(Self(OwnedFd::from_raw_fd(i32::try_from(Errno::result(opened)?).expect("file descriptors are small"))))
        }
    }

    /// Makes the top mount read-only, and disables setuid programs and devices on it.
    pub(crate) fn make_read_only(&self) -> nix::Result<()> {
        self.change(libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV, 0, 0)
    }

    /// Makes all mounts of the tree read-only.
    pub(crate) fn make_all_read_only(&self) -> nix::Result<()> {
        self.change(libc::MOUNT_ATTR_RDONLY, 0, AT_RECURSIVE)
    }

    /// Makes the top mount writable. The mount that it was cloned from is not affected.
    pub(crate) fn make_writable(&self) -> nix::Result<()> {
        self.change(0, libc::MOUNT_ATTR_RDONLY, 0)
    }

    /// Sets and clears attributes; see mount_setattr(2).
    fn change(&self, set: u64, clear: u64, flags: libc::c_uint) -> nix::Result<()> {
        // `struct mount_attr`, without a change of propagation or user namespace.
        let attributes = [set, clear, 0, 0];
        let (tree, len) = (self.0.as_raw_fd(), size_of_val(&attributes));
        let flags = flags | libc::AT_EMPTY_PATH.cast_unsigned();
        // SAFETY: the path and the attributes outlive the call, and the size is correct.
        let changed =
            unsafe { libc::syscall(libc::SYS_mount_setattr, tree, c"".as_ptr(), flags, attributes.as_ptr(), len) };
        Errno::result(changed).map(drop)
    }

    /// Attaches the mount on a file or directory.
    pub(crate) fn attach(&self, target: &Entry) -> nix::Result<()> {
        let (tree, target) = (self.0.as_raw_fd(), target.as_fd().as_raw_fd());
        let flags = libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_EMPTY_PATH;
        // SAFETY: both paths outlive the call.
        let moved = unsafe { libc::syscall(libc::SYS_move_mount, tree, c"".as_ptr(), target, c"".as_ptr(), flags) };
        Errno::result(moved).map(drop)
    }
}

impl AsFd for MountTree {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
