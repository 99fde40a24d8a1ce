//! A child process that shares its parent's memory until exec, as with vfork(2). Shell.
//!
//! A fork copies the parent's page tables, and then every page that either process writes to. That costs more than all
//! the rest of a launch. A borrowing child has no memory to copy or discard: it runs on the parent's stack and heap
//! while the parent waits in the kernel. Everything else is its own: file descriptors, working directory, umask, signal
//! dispositions, limits, credentials, namespaces and cgroups.
//!
//! *Every memory write of the child therefore affects the parent.* Before it execs, the child's action must free all
//! that it allocated and release all locks. It must never unwind, or change anything that the parent still uses.
//! Whatever blocks the child also blocks the parent.

use std::convert::Infallible;
use std::ffi::c_void;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use nix::unistd::Pid;

use crate::clone::INTO_CGROUP;

/// Whether borrowing children are implemented for this CPU architecture.
pub(crate) const IS_KNOWN: bool = cfg!(any(target_arch = "x86_64", target_arch = "aarch64"));

/// Creates a child in the v2 cgroup whose directory is `group`, runs `action` in it, and returns once the child has
/// called exec or exited. All signals are blocked in the child, because a handler must not run in the parent's memory
/// and an interruption must not leave that memory inconsistent.
///
/// # Safety
/// The process must be single-threaded. The action must follow the rules in the module documentation: it execs or
/// exits, and changes only memory that the parent expects it to change.
pub(crate) unsafe fn fork(group: Option<BorrowedFd<'_>>, action: &dyn Fn() -> Infallible) -> nix::Result<Pid> {
    let flags = libc::CLONE_VM | libc::CLONE_VFORK;
    // SAFETY: `clone_args` contains only integers, for which zero means "none".
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = u64::from(flags.unsigned_abs());
    args.exit_signal = u64::from(libc::SIGCHLD.unsigned_abs());
    if let Some(group) = group {
        args.flags |= INTO_CGROUP;
        args.cgroup = u64::from(group.as_raw_fd().unsigned_abs());
    }
    let mut mask = SigSet::empty();
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), Some(&mut mask))?;
    // SAFETY: the caller guarantees a single thread and a well-behaved action, which outlives the call.
    let result = unsafe { clone_and_do(&args, (&raw const action).cast()) };
    let unblocked = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&mask), None);
    let child =
        if result < 0 { Err(Errno::from_raw(-i32::try_from(result).unwrap_or(-libc::EIO))) } else { Ok(result) }?;
    // The kernel accepts every mask (sigprocmask(2)).
    unblocked.expect("the previous signal mask can be restored");
    Ok(Pid::from_raw(i32::try_from(child).expect("process IDs have 22 bits")))
}

/// The child's entry point.
extern "C" fn begin(action: *const c_void) -> ! {
    // SAFETY: `fork` passed a pointer to the action, and waits until this process execs or exits.
    let action = unsafe { &*action.cast::<&dyn Fn() -> Infallible>() };
    match action() {}
}

/// Calls clone3(2) without a new stack, so the child runs below the parent's stack frame. The child must not return
/// into that frame, because it would overwrite the parent's data. It therefore calls [`begin`] directly and never
/// returns.
///
/// Returns the child's PID, or a negated errno.
///
/// # Safety
/// As for [`fork`]; `action` must point to such an action.
#[cfg(target_arch = "x86_64")]
unsafe fn clone_and_do(args: &libc::clone_args, action: *const c_void) -> isize {
    let result;
    // SAFETY: the kernel preserves all registers except rax, rcx and r11. The child sees the same values, with 0 as the
    // result. The stack is aligned for a call, and nothing below it is in use.
    unsafe {
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "mov rdi, r8",
            "call r9",
            "ud2",
            "2:",
            inlateout("rax") libc::SYS_clone3 as isize => result,
            in("rdi") &raw const *args,
            in("rsi") size_of::<libc::clone_args>(),
            in("r8") action,
            in("r9") begin as extern "C" fn(*const c_void) -> !,
            lateout("rcx") _,
            lateout("r11") _,
        );
    }
    result
}

/// The AArch64 version of the function above.
///
/// # Safety
/// As for [`fork`].
#[cfg(target_arch = "aarch64")]
unsafe fn clone_and_do(args: &libc::clone_args, action: *const c_void) -> isize {
    let result;
    // SAFETY: the kernel preserves all registers except x0. The child sees the same values, with 0 as the result. The
    // stack is aligned for a call, and nothing below it is in use. The link register changes only in the child, which
    // does not return.
    unsafe {
        std::arch::asm!(
            "svc #0",
            "cbnz x0, 2f",
            "mov x0, x9",
            "blr x10",
            "brk #1",
            "2:",
            inlateout("x0") &raw const *args => result,
            in("x1") size_of::<libc::clone_args>(),
            in("x8") libc::SYS_clone3,
            in("x9") action,
            in("x10") begin as extern "C" fn(*const c_void) -> !,
        );
    }
    result
}

