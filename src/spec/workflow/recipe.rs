//! The instructions for the program that runs a step, and its report. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use narun_core::ids::{BlobHash, NodeKey};

use super::STEP_COMMAND;
use super::deployment::Deployment;
use super::expression::Scope;
use super::graph::Outcome;
use super::tools::Tool;

/// Maximum size of one step's outputs in bytes, including their names. Larger data belongs in a file.
pub const OUTPUTS_LEN_MAX: usize = 16 << 10;

/// Maximum number of outputs of one step.
pub const OUTPUTS_MAX: usize = 256;

/// The exit code of a step whose work was interrupted by a request to stop.
pub const STOPPED: u8 = 143;

/// The time limit of `on-cancel`, and of `cleanup` after it, in seconds.
pub const LAST_SCRIPT_SECONDS: u64 = 60;

/// How one step is run. Passed to the program as a JSON argument.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Recipe {
    /// The workflow's name.
    pub workflow: String,
    /// The step's name.
    pub step: String,
    /// The script to run. If empty, `command` is run.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub run: String,
    /// A program and its arguments, which may contain expressions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The variables whose values contain expressions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templates: Vec<String>,
    /// Maps variables to the names of their secrets.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// The `matrix` values of this combination.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub matrix: BTreeMap<String, String>,
    /// The source code to fetch first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkout: Option<Checkout>,
    /// The time limit; 0 for none.
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout_seconds: u64,
    /// How long the step may take to exit after the stop signal.
    pub grace_seconds: u64,
    /// The signal that stops the step's program, if not SIGTERM. The step itself always gets SIGTERM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<i32>,
    /// The script to run when the step is cancelled.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub on_cancel: String,
    /// The script to run at the end, regardless of the outcome.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cleanup: String,
    /// The plan that the step produces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<PlanFile>,
    /// The path at which the step receives an earlier step's plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given: Option<String>,
    /// Files and folders to save for later steps. They may be glob patterns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<String>,
    /// Whether a final `**` in `artifacts` omits hidden files, as in 0.12.1. Set when a run starts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub omits_hidden: bool,
    /// The name or digest of a stored program to run. `command` holds its arguments.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    /// What the step deploys, instead of running a program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deploy: Option<Deployment>,
    /// The tool that the step plans or applies with, instead of running a program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tool: Option<Tool>,
    /// The interpreter of scripts without a `#!` line.
    #[serde(skip_serializing_if = "Shell::is_default")]
    pub shell: Shell,
    /// Files to restore from an earlier run, and to save for later ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<Cache>,
}

/// The shell that runs a step's scripts.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "lowercase")]
pub enum Shell {
    /// Stops at the first failing command. Only the last command of a pipeline counts.
    #[default]
    Sh,
    /// Also stops if any command of a pipeline fails.
    Bash,
}

