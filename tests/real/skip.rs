//! Reporting of tests that cannot run on this machine.

/// Reports that a test was skipped and why. In CI, a skip is a failure.
pub(crate) fn skip(test: &str, why: &str) {
    narun_sys::testing::skip(&format!("{test}: {why}"));
}
