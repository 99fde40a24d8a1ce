//! What a node tells its proxy, and what the proxy reports. Pure.
//!
//! The proxy listens on [`CONTROL_SOCKET`], and the node connects to it. Each message is CBOR after a 32-bit big-endian
//! length. A proxy outlives upgrades of its node, so both sides skip messages that they cannot decode.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use minicbor::{Decode, Encode};

use crate::ids::{InstanceId, NodeName, RunId, SecretName, ServiceName};
use crate::paths::Paths;
use crate::route_options::{RouteOptions, Server, StaticFiles};
use crate::secret_value::SecretValue;

/// The hidden command that runs the proxy. Its arguments are its public key and the path of the control socket. A
/// connection to that socket starts with the 32 bytes of the key's seed.
pub const PROXY_COMMAND: &str = "proxy";

/// The prefix of the control socket's name in the proxy's working directory.
pub const CONTROL_SOCKET: &str = "control";

/// The maximum length of a message: the routes and certificates of 5,000 services need less than half of it.
pub const MESSAGE_LEN_MAX: usize = 64 << 20;

/// The names of the listening sockets that the keeper holds for the proxy. Each of them is optional.
pub mod socket {
    /// Plain HTTP from clients.
    pub const HTTP: &str = "http";
    /// TLS from clients.
    pub const HTTPS: &str = "https";
    /// TLS from the proxies of other nodes.
    pub const TUNNEL: &str = "tunnel";
    /// TCP from local instances. The socket is bound to all loopback addresses, and the address selects the service.
    pub const CONNECT: &str = "connect";
    /// TCP from instances with their own network. The original destination selects the service and the port.
    pub const NAMES: &str = "names";
}

/// The name of the file descriptor that follows the sockets: a file in memory, in which the proxy keeps its keys and
/// its table. The keeper holds it, so a proxy that it restarts needs no node.
pub const MEMORY: &str = "memory";

/// Returns [`Table::proof`]. It is among the paths of ACME challenges, which other proxies in front pass on.
pub const PROOF_PATH: &str = "/.well-known/acme-challenge/narun-self-check";

/// The path for the health checks of load balancers, on every host and on none.
pub const HEALTH_PATH: &str = "/.well-known/narun/health";

