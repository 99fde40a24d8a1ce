//! Detects missing or flapping connections to the members that are up and that this node keeps. Pure.
//!
//! Gossip routes around a missing connection, so nothing seems wrong until a user reads a log or a node restarts. Each
//! node reports its bad connections ([`Links`]), and every node shows all reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{NodeKey, NodeName};
use narun_core::time::Mono;
use narun_crdt::roster::{Links, Subject};
use narun_gossip_core::membership::OVERLOAD_DELAY_MAX;

use super::Nodes;
use crate::ClusterState;
use crate::components::Component;
use crate::out::Out;
use crate::view::{NodeStatus, ProblemCode};

/// How long a member may be up without a connection before that is reported. It is redialled at least every six
/// seconds.
const MISSING_AFTER: Duration = Duration::from_secs(7);

/// A connection that breaks within this time was useless. A connection that passes only small packets breaks ten to
/// fifteen seconds after the first large one.
const SHORT_LIVED: Duration = Duration::from_secs(20);

/// A connection that closes this quickly says nothing about the link: both sides had dialled, or one node exited.
const CLOSED_AT_ONCE: Duration = Duration::from_secs(5);

/// How many consecutive short-lived connections are reported. A single one may break for any reason.
const FAILING_FROM: u32 = 2;

/// How long after the last break the problem is reported. A member that is up reconnects much sooner.
const FAILED_LATELY: Duration = Duration::from_secs(30);

/// How many members a report names: enough to show the pattern when half of a large cluster cannot reach the other
/// half.
const NAMED_MAX: usize = 16;

/// The connection history of a member.
#[derive(Debug, Default)]
struct Record {
    connected_at: Option<Mono>,
    broken_at: Mono,
    /// The number of consecutive short-lived connections within one boot of the member.
    short_lived: u32,
    /// The member's boot counter when the last connection broke.
    boot: u64,
}

/// Watches this node's connections.
#[derive(Debug, Default)]
pub(crate) struct LinkWatch {
    records: BTreeMap<NodeKey, Record>,
    /// Since when each member has been up without a connection.
    missing: BTreeMap<NodeKey, Mono>,
    /// Whether something changed since the last check.
    changed: bool,
    due: Option<Mono>,
    checked_at: Mono,
    overloaded_until: Mono,
}

impl LinkWatch {
    /// Records an established connection.
    pub(crate) fn connected(&mut self, now: Mono, key: NodeKey) {
        self.records.entry(key).or_default().connected_at = Some(now);
        self.missing.remove(&key);
        self.changed = true;
    }

    /// Records that the last connection broke. `boot` is the member's highest boot counter.
    pub(crate) fn broken(&mut self, now: Mono, key: &NodeKey, boot: u64) {
        self.changed = true;
        let Some(record) = self.records.get_mut(key) else { return };
        let Some(connected_at) = record.connected_at.take() else { return };
        if now.since(connected_at) < CLOSED_AT_ONCE {
            return;
        }
        record.broken_at = now;
        let continues = std::mem::replace(&mut record.boot, boot) == boot;
        record.short_lived = match now.since(connected_at) < SHORT_LIVED {
            true if continues => record.short_lived + 1,
            true => 1,
            false => 0,
        };
    }

    /// Schedules a check, because a member's status may have changed.
    pub(crate) fn mark_dirty(&mut self) {
        self.changed = true;
    }

    /// An overloaded node may be slow to connect, and each of its reports would add to the load of all members.
    pub(crate) fn set_overloaded_until(&mut self, until: Mono) {
        self.overloaded_until = until;
    }

