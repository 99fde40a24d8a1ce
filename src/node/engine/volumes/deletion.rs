//! Requests to delete and restore volumes. Pure.
//!
//! Both are recorded in the settings of the volume's node, which carries them out as soon as it learns of them. The
//! record identifies a volume by the time at which it was first found, so it does not apply to a later volume of the
//! same name.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName, VolumeId};
use narun_core::refusal::Refusal;
use narun_crdt::node_settings::NodeSettings;
use narun_crdt::roster::HeldVolume;

use super::is_per_node;
use crate::ClusterState;
use crate::cluster::node_settings::write_settings;
use crate::effect::Response;
use crate::input::WhichVolumes;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::Service;
use crate::view::{Problem, ProblemCode, VolumeState, VolumeView};

/// The maximum number of volumes with a pending change on one node.
const PENDING_MAX: usize = 1_000;

/// Volumes with their nodes.
pub(crate) type Selected = Vec<(NodeKey, HeldVolume)>;

pub(crate) fn delete_volumes(cluster: &ClusterState, which: &WhichVolumes, now: bool, out: &mut Out) -> Answer {
    let meant = cluster.volumes_to_delete(which, now)?;
    request_changes(cluster, meant, out, |settings, held, is_present| {
        settings.undeleted.retain(|other| other != held);
        if is_present && !settings.discarded.contains(held) {
            settings.discarded.push(held.clone());
        }
        if now && !settings.purged.contains(held) {
            settings.purged.push(held.clone());
        }
    })
}

/// Restores the most recently deleted version of each volume, or withdraws a deletion that is still pending.
pub(crate) fn undelete_volumes(cluster: &ClusterState, which: &WhichVolumes, out: &mut Out) -> Answer {
    let found = cluster.select(which, |state| matches!(state, VolumeState::Deleting | VolumeState::Deleted))?;
    let mut newest: BTreeMap<(NodeKey, VolumeId), (bool, HeldVolume)> = BTreeMap::new();
    let has_data = |(node, held): &(NodeKey, HeldVolume)| {
        !cluster.node_settings.purged(node).contains(held) || cluster.is_copy_used(node, held)
    };
    for (node, held) in found.into_iter().filter(has_data) {
        let is_pending = cluster.reports.volumes_on(&node).contains(&held);
        let known = newest.entry((node, held.id.clone())).or_insert_with(|| (is_pending, held.clone()));
        *known = known.clone().max((is_pending, held));
    }
    if newest.is_empty() {
        let place = which.node.as_ref().map(|node| format!(" on `{node}`")).unwrap_or_default();
        let text = format!("`{}` has no such deleted volume{place}", which.service);
        let hint = "deleted volumes are kept for a day; `narun volume list --deleted` lists them";
        return Err(Refusal::not_found(text).hint(hint));
    }
    cluster.all_know("`volume undelete`", Feature::VolumeUndelete)?;
    for ((node, id), (is_pending, _)) in &newest {
        let (instance, name, shown) = (&id.instance, &id.name, cluster.shown(node));
        if !is_pending && cluster.reports.volumes_on(node).iter().any(|present| present.id == *id) {
            let text = format!("`{instance}` has a new volume `{name}` on `{shown}`");
            let hint = format!(
                "`narun volume delete {instance}/{name} --node {shown} --now` discards the new one and keeps the \
                 deleted one; `narun volume list --deleted` shows the folders of both"
            );
            return Err(Refusal::conflict(text).hint(hint));
        }
    }
    let meant: Selected = newest.into_iter().map(|((node, _), (_, held))| (node, held)).collect();
    if which.node.is_none() {
        cluster.check_only_copies(&which.service, &meant)?;
    }
    request_changes(cluster, meant, out, |settings, held, is_present| {
        settings.discarded.retain(|other| other != held);
        settings.purged.retain(|other| other != held);
        if !is_present && !settings.undeleted.contains(held) {
            settings.undeleted.push(held.clone());
        }
    })
}

/// Writes the settings of the volumes' nodes. `change` also learns whether the volume has not been set aside.
fn request_changes(
    cluster: &ClusterState,
    volumes: Selected,
    out: &mut Out,
    change: impl Fn(&mut NodeSettings, &HeldVolume, bool),
) -> Answer {
    let mut changed = Vec::new();
    for node in volumes.iter().map(|(node, _)| *node).collect::<BTreeSet<_>>() {
        let (present, deleted) = (cluster.reports.volumes_on(&node), cluster.reports.deleted_volumes_on(&node));
        let mut settings = cluster.settings_of(&node);
        // Requests about volumes that the node no longer reports have been carried out.
        for list in [&mut settings.discarded, &mut settings.purged, &mut settings.undeleted] {
            list.retain(|held| present.contains(held) || deleted.contains(held));
        }
        for (_, held) in volumes.iter().filter(|(at, _)| *at == node) {
            change(&mut settings, held, present.contains(held));
        }
        if settings.discarded.len().max(settings.purged.len()).max(settings.undeleted.len()) > PENDING_MAX {
            let text = format!("`{}` already has {PENDING_MAX} volumes with pending changes", cluster.shown(&node));
            return Err(Refusal::limit(text));
        }
        changed.push((node, settings));
    }
    for (node, settings) in changed {
        write_settings(cluster, &node, settings, out);
    }
    let named = |(node, held): (NodeKey, HeldVolume)| Some((cluster.name_of(&node)?.clone(), held.id));
    Ok(Response::VolumesChanged(volumes.into_iter().filter_map(named).collect()))
}

