//! Turns the ingress of a node on and off, and takes the node out of load balancers before it stops. Pure.
//!
//! ```text
//! serving --stop or leave--> Announced --load balancers have noticed--> Closing --open requests have ended--> stopped
//! ```

use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::NodeName;
use narun_core::proxy::ProxyFacts;
use narun_core::refusal::Refusal;
use narun_core::time::Mono;
use narun_core::traffic::Withdrawal;
use narun_crdt::node_settings::IngressPorts;
use narun_spec::ServiceSpec;

use crate::ClusterState;
use crate::cluster::node_settings::write_settings;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

/// The longest wait for load balancers: three checks at an interval of 10 s, and one more interval for the first.
pub(crate) const NOTICED_WITHIN: Duration = Duration::from_secs(40);

/// What to do about a route in a cluster without ingress.
pub(crate) const TURN_ON: &str = "`narun node ingress NODE on` opens ports 80 and 443 on a node";

/// How far a node that stops or leaves has withdrawn from its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IngressExit {
    /// The health path fails, and everything still serves.
    Announced { until: Mono },
    /// The local instances drain, and so do the requests to other nodes.
    Closing { since: Mono },
}

/// Sets the ingress ports of a node, or returns to those of its start options.
pub(crate) fn set_ingress(
    cluster: &ClusterState,
    name: &NodeName,
    ports: Option<IngressPorts>,
    out: &mut Out,
) -> Answer {
    let node = cluster.member(name)?.key;
    let IngressPorts { http, https } = ports.unwrap_or_default();
    if http.iter().chain(&https).any(|address| address.port() == 0) {
        return Err(Refusal::invalid("an ingress address needs a port other than 0"));
    }
    if let Some(http) = http.filter(|http| https.is_some_and(|https| https.port() == http.port())) {
        return Err(Refusal::invalid(format!("HTTP and HTTPS cannot both use port {}", http.port())));
    }
    let mut settings = cluster.settings_of(&node);
    let changed = std::mem::replace(&mut settings.ingress, ports) != ports;
    if changed {
        cluster.all_know("changing the ingress of a running node", Feature::IngressSetting)?;
        write_settings(cluster, &node, settings, out);
    }
    Ok(Response::NodeSet { changed })
}

impl ClusterState {
    /// This node's proxy, with the ingress ports that a user has set in place of those of its options.
    pub(crate) fn proxy_facts(&self) -> ProxyFacts {
        let facts = self.config.proxy.facts;
        self.node_settings.ingress(&self.me).map_or(facts, |IngressPorts { http, https }| ProxyFacts {
            http,
            https,
            ..facts
        })
    }

    /// Why this node's health path fails, if a user wants it to stop serving.
    pub(super) fn withdrawal(&self) -> Option<Withdrawal> {
        match self.ingress_exit {
            Some(IngressExit::Closing { .. }) => Some(Withdrawal::Closing),
            Some(IngressExit::Announced { .. }) => Some(Withdrawal::Stopping),
            None if self.is_stopping(&self.me) => Some(Withdrawal::Stopping),
            None => self.node_settings.drained(&self.me).map(|_| Withdrawal::Drained),
        }
    }

    /// Says that the routes of a deploy will not be served.
    pub(crate) fn ingress_note(&self, spec: &ServiceSpec) -> Option<String> {
        let route = spec.traffic.routes.first()?;
        let has_ingress = self.nodes.members().keys().any(|node| self.has_ingress(node));
        (!has_ingress).then(|| format!("no node has ingress, so `{}` is not served; {TURN_ON}", route.host))
    }
}
