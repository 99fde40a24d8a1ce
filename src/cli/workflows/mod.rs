//! `narun workflow`. Wiring; `text` formats workflow runs, and `run_local` runs a file without a cluster.

pub(crate) mod download;
#[cfg(node)]
pub(crate) mod faults;
#[cfg(node)]
mod run_local;
pub(crate) mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use chrono::Utc;
use clap::{Args, Subcommand};

use narun_client::wire::sessions::JobEvents;
use narun_client::wire::states::{StepState, WorkflowRunState};
use narun_client::wire::workflows::{
    Decision, NewWorkflow, RunWorkflow, WorkflowRun, WorkflowRuns, WorkflowStep, WorkflowWait,
};
use narun_client::{Client, ClientError};
use narun_spec::workflow;

use crate::connection::Connection;
use crate::console::attach::{self, AttachOptions};
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::{impact, words};
use crate::deploy::spec::{indented, text_of};
use crate::local::input_file::shown;
use download::Download;
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::Operation;
#[cfg(node)]
use run_local::{DryRunOptions, Local};
use text::{drawing, progress};

/// The duration of one long poll for changes.
const HELD_MS: u64 = 15_000;

/// How long a step may be queued before the command reports why.
const RIDDLE_MS: u64 = 2_000;

/// How long to keep waiting for a workflow run while the node is unreachable, for example during a restart or an
/// upgrade.
const AWAY_MAX: Duration = Duration::from_secs(120);

/// The retry interval while the node is unreachable.
const ASK_AGAIN: Duration = Duration::from_millis(500);

#[derive(Subcommand, Debug)]
pub(crate) enum Workflow {
    Deploy(Deploy),
    Run(Run),
    List(List),
    Runs(Runs),
    Info(Info),
    History(History),
    Logs(Logs),
    Approve(Decide),
    Reject(Decide),
    Cancel(Cancel),
    Retry(Retry),
    Download(Download),
    Pause(Pause),
    Resume(Resume),
    Delete(Delete),
    #[command(name = "run-local")]
    #[cfg(node)]
    RunLocal(Local),
    Schema(Schema),
}

/// Deploy a workflow to the cluster
///
/// Validates the whole file before storing it. Runs that have already started are not affected. JSON keys: workflow,
/// revision, changed.
#[derive(Args, Debug)]
#[command(
    after_long_help = "Examples:\n  narun workflow deploy --config release.yaml\n  narun workflow deploy release.yaml --dry-run"
)]
pub(crate) struct Deploy {
    /// Workflow file, in YAML or JSON; `-` is standard input
    #[arg(value_name = "FILE", required_unless_present = "config", conflicts_with = "config")]
    file: Option<PathBuf>,
    /// Same as the FILE argument
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Ask the registries for the container images even if the workflow has digests for their tags
    #[arg(long)]
    pull: bool,
    /// Validate the workflow, including against the cluster, without deploying it
    #[arg(long)]
    dry_run: bool,
}

/// Run a workflow
///
/// Prints the run ID. With --wait, shows the progress of the steps and exits with 0 if the run succeeds, otherwise 1;
/// Ctrl-C detaches and the run continues. With --dry-run, nothing runs: every step succeeds, except for
/// --fail and --fault-rate.
/// JSON key: run_id; with --wait or --dry-run, the keys of `narun workflow info`.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun workflow run release --input version=1.2 --wait
  narun workflow run backup --request-id 2026-12-24")]
pub(crate) struct Run {
    /// Name of the workflow
    #[arg(value_name = "WORKFLOW")]
    workflow: String,
    /// Input value; can be repeated
    #[arg(short, long = "input", value_name = "NAME=VALUE", value_parser = pair)]
    inputs: Vec<(String, String)>,
    /// Wait for the run to finish
    #[arg(short, long)]
    wait: bool,
    /// Idempotency key: do not start a second run with the same key
    #[arg(long, value_name = "TEXT")]
    request_id: Option<String>,
    #[command(flatten)]
    #[cfg(node)]
    dry_run_options: DryRunOptions,
}

/// List workflows
///
/// Columns: WORKFLOW REVISION STEPS DEPLOYED LAST RUN STATE. JSON keys: workflow, description, revision, deployed_at,
/// deployed_by, inputs, steps, last_run.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow list")]
pub(crate) struct List {}

