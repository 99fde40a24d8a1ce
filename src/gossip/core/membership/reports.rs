//! Failure detection among neighbors, which replaces foca's probes and gossip if the cluster is not a full mesh. Pure.
//!
//! foca only keeps the members' states then. A node reports each change of a state to all its peers, which do the same.
//! Peers compare a digest of all states when they connect and periodically, and exchange the states if it differs.
//!
//! Most nodes cannot query a member themselves, so no node accepts a report of a death. If it already suspects the
//! member, the report only shortens the timeout. If it believes the member alive, the reporter may have been cut off:
//! it requests that the member *renew* its identity, and suspects the member only if that does not happen. A node that
//! believes a member dead and hears that it is alive requests the same. So the two sides of a healed partition revive
//! each other, and neither suspects its own members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use foca::{Member, State};

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use super::overlay::Overlay;
use super::packet::{self, SwimId};
use super::probes::Probes;
use super::{BROKEN_TO_DOWN, Believed, GOSSIP_DELAY, Liveness, Membership, SUSPECT_TO_DOWN};
use crate::message::Message;

/// How often a node compares the members' states with one of its peers.
const COMPARE_PERIOD: Duration = Duration::from_secs(10);

/// How long a request to renew is remembered, so that each node relays it once. It has crossed the cluster by then.
const RENEWAL_REMEMBERED: Duration = Duration::from_secs(5);

/// How long foca's probes wait after a return to a full mesh. All nodes dial each other at once then, and a probe of an
/// unconnected member is lost. Broken connections raise suspicions meanwhile.
const MESH_FORMS_WITHIN: Duration = Duration::from_secs(10);

/// What a node needs only while the cluster is not a full mesh.
#[derive(Debug, Default)]
pub(super) struct Sparse {
    pub(super) overlay: Overlay,
    pub(super) probes: Probes,
    /// Members whose state has changed since the last report.
    unreported: BTreeSet<NodeKey>,
    /// Requests to renew that have not been relayed yet, with the identity to replace.
    unrelayed: BTreeMap<NodeKey, u64>,
    /// Recent requests to renew: the identity to replace, and when the request is forgotten.
    renewals: BTreeMap<NodeKey, (u64, Mono)>,
    /// This node's own state in its last report.
    reported: Option<Believed>,
    /// No report is sent before this time, so that a wave of changes needs few messages.
    quiet_until: Mono,
    /// Since when this node suspects each suspect.
    suspected: BTreeMap<NodeKey, Mono>,
    /// Live members that were reported down: the identity, and when to suspect the member unless it has renewed.
    doubted: BTreeMap<NodeKey, (u64, Mono)>,
    compare_at: Mono,
    compared_with: Option<NodeKey>,
    /// Members that have become peers since the last call of [`Membership::take_new_peers`]. `None` if the overlay has
    /// not changed.
    new_peers: Option<Vec<NodeKey>>,
}

impl Sparse {
    /// Records that this node's belief about a member has changed.
    pub(super) fn changed(&mut self, now: Mono, key: NodeKey, before: Option<Believed>, believed: &Believed) {
        self.unreported.insert(key);
        self.overlay.look();
        match believed.liveness {
            Liveness::Suspect => self.suspected.insert(key, now),
            Liveness::Alive | Liveness::Down => self.suspected.remove(&key),
        };
        if believed.liveness == Liveness::Alive && before.is_some() {
            self.overlay.refuted(now, &key);
        }
    }

    /// Records that the members have changed. A new member's state may have arrived, and been dropped, before that.
    pub(super) fn members_changed(&mut self, now: Mono) {
        self.overlay.members_changed();
        self.compare_at = now;
    }

    /// Delays every accusation until at least `earliest`, because this node was stalled.
    pub(super) fn postpone(&mut self, earliest: Mono, overloaded_until: Mono) {
        self.overlay.postpone(earliest, overloaded_until);
        self.probes.postpone(earliest);
        self.suspected.values_mut().for_each(|since| *since = earliest);
        self.doubted.values_mut().for_each(|(_, due)| *due = (*due).max(earliest));
    }

    /// Queues a request that a member replace an identity, unless the same request was seen recently.
    fn request_renewal(&mut self, now: Mono, key: NodeKey, boot_id: u64) {
        if self.renewals.get(&key).is_none_or(|(seen, until)| *seen < boot_id || *until <= now) {
            self.renewals.insert(key, (boot_id, now + RENEWAL_REMEMBERED));
            self.unrelayed.insert(key, boot_id);
        }
    }

    fn has_news(&self) -> bool {
        !self.unreported.is_empty() || !self.unrelayed.is_empty()
    }

