//! What the program that runs a step is told, and what it reports. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::expression::Scope;
use super::graph::Outcome;
use crate::ids::{BlobHash, NodeKey};

/// Most bytes of the outputs of one step, with their names: a few kilobytes are facts, more is a file.
pub const OUTPUTS_LEN_MAX: usize = 16 << 10;

/// Most outputs of one step.
pub const OUTPUTS_MAX: usize = 256;

/// The exit code of a step whose work was interrupted by a request to stop.
pub const STOPPED: u8 = 143;

/// How long `on-cancel` may take, and `cleanup` after it, in seconds.
pub const LAST_SCRIPT_SECONDS: u64 = 60;

/// How one step is run. It crosses as JSON, as an argument of the program.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Recipe {
    /// The workflow's name.
    pub workflow: String,
    /// The step's name.
    pub step: String,
    /// The script to run; empty: `command` is run.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub run: String,
    /// A program with its arguments, which may have expressions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Variables whose values have expressions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templates: Vec<String>,
    /// Variables that hold secrets, with the names of these.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// What this variant of the step has of its `matrix`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub matrix: BTreeMap<String, String>,
    /// The source code to fetch before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkout: Option<Checkout>,
    /// After how many seconds it is ended; 0: never.
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout_seconds: u64,
    /// How long it has to end in when it is asked to, in seconds.
    pub grace_seconds: u64,
    /// The signal that asks its program to stop, if that is not SIGTERM. The step itself always gets SIGTERM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<i32>,
    /// The script to run when it was cancelled.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub on_cancel: String,
    /// The script to run at the end, however that came.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cleanup: String,
    /// What it leaves for a later step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<PlanFile>,
    /// Where it is given what an earlier step has left.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given: Option<String>,
    /// Files and folders that it leaves for later steps, which may be patterns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<String>,
    /// The stored program that it runs, by its name or digest; `command` has the arguments.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
}

/// A plan that a step leaves for a later one.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct PlanFile {
    /// The file.
    pub file: String,
    /// A text about it, for people; empty: there is none.
    pub text: String,
}

/// Largest plan, in bytes: the ledger has it until its run is forgotten.
pub const PLAN_LEN_MAX: usize = 96 << 10;

/// How much of the text about a plan is kept, in bytes: a report has room for it beside the plan and the outputs.
pub const PLAN_TEXT_LEN_MAX: usize = 48 << 10;

/// A plan on its way from one step to another.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[serde(default)]
#[cbor(map)]
pub struct Plan {
    /// BLAKE3 of its bytes, hexadecimal: what people approve.
    #[n(0)]
    pub hash: String,
    /// The text about it.
    #[n(1)]
    pub text: String,
    /// Its bytes in base 64, encrypted like a secret.
    #[n(2)]
    pub sealed: String,
    /// The name under which it was encrypted, which begins with [`PLAN_PREFIX`].
    #[n(3)]
    pub name: String,
}

/// How the names of plans begin.
pub const PLAN_PREFIX: &str = "plan-";

/// What a step has in the directory that is made for it. Its scripts begin in one of these folders, so that they do not come across the
/// others, whatever they clean up.
pub mod places {
    /// Where scripts begin, unless the step names another place.
    pub const WORK: &str = "work";
    /// The archives of earlier steps, in the order of their names.
    pub const ARCHIVES: &str = ".narun-archives";
    /// The stored program.
    pub const PROGRAM: &str = ".narun-program";
    /// What earlier checkouts have fetched of the same repository.
    pub const REPOSITORY: &str = ".narun-repository";
    /// The archive that it leaves.
    pub const ARCHIVE: &str = ".narun-step/archive";

    /// Where something is placed that the step names by a path: relative ones begin where its scripts do.
    pub fn placed(path: &str) -> String {
        if path.starts_with('/') || path.starts_with(".narun-") { path.to_owned() } else { format!("{WORK}/{path}") }
    }
}

/// An archive that a step leaves for later ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Archive {
    /// Its blob.
    #[n(0)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(1)]
    pub size: u64,
    /// The node that has stored it.
    #[n(2)]
    pub author: NodeKey,
}

impl Recipe {
    /// Whether it runs anything: a step may only fetch files into its workspace.
    pub fn does_something(&self) -> bool {
        !self.run.is_empty() || !self.command.is_empty() || !self.image.is_empty()
    }

