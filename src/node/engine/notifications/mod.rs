//! Notifies targets of problems, rollbacks, failed runs and waiting approvals. Pure: a shell sends the messages.
//!
//! One node is the sender: the holder of a lease or, among nodes that cannot reach the ledger, the one with the lowest
//! name. `topics` groups the problems of the view, `watch` decides when each starts and ends, and `runs` follows the
//! ledger's events. `progress` queues the notices and merges the work of two senders, and `outbox` paces and repeats
//! the messages. `targets` handles users' requests, and `view` reports.
//!
//! The sender's roster record `notifications` is durable before a message is sent. It is written only when a notice or
//! a target's state changes, or when an open problem has been absent for a few seconds or returns after that, so an
//! idle cluster gossips nothing.

mod failovers;
mod outbox;
pub mod presence;
mod progress;
mod runs;
mod targets;
mod topics;
pub mod view;
mod watch;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, SecretName, ServiceName, TargetName};
use narun_core::time::{Mono, Wall};
use narun_crdt::notification::{AREA, Notice, Progress, Target};
use narun_crdt::roster::Subject;

use crate::ClusterState;
use crate::components::Component;
use crate::out::Out;
use crate::view::{NodeStatus, Problem};

pub(crate) use runs::Query;
pub use targets::Request;

/// The name of the sender's lease. The ledger treats it as a singleton, so no service may have this name.
pub(crate) const SENDER: &str = "narun.notifications";

/// How long the ledger must count as silent before a node sends without the lease. An election is over by then.
const WITHOUT_LEASE_AFTER: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(crate) struct Notifications {
    targets: BTreeMap<TargetName, KnownTarget>,
    /// Whether a target, a member or a sender's record has changed.
    is_dirty: bool,
    /// From when this node may send without the lease, while the ledger is silent.
    fallback_at: Option<Mono>,
    sender: Option<Box<Sender>>,
    /// When time alone changes something.
    due: Option<Mono>,
    /// The number of deliveries so far, which is the last one's ID.
    deliveries: u64,
    view: Arc<view::NotificationsView>,
    problems: Vec<Problem>,
}

#[derive(Debug)]
struct KnownTarget {
    target: Target,
    secret: SecretName,
    /// Changes when the target is replaced.
    version: u32,
    since: Wall,
}

/// The state of the node that sends.
#[derive(Debug)]
struct Sender {
    progress: Progress,
    /// Whether `progress` has changes that the roster lacks.
    is_unpublished: bool,
    watch: watch::Watch,
    runs: runs::Follower,
    outboxes: BTreeMap<TargetName, outbox::Outbox>,
}

