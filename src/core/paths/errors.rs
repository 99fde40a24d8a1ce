//! Decides whether so many requests of a route fail that the route has a problem. Pure.

use std::collections::{BTreeMap, VecDeque};

use super::Symptom;

/// The number of checks that are remembered: 30 s.
const WINDOW: usize = 15;

/// Failures must continue for this many checks, so that a restart or a burst is no problem. As many good checks end it.
const LASTING: usize = 5;

/// A route fails if this many requests do, and they are at least one in [`SHARE`]. One broken replica of three is more.
const FAILURES_MIN: u64 = 5;
const SHARE: u64 = 4;

/// A route with few visitors fails after this many failures without a success.
const CONSECUTIVE_MIN: u64 = 3;

/// A route has recovered when fewer than one in this many requests fail.
const RECOVERED_SHARE: u64 = 10;

/// How the requests of a route have ended between two checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcomes {
    pub succeeded: u64,
    pub failed: BTreeMap<Symptom, u64>,
}

impl Outcomes {
    fn failures(&self) -> u64 {
        self.failed.values().sum()
    }

    /// Clients also abandon long polls, so that counts only on a route without any success.
    fn errors(&self) -> u64 {
        self.failures() - self.failed.get(&Symptom::Abandoned).unwrap_or(&0)
    }
}

/// The outcomes of one route since it began to have failures, oldest first.
#[derive(Debug, Default)]
pub(super) struct Errors {
    checks: VecDeque<Outcomes>,
    /// Set while the route fails. It is the most frequent symptom at the start.
    pub(super) symptom: Option<Symptom>,
}

impl Errors {
    /// Adds the outcomes of a check. Returns false if nothing is left to remember.
    pub(super) fn add(&mut self, outcomes: Outcomes) -> bool {
        if self.checks.len() == WINDOW {
            self.checks.pop_front();
        }
        self.checks.push_back(outcomes);
        let checks = &*self.checks.make_contiguous();
        let recent = &checks[checks.len().saturating_sub(LASTING)..];
        let has_recovered =
            recent.len() == LASTING && sum(recent, Outcomes::errors) * RECOVERED_SHARE < successes(recent);
        if has_recovered || sum(checks, Outcomes::failures) == 0 {
            return false;
        }
        let errors = sum(checks, Outcomes::errors);
        let has_high_share =
            errors >= FAILURES_MIN && errors * SHARE >= errors + successes(checks) && lasts(checks, Outcomes::errors);
        let unsuccessful = checks.rsplit(|check| check.succeeded > 0).next().unwrap_or_default();
        let is_down =
            sum(unsuccessful, Outcomes::failures) >= CONSECUTIVE_MIN && lasts(unsuccessful, Outcomes::failures);
        if self.symptom.is_none() && (has_high_share || is_down) {
            let mut totals: BTreeMap<Symptom, u64> = BTreeMap::new();
            for (symptom, count) in checks.iter().flat_map(|check| &check.failed) {
                *totals.entry(*symptom).or_default() += count;
            }
            self.symptom = totals.into_iter().max_by_key(|(_, count)| *count).map(|(symptom, _)| symptom);
        }
        true
    }
}

fn sum(checks: &[Outcomes], count: fn(&Outcomes) -> u64) -> u64 {
    checks.iter().map(count).sum()
}

fn successes(checks: &[Outcomes]) -> u64 {
    sum(checks, |check| check.succeeded)
}

fn lasts(checks: &[Outcomes], count: fn(&Outcomes) -> u64) -> bool {
    let is_counted = |check: &Outcomes| count(check) > 0;
    let ends = checks.iter().position(is_counted).zip(checks.iter().rposition(is_counted));
    ends.is_some_and(|(first, last)| last - first >= LASTING)
}
