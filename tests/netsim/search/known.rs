//! The faults of narun that the search finds and that are not fixed yet. A world that meets one ends there without
//! failing. A test fails once a listed fault no longer occurs.

use super::script::Script;
use crate::invariants::Check;
use crate::trace::Violation;

pub(super) struct Known {
    pub(super) name: &'static str,
    /// The checks of which it violates any.
    pub(super) checks: &'static [Check],
    /// Parts of the violation's text, all of which it must have.
    pub(super) symptoms: &'static [&'static str],
    /// The operations and faults without which it cannot occur.
    pub(super) needs: &'static [&'static str],
    /// A seed that finds it.
    pub(super) seed: u64,
}

impl Known {
    pub(super) fn matches(&self, script: &Script, violation: &Violation) -> bool {
        self.checks.iter().any(|check| violation.invariant == check.text())
            && self.symptoms.iter().all(|symptom| violation.what.contains(symptom))
            && script.has_all(self.needs)
    }
}

pub(super) const KNOWN: &[Known] = &[];
