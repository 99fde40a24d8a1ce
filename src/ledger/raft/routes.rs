//! Chooses the node to send a request to next. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::NodeKey;

use crate::question::LedgerStatus;

/// How long an unresponsive node is tried last. Messages to it may be lost while its own arrive, so it can look
/// healthy.
const UNHEARD_FOR: Duration = Duration::from_secs(10);

/// How long the voters that a status has named are assumed to be current. A node outside the group requests the status
/// twice in this time.
const VOTERS_KNOWN_FOR: Duration = Duration::from_secs(25);

/// After this long without a response, the ledger is not merely holding an election.
const OUTAGE_AFTER: Duration = Duration::from_secs(10);

/// What earlier requests have shown about the nodes.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// Nodes that timed out, and when.
    unheard: BTreeMap<NodeKey, Instant>,
    /// The last node that responded, or that was named as leader.
    contact: Option<NodeKey>,
    /// The voters in the last status that named a leader, starting with that leader, and when the status arrived.
    voters: Option<(Vec<NodeKey>, Instant)>,
    /// Since when requests have been tried in vain.
    failing_since: Option<Instant>,
}

/// The nodes that were tried for one request.
#[derive(Debug, Default)]
pub(super) struct Tried {
    asked: BTreeSet<NodeKey>,
    /// Nodes that the others named as leader.
    told: BTreeSet<NodeKey>,
    /// The leader that this node knew at the first attempt.
    leader: Option<NodeKey>,
    /// Whether the last attempt was the last of a round.
    is_complete: bool,
}

impl Routes {
    /// Records whether a node responded.
    pub(super) fn note(&mut self, node: NodeKey, is_heard: bool, now: Instant) {
        self.unheard.retain(|_, at| now - *at < UNHEARD_FOR);
        if is_heard {
            self.unheard.remove(&node);
        } else {
            self.unheard.insert(node, now);
        }
    }

    /// Sets the preferred node. `None` if the last node did not respond.
    pub(super) fn remember(&mut self, contact: Option<NodeKey>) {
        self.contact = contact;
    }

    /// Records that a request has been served.
    pub(super) fn served(&mut self) {
        self.failing_since = None;
    }

    /// Records a failed attempt. Returns true if it completes a round during an outage.
    pub(super) fn failed(&mut self, tried: &Tried, now: Instant) -> bool {
        now - *self.failing_since.get_or_insert(now) >= OUTAGE_AFTER && tried.is_complete
    }

    /// Records another node's status. A node without a leader may have been replaced, so its list does not count.
    pub(super) fn learn(&mut self, status: &LedgerStatus, now: Instant) {
        if let Some(leader) = status.leader {
            let followers = status.voters.iter().copied().filter(|voter| *voter != leader);
            self.voters = Some((std::iter::once(leader).chain(followers).collect(), now));
        }
    }

    /// The voters according to a recent status, starting with the leader. Empty if there is no such status.
    pub(super) fn voters(&self, now: Instant) -> &[NodeKey] {
        self.voters.as_ref().filter(|(_, at)| now - *at < VOTERS_KNOWN_FOR).map_or(&[], |(voters, _)| voters)
    }

    /// The next node to try: the known leader, then the last node that responded, then the others. Recently
    /// unresponsive nodes come last. Once all were tried, it starts over: this node's view of the leader may be stale,
    /// or the leader may not receive its messages.
    pub(super) fn next(
        &self,
        tried: &mut Tried,
        leader: Option<NodeKey>,
        others: &[NodeKey],
        now: Instant,
    ) -> Option<NodeKey> {
        tried.follow(leader);
        let mut routes: Vec<NodeKey> = leader.into_iter().chain(self.contact).chain(others.iter().copied()).collect();
        // The sort is stable.
        routes.sort_by_key(|way| self.unheard.get(way).is_some_and(|at| now - *at < UNHEARD_FOR));
        let fresh = routes.iter().find(|way| !tried.asked.contains(way)).copied();
        let next = fresh.or_else(|| {
            *tried = Tried { leader, ..Tried::default() };
            routes.first().copied()
        })?;
        tried.asked.insert(next);
        tried.is_complete = routes.iter().all(|way| tried.asked.contains(way));
        Some(next)
    }
}