impl Shell {
    /// The program that runs a script, and the arguments before the script's path. A `#!` line takes precedence.
    pub fn words_for(self, script: &str) -> Vec<&str> {
        match (interpreter(script), self) {
            (Some((program, argument)), _) => [program].into_iter().chain(argument).collect(),
            (None, Self::Sh) => vec!["sh", "-e"],
            (None, Self::Bash) => vec!["bash", "-eo", "pipefail"],
        }
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Files that a node keeps between the runs of a workflow. All texts may contain expressions.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Cache {
    /// Files, folders or patterns under the working directory or, after [`HOME_PREFIX`], under the home directory.
    pub paths: Vec<String>,
    /// The files whose content selects an entry of the cache.
    pub key_files: Vec<String>,
    /// Steps with different keys have separate caches.
    pub key: String,
    /// Identifies the rights of the workflow's deployer. Set when a run starts.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub owner: String,
}

/// The start of a cached path under the step's home directory.
pub const HOME_PREFIX: &str = "~/";

/// The files of a plan that a step produces for a later step.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct PlanFile {
    pub file: String,
    /// A file with a human-readable form of the plan, or empty.
    pub text: String,
    /// Whether every node can apply a plan beyond [`PLAN_LEN_MAX`]. Set by the step's node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_be_large: bool,
}

/// Maximum size of a plan that the ledger stores, in bytes. A larger plan is stored as a blob.
pub const PLAN_LEN_MAX: usize = 96 << 10;

/// Maximum size of any plan in bytes. A step holds three copies of it in memory to encrypt it.
pub const LARGE_PLAN_LEN_MAX: usize = 256 << 20;

/// Stands for a large plan where the archives of a step are listed with the steps that produced them.
pub const LARGE_PLAN_SOURCE: &str = "";

/// How many bytes of a plan's text are kept, so that the text fits in a report with the plan and the outputs.
pub const PLAN_TEXT_LEN_MAX: usize = 48 << 10;

/// A plan in transit from one step to another.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[serde(default)]
#[cbor(map)]
pub struct Plan {
    /// The BLAKE3 hash of the plan, in hexadecimal. This is what users approve.
    #[n(0)]
    pub hash: String,
    /// The human-readable form.
    #[n(1)]
    pub text: String,
    /// The plan in base64, encrypted like a secret. For a large plan, the key of its blob instead.
    #[n(2)]
    pub sealed: String,
    /// The name under which the plan was encrypted. It starts with [`PLAN_PREFIX`].
    #[n(3)]
    pub name: String,
}

/// The prefix of plan names.
pub const PLAN_PREFIX: &str = "plan-";

/// The layout of a step's directory. Scripts start in one subfolder, so that their cleanups cannot touch the others.
pub mod places {
    /// The default working directory of scripts.
    pub const WORK: &str = "work";
    /// The archives of earlier steps, in the order of their names.
    pub const ARCHIVES: &str = ".narun-archives";
    /// The stored program.
    pub const PROGRAM: &str = ".narun-program";
    /// The cache of earlier checkouts of the same repository.
    pub const REPOSITORY: &str = ".narun-repository";
    /// The entries of the step's `cache`.
    pub const CACHE: &str = ".narun-cache";
    /// The archive that the step produces.
    pub const ARCHIVE: &str = ".narun-step/archive";
    /// The large plan that the step produces, encrypted.
    pub const LARGE_PLAN: &str = ".narun-step/plan";
    /// The large plan that the step applies, encrypted.
    pub const GIVEN_PLAN: &str = ".narun-large-plan";
    pub const GIVEN_PLAN_KEY: &str = ".narun-large-plan-key";
    /// The start of the path of a tool's plan. The name of the step that made it follows.
    pub const TOOL_PLAN: &str = ".narun-plan-";

    /// Resolves a path that the step names. Relative paths are under the scripts' working directory.
    pub fn placed(path: &str) -> String {
        if path.starts_with('/') || path.starts_with(".narun-") { path.to_owned() } else { format!("{WORK}/{path}") }
    }
}

/// Maximum size of a step's archive in bytes. The archive is stored as one blob.
pub const ARCHIVE_LEN_MAX: u64 = 8 << 30;

/// An archive that a step produces for later steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Archive {
    #[n(0)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(1)]
    pub size: u64,
    /// The node that stored the archive.
    #[n(2)]
    pub author: NodeKey,
}

impl Recipe {
    /// The recipe in the arguments of a step, where it follows `STEP_COMMAND`. The caller checks
    /// that the arguments belong to a step.
    pub fn of_args(args: &[String]) -> Option<Self> {
        Self::of_json(args.get(1)?)
    }

    /// The arguments of a step with this recipe.
    pub fn to_args(&self) -> Vec<String> {
        vec![STEP_COMMAND.to_owned(), serde_json::to_string(self).unwrap_or_default()]
    }

    /// Decodes the argument that holds the recipe. Returns `None` if this version cannot read it.
    pub fn of_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// Whether the step runs anything. A step may only check out files into its workspace.
    pub fn does_something(&self) -> bool {
        let has_program = !self.run.is_empty() || !self.command.is_empty() || !self.image.is_empty();
        has_program || self.deploy.is_some() || self.tool.is_some()
    }

    /// Whether the step has settings that nodes before 0.13 would ignore.
    pub fn needs_ci_workflows(&self) -> bool {
        !self.shell.is_default() || self.cache.is_some() || self.checkout.as_ref().is_some_and(|it| it.lfs.is_some())
    }

