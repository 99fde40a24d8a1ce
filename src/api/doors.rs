//! What the API needs of the rest of the node, as small doors that the wiring fills. Plain traits.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::blobs::exchange::Traffic;
use crate::blobs::inventory::Cleanup;
use crate::blobs::manifest::Manifest;
use crate::blobs::part::Part;
use crate::exec::usage::Usage;
use crate::gossip::transport::{AddressFailure, Remark, Transport};
use crate::ids::{BlobHash, InstanceId, NodeKey, ServiceName};
use crate::ledger::question::{Answer, LedgerStatus, Question};
use crate::ledger::raft::{AWAITED_WITHIN, Ledger};
use crate::node::backup::{BackupError, Original};
use crate::node::engine::effect::{Refusal, RefusalCode};
use crate::node::logs::gather::Gather;
use crate::node::logs::{LogItem, LogQuery};
use crate::node::stores::StoreReport;
use crate::node::usage::ServiceUsage;
use crate::node::usage::gather::UsageGather;

/// The blob store as uploads meet it.
pub trait BlobDoor: Send + Sync {
    /// Stores what `content` gives, and answers once it is whole and durable: its hash and its size in bytes. When `content`
    /// gives an error, or the disk is full, nothing is left behind.
    fn import(&self, content: BoxStream<'static, io::Result<Bytes>>)
    -> BoxFuture<'_, Result<(BlobHash, u64), Refusal>>;
    /// Refuses if uploads of these sizes would not fit the store's limit.
    fn check_limit(&self, sizes: BTreeMap<BlobHash, u64>) -> BoxFuture<'_, Result<(), Refusal>>;
    /// The part that an upload in pieces fills. None if the blob is whole here.
    fn open_part(&self, manifest: Manifest) -> BoxFuture<'_, Result<Option<Arc<Part>>, Refusal>>;
    /// Makes a blob of a part that has all its pieces.
    fn finish(&self, part: Arc<Part>) -> BoxFuture<'_, Result<(), Refusal>>;
    /// Has a node remove blobs, and say which are left. The error is for people.
    fn clean(&self, node: NodeKey, cleanup: Cleanup) -> BoxFuture<'_, Result<StoreReport, String>>;
    /// What this node has exchanged with members.
    fn traffic(&self) -> Traffic;
    /// The size in bytes of a blob that is whole here; none: it is not.
    fn size(&self, hash: BlobHash) -> BoxFuture<'_, Result<Option<u64>, Refusal>>;
    /// The content of a blob. Where it is not here, it is fetched from these members first.
    fn read(&self, hash: BlobHash, size: u64, from: Vec<NodeKey>) -> BoxFuture<'_, Result<Content, Refusal>>;
}

/// Content, piece by piece.
pub type Content = BoxStream<'static, io::Result<Bytes>>;

/// Makes copies of the node.
pub trait BackupDoor: Send + Sync {
    /// Copies it into an empty directory; gives back how many binaries are in it.
    fn copy_to<'a>(&'a self, to: &'a Path) -> BoxFuture<'a, Result<usize, Refusal>>;
}

impl BackupDoor for Original {
    fn copy_to<'a>(&'a self, to: &'a Path) -> BoxFuture<'a, Result<usize, Refusal>> {
        Box::pin(async move {
            let copied = Original::copy_to(self, to).await;
            copied.map_err(|error| {
                let code = match error {
                    BackupError::NotEmpty(_) | BackupError::Inside(_) => RefusalCode::Conflict,
                    _ => RefusalCode::Unavailable,
                };
                let text = error.to_string();
                match text.split_once('\n') {
                    Some((message, hint)) => Refusal::new(code, message).hint(hint),
                    None => Refusal::new(code, text),
                }
            })
        })
    }
}

/// The logs of all nodes.
pub trait LogDoor: Send + Sync {
    /// The matching items; dropping the stream ends the query. Once `over` is cancelled, a query that follows returns
    /// what is left and ends.
    fn query(&self, query: LogQuery, over: CancellationToken) -> Result<BoxStream<'static, LogItem>, Refusal>;
}

impl LogDoor for Gather {
    fn query(&self, query: LogQuery, over: CancellationToken) -> Result<BoxStream<'static, LogItem>, Refusal> {
        Gather::query(self, query, over)
    }
}

