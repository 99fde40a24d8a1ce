//! The backend traits through which the API uses the rest of the node. The wiring implements them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use narun_blobs::exchange::Traffic;
use narun_blobs::inventory::Cleanup;
use narun_blobs::manifest::Manifest;
use narun_blobs::part::Part;
use narun_client::Content;
use narun_core::ids::{BlobHash, InstanceId, NodeKey, ServiceName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::shell_error::ShellError;
use narun_core::traffic::RouteStatistics;
use narun_crdt::admission::{Founding, Signatures};
use narun_engine::snapshots::Source;
use narun_exec::logs::growth::Growth;
use narun_exec::usage::Usage;
use narun_gossip::transport::{AddressFailure, ReachabilityHint, Transport};
use narun_ledger::question::{Answer, LedgerStatus, Question};
use narun_ledger::raft::{AWAITED_WITHIN, Ledger};
use narun_node::backup::{BackupError, Original};
use narun_node::logs::gather::Gather;
use narun_node::logs::{LogItem, LogQuery};
use narun_node::stores::StoreReport;
use narun_node::usage::gather::UsageGather;
use narun_node::usage::host::HostUsage;
use narun_node::usage::{ServiceRequests, ServiceUsage};

/// The blob store, as used by the API.
pub trait BlobBackend: Send + Sync {
    /// Stores `content`, and returns its hash and size in bytes once it is durable. If `content` fails or the disk is
    /// full, nothing is left behind.
    fn import(&self, content: BoxStream<'static, io::Result<Bytes>>)
    -> BoxFuture<'_, Result<(BlobHash, u64), Refusal>>;
    /// Fails if uploads of these sizes would exceed the store's limit.
    fn check_limit(&self, sizes: BTreeMap<BlobHash, u64>) -> BoxFuture<'_, Result<(), Refusal>>;
    /// Opens the partial blob that a piecewise upload fills. Returns `None` if the blob is already complete.
    fn open_part(&self, manifest: Manifest) -> BoxFuture<'_, Result<Option<Arc<Part>>, Refusal>>;
    /// Turns a part that has all its pieces into a blob.
    fn finish(&self, part: Arc<Part>) -> BoxFuture<'_, Result<(), Refusal>>;
    /// Makes a node remove blobs and report the remaining ones. The error is a message for users.
    fn clean(&self, node: NodeKey, cleanup: Cleanup) -> BoxFuture<'_, Result<StoreReport, ShellError>>;
    /// This node's blob traffic with other members.
    fn traffic(&self) -> Traffic;
    /// The size of a blob in bytes, or `None` if it is not complete on this node.
    fn size(&self, hash: BlobHash) -> BoxFuture<'_, Result<Option<u64>, Refusal>>;
    /// The content of a blob. A missing blob is first fetched from the members in `from`.
    fn read(&self, hash: BlobHash, size: u64, from: Vec<NodeKey>) -> BoxFuture<'_, Result<Content, Refusal>>;
}

/// Backs up the node.
pub trait BackupBackend: Send + Sync {
    /// Copies the node into an empty directory, and returns the number of binaries copied.
    fn copy_to<'a>(&'a self, to: &'a Path) -> BoxFuture<'a, Result<usize, Refusal>>;
}

impl BackupBackend for Original {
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
pub trait LogBackend: Send + Sync {
    /// The matching items; dropping the stream ends the query. Once `over` is cancelled, a query that follows returns
    /// what is left and ends.
    fn query(&self, query: LogQuery, over: CancellationToken) -> Result<BoxStream<'static, LogItem>, Refusal>;

    /// The copies of logs on other nodes, if there can be any.
    fn copies(&self) -> Option<&narun_node::logs::copies::Copies> {
        None
    }
}

impl LogBackend for Gather {
    fn copies(&self) -> Option<&narun_node::logs::copies::Copies> {
        Some(Gather::copies(self))
    }

    fn query(&self, query: LogQuery, over: CancellationToken) -> Result<BoxStream<'static, LogItem>, Refusal> {
        Gather::query(self, query, over)
    }
}

type Hosts = Vec<(narun_core::ids::NodeName, Result<HostUsage, ShellError>)>;

/// The resource usage of instances on all nodes.
pub trait UsageBackend: Send + Sync {
    /// The usage of one member's host or of all, or why it is unknown.
    fn hosts(&self, _only: Option<narun_core::ids::NodeName>, _with_past: bool) -> BoxFuture<'_, Hosts> {
        Box::pin(std::future::ready(Vec::new()))
    }
    fn own_host(&self) -> Option<HostUsage> {
        None
    }
    /// The usage of one service's instances, from all nodes that run any.
    fn query<'a>(&'a self, service: &'a ServiceName) -> BoxFuture<'a, ServiceUsage>;
    /// The usage of this node's instances.
    fn own(&self) -> BoxFuture<'_, Vec<(InstanceId, Usage)>> {
        Box::pin(std::future::ready(Vec::new()))
    }
    /// The requests for one service's routes, from all ingress nodes.
    fn requests<'a>(&'a self, _service: &'a ServiceName) -> BoxFuture<'a, ServiceRequests> {
        Box::pin(std::future::ready(ServiceRequests::default()))
    }
    /// The requests that this node's proxy has served.
    fn own_requests(&self) -> BoxFuture<'_, Vec<RouteStatistics>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

impl UsageBackend for UsageGather {
    fn hosts(&self, only: Option<narun_core::ids::NodeName>, with_past: bool) -> BoxFuture<'_, Hosts> {
        Box::pin(UsageGather::hosts(self, only, with_past))
    }

    fn own_host(&self) -> Option<HostUsage> {
        Some(UsageGather::own_host(self))
    }

    fn query<'a>(&'a self, service: &'a ServiceName) -> BoxFuture<'a, ServiceUsage> {
        Box::pin(UsageGather::query(self, service))
    }

    fn own(&self) -> BoxFuture<'_, Vec<(InstanceId, Usage)>> {
        Box::pin(UsageGather::own(self))
    }

    fn requests<'a>(&'a self, service: &'a ServiceName) -> BoxFuture<'a, ServiceRequests> {
        Box::pin(UsageGather::requests(self, service))
    }

    fn own_requests(&self) -> BoxFuture<'_, Vec<RouteStatistics>> {
        Box::pin(UsageGather::own_requests(self))
    }
}

