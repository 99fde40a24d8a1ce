//! `narun compat airunner monitor`. Wiring.

use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::Args;
use futures::TryStreamExt;

use narun_compat::airunner::Calls;
use narun_compat::airunner::messages::{EVENT_TYPES, JobEvent, StreamJobEventsRequest};

use super::failure;
use crate::console::attach::Printer;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::words;

/// Show the events of a job until it finishes
#[derive(Args, Debug)]
pub(super) struct Monitor {
    job_id: String,
    /// Start at the event with this number
    #[arg(long, value_name = "N", default_value_t = 0)]
    from_sequence: i64,
    /// Start at this time, in milliseconds since the Unix epoch
    #[arg(long, value_name = "MS", default_value_t = 0)]
    from_timestamp: i64,
    /// Show only these types of events, by name or number, separated by commas
    #[arg(long, value_name = "TYPES", value_delimiter = ',', value_parser = |text: &str| EVENT_TYPES.parse(text))]
    event_filter: Vec<i32>,
    /// How long to follow the job
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = words::duration)]
    timeout: Duration,
    /// Replay past events at their original speed
    #[arg(long)]
    playback: bool,
}

impl Monitor {
    pub(super) async fn run(self, calls: &impl Calls, output: &mut Output) -> Result<(), Failure> {
        let Self { job_id, from_sequence, from_timestamp, event_filter, timeout, playback } = self;
        let request = StreamJobEventsRequest { job_id, from_sequence, from_timestamp, event_filter };
        follow(calls, request, (timeout, playback), output).await.map(drop)
    }
}

/// Prints events, and returns the exit code from the last end event.
pub(super) async fn follow(
    calls: &impl Calls,
    request: StreamJobEventsRequest,
    (longest, is_playback): (Duration, bool),
    output: &mut Output,
) -> Result<Option<i32>, Failure> {
    output.flush()?;
    let (mut printer, mut code) = (Printer::new(false, false), None);
    let followed = async {
        let mut events = calls.events(request).await.map_err(failure)?;
        let mut last = None;
        while let Some(event) = events.try_next().await.map_err(failure)? {
            let time = event.timestamp.unwrap_or_default().time();
            if let Some(last) = last.replace(time).filter(|_| is_playback) {
                // A live event is not delayed.
                tokio::time::sleep((time - last).min(Utc::now() - time).to_std().unwrap_or_default()).await;
            }
            code = event.process_end.as_ref().map(|end| end.exit_code).or(code);
            printer.print(&text(event, time), true, true)?;
        }
        Ok(())
    };
    let late = |_| Err(Failure::failed(format!("the job did not finish within {}", words::span(longest))));
    let followed: Result<(), Failure> = tokio::time::timeout(longest, followed).await.unwrap_or_else(late);
    printer.finish()?;
    followed.map(|()| code)
}

fn text(event: JobEvent, time: DateTime<Utc>) -> Vec<u8> {
    let line = match event {
        JobEvent { output: Some(chunk), .. } => return chunk.output,
        JobEvent { process_start: Some(start), .. } => format!("Process started (PID: {})", start.pid),
        JobEvent { process_end: Some(end), .. } => {
            let (result, took) =
                (if end.exit_code == 0 { "SUCCESS" } else { "FAILED" }, end.run_duration.unwrap_or_default());
            let took = format!("{}.{:03}s", took.seconds, took.nanos / 1_000_000);
            format!("{result} Process ended (PID: {}, Exit Code: {}, Duration: {took})", end.pid, end.exit_code)
        }
        JobEvent { process_error: Some(error), .. } => format!("ERROR: {}", one_line(&error.error_message)),
        _ => return Vec::new(),
    };
    format!("[{}] {line}\n", time.format("%H:%M:%S")).into_bytes()
}
