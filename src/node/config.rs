//! What the user says about this host's node when it is started. Pure, plain data.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use super::own_log::OwnLog;
use crate::blobs::limits::Limits;
use crate::crdt::ticket::Ticket;
use crate::ids::NodeName;

/// Where a node listens for other nodes when it is not told: at all addresses, of IPv4 and IPv6.
pub const LISTEN_DEFAULT: &str = "[::]:7470";

/// How to run this host's node.
pub struct StartOptions {
    /// Where all that the node holds stands.
    pub data_dir: PathBuf,
    /// The name that was asked for. A node keeps the name that it was admitted under: another one is refused.
    pub name: Option<NodeName>,
    /// The name to take where none was asked for: this host's.
    pub name_default: NodeName,
    /// Where to listen for other nodes, `HOST:PORT`; none: where it listened before, else [`LISTEN_DEFAULT`].
    pub listen: Option<String>,
    /// Where others reach it, `HOST:PORT`, best first; empty: what the node finds out about itself.
    pub advertise: Vec<String>,
    /// Labels by key.
    pub labels: BTreeMap<String, String>,
    /// Begin a new cluster, also where a node has lived before.
    pub begins_cluster: bool,
    /// Where to answer DNS; none: as before.
    pub dns: Option<Dns>,
    /// How many jobs to run at the same time; none: as before.
    pub slots: Option<u32>,
    /// What it may use for blobs; what is not said is as before.
    pub limits: Limits,
    /// How the API answers by HTTP; what is not said is as before.
    pub http: Http,
    /// The API's socket; none: `narun.sock` in the data directory.
    pub api_socket: Option<PathBuf>,
    /// Called once, when the node serves.
    pub announce: Announce,
    /// What the node tells about itself goes there.
    pub log: OwnLog,
}

/// Where the API answers by HTTP when nothing is said: only this host reaches it there.
pub const HTTP_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7471);

/// How the API answers by HTTP, as far as that is said.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Http {
    /// Where; [`Dns::Off`]: nowhere.
    pub at: Option<Dns>,
    /// Whether other hosts may use plain HTTP.
    pub allows_plain: Option<bool>,
    /// The certificate, and those that vouch for it; none: the node's own.
    pub certificate: Option<PathBuf>,
    /// Its key; none: it stands in the same file.
    pub key: Option<PathBuf>,
    /// Addresses and networks of proxies whose word counts.
    pub proxies: Vec<String>,
}

/// Whether a node answers DNS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dns {
    /// At this address.
    At(SocketAddr),
    /// Not any more.
    Off,
}

/// How to become a member, and then to run.
pub struct JoinOptions {
    /// How to run.
    pub start: StartOptions,
    /// What lets it in.
    pub ticket: Ticket,
}

/// Tells the user that the node serves.
pub type Announce = Box<dyn FnOnce(&Ready) + Send>;

/// A node that serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ready {
    /// Its name.
    pub name: NodeName,
    /// Where it listens for other nodes.
    pub listen: String,
    /// Where its API answers.
    pub api_socket: PathBuf,
    /// Where it answers by HTTP, too.
    pub http: Option<SocketAddr>,
    /// How it came to be.
    pub origin: Origin,
}

/// How a node came to be what it is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// It founded a cluster of one just now; with this ticket others join.
    Founded(Ticket),
    /// It became a member just now.
    Joined,
    /// It was a member before.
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
        f.debug_struct("JoinOptions").field("start", &self.start).field("ticket", &self.ticket).finish()
    }
}
