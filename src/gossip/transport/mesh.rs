//! The task that owns the swarm, and maintains a connection and a gossip link to each kept member. Shell.
//!
//! Input: commands, member lists, libp2p events and the results of its subtasks. Output: the node's inputs, and inbound
//! streams for their acceptors. The subtasks (a lookup, a greeting, a link's reader or writer) are in one `JoinSet` and
//! stop with this task.
//!
//! This module handles members and dialling; [`links`] handles connections and links, and [`bulk`] the second
//! connection for large streams; [`on_demand`] handles the members that are not kept, and [`relays`] those that
//! cannot be dialled.
//! A *link* is the gossip stream that this node opened to a member, once the member has
//! sent its greeting. On any failure of a link, its connection is closed and everything starts from scratch, so there
//! is only one recovery path and it is exercised daily.

mod bulk;
mod direct_streams;
mod links;
mod on_demand;
mod relays;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use libp2p::core::transport::TransportError as DialFailure;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use narun_core::ids::NodeKey;
use narun_crdt::admission::Peer;
use narun_identity::Identity;
use narun_sys::events::EventSender;

use super::address::{Names, multiaddr, node_key, peer_id, root_cause};
use super::counters::{Tally, count};
use super::dial::{Dial, HEAD_START};
use super::frames::{ReadEnd, Unread, Unwelcome};
use super::gate::{Arrival, Gate};
use super::greeting::{Hello, ProcessId, ProcessProof};
use super::handler::OpenRequest;
use super::incoming::Acceptors;
use super::rest::Rest;
use super::slots::Slots;
use super::{AddressFailure, Notices, OpenError, Outboxes, Protocol, Stream, TransportError, direct, listen};
use crate::event::NetworkEvent;

pub use on_demand::IDLE_CHECK_EVERY;
pub(super) use relays::RelayCommand;

/// Maximum number of streams waiting for a connection to one member. They wait for at most one dial, so more than this
/// means that a caller is opening streams in a loop.
const WAITING_MAX: usize = 64;

/// Maximum number of connections per member: two if both sides dialled at once, one from each side for large streams,
/// and two stale ones left by a healed partition.
pub const CONNECTIONS_OF_ONE_MAX: usize = 6;

/// Maximum sleep when nothing is due.
const REST: Duration = Duration::from_secs(60);

/// Requests to the task.
#[derive(Debug)]
pub(super) enum Command {
    Open { to: NodeKey, protocol: Protocol, is_large: bool, reply: oneshot::Sender<Result<Stream, OpenError>> },
    OpenDirect { to: NodeKey, reply: oneshot::Sender<Stream> },
    Relay(RelayCommand),
    Listen { address: SocketAddr, reply: oneshot::Sender<Result<(), TransportError>> },
    Stop { done: oneshot::Sender<()> },
}

/// The task's channels and shared state.
pub(super) struct Ends {
    pub(super) identity: Identity,
    /// This process's ID.
    pub(super) process_id: ProcessId,
    pub(super) swarm: Swarm<Gate>,
    pub(super) direct: direct::Accepted,
    pub(super) commands: mpsc::Receiver<Command>,
    /// For the task's own subtasks.
    pub(super) own_commands: mpsc::WeakSender<Command>,
    pub(super) members: watch::Receiver<Vec<Peer>>,
    /// The members to stay connected to. `None` means all.
    pub(super) kept: watch::Receiver<Option<BTreeSet<NodeKey>>>,
    /// None for a transport that opens no gossip.
    pub(super) inputs: Option<EventSender<NetworkEvent>>,
    pub(super) acceptors: Arc<Acceptors>,
    pub(super) outboxes: Outboxes,
    pub(super) notices: watch::Sender<Notices>,
    pub(super) tally: Arc<Tally>,
}

pub(super) struct Mesh {
    ends: Ends,
    members: BTreeMap<NodeKey, Member>,
    /// Connection events that the engine has not received yet.
    news: VecDeque<NetworkEvent>,
    /// The reader of each member's link to this node, with its connection.
    readers: BTreeMap<NodeKey, (ConnectionId, AbortHandle)>,
    tasks: JoinSet<Done>,
    rest: Arc<Rest>,
    names: Names,
    /// When to search for idle connections. `None` while all members are kept.
    idle_check_at: Option<Instant>,
}

