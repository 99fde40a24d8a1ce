//! Derives the table of this node's proxy, and whether the node needs a proxy. Pure.
//!
//! The table keeps the runs of members that seem to be down, because a proxy and its instances outlive their node. The
//! heartbeats between proxies decide which of those runs get requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use narun_core::confinement::Protocol;
use narun_core::ids::{BlobHash, InstanceId, NodeKey, NodeName, RunId, ServiceName};
use narun_core::ports::GivenPort;
use narun_core::route_options::{RouteOptions, USER_HEADER};
use narun_core::traffic::{Action, Backend, LocalPorts, Peer, Place, Port, Route, Table, Upstream};
use narun_crdt::roster::{InstanceReport, State};
use narun_spec::traffic::{self as declared, Target, Tls};
use narun_spec::{Placement, ServiceSpec};

use crate::ClusterState;
use crate::services::{Rev, Service};

/// A run on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LocalRun {
    pub(crate) instance: InstanceId,
    pub(crate) run: RunId,
    pub(crate) launch_hash: BlobHash,
    pub(crate) ports: Vec<GivenPort>,
    /// The address of a run with its own network.
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) is_draining: bool,
}

impl ClusterState {
    /// Whether proxies may send requests or connections to a service.
    pub(crate) fn is_proxied(&self, name: &ServiceName) -> bool {
        let mut routes = self.traffic.routed.get(name).into_iter().flat_map(|spec| &spec.traffic.routes);
        routes.any(|route| matches!(route.target, Target::Forward { .. }))
            || self.callers_of(name).next().is_some()
            || self.is_named(name)
    }

    /// Whether this node has ingress, or runs a program that is reached or connects through a proxy.
    pub(crate) fn needs_proxy(&self) -> bool {
        self.proxy_facts().is_ingress()
            || self.connects_here().next().is_some()
            || !self.runs.callers().is_empty()
            || self.instances.services().any(|name| self.is_proxied(name))
    }

    /// The table without the node's settings for ingress.
    pub(crate) fn proxy_table(&self) -> Table {
        let routes = if self.proxy_facts().is_ingress() { self.routes() } else { Vec::new() };
        let pages = if routes.is_empty() { BTreeMap::new() } else { self.traffic.pages.clone() };
        let (addresses, names, peers) = (self.addresses_here(), self.named_services(), self.proxy_peers());
        let table = Table { routes, peers, addresses, names, pages, proof: self.proof(), ..Table::default() };
        let called = table.called();
        let served = self.instances.services().filter(|name| !called.contains(name) && self.is_proxied(name));
        let upstream = |name: &ServiceName| Some((name.clone(), self.upstream(name, called.contains(name))?));
        let services = called.iter().copied().chain(served).filter_map(upstream).collect();
        Table { services, ..table }
    }

    /// The proxies of all other members. A proxy that is missing here is refused.
    fn proxy_peers(&self) -> BTreeMap<NodeName, Peer> {
        let peer = |member: &narun_crdt::admission::Peer| {
            let facts = self.reports.facts(&member.key)?.proxy?;
            let mut addresses: Vec<String> = Vec::new();
            for (host, _) in member.addresses.iter().filter_map(|address| address.rsplit_once(':')) {
                addresses.extend(Some(format!("{host}:{}", facts.tunnel_port)).filter(|it| !addresses.contains(it)));
            }
            Some((self.name_of(&member.key)?.clone(), Peer { key: facts.key, addresses }))
        };
        self.peers.iter().filter_map(|member| peer(member)).collect()
    }

    fn routes(&self) -> Vec<Route> {
        let api = self.traffic.api.as_ref().zip(self.config.proxy.api).map(|((host, tls), address)| Route {
            host: host.clone(),
            path: "/".to_owned(),
            methods: Vec::new(),
            tls: *tls != Tls::Off,
            service: None,
            action: Action::Api(address),
            body_bytes_max: None,
            // Terminals and waits are silent for a long time, and the API has its own limits.
            idle_seconds: 0,
            options: RouteOptions::default(),
            veiled: None,
        });
        let route = |(spec, route): (&ServiceSpec, &declared::Route)| {
            let (spec, served) = self.route_of_ready_runs(&spec.name, route).unwrap_or((spec, route));
            // Who may use a route never waits for an instance.
            let RouteOptions { basic_auth, allow, .. } = route.options.clone();
            let mut options = RouteOptions { basic_auth, allow, ..served.options.clone() };
            // A program that believes this header on one route must not get it from a load balancer's client on
            // another.
            if options.basic_auth.is_none() && spec.traffic.routes.iter().any(|it| it.options.basic_auth.is_some()) {
                options.request_headers.entry(USER_HEADER.to_owned()).or_default();
            }
            self.route(spec, &declared::Route { tls: route.tls.clone(), options, ..served.clone() })
        };
        self.traffic.winning().filter_map(route).chain(api).collect()
    }

