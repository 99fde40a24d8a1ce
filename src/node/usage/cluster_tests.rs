//! Tests of one query to several nodes, with pipes instead of connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use tokio::io::DuplexStream;
use tokio::sync::{Semaphore, mpsc, watch};

use narun_core::confinement::Enforced;
use narun_core::ids::{NodeKey, NodeName, RunId, ServiceName};
use narun_core::layout::Layout;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Wall;
use narun_engine::view::{InstanceState, InstanceView, NodeStatus, NodeView, View};
use narun_gossip::transport::{Protocol, slots_of};

use super::disk::DiskUse;
use super::gather::UsageGather;
use super::past::Past;
use super::serve::UsageServer;
use super::{KnownUsage, ServiceUsage};
use crate::handle::NodeHandle;
use crate::peers::{Duplex, Peers};

/// The behaviour of the other end of a connection.
#[derive(Clone)]
enum End {
    /// Refuses a stream if no slot is free, like the transport.
    Answers(Arc<UsageServer>, Arc<Semaphore>),
    HangsUp,
    SaysNothing,
}

impl End {
    fn answers(index: u8) -> Self {
        let slots = Semaphore::new(slots_of(Protocol::Usage));
        Self::Answers(Arc::new(UsageServer::new(handle(index), known())), Arc::new(slots))
    }
}

struct Pipes(BTreeMap<NodeKey, End>);

impl Peers for Pipes {
    fn connect(&self, peer: NodeKey, _: Protocol) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>> {
        let end = self.0.get(&peer).cloned();
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(512);
            match end.ok_or_else(|| temporary!("connection refused"))? {
                End::Answers(server, slots) => {
                    let slot = slots.try_acquire_owned().map_err(ShellError::temporary)?;
                    tokio::spawn(async move {
                        let _slot = slot;
                        server.serve(far).await
                    });
                }
                End::HangsUp => drop(far),
                End::SaysNothing => drop(tokio::spawn(hold(far))),
            }
            Ok(Box::new(near) as Box<dyn Duplex>)
        })
    }
}

async fn hold(stream: DuplexStream) {
    std::future::pending::<()>().await;
    drop(stream);
}

fn key(index: u8) -> NodeKey {
    NodeKey([index + 1; 32])
}

fn name(index: u8) -> NodeName {
    NodeName::new(&format!("n{index}")).unwrap()
}

fn service() -> ServiceName {
    ServiceName::new("web").unwrap()
}

/// The view of one of five nodes, each of which runs an instance. The last node is down.
fn view(of: u8) -> View {
    let node = |index| NodeView {
        key: key(index),
        name: name(index),
        status: if index == 4 { NodeStatus::Down } else { NodeStatus::Alive },
        since: Wall(0),
        is_me: index == of,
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
    };
    let instance = |index| InstanceView {
        service: service(),
        index: u32::from(index),
        node_key: key(index),
        node: name(index),
        node_status: NodeStatus::Alive,
        state: InstanceState::Running,
        ready: true,
        revision: 1,
        current: true,
        wanted: true,
        run: Some(RunId([index; 16])),
        // A live process that is in no run's cgroup.
        pid: Some(std::process::id()),
        started_at: None,
        restarts: 0,
        exit: None,
        error: None,
        enforced: Enforced::default(),
        retry_at: None,
        pending: None,
        ports: Vec::new(),
        unhealthy: None,
        replaced: false,
        superseded: false,
    };
    let (nodes, instances) =
        ((0..5).map(|at| Arc::new(node(at))).collect::<Vec<_>>(), (0..5).map(instance).collect::<Vec<_>>());
    View { nodes: nodes.into(), instances: instances.into(), ..View::default() }
}

/// An empty disk and history.
fn known() -> KnownUsage {
    let disk = { DiskUse::new(Layout::new("/nowhere")) };
    KnownUsage { disk, past: Past::default(), host: super::host::HostMeter::new("/".into()), proxy: Default::default() }
}

fn handle(of: u8) -> NodeHandle {
    let (commands, _) = mpsc::channel(1);
    let (_, shown) = watch::channel(Arc::new(view(of)));
    NodeHandle::new(commands, shown)
}

fn told(found: &ServiceUsage) -> Vec<(String, u32)> {
    found.instances.iter().map(|(node, one)| (node.to_string(), one.index)).collect()
}

#[tokio::test(start_paused = true)]
async fn all_that_answer_are_shown_and_all_others_named() {
    let peers = Pipes([(key(1), End::answers(1)), (key(2), End::HangsUp), (key(3), End::SaysNothing)].into());
    let found = UsageGather::new(handle(0), Arc::new(peers), known()).query(&service()).await;
    assert_eq!(told(&found), [("n0".to_owned(), 0), ("n1".to_owned(), 1)]);
    assert_eq!(found.instances[1].1.run, RunId([1; 16]));
    assert!(found.instances[1].1.usage.as_ref().is_some_and(|usage| usage.memory_is_summed), "it has no cgroup");
    let silent: Vec<_> = found.silent.iter().map(|(node, reason)| (node.to_string(), reason.as_str())).collect();
    assert_eq!(silent[0].0, "n2");
    assert!(silent[0].1.starts_with("the stream broke"), "{silent:?}");
    assert_eq!(silent[1..], [("n3".to_owned(), "no answer within 2 s"), ("n4".to_owned(), "it is down")]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_be_reached_is_named_with_the_reason() {
    let found = UsageGather::new(handle(0), Arc::new(Pipes(BTreeMap::new())), known()).query(&service()).await;
    assert_eq!(told(&found), [("n0".to_owned(), 0)]);
    assert_eq!(found.silent[0], (name(1), "connection refused".to_owned()));
    let other = ServiceName::new("other").unwrap();
    let found = UsageGather::new(handle(0), Arc::new(Pipes(BTreeMap::new())), known()).query(&other).await;
    assert_eq!(found, ServiceUsage::default());
}

#[tokio::test(start_paused = true)]
async fn more_queries_than_a_member_has_streams_are_all_answered() {
    let peers = Pipes([(key(1), End::answers(1)), (key(2), End::SaysNothing)].into());
    let (gather, service) = (UsageGather::new(handle(0), Arc::new(peers), known()), service());
    for found in join_all((0..3 * slots_of(Protocol::Usage)).map(|_| gather.query(&service))).await {
        assert_eq!(told(&found), [("n0".to_owned(), 0), ("n1".to_owned(), 1)], "{:?}", found.silent);
    }
}
