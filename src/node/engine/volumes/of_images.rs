//! Keeps the data below an image's `VOLUME` across deploys. Pure.
//!
//! [`narun_spec::image_volumes`] derives the implicit volumes of one specification. This module has the rules that
//! depend on earlier revisions: the data at a path stays there, even if its volume changes its name or its owner.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName, VolumeId, VolumeName};
use narun_core::image::Image;
use narun_crdt::revision::{Revision, VolumeKey};
use narun_crdt::roster::HeldVolume;
use narun_spec::app::compose::ANONYMOUS;
use narun_spec::image_volumes::{implicit_name, is_of_image};
use narun_spec::{FormerName, RunMode, ServiceSpec, Volume};

use super::renames::keys;
use crate::ClusterState;
use crate::effect::VolumeChange;
use crate::services::Service;

/// The paths of an image's `VOLUME`. The variants for other platforms are treated like the first.
pub(crate) fn declared_in(images: &[Image]) -> &[String] {
    images.iter().find_map(|image| image.container.as_ref()).map_or(&[], |image| &image.config.volumes)
}

/// The specification of a revision, with its implicit volumes. `None` if this version cannot read it.
pub(crate) fn spec_of(revision: &Revision) -> Option<ServiceSpec> {
    let mut spec = ServiceSpec::from_stored(&revision.spec).ok()?;
    spec.add_implicit_volumes(declared_in(&revision.images));
    Some(spec)
}

/// A note for a deploy whose image declares volumes that the specification does not keep.
pub(crate) fn temporary_note(spec: &ServiceSpec, images: &[Image]) -> Option<String> {
    let paths: Vec<String> = spec.unkept(declared_in(images)).iter().map(|it| it.escape_debug().to_string()).collect();
    let why = spec.why_no_implicit_volumes().unwrap_or("it has too many volumes");
    (!paths.is_empty()).then(|| {
        format!(
            "the image of `{}` stores data in `{}`, which is discarded at each restart because {why}; `volumes` keeps \
             it, and `imageVolumes: false` ends this note",
            spec.name,
            paths.join("`, `")
        )
    })
}

/// The volume at each path of a specification. `owner` has the shared ones.
fn mounted(spec: &ServiceSpec, owner: Option<&ServiceName>) -> BTreeMap<String, (ServiceName, VolumeName)> {
    let own = spec.volumes.iter().map(|it| (it.path.clone(), (spec.name.clone(), it.name.clone())));
    let whole = spec.shared_volumes.iter().filter(|it| it.subpath.is_none());
    own.chain(whole.filter_map(|it| Some((it.path.clone(), (owner?.clone(), it.name.clone()))))).collect()
}

/// Whether two volumes that follow each other at one path are the same to a user.
fn is_same_to_users(old: &(ServiceName, VolumeName), new: &(ServiceName, VolumeName)) -> bool {
    let is_anonymous = |name: &VolumeName| name.as_str().starts_with(ANONYMOUS);
    let changes_owner = old.0 != new.0 && (old.1 == new.1 || is_anonymous(&old.1) && is_anonymous(&new.1));
    changes_owner || is_of_image(&old.1) || is_of_image(&new.1)
}

impl ClusterState {
    /// Whether a volume has nothing that the next start on another node would not have too.
    pub(crate) fn is_unwritten(&self, spec: &ServiceSpec, node: &NodeKey, held: &HeldVolume) -> bool {
        let mut volumes = spec.volumes.iter().filter(|volume| volume.name == held.id.name);
        volumes.any(|volume| spec.binds_when_written(volume)) && !self.reports.is_marked(node, &held.id)
    }

    /// Whether a volume on a node can be lost without any loss of data.
    pub(crate) fn is_expendable(&self, node: &NodeKey, id: &VolumeId) -> bool {
        let spec = self.services.get(&id.instance.service).map(|service| &service.current.spec);
        let binds_later =
            |spec: &ServiceSpec| spec.volumes.iter().any(|it| it.name == id.name && spec.binds_when_written(it));
        (is_of_image(&id.name) || spec.is_some_and(|spec| binds_later(spec))) && !self.reports.is_marked(node, id)
    }

    /// Whether this node has a volume in use that is expendable only until a program writes to it.
    pub(crate) fn has_unwritten_volumes(&self) -> bool {
        self.reports.volumes_on(&self.me).iter().any(|held| {
            let service = self.services.get(&held.id.instance.service);
            let is_declared =
                service.is_some_and(|it| it.current.spec.volumes.iter().any(|it| it.name == held.id.name));
            is_declared && self.is_expendable(&self.me, &held.id)
        })
    }