impl ClusterState {
    /// The volumes that a request names, among those in a state that `is_state` accepts.
    fn select(&self, which: &WhichVolumes, is_state: impl Fn(VolumeState) -> bool) -> Result<Selected, Refusal> {
        let node = which.node.as_ref().map(|name| self.member(name).map(|member| member.key)).transpose()?;
        let is_meant = |one: &VolumeView| {
            let VolumeId { instance, name, .. } = &one.id;
            instance.service == which.service
                && node.is_none_or(|node| node == one.node_key)
                && which.index.is_none_or(|index| index == instance.index)
                && which.name.as_ref().is_none_or(|wanted| wanted == name)
                && is_state(one.state)
        };
        let meant = self.volume_views().into_iter().filter(is_meant);
        Ok(meant.map(|one| (one.node_key, HeldVolume { id: one.id, since: one.since })).collect())
    }

    /// Refuses to restore a volume beside another copy of it, such as the one that a move has left behind. The instance
    /// could start on either.
    fn check_only_copies(&self, service: &ServiceName, restored: &Selected) -> Result<(), Refusal> {
        if self.last_volumes(service).is_none_or(|(_, spec)| is_per_node(&spec)) {
            return Ok(());
        }
        let restored = || restored.iter().map(|(node, held)| (node, held));
        let current = self.reports.volumes_of(service).filter(|(node, held)| self.is_current_copy(node, held));
        let mut nodes: BTreeMap<VolumeId, BTreeSet<&NodeKey>> = BTreeMap::new();
        for (node, held) in restored().chain(current) {
            nodes.entry(self.current_id(&held.id)).or_default().insert(node);
        }
        for (_, HeldVolume { id, .. }) in restored() {
            let nodes = &nodes[&self.current_id(id)];
            if nodes.len() > 1 {
                let nodes: Vec<String> = nodes.iter().map(|node| format!("`{}`", self.shown(node))).collect();
                return Err(Refusal::conflict(format!("`{id}` would have copies on {}", nodes.join(" and "))).hint(format!(
                    "`narun volume list --deleted` shows them; `narun volume undelete {id} --node NODE` restores one"
                )));
            }
        }
        Ok(())
    }

    /// Whether a running instance uses this copy of a volume, and not a later one.
    fn is_copy_used(&self, node: &NodeKey, held: &HeldVolume) -> bool {
        self.reports.volumes_on(node).contains(held) && self.is_volume_used(node, &held.id)
    }

    /// The volumes that a deletion affects. Fails if one of them is in use.
    pub(crate) fn volumes_to_delete(&self, which: &WhichVolumes, now: bool) -> Result<Selected, Refusal> {
        let meant = self.select(which, |state| match state {
            VolumeState::Deleting | VolumeState::Deleted => false,
            VolumeState::Unused | VolumeState::Orphaned => true,
            VolumeState::Used | VolumeState::Idle => !which.unused,
        })?;
        // A user who discards a new volume often does so to restore its predecessor.
        if now && meant.is_empty() {
            return self.select(which, |state| matches!(state, VolumeState::Deleting | VolumeState::Deleted));
        }
        let is_used = |(node, held): &&(NodeKey, HeldVolume)| self.is_copy_used(node, held);
        let Some((node, held)) = meant.iter().find(is_used) else { return Ok(meant) };
        let text = format!("`{}` on `{}` uses the volume `{}`", held.id.instance, self.shown(node), held.id.name);
        let hint = match meant.iter().all(|one| is_used(&one)) {
            true if self.services.get(&which.service).is_some_and(|it| self.is_stopped(it)) => {
                "it is stopping; try again when it has exited".to_owned()
            }
            true => format!("`narun service stop {}` stops it", which.service),
            false => "`--unused` deletes only the unused volumes".to_owned(),
        };
        Err(Refusal::conflict(text).hint(hint))
    }

    /// The problems of deleted volumes that a concurrent start has kept in use.
    pub(crate) fn blocked_deletions(&self, service: &Service) -> impl Iterator<Item = Problem> {
        let is_wanted = |node: &NodeKey, id: &VolumeId| {
            let mut assignments = self.assignments.get(&service.name).into_iter().flatten();
            assignments.any(|it| it.index == id.instance.index && it.is_of(node))
                || (service.owns_shared_volumes() && !self.is_stopped(service))
        };
        let blocked = self.reports.volumes_of(&service.name).filter(move |(node, held)| {
            self.node_settings.discarded(node).contains(held)
                && is_wanted(node, &held.id)
                && self.is_volume_used(node, &held.id)
        });
        blocked.map(|(node, held)| {
            let (id, shown) = (&held.id, self.shown(node));
            let hint = format!(
                "`narun service stop {}` completes the deletion; `narun volume undelete {id} --node {shown}` keeps \
                 the data",
                service.name
            );
            let message =
                format!("was deleted, but is in use on `{shown}`; it gets no backups, and goes with the next stop");
            Problem { subject: id.to_string(), code: ProblemCode::VolumeDeletionPending, message, hint }
        })
    }
}