/// List workflow runs, newest first
///
/// Columns: RUN WORKFLOW STATE BEGUN TOOK BY, and COMMIT if a run has one. JSON is an array of objects with the keys
/// of `narun workflow info RUN`.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun workflow runs\n  narun workflow runs release --state waiting")]
pub(crate) struct Runs {
    /// Show only runs of this workflow
    #[arg(value_name = "WORKFLOW")]
    workflow: Option<String>,
    /// Show only runs in these states, such as `queued,running,waiting`
    #[arg(long, value_name = "STATES")]
    state: Option<String>,
    /// Maximum number of runs to show
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=200))]
    limit: u32,
}

/// Show a run with its steps, or a workflow with its file
///
/// JSON keys of a run: run_id, workflow, revision, state, cancelled, inputs, owner, begun_at, ended_at, retry_of,
/// steps, number, changed; where they apply, commit, concurrency_group, queued_behind, superseded_by.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun workflow info 3fa9c1\n  narun workflow info release")]
pub(crate) struct Info {
    /// Run ID or a unique prefix, or the name of a workflow
    #[arg(value_name = "RUN|WORKFLOW")]
    which: String,
}

/// Show the output of a run's steps, one step at a time
///
/// To select one combination of a matrix step, include its values as `narun workflow info` shows them: 'test (debian)'.
/// Exits with 1 if the output of a step is unavailable, after showing the other steps.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun workflow logs 3fa9c1\n  narun workflow logs 3fa9c1 build -f")]
pub(crate) struct Logs {
    /// Run ID or a unique prefix
    #[arg(value_name = "RUN")]
    run: String,
    /// Show only this step
    #[arg(value_name = "STEP")]
    step: Option<String>,
    /// Follow the output until the run finishes
    #[arg(short, long)]
    follow: bool,
}

/// Approve or reject a run that is waiting for approval
///
/// An approved run continues; a rejected run ends. Only an admin can approve a run that they started themselves.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun workflow approve 3fa9c1\n  narun workflow reject 3fa9c1")]
pub(crate) struct Decide {
    /// Run ID or a unique prefix
    #[arg(value_name = "RUN")]
    run: String,
    /// Approval step, if several are waiting
    #[arg(long, value_name = "STEP")]
    step: Option<String>,
    /// Expected plan hash or prefix, several separated by commas; no decision is made if the run has a different plan
    #[arg(long, value_name = "HASH")]
    plan: Option<String>,
}

/// Cancel a run
///
/// Running steps are asked to stop. No further steps start, except those with `always`. The command does not wait for
/// the run to finish.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow cancel 3fa9c1")]
pub(crate) struct Cancel {
    /// Run ID or a unique prefix
    #[arg(value_name = "RUN")]
    run: String,
}

/// Rerun the steps that did not succeed
///
/// The new run reuses the original run's inputs and the outputs of its successful steps. JSON key: run_id.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow retry 3fa9c1 --wait")]
pub(crate) struct Retry {
    /// Run ID or a unique prefix
    #[arg(value_name = "RUN")]
    run: String,
    /// Wait for the run to finish
    #[arg(short, long)]
    wait: bool,
}

/// Disable a workflow's triggers
///
/// The schedule, events and webhook in the workflow's `on` have no effect until `narun workflow resume`, even if the
/// workflow is deployed again. It can still be run manually. JSON keys: workflow, revision, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow pause backup")]
pub(crate) struct Pause {
    /// Name of the workflow
    #[arg(value_name = "WORKFLOW")]
    workflow: String,
}

/// Enable a paused workflow's triggers
///
/// Missed triggers are not caught up. JSON keys: workflow, revision, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow resume backup")]
pub(crate) struct Resume {
    /// Name of the workflow
    #[arg(value_name = "WORKFLOW")]
    workflow: String,
}

/// List the slots of a scheduled workflow, with their runs
///
/// Also lists the slots that got no run, with the reason. Columns and JSON keys are those of `narun cron history`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow history backup")]
pub(crate) struct History {
    /// Name of the workflow
    #[arg(value_name = "WORKFLOW")]
    workflow: String,
    /// Show at most this many rows
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<u64>,
}

