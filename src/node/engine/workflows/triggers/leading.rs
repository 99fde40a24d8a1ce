//! The work of the ledger's leader: it queues events, and starts their runs one after the other. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::WorkflowName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::{Mono, Wall};
use narun_ledger_core::command::{Command, Reply};
use narun_ledger_core::event_queue::{EventCursor, EventQueue, QueueChange, QueuePage, QueuedEvent, Source};
use narun_ledger_core::job::JobQuery;
use narun_ledger_core::question::{Answer, HappeningPage, Question};
use narun_ledger_core::workflow_run::WorkflowRunQuery;

use super::causes::Records;
use super::observer::Observer;
use super::{Purpose, Query, RETRY_AFTER, batch};
use crate::ClusterState;
use crate::events::ledger::event_of;
use crate::ledger_calls::Call;
use crate::mutation::Mutation;
use crate::out::Out;

/// The interval between two queries for the ledger's events. A voter responds from memory.
const READ_EVERY: Duration = Duration::from_millis(250);

pub(super) struct Leading {
    /// Distinguishes the responses to this period of leadership from those to earlier ones.
    pub(super) period: u64,
    /// The queue while the ledger's rules have none, and the time before which events belong to an earlier leader.
    local: Option<(EventQueue, Wall)>,
    /// The ledger's events up to here have been read. `None` until the queue has responded.
    cursor: Option<EventCursor>,
    /// Events of the ledger that the queue has yet to accept.
    unqueued: VecDeque<QueuedEvent>,
    done: Vec<(u64, WorkflowName)>,
    /// The change whose response is outstanding.
    sent: Option<QueueChange>,
    send_at: Mono,
    /// When to read the ledger's events, or `None` while a response is outstanding.
    read_at: Option<Mono>,
    /// The oldest events of the queue, without the workflows in `done`.
    first: VecDeque<QueuedEvent>,
    /// The start for the first workflow of the first event.
    attempt: Option<Attempt>,
    attempt_at: Mono,
    /// Whether the queue had no room for the events of the last change.
    pub(super) is_full: bool,
    /// Whether the queue has events that are not in `first`, because another voter has added them.
    is_outdated: bool,
}

struct Attempt {
    queued: QueuedEvent,
    workflow: WorkflowName,
    records: Records,
    /// Whether the run was refused, and its failure is being recorded.
    is_refused: bool,
}

impl Leading {
    /// `local_since` is given while the ledger's rules have no queue.
    pub(super) fn new(period: u64, local_since: Option<Wall>) -> Self {
        Self {
            period,
            local: local_since.map(|since| (EventQueue::default(), since)),
            cursor: None,
            unqueued: VecDeque::new(),
            done: Vec::new(),
            sent: None,
            send_at: Mono::default(),
            read_at: Some(Mono::default()),
            first: VecDeque::new(),
            attempt: None,
            attempt_at: Mono::default(),
            is_full: false,
            is_outdated: false,
        }
    }

    pub(super) fn is_local(&self) -> bool {
        self.local.is_some()
    }

    /// Whether queued events remain, as far as this node knows.
    pub(super) fn is_busy(&self) -> bool {
        !self.first.is_empty() || !self.done.is_empty() || self.sent.is_some()
    }

    pub(super) fn settle(&mut self, cluster: &ClusterState, observer: &mut Observer, out: &mut Out) {
        let now = cluster.now.mono;
        if self.has_change(observer) && self.send_at <= now {
            self.send_change(cluster, observer, out);
        }
        if let Some(cursor) = self.cursor.filter(|_| self.may_read())
            && self.read_at.take_if(|at| *at <= now).is_some()
        {
            // The entry of the cursor may have further events.
            let since = if cursor.count == u32::MAX { cursor.index } else { cursor.index.saturating_sub(1) };
            self.ask(Purpose::Read, Question::Happened { since }, out);
        }
        if self.may_attempt() && self.attempt_at <= now {
            self.begin_attempt(cluster, out);
        }
    }

    pub(super) fn next_deadline(&self, observer: &Observer) -> Option<Mono> {
        let send = self.has_change(observer).then_some(self.send_at);
        let read = self.read_at.filter(|_| self.cursor.is_some() && self.may_read());
        [send, read, self.may_attempt().then_some(self.attempt_at)].into_iter().flatten().min()
    }

