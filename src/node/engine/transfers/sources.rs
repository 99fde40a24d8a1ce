//! Selects the snapshots and the node for a transfer. Pure.

use std::cmp::Reverse;
use std::sync::Arc;

use narun_core::ids::{InstanceId, NodeKey, VolumeId, VolumeName};
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Snapshot, SnapshotId};
use narun_crdt::transfer::{Kind, Source, Stage, Transfer};
use narun_spec::{Placement, Volume};

use super::holds::{excludes, is_unique};
use crate::ClusterState;
use crate::services::{Service, placement};

fn source(volume: &VolumeName, snapshot: &Snapshot) -> Source {
    Source { volume: volume.clone(), snapshot: snapshot.id, taken_from: snapshot.volume.name.clone() }
}

impl ClusterState {
    pub(super) fn snapshot_of(&self, source: &Source) -> Option<&Arc<Snapshot>> {
        self.snapshots.with_id(source.snapshot).find(|snapshot| snapshot.volume.name == source.taken_from)
    }

    pub(super) fn is_readable(&self, snapshot: &Arc<Snapshot>) -> bool {
        self.snapshot_source(snapshot).is_readable()
    }

    /// The newest readable snapshot of each volume that has one. `from` is the instance's node.
    pub(super) fn newest_sources(
        &self,
        service: &Service,
        instance: &InstanceId,
        from: Option<NodeKey>,
    ) -> Vec<Source> {
        self.newest_sources_among(service, instance, from, |_| true)
    }

    pub(super) fn newest_sources_among(
        &self,
        service: &Service,
        instance: &InstanceId,
        from: Option<NodeKey>,
        is_eligible: impl Fn(&Snapshot) -> bool,
    ) -> Vec<Source> {
        let (spec, origin) = (&service.current.spec, service.current.revision.origin);
        let last = self.transfers.all.get(instance).and_then(|custody| custody.switched.as_ref());
        let last = last.filter(|last| last.origin == origin && last.stage >= Stage::Done);
        let is_single = is_unique(spec) || matches!(&spec.placement, Placement::Named(places) if places.len() == 1);
        let has_volumes = !self.holders_of(service, instance.index).is_empty();
        let is_of_instance = |snapshot: &Snapshot| match last {
            // It was adopted from another cluster.
            _ if has_volumes && !self.nodes.is_member(&snapshot.node) && !self.is_gone(&snapshot.node) => false,
            // A node that was cut off may have continued with its own data.
            Some(last) if from == Some(last.to) && last.from != from && last.from == Some(snapshot.node) => {
                snapshot.at <= last.started
            }
            _ => is_single || from.is_none_or(|from| from == snapshot.node),
        };
        let snapshots = |volume: &Volume| -> Vec<&Arc<Snapshot>> {
            let id = VolumeId { instance: instance.clone(), origin, name: volume.name.clone() };
            self.snapshots_of(&id)
                .rev()
                .filter(|it| is_eligible(it) && is_of_instance(it) && self.is_readable(it))
                .collect()
        };
        let schedule = |volume: &Volume| volume.backup.as_ref().and_then(|backup| backup.schedule.clone());
        let is_lost = from.is_none_or(|from| !self.is_up(&from));
        let newest = |volume: &Volume| {
            // Volumes with one schedule belong together, like a database and its log.
            let peers = spec.volumes.iter().filter(|other| schedule(other) == schedule(volume));
            let peers: Vec<_> = peers.map(snapshots).filter(|all| !all.is_empty()).collect();
            let own = snapshots(volume);
            let common = own.iter().find(|one| peers.iter().all(|all| all.iter().any(|other| other.id == one.id)));
            let newest = common.or(own.first());
            // The lost data continued from the last restore, and not from the snapshots that this had undone.
            let is_later = |last: &&Transfer| newest.is_none_or(|newest| newest.at < last.started);
            let restored = last.filter(|last| is_lost && last.kind != Kind::Move).filter(is_later);
            let id = |name: &VolumeName| VolumeId { instance: instance.clone(), origin, name: name.clone() };
            let is_its = |it: &&Source| self.is_same_volume(&id(&it.volume), &id(&volume.name));
            let restored = restored.and_then(|last| self.snapshot_of(last.sources.iter().find(is_its)?));
            restored.filter(|it| self.is_readable(it)).or(newest.copied()).map(|it| source(&volume.name, it))
        };
        spec.volumes.iter().filter_map(newest).collect()
    }

