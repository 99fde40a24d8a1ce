//! The API on a real socket with fake backends, for the tests of this crate and of the CLI.

mod apps;
pub mod cron;

pub use apps::{app, app_revision};

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use narun_blobs::exchange::Traffic;
use narun_blobs::inventory::Cleanup;
use narun_blobs::manifest::Manifest;
use narun_blobs::part::Part;
use narun_client::wire::{self, LogEvent};
use narun_client::{Client, ClientError};
use narun_core::confinement::Enforced;
use narun_core::ids::{BlobHash, ClusterId, InstanceId, NodeKey, NodeName, RunId, ServiceName};
use narun_core::image::Image;
use narun_core::plan::Ended;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::testing::some_capacity;
use narun_core::time::Wall;
use narun_crdt::admission::Founding;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{
    CopiesView, DrainView, InstanceState, InstanceView, Me, NodeStatus, NodeView, Problem, ProblemCode, RevisionStatus,
    RevisionView, ServiceView, TicketView, View, WantedView,
};
use narun_exec::logs::growth::Growth;
use narun_exec::usage::{Pressure, Usage};
use narun_identity::Identity;
use narun_ledger::question::{Answer as LedgerAnswer, LedgerStatus, Question};
use narun_node::handle::{Command, NodeHandle};
use narun_node::logs::{LocalLine, LogItem, LogQuery, LogRecord, Stream};
use narun_node::peers::Duplex;
use narun_node::sessions::SessionBackend;
use narun_node::stores::StoreReport;
use narun_node::usage::{InstanceUsage, ServiceUsage};
use narun_spec::ServiceSpec;
use narun_sys::socket;

use crate::backends::{
    BlobBackend, Journal, LedgerBackend, LogBackend, NetworkBackend, OwnIdentity, StopSender, UsageBackend,
};
use crate::server::peer::SocketListener;
use crate::server::socket::serve;
use crate::state::ApiState;

/// A network with nonzero counters, in which `n2` speaks a newer protocol version.
struct Counted;

impl NetworkBackend for Counted {
    fn counted(&self) -> Vec<(&'static str, u64)> {
        vec![("handshakes_failed", 3), ("impostors", 0)]
    }

    fn newer(&self) -> Vec<NodeKey> {
        vec![NodeKey([b'2'; 32]), NodeKey([77; 32])]
    }
}

/// The identity of a cluster's founder.
pub fn own_identity() -> OwnIdentity {
    let keys = Identity::generate();
    let founding = Founding { founder: keys.key(), name: node_name("n1"), at: Wall(1), nonce: [1; 16] };
    OwnIdentity { signatures: Arc::new(keys), founding }
}

/// A session backend that reaches no node.
struct NoSessions;

impl SessionBackend for NoSessions {
    fn open(
        &self,
        _: NodeKey,
        _: &narun_node::sessions::Question,
    ) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>> {
        Box::pin(async { Err(temporary!("nobody is there")) })
    }
}

/// A backup backend that reports two binaries.
struct Copied;

impl crate::backends::BackupBackend for Copied {
    fn copy_to<'a>(&'a self, _: &'a std::path::Path) -> BoxFuture<'a, Result<usize, Refusal>> {
        async { Ok(2) }.boxed()
    }
}

/// A ledger with no reachable voter.
struct Closed;

impl LedgerBackend for Closed {
    fn ask(&self, _: Question) -> BoxFuture<'_, LedgerAnswer> {
        async { LedgerAnswer::NotLeader { leader: None } }.boxed()
    }

    fn standing(&self) -> LedgerStatus {
        LedgerStatus::default()
    }
}

/// Reports the usage of one instance, and one node that does not respond.
struct Used;

impl UsageBackend for Used {
    fn query<'a>(&'a self, service: &'a ServiceName) -> BoxFuture<'a, ServiceUsage> {
        assert_eq!(*service, name("web"));
        let pressure = Pressure { some: 1234, full: 50 };
        let usage = Usage { memory: Some(1 << 20), cpu_us: Some(7), cpu_pressure: Some(pressure), ..Usage::default() };
        let instance = InstanceUsage { index: 0, run: RunId([0xab; 16]), usage: Some(usage), disk: Some(4096) };
        let silent = vec![(node_name("n2"), "it is down".to_owned())];
        Box::pin(async move {
            ServiceUsage { instances: vec![(node_name("n1"), instance)], volumes: vec![], silent, past: vec![] }
        })
    }
}