/// A message from the node.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ToProxy {
    /// Replaces the table.
    #[n(0)]
    Table(#[n(0)] Box<Table>),
    /// Replaces the keys.
    #[n(1)]
    Keys(#[n(0)] Box<Keys>),
    /// Requests [`FromProxy::Statistics`].
    #[n(2)]
    Statistics,
}

/// A message from the proxy.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum FromProxy {
    /// Sent after each table, and whenever it changes.
    #[n(0)]
    Status(#[n(0)] Status),
    #[n(1)]
    Statistics(#[n(0)] Vec<RouteStatistics>),
}

/// Everything that a proxy needs to route, except keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Table {
    /// Only the routes that won their claim. Empty on a node without ingress.
    #[n(0)]
    pub routes: Vec<Route>,
    /// The services that a route or an address names, and those whose local instances other proxies may reach.
    #[n(1)]
    pub services: BTreeMap<ServiceName, Upstream>,
    /// The other proxies.
    #[n(2)]
    pub peers: BTreeMap<NodeName, Peer>,
    /// The addresses of `connect`, by loopback address.
    #[n(3)]
    pub addresses: BTreeMap<Ipv4Addr, ServiceAddress>,
    /// The addresses that names resolve to in the networks of instances. nftables decides who may connect to them.
    #[n(4)]
    pub names: BTreeMap<Ipv4Addr, ServiceName>,
    #[n(5)]
    pub ingress: Ingress,
    /// The HTML pages of services in maintenance.
    #[n(6)]
    pub pages: BTreeMap<ServiceName, String>,
    /// Why the health path fails, if it does.
    #[n(7)]
    pub withdrawal: Option<Withdrawal>,
    /// A text that all proxies of this cluster have, so that a node can tell whether a host name leads to one of them.
    #[cbor(n(8), default)]
    pub proof: String,
    /// Whether requests are left out of the access log.
    #[cbor(n(9), default)]
    pub omits_access_log: bool,
}

impl Table {
    /// The form that is sent. A proxy of 0.13 would ignore the rules of a route, and could not decode its action. It
    /// sees such a route in maintenance, so that it neither serves the requests nor gives them to another route.
    #[must_use]
    pub fn veiled(mut self) -> Self {
        for Route { action, options, veiled, .. } in &mut self.routes {
            let is_new = matches!(action, Action::Files(_) | Action::Upstream { .. });
            // A program may trust a header that the route sets or removes.
            if is_new || options.restricts_access() || !options.request_headers.is_empty() {
                *veiled = Some(std::mem::replace(action, Action::Maintenance));
            }
        }
        self
    }

    #[must_use]
    pub fn unveiled(mut self) -> Self {
        for route in &mut self.routes {
            if let Some(action) = route.veiled.take() {
                route.action = action;
            }
        }
        self
    }

    /// The services to which this proxy sends requests or connections of its own clients.
    pub fn called(&self) -> BTreeSet<&ServiceName> {
        let forwards = self.routes.iter().filter(|route| matches!(route.action, Action::Forward { .. }));
        (forwards.filter_map(|route| route.service.as_ref()))
            .chain(self.addresses.values().map(|address| &address.service))
            .chain(self.names.values())
            .collect()
    }

    /// The nodes of the remote backends.
    pub fn needed_peers(&self) -> BTreeSet<&NodeName> {
        self.services.values().flat_map(|upstream| &upstream.backends).filter_map(Backend::node).collect()
    }
}

/// Why a load balancer should send no more clients to a node. Its proxy still serves those that come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Withdrawal {
    /// The node may not have all routes and certificates yet.
    #[n(0)]
    Starting,
    #[n(1)]
    Drained,
    /// The node cannot reach instances that other ingress nodes may reach, or it alone has a broken ingress port.
    #[n(2)]
    CutOff,
    /// The node stops or leaves.
    #[n(3)]
    Stopping,
    /// The same, and the node waits for the requests that are open now.
    #[n(4)]
    Closing,
}

/// A node's settings for requests from clients.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Ingress {
    /// The networks, as address and prefix length, whose forwarded headers and PROXY protocol are trusted.
    #[n(0)]
    pub trusted: Vec<(IpAddr, u8)>,
    /// The maximum number of client connections. `None` means the default.
    #[n(1)]
    pub connections_max: Option<u32>,
}

/// Selects requests, and says what to do with them.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Route {
    /// In lower case, without a port or a final dot. `*.example.com` matches exactly one more label.
    #[n(0)]
    pub host: String,
    /// A prefix of whole segments. It starts with `/`, and only `/` itself ends with one.
    #[n(1)]
    pub path: String,
    /// In upper case; empty for all methods.
    #[n(2)]
    pub methods: Vec<String>,
    /// Whether the route is served over TLS, with a redirect from plain HTTP. Otherwise it is plain HTTP.
    #[n(3)]
    pub tls: bool,
    /// The service that declares the route; `None` for the API's route.
    #[n(4)]
    pub service: Option<ServiceName>,
    #[n(5)]
    pub action: Action,
    /// `None` means no limit.
    #[n(6)]
    pub body_bytes_max: Option<u64>,
    /// How long a request may pass without a byte in either direction; 0 means no limit.
    #[n(7)]
    pub idle_seconds: u32,
    #[cbor(n(8), default)]
    pub options: RouteOptions,
    /// Set only on the way to the proxy: see [`Table::veiled`].
    #[n(9)]
    pub veiled: Option<Action>,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Action {
    /// Sends the request to an instance of the route's service.
    #[n(0)]
    Forward {
        #[n(0)]
        port: Port,
        #[n(1)]
        strips_prefix: bool,
        #[n(2)]
        protocol: Protocol,
    },
    /// Redirects to a URL or a host, to which the rest of the path and the query are appended.
    #[n(1)]
    Redirect {
        #[n(0)]
        to: String,
        #[n(1)]
        status: u16,
    },
    /// Responds with status 503 and the service's entry in [`Table::pages`].
    #[n(2)]
    Maintenance,
    /// Sends the request to the node's API over plain HTTP.
    #[n(3)]
    Api(#[n(0)] SocketAddr),
    #[n(4)]
    Files(#[n(0)] StaticFiles),
    /// Sends the request to a server outside the cluster.
    #[n(5)]
    Upstream {
        #[n(0)]
        server: Server,
        #[n(1)]
        strips_prefix: bool,
    },
}

/// The protocol between the proxy and an instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Protocol {
    /// HTTP/2 without TLS for gRPC requests, and HTTP/1.1 for all others.
    #[default]
    #[n(0)]
    Auto,
    #[n(1)]
    Http1,
    #[n(2)]
    Http2,
}

/// A port of a service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Port {
    /// An entry of `ports` or `sockets`.
    #[n(0)]
    Named(#[n(0)] String),
    /// The number on which the program listens.
    #[n(1)]
    Number(#[n(0)] u16),
}

impl std::fmt::Display for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Named(name) => name.fmt(f),
            Self::Number(number) => number.fmt(f),
        }
    }
}

