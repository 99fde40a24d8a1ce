//! The work of the other voters: they queue the events that a failed leader has left. Pure.

use narun_core::time::Mono;
use narun_ledger_core::command::{Command, Reply};
use narun_ledger_core::event_queue::QueueChange;
use narun_ledger_core::question::{Answer, Question};

use super::observer::Observer;
use super::{Purpose, Query, RETRY_AFTER, batch};
use crate::ledger_calls::Call;
use crate::out::Out;

#[derive(Default)]
pub(super) struct Following {
    /// The IDs of the events in the change whose response is outstanding.
    sent: Option<Vec<u64>>,
    send_at: Mono,
}

impl Following {
    pub(super) fn next_deadline(&self, observer: &Observer) -> Option<Mono> {
        (self.sent.is_none() && observer.orphaned().next().is_some()).then_some(self.send_at)
    }

    pub(super) fn settle(&mut self, now: Mono, observer: &Observer, out: &mut Out) {
        if self.next_deadline(observer).is_some_and(|at| at <= now) {
            let change = QueueChange { added: batch(observer.orphaned()), done: Vec::new() };
            self.sent = Some(change.added.iter().map(|queued| queued.id).collect());
            let query = Query { period: 0, purpose: Purpose::Orphans };
            out.call(Call::Triggers(query), Question::Propose(Command::QueueEvents(Box::new(change))));
        }
    }

    pub(super) fn answered(&mut self, now: Mono, answer: &Answer, observer: &mut Observer) {
        let sent = self.sent.take().unwrap_or_default();
        let accepted = match answer {
            Answer::Applied { reply: Reply::EventQueue(page), .. } => page.accepted as usize,
            _ => 0,
        };
        sent.iter().take(accepted).for_each(|id| observer.forget(*id));
        self.send_at = if accepted == sent.len() { now } else { now + RETRY_AFTER };
    }
}
