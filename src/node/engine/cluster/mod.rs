//! The members and their status as seen by this node. Pure.

pub(crate) mod absence;
#[cfg(test)]
mod absence_tests;
pub(crate) mod addresses;
mod connections;
pub mod departed;
pub(crate) mod handover;
pub(crate) mod links;
pub(crate) mod network;
pub(crate) mod node_settings;
#[cfg(test)]
mod node_tests;
pub(crate) mod reports;
pub(crate) mod shutdown_drain;
pub(crate) mod tickets;
pub(crate) mod trust;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{NodeKey, NodeName};
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::admission::Admission;
use narun_gossip_core::membership::{Believed, Liveness};

use crate::view::NodeStatus;

/// How long a node must be down before its instances are placed elsewhere. A network restart or a slow node restart is
/// over by then, and waiting longer would do more harm than a rare duplicate instance. The setting
/// `placement.replace-after` overrides it.
pub const REPLACE_AFTER: Duration = Duration::from_secs(10);

/// How long a starting node waits to hear from a member before it marks the member down.
pub const BOOT_GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
struct Seen {
    status: NodeStatus,
    since: Mono,
    since_wall: Wall,
    /// The highest boot counter that SWIM has seen for the member.
    boot: u64,
    replace_after: Duration,
}

/// A node's availability for placement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Availability {
    /// The node's instances must move.
    Gone,
    /// The node keeps its instances and gets no new ones.
    Grace,
    /// This node has just started and has not heard from the member yet. The member keeps its instances, and nothing
    /// new is placed anywhere, because this node cannot know what others have placed in the meantime.
    Unheard,
    /// The node keeps its instances and can get new ones.
    Good,
}

/// The cluster's members as seen by one node.
pub struct Nodes {
    me: NodeKey,
    started: Mono,
    members: BTreeMap<NodeKey, Admission>,
    connected: BTreeSet<NodeKey>,
    connections: connections::Connections,
    seen: BTreeMap<NodeKey, Seen>,
    /// When a member's availability next changes through time alone.
    due: Option<Mono>,
}

impl Nodes {
    /// Creates a cluster in which only this node is known.
    pub fn new(me: NodeKey, now: Now) -> Self {
        Self {
            me,
            started: now.mono,
            members: BTreeMap::new(),
            connected: BTreeSet::new(),
            connections: connections::Connections::default(),
            seen: BTreeMap::new(),
            due: None,
        }
    }

    /// Sets the admitted members. Returns true if the set changed.
    pub fn set_members(&mut self, now: Now, members: &BTreeMap<NodeKey, Admission>) -> bool {
        // Both maps are sorted by key. A linear merge matters because a wave of joins in a large cluster calls this
        // often.
        let mut new = Vec::new();
        let mut before = self.members.iter().peekable();
        let mut gone = Vec::new();
        for member in members {
            while let Some((key, _)) = before.next_if(|known| known.0 < member.0) {
                gone.push(*key);
            }
            if before.next_if(|known| known.0 == member.0).is_none_or(|known| known.1 != member.1) {
                new.push(member);
            }
        }
        gone.extend(before.map(|(key, _)| *key));
        if new.is_empty() && gone.is_empty() {
            return false;
        }
        for key in &gone {
            self.members.remove(key);
            self.connected.remove(key);
            self.seen.remove(key);
        }
        for (key, admission) in new {
            self.members.insert(*key, admission.clone());
            let status = if *key == self.me { NodeStatus::Alive } else { NodeStatus::Unknown };
            let seen = Seen { status, since: now.mono, since_wall: now.wall, boot: 0, replace_after: REPLACE_AFTER };
            self.seen.entry(*key).or_insert(seen);
        }
        self.due = self.find_due(now.mono);
        true
    }

