//! `narun job monitor`: prints a job's events, live or replayed. Wiring.

use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::Args;
use data_encoding::BASE64;
use futures::StreamExt;

use narun_client::Client;
use narun_client::wire::sessions::{At, JobEvent, JobEvents};

use super::{is_log, outcome};
use crate::connection::Connection;
use crate::console::attach::Printer;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;

/// Integers from this value up are milliseconds since the Unix epoch. Smaller integers are seconds ago.
const MILLIS_FROM: u64 = 100_000_000_000;

/// Show a job's events: start, output and exit
///
/// Follows the job until it finishes. Events are numbered from 1 in each attempt. Output is printed as in `job logs`;
/// other events go to standard error. With -o json, each event is a JSON object on one line, with the keys kind (start,
/// output, resize, end, missed, notice, job), attempt, number, timestamp, and the keys specific to its kind. The last
/// event is the job itself.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun job monitor 3fa9c1
  narun job monitor 3fa9c1 --from 200              start at event 200
  narun job monitor 3fa9c1 --speed 1               replay at the original speed
  narun job monitor 3fa9c1 --type start,end -o json")]
pub(crate) struct Monitor {
    /// Job ID or a unique prefix
    #[arg(value_name = "JOB")]
    job: String,
    /// Start at the event with this number
    #[arg(long, value_name = "N", alias = "from-sequence")]
    from: Option<u64>,
    /// Show only events since this time, such as `15m` or `2026-12-24T10:30:00Z`
    #[arg(long, value_name = "TIME", alias = "from-timestamp")]
    since: Option<String>,
    /// Show only these kinds of events, such as `start,end`
    #[arg(long = "type", value_name = "KINDS", alias = "event-filter", value_delimiter = ',')]
    kinds: Vec<String>,
    /// Show only this attempt, counting from 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
    /// Replay past events at this speed: 1 is the original speed, 10 is ten times as fast
    #[arg(long, value_name = "FACTOR")]
    speed: Option<f64>,
    /// Same as `--speed 1`, for compatibility with airunner
    #[arg(long, hide = true, conflicts_with = "speed")]
    playback: bool,
}

const KINDS: [&str; 7] = ["start", "output", "resize", "end", "missed", "notice", "job"];

impl Monitor {
    pub(crate) async fn run(
        self,
        connection: &Connection,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let kinds = self.kinds.iter().map(|kind| known_kind(kind)).collect::<Result<Vec<_>, _>>()?;
        let speed = self.speed.or(self.playback.then_some(1.0));
        if speed.is_some_and(|speed| !speed.is_finite() || speed <= 0.0) {
            return Err(Failure::usage("`--speed` must be greater than 0"));
        }
        let wanted = JobEvents {
            attempt: self.attempt,
            after: self.from.unwrap_or_default().saturating_sub(1),
            since_ns: self.since.as_deref().map(|text| since(text, Utc::now())).transpose()?.unwrap_or_default(),
            follow: true,
            ..JobEvents::default()
        };
        output.flush()?;
        let monitor = async {
            let mut events = client.job_events(&self.job, &wanted).await?;
            let mut play = Play { speed, last: None };
            let mut started = None;
            let mut printer = Printer::new(output.json || is_log(client, &self.job).await, false);
            while let Some(event) = events.next().await {
                let event = event?;
                if let Some(at) = place_of(&event) {
                    play.wait_for(at).await;
                }
                let kind = kind_of(&event);
                // Text output always includes the job's result.
                if !(kinds.is_empty() || kinds.contains(&kind) || kind == "job" && !output.json) {
                    continue;
                }
                if output.json {
                    output.line(&event)?;
                    output.flush()?;
                } else {
                    show(&event, &mut started, &mut printer)?;
                }
            }
            printer.finish()
        };
        match connection.timeout() {
            None => monitor.await,
            Some(longest) => tokio::time::timeout(longest, monitor).await.unwrap_or_else(|_| {
                Err(Failure::failed(format!("the job did not finish within {}", words::span(longest))))
            }),
        }
    }
}

/// Reproduces the original delays between events.
struct Play {
    speed: Option<f64>,
    last: Option<DateTime<Utc>>,
}

impl Play {
    async fn wait_for(&mut self, at: &At) {
        let (Some(speed), Ok(moment)) = (self.speed, DateTime::parse_from_rfc3339(&at.timestamp)) else { return };
        let moment = moment.to_utc();
        let apart = self.last.replace(moment).and_then(|last| (moment - last).to_std().ok()).unwrap_or_default();
        // Do not delay live events.
        let age = (Utc::now() - moment).to_std().unwrap_or_default();
        let pause = apart.div_f64(speed).min(age);
        if pause > Duration::ZERO {
            tokio::time::sleep(pause).await;
        }
    }
}

