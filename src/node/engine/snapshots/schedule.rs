//! Starts the snapshots that the schedules of this node's volumes ask for. Pure.
//!
//! A volume without any snapshot gets one as soon as its instance is ready. Otherwise only the latest slot counts,
//! so a node that was down takes one snapshot when it returns. The ledger gives each slot
//! to one node, unless every node has volumes of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{InstanceId, VolumeId};
use narun_core::time::{Mono, Wall};
use narun_crdt::snapshot::{Cause, Order, SnapshotId};
use narun_ledger_core::command::{Command, CommandError, Reply};
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::time::Slot;
use narun_spec::backup::Consistency;

use super::{POLL_INTERVAL, Stage};
use crate::ClusterState;
use crate::backups::retry::retry_after;
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::snapshots::Snapshots;

/// The pause after a claim that the ledger has not decided.
const CLAIM_AGAIN_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Schedule {
    pub(super) next_slot: Option<Wall>,
    /// The progress of each volume's latest slot.
    slots: BTreeMap<VolumeId, Progress>,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    slot: Wall,
    attempts: u32,
    next: Next,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Claim(Mono),
    /// The ledger has yet to respond.
    Asked,
    Nothing,
}

impl Snapshots {
    pub(super) fn settle_backup_schedules(&mut self, cluster: &ClusterState, out: &mut Out) {
        let (now, me) = (cluster.now, cluster.me);
        let scheduled = cluster.reports.volumes_on(&me).iter().filter_map(|held| {
            let schedule = cluster.slots_of(&held.id)?;
            let slot = schedule.last_at_or_before(now.wall).filter(|slot| *slot > held.since);
            let slot = slot.or_else(|| cluster.needs_first_snapshot(&held.id).then_some(held.since));
            Some((held, slot, schedule.next_after(now.wall)))
        });
        let scheduled: Vec<_> = scheduled.collect();
        self.schedule.next_slot = scheduled.iter().filter_map(|(.., next)| *next).min();
        let mut before = std::mem::take(&mut self.schedule.slots);
        let mut due: BTreeMap<(InstanceId, Wall), Vec<VolumeId>> = BTreeMap::new();
        for (held, slot, _) in scheduled {
            let Some(slot) = slot else { continue };
            let volume = held.id.clone();
            let is_ready = slot != held.since || cluster.is_ready_here(&volume.instance);
            let known = before.remove(&volume).filter(|known| known.slot == slot);
            let mut progress = known.unwrap_or(Progress { slot, attempts: 0, next: Next::Claim(now.mono) });
            if let Next::Claim(at) = progress.next {
                if cluster.has_taken(&volume, slot) {
                    progress.next = Next::Nothing;
                } else if at <= now.mono && is_ready && self.is_free_for_slot(cluster, &volume, slot) {
                    due.entry((volume.instance.clone(), slot)).or_default().push(volume.clone());
                    progress.next = Next::Asked;
                } else {
                    self.wake_at(if at > now.mono { at } else { now.mono + POLL_INTERVAL });
                }
            }
            self.schedule.slots.insert(volume, progress);
        }
        for ((instance, slot), volumes) in due {
            if cluster.is_per_node(&instance.service) {
                // No other node can have these volumes, and the stored document of a snapshot names its slot.
                self.begin_slot(cluster, volumes, slot, out);
                continue;
            }
            let claim = Command::ClaimBackup { volumes: volumes.clone(), slot: Slot::at(slot), node: me };
            out.call(Call::Backup(volumes, slot), Question::Propose(claim));
        }
    }

    pub(super) fn is_free_for_slot(&self, cluster: &ClusterState, volume: &VolumeId, slot: Wall) -> bool {
        // The snapshot of an attempt that was interrupted may still be completed.
        let copying = cluster.snapshots.documents.values().filter(|it| it.stage == Stage::Copying);
        let mut own = copying.map(|it| &it.snapshot).filter(|it| it.node == cluster.me && it.volume == *volume);
        !own.any(|it| it.cause == Cause::Slot(slot))
            && cluster.may_change_snapshots()
            && (cluster.is_per_node(&volume.instance.service) || cluster.runs.runner().is_upgraded())
            && cluster.is_home(&cluster.me, volume)
            && !cluster.reports.is_missing(&cluster.me, volume)
            && !cluster.is_transferring(&volume.instance)
            && !self.attempts.has(&volume.instance)
    }

    pub(crate) fn backup_claimed(
        &mut self,
        cluster: &ClusterState,
        volumes: Vec<VolumeId>,
        slot: Wall,
        answer: &Answer,
        out: &mut Out,
    ) {
        match answer {
            Answer::Applied { reply: Reply::Done, .. } => self.begin_slot(cluster, volumes, slot, out),
            Answer::Applied { reply: Reply::Refused(CommandError::Cursor(_)), .. } => {
                self.advance_slot(&volumes, slot, |progress| progress.next = Next::Nothing);
            }
            _ => {
                let next = Next::Claim(cluster.now.mono + CLAIM_AGAIN_AFTER);
                self.advance_slot(&volumes, slot, |progress| progress.next = next);
            }
        }
    }

    fn begin_slot(&mut self, cluster: &ClusterState, mut volumes: Vec<VolumeId>, slot: Wall, out: &mut Out) {
        self.advance_slot(&volumes, slot, |progress| {
            progress.attempts += 1;
            progress.next =
                retry_after(progress.attempts).map_or(Next::Nothing, |it| Next::Claim(cluster.now.mono + it));
        });
        // A node may have two claims open, as when a service is deleted and restored, and the ledger grants both.
        volumes.retain(|volume| !self.attempts.has_slot(volume, slot) && !cluster.has_taken(volume, slot));
        let (id, at, cause) = (SnapshotId(out.rng.random()), cluster.now.wall, Cause::Slot(slot));
        self.accept(cluster, Order { id, volumes, to: Vec::new(), consistency: None, at, cause, is_full: false });
    }

    fn advance_slot(&mut self, volumes: &[VolumeId], slot: Wall, change: impl Fn(&mut Progress)) {
        let slots = self.schedule.slots.iter_mut();
        slots.filter(|(volume, it)| volumes.contains(volume) && it.slot == slot).for_each(|(_, it)| change(it));
        self.is_dirty = true;
    }
}

impl ClusterState {
    fn has_taken(&self, volume: &VolumeId, slot: Wall) -> bool {
        self.series(&self.me, volume).iter().any(|it| it.cause == Cause::Slot(slot))
    }

    /// A first snapshot that stops the instance would surprise a user who has scheduled that for the night.
    fn needs_first_snapshot(&self, volume: &VolumeId) -> bool {
        self.backup_of(volume).is_some_and(|backup| backup.consistency != Consistency::Stop)
            && self.series(&self.me, volume).is_empty()
    }
}
