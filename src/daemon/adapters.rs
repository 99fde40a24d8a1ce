//! Adapters between the API, the network and the node's shells. Wiring.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use narun_core::ids::{ClusterId, NodeKey};
use narun_crdt::admission::{Peer, Signed};
use narun_engine::effect::Response;
use narun_engine::input::{Input, Request};
use narun_gossip::event::NetworkEvent;
use narun_gossip::join::{self, Answer, Asked};
use narun_gossip::transport::{OpenError, Protocol, Transport, TransportSender};
use narun_ledger::raft::streams::Streams;
use narun_node::audit::{self, AuditLog};
use narun_node::handle::NodeHandle;
use narun_node::logs::serve::LogServer;
use narun_node::logs::{Duplex, LogPeers};
use narun_node::sessions::SessionBackend;
use narun_node::sessions::serve::SessionServer;
use narun_node::shells::Network;
use narun_node::usage::serve::UsageServer;
use narun_node::usage::{Known, UsagePeers};

/// The buffer size of a session with the local node: a few chunks of output.
const OWN_SESSION_LEN: usize = 256 << 10;

/// Opens log streams to other members.
pub(crate) struct LogStreams(pub(crate) Transport);

impl LogPeers for LogStreams {
    fn open(&self, peer: NodeKey) -> BoxFuture<'_, Result<Box<dyn Duplex>, String>> {
        Box::pin(async move {
            let stream = self.0.open(peer, Protocol::Logs).await.map_err(|error| error.to_string())?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        })
    }
}

/// Opens resource usage streams to other members.
pub(crate) struct UsageStreams(pub(crate) Transport);

impl UsagePeers for UsageStreams {
    fn open(&self, peer: NodeKey) -> BoxFuture<'_, Result<Box<dyn Duplex>, String>> {
        Box::pin(async move {
            let stream = self.0.open(peer, Protocol::Usage).await.map_err(|error| error.to_string())?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        })
    }
}

/// Opens audit streams to other members.
pub(crate) struct AuditStreams(pub(crate) Transport);

impl audit::fetch::Members for AuditStreams {
    fn open(&self, peer: NodeKey) -> BoxFuture<'_, Result<Box<dyn Duplex>, String>> {
        Box::pin(async move {
            let stream = self.0.open(peer, Protocol::Audit).await.map_err(|error| error.to_string())?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        })
    }
}

/// Opens sessions on this node or another member.
pub(crate) struct SessionStreams {
    pub(crate) me: NodeKey,
    pub(crate) server: Arc<SessionServer>,
    pub(crate) transport: Transport,
}

impl SessionBackend for SessionStreams {
    fn open(&self, node: NodeKey) -> BoxFuture<'_, Result<Box<dyn Duplex>, String>> {
        Box::pin(async move {
            if node != self.me {
                let opened = self.transport.open(node, Protocol::Sessions).await;
                let stream = opened.map_err(|error| match error {
                    OpenError::Unsupported(_) => {
                        "it is still starting, or runs a version of narun older than 0.8".to_owned()
                    }
                    error => error.to_string(),
                })?;
                return Ok(Box::new(stream) as Box<dyn Duplex>);
            }
            let (near, far) = tokio::io::duplex(OWN_SESSION_LEN);
            let server = self.server.clone();
            // The task exits when the other end is dropped.
            tokio::spawn(async move { drop(server.serve(far).await) });
            Ok(Box::new(near) as Box<dyn Duplex>)
        })
    }
}

/// Serves sessions to other members until the transport stops.
pub(crate) async fn serve_sessions(transport: Transport, server: Arc<SessionServer>) {
    let mut incoming = transport.accept(Protocol::Sessions);
    let mut sessions = JoinSet::new();
    while let Some((peer, stream)) = incoming.next().await {
        while sessions.try_join_next().is_some() {}
        let server = server.clone();
        sessions.spawn(async move {
            if let Err(error) = server.serve(stream).await {
                tracing::debug!(peer = %peer.short(), %error, "session interrupted");
            }
        });
    }
}

