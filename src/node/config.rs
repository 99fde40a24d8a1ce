//! Options for starting this host's node. Pure, plain data.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use narun_blobs::limits::Limits;
use narun_core::ids::NodeName;
use narun_core::proxy::ProxyFacts;
use narun_crdt::ticket::Ticket;

use crate::own_log::OwnLog;

/// The default address for connections from other nodes: all IPv4 and IPv6 addresses.
pub const LISTEN_DEFAULT: &str = "[::]:7470";

/// How to run this host's node.
pub struct StartOptions {
    /// The directory that holds all of the node's state.
    pub data_dir: PathBuf,
    /// The requested name. A node keeps the name it was admitted under; a different name is rejected.
    pub name: Option<NodeName>,
    /// The name to use if none was requested: the host name.
    pub name_default: NodeName,
    /// Where to listen for other nodes, as `HOST:PORT`. `None` keeps the previous address, or uses [`LISTEN_DEFAULT`].
    pub listen: Option<String>,
    /// Where other nodes reach this node, as `HOST:PORT`, best first. If empty, the node detects its addresses.
    pub advertise: Vec<String>,
    pub labels: BTreeMap<String, String>,
    /// Start a new cluster, even if the directory has held a node before.
    pub begins_cluster: bool,
    /// Where to serve DNS. `None` keeps the previous setting.
    pub dns: Option<Dns>,
    /// How many jobs to run concurrently. `None` keeps the previous setting.
    pub slots: Option<u32>,
    /// Resource limits for blobs. Unset fields keep their previous values.
    pub limits: Limits,
    /// HTTP settings of the API. Unset fields keep their previous values.
    pub http: Http,
    /// Settings of the proxy. Unset fields keep their previous values.
    pub proxy: ProxyOptions,
    /// The API socket. Defaults to `narun.sock` in the data directory.
    pub api_socket: Option<PathBuf>,
    /// Called once, when the node is ready.
    pub announce: Announce,
    /// Receives the node's own log.
    pub log: OwnLog,
}

/// The API's default HTTP address, reachable only from this host.
pub const HTTP_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7471);

/// The API's HTTP settings, as far as the user specified them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Http {
    /// The listen address. [`Dns::Off`] disables HTTP.
    pub at: Option<Dns>,
    /// Whether other hosts may use plain HTTP.
    pub allows_plain: Option<bool>,
    /// The certificate chain. Defaults to the node's own certificate.
    pub certificate: Option<PathBuf>,
    /// The private key. If `None`, the key is in the certificate file.
    pub key: Option<PathBuf>,
    /// Addresses and networks of trusted proxies.
    pub proxies: Vec<String>,
}

/// The proxy's settings, as far as the user specified them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProxyOptions {
    /// `true` opens the default address of each protocol that is not configured, and `false` closes both.
    pub ingress: Option<bool>,
    /// The address for plain HTTP from clients. With port 0, the node chooses a port and keeps it.
    pub http: Option<Dns>,
    /// The address for TLS from clients, likewise.
    pub https: Option<Dns>,
    /// The networks of trusted proxies, as address and prefix length.
    pub trusted: Option<Vec<(IpAddr, u8)>>,
    pub connections_max: Option<u32>,
    /// The port for the proxies of other nodes. With 0, the node chooses a port and keeps it.
    pub tunnel_port: Option<u16>,
}

/// Whether a listener is open, and where.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dns {
    At(SocketAddr),
    Off,
}

/// Options for joining a cluster and then running.
pub struct JoinOptions {
    pub start: StartOptions,
    pub ticket: Ticket,
    /// Shows the user a line about the progress of the join.
    pub progress: fn(&str),
}

/// Notifies the user that the node is ready.
pub type Announce = Box<dyn FnOnce(&Ready) + Send>;

/// A node that is ready to serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ready {
    pub name: NodeName,
    /// The address for connections from other nodes.
    pub listen: String,
    pub api_socket: PathBuf,
    /// The API's HTTP address, if enabled.
    pub http: Option<SocketAddr>,
    pub proxy: ProxyFacts,
    pub origin: Origin,
}

/// How a node became a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The node has just founded a cluster. Other nodes join with this ticket.
    Founded(Ticket),
    /// The node has just joined.
    Joined,
    /// The node was already a member.
    Resumed,
}

impl fmt::Debug for StartOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartOptions")
            .field("data_dir", &self.data_dir)
            .field("name", &self.name)
            .field("listen", &self.listen)
            .field("advertise", &self.advertise)
            .field("labels", &self.labels)
            .field("dns", &self.dns)
            .field("slots", &self.slots)
            .field("api_socket", &self.api_socket)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for JoinOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinOptions").field("start", &self.start).field("ticket", &self.ticket).finish_non_exhaustive()
    }
}
