//! Deletes the snapshots that retention does not keep, and finishes what failed attempts have left. Pure.
//!
//! Deleting a snapshot deletes its document. Holders then remove the blobs that no other snapshot lists, and buckets
//! are pruned under locks of their own, so no deletion can harm another snapshot.
//!
//! If a node restarts between writing the document of a snapshot and completing it, the snapshot is completed if a
//! holder or a bucket has it, and is deleted otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{TargetName, VolumeId};
use narun_core::shell_error::ShellError;
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::{Cause, Snapshot, SnapshotId};

use super::task::Task;
use super::{Document, Snapshots, Stage};
use crate::ClusterState;
use crate::effect::Effect;
use crate::mutation::Edit;
use crate::out::Out;

/// How long the snapshot of a move is kept without a move that uses it. Their documents may arrive in any order.
const MOVE_KEPT_FOR: Duration = Duration::from_secs(120);

/// How long the snapshot for a backup of the cluster is kept until that backup, which waits for all volumes, names it.
const BACKUP_KEPT_FOR: Duration = Duration::from_secs(6 * 3_600);

/// How long an incomplete snapshot is kept while a member that may hold it cannot be asked.
const INCOMPLETE_KEPT_FOR: Duration = Duration::from_secs(7 * 86_400);

/// The pause after a bucket has not removed a snapshot.
const FORGET_AGAIN_AFTER: Duration = Duration::from_secs(900);

/// Maximum volumes whose failed pruning a node reports. They usually share one cause.
const UNPRUNED_MAX: usize = 100;

/// Maximum deletions of one volume whose last snapshots retention spares. Each new snapshot lists them.
const SPARED_MAX: usize = 100;

/// The removal of snapshots from buckets. Each bucket works on the snapshots of one volume at a time.
#[derive(Debug, Default)]
pub(super) struct Forgetting {
    running: BTreeMap<TargetName, Vec<DocKey>>,
    /// The removals that have succeeded, until the other buckets of the snapshot have followed.
    done: BTreeSet<(DocKey, TargetName)>,
    /// The time of the next attempt, and the error of the last.
    failed: BTreeMap<(DocKey, TargetName), (Mono, String)>,
}

impl Snapshots {
    pub(super) fn unpruned(&self, cluster: &ClusterState) -> BTreeMap<VolumeId, String> {
        let all = self.forgetting.failed.iter().filter_map(|((key, _), (_, error))| {
            let document = cluster.snapshots.documents.get(key).filter(|it| it.stage == Stage::Released)?;
            Some((document.snapshot.volume.clone(), error.clone()))
        });
        all.collect::<BTreeMap<_, _>>().into_iter().take(UNPRUNED_MAX).collect()
    }
}

impl Snapshots {
    pub(super) fn tidy_snapshots(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.expire_attempts(cluster);
        // The last changes of a leaving node may reach no member, which would then list what the bucket has removed.
        let is_leaving = cluster.departures.announced().contains(&cluster.me) || !cluster.nodes.is_member(&cluster.me);
        if !cluster.may_change_snapshots() || is_leaving || cluster.snapshots.documents.is_empty() {
            return;
        }
        let (mut whole, mut unneeded) = (Vec::new(), Vec::new());
        let (pinned, expired) = (cluster.pinned_snapshots(), cluster.expired());
        let is_all_connected = || cluster.nodes.reachable().len() + 1 >= cluster.nodes.members().len();
        for (key, Document { snapshot, stage }) in &cluster.snapshots.documents {
            let age = cluster.now.wall.since(snapshot.at);
            let is_unneeded = match (stage, snapshot.cause) {
                _ if self.attempts.uses(snapshot.id) || cluster.transfers.uses(&snapshot.id) => false,
                // The node may have reported success just before it was lost.
                (Stage::Copying, _) if self.adopts(cluster, snapshot) => {
                    whole.push(key.clone());
                    false
                }
                (Stage::Copying, _) => {
                    let is_abandoned = is_all_connected() || age > INCOMPLETE_KEPT_FOR;
                    is_abandoned && cluster.looks_after(snapshot) && !cluster.is_held_elsewhere(snapshot)
                }
                (Stage::Released, _) => false,
                (Stage::Complete, _) if pinned.contains(&snapshot.id.to_string()) => false,
                (Stage::Complete, Cause::Request) => false,
                (Stage::Complete, Cause::Slot(_)) => expired.contains(&(&snapshot.volume, snapshot.id)),
                (Stage::Complete, Cause::Move(_)) => age > MOVE_KEPT_FOR && cluster.looks_after(snapshot),
                (Stage::Complete, Cause::Backup) => {
                    cluster.backup_age(snapshot) > BACKUP_KEPT_FOR && cluster.looks_after(snapshot)
                }
            };
            unneeded.extend(is_unneeded.then(|| key.clone()));
        }
        whole.iter().for_each(|key| out.edit_document(key, Edit::CompleteCurrent));
        unneeded.iter().for_each(|key| release_snapshot(cluster, key, out));
        self.forget_in_buckets(cluster, out);
    }

