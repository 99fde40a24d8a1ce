//! A second connection to a member, for large streams: blobs, logs, snapshots. Shell.
//!
//! All streams of a connection share one queue, so a lost packet or a full socket would delay a lease behind a blob.
//! Large streams therefore use a connection that carries no link. Any such connection will do, whichever side dialled
//! it, and it is not marked on the wire: earlier versions serve a stream on whichever connection it arrives. If there
//! is none, this node dials one. If that fails, for example because the member accepts no inbound connections, large
//! streams share the existing connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use libp2p::PeerId;
use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use tokio::time::Instant;

use narun_core::ids::NodeKey;

use super::super::OpenError;
use super::super::address::multiaddr;
use super::super::handler::OpenRequest;
use super::{Done, Link, Member, Mesh, WAITING_MAX};

/// How long a stream waits for a separate connection: several intercontinental round trips, and far less than its
/// opener's timeout.
pub(super) const DIAL_MAX: Duration = Duration::from_secs(2);

/// How long large streams share the existing connection after a failed dial. The usual cause is a firewall, which is
/// permanent.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long an unused connection is kept. The pieces of a blob, and a user's log requests, follow each other more
/// closely.
pub(super) const UNUSED_MAX: Duration = Duration::from_secs(60);

/// The state of a member's second connection.
#[derive(Debug, Default)]
pub(super) struct Bulk {
    /// Streams waiting for the second connection.
    waiting: Vec<OpenRequest>,
    /// When the waiting streams fall back to the existing connection.
    patience: Option<Instant>,
    dialled: Option<ConnectionId>,
    /// No connection is dialled before this time.
    not_before: Option<Instant>,
    /// The connection that this node dialled, and closes when it is unused.
    own: Option<Own>,
}

#[derive(Debug)]
struct Own {
    connection: ConnectionId,
    /// Each stream on the connection holds a clone.
    in_use: Arc<()>,
    /// The time of the next check, and whether the connection was unused at the last check.
    look_at: Instant,
    unused: bool,
}

impl Bulk {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let own = self.own.as_ref().map(|own| own.look_at);
        [self.patience, own].into_iter().flatten().min()
    }

    /// False for a while after a dial has failed.
    pub(super) fn may_dial(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|at| at <= now)
    }

    /// Lets large streams share the existing connection for a while.
    pub(super) fn share(&mut self, now: Instant) {
        self.not_before = Some(now + RETRY_AFTER);
    }

    /// Takes the waiting streams and abandons the dial.
    fn take_waiting(&mut self) -> Vec<OpenRequest> {
        (self.patience, self.dialled) = (None, None);
        std::mem::take(&mut self.waiting)
    }

    /// The usage marker that each stream holds, if this connection is closed when unused.
    fn in_use(&self, connection: ConnectionId) -> Option<Arc<()>> {
        self.own.as_ref().filter(|own| own.connection == connection).map(|own| own.in_use.clone())
    }
}

impl Mesh {
    /// Opens a stream to a connected member, on the connection that suits the stream's size.
    pub(super) fn open_on_best(&mut self, key: NodeKey, request: OpenRequest) {
        let now = Instant::now();
        let read_on = self.readers.get(&key).map(|(connection, _)| *connection);
        let Some(member) = self.members.get_mut(&key) else { return };
        let spare = if request.is_large { member.spare_connection(read_on) } else { None };
        let Some(standing) = spare.or(member.best_connection()) else { return };
        let may_dial = member.bulk.may_dial(now);
        // Without a link there is no small traffic to delay.
        if !request.is_large || spare.is_some() || member.link == Link::None || !may_dial {
            return self.open_on(key, standing, request);
        }
        if member.bulk.waiting.len() >= WAITING_MAX {
            let _ = request.reply.send(Err(OpenError::Crowded));
            return;
        }
        member.bulk.waiting.push(request);
        if member.bulk.patience.is_none() {
            member.bulk.patience = Some(now + DIAL_MAX);
            let (addresses, names) = (member.addresses.clone(), self.names.clone());
            self.tasks.spawn(async move {
                let (found, _) = names.resolve(&addresses, false).await;
                Done::Located { key, found: found.into_iter().map(|(_, address)| address).collect() }
            });
        }
    }

    /// Opens a stream on this connection.
    pub(super) fn open_on(&mut self, key: NodeKey, connection: ConnectionId, mut request: OpenRequest) {
        let Some(member) = self.members.get(&key) else { return };
        let in_use = member.bulk.in_use(connection);
        request.slot = request.slot.map(|slot| slot.on(in_use));
        self.ends.swarm.behaviour_mut().open(member.peer, connection, request);
    }

