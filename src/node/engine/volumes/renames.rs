//! Volumes that have had several names. Pure.
//!
//! A rename connects two names in both directions, and the data belongs to the one that a current revision declares.
//! So a rollback, or a concurrent revision that wins, takes the data back without a rule of its own. The volume's node
//! renames the directory once no program uses it, and the instance waits for that. Snapshots keep their names.
//!
//! The revision that adds a volume with `renamedFrom` records the two names, and later revisions repeat the record. The
//! directory is renamed only once those revisions are durable. The volume keeps its `since`, so what transfers have
//! recorded about that copy still applies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::{AppName, NodeKey, ServiceName, VolumeId};
use narun_core::layout::Layout;
use narun_core::plan::LaunchPlan;
use narun_core::refusal::Refusal;
use narun_crdt::document::Content;
use narun_crdt::revision::{Rename, Revision, VolumeKey};
use narun_crdt::roster::HeldVolume;
use narun_crdt::snapshot::Snapshot;
use narun_spec::{FormerName, ServiceSpec, Volume};

use crate::ClusterState;
use crate::effect::VolumeChange;
use crate::services::{Service, Services};
use crate::view::{Problem, ProblemCode};

/// The renames that the revisions of all services record, including superseded revisions and deleted services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renames {
    recorded: BTreeMap<ServiceName, BTreeSet<Rename>>,
    /// The same renames by both of their names.
    by_name: BTreeMap<VolumeKey, BTreeSet<Rename>>,
}

/// The volumes that a specification declares.
pub(crate) fn keys(spec: &ServiceSpec, origin: u32) -> impl Iterator<Item = (VolumeKey, &Volume)> {
    spec.volumes.iter().map(move |it| (VolumeKey { service: spec.name.clone(), origin, name: it.name.clone() }, it))
}

impl Services {
    pub(crate) fn declares(&self, key: &VolumeKey) -> bool {
        let current = self.get(&key.service).map(|service| &service.current);
        current
            .is_some_and(|it| it.revision.origin == key.origin && it.spec.volumes.iter().any(|it| it.name == key.name))
    }
}

impl Renames {
    /// Reads a service's document. `service` is `None` if it was deleted. Returns the services that this affects.
    pub(crate) fn update(
        &mut self,
        name: &ServiceName,
        service: Option<&Service>,
        document: Option<&Content>,
    ) -> BTreeSet<ServiceName> {
        let renames: BTreeSet<Rename> = match service {
            Some(service) => service.history.iter().flat_map(|rev| rev.revision.renames.clone()).collect(),
            None => {
                let bodies = document.into_iter().flat_map(|content| content.revisions.values());
                bodies.filter_map(|body| minicbor::decode::<Revision>(body).ok()).flat_map(|it| it.renames).collect()
            }
        };
        let mut affected = self.related(name);
        if self.recorded.get(name).map_or(!renames.is_empty(), |known| *known != renames) {
            self.recorded.insert(name.clone(), renames);
            self.recorded.retain(|_, renames| !renames.is_empty());
            self.by_name.clear();
            self.recorded.values().flatten().cloned().collect::<Vec<_>>().iter().for_each(|it| self.connect(it));
            affected.extend(self.related(name));
        }
        affected
    }

    pub(super) fn connect(&mut self, rename: &Rename) {
        for key in [&rename.from, &rename.to] {
            self.by_name.entry(key.clone()).or_default().insert(rename.clone());
        }
    }

    /// The renames that lead from some volumes to all their other names.
    pub(super) fn reached_from(&self, mut open: Vec<VolumeKey>) -> BTreeSet<&Rename> {
        let mut found = BTreeSet::new();
        while let Some(key) = open.pop() {
            for rename in self.by_name.get(&key).into_iter().flatten().filter(|it| found.insert(*it)) {
                open.extend([rename.from.clone(), rename.to.clone()]);
            }
        }
        found
    }

