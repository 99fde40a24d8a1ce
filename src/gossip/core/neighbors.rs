//! Chooses the few members that a node of a large cluster stays connected to. Pure.
//!
//! The members are arranged on [`RINGS`] rings, each in a different pseudo-random order. A node's *neighbors* are its
//! nearest usable members in both directions of every ring. The choice is symmetric and needs no messages. The union of
//! random rings has a logarithmic diameter, and a member that joins or fails changes only the edges next to it.
//!
//! A node also dials the unusable members that it passes on the way. So the running members that are adjacent on a ring
//! always dial each other, whatever they believe, and every partition heals.

use std::collections::BTreeSet;

use narun_core::ids::NodeKey;

/// The largest cluster in which every node stays connected to every other. Up to this size a full mesh costs little
/// more than neighbors do, and every update takes one hop.
pub const FULL_MESH_MAX: usize = 16;

/// The number of rings. With three, a node keeps a neighbor with a probability of 98% when half of the cluster fails at
/// once, and an update crosses 1,000 nodes in about five hops. Each further ring costs two copies of every update.
const RINGS: usize = 3;

/// Maximum number of neighbors while all members are usable.
pub const NEIGHBORS_MAX: usize = 2 * RINGS;

/// The rings as one node sees them: the other members in order, starting after that node.
#[derive(Debug, Default)]
pub struct Rings([Vec<NodeKey>; RINGS]);

impl Rings {
    pub fn new(me: NodeKey, members: &BTreeSet<NodeKey>) -> Self {
        Self(std::array::from_fn(|ring| {
            let place = |key: &NodeKey| (position(key, ring), *key);
            let mut others: Vec<_> = members.iter().filter(|key| **key != me).map(place).collect();
            others.sort_unstable();
            let before = others.partition_point(|other| *other < place(&me));
            others.rotate_left(before);
            others.into_iter().map(|(_, key)| key).collect()
        }))
    }

    /// The members to dial: in each direction, all up to and including the first usable one.
    pub fn neighbors(&self, is_usable: impl Fn(&NodeKey) -> bool) -> BTreeSet<NodeKey> {
        let mut neighbors = BTreeSet::new();
        for ring in &self.0 {
            let first = ring.iter().position(&is_usable).map_or(ring.len(), |at| at + 1);
            let last = ring.iter().rposition(&is_usable).unwrap_or(0);
            neighbors.extend(ring[..first].iter().chain(&ring[last..]));
        }
        neighbors
    }
}

/// A key's position on a ring. Public keys are uniformly distributed, so each ring uses a different part of the key.
fn position(key: &NodeKey, ring: usize) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| key.0[8 * ring + at]))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn keys(count: u16) -> BTreeSet<NodeKey> {
        (0..count).map(|node| NodeKey(*blake3::hash(&node.to_be_bytes()).as_bytes())).collect()
    }

    /// The neighbors of each of the `usable` members.
    fn graph(members: &BTreeSet<NodeKey>, usable: &BTreeSet<NodeKey>) -> BTreeMap<NodeKey, BTreeSet<NodeKey>> {
        usable.iter().map(|me| (*me, Rings::new(*me, members).neighbors(|key| usable.contains(key)))).collect()
    }

    /// The number of hops in which the first node reaches all others.
    fn hops(graph: &BTreeMap<NodeKey, BTreeSet<NodeKey>>) -> usize {
        let mut reached: BTreeSet<NodeKey> = graph.keys().take(1).copied().collect();
        let mut hops = 0;
        while reached.len() < graph.len() {
            let next = reached.iter().flat_map(|key| &graph[key]).filter(|key| graph.contains_key(key));
            let next: BTreeSet<NodeKey> = next.chain(&reached).copied().collect();
            assert!(next.len() > reached.len(), "the graph is not connected");
            (reached, hops) = (next, hops + 1);
        }
        hops
    }

    #[test]
    fn neighbors_are_few_and_mutual_and_reach_everybody_in_few_hops() {
        let members = keys(1_000);
        let graph = graph(&members, &members);
        for (me, neighbors) in &graph {
            assert!((2..=NEIGHBORS_MAX).contains(&neighbors.len()) && !neighbors.contains(me));
            assert!(neighbors.iter().all(|other| graph[other].contains(me)));
        }
        assert!(hops(&graph) <= 6, "{} hops", hops(&graph));
    }

    #[test]
    fn a_new_member_changes_only_its_own_neighbors() {
        let (before, after) = (keys(200), keys(201));
        let (before, after) = (graph(&before, &before), graph(&after, &after));
        let changed = before.iter().filter(|(key, neighbors)| after[*key] != **neighbors).count();
        assert!((2..=NEIGHBORS_MAX).contains(&changed), "{changed}");
    }

    #[test]
    fn survivors_stay_connected_and_keep_dialing_their_former_neighbors() {
        let members = keys(200);
        let survivors: BTreeSet<NodeKey> = members.iter().step_by(10).copied().collect();
        let (before, after) = (graph(&members, &members), graph(&members, &survivors));
        assert!(hops(&after) <= 3);
        assert!(after.iter().all(|(me, neighbors)| neighbors.is_superset(&before[me])));
    }

    #[test]
    fn a_node_without_usable_members_dials_all() {
        let members = keys(30);
        let me = *members.first().unwrap();
        assert_eq!(Rings::new(me, &members).neighbors(|_| false).len(), 29);
        assert!(Rings::default().neighbors(|_| true).is_empty());
    }
}
