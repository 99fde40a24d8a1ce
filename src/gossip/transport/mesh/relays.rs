//! The mesh's part in relayed streams (`relay`): choosing relays, dialling back, and the limits on members. Shell.

use std::collections::BTreeSet;

use tokio::sync::oneshot;
use tokio::time::Instant;

use narun_core::ids::NodeKey;
use narun_identity::tls::Tls;

use super::super::counters::count;
use super::super::{OpenError, Protocol, Stream, relay};
use super::{Done, Mesh};
use crate::neighbors::{NEIGHBORS_MAX, Rings};

#[derive(Debug)]
pub(in crate::transport) enum RelayCommand {
    /// Requests the members that may be connected to `to`. There are none if this node is.
    Candidates { to: NodeKey, reply: oneshot::Sender<Vec<NodeKey>> },
    /// This member was reached only through a relay.
    Undialable(NodeKey),
    /// Opens the second leg of a relayed stream. `reply` is dropped unless the member is connected.
    Forward { to: NodeKey, reply: oneshot::Sender<Result<Stream, OpenError>> },
    /// Dials the opener of a relayed stream. The reply is whether it is a member that is not banned.
    DialBack { to: NodeKey, reply: oneshot::Sender<bool> },
    /// A relayed stream for its acceptor.
    Arrived { from: NodeKey, protocol: Protocol, stream: Box<Stream> },
}

impl Mesh {
    pub(super) fn on_relay_command(&mut self, command: RelayCommand) {
        // A reply fails if the requester has gone.
        match command {
            RelayCommand::Candidates { to, reply } => drop(reply.send(self.relays_to(to))),
            RelayCommand::Undialable(key) => {
                self.members.get_mut(&key).into_iter().for_each(|member| member.bulk.share(Instant::now()));
            }
            RelayCommand::Forward { to, reply } => {
                if self.members.get(&to).is_some_and(|member| member.connected) {
                    self.open(to, Protocol::Relay, false, reply);
                }
            }
            RelayCommand::DialBack { to, reply } => {
                let _ = reply.send(self.dial_back(to));
            }
            RelayCommand::Arrived { from, protocol, stream } => {
                let tally = &self.ends.tally;
                let Some(member) = self.members.get_mut(&from) else { return };
                let Some(slot) = member.slots_in.take(protocol) else { return count(&tally.streams_crowded) };
                if !self.ends.acceptors.hand_over(protocol, from, stream.holding(Some(slot))) {
                    count(&tally.streams_dropped);
                }
            }
        }
    }

    pub(super) fn serve_relay(&mut self, from: NodeKey, stream: Stream) {
        let own = (Tls::new(&self.ends.identity), self.ends.acceptors.offered());
        let commands = self.ends.own_commands.clone();
        self.tasks.spawn(async move {
            if let Err(error) = relay::serve(from, stream, own, commands).await {
                tracing::debug!(peer = %from.short(), %error, "a relayed stream has ended");
            }
            Done::Served
        });
    }

    /// The member's neighbors, which it dials, and some of this node's connections, which lead to members that accept
    /// them. Those that need no dial come first.
    fn relays_to(&self, to: NodeKey) -> Vec<NodeKey> {
        if self.members.get(&to).is_none_or(|member| member.connected) {
            return Vec::new();
        }
        let others: BTreeSet<NodeKey> = self.members.keys().copied().collect();
        // A kept member without a connection is down, or cannot be dialled either.
        let is_usable = |key: &NodeKey| self.members.get(key).is_some_and(|it| it.connected || !it.is_kept);
        let neighbors = Rings::new(to, &others).neighbors(is_usable);
        let (mut relays, unconnected): (Vec<_>, Vec<_>) =
            neighbors.iter().copied().filter(is_usable).partition(|key| self.members[key].connected);
        let more = self.members.iter().filter(|(key, member)| member.connected && !neighbors.contains(key));
        relays.extend(more.map(|(key, _)| *key).take(NEIGHBORS_MAX).chain(unconnected));
        relays
    }

    fn dial_back(&mut self, to: NodeKey) -> bool {
        let now = Instant::now();
        let is_banned = self.ends.swarm.behaviour().is_banned(&to, now);
        let Some(member) = self.members.get_mut(&to).filter(|_| !is_banned) else { return false };
        if member.connections.is_empty() {
            member.is_calling = true;
            member.dial.hurry(member.left_alone_until.map_or(now, |until| until.max(now)));
        }
        true
    }
}
