//! What transfers mean for placement: where an instance belongs, and when it must not run. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{InstanceId, NodeKey, NodeName, ServiceName, VolumeId};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::roster::HeldVolume;
use narun_crdt::transfer::{Custody, Kind, Replaced, Stage, Transfer};
use narun_spec::{Place, Placement, RunMode, ServiceSpec};

use crate::ClusterState;
use crate::services::Service;
use crate::services::placement::{Assignment, Withheld};
use crate::transfers::Transfers;
use crate::volumes::runs_once;

/// Whether an index exists on at most one node. Named nodes and `all` number the instances of each node from 0.
pub(crate) fn is_unique(spec: &ServiceSpec) -> bool {
    runs_once(spec) || (spec.mode == RunMode::Service && matches!(spec.placement, Placement::Cluster { .. }))
}

/// Whether a specification's `nodes` leaves a node out.
pub(crate) fn excludes(spec: &ServiceSpec, node: &NodeName) -> bool {
    let Placement::Named(places) = &spec.placement else { return false };
    places.iter().all(|place| !matches!(&place.node, Place::Node(name) if name == node))
}

impl Transfers {
    /// The time under which this node must set a volume aside, if a transfer has replaced it.
    pub(crate) fn makes_way(&self, cluster: &ClusterState, held: &HeldVolume) -> Option<Wall> {
        if let Some(replaced) = cluster.replaced(&cluster.me, held) {
            return Some(replaced.kept_as.unwrap_or(cluster.now.wall));
        }
        self.installing(cluster, &held.id.instance)?.displaced.contains(held).then_some(cluster.now.wall)
    }

    /// Withholds the instances that must not run on their volumes for now.
    pub(crate) fn hold_for_volumes(&self, cluster: &ClusterState, name: &ServiceName, assignments: &mut [Assignment]) {
        let Some(service) = cluster.services.get(name).filter(|it| it.current.spec.uses_volumes()) else { return };
        for Assignment { index, node, withheld, .. } in assignments {
            let Some(node) = node else { continue };
            let is_in_turn = |hold: &Withheld| {
                matches!(hold, Withheld::Unrenamed(_)) && cluster.renames_in_turn(service, *index, node)
            };
            let hold = cluster.volume_hold(service, *index, node).filter(|hold| !is_in_turn(hold));
            let unconfirmed =
                || self.lacks_start_permit(cluster, service, node).filter(|_| service.current.spec.has_volumes());
            *withheld = hold.or(withheld.take()).or_else(unconfirmed);
        }
    }
}

impl ClusterState {
    /// The indices of a service that transfers have bound, with their nodes.
    pub(crate) fn transferred<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = (u32, NodeKey)> {
        let all = self.transfers.of_service(&service.name);
        all.filter_map(|(instance, custody)| Some((instance.index, self.bound_by(service, instance, custody)?)))
    }

    /// The node to which the last transfer has bound an instance, if it took the instance from `node`.
    pub(crate) fn moved_from(&self, service: &Service, index: u32, node: &NodeKey) -> Option<NodeKey> {
        let instance = &InstanceId { service: service.name.clone(), index };
        let custody = self.transfers.all.get(instance)?;
        let left = self.switched(service, custody).filter(|it| it.from == Some(*node) && it.to != *node);
        left.and(self.bound_by(service, instance, custody))
    }

    /// Whether an instance on a node has data that a transfer has replaced, so that what it writes is lost. It may
    /// run while its node is down, and until the node has returned and stopped it.
    pub(crate) fn is_superseded(&self, service: &Service, index: u32, node: &NodeKey) -> bool {
        let instance = &InstanceId { service: service.name.clone(), index };
        let Some(custody) = self.transfers.all.get(instance) else { return false };
        let away = self.switched(service, custody).filter(|it| it.to != *node);
        // The replaced volumes are recorded only at the end of a transfer.
        let is_leaving = |it: &Transfer| it.stage == Stage::Switched && it.from == Some(*node);
        // The report that they have been set aside may arrive before that of the instance's exit.
        let has_left = |it: &Transfer| {
            (it.from == Some(*node) || custody.replaced.iter().any(|one| one.node == *node))
                && self.held_by(service, instance, node).next().is_none()
        };
        away.is_some_and(|it| is_leaving(it) || has_left(it)) || self.has_replaced_volume(service, instance, node)
    }