    /// Applies SWIM's view of the members. Returns true if any status changed.
    pub fn observe(&mut self, now: Now, believed: &BTreeMap<NodeKey, Believed>) -> bool {
        let mut changed = false;
        let mut believed = believed.iter().peekable();
        for (key, seen) in &mut self.seen {
            while believed.next_if(|one| one.0 < key).is_some() {}
            let believed = believed.next_if(|one| one.0 == key).map(|(_, believed)| believed);
            let boot = believed.map_or(0, Believed::boot);
            changed |= seen.boot < boot;
            seen.boot = seen.boot.max(boot);
            if *key == self.me {
                continue;
            }
            let status = match believed.map(|believed| believed.liveness) {
                Some(Liveness::Alive) => NodeStatus::Alive,
                Some(Liveness::Suspect) => NodeStatus::Suspect,
                Some(Liveness::Down) => NodeStatus::Down,
                None if seen.status == NodeStatus::Unknown
                    && now.mono.since(self.started.max(seen.since)) >= BOOT_GRACE =>
                {
                    NodeStatus::Down
                }
                None => seen.status,
            };
            if status != seen.status {
                // A refuted suspicion does not reset the time since which a member is alive.
                let keeps_since = matches!(
                    (seen.status, status),
                    (NodeStatus::Alive, NodeStatus::Suspect) | (NodeStatus::Suspect, NodeStatus::Alive)
                );
                let (since, since_wall) =
                    if keeps_since { (seen.since, seen.since_wall) } else { (now.mono, now.wall) };
                *seen = Seen { status, since, since_wall, ..*seen };
                changed = true;
            }
        }
        if changed {
            self.due = self.find_due(now.mono);
        }
        changed
    }

    /// Sets how long each member must be down before it counts as gone.
    pub fn set_replace_after(&mut self, now: Mono, of: impl Fn(&NodeKey) -> Duration) {
        self.seen.iter_mut().for_each(|(key, seen)| seen.replace_after = of(key));
        // A deadline that has passed must still be taken.
        self.due = self.due.filter(|due| *due <= now).or_else(|| self.find_due(now));
    }

    /// Records an established connection.
    pub fn connect(&mut self, key: NodeKey) {
        if self.members.contains_key(&key) {
            self.connected.insert(key);
        }
    }

    /// Records that the last connection to a member broke.
    pub fn disconnect(&mut self, key: &NodeKey) {
        self.connected.remove(key);
    }

    /// The members with an open connection.
    pub fn connected(&self) -> &BTreeSet<NodeKey> {
        &self.connected
    }

    /// The members that a message or a stream can be expected to reach. In a large cluster most of them are not
    /// connected, and are dialed on demand.
    pub fn reachable(&self) -> &BTreeSet<NodeKey> {
        self.connections.reachable.as_ref().unwrap_or(&self.connected)
    }

    /// Whether this node tries to stay connected to a member.
    fn keeps(&self, key: &NodeKey) -> bool {
        self.connections.kept.as_ref().is_none_or(|kept| kept.contains(key))
    }

    /// Whether other members may still report soon: this node has just started and is not the only member.
    pub fn may_hear_more(&self, now: Mono) -> bool {
        self.members.len() > 1 && now.since(self.started) < BOOT_GRACE
    }

    /// Whether another member is connected, or this node is the only member.
    pub fn is_heard(&self) -> bool {
        self.members.len() <= 1 || !self.connected.is_empty()
    }

    /// All members, including this node.
    pub fn members(&self) -> &BTreeMap<NodeKey, Admission> {
        &self.members
    }

    /// Whether this key is admitted.
    pub fn is_member(&self, key: &NodeKey) -> bool {
        self.members.contains_key(key)
    }

    pub fn by_name(&self, name: &NodeName) -> Option<&Admission> {
        self.members.values().find(|admission| admission.name == *name)
    }

    /// A member's status, and since when it has had that status.
    pub fn status(&self, key: &NodeKey) -> (NodeStatus, Wall) {
        self.seen.get(key).map_or((NodeStatus::Unknown, Wall(0)), |seen| (seen.status, seen.since_wall))
    }

