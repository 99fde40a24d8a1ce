//! The fields for traffic to and from a service: `routes`, `connect` and their time limits. Pure.
//!
//! `route` and `options` read one route, and `address` normalizes its host, path and redirect.

pub mod address;
pub(crate) mod options;
mod route;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use serde_json::{Map, Value, json};

use narun_core::confinement::{Network, Protocol as Transport};
use narun_core::ids::ServiceName;
use narun_core::traffic::Port;

use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};
use crate::{ServiceSpec, ports};

pub(crate) use route::FIELDS as ROUTE_FIELDS;
pub use route::{IDLE_SECONDS, Route, Target, Tls};

/// The maximum number of routes of one service. Every proxy holds all routes of the cluster.
pub(crate) const ROUTES_MAX: usize = 100;

/// The maximum length of `connect`: every other part of the largest app.
pub(crate) const CONNECT_MAX: usize = 100;

/// The default of `drainSeconds`.
pub const DRAIN_SECONDS: u32 = 30;

/// The default of `holdSeconds`.
pub const HOLD_SECONDS: u32 = 10;

/// The maximum of `drainSeconds` and `holdSeconds`.
pub(crate) const WAIT_SECONDS_MAX: u64 = narun_core::proxy::DRAIN_MAX.as_secs();

/// The prefix of the variables of `connect`.
const VARIABLE_PREFIX: &str = "NARUN_CONNECT_";

/// How requests and connections reach a service, and which services it reaches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Traffic {
    /// No two of them overlap. Changing them does not replace instances.
    pub routes: Vec<Route>,
    pub connect: Vec<Connect>,
    /// How long a stop waits for open requests.
    pub drain_seconds: u32,
    /// How long a request or a connection waits for a ready instance.
    pub hold_seconds: u32,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { routes: Vec::new(), connect: Vec::new(), drain_seconds: DRAIN_SECONDS, hold_seconds: HOLD_SECONDS }
    }
}

/// A service that the program connects to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connect {
    /// The name in the cluster, such as `shop-db`.
    pub service: ServiceName,
    /// The name in variables and in an instance's own network, such as `db` in the app `shop`.
    pub name: ServiceName,
    /// `None` means the service's [default port](ServiceSpec::default_port).
    pub port: Option<Port>,
}

impl Traffic {
    /// A note for a protected route whose other methods reach the program through a route that has no protection.
    pub fn open_methods_note(&self) -> Option<String> {
        let is_protected = |route: &Route| route.options.basic_auth.is_some() || !route.options.allow.is_empty();
        let is_open_for = |route: &Route, other: &Route| {
            let below = route.path.strip_prefix(other.path.trim_end_matches('/'));
            let covers = other.host == route.host && below.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            covers && other.methods.is_empty()
        };
        let mut partial = self.routes.iter().filter(|route| is_protected(route) && !route.methods.is_empty());
        let route = partial.find(|route| {
            let next = self.routes.iter().filter(|other| is_open_for(route, other)).max_by_key(|it| it.path.len());
            next.is_some_and(|next| !is_protected(next) && matches!(next.target, Target::Forward { .. }))
        })?;
        Some(format!(
            "`{}{}` is protected only for {}; other methods reach it through an open route",
            route.host,
            route.path,
            route.methods.join(", ")
        ))
    }

    /// The prefixes of the `_HOST`, `_PORT` and `_ADDRESS` variables, each with its target. The first entry for `db`
    /// has `NARUN_CONNECT_DB`, and an entry `db:admin` has `NARUN_CONNECT_DB_ADMIN`, so one entry can have both.
    pub fn connect_variables(&self) -> Vec<(String, &Connect)> {
        let prefix = |name: &str| format!("{VARIABLE_PREFIX}{}", name.to_uppercase().replace(['-', '.'], "_"));
        let mut variables = Vec::new();
        for (at, entry) in self.connect.iter().enumerate() {
            if !self.connect[..at].iter().any(|earlier| earlier.name == entry.name) {
                variables.push((prefix(entry.name.as_str()), entry));
            }
            let port = entry.port.as_ref().map(port_text);
            variables.extend(port.map(|port| (prefix(&format!("{}_{port}", entry.name)), entry)));
        }
        variables
    }
}

