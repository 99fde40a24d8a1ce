//! Finds what is valid in a workflow but may surprise its author. Pure.

use super::expression::{Expression, in_text};
use super::graph::{Link, steps_before};
use super::recipe::Checkout;
use super::{Approval, Kind, Step, Work, Workflow};
use crate::variables::empty_warning;

impl Workflow {
    /// The warnings about `env`, which apply wherever the workflow runs.
    pub fn variable_warnings(&self) -> impl Iterator<Item = String> {
        self.empty_variables.iter().map(|name| empty_warning(name))
    }

    /// The warnings for `narun workflow deploy`, each once. `follows_0_12` is the setting `compat.release`.
    pub fn warnings(&self, follows_0_12: bool) -> Vec<String> {
        let links: Vec<&Link> = self.steps.iter().map(|step| &step.link).collect();
        let mut warnings: Vec<String> = self.variable_warnings().collect();
        for (number, step) in self.steps.iter().enumerate() {
            for warning in self.uncompared_in(step) {
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            }
            // The remaining warnings are the same for all combinations of a matrix.
            if number > 0 && self.steps[number - 1].name == step.name {
                continue;
            }
            let recipe = if let Work::Job { recipe, .. } = &step.work { Some(recipe) } else { None };
            let deployed =
                recipe.iter().flat_map(|recipe| &recipe.deploy).flat_map(|it| it.paths.iter().chain([&it.file]));
            warnings.extend(self.free_input_in(deployed).map(|input| {
                format!(
                    "the input `{input}` selects what step `{}` deploys, so anyone who may start a run can choose it; \
                     limit the input with `options`, or add an approval",
                    step.name
                )
            }));
            let is_literal = |it: &Checkout| it.has_login() && !it.repository.contains("${");
            if recipe.iter().flat_map(|recipe| &recipe.checkout).any(is_literal) {
                warnings.push(format!(
                    "the `checkout` of step `{}` has a login in its URL, which every token can read; use a secret instead",
                    step.name
                ));
            }
            let checked_out =
                recipe.iter().flat_map(|recipe| &recipe.checkout).flat_map(|it| [&it.repository, &it.reference]);
            warnings.extend(self.free_input_in(checked_out).map(|input| {
                format!(
                    "the input `{input}` selects the code that step `{}` checks out, so anyone who may start a run can \
                     choose it; limit the input with `options`, or add an approval",
                    step.name
                )
            }));
            // The step that applies a tool's plan has the same fields.
            let tool = recipe.filter(|recipe| recipe.given.is_none()).and_then(|recipe| recipe.tool.as_ref());
            warnings.extend(self.free_input_in(tool.iter().flat_map(|tool| tool.selectors())).map(|input| {
                format!(
                    "the input `{input}` selects what step `{}` works on, so anyone who may start a run can choose it; \
                     limit the input with `options`",
                    step.name
                )
            }));
            if recipe.is_some_and(|recipe| recipe.state().is_none() && applies_with_terraform(&recipe.run)) {
                warnings.push(format!(
                    "step `{}` runs OpenTofu or Terraform in a script, so its state is lost unless the module has a \
                     remote backend; add `terraform: {{state: NAME}}` to the step to keep the state in the cluster",
                    step.name
                ));
            }
            warnings.extend(unreachable_failure(step));
            let variable = recipe.and_then(|recipe| github_variable(&recipe.run));
            warnings.extend(
                variable
                    .map(|(name, remedy)| format!("step `{}` uses `{name}`, which is not set; {remedy}", step.name)),
            );
            let before = if step.link.is_always { steps_before(&links, number as u32) } else { Vec::new() };
            let mut before = before.into_iter().map(|before| &self.steps[before as usize]);
            let is_exempt = |approval: &Approval| follows_0_12 && approval.rule.is_none() && step.applies.is_none();
            let is_gate = |work: &Work| matches!(work, Work::Approval(approval) if !is_exempt(approval));
            let gate = before.find(|it| is_gate(&it.work) && !step.link.looks_at(&it.name));
            warnings.extend(gate.map(|Step { name: gate, .. }| {
                format!(
                    "step `{}` has `always`, but runs only if `{gate}` is approved; to run it in other cases too, test \
                     `steps.{gate}.state` in its `if`",
                    step.name
                )
            }));
        }
        if !self.piping_steps.is_empty() {
            let steps = if self.piping_steps.len() == 1 { "step" } else { "steps" };
            warnings.push(format!(
                "`sh -e` ignores the failure of all but the last command of a pipeline, as in {steps} `{}`; set \
                 `shell: bash` to fail the step, or `shell: sh` to keep this behavior",
                self.piping_steps.join("`, `")
            ));
        }
        warnings
    }