    /// The highest boot counter seen for a node.
    pub fn boot(&self, key: &NodeKey) -> u64 {
        self.seen.get(key).map_or(0, |seen| seen.boot)
    }

    /// A member's availability for placement.
    pub fn availability(&self, now: Mono, key: &NodeKey) -> Availability {
        self.seen.get(key).map_or(Availability::Gone, |seen| self.membership_proof_of(now, seen))
    }

    /// Whether some member is [`Availability::Unheard`].
    pub fn has_unheard(&self, now: Mono) -> bool {
        self.may_hear_more(now) && self.availabilities(now).any(|(_, it, _)| it == Availability::Unheard)
    }

    /// Each member's availability and highest boot counter.
    pub fn availabilities(&self, now: Mono) -> impl Iterator<Item = (&NodeKey, Availability, u64)> {
        self.seen.iter().map(move |(key, seen)| (key, self.membership_proof_of(now, seen), seen.boot))
    }

    fn membership_proof_of(&self, now: Mono, seen: &Seen) -> Availability {
        match seen.status {
            NodeStatus::Alive | NodeStatus::Suspect => Availability::Good,
            NodeStatus::Unknown if now.since(self.started) < BOOT_GRACE => Availability::Unheard,
            NodeStatus::Unknown => Availability::Grace,
            NodeStatus::Down if now.since(seen.since) < seen.replace_after => Availability::Grace,
            NodeStatus::Down => Availability::Gone,
        }
    }

    /// Since when a member has been down, or `None` if it is not down.
    pub fn down_since(&self, key: &NodeKey) -> Option<Mono> {
        self.seen.get(key).filter(|seen| seen.status == NodeStatus::Down).map(|seen| seen.since)
    }

    /// Whether time alone has changed a member's availability since the last call.
    pub fn take_due(&mut self, now: Mono) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = self.find_due(now);
        }
        is_due
    }

    /// When a member's availability next changes through time alone.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.due
    }

    fn find_due(&self, now: Mono) -> Option<Mono> {
        let due = |seen: &Seen| match seen.status {
            NodeStatus::Down => Some(seen.since + seen.replace_after),
            NodeStatus::Unknown => Some(self.started.max(seen.since) + BOOT_GRACE),
            NodeStatus::Alive | NodeStatus::Suspect => None,
        };
        self.seen.values().filter_map(due).filter(|due| *due > now).min()
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ClusterId;
    use narun_crdt::admission::Role;

    use super::*;

    fn admission(key: NodeKey, name: &str) -> Admission {
        let (cluster, name) = (ClusterId([1; 32]), NodeName::new(name).unwrap());
        Admission {
            cluster,
            key,
            name,
            by: key,
            ticket: String::new(),
            at: Wall(0),
            addresses: Vec::new(),
            role: Role::MEMBER,
        }
    }

    #[test]
    fn one_that_was_never_heard_of_is_down_after_its_grace_and_stays_down() {
        let now = |seconds: u64| Now { mono: Mono(seconds * 1_000), wall: Wall(seconds * 1_000) };
        let [me, other] = [1, 2].map(|byte| NodeKey([byte; 32]));
        let mut cluster = Nodes::new(me, now(1));
        cluster.set_members(now(1), &BTreeMap::from([(me, admission(me, "n1")), (other, admission(other, "n2"))]));
        let believed = BTreeMap::new();
        assert!(!cluster.observe(now(10), &believed));
        assert_eq!(cluster.status(&other).0, NodeStatus::Unknown);
        assert!(cluster.observe(now(11), &believed));
        for second in [11, 12, 20, 21, 60] {
            assert!(!cluster.observe(now(second), &believed), "at {second} s");
            assert_eq!(cluster.status(&other), (NodeStatus::Down, Wall(11_000)));
        }
        assert_eq!(cluster.availability(now(21).mono, &other), Availability::Gone);
    }
}
