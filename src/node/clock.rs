//! The system clocks. Shell: the only place in a running node that reads a clock.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use narun_core::time::{Mono, Now};
use narun_sys::clock;

use crate::shells::Clock;

/// The longest single sleep. Tokio's timers pause while the host is suspended and ignore wall clock steps, so this
/// bounds the time until either is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// CLOCK_BOOTTIME and the wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Now {
        let boot = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has had CLOCK_BOOTTIME since 2.6.39");
        let seconds = u64::try_from(boot.tv_sec()).unwrap_or(0);
        let millis = u64::try_from(boot.tv_nsec()).unwrap_or(0) / 1_000_000;
        Now { mono: Mono(seconds * 1_000 + millis), wall: clock::now() }
    }

    async fn wait_until(&self, deadline: Mono) {
        let left = deadline.since(self.now().mono);
        tokio::time::sleep(left.min(SLEEP_MAX)).await;
    }
}
