//! Refuses a change of placement or constraints that would part an instance from its data. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::roster::HeldVolume;
use narun_spec::app::owner_name;
use narun_spec::{NamedPlace, Place, Placement, ServiceSpec, Volume};

use super::{is_per_node, runs_once};
use crate::ClusterState;
use crate::services::Service;
use crate::services::placement::Drain;
use crate::transfers::excludes;

/// An instance index on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    index: u32,
    node: NodeKey,
}

fn position((node, held): (&NodeKey, &HeldVolume)) -> Position {
    Position { index: held.id.instance.index, node: *node }
}

fn positions(node: NodeKey, replicas: u32) -> impl Iterator<Item = Position> {
    (0..replicas).map(move |index| Position { index, node })
}

/// The volumes that the next revision of a service takes over.
struct Inherited<'a> {
    /// `None` if the service was deleted.
    service: Option<&'a Service>,
    /// Its last specification.
    spec: Arc<ServiceSpec>,
    held: BTreeSet<Position>,
    /// Those in `held` that the last revision uses. Earlier revisions may have left others.
    used: BTreeSet<Position>,
}

impl ClusterState {
    /// Rejects a revision with this origin if it would silently leave data behind, or could not run where its data is.
    pub(crate) fn check_volumes(&self, spec: &ServiceSpec, origin: u32) -> Result<(), Refusal> {
        if spec.has_volumes() {
            self.all_know("volumes", Feature::Volumes)?;
        }
        let Some(before) = self.inherited(spec, origin) else { return Ok(()) };
        self.check_placement(spec, &before)?;
        self.check_constraints(spec, &before)
    }

    /// Rejects a number of replicas with which one would start without its volumes.
    pub(crate) fn check_scaled_volumes(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        self.inherited(spec, self.origin_of(&spec.name)).map_or(Ok(()), |it| self.check_added_replicas(spec, &it))
    }

    /// A note for the nodes whose volumes are in use, and that `nodes` no longer names.
    pub(crate) fn left_volumes_note(&self, spec: &ServiceSpec, origin: u32) -> Option<String> {
        let before = self.inherited(spec, origin).filter(|it| it.spec.placement != spec.placement)?;
        let nodes = before.used.iter().filter_map(|it| self.name_of(&it.node)).filter(|name| excludes(spec, name));
        let nodes: BTreeSet<String> = nodes.map(|name| format!("`{name}`")).collect();
        let (name, nodes) = (&spec.name, Vec::from_iter(nodes).join(", "));
        (!nodes.is_empty())
            .then(|| format!("`{name}` no longer uses its volumes on {nodes}; `narun volume list` shows their data"))
    }

    /// The specification for an automatic rollback, which cannot be refused. It keeps the current placement and
    /// constraints if its own would part an instance from its data.
    pub(crate) fn placed_with_volumes(&self, spec: ServiceSpec) -> ServiceSpec {
        let before = self.inherited(&spec, self.origin_of(&spec.name));
        let parted = before.filter(|before| self.check_placement(&spec, before).is_err());
        let kept = parted.and_then(|Inherited { spec: current, .. }| {
            let constrained = ServiceSpec { constraints: current.constraints.clone(), ..spec.clone() };
            constrained.with_placement(current.placement.clone()).ok()
        });
        kept.unwrap_or(spec)
    }