    /// Whether this node completes a snapshot whose attempt has ended before its holders had it.
    fn adopts(&self, cluster: &ClusterState, snapshot: &Snapshot) -> bool {
        match snapshot.node == cluster.me {
            true => cluster.is_held_elsewhere(snapshot) || !snapshot.buckets.is_empty(),
            // It was adopted from a bucket, and the edit that completes it has yet to arrive.
            false if !snapshot.buckets.is_empty() && cluster.looks_after(snapshot) => true,
            false => !cluster.is_up(&snapshot.node) && self.holding.held.contains(&snapshot.content.root),
        }
    }

    fn forget_in_buckets(&mut self, cluster: &ClusterState, out: &mut Out) {
        let (documents, Forgetting { running, done, failed }) = (&cluster.snapshots.documents, &mut self.forgetting);
        let is_released = |key: &DocKey| documents.get(key).is_some_and(|it| it.stage == Stage::Released);
        failed.retain(|(key, bucket), _| is_released(key) && cluster.has_target(bucket.as_str()));
        done.retain(|(key, _)| is_released(key));
        let mut batches: BTreeMap<TargetName, Vec<(&DocKey, &Snapshot)>> = BTreeMap::new();
        for (key, it) in documents.iter().filter(|(key, it)| is_released(key) && cluster.looks_after(&it.snapshot)) {
            let mut buckets = cluster.snapshot_source(&it.snapshot).buckets;
            buckets.retain(|bucket| !done.contains(&(key.clone(), bucket.clone())));
            if buckets.is_empty() {
                out.delete_document(key);
            }
            for bucket in buckets.into_iter().filter(|bucket| !running.contains_key(bucket)) {
                if failed.get(&(key.clone(), bucket.clone())).is_none_or(|(at, _)| *at <= cluster.now.mono) {
                    batches.entry(bucket).or_default().push((key, &it.snapshot));
                }
            }
        }
        for (bucket, mut batch) in batches {
            let (volume, series) = (batch[0].1.volume.clone(), batch[0].1.series());
            batch.retain(|(_, snapshot)| snapshot.volume == volume && snapshot.series() == series);
            let (keys, ids) = batch.into_iter().map(|(key, snapshot)| (key.clone(), snapshot.id)).unzip();
            running.insert(bucket.clone(), keys);
            out.act_when_durable(Effect::Snapshots(Task::Forget { bucket, volume, series, ids }));
        }
    }

    pub(super) fn snapshots_forgotten(
        &mut self,
        cluster: &ClusterState,
        bucket: &TargetName,
        error: Option<&ShellError>,
        out: &mut Out,
    ) {
        let Forgetting { running, done, failed } = &mut self.forgetting;
        for removal in running.remove(bucket).into_iter().flatten().map(|key| (key, bucket.clone())) {
            if let Some(error) = error {
                failed.insert(removal, (cluster.now.mono + FORGET_AGAIN_AFTER, one_line(&error.to_string())));
            } else {
                failed.remove(&removal);
                done.insert(removal);
            }
        }
        self.is_dirty = true;
        out.dirty.check_problems_by(cluster.now.mono);
    }
}

/// Deletes a snapshot. The document stays until the buckets have removed theirs.
pub(super) fn release_snapshot(cluster: &ClusterState, key: &DocKey, out: &mut Out) {
    let has_buckets = cluster.snapshots.documents.get(key).is_some_and(|it| !it.snapshot.buckets.is_empty());
    match cluster.catalog.get(key).and_then(|entry| entry.content().current).filter(|_| has_buckets) {
        Some(revision) => {
            out.edit_document(key, Edit::Release(vec![revision]));
        }
        None => out.delete_document(key),
    }
}

