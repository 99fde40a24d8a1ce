//! The snapshots as users see them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::{NodeName, TargetName, VolumeId};
use narun_core::time::Wall;
use narun_crdt::access::{Grant, Named};
use narun_crdt::snapshot::{Attempt, Cause, Snapshot, SnapshotId, State};

use super::{Snapshots, Source, Stage};
use crate::ClusterState;
use crate::out::Out;
use crate::transfers::DataLoss;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SnapshotsView {
    /// The complete snapshots, oldest first, except those of moves.
    pub all: Vec<SnapshotView>,
    /// The nodes' current and recent attempts, oldest first.
    pub attempts: Vec<(NodeName, Attempt)>,
    /// The snapshots that are in a bucket and not deleted, including those that nodes are still copying.
    in_buckets: Vec<Arc<Snapshot>>,
    /// The failovers that have given instances their current volumes.
    pub failovers: Vec<DataLoss>,
    /// When a check has last found each backup of the cluster restorable, with all its snapshots.
    pub verified_backups: BTreeMap<SnapshotId, Wall>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotView {
    /// The volume under the name that it has now.
    pub volume: VolumeId,
    pub source: Source,
    /// The members that have the snapshot, each with whether it is up.
    pub holders: Vec<(NodeName, bool)>,
    /// Whether only the volume's own node has the snapshot, so that it is no backup.
    pub is_local: bool,
    /// Whether its volume was lost with a removed node, and has not been restored.
    pub is_of_lost_data: bool,
    /// When a check has last found it restorable from a bucket or a node.
    pub verified_at: Option<Wall>,
}

impl SnapshotsView {
    /// The snapshots with this ID, one for each volume.
    pub fn with_id(&self, id: SnapshotId) -> impl Iterator<Item = &SnapshotView> {
        self.all.iter().filter(move |it| it.source.snapshot.id == id)
    }

    pub fn state(&self, id: SnapshotId) -> Option<&State> {
        self.attempts.iter().find(|(_, attempt)| attempt.id == id).map(|(_, attempt)| &attempt.state)
    }

    /// The IDs of the snapshots that a backup target must have, by series.
    pub fn kept_in(&self, target: &TargetName) -> BTreeMap<String, BTreeSet<String>> {
        let mut kept = BTreeMap::<_, BTreeSet<_>>::new();
        for snapshot in self.in_buckets.iter().filter(|it| it.buckets.contains(target)) {
            kept.entry(snapshot.series()).or_default().insert(snapshot.id.to_string());
        }
        kept
    }

    /// The snapshots of the services in a grant's scope.
    pub(crate) fn within(&self, grant: &Grant) -> Self {
        let all = self
            .all
            .iter()
            .filter(|it| grant.covers(Named::Service, it.source.snapshot.volume.instance.service.as_str()));
        let attempts =
            self.attempts.iter().filter(|(_, it)| grant.covers(Named::Service, it.instance.service.as_str()));
        Self {
            all: all.cloned().collect(),
            attempts: attempts.cloned().collect(),
            in_buckets: self.in_buckets.clone(),
            ..Self::default()
        }
    }
}

impl Snapshots {
    pub(crate) fn view(&self) -> Arc<SnapshotsView> {
        self.view.clone()
    }
}

impl Snapshots {
    pub(super) fn update_view(&mut self, cluster: &ClusterState, out: &mut Out) {
        let listed = cluster.snapshots.complete().filter(|it| !matches!(it.cause, Cause::Move(_)));
        let mut all: Vec<SnapshotView> = listed.map(|snapshot| cluster.snapshot_view(snapshot)).collect();
        all.sort_by_key(|it| (it.source.snapshot.at, it.source.snapshot.id, it.source.snapshot.volume.name.clone()));
        let mut attempts = Vec::new();
        for (node, report) in &cluster.snapshots.reports {
            let Some(name) = cluster.name_of(node) else { continue };
            for attempt in report.attempts.iter().filter(|it| !matches!(it.cause, Cause::Move(_))) {
                let state = match &attempt.state {
                    state if state.is_open() && !cluster.is_up(node) => State::Failed(format!("node `{name}` is down")),
                    state => state.clone(),
                };
                attempts.push((name.clone(), Attempt { state, ..attempt.clone() }));
            }
        }
        attempts.sort_by_key(|(_, attempt)| attempt.started);
        let kept = cluster.snapshots.documents.values().filter(|it| it.stage != Stage::Released);
        let in_buckets = kept.map(|it| it.snapshot.clone()).filter(|it| !it.buckets.is_empty()).collect();
        let view = SnapshotsView {
            all,
            attempts,
            in_buckets,
            failovers: cluster.data_losses(),
            verified_backups: cluster.verified_backups(),
        };
        if view != *self.view {
            self.view = Arc::new(view);
            out.dirty.problems = true;
        }
    }
}

impl ClusterState {
    fn verified_backups(&self) -> BTreeMap<SnapshotId, Wall> {
        let targets = self.targets.view();
        let backups = targets.iter().flat_map(|(name, it)| it.history.backups.iter().map(move |backup| (name, backup)));
        let verified = backups.filter_map(|(name, backup)| {
            let ids = std::iter::once(&backup.id).chain(&backup.snapshots);
            Some((backup.id, ids.map(|id| self.verified_at(name, *id, backup.at)).min()??))
        });
        verified.collect()
    }

    fn snapshot_view(&self, snapshot: &Arc<Snapshot>) -> SnapshotView {
        let named = |node| Some((self.name_of(&node)?.clone(), self.is_up(&node)));
        let mut holders: Vec<_> = self.snapshot_holders(snapshot).into_iter().filter_map(named).collect();
        holders.sort();
        let (is_local, is_of_lost_data) = (self.is_local(snapshot), self.is_of_lost_data(snapshot));
        let in_buckets = snapshot.buckets.iter().filter_map(|name| self.verified_at(name, snapshot.id, snapshot.at));
        let verified_at = in_buckets.chain(self.scrubbed_at(snapshot)).max();
        SnapshotView {
            volume: self.current_id(&snapshot.volume),
            source: self.snapshot_source(snapshot),
            holders,
            is_local,
            is_of_lost_data,
            verified_at,
        }
    }

    pub(super) fn is_local(&self, snapshot: &Arc<Snapshot>) -> bool {
        let (holders, homes) = (self.snapshot_holders(snapshot), self.volume_nodes(snapshot));
        !holders.is_empty()
            && holders.iter().all(|node| homes.contains(node))
            && self.snapshot_source(snapshot).buckets.is_empty()
    }
}
