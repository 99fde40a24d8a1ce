//! Volumes: which nodes have them, which instances they pin there, and which must be deleted. Pure.
//!
//! A node reports the volumes that it finds on its disk. An instance stays with its volumes, even if their node is
//! down, until a user deletes them. The deletion is recorded in the node's settings, so it can be requested while that
//! node is down. The node sets the data aside and deletes it a day later; `deletion` has the requests.
//! `transfers` gives an instance other volumes, and the node of the replaced ones sets them aside in the same way.
//! `missing` notices data that has vanished in any other way, and `elsewhere` data that another node may have.
//! `renames` keeps the data when its name changes, and `comparison` checks a deploy for that, as `placement` does for a
//! change of nodes. `shared` has the rules for volumes that several parts mount, `of_images` those for an image's
//! `VOLUME`, and `updates` those for the volumes of an earlier revision that is still needed.

pub(crate) mod comparison;
pub(crate) mod deletion;
mod elsewhere;
mod missing;
pub(crate) mod of_images;
pub(crate) mod placement;
pub(crate) mod renames;
pub(crate) mod shared;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{NodeKey, ServiceName, VolumeId};
use narun_core::image::Image;
use narun_core::time::Mono;
use narun_crdt::revision::VolumeKey;
use narun_crdt::roster::{HeldVolume, InstanceReport, Volumes as Report};
use narun_spec::image_volumes::is_of_image;
use narun_spec::{CronScope, Placement, RunMode, ServiceSpec};

use crate::ClusterState;
use crate::catalog::unsynced::Unsynced;
use crate::effect::{Effect, VolumeChange};
use crate::out::Out;
use crate::services::eligibility::Obstacle;
use crate::services::placement::Incumbent;
use crate::services::{Rev, Service};
use crate::transfers::Transfers;
use crate::view::{NodeStatus, VolumeState, VolumeView};

/// How long a node keeps the data of a deleted volume, counted from when it learns of the deletion.
pub(crate) const DELETED_KEPT: Duration = Duration::from_secs(24 * 3_600);

/// How often a node looks for data that is missing, or has not been written yet. It may appear at any moment.
const MISSING_SCANNED_EVERY: Duration = Duration::from_secs(5);

/// This node's volumes.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    /// False before the first scan.
    is_known: bool,
    /// Whether a scan is due.
    is_due: bool,
    /// A scan or a change is in progress. There is one at a time, so that no listing is out of date.
    is_asked: bool,
    /// Volumes that are being changed. Their instances are not started in the meantime.
    removing: BTreeSet<VolumeId>,
    /// The time of the next scan, while data is missing or unwritten.
    pub(crate) again_at: Option<Mono>,
    /// Whether the keeper has reported runs that may lack the volumes of their images.
    has_found_runs: bool,
    /// The services that were stopped at some time since the last scan.
    were_stopped: BTreeSet<ServiceName>,
}

impl Volumes {
    /// Schedules a scan, because an instance was started or a user may have copied a volume.
    pub(crate) fn look(&mut self) {
        self.is_due = true;
    }

    /// Schedules a scan for the data that a user may have replaced while these services were stopped.
    pub(crate) fn look_after_stop(&mut self, services: Vec<ServiceName>) {
        self.is_due |= !services.is_empty();
        self.were_stopped.extend(services);
    }

    /// Notes that the keeper has reported its runs.
    pub(crate) fn found_runs(&mut self) {
        self.has_found_runs = true;
    }

    /// Starts a scan if one is due, or else the `changes`.
    pub(crate) fn settle(&mut self, now: Mono, changes: Vec<(VolumeId, VolumeChange)>, out: &mut Out) {
        self.is_due |= self.again_at.take_if(|at| *at <= now).is_some();
        if self.is_asked {
            return;
        }
        if !self.is_current() {
            (self.is_asked, self.is_due) = (true, false);
            out.act(Effect::ListVolumes);
        } else if !changes.is_empty() {
            self.is_asked = true;
            let moved = changes.iter().filter(|(_, change)| !matches!(change, VolumeChange::Purge(_)));
            self.removing = moved.map(|(id, _)| id.clone()).collect();
            out.act(Effect::ChangeVolumes(changes));
        } else {
            self.has_found_runs = false;
        }
    }

    /// Notes the end of a scan, and returns the services that have waited. Changes that have failed are due again.
    pub(crate) fn scanned(&mut self, now: Mono, report: Option<&Report>) -> Vec<ServiceName> {
        let held = report.filter(|_| !self.is_known).into_iter().flat_map(|it| &it.volumes).map(|held| held.id.clone());
        let waiting = held.chain(std::mem::take(&mut self.removing)).map(|id| id.instance.service).collect();
        self.again_at = report.filter(|it| !it.missing.is_empty()).map(|_| now + MISSING_SCANNED_EVERY);
        (self.is_asked, self.is_known) = (false, true);
        self.were_stopped.retain(|_| self.is_due);
        waiting
    }