    fn has_change(&self, observer: &Observer) -> bool {
        let has_events = !self.unqueued.is_empty() || observer.waiting().next().is_some();
        self.sent.is_none() && (self.cursor.is_none() || self.is_outdated || has_events || !self.done.is_empty())
    }

    fn may_read(&self) -> bool {
        self.unqueued.is_empty()
    }

    fn may_attempt(&self) -> bool {
        self.attempt.is_none() && !self.first.is_empty()
    }

    fn ask(&self, purpose: Purpose, question: Question, out: &mut Out) {
        out.call(Call::Triggers(Query { period: self.period, purpose }), question);
    }

    fn send_change(&mut self, cluster: &ClusterState, observer: &mut Observer, out: &mut Out) {
        let added = batch(observer.waiting().chain(&self.unqueued));
        let change = QueueChange { added, done: self.done.clone() };
        self.sent = Some(change.clone());
        match &mut self.local {
            Some((queue, _)) => {
                let page = queue.change(&change, cluster.now.wall);
                self.changed(cluster, Some(page), observer);
            }
            None => self.ask(Purpose::Change, Question::Propose(Command::QueueEvents(Box::new(change))), out),
        }
    }

    pub(super) fn answered(
        &mut self,
        cluster: &ClusterState,
        purpose: Purpose,
        answer: Answer,
        observer: &mut Observer,
        out: &mut Out,
    ) {
        match (purpose, answer) {
            (Purpose::Change, Answer::Applied { reply: Reply::EventQueue(page), .. }) => {
                self.changed(cluster, Some(*page), observer);
            }
            (Purpose::Change, _) => self.changed(cluster, None, observer),
            (Purpose::Read, Answer::Happened(page)) => self.read(cluster, &page, out),
            (Purpose::Read, _) => self.read_at = Some(cluster.now.mono + RETRY_AFTER),
            (Purpose::Record, Answer::Jobs(mut page)) => {
                let Some(attempt) = &mut self.attempt else { return };
                attempt.records.job = page.jobs.pop();
                match attempt.records.job.as_ref().and_then(|job| job.new.step) {
                    Some(step) => self.find_run(step.workflow_run.to_string(), out),
                    None => self.start(cluster, None, out),
                }
            }
            (Purpose::Record, Answer::WorkflowRuns(mut page)) => {
                let Some(attempt) = &mut self.attempt else { return };
                attempt.records.run = page.workflow_runs.pop().map(|run| run.new);
                self.start(cluster, None, out);
            }
            // Without the records, a workflow could trigger itself.
            (Purpose::Record, _) => (self.attempt, self.attempt_at) = (None, cluster.now.mono + RETRY_AFTER),
            (Purpose::Slots | Purpose::Orphans, _) => {}
        }
    }

    /// Applies the queue's response to the outstanding change. `None` means that the outcome is unknown.
    fn changed(&mut self, cluster: &ClusterState, page: Option<QueuePage>, observer: &mut Observer) {
        let Some(sent) = self.sent.take() else { return };
        let is_complete = page.as_ref().is_some_and(|page| page.accepted as usize == sent.added.len());
        self.send_at = cluster.now.mono + if is_complete { Duration::ZERO } else { RETRY_AFTER };
        let Some(page) = page else { return };
        (self.is_full, self.is_outdated) = (!is_complete, false);
        for accepted in sent.added.iter().take(page.accepted as usize) {
            match accepted.source {
                Source::Ledger(_) => _ = self.unqueued.pop_front(),
                Source::View(..) => observer.forget(accepted.id),
            }
        }
        self.cursor.get_or_insert(page.cursor);
        self.done.drain(..sent.done.len());
        self.first = page.first.into();
        self.remove_done();
    }

    fn remove_done(&mut self) {
        for queued in &mut self.first {
            queued.workflows.retain(|name| !self.done.iter().any(|(id, done)| *id == queued.id && done == name));
        }
        self.first.retain(|queued| !queued.workflows.is_empty());
    }

