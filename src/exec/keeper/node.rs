//! The keeper's side of the connection to its node. Shell.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::message::{Event, Request};
use super::socket::Socket;

/// The maximum number of queued events: three per instance that a keeper can hold. A slower node is disconnected. It
/// loses nothing, because it reads the table when it reconnects.
const QUEUE_MAX: usize = 3 * super::serve::INSTANCES_MAX;

/// A connected node.
#[derive(Debug)]
pub(super) struct Node {
    socket: Socket,
    /// Events, with their file descriptors.
    queue: VecDeque<(Event, Vec<OwnedFd>)>,
    /// The negotiated protocol version.
    pub(super) version: Option<u32>,
    /// Whether the keeper waits for the socket to become writable.
    pub(super) awaits_room: bool,
}

impl Node {
    pub(super) fn new(socket: Socket) -> Self {
        Self { socket, queue: VecDeque::new(), version: None, awaits_room: false }
    }

    /// Whether the version was negotiated. No other events are sent before that.
    pub(super) fn is_greeted(&self) -> bool {
        self.version.is_some()
    }

    /// Whether events are waiting to be sent.
    pub(super) fn is_behind(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Queues an event; [`Self::flush`] sends it.
    pub(super) fn tell(&mut self, event: Event, given: Vec<OwnedFd>) {
        self.queue.push_back((event, given));
    }

    /// Sends as many events as the socket accepts, and returns whether any remain. Fails if the connection is broken or
    /// the node is too slow.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        while let Some((event, given)) = self.queue.front() {
            match self.socket.send_with(event, given) {
                Ok(()) => drop(self.queue.pop_front()),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) => return Err(e),
            }
        }
        if self.queue.len() > QUEUE_MAX {
            return Err(io::Error::other(format!("the node is more than {QUEUE_MAX} events behind")));
        }
        Ok(!self.queue.is_empty())
    }

    /// The next request with its file descriptors, if one has arrived. Fails if the connection is broken or closed.
    pub(super) fn receive(&self) -> io::Result<Option<(Request, Vec<OwnedFd>)>> {
        match self.socket.receive_with() {
            Ok(Some(request)) => Ok(Some(request)),
            Ok(None) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(e) => Err(e),
        }
    }
}

impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
