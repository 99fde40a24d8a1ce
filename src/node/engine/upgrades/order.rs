//! The order in which the members switch. Pure.
//!
//! The ledger's leader grants one turn at a time, in its roster record. A turn stays open until its node reports the
//! new version or a failure, also while that node is down, so a node that does not come back stops the upgrade. Every
//! node sees the open turns, so a new leader continues where the last one stopped. Without a leader, no node switches.

use std::collections::BTreeSet;

use narun_core::ids::NodeKey;

/// A member's part in the current upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeState {
    /// The node reports the version of the upgrade, or a later one.
    Done,
    /// The node is down. It catches up when it is back.
    Down,
    /// The upgrade has no binary for the node's platform, or the node is too old to upgrade itself.
    Unsupported,
    Preparing,
    Ready,
    Switching,
    Failed,
}

impl NodeState {
    pub fn word(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Down => "down",
            Self::Unsupported => "unsupported",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Switching => "switching",
            Self::Failed => "failed",
        }
    }
}

/// What the order depends on.
#[derive(Debug)]
pub(super) struct Lineup {
    /// All members, by name.
    pub(super) members: Vec<(NodeKey, NodeState)>,
    /// The nodes with an open turn. There are several only after a partition.
    pub(super) turns: BTreeSet<NodeKey>,
}

impl Lineup {
    pub(super) fn has(&self, state: NodeState) -> bool {
        self.members.iter().any(|(_, known)| *known == state)
    }

    /// The node that gets the next turn, among those that the leader can reach. The leader is last, so that there is
    /// only one election, and the other voters precede it, so that a faulty binary reaches the ledger late.
    pub(super) fn next(
        &self,
        leader: &NodeKey,
        voters: &[NodeKey],
        is_reached: impl Fn(&NodeKey) -> bool,
    ) -> Option<NodeKey> {
        let holds_up = [NodeState::Preparing, NodeState::Switching, NodeState::Failed];
        if !self.turns.is_empty() || holds_up.into_iter().any(|state| self.has(state)) {
            return None;
        }
        let ready = self.members.iter().filter(|(_, state)| *state == NodeState::Ready).map(|(node, _)| *node);
        let first = ready.min_by_key(|node| (node == leader, !is_reached(node), voters.contains(node)));
        first.filter(|node| node == leader || is_reached(node))
    }

    /// Whether a node that is ready may enter its turn in the ledger, which decides between several open turns.
    pub(super) fn is_turn_of(&self, node: &NodeKey) -> bool {
        self.turns.contains(node) && !self.has(NodeState::Switching) && !self.has(NodeState::Failed)
    }
}

#[cfg(test)]
mod tests {
    use super::NodeState::*;
    use super::*;

    fn key(number: usize) -> NodeKey {
        NodeKey([number as u8; 32])
    }

    fn lineup(states: &[NodeState], turns: &[usize]) -> Lineup {
        let members = states.iter().enumerate().map(|(number, state)| (key(number), *state)).collect();
        Lineup { members, turns: turns.iter().copied().map(key).collect() }
    }

    /// Node 0 leads, and nodes 0 and 1 vote.
    fn next(states: &[NodeState], turns: &[usize]) -> Option<u8> {
        lineup(states, turns).next(&key(0), &[key(0), key(1)], |_| true).map(|node| node.0[0])
    }

    #[test]
    fn voters_follow_the_other_nodes_and_the_leader_is_last() {
        assert_eq!(next(&[Ready, Ready, Ready], &[]), Some(2));
        assert_eq!(next(&[Ready, Ready, Done], &[]), Some(1));
        assert_eq!(next(&[Ready, Down, Unsupported], &[]), Some(0));
        assert_eq!(next(&[Done, Down, Done], &[]), None);
    }

    #[test]
    fn no_turn_begins_beside_another_or_before_all_tests_or_after_a_failure() {
        for other in [Preparing, Switching, Failed] {
            assert_eq!(next(&[Ready, Ready, other], &[]), None, "{other:?}");
        }
        assert_eq!(next(&[Ready, Ready, Down], &[2]), None, "a node that has not come back");
    }

    #[test]
    fn a_node_that_has_just_lost_its_connection_gets_no_turn() {
        let next = |states| lineup(states, &[]).next(&key(0), &[key(0)], |node| *node != key(1));
        assert_eq!((next(&[Ready, Ready, Ready]), next(&[Ready, Ready, Done])), (Some(key(2)), None));
    }

    #[test]
    fn either_turn_of_two_leaders_may_go_first() {
        let both = lineup(&[Ready, Ready, Ready], &[1, 2]);
        assert_eq!([0, 1, 2].map(|node| both.is_turn_of(&key(node))), [false, true, true]);
        assert!(!lineup(&[Done, Ready, Switching], &[1, 2]).is_turn_of(&key(1)));
    }
}
