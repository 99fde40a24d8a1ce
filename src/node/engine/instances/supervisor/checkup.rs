//! The health check state of a running program. Pure.

use std::time::Duration;

use narun_core::ids::RunId;
use narun_core::time::Mono;
use narun_spec::Timing;

/// The delay between probes of a program that is not yet ready. It is short because an update is waiting.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Probes of healthy programs are batched at this many points per interval, because each wake-up scans all instances.
const MOMENTS: u64 = 8;

/// The number of consecutive successes that make a program ready. Some programs crash on their first request.
const SURE_AFTER: u32 = 2;

/// How long a result stays current, in addition to the probe's timeout.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// How long after its timeout a probe counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// The probes of one start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Checkup {
    /// The probe in progress, and when it started.
    open: Option<(RunId, Mono)>,
    answered_at: Option<Mono>,
    /// The number of consecutive failures.
    failed: u32,
    /// The number of consecutive successes.
    good: u32,
    /// The error of the last probe.
    wrong: Option<String>,
}

impl Checkup {
    /// Whether the last probe succeeded.
    pub(super) fn is_well(&self) -> bool {
        self.answered_at.is_some() && self.wrong.is_none()
    }

    /// Whether enough probes have succeeded for the program to become ready.
    pub(super) fn is_sure(&self) -> bool {
        self.good >= SURE_AFTER
    }

    pub(super) fn wrong(&self) -> Option<&str> {
        self.wrong.as_deref()
    }

    /// Whether the last result is current. It is stale after the host was suspended or the node was stopped.
    pub(super) fn is_fresh(&self, now: Mono, timing: Timing) -> bool {
        let span = Duration::from_secs(timing.timeout_seconds) + FRESH_FOR;
        self.answered_at.is_some_and(|at| now.since(at) <= span)
    }

    /// Whether a probe is in progress.
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether enough consecutive probes have failed for the program to be unhealthy.
    pub(super) fn has_failed(&self, timing: Timing) -> bool {
        self.failed >= timing.retries
    }

    /// When the next probe is due. `is_ready` says whether the program has become ready.
    pub(super) fn next(&self, timing: Timing, is_ready: bool) -> Mono {
        match (self.open, self.answered_at) {
            (Some((_, since)), _) => since + Duration::from_secs(timing.timeout_seconds) + LOST_AFTER,
            (None, Some(at)) if is_ready => {
                let interval = Duration::from_secs(timing.interval_seconds);
                let step = timing.interval_seconds.saturating_mul(1_000) / MOMENTS;
                Mono((at + interval).0.next_multiple_of(step.max(1)))
            }
            (None, Some(at)) => at + AGAIN_AFTER,
            (None, None) => Mono(0),
        }
    }

    /// Records the start of a probe.
    pub(super) fn begin(&mut self, now: Mono, name: RunId) {
        self.open = Some((name, now));
    }

    /// Records a probe's result. A failure counts towards the limit only if `counts` is set.
    pub(super) fn answered(&mut self, now: Mono, name: RunId, wrong: Option<String>, counts: bool) {
        if self.open.is_none_or(|(open, _)| open != name) {
            return;
        }
        self.open = None;
        self.answered_at = Some(now);
        self.failed = if wrong.is_some() && counts { self.failed.saturating_add(1) } else { 0 };
        self.good = if wrong.is_none() { self.good.saturating_add(1) } else { 0 };
        self.wrong = wrong;
    }
}