/// What the instances of all nodes use.
pub trait UsageDoor: Send + Sync {
    /// That of one service's instances, from all nodes that run some.
    fn query<'a>(&'a self, service: &'a ServiceName) -> BoxFuture<'a, ServiceUsage>;
    /// That of this node's instances.
    fn own(&self) -> BoxFuture<'_, Vec<(InstanceId, Usage)>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

impl UsageDoor for UsageGather {
    fn query<'a>(&'a self, service: &'a ServiceName) -> BoxFuture<'a, ServiceUsage> {
        Box::pin(UsageGather::query(self, service))
    }

    fn own(&self) -> BoxFuture<'_, Vec<(InstanceId, Usage)>> {
        Box::pin(UsageGather::own(self))
    }
}

/// The ledger as those meet it who ask for people.
pub trait LedgerDoor: Send + Sync {
    /// Asks whoever can answer, for some seconds. [`Answer::NotLeader`]: nobody could, and nothing was done.
    fn ask(&self, question: Question) -> BoxFuture<'_, Answer>;
    /// The same within this time.
    fn ask_within(&self, question: Question, within: Duration) -> BoxFuture<'_, Answer> {
        let _ = within;
        self.ask(question)
    }
    /// Who votes and who leads, as this node sees it; without voters where it is none itself.
    fn standing(&self) -> LedgerStatus;
}

impl LedgerDoor for Ledger {
    fn ask(&self, question: Question) -> BoxFuture<'_, Answer> {
        Box::pin(Ledger::ask(self, question))
    }

    fn ask_within(&self, question: Question, within: Duration) -> BoxFuture<'_, Answer> {
        Box::pin(Ledger::ask_within(self, question, within.min(AWAITED_WITHIN)))
    }

    fn standing(&self) -> LedgerStatus {
        Ledger::status(self).borrow().clone()
    }
}

/// The transport as those meet it who want to know how it fares.
pub trait NetworkDoor: Send + Sync {
    /// How often what was refused, dropped or lost since the start, by name; all names, also those of what never happened.
    fn counted(&self) -> Vec<(&'static str, u64)>;
    /// Members that speak a newer major version of the protocol than this node.
    fn newer(&self) -> Vec<NodeKey>;
    /// Members to which no connection stands, with what came of each of their addresses.
    fn unreachable(&self) -> Vec<(NodeKey, String)> {
        Vec::new()
    }
    /// What keeps others from reaching this node.
    fn remark(&self) -> Option<Remark> {
        None
    }
}

impl NetworkDoor for Transport {
    fn counted(&self) -> Vec<(&'static str, u64)> {
        self.counters().named().collect()
    }

    fn newer(&self) -> Vec<NodeKey> {
        self.notices().newer.into_iter().collect()
    }

    fn unreachable(&self) -> Vec<(NodeKey, String)> {
        let causes = |failures: Vec<AddressFailure>| match &failures[..] {
            [] => "no address of it is known".to_owned(),
            some => some.iter().map(AddressFailure::to_string).collect::<Vec<_>>().join("; "),
        };
        self.notices().unreachable.into_iter().map(|(key, failures)| (key, causes(failures))).collect()
    }

    fn remark(&self) -> Option<Remark> {
        Transport::remark(self)
    }
}

/// Tells the node to end its instances, its keeper and itself.
#[derive(Clone, Debug)]
pub struct StopSender(mpsc::Sender<()>);

impl StopSender {
    /// The sender, and where the node listens for the word.
    pub fn new() -> (Self, mpsc::Receiver<()>) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), receiver)
    }

    /// Says the word; saying it twice is saying it once.
    pub(crate) fn stop(&self) {
        // A full queue holds the word already, and a closed one belongs to a node that is stopping.
        let _ = self.0.try_send(());
    }
}
