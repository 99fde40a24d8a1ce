//! Collects the events of this node's views until the ledger has them. Pure.
//!
//! Every voter does this, because the leader may fail before it has reported an event.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::NodeKey;
use narun_core::time::{Mono, Wall};
use narun_ledger_core::event_queue::{Event, QueuedEvent, SAME_WITHIN, Source};

use crate::ClusterState;
use crate::events::changes::Changes;
use crate::out::Out;
use crate::view::View;

/// The pause between two comparisons of the view. Faster changes are coalesced.
const COMPARE_EVERY: Duration = Duration::from_millis(100);

/// How long an event is kept while another node leads. With less than [`SAME_WITHIN`], the ledger would take this
/// node's next such event for the one that it has dropped.
const KEPT_FOR: Duration = SAME_WITHIN.saturating_mul(2);

/// Maximum number of events that wait for the ledger. Beyond it, the oldest start no run.
pub(super) const WAITING_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Observer {
    /// The view of the last comparison. `None` while this node does not observe.
    compared: Option<(Arc<View>, Changes)>,
    compare_at: Mono,
    /// Whether the node had caught up with the cluster at the time of that view.
    was_caught_up: bool,
    /// The leader at the last observation, and when its process has started.
    leader: Option<(NodeKey, Option<Wall>)>,
    /// When this node last knew a leader.
    led_at: Wall,
    waiting: VecDeque<Observed>,
}

struct Observed {
    queued: QueuedEvent,
    /// Since when another node has been in charge of the event.
    covered_since: Option<Mono>,
    /// Whether this node knew no leader at the time, and may thus have been cut off.
    was_leaderless: bool,
    /// Whether this node was catching up after a start.
    is_late: bool,
    /// Whether the leader of its time has failed or there was none, so that this node reports it to the next one.
    is_orphaned: bool,
}

impl Observer {
    pub(super) fn observe(&mut self, cluster: &ClusterState, out: &mut Out) {
        let (now, view, leader) = (cluster.now, cluster.view(), cluster.runs.leader());
        self.was_caught_up |=
            cluster.caught_up && self.compared.as_ref().is_none_or(|(before, _)| Arc::ptr_eq(before, &view));
        let (before, changes) = self.compared.get_or_insert_with(|| (view.clone(), Changes::since(&view)));
        if !Arc::ptr_eq(before, &view) && self.compare_at <= now.mono {
            let events = changes.between(before, &view, now.wall);
            let is_late = !std::mem::replace(&mut self.was_caught_up, cluster.caught_up);
            (*before, self.compare_at) = (view, now.mono + COMPARE_EVERY);
            for event in events {
                // A node that has just started sees every member come up.
                if (is_late && event.kind == "node-up") || self.ends_doubtful_outage(&event) {
                    continue;
                }
                let (workflows, source) = (cluster.triggered_by(&event), Source::View(cluster.me, cluster.boot));
                // An outage without workflows is kept too, because it shows whether the next `node-up` is news.
                if !workflows.is_empty() || (is_outage(&event) && leader.is_none()) {
                    let was_leaderless = leader.is_none();
                    let unseen_since = if is_late { Some(Wall(0)) } else { was_leaderless.then_some(self.led_at) };
                    let queued = QueuedEvent { id: out.rng.random(), source, event, workflows, unseen_since };
                    let (covered_since, is_orphaned) = (None, false);
                    self.waiting.push_back(Observed { queued, covered_since, was_leaderless, is_late, is_orphaned });
                }
            }
            self.waiting.drain(..self.waiting.len().saturating_sub(WAITING_MAX));
        }
        // A leader that restarts quickly may be elected again, so its key alone does not show the change.
        let process = leader.map(|leader| (leader, cluster.reports.facts(&leader).map(|facts| facts.started_at)));
        if std::mem::replace(&mut self.leader, process) != process {
            // Only the leader judges the health of members, because this node may have been cut off.
            let is_certain = |it: &&mut Observed| !it.is_late && !is_about_health(&it.queued.event);
            self.waiting.iter_mut().filter(is_certain).for_each(|it| it.is_orphaned = true);
        }
        if leader.is_some() {
            self.led_at = now.wall;
        }
        if leader.is_some_and(|leader| leader != cluster.me) {
            let is_recent = |it: &mut Observed| now.mono.since(*it.covered_since.get_or_insert(now.mono)) < KEPT_FOR;
            self.waiting.retain_mut(|it| is_recent(it) || it.is_orphaned);
        }
    }

    /// The events that the leader may not have observed, oldest first.
    pub(super) fn orphaned(&self) -> impl Iterator<Item = &QueuedEvent> {
        self.waiting.iter().filter(|it| it.is_orphaned).map(|it| &it.queued)
    }

    /// Lets all events expire, for a ledger that has no queue.
    pub(super) fn abandon_orphans(&mut self) {
        self.waiting.iter_mut().for_each(|it| it.is_orphaned = false);
    }

    /// A node that is cut off sees all others fail. If `event` ends an outage that this node has observed without a
    /// leader, this forgets the outage and returns true.
    fn ends_doubtful_outage(&mut self, event: &Event) -> bool {
        let is_its_outage = |it: &Observed| is_outage(&it.queued.event) && it.queued.event.node == event.node;
        let is_doubtful =
            event.kind == "node-up" && self.waiting.iter().any(|it| it.was_leaderless && is_its_outage(it));
        if is_doubtful {
            self.waiting.retain(|it| !is_its_outage(it));
        }
        is_doubtful
    }

    pub(super) fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let (before, _) = self.compared.as_ref()?;
        (!Arc::ptr_eq(before, &cluster.view())).then_some(self.compare_at)
    }

    /// The events for the queue, oldest first.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &QueuedEvent> {
        self.waiting.iter().map(|it| &it.queued)
    }

    /// Forgets an event that the queue has accepted.
    pub(super) fn forget(&mut self, id: u64) {
        self.waiting.retain(|it| it.queued.id != id);
    }

    /// Forgets the events that another leader may have handled, for a queue that cannot tell.
    pub(super) fn forget_uncertain(&mut self) {
        self.waiting.retain(|it| it.covered_since.is_none() && !it.is_late);
    }
}

fn is_outage(event: &Event) -> bool {
    matches!(event.kind.as_str(), "node-suspect" | "node-down")
}

fn is_about_health(event: &Event) -> bool {
    is_outage(event) || event.kind == "node-up"
}
