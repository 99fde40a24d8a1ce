//! Evidence about members from this node's own connections, and the direct queries sent over them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::backoff::doubled;
use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use super::Believed;

/// How long after the last connection to a member breaks before that counts as evidence. The transport reconnects
/// within this time if the member responds.
pub(super) const BROKEN_WINDOW: Duration = Duration::from_secs(1);

/// Initial retry interval of a query: far above the normal response time.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Maximum retry interval. A process may hang for a long time, and must be notified within this time after it recovers.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(16);

/// An open query to a connected member that is not known to be healthy.
#[derive(Clone, Debug)]
struct Question {
    /// What other nodes report about the member, if that is worse than what this node believes.
    said: Option<Believed>,
    due: Mono,
    wait: Duration,
}

/// The connections of one node.
#[derive(Default, Debug)]
pub(super) struct Links {
    standing: BTreeSet<NodeKey>,
    broken: BTreeMap<NodeKey, Mono>,
    questions: BTreeMap<NodeKey, Question>,
}

impl Links {
    /// Whether the member is connected.
    pub(super) fn stands(&self, key: &NodeKey) -> bool {
        self.standing.contains(key)
    }

    pub(super) fn connected(&self) -> Vec<NodeKey> {
        self.standing.iter().copied().collect()
    }

    pub(super) fn connect(&mut self, key: NodeKey) {
        self.broken.remove(&key);
        self.standing.insert(key);
    }

    /// Records that the last connection to a member closed. That is evidence only if it `was_kept`.
    pub(super) fn break_off(&mut self, now: Mono, key: NodeKey, was_kept: bool) {
        self.questions.remove(&key);
        if self.standing.remove(&key) && was_kept {
            self.broken.insert(key, now);
        }
    }

    /// Forgets a removed member.
    pub(super) fn forget(&mut self, key: &NodeKey) {
        self.standing.remove(key);
        self.broken.remove(key);
        self.questions.remove(key);
    }

    /// Returns the members that did not reconnect within the window. Returns none if more connections are broken than
    /// intact: then this node is more likely the one that is cut off, and probing decides.
    pub(super) fn take_missing(&mut self, now: Mono) -> Vec<NodeKey> {
        let over = |at: &Mono| now.since(*at) >= BROKEN_WINDOW;
        if !self.broken.values().any(over) {
            return Vec::new();
        }
        if self.broken.len() > self.standing.len() {
            self.broken.clear();
            return Vec::new();
        }
        self.broken.extract_if(.., |_, at| over(at)).map(|(key, _)| key).collect()
    }

    /// Restarts the window of every broken connection, because this node was stalled and may have missed events.
    pub(super) fn postpone(&mut self, now: Mono) {
        for at in self.broken.values_mut() {
            *at = now;
        }
    }

    /// Starts to query a connected member about its state, until [`Links::settle`]. `said` is what other nodes report
    /// about the member.
    pub(super) fn question(&mut self, now: Mono, key: NodeKey, said: Option<Believed>) {
        if !self.standing.contains(&key) {
            return;
        }
        let begun = Question { said: None, due: now, wait: ASK_AGAIN };
        let question = self.questions.entry(key).or_insert(begun);
        if said.as_ref().is_some_and(|said| question.said.as_ref().is_none_or(|known| said.outweighs(known))) {
            *question = Question { said, due: now, wait: ASK_AGAIN };
        }
    }

    /// Like `question`, but delays the first query by one retry interval, in case the member reports its state
    /// unprompted.
    pub(super) fn question_later(&mut self, now: Mono, key: NodeKey) {
        if self.standing.contains(&key) {
            let begun = Question { said: None, due: now + ASK_AGAIN, wait: ASK_AGAIN };
            self.questions.entry(key).or_insert(begun);
        }
    }

    /// Records that a member is alive with the given boot ID and incarnation. Stops querying it, unless that does not
    /// refute what other nodes report.
    pub(super) fn settle(&mut self, key: &NodeKey, believed: &Believed) {
        let open = |question: &Question| question.said.as_ref().is_some_and(|said| !believed.refutes(said));
        if !self.questions.get(key).is_some_and(open) {
            self.questions.remove(key);
        }
    }

    /// Returns the members to query now, each with what other nodes report about it.
    pub(super) fn take_questions(&mut self, now: Mono) -> Vec<(NodeKey, Option<Believed>)> {
        let mut asked = Vec::new();
        for (key, question) in self.questions.iter_mut().filter(|(_, question)| question.due <= now) {
            question.due = now + question.wait;
            question.wait = doubled(question.wait, 1, ASK_AGAIN_MAX);
            asked.push((*key, question.said));
        }
        asked
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        let missing = self.broken.values().map(|at| *at + BROKEN_WINDOW).min();
        let question = self.questions.values().map(|question| question.due).min();
        [missing, question].into_iter().flatten().min()
    }
}
