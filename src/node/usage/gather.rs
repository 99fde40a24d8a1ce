//! Gathers a service's usage from all nodes that run its instances. Wiring.
//!
//! All nodes are queried concurrently, with one shared deadline. A member that misses it is listed in the result and
//! does not fail the query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use narun_core::ids::{InstanceId, NodeKey, NodeName, ServiceName};
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::traffic::RouteStatistics;
use narun_engine::view::{NodeStatus, NodeView, View};
use narun_exec::usage::Usage;
use narun_gossip::neighbors::FULL_MESH_MAX;
use narun_gossip::transport::{Protocol, slots_of};

use super::host::HostUsage;
use super::past::merged;
use super::wire::{Answer, HostQuestion, Question};
use super::{KnownUsage, ServiceRequests, ServiceUsage, local};
use crate::handle::NodeHandle;
use crate::peers::{self, Peers};

/// How long all nodes have to respond. A user is waiting.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// The same for the usage of hosts, which `node list` waits for and which takes no time to read.
const HOSTS_WITHIN: Duration = Duration::from_secs(1);

/// The additional time in a cluster that is not a full mesh, where most members are dialed first: a few waves of
/// handshakes between continents.
const DIALS_WITHIN: Duration = Duration::from_secs(2);

/// How many nodes are queried at once. Each takes a stream, and possibly a handshake.
const ASKED_AT_ONCE: usize = 64;

/// How many requests of all queries are open at one member. The others wait, because the transport would refuse them.
/// Two of its streams are left for those that the member is still closing.
const OPEN_PER_MEMBER: usize = slots_of(Protocol::Usage) - 2;

/// Queries the usage on all nodes.
pub struct UsageGather {
    node: NodeHandle,
    peers: Arc<dyn Peers>,
    known: KnownUsage,
    /// The queues of the members that are being queried.
    queues: Mutex<BTreeMap<NodeKey, Arc<Semaphore>>>,
}

/// A member that is queried.
struct Holder {
    key: NodeKey,
    name: NodeName,
    is_me: bool,
    is_down: bool,
}

impl Holder {
    fn of(node: &NodeView) -> Self {
        Self { key: node.key, name: node.name.clone(), is_me: node.is_me, is_down: node.status == NodeStatus::Down }
    }
}

impl UsageGather {
    pub fn new(node: NodeHandle, peers: Arc<dyn Peers>, known: KnownUsage) -> Self {
        Self { node, peers, known, queues: Mutex::default() }
    }

    /// What the instances of a service use, wherever they run.
    pub async fn query(&self, service: &ServiceName) -> ServiceUsage {
        let view = self.node.view();
        let question = Question { service: service.clone(), is_for_routes: false, host: None };
        let mut found = ServiceUsage::default();
        for (name, answer) in self.answers(holders(&view, service), &view, &question).await {
            match answer {
                Ok(Answer { instances, volumes, past, .. }) => {
                    found.past.extend(past);
                    found.instances.extend(instances.into_iter().map(|one| (name.clone(), one)));
                    found.volumes.extend(volumes.into_iter().map(|one| (name.clone(), one)));
                }
                Err(reason) => found.silent.push((name, reason.to_string())),
            }
        }
        found.instances.sort_by(|(one, a), (other, b)| (a.index, one).cmp(&(b.index, other)));
        found.silent.sort();
        found.past = merged(found.past);
        found
    }

    /// What the instances of this node use.
    pub async fn own(&self) -> Vec<(InstanceId, Usage)> {
        local::all(&self.node.view()).await
    }

    /// The requests for a service's routes, on all ingress nodes.
    pub async fn requests(&self, service: &ServiceName) -> ServiceRequests {
        let view = self.node.view();
        let ingress = view.nodes.iter().filter(|node| node.proxy.is_some_and(|proxy| proxy.is_ingress()));
        let holders: Vec<Holder> = ingress.map(|node| Holder::of(node)).collect();
        let question = Question { service: service.clone(), is_for_routes: true, host: None };
        let mut found = ServiceRequests::default();
        for (name, answer) in self.answers(holders, &view, &question).await {
            match answer {
                Ok(answer) => {
                    found.routes.extend(answer.routes.into_iter().map(|route| (name.clone(), route)));
                    found.past.extend(answer.requests);
                }
                Err(reason) => found.silent.push((name, reason.to_string())),
            }
        }
        found.silent.sort();
        found.past = super::requests::merged(found.past);
        found
    }