/// The fake engine's request handler.
pub type Answer = fn(&Request) -> Result<Response, Refusal>;

/// A real API server with a fake engine, store and logs.
pub struct Api {
    pub client: Client,
    pub view: watch::Sender<Arc<View>>,
    asked: Arc<Mutex<Vec<Request>>>,
    pub queries: Arc<Mutex<Vec<LogQuery>>>,
    pub stopped: mpsc::Receiver<()>,
    shutdown: Option<oneshot::Sender<()>>,
    pub serving: tokio::task::JoinHandle<io::Result<()>>,
    pub state: ApiState,
    pub dir: tempfile::TempDir,
}

impl Api {
    pub async fn start(view: View, answer: Answer) -> Self {
        Self::start_with(view, answer, Arc::new(Closed)).await
    }

    pub async fn start_with(view: View, answer: Answer, ledger: Arc<dyn LedgerBackend>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("narun.sock");
        let (commands, mut inbox) = mpsc::channel::<Command>(8);
        let (view, shown) = watch::channel(Arc::new(view));
        let asked = Arc::new(Mutex::new(Vec::new()));
        let seen = asked.clone();
        tokio::spawn(async move {
            while let Some(mut command) = inbox.recv().await {
                while let Request::ByToken { request, .. } | Request::ByUser { request, .. } = command.request {
                    command.request = *request;
                }
                if matches!(command.request, Request::PublishAudit(_) | Request::Authorize(_)) {
                    let _ = command.reply.send(Ok(Response::Noted));
                    continue;
                }
                // Only the engine can tell an impact. Clients treat this like a node of an earlier release.
                if matches!(command.request, Request::Impact(_)) {
                    let _ = command.reply.send(Err(Refusal::not_found("no impact")));
                    continue;
                }
                let response = answer(&command.request);
                seen.lock().push(command.request);
                let _ = command.reply.send(response);
            }
        });
        let (stop, stopped) = StopSender::new();
        let queries = Arc::new(Mutex::new(Vec::new()));
        let node = NodeHandle::new(commands, shown);
        let state = ApiState {
            access: Default::default(),
            node: node.clone(),
            blobs: Arc::new(Store::default()),
            backup: Arc::new(Copied),
            snapshots: Arc::new(crate::snapshots::NoSnapshots),
            logs: Arc::new(Lines { queries: queries.clone() }),
            usage: Arc::new(Used),
            volumes: Arc::new(NoVolumeFiles),
            ledger,
            network: Arc::new(Counted),
            vault: narun_secrets::vault::Vault::generate().into(),
            sessions: Arc::new(NoSessions),
            audit: narun_node::audit::AuditLog::new(&dir.path().join("journal"), node),
            identity: own_identity().into(),
            journal: Journal::at(&dir.path().join("journal"), Growth::start()),
            features: Default::default(),
            page: None,
            stop,
        };
        let (shutdown, over) = oneshot::channel::<()>();
        let listener = socket::bind(&path).unwrap();
        let serving =
            tokio::spawn(serve(SocketListener::new(listener, watch::channel(vec![]).1), state.clone(), over.map(drop)));
        let client = Client::new(path, Duration::from_secs(20));
        Self { client, view, asked, queries, stopped, shutdown: Some(shutdown), serving, state, dir }
    }

    pub fn asked(&self) -> Vec<Request> {
        std::mem::take(&mut *self.asked.lock())
    }

    /// Shuts the API down, as a stopping node does.
    pub fn end(&mut self) {
        self.shutdown = None;
    }

