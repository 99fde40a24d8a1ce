//! Tracks the changes for one node by log index, so that a renewal's response carries only those changes. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum removals remembered individually. A node renews its session every half second and loses few leases in
/// between. A node that has lost more gets the complete state.
const GONE_MAX: usize = 1_024;

/// The changes for one node, either of leases and cron jobs or of jobs. A lease or cron job *concerns* a node that
/// holds the lease or has an open run of the cron job. A job concerns the node that runs it.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Watch<K> {
    /// Changes up to this log index may be missing.
    floor: u64,
    /// The last change of each key that concerns or concerned the node.
    marks: BTreeMap<K, Mark>,
    /// Keys that concern the node, by the log index of their last change.
    changed: BTreeMap<u64, BTreeSet<K>>,
    /// Keys that stopped concerning the node, by the log index at which they stopped.
    gone: BTreeMap<u64, BTreeSet<K>>,
    /// The number of entries in `gone`.
    gone_count: usize,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Mark {
    at: u64,
    is_concern: bool,
}

impl<K: Ord + Clone> Default for Watch<K> {
    fn default() -> Self {
        Self::since(0)
    }
}

impl<K: Ord + Clone> Watch<K> {
    /// Nothing concerned the node up to `floor`.
    pub(super) fn since(floor: u64) -> Self {
        let (marks, changed, gone) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { floor, marks, changed, gone, gone_count: 0 }
    }

    /// Records a change at log index `at`, and whether the key concerns the node from then on.
    pub(super) fn note(&mut self, at: u64, key: &K, is_concern: bool) {
        let before = self.marks.insert(key.clone(), Mark { at, is_concern });
        if let Some(before) = before {
            let of = if before.is_concern { &mut self.changed } else { &mut self.gone };
            remove(of, before.at, key);
            self.gone_count -= usize::from(!before.is_concern);
        }
        let into = if is_concern { &mut self.changed } else { &mut self.gone };
        into.entry(at).or_default().insert(key.clone());
        self.gone_count += usize::from(!is_concern);
        if self.gone_count > GONE_MAX {
            self.drop_oldest();
        }
    }

    /// Forgets the oldest removals. All removals of one log index are dropped together, so that an index is known
    /// completely or not at all.
    fn drop_oldest(&mut self) {
        let Some((at, keys)) = self.gone.pop_first() else { return };
        self.gone_count -= keys.len();
        for key in keys {
            self.marks.remove(&key);
        }
        self.floor = self.floor.max(at);
    }

    /// Marks changes up to `floor` as not known individually.
    pub(super) fn forget_before(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
    }

    /// Whether nothing concerns the node.
    pub(super) fn is_idle(&self) -> bool {
        self.changed.is_empty()
    }

    /// Whether all changes after `since` are known.
    pub(super) fn reaches(&self, since: u64) -> bool {
        since >= self.floor
    }

    /// The keys that concern the node and changed after `since`.
    pub(super) fn changed(&self, since: u64) -> impl Iterator<Item = &K> {
        after(&self.changed, since)
    }

    /// The keys that stopped concerning the node after `since`.
    pub(super) fn gone(&self, since: u64) -> impl Iterator<Item = &K> {
        after(&self.gone, since)
    }
}

fn after<K>(sets: &BTreeMap<u64, BTreeSet<K>>, since: u64) -> impl Iterator<Item = &K> {
    use std::ops::Bound::{Excluded, Unbounded};
    sets.range((Excluded(since), Unbounded)).flat_map(|(_, keys)| keys)
}

fn remove<K: Ord>(sets: &mut BTreeMap<u64, BTreeSet<K>>, at: u64, key: &K) {
    if let Some(set) = sets.get_mut(&at) {
        set.remove(key);
        if set.is_empty() {
            sets.remove(&at);
        }
    }
}
