//! `narun workflow run-local`: runs a workflow file on this host, without a cluster. Shell.
//!
//! The same code orders the steps and the same program runs them as in a cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{BufRead, BufReader, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};

use chrono::Utc;
use clap::Args;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;

use narun_client::wire::states::StepState;
use narun_client::wire::workflows::{WorkflowPhase, WorkflowPlan, WorkflowRun, WorkflowStep};
use narun_core::plan::REPORT_FILE;
use narun_daemon::SLOTS_MIN;
use narun_secrets::redact::Values;
use narun_spec::workflow::expression::filled;
use narun_spec::workflow::graph::{Facts, Link, Now, Outcome, next, steps_before, steps_seen};
use narun_spec::workflow::recipe::{Context, LOCAL_RUN, Names, Recipe, Report, Seen};
use narun_spec::workflow::{self, STEP_COMMAND, STEP_VARIABLES, Step, Work, fail_fast_error, filled_prompt};
use narun_spec::{RunMode, ServiceSpec};
use narun_workflow::conflicts::{self, Baseline, Listing};

use super::faults::Faults;
use super::text::drawing;
use super::{faults, of_file, pair};
use crate::console::confirm::ask;
use crate::console::escape::log_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};

/// Run a workflow file on this host, in the current directory
///
/// No cluster is needed. Steps run as your user, without a sandbox or limits. `checkout` is skipped, and the current
/// directory is used instead. Secrets are read from your environment variables. Exits with 0 if the run succeeds,
/// otherwise 1. With --dry-run, nothing runs: every step succeeds, except for --fail and --fault-rate.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun workflow run-local release.yaml --input version=1.2
  narun workflow run-local release.yaml --dry-run --fail test --step-output build.version=7
  narun workflow run-local release.yaml --dry-run --fault-rate 10%")]
pub(crate) struct Local {
    /// Workflow file, in YAML or JSON; `-` is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Input value; can be repeated
    #[arg(short, long = "input", value_name = "NAME=VALUE", value_parser = pair)]
    inputs: Vec<(String, String)>,
    #[command(flatten)]
    dry_run_options: DryRunOptions,
}

/// The options of a dry run.
#[derive(Args, Debug, Default)]
pub(crate) struct DryRunOptions {
    /// Show what would run, without running anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Step to simulate as failed in a dry run; can be repeated
    #[arg(long, value_name = "STEP", requires = "dry_run")]
    fail: Vec<String>,
    /// Chance that an attempt of a step fails in a dry run, such as `10%` or `0.1`
    #[arg(long, value_name = "RATE", requires = "dry_run", value_parser = faults::rate)]
    fault_rate: Option<f64>,
    /// Number that selects the attempts which fail, to repeat a dry run [default: random]
    #[arg(long, value_name = "NUMBER", requires = "fault_rate")]
    seed: Option<u64>,
    /// Simulated step output for a dry run; can be repeated
    #[arg(long = "step-output", value_name = "STEP.NAME=VALUE", requires = "dry_run", value_parser = pair)]
    outputs: Vec<(String, String)>,
}

/// The result of a step.
#[derive(Clone, Debug, Default)]
struct Done {
    outcome: Option<Outcome>,
    started: Option<chrono::DateTime<Utc>>,
    ended: Option<chrono::DateTime<Utc>>,
    code: Option<i32>,
    report: Report,
    /// The artifacts that the step wrote, if they are compared with those of other steps.
    artifacts: Listing,
}

/// What the threads of a run share.
#[derive(Default)]
struct Shared {
    is_cancelled: bool,
    /// The steps that `fail-fast` has cancelled.
    stopped: BTreeSet<u32>,
    /// The process IDs of the running steps, by step number.
    pids: BTreeMap<u32, i32>,
}

impl Shared {
    fn is_stopping(&self, step: u32) -> bool {
        self.is_cancelled || self.stopped.contains(&step)
    }

    fn stop(&mut self, step: u32) {
        if let (true, Some(pid)) = (self.stopped.insert(step), self.pids.get(&step)) {
            // The process may have exited.
            let _ = kill(Pid::from_raw(*pid), Signal::SIGTERM);
        }
    }
}

