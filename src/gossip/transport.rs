//! The only module that uses sockets: messages and streams between nodes. Shell.
//!
//! One libp2p swarm over TCP, noise and yamux, on one port. Both ends of every connection are authenticated by their
//! ed25519 keys before any narun data is sent. A non-member may open one stream, `/narun/join/1`, for ten seconds, and
//! is not given this node's name, version or cluster. Large blobs use TLS on the same port, with the same keys
//! (`direct`). A member that cannot be dialled is reached through another (`relay`).
//!
//! One task ([`mesh`]) owns the swarm, the members and their connections; everything else sends it requests through
//! channels. It maintains a connection to each member that the engine keeps, redialling with backoff, and dials other
//! members on demand. A connection has one gossip stream in each direction.
//! A member counts as *connected* only after it has sent its greeting on that stream, because the dialler
//! completes a handshake before the listener has decided whether to accept it.
//!
//! The transport never decides who is a member. `Network::members` sets the
//! list, and all other nodes are disconnected immediately.
//!
//! It limits the connections per address (`origin`), how long non-members stay connected (`gate`), and each member's
//! traffic (`pace`), connections (`mesh`) and streams (`slots`). A peer that exceeds a limit is disconnected, counted
//! (`counters`) and temporarily banned (`bans`). If two processes have the same key, the second is refused
//! (`greeting`).

mod address;
mod bans;
mod batched;
mod counters;
mod dial;
mod direct;
mod frames;
mod gate;
mod greeting;
mod handler;
mod incoming;
mod listen;
mod mesh;
mod origin;
mod pace;
mod rate;
mod relay;
mod rest;
mod slots;
mod stream;
mod tcp;
mod trespass;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use narun_core::ids::NodeKey;
use narun_crdt::admission::Peer;
use narun_identity::Identity;
use narun_identity::tls::Tls;
use narun_sys::cause::why_not_bound;
use narun_sys::events::EventSender;

use crate::event::NetworkEvent;

pub use address::AddressFailure;
pub use bans::{BAN_MAX, BAN_MIN, FORGIVEN_AFTER};
pub use counters::Counters;
pub(crate) use counters::JoinFault;
pub use dial::{PAUSE_MAX, PAUSE_MIN};
pub use frames::FRAME_LEN_MAX;
pub(crate) use gate::HANDSHAKE_MAX;
pub use gate::{HANDSHAKES_MAX, NON_MEMBER_STAY_MAX, NON_MEMBERS_MAX};
pub use greeting::PROCESS_PROOF_MAX;
#[cfg(any(test, feature = "testing"))]
pub use greeting::samples as greeting_samples;
pub use greeting::understands as understands_greeting;
pub use incoming::{INCOMING_MAX, Incoming};
pub use mesh::{CONNECTIONS_OF_ONE_MAX, IDLE_CHECK_EVERY};
pub use origin::{HANDSHAKES_FROM_ONE, HANDSHAKES_FROM_ONE_MAX, NON_MEMBERS_FROM_ONE_MAX, ORIGINS_MAX};
pub use pace::{BYTES, MESSAGES, PRESSING_MAX};
pub use rate::Rate;
pub(crate) use rate::{Bucket, Buckets};
pub use rest::SILENCE_MIN;
pub use slots::{STREAMS_PER_CONNECTION_MAX, slots_of};
pub use stream::{Stream, StreamReader, StreamWriter};

use counters::{Tally, count};
use greeting::ProcessId;
use incoming::Acceptors;
use mesh::{Command, Mesh};
use parking_lot::Mutex;

/// Maximum number of messages queued for one member. The engine sends each member a handful per turn, so a full queue
/// means that the member is not reading. Gossip repairs what it misses.
pub const OUTBOX_MAX: usize = 256;

/// Total timeout for opening a stream: resolving, dialling several addresses and two handshakes.
pub const OPEN_MAX: Duration = Duration::from_secs(10);

/// Maximum number of requests queued for the task that owns the swarm, which handles each within microseconds.
const COMMANDS_MAX: usize = 64;

