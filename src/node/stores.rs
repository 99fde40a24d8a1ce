//! Queries and cleans up any node's blob store: one request and one response on `/narun/stores/1`. Shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::timeout;

use narun_blobs::exchange::Traffic;
use narun_blobs::inventory::{Cleanup, Inventory};
use narun_blobs::shell::BlobShell;
use narun_core::ids::{BlobHash, NodeKey};
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_gossip::transport::{OpenError, Protocol, Stream, Transport};

use crate::handle::NodeHandle;
use crate::logs::serve::{StreamError, read_frame};
use crate::logs::wire::encode;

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
    /// Sends a cleanup to a member or this node. The error is a message for users.
    pub async fn ask(&self, node: NodeKey, cleanup: Cleanup) -> Result<StoreReport, String> {
        if node == self.node.view().me.key {
            return self.checked(cleanup).await;
        }
        let asked = async {
            let mut stream = self.transport.open(node, Protocol::Stores).await.map_err(|error| match error {
                OpenError::Unsupported(_) => "it is starting, or runs narun before 0.12".to_owned(),
                error => error.to_string(),
            })?;
            stream.write_all(&encode(&cleanup)).await.and(stream.flush().await).map_err(|error| error.to_string())?;
            read_frame(&mut stream).await.map_err(|error| error.to_string())
        };
        timeout(ANSWER_WITHIN, asked).await.map_err(|_| format!("no answer within {} s", ANSWER_WITHIN.as_secs()))?
    }

    /// Runs a cleanup on this node.
    pub async fn own(&self, cleanup: Cleanup) -> Result<StoreReport, String> {
        let (exchange, takes_parts) = (self.shell.exchange(), cleanup.all);
        let (inventory, mut freed) = match self.node.request(Request::CleanStore(cleanup)).await {
            Ok(Response::Inventory { inventory, freed }) => (inventory, freed),
            Ok(other) => unreachable!("a cleanup was answered with {other:?}"),
            Err(refusal) => return Err(refusal.message),
        };
        let _ = timeout(REMOVED_WITHIN, self.shell.swept()).await;
        if takes_parts {
            freed += exchange.store().remove_parts(Duration::ZERO).await;
        }
        let (partial, abandoned) = exchange.store().parts_len().await;
        let (traffic, fetching) = (exchange.traffic(), exchange.fetching());
        Ok(StoreReport { inventory, freed, partial, abandoned, traffic, fetching })
    }

    /// Like `own`, but checks the disk first, because other nodes may drop their replicas based on this report.
    async fn checked(&self, cleanup: Cleanup) -> Result<StoreReport, String> {
        self.shell.exchange().report_missing().await;
        self.own(cleanup).await
    }

    /// Serves members until the transport stops. The transport also limits their streams.
    pub async fn serve(self: Arc<Self>) {
        let (mut incoming, mut answers) = (self.transport.accept(Protocol::Stores), JoinSet::new());
        while let Some((_, stream)) = incoming.next().await {
            while answers.try_join_next().is_some() {}
            // The client notices a failure.
            answers.spawn(timeout(ANSWER_WITHIN, self.clone().answer(stream)));
        }
    }

    async fn answer(self: Arc<Self>, mut stream: Stream) -> Result<(), StreamError> {
        let report = self.checked(read_frame(&mut stream).await?).await.map_err(std::io::Error::other)?;
        stream.write_all(&encode(&report)).await?;
        Ok(stream.shutdown().await?)
    }
}
