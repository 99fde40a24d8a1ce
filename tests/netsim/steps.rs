//! The fake step runner. A step's script names a fake program, as in `run: ends 0 300`.

use data_encoding::BASE64;

use narun_core::plan::LaunchPlan;
use narun_spec::workflow::STEP_VARIABLES;
use narun_spec::workflow::recipe::{Context, PLAN_PREFIX, Plan, Recipe, Report};

use crate::files::sealed;
use crate::program::Program;

/// Identifies the step that an attempt runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    pub(crate) workflow: String,
    pub(crate) run: String,
    /// The step's name with its matrix values.
    pub(crate) name: String,
    pub(crate) makes_plan: bool,
    pub(crate) applies_plan: bool,
}

fn variable<'a>(plan: &'a LaunchPlan, name: &str) -> Option<&'a str> {
    plan.env.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

/// `None` if the plan is not a step's.
pub(crate) fn step(plan: &LaunchPlan) -> Option<Step> {
    let recipe = Recipe::of_args(&plan.args)?;
    let context: Context = serde_json::from_str(variable(plan, STEP_VARIABLES[0])?).ok()?;
    let name = narun_spec::workflow::title(&recipe.step, &recipe.matrix);
    let (makes_plan, applies_plan) = (recipe.plan.is_some(), recipe.given.is_some());
    Some(Step { workflow: recipe.workflow, run: context.run, name, makes_plan, applies_plan })
}

/// The program of a step, or the one that the runner starts after a checkout.
pub(crate) fn program(plan: &LaunchPlan) -> Option<Program> {
    if let Some(dashes) = plan.args.iter().position(|arg| arg == "--") {
        return Program::of_args(plan.args.get(dashes + 2..)?);
    }
    let recipe = Recipe::of_args(&plan.args)?;
    let words: Vec<String> = recipe.run.split_whitespace().map(str::to_owned).collect();
    Program::of_args(&words)
}

/// The report of a step that has succeeded, with its plan encrypted for the readers that the node has named.
pub(crate) fn report(launch: &LaunchPlan) -> Option<String> {
    let Step { run, makes_plan, .. } = step(launch)?;
    let plan = makes_plan.then(|| {
        let readers: Vec<String> = serde_json::from_str(variable(launch, STEP_VARIABLES[1])?).ok()?;
        let sealed = BASE64.encode(&sealed(readers.iter(), "plan"));
        Some(Plan { hash: run.clone(), text: String::new(), sealed, name: format!("{PLAN_PREFIX}{run}") })
    });
    serde_json::to_string(&Report { plan: plan.flatten(), ..Report::default() }).ok()
}
