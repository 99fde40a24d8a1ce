//! This node's session with the ledger: opening, renewing, and reopening it after a loss. Pure.

use std::time::Duration;

use narun_core::time::{Mono, Now};

use super::{Act, Runner, Topic};
use crate::command::{Command, Reply, SessionId};
use crate::leader::SESSION_TTL;
use crate::question::{Answer, Question};

/// Four renewals per session TTL.
const RENEW_EVERY: Duration = Duration::from_millis(500);

/// Replaces [`RENEW_EVERY`] for a spare node that holds nothing. If its session expires, nothing is lost.
const SPARE_RENEW_EVERY: Duration = Duration::from_secs(1);

/// How long a session is guaranteed to last, counted from when a successful renewal was sent. The leader counts the
/// full TTL from when it received the renewal. Half a second is reserved for whatever must stop before the session
/// ends.
const SURE_FOR: Duration = SESSION_TTL.saturating_sub(Duration::from_millis(500));

/// Delay before retrying a request that found no leader: about the duration of an election.
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(250);

/// A renewal that took this long probably waited for an election. The next one is sent after [`ASK_AGAIN`], by when the
/// new leader has moved the leases of the old one.
const SLOW_RENEWAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct SessionRenewal {
    boot_id: u64,
    id: Option<SessionId>,
    /// When to open or renew the session. `None` while that request is in flight.
    due: Option<Mono>,
    /// Whether to renew again as soon as the renewal in flight completes.
    is_hurried: bool,
    /// This node is leaving and opens no new session.
    is_closed: bool,
    /// See [`Runner::set_spare`].
    is_spare: bool,
    /// When the last successful renewal was sent.
    renewed: Option<Mono>,
    /// The number of the last renewal sent, and of the last successful one.
    rounds: u64,
    answered: u64,
}

impl SessionRenewal {
    pub(super) fn new(boot_id: u64) -> Self {
        Self {
            boot_id,
            id: None,
            due: Some(Mono(0)),
            is_hurried: false,
            is_closed: false,
            is_spare: false,
            renewed: None,
            rounds: 0,
            answered: 0,
        }
    }

    /// `None` if this node has no session, as far as it knows.
    pub(super) fn id(&self) -> Option<SessionId> {
        self.id
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.due.filter(|_| !self.is_closed)
    }

    /// The number of the last successful renewal.
    pub(super) fn answered(&self) -> u64 {
        self.answered
    }

    /// The number of the next renewal to be sent.
    pub(super) fn next_round(&self) -> u64 {
        self.rounds + 1
    }

    /// Renews the session immediately, or right after the renewal in flight, because the response is needed soon.
    pub(super) fn hurry(&mut self) {
        self.is_hurried = true;
        self.due = self.due.map(|_| Mono(0));
    }

    /// Ends the session permanently, and returns its ID if it was open.
    pub(super) fn close(&mut self) -> Option<SessionId> {
        self.is_closed = true;
        self.due = None;
        self.renewed = None;
        self.id.take()
    }

    /// See [`Runner::sure_until`].
    pub(super) fn sure_until(&self) -> Option<Mono> {
        self.id.and(self.renewed).map(|asked| asked + SURE_FOR)
    }

    /// The last moment at which the session is known to have been renewed, for a grant requested at `asked`. A claim
    /// does not renew the session, so it may expire less than its TTL after the claim.
    pub(super) fn confirmed(&self, asked: Mono) -> Mono {
        self.renewed.map_or(Mono(0), |renewed| renewed.min(asked))
    }

    /// Handles the ledger's report that the session has ended.
    pub(super) fn lose(&mut self) {
        self.id = None;
        self.hurry();
    }
}

impl Runner {
    /// Sets whether this node is *spare*: it is not about to get a lease, and may renew its session less often.
    pub fn set_spare(&mut self, is_spare: bool) {
        self.session.is_spare = is_spare;
    }

    fn holds_nothing(&self) -> bool {
        self.cron_jobs.is_empty() && self.singletons.is_empty() && self.attempts.is_empty() && self.jobs.is_empty()
    }

    pub(super) fn settle_session(&mut self, now: Now, acts: &mut Vec<Act>) {
        if self.session.is_closed || self.session.due.is_none_or(|due| due > now.mono) {
            return;
        }
        (self.session.due, self.session.is_hurried) = (None, false);
        match self.session.id {
            None => {
                let attempts = self.adoptable().chain(self.jobs.adoptable()).collect();
                let open = Command::Open { node: self.me, boot_id: self.session.boot_id, attempts };
                self.ask(Topic::Open, Question::Propose(open), acts);
            }
            Some(session) => {
                self.session.rounds += 1;
                let (offer, known) = self.jobs.ask(self.known);
                let question = Question::Renew { session, known, wall: now.wall, offer };
                self.ask(Topic::Renew(now.mono), question, acts);
            }
        }
    }

    pub(super) fn open_answered(&mut self, now: Now, answer: &Answer) {
        if let Answer::Applied { reply: Reply::Opened(id), .. } = answer {
            self.session.id = Some(*id);
            self.jobs.session_opened(*id);
            // A new session holds different leases, so the first renewal requests the complete state.
            self.known = 0;
            self.session.renewed = None;
            self.session.due = Some(now.mono);
        } else {
            self.session.due = Some(now.mono + ASK_AGAIN);
        }
    }

    pub(super) fn renewal_answered(&mut self, now: Now, asked: Mono, answer: Answer) {
        let next = match answer {
            Answer::Renewed(update) => {
                // Only one renewal is in flight at a time, so this is the response to the last one.
                self.session.answered = self.session.rounds;
                self.session.renewed = Some(asked);
                self.skew.take(now.mono, asked, update.clock_ahead_ms);
                self.take_update(asked, *update);
                if self.session.is_hurried {
                    Duration::ZERO
                } else if self.session.is_spare && self.holds_nothing() {
                    SPARE_RENEW_EVERY
                } else if now.mono.since(asked) >= SLOW_RENEWAL {
                    ASK_AGAIN
                } else {
                    RENEW_EVERY
                }
            }
            Answer::NoSession => {
                self.session.id = None;
                Duration::ZERO
            }
            _ => ASK_AGAIN,
        };
        self.session.due = Some(now.mono + next);
    }
}
