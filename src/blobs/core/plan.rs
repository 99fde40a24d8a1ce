//! Decides which nodes should store which blob. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, NodeKey};

/// Number of copies of each binary of a retained revision, given enough nodes: one may be lost while another is down.
pub const COPIES: usize = 3;

/// How soon a blob is needed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Urgency {
    /// Replaces a lost copy. Nothing is waiting for it, so the fetch is rate-limited.
    Repair,
    /// A program or a user is waiting for the blob.
    Awaited,
    /// Like `Awaited`, and this node is about to run the blob, so the fetch also writes the executable.
    ToRun,
}

/// What is removed from a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sweep {
    /// The blob, with its executable.
    Blob,
    /// Only the executable, which can be recreated.
    Executable,
}

/// The nodes that can hold blobs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Holders {
    /// Preferred nodes.
    pub open: BTreeSet<NodeKey>,
    /// Drained nodes, used only if there are too few others.
    pub spared: BTreeSet<NodeKey>,
}

/// Selects the nodes that should store a blob, by rendezvous hashing.
pub fn replica_nodes(hash: &BlobHash, nodes: &Holders) -> Vec<NodeKey> {
    let scored = |nodes: &BTreeSet<NodeKey>| {
        let mut scored: Vec<_> = nodes.iter().map(|node| (score(hash, node), *node)).collect();
        scored.sort_unstable();
        scored
    };
    scored(&nodes.open).into_iter().chain(scored(&nodes.spared)).take(COPIES).map(|(_, node)| node).collect()
}

fn score(hash: &BlobHash, node: &NodeKey) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&hash.0);
    hasher.update(&node.0);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_as_there_are_and_few_move() {
        let hash = BlobHash([7; 32]);
        let mut nodes = Holders { open: (0..2).map(|n| NodeKey([n; 32])).collect(), ..Holders::default() };
        assert_eq!(replica_nodes(&hash, &nodes).len(), 2);
        nodes.open.extend((2..20).map(|n| NodeKey([n; 32])));
        let before = replica_nodes(&hash, &nodes);
        assert_eq!(before.len(), COPIES);
        nodes.open.remove(&before[0]);
        let after = replica_nodes(&hash, &nodes);
        assert_eq!(after[..2], before[1..], "only the lost copy moves");
    }

    #[test]
    fn a_drained_node_holds_copies_only_where_others_are_too_few() {
        let hash = BlobHash([7; 32]);
        let nodes = |range: std::ops::Range<u8>| range.map(|n| NodeKey([n; 32])).collect::<BTreeSet<_>>();
        let many = Holders { open: nodes(0..3), spared: nodes(3..9) };
        assert_eq!(replica_nodes(&hash, &many).into_iter().collect::<BTreeSet<_>>(), many.open);
        let few = Holders { open: nodes(0..2), spared: nodes(2..9) };
        let chosen = replica_nodes(&hash, &few);
        assert_eq!(chosen.len(), COPIES);
        assert!(few.open.iter().all(|node| chosen.contains(node)));
    }
}
