//! A process starts only from the verified executable of a blob that is complete on its host.

use std::path::Path;

use narun_core::plan::LaunchPlan;
use narun_spec::workflow::STEP_PROGRAM;

use crate::blobs::Shelf;

/// Checks that `plan` may be launched from the host's blobs.
pub(crate) fn check(plan: &LaunchPlan, shelf: &Shelf) -> Result<(), String> {
    let in_context = |reason| format!("{}: {reason}", plan.instance);
    if let Some(root) = &plan.root {
        return shelf.may_run(&root.layers).map_err(in_context);
    }
    // A host program is not a blob.
    if plan.binary == Path::new(STEP_PROGRAM) || plan.is_of_host() {
        return Ok(());
    }
    let program = plan.release.as_ref().map_or(&plan.binary, |release| &release.folder);
    shelf.may_run(program).map_err(in_context)
}
