//! Runs one step of a workflow. Shell.
//!
//! A step is a job whose program is narun itself. A [`Recipe`] (JSON in an argument) describes what to do, and a
//! [`Context`] provides the inputs and the results of earlier steps. The runner executes the step's phases and writes a
//! [`Report`] to its working directory, which the keeper reads before it removes the directory.
//!
//! The runner runs as the step's user and in its sandbox, so it has no more privileges than the scripts that it starts.
//! Steps that only run a program do not need the runner (see `plain_step` in `narun-exec`). A step needs it for a
//! timeout, secrets, a checkout, a workspace, artifacts, a plan, a stored program, a final script or namespaces, for
//! example, and on a node without cgroups. A test compares the two paths.

mod archive;
mod cache;
mod checkout;
pub mod conflicts;
mod deploy;
mod job;
mod local_states;
mod plan;
mod program;
mod selection;
pub mod setting;
mod tools;

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal;

pub use self::deploy::tell_cause;
pub use self::program::END_AT_ONCE;
pub use self::tools::lifeline::{SAVED_WITHIN, SAVING_NAME};
use narun_core::plan::REPORT_FILE;
use narun_secrets::redact::Values;
use narun_spec::workflow::expression::filled;
use narun_spec::workflow::graph::Outcome;
use narun_spec::workflow::recipe::ARCHIVE_LEN_MAX;

use self::program::{End, Signals, Stop};
use self::selection::Selection;
use self::setting::{CONTEXT_FILE, FOLDER, OUTPUTS_FILE, Setting};
use narun_core::shell_error::ShellError;
use narun_core::{permanent, temporary};
pub use narun_spec::workflow::recipe::{
    Context, LAST_SCRIPT_SECONDS, LOCAL_RUN, Names, PLAN_LEN_MAX, PLAN_PREFIX, PLAN_TEXT_LEN_MAX, Phase, Plan,
    PlanFile, Recipe, Report, STOPPED, places,
};
use narun_spec::workflow::{STEP_VARIABLES, outputs};

/// The lock file of a cached repository. Its modification time records the last use.
pub const REPOSITORY_LOCK: &str = "lock";

/// How `on-cancel` and `cleanup` are stopped when they time out.
const LAST_SCRIPTS_STOP: Stop = Stop { signal: Signal::SIGTERM, grace: Duration::from_secs(1) };

/// The exit code of a step that timed out, as in timeout(1).
const TIMED_OUT: u8 = 124;

/// The exit code for a failure outside the step's own program.
pub const FAILED: u8 = 125;

/// Runs a step and returns its exit code. `words` holds only the recipe; the other inputs are in [`STEP_VARIABLES`].
pub fn run_step(words: &[OsString]) -> u8 {
    let recipe = words.first().and_then(|word| Recipe::of_json(word.to_str()?));
    let [known, readers] = STEP_VARIABLES.map(|name| env::var(name).ok());
    let context = known.map_or(Some(Context::default()), |context| serde_json::from_str(&context).ok());
    let (Some(recipe), Some(context)) = (recipe, context) else {
        eprintln!("error: this command is internal: narun uses it to run workflow steps");
        return 2;
    };
    let root = env::var_os("NARUN_INSTANCE_ROOT").map_or_else(|| env::current_dir().unwrap_or_default(), PathBuf::from);
    let work = root.join(places::WORK);
    let has_place = env::current_dir().is_ok_and(|here| here != root);
    if let Err(error) =
        fs::create_dir_all(&work).and_then(|()| if has_place { Ok(()) } else { env::set_current_dir(&work) })
    {
        eprintln!("error: cannot enter the directory `{}`: {error}", work.display());
        return FAILED;
    }
    let report = root.join(REPORT_FILE);
    let folder = root.join(FOLDER);
    if let Err(error) = fresh(&folder) {
        eprintln!("error: cannot create the directory `{}`: {error}", folder.display());
        return FAILED;
    }
    // A job with a `checkout` has its command line after the recipe.
    if let [_, dashes, program @ ..] = words
        && dashes == "--"
    {
        return job::run(&recipe, program, &root);
    }
    let readers = readers.and_then(|readers| serde_json::from_str(&readers).ok()).unwrap_or_default();
    let token = deploy::take_token();
    let mut step = Step { recipe, context, readers, token, root, signals: Signals::take(), report: Report::default() };
    let code = step.run();
    if let Some(secrets) = step.secrets() {
        step.report.redact(|text| secrets.redact_text(text)).iter().for_each(|warning| say(warning));
    }
    let text = serde_json::to_string(&step.report).unwrap_or_default();
    if let Err(error) = fs::write(&report, text) {
        eprintln!("error: cannot write the step's report: {error}");
        return if code == 0 { FAILED } else { code };
    }
    code
}

