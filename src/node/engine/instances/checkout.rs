//! Makes the launch plan of a job fetch its `checkout` first. Pure.

use narun_core::plan::LaunchPlan;
use narun_spec::workflow::STEP_PROGRAM;
use narun_spec::workflow::recipe::{Checkout, Recipe, places};

/// Turns the plan into that of a step's runner, with the job's command line after `--`. `is_stored` says that the
/// program is an uploaded file, which the caller then gives to the runner like a step's. Returns the host
/// program that the runner starts, if any.
pub(super) fn run_first(plan: &mut LaunchPlan, checkout: &Checkout, is_stored: bool) -> Option<String> {
    let program = match is_stored {
        true => format!("{}/{}", places::PROGRAM, plan.called.as_deref().unwrap_or("program")),
        false => {
            plan.called = Some(STEP_PROGRAM.to_owned());
            std::mem::replace(&mut plan.binary, STEP_PROGRAM.into()).to_string_lossy().into_owned()
        }
    };
    let started = plan.interpreter.clone().or_else(|| (!is_stored).then(|| program.clone()));
    let recipe = Recipe { checkout: Some(checkout.clone()), ..Recipe::default() };
    let before = recipe.to_args().into_iter().chain(["--".to_owned()]).chain(plan.interpreter.take()).chain([program]);
    plan.args.splice(..0, before);
    started
}
