//! Queries and cleans up any node's blob store: one request and one response on `/narun/stores/1`. Shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use narun_blobs::exchange::Traffic;
use narun_blobs::inventory::{Cleanup, Inventory};
use narun_blobs::shell::BlobShell;
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::shell_error::ShellError;
use narun_gossip::transport::{Protocol, Stream, Transport};

use crate::handle::NodeHandle;
use crate::logs::serve::StreamError;
use crate::peers;

/// How long a node has to respond. A user is waiting.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// How long a response waits for files to be removed. Large files take longer, and are removed afterwards.
const REMOVED_WITHIN: Duration = Duration::from_secs(2);

/// A node's response to a [`Cleanup`].
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct StoreReport {
    /// The remaining blobs.
    #[n(0)]
    pub inventory: Inventory,
    /// Bytes that were removed.
    #[n(1)]
    pub freed: u64,
    /// Bytes of unfinished transfers.
    #[n(2)]
    pub partial: u64,
    /// The part of `partial` that belongs to interrupted transfers.
    #[n(3)]
    pub abandoned: u64,
    /// Traffic since the node started.
    #[n(4)]
    pub traffic: Traffic,
    /// The blobs being fetched, each with its progress in percent.
    #[cbor(n(5), default)]
    pub fetching: BTreeMap<BlobHash, u32>,
}

/// Both sides of the protocol.
pub struct Stores {
    /// This node's engine.
    pub node: NodeHandle,
    /// This node's blobs.
    pub shell: BlobShell,
    pub transport: Transport,
}

impl Stores {
    /// Sends a cleanup to a member or this node.
    pub async fn ask(&self, node: NodeKey, cleanup: Cleanup) -> Result<StoreReport, ShellError> {
        if node == self.node.view().me.key {
            return self.checked(cleanup).await;
        }
        peers::within(ANSWER_WITHIN, peers::call(&self.transport, node, Protocol::Stores, &cleanup)).await
    }

    /// Runs a cleanup on this node.
    pub async fn own(&self, cleanup: Cleanup) -> Result<StoreReport, ShellError> {
        let (exchange, takes_parts) = (self.shell.exchange(), cleanup.all);
        let (inventory, mut freed) = self.node.clean_store(cleanup).await?;
        let _ = timeout(REMOVED_WITHIN, self.shell.swept()).await;
        if takes_parts {
            freed += exchange.store().remove_parts(Duration::ZERO).await;
        }
        let (partial, abandoned) = exchange.store().parts_len().await;
        let (traffic, fetching) = (exchange.traffic(), exchange.fetching());
        Ok(StoreReport { inventory, freed, partial, abandoned, traffic, fetching })
    }

    /// Like `own`, but checks the disk first, because other nodes may drop their replicas based on this report.
    async fn checked(&self, cleanup: Cleanup) -> Result<StoreReport, ShellError> {
        self.shell.exchange().report_missing().await;
        self.own(cleanup).await
    }

    /// Serves one request.
    pub async fn answer(self: Arc<Self>, stream: Stream) -> Result<(), StreamError> {
        peers::respond(stream, ANSWER_WITHIN, |cleanup| self.checked(cleanup)).await
    }
}
