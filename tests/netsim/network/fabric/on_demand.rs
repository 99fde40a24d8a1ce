//! Connections that a node does not keep: dialed on demand, and closed when idle, as in the real transport.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::NodeKey;
use narun_gossip::event::NetworkEvent;
use narun_gossip::transport::IDLE_CHECK_EVERY;

use super::{Fabric, Parcel, State};

/// The crossings of a link until a new connection carries a stream: TCP, noise, yamux and the stream's protocol.
const HANDSHAKE_CROSSINGS: u32 = 8;

impl Fabric {
    /// Sets the members that a node stays connected to.
    pub(crate) fn keep(&self, key: NodeKey, kept: Option<BTreeSet<NodeKey>>) {
        let mut state = self.lock();
        let Some(port) = state.ports.get_mut(&key) else { return };
        let all = || port.members.keys().copied().collect::<BTreeSet<_>>();
        let (before, after) = (port.kept.clone().unwrap_or_else(all), kept.clone().unwrap_or_else(all));
        port.kept = kept;
        if !std::mem::replace(&mut port.closes_idle, true) {
            let (fabric, life) = (self.clone(), Arc::downgrade(&port.life));
            tokio::spawn(async move {
                tokio::time::sleep(IDLE_CHECK_EVERY).await;
                while life.upgrade().is_some_and(|life| !life.is_over()) {
                    fabric.close_idle(key);
                    tokio::time::sleep(IDLE_CHECK_EVERY).await;
                }
            });
        }
        for other in before.symmetric_difference(&after).copied() {
            if state.wires.contains_key(&(key, other)) {
                state.pair(key, other).used_at = Some(Instant::now());
                self.consider(&mut state, key, other);
            }
        }
    }

    /// Makes a host accept no inbound connections, like a NAT.
    pub(crate) fn refuse_inbound(&self, key: NodeKey) {
        self.lock().unlisted.insert(key);
    }

    /// The nodes that a node is connected to.
    pub(crate) fn connected_to(&self, key: NodeKey) -> Vec<NodeKey> {
        self.lock().connected_to(key)
    }

    /// The connection for a stream, and how long it takes until that is usable. A kept member is being dialed anyway.
    pub(super) fn connect_on_demand(&self, state: &mut State, from: NodeKey, to: NodeKey) -> Option<(u64, Duration)> {
        if !state.wires.contains_key(&(from, to)) {
            return None;
        }
        let mut handshake = Duration::ZERO;
        if state.pair(from, to).connection.is_none() && !state.keeps(from, to) {
            if state.can_dial(from, to) {
                self.connect(state, from, to);
                handshake = state.latency(from, to) * HANDSHAKE_CROSSINGS;
            } else {
                // If the queue is full, the next attempt reports the failure.
                let _ = self.deliver(state, from, Parcel { due: Instant::now(), event: NetworkEvent::Unreachable(to) });
            }
        }
        state.pair(from, to).used_at = Some(Instant::now());
        Some((state.pair(from, to).connection?, handshake))
    }

    /// Closes a node's idle connections, whether or not the other end keeps them.
    fn close_idle(&self, key: NodeKey) {
        let mut state = self.lock();
        if state.ports.get(&key).is_none_or(|port| port.paused.is_some()) {
            return;
        }
        for other in state.connected_to(key) {
            let is_idle = state.pair(key, other).used_at.is_none_or(|at| at.elapsed() >= IDLE_CHECK_EVERY);
            if is_idle && !state.keeps(key, other) {
                self.hang_up(&mut state, key, other);
            }
        }
    }
}

impl State {
    /// Whether `one` stays connected to `other`. A node that is not attached has the transport's default.
    pub(super) fn keeps(&self, one: NodeKey, other: NodeKey) -> bool {
        self.ports.get(&one).and_then(|port| port.kept.as_ref()).is_none_or(|kept| kept.contains(&other))
    }

    fn connected_to(&self, key: NodeKey) -> Vec<NodeKey> {
        let is_connected = |other: &&NodeKey| {
            self.pairs.get(&super::pair_of(key, **other)).is_some_and(|pair| pair.connection.is_some())
        };
        self.names.keys().filter(is_connected).copied().collect()
    }
}
