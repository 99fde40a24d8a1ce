//! Whether a failed request is sent again. Pure.

use hyper::Method;

/// How often a request that may have arrived is repeated. A request that crashes its instance must not crash them all.
pub(crate) const REPEATS_MAX: u8 = 2;

/// The number of retries after the hold time, so that a service without a hold time can still try other instances.
pub(crate) const LATE_RETRIES_MAX: u8 = 3;

/// What is known about a failed attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// No byte of the request was sent.
    Unsent,
    /// The request may have arrived, but it is idempotent and has no body.
    Repeatable,
}

/// The retries of one request.
#[derive(Default)]
pub(crate) struct Attempts {
    repeats: u8,
    late_retries: u8,
}

impl Attempts {
    pub(crate) fn may_retry(&mut self, outcome: Outcome, is_late: bool) -> bool {
        self.repeats = self.repeats.saturating_add((outcome == Outcome::Repeatable).into());
        self.late_retries = self.late_retries.saturating_add(is_late.into());
        self.repeats <= REPEATS_MAX && self.late_retries <= LATE_RETRIES_MAX
    }
}

/// Whether a request may be sent again although it may have arrived (RFC 9110, section 9.2.2). A body is never kept.
pub(crate) fn is_repeatable(method: &Method, has_body: bool) -> bool {
    method.is_idempotent() && !has_body
}
