//! `narun job`. Wiring, plus pure table formatting. `options` builds a specification from the command line, and
//! `run` follows a job until it finishes.

pub(crate) mod create;
pub(crate) mod edit;
mod image_names;
pub(crate) mod monitor;
pub(crate) mod options;
pub(crate) mod queue;
pub(crate) mod queue_limit;
pub(crate) mod run;

use std::io::{self, IsTerminal};
use std::time::Duration;

use chrono::Utc;
use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::wire::jobs::{Job as Row, Jobs};
use narun_client::wire::states::JobState;
use narun_client::{Client, Page};

use crate::connection::Connection;
use crate::console::escape::{fields, one_line};
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use create::Create;
use edit::Edit;
use monitor::Monitor;
use options::Options;
use run::{Attach, Logs, RunJob};

#[derive(Subcommand, Debug)]
pub(crate) enum Job {
    Run(Box<RunJob>),
    Submit(Box<Submit>),
    List(List),
    Info(Info),
    Logs(Logs),
    Monitor(Monitor),
    Attach(Attach),
    Cancel(Cancel),
    Retry(Retry),
    Edit(Box<Edit>),
    Delete(Delete),
    Create(Create),
}

/// Submit a one-off job without waiting for it
///
/// Prints the job ID. JSON key: job_id.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun job submit --queue builds -- make -C /srv/app
  narun job submit --script nightly.sh --retries 3 --timeout-seconds 600
  narun job submit --request-id import-2026-12-24 -- ./import --all")]
pub(crate) struct Submit {
    #[command(flatten)]
    options: Options,
}

/// List jobs, newest first
///
/// Columns: JOB STATE QUEUE NODE SUBMITTED TOOK COMMAND. JSON is an array of objects with the keys of `narun job info`.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun job list --state queued,running
  narun job list --queue builds --limit 200
  narun job list --before 4711                    the next page
  narun job list --queue builds --watch")]
pub(crate) struct List {
    /// Show only jobs in these states, such as `failed,lost`
    #[arg(long, value_name = "STATES")]
    state: Option<String>,
    /// Show only jobs in this queue
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Show only jobs with this owner
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Show only jobs with this metadata; separate several pairs with commas
    #[arg(long, value_name = "KEY=VALUE")]
    metadata: Option<String>,
    /// Maximum number of jobs to show
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=200))]
    limit: u32,
    /// Show only jobs submitted before the job with this number
    #[arg(long, value_name = "NUMBER")]
    before: Option<u64>,
    /// Keep printing jobs as they change; JSON output is one object per line
    #[arg(short, long, conflicts_with = "before")]
    watch: bool,
}

/// Show a job's state and result
///
/// JSON keys: job_id, name, state, cancelled, queue, priority, command, owner, metadata, node, attempt, attempts_max,
/// exit_code, signal, error, waits_for, submitted_at, started_at, ended_at, retry_of, terminal, number, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun job info 3fa9c1")]
pub(crate) struct Info {
    /// Job ID or a unique prefix
    #[arg(value_name = "JOB")]
    job: String,
}

/// Cancel queued or running jobs
///
/// A running job receives SIGTERM. After `stopGraceSeconds`, all its processes are killed. The command does not wait
/// for the job to stop, and succeeds if the job has already finished.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun job cancel 3fa9c1 77b2")]
pub(crate) struct Cancel {
    /// Job IDs or unique prefixes
    #[arg(value_name = "JOB", required = true)]
    jobs: Vec<String>,
}

/// Submit a job again
///
/// The new job has its own ID and refers to the original job. JSON key: job_id.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun job retry 3fa9c1")]
pub(crate) struct Retry {
    /// Job ID or a unique prefix
    #[arg(value_name = "JOB")]
    job: String,
}

/// Delete finished jobs and their output
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun job delete 3fa9c1")]
pub(crate) struct Delete {
    /// Job IDs or unique prefixes
    #[arg(value_name = "JOB", required = true)]
    jobs: Vec<String>,
}