type Running = Arc<Mutex<Shared>>;

/// A run on this host, which does not expand `uses`.
struct LocalFacts<'a> {
    steps: &'a [workflow::Step],
    context: &'a dyn Fn(u32) -> Context,
}

impl Facts for LocalFacts<'_> {
    fn context(&self, step: u32) -> Context {
        (self.context)(step)
    }

    fn is_gate(&self, step: u32, earlier: u32) -> bool {
        let earlier = &self.steps[earlier as usize];
        matches!(earlier.work, Work::Approval(_)) && !self.steps[step as usize].link.looks_at(&earlier.name)
    }

    fn is_within(&self, _: u32, _: u32) -> bool {
        false
    }
}

impl Local {
    pub(crate) fn run(self, output: &mut Output) -> Result<(), Failure> {
        let (parsed, text) = of_file(&self.file)?;
        let warnings = workflow::Workflow::tolerated_mistakes(&text).into_iter().chain(parsed.variable_warnings());
        warnings.for_each(|text| note(format!("warning: {text}")));
        self.dry_run_options.run(&parsed, &self.inputs.into_iter().collect(), output)
    }
}

impl DryRunOptions {
    /// Runs a workflow on this host, or only shows what would run.
    pub(crate) fn run(
        &self,
        parsed: &workflow::Workflow,
        given: &BTreeMap<String, String>,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let inputs = parsed.inputs_of(given);
        let inputs = inputs.map_err(|mistakes| Failure::usage(mistakes.to_string()))?;
        self.check_names(parsed)?;
        let faults = self.fault_rate.map(|rate| Faults::new(rate, self.seed));
        let begun = Utc::now();
        let links: Vec<&Link> = parsed.steps.iter().map(|step| &step.link).collect();
        let mut done = vec![Done::default(); parsed.steps.len()];
        let mut open = vec![false; parsed.steps.len()];
        let running: Running = Arc::default();
        if !self.dry_run {
            watch_signals(running.clone());
        }
        let scratch =
            tempfile::tempdir().map_err(|error| Failure::failed(format!("cannot create a directory: {error}")))?;
        let (told, ended) = mpsc::channel();
        let (mut queue, mut busy) = (VecDeque::<u32>::new(), BTreeSet::<u32>::new());
        let mut patterns: Vec<Vec<String>> = vec![Vec::new(); parsed.steps.len()];
        let places = std::thread::available_parallelism().map_or(1, usize::from).max(SLOTS_MIN as usize);
        let outcome = loop {
            let now = done.iter().zip(&open).map(|(done, is_open)| match done.outcome {
                Some(outcome) => Now::Over(outcome),
                None if *is_open => Now::Open,
                None => Now::Waiting,
            });
            let now: Vec<Now> = now.collect();
            let is_cancelled = running.lock().is_cancelled;
            let context = |step: u32| context_of(&parsed.steps, &links, &done, &inputs, step);
            let moves = next(&links, &now, is_cancelled, &LocalFacts { steps: &parsed.steps, context: &context });
            for number in &moves.skips {
                done[*number as usize].outcome = Some(Outcome::Skipped);
            }
            for number in &moves.starts {
                open[*number as usize] = true;
                queue.push_back(*number);
                let context = || context_of(&parsed.steps, &links, &done, &inputs, *number);
                patterns[*number as usize] = compared_artifacts(&parsed.steps, *number, context);
            }
            if let Some(outcome) = moves.end {
                break outcome;
            }
            // Steps that may write the same artifact run one at a time, so that each file is attributed to one step.
            let overlap = |a: u32, b: u32| conflicts::may_overlap(&patterns[a as usize], &patterns[b as usize]);
            while busy.len() < places
                && let Some(at) = queue.iter().position(|queued| busy.iter().all(|other| !overlap(*queued, *other)))
                && let Some(number) = queue.remove(at)
            {
                let step = &parsed.steps[number as usize];
                match &step.work {
                    _ if let Some(error) = fail_fast_cause(&parsed.steps, &done, number) => {
                        done[number as usize].outcome = Some(Outcome::Cancelled);
                        done[number as usize].report.error = Some(error);
                    }
                    _ if self.dry_run => done[number as usize] = self.faked(step, number, faults.as_ref()),
                    _ if is_cancelled && !step.link.is_always => {
                        done[number as usize].outcome = Some(Outcome::Cancelled);
                    }
                    Work::Approval(approval) => {
                        for before in steps_before(&links, number) {
                            if let Some(plan) = &done[before as usize].report.plan {
                                note(format!(
                                    "plan of {}:\n{}",
                                    parsed.steps[before as usize].title(),
                                    plan.text.trim_end()
                                ));
                            }
                        }
                        let context = context_of(&parsed.steps, &links, &done, &inputs, number);
                        done[number as usize] = approved(&step.title(), &filled_prompt(&approval.prompt, &context))?;
                    }
                    Work::Uses { workflow, .. } => {
                        let text = format!("the step `{}` uses `{workflow}`, which requires a cluster", step.name);
                        return Err(Failure::failed(text).hint("use `--dry-run` to check the other steps"));
                    }
                    Work::Job { spec, .. } if let Some(image) = &spec.container.image => {
                        let text = format!("the step `{}` runs in `{image}`, which requires a cluster", step.name);
                        return Err(Failure::failed(text).hint("use `--dry-run` to check the other steps"));
                    }
                    Work::Job { recipe, .. } if !recipe.image.is_empty() => {
                        let text =
                            format!("the step `{}` runs `{}`, which is stored in a cluster", step.name, recipe.image);
                        return Err(Failure::failed(text).hint("use `--dry-run` to check the other steps"));
                    }
                    Work::Job { spec, recipe } => {
                        let received = conflicts::check(step.takes.iter().map(|from| &done[*from as usize].artifacts));
                        if let Err(error) = received {
                            note(format!("{}: failed: {error}", step.title()));
                            done[number as usize] = failed(Some(Utc::now()), error.to_string());
                            continue;
                        }
                        let context = context_of(&parsed.steps, &links, &done, &inputs, number);
                        let root = scratch.path().join(number.to_string());
                        let job = Job::new(step, spec, recipe, &context, root)?;
                        let (told, running) = (told.clone(), running.clone());
                        let patterns = patterns[number as usize].clone();
                        busy.insert(number);
                        std::thread::spawn(move || {
                            let baseline = Baseline::record(&patterns);
                            let result = job.run(number, &running);
                            // The send fails only if `run` has already returned.
                            drop(told.send((number, Done { artifacts: baseline.changes(), ..result })));
                        });
                    }
                }
            }
            if !busy.is_empty()
                && let Ok((number, mut result)) = ended.recv()
            {
                busy.remove(&number);
                let title = parsed.steps[number as usize].title();
                note(format!("{title}: {}", result.outcome.map_or("lost", Outcome::word)));
                if result.outcome == Some(Outcome::Cancelled) {
                    result.report.error = fail_fast_cause(&parsed.steps, &done, number).or(result.report.error);
                }
                done[number as usize] = result;
                for other in busy.iter().filter(|other| fail_fast_cause(&parsed.steps, &done, **other).is_some()) {
                    running.lock().stop(*other);
                }
            }
        };
        let run = shown(parsed, &inputs, &done, (begun, outcome));
        output.answer(&run, || drawing(&run, Utc::now()))?;
        output.flush()?;
        match outcome {
            Outcome::Succeeded => Ok(()),
            outcome => Err(Failure::failed(format!("the run ended: {}", outcome.word()))),
        }
    }