impl Component for Notifications {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_due = self.due.take_if(|due| *due <= cluster.now.mono).is_some();
        let is_dirty = std::mem::take(&mut self.is_dirty);
        if self.targets.is_empty() && !is_dirty {
            return;
        }
        let has_lease = cluster.lease_of(&sender_lease()).is_some();
        let may_send = (self.sends_without_lease(cluster) || has_lease) && cluster.caught_up && !cluster.is_ending;
        let is_sender = may_send && !self.targets.is_empty();
        match self.sender.take().filter(|_| is_sender) {
            Some(mut sender) => {
                if is_dirty {
                    self.merge_others(cluster, &mut sender);
                }
                if is_dirty || is_due || sender.watch.is_outdated(&cluster.view().problems, has_lease) {
                    self.send_what_is_due(cluster, &mut sender, has_lease, out);
                }
                self.sender = Some(sender);
            }
            None if is_sender => {
                let mut sender = self.take_over(cluster, out);
                self.send_what_is_due(cluster, &mut sender, has_lease, out);
                self.sender = Some(sender);
            }
            None if is_dirty => self.withdraw_progress(cluster, out),
            None => {}
        }
        if is_dirty {
            self.update_view(cluster, out);
        }
    }

    fn recompute(&mut self, cluster: &ClusterState, out: &mut Out) {
        if !self.is_dirty {
            self.update_view(cluster, out);
        }
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.due
    }

    fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl Notifications {
    /// Notes a change of something that notifications depend on.
    pub(crate) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    fn wake_at(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl Sender {
    /// Queues a notice for the targets that want it and that `is_for` accepts.
    fn tell(
        &mut self,
        targets: &BTreeMap<TargetName, KnownTarget>,
        notice: Notice,
        is_for: impl Fn(&KnownTarget) -> bool,
    ) {
        let wanting = targets.iter().filter(|(_, known)| known.target.wants(&notice.about) && is_for(known));
        let names: Vec<&TargetName> = wanting.map(|(name, _)| name).collect();
        // A target needs no report of its own outage.
        let names = names.into_iter().filter(|name| !topics::is_outage_of(&notice.about, name));
        progress::enqueue(&mut self.progress, &notice, names);
        self.is_unpublished = true;
    }
}

pub(crate) fn sender_lease() -> ServiceName {
    ServiceName::new(SENDER).expect("the constant is a valid name")
}

/// Identifies a sequence of parts.
fn digest(parts: &[&[u8]]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    u64::from_be_bytes(*hasher.finalize().as_bytes().first_chunk().expect("eight of thirty-two"))
}

impl Notifications {
    pub(crate) fn read_targets(&mut self, cluster: &ClusterState) {
        let targets = cluster.secrets.internal(AREA).filter_map(|(secret, stored)| {
            let name = TargetName::new(secret.as_str().split_once('/')?.1).ok()?;
            let target = Target::of_description(&stored.description)?;
            Some((name, KnownTarget { target, secret: secret.clone(), version: stored.version, since: stored.updated }))
        });
        self.targets = targets.collect();
        self.mark_dirty();
    }

    /// The nodes that may be the sender.
    pub(crate) fn sender_candidates(&self, cluster: &ClusterState) -> Vec<NodeKey> {
        let members = cluster.nodes.members().values().filter(|_| !self.targets.is_empty());
        let able = members.filter(|it| it.role.carries_work() && cluster.supports(&it.key, Feature::Notifications));
        let (departing, all): (_, Vec<NodeKey>) = (cluster.departing(), able.map(|member| member.key).collect());
        // A member's record is dropped when it leaves, so a successor must have taken over by then.
        let staying: Vec<NodeKey> = all.iter().copied().filter(|node| !departing.contains(node)).collect();
        if staying.is_empty() { all } else { staying }
    }

    /// Whether the ledger has been silent for a while, and no candidate in reach has a lower name.
    fn sends_without_lease(&mut self, cluster: &ClusterState) -> bool {
        let now = cluster.now.mono;
        if !cluster.runs.is_ledger_silent() || self.targets.is_empty() {
            self.fallback_at = None;
            return false;
        }
        let from = *self.fallback_at.get_or_insert(now + WITHOUT_LEASE_AFTER);
        if from > now {
            self.wake_at(from);
            return false;
        }
        let in_reach = |node: &NodeKey| cluster.nodes.status(node).0 != NodeStatus::Down;
        self.sender_candidates(cluster).into_iter().filter(in_reach).min_by_key(|node| cluster.name_of(node))
            == Some(cluster.me)
    }

    fn take_over(&mut self, cluster: &ClusterState, out: &mut Out) -> Box<Sender> {
        let progress = progress::newest(&cluster.sender_records()).map(|(_, it)| it.clone()).unwrap_or_default();
        let (watch, runs) = (watch::Watch::new(cluster.now.mono), runs::Follower::default());
        let mut sender = Box::new(Sender { progress, is_unpublished: true, watch, runs, outboxes: BTreeMap::new() });
        self.merge_others(cluster, &mut sender);
        // What this node knows of failed runs may be older than what its predecessor knew.
        out.dirty.check_problems_by(cluster.now.mono + Duration::from_millis(1));
        sender
    }

    fn merge_others(&self, cluster: &ClusterState, sender: &mut Sender) {
        for (node, other) in cluster.sender_records() {
            sender.is_unpublished |= progress::merge(&mut sender.progress, &node, other);
        }
        let is_target = |name: &TargetName| self.targets.contains_key(name);
        sender.is_unpublished |= progress::keep_queues(&mut sender.progress, is_target);
        sender.outboxes.retain(|name, _| is_target(name));
    }

    fn send_what_is_due(&mut self, cluster: &ClusterState, sender: &mut Sender, has_lease: bool, out: &mut Out) {
        self.due = None;
        self.watch_problems(cluster, sender, has_lease);
        self.follow_runs(cluster, sender, has_lease, out);
        self.report_failovers(cluster, sender);
        let deliveries = self.due_deliveries(cluster, sender, has_lease);
        if std::mem::take(&mut sender.is_unpublished) {
            sender.progress.has_lease = has_lease;
            let clock = &mut sender.progress.clock;
            clock.retain(|node, _| cluster.nodes.is_member(node));
            *clock.entry(cluster.me).or_default() += 1;
            out.publish(cluster, Subject::notifications(), Some(&sender.progress));
        }
        deliveries.into_iter().for_each(|effect| out.act_when_durable(effect));
    }

    /// Withdraws this node's record once it is of no use: another sender has continued it, or no target is left.
    fn withdraw_progress(&mut self, cluster: &ClusterState, out: &mut Out) {
        let records = cluster.sender_records();
        let Some((_, own)) = records.iter().find(|(node, _)| *node == cluster.me) else { return };
        let is_continued =
            records.iter().any(|(node, it)| *node != cluster.me && progress::includes(it, &cluster.me, own));
        if is_continued || self.targets.is_empty() {
            out.publish::<Progress>(cluster, Subject::notifications(), None);
        }
    }
}

impl ClusterState {
    /// The records of the members that are or were senders.
    fn sender_records(&self) -> Vec<(NodeKey, Progress)> {
        let subject = Subject::notifications();
        self.nodes.members().keys().filter_map(|node| Some((*node, self.roster.read(node, &subject)?))).collect()
    }
}