/// Delete a workflow
///
/// Runs in progress continue, queued runs are cancelled, and the run history is kept.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow delete release")]
pub(crate) struct Delete {
    /// Name of the workflow
    #[arg(value_name = "WORKFLOW")]
    workflow: String,
    /// Do not ask for confirmation
    #[arg(short = 'y', long)]
    yes: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

/// Print the JSON schema of workflow files, for editors
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun workflow schema > workflow.schema.json")]
pub(crate) struct Schema {}

/// Parses `NAME=VALUE`.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("expected `NAME=VALUE`, found `{text}`"))?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

/// Reads and parses a workflow file. Also returns its text.
pub(crate) fn of_file(file: &std::path::Path) -> Result<(workflow::Workflow, String), Failure> {
    let text = text_of(file)?;
    let parsed = workflow::Workflow::parse(&text)
        .map_err(|mistakes| Failure::failed(format!("invalid workflow {}:\n{}", shown(file), indented(&mistakes))))?;
    Ok((parsed, text))
}

impl Workflow {
    /// Whether the command runs without a node.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            #[cfg(node)]
            Self::RunLocal(_) => true,
            other => matches!(other, Self::Schema(_)),
        }
    }

    /// Runs a command that needs no node.
    pub(crate) fn run_local(self, output: &mut Output) -> Result<(), Failure> {
        match self {
            #[cfg(node)]
            Self::RunLocal(local) => local.run(output),
            _ => output.value(&workflow::workflow_schema()),
        }
    }

    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::Deploy(deploy) => deploy.run(&client, output).await,
            Self::Run(run) => run.run(&client, output).await,
            Self::List(List {}) => list(&client, output).await,
            Self::Runs(runs) => runs.run(&client, output).await,
            Self::Info(Info { which }) => info(&client, &which, output).await,
            Self::Logs(logs) => logs.run(&client, output).await,
            Self::Approve(decision) => decision.run(&client, true, output).await,
            Self::Reject(decision) => decision.run(&client, false, output).await,
            Self::Cancel(Cancel { run }) => {
                let run = client.cancel_workflow_run(&run).await?;
                output.answer(&run, || format!("run {} is {}\n", words::short(&run.run_id), text::state(&run)))
            }
            Self::Retry(Retry { run, wait }) => {
                let begun = client.retry_workflow_run(&run).await?;
                begun.warnings.iter().for_each(|text| note(format!("warning: {text}")));
                match wait {
                    true => follow(&client, &begun.run_id, output).await,
                    false => output.answer(&begun, || format!("{}\n", begun.run_id)),
                }
            }
            Self::History(History { workflow, limit }) => {
                crate::cron::print_history(&client.workflow_history(&workflow, limit).await?, output)
            }
            Self::Download(download) => download.run(&client, output).await,
            Self::Pause(Pause { workflow }) => pause(&client, &workflow, true, output).await,
            Self::Resume(Resume { workflow }) => pause(&client, &workflow, false, output).await,
            Self::Delete(Delete { workflow, yes, dry_run }) => {
                let wanted = ImpactWanted::new(Operation::DeleteWorkflow, &workflow);
                if dry_run {
                    return impact::dry_run(&client, &wanted, output).await;
                }
                impact::announce_stops(&client, &wanted).await?;
                if !confirmed(&format!("Delete the workflow `{workflow}`?"), yes)? {
                    return Ok(());
                }
                let deleted = client.delete_workflow(&workflow).await?;
                if !deleted.existed {
                    note(format!("no workflow `{workflow}`: nothing to delete"));
                }
                output.answer(&deleted, String::new)
            }
            #[cfg(node)]
            Self::RunLocal(_) => unreachable!("handled in `run_local`"),
            Self::Schema(_) => unreachable!("handled in `run_local`"),
        }
    }
}

impl Deploy {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let file = self.config.or(self.file).unwrap_or_default();
        let (parsed, spec) = of_file(&file)?;
        let mut images = Vec::new();
        for reference in parsed.container_images() {
            let user = (&parsed.name.to_service_name(), narun_client::wire::containers::PullKind::Workflow);
            images.extend(crate::deploy::container::pull_for(client, &reference, user, self.pull).await?);
        }
        let new = NewWorkflow { spec, images, dry_run: self.dry_run, ..NewWorkflow::default() };
        let deployed = client.deploy_workflow(&new).await?;
        if let Some(warning) = &deployed.warning {
            note(format!("warning: the workflow cannot currently run: {warning}"));
        }
        deployed.notes.iter().for_each(|text| note(format!("warning: {text}")));
        output.answer(&deployed, || {
            let (name, revision) = (&deployed.workflow, deployed.revision);
            match (self.dry_run, deployed.changed) {
                (true, _) => format!("{name} is a valid workflow with {}\n", words::count(parsed.steps.len(), "step")),
                (false, true) => format!("deployed {name}, revision {revision}\n"),
                (false, false) => format!("{name} is unchanged, revision {revision}\n"),
            }
        })
    }
}