    /// Sends a raw request, and returns the status and the JSON body.
    pub async fn raw(&self, request: &str) -> (u16, Value) {
        let mut stream = socket::connect(self.client.socket().unwrap()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let status = answer[9..12].parse().unwrap();
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        (status, serde_json::from_str(body).unwrap_or(Value::Null))
    }
}

/// An in-memory store that is full at 1 MiB.
#[derive(Default)]
struct Store {
    blobs: Mutex<BTreeMap<BlobHash, u64>>,
}

impl BlobBackend for Store {
    fn import(
        &self,
        mut content: BoxStream<'static, io::Result<Bytes>>,
    ) -> BoxFuture<'_, Result<(BlobHash, u64), Refusal>> {
        async move {
            let mut bytes = Vec::new();
            while let Some(piece) = content.next().await {
                let piece = piece.map_err(Refusal::unavailable)?;
                bytes.extend_from_slice(&piece);
                if bytes.len() > 1024 * 1024 {
                    return Err(Refusal::unavailable("cannot store the upload: no space left on device"));
                }
            }
            let stored = (BlobHash::of(&bytes), bytes.len() as u64);
            self.blobs.lock().insert(stored.0, stored.1);
            Ok(stored)
        }
        .boxed()
    }

    fn check_limit(&self, _: BTreeMap<BlobHash, u64>) -> BoxFuture<'_, Result<(), Refusal>> {
        async { Ok(()) }.boxed()
    }

    fn open_part(&self, _: Manifest) -> BoxFuture<'_, Result<Option<Arc<Part>>, Refusal>> {
        // Respond as 0.4.0 does.
        async { Err(Refusal::not_found("no resource `/v1/uploads`")) }.boxed()
    }

    fn finish(&self, _: Arc<Part>) -> BoxFuture<'_, Result<(), Refusal>> {
        unreachable!("no part was opened")
    }

    fn clean(&self, _: NodeKey, _: Cleanup) -> BoxFuture<'_, Result<StoreReport, ShellError>> {
        async { Ok(StoreReport::default()) }.boxed()
    }

    fn traffic(&self) -> Traffic {
        Traffic::default()
    }

    fn size(&self, hash: BlobHash) -> BoxFuture<'_, Result<Option<u64>, Refusal>> {
        let size = self.blobs.lock().get(&hash).copied();
        async move { Ok(size) }.boxed()
    }

    fn read(
        &self,
        _: BlobHash,
        size: u64,
        from: Vec<NodeKey>,
    ) -> BoxFuture<'_, Result<narun_client::Content, Refusal>> {
        let piece = Bytes::from(vec![from.len() as u8; size as usize]);
        async move { Ok(futures::stream::iter([Ok(piece)]).boxed()) }.boxed()
    }
}

struct Lines {
    queries: Arc<Mutex<Vec<LogQuery>>>,
}

impl LogBackend for Lines {
    fn query(&self, query: LogQuery, over: CancellationToken) -> Result<BoxStream<'static, LogItem>, Refusal> {
        let follow = query.follow;
        let is_kept =
            query.run.as_deref().is_none_or(|digits| "abab".starts_with(digits)) && query.service != Some(name("wbe"));
        self.queries.lock().push(query);
        let instance = InstanceId { service: name("web"), index: 0 };
        let line = |seq, bytes: &[u8]| {
            LogItem::Line(LogRecord {
                node: node_name("n1"),
                instance: instance.clone(),
                line: LocalLine {
                    seq,
                    at_ns: 1_700_000_000_123_456_789,
                    run: RunId([0xab; 16]),
                    stream: Stream::Stdout,
                    bytes: bytes.to_vec(),
                    cut: false,
                },
            })
        };
        let items = vec![
            line(1, b"hello"),
            LogItem::Position(instance.clone(), 1),
            line(2, b"\xff\xfe"),
            LogItem::Missed(node_name("n1"), instance.clone(), 3),
            LogItem::Notice("node `n2` is down".into()),
        ];
        let items = futures::stream::iter(if is_kept { items } else { Vec::new() });
        if !follow {
            return Ok(items.boxed());
        }
        let end = futures::stream::once(over.cancelled_owned()).filter_map(async |()| None);
        Ok(items.chain(futures::stream::iter([LogItem::Live])).chain(end).boxed())
    }
}

