//! The seeds that the environment selects.

/// Selects a single seed.
pub(crate) const SEED_VARIABLE: &str = "NARUN_SIM_SEED";

pub(crate) fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}=`{text}` is not a number")))
}

/// The seeds to run: the selected seed, or `count` seeds from `NARUN_SIM_FIRST` on.
pub(crate) fn seeds(count: u64) -> Vec<u64> {
    match variable(SEED_VARIABLE) {
        Some(seed) => vec![seed],
        None => (0..count).map(|number| variable("NARUN_SIM_FIRST").unwrap_or(0) + number).collect(),
    }
}
