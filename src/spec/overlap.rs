//! Whether two instances can run on one node at the same time. Pure.

use crate::ServiceSpec;
use crate::health::{Health, Probe};
use crate::traffic::Target;

impl ServiceSpec {
    /// Whether a route sends requests to the service.
    pub fn forwards_requests(&self) -> bool {
        self.traffic.routes.iter().any(|route| matches!(route.target, Target::Forward { .. }))
    }

    /// A host name by which visitors reach the service.
    pub fn route_host(&self) -> Option<String> {
        let route = self.traffic.routes.iter().find(|route| matches!(route.target, Target::Forward { .. }))?;
        Some(route.host.replace('*', "www"))
    }

    /// Why the program must not run twice, even under another name.
    pub fn exclusive_use(&self) -> Option<&'static str> {
        let is_numbered = |target: &Target| {
            matches!(target, Target::Forward { port: Some(narun_core::traffic::Port::Number(_)), .. })
        };
        let is_probed_at_number =
            matches!(self.health, Some(Health { probe: Probe::Http { port: 1.., .. } | Probe::Tcp { port: 1.. }, .. }));
        let uses_number = is_probed_at_number || self.traffic.routes.iter().any(|route| is_numbered(&route.target));
        let has_fixed_port = !self.fixed_ports().is_empty() || (uses_number && !self.wants_own_network());
        match () {
            () if self.singleton => Some("it is a singleton"),
            () if has_fixed_port => Some("it has a fixed port"),
            () if self.writes_to_node() => Some("it writes to a host path"),
            () => None,
        }
    }

    /// Why two instances of the service would collide.
    pub fn overlap_obstacle(&self) -> Option<&'static str> {
        self.exclusive_use().or(self.uses_volumes().then_some("it has a volume"))
    }

    /// Whether both specifications need the same port of a host.
    pub fn shares_fixed_port(&self, other: &Self) -> bool {
        let theirs = other.fixed_ports();
        self.fixed_ports().into_iter().any(|port| theirs.iter().any(|it| it.collides_with(port)))
    }
}