impl Tried {
    /// Records that a node named the leader, which is then tried once more.
    pub(super) fn told(&mut self, leader: NodeKey) {
        if self.told.insert(leader) {
            self.asked.remove(&leader);
        }
    }

    /// After a leader change, all nodes may be tried again.
    fn follow(&mut self, leader: Option<NodeKey>) {
        if self.leader != leader {
            *self = Self { leader, ..Self::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    struct Asker {
        routes: Routes,
        tried: Tried,
        leader: Option<NodeKey>,
        now: Instant,
    }

    impl Asker {
        fn new(leader: Option<u8>) -> Self {
            Self { routes: Routes::default(), tried: Tried::default(), leader: leader.map(node), now: Instant::now() }
        }

        /// The nodes that are tried in `turns` attempts, out of voters 1 to 4.
        fn asks(&mut self, turns: usize) -> Vec<u8> {
            let others: Vec<NodeKey> = (1..=4).map(node).collect();
            let mut next =
                || self.routes.next(&mut self.tried, self.leader, &others, self.now).expect("there are others");
            (0..turns).map(|_| next().0[0]).collect()
        }
    }

    #[test]
    fn the_leader_is_asked_first_and_everybody_once_before_anybody_again() {
        assert_eq!(Asker::new(Some(3)).asks(6), [3, 1, 2, 4, 3, 1]);
        assert_eq!(Asker::new(None).asks(5), [1, 2, 3, 4, 1]);
    }

    #[test]
    fn only_an_outage_has_a_longer_pause_and_only_between_rounds() {
        let round = |asker: &mut Asker| {
            [(); 4].map(|()| {
                asker.asks(1);
                asker.routes.failed(&asker.tried, asker.now)
            })
        };
        let mut asker = Asker::new(None);
        assert_eq!(round(&mut asker), [false; 4]);
        asker.now += OUTAGE_AFTER;
        assert_eq!(round(&mut asker), [false, false, false, true]);
        asker.routes.served();
        assert_eq!(round(&mut asker), [false; 4]);
    }

    #[test]
    fn those_that_do_not_answer_come_last_whenever_that_was_noticed() {
        let mut asker = Asker::new(Some(3));
        for expected in [3, 1, 2, 4] {
            assert_eq!(asker.asks(1), [expected]);
            asker.routes.note(node(expected), expected == 2, asker.now);
        }
        assert_eq!(asker.asks(4), [2, 3, 1, 4]);
        // The next request starts with the node that responded.
        asker.tried = Tried::default();
        assert_eq!(asker.asks(2), [2, 3]);
        // Timeouts are forgotten after a while.
        (asker.tried, asker.now) = (Tried::default(), asker.now + UNHEARD_FOR);
        assert_eq!(asker.asks(2), [3, 1]);
    }

    #[test]
    fn voters_are_learned_only_with_a_leader_and_expire() {
        let (mut routes, now) = (Routes::default(), Instant::now());
        let status = |voters: [u8; 3], leader: Option<u8>| LedgerStatus {
            voters: voters.map(node).into(),
            leader: leader.map(node),
            ..LedgerStatus::default()
        };
        routes.learn(&status([1, 2, 3], Some(2)), now);
        routes.learn(&status([4, 5, 6], None), now);
        assert_eq!(routes.voters(now), [2, 1, 3].map(node));
        assert!(routes.voters(now + VOTERS_KNOWN_FOR).is_empty());
    }

    #[test]
    fn a_new_leader_is_asked_at_once_despite_an_open_request() {
        let mut asker = Asker::new(Some(3));
        assert_eq!(asker.asks(2), [3, 1]);
        asker.leader = Some(node(1));
        assert_eq!(asker.asks(2), [1, 2]);
    }

    #[test]
    fn who_is_said_to_lead_is_asked_once_more_and_no_two_send_a_question_to_and_fro() {
        let mut asker = Asker::new(None);
        assert_eq!(asker.asks(2), [1, 2]);
        asker.tried.told(node(1));
        asker.routes.remember(Some(node(1)));
        assert_eq!(asker.asks(1), [1]);
        asker.tried.told(node(2));
        asker.routes.remember(Some(node(2)));
        assert_eq!(asker.asks(1), [2]);
        asker.tried.told(node(1));
        asker.routes.remember(Some(node(1)));
        assert_eq!(asker.asks(2), [3, 4]);
    }
}