#[derive(Debug)]
struct Member {
    peer: PeerId,
    addresses: Vec<String>,
    dial: Dial,
    /// Each connection with the peer's process ID, once known.
    connections: BTreeMap<ConnectionId, Option<ProcessId>>,
    /// The most recent connection, and when it was established.
    latest: Option<(ConnectionId, Instant)>,
    link: Link,
    bulk: bulk::Bulk,
    direct: direct_streams::DirectStreams,
    /// The address at which this node last reached the member.
    reached_at: Option<Multiaddr>,
    /// Whether the member keeps its link on the old connection when this node moves to a new one, as 0.4.0 nodes do.
    holds_on: bool,
    /// The member is not dialled before this time, even if a stream is requested.
    left_alone_until: Option<Instant>,
    challenge: Option<links::Challenge>,
    /// The limits on inbound and outbound streams.
    slots_in: Slots,
    slots_out: Slots,
    /// Whether the member was last reported to the engine as connected.
    connected: bool,
    waiting: Vec<OpenRequest>,
    /// Whether the member is dialled even if no stream waits.
    is_kept: bool,
    /// Whether the member has opened a stream through a relay, and is to be dialled once.
    is_calling: bool,
    /// Whether the member has connected, or was still kept, since the last search for idle connections.
    was_used: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Link {
    None,
    Greeting(ConnectionId),
    Up(ConnectionId),
}

impl Link {
    /// Whether the link is established, or being established, on this connection.
    fn is_on(&self, connection: ConnectionId) -> bool {
        matches!(self, Self::Greeting(on) | Self::Up(on) if *on == connection)
    }
}

/// How long a removed member's connection stays open to flush the last messages: a few intercontinental round trips.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// Why a member refuses this node's gossip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Refused {
    /// The member uses a newer version of the protocol.
    Newer,
    /// The member appears to regard this node as a non-member.
    NonMember,
}

/// The result of a subtask.
enum Done {
    Resolved {
        key: NodeKey,
        found: Vec<(String, SocketAddr)>,
        failures: Vec<AddressFailure>,
    },
    /// The resolved addresses of a member that large streams are waiting for.
    Located {
        key: NodeKey,
        found: Vec<SocketAddr>,
    },
    Greeted {
        key: NodeKey,
        connection: ConnectionId,
        greeted: Result<(Stream, Hello), Unwelcome>,
        refused: Option<Refused>,
    },
    Heard {
        key: NodeKey,
        connection: ConnectionId,
        stream: Stream,
        hello: Result<Hello, Unread>,
    },
    Tried {
        key: NodeKey,
        connection: ConnectionId,
        sign: Option<ProcessProof>,
    },
    TurnedAway {
        key: NodeKey,
        connection: ConnectionId,
    },
    /// A direct connection could not be made.
    NotDirect {
        key: NodeKey,
    },
    Served,
    /// The time to flush the last messages to a removed member is over.
    Farewell {
        key: NodeKey,
    },
    Written {
        key: NodeKey,
        connection: ConnectionId,
        cause: String,
    },
    Read {
        key: NodeKey,
        connection: ConnectionId,
        end: ReadEnd,
    },
}

enum Happened {
    Command(Option<Command>),
    Members(Vec<Peer>),
    Kept,
    Swarm(SwarmEvent<Arrival>),
    Direct(NodeKey, direct::Connection),
    Done(Result<Done, JoinError>),
    Told,
    Time,
}

impl Mesh {
    pub(super) fn new(ends: Ends) -> Self {
        let (members, news, readers) = (BTreeMap::new(), VecDeque::new(), BTreeMap::new());
        let (tasks, rest, names) = (JoinSet::new(), Arc::default(), Names::default());
        Self { ends, members, news, readers, tasks, rest, names, idle_check_at: None }
    }