    /// The programs that begin it: what its scripts start is theirs. A name with expressions is not known yet.
    pub fn programs(&self) -> Vec<String> {
        let mut programs = Vec::new();
        for script in [&self.run, &self.on_cancel, &self.cleanup].into_iter().filter(|script| !script.is_empty()) {
            programs.push(interpreter(script).map_or("sh", |(program, _)| program).to_owned());
        }
        let program = self.command.first().filter(|program| self.image.is_empty() && !program.contains("${{"));
        programs.extend(program.cloned());
        if self.checkout.is_some() {
            programs.push("git".to_owned());
        }
        programs
    }
}

/// What the first line of a script names: a program, and the rest, which the kernel, too, takes for one argument.
pub fn interpreter(script: &str) -> Option<(&str, Option<&str>)> {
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
    /// Its address; it may have expressions, as `reference` may.
    pub repository: String,
    /// A branch, tag or commit; empty: the default branch.
    pub reference: String,
    /// The folder for it, under the working directory.
    pub path: String,
    /// How many commits are fetched; 0: all.
    pub depth: u64,
    /// Whether its submodules are fetched as well.
    pub submodules: bool,
}

impl Checkout {
    /// What stands for a repository and a reference, as they are with their expressions filled in.
    pub fn key(repository: &str, reference: &str) -> String {
        BlobHash::of(format!("{repository}\n{reference}").as_bytes()).short()
    }
}

/// The identifier of a run without a cluster.
pub const LOCAL_RUN: &str = "local";

/// What is known when a step begins. It crosses as JSON, in a variable of the program.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Context {
    /// The identifier of the run of the workflow.
    pub run: String,
    /// The inputs of the run.
    pub inputs: BTreeMap<String, String>,
    /// The steps that were over before, by name.
    pub steps: BTreeMap<String, Seen>,
    /// The commits that earlier steps of the run have checked out, by [`Checkout::key`]: later ones get the same.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub commits: BTreeMap<String, String>,
    /// The condition of a step that has brought this one along is not true.
    #[serde(skip)]
    pub is_off: bool,
}

/// What other steps see of one that is over.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Seen {
    /// How it ended, as in `workflow info`.
    pub state: String,
    /// Its outputs.
    pub outputs: BTreeMap<String, String>,
}

impl Seen {
    /// Adds one that is over. Of several with a matrix, a failure is the one that counts.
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

/// What the program reports that has run a step. It crosses as JSON, in a file.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[serde(default)]
#[cbor(map)]
pub struct Report {
    /// Whether it took too long.
    #[n(0)]
    pub is_timed_out: bool,
    /// What it went through, in order.
    #[n(1)]
    pub phases: Vec<Phase>,
    /// What it hands on to later steps.
    #[n(2)]
    pub outputs: BTreeMap<String, String>,
    /// Why it failed, where its exit code does not say it.
    #[n(3)]
    pub error: Option<String>,
    /// What it leaves for a later step.
    #[n(4)]
    pub plan: Option<Plan>,
    /// Whether it leaves an archive ([`places::ARCHIVE`]), which its node has to store.
    #[cbor(n(5), default)]
    pub has_archive: bool,
    /// That archive, once it was stored. The program does not say it.
    #[serde(skip)]
    #[n(6)]
    pub archive: Option<Archive>,
    /// The commit that it has checked out, by [`Checkout::key`].
    #[cbor(n(7), default)]
    pub commits: BTreeMap<String, String>,
}

/// A part of the life of a step.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[serde(default)]
#[cbor(map)]
pub struct Phase {
    /// `fetch`, `validate`, `prepare`, `execute`, `outputs`, `cancel` or `cleanup`.
    #[n(0)]
    pub name: String,
    /// Whether it succeeded.
    #[n(1)]
    pub is_done: bool,
    /// How long it took, in milliseconds.
    #[n(2)]
    pub millis: u64,
}

/// Most phases that a report may have.
const PHASES_MAX: usize = 16;

/// Longest text of a report that is no output.
const TEXT_LEN_MAX: usize = 256;

impl Report {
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

    /// Reads a report, which any program in the place of the step may have written. None if it is none, or beyond its limits.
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
        if let Some(error) = &mut report.error {
            error.truncate(error.floor_char_boundary(TEXT_LEN_MAX));
        }
        is_good.then_some(report)
    }
}
