//! Tests that cannot run here say so loudly.

/// Says that a test was not run, and why; in CI that is a failure.
pub(crate) fn skip(test: &str, why: &str) {
    narun_sys::testing::skip(&format!("{test}: {why}"));
}