/// The major version of all of narun's protocols. Different major versions are incompatible.
pub const PROTOCOL_MAJOR: u32 = 1;

/// What a stream is for. On the wire: `/narun/<channel>/<major>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Protocol {
    /// Messages between engines: opened by the transport itself, one in each direction.
    Gossip,
    /// Join requests: the only protocol that non-members may open.
    Join,
    /// Checks that the peer's process is alive and holds its key. Served by the transport itself.
    ProcessId,
    /// Blobs by hash, for 0.4.0 nodes.
    Blobs,
    /// Pieces of blobs, in a swarm.
    Pieces,
    /// Listing and removing the blobs that a node stores.
    Stores,
    /// The audit entries that a node lacks.
    Audit,
    /// Output of instances, from the node that keeps it.
    Logs,
    /// Resource usage of instances, from the node that runs them.
    Usage,
    /// Files that users copy into and out of volumes.
    Volumes,
    /// Terminals, and the live output of jobs.
    Sessions,
    /// Sessions that carry a connection to a port. They have their own limit, because one user opens many.
    Forward,
    /// Requests to the ledger, and messages between its voters.
    Ledger,
    /// Carries another stream through a third member. Served by the transport itself.
    Relay,
}

impl Protocol {
    /// The protocol's name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gossip => "/narun/gossip/1",
            Self::Join => "/narun/join/1",
            Self::ProcessId => "/narun/life/1",
            Self::Blobs => "/narun/blobs/1",
            Self::Pieces => "/narun/pieces/1",
            Self::Stores => "/narun/stores/1",
            Self::Audit => "/narun/audit/1",
            Self::Logs => "/narun/logs/1",
            Self::Usage => "/narun/usage/1",
            Self::Volumes => "/narun/volumes/1",
            Self::Sessions => "/narun/sessions/1",
            Self::Forward => "/narun/forward/1",
            Self::Ledger => "/narun/ledger/1",
            Self::Relay => "/narun/relay/1",
        }
    }

    /// Whether this protocol carries bulk data that must not delay gossip and leases.
    fn is_large(self) -> bool {
        matches!(self, Self::Blobs | Self::Pieces | Self::Volumes | Self::Logs | Self::Sessions | Self::Forward)
    }
}

impl AsRef<str> for Protocol {
    fn as_ref(&self) -> &str {
        self.name()
    }
}

#[derive(Clone, Debug)]
pub struct TransportConfig {
    pub identity: Identity,
    /// Where to listen; with port 0 the system picks one.
    pub listen: SocketAddr,
}

/// Why the transport did not start.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("cannot listen on {address}: {}{}", why_not_bound(address.port(), cause), hint_of(cause))]
    Listen { address: SocketAddr, cause: io::Error },
    #[error("cannot set up the network stack: {0}")]
    Setup(String),
}

fn hint_of(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::AddrInUse => {
            "\nhint: another program, possibly another node, is listening on that address; choose a free port with `--listen`"
        }
        io::ErrorKind::AddrNotAvailable => "\nhint: no interface of this host has that address",
        _ => "",
    }
}

