//! The events that a log records besides output: starts, exits and terminal sizes. Pure.

use narun_core::terminal::Size;

/// An event of a run. Its CBOR encoding is the payload of a [`Kind::Event`](super::frame::Kind::Event) frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Happened {
    /// The number of earlier events in the log. Every segment except the first starts with this, so that events keep
    /// their numbers when older segments are removed.
    #[n(0)]
    Before(#[n(0)] u64),
    /// The program started with this PID.
    #[n(1)]
    Started(#[n(0)] u32),
    /// The program exited, with an exit code or a signal.
    #[n(2)]
    Ended(#[n(0)] Option<i32>, #[n(1)] Option<i32>),
    /// The terminal was resized.
    #[n(3)]
    Resized(#[n(0)] Size),
}

impl Happened {
    /// Encodes the event as a frame payload.
    pub(super) fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory does not fail")
    }
}
