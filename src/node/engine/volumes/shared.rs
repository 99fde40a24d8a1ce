//! Volumes that several parts of an app mount. Pure.
//!
//! They belong to a part without a program, the *owner*, whose `nodes` names their node. The parts that mount them, the
//! *sharers*, run on that node, and are held whenever an instance of the owner would be.
//!
//! The owner's `nodes` names the node from the first revision on, so sharers find it in the catalog and need no report.

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_core::ids::{InstanceId, NodeKey, NodeName, ServiceName, VolumeId};
use narun_crdt::revision::VolumeKey;
use narun_crdt::roster::InstanceReport;
use narun_spec::app::owner_name;
use narun_spec::{Place, Placement, RunMode, ServiceSpec, SharedVolume};

use super::renames::keys;
use crate::ClusterState;
use crate::services::placement::Withheld;
use crate::services::{Rev, Service};
use crate::view::{Problem, ProblemCode};

/// What the launch of a sharer needs to know about the owner.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Owner {
    pub(crate) origin: u32,
    pub(crate) spec: Arc<ServiceSpec>,
}

impl Service {
    pub(crate) fn owns_shared_volumes(&self) -> bool {
        self.current.spec.owns_shared_volumes(!self.current.revision.images.is_empty())
    }

    /// The node of an owner's volumes.
    pub(crate) fn home_name(&self) -> Option<&NodeName> {
        let Placement::Named(places) = &self.current.spec.placement else { return None };
        places.iter().find_map(|place| if let Place::Node(name) = &place.node { Some(name) } else { None })
    }
}

impl ClusterState {
    /// The owner of the shared volumes of the app that a service is a part of, or was.
    fn owner_beside(&self, name: &ServiceName) -> Option<&Service> {
        let app = &self.apps.part_of(name)?.app;
        let is_in_app = |it: &Service| it.current.revision.app.as_ref().is_some_and(|of| of.app == *app);
        self.services.get(&owner_name(app)?).filter(|it| it.owns_shared_volumes() && is_in_app(it))
    }

    /// The owner of the volumes that a sharer mounts.
    pub(crate) fn owner_for(&self, service: &Service) -> Option<&Service> {
        service.current.spec.shares_volumes().then(|| self.owner_beside(&service.name)).flatten()
    }

    /// The node on which a sharer must run.
    pub(crate) fn shared_home(&self, service: &Service) -> Option<&NodeName> {
        self.owner_for(service)?.home_name()
    }

