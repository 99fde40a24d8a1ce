//! A process handle (pidfd_open(2)). A signal sent through it can never reach another process that reused the PID.
//! Shell.

use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;

#[derive(Debug)]
pub(crate) struct PidFd(OwnedFd);

impl PidFd {
    /// Opens the process that currently has this PID.
    pub(crate) fn open(pid: Pid) -> nix::Result<Self> {
        // SAFETY: creates a new file descriptor, which is close-on-exec by default.
        let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0u32) })?;
        let fd = RawFd::try_from(fd).expect("descriptors are small numbers");
        // SAFETY: the kernel has just created this file descriptor, so nothing else owns it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Sends a signal. It is not an error if the process has exited.
    pub(crate) fn signal(&self, number: i32) -> nix::Result<()> {
        let no_details = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: with a null `siginfo`, the kernel fills in the same values as kill(2).
        let result =
            unsafe { libc::syscall(libc::SYS_pidfd_send_signal, self.0.as_raw_fd(), number, no_details, 0u32) };
        match Errno::result(result) {
            Ok(_) | Err(Errno::ESRCH) => Ok(()),
            Err(e) => Err(e),
        }
    }

    /// Waits for the process to exit. Returns whether it did within `limit`.
    pub(crate) fn wait(&self, limit: Duration) -> nix::Result<bool> {
        let mut fds = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        Ok(poll(&mut fds, timeout)? > 0)
    }
}

/// Whether a process is known to have exited, even if its parent has not reaped it.
pub(crate) fn has_exited(pid: u32) -> bool {
    let exited = PidFd::open(Pid::from_raw(pid.cast_signed())).and_then(|process| process.wait(Duration::ZERO));
    matches!(exited, Ok(true) | Err(Errno::ESRCH))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sys::wait::{Id, WaitPidFlag, waitid};

    use super::*;

    #[test]
    fn a_process_has_exited_before_it_is_reaped() {
        assert!(!has_exited(std::process::id()));
        let mut child = Command::new("true").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).unwrap();
        assert!(has_exited(child.id()));
        child.wait().unwrap();
        assert!(has_exited(child.id()));
    }
}