    /// Warns of the values that a step's condition tests directly, although `0` and `False` count as true.
    fn uncompared_in(&self, step: &Step) -> Vec<String> {
        let Ok(condition) = Expression::parse(&step.link.condition) else { return Vec::new() };
        let misleads = |value: &str| {
            value.parse::<f64>().is_ok_and(f64::is_finite) || (value != "false" && value.eq_ignore_ascii_case("false"))
        };
        let is_number = |name: &str| self.inputs.iter().any(|input| input.name == name && input.kind == Kind::Number);
        let warning = |tested: &Expression| {
            let what = match tested {
                Expression::Text(value) if misleads(value) => value.clone(),
                Expression::Name(name) => match name.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                    ["inputs", input] if is_number(input) => name.join("."),
                    ["matrix", axis] if step.link.matrix.get(axis).is_some_and(|it| misleads(it)) => name.join("."),
                    ["steps", _, "outputs", _] => name.join("."),
                    _ => return None,
                },
                _ => return None,
            };
            Some(format!(
                "the `if` of step `{}` tests `{what}` without comparing it, so `0` and `False` count as true; compare \
                 it with `==` or `!=`",
                step.name
            ))
        };
        condition.tested().into_iter().filter_map(warning).collect()
    }

    /// An input that accepts any text and is part of one of these texts.
    fn free_input_in<'a>(&self, texts: impl Iterator<Item = &'a String>) -> Option<&str> {
        let expressions: Vec<_> = texts.flat_map(|text| in_text(text)).flatten().collect();
        let is_used =
            |name: &str| expressions.iter().any(|one| one.names().iter().any(|used| *used == ["inputs", name]));
        self.inputs.iter().find(|input| input.is_free() && is_used(&input.name)).map(|input| input.name.as_str())
    }
}

/// Warns of a condition that waits for a failure, after which only steps with `always` start.
fn unreachable_failure(step: &Step) -> Option<String> {
    let Expression::Equal(name, value) = Expression::parse(&step.link.condition).ok()? else { return None };
    let (Expression::Name(name), Expression::Text(value)) = (*name, *value) else { return None };
    let is_state = matches!(&name[..], [steps, _, state] if steps == "steps" && state == "state");
    let is_failure = ["failed", "timed-out", "cancelled", "lost"].contains(&value.as_str());
    (is_state && is_failure && !step.link.is_always)
        .then(|| format!("step `{}` never runs, because no step starts after a failure; add `always: true`", step.name))
}

fn applies_with_terraform(script: &str) -> bool {
    let is_tool = |word: &str| matches!(word.rsplit('/').next(), Some("tofu" | "terraform"));
    script.split(['\n', ';', '&', '|']).any(|command| {
        let mut words = command.split_whitespace().filter(|word| !word.starts_with('-'));
        words.next().is_some_and(is_tool) && words.next() == Some("apply")
    })
}

/// A variable of GitHub Actions that a script reads, with its replacement.
fn github_variable(script: &str) -> Option<(&'static str, &'static str)> {
    const REMEDIES: [(&str, &str); 3] = [
        ("GITHUB_OUTPUT", "append outputs to `$NARUN_OUTPUTS`"),
        ("GITHUB_ENV", "append to `$NARUN_OUTPUTS`, and read `$NARUN_OUTPUT_NAME` in later steps"),
        ("GITHUB_SHA", "use `git rev-parse HEAD`, or an input"),
    ];
    REMEDIES
        .into_iter()
        .find(|(name, _)| [format!("${name}"), format!("${{{name}}}")].iter().any(|it| script.contains(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(rest: &str) -> Vec<String> {
        Workflow::parse(&format!("name: w\n{rest}")).unwrap().warnings(false)
    }

    #[test]
    fn a_free_input_that_selects_code_is_reported() {
        let steps = "steps: [{run: make, checkout: {repository: /srv/app, ref: '${{ inputs.ref }}'}}]";
        assert!(warnings(&format!("inputs: {{ref: main}}\n{steps}"))[0].contains("`ref` selects the code"));
        assert_eq!(warnings(&format!("inputs: {{ref: {{options: [main, next]}}}}\n{steps}")), [""; 0]);
    }

    #[test]
    fn habits_from_github_actions_that_cannot_work_are_reported() {
        let after = |step: &str| warnings(&format!("steps: [{{name: a, run: x}}, {{{step}}}]"));
        assert!(after("run: y, if: steps.a.state == 'failed'")[0].contains("add `always: true`"));
        assert_eq!(after("run: y, if: steps.a.state == 'failed', always: true"), [""; 0]);
        assert!(after("run: echo a=b >>$GITHUB_OUTPUT")[0].contains("`$NARUN_OUTPUTS`"));
    }

    #[test]
    fn always_behind_an_approval_is_reported_unless_the_step_tests_it() {
        let with =
            |more: &str| warnings(&format!("steps: [{{name: ask, approve: x}}, {{run: y, always: true{more}}}]"));
        assert!(with("")[0].contains("only if `ask` is approved"));
        assert_eq!(with(", if: steps.ask.state == 'rejected'"), [""; 0]);
    }
}
