//! Bans members that exceed limits, for longer with each strike. Pure: the caller passes in the time.
//!
//! A disconnected member redials immediately, whether or not it misbehaved. Without a ban, a faulty or malicious node
//! would cost its peers a handshake and a burst several times a second, indefinitely.
//!
//! A *strike* is an oversized frame, a malformed greeting, or minutes of traffic above the rate limit. An excess
//! connection or stream is refused without a strike, because a copy of a node could otherwise get the real node banned.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use narun_core::backoff::doubled;
use narun_core::ids::NodeKey;

/// Duration of the first ban. A one-off fault costs no more than a restart.
pub const BAN_MIN: Duration = Duration::from_secs(1);

/// Maximum duration of a ban. A member whose host was fixed reconnects within this time.
pub const BAN_MAX: Duration = Duration::from_secs(300);

/// A member's strikes are reset after this long without a new one, counted from the end of its ban.
pub const FORGIVEN_AFTER: Duration = Duration::from_secs(600);

/// The strikes and bans of members.
#[derive(Debug, Default)]
pub(super) struct Bans {
    records: BTreeMap<NodeKey, Record>,
}

#[derive(Debug)]
struct Record {
    strikes: u32,
    barred_until: Instant,
}

impl Bans {
    /// Records a strike. Returns when the member's ban ends.
    pub(super) fn strike(&mut self, key: NodeKey, now: Instant) -> Instant {
        self.records.retain(|_, record| now < record.barred_until + FORGIVEN_AFTER);
        let record = self.records.entry(key).or_insert(Record { strikes: 0, barred_until: now });
        let ban = doubled(BAN_MIN, record.strikes, BAN_MAX);
        record.strikes += 1;
        record.barred_until = now + ban;
        record.barred_until
    }

    /// Whether the member is currently banned.
    pub(super) fn is_barred(&self, key: &NodeKey, now: Instant) -> bool {
        self.records.get(key).is_some_and(|record| now < record.barred_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_double_up_to_the_longest_and_good_conduct_is_rewarded() {
        let mut now = Instant::now();
        let (one, other) = (NodeKey([1; 32]), NodeKey([2; 32]));
        let mut bans = Bans::default();
        let mut banned = Vec::new();
        for _ in 0..11 {
            let until = bans.strike(one, now);
            assert!(bans.is_barred(&one, now) && !bans.is_barred(&other, now) && !bans.is_barred(&one, until));
            banned.push((until - now).as_secs());
            now = until;
        }
        assert_eq!(banned, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        let until = bans.strike(one, now + FORGIVEN_AFTER);
        assert_eq!(until - now - FORGIVEN_AFTER, BAN_MIN);
    }
}