    /// Dials a member that large streams are waiting for, once its addresses are resolved.
    pub(super) fn dial_for_bulk(&mut self, key: NodeKey, found: &[SocketAddr]) {
        let Some(member) = self.members.get_mut(&key).filter(|member| member.bulk.patience.is_some()) else { return };
        // Prefer the last working address. The others may lead to a different node, which would end the attempt.
        let addresses = match &member.reached_at {
            Some(address) => vec![address.clone()],
            None => found.iter().copied().map(multiaddr).collect(),
        };
        let options = DialOpts::peer_id(member.peer)
            .condition(PeerCondition::Always)
            .addresses(addresses)
            .allocate_new_port()
            .build();
        member.bulk.dialled = Some(options.connection_id());
        if self.ends.swarm.dial(options).is_err() {
            self.do_without(key);
        }
    }

    /// Handles a new connection: opens the waiting streams if there is a connection without a link.
    pub(super) fn serve_bulk(&mut self, key: NodeKey, connection: ConnectionId) {
        let read_on = self.readers.get(&key).map(|(connection, _)| *connection);
        let Some(member) = self.members.get_mut(&key) else { return };
        if member.bulk.dialled == Some(connection) {
            let look_at = Instant::now() + UNUSED_MAX;
            member.bulk.own = Some(Own { connection, in_use: Arc::default(), look_at, unused: false });
        }
        if let Some(spare) = member.spare_connection(read_on) {
            for request in member.bulk.take_waiting() {
                self.open_on(key, spare, request);
            }
        }
    }

    pub(super) fn on_bulk_dial_failed(&mut self, peer: PeerId, connection: ConnectionId) {
        let Some((key, member)) = self.member_of(peer) else { return };
        if member.bulk.dialled == Some(connection) {
            // The member may have moved, so try all its addresses next time.
            member.reached_at = None;
            self.do_without(key);
        }
    }

    /// Falls back to the first connection for all waiting streams.
    fn do_without(&mut self, key: NodeKey) {
        let Some(member) = self.members.get_mut(&key) else { return };
        tracing::debug!(peer = %key.short(), "cannot open a separate connection for large streams");
        member.bulk.share(Instant::now());
        for request in member.bulk.take_waiting() {
            self.open_on_best(key, request);
        }
    }

    /// Handles expired waits, and closes unused connections.
    pub(super) fn look_after_bulk(&mut self, now: Instant) {
        let impatient = |member: &Member| member.bulk.patience.is_some_and(|until| until <= now);
        let tired: Vec<NodeKey> =
            self.members.iter().filter(|(_, member)| impatient(member)).map(|(key, _)| *key).collect();
        for key in tired {
            self.do_without(key);
        }
        let mut unused = Vec::new();
        for (key, member) in &mut self.members {
            let Some(own) = member.bulk.own.as_mut().filter(|own| own.look_at <= now) else { continue };
            let carries_link = member.link.is_on(own.connection)
                || self.readers.get(key).is_some_and(|(connection, _)| *connection == own.connection);
            let was_unused = std::mem::replace(&mut own.unused, Arc::strong_count(&own.in_use) == 1);
            own.look_at = now + UNUSED_MAX;
            if carries_link {
                // The first connection broke, and this one took its place.
                member.bulk.own = None;
            } else if was_unused && own.unused {
                unused.push((*key, own.connection));
            }
        }
        for (key, connection) in unused {
            self.close(key, connection, "idle");
        }
    }

    /// Handles a closed connection.
    pub(super) fn forget_bulk(&mut self, key: NodeKey, connection: ConnectionId) {
        let Some(member) = self.members.get_mut(&key) else { return };
        member.bulk.own.take_if(|own| own.connection == connection);
        if member.connections.is_empty() {
            // These streams wait with all others for the next connection, which is dialled immediately.
            let waiting = member.bulk.take_waiting();
            member.waiting.extend(waiting);
        }
    }

    /// The usage marker for an inbound stream on this connection.
    pub(super) fn use_of(&self, key: &NodeKey, connection: ConnectionId) -> Option<Arc<()>> {
        self.members.get(key).and_then(|member| member.bulk.in_use(connection))
    }
}

impl Member {
    /// The newest connection on which neither side has its link.
    fn spare_connection(&self, read_on: Option<ConnectionId>) -> Option<ConnectionId> {
        let is_spare = |connection: &&ConnectionId| !self.link.is_on(**connection) && read_on != Some(**connection);
        self.connections.keys().rev().find(is_spare).copied()
    }
}
