//! Which blobs a node stores, why, and which it evicts first. Pure.

use std::collections::BTreeSet;

use narun_core::ids::BlobHash;

use crate::plan::Sweep;

/// Why a node has a blob.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Reason {
    /// A program on this node uses the blob, or is about to.
    #[n(0)]
    InUse,
    /// One of the copies that the cluster maintains.
    #[n(1)]
    Replica,
    /// Recently uploaded for an upcoming deploy or job.
    #[n(2)]
    Uploaded,
    /// The node has not yet learned from the cluster and the ledger which blobs are referenced.
    #[n(3)]
    Unknown,
    /// The cluster retains the blob and has enough copies on other nodes.
    #[n(4)]
    Cached,
    /// Nothing references the blob.
    #[n(5)]
    Unused,
}

impl Reason {
    /// The name shown to users and in the API.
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
    #[n(0)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(1)]
    pub size: u64,
    /// An executable doubles the space used.
    #[n(2)]
    pub has_executable: bool,
    #[n(3)]
    pub reason: Reason,
}

/// What a user has asked a node to remove. The default removes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Cleanup {
    /// Remove everything that the node does not need.
    #[n(0)]
    pub all: bool,
    /// Remove these blobs, even if recently uploaded, unless the node needs them.
    #[n(1)]
    pub named: BTreeSet<BlobHash>,
    /// Cached blobs to keep because too few other nodes have confirmed their copies.
    #[n(2)]
    pub spared: BTreeSet<BlobHash>,
}

/// All blobs of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Inventory {
    /// Least recently used first.
    #[n(0)]
    pub items: Vec<Item>,
    /// The size that the node tries to stay below.
    #[n(1)]
    pub limit: Option<u64>,
}

impl Item {
    /// Returns the number of bytes that `what` would free.
    pub fn freed_by(&self, what: Sweep) -> u64 {
        self.size * (u64::from(self.has_executable) + u64::from(what == Sweep::Blob))
    }

    /// Returns what the node can safely remove of this item.
    pub fn dispensable(&self) -> Option<Sweep> {
        match self.reason {
            Reason::Cached | Reason::Unused => Some(Sweep::Blob),
            Reason::Replica | Reason::Uploaded => self.has_executable.then_some(Sweep::Executable),
            Reason::InUse | Reason::Unknown => None,
        }
    }
}

impl Inventory {
    /// Total size of blobs and executables, in bytes.
    pub fn size(&self) -> u64 {
        self.items.iter().map(|item| item.freed_by(Sweep::Blob)).sum()
    }

    /// The number of bytes that the node can safely free.
    pub fn reclaimable(&self) -> u64 {
        self.items.iter().filter_map(|item| Some(item.freed_by(item.dispensable()?))).sum()
    }

    /// Returns what to remove for a user's cleanup request.
    pub fn to_clean(&self, cleanup: &Cleanup) -> Vec<(BlobHash, Sweep)> {
        let what = |item: &Item| match (cleanup.named.contains(&item.hash), item.reason) {
            (true, Reason::Uploaded) => Some(Sweep::Blob),
            (false, Reason::Cached) if cleanup.spared.contains(&item.hash) => None,
            (is_named, _) => item.dispensable().filter(|_| is_named || cleanup.all),
        };
        self.items.iter().filter_map(|item| Some((item.hash, what(item)?))).collect()
    }

    /// Returns what to remove to get below the limit: unreferenced blobs first, then the rest, least recently used
    /// first within each group.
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
