//! Tracks which sessions are alive. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::time::Mono;

use super::is_to_propose;
use crate::command::{Command, SessionId};
use crate::machine::Machine;
use crate::rules::Rules;

/// How long a session lasts without a renewal. Four renewals may be lost or late before a node loses its leases, and a
/// failed node blocks its cron jobs for at most two seconds.
pub const SESSION_TTL: Duration = Duration::from_secs(2);

/// Replaces [`SESSION_TTL`] from [`Rules::V0_14`] on for a session that holds a singleton, which is killed before its
/// session ends. No renewal succeeds for up to four seconds after the leader has fallen silent.
pub const SINGLETON_TTL: Duration = Duration::from_secs(6);

/// Gap between beats after which this host counts as having been paused: two and a half intervals. It read no renewals
/// during the pause, so missing ones are not the nodes' fault.
const STALL: Duration = Duration::from_millis(500);

/// When each session was last renewed.
#[derive(Debug)]
pub(super) struct Renewals {
    sessions: BTreeMap<SessionId, Renewal>,
    /// The value of [`Machine::sessions_changed`] when the sessions were last compared.
    followed: Option<u64>,
    /// When this host was last known to be running.
    beat: Mono,
}

#[derive(Debug)]
struct Renewal {
    renewed: Mono,
    /// Whether [`SESSION_TTL`] has passed since then. The session then keeps only what no other can take.
    is_late: bool,
    /// When closing the session was last proposed.
    closing: Option<Mono>,
    /// Whether the node fell silent as the previous leader, and has not renewed since.
    is_silent: bool,
}

impl Renewal {
    fn at(renewed: Mono) -> Self {
        Self { renewed, is_late: false, closing: None, is_silent: false }
    }
}

impl Renewals {
    /// Treats all sessions as just renewed.
    pub(super) fn begin(now: Mono, machine: &Machine) -> Self {
        let mut renewals = Self { sessions: BTreeMap::new(), followed: None, beat: now };
        renewals.follow(now, machine);
        renewals
    }

    /// Returns false if closing the session has been proposed.
    pub(super) fn renew(&mut self, session: SessionId, now: Mono) -> bool {
        let renewal = self.sessions.entry(session).or_insert(Renewal::at(now));
        if renewal.closing.is_none() {
            *renewal = Renewal::at(now);
        }
        renewal.closing.is_none()
    }

    /// After a pause of this host, treats all sessions as just renewed.
    pub(super) fn beat(&mut self, now: Mono) {
        if now.since(self.beat) > STALL {
            self.sessions.values_mut().for_each(|renewal| renewal.renewed = now);
        }
        self.beat = now;
    }

    /// Adds the state machine's new sessions and drops those that have ended.
    pub(super) fn follow(&mut self, now: Mono, machine: &Machine) {
        if self.followed != Some(machine.sessions_changed()) {
            self.followed = Some(machine.sessions_changed());
            self.sessions.retain(|session, _| machine.session(*session).is_some());
            for (session, _) in machine.sessions() {
                self.sessions.entry(session).or_insert(Renewal::at(now));
            }
        }
    }

    /// Proposes closing the sessions that were not renewed in time.
    pub(super) fn overdue(&mut self, now: Mono, machine: &Machine) -> Vec<Command> {
        let overdue = self.sessions.iter_mut().filter_map(|(session, renewal)| {
            let silence = now.since(renewal.renewed);
            renewal.is_late = renewal.closing.is_some() || silence > SESSION_TTL;
            let lasts_longer = || machine.rules() >= Rules::V0_14 && machine.holds_singleton(*session);
            let is_over =
                renewal.closing.is_some() || (renewal.is_late && (silence > SINGLETON_TTL || !lasts_longer()));
            (is_over && is_to_propose(&mut renewal.closing, now)).then_some(Command::Close { session: *session })
        });
        overdue.collect()
    }

    /// Whether a session is open and was renewed in time.
    pub(super) fn is_here(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|renewal| !renewal.is_late)
    }

    /// See [`super::Leader::note_silent`].
    pub(super) fn note_silent(&mut self, session: SessionId) {
        self.sessions.entry(session).and_modify(|renewal| renewal.is_silent = true);
    }

    /// Whether the session's node fell silent as the previous leader, and has not renewed since.
    pub(super) fn is_silent(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|renewal| renewal.is_silent && !renewal.is_late)
    }

    /// The sessions that were not renewed in time.
    pub(super) fn late(&self) -> Vec<SessionId> {
        self.sessions.iter().filter(|(_, renewal)| renewal.is_late).map(|(session, _)| *session).collect()
    }
}