    /// Runs until it receives `Stop` or all command senders are dropped.
    pub(super) async fn run(mut self) {
        let stopped = loop {
            match self.next().await {
                Happened::Command(Some(Command::Open { to, protocol, is_large, reply })) => {
                    self.open(to, protocol, is_large, reply);
                }
                Happened::Command(Some(Command::OpenDirect { to, reply })) => self.open_direct(to, reply),
                Happened::Command(Some(Command::Relay(command))) => self.on_relay_command(command),
                Happened::Command(Some(Command::Listen { address, reply })) => {
                    // The requester may have gone.
                    let _ = reply.send(listen::begin(&mut self.ends.swarm, address));
                }
                Happened::Command(Some(Command::Stop { done })) => break Some(done),
                Happened::Command(None) => break None,
                Happened::Members(members) => self.set_members(members),
                Happened::Kept => self.apply_kept(),
                Happened::Swarm(event) => self.on_swarm(event),
                Happened::Direct(from, connection) => self.on_direct_accepted(from, connection),
                Happened::Done(Ok(done)) => self.on_done(done),
                Happened::Done(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Happened::Done(Err(_)) => {} // A reader that was replaced.
                Happened::Told => {}
                Happened::Time => self.on_time(),
            }
            self.dial_what_is_due();
        };
        self.ends.acceptors.clear();
        self.outboxes().clear();
        self.tasks.shutdown().await;
        drop(self);
        if let Some(done) = stopped {
            // The requester may have gone.
            let _ = done.send(());
        }
    }

    async fn next(&mut self) -> Happened {
        let deadline = self.deadline();
        let Ends { swarm, direct, commands, members, kept, inputs, .. } = &mut self.ends;
        let news = &mut self.news;
        let tell = async {
            match inputs {
                Some(inputs) if !news.is_empty() => inputs.reserve().await.ok(),
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            command = commands.recv() => Happened::Command(command),
            Ok(()) = members.changed() => Happened::Members(members.borrow_and_update().clone()),
            Ok(()) = kept.changed() => Happened::Kept,
            event = swarm.select_next_some() => Happened::Swarm(event),
            Some((from, connection)) = direct.recv() => Happened::Direct(from, connection),
            Some(done) = self.tasks.join_next() => Happened::Done(done),
            permit = tell => {
                // No permit means that the engine has stopped.
                if let (Some(permit), Some(event)) = (permit, self.news.pop_front()) {
                    permit(event);
                }
                Happened::Told
            }
            () = sleep_until(deadline) => Happened::Time,
        }
    }

    fn deadline(&self) -> Instant {
        let dials = self.members.values().filter_map(|member| member.dial.deadline());
        let non_members = self.ends.swarm.behaviour().deadline();
        let bulk = self.members.values().filter_map(|member| member.bulk.deadline());
        dials.chain(non_members).chain(bulk).chain(self.idle_check_at).min().unwrap_or_else(|| Instant::now() + REST)
    }

    fn on_time(&mut self) {
        let now = Instant::now();
        for connection in self.ends.swarm.behaviour_mut().overdue(now) {
            self.ends.swarm.close_connection(connection);
        }
        self.look_after_bulk(now);
        self.close_idle(now);
    }

    fn outboxes(&self) -> parking_lot::MutexGuard<'_, BTreeMap<NodeKey, mpsc::Sender<Vec<u8>>>> {
        self.ends.outboxes.lock()
    }
}

/// Membership changes.
impl Mesh {
    fn set_members(&mut self, members: Vec<Peer>) {
        let now = Instant::now();
        // Deriving a peer ID decompresses a curve point, which is too slow to repeat for all members at each join.
        let id_of = |key: &NodeKey| self.members.get(key).map(|member| member.peer).or_else(|| peer_id(key));
        let wanted: BTreeMap<NodeKey, (PeerId, Vec<String>)> = members
            .into_iter()
            .filter(|peer| peer.key != self.ends.identity.key())
            .filter_map(|peer| Some((peer.key, (id_of(&peer.key)?, peer.addresses))))
            .collect();

        self.rest.set_members(wanted.len());
        let gone: Vec<NodeKey> = self.members.keys().filter(|key| !wanted.contains_key(key)).copied().collect();
        let peers = wanted.values().map(|(peer, _)| *peer).collect();
        let promoted = self.ends.swarm.behaviour_mut().set_members(peers);
        for key in gone {
            self.remove(key);
        }
        for (key, (peer, addresses)) in wanted {
            match self.members.get_mut(&key) {
                Some(member) if member.addresses != addresses => {
                    member.addresses = addresses;
                    if member.connections.is_empty() {
                        member.dial.hurry(now);
                    }
                }
                Some(_) => {}
                None => {
                    let first = if self.ends.identity.key() < key { now } else { now + HEAD_START };
                    self.members.insert(key, Member::new(peer, addresses, Dial::new(first)));
                }
            }
        }
        self.apply_kept();
        for (connection, peer) in promoted {
            self.on_established(peer, connection);
        }
    }

