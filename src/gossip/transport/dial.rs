//! When to dial a member, and at which address. Pure: takes the time and returns what to do.
//!
//! A member's addresses are tried in order with a short stagger, so that a dead address barely delays the others. They
//! are never passed to libp2p together, because it would not try the rest if one of them led to a different node.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use narun_core::backoff::doubled;

use super::AddressFailure;

/// The backoff after the first failure. A restarting node is back within this time.
pub const PAUSE_MIN: Duration = Duration::from_millis(200);

/// The maximum backoff. A returning member or a healed network is noticed within this time.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Jitter of the backoff in percent, so that the whole cluster does not dial a returning node at once.
const JITTER: u32 = 20;

/// The member with the lower key dials first, and the other dials only if it is not connected after this long.
/// Otherwise both would dial at once and hold two connections.
pub(super) const HEAD_START: Duration = Duration::from_millis(200);

/// How long one address is tried alone: a handshake between continents fits in.
const STAGGER: Duration = Duration::from_millis(500);

/// The dialling state of one member.
#[derive(Debug)]
pub(super) struct Dial {
    state: State,
    pause: Duration,
}

#[derive(Debug)]
enum State {
    /// Nothing to do: the member is connected, or has no known address.
    Idle,
    /// The next attempt is due at this time.
    Waiting(Instant),
    /// The member's addresses are being resolved.
    Resolving,
    /// The member's addresses are being dialled.
    Trying(Attempt),
}

#[derive(Debug)]
struct Attempt {
    left: VecDeque<(String, SocketAddr)>,
    under_way: BTreeMap<ConnectionId, (String, SocketAddr)>,
    next_at: Instant,
    failures: Vec<AddressFailure>,
}

impl Dial {
    /// The first attempt is due at `at`.
    pub(super) fn new(at: Instant) -> Self {
        Self { state: State::Waiting(at), pause: PAUSE_MIN }
    }