    /// Pairs the volumes of a snapshot with `volumes`: by name, or the only one with the only one if the service
    /// has no volume of its name.
    pub(super) fn sources_in(
        &self,
        service: &Service,
        id: SnapshotId,
        volumes: &[&VolumeName],
    ) -> Result<Vec<Source>, Refusal> {
        let snapshots: Vec<&Arc<Snapshot>> = self.snapshots.with_id(id).collect();
        let name_of = |it: &Snapshot| self.current_id(&it.volume).name;
        let named = |volume: &&VolumeName| Some(source(volume, snapshots.iter().find(|it| name_of(it) == **volume)?));
        // The volumes of an image are not the ones that a user means without a name.
        let mut meant: Vec<&VolumeName> = volumes.to_vec();
        meant.retain(|name| volumes.len() == 1 || !narun_spec::image_volumes::is_of_image(name));
        let sources: Vec<Source> = match (&snapshots[..], &meant[..]) {
            ([], _) => {
                return Err(Refusal::not_found(format!("the snapshot `{id}` does not exist, or is not complete yet"))
                    .hint("`narun volume snapshots` lists the snapshots"));
            }
            ([snapshot], [volume]) if service.current.spec.volumes.iter().all(|it| it.name != name_of(snapshot)) => {
                vec![source(volume, snapshot)]
            }
            _ => volumes.iter().filter_map(named).collect(),
        };
        if sources.is_empty() {
            let names: Vec<String> = snapshots.iter().map(|it| format!("`{}`", it.volume.name)).collect();
            let text = format!("no volume has the name of one in the snapshot `{id}`, which has {}", names.join(", "));
            return Err(Refusal::invalid(text).hint("name the volume to fill, as in `db-0/data`"));
        }
        if sources.iter().filter_map(|source| self.snapshot_of(source)).any(|snapshot| !self.is_readable(snapshot)) {
            return Err(Refusal::unavailable(format!("no node that has the snapshot `{id}` is up")));
        }
        Ok(sources)
    }

    /// The nodes that could take an instance from `from`, best first: those that `nodes` allows, with the fewest
    /// instances of the service, and with the snapshots on their own disk.
    pub(crate) fn destinations(
        &self,
        service: &Service,
        (index, from): (u32, Option<NodeKey>),
        sources: &[Source],
    ) -> Vec<NodeKey> {
        let spec = &service.current.spec;
        let snapshots = sources.iter().filter_map(|source| self.snapshot_of(source));
        let holders: Vec<NodeKey> = snapshots.flat_map(|snapshot| self.snapshot_source(snapshot).holders).collect();
        let departing = self.departing();
        let members = self.nodes.members().values().filter(|member| {
            Some(member.key) != from
                && !departing.contains(&member.key)
                && (is_unique(spec) || excludes(spec, &member.name))
                && self.why_cannot_take(service, &member.key).is_none()
        });
        let rank = |member: &narun_crdt::admission::Admission| {
            let instances = self.reports.report(&service.name, &member.key).map_or(0, |report| report.instances.len());
            let score = Reverse(placement::score(&service.name, index, &member.key));
            (excludes(spec, &member.name), instances, !holders.contains(&member.key), score, member.key)
        };
        let mut ranked: Vec<_> = members.map(rank).collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., node)| node).collect()
    }
}
