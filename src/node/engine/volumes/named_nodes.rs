//! Refuses a change of `nodes` that would part an instance from its data. Pure.

use std::collections::BTreeSet;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName};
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

fn positions(node: NodeKey, replicas: u32) -> impl Iterator<Item = Position> {
    (0..replicas).map(move |index| Position { index, node })
}

impl ClusterState {
    /// Rejects a deploy or a rollback that would silently leave data behind.
    pub(crate) fn check_volumes(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        if !spec.has_volumes() {
            return Ok(());
        }
        self.all_know("volumes", Feature::Volumes)?;
        let Some(service) = self.services.get(&spec.name) else { return Ok(()) };
        let held = self.volumes_of(service).map(|(node, it)| Position { index: it.id.instance.index, node: *node });
        let held: BTreeSet<Position> = held.collect();
        let used = self.used_positions(service, &held);
        let wanted = match &spec.placement {
            Placement::Named(places) => self.named_positions(places),
            // A node that has no volumes yet replaces none.
            Placement::EachNode { replicas } => held.iter().flat_map(|it| positions(it.node, *replicas)).collect(),
            Placement::Cluster { replicas } => return check_replicas(&spec.name, &used, *replicas),
        };
        let pairs = || used.difference(&wanted).flat_map(|left| wanted.difference(&used).map(move |new| (left, new)));
        let lacks = |all: &BTreeSet<Position>, node: NodeKey| all.iter().all(|it| it.node != node);
        // If indices count per node, one node can scale down and another up without any data changing its instance.
        let is_global = !is_per_node(&service.current.spec);
        let parted = pairs()
            .find(|(left, new)| is_global && left.index == new.index)
            .or_else(|| pairs().find(|(left, new)| lacks(&wanted, left.node) && lacks(&used, new.node)))
            .or_else(|| pairs().find(|(left, new)| is_global && left.node == new.node));
        let Some((left, new)) = parted else { return Ok(()) };
        let which = if held.contains(new) { "older" } else { "empty" };
        Err(self.parting_refusal(&spec.name, [left, new], which, used.len() == 1))
    }

    fn named_positions(&self, places: &[NamedPlace]) -> BTreeSet<Position> {
        let members = places.iter().filter_map(|place| match &place.node {
            Place::Node(name) => Some((self.nodes.by_name(name)?.key, place.replicas)),
            Place::Local => None,
        });
        members.flat_map(|(node, replicas)| positions(node, replicas)).collect()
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

    /// `is_alone` says that the service uses no other volumes than those in `left`.
    fn parting_refusal(&self, name: &ServiceName, [left, new]: [&Position; 2], which: &str, is_alone: bool) -> Refusal {
        let (instance, from, to) = (format!("{name}-{}", left.index), self.shown(&left.node), self.shown(&new.node));
        let deletion =
            format!("`narun volume delete {instance} --node {from}` deletes them while the service is stopped");
        if left.node == new.node {
            let text =
                format!("`{instance}` has volumes on `{from}`, where `{name}-{}` would use {which} ones", new.index);
            return Refusal::conflict(text).hint(format!(
                "each node in `nodes` counts its instances from 0; `replicas` instead of `nodes` keeps the volumes in \
                 use; {deletion}"
            ));
        }
        let text = format!("`{instance}` has volumes on `{from}`, and would start with {which} ones on `{to}`");
        let stay = if is_alone { format!("name `{from}` in `nodes` to leave them there; ") } else { String::new() };
        Refusal::conflict(text)
            .hint(format!("{stay}`narun volume move {instance} --from {from} --node {to}` moves them; {deletion}"))
    }
}

/// Refuses to replace the instances that several nodes have under one index with instances that have no data.
fn check_replicas(name: &ServiceName, used: &BTreeSet<Position>, replicas: u32) -> Result<(), Refusal> {
    let copies = |index: u32| used.iter().filter(|it| it.index == index).count();
    let Some((shared, new)) = (0..replicas).find(|it| copies(*it) > 1).zip((0..replicas).find(|it| copies(*it) == 0))
    else {
        return Ok(());
    };
    let text =
        format!("several nodes have volumes of `{name}-{shared}`, and `{name}-{new}` would start with empty ones");
    Err(Refusal::conflict(text).hint(format!(
        "keep `nodes`, or stop the service and delete all copies but one with `narun volume delete {name}-{shared} \
         --node NODE`"
    )))
}