    fn read(&mut self, cluster: &ClusterState, page: &HappeningPage, out: &mut Out) {
        let (view, since) = (cluster.view(), self.local.as_ref().map(|(_, since)| *since));
        for entry in page.told.chunk_by(|one, next| one.index == next.index) {
            for (happening, count) in entry.iter().zip(1..) {
                let (cursor, event) = (EventCursor { index: happening.index, count }, event_of(&view, happening));
                // An event of a paused workflow moves the cursor, so that the next leader does not read it again.
                let is_wanted =
                    cluster.workflows.values().any(|it| it.listens_to(&event.kind) && event.at >= it.file.at);
                if is_wanted && Some(cursor) > self.cursor && Some(event.at) >= since {
                    let (source, workflows) = (Source::Ledger(cursor), cluster.triggered_by(&event));
                    self.unqueued.push_back(QueuedEvent {
                        id: out.rng.random(),
                        source,
                        event,
                        workflows,
                        unseen_since: None,
                    });
                }
            }
        }
        self.cursor = self.cursor.max(Some(EventCursor { index: page.upto, count: u32::MAX }));
        self.is_outdated = page.has_queued_events && !self.is_local() && !self.is_busy();
        self.read_at = Some(cluster.now.mono + if page.told.is_empty() { READ_EVERY } else { Duration::ZERO });
    }

    fn begin_attempt(&mut self, cluster: &ClusterState, out: &mut Out) {
        let Some((queued, workflow)) = self.first.front().and_then(|it| Some((it, it.workflows.first()?))) else {
            return;
        };
        let (queued, workflow, event) = (queued.clone(), workflow.clone(), queued.event.clone());
        self.attempt = Some(Attempt { queued, workflow, records: Records::default(), is_refused: false });
        match event.run {
            Some(id) if event.kind == "job-ended" => {
                let query = JobQuery { id: Some(id), limit: 1, ..JobQuery::default() };
                self.ask(Purpose::Record, Question::Jobs(query), out);
            }
            Some(id) if event.kind.starts_with("workflow-") => self.find_run(id, out),
            _ => self.start(cluster, None, out),
        }
    }

    fn find_run(&self, id: String, out: &mut Out) {
        let query = WorkflowRunQuery { id: Some(id), limit: 1, ..WorkflowRunQuery::default() };
        self.ask(Purpose::Record, Question::WorkflowRuns(query), out);
    }

    /// Starts the run of the present attempt or, with a `refusal`, records it as failed.
    fn start(&mut self, cluster: &ClusterState, refusal: Option<Refusal>, out: &mut Out) {
        let Some(attempt) = &mut self.attempt else { return };
        let Some(mut start) = cluster.start_for(&attempt.queued, &attempt.workflow, &attempt.records) else {
            return self.end_attempt();
        };
        if let Some(refusal) = refusal {
            (attempt.is_refused, start.inputs) = (true, Err(refusal.message));
        }
        out.mutate(Mutation::StartTriggered(Some(self.period), Box::new(start)));
    }

    pub(super) fn started(&mut self, cluster: &ClusterState, outcome: Result<(), Refusal>, out: &mut Out) {
        let Some(attempt) = &self.attempt else { return };
        match outcome {
            Err(Refusal { code: RefusalCode::Unavailable | RefusalCode::Limit, .. }) => {
                (self.attempt, self.attempt_at) = (None, cluster.now.mono + RETRY_AFTER);
            }
            Err(refusal) if !attempt.is_refused => self.start(cluster, Some(refusal), out),
            _ => self.end_attempt(),
        }
    }

    fn end_attempt(&mut self) {
        self.done.extend(self.attempt.take().map(|attempt| (attempt.queued.id, attempt.workflow)));
        self.remove_done();
    }
}

#[cfg(test)]
mod tests {
    use narun_ledger_core::event_queue::{Event, QUEUED_MAX};

    use super::*;
    use crate::tests::Node;

    #[test]
    fn a_full_queue_is_reported_until_it_has_accepted_every_event() {
        let (node, name) = (Node::founder(), WorkflowName::new("w").unwrap());
        let (mut leading, mut observer) = (Leading::new(1, Some(Wall(0))), Observer::default());
        leading.unqueued.extend((1..=QUEUED_MAX as u64 + 1).map(|id| QueuedEvent {
            id,
            source: Source::Ledger(EventCursor { index: id, count: 1 }),
            event: Event::default(),
            workflows: vec![name.clone()],
            unseen_since: None,
        }));
        leading.send_change(&node.engine.cluster, &mut observer, &mut Out::default());
        assert_eq!((leading.is_full, leading.unqueued.len()), (true, 1));
        leading.done.push((1, name));
        leading.send_change(&node.engine.cluster, &mut observer, &mut Out::default());
        assert_eq!((leading.is_full, leading.unqueued.len()), (false, 0));
    }
}
