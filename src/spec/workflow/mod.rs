//! Workflows: files of steps that are fully validated before anything runs. Pure.
//!
//! Each step becomes the specification of a job that runs narun itself with a [`Recipe`]. `file` parses the workflow
//! file, `expression` handles `if` and `${{ }}`, and `graph` decides which steps are next.

pub mod concurrency;
pub mod deployment;
pub mod expression;
pub mod flat;
pub mod graph;
pub mod outline;
pub mod outputs;
pub mod recipe;
pub mod tools;
pub mod triggers;

mod fields;
mod file;
mod nodes;
mod pipelines;
mod warnings;

#[cfg(test)]
mod ci_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tool_tests;

use std::collections::{BTreeMap, BTreeSet};

pub use file::{STEPS_MAX, variable, workflow_schema};
pub use narun_core::plan::{STEP_COMMAND, STEP_VARIABLES};
pub use triggers::{Given, Triggers};

use narun_core::ids::WorkflowName;

use self::concurrency::Concurrency;
use self::graph::Link;
use self::recipe::{Context, Names, Recipe};
use crate::ServiceSpec;
use crate::mistake::{Mistake, Mistakes};
use crate::tree::shortened;

/// The program that runs a step: narun itself, in the version of the node's keeper.
pub const STEP_PROGRAM: &str = "/proc/self/exe";

/// Maximum total size of a workflow run's inputs, in bytes.
pub const INPUTS_LEN_MAX: usize = 32 << 10;

/// Maximum number of characters that expressions add to an approval prompt.
const PROMPT_VALUES_LEN_MAX: usize = 1_000;

/// A fully validated workflow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Workflow {
    /// Unique in the cluster.
    pub name: WorkflowName,
    pub description: String,
    pub inputs: Vec<Input>,
    pub triggers: Triggers,
    pub concurrency: Option<Concurrency>,
    /// A step with a matrix appears once for each combination.
    pub steps: Vec<Step>,
    /// Whether an `env` has `NAME=value` or `{secret: NAME}`, which versions before 0.13 reject.
    pub has_short_variables: bool,
    /// The variables that are written as `NAME:`, which versions before 0.14 cannot parse.
    pub empty_variables: std::collections::BTreeSet<String>,
    /// The first of the features for CI that the file uses. Versions before 0.13 reject them.
    pub ci_feature: Option<&'static str>,
    /// The steps whose scripts have a pipeline and run in the default shell.
    pub piping_steps: Vec<String>,
}

/// An input of a workflow run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Input {
    pub name: String,
    pub kind: Kind,
    /// Without a default, the input is required.
    pub default: Option<String>,
    /// Whether the input has `required: false` and no `default`. Such an input may be empty, whatever its type.
    pub is_optional: bool,
    /// The allowed values. Empty allows any value.
    pub options: Vec<String>,
    pub description: String,
}

/// The type of an input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Any text.
    Text,
    /// A number.
    Number,
    /// `true` or `false`.
    Flag,
}

impl Kind {
    /// The word in files and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Number => "number",
            Self::Flag => "flag",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// Shared by all combinations of a matrix.
    pub name: String,
    /// The title in free text, with the matrix values, if the file gives one.
    pub title: Option<String>,
    pub link: Link,
    /// The index of the step whose plan this step applies.
    pub applies: Option<u32>,
    /// The indices of the steps whose artifacts this step receives.
    pub takes: Vec<u32>,
    pub work: Work,
}

/// What a step does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// Runs a job.
    Job {
        spec: Box<ServiceSpec>,
        /// The instructions for the job's program.
        recipe: Box<Recipe>,
    },
    /// Waits for approval.
    Approval(Approval),
    /// Runs the steps of another workflow.
    Uses {
        workflow: String,
        /// The inputs, which may contain expressions.
        given: BTreeMap<String, String>,
    },
}

/// A step that waits for approval.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Approval {
    /// May contain expressions. See [`filled_prompt`].
    pub prompt: String,
    /// `None` if one approval by any approver is enough.
    pub rule: Option<ApprovalRule>,
}

/// Who may answer an approval step, and how many must.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct ApprovalRule {
    /// The holders and local users who may answer. Empty means all whose role allows it.
    #[n(0)]
    pub approvers: BTreeSet<String>,
    /// How many different approvers must approve.
    #[n(1)]
    pub required: u32,
    /// Whether administrators may approve a run that they caused.
    #[n(2)]
    pub self_approval: bool,
}

impl Default for ApprovalRule {
    fn default() -> Self {
        Self { approvers: BTreeSet::new(), required: 1, self_approval: true }
    }
}

impl Step {
    /// The display name.
    pub fn title(&self) -> String {
        self.title.clone().unwrap_or_else(|| title(&self.name, &self.link.matrix))
    }
}

/// An approval prompt with the values of its expressions. The values come from users and programs, so they are
/// shortened and cannot add lines.
pub fn filled_prompt(prompt: &str, context: &Context) -> String {
    let names = Names { context, matrix: &BTreeMap::new() };
    let len_max = PROMPT_VALUES_LEN_MAX / prompt.matches("${{").count().max(1);
    // The prompt of a workflow that an earlier version has stored may be malformed.
    expression::filled_with(prompt, |one| one_line(&one.value(&names), len_max)).unwrap_or_else(|_| prompt.to_owned())
}

