//! Until when no other leader can exist, in real time. Pure.
//!
//! A voter that has accepted a leader's message refuses to vote for at least [`ELECTION_MAX`], whatever its version and
//! however its clock is stretched. openraft's own lease follows the leader's stretched clock, and can outlast that.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use narun_core::ids::NodeKey;

use super::types::ELECTION_MAX;

/// For each node, the term and the sending time of the latest message that it has accepted from this leader.
#[derive(Debug, Default)]
pub(super) struct Confirmations(BTreeMap<NodeKey, (u64, Instant)>);

impl Confirmations {
    pub(super) fn note(&mut self, from: NodeKey, term: u64, sent: Instant) {
        let latest = self.0.entry(from).or_insert((term, sent));
        *latest = (*latest).max((term, sent));
    }

    /// Whether it is certain that `own`, which still leads `term`, had no successor at the time `at`.
    pub(super) fn cover(&self, at: Instant, (own, term): (NodeKey, u64), configs: &[BTreeSet<NodeKey>]) -> bool {
        let is_bound = |voter: &&NodeKey| {
            **voter == own || self.0.get(voter).is_some_and(|(of, sent)| *of == term && at < *sent + ELECTION_MAX)
        };
        configs.iter().all(|voters| voters.iter().filter(is_bound).count() > voters.len() / 2)
    }
}