    /// The requests that this node's proxy has served.
    pub async fn own_requests(&self) -> Vec<RouteStatistics> {
        self.known.proxy.statistics().await
    }

    /// The usage of one member's host or of all, by name, or why it is unknown.
    pub async fn hosts(
        &self,
        only: Option<NodeName>,
        with_past: bool,
    ) -> Vec<(NodeName, Result<HostUsage, ShellError>)> {
        let view = self.node.view();
        let nodes = view.nodes.iter().filter(|node| only.as_ref().is_none_or(|only| *only == node.name));
        let holders: Vec<Holder> = nodes.map(|node| Holder::of(node)).collect();
        let service = ServiceName::new("narun.host").expect("the name is valid");
        let question = Question { service, is_for_routes: false, host: Some(HostQuestion { with_past }) };
        let usage = |answer: Answer| answer.host.ok_or_else(|| temporary!("it runs an earlier version of narun"));
        let answers = self.answers(holders, &view, &question).await.into_iter();
        let mut hosts: Vec<_> = answers.map(|(name, answer)| (name, answer.and_then(usage))).collect();
        hosts.sort_by(|(one, _), (other, _)| one.cmp(other));
        hosts
    }

    pub fn own_host(&self) -> HostUsage {
        self.known.host.read(false)
    }

    async fn answers(
        &self,
        holders: Vec<Holder>,
        view: &View,
        question: &Question,
    ) -> Vec<(NodeName, Result<Answer, ShellError>)> {
        let deadline = Instant::now() + within(view, question);
        let asked = holders.into_iter().map(|holder| self.answer_of(holder, view, question, deadline));
        futures::stream::iter(asked).buffer_unordered(ASKED_AT_ONCE).collect().await
    }

    async fn answer_of(
        &self,
        holder: Holder,
        view: &View,
        question: &Question,
        deadline: Instant,
    ) -> (NodeName, Result<Answer, ShellError>) {
        let answer: BoxFuture<'_, _> = match holder {
            Holder { is_down: true, .. } => return (holder.name, Err(temporary!("it is down"))),
            Holder { is_me: true, .. } => Box::pin(local::answer(view, question, &self.known).map(Ok)),
            Holder { key, .. } => Box::pin(self.ask(key, question)),
        };
        let late = || Err(temporary!("no answer within {} s", within(view, question).as_secs()));
        (holder.name, timeout_at(deadline, answer).await.unwrap_or_else(|_| late()))
    }

    async fn ask(&self, member: NodeKey, question: &Question) -> Result<Answer, ShellError> {
        let _turn = self.queue_of(member).acquire_owned().await.map_err(ShellError::temporary)?;
        peers::call(&*self.peers, member, Protocol::Usage, question).await
    }

    fn queue_of(&self, member: NodeKey) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        queues.entry(member).or_insert_with(|| Arc::new(Semaphore::new(OPEN_PER_MEMBER))).clone()
    }
}

fn within(view: &View, question: &Question) -> Duration {
    let dials = if view.nodes.len() > FULL_MESH_MAX { DIALS_WITHIN } else { Duration::ZERO };
    dials + if question.host.is_some() { HOSTS_WITHIN } else { ANSWERS_WITHIN }
}

/// The members that last reported instances or volumes of a service.
fn holders(view: &View, service: &ServiceName) -> Vec<Holder> {
    let running = view.instances.iter().filter(|one| one.service == *service && one.pid.is_some());
    let volumes = view.volumes.iter().filter(|one| one.id.instance.service == *service);
    let volumes = volumes.map(|one| (one.node_key, &one.node));
    let named: BTreeMap<NodeKey, &NodeName> = running.map(|one| (one.node_key, &one.node)).chain(volumes).collect();
    let holder = |(key, name): (NodeKey, &NodeName)| {
        let node = view.nodes.iter().find(|node| node.key == key);
        Holder {
            key,
            name: name.clone(),
            is_me: node.is_some_and(|node| node.is_me),
            is_down: node.is_some_and(|node| node.status == NodeStatus::Down),
        }
    };
    named.into_iter().map(holder).collect()
}
