//! Chooses the nodes that vote in the ledger: one, three or five. Pure.
//!
//! The number of voters follows from the number of members. Only signed statements add and remove members, so a node
//! that is down still counts: no failure, and no false report of one, shrinks the majority. A voter that has been down
//! for [`DEAD_FOR`] is *replaced* by a member that is up.
//!
//! A member that is about to be removed hands over its vote first. Otherwise the majority would count nodes that never
//! return, and could be lost permanently.
//!
//! The number is odd, because one more voter would tolerate no more failures and would have to be waited for. Two
//! members have one voter: with two, the failure of either would stop the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::NodeKey;

/// How long a voter must be down before another member replaces it. A host restarts in less time.
pub const DEAD_FOR: Duration = Duration::from_secs(60);

/// A member of the cluster that may vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub node: NodeKey,
    /// How long the member has been down. `None` while it is up.
    pub down_for: Option<Duration>,
    /// Whether the member's version has a ledger and its clock is near the others'.
    pub can_vote: bool,
    /// Whether the member is about to be removed.
    pub is_leaving: bool,
    /// Whether the member reports that it is a voter. This only tells other nodes where to ask.
    pub reports_vote: bool,
}

impl Candidate {
    fn is_alive(&self) -> bool {
        self.down_for.is_none()
    }
}

/// One atomic change to the set of voters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VoterChange {
    /// New voters. They must catch up first.
    pub join: BTreeSet<NodeKey>,
    pub leave: BTreeSet<NodeKey>,
}

/// The next change to make, if any. `members` are all members that are not removed, and `own` is the leader.
pub fn next(members: &[Candidate], current: &BTreeSet<NodeKey>, own: &NodeKey) -> Option<VoterChange> {
    let members = members.iter().filter(|one| one.is_alive() || !bug!(VotersFromGossip));
    let group = Voters { members: members.map(|one| (one.node, one)).collect(), current, own };
    let changes = [group.growth(), group.shrinking(), group.replacement(), group.departure()];
    changes.into_iter().flatten().find(|change| group.is_safe(change))
}

/// The number of voters for this many members.
fn target(members: usize) -> usize {
    match members {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

struct Voters<'a> {
    members: BTreeMap<NodeKey, &'a Candidate>,
    current: &'a BTreeSet<NodeKey>,
    own: &'a NodeKey,
}

/// Why a voter should be replaced, the strongest reason last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Flaw {
    None,
    Down,
    Unfit,
    Dead,
    Removed,
}