    fn check_names(&self, parsed: &workflow::Workflow) -> Result<(), Failure> {
        let outputs = self.outputs.iter().map(|(name, _)| name.split('.').next().unwrap_or_default());
        for name in self.fail.iter().map(String::as_str).chain(outputs) {
            if !parsed.steps.iter().any(|step| step.name == name) {
                let mut names: Vec<&str> = parsed.steps.iter().map(|step| step.name.as_str()).collect();
                names.dedup();
                let text = format!("unknown step `{name}`");
                return Err(Failure::usage(text).hint(format!("the steps are `{}`", names.join("`, `"))));
            }
        }
        match self.outputs.iter().find(|(name, _)| !name.contains('.')) {
            Some((name, _)) => Err(Failure::usage(format!("invalid step output `{name}`: expected `STEP.NAME=VALUE`"))),
            None => Ok(()),
        }
    }

    /// The simulated result of a step in a dry run.
    fn faked(&self, step: &Step, number: u32, faults: Option<&Faults>) -> Done {
        let outputs = self.outputs.iter().filter_map(|(name, value)| {
            let (of, name) = name.split_once('.')?;
            (of == step.name).then(|| (name.to_owned(), value.clone()))
        });
        let error = faults.and_then(|faults| faults.failure_of(step, number));
        let has_failed = self.fail.contains(&step.name) || error.is_some();
        let outcome = match (&step.work, has_failed) {
            (_, false) => Outcome::Succeeded,
            (Work::Approval(_), true) => Outcome::Rejected,
            (Work::Job { .. } | Work::Uses { .. }, true) => Outcome::Failed,
        };
        Done {
            outcome: Some(outcome),
            report: Report { outputs: outputs.collect(), error, ..Report::default() },
            ..Done::default()
        }
    }
}

