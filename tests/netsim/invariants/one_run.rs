//! An instance has one run at a time on a host, or two during a handover if its service requests that.

use narun_core::plan::{Kept, LaunchPlan};

/// The environment variable that marks services whose new instances start before the old ones stop.
pub(crate) const STARTS_FIRST: &str = "STARTS_FIRST";

/// Checks that `plan` may be launched alongside the live runs.
pub(crate) fn check<'a>(plan: &LaunchPlan, mut living: impl Iterator<Item = &'a Kept>) -> Result<(), String> {
    let starts_first = |plan: &LaunchPlan| plan.env.iter().any(|(name, _)| name == STARTS_FIRST);
    // A `preDeploy` command has the name of an instance, but its own directory.
    let may_overlap = |kept: &Kept| {
        (starts_first(plan) && (kept.plan.launch_hash, kept.plan.revision) != (plan.launch_hash, plan.revision))
            || kept.plan.instead.is_empty() != plan.instead.is_empty()
    };
    match living.find(|kept| kept.plan.instance == plan.instance && !may_overlap(kept)) {
        Some(kept) => Err(format!("{}: {:?} beside {:?}", plan.instance, plan.run, kept.plan.run)),
        None => Ok(()),
    }
}
