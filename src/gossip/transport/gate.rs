//! Access control for connections and streams: narun's behaviour in the libp2p swarm. Shell.
//!
//! libp2p consults the gate about every connection once the peer is authenticated. Members are accepted. Non-members
//! may only reach the join server: few at a time, briefly, and with one stream. All streams pass through the gate's
//! handlers. `libp2p-stream` could do that, but it drops streams that arrive close together and cannot distinguish the
//! connections of one peer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::Version;
use libp2p::core::{Endpoint, Transport as _};
use libp2p::swarm::{ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, ToSwarm};
use libp2p::{Multiaddr, PeerId, Swarm, SwarmBuilder, noise, yamux};
use tokio::time::Instant;

use narun_core::ids::NodeKey;
use narun_identity::Identity;

use super::address::{node_key, root_cause};
use super::bans::Bans;
use super::batched::Batched;
use super::counters::{Tally, count};
use super::direct::{DIVERTED, Diverter};
use super::handler::{Arrived, Handler, OpenRequest};
use super::incoming::Acceptors;
use super::origin::{Excess, Origin, Origins};
use super::slots::STREAMS_PER_CONNECTION_MAX;
use super::tcp::Tcp;
use super::trespass::Trespasses;
use super::{Protocol, Stream, TransportError};

/// Maximum number of connected non-members. A join takes well under a second, so the half that one address may use lets
/// a whole rack join together.
pub const NON_MEMBERS_MAX: usize = 32;

/// How long a non-member may stay connected: the duration of one join, including the disk write.
pub const NON_MEMBER_STAY_MAX: Duration = Duration::from_secs(10);

/// Maximum number of inbound handshakes in progress. After a power cut all members dial the ledger's leader at
/// once; those that are refused redial.
pub const HANDSHAKES_MAX: usize = 256;

/// Timeout of a handshake: three round trips, with a generous margin for a loaded host.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// Only the mesh closes connections, never an idle timeout, but libp2p requires a value.
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// An accepted inbound stream.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) from: NodeKey,
    pub(super) connection: ConnectionId,
    pub(super) protocol: Protocol,
    pub(super) stream: Stream,
}

#[derive(Debug)]
struct Handshake {
    origin: Option<Origin>,
    begun: Instant,
}

#[derive(Debug)]
struct NonMember {
    peer: PeerId,
    origin: Option<Origin>,
    until: Instant,
    entered: bool,
}

#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("too many handshakes are in progress")]
    Handshakes,
    #[error("too many handshakes from this address")]
    Hurried,
    #[error("too many non-members are connected")]
    NonMembers,
    #[error("the member is temporarily banned for exceeding a limit")]
    Barred,
    #[error("the node is not a member")]
    NotMember,
}

/// narun's `NetworkBehaviour`.
pub(super) struct Gate {
    members: BTreeSet<PeerId>,
    non_members: BTreeMap<ConnectionId, NonMember>,
    handshakes: BTreeMap<ConnectionId, Handshake>,
    /// The remote origin of each connection.
    came_from: BTreeMap<ConnectionId, Origin>,
    origins: Origins,
    bans: Bans,
    trespasses: Trespasses,
    outgoing: VecDeque<ToSwarm<Arrival, OpenRequest>>,
    acceptors: Arc<Acceptors>,
    tally: Arc<Tally>,
}

/// A swarm with the gate as its only behaviour.
pub(super) fn swarm(
    identity: &Identity,
    diverter: Diverter,
    acceptors: Arc<Acceptors>,
    tally: Arc<Tally>,
) -> Result<Swarm<Gate>, TransportError> {
    let setup = |error: &dyn std::error::Error| TransportError::Setup(error.to_string());
    let gate = Gate {
        members: BTreeSet::new(),
        non_members: BTreeMap::new(),
        handshakes: BTreeMap::new(),
        came_from: BTreeMap::new(),
        origins: Origins::new(),
        bans: Bans::default(),
        trespasses: Trespasses::default(),
        outgoing: VecDeque::new(),
        acceptors,
        tally,
    };
    let builder = SwarmBuilder::with_existing_identity(identity.keypair().clone())
        .with_tokio()
        .with_other_transport(|keypair| {
            let mut streams = yamux::Config::default();
            streams.set_max_num_streams(STREAMS_PER_CONNECTION_MAX);
            let secure = noise::Config::new(keypair)?;
            let tcp = Tcp::new(diverter).map(|stream, _| Batched::new(stream.0));
            Ok(tcp.upgrade(Version::V1Lazy).authenticate(secure).multiplex(streams))
        })
        .map_err(|error| setup(&error))?;
    let Ok(builder) = builder.with_behaviour(|_| gate);
    Ok(builder
        .with_swarm_config(|config| {
            config
                .with_idle_connection_timeout(IDLE_MAX)
                // A stream that is waiting for negotiation buffers a whole window, whereas one in negotiation is read.
                .with_max_negotiating_inbound_streams(STREAMS_PER_CONNECTION_MAX)
        })
        .with_connection_timeout(HANDSHAKE_MAX)
        .build())
}

