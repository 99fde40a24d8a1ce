//! Which nodes hold the blobs of a snapshot. Pure.
//!
//! Each holder has all blobs of a snapshot, so one holder is enough for a restore. Holders are chosen by volume, which
//! lets consecutive snapshots share their packs. A node that is not chosen keeps a snapshot until all chosen nodes
//! report it. If two nodes give a snapshot up for each other, both take it back long before its blobs are removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use narun_blobs_core::plan::{Holders, replica_nodes};
use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::{Cause, Snapshot, series};

use super::{Snapshots, Stage};
use crate::blobs::copies::Need;
use crate::impact::{Consequence, Fate, Kind};
use crate::mutation::Edit;
use crate::out::Out;
use crate::{ClusterState, Dirty};

/// The number of holders. With the volume itself, that makes three copies.
const HOLDERS: usize = 2;

/// How many blobs of snapshots a node fetches at once. A snapshot may have thousands.
const FETCHES_MAX: usize = 4;

/// How long a snapshot that one holder has waits for another that makes no progress.
const STRAGGLER_AWAITED_FOR: Duration = Duration::from_secs(45);

/// How long a snapshot waits for any progress of its holders. A pack takes this long at 30 kB/s.
const STALLED_AFTER: Duration = Duration::from_secs(600);

/// What this node holds.
#[derive(Debug, Default)]
pub(super) struct Holding {
    is_dirty: bool,
    /// The snapshots whose blobs this node keeps, by root.
    kept: BTreeMap<BlobHash, Interest>,
    /// The sizes of their blobs.
    pub(super) pinned: BTreeMap<BlobHash, u64>,
    /// The blobs to fetch.
    missing: BTreeMap<BlobHash, Interest>,
    /// The store's counts of added and removed blobs when `missing` and `held` were computed.
    counts: (u64, u64),
    pub(super) held: BTreeSet<BlobHash>,
    pub(super) trouble: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Interest {
    /// Keep the blobs that are here until the chosen nodes have them.
    Keep,
    /// Fetch the blobs of a complete snapshot, within the limit for repairs.
    Repair,
    /// Fetch the blobs of a new snapshot.
    Fetch,
}

/// The progress of the holders of new snapshots.
#[derive(Debug)]
pub(super) struct Copied {
    /// The lowest count of missing copies so far, and since when.
    missing: usize,
    since: Mono,
}

impl Copied {
    pub(super) fn new(now: Mono) -> Self {
        Self { missing: usize::MAX, since: now }
    }
}

impl Snapshots {
    /// Notes that the nodes which hold snapshots, or should hold them, may have changed.
    pub(crate) fn holders_changed(&mut self, dirty: &mut Dirty) {
        (self.holding.is_dirty, self.is_dirty) = (true, true);
        dirty.mark_blobs([]);
    }

    /// Whether this node keeps a blob for a snapshot.
    pub(crate) fn pins(&self, hash: &BlobHash) -> bool {
        self.holding.pinned.contains_key(hash)
    }
}

impl Snapshots {
    /// Decides which blobs of snapshots this node keeps. Returns those that the store has to look at.
    pub(crate) fn settle_pins(&mut self, cluster: &ClusterState, is_all: bool) -> Vec<BlobHash> {
        let (counts, holding) = (cluster.copies.counts(), &mut self.holding);
        let is_dirty = std::mem::take(&mut holding.is_dirty) || is_all || counts != holding.counts;
        let is_idle = cluster.snapshots.documents.is_empty() && holding.kept.is_empty() && holding.held.is_empty();
        if !cluster.copies.is_known() || is_idle {
            return Vec::new();
        }
        let mut changed = if is_dirty { self.choose_pins(cluster) } else { Vec::new() };
        changed.extend(self.next_fetches(cluster));
        let missing = self.holding.missing.keys().filter(|hash| cluster.copies.has_failed(hash));
        let trouble = missing.filter_map(|hash| cluster.copies.trouble(hash, &"a pack")).map(|it| one_line(&it)).next();
        self.is_dirty |= trouble != self.holding.trouble;
        self.holding.trouble = trouble;
        changed
    }

