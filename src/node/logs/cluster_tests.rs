//! Tests of queries over several nodes, with real logs on disk and pipes instead of connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use narun_core::ids::{NodeKey, NodeName, RunId};
use narun_core::layout::Layout;
use narun_core::refusal::RefusalCode;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Wall;
use narun_engine::view::{NodeStatus, NodeView, View};
use narun_exec::logs::Stream as Kept;
use narun_exec::logs::writer::LogWriter;

use super::copies::Copies;
use super::disk::DiskLogs;
use super::gather::Gather;
use super::serve::LogServer;
use super::{LocalLogs, LogItem, LogQuery, Stream, parse_instance};
use crate::handle::NodeHandle;
use crate::peers::{Duplex, Peers};

/// The timeout for everything here, reached only on failure.
const WITHIN: Duration = Duration::from_secs(30);

/// Small enough that a response has to wait for its reader.
const PIPE_LEN: usize = 512;

const RUN: RunId = RunId([0xab; 16]);

/// Several nodes in one process. Queries go to the first.
struct Cluster {
    dirs: Vec<tempfile::TempDir>,
    view: watch::Sender<Arc<View>>,
    peers: Arc<Pipes>,
    gather: Gather,
}

/// The connections to the other nodes.
#[derive(Default)]
struct Pipes {
    nodes: Mutex<BTreeMap<NodeKey, (NodeName, Layout)>>,
    open: Mutex<Vec<AbortHandle>>,
}

impl Pipes {
    /// Breaks every connection, as when a node exits.
    fn cut(&self) {
        for connection in self.open.lock().drain(..) {
            connection.abort();
        }
    }
}

impl Peers for Pipes {
    fn connect(
        &self,
        peer: NodeKey,
        _: narun_gossip::transport::Protocol,
    ) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>> {
        let found = self.nodes.lock().get(&peer).cloned();
        Box::pin(async move {
            let (name, layout) = found.ok_or_else(|| temporary!("connection refused"))?;
            let (near, far) = tokio::io::duplex(PIPE_LEN);
            let server = LogServer::new(Arc::new(DiskLogs::new(layout)), no_copies(), name);
            let serving = tokio::spawn(async move { server.serve(far).await });
            self.open.lock().push(serving.abort_handle());
            Ok(Box::new(near) as Box<dyn Duplex>)
        })
    }
}

/// The members here report no version, so none is asked for copies.
fn no_copies() -> Copies {
    Copies::new(watch::channel(Arc::default()).1, Layout::new("/nonexistent"), Arc::new(Pipes::default()))
}

fn key(index: usize) -> NodeKey {
    NodeKey([u8::try_from(index).unwrap() + 1; 32])
}

fn member(index: usize, status: NodeStatus) -> NodeView {
    NodeView {
        key: key(index),
        name: NodeName::new(&format!("n{index}")).unwrap(),
        status,
        since: Wall(0),
        is_me: index == 0,
        role: narun_crdt::admission::Role::MEMBER,
        os: None,
        arch: None,
        version: None,
        addresses: Vec::new(),
        labels: Vec::new(),
        joined_at: Wall(0),
        started_at: None,
        instances: 0,
        capacity: None,
        drain: None,
        set_addresses: Vec::new(),
        zones: None,
        clock_ahead_ms: None,
        programs: [].into(),
        proxy: None,
        http: None,
    }
}

impl Cluster {
    fn new(statuses: &[NodeStatus]) -> Self {
        let dirs: Vec<_> = statuses.iter().map(|_| tempfile::tempdir().unwrap()).collect();
        let peers = Arc::new(Pipes::default());
        let (view, shown) = watch::channel(Arc::new(View::default()));
        let (commands, _) = mpsc::channel(1);
        let local = Arc::new(DiskLogs::new(Layout::new(dirs[0].path())));
        let gather = Gather::new(NodeHandle::new(commands, shown), local, peers.clone(), no_copies());
        let cluster = Self { dirs, view, peers, gather };
        cluster.show(statuses);
        for index in 1..statuses.len() {
            cluster.reachable(index, true);
        }
        cluster
    }

    fn show(&self, statuses: &[NodeStatus]) {
        let nodes = statuses.iter().enumerate().map(|(index, status)| Arc::new(member(index, *status))).collect();
        self.view.send_replace(Arc::new(View { nodes: Arc::new(nodes), ..View::default() }));
    }

