//! The acceptors of inbound streams, by protocol. Shell.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use narun_core::ids::NodeKey;

use super::{Protocol, Stream};

/// Maximum number of queued inbound streams per protocol. Servers only spawn a task for each stream, so a full queue
/// means that the node is overloaded. Further streams are dropped, and their openers try another node.
pub const INCOMING_MAX: usize = 64;

/// The inbound streams of one protocol. Dropping this withdraws the protocol.
#[derive(Debug)]
pub struct Incoming {
    streams: mpsc::Receiver<(NodeKey, Stream)>,
}

impl Incoming {
    /// Waits for the next stream. Returns `None` if the transport has stopped, or another acceptor has replaced this
    /// one.
    pub async fn next(&mut self) -> Option<(NodeKey, Stream)> {
        self.streams.recv().await
    }
}

/// Routes inbound streams. Shared by the task that owns the swarm, the connection tasks and the callers that register;
/// locked only for a lookup.
#[derive(Debug, Default)]
pub(super) struct Acceptors {
    takers: Mutex<BTreeMap<Protocol, mpsc::Sender<(NodeKey, Stream)>>>,
}

impl Acceptors {
    pub(super) fn register(&self, protocol: Protocol) -> Incoming {
        let (sender, streams) = mpsc::channel(INCOMING_MAX);
        self.lock().insert(protocol, sender);
        Incoming { streams }
    }

    /// The protocols that this node offers: those that have an acceptor, and those that the transport serves itself.
    pub(super) fn offered(&self) -> Vec<Protocol> {
        let mut offered = vec![Protocol::Gossip, Protocol::ProcessId, Protocol::Relay];
        offered.extend(self.lock().iter().filter(|(_, taker)| !taker.is_closed()).map(|(protocol, _)| *protocol));
        offered
    }

    /// Passes a stream to its acceptor. Returns whether it was accepted.
    pub(super) fn hand_over(&self, protocol: Protocol, from: NodeKey, stream: Stream) -> bool {
        self.lock().get(&protocol).is_some_and(|taker| taker.try_send((from, stream)).is_ok())
    }

    /// Ends every [`Incoming`].
    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, BTreeMap<Protocol, mpsc::Sender<(NodeKey, Stream)>>> {
        self.takers.lock()
    }
}