/// Creates an empty directory with mode 0700.
fn fresh(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    DirBuilder::new().mode(0o700).create(folder)
}

struct Step {
    recipe: Recipe,
    context: Context,
    /// The public keys of nodes that may run later steps.
    readers: Vec<String>,
    /// The token of a step that deploys or uses a state.
    token: Option<String>,
    /// The step's root directory, which contains all of [`places`].
    root: PathBuf,
    signals: Signals,
    report: Report,
}

/// Why a step did not complete.
struct Failure {
    /// The exit code does not determine the outcome, because a program may exit with any code.
    outcome: Outcome,
    code: u8,
    error: Option<String>,
}

impl Failure {
    fn with_code(code: u8, error: Option<String>) -> Self {
        Self { outcome: Outcome::Failed, code, error }
    }

    fn timed_out() -> Self {
        Self { outcome: Outcome::TimedOut, code: TIMED_OUT, error: Some("it timed out".to_owned()) }
    }

    fn stopped() -> Self {
        Self { outcome: Outcome::Cancelled, code: STOPPED, error: None }
    }

    fn is_interruption(&self) -> bool {
        self.outcome != Outcome::Failed
    }
}

impl From<String> for Failure {
    fn from(error: String) -> Self {
        Self::with_code(FAILED, Some(error))
    }
}

impl From<ShellError> for Failure {
    fn from(error: ShellError) -> Self {
        error.to_string().into()
    }
}

impl From<End> for Result<(), Failure> {
    fn from(end: End) -> Self {
        match end {
            End::Code(0) => Ok(()),
            End::Code(code) => Err(Failure::with_code(code, None)),
            End::TimedOut => Err(Failure::timed_out()),
            End::Stopped => Err(Failure::stopped()),
        }
    }
}

impl Step {
    fn run(&mut self) -> u8 {
        let began = Instant::now();
        let done = self.work(began);
        let (code, outcome) = match &done {
            Ok(()) => (0, Outcome::Succeeded),
            Err(failure) => (failure.code, failure.outcome),
        };
        self.report.is_timed_out = outcome == Outcome::TimedOut;
        if let Err(Failure { error: Some(error), .. }) = done {
            say(&format!("error: {error}"));
            self.report.error = Some(error);
        }
        self.last_scripts(outcome);
        code
    }