    fn reachable(&self, index: usize, yes: bool) {
        let mut nodes = self.peers.nodes.lock();
        match yes {
            true => drop(nodes.insert(key(index), (member(index, NodeStatus::Alive).name, self.layout(index)))),
            false => drop(nodes.remove(&key(index))),
        }
    }

    fn layout(&self, index: usize) -> Layout {
        Layout::new(self.dirs[index].path())
    }

    fn writer(&self, index: usize, instance: &str) -> LogWriter {
        LogWriter::open(&self.layout(index).log_dir(&parse_instance(instance).unwrap())).unwrap()
    }

    fn ask(&self, query: LogQuery) -> BoxStream<'static, LogItem> {
        self.ask_until(query, CancellationToken::new())
    }

    fn ask_until(&self, query: LogQuery, over: CancellationToken) -> BoxStream<'static, LogItem> {
        self.gather.query(query, over).unwrap()
    }

    /// The texts of all items until the stream ends.
    async fn all(&self, query: LogQuery) -> Vec<String> {
        let items = tokio::time::timeout(WITHIN, self.ask(query).collect::<Vec<_>>()).await.unwrap();
        items.iter().filter_map(text).collect()
    }
}

/// Formats a line as `node/instance: text`, with `+` if it is unfinished, and a notice as itself.
fn text(item: &LogItem) -> Option<String> {
    match item {
        LogItem::Line(record) | LogItem::Piece(record) => {
            let line = String::from_utf8_lossy(&record.line.bytes);
            let more = if matches!(item, LogItem::Piece(_)) { "+" } else { "" };
            Some(format!("{}/{}: {line}{more}", record.node, record.instance))
        }
        LogItem::Notice(notice) => Some(notice.clone()),
        LogItem::Missed(node, instance, lines) => Some(format!("{node}/{instance}: {lines} missed")),
        LogItem::Position(..) | LogItem::Live => None,
    }
}

async fn next(items: &mut BoxStream<'static, LogItem>) -> LogItem {
    tokio::time::timeout(WITHIN, items.next()).await.expect("nothing comes").expect("the stream ended")
}

/// The next `count` lines and notices.
async fn texts(items: &mut BoxStream<'static, LogItem>, count: usize) -> Vec<String> {
    let mut found = Vec::new();
    while found.len() < count {
        found.extend(text(&next(items).await));
    }
    found
}

async fn until_live(items: &mut BoxStream<'static, LogItem>) -> Vec<String> {
    let mut found = Vec::new();
    loop {
        match next(items).await {
            LogItem::Live => return found,
            item => found.extend(text(&item)),
        }
    }
}

fn line(number: usize) -> Vec<u8> {
    format!("{number}\n").into_bytes()
}

const TWO: [NodeStatus; 2] = [NodeStatus::Alive, NodeStatus::Alive];

#[tokio::test]
async fn history_of_all_nodes_comes_in_the_order_of_time_and_ends() {
    let cluster = Cluster::new(&TWO);
    let mut writers = [cluster.writer(0, "web-0"), cluster.writer(1, "web-1"), cluster.writer(1, "db-0")];
    for number in 0..300 {
        writers[number % 3].append(RUN, Kept::Stdout, &line(number));
    }
    let found = cluster.all(LogQuery::default()).await;
    let names = ["n0/web-0", "n1/web-1", "n1/db-0"];
    let expected: Vec<_> = (0..300).map(|number| format!("{}: {number}", names[number % 3])).collect();
    assert_eq!(found, expected);
}