    /// Schedules a later scan, because a volume binds its instance as soon as it has data.
    pub(crate) fn look_again(&mut self, now: Mono) {
        self.again_at.get_or_insert(now + MISSING_SCANNED_EVERY);
    }

    /// Whether this node's report has every volume on its disk.
    pub(crate) fn is_current(&self) -> bool {
        self.is_known && !self.is_due && !self.is_asked
    }
}

/// Whether one node at a time runs a specification, under a lease.
pub(crate) fn runs_once(spec: &ServiceSpec) -> bool {
    match &spec.mode {
        RunMode::Service => spec.singleton,
        RunMode::Cron(cron) => cron.scope == CronScope::Cluster,
        RunMode::Job(_) => false,
    }
}

/// Whether the indices of a specification count per node, so that equal IDs on two nodes are different volumes.
pub(crate) fn is_per_node(spec: &ServiceSpec) -> bool {
    match (&spec.mode, &spec.placement) {
        (RunMode::Cron(cron), _) => cron.scope == CronScope::Node,
        (_, Placement::Named(places)) => places.len() > 1 && !spec.singleton,
        (_, Placement::EachNode { .. }) => true,
        (_, Placement::Cluster { .. }) => false,
    }
}

/// A note for a service with volumes that gets several instances for the first time.
pub(crate) fn replicas_note(before: Option<&Service>, spec: &ServiceSpec) -> Option<String> {
    let splits_data = |spec: &ServiceSpec| {
        let has_own = spec.volumes.iter().any(|volume| !is_of_image(&volume.name));
        let has_several = match &spec.placement {
            Placement::Cluster { replicas } => *replicas > 1,
            Placement::Named(places) => places.iter().any(|place| place.replicas > 1),
            Placement::EachNode { .. } => false,
        };
        has_own && has_several && !spec.singleton && spec.mode == RunMode::Service
    };
    (splits_data(spec) && !before.is_some_and(|before| splits_data(&before.current.spec))).then(|| {
        format!("each instance of `{}` has its own volumes; an app's `sharedVolumes` have one copy", spec.name)
    })
}

/// A note for a new volume with a relative path, if the program runs in a folder and would look for it there.
pub(crate) fn path_note(before: Option<&Service>, spec: &ServiceSpec, images: &[Image]) -> Option<String> {
    fn paths(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
        spec.volumes.iter().map(|it| &it.path).chain(spec.shared_volumes.iter().map(|it| &it.path))
    }
    let is_new = |path: &&String| before.is_none_or(|before| paths(&before.current.spec).all(|it| it != *path));
    let path = paths(spec).filter(|path| !path.starts_with('/')).find(is_new)?.escape_debug();
    images
        .iter()
        .any(|image| image.release.is_some())
        .then(|| format!("`{}` finds its volume at `$NARUN_INSTANCE_ROOT/{path}`, not in its folder", spec.name))
}

impl ClusterState {
    /// Whether this node is changing a volume that a service mounts.
    pub(crate) fn are_volumes_changing(&self, name: &ServiceName) -> bool {
        let mut owners = self.volumes.removing.iter().map(|id| &id.instance.service);
        owners.any(|owner| owner == name || self.volume_dependents(owner).contains(name))
    }

    /// The changes to this node's volumes that are due.
    pub(crate) fn volume_changes(&self, transfers: &Transfers, unsynced: &Unsynced) -> Vec<(VolumeId, VolumeChange)> {
        if !self.volumes.is_current() || !self.instances.is_known() {
            return Vec::new();
        }
        let reservations = if self.volumes.has_found_runs { self.due_reservations() } else { Vec::new() };
        // A user may have undone a deletion while this node was down.
        if !reservations.is_empty() || !self.caught_up {
            return reservations;
        }
        let (me, settings, here) = (&self.me, &self.node_settings, self.reports.volumes_on(&self.me));
        let is_used = |id: &VolumeId| self.is_volume_used_here(id);
        let discarded = settings.discarded(me).iter().filter(|held| here.contains(held) && !is_used(&held.id));
        let deletions = discarded.map(|held| match settings.purged(me).contains(held) || bug!(DeletedVolumeWiped) {
            true => (held.id.clone(), VolumeChange::Remove),
            false => (held.id.clone(), VolumeChange::SetAside(self.now.wall)),
        });
        let replaced = here.iter().filter(|held| !settings.discarded(me).contains(held) && !is_used(&held.id));
        let replaced = replaced
            .filter_map(|held| Some((held.id.clone(), VolumeChange::SetAside(transfers.makes_way(self, held)?))));
        let of_deleted = self.reports.deleted_volumes_on(me).iter().filter_map(|held| {
            let is_free = || here.iter().all(|present| present.id != held.id) && !is_used(&held.id);
            let is_expired = || self.now.wall.since(held.since) >= DELETED_KEPT && !self.is_kept_aside(me, held);
            let change = if settings.undeleted(me).contains(held) && is_free() {
                VolumeChange::Restore(held.since)
            } else if settings.purged(me).contains(held) || is_expired() {
                VolumeChange::Purge(held.since)
            } else {
                return None;
            };
            Some((held.id.clone(), change))
        });
        let changes = deletions.chain(replaced).chain(transfers.installations(self)).chain(of_deleted);
        let is_durable = |id: &VolumeId| !unsynced.waits_for_sync(self, &id.instance.service);
        let changes =
            changes.chain(self.due_renames()).filter(|(id, _)| is_durable(id) && is_durable(&self.current_id(id)));
        changes.collect()
    }
}

