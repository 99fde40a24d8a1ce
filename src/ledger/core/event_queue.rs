//! The queue of events that have yet to start their workflow runs. Pure.
//!
//! The voters' engines add events, and the leader removes them once their runs exist. Every change can be repeated, by
//! the same node or by another, so an event is queued once however often it is reported.

use std::collections::VecDeque;
use std::time::Duration;

use narun_core::ids::{NodeKey, WorkflowName};
use narun_core::time::Wall;

/// Maximum number of queued events: as many as the ledger has open runs. Further events wait with their observer.
pub const QUEUED_MAX: usize = 1_000;

/// Maximum number of events in a reply.
const PAGE_MAX: usize = 16;

/// How many events of views are remembered, so that a new leader does not add them again.
const RECENT_MAX: usize = 2_000;

/// How many observers of one event are remembered: every voter, before and after a restart.
const REPORTS_MAX: usize = 10;

/// How long after an event was queued another node may observe the same one.
pub const SAME_WITHIN: Duration = Duration::from_secs(60);

/// That limit for an event that names its revision or run, and so cannot be mistaken for a later one.
const NAMED_SAME_WITHIN: Duration = Duration::from_secs(3_600);

/// An event of the cluster. The API's type of the same name describes the fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Event {
    #[n(0)]
    pub at: Wall,
    #[n(1)]
    pub kind: String,
    #[n(2)]
    pub subject: String,
    #[n(3)]
    pub message: String,
    #[n(4)]
    pub node: Option<String>,
    #[n(5)]
    pub service: Option<String>,
    #[n(6)]
    pub revision: Option<u32>,
    #[n(7)]
    pub run: Option<String>,
    #[n(8)]
    pub state: Option<String>,
    #[n(9)]
    pub exit_code: Option<i32>,
    #[n(10)]
    pub signal: Option<i32>,
}

/// A place among the ledger's own events: after the first `count` events of the log entry `index`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
pub struct EventCursor {
    #[n(0)]
    pub index: u64,
    #[n(1)]
    pub count: u32,
}

/// Where an event was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Source {
    /// In the ledger, just before this place.
    #[n(0)]
    Ledger(#[n(0)] EventCursor),
    /// Between two views of this node, in the process with this boot counter.
    #[n(1)]
    View(#[n(0)] NodeKey, #[n(1)] u64),
}

/// An event, with the workflows whose runs it has yet to start.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct QueuedEvent {
    /// Random. With a workflow's name, it is the idempotency key of that workflow's run.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub source: Source,
    #[n(2)]
    pub event: Event,
    #[n(3)]
    pub workflows: Vec<WorkflowName>,
    /// Since when its observer was down or perhaps cut off, if it was. The event may be that old.
    #[n(4)]
    pub unseen_since: Option<Wall>,
}

/// A change of the queue. An empty change reads it.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct QueueChange {
    #[n(0)]
    pub added: Vec<QueuedEvent>,
    /// The IDs of events, each with a workflow that needs no further attempt.
    #[n(1)]
    pub done: Vec<(u64, WorkflowName)>,
}

/// The queue after a change.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct QueuePage {
    /// How many of the added events are dealt with. The queue had no room for the others.
    #[n(0)]
    pub accepted: u32,
    #[n(1)]
    pub cursor: EventCursor,
    /// The oldest events.
    #[n(2)]
    pub first: Vec<QueuedEvent>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct EventQueue {
    /// The ledger's events up to here are dealt with.
    #[n(0)]
    cursor: EventCursor,
    #[n(1)]
    queued: VecDeque<QueuedEvent>,
    #[n(2)]
    recent: VecDeque<Recent>,
    /// Whether a leader has used the queue, which shows that workflows have event triggers.
    #[cbor(n(3), default)]
    is_used: bool,
}

/// An event of views that was queued.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
struct Recent {
    /// The ID under which each observer has reported it.
    #[n(0)]
    reports: Vec<(u64, Source)>,
    #[n(1)]
    fingerprint: u64,
    /// When it was queued. Other nodes may learn of it only then, if its observer was cut off.
    #[n(2)]
    at: Wall,
}