pub fn name(text: &str) -> ServiceName {
    ServiceName::new(text).unwrap()
}

pub fn node_name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

pub fn node(text: &str, status: NodeStatus) -> NodeView {
    NodeView {
        key: NodeKey([text.as_bytes()[1]; 32]),
        name: node_name(text),
        status,
        since: Wall(1_000),
        is_me: text == "n1",
        role: narun_crdt::admission::Role::MEMBER,
        os: Some("linux".into()),
        arch: Some("amd64".into()),
        version: Some("0.1.0".into()),
        addresses: vec!["127.0.0.1:7470".into()],
        labels: vec![("zone".into(), "a".into())],
        joined_at: Wall(500),
        started_at: Some(Wall(900)),
        instances: 1,
        capacity: Some(some_capacity()),
        drain: None,
        set_addresses: Vec::new(),
        zones: None,
        clock_ahead_ms: None,
        programs: [].into(),
        proxy: None,
        http: None,
    }
}

pub fn drained(text: &str) -> NodeView {
    let drain = DrainView { since: Wall(9_000), asked_at: "n2".into(), left: Vec::new() };
    NodeView { drain: Some(drain), ..node(text, NodeStatus::Alive) }
}

pub fn image() -> Image {
    Image {
        platform: Platform::new("linux", "amd64"),
        hash: BlobHash::of(b"web"),
        size: 3,
        file_name: "web".into(),
        release: None,
        container: None,
    }
}

pub fn revision(number: u32, text: &str) -> RevisionView {
    RevisionView {
        number,
        id: format!("{number}-aabbccdd"),
        is_released: false,
        spec: Arc::new(ServiceSpec::parse(text).unwrap()),
        images: vec![image()],
        stopped: false,
        author: "n1".into(),
        at: Wall(2_000),
        cause: "deploy".into(),
        reason: None,
        like: None,
        origin: 0,
        placed: Vec::new(),
        status: RevisionStatus::Current,
        launch_hash: BlobHash::of(text.as_bytes()),
        health: None,
        was_complete: false,
        by: None,
        files: Vec::new(),
        failure: None,
    }
}

pub fn instance(index: u32, node: &str, state: InstanceState) -> InstanceView {
    InstanceView {
        service: name("web"),
        index,
        node_key: NodeKey([1; 32]),
        node: node_name(node),
        node_status: NodeStatus::Alive,
        state,
        ready: state == InstanceState::Running,
        revision: 2,
        current: true,
        wanted: true,
        run: Some(RunId([0xcd; 16])),
        pid: Some(77),
        started_at: Some(Wall(3_000)),
        restarts: 4,
        exit: Some(Ended { code: Some(1), signal: None, at: Wall(2_500), ..Ended::default() }),
        error: None,
        retry_at: None,
        pending: None,
        enforced: Enforced::default(),
        ports: Vec::new(),
        unhealthy: None,
        replaced: false,
        superseded: false,
    }
}

pub const WEB: &str = "name: web\ntag: v1\nnodes: [{name: n1, replicas: 2}, {name: n9, replicas: 1}]\n";