/// The ledger, as used by the API.
pub trait LedgerBackend: Send + Sync {
    /// Sends a request to a voter that can serve it, retrying for a few seconds. [`Answer::NotLeader`] means that no
    /// voter could, and that nothing was done.
    fn ask(&self, question: Question) -> BoxFuture<'_, Answer>;
    /// Like `ask`, with an explicit timeout.
    fn ask_within(&self, question: Question, within: Duration) -> BoxFuture<'_, Answer> {
        let _ = within;
        self.ask(question)
    }
    /// The voters and the leader, as this node sees them. The voters are empty if this node is not one.
    fn standing(&self) -> LedgerStatus;
}

impl LedgerBackend for Ledger {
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

/// The transport's diagnostics.
pub trait NetworkBackend: Send + Sync {
    /// Named counters of what was refused, dropped or lost since the start, including zero counters.
    fn counted(&self) -> Vec<(&'static str, u64)>;
    /// Members that speak a newer major version of the protocol than this node.
    fn newer(&self) -> Vec<NodeKey>;
    /// Members without a connection, each with the failures of its addresses.
    fn unreachable(&self) -> Vec<(NodeKey, String)> {
        Vec::new()
    }
    /// Why other nodes cannot reach this node, if known.
    fn reachability_hint(&self) -> Option<ReachabilityHint> {
        None
    }
}

impl NetworkBackend for Transport {
    fn counted(&self) -> Vec<(&'static str, u64)> {
        self.counters().named().collect()
    }

    fn newer(&self) -> Vec<NodeKey> {
        self.notices().newer.into_iter().collect()
    }

    fn unreachable(&self) -> Vec<(NodeKey, String)> {
        let causes = |failures: Vec<AddressFailure>| match &failures[..] {
            [] => "no known address".to_owned(),
            some => some.iter().map(AddressFailure::to_string).collect::<Vec<_>>().join("; "),
        };
        self.notices().unreachable.into_iter().map(|(key, failures)| (key, causes(failures))).collect()
    }

    fn reachability_hint(&self) -> Option<ReachabilityHint> {
        Transport::reachability_hint(self)
    }
}

/// Asks the node to stop its instances and its keeper, and to exit.
#[derive(Clone, Debug)]
pub struct StopSender(mpsc::Sender<()>);

impl StopSender {
    /// The sender, and the receiver for the node.
    pub fn new() -> (Self, mpsc::Receiver<()>) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), receiver)
    }

    /// Requests the stop. Idempotent.
    pub(crate) fn stop(&self) {
        // A full channel already holds the request, and a closed one means that the node is stopping.
        let _ = self.0.try_send(());
    }
}

/// What a node needs to prove its membership.
pub struct OwnIdentity {
    /// Signs with the node's key.
    pub signatures: Arc<dyn Signatures>,
    /// The cluster's founding record.
    pub founding: Founding,
}

/// The URL of the web UI for local users, if it is served.
pub type PageUrl = Option<Arc<str>>;

/// Reads snapshots.
pub trait SnapshotBackend: Send + Sync {
    fn open<'a>(&'a self, source: &'a Source) -> BoxFuture<'a, Result<narun_snapshots::Snapshot, Refusal>>;
    /// Like `open`, but reads only from the holders and buckets of `source`, even if this node has the blobs.
    fn open_exactly<'a>(&'a self, source: &'a Source) -> BoxFuture<'a, Result<narun_snapshots::Snapshot, Refusal>> {
        self.open(source)
    }
}

/// The journal's directory, and the notifier that wakes its readers.
#[derive(Clone)]
pub struct Journal {
    events: PathBuf,
    pub(crate) growth: Growth,
}

impl Journal {
    /// A journal in `folder`, which need not exist yet.
    pub fn at(folder: &std::path::Path, growth: Growth) -> Self {
        Self { events: folder.join("events"), growth }
    }

    pub(crate) fn events_dir(&self) -> PathBuf {
        self.events.clone()
    }
}
