//! `narun job run`, `attach` and `logs`: stream a job's output and report its result. Wiring.

use clap::Args;

use narun_client::Client;
use narun_client::wire::jobs::Job;
use narun_client::wire::sessions::JobEvents;
use narun_client::wire::states::JobState;

use super::options::Options;
use super::{is_log, outcome};
use crate::console::attach::{self, AttachOptions, End};
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::{own_terminal, words};

/// How much earlier terminal output is replayed on attach, in bytes: a few screens.
const TERMINAL_TAIL: u64 = 32 << 10;

/// The exit code for a job that timed out, as in timeout(1).
pub(crate) const EXIT_TIMED_OUT: u8 = 124;

/// The exit code for a failure of narun, as opposed to a failure of the program.
pub(crate) const EXIT_NARUN_FAILED: u8 = 125;

/// Run a one-off job and show its output
///
/// Exits with the program's exit code, with 128 plus the signal number if a signal killed it, with 124 if it timed out,
/// or with 125 if it could not be run. Ctrl-C cancels the job; a second Ctrl-C detaches without waiting. With --tty,
/// the program gets a terminal and receives all keys; press Ctrl-] three times to detach. With -o json, the program's
/// output goes to standard error and the job goes to standard output, with the keys of `narun job info`.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun job run -- uname -a                        run a program installed on the nodes
  narun job run ./report --month 11                upload and run a local file
  narun job run --script backup.sh --node n2
  narun job run --tty --node n2 -- top             with a terminal
  echo 'df -h | sort' | narun job run --script -")]
pub(crate) struct RunJob {
    #[command(flatten)]
    pub(super) options: Options,
}

/// Show the output of a job
///
/// Prints the standard output and standard error of all attempts, unchanged. With -f, follows the output until the job
/// finishes. Exits with 1 if output is unavailable, for example because its node is down.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun job logs 3fa9c1\n  narun job logs 3fa9c1 -f")]
pub(crate) struct Logs {
    /// Job ID or a unique prefix
    #[arg(value_name = "JOB")]
    job: String,
    /// Follow the output until the job finishes
    #[arg(short, long)]
    follow: bool,
    /// Show only this attempt, counting from 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
}

/// Attach to the output and terminal of a running job
///
/// Several clients can attach at the same time, from any node. If the job was submitted with --tty, you can type into
/// its terminal; otherwise only its output is shown. To detach, press Ctrl-] three times or close the window; the job
/// keeps running. If the job finishes, the exit code is the same as for `narun job run`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun job attach 3fa9c1")]
pub(crate) struct Attach {
    /// Job ID or a unique prefix
    #[arg(value_name = "JOB")]
    job: String,
}

impl RunJob {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let has_terminal = self.options.tty && own_terminal::is_there();
        let job_id = self.options.submit(client).await.map_err(own_failure)?.job_id;
        follow(client, job_id, (if has_terminal { Input::Terminal } else { Input::None }, false), output).await
    }
}

/// What a job gets of this command's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Input {
    None,
    Terminal,
    Pipe,
}

/// Stays attached to a job that this command has submitted, and returns its result. With `is_like_local`, the job
/// is cancelled if its output has no reader.
pub(crate) async fn follow(
    client: &Client,
    job_id: String,
    (input, is_like_local): (Input, bool),
    output: &mut Output,
) -> Result<(), Failure> {
    let has_terminal = input == Input::Terminal;
    let attach_options = AttachOptions {
        has_terminal,
        takes_input: input != Input::None,
        awaits_start: input == Input::Pipe,
        is_like_local,
        may_leave: has_terminal,
        all_to_stderr: output.json,
        begins_old: false,
        awaits_end: true,
        requires_output: false,
        is_log: false,
    };
    let wanted = JobEvents { follow: true, ..JobEvents::default() };
    let line = client.attach(&job_id, &wanted).await.map_err(|error| left(&job_id, &error.to_string()))?;
    let stay_attached = attach::stay_attached(line, attach_options);
    tokio::pin!(stay_attached);
    let mut is_cancelled = false;
    let end = loop {
        tokio::select! {
            end = &mut stay_attached => break end,
            pressed = tokio::signal::ctrl_c() => {
                if pressed.is_err() || is_cancelled {
                    return Err(left(&job_id, ""));
                }
                is_cancelled = true;
                note(format!("narun: cancelling job {}; press Ctrl-C again to detach", words::short(&job_id)));
                client.cancel_job(&job_id).await?;
            }
        }
    };
    match end {
        Ok(End::Job(job)) => {
            if output.json {
                output.value(&job)?;
                output.flush()?;
            }
            result(&job)
        }
        Ok(End::Interrupted) => {
            client.cancel_job(&job_id).await?;
            result(&client.job(&job_id).await?)
        }
        // The job's record has already been removed.
        Ok(End::Command(code, signal)) => of_program(code, signal),
        Ok(End::Left) => {
            has_left(&job_id);
            Ok(())
        }
        Err(Failure::NoReader) if is_like_local => {
            client.cancel_job(&job_id).await.map_err(|error| left(&job_id, &error.to_string()))?;
            Err(Failure::Ended(attach::exit_code(None, Some(libc::SIGPIPE))))
        }
        Err(Failure::Said { code: 1, message, .. }) => Err(left(&job_id, &message)),
        Err(other) => Err(other),
    }
}

