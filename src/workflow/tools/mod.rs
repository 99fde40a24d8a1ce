//! Runs the tool of a `terraform`, `helm` or `kubernetes` step. Shell.
//!
//! Each tool is a [`Planner`]: it makes a plan without changing anything, and later applies exactly that plan, perhaps
//! on another node. `objects` compares Kubernetes objects for both Helm and kubectl, `job` follows a Kubernetes Job,
//! `destination` finds the cluster that Helm will change, and `relay` connects OpenTofu to the cluster's states.

mod destination;
mod helm;
mod job;
mod kubernetes;
mod objects;
mod relay;
mod terraform;

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use narun_spec::workflow::outputs::check_name;
use narun_spec::workflow::recipe::{OUTPUTS_LEN_MAX, OUTPUTS_MAX, Report};
use narun_spec::workflow::tools::{SECRET_PREFIX, Tool};

use crate::plan::{self, write_privately};
use crate::program::{self, End, Signals, Stop};
use crate::setting::FOLDER;
use crate::{Failure, LOCAL_RUN, Names, Step, limit_of, say, warn};

/// How long a step without a `timeout` waits for workloads to become ready. It is Helm's default.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// The error of a step that finds something other than what was approved.
const STALE: &str = "the cluster has changed since the plan was made: use `narun workflow run` to plan again";

type Outputs = BTreeMap<String, Value>;

struct Planned {
    /// What [`Planner::apply`] gets.
    bytes: Vec<u8>,
    text: String,
    /// How many objects are created, updated and deleted.
    counts: [usize; 3],
    /// Whether applying the plan has any effect.
    is_changed: bool,
}

trait Planner {
    fn plan(&self, session: &mut Session<'_>) -> Result<Planned, Failure>;

    /// Adds to `outputs` as it proceeds, so that a failed step has outputs too.
    fn apply(&self, session: &mut Session<'_>, plan: &[u8], outputs: &mut Outputs) -> Result<(), Failure>;
}

impl Step {
    pub(crate) fn run_tool(
        &mut self,
        tool: &Tool,
        variables: &BTreeMap<String, String>,
        began: Instant,
    ) -> Result<(), Failure> {
        let tool = tool.filled(&Names { context: &self.context, matrix: &self.recipe.matrix })?;
        // The steps of a local run have their roots in one directory.
        let plans = self.root.parent().filter(|_| self.context.run == LOCAL_RUN).unwrap_or(&self.root).to_owned();
        let usual_signal = if matches!(tool, Tool::Terraform(_)) { Signal::SIGINT } else { Signal::SIGTERM };
        let mut session = Session {
            program: installed(&tool.programs()),
            options: Vec::new(),
            variables: variables.clone(),
            dir: PathBuf::from("."),
            folder: self.root.join(FOLDER),
            signals: &mut self.signals,
            limit: limit_of(&self.recipe, began),
            stop: Stop {
                signal: self.recipe.stop_signal.and_then(|number| number.try_into().ok()).unwrap_or(usual_signal),
                grace: Duration::from_secs(self.recipe.grace_seconds),
            },
        };
        let planner: Box<dyn Planner> = match tool {
            Tool::Terraform(step) => Box::new(terraform::Module::init(step, self.token.clone(), &mut session)?),
            Tool::Helm(step) => {
                session.connect(&step.cluster, "--kube-context")?;
                Box::new(step)
            }
            Tool::Kubernetes(step) => {
                session.connect(&step.cluster, "--context")?;
                Box::new(step)
            }
        };
        let mut outputs = Outputs::new();
        let plan = match &self.recipe.given {
            Some(path) => plan::read(&plans.join(path))?,
            None => {
                let Planned { bytes, text, counts, is_changed } = planner.plan(&mut session)?;
                outputs.insert("changed".to_owned(), is_changed.into());
                outputs
                    .extend(["create", "update", "delete"].map(str::to_owned).into_iter().zip(counts.map(Value::from)));
                if let Some(file) = self.recipe.plan.as_ref().map(|plan| plans.join(&plan.file)) {
                    if self.context.run == LOCAL_RUN {
                        write_privately(&file, &bytes)?;
                    }
                    add_outputs(&mut self.report, outputs);
                    return Ok(self.report_plan(bytes, text)?);
                }
                // A step has the same outputs with and without an approval.
                outputs.clear();
                bytes
            }
        };
        let applied = planner.apply(&mut session, &plan, &mut outputs);
        add_outputs(&mut self.report, outputs);
        applied
    }
}

/// Leaves out the outputs that later steps cannot receive, the largest first. The step has done its work by now.
fn add_outputs(report: &mut Report, outputs: Outputs) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut outputs: Vec<(String, String, bool)> =
        outputs.into_iter().map(|(name, value)| (name, text(&value), value.is_string())).collect();
    outputs.sort_by_key(|(_, text, _)| text.len());
    let mut len = 0;
    for (name, text, is_string) in outputs {
        len += name.len() + text.len();
        let wrong = match check_name(&name) {
            Ok(()) if text.contains('\0') => Some("it contains a NUL character"),
            Ok(()) if len > OUTPUTS_LEN_MAX || report.outputs.len() == OUTPUTS_MAX => Some("the outputs are too large"),
            checked => checked.err(),
        };
        match wrong {
            Some(wrong) => warn(&format!("the output `{}` is left out: {wrong}", name.escape_debug())),
            None => {
                report.json_outputs.extend((!is_string).then(|| name.clone()));
                report.outputs.insert(name, text);
            }
        }
    }
}

/// The first of these programs that is in `PATH`, or else the first.
fn installed(programs: &[&str]) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = |name: &&&str| env::split_paths(&path).any(|folder| folder.join(name).is_file());
    let program = programs.iter().find(is_found).or(programs.first()).copied().unwrap_or_default();
    // OpenTofu runs in the directory of its module.
    Some(program)
        .filter(|it| it.contains('/'))
        .and_then(|it| std::path::absolute(it).ok())
        .unwrap_or_else(|| program.into())
}