/// The fallback for other architectures.
///
/// # Safety
/// Always safe.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
unsafe fn clone_and_do(_: &libc::clone_args, _: *const c_void) -> isize {
    -(libc::ENOSYS as isize)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use nix::sys::prctl;
    use nix::sys::signal::Signal;
    use nix::sys::stat::{Mode, umask};
    use nix::sys::wait::{WaitStatus, waitpid};
    use nix::unistd::{self, ForkResult, getcwd};

    use super::*;

    /// Exits the calling process immediately.
    fn end(code: i32) -> ! {
        // SAFETY: runs no exit handlers, which belong to the test process.
        unsafe { libc::_exit(code) }
    }

    /// Runs `action` in a forked process, which is single-threaded like a keeper, and returns its exit code.
    fn alone(action: impl FnOnce() -> i32) -> i32 {
        // SAFETY: the child does no more than allocate, which the C library makes safe after a fork.
        match unsafe { unistd::fork() }.unwrap() {
            ForkResult::Child => end(std::panic::catch_unwind(std::panic::AssertUnwindSafe(action)).unwrap_or(-1)),
            ForkResult::Parent { child } => match waitpid(child, None).unwrap() {
                WaitStatus::Exited(_, code) => code,
                other => panic!("{other:?}"),
            },
        }
    }

    /// Runs `action` in a borrowing child and returns its exit code. The caller must be single-threaded.
    fn borrower(action: &dyn Fn() -> Infallible) -> i32 {
        // SAFETY: only single-threaded processes call this, and the actions in these tests modify only cells.
        let child = unsafe { fork(None, action) }.unwrap();
        match waitpid(child, None).unwrap() {
            WaitStatus::Exited(of, code) if of == child => code,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_the_child_writes_is_there_when_it_has_ended() {
        let code = alone(|| {
            let (on_the_stack, on_the_heap) = (Cell::new(1), Box::new(Cell::new(2)));
            let own = unistd::getpid();
            let ended = borrower(&|| {
                on_the_stack.set(10);
                on_the_heap.set(if unistd::getppid() == own { 20 } else { 0 });
                end(7)
            });
            on_the_stack.get() + on_the_heap.get() + ended
        });
        assert_eq!(code, 37);
    }

    #[test]
    fn the_parent_continues_after_the_child_has_executed() {
        let code = alone(|| {
            borrower(&|| {
                let (path, none) = (c"/bin/false", std::ptr::null());
                let argv = [path.as_ptr(), none];
                // SAFETY: both arrays are null-terminated; a failed exec returns.
                unsafe { libc::execve(path.as_ptr(), argv.as_ptr(), &raw const none) };
                end(9)
            })
        });
        assert_eq!(code, 1);
    }

    #[test]
    fn all_but_memory_is_the_childs_own_and_no_signal_comes_through() {
        let code = alone(|| {
            let masked = |signal| SigSet::thread_get_mask().unwrap().contains(signal);
            prctl::set_dumpable(false).unwrap();
            umask(Mode::S_IRWXO);
            let (here, file) = (getcwd().unwrap(), std::fs::File::open("/dev/null").unwrap());
            let ended = borrower(&|| {
                let is_blocked = masked(Signal::SIGTERM) && masked(Signal::SIGUSR1);
                umask(Mode::S_IRWXU);
                // SAFETY: changes only the child's own file descriptor and signal disposition, just before it exits.
                unsafe {
                    libc::close(file.as_raw_fd());
                    libc::signal(libc::SIGUSR1, libc::SIG_IGN);
                    libc::chdir(c"/".as_ptr());
                }
                end(i32::from(!is_blocked))
            });
            assert_eq!(ended, 0, "signals are not blocked");
            assert!(!masked(Signal::SIGTERM) && !masked(Signal::SIGUSR1), "signals stay blocked");
            assert!(file.metadata().is_ok() && getcwd().unwrap() == here, "the descriptor or the directory is gone");
            assert_eq!(umask(Mode::empty()), Mode::S_IRWXO);
            assert!(!prctl::get_dumpable().unwrap(), "it can be dumped");
            // SAFETY: reads the disposition by setting it to the expected value.
            assert_eq!(unsafe { libc::signal(libc::SIGUSR1, libc::SIG_DFL) }, libc::SIG_DFL);
            0
        });
        assert_eq!(code, 0);
    }

    #[test]
    fn a_child_that_is_killed_is_reported_as_any_other() {
        let code = alone(|| {
            // SAFETY: as in `borrower`; nothing is changed.
            let child = unsafe {
                fork(None, &|| loop {
                    libc::raise(libc::SIGKILL);
                })
            }
            .unwrap();
            i32::from(!matches!(waitpid(child, None).unwrap(), WaitStatus::Signaled(_, Signal::SIGKILL, _)))
        });
        assert_eq!(code, 0);
    }

    #[test]
    fn an_error_of_the_kernel_comes_back() {
        let file = std::fs::File::open("/dev/null").unwrap();
        use std::os::fd::AsFd;
        // SAFETY: there is no child.
        let refused = unsafe { fork(Some(file.as_fd()), &|| end(1)) };
        assert_eq!(refused, Err(Errno::EBADF));
    }
}
