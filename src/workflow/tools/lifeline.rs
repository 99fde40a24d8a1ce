//! Lets a step outlive its keeper for long enough to save a Terraform state. Shell.
//!
//! The tool has the state only in memory, and sends it at once when it is interrupted. During an apply, the death of
//! the keeper therefore stops the step instead of killing it. The node recognizes such a step by its process name, and
//! waits for it before it kills what the keeper has left. The engine learns of the loss only then, so the step's token
//! and lock are still valid. A step in a PID namespace still dies with its init.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};

use crate::STOPPED;

/// The process name (proc_pid_comm(5)) of a step that has a [`Lifeline`].
pub const SAVING_NAME: &CStr = c"narun-apply";

/// How long a node waits for such steps. A write takes about a second, and no instance of the node restarts meanwhile.
pub const SAVED_WITHIN: Duration = Duration::from_secs(10);

/// Dropping it ends the process if the keeper has died, so that no later script of the step runs unsupervised.
pub(super) struct Lifeline {
    parent: Pid,
    name: Option<CString>,
    signal: Option<Signal>,
    /// Read ends of the step's output. Without a reader, the tool would die of SIGPIPE at its next message.
    _readers: [Option<File>; 2],
}

impl Lifeline {
    pub(super) fn hold() -> Self {
        let reader = |path| {
            std::fs::metadata(path).ok().filter(|file| file.file_type().is_fifo())?;
            File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()
        };
        let held = Self {
            parent: getppid(),
            name: prctl::get_name().ok(),
            signal: prctl::get_pdeathsig().ok().flatten(),
            _readers: ["/proc/self/fd/1", "/proc/self/fd/2"].map(reader),
        };
        // If a system call filter refuses either call, the step dies with its keeper like any other.
        let _ = prctl::set_name(SAVING_NAME).and_then(|()| prctl::set_pdeathsig(Signal::SIGHUP));
        held
    }
}

impl Drop for Lifeline {
    fn drop(&mut self) {
        let _ = prctl::set_pdeathsig(self.signal);
        if getppid() != self.parent {
            std::process::exit(STOPPED.into());
        }
        let _ = self.name.as_deref().map(prctl::set_name);
    }
}