    /// The other names of a volume.
    pub(crate) fn others(&self, key: &VolumeKey) -> BTreeSet<&VolumeKey> {
        if !self.by_name.contains_key(key) {
            return BTreeSet::new();
        }
        let renames = self.reached_from(vec![key.clone()]).into_iter();
        renames.flat_map(|it| [&it.from, &it.to]).filter(|other| *other != key).collect()
    }

    /// The IDs of an instance's volume under its other names.
    pub(crate) fn other_ids(&self, id: &VolumeId) -> Vec<VolumeId> {
        match self.by_name.is_empty() {
            true => Vec::new(),
            false => self.others(&VolumeKey::of(id)).into_iter().map(|key| key.at(id.instance.index)).collect(),
        }
    }

    /// The services under whose names the volumes of a service are known, if any of those was renamed.
    pub(crate) fn related(&self, name: &ServiceName) -> BTreeSet<ServiceName> {
        let own = self.by_name.keys().filter(|key| key.service == *name).cloned().collect();
        self.reached_from(own).into_iter().flat_map(|it| [it.from.service.clone(), it.to.service.clone()]).collect()
    }

    /// The name that a current revision gives to a volume, if none declares the volume's own.
    pub(crate) fn successor(&self, services: &Services, id: &VolumeId) -> Option<VolumeId> {
        let declared = self.other_ids(id).into_iter().find(|other| services.declares(&VolumeKey::of(other)));
        declared.filter(|_| !services.declares(&VolumeKey::of(id)))
    }

    /// Gives the launch of an earlier revision its volumes under their current names, except those that are still
    /// `here` under the earlier ones.
    pub(crate) fn follow(&self, services: &Services, here: &[HeldVolume], layout: &Layout, plan: &mut LaunchPlan) {
        let is_here = |id: &VolumeId| here.iter().any(|held| held.id == *id);
        for volume in &mut plan.volumes {
            if let Some(id) = self.successor(services, &volume.id) {
                let former = self.other_ids(&id).into_iter().find(|former| is_here(former) && !is_here(&id));
                let id = former.unwrap_or(id);
                (volume.folder, volume.id) = (layout.volume(&id), id);
            }
        }
    }
}

impl ClusterState {
    /// The ID under which users know a volume now.
    pub(crate) fn current_id(&self, id: &VolumeId) -> VolumeId {
        self.renames.successor(&self.services, id).unwrap_or_else(|| id.clone())
    }

    pub(crate) fn is_same_volume(&self, one: &VolumeId, other: &VolumeId) -> bool {
        one == other || self.renames.other_ids(one).contains(other)
    }