/// Why a stream could not be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// Streams can only be opened to members.
    #[error("node {} is not a member", .0.short())]
    NotMember(NodeKey),
    /// The node was not reachable at any of its addresses.
    #[error("cannot reach node {}: {}", key.short(), list(failures))]
    Unreachable {
        key: NodeKey,
        /// The failure at each address. Empty if no address is known.
        failures: Vec<AddressFailure>,
    },
    /// The node does not support the protocol, or this version of it.
    #[error("the node does not support `{0}`")]
    Unsupported(&'static str),
    /// The node supports only a later major version of narun's protocols.
    #[error("the remote node uses `{0}`: upgrade narun on this node")]
    Newer(&'static str),
    /// The connection broke, or the other side closed it.
    #[error("the connection was closed: {0}")]
    Closed(String),
    /// Opening took longer than [`OPEN_MAX`].
    #[error("no response within {} s", OPEN_MAX.as_secs())]
    TimedOut,
    /// The limit of open or pending streams to the node was reached.
    #[error("too many streams to that node are open or waiting")]
    Crowded,
    /// The transport was stopped.
    #[error("this node is stopping")]
    Stopped,
}

fn list(failures: &[AddressFailure]) -> String {
    match failures {
        [] => "no address is known".to_owned(),
        some => some.iter().map(AddressFailure::to_string).collect::<Vec<_>>().join("; "),
    }
}

/// Connection status that the node's operator should know about.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Notices {
    /// Members that support only a newer major version of the protocol.
    pub newer: BTreeSet<NodeKey>,
    /// Set if another live process with this node's key is connected to a member, which makes this process a duplicate.
    pub displaced: Option<Displaced>,
    /// Kept members that are not connected, with the failure at each of their addresses.
    pub unreachable: BTreeMap<NodeKey, Vec<AddressFailure>>,
    /// The last address that this node dialled successfully, as given and as resolved.
    pub worked: Vec<String>,
}

impl Notices {
    /// Records that all addresses of a member failed. Returns whether that is a change.
    fn cannot_reach(&mut self, key: NodeKey, failures: Vec<AddressFailure>) -> bool {
        self.unreachable.insert(key, failures.clone()) != Some(failures)
    }

    /// Records that a member is connected or was removed. Returns whether it was unreachable before.
    fn reached(&mut self, key: &NodeKey) -> bool {
        self.unreachable.remove(key).is_some()
    }
}

/// Identifies the member that refused this process as a duplicate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Displaced {
    /// The member that refused this process after probing the other one.
    pub by: NodeKey,
    /// Where that member reaches the other process.
    pub addresses: Vec<String>,
}

/// A handle to the network; cheap to clone. The network shuts down on [`Transport::stop`], or when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct Transport {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    listen: SocketAddr,
    tls: Tls,
    commands: mpsc::Sender<Command>,
    members: watch::Sender<Vec<Peer>>,
    kept: watch::Sender<Option<BTreeSet<NodeKey>>>,
    acceptors: Arc<Acceptors>,
    outboxes: Outboxes,
    notices: watch::Receiver<Notices>,
    tally: Arc<Tally>,
    reachability_hint: Mutex<Option<ReachabilityHint>>,
}

/// A locally detectable reason why other nodes cannot reach this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReachabilityHint {
    pub message: String,
    pub hint: String,
}

/// The queues of the connected members. Only the mesh writes the map, when a link opens or closes; senders lock it for
/// a lookup.
type Outboxes = Arc<Mutex<BTreeMap<NodeKey, mpsc::Sender<Vec<u8>>>>>;

impl Transport {
    /// Starts listening, and reports events to `inputs`. There are no members yet, so no node is accepted or dialled.
    pub async fn start(
        config: TransportConfig,
        inputs: impl Into<EventSender<NetworkEvent>>,
    ) -> Result<Self, TransportError> {
        Self::begin(&config.identity, Some(config.listen), Some(inputs.into())).await
    }

    /// Like `start`, but does not listen yet: see [`Transport::listen`].
    pub async fn start_silent(
        identity: &Identity,
        inputs: impl Into<EventSender<NetworkEvent>>,
    ) -> Result<Self, TransportError> {
        Self::begin(identity, None, Some(inputs.into())).await
    }

    /// Starts a transport that only dials and opens no gossip streams, for a non-member that sends a join request.
    pub async fn outward(identity: &Identity) -> Result<Self, TransportError> {
        Self::begin(identity, None, None).await
    }

