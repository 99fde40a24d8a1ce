//! The clock that openraft reads, which can run slower than real time. Shell.
//!
//! openraft's timeouts are fixed at startup, and it discards responses that exceed them. A slower clock stretches all
//! of them in proportion. The clock never runs faster than real time, so no timeout or lease is ever shortened.

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

tokio::task_local! {
    static CLOCK: SlowClock;
}

#[derive(Clone, Debug)]
pub(super) struct SlowClock(Arc<Mutex<Rate>>);

/// Since the real time `since`, at which the clock showed `shown`, its seconds take `factor` real ones.
#[derive(Clone, Copy, Debug)]
struct Rate {
    since: Instant,
    shown: RaftInstant,
    factor: u32,
}

impl Rate {
    fn at(self, real: Instant) -> RaftInstant {
        self.shown + (real - self.since) / self.factor
    }
}

impl Default for SlowClock {
    fn default() -> Self {
        let now = Instant::now();
        Self(Arc::new(Mutex::new(Rate { since: now, shown: RaftInstant(now), factor: 1 })))
    }
}

impl SlowClock {
    /// The calling task's clock, or else one that shows real time.
    pub(super) fn current() -> Self {
        CLOCK.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs a future with this clock.
    pub(super) fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CLOCK.scope(self, future)
    }

    pub(super) fn factor(&self) -> u32 {
        self.rate().factor
    }

    pub(super) fn set_factor(&self, factor: u32) {
        assert!(factor >= 1, "a clock that stands still");
        let (mut rate, now) = (self.rate(), Instant::now());
        if rate.factor != factor {
            *rate = Rate { since: now, shown: rate.at(now), factor };
        }
    }

    fn rate(&self) -> MutexGuard<'_, Rate> {
        self.0.lock()
    }
}

/// A reading of the calling task's [`SlowClock`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RaftInstant(Instant);

impl RaftInstant {
    /// The real time at which the clock shows this, at its current rate.
    pub(super) fn real(self) -> Instant {
        let rate = CLOCK.try_with(|clock| *clock.rate());
        rate.map_or(self.0, |Rate { since, shown, factor }| since + (self - shown) * factor)
    }
}

impl openraft::Instant for RaftInstant {
    fn now() -> Self {
        CLOCK.try_with(|clock| clock.rate().at(Instant::now())).unwrap_or_else(|_| Self(Instant::now()))
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0 + span)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, span: Duration) {
        self.0 += span;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, span: Duration) -> Self {
        Self(self.0 - span)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, span: Duration) {
        self.0 -= span;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}