impl Job {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let options = match &self {
            Self::Run(run) => Some(&run.options),
            Self::Submit(submit) => Some(&submit.options),
            Self::Edit(edit) => Some(&edit.options),
            _ => None,
        };
        options.and_then(|options| options.timeout_note(connection.timeout())).into_iter().for_each(note);
        match self {
            Self::Run(run) => run.run(&client, output).await,
            Self::Submit(submit) => {
                let submitted = submit.options.submit(&client).await?;
                output.answer(&submitted, || format!("{}\n", submitted.job_id))
            }
            Self::List(list) => list.run(&client, output).await,
            Self::Info(Info { job }) => {
                let job = client.job(&job).await?;
                output.answer(&job, || info(&fields(&job)))
            }
            Self::Logs(logs) => logs.run(&client, output).await,
            Self::Monitor(monitor) => monitor.run(connection, &client, output).await,
            Self::Attach(attach) => attach.run(&client).await,
            Self::Edit(edit) => edit.run(&client, output).await,
            Self::Create(create) => create.run(&client, output).await,
            Self::Cancel(Cancel { jobs }) => {
                let mut cancelled = Vec::new();
                let mut failed = None;
                for job in &jobs {
                    match client.cancel_job(job).await {
                        Ok(job) => cancelled.push(job),
                        // Continue with the remaining jobs.
                        Err(error) if jobs.len() > 1 => {
                            let failure = Failure::from(error);
                            note(format!("error: {}", failure.message()));
                            failed = Some(failure);
                        }
                        Err(error) => return Err(error.into()),
                    }
                }
                let said = |job: &Row| match &job.state {
                    JobState::Running => format!("job {} is being stopped\n", words::short(&job.job_id)),
                    JobState::Lost => {
                        format!("job {} is lost; its node stops it if it returns\n", words::short(&job.job_id))
                    }
                    state => format!("job {} has ended: {state}\n", words::short(&job.job_id)),
                };
                output.answer(&cancelled, || cancelled.iter().map(said).collect())?;
                match failed {
                    Some(_) => Err(Failure::failed("some jobs could not be cancelled")),
                    None => Ok(()),
                }
            }
            Self::Retry(Retry { job }) => {
                let submitted = client.retry_job(&job).await?;
                output.answer(&submitted, || format!("{}\n", submitted.job_id))
            }
            Self::Delete(Delete { jobs }) => {
                let mut deleted = Vec::new();
                for job in &jobs {
                    let done = client.delete_job(job).await?;
                    if !done.existed {
                        note(format!("no job `{job}`: nothing to delete"));
                    }
                    deleted.push(done);
                }
                output.answer(&json!(deleted), String::new)
            }
        }
    }
}

/// Whether a job's output is a log, as opposed to the screen of a job with a terminal. The difference matters only if
/// the output goes to a terminal.
async fn is_log(client: &Client, job: &str) -> bool {
    let is_on_terminal = io::stdout().is_terminal() || io::stderr().is_terminal();
    !(is_on_terminal && client.job(job).await.is_ok_and(|job| job.terminal))
}

/// The duration of one long poll for changes.
const HELD_MS: u64 = 15_000;

/// The minimum pause between polls, which batches the updates of a busy queue.
const STEP: Duration = Duration::from_millis(200);