    /// The programs that the step starts directly, as opposed to those that its scripts start. Omits names with
    /// expressions, which are not known yet.
    pub fn programs(&self) -> Vec<String> {
        let mut programs = Vec::new();
        for script in [&self.run, &self.on_cancel, &self.cleanup].into_iter().filter(|script| !script.is_empty()) {
            programs.push(self.shell.words_for(script)[0].to_owned());
        }
        let program = self.command.first().filter(|program| self.image.is_empty() && !program.contains("${{"));
        programs.extend(program.cloned());
        programs.extend(self.tool.iter().flat_map(Tool::programs).map(str::to_owned));
        programs.extend(self.checkout.iter().flat_map(Checkout::programs).map(str::to_owned));
        programs
    }
}

/// Parses a script's `#!` line into the interpreter and its argument. As in the kernel, the rest of the line is one
/// argument.
pub(super) fn interpreter(script: &str) -> Option<(&str, Option<&str>)> {
    let line = script.strip_prefix("#!")?.lines().next()?.trim();
    let (program, argument) = line.split_once([' ', '\t']).unwrap_or((line, ""));
    (!program.is_empty()).then(|| (program, Some(argument.trim()).filter(|argument| !argument.is_empty())))
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A git repository.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Checkout {
    /// The URL. Like `reference`, it may contain expressions.
    pub repository: String,
    /// A branch, tag or commit. Empty means the default branch.
    pub reference: String,
    /// The folder to check out into, under the working directory.
    pub path: String,
    /// How many commits are fetched; 0: all.
    pub depth: u64,
    pub submodules: bool,
    /// Whether to fetch Git LFS files. `None` leaves that to the host's git configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lfs: Option<bool>,
}

impl Checkout {
    /// Git, and the programs outside its own directory that it starts. A host need not have all of them.
    fn programs(&self) -> Vec<&'static str> {
        // Git runs credential helpers, filters and local transfers through the shell.
        let mut programs = vec!["git", "/bin/sh", "git-lfs"];
        if self.submodules {
            // `git submodule` is a shell script.
            programs.extend(["basename", "sed", "uname", "gettext", "gettext.sh"]);
        }
        programs
    }

    /// The key of a repository and reference, after their expressions are evaluated.
    pub fn key(repository: &str, reference: &str) -> String {
        BlobHash::of(format!("{repository}\n{reference}").as_bytes()).short()
    }
}

/// The ID of a workflow run without a cluster.
pub const LOCAL_RUN: &str = "local";

/// The values known when a step starts. Passed to the program as JSON in an environment variable.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Context {
    /// The ID of the workflow run.
    pub run: String,
    /// The inputs of the run.
    pub inputs: BTreeMap<String, String>,
    /// The steps that finished earlier, by name.
    pub steps: BTreeMap<String, Seen>,
    /// The commits that earlier steps checked out, by [`Checkout::key`], so that later steps get the same commits.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub commits: BTreeMap<String, String>,
    /// The steps in `artifacts-from` that have no artifacts, at most [`MISSING_ARTIFACTS_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_artifacts: Vec<String>,
    /// Whether the condition of an enclosing `uses` step is false.
    #[serde(skip)]
    pub is_off: bool,
}

/// How many steps without artifacts are named to a step. The context must fit in an environment variable.
pub const MISSING_ARTIFACTS_MAX: usize = 8;

/// What other steps see of a finished step.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Seen {
    /// The outcome, as in `workflow info`.
    pub state: String,
    pub outputs: BTreeMap<String, String>,
}

impl Seen {
    /// Adds a finished step. Among the combinations of a matrix, a failure takes precedence.
    pub fn add(&mut self, outcome: Outcome, outputs: &BTreeMap<String, String>) {
        if self.state.is_empty() || outcome.is_failure() {
            outcome.word().clone_into(&mut self.state);
        }
        self.outputs.extend(outputs.clone());
    }
}

/// The names in expressions.
#[derive(Clone, Copy, Debug)]
pub struct Names<'a> {
    /// `inputs`, `steps` and `run`.
    pub context: &'a Context,
    /// `matrix`.
    pub matrix: &'a BTreeMap<String, String>,
}

impl Scope for Names<'_> {
    fn value(&self, name: &[String]) -> Option<String> {
        let words: Vec<&str> = name.iter().map(String::as_str).collect();
        let value = match words[..] {
            ["inputs", input] => self.context.inputs.get(input),
            ["matrix", axis] => self.matrix.get(axis),
            ["run", "id"] => Some(&self.context.run),
            ["steps", step, "state"] => self.context.steps.get(step).map(|step| &step.state),
            ["steps", step, "outputs", output] => self.context.steps.get(step)?.outputs.get(output),
            _ => None,
        };
        value.cloned()
    }
}