/// The instances of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Upstream {
    /// Ready and starting runs on all nodes, and draining runs on this node.
    #[n(0)]
    pub backends: Vec<Backend>,
    /// How long a request or a connection waits for a backend.
    #[n(1)]
    pub hold_seconds: u32,
    /// The ports to which routes and `connect` lead. `None` for a service that is stopped, and so cannot fail.
    #[n(2)]
    pub checked: Option<Vec<Port>>,
    /// Whether it has no backend although its first start is over: a revision has been healthy, or has failed.
    #[n(3)]
    #[cbor(default)]
    pub is_overdue: bool,
}

/// One run of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Backend {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub run: RunId,
    #[n(2)]
    pub place: Place,
    /// Whether the run is about to be stopped, and gets no new requests.
    #[n(3)]
    pub is_draining: bool,
    /// Whether the run has yet to pass its health check. It gets only connections to its names, and only if no run is
    /// ready.
    #[cbor(n(4), default)]
    pub is_starting: bool,
}

impl Backend {
    pub fn is_ready(&self) -> bool {
        !self.is_draining && !self.is_starting
    }

    /// `None` for a local run.
    pub fn node(&self) -> Option<&NodeName> {
        match &self.place {
            Place::Local(_) => None,
            Place::Remote(node) => Some(node),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Place {
    #[n(0)]
    Local(#[n(0)] LocalPorts),
    /// The run is reached through the proxy of this peer.
    #[n(1)]
    Remote(#[n(0)] NodeName),
}

/// Where a local run listens.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct LocalPorts {
    #[n(0)]
    pub named: BTreeMap<String, SocketAddr>,
    /// The address of a run with its own network, in which all ports are the run's.
    #[n(1)]
    pub own_network: Option<IpAddr>,
    /// Ports of the current revision that this run has under another name or number.
    #[n(2)]
    #[cbor(default)]
    pub renamed: BTreeMap<Port, Port>,
}

impl LocalPorts {
    /// The address of a port, if it belongs to the run.
    pub fn address(&self, port: &Port) -> Option<SocketAddr> {
        match (self.renamed.get(port).unwrap_or(port), self.own_network) {
            (Port::Named(name), _) => self.named.get(name).copied(),
            (Port::Number(number), Some(ip)) => Some(SocketAddr::new(ip, *number)),
            (Port::Number(number), None) => self.named.values().find(|address| address.port() == *number).copied(),
        }
    }
}

/// The proxy of another node.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Peer {
    /// The Ed25519 public key in the node's signed record.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub key: [u8; 32],
    /// Its tunnel socket as `HOST:PORT`, in order of preference.
    #[n(1)]
    pub addresses: Vec<String>,
}

/// The target of a `connect` address.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct ServiceAddress {
    #[n(0)]
    pub service: ServiceName,
    #[n(1)]
    pub port: Port,
}

/// The private keys of a proxy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Keys {
    /// The 32-byte seed of the proxy's Ed25519 key. It is derived from the node's key, which the proxy never has.
    #[n(0)]
    pub tunnel: Option<SecretValue>,
    #[n(1)]
    pub certificates: Vec<Certificate>,
    /// The pending ACME challenges of the cluster.
    #[n(2)]
    pub challenges: Vec<Challenge>,
    /// The values of the secrets that routes name in `basicAuth`.
    #[cbor(n(3), default)]
    pub passwords: BTreeMap<SecretName, SecretValue>,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Certificate {
    /// The hosts of the routes that use the certificate, as in [`Route::host`].
    #[n(0)]
    pub hosts: Vec<String>,
    /// The chain and the private key, in PEM format.
    #[n(1)]
    pub pem: SecretValue,
}

/// The response to an HTTP-01 or TLS-ALPN-01 challenge (RFC 8555, RFC 8737).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Challenge {
    #[n(0)]
    pub host: String,
    /// The token, a dot, and the thumbprint of the account's key.
    #[n(1)]
    pub key_authorization: String,
}

/// The state of a proxy that its node acts on.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Status {
    /// The draining runs that have no open request, from this proxy or another.
    #[n(0)]
    pub drained: BTreeSet<(InstanceId, RunId)>,
    /// The key authorizations of the challenges that the proxy answers.
    #[n(1)]
    pub challenges: BTreeSet<String>,
    /// Whether the proxy has received SIGTERM, and accepts no more connections.
    #[n(2)]
    #[cbor(default)]
    pub is_stopping: bool,
    /// `None` from a proxy of 0.13, which checks nothing.
    #[n(3)]
    pub paths: Option<Box<Paths>>,
    /// Whether a load balancer checks the health path, and may not have noticed a failure.
    #[n(4)]
    #[cbor(default)]
    pub is_balanced: bool,
    /// After [`Withdrawal::Closing`], the services on other nodes that still have requests from before it.
    #[n(5)]
    pub unfinished: Option<BTreeSet<ServiceName>>,
}