    /// The current connection problems, or `None` if nothing can have changed.
    fn find(&mut self, now: Mono, me: &NodeKey, cluster: &Nodes) -> Option<Links> {
        if !std::mem::take(&mut self.changed) && self.due.is_none_or(|due| due > now) {
            return None;
        }
        let deferred_until = self.overloaded_until.min(self.checked_at + OVERLOAD_DELAY_MAX);
        if now < deferred_until {
            self.due = Some(deferred_until);
            return None;
        }
        self.checked_at = now;
        let mut due = Vec::new();
        self.records.retain(|key, _| cluster.is_member(key));
        self.missing.retain(|key, _| cluster.is_member(key) && !cluster.connected().contains(key));
        let mut links = Links::default();
        for key in cluster.members().keys().filter(|key| *key != me) {
            if !is_up(cluster, key) || !cluster.keeps(key) {
                self.missing.remove(key);
            } else if !cluster.connected().contains(key) {
                let reported_at = *self.missing.entry(*key).or_insert(now) + MISSING_AFTER;
                if reported_at <= now { links.missing.push(*key) } else { due.push(reported_at) }
            }
            let Some(record) = self.records.get_mut(key).filter(|record| record.short_lived > 0) else { continue };
            // The problem ends once a connection lasts, or once the member is gone, which is reported separately.
            let over_at = record.connected_at.map_or(record.broken_at + FAILED_LATELY, |at| at + SHORT_LIVED);
            if over_at <= now {
                record.short_lived = 0;
                continue;
            }
            due.push(over_at);
            if record.short_lived >= FAILING_FROM {
                links.failing.push(*key);
            }
        }
        // A flapping connection is also missing at times; report it only once.
        links.missing.retain(|key| !links.failing.contains(key));
        links.missing.truncate(NAMED_MAX);
        links.failing.truncate(NAMED_MAX);
        self.due = due.into_iter().min();
        Some(links)
    }
}

fn is_up(cluster: &Nodes, key: &NodeKey) -> bool {
    matches!(cluster.status(key).0, NodeStatus::Alive | NodeStatus::Suspect)
}

impl Component for LinkWatch {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        if !cluster.nodes.is_member(&cluster.me) {
            return;
        }
        let Some(links) = self.find(cluster.now.mono, &cluster.me, &cluster.nodes) else { return };
        let before = cluster.reports.links().get(&cluster.me).cloned().unwrap_or_default();
        if links != before {
            let wrong = Some(&links).filter(|links| **links != Links::default());
            out.publish(cluster, Subject::links(), wrong);
        }
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.due
    }
}

impl ClusterState {
    /// Connection problems between members that are up: member, code, message and hint. Each is listed for both ends.
    pub(crate) fn link_problems(&self) -> Vec<(NodeName, ProblemCode, String, &'static str)> {
        let (mut missing, mut failing) = (BTreeMap::new(), BTreeMap::new());
        // The last report of a node that is down is stale.
        let reports = self.reports.links().iter().filter(|(key, _)| is_up(&self.nodes, key));
        for (reporter, links) in reports {
            let up: Vec<NodeKey> = links.missing.iter().filter(|peer| is_up(&self.nodes, peer)).copied().collect();
            for (peers, pairs) in [(&up, &mut missing), (&links.failing, &mut failing)] {
                for peer in peers {
                    let (Some(one), Some(other)) = (self.name_of(reporter), self.name_of(peer)) else { continue };
                    pairs.entry(one).or_insert_with(BTreeSet::new).insert(other);
                    pairs.entry(other).or_insert_with(BTreeSet::new).insert(one);
                }
            }
        }
        let missing = missing.into_iter().map(|(name, others)| {
            let text = format!("no connection to {}, though both are up", list(&others));
            let hint = "check for a firewall or a missing route between the hosts; until it is fixed, their updates, logs and \
                        sessions go through other nodes";
            (name.clone(), ProblemCode::NotConnected, text, hint)
        });
        let failing = failing.into_iter().map(|(name, others)| {
            let text = format!("the connection to {} keeps breaking", list(&others));
            let hint = "large packets may be getting dropped: check that the MTU of both hosts fits the VPN or link \
                        between them (`ping -M do -s 1200 HOST`)";
            (name.clone(), ProblemCode::UnstableConnection, text, hint)
        });
        missing.chain(failing).collect()
    }
}