    fn choose_pins(&mut self, cluster: &ClusterState) -> Vec<BlobHash> {
        let all = cluster.blob_holders();
        let mut kept: Vec<(Arc<Snapshot>, Interest)> = Vec::new();
        for document in cluster.snapshots.documents.values().filter(|it| it.stage != Stage::Released) {
            let snapshot = &document.snapshot;
            let chosen = if snapshot.on_nodes { cluster.chosen_holders(snapshot, &all) } else { continue };
            let has_it =
                |node: &NodeKey| cluster.nodes.reachable().contains(node) && cluster.is_held_by(node, snapshot);
            let is_safe = (!chosen.is_empty() && chosen.iter().all(has_it)) || bug!(SnapshotsNotHandedOver);
            let interest = match document.stage {
                Stage::Copying if chosen.contains(&cluster.me) => Interest::Fetch,
                _ if chosen.contains(&cluster.me) => Interest::Repair,
                // This node may have packs of its parent, which can be deleted at any time.
                Stage::Copying => Interest::Keep,
                Stage::Complete if is_safe && !self.attempts.is_uploading(snapshot.id) => continue,
                _ if cluster.copies.holds(&snapshot.content.root) => Interest::Keep,
                _ => continue,
            };
            kept.push((snapshot.clone(), interest));
        }
        let roots = kept.iter().map(|(snapshot, interest)| (snapshot.content.root, *interest)).collect();
        let (copies, holding) = (&cluster.copies, &mut self.holding);
        let has_lost = std::mem::replace(&mut holding.counts, copies.counts()).1 != copies.counts().1;
        let mut changed = Vec::new();
        let held_before = holding.held.clone();
        if roots != holding.kept || has_lost || holding.kept.is_empty() {
            let blobs =
                || kept.iter().flat_map(|(it, interest)| it.content.blobs.iter().map(move |blob| (blob, interest)));
            let before = std::mem::replace(&mut holding.pinned, blobs().map(|(it, _)| (it.hash, it.size)).collect());
            changed.extend(before.keys().filter(|hash| !holding.pinned.contains_key(hash)));
            changed.extend(holding.pinned.keys().filter(|hash| !before.contains_key(hash)));
            (holding.kept, holding.missing, holding.held) = (roots, BTreeMap::new(), BTreeSet::new());
            for (blob, interest) in blobs().filter(|(_, interest)| **interest != Interest::Keep) {
                let known = holding.missing.entry(blob.hash).or_insert(*interest);
                *known = (*interest).max(*known);
            }
        }
        holding.missing.retain(|hash, _| !copies.holds(hash));
        for (snapshot, _) in &kept {
            let root = snapshot.content.root;
            if !holding.held.contains(&root) && snapshot.content.blobs.iter().all(|blob| copies.holds(&blob.hash)) {
                holding.held.insert(root);
            }
        }
        self.is_dirty |= holding.held != held_before;
        changed
    }

    /// The missing blobs that are being fetched or come next, those of new snapshots first.
    fn next_fetches(&self, cluster: &ClusterState) -> Vec<BlobHash> {
        let is_offered =
            |hash: &&BlobHash| cluster.reports.holders(hash).any(|it| cluster.nodes.reachable().contains(it));
        let of = |interest| {
            let missing = self.holding.missing.iter().filter(move |(_, it)| **it == interest);
            missing.map(|(hash, _)| hash).filter(is_offered).take(FETCHES_MAX)
        };
        let running = cluster.copies.active().filter(|hash| cluster.copies.is_fetching(hash));
        let running = running.filter(|hash| self.holding.missing.contains_key(hash));
        running.chain(of(Interest::Fetch).chain(of(Interest::Repair)).copied()).collect()
    }

    /// Adds the blobs among `scope` that this node keeps or fetches for snapshots.
    pub(crate) fn add_pins(
        &self,
        cluster: &ClusterState,
        scope: Option<&BTreeSet<BlobHash>>,
        needs: &mut BTreeMap<BlobHash, Need>,
    ) {
        let Holding { pinned, missing, .. } = &self.holding;
        let meant: Vec<&BlobHash> = scope.map_or_else(|| pinned.keys().collect(), |scope| scope.iter().collect());
        for hash in
            meant.into_iter().filter(|hash| cluster.copies.holds(hash)).copied().chain(self.next_fetches(cluster))
        {
            let Some(size) = pinned.get(&hash) else { continue };
            let holders = cluster.reports.holders(&hash).filter(|node| cluster.nodes.reachable().contains(node));
            let is_repair = missing.get(&hash) == Some(&Interest::Repair);
            needs.insert(hash, Need { size: *size, holders: holders.copied().collect(), is_repair, ..Need::default() });
        }
    }
}

/// Completes new snapshots once their holders have them. Returns `None` while it is worth waiting.
pub(super) fn await_holders(
    cluster: &ClusterState,
    keys: &[DocKey],
    copied: &mut Copied,
    measures: bool,
    out: &mut Out,
) -> Option<Result<(), String>> {
    let all = cluster.blob_holders();
    let (mut lacking, mut is_enough) = (Vec::new(), true);
    for key in keys {
        let Some(document) = cluster.snapshots.documents.get(key).filter(|it| it.stage != Stage::Released) else {
            return Some(Err("it was deleted before it was complete".to_owned()));
        };
        let snapshot = &document.snapshot;
        let chosen = if snapshot.on_nodes { cluster.chosen_holders(snapshot, &all) } else { continue };
        let (with, without): (Vec<_>, Vec<_>) = chosen.into_iter().partition(|it| cluster.is_held_by(it, snapshot));
        is_enough &= !with.is_empty() || !snapshot.buckets.is_empty();
        lacking.extend(without.into_iter().map(|node| (node, snapshot.clone())));
    }
    if measures {
        let lacks = |(node, snapshot): &(NodeKey, Arc<Snapshot>)| {
            snapshot.content.blobs.iter().filter(|it| cluster.reports.holders(&it.hash).all(|it| it != node)).count()
        };
        let missing = lacking.iter().map(lacks).sum();
        if missing < copied.missing {
            *copied = Copied { missing, since: cluster.now.mono };
        }
    }
    let stalled = cluster.now.mono.since(copied.since);
    if (is_enough && (lacking.is_empty() || stalled >= STRAGGLER_AWAITED_FOR)) || bug!(SnapshotCompleteEarly) {
        keys.iter().for_each(|key| out.edit_document(key, Edit::CompleteCurrent));
        return Some(Ok(()));
    }
    let mut blobs = lacking.iter().flat_map(|(_, snapshot)| &snapshot.content.blobs);
    let is_gone = |hash: &BlobHash| !cluster.copies.holds(hash) && cluster.reports.holders(hash).next().is_none();
    if measures && stalled >= STRAGGLER_AWAITED_FOR && blobs.any(|blob| is_gone(&blob.hash)) {
        return Some(Err("the snapshot that it shares data with was deleted or lost in the meantime".to_owned()));
    }
    let trouble = |node: &NodeKey| cluster.snapshots.reports.get(node)?.trouble.as_ref();
    let limit = if lacking.iter().all(|it| trouble(&it.0).is_some()) { STRAGGLER_AWAITED_FOR } else { STALLED_AFTER };
    (stalled >= limit).then(|| match lacking.first() {
        Some((node, _)) => {
            let why = trouble(node).map_or("it makes no progress", String::as_str);
            Err(one_line(&format!("node `{}` has not stored it: {why}", cluster.shown(node))))
        }
        None => Err("no node can hold it".to_owned()),
    })
}

impl ClusterState {
    fn is_held_by(&self, node: &NodeKey, snapshot: &Snapshot) -> bool {
        self.snapshots.reports.get(node).is_some_and(|report| report.held.contains(&snapshot.content.root))
    }