/// The upper bounds of the latency buckets, in milliseconds.
pub const LATENCY_BOUNDS_MS: [u32; 12] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 10_000];

/// The requests of a route since the proxy started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct RouteStatistics {
    #[n(0)]
    pub service: Option<ServiceName>,
    #[n(1)]
    pub host: String,
    #[n(2)]
    pub path: String,
    /// Responses with status 1xx to 5xx.
    #[n(3)]
    pub responses: [u64; 5],
    /// Responses by the time until their header, not cumulative. The last bucket has no bound.
    #[n(4)]
    pub latencies: [u64; LATENCY_BOUNDS_MS.len() + 1],
    #[n(5)]
    pub latency_sum_us: u64,
    /// The newest failure of each cause.
    #[n(6)]
    pub failures: Vec<Failure>,
}

/// Requests that the proxy answered with status 502, 503 or 504.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Failure {
    #[n(0)]
    pub cause: FailureCause,
    #[n(1)]
    pub count: u64,
    /// The time of the newest one, in milliseconds since the Unix epoch.
    #[n(2)]
    pub at_ms: u64,
    #[n(3)]
    pub instance: Option<InstanceId>,
    /// The text of the underlying error.
    #[n(4)]
    pub detail: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum FailureCause {
    /// No instance became ready within `holdSeconds`.
    #[n(0)]
    NoInstance,
    /// The instances refused connections.
    #[n(1)]
    Refused,
    /// The proxy of the instance's node could not be reached.
    #[n(2)]
    Unreachable,
    /// The instance closed the connection, or its response was not HTTP.
    #[n(3)]
    BadResponse,
    /// The instance sent nothing within the route's idle time.
    #[n(4)]
    Timeout,
    #[n(5)]
    Maintenance,
    /// Too many requests were already waiting.
    #[n(6)]
    Overloaded,
}
