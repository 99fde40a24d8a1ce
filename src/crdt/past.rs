//! A document's record of revisions that it does not retain. Pure.
//!
//! Old revisions are dropped and histories are compacted, so two copies of a document may have no history in common.
//! Each copy must still distinguish a revision that it dropped from one that it has never seen. A node numbers its
//! revisions of a document in increasing order, and a copy that has one of them has also seen the earlier ones. The
//! highest number per author therefore identifies the revisions that were seen.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::NodeKey;
use narun_core::time::Wall;

use crate::document::RevisionId;
use crate::node_settings::NodeSettings;

/// How many authors are tracked: as many as a cluster has members. Beyond this limit, the oldest revisions count as
/// seen regardless of their author.
const AUTHORS_MAX: usize = 1_000;

/// The record of past revisions.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(crate) struct Past {
    /// The epoch number in which this record was written. Versions that do not know this type copy it into later
    /// epochs, where it is still correct but incomplete.
    #[n(0)]
    pub(crate) epoch: u64,
    /// Revisions with a lower number count as seen, regardless of their author.
    #[n(1)]
    pub(crate) floor: u32,
    /// The highest revision number seen from each author, keyed by the first eight bytes of the author's key.
    #[n(2)]
    pub(crate) authors: BTreeMap<u64, u32>,
    /// Retained revisions that were deleted, in a document that other revisions keep alive.
    #[n(3)]
    pub(crate) buried: BTreeSet<RevisionId>,
    /// The last deletion that was undone.
    #[n(4)]
    pub(crate) outlived: Option<Outlived>,
}

/// A deletion that was undone because its author had not seen a concurrent revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Outlived {
    /// The time of the deletion, by the clock of the node that accepted it.
    #[n(0)]
    pub at: Wall,
    /// The node that accepted the deletion, if still known.
    #[n(1)]
    pub by: Option<NodeKey>,
    /// The concurrent revision, which became current.
    #[n(2)]
    pub kept: RevisionId,
}

impl Past {
    /// Merges another copy's record. The operation is commutative.
    pub(crate) fn join(&mut self, other: &Past) {
        self.floor = self.floor.max(other.floor);
        for (author, number) in &other.authors {
            self.see_number(*author, *number);
        }
        self.buried.extend(&other.buried);
        let order = |outlived: &Outlived| (outlived.at, outlived.kept, outlived.by);
        self.outlived = self.outlived.into_iter().chain(other.outlived).max_by_key(order);
    }

    /// Records that a revision was seen.
    pub(crate) fn see(&mut self, id: RevisionId, body: &[u8]) {
        if let Some(author) = author_of(body) {
            self.see_number(author, id.number);
        }
    }

    fn see_number(&mut self, author: u64, number: u32) {
        let highest = self.authors.entry(author).or_default();
        *highest = number.max(*highest);
    }

    /// Whether a revision was seen. A revision without an author counts as new, because such documents never drop
    /// revisions.
    pub(crate) fn has_seen(&self, id: RevisionId, body: &[u8]) -> bool {
        let highest = || author_of(body).and_then(|author| self.authors.get(&author).copied());
        id.number < self.floor || highest().is_some_and(|highest| id.number <= highest)
    }

    /// Reduces the authors to [`AUTHORS_MAX`] by dropping those whose last revision is oldest.
    pub(crate) fn shorten(&mut self) {
        let surplus = self.authors.len().saturating_sub(AUTHORS_MAX);
        if surplus > 0 {
            let mut numbers: Vec<u32> = self.authors.values().copied().collect();
            numbers.sort_unstable();
            self.floor = self.floor.max(numbers[surplus - 1].saturating_add(1));
            let floor = self.floor;
            self.authors.retain(|_, number| *number >= floor);
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }
}

/// The field of a service's revision that names its author.
#[derive(minicbor::Decode)]
#[cbor(map)]
struct Authored {
    #[n(6)]
    author: NodeKey,
}

/// The author of a service revision or a node settings revision.
fn author_of(body: &[u8]) -> Option<u64> {
    let of_service = || minicbor::decode::<Authored>(body).ok().map(|revision| revision.author);
    let of_node = || minicbor::decode::<NodeSettings>(body).ok().map(|settings| settings.author);
    let key = of_service().or_else(of_node)?;
    Some(u64::from_be_bytes(std::array::from_fn(|at| key.0[at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(author: u64) -> Vec<u8> {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&author.to_be_bytes());
        let labels = BTreeMap::new();
        let addresses = Vec::new();
        let (author, discarded) = (NodeKey(key), Vec::new());
        let (at, purged, undeleted) = (Wall(0), Vec::new(), Vec::new());
        NodeSettings {
            number: 0,
            labels,
            drained: None,
            author,
            at,
            addresses,
            discarded,
            purged,
            undeleted,
            ingress: None,
        }
        .encode()
    }

    fn id(number: u32) -> RevisionId {
        RevisionId { number, hash: [0; 4] }
    }

    #[test]
    fn revisions_are_seen_author_by_author() {
        let mut past = Past::default();
        past.see(id(9), &body(1));
        past.see(id(3), &body(1));
        assert!(past.has_seen(id(9), &body(1)) && past.has_seen(id(4), &body(1)));
        assert!(!past.has_seen(id(10), &body(1)));
        assert!(!past.has_seen(id(2), &body(2)), "a low number from another author is new");
        assert!(!past.has_seen(id(2), b"no author"));
        let mut other = Past { floor: 3, ..Past::default() };
        other.join(&past);
        assert!(other.has_seen(id(2), &body(2)) && !other.has_seen(id(3), &body(2)) && other.has_seen(id(9), &body(1)));
    }

    #[test]
    fn authors_are_bounded_and_the_forgotten_ones_count_as_seen() {
        let mut past = Past::default();
        for author in 0..AUTHORS_MAX as u64 + 10 {
            past.see(id(author as u32 + 1), &body(author));
        }
        past.shorten();
        assert_eq!(past.authors.len(), AUTHORS_MAX);
        assert!((0..20).all(|author| past.has_seen(id(author as u32 + 1), &body(author))));
        assert!(!past.has_seen(id(12), &body(5)));
    }
}