impl ServiceSpec {
    /// The port of a route or a `connect` that names none: the first TCP entry of `ports`, or else of `sockets`.
    pub fn default_port(&self) -> Option<Port> {
        self.tcp_ports().next().map(|name| Port::Named(name.clone()))
    }

    /// The names of the TCP entries of `ports` and `sockets`.
    pub fn tcp_ports(&self) -> impl Iterator<Item = &String> {
        let ports = self.ports.iter().filter(|port| port.protocol == Transport::Tcp).map(|port| &port.name);
        ports.chain(self.sockets.iter().filter(|socket| socket.protocol == Transport::Tcp).map(|socket| &socket.name))
    }

    /// Whether a proxy can reach this port of the service's instances.
    pub fn has_port(&self, port: &Port) -> bool {
        match port {
            Port::Named(name) => self.tcp_ports().any(|known| known == name),
            Port::Number(_) if self.wants_own_network() => true,
            Port::Number(number) => {
                let fixed = self.ports.iter().filter(|port| port.protocol == Transport::Tcp);
                let held = self.sockets.iter().filter(|socket| socket.protocol == Transport::Tcp);
                let mut numbers = fixed.filter_map(|port| port.port).chain(held.map(|socket| socket.address.port()));
                numbers.any(|known| known == *number)
            }
        }
    }
}

/// Parses the name or the number of a port.
pub(crate) fn port(text: &str) -> Result<Port, String> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return ports::check_name(text).map(|()| Port::Named(text.to_owned()));
    }
    let number = text.parse().ok().filter(|number| *number != 0);
    number.map(Port::Number).ok_or_else(|| format!("invalid port `{}`; expected 1 to 65535", shortened(text)))
}

fn port_text(port: &Port) -> String {
    match port {
        Port::Named(name) => name.clone(),
        Port::Number(number) => number.to_string(),
    }
}

/// Parses an entry of `connect`: `[NAME=]SERVICE[:PORT]`.
pub(crate) fn connect(text: &str) -> Result<Connect, String> {
    let named = |name: &str| ServiceName::new(name).map_err(|error| error.to_string());
    let (name, target) = text.split_once('=').map_or((None, text), |(name, target)| (Some(name), target));
    let (service, number) = target.split_once(':').map_or((target, None), |(service, port)| (service, Some(port)));
    let service = named(service)?;
    let name = name.map_or_else(|| Ok(service.clone()), named)?;
    Ok(Connect { service, name, port: number.map(port).transpose()? })
}

impl fmt::Display for Connect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name != self.service {
            write!(out, "{}=", self.name)?;
        }
        write!(out, "{}", self.service)?;
        self.port.as_ref().map_or(Ok(()), |port| write!(out, ":{}", port_text(port)))
    }
}

/// Reads the fields. Values that were already reported as invalid count as omitted.
pub(crate) fn read(top: &Fields, mistakes: &mut Vec<Mistake>) -> Traffic {
    let seconds = |name, default| tree::whole(top, name).and_then(|it| u32::try_from(it).ok()).unwrap_or(default);
    let mut traffic = Traffic {
        drain_seconds: seconds("drainSeconds", DRAIN_SECONDS),
        hold_seconds: seconds("holdSeconds", HOLD_SECONDS),
        ..Traffic::default()
    };
    let mut positions = Vec::new();
    for (at, node) in tree::list(top, "routes").iter().enumerate().take(ROUTES_MAX) {
        let path = format!("routes[{at}]");
        let Node::Map(given) = node else { continue };
        let Some(route) = route::read(given, &path, mistakes) else { continue };
        let conflict = traffic.routes.iter().zip(&positions).find_map(|(other, at)| Some((route.conflict(other)?, at)));
        match conflict {
            Some((conflict, other)) => mistakes.push(Mistake::new(path, format!("{conflict} `routes[{other}]`"))),
            None => {
                traffic.routes.push(route);
                positions.push(at);
            }
        }
    }
    for (at, node) in tree::list(top, "connect").iter().enumerate().take(CONNECT_MAX) {
        let Some(Ok(entry)) = node.text().map(connect) else { continue };
        let is_in_use =
            |other: &Connect| other.name == entry.name && (other.service != entry.service || entry.port.is_none());
        let mut is_repeated = traffic.connect.iter().any(is_in_use);
        let name = entry.to_string();
        traffic.connect.push(entry);
        let variables = traffic.connect_variables();
        let distinct: BTreeSet<&String> = variables.iter().map(|(prefix, _)| prefix).collect();
        is_repeated |= distinct.len() < variables.len();
        if is_repeated {
            traffic.connect.pop();
            let message = format!("`{name}` would set the same variables as an earlier entry");
            mistakes.push(Mistake::new(format!("connect[{at}]"), message));
        }
    }
    traffic
}

