//! Rate limiting of one member's messages. Pure: the caller passes in the time.
//!
//! Reading from a member that exceeds its rate is paused, so that the member's own queue fills. That is all that
//! happens to an honest member in a burst. A member that stays over the limit for minutes is not honest.

use std::time::Duration;

use tokio::time::Instant;

use super::rate::{Bucket, Rate};

/// Message rate per member. Two members exchange a few messages per second when idle, and a few hundred during a wave
/// of deploys. The burst covers a full exchange of a large catalog after a week offline, in messages of at most
/// [`REPAIR_BYTES_MAX`](crate::sync::REPAIR_BYTES_MAX).
pub const MESSAGES: Rate = Rate { per_second: 2_000, burst: 10_000 };

/// Byte rate per member: more than its share of a gigabit link in a mesh, with a burst of several maximum-size
/// messages.
pub const BYTES: Rate = Rate { per_second: 16 << 20, burst: 64 << 20 };

/// How long a member may be throttled without interruption. The longest legitimate burst, a mass restart of a full
/// mesh of 300 nodes, takes half as long.
pub const PRESSING_MAX: Duration = Duration::from_secs(120);

/// One member's recent traffic.
#[derive(Debug)]
pub(super) struct Pace {
    messages: Bucket,
    bytes: Bucket,
    pressing_since: Option<Instant>,
}

/// What to do before the next message is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadPermission {
    /// Continue reading.
    GoOn,
    /// Wait for `pause`. `first` is true if the previous message was not throttled.
    Wait { pause: Duration, first: bool },
    /// Stop reading: the member was throttled for too long without interruption.
    TooLong,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { messages: Bucket::new(MESSAGES, now), bytes: Bucket::new(BYTES, now), pressing_since: None }
    }

    /// Records a message of `length` bytes.
    pub(super) fn read(&mut self, length: usize, now: Instant) -> ReadPermission {
        let pause = self.messages.charge(1, now).max(self.bytes.charge(length, now));
        if pause.is_zero() {
            self.pressing_since = None;
            return ReadPermission::GoOn;
        }
        let first = self.pressing_since.is_none();
        let since = *self.pressing_since.get_or_insert(now);
        if now.saturating_duration_since(since) > PRESSING_MAX {
            return ReadPermission::TooLong;
        }
        ReadPermission::Wait { pause, first }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads messages of `length` bytes as fast as allowed. Returns how many were read and how long that took.
    fn press(
        pace: &mut Pace,
        now: &mut Instant,
        length: usize,
        most: usize,
    ) -> (usize, Duration, Option<ReadPermission>) {
        let began = *now;
        for read in 0..most {
            match pace.read(length, *now) {
                ReadPermission::GoOn => {}
                ReadPermission::Wait { pause, .. } => *now += pause,
                ReadPermission::TooLong => return (read, *now - began, Some(ReadPermission::TooLong)),
            }
        }
        (most, *now - began, None)
    }

    #[test]
    fn a_burst_is_read_at_once_and_more_at_the_rate() {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        assert_eq!(press(&mut pace, &mut now, 100, 10_000), (10_000, Duration::ZERO, None));
        let (_, took, end) = press(&mut pace, &mut now, 100, 20_000);
        assert_eq!((took.as_secs_f64().round(), end), (10.0, None), "two thousand a second");
        // The largest messages are limited by the byte rate.
        now += Duration::from_secs(60);
        assert_eq!(press(&mut pace, &mut now, 8 << 20, 8), (8, Duration::ZERO, None));
        let (_, took, _) = press(&mut pace, &mut now, 8 << 20, 8);
        assert_eq!(took.as_secs_f64().round(), 4.0, "sixteen megabytes a second");
    }

    #[test]
    fn who_presses_on_for_minutes_is_dropped_and_who_takes_breath_is_not() {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        for _ in 0..10 {
            let (_, _, end) = press(&mut pace, &mut now, 100, 200_000);
            assert_eq!(end, None, "within the time");
            now += Duration::from_millis(10);
        }
        let (_, took, end) = press(&mut pace, &mut now, 100, usize::MAX);
        assert_eq!(end, Some(ReadPermission::TooLong));
        assert!(took >= PRESSING_MAX && took < PRESSING_MAX + Duration::from_secs(1), "{took:?}");
    }

    #[test]
    fn the_first_of_several_waits_is_distinguished() {
        let now = Instant::now();
        let mut pace = Pace::new(now);
        assert_eq!(pace.read(BYTES.burst as usize, now), ReadPermission::GoOn);
        assert!(matches!(pace.read(1 << 20, now), ReadPermission::Wait { first: true, .. }));
        assert!(matches!(pace.read(1 << 20, now), ReadPermission::Wait { first: false, .. }));
        assert_eq!(pace.read(1, now + Duration::from_secs(1)), ReadPermission::GoOn);
        assert!(matches!(pace.read(64 << 20, now + Duration::from_secs(1)), ReadPermission::Wait { first: true, .. }));
    }
}
