//! When a run gets traffic, and how long its stop waits for open requests. Pure.
//!
//! All traffic to a run passes the proxy of its own node, so a drain needs no other node: the run is marked in the
//! proxy's table, and the proxy reports when the last request has finished.
//!
//! ```text
//! running --port accepts--> ready --planned stop--> draining --drained, or time is up--> stop signal
//! ```
//!
//! While the proxy is being replaced, both the old and the new proxy must report the run as drained. Without a proxy,
//! the signal is sent at once. A restarted node starts an interrupted drain again. The probe that waits for the port
//! ends when the instance is ready, and never restarts the program.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;

use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::plan::{Kept, PortProbe, ProcessEvent};
use narun_core::time::{Mono, Now};
use narun_core::traffic::Port;
use narun_crdt::roster::State;
use narun_ledger_core::command::LeaseKey;
use narun_spec::traffic::DRAIN_SECONDS;
use narun_spec::{ServiceSpec, Timing};

use super::Instances;
use super::supervisor::{Act, Desired, Supervisor};
use crate::effect::{Effect, Response};
use crate::out::Out;
use crate::traffic::ingress::{IngressExit, NOTICED_WITHIN};
use crate::traffic::proxy::Proxies;
use crate::traffic::{LocalRun, routed_ports};
use crate::{ClusterState, Engine};

/// What bounds the drains of one service.
pub(crate) struct DrainRules<'a> {
    /// The service's `drainSeconds`, if it takes traffic now. Otherwise a run keeps the time that it had, because its
    /// route may be gone while its requests are still open.
    pub(crate) within: Option<Duration>,
    /// The time that a lease leaves, if the lease is no longer extended.
    pub(crate) lease: Option<Duration>,
    pub(crate) proxies: &'a Proxies,
}

impl DrainRules<'_> {
    /// Settles an instance, and ends its drain if nothing is left to wait for.
    pub(super) fn settle(
        &self,
        id: &InstanceId,
        one: &mut Supervisor,
        now: Now,
        desired: Option<&Desired>,
        rng: &mut ChaCha8Rng,
    ) -> Option<Act> {
        if let Some(within) = self.within {
            one.drain_within(within);
        }
        let act = one.settle(now, desired, rng);
        let Some(run) = one.run().filter(|_| one.drains_until().is_some()) else { return act };
        let is_drained = self.proxies.is_drained(id, run) || bug!(DrainNotAwaited);
        let left = if is_drained { Duration::ZERO } else { self.lease? };
        one.end_drain_by(now.mono + left);
        one.settle(now, desired, rng)
    }
}

/// The drain of all routed instances of a node that stops or leaves. No instance gets a signal in the meantime, because
/// an open request may depend on any of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum NodeDrain {
    #[default]
    No,
    /// The node is about to leave the cluster.
    Leaving,
    /// The node is shutting down. This request is answered once the instances are drained.
    Ending(u64),
    /// The keeper is stopping the instances.
    Ended,
}

impl Instances {
    /// The ready and the draining runs of a service. A run whose successor is ready already counts as draining.
    pub(crate) fn backends<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = LocalRun> + 'a {
        self.all_of(name).filter(|(_, one)| one.is_ready() || one.drains_until().is_some()).filter_map(
            |(index, one)| {
                let instance = InstanceId { service: name.clone(), index: *index };
                let leaving = self.leaving.get(&(instance.clone(), one.run()));
                let is_draining = !one.is_ready() || leaving.is_some_and(|leaving| leaving.is_unreported);
                let (launch_hash, ports) = (one.target().launch_hash, one.ports().to_vec());
                Some(LocalRun { instance, run: one.run()?, launch_hash, ports, address: one.address(), is_draining })
            },
        )
    }

    /// The runs that have yet to become ready.
    pub(crate) fn starting<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = LocalRun> + 'a {
        self.all_of(name).filter(|(_, one)| one.pid().is_some() && !one.is_ready()).filter_map(|(index, one)| {
            let instance = InstanceId { service: name.clone(), index: *index };
            let (launch_hash, ports) = (one.target().launch_hash, one.ports().to_vec());
            Some(LocalRun { instance, run: one.run()?, launch_hash, ports, address: one.address(), is_draining: false })
        })
    }

    /// The runs whose stop signal waits for a drain, each with the end of that drain.
    pub(crate) fn draining(&self) -> impl Iterator<Item = (InstanceId, RunId, Mono)> {
        self.here.iter().chain(&self.outgoing).flat_map(|(service, instances)| {
            instances.iter().filter_map(move |(index, one)| {
                let until = one.drains_until()?;
                Some((InstanceId { service: service.clone(), index: *index }, one.run()?, until))
            })
        })
    }

    fn drain_service(&mut self, name: &ServiceName, within: Duration, now: Mono) {
        let tables = [&mut self.here, &mut self.outgoing].into_iter().filter_map(|table| table.get_mut(name));
        for one in tables.flat_map(BTreeMap::values_mut) {
            one.drain_within(within);
            one.drain(now);
        }
    }
}

