//! Where clients reach the instances of a service. Pure.
//!
//! `narun service endpoints` and the DNS zone both come from here, so that they agree.

use std::net::{IpAddr, SocketAddr};

use narun_core::confinement::{Network, Protocol};
use narun_core::ids::ServiceName;
use narun_core::ports::GivenPort;

use crate::view::{InstanceState, InstanceView, NodeStatus, NodeView, ServiceView, View};

/// The name of the endpoint that the `metrics` field declares.
pub const METRICS: &str = "metrics";

/// The local addresses on which a port is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Binding {
    /// All addresses, as far as narun knows.
    Any,
    /// All IPv4 addresses.
    AnyIpv4,
    /// This address only.
    One(IpAddr),
}

/// A port of an instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Endpoint<'a> {
    pub name: &'a str,
    pub binding: Binding,
    pub port: u16,
    /// `None` for an entry of `ports` that the program binds itself, with the protocol of its choice.
    pub protocol: Option<Protocol>,
    /// The URL path of a metrics endpoint.
    pub path: Option<&'a str>,
}

/// The host part of an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host<'a> {
    Ip(IpAddr),
    /// A host name from `--advertise` or `narun node address`.
    Name(&'a str),
}

impl<'a> Host<'a> {
    /// The host of `HOST:PORT`.
    fn of(address: &'a str) -> Option<Self> {
        match address.parse::<SocketAddr>() {
            Ok(address) => Some(Self::Ip(address.ip())),
            Err(_) => address.rsplit_once(':').map(|(name, _)| Self::Name(name)),
        }
    }

    /// The IP address, unless this is a name.
    pub fn ip(self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(ip),
            Self::Name(_) => None,
        }
    }

    /// Formats `HOST:PORT`.
    pub fn with_port(self, port: u16) -> String {
        match self {
            Self::Ip(ip) => SocketAddr::new(ip, port).to_string(),
            Self::Name(name) => format!("{name}:{port}"),
        }
    }
}

impl Binding {
    fn of(port: &GivenPort) -> Self {
        let Some(published) = port.published else { return Self::Any };
        published.address.filter(|ip| !ip.is_unspecified()).map_or(Self::AnyIpv4, Self::One)
    }

    /// The hosts at which such a port of `node` is reached, in order of preference.
    pub fn hosts(self, node: &NodeView) -> impl Iterator<Item = Host<'_>> {
        let only = match self {
            Self::One(ip) => Some(Host::Ip(ip)),
            Self::Any | Self::AnyIpv4 => None,
        };
        let all = node.set_addresses.iter().chain(&node.addresses).filter_map(|address| Host::of(address));
        only.into_iter().chain(all.filter(move |host| match self {
            Self::Any => true,
            Self::AnyIpv4 => !matches!(host, Host::Ip(IpAddr::V6(_))),
            Self::One(_) => false,
        }))
    }
}

/// The instances of a service to which clients may connect, each with its node, by index.
pub fn serving<'a>(view: &'a View, service: &ServiceView) -> Vec<(&'a InstanceView, &'a NodeView)> {
    // Nothing publishes the ports of an instance without a network, or in a namespace that it has joined.
    if service.current.spec.confinement.network != Network::Host {
        return Vec::new();
    }
    let instances = view.instances_of(&service.name).iter();
    let ready = instances.filter(|instance| instance.ready && instance.state != InstanceState::Finished);
    let with_node = |instance: &'a InstanceView| {
        view.nodes.iter().find(|node| node.key == instance.node_key).map(|node| (instance, &**node))
    };
    ready.filter_map(with_node).collect()
}

/// The instance to which a user's port is forwarded. It need not be ready, so that a user can find out why it is not.
pub fn forwarded<'a>(view: &'a View, service: &ServiceName) -> Option<&'a InstanceView> {
    let running =
        view.instances_of(service).iter().filter(|one| one.state == InstanceState::Running && !one.superseded);
    running.min_by_key(|one| (one.node_status != NodeStatus::Alive, !one.ready, !one.current, one.index))
}

/// The endpoints of an instance: its ports, its sockets and its metrics, in that order.
pub fn of<'a>(service: &'a ServiceView, instance: &'a InstanceView) -> impl Iterator<Item = Endpoint<'a>> {
    let spec = &service.current.spec;
    let ports = instance.ports.iter().filter_map(|given| {
        let protocol = given.published.map(|published| published.protocol);
        Some(Endpoint { name: &given.name, binding: Binding::of(given), port: given.port?, protocol, path: None })
    });
    let sockets = spec.sockets.iter().map(|socket| {
        let binding = match socket.address.ip() {
            ip if !ip.is_unspecified() => Binding::One(ip),
            IpAddr::V4(_) => Binding::AnyIpv4,
            IpAddr::V6(_) => Binding::Any,
        };
        let (port, protocol) = (socket.address.port(), Some(socket.protocol));
        Endpoint { name: &socket.name, binding, port, protocol, path: None }
    });
    let metrics = spec.metrics.iter().filter_map(|metrics| {
        let (protocol, path) = (Some(Protocol::Tcp), Some(metrics.path.as_str()));
        if instance.enforced.address.is_none() {
            return Some(Endpoint { name: METRICS, binding: Binding::Any, port: metrics.port, protocol, path });
        }
        // A port in an own network is an endpoint only if it is published.
        let is_tcp = |given: &GivenPort| given.published.map(|published| published.protocol) == protocol;
        let given = instance.ports.iter().find(|given| given.inner() == Some(metrics.port) && is_tcp(given))?;
        Some(Endpoint { name: METRICS, binding: Binding::of(given), port: given.port?, protocol, path })
    });
    ports.chain(sockets).chain(metrics)
}
