//! The routes as users see them, and the problems of routes and `connect`. Pure.

use std::collections::BTreeSet;

use narun_core::ids::ServiceName;
use narun_spec::traffic::{Route, Target, Tls};

use super::claims::location;
use super::connect::port_text;
use super::ingress::TURN_ON;
use crate::ClusterState;
use crate::view::{Problem, ProblemCode};

/// A route of a service or of the API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteView {
    pub host: String,
    pub path: String,
    /// Empty for all methods.
    pub methods: Vec<String>,
    /// `None` for the API's route.
    pub service: Option<ServiceName>,
    /// The name or number of the port that gets the requests.
    pub port: Option<String>,
    /// The target of a redirect.
    pub redirect: Option<String>,
    /// The directory of the release that is served.
    pub files: Option<String>,
    /// The server outside the cluster.
    pub upstream: Option<String>,
    pub tls: Tls,
    pub state: RouteState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RouteState {
    Active,
    /// A path of its requests is broken, or a high share of them fails.
    Failing,
    Maintenance,
    /// An earlier claim holds the host and path.
    Conflict,
    /// No member has ingress for the route's protocol.
    NoIngress,
}

impl RouteState {
    /// The word in tables and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Failing => "failing",
            Self::Maintenance => "maintenance",
            Self::Conflict => "conflict",
            Self::NoIngress => "no-ingress",
        }
    }
}

impl RouteView {
    /// Whether the route redirects to a path below its own that no other route serves. A specification cannot be
    /// refused for that, because the other route may belong to another service.
    fn loops(&self, all: &[Self]) -> bool {
        let Some(to) = self.redirect.as_deref() else { return false };
        let (scheme, to) = to.split_once("://").unwrap_or(("", to));
        let covers = |route: &Self| {
            let rest = to.strip_prefix(&location(&route.host, &route.path));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let leaves_route = scheme == "https" && self.tls == Tls::Off;
        !leaves_route && covers(self) && !all.iter().any(|other| other.path.len() > self.path.len() && covers(other))
    }
}

impl ClusterState {
    /// All routes, by host and path.
    pub(crate) fn route_views(&self) -> Vec<RouteView> {
        if self.traffic.routed.is_empty() && self.traffic.api.is_none() {
            return Vec::new();
        }
        let proxies = || self.nodes.members().keys().filter_map(|node| self.reports.facts(node)?.proxy);
        let (has_http, has_https) = (proxies().any(|it| it.http.is_some()), proxies().any(|it| it.https.is_some()));
        let state = |tls: &Tls| match if *tls == Tls::Off { has_http } else { has_https } {
            true => RouteState::Active,
            false => RouteState::NoIngress,
        };
        let failures = self.traffic_failures();
        let of_services = self.traffic.declared().map(|(spec, route)| {
            let Route { host, path, methods, target, tls, .. } = route.clone();
            let (mut port, mut redirect, mut files, mut upstream) = (None, None, None, None);
            match target {
                Target::Forward { port: given, .. } => {
                    port = given.or_else(|| spec.default_port()).as_ref().map(port_text);
                }
                Target::Redirect { to, .. } => redirect = Some(to),
                Target::Files { dir, .. } => files = Some(dir),
                Target::Upstream { server, .. } => upstream = Some(server.to_string()),
            }
            let is_awaited = self.traffic.holder(route).is_some_and(|it| self.awaits_route(&spec.name, it, route));
            let state = match state(&tls) {
                _ if !self.traffic.holds(&spec.name, route) && !is_awaited => RouteState::Conflict,
                RouteState::Active if redirect.is_none() && self.traffic.pages.contains_key(&spec.name) => {
                    RouteState::Maintenance
                }
                state => state,
            };
            let view = RouteView {
                host,
                path,
                methods,
                service: Some(spec.name.clone()),
                port,
                redirect,
                files,
                upstream,
                tls,
                state,
            };
            let fails = state == RouteState::Active && self.failure_of_route(&failures, &view).is_some();
            if fails { RouteView { state: RouteState::Failing, ..view } } else { view }
        });
        let api = self.traffic.api.clone().map(|(host, tls)| RouteView {
            host,
            path: "/".to_owned(),
            methods: Vec::new(),
            service: None,
            port: None,
            redirect: None,
            files: None,
            upstream: None,
            state: state(&tls),
            tls,
        });
        let mut routes: Vec<RouteView> = of_services.chain(api).collect();
        routes.sort_by(|a, b| (&a.host, &a.path).cmp(&(&b.host, &b.path)));
        routes
    }

    /// One problem of each kind for each service. The messages name no other service, which a token may not see.
    pub(crate) fn traffic_problems(&self, routes: &[RouteView]) -> Vec<Problem> {
        let (mut problems, mut reported) = (self.path_problems(routes), BTreeSet::new());
        let mut report = |subject: &str, code: ProblemCode, message: String, hint: &str| {
            if reported.insert((subject.to_owned(), code.clone())) {
                problems.push(Problem { subject: subject.to_owned(), code, message, hint: hint.to_owned() });
            }
        };
        for route @ RouteView { host, path, service, tls, state, .. } in routes {
            let subject = service.as_ref().map_or(host.as_str(), ServiceName::as_str);
            let not_served = |why: &str| format!("the route `{}` is not served: {why}", location(host, path));

            match state {
                RouteState::Conflict => {
                    let hint = "remove one of the two routes; `narun route list` shows both";
                    report(subject, ProblemCode::RouteConflict, not_served("another route has claimed it"), hint);
                }
                RouteState::NoIngress => {
                    let why = format!("no node has ingress for {}", if *tls == Tls::Off { "HTTP" } else { "HTTPS" });
                    report(subject, ProblemCode::NoIngress, not_served(&why), TURN_ON);
                }
                RouteState::Active
                    if service.is_none() && self.proxy_facts().is_ingress() && self.config.proxy.api.is_none() =>
                {
                    let text = not_served("this node has ingress, but its API does not listen on loopback");
                    let hint = "start the node with `--http 127.0.0.1:7471`";
                    report(self.config.name.as_str(), ProblemCode::ApiNotRouted, text, hint);
                }
                RouteState::Active if route.loops(routes) => {
                    let text = format!("the route `{}` redirects to itself without end", location(host, path));
                    let hint = "add a route for the path in `redirect`, or change `redirect`";
                    report(subject, ProblemCode::RedirectLoop, text, hint);
                }
                RouteState::Active | RouteState::Failing | RouteState::Maintenance => {}
            }
        }
        for caller in self.traffic.targets.keys().filter_map(|name| self.services.get(name)) {
            for entry in caller.current.spec.traffic.connect.iter().filter(|_| !caller.current.revision.stopped) {
                let Err(why) = self.port_of(entry) else { continue };
                let text = format!("connects to `{}`, which {why}", entry.service);
                let hint = "deploy that service with the port in `ports`, or change `connect`";
                report(caller.name.as_str(), ProblemCode::NoConnectTarget, text, hint);
            }
        }
        problems
    }
}