impl ClusterState {
    /// A service's current volumes with their nodes, except those that are pending deletion, were replaced, or bind
    /// nothing yet. Some may still have a former name.
    pub(crate) fn volumes_of<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = (&'a NodeKey, &'a HeldVolume)> {
        self.current_copies(service).filter(|(node, held)| !self.is_unwritten(&service.current.spec, node, held))
    }

    /// Like [`Self::volumes_of`], with the unwritten volumes of instances on their nodes. A program may write to those
    /// at any moment, so snapshots and moves take them too.
    pub(crate) fn volumes_in_use<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = (&'a NodeKey, &'a HeldVolume)> {
        self.current_copies(service).filter(|(node, held)| {
            !self.is_unwritten(&service.current.spec, node, held)
                || self.users_on(node, &held.id.instance).next().is_some()
                || self.volumes_of(service).any(|(at, other)| at == *node && other.id.instance == held.id.instance)
        })
    }

    fn current_copies<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = (&'a NodeKey, &'a HeldVolume)> {
        self.declared_copies(&service.current.spec, service.current.revision.origin).chain(self.unrenamed(service))
    }

    /// The current copies of the volumes of a specification, under the names that it gives them.
    fn declared_copies<'a>(
        &'a self,
        spec: &'a ServiceSpec,
        origin: u32,
    ) -> impl Iterator<Item = (&'a NodeKey, &'a HeldVolume)> {
        let volumes = self.reports.volumes_of(&spec.name).filter(|_| spec.has_volumes());
        volumes.filter(move |(node, held)| {
            held.id.origin == origin
                && spec.volumes.iter().any(|volume| volume.name == held.id.name)
                && self.is_current_copy(node, held)
        })
    }

    pub(crate) fn is_current_copy(&self, node: &NodeKey, held: &HeldVolume) -> bool {
        !self.node_settings.discarded(node).contains(held) && self.replaced(node, held).is_none()
    }

    fn has_volume(&self, node: &NodeKey, id: &VolumeId) -> bool {
        self.reports.volumes_on(node).iter().any(|held| held.id == *id)
    }

    /// The nodes to which instances are bound by their volumes.
    pub(crate) fn homes(
        &self,
        service: &Service,
        incumbents: &BTreeMap<u32, Vec<Incumbent>>,
    ) -> BTreeMap<u32, NodeKey> {
        let shared = self.shared_home(service).and_then(|name| self.nodes.by_name(name));
        if let (Some(home), Placement::Cluster { replicas }) = (shared, &service.current.spec.placement) {
            return (0..*replicas).map(|index| (index, home.key)).collect();
        }
        let mut homes: BTreeMap<u32, (_, NodeKey)> = BTreeMap::new();
        for (node, held) in self.volumes_of(service) {
            let index = held.id.instance.index;
            let claim = incumbents.get(&index).into_iter().flatten().find(|claim| claim.node == *node);
            // Several nodes may have volumes for one index, after a partition or a manual copy.
            let rank = (claim.is_some_and(|claim| claim.running), claim.is_some(), held.since);
            let home = homes.entry(index).or_insert((rank, *node));
            *home = (*home).max((rank, *node));
        }
        homes.into_iter().map(|(index, (_, node))| (index, node)).chain(self.transferred(service)).collect()
    }

    /// [`Self::homes`], with the instances that the nodes report now.
    fn reported_homes(&self, service: &Service) -> BTreeMap<u32, NodeKey> {
        let claims = self.reports.incumbents(&service.name, service.current.launch_hash, |it| self.nodes.boot(it));
        self.homes(service, &claims)
    }

    /// For a sharer, a singleton or a cluster-wide cron spec, the obstacle for a node if the volumes are elsewhere.
    pub(crate) fn lacks_volumes(&self, service: &Service, node: &NodeKey) -> Option<Obstacle> {
        if let Some(home) = self.shared_home(service) {
            return (self.name_of(node) != Some(home)).then(|| Obstacle::Volumes(home.clone()));
        }
        if !runs_once(&service.current.spec) {
            return None;
        }
        // An earlier revision may have had more instances, whose volumes are of no use to this one.
        let mut holders = self.holders_of(service, 0);
        holders.extend(self.presumed_holder(service));
        let name = self.name_of(holders.first()?).cloned()?;
        (!holders.contains(node)).then_some(Obstacle::Volumes(name))
    }

    pub(crate) fn volume_views(&self) -> Vec<VolumeView> {
        let view = |(node, held): (&NodeKey, &HeldVolume)| {
            let current = Some(self.current_id(&held.id)).filter(|id| !self.has_volume(node, id));
            let VolumeId { instance, origin, name } = current.as_ref().unwrap_or(&held.id);
            let service = self.services.get(&instance.service);
            let service = service.filter(|service| service.current.revision.origin == *origin);
            let is_wanted = |service: &Service| {
                let assignments = self.assignments.get(&service.name).into_iter().flatten();
                let mut own = assignments.filter(|it| it.index == instance.index);
                service.current.spec.volumes.iter().any(|volume| volume.name == *name)
                    // A singleton has no node while nobody holds its lease.
                    && own.any(|it| it.node.is_none_or(|it| it == *node) || self.awaits_copy(service, it, node, &held.id))
            };
            let state = match service {
                _ if self.node_settings.discarded(node).contains(held) => VolumeState::Deleting,
                None => VolumeState::Orphaned,
                Some(_) if self.is_volume_used(node, &held.id) => VolumeState::Used,
                Some(_) if self.replaced(node, held).is_some() => VolumeState::Unused,
                Some(service) if is_wanted(service) || self.is_needed_by_earlier(node, &held.id) => VolumeState::Idle,
                Some(service)
                    if service.owns_shared_volumes()
                        && !self.services.declares(&VolumeKey::of(current.as_ref().unwrap_or(&held.id))) =>
                {
                    VolumeState::Unused
                }
                Some(service) if service.current.revision.stopped || service.current.spec.mode != RunMode::Service => {
                    VolumeState::Idle
                }
                Some(_) => VolumeState::Unused,
            };
            Some(VolumeView {
                id: held.id.clone(),
                node: self.name_of(node)?.clone(),
                node_key: *node,
                since: held.since,
                state,
                is_missing: self.reports.is_missing(node, &held.id),
                is_marked: self.reports.is_marked(node, &held.id),
            })
        };
        let deleted = |(node, held): (&NodeKey, &HeldVolume)| {
            let state = match self.node_settings.purged(node).contains(held) {
                true => VolumeState::Deleting,
                false => VolumeState::Deleted,
            };
            let (id, since) = (held.id.clone(), held.since);
            Some(VolumeView {
                id,
                node: self.name_of(node)?.clone(),
                node_key: *node,
                since,
                state,
                is_missing: false,
                is_marked: false,
            })
        };
        let mut views: Vec<VolumeView> = self.reports.volumes().filter_map(view).collect();
        views.extend(self.reports.deleted_volumes().filter_map(deleted));
        views.sort_by(|one, other| (&one.id, &one.node).cmp(&(&other.id, &other.node)));
        views
    }

    /// Whether a running instance uses a volume, as far as is known.
    pub(crate) fn is_volume_used(&self, node: &NodeKey, id: &VolumeId) -> bool {
        let has_it = |one: &InstanceReport| {
            let Some(service) = self.services.get(&id.instance.service) else { return true };
            let Rev { revision, spec, launch_hash, .. } = &service.current;
            // An instance of an earlier revision with the same origin may use it.
            let is_earlier = one.launch_hash != *launch_hash && !service.owns_shared_volumes();
            let is_given = is_earlier || spec.volumes.iter().any(|volume| volume.name == id.name);
            revision.origin == id.origin && is_given
        };
        let mut running = self.users_on(node, &id.instance).filter(|one| one.pid.is_some());
        (running.any(has_it) || self.is_mounted_by_earlier(node, id)) && self.nodes.status(node).0 != NodeStatus::Down
    }
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::RefusalCode;
    use std::time::Duration;

    use narun_blobs_core::event::BlobEvent;
    use narun_core::ids::{InstanceId, NodeName, VolumeName};
    use narun_gossip_core::event::NetworkEvent;

    use super::*;
    use crate::effect::Response;
    use crate::input::{FilesEvent, Input, Request, WhichVolumes};
    use crate::requests::Answer;
    use crate::tests::{BINARY, Node, exchange, two_nodes};

    const DB: &str = "{name: db, tag: v1, volumes: [{name: data, path: data}]}";

    fn db() -> ServiceName {
        ServiceName::new("db").unwrap()
    }

    /// Responds as a host with the volumes in `disk`, and adds the volumes of launched instances.
    fn obey(node: &mut Node, disk: &mut BTreeSet<VolumeId>) -> usize {
        let mut started = 0;
        loop {
            let plans = node.obey_keeping(|effect| matches!(effect, Effect::ListVolumes | Effect::ChangeVolumes(_)));
            started += plans.len();
            disk.extend(plans.iter().flat_map(|plan| &plan.volumes).map(|volume| volume.id.clone()));
            let asked = node.take(|effect| match effect {
                Effect::ListVolumes => Some(Vec::new()),
                Effect::ChangeVolumes(changes) => Some(changes.clone()),
                _ => None,
            });
            if asked.is_empty() {
                return started;
            }
            for changes in asked {
                disk.retain(|id| changes.iter().all(|(deleted, _)| deleted != id));
                node.input(Input::Files(FilesEvent::Volumes {
                    present: disk.clone(),
                    marks: [].into(),
                    deleted: BTreeSet::new(),
                }));
            }
        }
    }

    fn delete(node: &mut Node) -> Answer {
        let which = WhichVolumes { service: db(), index: None, name: None, node: None, unused: false };
        node.request(Request::DeleteVolumes { which, now: true })
    }

    fn states(node: &Node) -> Vec<VolumeState> {
        node.engine.view().volumes.iter().map(|volume| volume.state).collect()
    }

    #[test]
    fn a_volume_is_kept_until_a_user_deletes_it() {
        let (mut node, mut disk) = (Node::founder(), BTreeSet::new());
        node.deploy(DB).unwrap();
        assert_eq!(obey(&mut node, &mut disk), 1);
        assert_eq!(states(&node), [VolumeState::Used]);
        assert_eq!(delete(&mut node).unwrap_err().code, RefusalCode::Conflict, "it is used");
        node.deploy("{name: db, tag: v2}").unwrap();
        obey(&mut node, &mut disk);
        assert_eq!(states(&node), [VolumeState::Unused]);
        node.deploy(DB).unwrap();
        obey(&mut node, &mut disk);
        node.request(Request::Stop { service: db() }).unwrap();
        obey(&mut node, &mut disk);
        assert_eq!(states(&node), [VolumeState::Idle]);
        let Ok(Response::VolumesChanged(volumes)) = delete(&mut node) else { panic!("it is not used") };
        assert_eq!(volumes.len(), 1);
        obey(&mut node, &mut disk);
        assert!(disk.is_empty() && states(&node).is_empty());
        assert_eq!(delete(&mut node), Ok(Response::VolumesChanged(vec![])));
        // A new volume of the same name is a different volume.
        node.wait(Duration::from_secs(1));
        node.request(Request::Start { service: db() }).unwrap();
        obey(&mut node, &mut disk);
        assert_eq!((disk.len(), states(&node)), (1, vec![VolumeState::Used]));
    }

    #[test]
    fn an_instance_waits_for_data_that_has_vanished() {
        let id =
            VolumeId { instance: InstanceId { service: db(), index: 0 }, origin: 0, name: "data".parse().unwrap() };
        let scan = |node: &mut Node, is_present: bool, mark: Option<u64>| {
            let present = is_present.then(|| id.clone()).into_iter().collect();
            let marks = mark.map(|mark| (id.clone(), narun_core::time::Wall(mark))).into_iter().collect();
            node.input(Input::Files(FilesEvent::Volumes { present, marks, deleted: BTreeSet::new() }));
            let plans = node.obey_keeping(|effect| matches!(effect, Effect::ListVolumes | Effect::ChangeVolumes(_)));
            let codes: Vec<_> = node.engine.view().problems.iter().map(|it| it.code.words().0).collect();
            (plans.iter().map(|plan| plan.volumes[0].must_exist).collect::<Vec<_>>(), codes)
        };
        let mut node = Node::founder();
        node.deploy(DB).unwrap();
        obey(&mut node, &mut BTreeSet::new());
        scan(&mut node, true, Some(5));
        // No directory, an empty one, and another copy.
        for (is_present, mark) in [(false, None), (true, None), (true, Some(4)), (true, Some(6))] {
            assert_eq!(scan(&mut node, is_present, mark), (vec![], vec!["volume-missing"]), "{mark:?}");
        }
        assert_eq!(scan(&mut node, true, Some(5)), (vec![true], vec![]));

        // A copy counts although no scan has seen it while the service was stopped, and only then.
        for request in [Request::Stop { service: db() }, Request::Start { service: db() }] {
            node.request(request).unwrap();
            node.obey_keeping(|effect| matches!(effect, Effect::ListVolumes));
        }
        for _ in 0..2 {
            assert_eq!(scan(&mut node, true, Some(7)).1, [""; 0]);
        }
        assert_eq!(scan(&mut node, true, Some(8)).1, ["volume-missing"]);

        scan(&mut node, false, None);
        node.take(|effect| matches!(effect, Effect::ListVolumes).then_some(()));
        delete(&mut node).unwrap();
        assert_eq!(obey(&mut node, &mut BTreeSet::new()), 1);
    }

    #[test]
    fn a_deletion_that_a_concurrent_start_blocks_is_a_problem() {
        let (mut a, mut b) = two_nodes();
        let mut disk = BTreeSet::new();
        a.deploy(&DB.replace("tag: v1", "tag: v1, nodes: [{name: n1}]")).unwrap();
        obey(&mut a, &mut disk);
        a.request(Request::Stop { service: db() }).unwrap();
        obey(&mut a, &mut disk);
        exchange(&mut a, &mut b);
        let which = WhichVolumes { service: db(), index: None, name: None, node: None, unused: false };
        b.request(Request::DeleteVolumes { which: which.clone(), now: false }).unwrap();
        a.request(Request::Start { service: db() }).unwrap();
        obey(&mut a, &mut disk);
        exchange(&mut a, &mut b);
        let codes = |node: &Node| node.engine.view().problems.iter().map(|it| it.code.words().0).collect::<Vec<_>>();
        assert_eq!([codes(&a), codes(&b)], [["volume-deletion-pending"]; 2]);
        a.request(Request::UndeleteVolumes(which)).unwrap();
        assert_eq!((codes(&a), states(&a)), (vec![], vec![VolumeState::Used]));
    }

    #[test]
    fn a_singleton_is_not_drawn_to_the_volumes_of_another_index() {
        let (mut a, mut b) = two_nodes();
        a.deploy(&DB.replace("tag: v1", "tag: v1, replicas: 2")).unwrap();
        exchange(&mut a, &mut b);
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        let mut disks = [BTreeSet::new(), BTreeSet::new()];
        obey(&mut a, &mut disks[0]);
        obey(&mut b, &mut disks[1]);
        exchange(&mut a, &mut b);
        a.deploy(&DB.replace("tag: v1", "tag: v2, singleton: true")).unwrap();
        let service = a.engine.cluster.services.get(&db()).unwrap();
        for (node, disk) in [a.engine.cluster.me, b.engine.cluster.me].iter().zip(disks) {
            let has_first = disk.first().unwrap().instance.index == 0;
            assert_eq!(a.engine.cluster.lacks_volumes(service, node).is_none(), has_first);
        }
    }

    #[test]
    fn an_instance_waits_for_a_node_that_may_have_created_its_volume() {
        let (mut a, mut b) = two_nodes();
        let other = b.engine.cluster.me;
        a.deploy(&DB.replace("tag: v1", "tag: v1, replicas: 2")).unwrap();
        let mut disk = BTreeSet::new();
        obey(&mut a, &mut disk);
        b.take(|_| Some(()));
        a.input(Input::Network(NetworkEvent::Broken(other)));
        a.wait(Duration::from_secs(100));
        for request in [Request::Stop { service: db() }, Request::Start { service: db() }] {
            a.request(request).unwrap();
            obey(&mut a, &mut disk);
        }
        assert_eq!(disk.len(), 1);
        assert!(a.engine.view().problems.iter().any(|it| it.code.words().0 == "volume-unreachable"));
    }

    #[test]
    fn a_volume_stays_until_its_deletion_is_durable() {
        let (mut node, mut disk) = (Node::founder(), BTreeSet::new());
        node.deploy(DB).unwrap();
        obey(&mut node, &mut disk);
        node.request(Request::Stop { service: db() }).unwrap();
        obey(&mut node, &mut disk);
        node.unsynced = Some(Vec::new());
        delete(&mut node).unwrap();
        obey(&mut node, &mut disk);
        assert_eq!(disk.len(), 1);
        let writes = node.unsynced.take().unwrap();
        node.inputs(writes);
        obey(&mut node, &mut disk);
        assert!(disk.is_empty());
    }

    #[test]
    fn the_volumes_of_a_deleted_service_are_not_given_to_the_next_one() {
        let (mut node, mut disk) = (Node::founder(), BTreeSet::new());
        node.deploy(DB).unwrap();
        obey(&mut node, &mut disk);
        node.request(Request::Delete { service: db(), keep_data: false }).unwrap();
        obey(&mut node, &mut disk);
        assert_eq!(states(&node), [VolumeState::Orphaned]);
        node.deploy(DB).unwrap();
        obey(&mut node, &mut disk);
        assert_eq!(disk.iter().map(|id| id.origin).collect::<Vec<_>>(), [0, 2]);
        assert_eq!(states(&node), [VolumeState::Orphaned, VolumeState::Used]);
    }

    #[test]
    fn named_nodes_are_not_changed_without_a_word_on_the_data() {
        let (mut a, mut b) = two_nodes();
        let mut disks = [BTreeSet::new(), BTreeSet::new()];
        let on = |node: &str| DB.replace("tag: v1", &format!("tag: v1, nodes: [{{name: {node}}}]"));
        a.deploy(&on("n2")).unwrap();
        exchange(&mut a, &mut b);
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        obey(&mut b, &mut disks[1]);
        exchange(&mut a, &mut b);
        assert_eq!(disks[1].len(), 1);
        let refusal = a.deploy(&on("n1")).unwrap_err();
        assert!(refusal.message.contains("has volumes on `n2`"), "{refusal:?}");
        a.deploy(&on("n2").replace("nodes: [", "nodes: [{name: n1}, ")).unwrap();
        a.deploy(&on("n2")).unwrap();
        a.request(Request::Stop { service: db() }).unwrap();
        exchange(&mut a, &mut b);
        obey(&mut b, &mut disks[1]);
        exchange(&mut a, &mut b);
        delete(&mut a).unwrap();
        a.deploy(&on("n1")).unwrap();
        exchange(&mut a, &mut b);
        obey(&mut b, &mut disks[1]);
        assert!(disks[1].is_empty());
        assert_eq!(obey(&mut a, &mut disks[0]), 1);
    }

    #[test]
    fn nobody_returns_to_older_data_without_a_word() {
        let (mut a, mut b) = two_nodes();
        let mut disks = [BTreeSet::new(), BTreeSet::new()];
        let on = |nodes: &str| DB.replace("tag: v1", &format!("tag: v1, nodes: [{nodes}]"));
        let (first, second) = ("{name: n1}", "{name: n2}");
        let mut settle = |a: &mut Node, b: &mut Node| {
            exchange(a, b);
            b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
            obey(a, &mut disks[0]);
            obey(b, &mut disks[1]);
            exchange(a, b);
            disks.each_ref().map(BTreeSet::len)
        };
        a.deploy(&on(&format!("{first}, {second}"))).unwrap();
        assert_eq!(settle(&mut a, &mut b), [1, 1]);
        let two_replicas = DB.replace("tag: v1", "tag: v1, replicas: 2");
        assert_eq!(a.deploy(&two_replicas).unwrap_err().code, RefusalCode::Conflict);
        assert_eq!(a.deploy(DB).unwrap_err().code, RefusalCode::Conflict);
        a.deploy(&on(second)).unwrap();
        settle(&mut a, &mut b);
        let refusal = a.deploy(&on(first)).unwrap_err();
        assert!(
            refusal.message.contains("has volumes on `n2`, and would start with older ones on `n1`"),
            "{refusal:?}"
        );
        a.deploy(&on(&format!("{first}, {second}"))).unwrap();
    }

    #[test]
    fn a_rollback_does_not_return_to_a_node_with_older_data() {
        let (mut a, mut b) = two_nodes();
        let mut disks = [BTreeSet::new(), BTreeSet::new()];
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        for nodes in ["{name: n1}", "{name: n1}, {name: n2}", "{name: n2}"] {
            a.deploy(&DB.replace("tag: v1", &format!("tag: v1, nodes: [{nodes}]"))).unwrap();
            exchange(&mut a, &mut b);
            obey(&mut a, &mut disks[0]);
            obey(&mut b, &mut disks[1]);
            exchange(&mut a, &mut b);
        }
        let refused = a.request(Request::RollBack { service: db(), revision: Some(1) });
        assert_eq!(refused.unwrap_err().code, RefusalCode::Conflict);
    }

    #[test]
    fn a_deleted_service_does_not_return_on_a_node_with_older_data() {
        let (mut a, mut b) = two_nodes();
        let mut disks = [BTreeSet::new(), BTreeSet::new()];
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        let on = |nodes: &str| DB.replace("tag: v1", &format!("tag: v1, nodes: [{nodes}]"));
        for nodes in ["{name: n1}", "{name: n1}, {name: n2}", "{name: n2}"] {
            a.deploy(&on(nodes)).unwrap();
            exchange(&mut a, &mut b);
            obey(&mut a, &mut disks[0]);
            obey(&mut b, &mut disks[1]);
            exchange(&mut a, &mut b);
        }
        a.request(Request::Delete { service: db(), keep_data: true }).unwrap();
        assert_eq!(a.deploy(&on("{name: n1}")).unwrap_err().code, RefusalCode::Conflict);
        let refused = a.request(Request::Restore { service: db(), revision: Some(1) });
        assert_eq!(refused.unwrap_err().code, RefusalCode::Conflict);
        a.request(Request::Restore { service: db(), revision: None }).unwrap();
    }

    #[test]
    fn naming_nodes_parts_no_replica_from_its_data() {
        let (mut a, mut b) = two_nodes();
        a.deploy(&DB.replace("tag: v1", "tag: v1, replicas: 2")).unwrap();
        exchange(&mut a, &mut b);
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        assert_eq!([obey(&mut a, &mut BTreeSet::new()), obey(&mut b, &mut BTreeSet::new())], [1, 1]);
        exchange(&mut a, &mut b);
        let view = a.engine.view();
        let [first, second] = [0, 1].map(|index| &view.instances[index].node);
        let mut on = |nodes: String| a.deploy(&DB.replace("tag: v1", &format!("tag: v1, nodes: [{nodes}]")));
        for nodes in [
            format!("{{name: {second}}}"),
            format!("{{name: {first}, replicas: 2}}"),
            format!("{{name: {first}}}, {{name: {second}}}"),
            "{name: all}".to_owned(),
        ] {
            assert_eq!(on(nodes).unwrap_err().code, RefusalCode::Conflict);
        }
        on(format!("{{name: {first}}}")).unwrap();
    }

    #[test]
    fn a_volume_is_not_declared_again_on_a_node_that_lacks_its_data() {
        let (mut a, mut b) = two_nodes();
        let on = |node: &str| DB.replace("tag: v1", &format!("tag: v1, nodes: [{{name: {node}}}]"));
        a.deploy(&on("n1")).unwrap();
        obey(&mut a, &mut BTreeSet::new());
        a.deploy("{name: db, tag: v2, nodes: [{name: n2}]}").unwrap();
        exchange(&mut a, &mut b);
        assert_eq!(a.deploy(&on("n2")).unwrap_err().code, RefusalCode::Conflict);
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        assert_eq!(b.deploy(&on("local")).unwrap_err().code, RefusalCode::Conflict);
        a.deploy(&on("n1")).unwrap();
    }

    #[test]
    fn a_volume_is_not_declared_again_on_a_node_with_older_data() {
        let (mut a, mut b) = two_nodes();
        let mut disks = [BTreeSet::new(), BTreeSet::new()];
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        let on = |nodes: &str| DB.replace("tag: v1", &format!("tag: v1, nodes: [{nodes}]"));
        let (first, second, both) = (on("{name: n1}"), on("{name: n2}"), on("{name: n1}, {name: n2}"));
        for spec in [&both, &first, "{name: db, tag: v2, nodes: [{name: n1}]}"] {
            a.deploy(spec).unwrap();
            exchange(&mut a, &mut b);
            obey(&mut a, &mut disks[0]);
            obey(&mut b, &mut disks[1]);
            exchange(&mut a, &mut b);
        }
        assert_eq!(disks.each_ref().map(BTreeSet::len), [1, 1]);
        assert_eq!(a.deploy(&second).unwrap_err().code, RefusalCode::Conflict);
        a.deploy(&first).unwrap();
    }

    #[test]
    fn a_singleton_runs_where_its_volumes_are() {
        let (mut a, b) = two_nodes();
        let (me, other) = (a.engine.cluster.me, b.engine.cluster.me);
        let mut disk = BTreeSet::new();
        a.deploy(&DB.replace("tag: v1", "tag: v1, singleton: true")).unwrap();
        obey(&mut a, &mut disk);
        let eligible = |node: &Node| -> Vec<NodeKey> {
            node.engine.cluster.eligible(node.engine.cluster.services.get(&db()).unwrap()).collect()
        };
        assert_eq!(eligible(&a).len(), 2);
        let instance = InstanceId { service: db(), index: 0 };
        disk.insert(VolumeId { instance, origin: 0, name: VolumeName::new("data").unwrap() });
        a.input(Input::Files(FilesEvent::Volumes { present: disk, marks: [].into(), deleted: BTreeSet::new() }));
        assert_eq!(eligible(&a), [me]);
        let service = a.engine.cluster.services.get(&db()).unwrap();
        assert_eq!(
            a.engine.cluster.lacks_volumes(service, &other),
            Some(Obstacle::Volumes(NodeName::new("n1").unwrap()))
        );
        a.input(Input::Network(NetworkEvent::Broken(other)));
    }
}
