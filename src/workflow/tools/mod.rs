//! Runs the tool of a `terraform`, `helm` or `kubernetes` step. Shell.
//!
//! Each tool is a [`Planner`]: it makes a plan without changing anything, and later applies exactly that plan, perhaps
//! on another node. `objects` compares Kubernetes objects for both Helm and kubectl, `job` follows a Kubernetes Job,
//! `destination` identifies the cluster that they will change, and `secret_values` finds the secrets of a Helm release.
//! `backend` and `relay` connect OpenTofu to the cluster's states, and `lifeline` lets it survive the keeper.

mod backend;
mod destination;
mod helm;
mod job;
mod kubernetes;
pub(crate) mod lifeline;
mod objects;
mod relay;
mod secret_values;
mod terraform;

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_secrets::redact::Values;
use narun_spec::workflow::outputs::check_name;
use narun_spec::workflow::recipe::{OUTPUTS_LEN_MAX, OUTPUTS_MAX, Report};
use narun_spec::workflow::tools::{Cluster, SECRET_PREFIX, Tool};

use self::backend::{Closing, Errored};
use self::destination::Destination;
use self::lifeline::Lifeline;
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
        let (token, recipe, is_local) = (self.token.clone(), self.recipe.clone(), self.context.run == LOCAL_RUN);
        let mut session = self.session(&tool, variables, began);
        let planner: Box<dyn Planner> = match tool {
            Tool::Terraform(step) => {
                Box::new(terraform::Module::connect(step, token, &mut session)?.init(&mut session)?)
            }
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
        let plan = match &recipe.given {
            Some(path) => plan::read(&plans.join(path))?,
            None => {
                let Planned { bytes, text, counts, is_changed } = planner.plan(&mut session)?;
                outputs.insert("changed".to_owned(), is_changed.into());
                outputs
                    .extend(["create", "update", "delete"].map(str::to_owned).into_iter().zip(counts.map(Value::from)));
                if let Some(file) = recipe.plan.as_ref().map(|plan| plans.join(&plan.file)) {
                    if is_local {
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

    /// Runs a script that starts OpenTofu or Terraform itself, with the step's state as the backend.
    pub(crate) fn run_with_state(
        &mut self,
        tool: &Tool,
        variables: &BTreeMap<String, String>,
        began: Instant,
    ) -> Result<(), Failure> {
        let tool = tool.filled(&Names { context: &self.context, matrix: &self.recipe.matrix })?;
        let token = self.token.clone();
        let mut session = self.session(&tool, variables, began);
        let Tool::Terraform(step) = tool else { return Err(format!("`{}` takes no script", tool.word()).into()) };
        let module = terraform::Module::connect(step, token, &mut session)?;
        module.check_retry()?;
        let Session { variables, dir, stop, .. } = session;
        let Some(relay) = &module.relay else { return self.execute(&variables, began) };
        let (errored, _lifeline) = (Errored::watch(&dir), Lifeline::hold());
        let executed = self.execute(&variables, began);
        let mut closing = Closing { relay, signals: &mut self.signals, grace: stop.grace };
        if !closing.rescue(&errored) {
            closing.mark_incomplete();
        }
        executed
    }

    fn session(&mut self, tool: &Tool, variables: &BTreeMap<String, String>, began: Instant) -> Session<'_> {
        let usual_signal = if matches!(tool, Tool::Terraform(_)) { Signal::SIGINT } else { Signal::SIGTERM };
        Session {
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
            last_code: None,
        }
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
fn secret(variable: &str) -> Result<Vec<u8>, ShellError> {
    env::var_os(variable).map(|value| value.into_encoded_bytes()).ok_or_else(|| permanent!("`{variable}` is not set"))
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
    /// The exit code of the last command, even if it was stopped. `None` if it did not start.
    last_code: Option<u8>,
}

impl Session<'_> {
    /// Selects the Kubernetes cluster. The two tools spell the option for the context differently.
    fn connect(&mut self, cluster: &Cluster, context_option: &str) -> Result<(), ShellError> {
        if !cluster.kubeconfig.is_empty() {
            let path = self.write("kubeconfig", &secret(&cluster.kubeconfig)?)?;
            self.variables.insert("KUBECONFIG".to_owned(), path);
        }
        self.options.extend(option(context_option, &cluster.context));
        self.options.extend(option("--namespace", &cluster.namespace));
        Ok(())
    }

    /// The cluster that the tool will change. `is_helm` adds the variables that only Helm reads.
    fn destination(&self, cluster: &Cluster, is_helm: bool) -> Destination {
        let variable = |name: &str| {
            let value = self.variables.get(name).cloned().or_else(|| env::var(name).ok());
            value.filter(|value| !value.is_empty() && (is_helm || !name.starts_with("HELM_")))
        };
        Destination::of(cluster, variable, |path| fs::read_to_string(path).ok())
    }

    /// Writes a private file, and returns its path.
    fn write(&self, name: &str, bytes: &[u8]) -> Result<String, ShellError> {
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
        let ended = program::run_for_code(&mut command, self.signals, self.limit, self.stop);
        self.last_code = ended.as_ref().ok().map(|(_, code)| *code);
        match ended?.0 {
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

/// The plan of a Helm or Kubernetes step, which is also printed to the step's log. `hidden` has the secrets that the
/// step itself was not given.
fn planned(
    mut content: Value,
    changes: &objects::Changes,
    heading: &[String],
    hidden: Option<&Values>,
    is_changed: bool,
) -> Result<Planned, Failure> {
    // Every reader of a run sees the hash of its plan, which must not confirm a guess at a secret.
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).map_err(|error| format!("cannot get random numbers: {error}"))?;
    content["salt"] = data_encoding::HEXLOWER.encode(&salt).into();
    let heading: Vec<String> = heading.iter().map(|line| objects::one_line(line.trim_end()) + "\n").collect();
    let text = heading.concat() + &changes.text();
    let text = hidden.map(|hidden| hidden.redact_text(&text)).unwrap_or(text);
    say(text.trim_end());
    Ok(Planned { bytes: content.to_string().into_bytes(), text, counts: changes.counts(), is_changed })
}

/// The content that was passed to [`planned`].
fn content_of(plan: &[u8]) -> Result<Value, ShellError> {
    serde_json::from_slice(plan).map_err(|error| permanent!("the plan to apply is corrupt: {error}"))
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