/// Checks that each route leads to a port of the service, and that the program shares a network with a proxy.
pub(crate) fn between_fields(spec: &ServiceSpec) -> Vec<Mistake> {
    let wrong = |(at, route): (usize, &Route)| {
        let Target::Forward { port, .. } = &route.target else { return None };
        let message = match port {
            Some(port) if spec.has_port(port) => return None,
            None if spec.default_port().is_some() => return None,
            None if spec.wants_own_network() => "missing; set the port on which the program listens".to_owned(),
            None => "missing; declare a port, as in `ports: [{name: http}]`".to_owned(),
            Some(Port::Named(name)) => format!("`{name}` is not a TCP port in `ports` or `sockets`"),
            Some(Port::Number(number)) => {
                format!("`{number}` is not a port of this service; add `ports: [{{name: http, port: {number}}}]`")
            }
        };
        Some(Mistake::new(format!("routes[{at}].port"), message))
    };
    let Traffic { routes, connect, .. } = &spec.traffic;
    let forwards = routes.iter().any(|route| matches!(route.target, Target::Forward { .. }));
    // A socket belongs to the host's network, in whichever network the program runs.
    let needs_network = [("routes", forwards && spec.sockets.is_empty()), ("connect", !connect.is_empty())];
    let isolated = needs_network.into_iter().filter(|(_, is_set)| *is_set && spec.confinement.network != Network::Host);
    let isolated = isolated.map(|(name, _)| Mistake::new(name, "conflicts with `nonet` and `networkNamespacePath`"));
    routes.iter().enumerate().filter_map(wrong).chain(isolated).collect()
}

/// Finds an argument or variable that refers to a `connect` variable which narun would not set.
pub(crate) fn unknown(spec: &ServiceSpec) -> Option<Mistake> {
    let known = spec.traffic.connect_variables();
    let is_known = |name: &str| {
        let prefix = ["_HOST", "_PORT", "_ADDRESS"].into_iter().find_map(|suffix| name.strip_suffix(suffix));
        known.iter().any(|(known, _)| Some(known.as_str()) == prefix)
    };
    let args = spec.args.iter().enumerate().map(|(at, text)| (format!("args[{at}]"), String::new(), text));
    let env = spec.env.iter().enumerate();
    let env = env.map(|(at, it)| (format!("env[{at}].value"), format!("`{}` of `{}` ", it.name, spec.name), &it.value));
    args.chain(env).find_map(|(path, what, text)| {
        let starts = text.match_indices("${").map(|(at, _)| at).filter(|at| !text[..*at].ends_with('$'));
        let mut names = starts.filter_map(|at| Some(text[at + 2..].split_once('}')?.0));
        let is_plain = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let name = names.find(|name| name.starts_with(VARIABLE_PREFIX) && is_plain(name) && !is_known(name))?;
        let expected = "a service in `connect`, followed by `_HOST`, `_PORT` or `_ADDRESS`";
        Some(Mistake::new(
            path,
            format!("{what}refers to `{}`, which is not set; expected {expected}", shortened(name)),
        ))
    })
}

/// Writes the fields that differ from their defaults.
pub(crate) fn write(traffic: &Traffic) -> Map<String, Value> {
    let Traffic { routes, connect, drain_seconds, hold_seconds } = traffic;
    tree::present([
        ("routes", (!routes.is_empty()).then(|| routes.iter().map(route::write).collect())),
        ("connect", (!connect.is_empty()).then(|| connect.iter().map(Connect::to_string).collect())),
        ("drainSeconds", (*drain_seconds != DRAIN_SECONDS).then(|| json!(drain_seconds))),
        ("holdSeconds", (*hold_seconds != HOLD_SECONDS).then(|| json!(hold_seconds))),
    ])
}