#[tokio::test]
async fn filters_combine() {
    let cluster = Cluster::new(&TWO);
    for (index, instance) in [(0, "web-0"), (1, "web-1"), (1, "db-0")] {
        let mut writer = cluster.writer(index, instance);
        for number in 0..20 {
            writer.append(RUN, if number % 2 == 0 { Kept::Stdout } else { Kept::Stderr }, &line(number));
        }
    }
    let web = LogQuery { service: Some("web".parse().unwrap()), ..LogQuery::default() };
    let tail = cluster.all(LogQuery { tail: Some(1), ..web.clone() }).await;
    assert_eq!(tail, ["n0/web-0: 19", "n1/web-1: 19"]);
    let stderr = LogQuery { stream: Some(Stream::Stderr), grep: Some("1".into()), tail: Some(2), ..web.clone() };
    let found = cluster.all(LogQuery { node: Some("n1".parse().unwrap()), ..stderr.clone() }).await;
    assert_eq!(found, ["n1/web-1: 17", "n1/web-1: 19"], "the last lines are counted after all other filters");
    let instance = parse_instance("web-0");
    assert_eq!(cluster.all(LogQuery { instance, ..stderr }).await, ["n0/web-0: 17", "n0/web-0: 19"]);
    assert_eq!(cluster.all(LogQuery { run: Some("cd".into()), ..web.clone() }).await, Vec::<String>::new());
    assert_eq!(cluster.all(LogQuery { tail: Some(0), ..web }).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_node_that_is_down_is_a_notice_and_no_failure() {
    let cluster = Cluster::new(&[NodeStatus::Alive, NodeStatus::Down, NodeStatus::Alive]);
    cluster.reachable(2, false);
    cluster.writer(0, "web-0").append(RUN, Kept::Stdout, b"hello\n");
    let mut found = cluster.all(LogQuery::default()).await;
    found.sort();
    assert_eq!(found[0], "n0/web-0: hello");
    assert_eq!(found[1], "node `n1` is down: its lines are missing");
    assert_eq!(found[2], "node `n2` cannot be queried: connection refused: its lines are missing");
    let elsewhere = LogQuery { node: Some("n9".parse().unwrap()), ..LogQuery::default() };
    let refusal = cluster.gather.query(elsewhere, CancellationToken::new());
    assert_eq!(refusal.map(drop).unwrap_err().code, RefusalCode::NotFound);
}

#[tokio::test]
async fn following_continues_where_history_ended() {
    let cluster = Cluster::new(&TWO);
    let mut near = cluster.writer(0, "web-0");
    let mut far = cluster.writer(1, "web-1");
    near.append(RUN, Kept::Stdout, b"1\n2\nhal");
    far.append(RUN, Kept::Stdout, b"a\nb\n");
    let query = LogQuery { follow: true, tail: Some(1), ..LogQuery::default() };
    let mut items = cluster.ask(query);
    let mut history = until_live(&mut items).await;
    history.sort();
    assert_eq!(history, ["n0/web-0: 2", "n1/web-1: b"]);
    assert_eq!(texts(&mut items, 1).await, ["n0/web-0: hal+"], "a line that stays unfinished is shown");
    near.append(RUN, Kept::Stdout, b"f\n");
    assert_eq!(texts(&mut items, 1).await, ["n0/web-0: f"], "and then the rest of it");
    far.append(RUN, Kept::Stderr, b"c\n");
    assert_eq!(texts(&mut items, 1).await, ["n1/web-1: c"]);
    let mut other = cluster.writer(1, "late-0");
    other.append(RUN, Kept::Stdout, b"x\n");
    assert_eq!(texts(&mut items, 1).await, ["n1/late-0: x"], "an instance that comes later joins in");
}

#[tokio::test]
async fn a_broken_connection_loses_and_repeats_nothing() {
    let cluster = Cluster::new(&TWO);
    let mut writer = cluster.writer(1, "web-0");
    let mut silent = cluster.writer(1, "old-0");
    silent.append(RUN, Kept::Stdout, b"long ago\n");
    let mut items = cluster.ask(LogQuery { follow: true, tail: Some(0), ..LogQuery::default() });
    assert_eq!(until_live(&mut items).await, Vec::<String>::new());
    let mut expected = Vec::new();
    let mut found = Vec::new();
    for round in 0..4 {
        for number in 0..100 {
            writer.append(RUN, Kept::Stdout, &line(round * 100 + number));
            expected.push(format!("n1/web-0: {}", round * 100 + number));
        }
        // Somewhere in the middle of what was just written.
        found.extend(texts(&mut items, 50).await);
        cluster.peers.cut();
    }
    while found.iter().filter(|text| text.starts_with("n1/web-0")).count() < expected.len() {
        found.extend(texts(&mut items, 1).await);
    }
    let (notices, lines): (Vec<_>, Vec<_>) = found.into_iter().partition(|text| text.starts_with("node "));
    assert_eq!(lines, expected);
    assert!(!notices.is_empty(), "a break is reported");
}

#[tokio::test]
async fn a_question_is_shown_once_also_over_a_broken_connection() {
    let cluster = Cluster::new(&TWO);
    let mut writer = cluster.writer(1, "web-0");
    let mut items = cluster.ask(LogQuery { follow: true, ..LogQuery::default() });
    until_live(&mut items).await;
    writer.append(RUN, Kept::Stdout, b"Name? ");
    assert_eq!(texts(&mut items, 1).await, ["n1/web-0: Name? +"]);
    cluster.peers.cut();
    writer.append(RUN, Kept::Stdout, b"bob\n");
    let found = texts(&mut items, 2).await;
    assert!(found[0].starts_with("node `n1` cannot be queried"), "{found:?}");
    assert_eq!(found[1], "n1/web-0: bob");
    let grep = LogQuery { follow: true, grep: Some("bob".into()), tail: Some(0), ..LogQuery::default() };
    let mut items = cluster.ask(grep);
    until_live(&mut items).await;
    writer.append(RUN, Kept::Stdout, b"Hello ");
    writer.append(RUN, Kept::Stderr, b"not him\n");
    writer.append(RUN, Kept::Stdout, b"bob\n");
    assert_eq!(texts(&mut items, 1).await, ["n1/web-0: Hello bob"], "a filter looks at the whole line");
}

#[tokio::test]
async fn following_ends_with_the_last_line_once_nothing_more_is_written() {
    let cluster = Cluster::new(&[NodeStatus::Alive, NodeStatus::Alive, NodeStatus::Down]);
    let (mut near, mut far) = (cluster.writer(0, "web-0"), cluster.writer(1, "web-1"));
    near.append(RUN, Kept::Stdout, b"1\n");
    let over = CancellationToken::new();
    let mut items = cluster.ask_until(LogQuery { follow: true, ..LogQuery::default() }, over.clone());
    let mut history = until_live(&mut items).await;
    history.sort();
    assert_eq!(history, ["n0/web-0: 1", "node `n2` is down: its lines are missing; they follow once it is back"]);
    near.append(RUN, Kept::Stdout, b"2\nend");
    far.append(RUN, Kept::Stdout, b"a\nb\n");
    near.end(RUN);
    over.cancel();
    let rest = tokio::time::timeout(WITHIN, items.collect::<Vec<_>>()).await.expect("it does not end");
    let mut rest: Vec<_> = rest.iter().filter_map(text).collect();
    rest.sort();
    assert_eq!(rest, ["n0/web-0: 2", "n0/web-0: end", "n1/web-1: a", "n1/web-1: b"]);
}

#[tokio::test]
async fn a_member_that_comes_back_joins_in() {
    let cluster = Cluster::new(&[NodeStatus::Alive, NodeStatus::Down]);
    let mut writer = cluster.writer(1, "web-0");
    let mut items = cluster.ask(LogQuery { follow: true, ..LogQuery::default() });
    let told = until_live(&mut items).await;
    assert_eq!(told, ["node `n1` is down: its lines are missing; they follow once it is back"]);
    writer.append(RUN, Kept::Stdout, b"back\n");
    cluster.show(&TWO);
    assert_eq!(texts(&mut items, 1).await, ["n1/web-0: back"]);
    let third = Cluster::new(&TWO);
    third.show(&TWO[..1]);
    let mut items = third.ask(LogQuery { follow: true, ..LogQuery::default() });
    until_live(&mut items).await;
    third.writer(1, "web-0").append(RUN, Kept::Stdout, b"new\n");
    third.show(&TWO);
    assert_eq!(texts(&mut items, 1).await, ["n1/web-0: new"]);
}

#[tokio::test]
async fn a_reader_that_leaves_ends_all_that_was_begun_for_it() {
    let cluster = Cluster::new(&TWO);
    let _writer = cluster.writer(1, "web-0");
    let mut items = cluster.ask(LogQuery { follow: true, ..LogQuery::default() });
    until_live(&mut items).await;
    drop(items);
    let over = async {
        while !cluster.peers.open.lock().iter().all(AbortHandle::is_finished) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(WITHIN, over).await.expect("a connection outlives its reader");
}

#[tokio::test]
async fn garbage_on_the_log_stream_harms_nothing() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let cluster = Cluster::new(&TWO);
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 2, 0xff, 0xff], &[0, 0]] {
        let (mut near, far) = tokio::io::duplex(PIPE_LEN);
        let logs: Arc<dyn LocalLogs> = Arc::new(DiskLogs::new(cluster.layout(1)));
        let server = LogServer::new(logs, no_copies(), "n1".parse().unwrap());
        let serving = tokio::spawn(async move { server.serve(far).await });
        near.write_all(garbage).await.unwrap();
        near.shutdown().await.unwrap();
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        assert!(answer.is_empty(), "nothing is said to garbage");
        assert!(tokio::time::timeout(WITHIN, serving).await.unwrap().unwrap().is_err());
    }
}