/// The report of the program that ran a step. Passed as JSON in a file.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[serde(default)]
#[cbor(map)]
pub struct Report {
    #[n(0)]
    pub is_timed_out: bool,
    /// The phases that the step went through, in order.
    #[n(1)]
    pub phases: Vec<Phase>,
    /// The outputs for later steps.
    #[n(2)]
    pub outputs: BTreeMap<String, String>,
    /// Why the step failed, if its exit code does not explain that.
    #[n(3)]
    pub error: Option<String>,
    /// The plan that the step produced.
    #[n(4)]
    pub plan: Option<Plan>,
    /// Whether the step produced an archive ([`places::ARCHIVE`]), which its node must store.
    #[cbor(n(5), default)]
    pub has_archive: bool,
    /// The archive, once it is stored. Set by the node, not by the program.
    #[serde(skip)]
    #[n(6)]
    pub archive: Option<Archive>,
    /// The commit that the step checked out, by [`Checkout::key`].
    #[cbor(n(7), default)]
    pub commits: BTreeMap<String, String>,
    /// For a build, the index and the parts of its result, or nothing if they could not be stored. Set by the node, not
    /// by the program.
    #[serde(skip)]
    #[n(8)]
    pub built: Option<Vec<narun_core::release::Blob>>,
    /// Whether the step produced a [`places::LARGE_PLAN`], which its node must store.
    #[cbor(n(9), default, skip_if = "is_default")]
    pub has_large_plan: bool,
    /// That plan, once it is stored. Set by the node, not by the program.
    #[serde(skip)]
    #[n(10)]
    pub large_plan: Option<Archive>,
    /// The outputs that are not strings, and whose values are therefore JSON.
    #[cbor(n(11), default, skip_if = "is_default")]
    pub json_outputs: BTreeSet<String>,
}

/// A report without the newer fields keeps its earlier bytes in the ledger.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// One phase of a step's execution.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[serde(default)]
#[cbor(map)]
pub struct Phase {
    /// `fetch`, `validate`, `prepare`, `execute`, `outputs`, `cancel` or `cleanup`.
    #[n(0)]
    pub name: String,
    /// Whether the phase succeeded.
    #[n(1)]
    pub is_done: bool,
    /// The duration.
    #[n(2)]
    pub millis: u64,
}

/// Maximum number of phases in a report.
const PHASES_MAX: usize = 16;

/// Maximum length of a report's strings, other than outputs.
const TEXT_LEN_MAX: usize = 256;

impl Report {
    /// The step's blobs.
    pub fn archives(&self) -> impl Iterator<Item = Archive> + use<> {
        self.archive.into_iter().chain(self.large_plan)
    }