/// The error of a step that was cancelled because the combination with this title failed.
pub fn fail_fast_error(failed: &str) -> String {
    format!("cancelled by `fail-fast`, because `{failed}` did not succeed")
}

/// Replaces control characters with spaces, and marks a cut after `len_max` characters.
fn one_line(text: &str, len_max: usize) -> String {
    let mut chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let line: String = chars.by_ref().take(len_max).collect();
    if chars.next().is_some() { line + "…" } else { line }
}

/// The display name of a step without a title: its name with its matrix values.
pub fn title(name: &str, matrix: &BTreeMap<String, String>) -> String {
    let values: Vec<&str> = matrix.values().map(String::as_str).collect();
    if values.is_empty() { name.to_owned() } else { format!("{name} ({})", values.join(", ")) }
}

impl Workflow {
    /// The container images that the steps name.
    pub fn container_images(&self) -> BTreeSet<narun_core::oci::Reference> {
        let image = |work: &Work| if let Work::Job { spec, .. } = work { spec.container.image.clone() } else { None };
        self.steps.iter().filter_map(|step| image(&step.work)).collect()
    }

    /// Checks the inputs that a `uses` step passes, and adds the defaults. Expressions are evaluated later.
    pub fn inputs_given(&self, given: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
        if let Some(name) = given.keys().find(|name| self.inputs.iter().all(|input| input.name != **name)) {
            return Err(format!("`{}` has no input `{}`", self.name, shortened(name)));
        }
        let value = |input: &Input| {
            let missing = || format!("`{}` requires the input `{}`", self.name, input.name);
            let value = given.get(&input.name).or(input.default.as_ref()).ok_or_else(missing)?;
            // A value with expressions is not known until the steps start.
            let is_known = !value.contains("${{");
            let checked = if is_known { input.read(value) } else { Ok(value.clone()) };
            let checked = checked.map_err(|wrong| format!("the input `{}` of `{}`: {wrong}", input.name, self.name))?;
            Ok((input.name.clone(), checked))
        };
        self.inputs.iter().map(value).collect()
    }

    /// Validates the inputs of a workflow run, and adds the defaults.
    pub fn inputs_of(&self, given: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Mistakes> {
        let mut mistakes = Vec::new();
        for name in given.keys().filter(|name| self.inputs.iter().all(|input| input.name != **name)) {
            let known: Vec<&str> = self.inputs.iter().map(|input| input.name.as_str()).collect();
            let hint = match (nearest(name, known.iter().copied()), &known[..]) {
                (Some(near), _) => format!("; did you mean `{near}`?"),
                (None, []) => "; the workflow has no inputs".to_owned(),
                (None, known) => format!("; the workflow's inputs are `{}`", known.join("`, `")),
            };
            mistakes.push(Mistake::new(format!("inputs.{}", shortened(name)), format!("unknown input{hint}")));
        }
        let mut inputs = BTreeMap::new();
        for input in &self.inputs {
            let value = given.get(&input.name).or(input.default.as_ref());
            let checked =
                value.ok_or_else(|| "missing: the input has no default".to_owned()).and_then(|value| input.read(value));
            match checked {
                Ok(value) => drop(inputs.insert(input.name.clone(), value)),
                Err(message) => mistakes.push(Mistake::new(format!("inputs.{}", input.name), message)),
            }
        }
        let len: usize = inputs.iter().map(|(name, value)| name.len() + value.len()).sum();
        if len > INPUTS_LEN_MAX {
            let text = format!("the inputs total {len} bytes; the limit is {INPUTS_LEN_MAX}, so use a file for more");
            mistakes.push(Mistake::new("inputs", text));
        }
        Mistakes::check(mistakes).map(|()| inputs)
    }
}

impl Input {
    /// Whether the input accepts any text.
    fn is_free(&self) -> bool {
        self.kind == Kind::Text && self.options.is_empty()
    }

    /// Validates a value, and normalises it to the form that steps receive.
    fn read(&self, value: &str) -> Result<String, String> {
        if self.is_optional && value.is_empty() {
            return Ok(if self.kind == Kind::Flag { "false" } else { "" }.to_owned());
        }
        let value = match self.kind {
            Kind::Text => value.to_owned(),
            Kind::Number => match value.trim().parse::<f64>() {
                Ok(number) if number.is_finite() => value.trim().to_owned(),
                _ => return Err(format!("`{}` is not a number", shortened(value))),
            },
            Kind::Flag => match value.trim().to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "1" => "true".to_owned(),
                "false" | "no" | "off" | "0" | "" => "false".to_owned(),
                _ => return Err(format!("found `{}`, expected `true` or `false`", shortened(value))),
            },
        };
        if value.contains('\0') {
            return Err("contains a NUL character, which cannot be passed to a program".to_owned());
        }
        if !self.options.is_empty() && !self.options.contains(&value) {
            return Err(format!("`{}` is not one of `{}`", shortened(&value), self.options.join("`, `")));
        }
        Ok(value)
    }
}

/// The known name closest to a misspelt one, if any is close.
fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let meant = crate::check::plain(name);
    let distance = |known: &str| strsim::osa_distance(&crate::check::plain(known), &meant);
    known.min_by_key(|known| distance(known)).filter(|best| distance(best) <= meant.len() / 3)
}
