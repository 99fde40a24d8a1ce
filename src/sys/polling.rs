//! Timers for tasks that poll. Shell.
//!
//! Waking a thread costs an idle node more than the work of a poll. These timers therefore expire together.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Sleeps for at most `period`, until the next multiple of it. All callers in a process count from the same moment.
pub async fn next_poll(period: Duration) {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    sleep_until(next_multiple(*ORIGIN.get_or_init(Instant::now), period, Instant::now())).await;
}

/// The first time after `now` that is a whole number of periods after `origin`.
pub fn next_multiple(origin: Instant, period: Duration, now: Instant) -> Instant {
    let into_period = now.saturating_duration_since(origin).as_nanos() % period.as_nanos();
    now + period - Duration::from_nanos(u64::try_from(into_period).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_with_related_periods_coincide() {
        let origin = Instant::now();
        let at = |millis| origin + Duration::from_millis(millis);
        let next = |seconds, millis| next_multiple(origin, Duration::from_secs(seconds), at(millis));
        assert_eq!([next(1, 3_001), next(1, 3_999), next(2, 2_000), next(2, 3_500)], [at(4_000); 4]);
    }
}