    /// What the departure of a member does to the snapshots that no bucket has. `fate` judges a set of holders.
    pub(crate) fn last_snapshots(
        &self,
        node: &NodeKey,
        fate: impl Fn(&BTreeSet<NodeKey>) -> Option<Fate>,
    ) -> Vec<Consequence> {
        let mut counts: BTreeMap<(String, Fate), usize> = BTreeMap::new();
        for snapshot in self.snapshots.complete().filter(|it| !matches!(it.cause, Cause::Move(_))) {
            let holders = self.snapshot_holders(snapshot).into_iter().collect();
            if let Some(fate) = fate(&holders).filter(|_| self.snapshot_source(snapshot).buckets.is_empty()) {
                *counts.entry((self.current_id(&snapshot.volume).to_string(), fate)).or_default() += 1;
            }
        }
        let consequence = |((subject, fate), count): ((String, Fate), usize)| {
            let what = format!("{count} of the snapshots of `{subject}`");
            let message = match fate {
                Fate::Lost => format!("only `{}` has {what}, which would be lost", self.shown(node)),
                _ => format!("other nodes copy {what}"),
            };
            Consequence { fate, kind: Kind::Blob, subject, message, needs_force: fate == Fate::Lost }
        };
        counts.into_iter().map(consequence).collect()
    }

    /// The nodes whose loss would also destroy the volume of a snapshot.
    pub(super) fn volume_nodes(&self, snapshot: &Snapshot) -> BTreeSet<NodeKey> {
        let volume = self.current_id(&snapshot.volume);
        let is_per_node = self.is_per_node(&volume.instance.service);
        let nodes = self.reports.volumes_of(&volume.instance.service).filter(|(_, held)| held.id == volume);
        nodes.map(|(node, _)| *node).filter(|node| !is_per_node || *node == snapshot.node).collect()
    }

    /// The nodes that should hold a snapshot. The volume's node is among them only if no other node will stay.
    fn chosen_holders(&self, snapshot: &Snapshot, all: &Holders) -> Vec<NodeKey> {
        if let Cause::Move(to) = snapshot.cause {
            return vec![to];
        }
        let homes = self.volume_nodes(snapshot);
        let mut others = Holders::default();
        let able = all.open.iter().chain(&all.spared).filter(|node| self.supports(node, Feature::Snapshots));
        for node in able.filter(|node| !homes.contains(node)) {
            let is_full = self.reports.facts(node).is_some_and(|facts| facts.is_disk_full);
            if all.open.contains(node) && !is_full { &mut others.open } else { &mut others.spared }.insert(*node);
        }
        let mut chosen = replica_nodes(&BlobHash::of(series(&snapshot.volume, None).as_bytes()), &others);
        chosen.truncate(HOLDERS);
        if !chosen.iter().any(|node| all.open.contains(node)) {
            chosen.extend(homes.into_iter().filter(|node| all.open.contains(node) || all.spared.contains(node)));
        }
        chosen
    }
}
