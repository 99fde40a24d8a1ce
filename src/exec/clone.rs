//! Forks into namespaces and a cgroup with one system call, clone3(2). Shell.
//!
//! A process that starts in its cgroup needs no migration, which would have to wait for all CPUs of the host.

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::unistd::Pid;

/// CLONE_INTO_CGROUP from clone3(2).
pub(crate) const INTO_CGROUP: u64 = 0x2_0000_0000;

/// Forks this process. The child gets the new namespaces in `flags`, and starts in the v2 cgroup whose directory is
/// `group`. Returns the child's PID, or `None` in the child. If clone3 is unsupported or forbidden, this falls back to
/// clone(2), or fails if a cgroup is given.
///
/// # Safety
/// The process must be single-threaded: the child continues with a copy of its memory, in which locks held by other
/// threads would never be released.
pub(crate) unsafe fn fork(flags: CloneFlags, group: Option<BorrowedFd<'_>>) -> nix::Result<Option<Pid>> {
    // SAFETY: the caller guarantees a single thread.
    let number = match unsafe { clone3(flags, group) } {
        // Seccomp policies, which cannot inspect clone3's arguments, return ENOSYS; older ones return EPERM.
        // SAFETY: as above.
        Err(Errno::ENOSYS | Errno::EPERM) if group.is_none() => unsafe { clone(flags) },
        result => result,
    }?;
    let number = i32::try_from(number).expect("process IDs have 22 bits");
    Ok((number != 0).then(|| Pid::from_raw(number)))
}

/// # Safety
/// As for [`fork`].
unsafe fn clone3(flags: CloneFlags, group: Option<BorrowedFd<'_>>) -> nix::Result<libc::c_long> {
    // SAFETY: `clone_args` contains only integers, for which zero means "none".
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = u64::from(flags.bits().unsigned_abs());
    // A sibling inherits this process's exit signal, and the kernel refuses another.
    if !flags.contains(CloneFlags::CLONE_PARENT) {
        args.exit_signal = u64::from(libc::SIGCHLD.unsigned_abs());
    }
    if let Some(group) = group {
        args.flags |= INTO_CGROUP;
        args.cgroup = u64::from(group.as_raw_fd().unsigned_abs());
    }
    // SAFETY: `args` outlives the call and its size is correct. Without a new stack or CLONE_VM this is a plain fork,
    // and the caller guarantees a single thread.
    Errno::result(unsafe { libc::syscall(libc::SYS_clone3, &raw const args, size_of::<libc::clone_args>()) })
}

/// # Safety
/// As for [`fork`].
unsafe fn clone(flags: CloneFlags) -> nix::Result<libc::c_long> {
    let flags = libc::c_long::from(flags.bits() | libc::SIGCHLD);
    let none: libc::c_long = 0;
    // SAFETY: without a new stack, CLONE_VM or output pointers this is a plain fork, and the caller guarantees a single
    // thread.
    Errno::result(unsafe { libc::syscall(libc::SYS_clone, flags, none, none, none, none) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a child with `fork` that immediately exits with `code`, and returns the observed exit code.
    fn exit_code(fork: impl FnOnce() -> nix::Result<libc::c_long>, code: i32) -> i32 {
        let child = fork().unwrap();
        if child == 0 {
            // SAFETY: the child exits without touching any lock that another thread may have held.
            unsafe { libc::_exit(code) }
        }
        let mut status = 0;
        // SAFETY: waits for this child and writes its status to a local.
        unsafe { libc::waitpid(i32::try_from(child).unwrap(), &raw mut status, 0) };
        assert!(libc::WIFEXITED(status), "{status}");
        libc::WEXITSTATUS(status)
    }

    #[test]
    fn both_calls_fork() {
        // SAFETY: the children exit immediately, without locking or allocating.
        assert_eq!(exit_code(|| unsafe { clone3(CloneFlags::empty(), None) }, 7), 7);
        // SAFETY: as above.
        assert_eq!(exit_code(|| unsafe { clone(CloneFlags::empty()) }, 8), 8);
    }
}