impl Run {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut inputs = BTreeMap::new();
        for (name, value) in self.inputs {
            if inputs.insert(name.clone(), value).is_some() {
                return Err(Failure::usage(format!("the input `{name}` is given twice")));
            }
        }
        #[cfg(node)]
        if self.dry_run_options.dry_run {
            let text = client.workflow(&self.workflow).await?.spec.unwrap_or_default();
            let parsed = workflow::Workflow::parse(&text).map_err(|mistakes| Failure::failed(mistakes.to_string()))?;
            return self.dry_run_options.run(&parsed, &inputs, output);
        }
        let begun = client.run_workflow(&self.workflow, &RunWorkflow { inputs, request_id: self.request_id }).await?;
        begun.warnings.iter().for_each(|text| note(format!("warning: {text}")));
        match self.wait {
            true => follow(client, &begun.run_id, output).await,
            false => output.answer(&begun, || format!("{}\n", begun.run_id)),
        }
    }
}

/// Prints the progress of a workflow run until it finishes. Fails unless the run succeeds.
async fn follow(client: &Client, id: &str, output: &mut Output) -> Result<(), Failure> {
    note(format!("narun: run {}", words::short(id)));
    let (mut before, mut away): (Option<WorkflowRun>, Option<Instant>) = (None, None);
    loop {
        let since = before.as_ref().map_or(0, |run| run.changed);
        // The node reports what a step is waiting for only when a poll times out.
        let is_unexplained = |step: &WorkflowStep| step.state == StepState::Queued && step.waits_for.is_none();
        let is_riddle = before.as_ref().is_some_and(|run| run.steps.iter().any(is_unexplained));
        let timeout_ms = if is_riddle { RIDDLE_MS } else { HELD_MS };
        let run = match client.wait_for_workflow_run(id, &WorkflowWait { since, timeout_ms }).await {
            Ok(run) => run,
            Err(error) => {
                let is_refused = matches!(error, ClientError::Refused(_) | ClientError::Untrusted { .. });
                let failure = Failure::from(error);
                if is_refused || away.get_or_insert_with(Instant::now).elapsed() > AWAY_MAX {
                    let id = words::short(id);
                    return Err(failure.hint(format!("the run continues; see `narun workflow info {id}`")));
                }
                tokio::time::sleep(ASK_AGAIN).await;
                continue;
            }
        };
        away = None;
        progress(before.as_ref(), &run).into_iter().for_each(note);
        if run.ended_at.is_none() {
            before = Some(run);
            continue;
        }
        output.answer(&run, || drawing(&run, Utc::now()))?;
        output.flush()?;
        return match &run.state {
            WorkflowRunState::Succeeded => Ok(()),
            state => Err(Failure::failed(format!("run {} ended: {state}", words::short(id)))
                .hint(format!("`narun workflow logs {}` shows the output of its steps", words::short(id)))),
        };
    }
}

/// Whether a step has this title, or this name with or without its matrix values.
fn is_called(step: &WorkflowStep, name: &str) -> bool {
    step.step == name || text::full_name(step) == name || text::title(step) == name
}

async fn pause(client: &Client, name: &str, is_paused: bool, output: &mut Output) -> Result<(), Failure> {
    let changed = client.pause_workflow(name, is_paused).await?;
    output.answer(&changed, || {
        let already = if changed.changed { "" } else { " already" };
        match is_paused {
            true => format!("{name} is{already} paused: its triggers are disabled\n"),
            false => format!("{name} is{already} active\n"),
        }
    })
}

async fn list(client: &Client, output: &mut Output) -> Result<(), Failure> {
    let workflows = client.workflows().await?;
    if workflows.is_empty() {
        note("no workflows: add one with `narun workflow deploy FILE`");
    }
    let now = Utc::now();
    let rows = workflows.iter().map(|one| {
        let last = one.last_run.as_ref();
        [
            one.workflow.clone(),
            one.revision.to_string(),
            one.steps.len().to_string(),
            format!("{} ago", words::age(words::since(&one.deployed_at, now))),
            last.map(|run| format!("{} ago", words::age(words::since(&run.begun_at, now)))).unwrap_or_default(),
            match (last.map(|run| run.state.as_str()), one.paused) {
                (state, false) => state.unwrap_or_default().to_owned(),
                (Some(state), true) => format!("{state}, paused"),
                (None, true) => "paused".to_owned(),
            },
        ]
    });
    output.answer(&workflows, || table(["WORKFLOW", "REVISION", "STEPS", "DEPLOYED", "LAST RUN", "STATE"], rows))
}

