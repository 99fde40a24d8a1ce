//! Reads back the snapshots that this node holds, a share at a time. Pure.
//!
//! The blob store drops a damaged pack, and `holding` fetches it from another holder. A snapshot that no node or bucket
//! has completely is a problem.

use narun_core::time::Wall;
use narun_crdt::snapshot::{Scrub, Snapshot};

use super::Snapshots;
use super::checks::READ_EVERY;
use super::task::Task;
use crate::ClusterState;
use crate::effect::Effect;
use crate::out::Out;

#[derive(Debug, Default)]
pub(super) struct Scrubbing {
    /// The progress in this node's record.
    pub(super) done: Option<Scrub>,
    /// The progress after the check that is running.
    running: Option<Scrub>,
}

impl Snapshots {
    pub(super) fn settle_scrub(&mut self, cluster: &ClusterState, out: &mut Out) {
        let (now, Scrubbing { done, running }) = (cluster.now.wall, &mut self.scrubbing);
        if !cluster.may_change_snapshots() || running.is_some() {
            return;
        }
        if self.holding.held.is_empty() {
            *done = None;
            return;
        }
        let Scrub { shares_read, read_at } = *done.get_or_insert(Scrub { shares_read: 0, read_at: now });
        if now.since(read_at).max(read_at.since(now)) >= READ_EVERY {
            *running = Some(Scrub { shares_read: shares_read + 1, read_at: now });
            let blobs = self.holding.pinned.keys().copied().filter(|hash| cluster.copies.holds(hash)).collect();
            out.act(Effect::Snapshots(Task::Scrub { blobs, share: shares_read }));
        }
    }

    pub(super) fn scrubbed(&mut self) {
        self.scrubbing.done = self.scrubbing.running.take().or(self.scrubbing.done);
        self.is_dirty = true;
    }
}

impl ClusterState {
    /// When a holder has last found that it has all of a snapshot.
    pub(super) fn scrubbed_at(&self, snapshot: &Snapshot) -> Option<Wall> {
        let holders = self.snapshot_holders(snapshot);
        let scrubs = holders.iter().filter_map(|node| self.snapshots.reports.get(node)?.scrub);
        scrubs.filter(|it| it.shares_read > 0 && it.read_at > snapshot.at).map(|it| it.read_at).max()
    }
}
