//! Keeps an instance from starting empty on one node while another has its data, or may have. Pure.
//!
//! A node reports a volume only after it has created it, and may be cut off in between. So an instance stays with a
//! node that is out of reach if a revision or that node's last report puts it there. Two deploys on the two sides of a
//! partition can still create one volume each, which is a problem as soon as both are known. So can a revision from a
//! node that has not heard from all members since its start, because it names no node for new instances. If it
//! chose among the members heard so far, a deploy right after a start would bind all instances to that node.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{NodeKey, NodeName, VolumeId};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::revision::VolumeKey;
use narun_crdt::roster::{HeldVolume, InstanceReport};

use super::is_per_node;
use super::renames::keys;
use crate::ClusterState;
use crate::cluster::Availability;
use crate::services::placement::{Assignment, Drain, Withheld};
use crate::services::{Rev, Service};
use crate::transfers::is_unique;
use crate::view::{Problem, ProblemCode};

/// A node that has stayed in reach for this long after a revision has reported the volumes that it has created for it.
const REPORTED_WITHIN: Duration = Duration::from_secs(120);

/// How long two copies of a volume are a problem. Older ones may be left from a time when `nodes` named both.
const SPLIT_SHOWN_FOR: Duration = Duration::from_secs(7 * 86_400);

impl ClusterState {
    /// The stored revisions of a service that have had binding volumes, since it was last created.
    fn revisions_with_volumes<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Rev> {
        let history = self.services.get(&service.name).into_iter().flat_map(|stored| &stored.history);
        history.filter(|rev| rev.spec.has_binding_volumes() && rev.revision.origin == service.current.revision.origin)
    }

    /// Whether an instance's revision has one of the volumes that bind the service now.
    fn has_volumes_in(&self, service: &Service, instance: &InstanceReport) -> bool {
        let revisions = self.revisions_with_volumes(service).filter(|rev| rev.revision.number == instance.revision);
        revisions.flat_map(|rev| keys(&rev.spec, rev.revision.origin)).any(|(key, _)| self.binds(service, &key))
    }

    /// Whether a volume, under this or another name, binds the instances of a service from their first start.
    fn binds(&self, service: &Service, key: &VolumeKey) -> bool {
        let Rev { spec, revision, .. } = &service.current;
        let mut binding = keys(spec, revision.origin).filter(|(_, volume)| !spec.binds_when_written(volume));
        binding.any(|(own, _)| own == *key || self.renames.others(key).contains(&own))
    }

    /// The nodes that earlier revisions have chosen for instances with volumes, and that may not have reported those.
    pub(crate) fn unsettled_places(&self, service: &Service) -> BTreeMap<u32, NodeKey> {
        let mut revisions: Vec<&Rev> = self.revisions_with_volumes(service).collect();
        revisions.sort_by_key(|rev| rev.id);
        let places = revisions.into_iter().flat_map(|rev| {
            let places = rev.revision.places.iter().flat_map(|places| places.destinations());
            places.filter(|(_, node)| {
                let heard_until = if self.is_lost(node) { self.nodes.status(node).1 } else { self.now.wall };
                heard_until.since(rev.revision.at) < REPORTED_WITHIN
            })
        });
        places.filter(|_| service.current.spec.has_binding_volumes()).collect()
    }

    /// The members out of reach that may have created the volumes of an index. `planned` has the revision's places.
    pub(crate) fn presumed_homes(&self, service: &Service, planned: &BTreeMap<u32, NodeKey>) -> BTreeMap<u32, NodeKey> {
        if !service.current.spec.has_binding_volumes() || !is_unique(&service.current.spec) {
            return BTreeMap::new();
        }
        let is_in_reach = |node: &NodeKey| self.nodes.availability(self.now.mono, node) == Availability::Good;
        let reports = self.reports.reports(&service.name);
        let claims = reports.flat_map(|(node, report)| report.instances.iter().map(move |instance| (node, instance)));
        let (near, far): (Vec<_>, Vec<_>) = claims.partition(|(node, _)| is_in_reach(node));
        // A plan is outdated for an index that another node has taken since.
        let mut presumed = planned.clone();
        presumed.retain(|index, _| near.iter().all(|(_, instance)| instance.index != *index));
        for (node, instance) in far {
            if self.has_volumes_in(service, instance) {
                presumed.insert(instance.index, *node);
            }
        }
        presumed.retain(|index, node| {
            let mut known = self.reports.volumes_on(node).iter().chain(self.reports.deleted_volumes_on(node));
            let is_its = |HeldVolume { id, .. }: &HeldVolume| {
                id.instance.index == *index && self.binds(service, &VolumeKey::of(id))
            };
            self.nodes.is_member(node) && !is_in_reach(node) && self.drain_of(node) == Drain::No && !known.any(is_its)
        });
        presumed
    }

    /// The node out of reach that may have created the volumes of a singleton, if no node is known to have them.
    pub(crate) fn presumed_holder(&self, service: &Service) -> Option<NodeKey> {
        self.presumed_homes(service, &BTreeMap::new()).remove(&0).filter(|_| self.holders_of(service, 0).is_empty())
    }

