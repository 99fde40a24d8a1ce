//! Adapters between the API, the network and the node's shells. Wiring.

use narun_node::sessions::Question;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::mpsc;

use narun_core::ids::{ClusterId, NodeKey};
use narun_core::shell_error::ShellError;
use narun_crdt::admission::{Peer, Signed};
use narun_engine::input::Input;
use narun_gossip::event::NetworkEvent;
use narun_gossip::join::{self, Answer, Asked};
use narun_gossip::transport::{Protocol, Transport, TransportSender};
use narun_ledger::raft::streams::Streams;
use narun_node::handle::NodeHandle;
use narun_node::peers::{Duplex, Peers};
use narun_node::sessions::SessionBackend;
use narun_node::sessions::serve::SessionServer;
use narun_node::shells::Network;

/// The buffer size of a session with the local node: a few chunks of output.
const OWN_SESSION_LEN: usize = 256 << 10;

/// Opens sessions on this node or another member.
pub(crate) struct SessionStreams {
    pub(crate) me: NodeKey,
    pub(crate) server: Arc<SessionServer>,
    pub(crate) transport: Transport,
}

impl SessionBackend for SessionStreams {
    fn open(&self, node: NodeKey, question: &Question) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>> {
        let protocol =
            if matches!(question, Question::Forward { .. }) { Protocol::Forward } else { Protocol::Sessions };
        Box::pin(async move {
            if node != self.me {
                return self.transport.connect(node, protocol).await;
            }
            let (near, far) = tokio::io::duplex(OWN_SESSION_LEN);
            let server = self.server.clone();
            // The task exits when the other end is dropped.
            tokio::spawn(async move { drop(server.serve(far).await) });
            Ok(Box::new(near) as Box<dyn Duplex>)
        })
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

/// Runs the join server for non-members until the transport stops.
pub(crate) async fn serve_joiners(transport: Transport, cluster: ClusterId, node: NodeHandle) {
    let decide = move |asked| {
        let node = node.clone();
        async move {
            match asked {
                Asked::Admit(admit) => node.admit(admit).await.map(Answer::Welcome),
                Asked::MembershipProof { key, shown } => {
                    node.membership_proof(key, shown).await.map(Answer::MembershipProof)
                }
            }
        }
    };
    join::serve(&transport, cluster, decide).await;
}