/// The value of a secret that a field of the step names.
fn secret(variable: &str) -> Result<Vec<u8>, String> {
    env::var_os(variable).map(|value| value.into_encoded_bytes()).ok_or_else(|| format!("`{variable}` is not set"))
}

/// `--name=value`, unless the value is empty. In this form, no value can become an option.
fn option(name: &str, value: &str) -> Option<String> {
    (!value.is_empty()).then(|| format!("{name}={value}"))
}

/// Runs the commands of one tool.
struct Session<'a> {
    program: PathBuf,
    /// The options of every command.
    options: Vec<String>,
    variables: BTreeMap<String, String>,
    dir: PathBuf,
    /// The step's private directory.
    folder: PathBuf,
    signals: &'a mut Signals,
    limit: Option<Instant>,
    stop: Stop,
}

impl Session<'_> {
    /// Selects the Kubernetes cluster. The two tools spell the option for the context differently.
    fn connect(&mut self, cluster: &narun_spec::workflow::tools::Cluster, context_option: &str) -> Result<(), String> {
        if !cluster.kubeconfig.is_empty() {
            let path = self.write("kubeconfig", &secret(&cluster.kubeconfig)?)?;
            self.variables.insert("KUBECONFIG".to_owned(), path);
        }
        self.options.extend(option(context_option, &cluster.context));
        self.options.extend(option("--namespace", &cluster.namespace));
        Ok(())
    }

    /// Writes a private file, and returns its path.
    fn write(&self, name: &str, bytes: &[u8]) -> Result<String, String> {
        let path = self.folder.join(name);
        write_privately(&path, bytes).map(|()| path.to_string_lossy().into_owned())
    }

    /// The option that limits a wait for workloads.
    fn timeout(&self) -> String {
        let left = self.limit.map_or(READY_WITHIN, |limit| limit.saturating_duration_since(Instant::now()));
        format!("--timeout={}s", left.as_secs().max(1))
    }

    /// Runs a command whose output belongs in the step's log.
    fn run(&mut self, words: &[impl AsRef<str>]) -> Result<(), Failure> {
        let code = self.code_of(words, Stdio::inherit())?;
        self.check(words, code)
    }

    /// Runs a command and returns its output, which may contain secrets.
    fn read(&mut self, words: &[impl AsRef<str>]) -> Result<String, Failure> {
        let (path, failed) =
            (self.folder.join("tool-output"), |error| format!("cannot store a tool's output: {error}"));
        let code = self.code_of(words, File::create(&path).map_err(failed)?.into())?;
        self.check(words, code)?;
        Ok(String::from_utf8_lossy(&fs::read(&path).map_err(failed)?).into_owned())
    }

    /// Like [`Self::read`], for JSON. No output counts as `null`.
    fn read_json(&mut self, words: &[impl AsRef<str>]) -> Result<Value, Failure> {
        let text = self.read(words)?;
        let parsed = if text.trim().is_empty() { Ok(Value::Null) } else { serde_json::from_str(&text) };
        Ok(parsed.map_err(|error| format!("`{}` printed invalid JSON: {error}", self.shown(words)))?)
    }

    /// Runs a command and returns its exit code. Only an interruption, or a missing program, is an error.
    fn code_of(&mut self, words: &[impl AsRef<str>], output: Stdio) -> Result<u8, Failure> {
        let mut command = Command::new(&self.program);
        command.args(&self.options).args(words.iter().map(AsRef::as_ref));
        command.envs(&self.variables).current_dir(&self.dir).stdout(output);
        for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with(SECRET_PREFIX)) {
            command.env_remove(name);
        }
        match program::run(&mut command, self.signals, self.limit, self.stop)? {
            End::Code(code) => Ok(code),
            End::TimedOut => Err(Failure::timed_out()),
            End::Stopped => Err(Failure::stopped()),
        }
    }

    fn check(&self, words: &[impl AsRef<str>], code: u8) -> Result<(), Failure> {
        if code == 0 { Ok(()) } else { Err(Failure::with_code(code, Some(format!("`{}` failed", self.shown(words))))) }
    }

    /// The program and its subcommand.
    fn shown(&self, words: &[impl AsRef<str>]) -> String {
        let program = Path::new(self.program.file_name().unwrap_or_default()).display();
        format!("{program} {}", words.first().map_or("", AsRef::as_ref))
    }

    /// Waits, unless the step is stopped or times out.
    fn pause(&mut self, span: Duration) -> Result<(), Failure> {
        match self.signals.is_asked_to_end(Instant::now() + span) {
            true => Err(Failure::stopped()),
            false if self.limit.is_some_and(|limit| limit <= Instant::now()) => Err(Failure::timed_out()),
            false => Ok(()),
        }
    }
}

