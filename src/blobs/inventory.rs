//! What one node stores, why, and what it gives up first. Pure.

use std::collections::BTreeSet;

use super::plan::Sweep;
use crate::ids::BlobHash;

/// Why a node has a blob.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Reason {
    /// Something runs with it on this node, or is about to.
    #[n(0)]
    InUse,
    /// It is one of the copies that the cluster keeps.
    #[n(1)]
    Replica,
    /// It was just uploaded, for a deploy or a job that is yet to come.
    #[n(2)]
    Uploaded,
    /// The node has not heard from the cluster and the ledger what is referred to.
    #[n(3)]
    Unknown,
    /// The cluster keeps it, and has enough copies on other nodes.
    #[n(4)]
    Cached,
    /// Nothing refers to it.
    #[n(5)]
    Unused,
}

impl Reason {
    /// As people and programs read it.
    pub fn word(self) -> &'static str {
        match self {
            Self::InUse => "in-use",
            Self::Replica => "replica",
            Self::Uploaded => "uploaded",
            Self::Unknown => "unknown",
            Self::Cached => "cached",
            Self::Unused => "unused",
        }
    }
}

/// A blob on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Item {
    /// The blob.
    #[n(0)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(1)]
    pub size: u64,
    /// An executable takes as much room again.
    #[n(2)]
    pub has_executable: bool,
    /// Why it is there.
    #[n(3)]
    pub reason: Reason,
}

/// What a user has asked a node to remove. By default nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Cleanup {
    /// All that it can do without.
    #[n(0)]
    pub all: bool,
    /// These blobs, even if they were just uploaded, unless it needs them.
    #[n(1)]
    pub named: BTreeSet<BlobHash>,
    /// Cached blobs that stay, because too few other nodes have confirmed their copies.
    #[n(2)]
    pub spared: BTreeSet<BlobHash>,
}

/// All blobs of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Inventory {
    /// The least recently used first.
    #[n(0)]
    pub items: Vec<Item>,
    /// The size that the node tries to stay below.
    #[n(1)]
    pub limit: Option<u64>,
}

impl Item {
    /// The bytes that removing this would free.
    pub fn freed_by(&self, what: Sweep) -> u64 {
        self.size * (u64::from(self.has_executable) + u64::from(what == Sweep::Blob))
    }

    /// What the node can do without.
    pub fn dispensable(&self) -> Option<Sweep> {
        match self.reason {
            Reason::Cached | Reason::Unused => Some(Sweep::Blob),
            Reason::Replica | Reason::Uploaded => self.has_executable.then_some(Sweep::Executable),
            Reason::InUse | Reason::Unknown => None,
        }
    }
}

impl Inventory {
    /// Blobs and executables together, in bytes.
    pub fn size(&self) -> u64 {
        self.items.iter().map(|item| item.freed_by(Sweep::Blob)).sum()
    }

    /// How much of that the node can do without.
    pub fn reclaimable(&self) -> u64 {
        self.items.iter().filter_map(|item| Some(item.freed_by(item.dispensable()?))).sum()
    }

    /// What to remove for a user.
    pub fn to_clean(&self, cleanup: &Cleanup) -> Vec<(BlobHash, Sweep)> {
        let what = |item: &Item| match (cleanup.named.contains(&item.hash), item.reason) {
            (true, Reason::Uploaded) => Some(Sweep::Blob),
            (false, Reason::Cached) if cleanup.spared.contains(&item.hash) => None,
            (is_named, _) => item.dispensable().filter(|_| is_named || cleanup.all),
        };
        self.items.iter().filter_map(|item| Some((item.hash, what(item)?))).collect()
    }

    /// What to remove to get below the limit: what nothing refers to, then the rest, each by its last use.
    pub fn to_evict(&self) -> Vec<(BlobHash, Sweep)> {
        let mut excess = self.limit.map_or(0, |limit| self.size().saturating_sub(limit));
        let mut items = self.items.clone();
        items.sort_by_key(|item| item.reason != Reason::Unused);
        let evicted = items.iter().filter_map(|item| {
            let what = item.dispensable().filter(|_| excess > 0)?;
            excess = excess.saturating_sub(item.freed_by(what));
            Some((item.hash, what))
        });
        evicted.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Reason::{Cached, InUse, Replica, Unknown, Unused, Uploaded};
    use super::Sweep::{Blob, Executable};
    use super::*;

    fn inventory(limit: u64) -> Inventory {
        let item = |(number, reason)| Item {
            hash: BlobHash([number; 32]),
            size: 10,
            has_executable: matches!(reason, InUse | Replica),
            reason,
        };
        let items = (0..).zip([InUse, Unknown, Uploaded, Cached, Unused, Replica, Unused]).map(item).collect();
        Inventory { items, limit: Some(limit) }
    }

    fn numbers(swept: Vec<(BlobHash, Sweep)>) -> Vec<(u8, Sweep)> {
        swept.into_iter().map(|(hash, what)| (hash.0[0], what)).collect()
    }

    #[test]
    fn a_limit_takes_the_oldest_unused_first_and_never_what_is_needed() {
        assert_eq!((inventory(0).size(), inventory(0).reclaimable()), (90, 40));
        assert_eq!(inventory(90).to_evict(), []);
        assert_eq!(numbers(inventory(89).to_evict()), [(4, Blob)]);
        assert_eq!(numbers(inventory(0).to_evict()), [(4, Blob), (6, Blob), (3, Blob), (5, Executable)]);
    }

    #[test]
    fn a_fresh_upload_goes_only_if_it_is_named() {
        let all = numbers(inventory(0).to_clean(&Cleanup { all: true, ..Cleanup::default() }));
        assert_eq!(all, [(3, Blob), (4, Blob), (5, Executable), (6, Blob)]);
        let named = (0..3).map(|number| BlobHash([number; 32])).collect();
        assert_eq!(numbers(inventory(0).to_clean(&Cleanup { named, ..Cleanup::default() })), [(2, Blob)]);
    }
}