/// Converts the results to the form that the API reports.
fn shown(
    parsed: &workflow::Workflow,
    inputs: &BTreeMap<String, String>,
    done: &[Done],
    (begun, outcome): (chrono::DateTime<Utc>, Outcome),
) -> WorkflowRun {
    let at = |at: Option<chrono::DateTime<Utc>>| at.map(|at| at.to_rfc3339_opts(chrono::SecondsFormat::Millis, true));
    let links: Vec<&Link> = parsed.steps.iter().map(|step| &step.link).collect();
    let question = |number: u32, step: &Step| {
        let Work::Approval(approval) = &step.work else { return None };
        Some(filled_prompt(&approval.prompt, &context_of(&parsed.steps, &links, done, inputs, number)))
    };
    let step = |(number, (step, done)): (u32, (&Step, &Done))| WorkflowStep {
        step: step.name.clone(),
        title: step.title.clone(),
        matrix: step.link.matrix.clone(),
        needs: step.link.needs.clone(),
        state: done.outcome.map_or("pending", Outcome::word).into(),
        question: question(number, step),
        job_id: None,
        node: None,
        exit_code: done.code,
        error: done.report.error.clone(),
        waits_for: None,
        started_at: at(done.started),
        ended_at: at(done.ended),
        decided_by: None,
        approvers: Vec::new(),
        approvals_required: None,
        approved_by: Vec::new(),
        outputs: done.report.outputs.clone(),
        typed_outputs: done.report.typed_outputs(),
        phases: done
            .report
            .phases
            .iter()
            .map(|phase| WorkflowPhase {
                phase: phase.name.clone(),
                state: if phase.is_done { StepState::Succeeded } else { StepState::Failed },
                took_ms: phase.millis,
            })
            .collect(),
        artifacts_size: None,
        covered_plans: Vec::new(),
        plan: done.report.plan.as_ref().map(|plan| WorkflowPlan { hash: plan.hash.clone(), text: plan.text.clone() }),
    };
    WorkflowRun {
        run_id: LOCAL_RUN.to_owned(),
        workflow: parsed.name.to_string(),
        revision: 0,
        state: outcome.word().into(),
        cancelled: outcome == Outcome::Cancelled,
        inputs: inputs.clone(),
        owner: String::new(),
        begun_at: at(Some(begun)).unwrap_or_default(),
        ended_at: at(Some(Utc::now())),
        retry_of: None,
        steps_total: parsed.steps.len() as u32,
        steps_ended: parsed.steps.len() as u32,
        question: None,
        steps: (0..).zip(parsed.steps.iter().zip(done)).map(step).collect(),
        concurrency_group: None,
        queued_behind: None,
        superseded_by: None,
        commit: None,
        number: 0,
        changed: 0,
    }
}

