//! A node's proxy as a run under the keeper: its name and its settings. Pure.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use minicbor::{Decode, Encode};

use crate::ids::{InstanceId, ServiceName};
use crate::plan::LaunchPlan;
use crate::traffic::{Ingress, PROXY_COMMAND};

/// The pseudo-service of the proxy, after which its log and its working directory are named. No service may have this
/// name.
pub const PROXY_SERVICE: &str = "narun.proxy";

/// The longest that a stop waits for open requests. An update may wait this long for each instance.
pub const DRAIN_MAX: std::time::Duration = std::time::Duration::from_secs(3_600);

/// The instance of all runs of the proxy.
pub fn proxy_instance() -> InstanceId {
    InstanceId { service: ServiceName::new(PROXY_SERVICE).expect("the constant is a valid name"), index: 0 }
}

impl LaunchPlan {
    /// Whether the plan starts the node's proxy.
    pub fn is_proxy(&self) -> bool {
        self.instance.service.as_str() == PROXY_SERVICE && self.args.first().is_some_and(|word| word == PROXY_COMMAND)
    }
}

/// What every node publishes about its proxy, whether or not the proxy is running.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct ProxyFacts {
    /// The Ed25519 public key of the proxy.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub key: [u8; 32],
    /// The port for the proxies of other nodes, on the hosts of the node's addresses.
    #[n(1)]
    pub tunnel_port: u16,
    /// The address for plain HTTP from clients.
    #[n(2)]
    pub http: Option<SocketAddr>,
    /// The address for TLS from clients.
    #[n(3)]
    pub https: Option<SocketAddr>,
}

impl ProxyFacts {
    /// Whether the node accepts requests from clients.
    pub fn is_ingress(&self) -> bool {
        self.http.is_some() || self.https.is_some()
    }
}

/// The settings of a node's proxy. All ports are already chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProxySettings {
    pub facts: ProxyFacts,
    /// The address that the tunnel socket is bound to.
    pub tunnel_ip: IpAddr,
    pub connect_port: u16,
    pub names_port: u16,
    pub ingress: Ingress,
    /// The address at which the proxy reaches the node's API, if the API listens on loopback.
    pub api: Option<SocketAddr>,
}

/// Settings for an engine that never starts a real proxy.
impl Default for ProxySettings {
    fn default() -> Self {
        Self {
            facts: ProxyFacts::default(),
            tunnel_ip: Ipv4Addr::LOCALHOST.into(),
            connect_port: 0,
            names_port: 0,
            ingress: Ingress::default(),
            api: None,
        }
    }
}