impl List {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let List { state, queue, owner, metadata, limit, before, watch } = self;
        let wanted = Jobs { state, queue, owner, metadata, limit: Some(limit), before, ..Jobs::default() };
        let Page { jobs, has_more, mut changed } = client.jobs(&wanted).await?;
        if jobs.is_empty() && !watch {
            note("no jobs found: create one with `narun job submit`");
        }
        match watch && output.json {
            true => jobs.iter().rev().try_for_each(|job| output.line(job))?,
            false => output.answer(&jobs, || text(&jobs))?,
        }
        if let Some(last) = jobs.last().filter(|_| has_more && !watch) {
            output.flush()?;
            note(format!("more jobs are available: use `--before {}`", last.number));
        }
        if !watch {
            return Ok(());
        }
        loop {
            output.flush()?;
            let wanted = Jobs { changed_after: Some(changed), timeout_ms: HELD_MS, ..wanted.clone() };
            let news = client.jobs(&wanted).await?;
            changed = news.changed;
            if output.has_lost_reader() {
                return Ok(());
            }
            if news.jobs.is_empty() {
                continue;
            }
            if output.json {
                for job in &news.jobs {
                    output.line(job)?;
                }
                output.flush()?;
                tokio::time::sleep(STEP).await;
                continue;
            }
            // Align the new rows with the columns already printed.
            output.answer(&news.jobs, || {
                let all = text(jobs.iter().chain(&news.jobs));
                all.lines().skip(1 + jobs.len()).map(|line| format!("{line}\n")).collect()
            })?;
            output.flush()?;
            tokio::time::sleep(STEP).await;
        }
    }
}

fn text<'a>(jobs: impl IntoIterator<Item = &'a Row>) -> String {
    let now = Utc::now();
    let row = |job: &Row| {
        [
            words::short(&job.job_id).to_owned(),
            job.state.to_string(),
            job.queue.clone(),
            job.node.clone().unwrap_or_default(),
            words::seconds(&job.submitted_at),
            took(job, now),
            job.command.clone(),
        ]
    };
    table(["JOB", "STATE", "QUEUE", "NODE", "SUBMITTED", "TOOK", "COMMAND"], jobs.into_iter().map(row))
}

/// The job's run time so far.
fn took(job: &Row, now: chrono::DateTime<Utc>) -> String {
    let parsed = |text: &str| chrono::DateTime::parse_from_rfc3339(text).ok().map(|at| at.with_timezone(&Utc));
    let end = job.ended_at.as_deref().map_or(Some(now), parsed);
    let span = job.started_at.as_deref().and_then(parsed).zip(end).and_then(|(from, end)| (end - from).to_std().ok());
    span.map(words::span).unwrap_or_default()
}

fn info(job: &Row) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        if !value.is_empty() {
            text.push_str(&format!("{name:<12}{value}\n"));
        }
    };
    line("Job", job.job_id.clone());
    line("Description", job.description.clone());
    line("State", outcome(job));
    line("Command", job.command.clone());
    line("Checkout", job.checkout.clone().unwrap_or_default());
    line("Queue", job.queue.clone());
    if job.priority != 0 {
        line("Priority", job.priority.to_string());
    }
    line("Node", job.node.clone().unwrap_or_default());
    if job.attempt > 0 {
        line("Attempt", format!("{} of {}", job.attempt, job.attempts_max));
    }
    line("Waits for", job.waits_for.clone().unwrap_or_default());
    line("Submitted", words::seconds(&job.submitted_at));
    line("Started", job.started_at.as_deref().map(words::seconds).unwrap_or_default());
    line("Ended", job.ended_at.as_deref().map(words::seconds).unwrap_or_default());
    line("Took", took(job, Utc::now()));
    line("Owner", job.owner.clone());
    line("Submitter", job.submitted_by.clone().unwrap_or_default());
    let metadata: Vec<String> = job.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect();
    line("Metadata", metadata.join(", "));
    line("Retry of", job.retry_of.clone().unwrap_or_default());
    text
}

/// The job's state, with the reason.
pub(crate) fn outcome(job: &Row) -> String {
    let state = match &job.state {
        JobState::Running if job.cancelled => "running (stopping)".to_owned(),
        state => state.to_string(),
    };
    let code = job.exit_code.filter(|code| *code != 0).map(|code| format!("exit code {code}"));
    let signal = job.signal.map(|signal| format!("signal {signal}"));
    let why: Vec<String> = code.or(signal).into_iter().chain(job.error.as_deref().map(one_line)).collect();
    if why.is_empty() { state } else { format!("{state}: {}", why.join(", ")) }
}