    /// Removes a member: nothing more is accepted from it, and pending requests fail. Queued messages are still sent,
    /// because they include its removal.
    fn remove(&mut self, key: NodeKey) {
        let Some(member) = self.members.remove(&key) else { return };
        let linked = self.outboxes().remove(&key).is_some();
        self.ends.notices.send_if_modified(|notices| notices.newer.remove(&key) | notices.reached(&key));
        if let Some((_, reader)) = self.readers.remove(&key) {
            reader.abort();
        }
        for request in member.waiting {
            let _ = request.reply.send(Err(OpenError::NotMember(key)));
        }
        if linked {
            self.tasks.spawn(async move {
                sleep(FAREWELL_MAX).await;
                Done::Farewell { key }
            });
        } else {
            // An error means that there was no connection.
            let _ = self.ends.swarm.disconnect_peer_id(member.peer);
        }
    }

    fn open(
        &mut self,
        to: NodeKey,
        protocol: Protocol,
        is_large: bool,
        reply: oneshot::Sender<Result<Stream, OpenError>>,
    ) {
        // Apply a pending member list first: a caller may set the members and then open a stream to one of them.
        if self.ends.members.has_changed().unwrap_or(false) {
            let members = self.ends.members.borrow_and_update().clone();
            self.set_members(members);
        }
        let Some(member) = self.members.get_mut(&to) else {
            let _ = reply.send(Err(OpenError::NotMember(to)));
            return;
        };
        // Requests that a relay has served in the meantime still hold slots.
        member.waiting.retain(|request| !request.reply.is_closed());
        let Some(slot) = member.slots_out.take(protocol) else {
            let _ = reply.send(Err(OpenError::Crowded));
            return;
        };
        let request = OpenRequest { protocol, is_large, slot: Some(slot), reply };
        if !member.connections.is_empty() {
            self.open_on_best(to, request);
        } else if member.waiting.len() >= WAITING_MAX {
            let _ = request.reply.send(Err(OpenError::Crowded));
        } else {
            member.waiting.push(request);
            let now = Instant::now();
            member.dial.hurry(member.left_alone_until.map_or(now, |until| until.max(now)));
        }
    }
}

/// Dialling.
impl Mesh {
    fn dial_what_is_due(&mut self) {
        let now = Instant::now();
        for (key, member) in &mut self.members {
            if !member.connections.is_empty() {
                continue;
            }
            if !member.is_kept && !member.is_calling && member.waiting.is_empty() {
                member.dial.rest();
            }
            if member.dial.begin(now) {
                let (key, addresses, names) = (*key, member.addresses.clone(), self.names.clone());
                let once = self.ends.inputs.is_none();
                self.tasks.spawn(async move {
                    let (found, failures) = names.resolve(&addresses, once).await;
                    Done::Resolved { key, found, failures }
                });
            }
            while let Some((name, address)) = member.dial.next_address(now) {
                let options = DialOpts::peer_id(member.peer)
                    .condition(PeerCondition::Always)
                    .addresses(vec![multiaddr(address)])
                    // The listening port is for inbound connections.
                    .allocate_new_port()
                    .build();
                let connection = options.connection_id();
                member.dial.dialling(connection, (name, address));
                if let Err(error) = self.ends.swarm.dial(options) {
                    member.dial.failed(connection, dial_cause(&error, &self.ends.identity.key()), false);
                }
            }
            let is_needed = !member.waiting.is_empty();
            let Some(failures) = member.give_up_if_exhausted(*key, now) else { continue };
            member.is_calling = false;
            if member.is_kept {
                self.ends.notices.send_if_modified(|notices| notices.cannot_reach(*key, failures));
                continue;
            }
            member.dial.rest();
            if is_needed {
                self.news.push_back(NetworkEvent::Unreachable(*key));
            }
        }
    }

