//! Tracks whether the ledger responds to this node. Without the ledger, nothing fires here. Pure.

use std::time::Duration;

use narun_core::time::{Mono, Now, Wall};
use narun_ledger_core::question::Answer;

/// How long the ledger may be silent before that is reported. An election takes a second or two.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// When the ledger last responded.
#[derive(Debug)]
pub(super) struct Firing {
    heard: Mono,
    /// The state that was last reported.
    is_silent: bool,
}

impl Firing {
    pub(super) fn new(now: Mono) -> Self {
        Self { heard: now, is_silent: false }
    }

    /// Records a response.
    pub(super) fn heard(&mut self, now: Now, answer: &Answer) {
        match answer {
            Answer::NotLeader { .. } | Answer::Unknown | Answer::NotAllowed => {}
            _ => self.heard = now.mono,
        }
    }

    /// Returns true if the ledger has become silent or has started responding again.
    pub(super) fn settle(&mut self, now: Mono) -> bool {
        let is_silent = now.since(self.heard) >= SILENCE_MAX;
        std::mem::replace(&mut self.is_silent, is_silent) != is_silent
    }

    pub(super) fn is_silent(&self) -> bool {
        self.is_silent
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        (!self.is_silent).then_some(self.heard + SILENCE_MAX)
    }

    /// Since when the ledger has been silent, if it is.
    pub(super) fn silent_since(&self, now: Now) -> Option<Wall> {
        self.is_silent.then(|| Wall(now.wall.0.saturating_sub(millis(now.mono.since(self.heard)))))
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