impl Runs {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let wanted = WorkflowRuns { workflow: self.workflow, state: self.state, limit: Some(self.limit), before: None };
        let runs = client.workflow_runs(&wanted).await?;
        if runs.is_empty() {
            note("no runs: start one with `narun workflow run`");
        }
        let now = Utc::now();
        let rows = runs.iter().map(|run| {
            [
                words::short(&run.run_id).to_owned(),
                run.workflow.clone(),
                text::state(run),
                words::seconds(&run.begun_at).clone(),
                text::took(Some(&run.begun_at), run.ended_at.as_deref(), now),
                run.owner.clone(),
            ]
        });
        if runs.iter().all(|run| run.commit.is_none()) {
            return output.answer(&runs, || table(["RUN", "WORKFLOW", "STATE", "BEGUN", "TOOK", "BY"], rows));
        }
        let rows = rows.zip(&runs).map(|([id, workflow, state, begun, took, by], run)| {
            [id, workflow, state, begun, took, by, run.commit.as_ref().map(text::commit_cell).unwrap_or_default()]
        });
        output.answer(&runs, || table(["RUN", "WORKFLOW", "STATE", "BEGUN", "TOOK", "BY", "COMMIT"], rows))
    }
}

async fn info(client: &Client, which: &str, output: &mut Output) -> Result<(), Failure> {
    // A workflow name may look like a run ID. The name takes precedence.
    let workflow = client.workflow(which).await;
    match workflow {
        Ok(workflow) => output.answer(&workflow, || text::workflow(&workflow)),
        Err(error) => {
            let is_run = !which.is_empty() && which.bytes().all(|digit| digit.is_ascii_hexdigit());
            let failure = Failure::from(error);
            if !is_run || failure.is_out_of_reach() {
                return Err(failure);
            }
            let run = client.workflow_run(which).await?;
            output.answer(&run, || drawing(&run, Utc::now()))
        }
    }
}

impl Decide {
    async fn run(self, client: &Client, is_approved: bool, output: &mut Output) -> Result<(), Failure> {
        let decision = Decision { step: self.step, plan: self.plan };
        let run = client.decide_workflow_run(&self.run, is_approved, &decision).await?;
        let verb = if is_approved { "approved" } else { "rejected" };
        let is_short = |step: &&WorkflowStep| step.state == StepState::Waiting && !step.approved_by.is_empty();
        let waits = run
            .steps
            .iter()
            .filter(is_short)
            .map(|it| format!("; `{}` is still waiting{}", it.step, text::approvals(it)));
        let waits: String = waits.collect();
        output.answer(&run, || format!("{verb}: run {} of {}{waits}\n", words::short(&run.run_id), run.workflow))
    }
}

impl Logs {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        output.flush()?;
        let mut run = client.workflow_run(&self.run).await?;
        if let Some(name) = &self.step
            && !run.steps.iter().any(|step| is_called(step, name))
        {
            let mut names: Vec<&str> = run.steps.iter().map(|step| step.step.as_str()).collect();
            names.dedup();
            let text = format!("the run has no step `{name}`");
            return Err(Failure::failed(text).hint(format!("its steps are `{}`", names.join("`, `"))));
        }
        let (mut shown, mut unavailable) = (BTreeSet::new(), Vec::new());
        loop {
            let is_wanted = |step: &&WorkflowStep| self.step.as_deref().is_none_or(|name| is_called(step, name));
            let jobs: Vec<(String, String)> = run
                .steps
                .iter()
                .filter(is_wanted)
                .filter_map(|step| Some((text::title(step), step.job_id.clone()?)))
                .collect();
            // Steps do not start in the order of the file.
            for (title, job) in jobs.into_iter().filter(|(_, job)| shown.insert(job.clone())) {
                if self.step.is_none() {
                    note(format!("==> {title}"));
                }
                let wanted = JobEvents { follow: self.follow, ..JobEvents::default() };
                let line = client.watch(&job, &wanted).await?;
                match attach::stay_attached(line, AttachOptions::for_logs()).await {
                    Ok(_) => {}
                    Err(Failure::Said { code: 1, message, .. }) => unavailable.push(format!("`{title}`: {message}")),
                    Err(other) => return Err(other),
                }
            }
            let is_over =
                run.ended_at.is_some() || run.steps.iter().filter(is_wanted).all(|step| step.ended_at.is_some());
            if !self.follow || is_over {
                return if unavailable.is_empty() { Ok(()) } else { Err(Failure::failed(unavailable.join("\n"))) };
            }
            let wanted = WorkflowWait { since: run.changed, timeout_ms: HELD_MS };
            run = client.wait_for_workflow_run(&run.run_id, &wanted).await?;
        }
    }
}
