//! Limits on the open streams with one member, per protocol and direction. Shell.
//!
//! A stream holds its slot until it is dropped. Both sides use the same limits, so a node never opens more streams than
//! its peer accepts, and only a faulty or malicious member is refused a stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Protocol;

/// Maximum number of streams on one connection: all the slots below in both directions, plus a few that are closing. An
/// unread stream uses up to 256 KiB (yamux).
pub const STREAMS_PER_CONNECTION_MAX: usize = 1_032;

/// Maximum number of streams of `protocol` that a member may have open on this node.
pub const fn slots_of(protocol: Protocol) -> usize {
    match protocol {
        // The current link, its replacement, and the remains of earlier links.
        Protocol::Gossip => 4,
        // Allows one retry after a lost welcome.
        Protocol::Join => 2,
        // One new process is checked at a time, plus the next one.
        Protocol::ProcessId => 2,
        // Several per fetch, because closing streams overlap with new ones.
        Protocol::Blobs | Protocol::Pieces => 32,
        // One per running `narun image` command.
        Protocol::Stores | Protocol::Audit => 16,
        // One per client that follows logs.
        Protocol::Logs => 32,
        // Short requests, which the sender queues.
        Protocol::Usage => 6,
        // One per running `narun volume cp`.
        Protocol::Volumes => 4,
        // One per user who is attached to a terminal or waiting for a job.
        Protocol::Sessions => 64,
        // One per connection of `narun forward`: the pools of a few users.
        Protocol::Forward => 256,
        // Kept open for reuse: entries, snapshots and requests (`ledger::raft::streams`).
        Protocol::Ledger => 32,
        // The streams of all members that reach this one through the same relay.
        Protocol::Relay => 32,
    }
}

/// A permit for one stream, released when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    _permit: Arc<OwnedSemaphorePermit>,
    /// Marks the stream's connection as in use, if that is tracked.
    _in_use: Option<Arc<()>>,
    /// Shared by all slots of the member, except those of the link.
    was_used: Option<Arc<AtomicBool>>,
}

impl Slot {
    /// Records that the stream is being used.
    pub(super) fn touch(&self) {
        if let Some(was_used) = &self.was_used {
            was_used.store(true, Ordering::Relaxed);
        }
    }

    /// Attaches the usage marker of the stream's connection.
    pub(super) fn on(self, in_use: Option<Arc<()>>) -> Self {
        Self { _in_use: in_use, ..self }
    }
}

/// The slots of one member in one direction.
#[derive(Debug, Default)]
pub(super) struct Slots {
    places: BTreeMap<Protocol, Arc<Semaphore>>,
    was_used: Arc<AtomicBool>,
}

impl Slots {
    /// Takes a slot, if one is free.
    pub(super) fn take(&mut self, protocol: Protocol) -> Option<Slot> {
        let places = self.places.entry(protocol).or_insert_with(|| Arc::new(Semaphore::new(slots_of(protocol))));
        let permit = places.clone().try_acquire_owned().ok()?;
        let was_used = (protocol != Protocol::Gossip).then(|| self.was_used.clone());
        let slot = Slot { _permit: Arc::new(permit), _in_use: None, was_used };
        slot.touch();
        Some(slot)
    }

    /// Whether a stream is open, or was used since the last call. The link does not count. Neither do the unused
    /// streams of the ledger, which keeps them open for reuse.
    pub(super) fn take_used(&mut self) -> bool {
        let mut places = self.places.iter().filter(|(it, _)| !matches!(it, Protocol::Gossip | Protocol::Ledger));
        let is_open = places.any(|(protocol, places)| places.available_permits() < slots_of(*protocol));
        self.was_used.swap(false, Ordering::Relaxed) || is_open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_free_again_when_its_last_clone_is_gone() {
        let mut slots = Slots::default();
        let mut taken: Vec<Slot> = std::iter::from_fn(|| slots.take(Protocol::Sessions)).collect();
        assert_eq!(taken.len(), slots_of(Protocol::Sessions));
        assert!(slots.take(Protocol::Logs).is_some(), "protocols do not share");
        let half = taken.pop().unwrap();
        let other_half = half.clone();
        drop(half);
        assert!(slots.take(Protocol::Sessions).is_none());
        drop(other_half);
        assert!(slots.take(Protocol::Sessions).is_some());
    }

    #[test]
    fn open_streams_count_as_use_except_the_link_and_unused_streams_of_the_ledger() {
        let mut slots = Slots::default();
        let link = slots.take(Protocol::Gossip).unwrap();
        link.touch();
        assert!(!slots.take_used());
        let pooled = slots.take(Protocol::Ledger).unwrap();
        assert_eq!([slots.take_used(), slots.take_used()], [true, false]);
        pooled.touch();
        assert_eq!([slots.take_used(), slots.take_used()], [true, false]);
        let followed = slots.take(Protocol::Logs);
        assert_eq!([slots.take_used(), slots.take_used()], [true, true]);
        drop(followed);
        assert!(!slots.take_used());
    }

    #[test]
    fn a_connection_carries_all_slots_both_ways() {
        use Protocol::{
            Blobs, Forward, Gossip, Join, Ledger, Logs, Pieces, ProcessId, Relay, Sessions, Stores, Usage, Volumes,
        };
        let all: usize =
            [Gossip, Join, ProcessId, Blobs, Pieces, Stores, Logs, Usage, Sessions, Forward, Ledger, Volumes, Relay]
                .into_iter()
                .map(slots_of)
                .sum();
        assert!(2 * all <= STREAMS_PER_CONNECTION_MAX, "{all}");
    }
}
