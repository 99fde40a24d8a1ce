//! What follows from the [`Paths`] that the proxies report: for rollouts, and for this node's health path. Pure.
//!
//! Nothing waits for a node without a report, such as one that runs 0.13.

use std::collections::BTreeSet;

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::paths::Paths;
use narun_core::traffic::{Backend, Port, Table};
use narun_crdt::roster::State;
use narun_spec::traffic::Target;

use super::table::routed_ports;
use crate::ClusterState;
use crate::services::Service;
use crate::services::placement::Drain;

impl ClusterState {
    /// The reports of the members that are up. That of any other member is stale.
    pub(super) fn live_paths(&self) -> impl Iterator<Item = (&NodeKey, &Paths)> {
        self.reports.paths().iter().filter(|(node, _)| **node == self.me || self.is_up(node))
    }

    pub(super) fn has_ingress(&self, node: &NodeKey) -> bool {
        self.reports.facts(node).and_then(|facts| facts.proxy).is_some_and(|proxy| proxy.is_ingress())
    }

    /// The ports to which the routes of a service and the `connect` of its callers lead.
    pub(super) fn used_ports(&self, service: &Service) -> BTreeSet<Port> {
        let routed = routed_ports(&service.current.spec).map(|(_, port)| port);
        routed.chain(self.connected_ports(&service.name)).collect()
    }

    /// The nodes that report a ready instance of a service.
    pub(super) fn ready_nodes(&self, name: &ServiceName) -> impl Iterator<Item = &NodeKey> {
        let reports = self.reports.reports(name);
        reports.filter(|(_, report)| report.instances.iter().any(|one| one.ready)).map(|(node, _)| node)
    }

    /// The ports that work on a ready instance of an earlier revision. An update must not lose them.
    pub(crate) fn working_ports(&self, service: &Service) -> Vec<Port> {
        let (name, current) = (&service.name, service.current.launch_hash);
        let reported = self.reports.reports(name).filter(|(node, _)| **node != self.me && self.is_up(node));
        let remote = reported.flat_map(|(node, report)| {
            let ready = report.instances.iter().filter(|one| one.ready && one.state() == State::Running);
            ready.filter_map(move |one| Some((node, one.run?, one.launch_hash)))
        });
        let local = self.instances.backends(name).filter(|run| !run.is_draining);
        let earlier = remote.chain(local.map(|run| (&self.me, run.run, run.launch_hash))).filter(|it| it.2 != current);
        let earlier: Vec<(&Paths, RunId, _)> = earlier
            .filter_map(|(node, run, hash)| {
                Some((
                    self.reports.paths().get(node)?,
                    run,
                    service.history.iter().find(|rev| rev.launch_hash == hash)?,
                ))
            })
            .collect();
        if earlier.is_empty() {
            return Vec::new();
        }
        let works = |port: &Port| {
            earlier.iter().any(|(paths, run, rev)| {
                rev.spec.has_port(port) && !paths.closed.keys().any(|closed| closed.run == *run && closed.port == *port)
            })
        };
        self.used_ports(service).into_iter().filter(works).collect()
    }

    /// Whether every proxy that reaches a service on this node also reaches `node`, so that the service can move there.
    pub(crate) fn paths_follow_to(&self, service: &ServiceName, node: &NodeKey) -> bool {
        let (Some(from), Some(to)) = (self.name_of(&self.me), self.name_of(node)) else { return true };
        let is_left_behind = |(caller, paths): (&NodeKey, &Paths)| {
            let has_worked = *caller == self.me || paths.reached.contains(from);
            has_worked && caller != node && !paths.reached.contains(to) && self.calls(caller, service)
        };
        *node == self.me || !self.live_paths().any(is_left_behind)
    }

    /// Whether a node's proxy sends requests or connections to a service.
    fn calls(&self, node: &NodeKey, service: &ServiceName) -> bool {
        (self.has_ingress(node) && self.gets_requests(service))
            || self.connects_from(node, service)
            || self.resolves_on(node, service)
    }

    /// Whether a route forwards requests to a service.
    fn gets_requests(&self, name: &ServiceName) -> bool {
        let mut routes = self.traffic.routed.get(name).into_iter().flat_map(|spec| &spec.traffic.routes);
        !self.traffic.pages.contains_key(name)
            && routes.any(|route| matches!(route.target, Target::Forward { .. }) && self.traffic.holds(name, route))
    }

    /// Whether load balancers should prefer the other ingress nodes, because this one cannot reach some instances or
    /// has a broken port. Of the ingress nodes that see each other, at least one is never cut off.
    pub(super) fn is_cut_off(&self, own: &Paths, table: &Table) -> bool {
        let lacks_service = !own.stranded.is_empty() || self.lacks_singleton(table);
        if !lacks_service && !own.has_broken_port() {
            return false;
        }
        let members = self.nodes.members();
        let others = || members.keys().filter(|node| **node != self.me && self.has_ingress(node));
        let does_better = |other: &NodeKey| {
            let is_candidate = self.is_up(other) && self.drain_of(other) == Drain::No;
            let Some(theirs) = self.reports.paths().get(other).filter(|_| is_candidate) else { return false };
            let mut only_here = own.stranded.difference(&theirs.stranded);
            !theirs.has_broken_port()
                && theirs.stranded.is_subset(&own.stranded)
                && (own.has_broken_port() || only_here.any(|service| self.has_path(other, service)))
        };
        // A minority takes itself to be the side that is cut off. Half of the members do if they have nothing to lose.
        let seen = members.keys().filter(|node| **node == self.me || self.is_up(node)).count();
        let serves_nothing =
            || self.traffic.routed.keys().all(|it| !self.gets_requests(it) || own.stranded.contains(it));
        let is_isolated = seen * 2 < members.len() || (seen * 2 == members.len() && serves_nothing());
        others().any(|other| does_better(other) || (is_isolated && lacks_service && !self.is_up(other)))
    }

    /// Whether this node calls a singleton that should run and has no ready instance. A minority has none, wherever
    /// the majority runs it.
    fn lacks_singleton(&self, table: &Table) -> bool {
        let should_run = |it: &Service| it.current.spec.singleton && it.wants_instances();
        let is_ready = |name| table.services.get(name).is_some_and(|it| it.backends.iter().any(Backend::is_ready));
        table.called().into_iter().any(|name| self.services.get(name).is_some_and(should_run) && !is_ready(name))
    }

    /// Whether a request to an ingress node can reach a service without this node: directly, or through a program on
    /// another node that calls the service.
    fn has_path(&self, ingress: &NodeKey, service: &ServiceName) -> bool {
        let reaches = |from: &NodeKey, to: &NodeKey| {
            let (paths, name) = (self.reports.paths().get(from), self.name_of(to));
            *to != self.me && (from == to || paths.zip(name).is_some_and(|(paths, to)| paths.reached.contains(to)))
        };
        self.live_paths().any(|(caller, paths)| {
            (caller == ingress || (reaches(ingress, caller) && self.calls(caller, service)))
                && !paths.stranded.contains(service)
                && self.ready_nodes(service).any(|home| self.is_up(home) && reaches(caller, home))
        })
    }
}