fn place_of(event: &JobEvent) -> Option<&At> {
    match event {
        JobEvent::Start { at, .. }
        | JobEvent::Output { at, .. }
        | JobEvent::Resize { at, .. }
        | JobEvent::End { at, .. }
        | JobEvent::Missed { at, .. } => Some(at),
        JobEvent::Screen { .. }
        | JobEvent::Notice { .. }
        | JobEvent::Refused { .. }
        | JobEvent::Live
        | JobEvent::Job { .. } => None,
    }
}

fn kind_of(event: &JobEvent) -> &'static str {
    match event {
        JobEvent::Start { .. } => "start",
        JobEvent::Output { .. } | JobEvent::Screen { .. } => "output",
        JobEvent::Resize { .. } => "resize",
        JobEvent::End { .. } => "end",
        JobEvent::Missed { .. } => "missed",
        JobEvent::Notice { .. } | JobEvent::Refused { .. } | JobEvent::Live => "notice",
        JobEvent::Job { .. } => "job",
    }
}

/// Parses an event kind. Also accepts airunner's names, such as `PROCESS_START`.
fn known_kind(text: &str) -> Result<&'static str, Failure> {
    let word = text.trim().to_ascii_lowercase();
    let word = word.trim_start_matches("event_type_").trim_start_matches("process_").trim_start_matches("terminal_");
    let word = if word == "error" { "notice" } else { word };
    KINDS.into_iter().find(|kind| *kind == word).ok_or_else(|| {
        let all: Vec<String> = KINDS.iter().map(|kind| format!("`{kind}`")).collect();
        Failure::usage(format!("`--type`: invalid event kind `{text}`: expected one of {}", all.join(", ")))
    })
}

fn since(text: &str, now: DateTime<Utc>) -> Result<u64, Failure> {
    let in_nanos = |millis: u64| millis.saturating_mul(1_000_000);
    match text.parse::<u64>() {
        Ok(0) => Ok(0),
        Ok(millis) if millis >= MILLIS_FROM => Ok(in_nanos(millis)),
        _ => {
            let moment = words::moment(text, now).map_err(|wrong| Failure::usage(format!("`--since`: {wrong}")))?;
            Ok(in_nanos(u64::try_from(moment.timestamp_millis()).unwrap_or_default()))
        }
    }
}

/// Prints an event as text.
fn show(event: &JobEvent, started: &mut Option<String>, printer: &mut Printer) -> Result<(), Failure> {
    match event {
        JobEvent::Start { at, pid } => {
            *started = Some(at.timestamp.clone());
            note(format!("{}  attempt {} started: process {pid}", words::seconds(&at.timestamp), at.attempt));
        }
        JobEvent::Output { stream, data, .. } if stream == "narun" => note(format!("narun: {}", data.trim_end())),
        JobEvent::Output { stream, data, data_base64, .. } => {
            let bytes = data_base64.as_ref().and_then(|text| BASE64.decode(text.as_bytes()).ok());
            let bytes = bytes.unwrap_or_else(|| data.clone().into_bytes());
            printer.print(&bytes, stream == "stdout", true)?;
        }
        JobEvent::Resize { at, columns, rows } => {
            note(format!("{}  terminal resized to {columns} columns and {rows} rows", words::seconds(&at.timestamp)));
        }
        JobEvent::End { at, exit_code, signal } => {
            let how = match (exit_code, signal) {
                (_, Some(signal)) => format!("signal {signal}"),
                (code, None) => format!("exit code {}", code.unwrap_or_default()),
            };
            let took = started.take().and_then(|from| {
                let end = DateTime::parse_from_rfc3339(&at.timestamp).ok()?;
                Some(format!(" after {}", words::span(words::since(&from, end.to_utc()))))
            });
            let took = took.unwrap_or_default();
            note(format!("{}  attempt {} ended: {how}{took}", words::seconds(&at.timestamp), at.attempt));
        }
        JobEvent::Missed { events, .. } => note(format!("narun: {events} events were lost: the log was full")),
        JobEvent::Notice { message, .. } | JobEvent::Refused { message, .. } => note(format!("narun: {message}")),
        // Screen snapshots are sent only on request.
        JobEvent::Live | JobEvent::Screen { .. } => {}
        JobEvent::Job { job } => note(format!("job {} {}", words::short(&job.job_id), outcome(job))),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_and_times_of_earlier_tools_are_known() {
        for (text, kind) in
            [("start", "start"), ("PROCESS_END", "end"), (" Output", "output"), ("terminal_resize", "resize")]
        {
            assert_eq!(known_kind(text).unwrap(), kind);
        }
        assert!(known_kind("heartbeat").unwrap_err().message().contains("`start`, `output`"));
        let now = DateTime::parse_from_rfc3339("2026-12-24T00:00:00Z").unwrap().to_utc();
        assert_eq!(since("0", now).unwrap(), 0);
        assert_eq!(since("1766534400000", now).unwrap(), 1_766_534_400_000_000_000);
        assert_eq!(since("60s", now).unwrap(), 1_798_070_340_000_000_000);
    }
}
