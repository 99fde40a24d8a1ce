//! Chooses the peers to query about members that this node has never heard from. Pure.
//!
//! A member sends a hello to every node that connects to it. If a missing route or a firewall prevents the connection,
//! only other nodes know that the member is alive, and gossip does not repeat that because it only carries changes. So
//! a node that has just started queries its peers.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

/// Delay before the first query, and interval between queries. Most members have sent a hello by then, and the state of
/// the rest arrives long before a silent member is declared down.
pub(super) const ASK_EVERY: Duration = Duration::from_secs(1);

/// Maximum number of queries after the last change. Each response lists a hundred random members, and peers that
/// started at the same time know no more than this node. No peer reports a member that is down, so the queries have to
/// stop eventually.
const QUESTIONS_MAX: u32 = 12;

#[derive(Default, Debug)]
pub(super) struct Inquiry {
    due: Option<Mono>,
    left: u32,
    asked_last: Option<NodeKey>,
}

impl Inquiry {
    /// Restarts the queries, because there is a new peer to query or a new member to query about.
    pub(super) fn begin(&mut self, now: Mono) {
        self.left = QUESTIONS_MAX;
        self.due.get_or_insert(now + ASK_EVERY);
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.due
    }

    /// Returns the peer to query, if a query is due. The peers in `can_ask` take turns. Stops if `all_known`.
    pub(super) fn take(&mut self, now: Mono, all_known: bool, can_ask: &BTreeSet<NodeKey>) -> Option<NodeKey> {
        if self.due.is_none_or(|due| due > now) {
            return None;
        }
        if all_known || self.left == 0 {
            self.due = None;
            return None;
        }
        self.due = Some(now + ASK_EVERY);
        let next = self.asked_last.and_then(|last| can_ask.range(last..).find(|key| **key != last));
        let next = next.or(can_ask.first()).copied()?;
        self.left -= 1;
        self.asked_last = Some(next);
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_take_turns_and_asking_ends() {
        let [a, b, c] = [1, 2, 3].map(|byte| NodeKey([byte; 32]));
        let others = BTreeSet::from([a, b, c]);
        let mut inquiry = Inquiry::default();
        assert_eq!(inquiry.take(Mono(0), false, &others), None, "nothing has started");
        inquiry.begin(Mono(0));
        let mut asked = Vec::new();
        while let Some(due) = inquiry.next_deadline() {
            asked.extend(inquiry.take(due, false, &others));
        }
        assert_eq!(asked[..4], [a, b, c, a]);
        assert_eq!(asked.len(), QUESTIONS_MAX as usize);
        inquiry.begin(Mono(60_000));
        assert_eq!(inquiry.take(Mono(61_000), true, &others), None);
        assert_eq!(inquiry.next_deadline(), None, "all are known");
    }
}
