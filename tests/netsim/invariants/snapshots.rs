//! No snapshot that was reported as complete is unrestorable while one of its holders lives.
//!
//! Simulated hosts never lose a disk. So until a snapshot is deleted, every node that calls itself a holder has all of
//! its blobs, and at least one host has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::BlobHash;
use narun_crdt::snapshot::{Cause, Snapshot};

use super::Check;
use crate::world::World;

/// The snapshots that nodes have reported as complete, by root.
#[derive(Default)]
pub(crate) struct Reported {
    pub(crate) living: BTreeMap<BlobHash, Arc<Snapshot>>,
    pub(crate) deleted: BTreeSet<BlobHash>,
    /// What each host showed at the last check, with its boot.
    shown: BTreeMap<usize, (u32, BTreeSet<BlobHash>)>,
}

pub(crate) fn is_whole_on(world: &World, host: usize, snapshot: &Snapshot) -> bool {
    snapshot.content.blobs.iter().all(|blob| world.hosts[host].shelf.holds(&blob.hash))
}

impl Reported {
    pub(crate) fn check(&mut self, world: &World) {
        world.up().into_iter().for_each(|host| self.look_at(world, host));
        self.living.retain(|root, _| !self.deleted.contains(root));
        for snapshot in self.living.values() {
            // One that is in a bucket is complete before any node has all its blobs.
            let is_whole = !snapshot.on_nodes
                || !snapshot.buckets.is_empty()
                || (0..world.hosts.len()).any(|host| is_whole_on(world, host, snapshot));
            world
                .trace
                .check(Check::SnapshotsAreWhole, is_whole, || format!("no host has all blobs of {}", snapshot.id));
        }
    }

    fn look_at(&mut self, world: &World, host: usize) {
        let (view, boot) = (world.view(host), world.hosts[host].boots);
        let (mut roots, mut slots) = (BTreeSet::new(), BTreeSet::new());
        for it in &view.snapshots.all {
            let snapshot = &it.source.snapshot;
            roots.insert(snapshot.content.root);
            self.living.insert(snapshot.content.root, snapshot.clone());
            // Compare within one view: a node repeats a snapshot that it lost in a crash before the commit.
            if let Cause::Slot(slot) = snapshot.cause {
                let is_first = slots.insert((&snapshot.volume, snapshot.node, slot));
                world.trace.check(Check::OneSnapshotPerSlot, is_first, || format!("{} at {slot}", snapshot.volume));
            }
            if it.source.holders.contains(&world.hosts[host].key) && !is_whole_on(world, host, snapshot) {
                let what = format!("the holder n{host} lacks blobs of {}", snapshot.id);
                world.trace.verdict(Check::SnapshotsAreWhole, Err(what));
            }
        }
        // A node that has just started shows nothing.
        if let Some((_, before)) = self.shown.get(&host).filter(|(before, _)| *before == boot) {
            self.deleted.extend(before.difference(&roots));
        }
        self.shown.insert(host, (boot, roots));
    }
}