impl ClusterState {
    /// The age of a snapshot for a backup of the cluster, as of the latest backup that has listed the bucket.
    ///
    /// A backup names its snapshots only at its end, and both sides of a partition may write the target's document. So
    /// only a later listing proves that no backup in the bucket needs the snapshot.
    fn backup_age(&self, snapshot: &Snapshot) -> Duration {
        let targets = self.targets.view();
        let listed = snapshot.buckets.iter().filter_map(|name| targets.get(name)).map(|target| {
            let newest = target.history.backups.iter().map(|backup| backup.at).max().unwrap_or(snapshot.at);
            target.open_run().map_or(newest, |run| run.started.min(newest))
        });
        listed.min().unwrap_or(self.now.wall).since(snapshot.at)
    }

    fn is_held_elsewhere(&self, snapshot: &Snapshot) -> bool {
        self.snapshot_holders(snapshot).iter().any(|node| *node != snapshot.node)
    }

    /// Whether a snapshot is of a volume that its node has lost or deleted, and that no transfer has restored.
    fn is_of_lost_volume(&self, snapshot: &Snapshot) -> bool {
        let (Snapshot { node, at, .. }, volume) = (snapshot, &self.current_id(&snapshot.volume));
        self.services.get(&volume.instance.service).is_some_and(|service| {
            self.volumes_of(service).all(|(holder, held)| holder != node || held.id != *volume || held.since > *at)
                && self.transferred(service).all(|(index, _)| index != volume.instance.index)
        })
    }

    /// The last scheduled snapshots from before each deletion of this node's volume. Snapshots of an empty replacement
    /// do not displace them.
    pub(super) fn spared_snapshots(&self, volume: &VolumeId) -> Vec<SnapshotId> {
        let mut series = self.series(&self.me, volume);
        let mut spared: BTreeSet<SnapshotId> = series.iter().flat_map(|it| it.spared.iter().copied()).collect();
        series.retain(|it| matches!(it.cause, Cause::Slot(_)) && !self.is_of_lost_data(it));
        // After a backward step of the clock, every new snapshot seems older than the volume.
        let mut here = self.reports.volumes_on(&self.me).iter().filter(|held| held.id == *volume);
        if here.all(|held| held.since <= self.now.wall) {
            spared.extend(series.iter().rfind(|it| self.is_of_lost_volume(it)).map(|it| it.id));
        }
        series.iter().rev().map(|it| it.id).filter(|id| spared.contains(id)).take(SPARED_MAX).collect()
    }

    /// The scheduled snapshots of this node's volumes that retention does not keep.
    fn expired(&self) -> BTreeSet<(&VolumeId, SnapshotId)> {
        let mut expired = BTreeSet::new();
        for volume in self.reports.volumes_on(&self.me).iter().map(|held| &held.id) {
            let Some(backup) = self.backup_of(volume).filter(|_| self.is_home(&self.me, volume)) else {
                continue;
            };
            let mut series = self.series(&self.me, volume);
            series.retain(|it| matches!(it.cause, Cause::Slot(_)) && !self.is_of_lost_data(it));
            let times: Vec<Wall> = series.iter().map(|it| it.at).collect();
            let kept = backup.keep.selects(&times, backup.timezone);
            // While a target is out of reach, new snapshots do not replace the last one that it has.
            let off_node = series.iter().rposition(|it| self.is_held_elsewhere(it) && !self.is_local(it));
            let in_buckets =
                backup.to.buckets.iter().map(|name| series.iter().rposition(|it| it.buckets.contains(name)));

            let spared = self.spared_snapshots(volume);
            let last: Vec<usize> = in_buckets.chain([off_node.filter(|_| backup.to.nodes)]).flatten().collect();
            let surplus = series
                .iter()
                .enumerate()
                .filter(|(at, it)| !kept.contains(at) && !last.contains(at) && !spared.contains(&it.id));
            expired.extend(surplus.map(|(_, snapshot)| (&snapshot.volume, snapshot.id)));
        }
        expired
    }

    /// Whether this node does what a snapshot needs: it has taken the snapshot, or stands in for a former member.
    fn looks_after(&self, snapshot: &Snapshot) -> bool {
        let members = self.nodes.members().values().filter(|member| member.role.carries_work());
        let deputy = || members.map(|member| member.key).find(|node| self.is_up(node));
        snapshot.node == self.me || (!self.nodes.is_member(&snapshot.node) && deputy() == Some(self.me))
    }
}