/// The plan of a Helm or Kubernetes step, which is also printed to the step's log.
fn planned(
    mut content: Value,
    changes: &objects::Changes,
    heading: &str,
    is_changed: bool,
) -> Result<Planned, Failure> {
    // Every reader of a run sees the hash of its plan, which must not confirm a guess at a secret.
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).map_err(|error| format!("cannot get random numbers: {error}"))?;
    content["salt"] = data_encoding::HEXLOWER.encode(&salt).into();
    let text = format!("{heading}{}", changes.text());
    say(text.trim_end());
    Ok(Planned { bytes: content.to_string().into_bytes(), text, counts: changes.counts(), is_changed })
}

/// The content that was passed to [`planned`].
fn content_of(plan: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(plan).map_err(|error| format!("the plan to apply is corrupt: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn outputs_keep_their_types_and_only_the_oversized_are_left_out() {
        let outputs = json!({"id": "7", "count": 7, "zones": ["a"], "huge": "x".repeat(OUTPUTS_LEN_MAX), "né": 1});
        let mut report = Report::default();
        add_outputs(&mut report, serde_json::from_value(outputs).unwrap());
        assert_eq!(json!(report.outputs), json!({"count": "7", "id": "7", "zones": "[\"a\"]"}));
        assert_eq!(json!(report.json_outputs), json!(["count", "zones"]));
    }
}