/// Two nodes. `web` has two desired instances on `n1`, of which one is running, and one on `n9`, which is not a member.
/// `n2` runs a surplus instance.
pub fn view() -> View {
    let current = revision(2, WEB);
    let past = RevisionView { status: RevisionStatus::Past, ..revision(1, WEB) };
    let stray = InstanceView { wanted: false, ..instance(5, "n2", InstanceState::Running) };
    View {
        apps: Arc::default(),
        routes: Arc::default(),
        certificates: Arc::default(),
        former: Arc::default(),
        backup_targets: Arc::default(),
        departed: Arc::default(),
        notifications: Arc::default(),
        settings: Arc::default(),
        snapshots: Arc::default(),
        is_ledger_upgraded: true,
        awaits_upgrade: false,
        awaits_catalog: false,
        files: Arc::default(),
        secrets: Arc::default(),
        volumes: Arc::default(),
        tokens: Arc::default(),
        token_rules: Arc::default(),
        workflows: Arc::default(),
        audit_entries: Arc::default(),
        overlooked: 0,
        me: Arc::new(Me { key: NodeKey([1; 32]), name: Some(node_name("n1")), cluster: ClusterId([2; 32]), boot: 3 }),
        nodes: Arc::new(vec![Arc::new(node("n1", NodeStatus::Alive)), Arc::new(node("n2", NodeStatus::Down))]),
        services: Arc::new(vec![Arc::new(ServiceView {
            name: name("web"),
            current: current.clone(),
            history: vec![current, past],
            wanted: vec![
                WantedView { node: Some(node_name("n1")), desired: 2, why: None },
                WantedView { node: Some(node_name("n9")), desired: 1, why: None },
            ],
        })]),
        instances: Arc::new(vec![
            instance(0, "n1", InstanceState::Running),
            InstanceView { error: Some("exit code 1".into()), ..instance(1, "n1", InstanceState::Backoff) },
            stray,
        ]),
        copies: Arc::new(CopiesView {
            wanted: 2,
            holders: [(
                narun_crdt::roster::HashPart::of(&image().hash),
                Arc::new([(image().hash, vec![node_name("n1")])].into()),
            )]
            .into(),
        }),
        tickets: Arc::new(vec![TicketView {
            role: narun_crdt::admission::Role::MEMBER,
            id: "abcdef012345".into(),
            expires: Wall(4_102_444_800_000),
            uses_left: 1,
        }]),
        problems: Arc::new(vec![Problem {
            subject: "web".into(),
            code: ProblemCode::NoNodeFits,
            message: "1 of 3 instances runs".into(),
            hint: "see `narun service info web`".into(),
        }]),
        leftover_runs: Default::default(),
    }
}

/// Like `view`, but with `web` fully rolled out.
pub fn settled() -> View {
    let mut view = view();
    Arc::make_mut(&mut Arc::make_mut(&mut view.services)[0]).wanted =
        vec![WantedView { node: Some(node_name("n1")), desired: 2, why: None }];
    view.instances =
        Arc::new(vec![instance(0, "n1", InstanceState::Running), instance(1, "n1", InstanceState::Running)]);
    Arc::make_mut(&mut view.copies).wanted = 1;
    view
}

pub fn revised(request: &Request) -> Result<Response, Refusal> {
    Ok(match request {
        Request::Images(_) => Response::Images(narun_engine::blobs::containers::ImageResponse::Listed(Vec::new())),
        _ => Response::Revised { revision: 2, changed: true },
    })
}

#[track_caller]
pub fn keys(value: &Value) -> Vec<String> {
    value.as_object().expect("an object").keys().cloned().collect()
}

pub fn refused(error: ClientError) -> wire::ErrorWords {
    match error {
        ClientError::Refused(words) => words,
        other => panic!("expected a refusal, found {other:?}"),
    }
}

/// Follows a run to its end and returns the events.
pub async fn followed(api: &Api, run: &str) -> Vec<LogEvent> {
    let asked = wire::Logs { run: Some(run.into()), follow: true, ..Default::default() };
    let events = api.client.logs(&asked).await.unwrap().map(Result::unwrap).collect();
    tokio::time::timeout(Duration::from_secs(20), events).await.expect("following a run does not end")
}

/// Volumes without any files.
struct NoVolumeFiles;

impl narun_node::volume_copy::VolumeFiles for NoVolumeFiles {
    fn read(
        &self,
        _: NodeKey,
        _: narun_node::volume_copy::VolumePath,
    ) -> BoxFuture<'_, std::io::Result<narun_node::volume_copy::Pieces>> {
        Box::pin(async { Err(std::io::ErrorKind::NotFound.into()) })
    }

    fn write(
        &self,
        _: NodeKey,
        _: narun_node::volume_copy::VolumePath,
        _: narun_node::volume_copy::Writing,
        _: narun_node::volume_copy::Pieces,
    ) -> BoxFuture<'_, std::io::Result<u64>> {
        Box::pin(async { Ok(0) })
    }
}
