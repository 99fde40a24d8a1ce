//! Decides when a node reports that its clock is wrong. Pure.
//!
//! The leader cannot tell a late renewal from a slow clock. Every member stores each report, so false reports of an
//! overloaded cluster would add to its load.

use std::time::Duration;

use narun_core::time::Mono;

/// A skew of this size is reported at once: no renewal is delayed that long.
const CERTAIN: Duration = Duration::from_secs(30);

/// How long a smaller skew must last, if the renewals are too quick to explain it.
const CONFIRMED_AFTER: Duration = Duration::from_secs(10);

/// The renewals of the voters may be slower by this much than those of this node.
const DELAY_MARGIN: Duration = Duration::from_secs(1);

/// Minimum change of a skew, in milliseconds, before it is reported again. The latency of renewals makes it vary.
const STEP_MIN: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Skew {
    reported: Option<i64>,
    unexplained_since: Option<Mono>,
}

impl Skew {
    /// Takes the leader's measurement from the response to a renewal that was sent at `asked`.
    pub(super) fn take(&mut self, now: Mono, asked: Mono, ahead_ms: Option<i64>) {
        let Some(ahead) = ahead_ms else { return *self = Self::default() };
        let size = Duration::from_millis(ahead.unsigned_abs());
        if size <= now.since(asked) + DELAY_MARGIN {
            self.unexplained_since = None;
            return;
        }
        let is_confirmed = now.since(*self.unexplained_since.get_or_insert(now)) >= CONFIRMED_AFTER;
        if self.reported.map_or(is_confirmed || size >= CERTAIN, |reported| reported.abs_diff(ahead) >= STEP_MIN) {
            self.reported = Some(ahead);
        }
    }

    /// Milliseconds by which the clock is ahead.
    pub(super) fn reported(&self) -> Option<i64> {
        self.reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of the first report, with one renewal a second.
    fn reported_at(ahead_ms: i64, delay_ms: impl Fn(u64) -> u64) -> Option<u64> {
        let mut skew = Skew::default();
        (0..60).find(|second| {
            let asked = second * 1_000;
            skew.take(Mono(asked + delay_ms(*second)), Mono(asked), Some(ahead_ms));
            skew.reported().is_some()
        })
    }

    #[test]
    fn a_skew_is_reported_unless_delays_can_explain_it() {
        assert_eq!(reported_at(600_000, |_| 2_000), Some(0));
        assert_eq!(reported_at(-3_000, |_| 10), Some(10));
        assert_eq!(reported_at(3_000, |second| if second % 5 == 0 { 2_000 } else { 10 }), None);
        assert_eq!(reported_at(400, |_| 0), None);
    }

    #[test]
    fn a_report_changes_in_steps_and_ends_at_once() {
        let mut skew = Skew::default();
        let measured = [Some(60_000), Some(61_000), Some(5_000), Some(300), None];
        let reported = measured.map(|ahead| {
            skew.take(Mono(0), Mono(0), ahead);
            skew.reported()
        });
        assert_eq!(reported, [Some(60_000), Some(60_000), Some(5_000), Some(5_000), None]);
    }
}
