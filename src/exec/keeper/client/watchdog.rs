//! Notices a keeper that has stopped responding, and kills it if that lasts. Shell.
//!
//! Silence is counted in checks rather than in time, so that a pause of the whole host is not blamed on the keeper.

use std::time::Duration;

use nix::unistd::Pid;

use crate::pidfd::PidFd;

/// The interval between checks. A keeper that has sent nothing in one is sent a request.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Silent checks after which the node reports a problem and takes no more runs: 10 s, like a node that is down.
const SILENT_FROM: u32 = 6;

/// Silent checks after which the keeper is killed, and its instances with it: 40 s, far longer than its own work takes.
const KILLED_FROM: u32 = 21;

/// Watches one keeper process.
pub(super) struct Watchdog {
    pid: i32,
    process: PidFd,
    /// The checks since the keeper last sent something.
    silent: u32,
}

impl Watchdog {
    /// `None` if the process has exited.
    pub(super) fn of(pid: i32) -> Option<Self> {
        Some(Self { pid, process: PidFd::open(Pid::from_raw(pid)).ok()?, silent: 0 })
    }

    pub(super) fn heard(&mut self) {
        self.silent = 0;
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent >= SILENT_FROM
    }

    /// Returns whether to send the keeper a request.
    pub(super) fn check(&mut self) -> bool {
        let has_exited = self.process.wait(Duration::ZERO).unwrap_or(true);
        self.silent = if has_exited { 0 } else { self.silent.saturating_add(1) };
        if self.silent >= KILLED_FROM && !self.waits_for_disk() {
            tracing::error!(pid = self.pid, "killing the keeper, which does not respond");
            if let Err(error) = self.process.signal(libc::SIGKILL) {
                tracing::error!(pid = self.pid, %error, "cannot kill the keeper");
            }
        }
        self.silent == 1
    }

    /// A signal would not take effect before the disk responds, and would then kill a healthy keeper.
    fn waits_for_disk(&self) -> bool {
        let status = crate::proc::read(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        status.lines().filter_map(|line| line.strip_prefix("State:")).any(|state| state.trim_start().starts_with('D'))
    }
}