    fn inherited(&self, next: &ServiceSpec, origin: u32) -> Option<Inherited<'_>> {
        let name = next.uses_volumes().then_some(&next.name)?;
        let (_, spec) = self.last_volumes(name).filter(|(last, _)| *last == origin)?;
        let service = self.services.get(name);
        let held: BTreeSet<Position> = match service {
            Some(service) => self.volumes_of(service).map(position).collect(),
            None => {
                let copies = self.declared_copies(&spec, origin);
                copies.filter(|(node, held)| !self.is_unwritten(&spec, node, held)).map(position).collect()
            }
        };
        let used = match (&spec.placement, service) {
            (Placement::Named(places), _) => &held & &self.named_positions(places),
            _ if is_per_node(&spec) => {
                held.iter().filter(|it| self.unmet_constraint(&spec, &it.node).is_none()).copied().collect()
            }
            (_, Some(service)) => {
                let homes = self.reported_homes(service);
                let at_home = |it: &Position| Some(Position { node: *homes.get(&it.index)?, ..*it });
                held.iter().map(|it| at_home(it).filter(|home| held.contains(home)).unwrap_or(*it)).collect()
            }
            (_, None) => held.clone(),
        };
        Some(Inherited { service, spec, held, used })
    }

    /// The positions that a specification gives its instances. Where narun chooses the nodes, those with volumes.
    fn wanted_positions(&self, spec: &ServiceSpec, Inherited { held, used, .. }: &Inherited<'_>) -> BTreeSet<Position> {
        let replicas = match &spec.placement {
            Placement::Named(places) => return self.named_positions(places),
            Placement::EachNode { replicas } | Placement::Cluster { replicas } => *replicas,
        };
        if !is_per_node(spec) {
            return held.iter().filter(|it| it.index < replicas).copied().collect();
        }
        let fits = |node: &NodeKey| self.unmet_constraint(spec, node).is_none();
        // A node that has no volumes yet replaces none, unless no node with data remains.
        let nodes: Vec<NodeKey> = match used.iter().any(|it| fits(&it.node)) {
            true => held.iter().map(|it| it.node).collect(),
            false => self.nodes.members().values().filter(|it| it.role.carries_work()).map(|it| it.key).collect(),
        };
        nodes.into_iter().filter(fits).flat_map(|node| positions(node, replicas)).collect()
    }

    fn named_positions(&self, places: &[NamedPlace]) -> BTreeSet<Position> {
        let members = places.iter().filter_map(|place| match &place.node {
            Place::Node(name) => Some((self.nodes.by_name(name)?.key, place.replicas)),
            Place::Local => None,
        });
        members.flat_map(|(node, replicas)| positions(node, replicas)).collect()
    }

    fn check_placement(&self, spec: &ServiceSpec, before: &Inherited<'_>) -> Result<(), Refusal> {
        if !spec.has_volumes() {
            return Ok(());
        }
        let Inherited { held, used, .. } = before;
        let wanted = self.wanted_positions(spec, before);
        let is_chosen = |spec: &ServiceSpec| matches!(spec.placement, Placement::Cluster { .. }) && !is_per_node(spec);
        let has_same_nodes = spec.placement == before.spec.placement || (is_chosen(spec) && is_chosen(&before.spec));
        // If indices count per node, one node can scale down and another up without any data changing its instance.
        let is_global = !is_per_node(&before.spec);
        if !(is_per_node(spec) || is_global && has_same_nodes) {
            let mut copies = held & &wanted;
            let indices: BTreeSet<u32> = copies.iter().map(|it| it.index).collect();
            // An instance that still runs may write to its copy at any moment, and would then keep the index.
            let in_use = before.service.into_iter().flat_map(|service| self.volumes_in_use(service)).map(position);
            copies.extend(in_use.filter(|it| indices.contains(&it.index) && (is_chosen(spec) || wanted.contains(it))));
            self.check_one_copy(&spec.name, &copies)?;
        }
        if is_chosen(spec) {
            return Ok(());
        }
        let (left, new) = (used - &wanted, &wanted - used);
        let pairs = || left.iter().flat_map(|left| new.iter().map(move |new| (left, new)));
        let nodes = |all: &BTreeSet<Position>| all.iter().map(|it| it.node).collect::<BTreeSet<_>>();
        let (wanted_nodes, used_nodes) = (nodes(&wanted), nodes(used));
        let parted = pairs()
            .find(|(left, new)| is_global && left.index == new.index)
            .or_else(|| {
                pairs().find(|(left, new)| !wanted_nodes.contains(&left.node) && !used_nodes.contains(&new.node))
            })
            .or_else(|| pairs().find(|(left, new)| is_global && left.node == new.node));
        parted.map_or(Ok(()), |(left, new)| Err(self.parting_refusal(before, left, new)))?;
        self.check_added_replicas(spec, before)?;
        if has_same_nodes { Ok(()) } else { self.check_moved(spec, before, &wanted) }
    }

    /// Refuses more replicas on a service's only node, if one of them has left its volumes on another node.
    fn check_added_replicas(&self, spec: &ServiceSpec, before: &Inherited<'_>) -> Result<(), Refusal> {
        let (Placement::Named(places), Placement::Named(earlier)) = (&spec.placement, &before.spec.placement) else {
            return Ok(());
        };
        let ([_], [earlier]) = (&places[..], &earlier[..]) else { return Ok(()) };
        let new = &self.named_positions(places) - &before.held;
        let mut added = new.iter().filter(|new| new.index >= earlier.replicas);
        let parted = added.find_map(|new| Some((before.held.iter().find(|left| left.index == new.index)?, new)));
        let Some((left, new)) = parted else { return Ok(()) };
        let (instance, from, to) =
            (format!("{}-{}", spec.name, left.index), self.shown(&left.node), self.shown(&new.node));
        let text = format!("`{instance}` has volumes on `{from}`, and would start with empty ones on `{to}`");
        Err(Refusal::conflict(text).hint(format!(
            "with `replicas` instead of `nodes`, each instance runs where its volumes are; `narun volume delete \
             {instance} --node {from}` deletes them"
        )))
    }

    /// Refuses the node that an instance has left by a transfer, in place of the one that got it. It would not start.
    fn check_moved(
        &self,
        spec: &ServiceSpec,
        before: &Inherited<'_>,
        wanted: &BTreeSet<Position>,
    ) -> Result<(), Refusal> {
        let is_excluded = |home: &Position| self.name_of(&home.node).is_some_and(|name| excludes(spec, name));
        let parted = wanted.iter().find_map(|new| Some((self.moved_home(before, new).filter(is_excluded)?, new)));
        parted.map_or(Ok(()), |(home, new)| Err(self.parting_refusal(before, &home, new)))
    }

    /// Where the last transfer has taken the instance that was at a position, while its volumes are there.
    fn moved_home(&self, before: &Inherited<'_>, from: &Position) -> Option<Position> {
        let node = self.moved_from(before.service?, from.index, &from.node)?;
        Some(Position { node, ..*from }).filter(|home| before.held.contains(home))
    }

    /// Refuses to let narun choose among the copies that several nodes have under one index.
    fn check_one_copy(&self, name: &ServiceName, copies: &BTreeSet<Position>) -> Result<(), Refusal> {
        let mut neighbors = copies.iter().zip(copies.iter().skip(1));
        let Some((one, other)) = neighbors.find(|(one, other)| one.index == other.index) else { return Ok(()) };
        let (instance, one, other) = (format!("{name}-{}", one.index), self.shown(&one.node), self.shown(&other.node));
        let text = format!("`{one}` and `{other}` both have volumes of `{instance}`, and only one copy would be used");
        Err(Refusal::conflict(text).hint(format!(
            "first name only the node whose data should stay in `nodes`, and delete each other copy with `narun volume \
             delete {instance} --node NODE`"
        )))
    }

    fn parting_refusal(&self, before: &Inherited<'_>, left: &Position, new: &Position) -> Refusal {
        let (name, which) = (&before.spec.name, if before.held.contains(new) { "older" } else { "empty" });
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
        let movement = format!("`narun volume move {instance} --from {from} --node {to}` moves them");
        Refusal::conflict(text).hint(match before.service {
            None => format!("deploy or restore `{name}` as it was, and then {movement}; {deletion}"),
            Some(_) if is_per_node(&before.spec) && !matches!(before.spec.placement, Placement::Named(_)) => {
                format!("first name only `{from}` in `nodes`, and then {movement}; {deletion}")
            }
            Some(_) if before.held.contains(new) && !runs_once(&before.spec) && self.moved_home(before, new).is_none() => {
                format!(
                    "name `{from}` in `nodes` to leave them there; to return to those on `{to}`, first deploy with both \
                     nodes in `nodes`; {movement}, and replaces those"
                )
            }
            Some(_) if before.used.len() > 1 => format!("{movement}; {deletion}"),
            Some(_) => format!("name `{from}` in `nodes` to leave them there; {movement}; {deletion}"),
        })
    }

    /// Refuses constraints that would stop an instance on the node to which its volumes bind it. A node that is down,
    /// drained or excluded already does not count, because its volumes may be about to move.
    fn check_constraints(&self, spec: &ServiceSpec, before: &Inherited<'_>) -> Result<(), Refusal> {
        let is_usable = |node: &NodeKey| {
            self.is_up(node)
                && self.drain_of(node) == Drain::No
                && before.service.is_none_or(|_| self.unmet_constraint(&before.spec, node).is_none())
        };
        let mut homes = self.remaining_homes(spec, before).into_iter().filter(|(_, home)| is_usable(&home.node));
        let excluded = homes.find_map(|(owner, home)| Some((owner, home, self.unmet_constraint(spec, &home.node)?)));
        let Some((owner, home, unmet)) = excluded else { return Ok(()) };
        let (instance, node) = (format!("{owner}-{}", home.index), self.shown(&home.node));
        let text = format!("node `{node}` has the volumes of `{instance}`, and does not meet the constraint `{unmet}`");
        Err(Refusal::conflict(text).hint(moving_hint(&instance)))
    }

    /// The volumes in use that bind the instances of the next revision, each with the service that owns it.
    fn remaining_homes(&self, spec: &ServiceSpec, before: &Inherited<'_>) -> Vec<(ServiceName, Position)> {
        let is_continued =
            |new: &Volume| new.renamed_from.is_some() || before.spec.volumes.iter().any(|old| old.name == new.name);
        let has_own = !is_per_node(spec) && spec.volumes.iter().any(is_continued);
        let own = (&before.used & &self.wanted_positions(spec, before)).into_iter().filter(|_| has_own);
        let owner = match before.service.filter(|_| spec.shares_volumes()) {
            Some(service) => self.owner_for(service).map(|owner| owner.current.spec.clone()),
            // The owner of a deleted part has usually been deleted with it.
            None => {
                let app = self.apps.part_of(&spec.name).filter(|_| spec.shares_volumes());
                app.and_then(|of| self.last_volumes(&owner_name(&of.app)?)).map(|(_, owner)| owner)
            }
        };
        let shared = owner.and_then(|owner| {
            let node = self.nodes.by_name(owner.named_nodes().next()?)?.key;
            Some((owner.name.clone(), Position { index: 0, node }))
        });
        own.map(|home| (spec.name.clone(), home)).chain(shared).collect()
    }
}

/// How to get past a refusal of requirements that the node of an instance's volumes does not meet. A move is checked
/// against the deployed requirements, so it cannot come first.
pub(crate) fn moving_hint(instance: &str) -> String {
    format!(
        "to change the node, first deploy with requirements that both nodes meet, and run `narun volume move {instance} \
         --node NODE`"
    )
}