fn context_of(steps: &[Step], links: &[&Link], done: &[Done], inputs: &BTreeMap<String, String>, of: u32) -> Context {
    let mut seen: BTreeMap<String, Seen> = BTreeMap::new();
    for before in steps_seen(links, of, |step| done[step as usize].outcome) {
        let (step, done) = (&steps[before as usize], &done[before as usize]);
        let Some(outcome) = done.outcome else { continue };
        seen.entry(step.name.clone()).or_default().add(outcome, &done.report.outputs);
    }
    Context { run: LOCAL_RUN.to_owned(), inputs: inputs.clone(), steps: seen, ..Context::default() }
}

/// Why `fail-fast` cancels a step, if another combination of its matrix has failed.
fn fail_fast_cause(steps: &[Step], done: &[Done], number: u32) -> Option<String> {
    let name = &steps.get(number as usize).filter(|step| step.link.is_fail_fast)?.name;
    let mut combinations = steps.iter().zip(done).filter(|(step, _)| step.name == *name);
    let (failed, _) = combinations.find(|(step, done)| done.outcome.is_some_and(|it| step.link.cancels_others(it)))?;
    Some(fail_fast_error(&failed.title()))
}

/// A step's artifact patterns, if a later step receives these artifacts together with those of another step.
fn compared_artifacts(steps: &[Step], number: u32, context: impl FnOnce() -> Context) -> Vec<String> {
    let is_compared = steps.iter().any(|step| step.takes.len() > 1 && step.takes.contains(&number));
    match &steps[number as usize].work {
        Work::Job { recipe, .. } if is_compared => {
            let context = context();
            let names = Names { context: &context, matrix: &recipe.matrix };
            // The step itself reports an invalid expression.
            recipe.artifacts.iter().filter_map(|pattern| filled(pattern, &names).ok()).collect()
        }
        _ => Vec::new(),
    }
}

/// The result of a step that failed before its program started.
fn failed(started: Option<chrono::DateTime<Utc>>, error: String) -> Done {
    let report = Report { error: Some(error), ..Report::default() };
    Done { outcome: Some(Outcome::Failed), started, ended: Some(Utc::now()), report, ..Done::default() }
}

/// Prompts for approval on the terminal.
fn approved(title: &str, question: &str) -> Result<Done, Failure> {
    let question = format!("{title}: {question} Type `yes` to continue: ");
    let answer = ask(&mut std::io::stdin().lock(), &mut std::io::stderr(), &question)?;
    let outcome = if answer == "yes" { Outcome::Succeeded } else { Outcome::Rejected };
    Ok(Done { outcome: Some(outcome), ..Done::default() })
}

/// Forwards termination signals to the steps, so that they can run their cleanup scripts. A second Ctrl-C stops the
/// cleanup too.
fn watch_signals(running: Running) {
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter().collect();
    // Blocking cannot fail for a valid signal set.
    let _ = signals.thread_block();
    std::thread::spawn(move || {
        while let Ok(received) = signals.wait() {
            let mut running = running.lock();
            let signal = match (running.is_cancelled, received) {
                (false, _) => {
                    note("cancelling; press Ctrl-C again to stop the running steps without cleanup");
                    Signal::SIGTERM
                }
                (true, Signal::SIGINT) => narun_workflow::END_AT_ONCE,
                // Closing a terminal sends SIGHUP more than once.
                (true, Signal::SIGHUP) => continue,
                (true, _) => Signal::SIGTERM,
            };
            running.is_cancelled = true;
            for pid in running.pids.values() {
                // The process may have exited.
                let _ = kill(Pid::from_raw(*pid), signal);
            }
        }
    });
}

/// A step that is ready to run.
struct Job {
    title: String,
    recipe: String,
    context: String,
    env: Vec<(String, String)>,
    /// The step's secret values, which are redacted from its output.
    secrets: Option<Arc<Values>>,
    attempts: u32,
    is_always: bool,
    root: PathBuf,
}

