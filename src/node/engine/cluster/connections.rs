//! Decides which connections this node keeps, and sends the gossip that is due. Pure.
//!
//! A small cluster is a full mesh. In a larger one a node keeps only its neighbors (`narun_gossip_core::neighbors`),
//! and for a while the members that it has a message for. The transport dials any other member when a stream is opened,
//! and closes that connection when it is idle. So code that needs a member asks whether it is
//! [`reachable`](super::Nodes::reachable), not whether it is connected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::NodeKey;
use narun_core::time::Mono;
use narun_gossip_core::membership::Liveness;
use narun_gossip_core::message::Message;
use narun_gossip_core::neighbors::FULL_MESH_MAX;
use narun_gossip_core::sync::{self, Roots, Turn};

use crate::Engine;
use crate::effect::Effect;
use crate::out::Out;

/// How long a member is kept after it was last needed. If it cannot be dialed, that is reported well within this time.
const HELD_FOR: Duration = Duration::from_secs(30);

/// How long a message waits for its connection. Its sender has given up or retried by then.
const QUEUED_FOR: Duration = Duration::from_secs(5);

/// Maximum bytes of messages that wait for connections: a dry run on every member of the largest cluster. Further
/// messages are dropped.
const QUEUED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct Connections {
    /// Whether the cluster is too large for a full mesh, and every member can do without one.
    is_large: bool,
    /// Members that have reported that they cannot dial this node. They stay neighbors, so that this node dials them.
    callers: BTreeSet<NodeKey>,
    /// Members that are needed for the moment, and until when.
    held: BTreeMap<NodeKey, Mono>,
    /// Whether `held` has gained or lost a member since `kept` was computed.
    is_stale: bool,
    /// Messages that wait for a connection: recipient, expiry and content.
    queued: Vec<(NodeKey, Mono, Vec<u8>)>,
    /// The members that this node stays connected to. `None` means all.
    pub(super) kept: Option<BTreeSet<NodeKey>>,
    /// The members that are connected, or expected to accept a connection. `None` in a full mesh.
    pub(super) reachable: Option<BTreeSet<NodeKey>>,
}

impl Connections {
    /// Keeps a connection to a member for a while.
    pub(super) fn hold(&mut self, now: Mono, key: NodeKey) {
        self.is_stale |= self.held.insert(key, now + HELD_FOR).is_none();
    }

    fn queue(&mut self, now: Mono, to: NodeKey, bytes: Vec<u8>) {
        self.hold(now, to);
        if self.queued.iter().map(|(.., queued)| queued.len()).sum::<usize>() + bytes.len() <= QUEUED_BYTES_MAX {
            self.queued.push((to, now + QUEUED_FOR, bytes));
        }
    }
}

impl Engine {
    /// Checks whether the cluster needs a full mesh. A member that has not reported its version yet does not count:
    /// otherwise every join would connect all nodes. If it is older, it dials all members itself.
    pub(super) fn review_mesh(&mut self) {
        let is_large =
            self.cluster.nodes.members().len() > FULL_MESH_MAX && !self.cluster.has_members_without(Feature::Neighbors);
        self.cluster.nodes.connections.is_large = is_large;
    }

    /// Runs failure detection, dissemination and anti-entropy.
    pub(crate) fn settle_network(&mut self, out: &mut Out) {
        let now = self.cluster.now.mono;
        if self.dirty.cluster {
            self.review_mesh();
        }
        let was_full = self.membership.peers().is_none();
        let chosen =
            (self.cluster.nodes.connections.is_large && !self.absence.is_returning(now)).then(|| self.chosen());
        self.membership.limit_to_neighbors(now, chosen.as_ref());
        self.dissemination.set_flooding(chosen.is_some());
        self.membership.tick(now);
        self.components.links.set_overloaded_until(self.membership.overloaded_until());
        for (to, message) in self.membership.take_outbox() {
            // foca addresses random members. The other messages go to peers, or respond to members.
            let may_wait = chosen.is_some() && !matches!(message, Message::Swim(_));
            if may_wait || self.cluster.nodes.connected().contains(&to) {
                out.send(to, &message);
            }
        }
        let new_peers = self.membership.take_new_peers();
        if new_peers.is_some() || was_full != chosen.is_none() {
            self.cluster.nodes.connections.is_stale = true;
        }
        for peer in new_peers.into_iter().flatten() {
            self.rounds.hurry(now, peer);
        }
        self.update_kept(out);

        let peers = self.membership.peers().unwrap_or(self.cluster.nodes.connected());
        for (to, message) in self.dissemination.tick(now, peers) {
            out.send(to, &message);
        }
        match self.rounds.begin(now, &mut self.rng, peers) {
            Some((peer, Turn::Start)) => out.send(peer, &sync::roots(&self.cluster.catalog, &self.cluster.roster)),
            Some((peer, Turn::Answer(Roots { catalog, roster }))) => {
                for message in sync::compare_roots(&self.cluster.catalog, &self.cluster.roster, (&catalog, &roster)) {
                    out.send(peer, &message);
                }
            }
            None => {}
        }
    }