impl Gate {
    /// Replaces the member list. Returns the connections of non-members that have just become members. The caller must
    /// close the connections of former members.
    pub(super) fn set_members(&mut self, members: BTreeSet<PeerId>) -> Vec<(ConnectionId, PeerId)> {
        self.members = members;
        let members = &self.members;
        self.trespasses.excuse(members);
        let promoted = self.non_members.extract_if(.., |_, non_member| members.contains(&non_member.peer));
        let promoted: Vec<_> = promoted.collect();
        promoted.iter().filter_map(|(_, non_member)| non_member.origin).for_each(|origin| self.origins.leave(origin));
        promoted.into_iter().map(|(connection, non_member)| (connection, non_member.peer)).collect()
    }

    /// Bans a member that exceeded a limit, and returns when the ban ends. The caller must close the existing
    /// connections.
    pub(super) fn strike(&mut self, key: NodeKey, now: Instant) -> Instant {
        self.bans.strike(key, now)
    }

    pub(super) fn is_banned(&self, key: &NodeKey, now: Instant) -> bool {
        self.bans.is_barred(key, now)
    }

    /// Opens a stream on one connection. If the connection breaks first, the request is dropped, which its sender
    /// notices.
    pub(super) fn open(&mut self, peer: PeerId, connection: ConnectionId, request: OpenRequest) {
        let handler = NotifyHandler::One(connection);
        self.outgoing.push_back(ToSwarm::NotifyHandler { peer_id: peer, handler, event: request });
    }

    /// When the next non-member's time limit or grace period expires.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.non_members.values().map(|non_member| non_member.until).chain(self.trespasses.deadline()).min()
    }

    /// Returns the connections of non-members whose time limit has expired. The caller must close them.
    pub(super) fn overdue(&mut self, now: Instant) -> Vec<ConnectionId> {
        (0..self.trespasses.take_due(now)).for_each(|_| count(&self.tally.strangers_trespassing));
        let overdue: Vec<_> = self.non_members.extract_if(.., |_, non_member| non_member.until <= now).collect();
        for (_, non_member) in &overdue {
            count(&self.tally.strangers_overdue);
            non_member.origin.into_iter().for_each(|origin| self.origins.leave(origin));
        }
        overdue.into_iter().map(|(connection, _)| connection).collect()
    }

    /// Ends a connection's handshake. Returns its start time if it was in progress.
    fn end_handshake(&mut self, connection: ConnectionId) -> Option<Instant> {
        let handshake = self.handshakes.remove(&connection)?;
        handshake.origin.into_iter().for_each(|origin| self.origins.end(origin));
        Some(handshake.begun)
    }

    fn admit_non_member(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        origin: Option<Origin>,
        now: Instant,
    ) -> Result<(), ConnectionDenied> {
        if self.non_members.len() >= NON_MEMBERS_MAX {
            count(&self.tally.strangers_refused);
            return Err(ConnectionDenied::new(Refused::NonMembers));
        }
        if origin.is_some_and(|origin| !self.origins.enter(origin)) {
            count(&self.tally.strangers_crowded);
            return Err(ConnectionDenied::new(Refused::NonMembers));
        }
        let until = now + NON_MEMBER_STAY_MAX;
        self.non_members.insert(connection, NonMember { peer, origin, until, entered: false });
        Ok(())
    }

    fn refuse_barred(&self, peer: &PeerId, now: Instant) -> Result<(), ConnectionDenied> {
        if node_key(peer).is_some_and(|key| self.bans.is_barred(&key, now)) {
            count(&self.tally.members_barred);
            return Err(ConnectionDenied::new(Refused::Barred));
        }
        Ok(())
    }

    /// Whether this stream is allowed.
    fn admits(&mut self, peer: &PeerId, connection: ConnectionId, protocol: Protocol) -> bool {
        if self.members.contains(peer) {
            return true;
        }
        match self.non_members.get_mut(&connection) {
            Some(non_member) if protocol == Protocol::Join && !non_member.entered => {
                non_member.entered = true;
                return true;
            }
            Some(_) if protocol == Protocol::Join => count(&self.tally.strangers_insisting),
            // No entry means a member that was just removed, whose connection is being closed.
            Some(_) | None => {
                if !self.trespasses.defer(*peer, Instant::now()) {
                    count(&self.tally.strangers_trespassing);
                }
            }
        }
        false
    }
}