    /// Runs all phases up to and including the outputs.
    fn work(&mut self, began: Instant) -> Result<(), Failure> {
        let mut variables = self.phase("prepare", |step| step.variables().map_err(Failure::from))?;
        for step in &self.context.missing_artifacts {
            warn(&format!("the step `{step}` in `artifacts-from` has no artifacts"));
        }
        let Recipe { checkout, cache, .. } = &self.recipe;
        let needs_files = checkout.is_some() || cache.is_some() || self.root.join(places::ARCHIVES).exists();
        let cached = if needs_files { self.phase("fetch", |step| step.fetch(began))? } else { None };
        if self.recipe.cache.is_some() {
            let is_hit = cached.as_ref().is_some_and(|entry| entry.is_restored);
            variables.insert(cache::HIT_VARIABLE.to_owned(), is_hit.to_string());
        }
        self.open_large_plan()?;
        if let Some(tool) = self.recipe.planning_tool().cloned() {
            // An error must not hide that of the tool.
            self.phase("execute", |step| step.run_tool(&tool, &variables, began)).inspect_err(|_| drop(self.pack()))?;
        } else if let Some(tool) = self.recipe.tool.clone() {
            self.run_with_state(&tool, &variables, began)?;
        } else if self.recipe.does_something() {
            let started = SystemTime::now();
            let executed = self.execute(&variables, began);
            self.warn_of_local_states(started);
            executed?;
        }
        self.phase("outputs", |step| {
            if step.recipe.planning_tool().is_none() {
                step.read_outputs().inspect_err(|_| drop(step.pack()))?;
                step.recipe.plan.clone().map_or(Ok(()), |plan| step.report_plan_files(&plan))?;
            }
            step.pack()?;
            cached.iter().for_each(cache::Entry::save);
            Ok(())
        })
    }

    /// Provides the source code, the artifacts of earlier steps and the cached files. Returns the cache's entry.
    fn fetch(&mut self, began: Instant) -> Result<Option<cache::Entry>, Failure> {
        let names = Names { context: &self.context, matrix: &self.recipe.matrix };
        if let Some(checkout) = &self.recipe.checkout {
            let limit = limit_of(&self.recipe, began);
            let (key, commit) = checkout::fetch(checkout, &names, &self.root, &mut self.signals, limit)?;
            self.report.commits.insert(key, commit);
        }
        let archives = self.root.join(places::ARCHIVES);
        if archives.exists() {
            archive::unpack_all(&archives)?;
        }
        // In a local run, the files of earlier runs are still in place.
        let Some(cache) = self.recipe.cache.as_ref().filter(|_| self.context.run != LOCAL_RUN) else { return Ok(None) };
        let home = env::var_os("HOME").map_or_else(|| self.root.clone(), PathBuf::from);
        let mut entry = cache::Entry::find(cache, &names, &self.root.join(places::CACHE), [PathBuf::from("."), home])?;
        entry.restore()?;
        Ok(Some(entry))
    }

    fn execute(&mut self, variables: &BTreeMap<String, String>, began: Instant) -> Result<(), Failure> {
        let mut command = self.phase("validate", |step| step.command().map_err(Failure::from))?;
        command.envs(variables);
        let executed = self.phase("execute", |step| {
            let limit = limit_of(&step.recipe, began);
            let grace = Duration::from_secs(step.recipe.grace_seconds);
            let signal = step.recipe.stop_signal.and_then(|number| number.try_into().ok()).unwrap_or(Signal::SIGTERM);
            program::run(&mut command, &mut step.signals, limit, Stop { signal, grace })?.into()
        });
        if executed.is_err() {
            // Cleanup steps and debugging may need the outputs and artifacts. Errors here must not hide the original
            // failure.
            let _ = self.read_outputs();
            let _ = self.pack();
            // A failed deploy has printed its error, so only the report lacks it.
            self.report.error = self.recipe.deploy.as_ref().and_then(|_| deploy::cause(&self.root));
        }
        executed
    }

    /// Warns if the step's program has written a Terraform state that the next run will not find.
    fn warn_of_local_states(&self, since: SystemTime) {
        let is_passed_on = self.recipe.artifacts.iter().any(|pattern| pattern.contains("tfstate"));
        if self.context.run == LOCAL_RUN || is_passed_on {
            return;
        }
        let work = self.root.join(places::WORK);
        let found = local_states::written(&work, since);
        let paths: Vec<&Path> = found.iter().filter_map(|path| path.strip_prefix(&work).ok()).collect();
        if !paths.is_empty() {
            warn(&format!(
                "the state in {} is lost with the step's files, so the next run creates its resources again; add \
                 `terraform: {{state: NAME}}` to the step to keep it in the cluster",
                listed(&paths)
            ));
        }
    }

