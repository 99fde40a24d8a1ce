//! The random failures of a dry run. Wiring.

use std::hash::{BuildHasher, RandomState};

use narun_core::ids::BlobHash;
use narun_spec::RunMode;
use narun_spec::workflow::{Step, Work};

use crate::console::output::note;

pub(super) struct Faults {
    /// From 0 to 1.
    rate: f64,
    seed: u64,
}

/// Parses `10%` or `0.1`.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let (number, whole) = text.trim().strip_suffix('%').map_or((text, 1.0), |percent| (percent, 100.0));
    let rate = number.trim().parse::<f64>().ok().map(|number| number / whole).filter(|rate| (0.0..=1.0).contains(rate));
    rate.ok_or_else(|| "expected a share from 0 to 1, or a percentage such as `10%`".to_owned())
}

impl Faults {
    /// Without a seed, picks one and prints it.
    pub(super) fn new(rate: f64, seed: Option<u64>) -> Self {
        let seed = seed.unwrap_or_else(|| {
            let seed = u64::from(RandomState::new().hash_one(0) as u32);
            note(format!("`--seed {seed}` repeats this dry run"));
            seed
        });
        Self { rate, seed }
    }

    /// The error of a step whose attempts all fail. An approval is a decision, so it has no faults.
    pub(super) fn failure_of(&self, step: &Step, number: u32) -> Option<String> {
        let retries = match &step.work {
            Work::Approval(_) => return None,
            Work::Job { spec, .. } if let RunMode::Job(job) = &spec.mode => job.max_retries,
            Work::Job { .. } | Work::Uses { .. } => 0,
        };
        let fails = |attempt: u32| {
            let BlobHash([a, b, c, d, ..]) = BlobHash::of(format!("{} {number} {attempt}", self.seed).as_bytes());
            f64::from(u32::from_be_bytes([a, b, c, d])) < self.rate * (f64::from(u32::MAX) + 1.0)
        };
        (0..=retries).all(fails).then(|| "simulated by `--fault-rate`".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use narun_spec::workflow::Workflow;

    use super::*;

    #[test]
    fn attempts_fail_at_the_rate_and_retries_lower_it() {
        let workflow = Workflow::parse("{name: a, steps: [{run: a}, {run: b, retries: 1}, {approve: c}]}").unwrap();
        let failures = |rate, step: usize| {
            (0..1_000).filter_map(|seed| Faults { rate, seed }.failure_of(&workflow.steps[step], 0)).count()
        };
        assert!((250..350).contains(&failures(0.3, 0)) && (60..120).contains(&failures(0.3, 1)));
        assert_eq!([failures(0.0, 0), failures(1.0, 1), failures(1.0, 2)], [0, 1_000, 0]);
    }

    #[test]
    fn a_rate_is_a_share_or_a_percentage() {
        assert_eq!([" 50 %", "0.5"].map(rate), [Ok(0.5), Ok(0.5)]);
        assert!(["10", "101%", "-0.1", "NaN", ""].map(rate).iter().all(Result::is_err));
    }
}