    async fn begin(
        identity: &Identity,
        listen: Option<SocketAddr>,
        inputs: Option<EventSender<NetworkEvent>>,
    ) -> Result<Self, TransportError> {
        let tally = Arc::new(Tally::default());
        let acceptors = Arc::new(Acceptors::default());
        let outboxes = Outboxes::default();
        let (commands, commands_taken) = mpsc::channel(COMMANDS_MAX);
        let (members, members_seen) = watch::channel(Vec::new());
        let (kept, kept_seen) = watch::channel(None);
        let (notices, notices_seen) = watch::channel(Notices::default());
        let process_id = ProcessId::draw().map_err(|error| TransportError::Setup(error.to_string()))?;
        let (diverter, direct) = direct::Diverter::new(identity);
        let mut swarm = gate::swarm(identity, diverter, acceptors.clone(), tally.clone())?;
        let listen = match listen {
            Some(address) => listen::listen(&mut swarm, address).await?,
            None => SocketAddr::from(([0, 0, 0, 0], 0)),
        };
        let mesh = Mesh::new(mesh::Ends {
            identity: identity.clone(),
            process_id,
            swarm,
            direct,
            commands: commands_taken,
            own_commands: commands.downgrade(),
            members: members_seen,
            kept: kept_seen,
            inputs,
            acceptors: acceptors.clone(),
            outboxes: outboxes.clone(),
            notices,
            tally: tally.clone(),
        });
        tokio::spawn(mesh.run());
        let notices = notices_seen;
        let reachability_hint = Mutex::default();
        Ok(Self {
            shared: Arc::new(Shared {
                listen,
                tls: Tls::new(identity),
                commands,
                members,
                kept,
                acceptors,
                outboxes,
                notices,
                tally,
                reachability_hint,
            }),
        })
    }

