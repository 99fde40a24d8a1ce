//! Local health: how far this node can trust its own timing and observations. Pure.
//!
//! A node that is starved of CPU, swapped out or paused misses responses that were sent in time, and would declare
//! healthy members dead. So it keeps a score of the evidence against itself, and multiplies its failure detection
//! timeouts accordingly. (Dadgar, Phillips, Currey: Lifeguard: Local Health Awareness for More Accurate Failure
//! Detection, 2018.)

use std::time::Duration;

use narun_core::time::Mono;

/// The worst score, at which timeouts are nine times as long, as in the paper. A higher limit would make a recovering
/// node useless for minutes.
const SCORE_MAX: u32 = 8;

/// At this score or above, the state of this node's own connections is not evidence against other nodes. A single
/// missed response may be either side's fault.
const SCORE_POOR: u32 = 2;

/// This node considers itself stalled if it misses a deadline by more than this: several times the delay on a loaded
/// host.
pub(super) const LATE: Duration = Duration::from_millis(500);

/// How long after a stall this node counts as overloaded. Its handshakes are slow then, and it must not react to that
/// with more dials and reports: if all nodes are overloaded, they would keep each other so.
const OVERLOAD_LASTS: Duration = Duration::from_secs(10);

/// The longest that an overload delays a reaction, so that a host that stalls regularly still finds its neighbors.
pub const OVERLOAD_DELAY_MAX: Duration = Duration::from_secs(60);

/// A node's local health score. Zero is fully healthy.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Health {
    score: u32,
    overloaded_until: Mono,
}

impl Health {
    /// Records a timely response from a member.
    pub(super) fn answered(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Records a missed response, or that this node had to refute a suspicion of itself.
    pub(super) fn doubted(&mut self) {
        self.score = (self.score + 1).min(SCORE_MAX);
    }

    /// Records that this node woke up `late`. This is the strongest evidence: each second adds another point.
    pub(super) fn stalled(&mut self, now: Mono, late: Duration) {
        self.overloaded_until = now + OVERLOAD_LASTS;
        let seconds = u32::try_from(late.as_secs()).unwrap_or(SCORE_MAX);
        self.score = self.score.saturating_add(1).saturating_add(seconds).min(SCORE_MAX);
    }

    pub(super) fn overloaded_until(self) -> Mono {
        self.overloaded_until
    }

    /// The multiplier for failure detection timeouts.
    pub(super) fn stretch(self) -> u32 {
        1 + self.score
    }

    /// Whether this node is too unhealthy for its own observations to count as evidence.
    pub(super) fn is_poor(self) -> bool {
        self.score >= SCORE_POOR
    }
}
