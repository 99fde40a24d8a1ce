//! What a proxy finds out about the paths of visitors and of `connect`. Pure.
//!
//! A path has three parts: the listener of an ingress node, the tunnel, and the port of an instance. Each proxy checks
//! the parts on its own host and its own links. Its node publishes the result, so every node knows the whole path.

mod errors;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::ids::{InstanceId, NodeName, RunId, ServiceName};
use crate::traffic::{FailureCause, Port};

pub use errors::Outcomes;
pub use watch::{CHECK_INTERVAL, Check, PathWatch, checked_ports};

/// The lasting state of a proxy's paths. It has no counts or times, because every change is gossiped to all members.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Paths {
    /// The peers that this proxy needs and reaches.
    #[n(0)]
    pub reached: BTreeSet<NodeName>,
    /// The peers that it needs and does not reach, each with the error.
    #[n(1)]
    pub unreached: BTreeMap<NodeName, String>,
    /// The services that it calls, and of whose ready instances it can use none.
    #[n(2)]
    pub stranded: BTreeSet<ServiceName>,
    /// The services that it calls, and that have no ready instance after their first start.
    #[n(3)]
    pub vacant: BTreeSet<ServiceName>,
    /// The ports of ready local runs that accept no connections, each with the error.
    #[n(4)]
    pub closed: BTreeMap<RunPort, String>,
    /// The routes on which a high share of requests fails.
    #[n(5)]
    pub failing: BTreeMap<RouteKey, Symptom>,
    /// Why one of its own ingress ports does not respond.
    #[n(6)]
    pub listener: Option<String>,
    /// The routes that lack their passwords, their static files or their upstream, each with the reason.
    #[n(7)]
    pub unusable: BTreeMap<RouteKey, String>,
    /// Whether it runs without one of its ingress ports. Its node sets this.
    #[n(8)]
    pub lacks_port: bool,
}

impl Paths {
    pub fn has_broken_port(&self) -> bool {
        self.lacks_port || self.listener.is_some()
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct RunPort {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub run: RunId,
    #[n(2)]
    pub port: Port,
}

/// The routes of a service with one host and path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct RouteKey {
    #[n(0)]
    pub service: ServiceName,
    #[n(1)]
    pub host: String,
    #[n(2)]
    pub path: String,
}

/// How a request has failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Symptom {
    /// The program responded with a status of 500 or above.
    #[n(0)]
    ServerError,
    /// The client waited in vain, and left.
    #[n(1)]
    Abandoned,
    #[n(2)]
    Proxy(#[n(0)] FailureCause),
}