/// Retires a run that a restarted node finds beside the run that serves. It drains if it may have open requests, and is
/// killed otherwise.
pub(super) fn retire_found(
    outgoing: &mut BTreeMap<ServiceName, BTreeMap<u32, Supervisor>>,
    kept: &Kept,
    drain_times: &BTreeMap<RunId, Duration>,
    now: Mono,
    out: &mut Out,
) {
    let InstanceId { service, index } = &kept.plan.instance;
    let mut one = Supervisor::adopt(kept, now, None);
    one.drain_within(drain_times.get(&kept.plan.run).copied().unwrap_or_default());
    if outgoing.get(service).is_none_or(|outgoing| !outgoing.contains_key(index)) && one.drain(now) {
        outgoing.entry(service.clone()).or_default().insert(*index, one);
    } else {
        out.act(Effect::Kill { run: kept.plan.run });
    }
}

/// The ports that must accept connections before an instance is ready: that of its first route, or with `awaitPort` its
/// first one, and those that are `working` on the instances that it replaces. Uptime alone would let an update replace
/// every instance of a program that starts slowly, and a health check can pass while the program listens elsewhere. A
/// port in `sockets` always accepts connections.
pub(super) fn awaited_ports(spec: &ServiceSpec, working: &[Port]) -> Vec<Port> {
    let is_held = |port: &Port| {
        spec.sockets.iter().any(|socket| match port {
            Port::Named(name) => socket.name == *name,
            Port::Number(number) => socket.address.port() == *number,
        })
    };
    let mut ports = routed_ports(spec).map(|(_, port)| port);
    let first = ports.next().or_else(|| spec.default_port().filter(|_| spec.updates.awaits_port));
    let others = working.iter().filter(|port| first.as_ref() != Some(port));
    first.iter().chain(others).filter(|port| !is_held(port)).cloned().collect()
}

/// The probe of one of the [`awaited_ports`].
pub(super) fn startup_probe(spec: &ServiceSpec, port: &Port, one: &Supervisor, name: RunId) -> Option<PortProbe> {
    let number = match port {
        Port::Number(number) => *number,
        Port::Named(name) => one.ports().iter().find(|port| port.name == *name)?.inner()?,
    };
    let within = Duration::from_secs(Timing::default().timeout_seconds);
    // The probe uses the same address as the proxy.
    let address = Some(one.address().unwrap_or(Ipv4Addr::LOCALHOST).into());
    let is_only_awaited = spec.updates.awaits_port && spec.default_port().as_ref() == Some(port);
    let (pid, accepts_any_port) = (one.pid()?, is_only_awaited && !spec.forwards_requests());
    Some(PortProbe {
        name,
        pid,
        address,
        port: number,
        path: None,
        headers: Vec::new(),
        other_host: None,
        accepts_any_port,
        within,
    })
}

impl Engine {
    /// The drain times of the runs that the keeper reports.
    pub(crate) fn drain_times(&self, event: &ProcessEvent) -> BTreeMap<RunId, Duration> {
        let ProcessEvent::Holding(kept) = event else { return BTreeMap::new() };
        let time = |name: &ServiceName| match self.cluster.services.get(name) {
            Some(_) => self.cluster.drain_time(name),
            // A deleted service may have had routes.
            None => self.components.proxies.is_running().then(|| Duration::from_secs(DRAIN_SECONDS.into())),
        };
        kept.iter().filter_map(|kept| Some((kept.plan.run, time(&kept.plan.instance.service)?))).collect()
    }

    /// While no instance of a service is ready, its new requests are held. A drain that delays a replacement then gets
    /// half of `holdSeconds`, which leaves the other half for the stop and the start.
    pub(crate) fn shorten_blocking_drains(&mut self, name: &ServiceName) {
        // A node that has not caught up has sent no table, and a node that stops starts no replacement.
        let is_replacing = self.cluster.caught_up && self.cluster.node_drain == NodeDrain::No;
        if !is_replacing || self.cluster.instances.all_of(name).all(|(_, one)| one.drains_until().is_none()) {
            return;
        }
        let Some(service) = self.cluster.services.get(name).filter(|service| service.wants_instances()) else { return };
        let hold = Duration::from_secs(service.current.spec.traffic.hold_seconds.into());
        let elsewhere = self
            .cluster
            .reports
            .reports(name)
            .filter(|(node, _)| **node != self.cluster.me && self.cluster.is_up(node));
        let is_served = (elsewhere.flat_map(|(_, report)| &report.instances))
            .any(|one| one.ready && one.state() == State::Running)
            || self.cluster.instances.backends(name).any(|run| !run.is_draining);
        if is_served || hold.is_zero() || !self.cluster.is_proxied(name) {
            return;
        }
        for assignment in
            self.cluster.assignments.get(name).into_iter().flatten().filter(|it| it.node == Some(self.cluster.me))
        {
            if let Some(one) =
                self.cluster.instances.here.get_mut(name).and_then(|here| here.get_mut(&assignment.index))
            {
                one.end_drain_by(self.cluster.now.mono + hold / 2);
            }
        }
    }