    /// Packs the artifacts. If some are missing, packs the rest and then fails.
    fn pack(&mut self) -> Result<(), ShellError> {
        if self.recipe.artifacts.is_empty() {
            return Ok(());
        }
        let names = Names { context: &self.context, matrix: &self.recipe.matrix };
        let patterns = self.recipe.artifacts.iter().map(|pattern| filled(pattern, &names));
        let patterns: Vec<String> = patterns.collect::<Result<_, _>>()?;
        let found = Selection::with(Path::new("."), &patterns, self.recipe.omits_hidden)?;
        found.surprises(&patterns).iter().for_each(|text| warn(text));
        // In a local run, the files are already where the next step expects them.
        if !found.files.is_empty() && self.context.run != LOCAL_RUN {
            let packed = archive::pack(&found, &self.root.join(places::ARCHIVE), ARCHIVE_LEN_MAX);
            packed.map_err(|error| permanent!("cannot store its `artifacts`: {error}"))?;
            self.report.has_archive = true;
        }
        match found.missing.is_empty() {
            false => Err(permanent!("its `artifacts` were not found: `{}`", found.missing.join("`, `"))),
            true => Ok(()),
        }
    }

    /// Runs one phase and records it in the report.
    fn phase<T>(&mut self, name: &str, work: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let began = Instant::now();
        let done = work(self);
        let millis = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.report.phases.push(Phase { name: name.to_owned(), is_done: done.is_ok(), millis });
        done
    }

    /// Runs the `on-cancel` and `cleanup` scripts.
    fn last_scripts(&mut self, outcome: Outcome) {
        let scripts = [("cancel", self.recipe.on_cancel.clone()), ("cleanup", self.recipe.cleanup.clone())];
        self.signals.begin_cleanup();
        for (name, script) in scripts {
            if script.is_empty() || self.signals.is_hurried || (name == "cancel" && outcome != Outcome::Cancelled) {
                continue;
            }
            say(&format!("==> {name}"));
            let until = Instant::now() + Duration::from_secs(LAST_SCRIPT_SECONDS);
            let done = self.phase(name, |step| {
                let mut command = step.script(name, &script)?;
                command.envs(step.variables()?).env("NARUN_STEP_STATE", outcome.word());
                program::run(&mut command, &mut step.signals, Some(until), LAST_SCRIPTS_STOP)?.into()
            });
            if let Err(Failure { code, error, .. }) = done {
                let error = error.unwrap_or_else(|| format!("it exited with code {code}"));
                say(&format!("error: `{name}` failed: {error}"));
                self.report.error.get_or_insert_with(|| format!("`{name}` failed: {error}"));
            }
        }
    }

    /// Builds the command for the step's program.
    fn command(&self) -> Result<Command, ShellError> {
        if let Some(deployment) = &self.recipe.deploy {
            return self.deploy_command(deployment);
        }
        if !self.recipe.run.is_empty() {
            return self.script("script", &self.recipe.run);
        }
        let words = self.setting().command()?;
        if !self.recipe.image.is_empty() {
            let mut command = Command::new(self.stored_program()?);
            command.args(words);
            return Ok(command);
        }
        command_of(&words)
    }

    /// The step's stored program, which is the only file in its directory.
    fn stored_program(&self) -> Result<PathBuf, ShellError> {
        let found = fs::read_dir(self.root.join(places::PROGRAM)).ok().and_then(|mut found| found.next()?.ok());
        found
            .map(|found| found.path())
            .ok_or_else(|| permanent!("the stored program `{}` is missing", self.recipe.image))
    }

    /// Writes a script to a file and builds the command that runs it.
    fn script(&self, name: &str, text: &str) -> Result<Command, ShellError> {
        let (path, words) = self.setting().script(name, text);
        write(&path, text)?;
        command_of(&words)
    }

