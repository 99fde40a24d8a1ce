//! Detects changes to the mounts of this process's namespace. Shell.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// An open `mountinfo`, which can be polled for changes (proc_pid_mountinfo(5)).
#[derive(Debug)]
pub(crate) struct MountWatch(File);

impl MountWatch {
    pub(crate) fn open() -> io::Result<Self> {
        File::open("/proc/self/mountinfo").map(Self)
    }

    /// Whether a mount was added, changed or removed since the previous call, or since the watch was opened.
    pub(crate) fn has_changed(&self) -> bool {
        poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)], PollTimeout::ZERO) != Ok(0)
    }
}
