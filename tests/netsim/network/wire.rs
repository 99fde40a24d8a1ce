//! The ordered queue for one direction of one link.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_gossip::event::NetworkEvent;

use super::Weather;
use crate::random::{self, Stream};

/// The limit on messages in flight in one direction, which models the binary's per-peer queue and socket buffers.
/// Further messages are dropped.
pub(crate) const PARCELS_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Wire {
    /// Whether all traffic is blocked.
    pub(super) cut: bool,
    /// The length limit. A longer message blocks all later ones until the connection times out.
    pub(super) narrow: Option<usize>,
    /// Counts cuts and heals, so that stale timers can be detected.
    pub(super) changes: u64,
    /// The connection that the receiver believes to be open.
    pub(super) shown: Option<u64>,
    /// The base latency, as a fraction of the weather's slowest link.
    length: f64,
    parcels: VecDeque<Parcel>,
}

/// An event in flight.
pub(super) struct Parcel {
    pub(super) due: Instant,
    pub(super) event: NetworkEvent,
}

impl Parcel {
    /// Whether the parcel crosses the link, so that a cut blocks it. Other parcels come from the receiver's own kernel.
    fn travels(&self) -> bool {
        matches!(self.event, NetworkEvent::Message { .. })
    }
}

impl Wire {
    pub(super) fn new(length: f64) -> Self {
        Self { length, ..Self::default() }
    }

    /// The latency of the next message.
    pub(super) fn latency(&self, stream: &mut Stream, weather: &Weather) -> Duration {
        let least = 1 + (self.length * weather.latency_ms_max as f64) as u64;
        let jitter = stream.random_range(0..=least / 2);
        let late = stream.random_range(0..1_000) < weather.late_per_mille;
        Duration::from_millis(if late { (least + jitter) * 10 } else { least + jitter })
    }

    /// Queues an event to arrive `after` from now, but not before earlier events. Returns the arrival time, or `None`
    /// if the queue is too full for a message.
    pub(super) fn push(&mut self, event: NetworkEvent, after: Duration) -> Option<Instant> {
        let now = Instant::now();
        let due = self.parcels.back().map_or(now + after, |last| last.due.max(now + after));
        let parcel = Parcel { due, event };
        if parcel.travels() && self.parcels.len() >= PARCELS_MAX {
            return None;
        }
        self.parcels.push_back(parcel);
        Some(due)
    }

    /// When the last parcel arrives.
    pub(super) fn last_due(&self) -> Option<Instant> {
        self.parcels.back().map(|parcel| parcel.due)
    }

    /// Takes the next parcel if it is due and not blocked by a cut.
    pub(super) fn pop(&mut self) -> Option<Parcel> {
        if self.parcels.is_empty() {
            // A large world has a million wires.
            self.parcels.shrink_to_fit();
        }
        let front = self.parcels.front()?;
        let held = self.cut && front.travels();
        if held || front.due > Instant::now() { None } else { self.parcels.pop_front() }
    }

    /// Puts back a parcel that did not fit in the receiver's queue.
    pub(super) fn unpop(&mut self, parcel: Parcel) {
        self.parcels.push_front(parcel);
    }

    /// Drops all messages, but keeps the events from the receiver's own kernel.
    pub(super) fn clear(&mut self) {
        self.parcels.retain(|parcel| !parcel.travels());
    }
}

/// The retransmission timeout of a connection over a cut link.
pub(super) fn give_up_after(stream: &mut Stream) -> Duration {
    random::millis(stream, 4_000, 15_000)
}

/// The time to connect: backoff plus a few round trips.
pub(super) fn dial_after(stream: &mut Stream) -> Duration {
    random::millis(stream, 10, 1_500)
}