    /// Comparisons have no deadline: they are sent with a probe.
    pub(super) fn next_deadline(&self) -> Mono {
        let doubted = self.doubted.values().map(|(_, due)| *due).min();
        let others = [self.overlay.next_deadline(), doubted, self.has_news().then_some(self.quiet_until)];
        others.into_iter().flatten().fold(self.probes.next_deadline(), Mono::min)
    }
}

impl Membership {
    /// Limits this node to its neighbors and the `chosen` members, or with `None` returns to a full mesh.
    pub fn limit_to_neighbors(&mut self, now: Mono, chosen: Option<&BTreeSet<NodeKey>>) {
        let Some(chosen) = chosen else {
            self.sparse = None;
            for timer in std::mem::take(&mut self.parked) {
                self.timers_made += 1;
                self.timers.insert((now + MESH_FORMS_WITHIN, self.timers_made), timer);
            }
            return;
        };
        self.sparse.get_or_insert_default().overlay.choose(chosen);
    }

    /// The members that this node gossips with, or `None` in a full mesh.
    pub fn peers(&self) -> Option<&BTreeSet<NodeKey>> {
        self.sparse.as_ref().map(|sparse| sparse.overlay.peers())
    }

    /// The members that this node must stay connected to, or `None` in a full mesh.
    pub fn kept(&self) -> Option<BTreeSet<NodeKey>> {
        self.sparse.as_ref().map(|sparse| sparse.overlay.kept().collect())
    }

    /// Returns the members that have become peers, or `None` if no neighbor, connection or state has changed.
    pub fn take_new_peers(&mut self) -> Option<Vec<NodeKey>> {
        self.sparse.as_mut()?.new_peers.take()
    }

    /// Responds to a probe.
    pub fn receive_probe(&mut self, now: Mono, from: NodeKey, is_neighbor: bool) {
        if let Some(sparse) = &mut self.sparse {
            sparse.probes.heard(&from);
            if is_neighbor {
                sparse.overlay.host(now, from);
            }
        }
        self.outbox.push((from, Message::Probed));
    }

    /// Handles the response to a probe.
    pub fn receive_probed(&mut self, from: NodeKey) {
        if self.sparse.as_mut().is_some_and(|sparse| sparse.probes.answered(&from)) {
            self.health.answered();
        }
    }

    /// Responds to a peer's digest with all states, if this node's digest differs.
    pub fn receive_digest(&mut self, from: NodeKey, digest: u64) {
        if digest != self.digest() {
            let states = self.believed.iter().map(|(key, believed)| (*key, *believed));
            let states = states.chain([(self.me, self.own_state())]).collect();
            self.outbox.push((from, Message::States { states, renew: Vec::new() }));
        }
    }

    /// Handles a peer's report: the states of members, and identities that members are requested to replace.
    pub fn receive_states(&mut self, now: Mono, states: &[(NodeKey, Believed)], renew: &[(NodeKey, u64)]) {
        let mut updates = Vec::new();
        for (key, said) in states {
            let id = SwimId { key: key.0, boot_id: said.boot_id };
            let update = Member::new(id, said.incarnation, packet::state(said.liveness));
            if self.is_unseen(&update) {
                updates.extend(self.weigh(now, update));
            }
        }
        for (key, boot_id) in renew.iter().copied() {
            if key == self.me {
                updates.extend(self.weigh(now, Member::new(SwimId { key: key.0, boot_id }, 0, State::Down)));
            } else if self.believed.get(&key).is_some_and(|known| known.boot_id <= boot_id)
                && let Some(sparse) = &mut self.sparse
            {
                sparse.request_renewal(now, key, boot_id);
            }
        }
        let refutes = updates.iter().any(|update| update.id().key == self.me.0);
        self.apply_all(now, updates);
        if refutes {
            self.read_own_incarnation(now);
        }
    }

    /// Handles a report that contradicts this node's belief about a death. Returns whether the report is dealt with.
    pub(super) fn dispute(&mut self, now: Mono, key: NodeKey, said: State) -> bool {
        let (Some(sparse), Some(known)) = (&mut self.sparse, self.believed.get(&key)) else { return false };
        match (known.liveness, said) {
            (Liveness::Down, State::Alive) => sparse.request_renewal(now, key, known.boot_id),
            (Liveness::Alive, State::Down) => {
                sparse.request_renewal(now, key, known.boot_id);
                if sparse.doubted.get(&key).is_none_or(|(boot_id, _)| *boot_id != known.boot_id) {
                    sparse.doubted.insert(key, (known.boot_id, now + SUSPECT_TO_DOWN * self.health.stretch()));
                }
            }
            (Liveness::Suspect, State::Down) if !self.links.stands(&key) => {
                if let (Some(since), Some(due)) = (sparse.suspected.get(&key), self.suspects.get_mut(&key)) {
                    *due = (*due).min(*since + BROKEN_TO_DOWN * self.health.stretch());
                }
            }
            _ => return false,
        }
        true
    }