pub(crate) fn list(names: &BTreeSet<&NodeName>) -> String {
    let shown: Vec<String> = names.iter().take(NAMED_MAX).map(|name| format!("`{name}`")).collect();
    let more = if names.len() > NAMED_MAX { format!(" and {} more", names.len() - NAMED_MAX) } else { String::new() };
    format!("{}{more}", shown.join(", "))
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ClusterId;
    use narun_core::time::{Now, Wall};
    use narun_crdt::admission::{Admission, Role};
    use narun_gossip_core::membership::{Believed, Liveness};

    use super::*;

    const ME: NodeKey = NodeKey([1; 32]);
    const OTHER: NodeKey = NodeKey([2; 32]);

    fn at(seconds: u64) -> Now {
        Now { mono: Mono(seconds * 1_000), wall: Wall(seconds * 1_000) }
    }

    /// Two members, both up.
    fn cluster() -> Nodes {
        let admission = |key: NodeKey| Admission {
            cluster: ClusterId([1; 32]),
            key,
            name: NodeName::new(&format!("n{}", key.0[0])).unwrap(),
            by: key,
            ticket: String::new(),
            at: Wall(0),
            addresses: Vec::new(),
            role: Role::MEMBER,
        };
        let mut cluster = Nodes::new(ME, at(0));
        cluster.set_members(at(0), &[ME, OTHER].map(|key| (key, admission(key))).into());
        let alive = Believed { boot_id: 1 << 24, incarnation: 0, liveness: Liveness::Alive };
        cluster.observe(at(0), &BTreeMap::from([(OTHER, alive)]));
        cluster
    }

    #[test]
    fn a_member_that_is_up_without_a_connection_is_reported_after_a_while() {
        let (mut cluster, mut watch) = (cluster(), LinkWatch::default());
        watch.mark_dirty();
        assert_eq!(watch.find(at(10).mono, &ME, &cluster), Some(Links::default()));
        assert_eq!(watch.due, Some(at(17).mono));
        assert_eq!(watch.find(at(12).mono, &ME, &cluster), None, "nothing changed");
        let missing = Links { missing: vec![OTHER], failing: Vec::new() };
        assert_eq!(watch.find(at(17).mono, &ME, &cluster), Some(missing));
        cluster.connect(OTHER);
        watch.connected(at(18).mono, OTHER);
        assert_eq!(watch.find(at(18).mono, &ME, &cluster), Some(Links::default()));
    }

    #[test]
    fn an_overloaded_node_reports_a_missing_connection_later() {
        for (overloaded_until, reported_at) in [(30, 30), (1_000, 70)] {
            let (cluster, mut watch) = (cluster(), LinkWatch::default());
            watch.mark_dirty();
            watch.find(at(10).mono, &ME, &cluster);
            watch.set_overloaded_until(at(overloaded_until).mono);
            assert_eq!(watch.find(at(17).mono, &ME, &cluster), None);
            assert_eq!(watch.due, Some(at(reported_at).mono));
            assert_eq!(watch.find(at(reported_at).mono, &ME, &cluster).unwrap().missing, [OTHER]);
        }
    }

    #[test]
    fn connections_that_break_soon_are_reported_until_one_stands() {
        let (mut cluster, mut watch) = (cluster(), LinkWatch::default());
        cluster.connect(OTHER);
        let failing = Links { missing: Vec::new(), failing: vec![OTHER] };
        for (second, wanted) in [(0, Links::default()), (12, failing.clone()), (24, failing)] {
            watch.connected(at(second).mono, OTHER);
            watch.broken(at(second + 11).mono, &OTHER, 1);
            assert_eq!(watch.find(at(second + 11).mono, &ME, &cluster), Some(wanted));
        }
        watch.connected(at(36).mono, OTHER);
        watch.find(at(36).mono, &ME, &cluster);
        assert_eq!(watch.due, Some(at(56).mono));
        assert_eq!(watch.find(at(56).mono, &ME, &cluster), Some(Links::default()));
        assert_eq!(watch.due, None);
    }

    #[test]
    fn a_member_that_restarts_again_and_again_has_no_bad_connection() {
        // A restart may not be known immediately.
        for (lived, lives) in [(10, [1, 2, 3, 4]), (2, [1, 1, 1, 1])] {
            let (mut cluster, mut watch) = (cluster(), LinkWatch::default());
            cluster.connect(OTHER);
            for (round, boot) in lives.into_iter().enumerate() {
                let begun = 20 * round as u64;
                watch.connected(at(begun).mono, OTHER);
                watch.broken(at(begun + lived).mono, &OTHER, boot);
                assert_eq!(watch.find(at(begun + lived).mono, &ME, &cluster), Some(Links::default()));
            }
        }
    }
}