    /// When the next step is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Waiting(at) => Some(*at),
            State::Trying(attempt) if !attempt.left.is_empty() => Some(attempt.next_at),
            _ => None,
        }
    }

    /// Starts an attempt if one is due. Returns true if the caller must resolve the addresses.
    pub(super) fn begin(&mut self, now: Instant) -> bool {
        let due = matches!(self.state, State::Waiting(at) if at <= now);
        if due {
            self.state = State::Resolving;
        }
        due
    }

    /// Makes the next attempt due now, unless one is in progress.
    pub(super) fn hurry(&mut self, now: Instant) {
        if let State::Idle | State::Waiting(_) = self.state {
            self.state = State::Waiting(now);
        }
    }

    /// Cancels the next attempt. An attempt in progress continues.
    pub(super) fn rest(&mut self) {
        if let State::Waiting(_) = self.state {
            self.state = State::Idle;
        }
    }

    /// Records the result of resolving the addresses.
    pub(super) fn resolved(&mut self, now: Instant, found: Vec<(String, SocketAddr)>, failures: Vec<AddressFailure>) {
        if let State::Resolving = self.state {
            let (left, under_way) = (found.into(), BTreeMap::new());
            self.state = State::Trying(Attempt { left, under_way, next_at: now, failures });
        }
    }

    /// The address to dial now, if any.
    pub(super) fn next_address(&mut self, now: Instant) -> Option<(String, SocketAddr)> {
        let State::Trying(attempt) = &mut self.state else { return None };
        if attempt.next_at > now && !attempt.under_way.is_empty() {
            return None;
        }
        attempt.next_at = now + STAGGER;
        attempt.left.pop_front()
    }

    /// Records that `address` is being dialled.
    pub(super) fn dialling(&mut self, connection: ConnectionId, address: (String, SocketAddr)) {
        if let State::Trying(attempt) = &mut self.state {
            attempt.under_way.insert(connection, address);
        }
    }

    /// Records that a dial failed.
    pub(super) fn failed(&mut self, connection: ConnectionId, cause: String, impostor: bool) {
        if let State::Trying(attempt) = &mut self.state
            && let Some((address, _)) = attempt.under_way.remove(&connection)
        {
            attempt.failures.push(AddressFailure { address, cause, impostor });
        }
    }

    /// If no address is left to try, schedules the next attempt and returns the failures. `chance` is a random number.
    pub(super) fn exhausted(&mut self, now: Instant, chance: impl FnOnce() -> u32) -> Option<Vec<AddressFailure>> {
        match &mut self.state {
            State::Trying(attempt) if attempt.left.is_empty() && attempt.under_way.is_empty() => {
                let failures = std::mem::take(&mut attempt.failures);
                self.pause(now, chance());
                Some(failures)
            }
            _ => None,
        }
    }

    /// Schedules the next attempt after the current backoff, and doubles the backoff.
    pub(super) fn pause(&mut self, now: Instant, chance: u32) {
        let percent = 100 - JITTER + chance % (2 * JITTER + 1);
        self.state = State::Waiting(now + self.pause * percent / 100);
        self.pause = doubled(self.pause, 1, PAUSE_MAX);
    }

    /// Schedules the next attempt at `at`, abandoning any attempt in progress.
    pub(super) fn wait_until(&mut self, at: Instant) {
        self.state = State::Waiting(at);
    }

    /// Stops dialling because a connection is established. The backoff is not reset until the member's greeting
    /// arrives. If this node dialled the connection, returns its address as given and, if different, as resolved.
    pub(super) fn reached(&mut self, connection: ConnectionId) -> Option<Vec<String>> {
        let State::Trying(mut attempt) = std::mem::replace(&mut self.state, State::Idle) else { return None };
        let (given, found) = attempt.under_way.remove(&connection)?;
        let found = found.to_string();
        Some(if given == found { vec![given] } else { vec![given, found] })
    }

    /// Resets the backoff after the member's greeting.
    pub(super) fn greeted(&mut self) {
        self.pause = PAUSE_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> (String, SocketAddr) {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        (address.to_string(), address)
    }

    #[test]
    fn pauses_double_up_to_the_longest_and_reset_after_a_greeting() {
        let mut now = Instant::now();
        let mut dial = Dial::new(now);
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(dial.begin(now) && !dial.begin(now));
            dial.resolved(now, Vec::new(), Vec::new());
            assert_eq!(dial.exhausted(now, || JITTER), Some(Vec::new()));
            let due = dial.deadline().unwrap();
            pauses.push((due - now).as_millis());
            now = due;
        }
        assert_eq!(pauses, [200, 400, 800, 1600, 3200, 5000, 5000, 5000]);
        assert_eq!(dial.reached(ConnectionId::new_unchecked(1)), None, "nothing was dialled");
        dial.greeted();
        dial.pause(now, JITTER);
        assert_eq!(dial.deadline(), Some(now + PAUSE_MIN));
    }

    #[test]
    fn jitter_stays_within_its_share() {
        let now = Instant::now();
        for chance in 0..200 {
            let mut dial = Dial::new(now);
            dial.pause(now, chance);
            let pause = dial.deadline().unwrap() - now;
            assert!((160..=240).contains(&pause.as_millis()), "{pause:?}");
        }
    }

    #[test]
    fn addresses_are_tried_one_after_another_and_a_dead_one_delays_by_little() {
        let now = Instant::now();
        let mut dial = Dial::new(now);
        assert!(dial.begin(now));
        dial.resolved(now, vec![address(1), address(2), address(3)], Vec::new());
        let first = ConnectionId::new_unchecked(1);
        assert_eq!(dial.next_address(now), Some(address(1)));
        dial.dialling(first, address(1));
        assert_eq!(dial.next_address(now), None, "the first one has its moment");
        let later = now + STAGGER;
        assert_eq!(dial.deadline(), Some(later));
        assert_eq!(dial.next_address(later), Some(address(2)));
        let second = ConnectionId::new_unchecked(2);
        dial.dialling(second, address(2));
        dial.failed(second, "refused".into(), false);
        dial.failed(first, "no route".into(), false);
        assert_eq!(dial.next_address(later), Some(address(3)), "nothing is under way: no need to wait");
        let third = ConnectionId::new_unchecked(3);
        dial.dialling(third, address(3));
        assert_eq!(dial.exhausted(later, || 0), None);
        dial.failed(third, "another node".into(), true);
        let failures = dial.exhausted(later, || 0).unwrap();
        let told: Vec<_> = failures.iter().map(|failure| (failure.cause.as_str(), failure.impostor)).collect();
        assert_eq!(told, [("refused", false), ("no route", false), ("another node", true)]);
    }

    #[test]
    fn the_reached_address_is_reported_with_its_resolved_name() {
        let now = Instant::now();
        let host = address(1).1;
        let connect = |given: &str| {
            let mut dial = Dial::new(now);
            assert!(dial.begin(now));
            dial.resolved(now, vec![(given.to_owned(), host)], Vec::new());
            let connection = ConnectionId::new_unchecked(1);
            let next = dial.next_address(now).unwrap();
            dial.dialling(connection, next);
            dial.reached(connection)
        };
        assert_eq!(connect("127.0.0.1:1"), Some(vec!["127.0.0.1:1".to_owned()]));
        assert_eq!(connect("b.example:1"), Some(vec!["b.example:1".to_owned(), "127.0.0.1:1".to_owned()]));
    }
}
