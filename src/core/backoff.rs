//! Growing delays between attempts. Pure.
//!
//! [`Backoff`] has no retry limit: a failing operation is retried for as long as it is wanted, at most a minute
//! apart.

use std::time::Duration;

use rand::{Rng, RngExt};

/// The first delay: short, so that a single crash goes unnoticed.
const FIRST: Duration = Duration::from_millis(100);

/// The longest delay: a persistent failure costs almost nothing, and recovery takes at most a minute once the cause is
/// fixed.
const LONGEST: Duration = Duration::from_secs(60);

/// The delay after exit code 0. Nothing is wrong, but a program that exits immediately must not use a whole CPU.
const AFTER_SUCCESS: Duration = Duration::from_secs(1);

/// The jitter by which a delay is shortened, so that programs that failed together do not restart together.
const SPREAD: f64 = 0.2;

/// The uptime after which the backoff resets. Failures at shorter intervals count towards a crash loop.
const HEALTHY: Duration = Duration::from_secs(300);

/// The number of consecutive failures that make a crash loop. They span three seconds, which rules out chance.
const LOOP_AFTER: u32 = 6;

/// A delay that is doubled `times` times, up to `longest`.
pub fn doubled(delay: Duration, times: u32, longest: Duration) -> Duration {
    delay.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}

/// The backoff state of one operation that may fail repeatedly.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// The state for a program that was already in a crash loop before this process started.
    pub fn in_loop() -> Self {
        Self { failures: LOOP_AFTER }
    }

    /// Records a failure after an uptime of `healthy`, and returns the delay before the next attempt.
    pub fn failed(&mut self, healthy: Duration, rng: &mut impl Rng) -> Duration {
        if healthy >= HEALTHY {
            self.failures = 0;
        }
        self.next_delay(rng)
    }

    /// Records exit code 0 and returns the delay before the restart. A service that exits before it is ready
    /// (`was_ready`) is useless, so such exits also count towards a crash loop.
    pub fn succeeded(&mut self, was_ready: bool) -> Duration {
        self.failures = if was_ready { 0 } else { self.failures.saturating_add(1) };
        AFTER_SUCCESS
    }

    /// Records another failure and returns the delay.
    pub fn next_delay(&mut self, rng: &mut impl Rng) -> Duration {
        let delay = doubled(FIRST, self.failures, LONGEST);
        self.failures = self.failures.saturating_add(1);
        delay.mul_f64(rng.random_range(1.0 - SPREAD..=1.0))
    }

    /// The number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether there were so many consecutive failures that only an external change will help.
    pub fn is_loop(&self) -> bool {
        self.failures >= LOOP_AFTER
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn delays_double_up_to_a_minute() {
        let (mut backoff, mut rng) = (Backoff::default(), ChaCha8Rng::seed_from_u64(1));
        for exponent in 0..20_u32 {
            let nominal = FIRST.saturating_mul(2_u32.saturating_pow(exponent)).min(LONGEST);
            let delay = backoff.next_delay(&mut rng);
            assert!(delay >= nominal.mul_f64(0.79) && delay <= nominal, "{exponent}: {delay:?}");
        }
    }

    #[test]
    fn healthy_time_and_success_reset_the_delays() {
        let (mut backoff, mut rng) = (Backoff::default(), ChaCha8Rng::seed_from_u64(1));
        for _ in 0..20 {
            backoff.failed(HEALTHY / 2, &mut rng);
        }
        assert!(backoff.is_loop());
        assert!(backoff.failed(HEALTHY, &mut rng) <= FIRST && !backoff.is_loop());
        let mut backoff = Backoff::in_loop();
        assert!(backoff.is_loop() && backoff.failed(Duration::ZERO, &mut rng) > FIRST);
        assert_eq!(backoff.succeeded(true), AFTER_SUCCESS);
        assert!(!backoff.is_loop() && backoff.failed(Duration::ZERO, &mut rng) <= FIRST);
        for _ in 0..LOOP_AFTER {
            assert_eq!(backoff.succeeded(false), AFTER_SUCCESS);
        }
        assert!(backoff.is_loop(), "ends again and again before it is ready");
    }
}