    /// Refuses to give a service's volumes to another while a node may have created them. The other service would not
    /// wait for that node.
    pub(super) fn check_reported(&self, from: &VolumeKey) -> Result<(), Refusal> {
        let Some(service) = self.services.get(&from.service) else { return Ok(()) };
        let assignments = self.assignments.get(&service.name).into_iter().flatten();
        let assigned = assignments.filter_map(|it| Some((it.index, it.node?))).collect();
        let mut presumed = self.presumed_homes(service, &assigned).into_iter();
        let Some((_, node)) = presumed.find(|(index, _)| self.holders_of(service, *index).is_empty()) else {
            return Ok(());
        };
        let node = self.shown(&node);
        Err(Refusal::conflict(format!("cannot rename `{from}`: `{node}` may have created it, and is out of reach"))
            .hint(format!("try again when the node returns; after `narun node drain {node}`, the volume starts empty")))
    }

    /// A volume of an instance that `node` lacks and another node has, because the instance has moved without it.
    pub(crate) fn volume_elsewhere<'a>(
        &'a self,
        service: &'a Service,
        index: u32,
        node: &NodeKey,
    ) -> Option<(&'a NodeKey, &'a VolumeId)> {
        let volumes = self.volumes_of(service).filter(|(_, held)| held.id.instance.index == index);
        let (spec, mut volumes) = (&service.current.spec, volumes.map(|(at, held)| (at, &held.id)));
        // Without a move, a user has chosen the node that `nodes` names, with the volumes that it has.
        let has_moved = || !is_per_node(spec) && self.transferred(service).any(|home| home == (index, *node));
        volumes.find(|(_, id)| self.lacks_copy(node, id)).filter(|_| is_unique(spec) || has_moved())
    }

    fn lacks_copy(&self, node: &NodeKey, id: &VolumeId) -> bool {
        !self.has_volume(node, id) && !self.has_volume(node, &self.current_id(id))
    }

    /// Whether an instance is held because its volume is on `node`. Without that copy, it would start empty.
    pub(super) fn awaits_copy(&self, service: &Service, instance: &Assignment, node: &NodeKey, id: &VolumeId) -> bool {
        match (&instance.withheld, &instance.node) {
            (Some(Withheld::Moved(home)), _) => self.name_of(node) == Some(home),
            (Some(_), Some(at)) => {
                self.lacks_copy(at, id) && self.volume_elsewhere(service, instance.index, at).is_some()
            }
            _ => false,
        }
    }

    /// The member with another copy of an instance's volumes, on which it starts if those on `lost` are given up.
    pub(crate) fn other_copy(&self, service: &Service, index: u32, lost: &NodeKey) -> Option<&NodeName> {
        let mut copies = self.volumes_of(service).filter(|_| is_unique(&service.current.spec));
        let (node, _) = copies.find(|(node, held)| *node != lost && held.id.instance.index == index)?;
        self.name_of(node)
    }

    pub(crate) fn volumes_elsewhere(&self, service: &Service) -> Vec<Problem> {
        if is_per_node(&service.current.spec) {
            return Vec::new();
        }
        let homes = self.reported_homes(service);
        let mut problems: Vec<_> =
            homes.iter().filter_map(|(index, home)| self.left_behind_problem(service, *index, home)).collect();
        if self.revisions_with_volumes(service).all(|rev| !is_per_node(&rev.spec)) {
            // An instance uses the copy on the node that `nodes` names, whichever is newer.
            let named = service.current.spec.placement.only_node().and_then(|name| self.nodes.by_name(name));
            let others = self.volumes_of(service).filter_map(|(node, held)| {
                let home = named.map(|member| &member.key).or_else(|| homes.get(&held.id.instance.index));
                Some((node, held, home.filter(|home| *home != node)?))
            });
            problems.extend(others.filter_map(|(node, held, home)| self.split_problem(node, held, home)));
        }
        problems
    }

    fn left_behind_problem(&self, service: &Service, index: u32, home: &NodeKey) -> Option<Problem> {
        let (node, id) = self.volume_elsewhere(service, index, home).filter(|_| !self.is_stopped(service))?;
        let (node, instance) = (self.shown(node), self.current_id(id).instance);
        let is_movable = self.volumes_of(service).any(|(at, held)| at == home && held.id.instance == instance);
        let back =
            is_movable.then(|| format!("`narun volume move {instance} --node {node}` returns it to that data; "));
        let ways = back.unwrap_or_default() + &self.restore_hint(id);
        (!self.has_open_transfer(&id.instance)).then(|| Problem {
            subject: instance.to_string(),
            code: ProblemCode::VolumeMissing,
            message: format!(
                "does not start on `{}`: the data of volume `{}` is on `{node}`",
                self.shown(home),
                id.name
            ),
            hint: format!("{ways}`narun volume delete {id} --node {node}` starts it with an empty volume"),
        })
    }

    fn split_problem(&self, node: &NodeKey, HeldVolume { id, since }: &HeldVolume, home: &NodeKey) -> Option<Problem> {
        let used: Wall = self.reports.volumes_on(home).iter().find(|held| held.id == *id)?.since;
        let is_shown = self.now.wall.since(used.max(*since)) < SPLIT_SHOWN_FOR && !self.has_open_transfer(&id.instance);
        let (is_home_lost, node, home) = (self.is_lost(home), self.shown(node), self.shown(home));
        is_shown.then(|| Problem {
            subject: id.to_string(),
            code: ProblemCode::VolumeSplit,
            message: format!("two nodes have this volume: the instance uses `{home}`, and may lack writes on `{node}`"),
            hint: match is_home_lost {
                true => format!("keep the copy on `{node}` while `{home}` is down"),
                false => format!(
                    "copy what you need with `narun volume cp`, then run `narun volume delete {id} --node {node}`"
                ),
            },
        })
    }
}