    /// The environment variables that scripts get in addition to the job's. Also writes the context file.
    fn variables(&self) -> Result<BTreeMap<String, String>, ShellError> {
        write(&self.root.join(CONTEXT_FILE), &serde_json::to_string(&self.context).unwrap_or_default())?;
        self.setting().variables(|name| env::var(name).ok())
    }

    fn setting(&self) -> Setting<'_> {
        Setting { recipe: &self.recipe, context: &self.context, root: &self.root }
    }

    fn read_outputs(&mut self) -> Result<(), ShellError> {
        self.report.outputs = parse_outputs(fs::read(self.root.join(OUTPUTS_FILE)))?;
        Ok(())
    }

    /// The secrets in the step's variables. The runner redacts them too, because a local run has no keeper.
    fn secrets(&self) -> Option<Arc<Values>> {
        let secrets = self.recipe.secrets.iter();
        let secrets = secrets.filter_map(|(variable, name)| Some((name.as_str(), env::var_os(variable)?)));
        let secrets: Vec<(&str, OsString)> = secrets.collect();
        Values::of(secrets.iter().map(|(name, value)| (*name, value.as_encoded_bytes())))
    }
}

fn command_of(words: &[String]) -> Result<Command, ShellError> {
    let (program, arguments) = words.split_first().ok_or_else(|| permanent!("there is nothing to run"))?;
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(command)
}

fn write(path: &Path, text: &str) -> Result<(), ShellError> {
    fs::write(path, text).map_err(|error| temporary!("cannot write `{}`: {error}", path.display()))
}

/// Parses the outputs file. A missing file means no outputs.
pub fn parse_outputs(file: io::Result<Vec<u8>>) -> Result<BTreeMap<String, String>, ShellError> {
    let parsed = match file {
        Ok(bytes) => outputs::read(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error.to_string()),
    };
    parsed.map_err(|error| permanent!("cannot read its outputs: {error}"))
}

/// Shortens a text to at most `len_max` bytes. Keeps the start and the end, where summaries appear.
fn middle_left_out(text: String, len_max: usize) -> String {
    /// The space reserved for the omission note.
    const NOTE_LEN: usize = 80;
    if text.len() <= len_max {
        return text;
    }
    let half = (len_max - NOTE_LEN) / 2;
    let (begin, end) = (text.floor_char_boundary(half), text.ceil_char_boundary(text.len() - half));
    // Cut between lines if possible. The keeper redacts mounted secrets later, and would miss a partial one.
    let begin = text[..begin].rfind('\n').unwrap_or(begin);
    let end = text[end..].trim_end().find('\n').map_or(end, |at| end + at + 1);
    format!("{}\n[... {} bytes are left out here ...]\n{}", &text[..begin], end - begin, &text[end..])
}

/// The step's deadline, if it has a timeout.
fn limit_of(recipe: &Recipe, began: Instant) -> Option<Instant> {
    (recipe.timeout_seconds > 0).then(|| began + Duration::from_secs(recipe.timeout_seconds))
}

/// Writes a message to the step's log.
fn say(text: &str) {
    eprintln!("{text}");
}

fn warn(text: &str) {
    say(&format!("warning: {text}"));
}

/// Names the first few paths, in backticks.
fn listed(paths: &[&Path]) -> String {
    /// Enough to recognize the kind of files.
    const NAMED_MAX: usize = 5;
    let named = paths.iter().take(NAMED_MAX).map(|path| format!("`{}`", path.to_string_lossy().escape_debug()));
    let named = named.collect::<Vec<_>>().join(", ");
    if paths.len() > NAMED_MAX { format!("{named} and {} more", paths.len() - NAMED_MAX) } else { named }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_its_beginning_and_its_end() {
        assert_eq!(middle_left_out("short".to_owned(), 200), "short");
        let text = format!("first{}\nPlan: 3 to destroy", "é".repeat(500));
        let short = middle_left_out(text, 200);
        assert!(short.len() <= 200 && short.starts_with("first") && short.ends_with("Plan: 3 to destroy"), "{short}");
        assert!(short.contains("bytes are left out here"), "{short}");
    }
}
