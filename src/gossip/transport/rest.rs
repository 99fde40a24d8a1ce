//! Keepalive interval and silence timeout of links. Pure, except for the member count that all links share.
//!
//! In a small cluster a dead link is closed after ten seconds, so that a healed network is used promptly. In a large
//! cluster keepalives at that rate would be most of an idle node's traffic, and SWIM detects failed hosts long before
//! the links do.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The idle time before an empty frame is sent, in a small cluster.
const KEEPALIVE_MIN: Duration = Duration::from_secs(3);

/// The idle time in a large cluster: half of the shortest idle timeout of common firewalls and NATs.
const KEEPALIVE_MAX: Duration = Duration::from_secs(15);

/// The increase per member. A node sends at most seven empty frames per second with up to 100 members, and twenty with
/// 300.
const KEEPALIVE_OF_ONE: Duration = Duration::from_millis(150);

/// How many keepalive intervals may pass, plus one second, before a link is considered broken.
const LOST_MAX: u32 = 3;

/// The minimum silence timeout.
pub const SILENCE_MIN: Duration = Duration::from_secs(10);

/// The number of members, which determines the intervals.
#[derive(Debug, Default)]
pub(super) struct Rest(AtomicUsize);

impl Rest {
    pub(super) fn set_members(&self, members: usize) {
        self.0.store(members, Ordering::Relaxed);
    }

    /// The idle time before an empty frame is sent.
    pub(super) fn keepalive(&self) -> Duration {
        let members = u32::try_from(self.0.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        KEEPALIVE_OF_ONE.saturating_mul(members).clamp(KEEPALIVE_MIN, KEEPALIVE_MAX)
    }

    /// How long a link may be silent before it is considered broken.
    pub(super) fn silence_max(&self) -> Duration {
        (self.keepalive() * LOST_MAX + Duration::from_secs(1)).max(SILENCE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_of_a_large_cluster_speak_less_often() {
        let rest = Rest::default();
        let at = |members| {
            rest.set_members(members);
            (rest.keepalive().as_secs(), rest.silence_max().as_secs())
        };
        assert_eq!([at(0), at(20), at(60), at(300)], [(3, 10), (3, 10), (9, 28), (15, 46)]);
        for members in 0..=300 {
            rest.set_members(members);
            assert!(members as f64 / rest.keepalive().as_secs_f64() <= 20.0 + f64::EPSILON, "{members}");
        }
    }
}
