//! Decides which refused streams count as trespassing. Pure: takes the time and returns what to count.
//!
//! An admission reaches the nodes at different times, so a member may open a stream to a node that does not know that
//! member yet. The stream is refused, but is counted only if its peer is still a non-member after a grace period.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use libp2p::PeerId;
use tokio::time::Instant;

/// How long an admission may take to arrive, or a new node to load its members, on a loaded host.
const GRACE: Duration = Duration::from_secs(10);

/// Maximum number of undecided streams: every member of the largest mesh redials a new node several times.
const PENDING_MAX: usize = 4_096;

/// The refused streams that are not counted yet, with the end of their grace period, oldest first.
#[derive(Debug, Default)]
pub(super) struct Trespasses(VecDeque<(Instant, PeerId)>);

impl Trespasses {
    /// Records a refused stream. Returns false if there is no space, so the caller must count the stream immediately.
    pub(super) fn defer(&mut self, peer: PeerId, now: Instant) -> bool {
        let has_space = self.0.len() < PENDING_MAX;
        if has_space {
            self.0.push_back((now + GRACE, peer));
        }
        has_space
    }

    /// Discards the streams of peers that are members by now.
    pub(super) fn excuse(&mut self, members: &BTreeSet<PeerId>) {
        self.0.retain(|(_, peer)| !members.contains(peer));
    }

    /// When the next grace period ends.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.front().map(|(until, _)| *until)
    }

    /// Removes the streams whose grace period has ended, and returns their number.
    pub(super) fn take_due(&mut self, now: Instant) -> usize {
        let due = self.0.partition_point(|(until, _)| *until <= now);
        self.0.drain(..due).count()
    }
}

#[cfg(test)]
mod tests {
    use narun_identity::Identity;

    use super::*;

    fn peer() -> PeerId {
        Identity::generate().keypair().public().to_peer_id()
    }

    #[test]
    fn only_peers_that_remain_non_members_are_counted() {
        let (mut trespasses, now) = (Trespasses::default(), Instant::now());
        let (joiner, outsider) = (peer(), peer());
        assert!([joiner, outsider, joiner, outsider].into_iter().all(|peer| trespasses.defer(peer, now)));
        assert_eq!((trespasses.take_due(now + GRACE / 2), trespasses.deadline()), (0, Some(now + GRACE)));
        trespasses.excuse(&BTreeSet::from([joiner]));
        assert_eq!((trespasses.take_due(now + GRACE), trespasses.deadline()), (2, None));
    }

    #[test]
    fn a_flood_is_counted_immediately() {
        let (mut trespasses, now, outsider) = (Trespasses::default(), Instant::now(), peer());
        assert!((0..PENDING_MAX).all(|_| trespasses.defer(outsider, now)));
        assert!(!trespasses.defer(outsider, now));
    }
}
