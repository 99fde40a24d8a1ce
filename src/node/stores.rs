//! Asks any node what it stores, and has it clean up: one question and one answer on `/narun/stores/1`. Shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::engine::effect::Response;
use super::engine::input::Request;
use super::handle::NodeHandle;
use super::logs::serve::{StreamError, read_frame};
use super::logs::wire::encode;
use crate::blobs::exchange::Traffic;
use crate::blobs::inventory::{Cleanup, Inventory};
use crate::blobs::shell::BlobShell;
use crate::gossip::transport::{OpenError, Protocol, Stream, Transport};
use crate::ids::{BlobHash, NodeKey};

/// How long a node has to answer. A person waits for it.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// How long an answer waits for files to be removed. Large ones take longer, and go afterwards.
const REMOVED_WITHIN: Duration = Duration::from_secs(2);

/// A node's answer to a [`Cleanup`].
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct StoreReport {
    /// What is left.
    #[n(0)]
    pub inventory: Inventory,
    /// Bytes that were removed.
    #[n(1)]
    pub freed: u64,
    /// Bytes of unfinished transfers.
    #[n(2)]
    pub partial: u64,
    /// Those of them whose transfer has broken off.
    #[n(3)]
    pub abandoned: u64,
    /// Since the node started.
    #[n(4)]
    pub traffic: Traffic,
    /// The blobs that it fetches, each with the percentage that it has.
    #[cbor(n(5), default)]
    pub fetching: BTreeMap<BlobHash, u32>,
}

/// Both sides of the protocol.
pub struct Stores {
    /// This node's engine.
    pub node: NodeHandle,
    /// This node's blobs.
    pub shell: BlobShell,
    /// The way to the others.
    pub transport: Transport,
}

impl Stores {
    /// Asks a member, or this node. The error is for people.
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

    /// Asks this node.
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

    /// The same after a look at the disk: other nodes may give up their copies for those that this one names.
    async fn checked(&self, cleanup: Cleanup) -> Result<StoreReport, String> {
        self.shell.exchange().report_missing().await;
        self.own(cleanup).await
    }

    /// Answers members until the transport stops, which also limits their streams.
    pub async fn serve(self: Arc<Self>) {
        let (mut incoming, mut answers) = (self.transport.accept(Protocol::Stores), JoinSet::new());
        while let Some((_, stream)) = incoming.next().await {
            while answers.try_join_next().is_some() {}
            // The asker notices a failure.
            answers.spawn(timeout(ANSWER_WITHIN, self.clone().answer(stream)));
        }
    }

    async fn answer(self: Arc<Self>, mut stream: Stream) -> Result<(), StreamError> {
        let report = self.checked(read_frame(&mut stream).await?).await.map_err(std::io::Error::other)?;
        stream.write_all(&encode(&report)).await?;
        Ok(stream.shutdown().await?)
    }
}
