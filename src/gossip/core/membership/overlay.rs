//! Which members this node stays connected to, gossips with and watches, if the cluster is not a full mesh. Pure.
//!
//! A node dials its *neighbors* (`neighbors`). Two nodes disagree about that for a moment when a member joins or fails,
//! and permanently if a firewall is in the way. So a node also keeps its *guests*, the members that regard it as a
//! neighbor. Connected neighbors and guests are the node's *peers*. Only a peer's broken connection is evidence of a
//! failure: any other connection is closed when it is idle.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use super::links::Links;
use super::{Believed, Liveness, OVERLOAD_DELAY_MAX};
use crate::neighbors::Rings;

/// How long a neighbor may be unconnected before it is suspected, and before the next member on the ring is dialed as
/// well: several handshakes between continents.
const DIAL_WITHIN: Duration = Duration::from_secs(2);

/// How long an unconnected neighbor is left alone after it has refuted a suspicion. It may be behind a firewall, but it
/// must still be checked: all the nodes that are connected to it may fail with it.
const SUSPECT_AGAIN: Duration = Duration::from_secs(20);

/// How long a member is a guest after its last probe: several rounds of its probes, and less than the time after which
/// it closes an idle connection.
const GUEST_FOR: Duration = Duration::from_secs(20);

/// A neighbor without a connection.
#[derive(Debug)]
struct Missing {
    since: Mono,
    /// When it stops being usable. `None` once it has.
    overdue_at: Option<Mono>,
    /// When to suspect it. `None` unless it is believed to be alive.
    suspect_at: Option<Mono>,
}

#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// `None` after the members have changed.
    rings: Option<Rings>,
    /// Members that are neighbors regardless of the rings.
    chosen: BTreeSet<NodeKey>,
    neighbors: BTreeSet<NodeKey>,
    /// When each guest expires.
    guests: BTreeMap<NodeKey, Mono>,
    missing: BTreeMap<NodeKey, Missing>,
    peers: BTreeSet<NodeKey>,
    overloaded_until: Mono,
    /// False if [`Overlay::update`] has something to do.
    is_current: bool,
}

impl Overlay {
    /// Records that a connection or a member's state has changed.
    pub(super) fn look(&mut self) {
        self.is_current = false;
    }

    pub(super) fn members_changed(&mut self) {
        self.rings = None;
        self.look();
    }

    pub(super) fn choose(&mut self, chosen: &BTreeSet<NodeKey>) {
        if self.chosen != *chosen {
            self.chosen.clone_from(chosen);
            self.look();
        }
    }

    /// Records that a member regards this node as its neighbor.
    pub(super) fn host(&mut self, now: Mono, key: NodeKey) {
        self.is_current &= self.guests.insert(key, now + GUEST_FOR).is_some();
    }

    /// Records that a member is alive after it was suspected or down.
    pub(super) fn refuted(&mut self, now: Mono, key: &NodeKey) {
        if let Some(missing) = self.missing.get_mut(key) {
            missing.suspect_at = Some(now + SUSPECT_AGAIN);
        }
    }

    /// Delays all deadlines until at least `earliest` and the end of the overload, because this node was stalled.
    pub(super) fn postpone(&mut self, earliest: Mono, overloaded_until: Mono) {
        self.overloaded_until = overloaded_until;
        for missing in self.missing.values_mut() {
            let earliest = earliest.max(overloaded_until.min(missing.since + OVERLOAD_DELAY_MAX));
            for due in [&mut missing.overdue_at, &mut missing.suspect_at].into_iter().flatten() {
                *due = (*due).max(earliest);
            }
        }
    }

    /// Recomputes the neighbors and peers if necessary. Returns the new peers, or `None` if nothing was recomputed.
    pub(super) fn update(
        &mut self,
        now: Mono,
        (me, members): (NodeKey, &BTreeSet<NodeKey>),
        believed: &BTreeMap<NodeKey, Believed>,
        links: &Links,
    ) -> Option<Vec<NodeKey>> {
        let expired = self.guests.extract_if(.., |_, until| *until <= now).count();
        let overdue = self.missing.values_mut().filter_map(|it| it.overdue_at.take_if(|at| *at <= now)).count();
        if std::mem::replace(&mut self.is_current, true) && expired + overdue == 0 {
            return None;
        }
        let liveness = |key: &NodeKey| believed.get(key).map(|believed| believed.liveness);
        self.guests.retain(|key, _| members.contains(key));
        self.missing.retain(|key, _| !links.stands(key));
        let is_overdue = |key: &NodeKey| self.missing.get(key).is_some_and(|missing| missing.overdue_at.is_none());
        let rings = self.rings.get_or_insert_with(|| Rings::new(me, members));
        self.neighbors = rings.neighbors(|key| liveness(key) != Some(Liveness::Down) && !is_overdue(key));
        self.neighbors.extend(self.chosen.intersection(members));

        self.missing.retain(|key, _| self.neighbors.contains(key));
        for key in self.neighbors.iter().filter(|key| !links.stands(key)) {
            let due = (now + DIAL_WITHIN).max(self.overloaded_until);
            let missing =
                self.missing.entry(*key).or_insert(Missing { since: now, overdue_at: Some(due), suspect_at: None });
            let is_alive = liveness(key) == Some(Liveness::Alive);
            missing.suspect_at = is_alive.then(|| missing.suspect_at.unwrap_or(due));
        }
        let peers: BTreeSet<NodeKey> = self.kept().filter(|key| links.stands(key)).collect();
        let before = std::mem::replace(&mut self.peers, peers);
        Some(self.peers.difference(&before).copied().collect())
    }

    /// Returns the neighbors to suspect because no connection to them was established.
    pub(super) fn take_missing(&mut self, now: Mono) -> Vec<NodeKey> {
        let missing = self.missing.iter_mut();
        missing.filter_map(|(key, missing)| missing.suspect_at.take_if(|at| *at <= now).map(|_| *key)).collect()
    }

    /// The neighbors and the guests. A member that is both appears twice.
    pub(super) fn kept(&self) -> impl Iterator<Item = NodeKey> {
        self.neighbors.iter().chain(self.guests.keys()).copied()
    }

    pub(super) fn is_neighbor(&self, key: &NodeKey) -> bool {
        self.neighbors.contains(key)
    }

    pub(super) fn peers(&self) -> &BTreeSet<NodeKey> {
        &self.peers
    }

    /// Guests have no deadline: they expire at the next probe.
    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.missing.values().flat_map(|missing| [missing.overdue_at, missing.suspect_at]).flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::neighbors::NEIGHBORS_MAX;

    /// The second at which a node without connections dials more members than its first neighbors.
    fn widens_at(stalls_at: impl Fn(u64) -> bool) -> Option<u64> {
        let key = |number: u8| NodeKey(*blake3::hash(&[number]).as_bytes());
        let (members, mut overlay) = ((1..100).map(key).collect(), Overlay::default());
        (0..100).find(|second| {
            let now = Mono(second * 1_000);
            if stalls_at(*second) {
                overlay.postpone(now + Duration::from_secs(2), now + Duration::from_secs(10));
            }
            overlay.update(now, (key(0), &members), &BTreeMap::new(), &Links::default());
            overlay.kept().count() > NEIGHBORS_MAX
        })
    }

    #[test]
    fn an_overloaded_node_waits_longer_for_its_neighbors_but_not_forever() {
        assert_eq!(widens_at(|_| false), Some(2));
        assert_eq!(widens_at(|second| second == 0), Some(10));
        assert_eq!(widens_at(|second| second == 1), Some(11));
        assert_eq!(widens_at(|second| second % 8 == 0), Some(60));
    }
}