    /// Listens on an additional address, which must have an explicit port.
    pub async fn listen(&self, address: SocketAddr) -> Result<(), TransportError> {
        let stopped = || TransportError::Setup("this node is stopping".to_owned());
        let (reply, answer) = oneshot::channel();
        self.shared.commands.send(Command::Listen { address, reply }).await.map_err(|_| stopped())?;
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Sets or clears the reachability hint shown to users. Returns whether it changed.
    pub fn set_reachability_hint(&self, reachability_hint: Option<ReachabilityHint>) -> bool {
        let mut shown = self.shared.reachability_hint.lock();
        let is_unseen = *shown != reachability_hint;
        *shown = reachability_hint;
        is_unseen
    }

    /// The current reachability hint.
    pub fn reachability_hint(&self) -> Option<ReachabilityHint> {
        self.shared.reachability_hint.lock().clone()
    }

    /// The initial listen address, with the actual port.
    pub fn listen_address(&self) -> SocketAddr {
        self.shared.listen
    }

    /// The sender that the runtime uses.
    pub fn network(&self) -> TransportSender {
        TransportSender { shared: self.shared.clone() }
    }

    /// Replaces the member list; see `Network::members`.
    pub fn set_members(&self, members: Vec<Peer>) {
        self.shared.members.send_replace(members);
    }

    /// Opens a stream to a member, dialling it if it is not connected, or else through a relay. Fails within
    /// [`OPEN_MAX`].
    pub async fn open(&self, to: NodeKey, protocol: Protocol) -> Result<Stream, OpenError> {
        timeout(OPEN_MAX, Box::pin(self.open_or_relay(to, protocol))).await.unwrap_or(Err(OpenError::TimedOut))
    }

    /// Opens a stream for a large transfer on a protocol whose streams are normally small.
    pub async fn open_large(&self, to: NodeKey, protocol: Protocol) -> Result<Stream, OpenError> {
        self.open_as(to, protocol, true).await
    }

    /// Opens a stream of [`Protocol::Pieces`], on a dedicated connection if possible. That costs a handshake, and saves
    /// CPU time per byte.
    pub async fn open_direct(&self, to: NodeKey) -> Result<Stream, OpenError> {
        let (reply, answer) = oneshot::channel();
        self.shared.commands.send(Command::OpenDirect { to, reply }).await.map_err(|_| OpenError::Stopped)?;
        match answer.await {
            Ok(stream) => Ok(stream),
            Err(_) => self.open(to, Protocol::Pieces).await,
        }
    }

    async fn open_as(&self, to: NodeKey, protocol: Protocol, is_large: bool) -> Result<Stream, OpenError> {
        let opening = async {
            let (reply, answer) = oneshot::channel();
            let command = Command::Open { to, protocol, is_large, reply };
            self.shared.commands.send(command).await.map_err(|_| OpenError::Stopped)?;
            answer.await.unwrap_or_else(|_| {
                Err(OpenError::Closed("the connection broke while the stream was being opened".to_owned()))
            })
        };
        timeout(OPEN_MAX, opening).await.unwrap_or(Err(OpenError::TimedOut))
    }

    /// Accepts the streams of `protocol` that members open, replacing any previous acceptor. A protocol without an
    /// acceptor is not offered.
    ///
    /// # Panics
    /// For [`Protocol::Gossip`], [`Protocol::ProcessId`] and [`Protocol::Relay`], which the transport serves itself.
    pub fn accept(&self, protocol: Protocol) -> Incoming {
        let own = matches!(protocol, Protocol::Gossip | Protocol::ProcessId | Protocol::Relay);
        assert!(!own, "streams of {protocol:?} are the transport's own");
        self.shared.acceptors.register(protocol)
    }

    /// Accepts join streams: one from each non-member, and retries from members whose welcome was lost.
    pub fn server(&self) -> Incoming {
        self.accept(Protocol::Join)
    }

    /// Accepts the links that members open to a dial-only transport, and leaves them unanswered until the returned
    /// value is dropped. A member would disconnect if its link were refused.
    pub(crate) fn leave_ungreeted(&self) -> Incoming {
        self.shared.acceptors.register(Protocol::Gossip)
    }

    /// Counts of what was refused, dropped or lost so far.
    pub fn counters(&self) -> Counters {
        self.shared.tally.read()
    }

    /// The current connection status.
    pub fn notices(&self) -> Notices {
        self.shared.notices.borrow().clone()
    }

    /// Waits until this process is refused as a duplicate, which may never happen.
    pub async fn displaced(&self) -> Displaced {
        let mut notices = self.shared.notices.clone();
        loop {
            if let Some(displaced) = &notices.borrow_and_update().displaced {
                return displaced.clone();
            }
            if notices.changed().await.is_err() {
                // The transport has stopped, so no member can refuse this process.
                return std::future::pending().await;
            }
        }
    }

    pub(crate) fn count_join_fault(&self, fault: JoinFault) {
        count(self.shared.tally.of_join(fault));
    }

    /// Closes all connections and the listening port, and waits until they are closed.
    pub async fn stop(&self) {
        let (done, stopped) = oneshot::channel();
        if self.shared.commands.send(Command::Stop { done }).await.is_ok() {
            // The sender is dropped if the task exits another way, which also means that it has stopped.
            let _ = stopped.await;
        }
    }
}

/// Sends the engine's messages.
#[derive(Clone, Debug)]
pub struct TransportSender {
    shared: Arc<Shared>,
}

impl TransportSender {
    /// See `Network::send`.
    pub fn send(&mut self, to: NodeKey, bytes: Vec<u8>) {
        let tally = &self.shared.tally;
        if bytes.len() > FRAME_LEN_MAX {
            tracing::error!(peer = %to.short(), length = bytes.len(), "dropped a message that exceeds the frame size limit");
            return count(&tally.messages_oversized);
        }
        let outboxes = self.shared.outboxes.lock();
        match outboxes.get(&to).map(|outbox| outbox.try_send(bytes)) {
            Some(Ok(())) => {}
            Some(Err(mpsc::error::TrySendError::Full(_))) => count(&tally.messages_overflowed),
            Some(Err(mpsc::error::TrySendError::Closed(_))) | None => count(&tally.messages_unconnected),
        }
    }

    /// See `Network::keep`.
    pub fn keep(&mut self, members: Option<BTreeSet<NodeKey>>) {
        self.shared.kept.send_replace(members);
    }

    /// See `Network::members`.
    pub fn members(&mut self, members: Vec<Peer>) {
        self.shared.members.send_replace(members);
    }
}

#[cfg(test)]
mod tests;
