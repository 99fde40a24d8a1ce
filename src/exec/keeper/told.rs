//! The socket on which a program sends sd_notify(3) messages. Shell; `notifications` interprets them.
//!
//! The keeper reads the socket, so that no message is lost while the node restarts. It reports the program's requests
//! as one state: after a change, before each probe result, and after its table. The node's supervisor applies them to
//! its deadlines.

use std::io::ErrorKind;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixDatagram;

use narun_core::time::Mono;

use super::notifications::Notifications;
use super::redaction::Redaction;

/// The maximum message length in bytes, as in systemd.
const LEN_MAX: usize = 4096;

/// The number of messages read before yielding to other instances.
const MESSAGES_MAX: usize = 64;

/// A program's notification socket and the state that it has reported.
#[derive(Debug)]
pub(super) struct Told {
    socket: UnixDatagram,
    pub(super) state: Notifications,
}

impl Told {
    pub(super) fn on(socket: OwnedFd, now: Mono) -> Self {
        Self { socket: socket.into(), state: Notifications::new(now) }
    }

    /// Processes pending messages. Attached file descriptors are closed, as sd_notify_barrier(3) expects.
    pub(super) fn hear(&mut self, now: Mono, redaction: &Redaction) {
        let mut buffer = [0; LEN_MAX + 1];
        for _ in 0..MESSAGES_MAX {
            let len = match self.socket.recv(&mut buffer) {
                // The last line is truncated, perhaps inside a secret.
                Ok(len) if len > LEN_MAX => buffer.iter().rposition(|byte| *byte == b'\n').unwrap_or(0),
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => return,
            };
            self.state.apply(now, &buffer[..len], |status| redaction.text(status));
        }
    }
}

impl AsFd for Told {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