    /// The earlier form of a route, while only instances of earlier revisions are ready. They may not understand a
    /// new prefix or protocol.
    fn route_of_ready_runs(
        &self,
        name: &ServiceName,
        route: &declared::Route,
    ) -> Option<(&ServiceSpec, &declared::Route)> {
        let service = self.services.get(name).filter(|_| matches!(route.target, Target::Forward { .. }))?;
        let reported = || self.reports.reports(name).flat_map(|(_, report)| &report.instances);
        let is_ready = |rev: &Rev| reported().any(|one| one.ready && one.launch_hash == rev.launch_hash);
        if is_ready(&service.current) {
            return None;
        }
        let spec = &*service.history.iter().find(|rev| is_ready(rev))?.spec;
        // Routes that differ only in their methods can have different access rules.
        let has_twin = service.current.spec.traffic.routes.iter().filter(|it| it.is_at(route)).count() > 1;
        let is_same = |earlier: &&declared::Route| {
            earlier.is_at(route)
                && (!has_twin || earlier.methods == route.methods)
                && !matches!(earlier.target, Target::Files { .. })
        };
        Some((spec, spec.traffic.routes.iter().find(is_same)?))
    }

    fn route(&self, spec: &ServiceSpec, route: &declared::Route) -> Option<Route> {
        let declared::Route { host, path, methods, target, tls, body_bytes_max, idle_seconds, options } = route.clone();
        let action = match (target, self.traffic.pages.get(&spec.name)) {
            (Target::Redirect { to, status }, _) => Action::Redirect { to, status },
            (_, Some(_)) => Action::Maintenance,
            (Target::Files { .. }, None) => Action::Files(self.static_files(self.services.get(&spec.name)?, route)),
            (Target::Upstream { server, strips_prefix }, None) => Action::Upstream { server, strips_prefix },
            (Target::Forward { port, strips_prefix, protocol }, None) => {
                Action::Forward { port: port.or_else(|| spec.default_port())?, strips_prefix, protocol }
            }
        };
        let (tls, service) = (tls != Tls::Off, Some(spec.name.clone()));
        Some(Route { host, path, methods, tls, service, action, body_bytes_max, idle_seconds, options, veiled: None })
    }

    /// The local runs of a service and, if this node calls the service, those on other nodes.
    fn upstream(&self, name: &ServiceName, is_called: bool) -> Option<Upstream> {
        let service = self.services.get(name)?;
        let local = |one: LocalRun| {
            let rev = service.history.iter().find(|rev| rev.launch_hash == one.launch_hash);
            let place = Place::Local(local_ports(&one, &rev.unwrap_or(&service.current).spec, &service.current.spec));
            Backend { instance: one.instance, run: one.run, place, is_draining: one.is_draining, is_starting: false }
        };
        let mut backends: Vec<Backend> = self.instances.backends(name).map(local).collect();
        // Health checks in an app may depend on each other's names.
        let is_named = self.is_named(name) && service.current.spec.wants_own_network();
        let starting = self.instances.starting(name).filter(|_| is_named).map(local);
        backends.extend(starting.map(|backend| Backend { is_starting: true, ..backend }));
        if is_called {
            backends.extend(self.remote_backends(service, is_named));
        }
        // No instance of a stopped service is worth waiting for.
        let hold_seconds = if service.wants_instances() { service.current.spec.traffic.hold_seconds } else { 0 };
        let checked = service.wants_instances().then(|| self.used_ports(service).into_iter().collect());
        let is_overdue = is_called && !backends.iter().any(Backend::is_ready) && self.outcomes(service).has_verdict();
        Some(Upstream { backends, hold_seconds, checked, is_overdue })
    }