    /// The other parts of an owner's app. Both may have been deleted. Empty for any other service.
    pub(super) fn parts_beside(&self, owner: &ServiceName) -> impl Iterator<Item = &ServiceName> + use<'_> {
        let is_owner = self.services.get(owner).is_none_or(Service::owns_shared_volumes);
        let app = self.apps.part_of(owner).filter(|_| is_owner).map(|of| &of.app);
        let app = app.and_then(|app| Some((app, owner_name(app).filter(|it| it == owner)?)));
        app.into_iter().flat_map(|(app, owner)| self.apps.owned(app).map(|it| it.0).filter(move |it| **it != owner))
    }

    /// The parts whose current revisions mount volumes of an owner.
    pub(crate) fn sharers(&self, owner: &ServiceName) -> impl Iterator<Item = &Service> + use<'_> {
        let parts = self.parts_beside(owner).filter_map(|name| self.services.get(name));
        parts.filter(|part| part.current.spec.shares_volumes())
    }

    /// The services whose assignments depend on a service's volumes.
    pub(crate) fn volume_dependents(&self, name: &ServiceName) -> BTreeSet<ServiceName> {
        let mut dependents = self.renames.related(name);
        let owners = dependents.iter().chain([name]);
        let sharers: Vec<_> = owners.flat_map(|owner| self.sharers(owner)).map(|it| it.name.clone()).collect();
        dependents.extend(sharers);
        dependents
    }

    /// Why a sharer must not run on a node for now.
    pub(crate) fn shared_hold(&self, service: &Service, node: &NodeKey) -> Option<Withheld> {
        if let Some(owner) = self.owner_for(service) {
            return self.volume_hold(owner, 0, node);
        }
        // An owner that has yet to arrive holds only new instances, through the app.
        let app = &service.current.revision.app.as_ref().filter(|_| service.current.spec.shares_volumes())?.app;
        let owner = owner_name(app)?;
        self.last_of_deleted(&owner).map(|_| Withheld::OwnerDeleted(owner))
    }

    /// The processes on this node that may have a mount of an owner's volumes for which `counts` is true.
    fn sharing_here(&self, owner: &ServiceName, counts: impl Fn(&SharedVolume) -> bool) -> Vec<InstanceId> {
        let mounts = |rev: &Rev| rev.spec.shared_volumes.iter().any(&counts);
        // The revisions of a deleted part are not known any more.
        let may_mount = |name: &&ServiceName| {
            self.services.get(name).is_none_or(|it| mounts(&it.current) || self.revisions_here(it).any(mounts))
        };
        let processes = self.parts_beside(owner).filter(may_mount).flat_map(|name| {
            let indices = self.instances.active(name).chain(self.runs.running_indices(name));
            indices.map(|index| InstanceId { service: name.clone(), index })
        });
        processes.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(crate) fn writing_here(&self, owner: &ServiceName) -> Vec<InstanceId> {
        self.sharing_here(owner, |mount| !mount.is_read_only)
    }

    /// Whether a process on this node may have an instance's volumes open, or is about to.
    pub(crate) fn is_used_here(&self, instance: &InstanceId) -> bool {
        self.runs_here(instance) || !self.sharing_here(&instance.service, |_| true).is_empty()
    }

    /// Like [`Self::is_used_here`], but processes that have only other volumes do not count.
    pub(crate) fn is_volume_used_here(&self, id: &VolumeId) -> bool {
        let owner = &id.instance.service;
        let is_orphan = self.services.get(owner).is_some_and(|it| it.current.revision.origin != id.origin);
        let others = self.renames.other_ids(id);
        let counts = |mount: &SharedVolume| !is_orphan && others.iter().chain([id]).any(|it| it.name == mount.name);
        (self.runs_here(&id.instance) && !self.is_dropped_here(id))
            || !self.sharing_here(owner, counts).is_empty()
            || (is_orphan && self.has_deleted_sharer(owner))
    }

    fn runs_here(&self, InstanceId { service, index }: &InstanceId) -> bool {
        self.instances.is_active(service, *index) || self.runs.has_attempts(service)
    }

    /// Whether this node still has a process of a sharer that was deleted, and has been created again since.
    fn has_deleted_sharer(&self, owner: &ServiceName) -> bool {
        self.parts_beside(owner).filter_map(|name| self.services.get(name)).any(|part| {
            let attempted = self.attempted().filter(|rev| rev.spec.name == part.name);
            let mut revisions = self.revisions_here(part).chain(attempted);
            revisions.any(|rev| rev.spec.shares_volumes() && rev.revision.origin != part.current.revision.origin)
        })
    }

    /// Whether a volume's service no longer declares it, and all its processes on this node have started without it. A
    /// later service of the same name has other volumes, even if their names are equal.
    fn is_dropped_here(&self, id: &VolumeId) -> bool {
        let (name, key) = (&id.instance.service, VolumeKey::of(id));
        let Some(service) = self.services.get(name) else { return false };
        let others = self.renames.others(&key);
        let lacks = |rev: &Rev| keys(&rev.spec, rev.revision.origin).all(|(it, _)| it != key && !others.contains(&it));
        let has_started_without = |hash| service.history.iter().find(|rev| rev.launch_hash == hash).is_some_and(lacks);
        lacks(&service.current)
            && !self.runs.has_attempts(name)
            && self.instances.launch_hashes(name).all(has_started_without)
    }

    /// The problem of a sharer whose owner was deleted.
    pub(crate) fn deleted_owner(&self, service: &Service) -> Option<Problem> {
        let is_alone = service.current.spec.shares_volumes() && self.owner_for(service).is_none();
        let hold = (is_alone && !service.current.revision.stopped).then(|| self.shared_hold(service, &self.me))??;
        let Withheld::OwnerDeleted(owner) = &hold else { return None };
        let hint =
            format!("`narun service restore {owner}` restores them; `narun up --empty-volumes` starts without them");
        let (subject, message) = (format!("{}-0", service.name), format!("does not run: {hold}"));
        Some(Problem { subject, code: ProblemCode::VolumesOutOfReach, message, hint })
    }

    /// The problem of an owner whose node was removed.
    pub(crate) fn removed_home(&self, service: &Service) -> Option<Problem> {
        let is_wanted = service.owns_shared_volumes() && !self.is_stopped(service);
        let home = service.home_name().filter(|name| is_wanted && self.nodes.by_name(name).is_none())?;
        let subject = format!("{}-0", service.name);
        let hint = format!(
            "`narun volume restore {subject}` restores their snapshots; `narun up --empty-volumes` starts without them"
        );
        let message = format!("its volumes were on `{home}`, which was removed");
        Some(Problem { subject, code: ProblemCode::VolumesOutOfReach, message, hint })
    }

    /// What a node reports about the instances that mount the volumes of an instance.
    pub(crate) fn users_on<'a>(
        &'a self,
        node: &'a NodeKey,
        instance: &'a InstanceId,
    ) -> impl Iterator<Item = &'a InstanceReport> {
        let reported = move |name| self.reports.report(name, node).into_iter().flat_map(|report| &report.instances);
        let own = reported(&instance.service).filter(|one| one.index == instance.index);
        own.chain(self.sharers(&instance.service).flat_map(move |it| reported(&it.name)))
    }

    /// Whether a user has stopped every program that mounts a service's volumes.
    pub(crate) fn is_stopped(&self, service: &Service) -> bool {
        service.current.revision.stopped && self.sharers(&service.name).all(|it| it.current.revision.stopped)
    }

    /// Whether a service owns shared volumes that no long-running program mounts.
    pub(crate) fn is_shared_by_schedules(&self, owner: &ServiceName) -> bool {
        self.sharers(owner).next().is_some() && self.sharers(owner).all(|it| it.current.spec.mode != RunMode::Service)
    }
}