    fn has_replaced_volume(&self, service: &Service, instance: &InstanceId, node: &NodeKey) -> bool {
        self.held_by(service, instance, node).any(|held| self.replaced(node, held).is_some())
    }

    /// The volumes that a node reports for an instance of this service.
    fn held_by(&self, service: &Service, instance: &InstanceId, node: &NodeKey) -> impl Iterator<Item = &HeldVolume> {
        let own = (instance, service.current.revision.origin);
        self.reports.volumes_on(node).iter().filter(move |held| (&held.id.instance, held.id.origin) == own)
    }

    /// The record of a volume that a transfer has left behind.
    pub(crate) fn replaced(&self, node: &NodeKey, held: &HeldVolume) -> Option<&Replaced> {
        let mut records = self.replacements(node, &held.id).filter(|_| !bug!(GenerationIgnored));
        records.find(|one| one.volume.since == held.since)
    }

    /// What transfers have recorded about a node's copies of a volume, under any of its names.
    fn replacements(&self, node: &NodeKey, id: &VolumeId) -> impl Iterator<Item = &Replaced> + use<'_> {
        let (node, mut ids) = (*node, self.renames.other_ids(id));
        ids.push(id.clone());
        let instances: BTreeSet<&InstanceId> = ids.iter().map(|id| &id.instance).collect();
        let custodies: Vec<&Custody> = instances.into_iter().filter_map(|it| self.transfers.all.get(it)).collect();
        custodies
            .into_iter()
            .flat_map(|it| &it.replaced)
            .filter(move |it| it.node == node && ids.contains(&it.volume.id))
    }

    pub(crate) fn has_open_transfer(&self, instance: &InstanceId) -> bool {
        self.open_transfer(instance).is_some()
    }

    /// A transfer for an earlier service of the same name does not count: nothing would end it.
    fn open_transfer(&self, instance: &InstanceId) -> Option<&Transfer> {
        let service = self.services.get(&instance.service);
        let is_current = |open: &Transfer| service.is_none_or(|it| it.current.revision.origin == open.origin);
        self.transfers.open(instance).filter(|open| self.nodes.is_member(&open.to) && is_current(open))
    }

    /// Whether a volume that was set aside may have writes that its successor lacks.
    pub(crate) fn is_kept_aside(&self, node: &NodeKey, deleted: &HeldVolume) -> bool {
        self.replacements(node, &deleted.id).any(|one| one.kept_as == Some(deleted.since))
    }

    /// Why an instance must not run on a node for now, as far as its volumes are the cause.
    pub(crate) fn volume_hold(&self, service: &Service, index: u32, node: &NodeKey) -> Option<Withheld> {
        if !service.current.spec.has_volumes() {
            return self.shared_hold(service, node);
        }
        let instance = InstanceId { service: service.name.clone(), index };
        let missing = || self.missing_volume(service, index, node).map(|id| Withheld::Missing(id.name.clone()));
        let unrenamed = || Some(Withheld::Unrenamed(Box::new(self.awaited_rename(service, index, node)?.clone())));
        let elsewhere =
            || self.volume_elsewhere(service, index, node).map(|(_, id)| Withheld::Missing(id.name.clone()));
        self.transfer_hold(service, instance, node).or_else(missing).or_else(unrenamed).or_else(elsewhere)
    }

    fn transfer_hold(&self, service: &Service, instance: InstanceId, node: &NodeKey) -> Option<Withheld> {
        let (spec, custody) = (&service.current.spec, self.transfers.all.get(&instance)?);
        let concerns = |it: &&Transfer| {
            it.origin == service.current.revision.origin
                && (is_unique(spec) || it.to == *node || it.from == Some(*node))
        };
        let latest = Some(&custody.latest).filter(concerns);
        let switched = self.switched(service, custody).filter(concerns);
        let mut both = latest.filter(|it| self.nodes.is_member(&it.to)).into_iter().chain(switched);
        if let Some(transfer) = both.find(|it| it.stage.holds_instance()) {
            return Some(Withheld::Transfer(transfer.kind));
        }
        let is_own =
            |(holder, held): (&NodeKey, &HeldVolume)| holder == node && held.id.instance.index == instance.index;
        let home = switched.and(self.bound_by(service, &instance, custody));
        if latest.is_some_and(|it| (it.stage, it.kind) == (Stage::Failed, Kind::Restore))
            && home != Some(*node)
            && !self.volumes_of(service).any(is_own)
        {
            return Some(Withheld::Unrestored);
        }
        let has_replaced = self.has_replaced_volume(service, &instance, node);
        match home.filter(|home| home != node).and_then(|home| self.name_of(&home)) {
            // If `nodes` names both, each has an instance of its own.
            Some(home) if is_unique(spec) || excludes(spec, home) || has_replaced => {
                Some(Withheld::Moved(home.clone()))
            }
            _ => has_replaced.then_some(Withheld::Outdated),
        }
    }

    /// Refuses a transfer to `to` while `nodes` still names another node, which the last transfer has left. The record
    /// of that transfer is all that keeps the instance from starting empty there.
    pub(super) fn check_none_waits(
        &self,
        service: &Service,
        instance: &InstanceId,
        to: &NodeKey,
    ) -> Result<(), Refusal> {
        let spec = &service.current.spec;
        let others = self.nodes.members().values().filter(|it| it.key != *to && !excludes(spec, &it.name));
        for member in others.filter(|_| !is_unique(spec)) {
            if let Some(Withheld::Moved(home)) = self.transfer_hold(service, instance.clone(), &member.key)
                && excludes(spec, &home)
            {
                let text = format!("`nodes` names `{}`, but the volumes of `{instance}` are on `{home}`", member.name);
                return Err(Refusal::conflict(text).hint(format!("deploy it with `{home}` in `nodes` first")));
            }
        }
        Ok(())
    }

    /// Whether no snapshot of an instance may be taken, because its volumes are about to be replaced.
    pub(crate) fn is_transferring(&self, instance: &InstanceId) -> bool {
        let mut here = self.reports.volumes_on(&self.me).iter().filter(|held| held.id.instance == *instance);
        self.open_transfer(instance).is_some_and(|open| open.stage.holds_instance())
            || here.any(|held| self.replaced(&self.me, held).is_some())
    }

    /// The instances that a restore or move is bringing to a node.
    pub(crate) fn arrivals<'a>(&'a self, node: &'a NodeKey) -> impl Iterator<Item = &'a InstanceId> {
        let all = self.transfers.all.iter();
        all.filter(|(_, custody)| custody.open().is_some_and(|open| open.to == *node)).map(|(instance, _)| instance)
    }

    /// Whether the move of an instance to a node has finished, or was cancelled or replaced.
    pub(crate) fn has_move_ended(&self, instance: &InstanceId, node: &NodeKey) -> bool {
        let is_it = |open: &Transfer| open.kind == Kind::Move && open.to == *node;
        self.transfers.all.get(instance).is_some_and(|custody| !custody.open().is_some_and(is_it))
    }

    /// Why a run of a schedule cannot start on this node.
    pub(crate) fn schedule_hold(&self, instance: &InstanceId) -> Option<Withheld> {
        let service = self.services.get(&instance.service).filter(|it| it.current.spec.mode != RunMode::Service)?;
        self.volume_hold(service, instance.index, &self.me)
    }

    /// Whether an instance of a service is on its way to this node, which then fetches its binary.
    pub(crate) fn is_arriving(&self, name: &ServiceName) -> bool {
        self.transfers.of_service(name).any(|(_, custody)| custody.open().is_some_and(|it| it.to == self.me))
    }

    /// The last transfer that has switched the instance of this service to a node that is still a member.
    fn switched<'a>(&self, service: &Service, custody: &'a Custody) -> Option<&'a Transfer> {
        let applies = |it: &&Transfer| it.origin == service.current.revision.origin && self.nodes.is_member(&it.to);
        custody.switched.as_ref().filter(|_| service.current.spec.has_volumes()).filter(applies)
    }

    /// The node to which a transfer has bound an instance. That node's report of the volumes may arrive later than the
    /// transfer, so only their deletion ends the binding.
    fn bound_by(&self, service: &Service, instance: &InstanceId, custody: &Custody) -> Option<NodeKey> {
        let Transfer { to, stage, origin, .. } = self.switched(service, custody)?;
        let there = self.reports.volumes_on(to).iter();
        let mut there = there.filter(|held| held.id.instance == *instance && held.id.origin == *origin).peekable();
        let is_deleted = there.peek().is_some() && there.all(|held| self.node_settings.discarded(to).contains(held));
        (*stage == Stage::Switched || (*stage == Stage::Done && !is_deleted && !bug!(GenerationIgnored))).then_some(*to)
    }
}
