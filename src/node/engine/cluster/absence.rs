//! Members that were offline for over a week, and how they rejoin. Pure.
//!
//! Histories are compacted and tombstones purged when all members agree. A member that is down for over a week would
//! block that forever, so it is excluded. It may then return with documents that all other members have deleted and
//! purged. Where possible, the document's content decides, regardless of time: a document unchanged since the purge is
//! dropped, and a document with an unseen revision is a new deploy (`crdt/catalog.rs`). Members that have joined since
//! have no record of the purge. For such cases, the returning node knows that it was absent: it adopts the cluster's
//! state, and offers no document that a peer lacks entirely until it has synchronised with the members that may know of
//! its deletion.

use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::{Mono, Wall};
use narun_gossip_core::sync::{Offer, ROUND_PAUSE};

use crate::ClusterState;
use crate::view::NodeStatus;

/// How long a member must be silent to count as absent. A host under repair is back by then, and all members keep
/// tombstones for that long.
pub(crate) const ABSENCE: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long a returning node withholds documents that its peers lack entirely. A large cluster takes longer: twice
/// the time to start a sync round with each member.
const RETURN: Duration = Duration::from_secs(60);

/// Whether this node is returning from a long absence.
#[derive(Debug, Default)]
pub(crate) struct Absence {
    /// The node was absent, and has reconnected only recently or not at all.
    was_away: bool,
    /// When the node will have synchronised with every member.
    over: Option<Mono>,
}

impl Absence {
    /// Whether this node has yet to synchronise with every member, for which it needs a full mesh.
    pub(crate) fn is_returning(&self, now: Mono) -> bool {
        self.was_away && self.over.is_none_or(|over| over > now)
    }
}

impl Absence {
    /// Checks at startup, from this node's last report before the restart, whether it was absent for long.
    pub(crate) fn look_back_at_last_boot(&mut self, cluster: &ClusterState) {
        let spoke = cluster.reports.catalog(&cluster.me).and_then(|report| report.at);
        self.was_away = spoke.is_some_and(|at| cluster.is_long_ago(at));
    }

    /// Called before a connection is established. If it is the only connection, this node may have been partitioned: it
    /// counts as absent if more than half of the members have been silent for long.
    pub(crate) fn look_back(&mut self, cluster: &ClusterState) {
        if !cluster.nodes.connected().is_empty() {
            return;
        }
        let members = cluster.nodes.members();
        let unheard = members.keys().filter(|key| **key != cluster.me && cluster.is_unheard(key)).count();
        self.was_away |= 2 * unheard > members.len();
        if self.was_away {
            let rounds = 2 * u32::try_from(members.len()).unwrap_or(u16::MAX.into());
            self.over.get_or_insert(cluster.now.mono + RETURN.max(ROUND_PAUSE * rounds));
        }
    }

    /// Which documents this node offers to its peers.
    pub(crate) fn offer(&mut self, cluster: &ClusterState) -> Offer {
        if self.over.is_some_and(|over| over <= cluster.now.mono) {
            *self = Self::default();
        }
        if self.was_away { Offer::WhatBothHold } else { Offer::Everything }
    }
}

impl ClusterState {
    /// Whether a member has been down for so long that the cluster has stopped waiting for it.
    pub(crate) fn is_away(&self, key: &NodeKey) -> bool {
        self.nodes.status(key).0 == NodeStatus::Down && self.is_unheard(key)
    }

    /// Whether a member's last report is long ago. For a member that never reported, uses its admission time.
    fn is_unheard(&self, key: &NodeKey) -> bool {
        let spoke = match self.reports.catalog(key) {
            Some(report) => report.at,
            None => self.nodes.members().get(key).map(|member| member.at),
        };
        spoke.is_some_and(|at| self.is_long_ago(at))
    }

    fn is_long_ago(&self, at: Wall) -> bool {
        self.now.wall.since(at) >= ABSENCE
    }
}
