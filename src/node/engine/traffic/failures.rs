//! The problems of routes, of `connect` and of ingress nodes that follow from the reports of the proxies. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{NodeKey, NodeName, ServiceName};
use narun_core::paths::{Paths, RouteKey, RunPort, Symptom};
use narun_core::traffic::{FailureCause, Port};

use super::claims::location;
use super::connect::port_text;
use super::view::{RouteState, RouteView};
use crate::ClusterState;
use crate::cluster::links::list;
use crate::view::{NodeStatus, Problem, ProblemCode};

/// Why traffic to a service fails. Earlier variants explain later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause<'a> {
    Unusable(&'a RouteKey, &'a str),
    Vacant,
    Closed(&'a RunPort, &'a str),
    Stranded,
    Requests(&'a RouteKey, Symptom),
}

/// The causes of each service, with the nodes that report them.
pub(super) struct Failures<'a>(BTreeMap<&'a ServiceName, BTreeMap<Cause<'a>, BTreeSet<&'a NodeKey>>>);

impl ClusterState {
    pub(super) fn traffic_failures(&self) -> Failures<'_> {
        let mut found: BTreeMap<_, BTreeMap<_, BTreeSet<_>>> = BTreeMap::new();
        for (node, Paths { stranded, vacant, closed, failing, unusable, .. }) in self.live_paths() {
            let causes = (vacant.iter().map(|name| (name, Cause::Vacant)))
                .chain(closed.iter().map(|(port, error)| (&port.instance.service, Cause::Closed(port, error))))
                .chain(unusable.iter().map(|(route, why)| (&route.service, Cause::Unusable(route, why))))
                .chain(stranded.iter().map(|name| (name, Cause::Stranded)))
                .chain(failing.iter().map(|(route, symptom)| (&route.service, Cause::Requests(route, *symptom))));
            for (name, cause) in
                causes.filter(|(name, _)| self.services.get(name).is_some_and(|it| it.wants_instances()))
            {
                found.entry(name).or_default().entry(cause).or_default().insert(node);
            }
        }
        Failures(found)
    }

    /// The first cause for which a route fails, and the nodes that report it.
    pub(super) fn failure_of_route<'a>(&self, all: &'a Failures<'a>, route: &RouteView) -> Option<Found<'a>> {
        let causes = all.0.get(route.service.as_ref()?)?;
        causes.iter().find_map(|(cause, nodes)| {
            let ingress = || nodes.iter().copied().filter(|node| self.has_ingress(node)).collect();
            let nodes: Vec<&NodeKey> = match cause {
                Cause::Closed(closed, _) if route.port == Some(port_text(&closed.port)) => {
                    nodes.iter().copied().collect()
                }
                Cause::Requests(key, _) | Cause::Unusable(key, _)
                    if (&key.host, &key.path) == (&route.host, &route.path) =>
                {
                    ingress()
                }
                Cause::Vacant | Cause::Stranded if route.port.is_some() => ingress(),
                _ => Vec::new(),
            };
            (!nodes.is_empty()).then_some(Found { cause: *cause, nodes })
        })
    }

    /// One problem for the routes of each service, one for its `connect`, and those of nodes.
    pub(super) fn path_problems(&self, routes: &[RouteView]) -> Vec<Problem> {
        let all = self.traffic_failures();
        let mut problems = self.node_path_problems();
        let mut failing: BTreeMap<&ServiceName, Vec<&RouteView>> = BTreeMap::new();
        for route in routes.iter().filter(|route| route.state == RouteState::Failing) {
            route.service.iter().for_each(|name| failing.entry(name).or_default().push(route));
        }
        for (name, routes) in failing {
            let Some(found) = self.failure_of_route(&all, routes[0]) else { continue };
            let first = location(&routes[0].host, &routes[0].path);
            let what = match routes.len() {
                1 => format!("the route `{first}` fails"),
                count => format!("the route `{first}` and {} more fail", count - 1),
            };
            problems.push(self.explain(name, ProblemCode::RouteFailing, &what, &found));
        }
        for (name, causes) in &all.0 {
            let ports: Vec<Port> = self.connected_ports(name).collect();
            let found = causes.iter().find_map(|(cause, nodes)| {
                let is_affected = |node: &&NodeKey| match cause {
                    Cause::Closed(closed, _) => ports.contains(&closed.port),
                    Cause::Vacant | Cause::Stranded => self.connects_from(node, name),
                    Cause::Requests(..) | Cause::Unusable(..) => false,
                };
                let nodes: Vec<&NodeKey> = nodes.iter().copied().filter(is_affected).collect();
                (!nodes.is_empty()).then_some(Found { cause: *cause, nodes })
            });
            let what = "connections from other services fail";
            problems.extend(found.map(|found| self.explain(name, ProblemCode::ConnectFailing, what, &found)));
        }
        problems
    }

    fn node_path_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut unreached: BTreeMap<&NodeName, (BTreeSet<&NodeName>, &str)> = BTreeMap::new();
        for (node, paths) in self.live_paths().filter_map(|(node, paths)| Some((self.name_of(node)?, paths))) {
            problems.extend(paths.listener.iter().map(|error| {
                Problem {
                    subject: node.to_string(),
                    code: ProblemCode::IngressFailing,
                    message: format!("its ingress port does not respond on its own host: {error}"),
                    hint:
                        "check the host's firewall; `narun logs narun.proxy --stream stderr` shows the proxy's errors"
                            .into(),
                }
            }));
            for (peer, error) in &paths.unreached {
                unreached.entry(peer).or_insert((BTreeSet::new(), error)).0.insert(node);
            }
        }
        problems.extend(unreached.into_iter().filter_map(|(name, (callers, error))| {
            // A member that is down has a problem of its own.
            let node = self.nodes.by_name(name)?.key;
            let facts = self.reports.facts(&node).filter(|_| self.nodes.status(&node).0 == NodeStatus::Alive)?;
            Some(Problem {
                subject: name.to_string(),
                code: ProblemCode::TunnelUnreachable,
                message: format!("its instances get no traffic from {}: {error}", list(&callers)),
                hint: match facts.proxy {
                    Some(proxy) => format!("let the other nodes reach TCP port {} of this host", proxy.tunnel_port),
                    None => "upgrade narun on this node".to_owned(),
                },
            })
        }));
        problems
    }

    /// The message names no other service, which a token may not see.
    fn explain(&self, name: &ServiceName, code: ProblemCode, what: &str, found: &Found<'_>) -> Problem {
        let nodes = list(&found.nodes.iter().filter_map(|node| self.name_of(node)).collect());
        let output = format!("`narun logs {name} --tail 20` shows the program's output");
        let (why, hint) = match found.cause {
            Cause::Unusable(_, why) => (
                format!("on {nodes}, {why}"),
                format!(
                    "a secret or a server counts once it is corrected; other files or routes need a deploy of `{name}`"
                ),
            ),
            Cause::Vacant => ("no instance is ready".to_owned(), format!("`narun why {name}` shows the instances")),
            Cause::Closed(RunPort { instance, port, .. }, error) => (
                format!("`{instance}` on {nodes} accepts no connections on port `{}` ({error})", port_text(port)),
                format!("the program must listen there, on that address or on all; {output}"),
            ),
            Cause::Stranded => {
                let homes = list(&self.ready_nodes(name).filter_map(|node| self.name_of(node)).collect());
                let hint =
                    "check that those nodes are up, and that their tunnel port is open; `narun node info` shows it";
                (format!("{nodes} cannot reach the instances on {homes}"), hint.to_owned())
            }
            Cause::Requests(_, symptom) => {
                let (how, hint) = match symptom {
                    Symptom::ServerError => ("the program responds with status 5xx", output),
                    Symptom::Abandoned | Symptom::Proxy(FailureCause::Timeout) => {
                        ("the program does not respond", format!("a `health` check restarts a hung program; {output}"))
                    }
                    Symptom::Proxy(cause) => (cause_text(cause), format!("`narun why {name}` shows the last error")),
                };
                (format!("for a high share of the requests on {nodes}, {how}"), hint)
            }
        };
        Problem { subject: name.to_string(), code, message: format!("{what}: {why}"), hint }
    }
}

pub(super) struct Found<'a> {
    cause: Cause<'a>,
    nodes: Vec<&'a NodeKey>,
}

fn cause_text(cause: FailureCause) -> &'static str {
    match cause {
        FailureCause::NoInstance | FailureCause::Maintenance => "no instance is ready",
        FailureCause::Refused => "the connection fails",
        FailureCause::Unreachable => "the instance's node is unreachable",
        FailureCause::BadResponse | FailureCause::Timeout => "the program sends no valid response",
        FailureCause::Overloaded => "the proxy is at one of its limits",
    }
}