impl Voters<'_> {
    /// The number of voters for the members that stay.
    fn target(&self) -> usize {
        target(self.members.values().filter(|one| !one.is_leaving).count())
    }

    /// Grows to the target in one step, or as far as the members that are up allow: from one voter to three, never to
    /// two.
    fn growth(&self) -> Option<VoterChange> {
        let (now, spares) = (self.current.len(), self.spares());
        let wanted = (now + 1..=self.target()).rev();
        let size = wanted.filter(|size| size % 2 == 1).find(|size| size - now <= spares.len())?;
        Some(VoterChange { join: spares.into_iter().take(size - now).collect(), leave: BTreeSet::new() })
    }

    /// Shrinks to the target, after members were removed.
    fn shrinking(&self) -> Option<VoterChange> {
        let surplus = self.current.len().checked_sub(self.target()).filter(|surplus| *surplus > 0)?;
        Some(self.without(surplus))
    }

    /// Drops voters that are removed or leaving if no member can replace them: a smaller majority is easier to reach
    /// than one that counts them. The number stays odd.
    fn departure(&self) -> Option<VoterChange> {
        let removed = self.current.iter().filter(|node| self.flaw(node) == Flaw::Removed).count();
        let staying = self.current.len() - removed;
        let size = if staying % 2 == 1 { staying } else { staying.checked_sub(1)? };
        (removed > 0).then(|| self.without(self.current.len() - size))
    }

    /// Drops `count` voters, those with the strongest reason first.
    fn without(&self, count: usize) -> VoterChange {
        let leave = self.by_flaw().into_iter().rev().take(count).map(|(.., node)| node).collect();
        VoterChange { join: BTreeSet::new(), leave }
    }

    /// Replaces one permanently lost voter with a member that is up.
    fn replacement(&self) -> Option<VoterChange> {
        let (flaw, _, node) = self.by_flaw().pop()?;
        let spare = self.spares().into_iter().next()?;
        (flaw >= Flaw::Unfit).then(|| VoterChange { join: [spare].into(), leave: [node].into() })
    }

    /// Members that can vote but are not voters.
    fn spares(&self) -> Vec<NodeKey> {
        let spares = self.members.values().filter(|one| one.is_alive() && one.can_vote && !one.is_leaving);
        spares.map(|one| one.node).filter(|node| !self.current.contains(node)).collect()
    }

    /// The voters, sorted so that those to replace first are at the end. Among equals, the leader is replaced last.
    fn by_flaw(&self) -> Vec<(Flaw, bool, NodeKey)> {
        let mut voters: Vec<_> = self.current.iter().map(|node| (self.flaw(node), node != self.own, *node)).collect();
        voters.sort_unstable();
        voters
    }

    fn flaw(&self, node: &NodeKey) -> Flaw {
        match self.members.get(node) {
            None => Flaw::Removed,
            Some(one) if one.is_leaving => Flaw::Removed,
            Some(one) if one.down_for.is_some_and(|span| span >= DEAD_FOR) => Flaw::Dead,
            Some(one) if !one.can_vote => Flaw::Unfit,
            Some(one) if !one.is_alive() => Flaw::Down,
            Some(_) => Flaw::None,
        }
    }

    /// A change needs a live majority of the current voters, and must leave a live majority of the new ones.
    fn is_safe(&self, change: &VoterChange) -> bool {
        let then: BTreeSet<_> = self.current.union(&change.join).copied().collect();
        let then: BTreeSet<_> = then.difference(&change.leave).copied().collect();
        self.has_majority(self.current) && self.has_majority(&then)
    }

    fn has_majority(&self, voters: &BTreeSet<NodeKey>) -> bool {
        let is_alive = |node: &&NodeKey| self.members.get(*node).is_some_and(|one| one.is_alive());
        voters.iter().filter(is_alive).count() > voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    fn nodes(numbers: &[u8]) -> BTreeSet<NodeKey> {
        numbers.iter().map(|number| node(*number)).collect()
    }

    fn up(number: u8) -> Candidate {
        Candidate { node: node(number), down_for: None, can_vote: true, is_leaving: false, reports_vote: false }
    }

    fn leaving(number: u8) -> Candidate {
        Candidate { is_leaving: true, ..up(number) }
    }

    fn down(number: u8, seconds: u64) -> Candidate {
        Candidate { down_for: Some(Duration::from_secs(seconds)), ..up(number) }
    }

    /// The change that node 1 makes as leader.
    fn by_first(members: &[Candidate], current: &[u8]) -> Option<VoterChange> {
        next(members, &nodes(current), &node(1))
    }

    fn change(join: &[u8], leave: &[u8]) -> Option<VoterChange> {
        Some(VoterChange { join: nodes(join), leave: nodes(leave) })
    }

    #[test]
    fn two_members_have_one_voter() {
        assert_eq!(by_first(&[up(1)], &[1]), None);
        assert_eq!(by_first(&[up(1), up(2)], &[1]), None);
    }

    #[test]
    fn the_third_member_makes_three_voters_and_the_fifth_five() {
        assert_eq!(by_first(&[1, 2, 3].map(up), &[1]), change(&[2, 3], &[]));
        assert_eq!(by_first(&[1, 2, 3, 4].map(up), &[1, 2, 3]), None);
        assert_eq!(by_first(&[1, 2, 3, 4, 5].map(up), &[1, 2, 3]), change(&[4, 5], &[]));
        assert_eq!(by_first(&[1, 2, 3, 4, 5, 6, 7, 8].map(up), &[1, 2, 3, 4, 5]), None);
    }

    #[test]
    fn it_grows_as_far_as_there_are_members_alive() {
        assert_eq!(by_first(&[up(1), up(2), down(3, 1)], &[1]), None, "never two");
        let members = [up(1), up(2), up(3), down(4, 1), down(5, 1)];
        assert_eq!(by_first(&members, &[1]), change(&[2, 3], &[]));
        assert_eq!(by_first(&members, &[1, 2, 3]), None);
    }

    #[test]
    fn a_dead_voter_is_replaced_after_a_minute_by_one_that_is_alive() {
        assert_eq!(by_first(&[up(1), up(2), down(3, 59), up(4)], &[1, 2, 3]), None);
        assert_eq!(by_first(&[up(1), up(2), down(3, 60), up(4)], &[1, 2, 3]), change(&[4], &[3]));
        assert_eq!(by_first(&[up(1), up(2), down(3, 60), down(4, 1)], &[1, 2, 3]), None);
        let blind = Candidate { can_vote: false, ..up(4) };
        assert_eq!(by_first(&[up(1), up(2), down(3, 60), blind], &[1, 2, 3]), None);
    }

    #[test]
    fn dead_voters_are_replaced_one_by_one() {
        let members = [up(1), up(2), up(3), down(4, 90), down(5, 70), up(6), up(7)];
        let first = by_first(&members, &[1, 2, 3, 4, 5]).unwrap();
        assert_eq!((first.join.len(), first.leave.len()), (1, 1));
        assert_eq!(by_first(&members, &[1, 2, 3, 4, 6]), change(&[7], &[4]));
    }

    #[test]
    fn nothing_is_done_without_a_majority() {
        let members = [up(1), down(2, 600), down(3, 600), up(4), up(5)];
        assert_eq!(by_first(&members, &[1, 2, 3]), None);
    }

    #[test]
    fn deaths_never_make_the_majority_smaller() {
        let members = [up(1), up(2), up(3), down(4, 9_999), down(5, 9_999)];
        assert_eq!(by_first(&members, &[1, 2, 3, 4, 5]), None);
    }

    #[test]
    fn a_removed_member_is_replaced_or_the_set_shrinks() {
        assert_eq!(by_first(&[1, 2, 4].map(up), &[1, 2, 3]), change(&[4], &[3]));
        assert_eq!(by_first(&[1, 2].map(up), &[1, 2, 3]), change(&[], &[2, 3]));
        assert_eq!(by_first(&[1, 2, 3, 4].map(up), &[1, 2, 3, 4, 5]), change(&[], &[4, 5]));
        let waits = by_first(&[up(1), up(2), down(4, 1)], &[1, 2, 3]);
        assert_eq!(waits, change(&[], &[2, 3]), "nobody can take its place: one alone needs no second one");
    }

    #[test]
    fn who_leaves_hands_the_vote_on_first() {
        assert_eq!(by_first(&[leaving(1), up(2)], &[1]), change(&[2], &[1]), "the only voter");
        assert_eq!(by_first(&[leaving(1), down(2, 1)], &[1]), None, "nobody can take it");
        assert_eq!(by_first(&[up(1), up(2), leaving(3)], &[1, 2, 3]), change(&[], &[2, 3]));
        assert_eq!(by_first(&[leaving(1), up(2), up(3)], &[1, 2, 3]), change(&[], &[1, 3]), "the leader itself");
        assert_eq!(by_first(&[up(1), up(2), leaving(3), up(4)], &[1, 2, 3]), change(&[4], &[3]));
        assert_eq!(by_first(&[up(1), leaving(2), up(3), down(4, 90)], &[1, 2, 3]), change(&[], &[2, 3]));
        let dead = Candidate { is_leaving: true, ..down(3, 5) };
        assert_eq!(by_first(&[up(1), up(2), dead], &[1, 2, 3]), change(&[], &[2, 3]), "it need not be up");
    }

    #[test]
    fn who_cannot_vote_makes_room_and_the_leader_goes_last() {
        let blind = Candidate { can_vote: false, ..up(2) };
        assert_eq!(by_first(&[up(1), blind, up(3), up(4)], &[1, 2, 3]), change(&[4], &[2]));
        assert_eq!(next(&[1, 2].map(up), &nodes(&[1, 2, 3]), &node(2)), change(&[], &[1, 3]));
    }

    fn candidate(number: u8) -> impl Strategy<Value = Candidate> {
        let down_for = proptest::option::weighted(0.3, (0..200_u64).prop_map(Duration::from_secs));
        let is_leaving = proptest::bool::weighted(0.1);
        (down_for, proptest::bool::weighted(0.9), is_leaving).prop_map(move |(down_for, can_vote, is_leaving)| {
            Candidate { node: node(number), down_for, can_vote, is_leaving, reports_vote: false }
        })
    }

    fn members() -> impl Strategy<Value = Vec<Candidate>> {
        (1..10_u8).prop_flat_map(|count| (1..=count).map(candidate).collect::<Vec<_>>())
    }

    proptest! {
        #[test]
        fn changes_are_safe_and_come_to_an_end(members in members(), current in proptest::collection::btree_set(1..12_u8, 1..7)) {
            let mut voters: BTreeSet<NodeKey> = current.into_iter().map(node).collect();
            let own = *voters.first().unwrap();
            let is_alive = |node: &NodeKey| members.iter().any(|one| one.node == *node && one.down_for.is_none());
            let alive = |of: &BTreeSet<NodeKey>| of.iter().filter(|node| is_alive(node)).count();
            let mut changes = 0;
            while let Some(change) = next(&members, &voters, &own) {
                prop_assert!(alive(&voters) > voters.len() / 2);
                prop_assert!(change.join.is_disjoint(&voters) && change.leave.is_subset(&voters));
                prop_assert!(change.join.iter().all(is_alive));
                let stays = |node: &NodeKey| members.iter().any(|one| one.node == *node && !one.is_leaving);
                let (size, staying) = (voters.len(), voters.iter().filter(|node| stays(node)).count());
                let wanted = target(members.iter().filter(|one| !one.is_leaving).count());
                voters.extend(change.join);
                voters.retain(|node| !change.leave.contains(node));
                prop_assert!(alive(&voters) > voters.len() / 2);
                let least = if staying < size { staying.saturating_sub(1) } else { size };
                prop_assert!(voters.len() >= least.min(wanted), "it shrinks to its target, and by those who go");
                changes += 1;
                prop_assert!(changes < 10);
            }
        }
    }
}