    /// Starts the shutdown of this node with its instances. The response is sent once they are drained.
    pub(crate) fn end_with_instances(&mut self, request: u64) {
        self.cluster.is_ending = true;
        self.drain_node_instances(NodeDrain::Ending(request));
    }

    /// Drains this node's instances before it leaves the cluster. Returns whether they are drained.
    pub(crate) fn drain_for_departure(&mut self) -> bool {
        if self.cluster.node_drain == NodeDrain::No && self.components.proxies.is_running() {
            self.drain_node_instances(NodeDrain::Leaving);
        }
        self.node_drain_deadline().is_none()
    }

    fn drain_node_instances(&mut self, why: NodeDrain) {
        self.cluster.node_drain = why;
        self.cluster
            .ingress_exit
            .get_or_insert(IngressExit::Announced { until: self.cluster.now.mono + NOTICED_WITHIN });
        self.dirty.traffic = true;
        self.close_ingress();
    }

    /// Starts the drains once no load balancer sends new clients.
    fn close_ingress(&mut self) {
        let Some(IngressExit::Announced { until }) = self.cluster.ingress_exit else { return };
        if self.components.proxies.is_balanced() && self.cluster.now.mono < until {
            return;
        }
        self.cluster.ingress_exit = Some(IngressExit::Closing { since: self.cluster.now.mono });
        self.dirty.traffic = true;
        // Targets of `connect` keep accepting connections, which open requests may need.
        let is_routed = |name: &&ServiceName| {
            self.cluster.services.get(name).is_some_and(|it| !it.current.spec.traffic.routes.is_empty())
        };
        for name in self.cluster.instances.services().filter(is_routed).cloned().collect::<Vec<_>>() {
            let within = self.cluster.drain_time(&name).unwrap_or_default();
            self.cluster.instances.drain_service(&name, within, self.cluster.now.mono);
            self.dirty.services.insert(name);
        }
    }

    /// When the next drain that the node waits for times out.
    pub(crate) fn node_drain_deadline(&self) -> Option<Mono> {
        if matches!(self.cluster.node_drain, NodeDrain::No | NodeDrain::Ended) {
            return None;
        }
        let (cluster, proxies) = (&self.cluster, &self.components.proxies);
        let since = match cluster.ingress_exit? {
            IngressExit::Announced { until } => return Some(until),
            IngressExit::Closing { since } => since,
        };
        let local = cluster.instances.draining().filter(|(id, run, _)| !proxies.is_drained(id, *run));
        let routed = cluster.services.iter().filter(|it| it.current.spec.forwards_requests());
        let unfinished = routed.filter(|it| cluster.proxy_facts().is_ingress() && proxies.has_unfinished(&it.name));
        let remote = unfinished.filter_map(|service| Some(since + cluster.drain_time(&service.name)?));
        local.map(|(.., until)| until).chain(remote).filter(|until| *until > cluster.now.mono).min()
    }

    pub(crate) fn settle_node_drain(&mut self, out: &mut Out) {
        self.close_ingress();
        match self.cluster.node_drain {
            NodeDrain::Ending(request) if self.node_drain_deadline().is_none() => {
                self.cluster.node_drain = NodeDrain::Ended;
                self.cluster.instances.end(self.cluster.now);
                out.reply(request, Ok(Response::NodeSet { changed: true }));
            }
            // The departure was cancelled or refused, so the drained instances are restarted.
            NodeDrain::Leaving
                if !self.cluster.departures.is_departing(&self.cluster.me)
                    && self.cluster.nodes.is_member(&self.cluster.me) =>
            {
                (self.cluster.node_drain, self.cluster.ingress_exit) = (NodeDrain::No, None);
                self.dirty.traffic = true;
                self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone()));
            }
            NodeDrain::Leaving => {}
            NodeDrain::No | NodeDrain::Ending(_) | NodeDrain::Ended => return,
        }
        self.dirty.services.extend(self.cluster.instances.services().cloned());
        self.settle_services(out);
    }
}

impl ClusterState {
    /// The `drainSeconds` of a service that takes traffic.
    pub(crate) fn drain_time(&self, name: &ServiceName) -> Option<Duration> {
        let service = self.services.get(name).filter(|_| self.is_proxied(name))?;
        Some(Duration::from_secs(service.current.spec.traffic.drain_seconds.into()))
    }

    /// How long a singleton may still drain if its lease is no longer extended: half of the rest of the lease, which
    /// leaves the other half for the stop signal.
    pub(crate) fn lease_drain_time(&self, name: &ServiceName) -> Option<Duration> {
        let runner = self.runs.runner();
        let is_singleton = runner.singletons().contains_key(&LeaseKey::Singleton(name.clone()))
            || self.services.get(name).is_some_and(|service| service.current.spec.singleton);
        let left = || runner.sure_until().map_or(Duration::ZERO, |until| until.since(self.now.mono) / 2);
        (is_singleton && self.held_lease(name).is_none()).then(left)
    }
}