/// The engine's network: messages over the transport, and requests to other nodes' join servers.
pub(crate) struct Links {
    pub(crate) sender: TransportSender,
    pub(crate) transport: Transport,
    pub(crate) cluster: ClusterId,
    pub(crate) inputs: mpsc::Sender<Input>,
    /// The ledger's streams to members.
    pub(crate) streams: Arc<Streams>,
}

impl Network for Links {
    fn send(&mut self, to: NodeKey, bytes: Vec<u8>) {
        self.sender.send(to, bytes);
    }

    fn members(&mut self, members: Vec<Arc<Peer>>) {
        // `members` is sorted by key.
        self.streams.keep(|node| members.binary_search_by(|member| member.key.cmp(node)).is_ok());
        self.sender.members(members.iter().map(|member| Peer::clone(member)).collect());
    }

    fn keep(&mut self, members: Option<BTreeSet<NodeKey>>) {
        self.sender.keep(members);
    }

    fn request_membership_proof(&mut self, member: NodeKey, shown: Vec<Signed>) {
        let (transport, cluster, inputs) = (self.transport.clone(), self.cluster, self.inputs.clone());
        // The task is not tracked: the join timeout bounds it, and the engine rarely sends this request.
        tokio::spawn(async move {
            match join::request_membership_proof(&transport, cluster, member, shown).await {
                // Fails only when the node is stopping.
                Ok(statements) => drop(inputs.send(Input::Network(NetworkEvent::MembershipProof(statements))).await),
                Err(error) => {
                    tracing::debug!(peer = %member.short(), %error, "no response to the membership proof request");
                }
            }
        });
    }
}

/// Serves this node's logs to other members until the transport stops.
pub(crate) async fn serve_logs(transport: Transport, server: LogServer) {
    let server = Arc::new(server);
    let mut incoming = transport.accept(Protocol::Logs);
    let mut readers = JoinSet::new();
    while let Some((peer, stream)) = incoming.next().await {
        while readers.try_join_next().is_some() {}
        let server = server.clone();
        readers.spawn(async move {
            if let Err(error) = server.serve(stream).await {
                tracing::debug!(peer = %peer.short(), %error, "log reader disconnected");
            }
        });
    }
}

/// Serves the resource usage of this node's instances to other members until the transport stops.
pub(crate) async fn serve_usage(transport: Transport, node: NodeHandle, known: Known) {
    let server = Arc::new(UsageServer::new(node, known));
    let mut incoming = transport.accept(Protocol::Usage);
    let mut askers = JoinSet::new();
    while let Some((peer, stream)) = incoming.next().await {
        while askers.try_join_next().is_some() {}
        let server = server.clone();
        askers.spawn(async move {
            if let Err(error) = server.serve(stream).await {
                tracing::debug!(peer = %peer.short(), %error, "usage client disconnected");
            }
        });
    }
}

/// Serves audit entries to other members until the transport stops.
pub(crate) async fn serve_audit(transport: Transport, log: AuditLog) {
    let (mut incoming, mut answers) = (transport.accept(Protocol::Audit), JoinSet::new());
    while let Some((_, stream)) = incoming.next().await {
        while answers.try_join_next().is_some() {}
        // The member notices a failure, and asks again.
        answers.spawn(log.clone().answer(stream));
    }
}

/// Runs the join server for non-members until the transport stops.
pub(crate) async fn serve_joiners(transport: Transport, cluster: ClusterId, node: NodeHandle) {
    let decide = move |asked| {
        let node = node.clone();
        async move {
            let request = match asked {
                Asked::Admit(admit) => Request::Admit(admit),
                Asked::MembershipProof { key, shown } => Request::MembershipProof { key, shown },
            };
            match node.request(request).await? {
                Response::Admitted(welcome) => Ok(Answer::Welcome(welcome)),
                Response::MembershipProof(statements) => Ok(Answer::MembershipProof(statements)),
                other => unreachable!("unexpected response to a non-member: {other:?}"),
            }
        }
    };
    join::serve(&transport, cluster, decide).await;
}
