//! The targets and their problems, as users see them. Pure.

use std::sync::Arc;

use narun_core::ids::{NodeName, TargetName};
use narun_core::time::Wall;
use narun_crdt::notification::Target;

use super::{Notifications, progress};
use crate::ClusterState;
use crate::out::Out;
use crate::view::{Problem, ProblemCode};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NotificationsView {
    /// By name.
    pub targets: Vec<TargetView>,
    /// The node that was the sender last.
    pub sender: Option<NodeName>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TargetView {
    pub name: TargetName,
    pub target: Target,
    /// When the target was added or replaced.
    pub since: Wall,
    /// How many notices wait.
    pub queued: usize,
    /// When the last message was delivered. Heartbeats are not recorded.
    pub delivered_at: Option<Wall>,
    pub error: Option<String>,
}

impl Notifications {
    pub(crate) fn view(&self) -> Arc<NotificationsView> {
        self.view.clone()
    }
}

impl Notifications {
    pub(super) fn update_view(&mut self, cluster: &ClusterState, out: &mut Out) {
        let records = cluster.sender_records();
        let newest = progress::newest(&records).filter(|_| !self.targets.is_empty());
        let targets = self.targets.iter().map(|(name, known)| {
            let queue = newest.and_then(|(_, progress)| progress.queues.get(name));
            TargetView {
                name: name.clone(),
                target: known.target.clone(),
                since: known.since,
                queued: queue.map_or(0, |queue| queue.notices.len()),
                delivered_at: queue.and_then(|queue| queue.delivered_at),
                error: queue.and_then(|queue| queue.error.clone()),
            }
        });
        let sender = newest.and_then(|(node, _)| cluster.name_of(node)).cloned();
        let view = NotificationsView { targets: targets.collect(), sender };
        if view == *self.view {
            return;
        }
        let problems = view.targets.iter().filter_map(|TargetView { name, error, .. }| {
            Some(Problem {
                subject: name.to_string(),
                code: ProblemCode::NotificationFailing,
                message: format!("cannot send notifications to this target: {}", error.as_ref()?),
                hint: format!("narun retries the messages that no recipient has; `narun notify test {name}` tries now"),
            })
        });
        (self.problems, self.view) = (problems.collect(), Arc::new(view));
        out.dirty.problems = true;

        // The other targets are notified of a failing one.
        self.wake_at(cluster.now.mono + std::time::Duration::from_millis(1));
    }
}
