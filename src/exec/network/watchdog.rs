//! Kills a network worker that has stopped responding. Shell.
//!
//! Silence is counted in checks rather than in time, so that a pause of the whole host is not blamed on the worker.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::keeper::socket::Socket;

const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Checks without a response after which the worker is killed: 40 s, as for a keeper.
const KILLED_FROM: u32 = 8;

#[derive(Debug)]
pub(super) struct Watchdog {
    pub(super) due: Instant,
    silent: u32,
}

impl Watchdog {
    pub(super) fn new(now: Instant) -> Self {
        Self { due: now + CHECK_EVERY, silent: 0 }
    }

    /// Checks the worker if that is due. It responds to a message without a handle on its control socket.
    pub(super) fn check(&mut self, now: Instant, worker: Pid, control: &Socket) {
        if now < self.due {
            return;
        }
        let responses = std::iter::from_fn(|| control.receive::<()>().ok().flatten()).count();
        (self.due, self.silent) = (now + CHECK_EVERY, if responses > 0 { 0 } else { self.silent + 1 });
        if self.silent >= KILLED_FROM {
            tracing::error!("killing the network worker, which does not respond");
            // The worker is a child that has not been reaped, so this cannot fail.
            let _ = kill(worker, Signal::SIGKILL);
        }
        // A full queue counts as silence.
        let _ = control.send(&());
    }
}