    /// The members that are neighbors regardless of the rings. Voters keep each other, so that an election does not
    /// wait for handshakes.
    fn chosen(&mut self) -> BTreeSet<NodeKey> {
        let links = self.cluster.reports.links().iter();
        let callers = links.filter(|(_, links)| links.missing.contains(&self.cluster.me)).map(|(key, _)| *key);
        let mut chosen = std::mem::take(&mut self.cluster.nodes.connections.callers);
        chosen.extend(callers);
        chosen.retain(|key| self.cluster.nodes.is_member(key) && self.cluster.nodes.down_since(key).is_none());
        self.cluster.nodes.connections.callers.clone_from(&chosen);
        if self.cluster.runs.voters().contains(&self.cluster.me) {
            chosen.extend(self.cluster.runs.voters());
        }
        chosen
    }

    /// Queues this turn's messages to unconnected members and dials those members, unless the cluster is a full mesh.
    pub(crate) fn settle_connections(&mut self, out: &mut Out) {
        let now = self.cluster.now.mono;
        let super::Nodes { members, connected, connections, .. } = &mut self.cluster.nodes;
        connections.queued.retain(|(_, until, _)| *until > now);
        for (to, _, bytes) in connections.queued.extract_if(.., |(to, ..)| connected.contains(to)) {
            // The message may have been waiting for the disk when it was queued.
            out.act_when_durable(Effect::Send { to, bytes });
        }
        let Some(peers) = self.membership.peers() else { return };
        for (to, bytes) in out.take_sends(|to| members.contains_key(to) && !connected.contains(to)) {
            connections.queue(now, to, bytes);
        }
        let needed = self.acks.members_needed();
        if needed > peers.len() {
            let alive = self.membership.believed().iter().filter(|(_, state)| state.liveness == Liveness::Alive);
            for (key, _) in alive.take(needed) {
                connections.hold(now, *key);
            }
        }
        if let Some(kept) = &mut connections.kept
            && connections.held.keys().any(|key| !kept.contains(key))
        {
            // What follows from this is derived in the next turn.
            kept.extend(connections.held.keys());
            out.act(Effect::Connections(Some(kept.clone())));
        }
    }

    /// Recomputes the members that are kept and those that are reachable.
    fn update_kept(&mut self, out: &mut Out) {
        let super::Nodes { connected, connections, .. } = &mut self.cluster.nodes;
        let expired = connections.held.extract_if(.., |_, until| *until <= self.cluster.now.mono).count();
        if !std::mem::take(&mut connections.is_stale) && expired == 0 {
            return;
        }
        let mut kept = self.membership.kept();
        kept.iter_mut().for_each(|kept| kept.extend(connections.held.keys()));
        let reachable = kept.as_ref().map(|kept| {
            let alive = self.membership.believed().iter().filter(|(_, state)| state.liveness == Liveness::Alive);
            // A kept member is being dialed, and a node without any connection knows nothing current.
            let expected = alive.map(|(key, _)| key).filter(|key| !kept.contains(key) && !connected.is_empty());
            expected.chain(connected.iter()).copied().collect()
        });
        if connections.reachable != reachable {
            connections.reachable = reachable;
            // Blobs may have gained or lost a reachable holder.
            self.dirty.copies = true;
        }
        if connections.kept != kept {
            connections.kept.clone_from(&kept);
            out.act(Effect::Connections(kept));
        }
        self.components.links.mark_dirty();
    }
}