    fn remote_backends(&self, service: &Service, with_starting: bool) -> Vec<Backend> {
        let reported = self.reports.reports(&service.name);
        let reported = reported.flat_map(|(node, report)| report.instances.iter().map(move |one| (node, one)));
        let (ready, others): (Vec<_>, Vec<_>) =
            reported.partition(|(_, one)| one.ready && one.state() == State::Running);
        let is_starting =
            |one: &InstanceReport| one.pid.is_some() && matches!(one.state(), State::Starting | State::Running);
        let starting = others.into_iter().filter(|(node, one)| with_starting && self.is_up(node) && is_starting(one));
        // Under any other placement, each node has its own indices.
        let can_move = matches!(service.current.spec.placement, Placement::Cluster { .. });
        let up: BTreeSet<u32> = ready.iter().filter(|(node, _)| self.is_up(node)).map(|(_, one)| one.index).collect();
        let backend = |(node, one): (&NodeKey, &InstanceReport)| {
            let is_replaced = (can_move && !self.is_up(node) && up.contains(&one.index))
                || self.is_superseded(service, one.index, node);
            let name = self.name_of(node).filter(|_| *node != self.me && !is_replaced)?;
            let instance = InstanceId { service: service.name.clone(), index: one.index };
            let place = Place::Remote(name.clone());
            Some(Backend { instance, run: one.run?, place, is_draining: false, is_starting: !one.ready })
        };
        ready.into_iter().chain(starting).filter_map(backend).collect()
    }
}

/// The TCP ports that belong to a run. The proxy connects to no other port of the host.
pub(crate) fn local_ports(run: &LocalRun, spec: &ServiceSpec, current: &ServiceSpec) -> LocalPorts {
    let (own_network, loopback) = (run.address.map(IpAddr::V4), IpAddr::V4(Ipv4Addr::LOCALHOST));
    let ports = spec.ports.iter().filter(|port| port.protocol == Protocol::Tcp).filter_map(|port| {
        let given = run.ports.iter().find(|given| given.name == port.name)?;
        Some((port.name.clone(), SocketAddr::new(own_network.unwrap_or(loopback), given.inner()?)))
    });
    let sockets = spec.sockets.iter().filter(|socket| socket.protocol == Protocol::Tcp).map(|socket| {
        let ip = Some(socket.address.ip()).filter(|ip| !ip.is_unspecified());
        (socket.name.clone(), SocketAddr::new(ip.unwrap_or(loopback), socket.address.port()))
    });
    LocalPorts { named: sockets.chain(ports).collect(), own_network, renamed: renamed_ports(spec, current) }
}

/// The ports to which the routes of a specification forward.
pub(crate) fn routed_ports(spec: &ServiceSpec) -> impl Iterator<Item = (&declared::Route, Port)> {
    spec.traffic.routes.iter().filter_map(|route| match &route.target {
        Target::Forward { port, .. } => Some((route, port.clone().or_else(|| spec.default_port())?)),
        Target::Redirect { .. } | Target::Files { .. } | Target::Upstream { .. } => None,
    })
}

/// For each port of `current` that a run of `old` lacks, the port that had its routes or was the default of `connect`.
/// Without this, a rollout that renames a port would cut off the old runs before any new one is ready.
fn renamed_ports(old: &ServiceSpec, current: &ServiceSpec) -> BTreeMap<Port, Port> {
    if std::ptr::eq(old, current) {
        return BTreeMap::new();
    }
    let mut candidates: BTreeMap<Port, BTreeSet<Port>> = BTreeMap::new();
    for (route, port) in routed_ports(current) {
        let before = routed_ports(old).filter(|(other, _)| other.overlaps(route));
        candidates.entry(port).or_default().extend(before.map(|(_, port)| port));
    }
    if let Some(port) = current.default_port() {
        let before = old.default_port().filter(|port| !current.has_port(port));
        candidates.entry(port).or_insert_with(|| before.into_iter().collect());
    }
    let is_missing = |port: &Port| match port {
        // All numbers belong to a run with its own network, but only its routes show where it listens.
        Port::Number(_) if old.wants_own_network() => routed_ports(old).all(|(_, routed)| routed != *port),
        _ => !old.has_port(port),
    };
    let unambiguous = candidates.into_iter().filter(|(port, before)| before.len() == 1 && is_missing(port));
    unambiguous.filter_map(|(port, mut before)| Some((port, before.pop_first()?))).collect()
}