impl Job {
    fn new(
        step: &Step,
        spec: &ServiceSpec,
        recipe: &Recipe,
        context: &Context,
        root: PathBuf,
    ) -> Result<Self, Failure> {
        let title = step.title();
        for variable in spec.env.iter().filter(|variable| variable.secret.is_some()) {
            if std::env::var_os(&variable.name).is_none() {
                let text = format!("the step `{title}` needs the secret in `{}`", variable.name);
                return Err(Failure::failed(text)
                    .hint(format!("set the variable: `{}=... narun workflow run-local`", variable.name)));
            }
        }
        if recipe.checkout.is_some() {
            note(format!("{title}: skipping the checkout and using the current directory"));
        }
        let recipe = Recipe { checkout: None, ..recipe.clone() };
        let secrets = recipe.secrets.iter();
        let secrets = secrets.filter_map(|(variable, name)| Some((name.as_str(), std::env::var(variable).ok()?)));
        let secrets: Vec<(&str, String)> = secrets.collect();
        let plain = spec.env.iter().filter(|variable| variable.secret.is_none());
        let retries = if let RunMode::Job(job) = &spec.mode { job.max_retries } else { 0 };
        Ok(Self {
            title,
            recipe: serde_json::to_string(&recipe).unwrap_or_default(),
            context: serde_json::to_string(context).unwrap_or_default(),
            env: plain.map(|variable| (variable.name.clone(), variable.value.clone())).collect(),
            secrets: Values::of(secrets.iter().map(|(name, value)| (*name, value.as_bytes()))),
            attempts: retries + 1,
            is_always: step.link.is_always,
            root,
        })
    }

    fn run(&self, number: u32, running: &Running) -> Done {
        let mut done = Done::default();
        for _ in 0..self.attempts {
            done = self.attempt(number, running);
            let is_cancelled = running.lock().is_stopping(number);
            if done.outcome != Some(Outcome::Failed) || is_cancelled {
                break;
            }
        }
        done
    }

    fn attempt(&self, number: u32, running: &Running) -> Done {
        let started = Some(Utc::now());
        if let Err(error) = std::fs::create_dir_all(&self.root) {
            return failed(started, format!("cannot create a directory: {error}"));
        }
        let mut command = Command::new("/proc/self/exe");
        command.args([STEP_COMMAND, &self.recipe]).envs(self.env.iter().cloned());
        command
            .env(STEP_VARIABLES[0], &self.context)
            .env("NARUN_INSTANCE_ROOT", &self.root)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        // Hold the lock until the process ID is recorded, so that no signal misses the process.
        let mut known = running.lock();
        if (known.is_cancelled && !self.is_always) || known.stopped.contains(&number) {
            return Done { outcome: Some(Outcome::Cancelled), ..Done::default() };
        }
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return failed(started, format!("cannot start narun for the step: {error}")),
        };
        let pid = i32::try_from(child.id()).unwrap_or_default();
        known.pids.insert(number, pid);
        drop(known);
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        std::thread::scope(|scope| {
            scope.spawn(|| self.copy(stdout, std::io::stdout()));
            scope.spawn(|| self.copy(stderr, std::io::stderr()));
        });
        let status = child.wait();
        running.lock().pids.remove(&number);
        let report = std::fs::read_to_string(self.root.join(Path::new(REPORT_FILE)));
        let report = report.ok().and_then(|text| Report::read(&text)).unwrap_or_default();
        let code = status.ok().and_then(|status| status.code());
        let is_cancelled = running.lock().is_stopping(number);
        let outcome =
            report.own_outcome(code).unwrap_or(if is_cancelled { Outcome::Cancelled } else { Outcome::Failed });
        Done { outcome: Some(outcome), started, ended: Some(Utc::now()), code, report, ..Done::default() }
    }

    /// Prints the step's output, with the step's title before each line.
    fn copy(&self, from: Option<impl Read>, mut to: impl Write + IsTerminal) {
        let Some(from) = from else { return };
        let mut from = BufReader::new(from);
        let mut line = Vec::new();
        while from.read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
            if let Some(values) = &self.secrets {
                line = values.redact(&line);
            }
            if to.is_terminal() {
                line = log_line(&String::from_utf8_lossy(line.trim_ascii_end())).into_bytes();
            }
            let text = [self.title.as_bytes(), b" | ", line.trim_ascii_end(), b"\n"].concat();
            // The reader may have exited.
            let _ = to.write_all(&text);
            line.clear();
        }
    }
}