    fn on_dial_failed(&mut self, connection: ConnectionId, peer: PeerId, error: &DialError) {
        let impostor = matches!(error, DialError::WrongPeerId { .. }) && !is_own(error, &self.ends.identity.key());
        if impostor {
            count(&self.ends.tally.impostors);
        }
        let cause = dial_cause(error, &self.ends.identity.key());
        if let Some((_, member)) = self.member_of(peer) {
            member.dial.failed(connection, cause, impostor);
        }
        self.on_bulk_dial_failed(peer, connection);
    }

    fn member_of(&mut self, peer: PeerId) -> Option<(NodeKey, &mut Member)> {
        let key = node_key(&peer)?;
        Some((key, self.members.get_mut(&key)?))
    }
}

impl Member {
    fn new(peer: PeerId, addresses: Vec<String>, dial: Dial) -> Self {
        Self {
            peer,
            addresses,
            dial,
            connections: BTreeMap::new(),
            latest: None,
            link: Link::None,
            bulk: bulk::Bulk::default(),
            direct: direct_streams::DirectStreams::default(),
            reached_at: None,
            holds_on: false,
            left_alone_until: None,
            challenge: None,
            slots_in: Slots::default(),
            slots_out: Slots::default(),
            connected: false,
            waiting: Vec::new(),
            is_kept: true,
            is_calling: false,
            was_used: false,
        }
    }

    /// The connection that is known to work, or else the newest.
    fn best_connection(&self) -> Option<ConnectionId> {
        match self.link {
            Link::Up(connection) if self.connections.contains_key(&connection) => Some(connection),
            _ => self.connections.keys().last().copied(),
        }
    }

    /// Ends the attempt if no address is left to try, and returns the failure at each address.
    fn give_up_if_exhausted(&mut self, key: NodeKey, now: Instant) -> Option<Vec<AddressFailure>> {
        let failures = self.dial.exhausted(now, chance)?;
        tracing::debug!(peer = %key.short(), ?failures, "peer is unreachable");
        for request in self.waiting.drain(..) {
            let failures = failures.clone();
            let _ = request.reply.send(Err(OpenError::Unreachable { key, failures }));
        }
        Some(failures)
    }
}

/// Whether this node itself responded at the address. Hosts share addresses such as those of container bridges, so an
/// address that a member reports may lead back here.
fn is_own(error: &DialError, own: &NodeKey) -> bool {
    match error {
        DialError::LocalPeerId { .. } => true,
        DialError::WrongPeerId { obtained, .. } => node_key(obtained).as_ref() == Some(own),
        _ => false,
    }
}

/// A human-readable cause of a failed dial to one address.
fn dial_cause(error: &DialError, own: &NodeKey) -> String {
    match error {
        _ if is_own(error, own) => "the address leads back to this node".to_owned(),
        DialError::WrongPeerId { obtained, .. } => match node_key(obtained) {
            Some(other) => format!("the address belongs to another node ({})", other.short()),
            None => "the address belongs to another node".to_owned(),
        },
        DialError::Transport(failures) => match failures.first() {
            Some((_, DialFailure::Other(cause))) => root_cause(cause),
            Some((_, DialFailure::MultiaddrNotSupported(_))) => "the address cannot be dialled".to_owned(),
            None => "no response".to_owned(),
        },
        other => root_cause(other),
    }
}

/// A random number for the backoff jitter. Without a source of randomness there is simply no jitter.
fn chance() -> u32 {
    getrandom::u32().unwrap_or(0)
}
