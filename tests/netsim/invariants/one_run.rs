//! On one host, one instance has one run at a time; two while one takes over from the other, where its service asks for that.

use narun_core::plan::{Kept, LaunchPlan};

/// The variable of services whose instances start before those are stopped that they replace.
pub(crate) const STARTS_FIRST: &str = "STARTS_FIRST";

/// Whether `plan` may be launched beside what lives; why not.
pub(crate) fn check<'a>(plan: &LaunchPlan, mut living: impl Iterator<Item = &'a Kept>) -> Result<(), String> {
    let takes_over = plan.env.iter().any(|(name, _)| name == STARTS_FIRST);
    let may_overlap = |kept: &Kept| takes_over && kept.plan.launch_hash != plan.launch_hash;
    match living.find(|kept| kept.plan.instance == plan.instance && !may_overlap(kept)) {
        Some(kept) => Err(format!("{}: {:?} beside {:?}", plan.instance, plan.run, kept.plan.run)),
        None => Ok(()),
    }
}
