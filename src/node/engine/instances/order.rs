//! Chooses the `order` of a routed service that has none. Pure.
//!
//! Such a service is replaced start-first, unless its specification or an [inspection](super::inspections) of its
//! running instance shows that two instances would collide.

use narun_core::ids::NodeKey;
use narun_core::inspection::Collision;
use narun_spec::{Order, ServiceSpec};

use super::start_first::must_stop_first;
use crate::ClusterState;
use crate::services::reservations::memory_of;
use crate::services::{Rev, Service};

impl Rev {
    /// Whether the revision is replaced start-first on the nodes that can do so.
    pub(crate) fn prefers_start_first(&self) -> bool {
        match self.spec.updates.order {
            Some(order) => order == Order::StartFirst,
            None => {
                self.revision.chooses_order && self.spec.forwards_requests() && self.spec.overlap_obstacle().is_none()
            }
        }
    }

    /// Whether a deploy may have to know what its instances occupy.
    pub(super) fn is_inspected(&self) -> bool {
        self.revision.app.is_some() || (self.spec.updates.order.is_none() && self.prefers_start_first())
    }
}

impl ClusterState {
    /// Whether this node starts a service's current revision before it stops the instances that this replaces.
    pub(crate) fn starts_first_here(&self, Service { name, current, .. }: &Service) -> bool {
        let has_room = || {
            self.instances.collision(name, current.launch_hash).is_none()
                && self.has_memory_for(&current.spec, &self.me)
        };
        current.prefers_start_first()
            && !must_stop_first(&current.spec, &self.config.capacity)
            && (current.spec.updates.order.is_some() || has_room())
    }

    fn has_memory_for(&self, spec: &ServiceSpec, node: &NodeKey) -> bool {
        memory_of(spec) == 0 || self.room().fits(node, memory_of(spec))
    }

    /// Why no second instance can run beside one that a node reports, if so.
    pub(crate) fn observed_collision(&self, service: &Service) -> Option<String> {
        let mut reported = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        reported.find_map(|one| one.collision.as_ref()).map(ToString::to_string)
    }

    /// Says why the only instance of a routed service without `order` stops before its replacement starts, if it does.
    pub(crate) fn gap_note(&self, known: &Service, spec: &ServiceSpec) -> Option<String> {
        let reported = self.reports.reports(&known.name);
        let mut ready =
            reported.flat_map(|(node, report)| report.instances.iter().filter(|it| it.ready).map(move |_| node));
        let node = ready.next().filter(|_| spec.updates.order.is_none() && spec.forwards_requests())?;
        let capacity = self.reports.facts(node).and_then(|facts| facts.capacity.as_ref());
        let why = match spec.overlap_obstacle().map(str::to_owned).or_else(|| self.observed_collision(known)) {
            _ if ready.next().is_some() => return None,
            Some(why) => why,
            None if !self.has_memory_for(spec, node) => Collision::Memory.to_string(),
            None if capacity.is_some_and(|it| must_stop_first(spec, it)) => {
                "it has `mounts`, and its node is not root".to_owned()
            }
            None if known.current.revision.chooses_order => return None,
            None => "an earlier release has created it; `order: start-first` changes this".to_owned(),
        };
        Some(format!("`{}` stops before its replacement starts, so requests wait or fail: {why}", known.name))
    }
}