impl NetworkBehaviour for Gate {
    type ConnectionHandler = Handler;
    type ToSwarm = Arrival;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        _local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        if self.handshakes.len() >= HANDSHAKES_MAX {
            count(&self.tally.handshakes_refused);
            return Err(ConnectionDenied::new(Refused::Handshakes));
        }
        let (begun, origin) = (Instant::now(), Origin::of(remote));
        if let Err(excess) = origin.map_or(Ok(()), |origin| self.origins.begin(origin, begun)) {
            let (counter, refused) = match excess {
                Excess::Hurried => (&self.tally.handshakes_hurried, Refused::Hurried),
                Excess::Crowded => (&self.tally.handshakes_crowded, Refused::Handshakes),
            };
            count(counter);
            return Err(ConnectionDenied::new(refused));
        }
        self.handshakes.insert(connection, Handshake { origin, begun });
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        self.end_handshake(connection);
        let (now, origin) = (Instant::now(), Origin::of(remote));
        if !self.members.contains(&peer) {
            self.admit_non_member(connection, peer, origin, now)?;
        } else {
            self.refuse_barred(&peer, now)?;
        }
        if let Some(origin) = origin {
            self.came_from.insert(connection, origin);
        }
        Ok(Handler::new(self.acceptors.clone()))
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        _role: Endpoint,
        _port: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        // The peer may have been removed while it was being dialled.
        if !self.members.contains(&peer) {
            return Err(ConnectionDenied::new(Refused::NotMember));
        }
        // A local caller may have requested a stream to a banned member.
        self.refuse_barred(&peer, Instant::now())?;
        if let Some(origin) = Origin::of(address) {
            self.came_from.insert(connection, origin);
        }
        Ok(Handler::new(self.acceptors.clone()))
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        match event {
            FromSwarm::ConnectionClosed(closed) => {
                self.came_from.remove(&closed.connection_id);
                if let Some(non_member) = self.non_members.remove(&closed.connection_id) {
                    non_member.origin.into_iter().for_each(|origin| self.origins.leave(origin));
                }
            }
            FromSwarm::ListenFailure(failure) => {
                if let Some(begun) = self.end_handshake(failure.connection_id)
                    && root_cause(failure.error) != DIVERTED
                {
                    // libp2p's timer starts slightly before this one.
                    let slow = begun.elapsed() >= HANDSHAKE_MAX * 9 / 10;
                    count(if slow { &self.tally.handshakes_slow } else { &self.tally.handshakes_failed });
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, arrived: Arrived) {
        let Arrived { protocol, stream } = arrived;
        if !self.admits(&peer, connection, protocol) {
            // A non-member that opens any other stream is not joining. Close the connection, and drop the stream
            // unread.
            let connection = libp2p::swarm::CloseConnection::One(connection);
            return self.outgoing.push_back(ToSwarm::CloseConnection { peer_id: peer, connection });
        }
        if let Some(from) = node_key(&peer) {
            let stream = stream.coming_from(self.came_from.get(&connection).copied());
            self.outgoing.push_back(ToSwarm::GenerateEvent(Arrival { from, connection, protocol, stream }));
        }
    }

    fn poll(&mut self, _cx: &mut Context<'_>) -> Poll<ToSwarm<Arrival, OpenRequest>> {
        // Only calls from the swarm's owner fill the queue, and the owner polls the swarm again after each call.
        self.outgoing.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