    /// Suspects the members that have failed a check, updates the neighbors, and sends what is due.
    pub(super) fn tick_among_neighbors(&mut self, now: Mono) {
        self.update_overlay(now);
        let Some(sparse) = &mut self.sparse else { return };
        let missed = sparse.probes.take_missed(now, sparse.overlay.peers());
        let mut accused = sparse.overlay.take_missing(now);
        for (key, (boot_id, _)) in sparse.doubted.extract_if(.., |_, (_, due)| *due <= now) {
            accused.extend(self.believed.get(&key).filter(|known| known.boot_id == boot_id).map(|_| key));
        }
        for key in accused.into_iter().chain(missed) {
            self.say(now, key, State::Suspect);
        }
        // The score rises afterwards, so that a missed response slows down only later suspicions.
        if missed.is_some() {
            self.health.doubted();
        }
        self.update_overlay(now);
        self.probe_a_peer(now);
        self.report(now);
    }

    /// Greets each new peer with a probe, which makes this node its guest, and with a digest.
    fn update_overlay(&mut self, now: Mono) {
        let Some(sparse) = &mut self.sparse else { return };
        let Some(new) = sparse.overlay.update(now, (self.me, &self.members), &self.believed, &self.links) else {
            return;
        };
        sparse.new_peers.get_or_insert_default().extend(&new);
        let neighbors = new.iter().filter(|key| sparse.overlay.is_neighbor(key));
        self.outbox.extend(neighbors.map(|key| (*key, Message::Probe { is_neighbor: true })));
        if !new.is_empty() {
            let digest = self.digest();
            self.outbox.extend(new.into_iter().map(|key| (key, Message::Digest(digest))));
        }
    }

    fn probe_a_peer(&mut self, now: Mono) {
        let Some(sparse) = &mut self.sparse else { return };
        // The other peers are being queried.
        let is_alive = |key: &NodeKey| self.believed.get(key).is_some_and(|known| known.liveness == Liveness::Alive);
        let peers = sparse.overlay.peers();
        let Some(target) = sparse.probes.take_due(now, self.health.stretch(), peers, is_alive) else { return };
        self.outbox.push((target, Message::Probe { is_neighbor: sparse.overlay.is_neighbor(&target) }));
        if sparse.compare_at <= now {
            sparse.compare_at = now + COMPARE_PERIOD;
            sparse.renewals.retain(|_, (_, until)| *until > now);
            let next = peers.iter().find(|key| Some(**key) > sparse.compared_with).or(peers.first());
            sparse.compared_with = next.copied();
            if let Some(peer) = sparse.compared_with {
                self.outbox.push((peer, Message::Digest(self.digest())));
            }
        }
    }

    /// Reports the changed states and the requests to renew to all peers.
    fn report(&mut self, now: Mono) {
        let own = self.own_state();
        let Some(sparse) = &mut self.sparse else { return };
        if sparse.reported.replace(own) != Some(own) {
            sparse.unreported.insert(self.me);
        }
        if !sparse.has_news() || now < sparse.quiet_until {
            return;
        }
        sparse.quiet_until = now + GOSSIP_DELAY;
        let state = |key: NodeKey| Some((key, if key == self.me { own } else { *self.believed.get(&key)? }));
        let states = std::mem::take(&mut sparse.unreported).into_iter().filter_map(state).collect();
        let report = Message::States { states, renew: std::mem::take(&mut sparse.unrelayed).into_iter().collect() };
        self.outbox.extend(sparse.overlay.peers().iter().map(|peer| (*peer, report.clone())));
    }

    fn own_state(&self) -> Believed {
        Believed { boot_id: self.foca.identity().boot_id, incarnation: self.incarnation, liveness: Liveness::Alive }
    }

    /// A checksum of the states of all members that are not down. Nodes need not agree on the incarnation of the dead.
    fn digest(&self) -> u64 {
        let own = self.own_state();
        let states = self.believed.iter().chain([(&self.me, &own)]);
        let hash = |(key, state): (&NodeKey, &Believed)| {
            let mut hasher = blake3::Hasher::new();
            hasher.update(&key.0).update(&state.boot_id.to_be_bytes()).update(&state.incarnation.to_be_bytes());
            let hash = hasher.update(&[state.liveness as u8]).finalize();
            u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
        };
        states.filter(|(_, state)| state.liveness != Liveness::Down).map(hash).fold(0, u64::wrapping_add)
    }
}
