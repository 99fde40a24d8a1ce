//! A process starts only from the verified executable of a blob that is complete on its host.

use narun_core::plan::LaunchPlan;

use crate::blobs::Shelf;

/// Checks that `plan` may be launched from the host's blobs.
pub(crate) fn check(plan: &LaunchPlan, shelf: &Shelf) -> Result<(), String> {
    shelf.may_run(&plan.binary).map_err(|reason| format!("{}: {reason}", plan.instance))
}