impl Attach {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let job = client.job(&self.job).await.map_err(|error| own_failure(error.into()))?;
        let has_terminal = job.terminal && job.ended_at.is_none() && own_terminal::is_there();
        let attach_options = AttachOptions {
            has_terminal,
            takes_input: job.terminal,
            may_leave: true,
            begins_old: true,
            is_log: !job.terminal,
            ..AttachOptions::default()
        };
        let tail = has_terminal.then_some(TERMINAL_TAIL);
        let wanted = JobEvents { follow: true, tail, ..JobEvents::default() };
        let line = client.attach(&job.job_id, &wanted).await.map_err(|error| own_failure(error.into()))?;
        let detached = |failure| match failure {
            Failure::Said { code: 1, message, .. } => left(&job.job_id, &message),
            other => other,
        };
        match attach::stay_attached(line, attach_options).await.map_err(detached)? {
            End::Job(job) => result(&job),
            End::Command(code, signal) => of_program(code, signal),
            End::Left | End::Interrupted => {
                has_left(&job.job_id);
                Ok(())
            }
        }
    }
}

impl Logs {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        output.flush()?;
        let options = AttachOptions { is_log: is_log(client, &self.job).await, ..AttachOptions::for_logs() };
        let wanted = JobEvents { follow: self.follow, attempt: self.attempt, ..JobEvents::default() };
        let line = client.watch(&self.job, &wanted).await?;
        match (attach::stay_attached(line, options).await?, self.attempt) {
            (End::Job(job), Some(attempt)) if attempt > job.attempt => {
                Err(Failure::failed(format!("job {} has no attempt {attempt}", words::short(&job.job_id))))
            }
            _ => Ok(()),
        }
    }
}

/// Keeps narun's own failures distinct from the program's exit codes.
pub(crate) fn own_failure(failure: Failure) -> Failure {
    match failure {
        Failure::Said { code: 1, message, hint } => Failure::Said { code: EXIT_NARUN_FAILED, message, hint },
        other => other,
    }
}

fn has_left(job: &str) {
    let id = words::short(job);
    note(format!("narun: job {id} keeps running; reattach with `narun job attach {id}`"));
}

fn left(job: &str, why: &str) -> Failure {
    let id = words::short(job);
    let why = if why.is_empty() { String::new() } else { format!(": {why}") };
    Failure::Said {
        code: EXIT_NARUN_FAILED,
        message: format!("detached from job {id}{why}"),
        hint: Some(format!(
            "it may still be running; check with `narun job info {id}`, or reattach with `narun job attach {id}`"
        )),
    }
}

fn of_program(code: Option<i32>, signal: Option<i32>) -> Result<(), Failure> {
    match attach::exit_code(code, signal) {
        0 => Ok(()),
        code => Err(Failure::Ended(code)),
    }
}

/// Maps a finished job to this command's result and exit code.
fn result(job: &Job) -> Result<(), Failure> {
    let code = match (&job.state, job.exit_code, job.signal) {
        (JobState::Succeeded, ..) => return Ok(()),
        (JobState::Failed | JobState::Cancelled, Some(code @ 1..), None) => {
            return Err(Failure::Ended(u8::try_from(code).unwrap_or(1)));
        }
        (JobState::Failed | JobState::Cancelled, code, signal @ Some(_)) => attach::exit_code(code, signal),
        (JobState::TimedOut, ..) => EXIT_TIMED_OUT,
        _ => EXIT_NARUN_FAILED,
    };
    let id = words::short(&job.job_id);
    let hint = format!(
        "it may still be running on a node that is out of reach; see `narun job info {id}` before you repeat it"
    );
    let message = format!("job {id} ended: {}", outcome(job));
    Err(Failure::Said { code, message, hint: (job.state == JobState::Lost).then_some(hint) })
}