impl Event {
    /// A hash of the event that does not depend on its observer.
    fn fingerprint(&self) -> u64 {
        let encoded = minicbor::to_vec(Self { at: Wall(0), ..self.clone() }).expect("encoding into memory cannot fail");
        u64::from_le_bytes(*blake3::hash(&encoded).as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

impl EventQueue {
    /// An empty queue that ignores the events of the log entries up to `index`.
    pub fn after(index: u64) -> Self {
        Self { cursor: EventCursor { index, count: u32::MAX }, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// The first log index whose events a leader may have yet to add.
    pub fn needs_events_from(&self) -> Option<u64> {
        self.is_used.then_some(self.cursor.index)
    }

    pub fn change(&mut self, change: &QueueChange, now: Wall) -> QueuePage {
        self.is_used = true;
        for (id, workflow) in &change.done {
            if let Some(queued) = self.queued.iter_mut().find(|queued| queued.id == *id) {
                queued.workflows.retain(|name| name != workflow);
            }
        }
        self.queued.retain(|queued| !queued.workflows.is_empty());
        let mut accepted = 0;
        for added in &change.added {
            if self.queued.len() >= QUEUED_MAX {
                break;
            }
            if self.record(added, now) && !added.workflows.is_empty() {
                self.queued.push_back(added.clone());
            }
            accepted += 1;
        }
        QueuePage { accepted, cursor: self.cursor, first: self.queued.iter().take(PAGE_MAX).cloned().collect() }
    }

    /// Remembers an event, and returns whether it is new.
    fn record(&mut self, added: &QueuedEvent, now: Wall) -> bool {
        let QueuedEvent { id, source, event, .. } = added;
        if let Source::Ledger(cursor) = *source {
            let is_new = cursor > self.cursor;
            self.cursor = self.cursor.max(cursor);
            return is_new;
        }
        if self.recent.iter().flat_map(|known| &known.reports).any(|(known, _)| known == id) {
            return false;
        }
        let report = Recent { reports: vec![(*id, *source)], fingerprint: event.fingerprint(), at: now.max(event.at) };
        let within = if event.revision.is_some() || event.run.is_some() { NAMED_SAME_WITHIN } else { SAME_WITHIN };
        let earliest = added.unseen_since.map_or(event.at, |since| since.min(event.at));
        // An observer reports an event once, so its next such event counts as new.
        let is_same = |known: &&mut Recent| {
            known.fingerprint == report.fingerprint
                && earliest.since(known.at) <= within
                && known.reports.iter().all(|(_, reporter)| reporter != source)
        };
        if let Some(known) = self.recent.iter_mut().find(is_same) {
            known.reports.drain(..known.reports.len().saturating_sub(REPORTS_MAX - 1));
            known.reports.push((*id, *source));
            return false;
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(report);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: u64, source: Source, seconds: u64) -> QueuedEvent {
        let event = Event { at: Wall(seconds * 1_000), kind: "node-down".into(), ..Event::default() };
        QueuedEvent {
            id,
            source,
            event,
            workflows: vec!["a".parse().unwrap(), "b".parse().unwrap()],
            unseen_since: None,
        }
    }

    fn add(queue: &mut EventQueue, added: impl IntoIterator<Item = QueuedEvent>) -> Vec<u64> {
        let page = queue.change(&QueueChange { added: added.into_iter().collect(), done: Vec::new() }, Wall(0));
        page.first.iter().map(|queued| queued.id).collect()
    }

    #[test]
    fn an_event_of_the_ledger_is_queued_once() {
        let at = |id, index, count| event(id, Source::Ledger(EventCursor { index, count }), 0);
        let mut queue = EventQueue::after(4);
        assert_eq!(add(&mut queue, [at(1, 4, 1), at(2, 5, 1)]), [2]);
        assert_eq!(add(&mut queue, [at(3, 5, 1), at(4, 5, 2)]), [2, 4]);
    }

    #[test]
    fn a_new_leader_adds_only_the_events_that_the_old_one_has_missed() {
        let seen = |id, node, seconds| event(id, Source::View(NodeKey([node; 32]), 1), seconds);
        let mut queue = EventQueue::default();
        assert_eq!(add(&mut queue, [seen(1, 1, 10), seen(1, 1, 10), seen(2, 1, 20)]), [1, 2]);
        let later = [seen(3, 2, 11), seen(4, 2, 21), seen(5, 2, 30)];
        assert_eq!(add(&mut queue, later.clone()), [1, 2, 5]);
        assert_eq!(add(&mut queue, later), [1, 2, 5]);
        assert_eq!(add(&mut queue, [seen(6, 3, 100)]), [1, 2, 5, 6]);
        assert_eq!(add(&mut queue, [QueuedEvent { unseen_since: Some(Wall(0)), ..seen(7, 4, 9_000) }]), [1, 2, 5, 6]);
        let cut_off = QueuedEvent { unseen_since: Some(Wall(8_000_000)), ..seen(8, 5, 9_000) };
        assert_eq!(add(&mut queue, [cut_off]), [1, 2, 5, 6, 8]);
    }

    #[test]
    fn an_event_recurs_after_several_voters_have_reported_it() {
        let seen = |id, node, seconds| event(id, Source::View(NodeKey([node; 32]), 1), seconds);
        let reports = [seen(1, 1, 10), seen(2, 2, 10), seen(3, 3, 10), seen(4, 2, 20)];
        assert_eq!(add(&mut EventQueue::default(), reports), [1, 4]);
    }

    #[test]
    fn a_full_queue_accepts_an_event_once_all_runs_of_another_have_started() {
        let at = |index| event(index, Source::Ledger(EventCursor { index, count: 1 }), 0);
        let mut queue = EventQueue::default();
        add(&mut queue, (1..=QUEUED_MAX as u64).map(at));
        for (workflow, accepted) in [("a", 0), ("b", 1)] {
            let change = QueueChange { added: vec![at(5_000)], done: vec![(1, workflow.parse().unwrap())] };
            assert_eq!(queue.change(&change, Wall(0)).accepted, accepted);
        }
    }
}
