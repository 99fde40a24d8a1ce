//! Volumes that were lost with a removed node. Pure.
//!
//! The instance then starts with empty volumes under the same IDs, and their snapshots are newer than those of the lost
//! data. Until a restore settles which data counts, retention spares the snapshots of the lost data.
//!
//! Those snapshots are recognized by the removed node, which they or the last transfer name. A later move lists them.

use std::time::Duration;

use narun_core::ids::{InstanceId, NodeKey};
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Snapshot, SnapshotId};
use narun_crdt::transfer::{Source, Stage, Transfer};

use crate::ClusterState;
use crate::services::Service;

/// How long a restore returns to the lost data by default. Afterwards the new volumes may have data that users need.
const PREFERRED_FOR: Duration = Duration::from_secs(24 * 3_600);

impl ClusterState {
    fn last_switch(&self, instance: &InstanceId, origin: u32) -> Option<&Transfer> {
        self.transfers.all.get(instance)?.switched.as_ref().filter(|last| last.origin == origin)
    }

    /// Whether a snapshot is of data that was lost with a removed node, and that no restore or failover has continued.
    pub(crate) fn is_of_lost_data(&self, Snapshot { id, volume, node, at, .. }: &Snapshot) -> bool {
        match self.last_switch(&volume.instance, volume.origin) {
            None => self.is_gone(node),
            Some(last) if last.lost.contains(id) => true,
            Some(last) if last.stage >= Stage::Done && self.is_gone(&last.to) => {
                self.reports.volumes_on(node).iter().all(|held| held.id != *volume || held.since > *at)
            }
            Some(last) => last.stage == Stage::Released && *at > last.started && self.is_gone(node),
        }
    }

    pub(super) fn lost_snapshots(&self, instance: &InstanceId, origin: u32) -> Vec<SnapshotId> {
        let own = self.snapshots.complete().filter(|it| it.volume.instance == *instance && it.volume.origin == origin);
        let mut ids: Vec<SnapshotId> = own.filter(|it| self.is_of_lost_data(it)).map(|it| it.id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// The snapshots of a restore that names none. `from` is the instance's node.
    pub(super) fn default_sources(
        &self,
        service: &Service,
        instance: &InstanceId,
        from: Option<NodeKey>,
    ) -> Result<Vec<Source>, Refusal> {
        let (origin, newest) = (service.current.revision.origin, self.newest_sources(service, instance, from));
        let last = self.last_switch(instance, origin);
        let removed = last.map(|last| last.to).filter(|to| self.is_gone(to));
        let has_lost = removed.is_some() || !self.lost_snapshots(instance, origin).is_empty();
        let Some(home) = from.filter(|home| has_lost && self.is_up(home) && !self.is_per_node(&service.name)) else {
            return Ok(newest);
        };
        let lost = self.newest_sources_among(service, instance, removed, |it| self.is_of_lost_data(it));
        let is_later = |source: &&Source| self.snapshot_of(source).is_some_and(|it| !self.is_of_lost_data(it));
        let mut held = self.reports.volumes_on(&home).iter().filter(|held| held.id.instance == *instance);
        // A move hides the age of the new volumes.
        let is_recent = last.is_none_or(|last| last.lost.is_empty() || removed.is_some())
            && held.all(|held| held.id.origin != origin || self.now.wall.since(held.since) < PREFERRED_FOR);
        match (lost.first(), newest.iter().find(is_later)) {
            (None, _) => Ok(newest),
            (Some(old), Some(new)) if !is_recent => {
                let text = format!("`{instance}` has started again with empty volumes since its node was removed");
                Err(Refusal::conflict(text).hint(format!(
                    "`--snapshot {}` restores the lost data, and `--snapshot {}` the data since then",
                    old.snapshot, new.snapshot
                )))
            }
            _ => Ok(lost),
        }
    }
}