    /// The path of the next file that the step's node must store.
    pub fn unstored(&self) -> Option<&'static str> {
        let archive = (self.has_archive && self.archive.is_none()).then_some(places::ARCHIVE);
        archive.or((self.has_large_plan && self.large_plan.is_none()).then_some(places::LARGE_PLAN))
    }

    /// The outputs as JSON, if any of them is not a string.
    pub fn typed_outputs(&self) -> BTreeMap<String, serde_json::Value> {
        let typed = |(name, text): (&String, &String)| {
            let value = self.json_outputs.get(name).and_then(|_| serde_json::from_str(text).ok());
            (name.clone(), value.unwrap_or_else(|| text.as_str().into()))
        };
        self.outputs.iter().filter(|_| !self.json_outputs.is_empty()).map(typed).collect()
    }

    /// How the work of a step ended, given its exit code. None if it was interrupted or killed.
    ///
    /// A cancellation that comes later, as during `cleanup`, does not change this.
    pub fn own_outcome(&self, code: Option<i32>) -> Option<Outcome> {
        match code {
            Some(0) => Some(Outcome::Succeeded),
            _ if self.is_timed_out => Some(Outcome::TimedOut),
            Some(code) if code != i32::from(STOPPED) => Some(Outcome::Failed),
            _ => None,
        }
    }

    /// Applies `redact` to all text that comes from the step's programs. Returns a line for the step's log for each
    /// output that has changed, because later steps use outputs as data.
    pub fn redact(&mut self, redact: impl Fn(&str) -> String) -> Vec<String> {
        let Self {
            outputs,
            error,
            plan,
            // The step runner produces these itself.
            is_timed_out: _,
            phases: _,
            has_archive: _,
            archive: _,
            commits: _,
            built: _,
            has_large_plan: _,
            large_plan: _,
            json_outputs: _,
        } = self;
        let mut warnings = Vec::new();
        let output = |given: (String, String)| {
            // A secret that contains `=` may have been parsed as a name and a value.
            let line = redact(&format!("{}={}", given.0, given.1));
            let (name, value) = line.split_once('=').unwrap_or((&line, ""));
            let redacted = (redact(name), redact(value));
            if redacted != given {
                warnings.push(format!(
                    "warning: the output `{}` contains a secret, so later steps get a redacted value",
                    redacted.0.escape_debug()
                ));
            }
            redacted
        };
        *outputs = std::mem::take(outputs).into_iter().map(output).collect();
        *error = error.as_deref().map(&redact);
        if let Some(Plan { text, .. }) = plan {
            // A replacement may be longer than its secret.
            *text = redact(text);
            text.truncate(text.floor_char_boundary(PLAN_TEXT_LEN_MAX));
        }
        warnings
    }

    /// Parses a report, which is untrusted: any program in the step may have written it. Returns `None` if it is
    /// malformed or exceeds its limits.
    pub fn read(text: &str) -> Option<Self> {
        let mut report: Self = serde_json::from_str(text).ok()?;
        let is_short = |text: &str| text.len() <= TEXT_LEN_MAX;
        let len: usize = report.outputs.iter().map(|(name, value)| name.len() + value.len()).sum();
        let is_good = len <= OUTPUTS_LEN_MAX
            && report.outputs.len() <= OUTPUTS_MAX
            && report.phases.len() <= PHASES_MAX
            && report.phases.iter().all(|phase| is_short(&phase.name))
            && report.commits.len() <= 1
            && report.commits.iter().all(|(key, commit)| is_short(key) && is_short(commit))
            && report.plan.as_ref().is_none_or(|plan| {
                plan.text.len() <= PLAN_TEXT_LEN_MAX
                    && is_short(&plan.hash)
                    && is_short(&plan.name)
                    && plan.name.starts_with(PLAN_PREFIX)
                    && plan.sealed.len() <= 2 * PLAN_LEN_MAX
            });
        report.json_outputs.retain(|name| report.outputs.contains_key(name));
        if let Some(error) = &mut report.error {
            error.truncate(error.floor_char_boundary(TEXT_LEN_MAX));
        }
        is_good.then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shebang_line_takes_precedence_over_the_shell() {
        assert_eq!(Shell::Sh.words_for("make"), ["sh", "-e"]);
        assert_eq!(Shell::Bash.words_for("make"), ["bash", "-eo", "pipefail"]);
        assert_eq!(Shell::Bash.words_for("#!/usr/bin/env python3\r\npass"), ["/usr/bin/env", "python3"]);
    }

    #[test]
    fn a_recipe_without_newer_settings_keeps_its_json() {
        let recipe = Recipe { checkout: Some(Checkout::default()), ..Recipe::default() };
        let checkout = r#"{"repository":"","reference":"","path":"","depth":0,"submodules":false}"#;
        assert_eq!(
            recipe.to_args()[1],
            format!(r#"{{"workflow":"","step":"","checkout":{checkout},"grace_seconds":0}}"#)
        );
        assert!(!recipe.needs_ci_workflows() && Recipe { shell: Shell::Bash, ..recipe }.needs_ci_workflows());
    }

    #[test]
    fn a_redacted_output_is_reported_once() {
        let outputs = [("image", "app-production:1"), ("tag", "1")].map(|(name, value)| (name.into(), value.into()));
        let mut report = Report { outputs: outputs.into(), ..Report::default() };
        let redact = |text: &str| text.replace("production", "[secret stage]");
        let warnings = report.redact(redact);
        assert!(matches!(&warnings[..], [one] if one.contains("`image`")), "{warnings:?}");
        assert_eq!(report.redact(redact), [""; 0]);
    }
}