    /// The implicit volumes that this node's running instances lack, because 0.13.0 has started them.
    pub(super) fn due_reservations(&self) -> Vec<(VolumeId, VolumeChange)> {
        let mut due = Vec::new();
        for service in self.instances.services().filter_map(|name| self.services.get(name)) {
            for index in self.instances.active(&service.name) {
                let Some((_, rev, _)) = self.instances.running(service, index) else { continue };
                let implicit = keys(&rev.spec, rev.revision.origin).filter(|(_, volume)| volume.is_implicit);
                due.extend(implicit.map(|(key, volume)| (key.at(index), VolumeChange::Reserve(volume.path.clone()))));
            }
        }
        let here = self.reports.volumes_on(&self.me);
        due.retain(|(id, _)| here.iter().all(|held| !self.is_same_volume(id, &held.id)));
        due
    }

    /// Whether some node has data in a volume.
    pub(crate) fn has_data(&self, key: &VolumeKey) -> bool {
        let names = self.renames.others(key).into_iter().chain([key]);
        names.flat_map(|key| self.copies_of(key)).any(|(node, id)| self.reports.is_marked(node, id))
    }

    /// Whether narun chooses the nodes of a service's instances and may move them.
    pub(crate) fn is_movable(&self, service: &Service) -> bool {
        let spec = &service.current.spec;
        matches!(spec.placement, narun_spec::Placement::Cluster { .. })
            && !spec.is_bound_by_volumes()
            && self.volumes_of(service).next().is_none()
    }

    /// Gives the specification of a deploy its implicit volumes.
    pub(crate) fn add_image_volumes(&self, spec: &mut ServiceSpec, images: &[Image]) {
        spec.add_implicit_volumes(declared_in(images));
        let before = self.services.get(&spec.name).into_iter().flat_map(|known| &known.current.spec.volumes);
        let unkept = if spec.shares_volumes() { Vec::new() } else { spec.unkept(declared_in(images)) };
        let kept = before.filter(|it| unkept.contains(&it.path) && it.name == implicit_name(None, &it.path));
        spec.volumes.extend(kept.map(|it| Volume::new(it.name.clone(), it.path.clone()).implicit()));
        self.declare_image_volumes(spec);
    }

    /// Declares the implicit volumes with data that a specification would lose by having several instances.
    pub(crate) fn declare_image_volumes(&self, spec: &mut ServiceSpec) {
        if spec.why_no_implicit_volumes().is_none() {
            return;
        }
        let can_declare = spec.mode == RunMode::Service && !spec.updates.starts_first() && spec.failover.is_none();
        let (service, origin) = (spec.name.clone(), self.origin_of(&spec.name));
        spec.volumes.retain_mut(|volume| {
            let key = VolumeKey { service: service.clone(), origin, name: volume.name.clone() };
            !std::mem::take(&mut volume.is_implicit) || (can_declare && self.has_data(&key))
        });
    }

    /// Lets each new volume continue the one that it replaces, if users do not tell them apart. `owner` is the service
    /// that has the shared volumes of the app.
    pub(crate) fn continue_volumes(&self, specs: &mut [&mut ServiceSpec], owner: Option<&ServiceName>) {
        if self.all_know("renames", Feature::SharedVolumes).is_err() {
            return;
        }
        let names = |spec: &ServiceSpec| spec.volumes.iter().map(|it| (spec.name.clone(), it.name.clone())).collect();
        let declared: Vec<Vec<(ServiceName, VolumeName)>> = specs.iter().map(|spec| names(spec)).collect();
        let mut used: BTreeSet<_> = declared.into_iter().flatten().collect();
        let key = |(service, name): &(ServiceName, VolumeName)| {
            let origin = self.last_volumes(service).map_or_else(|| self.origin_of(service), |(origin, _)| origin);
            VolumeKey { service: service.clone(), origin, name: name.clone() }
        };
        let mut successors = BTreeMap::new();
        for spec in &*specs {
            let Some((_, before)) = self.last_volumes(&spec.name) else { continue };
            let before = mounted(&before, owner);
            for (path, new) in mounted(spec, owner) {
                let Some(old) = before.get(&path).filter(|old| is_same_to_users(old, &new)) else { continue };
                // An instance leaves an unwritten volume on each node that has run it.
                let is_worth = self.copies_of(&key(old)).count() == 1 || self.has_data(&key(old));
                let is_free = self.copies_of(&key(&new)).next().is_none() && !successors.contains_key(&new);
                if is_worth && is_free && used.insert(old.clone()) {
                    successors.insert(new, old.clone());
                }
            }
        }
        for spec in specs {
            for volume in &mut spec.volumes {
                let former = successors.remove(&(spec.name.clone(), volume.name.clone()));
                volume.continues = former.map(|(service, volume)| FormerName { service: Some(service), volume });
            }
        }
    }
}
