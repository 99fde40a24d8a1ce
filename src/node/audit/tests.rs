//! Tests of the audit log on several nodes, with a fake roster and streams in memory.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use narun_core::ids::NodeName;
use narun_core::shell_error::ShellError;
use narun_crdt::admission::Role;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{Me, NodeStatus, NodeView};

use super::*;
use crate::handle::Command;
use crate::peers::{Duplex, Peers};

/// The running nodes, which all see the same members and the same roster.
#[derive(Clone, Default)]
struct Cluster(Arc<Mutex<BTreeMap<NodeKey, Member>>>);

type Member = (AuditLog, watch::Sender<Arc<View>>);

impl Peers for Cluster {
    fn connect(
        &self,
        node: NodeKey,
        _: narun_gossip::transport::Protocol,
    ) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>> {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let log = self.0.lock().get(&node).map(|(log, _)| log.clone());
        let served = log.map(|log| tokio::spawn(Arc::new(log).answer(theirs)));
        async move { served.map(|_| Box::new(ours) as Box<dyn Duplex>).ok_or(ShellError::temporary("down")) }.boxed()
    }
}

fn member(key: NodeKey, me: NodeKey) -> Arc<NodeView> {
    Arc::new(NodeView {
        key,
        name: NodeName::new(&format!("n{}", key.0[0])).unwrap(),
        status: NodeStatus::Alive,
        since: Wall(0),
        is_me: key == me,
        role: Role::MEMBER,
        os: None,
        arch: None,
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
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
        programs: BTreeMap::new(),
        proxy: None,
        http: None,
    })
}

impl Cluster {
    fn join(&self, number: u8, dir: &Path) -> AuditLog {
        let key = NodeKey([number; 32]);
        let me = Me { key, name: Some(member(key, key).name.clone()), ..Me::default() };
        let (show, view) = watch::channel(Arc::new(View { me: Arc::new(me), ..View::default() }));
        let (commands, mut inbox) = mpsc::channel::<Command>(8);
        let log = AuditLog::new(&dir.join(number.to_string()), NodeHandle::new(commands, view));
        self.0.lock().insert(key, (log.clone(), show));
        self.change(|_| {});
        let cluster = self.clone();
        tokio::spawn(async move {
            while let Some(Command { request: Request::PublishAudit(latest), reply }) = inbox.recv().await {
                cluster.change(|view| drop(Arc::make_mut(&mut view.audit_entries).insert(key, latest.clone())));
                drop(reply.send(Ok(Response::Noted)));
            }
        });
        tokio::spawn(log.clone().report_entries());
        tokio::spawn(log.clone().fetch_missing(self.clone()));
        log
    }

    fn remove(&self, number: u8) {
        self.0.lock().remove(&NodeKey([number; 32]));
        self.change(|_| {});
    }

    fn change(&self, change: impl Fn(&mut View)) {
        let nodes = self.0.lock();
        for (me, (_, show)) in nodes.iter() {
            show.send_modify(|view| {
                Arc::make_mut(view).nodes = Arc::new(nodes.keys().map(|key| member(*key, *me)).collect());
                change(Arc::make_mut(view));
            });
        }
    }
}

async fn all(log: &AuditLog) -> Vec<Row> {
    log.list(Wall(0), usize::MAX, |_| true).await
}

async fn has_all_of(log: &AuditLog, rows: &[Row]) {
    let same = async {
        while all(log).await != rows {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), same).await.expect("the node gets all entries");
}

#[tokio::test]
async fn a_burst_reaches_every_member_and_outlives_its_node() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), Cluster::default());
    let (first, second) = (cluster.join(1, dir.path()), cluster.join(2, dir.path()));
    let entry = |n: u64| Entry { subject: format!("web-{n}"), ..Entry::default() };
    futures::future::join_all((0..2_500).map(|n| first.record(entry(n)))).await;
    let rows = all(&first).await;
    assert_eq!(rows.iter().map(|row| row.place().2).collect::<Vec<_>>(), Vec::from_iter(1..=2_500));
    has_all_of(&second, &rows).await;
    cluster.remove(1);
    has_all_of(&cluster.join(3, dir.path()), &rows).await;
}

#[tokio::test]
async fn entries_that_an_older_version_stored_get_their_details_back() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), Cluster::default());
    let first = cluster.join(1, dir.path());
    for number in 0..2 * REPORTED_MAX {
        first.record(Entry { detail: format!("echo {number}"), ..Entry::default() }).await;
    }
    let rows = all(&first).await;
    let without_detail = |row: &Row| match row {
        Row::Entry(entry) => Entry { detail: String::new(), ..entry.clone() },
        Row::Gap { .. } => panic!("{row:?}"),
    };
    let mut converted = Store::open(Files::of(&dir.path().join("2")));
    converted.expect_details().unwrap();
    converted.add(NodeKey([1; 32]), &rows.iter().map(without_detail).collect::<Vec<_>>()).unwrap();
    has_all_of(&cluster.join(2, dir.path()), &rows).await;
    cluster.remove(1);
    has_all_of(&cluster.join(3, dir.path()), &rows).await;
}

#[tokio::test]
async fn a_gap_that_no_member_can_fill_is_marked_under_every_filter() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), Cluster::default());
    let log = cluster.join(1, dir.path());
    let entries = [3, 4, 9].map(|number| Entry { number, ..Entry::default() });
    log.with(move |state, _| state.store.add(NodeKey([7; 32]), &entries).unwrap()).await;
    let gap = |row| if let Row::Gap { numbers, .. } = row { numbers } else { panic!("{row:?}") };
    assert_eq!(log.list(Wall(0), 10, |_| false).await.into_iter().map(gap).collect::<Vec<_>>(), [1..=2, 5..=8]);
}

#[tokio::test]
async fn entries_wait_in_memory_while_the_disk_refuses_them() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), Cluster::default());
    std::fs::write(dir.path().join("1"), "not a directory").unwrap();
    let log = cluster.join(1, dir.path());
    for _ in 0..100 {
        log.record(Entry::default()).await;
    }
    assert_eq!((log.report().await, all(&log).await.len()), (false, 100));
    std::fs::remove_file(dir.path().join("1")).unwrap();
    assert!(log.report().await);
    assert_eq!(log.0.files.read(NodeKey([1; 32]), 1..=100).count(), 100);
}