    /// The current copies of a volume under one name, for all indices.
    pub(crate) fn copies_of<'a>(&'a self, key: &'a VolumeKey) -> impl Iterator<Item = (&'a NodeKey, &'a VolumeId)> {
        let all = self.reports.volumes_of(&key.service).filter(move |(_, held)| VolumeKey::of(&held.id) == *key);
        all.filter(|(node, held)| self.is_current_copy(node, held)).map(|(node, held)| (node, &held.id))
    }

    /// The complete snapshots of a volume under all its names, oldest first, except those of moves.
    pub(crate) fn snapshots_of(&self, id: &VolumeId) -> std::vec::IntoIter<&Arc<Snapshot>> {
        let mut found: Vec<_> = self.snapshots.of(id).collect();
        found.extend(self.renames.other_ids(id).iter().flat_map(|other| self.snapshots.of(other)));
        found.sort_by_key(|it| (it.at, it.id));
        found.into_iter()
    }

    /// The current volumes of a service that their nodes have under other names.
    pub(crate) fn unrenamed(&self, service: &Service) -> Vec<(&NodeKey, &HeldVolume)> {
        if self.renames.by_name.is_empty() {
            return Vec::new();
        }
        let own: Vec<VolumeKey> = keys(&service.current.spec, service.current.revision.origin).map(|it| it.0).collect();
        let mut found = Vec::new();
        for key in &own {
            for other in self.renames.others(key).into_iter().filter(|other| !own.contains(other)) {
                found.extend(self.reports.volumes_of(&other.service).filter(|(node, held)| {
                    VolumeKey::of(&held.id) == *other
                        && self.is_current_copy(node, held)
                        && !self.has_volume(node, &key.at(held.id.instance.index))
                }));
            }
        }
        found
    }

    /// A volume of an instance that a node has under another name.
    pub(crate) fn unrenamed_on(&self, service: &Service, index: u32, node: &NodeKey) -> Vec<&VolumeId> {
        let here =
            self.unrenamed(service).into_iter().filter(|(at, held)| *at == node && held.id.instance.index == index);
        here.map(|(_, held)| &held.id).collect()
    }

    /// The volume for whose rename an instance must stop or wait. An earlier revision keeps running on the volumes of
    /// its own service until the current one may start. Other renames cannot wait, because the part that runs
    /// `preDeploy`, or one that it depends on, may need their data.
    pub(crate) fn awaited_rename(&self, service: &Service, index: u32, node: &NodeKey) -> Option<&VolumeId> {
        let is_deferred = || !service.owns_shared_volumes() && self.is_waiting(service);
        let mut unrenamed = self.unrenamed_on(service, index, node).into_iter();
        unrenamed.rfind(|id| id.instance.service != service.name || !is_deferred())
    }

    /// Whether an instance is replaced as in any other update, because only its own volumes are renamed. It then stops
    /// only in its turn, and after its node has checked the current revision.
    pub(crate) fn renames_in_turn(&self, service: &Service, index: u32, node: &NodeKey) -> bool {
        let mut reported = self.reports.report(&service.name, node).into_iter().flat_map(|report| &report.instances);
        service.current.spec.has_volumes()
            && reported.any(|one| one.index == index && one.launch_hash != service.current.launch_hash)
            && self.unrenamed_on(service, index, node).iter().all(|id| id.instance.service == service.name)
    }

    /// The indices that have a volume under a former name on this node.
    pub(crate) fn unrenamed_here(&self, service: &Service) -> BTreeSet<u32> {
        let here = self.unrenamed(service).into_iter().filter(|(node, _)| **node == self.me);
        here.map(|(_, held)| held.id.instance.index).collect()
    }

    /// Refuses to bring back a deleted service whose data another service has taken over.
    pub(crate) fn check_not_succeeded(&self, spec: &ServiceSpec, origin: u32) -> Result<(), Refusal> {
        let successor = keys(spec, origin).find_map(|(key, _)| self.renames.successor(&self.services, &key.at(0)));
        let Some(key) = successor.as_ref().map(VolumeKey::of) else { return Ok(()) };
        Err(Refusal::conflict(format!("the data of `{}` is in `{key}` now", spec.name))
            .hint("`narun app rollback` undoes the rename"))
    }

    /// The problems of instances whose data another service declares under another name, after concurrent changes.
    pub(crate) fn contested_volumes<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = Problem> + 'a {
        let unrenamed = self.unrenamed(service).into_iter().filter(|_| service.wants_instances());
        unrenamed.filter(|(_, held)| self.services.declares(&VolumeKey::of(&held.id))).map(
            |(_, HeldVolume { id, .. })| {
                let (name, other) = (&service.name, &id.instance.service);
                Problem {
                    subject: format!("{name}-{}", id.instance.index),
                    code: ProblemCode::VolumesOutOfReach,
                    message: format!("does not run: its data is in `{id}`, and `{other}` uses it under that name"),
                    hint: format!("delete `{name}` or `{other}`; the other one keeps the data"),
                }
            },
        )
    }

    /// The name that a volume of this node must get.
    pub(crate) fn due_name(&self, id: &VolumeId) -> Option<VolumeId> {
        self.renames.successor(&self.services, id).filter(|new| !self.has_volume(&self.me, new))
    }

    /// The renames that this node can carry out now.
    pub(super) fn due_renames(&self) -> Vec<(VolumeId, VolumeChange)> {
        let is_free = |id: &VolumeId| !self.is_volume_used_here(id) && !self.has_open_transfer(&id.instance);
        let due = self.reports.volumes_on(&self.me).iter().filter_map(|held| {
            let new = self.due_name(&held.id)?;
            let is_there = self.is_current_copy(&self.me, held) && !self.reports.is_missing(&self.me, &held.id);
            // The earlier revision restarts on the former name, so that a rollback has nothing to stop.
            let service = self.services.get(&new.instance.service)?;
            let is_early = self.renames_in_turn(service, new.instance.index, &self.me);
            (is_there && !is_early && is_free(&held.id) && is_free(&new)).then(|| (new, held.id.clone()))
        });
        let due: BTreeMap<VolumeId, VolumeId> = due.collect();
        due.into_iter().map(|(new, id)| (id, VolumeChange::Rename(new))).collect()
    }

    /// The renames that the next revision of a service records.
    pub(crate) fn next_renames(&self, spec: &ServiceSpec, origin: u32, app: Option<&AppName>) -> Vec<Rename> {
        let new = self.new_renames(spec, origin, app);
        let recorded = self.renames.recorded.get(&spec.name).into_iter().flatten().chain(&new);
        let own = recorded.flat_map(|it| [it.from.clone(), it.to.clone()]).chain(keys(spec, origin).map(|it| it.0));
        let all = self.renames.reached_from(own.collect()).into_iter().chain(&new);
        all.collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// The renames that a specification asks for. `renamedFrom` counts only in the revision that adds its volume, so it
    /// can stay in the file.
    pub(super) fn new_renames(&self, spec: &ServiceSpec, origin: u32, app: Option<&AppName>) -> Vec<Rename> {
        let declared = |service: &ServiceName, name| {
            let (origin, spec) = self.last_volumes(service)?;
            keys(&spec, origin).map(|(key, _)| key).find(|key| key.name == name)
        };
        // A deleted service that returns has its own volumes, unless the other one has outlived it.
        let has_outlived = |other: &ServiceName| {
            let is_later =
                |own| self.services.get(other).is_some() || self.last_of_deleted(other).is_some_and(|it| it.at > own);
            self.last_of_deleted(&spec.name).map(|last| last.at).is_some_and(is_later)
        };
        let rename = |(to, volume): (VolumeKey, &Volume)| {
            let FormerName { service, volume: name } = volume.renamed_from.clone().or(volume.continues.clone())?;
            let service = service.unwrap_or_else(|| spec.name.clone());
            let own = |name| declared(&spec.name, name).filter(|_| !has_outlived(&service));
            let (exists, own) = (own(to.name.clone()).is_some(), own(name.clone()));
            let from = match self.app_of(&service) {
                _ if exists => return None,
                // The part was renamed before this volume.
                _ if own.is_some() && (service == spec.name || self.services.get(&service).is_none()) => own?,
                of if service != spec.name && of.as_ref().is_none_or(|of| Some(&of.app) != app) => return None,
                _ => VolumeKey { origin: self.last_volumes(&service)?.0, service, name },
            };
            let is_held = self.reports.volumes_of(&from.service).any(|(_, held)| VolumeKey::of(&held.id) == from);
            let is_known = is_held || declared(&from.service, from.name.clone()).is_some();
            (is_known && from != to && !self.renames.others(&to).contains(&from)).then_some(Rename { from, to })
        };
        keys(spec, origin).filter_map(rename).collect()
    }

    /// The origin and the last specification of a service, even if it was deleted.
    pub(crate) fn last_volumes(&self, name: &ServiceName) -> Option<(u32, Arc<ServiceSpec>)> {
        if let Some(Service { current, .. }) = self.services.get(name) {
            return Some((current.revision.origin, current.spec.clone()));
        }
        let last = self.last_of_deleted(name)?;
        Some((last.origin, Arc::new(super::of_images::spec_of(&last)?)))
    }
}
