//! Selects the members that a node asks for audit entries. Pure.
//!
//! A request may cost a new connection, so a node asks as few members as it can:
//!
//! - For a new gap, it asks the entries' own node. If the gap remains, it asks the others until the gap is closed.
//! - It asks a member that comes up, which may have entries of former members. In a large cluster without gaps, only
//!   the [`ASKERS`] nodes before that member in the order of keys do so.
//! - At long intervals, it asks each member in turn.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::NodeKey;
use narun_gossip::neighbors::FULL_MESH_MAX;

/// How many nodes of a large cluster ask a member that comes up, and so how many members a new node asks.
const ASKERS: usize = 3;

/// Missing entries: their node, and the last of their numbers.
pub type Gap = (NodeKey, u64);

#[derive(Debug)]
pub struct Sources {
    me: NodeKey,
    /// The other members that are up and serve entries.
    up: BTreeSet<NodeKey>,
    /// The members to ask regardless of gaps.
    due: BTreeSet<NodeKey>,
    /// The members that have been asked for each gap.
    gaps: BTreeMap<Gap, BTreeSet<NodeKey>>,
    /// The members whose last request is open or has failed.
    failed: BTreeSet<NodeKey>,
    /// The member that had the last turn.
    turn: NodeKey,
}

impl Sources {
    pub fn new(me: NodeKey) -> Self {
        let (up, due, gaps, failed) = Default::default();
        Self { me, up, due, gaps, failed, turn: me }
    }

    pub fn up(&self) -> &BTreeSet<NodeKey> {
        &self.up
    }

    pub fn set_up(&mut self, up: BTreeSet<NodeKey>) {
        let watched = if up.len() < FULL_MESH_MAX { up.len() } else { ASKERS };
        self.due.extend(after(self.me, &up).take(watched).filter(|node| !self.up.contains(node)));
        // A member that returns is asked again.
        for nodes in self.gaps.values_mut().chain([&mut self.due, &mut self.failed]) {
            nodes.retain(|node| up.contains(node));
        }
        self.up = up;
    }

    pub fn set_gaps(&mut self, gaps: BTreeSet<Gap>) {
        self.gaps = gaps.into_iter().map(|gap| (gap, self.gaps.remove(&gap).unwrap_or_default())).collect();
    }

    /// Makes the next member in the order of keys due.
    pub fn take_turn(&mut self) {
        if let Some(node) = after(self.turn, &self.up).next() {
            self.turn = node;
            self.due.insert(node);
        }
    }

    /// The member to ask now. It is not returned again before [`Sources::fetched`] or [`Sources::retry`].
    pub fn take_next(&mut self) -> Option<NodeKey> {
        let for_gaps = self.gaps.iter().flat_map(|((owner, _), asked)| {
            let owner = self.up.get(owner).copied();
            owner.into_iter().chain(after(self.me, &self.up)).filter(move |node| !asked.contains(node))
        });
        let next = self.due.iter().copied().chain(for_gaps).find(|node| !self.failed.contains(node))?;
        self.failed.insert(next);
        Some(next)
    }

    /// Records that a member has sent all that this node lacked. Call it before the gaps are updated.
    pub fn fetched(&mut self, node: NodeKey) {
        self.due.remove(&node);
        self.failed.remove(&node);
        for asked in self.gaps.values_mut() {
            asked.insert(node);
        }
    }

    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    pub fn retry(&mut self) {
        self.failed.clear();
    }
}

/// The nodes in the order of their keys, starting after `start` and wrapping around.
fn after(start: NodeKey, nodes: &BTreeSet<NodeKey>) -> impl Iterator<Item = NodeKey> {
    nodes.iter().filter(move |node| **node > start).chain(nodes.range(..=start)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    /// The nodes from 0 to `last`, as node 5 sees them.
    fn others(last: u8) -> BTreeSet<NodeKey> {
        (0..=last).filter(|number| *number != 5).map(node).collect()
    }

    /// The members that are asked, if all respond and the gaps are closed by `holder`.
    fn asked(sources: &mut Sources, holder: Option<u8>) -> Vec<u8> {
        let next = || {
            let next = sources.take_next()?;
            sources.fetched(next);
            if Some(next) == holder.map(node) {
                sources.set_gaps(BTreeSet::new());
            }
            Some(next.0[0])
        };
        std::iter::from_fn(next).collect()
    }

    fn started(last: u8) -> (Sources, Vec<u8>) {
        let mut sources = Sources::new(node(5));
        sources.set_up(others(last));
        let asked = asked(&mut sources, None);
        (sources, asked)
    }

    #[test]
    fn a_new_node_asks_all_members_of_a_small_cluster_and_few_of_a_large_one() {
        assert_eq!(started(7).1, [0, 1, 2, 3, 4, 6, 7]);
        let (mut sources, first) = started(99);
        assert_eq!(first, [6, 7, 8]);
        sources.set_up(others(200));
        assert!(asked(&mut sources, None).is_empty());
        sources.take_turn();
        sources.take_turn();
        assert_eq!(asked(&mut sources, None), [6, 7]);
    }

    #[test]
    fn the_gaps_of_a_burst_are_requested_only_from_their_node() {
        let (mut sources, _) = started(7);
        for last in [100, 200, 300] {
            sources.set_gaps([(node(2), last)].into());
            assert_eq!(sources.take_next(), Some(node(2)));
            sources.fetched(node(2));
        }
    }

    #[test]
    fn other_members_are_asked_until_a_gap_is_closed_and_again_when_they_return() {
        let (mut sources, _) = started(99);
        sources.set_gaps([(node(2), 10)].into());
        assert_eq!(asked(&mut sources, Some(7)), [2, 6, 7]);
        sources.set_gaps([(node(200), 10)].into());
        assert_eq!(asked(&mut sources, None).len(), 99);
        sources.set_up(others(98));
        assert!(asked(&mut sources, None).is_empty());
        sources.set_up(others(99));
        assert_eq!(asked(&mut sources, None), [99]);
    }

    #[test]
    fn a_failed_request_is_repeated_only_after_a_retry() {
        let (mut sources, _) = started(0);
        sources.set_gaps([(node(0), 10)].into());
        assert_eq!([sources.take_next(), sources.take_next()], [Some(node(0)), None]);
        assert!(sources.has_failed());
        sources.retry();
        assert_eq!(asked(&mut sources, None), [0]);
        assert!(!sources.has_failed());
    }
}
