//! Refuses a change of `nodes` that would part an instance from its data. Pure.

use std::collections::BTreeSet;

use narun_core::feature::Feature;
use narun_core::ids::NodeKey;
use narun_core::refusal::Refusal;
use narun_spec::{NamedPlace, Place, Placement, ServiceSpec};

use super::is_per_node;
use crate::ClusterState;
use crate::services::Service;

/// An instance index on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    index: u32,
    node: NodeKey,
}

impl ClusterState {
    /// Rejects a deploy that would silently leave data behind.
    pub(crate) fn check_volumes(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        if !spec.has_volumes() {
            return Ok(());
        }
        self.all_know("volumes", Feature::Volumes)?;
        let (Placement::Named(places), Some(service)) = (&spec.placement, self.services.get(&spec.name)) else {
            return Ok(());
        };
        let held = self.volumes_of(service).map(|(node, it)| Position { index: it.id.instance.index, node: *node });
        let held: BTreeSet<Position> = held.collect();
        let (used, wanted) = (self.used_positions(service, &held), self.named_positions(places));
        let pairs = || used.difference(&wanted).flat_map(|left| wanted.difference(&used).map(move |new| (left, new)));
        let lacks = |all: &BTreeSet<Position>, node: NodeKey| all.iter().all(|it| it.node != node);
        // If indices count per node, one node can scale down and another up without any data changing its instance.
        let is_global = !is_per_node(&service.current.spec);
        let parted = pairs()
            .find(|(left, new)| is_global && left.index == new.index)
            .or_else(|| pairs().find(|(left, new)| lacks(&wanted, left.node) && lacks(&used, new.node)))
            .or_else(|| pairs().find(|(left, new)| is_global && left.node == new.node));
        parted.map_or(Ok(()), |(left, new)| Err(self.parting_refusal(service, left, new, held.contains(new))))
    }

    fn named_positions(&self, places: &[NamedPlace]) -> BTreeSet<Position> {
        let members = places.iter().filter_map(|place| match &place.node {
            Place::Node(name) => Some((self.nodes.by_name(name)?.key, place.replicas)),
            Place::Local => None,
        });
        members.flat_map(|(node, replicas)| (0..replicas).map(move |index| Position { index, node })).collect()
    }

    /// Those of the volumes in `held` that the current revision uses. Earlier revisions may have left others.
    fn used_positions(&self, service: &Service, held: &BTreeSet<Position>) -> BTreeSet<Position> {
        let spec = &service.current.spec;
        match &spec.placement {
            Placement::Named(places) => held & &self.named_positions(places),
            _ if is_per_node(spec) => held.clone(),
            _ => {
                let homes = self.reported_homes(service);
                let at_home = |it: &Position| Some(Position { node: *homes.get(&it.index)?, ..*it });
                held.iter().map(|it| at_home(it).filter(|home| held.contains(home)).unwrap_or(*it)).collect()
            }
        }
    }

    fn parting_refusal(&self, service: &Service, left: &Position, new: &Position, has_older: bool) -> Refusal {
        let (name, which) = (&service.name, if has_older { "older" } else { "empty" });
        let (instance, from, to) = (format!("{name}-{}", left.index), self.shown(&left.node), self.shown(&new.node));
        let deletion = format!("`narun volume delete {instance} --node {from}` deletes them");
        if left.node == new.node {
            let text =
                format!("`{instance}` has volumes on `{from}`, where `{name}-{}` would use {which} ones", new.index);
            let hint = format!(
                "each node in `nodes` counts its instances from 0; `replicas` keeps the volumes in use; {deletion}"
            );
            return Refusal::conflict(text).hint(hint);
        }
        let text = format!("`{instance}` has volumes on `{from}`, and would start with {which} ones on `{to}`");
        Refusal::conflict(text).hint(format!(
            "name `{from}` in `nodes` to leave them there; `narun volume move {instance} --from {from} --node {to}` \
             moves them; {deletion}"
        ))
    }
}
