//! `narun logs`: the output of instances on all nodes. Wiring; line formatting is pure.

use std::collections::BTreeSet;
use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::Args;
use data_encoding::BASE64;
use futures::{FutureExt, StreamExt};

use narun_client::Client;
use narun_client::wire::{self, LogEvent, LogLine};
use narun_core::ids::{ServiceName, job_digits};
use narun_core::logs::{TAIL_MAX, parse_instance};
use narun_core::proxy::PROXY_SERVICE;
use narun_core::reason::Reason;

use crate::apps::names;
use crate::connection::Connection;
use crate::console::escape::{self, log_line};
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;

/// After this long without a line, the command reports what it is waiting for and checks for a closed pipe.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Show the output of instances, from all nodes
///
/// Prints the stored lines in time order and exits; use -f to follow. A line must match all given filters. The format
/// is `[time] [instance] [stdout|stderr] message`. With --raw or -o json, each line is a JSON object with the keys
/// timestamp, app_name, instance_id, node_id, run_id, stream, seq and message. Where they apply, it also has
/// message_base64 (the bytes, if they are not UTF-8) and cut (the line was too long and continues in the next one).
///
/// The output of a deleted service remains readable while it is stored. Without -f, the command exits with 1 if the
/// service does not exist and has no stored output, or if it finds no line and a node did not respond.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun logs web --since 10m
  narun logs web --stream stderr --grep panic --tail 50 -f
  narun logs web --access --grep status=50 -f
  narun logs --run 3fa9c1d2e0
  narun logs --node n2 --raw | jq -r .message")]
pub(crate) struct Logs {
    /// Show only this service or app
    #[arg(conflicts_with = "app")]
    service: Option<String>,
    /// Same as the SERVICE argument
    #[arg(long, value_name = "SERVICE")]
    app: Option<String>,
    /// Show only this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Show only this instance, such as `web-0`
    #[arg(long, value_name = "INSTANCE")]
    instance: Option<String>,
    /// Show only one start of an instance, or all attempts of one cron run, by run ID or prefix
    #[arg(long, value_name = "RUN")]
    run: Option<String>,
    /// Show only this stream: stdout, stderr, or narun for narun's own messages
    #[arg(long, value_name = "STREAM", value_parser = ["stdout", "stderr", "narun"])]
    stream: Option<String>,
    /// Show lines since this time: RFC 3339, or an age such as `10m`
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// Show lines until this time: RFC 3339, or an age such as `10m`
    #[arg(long, value_name = "WHEN", conflicts_with = "follow")]
    until: Option<String>,
    /// Show only the last N matching lines of each instance
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(0..=TAIL_MAX))]
    tail: Option<u64>,
    /// Show only lines that contain this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Show the requests for the service's routes, or for all routes, instead of the output of instances
    #[arg(long, conflicts_with_all = ["instance", "run", "stream"])]
    access: bool,
    /// Follow the output
    #[arg(short, long)]
    follow: bool,
    /// Print JSON, one object per line
    #[arg(long)]
    raw: bool,
}

impl Logs {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let mut query = self.query(Utc::now())?;
        let form = match (self.raw || output.json, std::io::IsTerminal::is_terminal(&std::io::stdout())) {
            (true, _) => Form::Raw,
            (false, true) => Form::Terminal,
            (false, false) => Form::Plain,
        };
        let client = connection.client()?;
        if let Some(name) = &mut query.app
            && let Some(service) = names::part(&client, name).await?
            // The name may be outside a token's scope, and the audit log would record the refusal.
            && (client.has_token() || !has_output(&client, name).await?)
        {
            *name = service;
        }
        let mut events = client.logs(&query).await?;
        let (mut open, mut has_lines) = (OpenLines::default(), false);
        let mut unreached = BTreeSet::new();
        // Lines are sorted by time, so the first line requires a response from every node.
        let mut owes_history = true;
        loop {
            // Buffer the lines that are ready, and flush before waiting for more.
            let next = match events.next().now_or_never() {
                Some(next) => next,
                None => {
                    output.flush()?;
                    loop {
                        match tokio::time::timeout(PAUSE_MAX, events.next()).await {
                            Ok(next) => break next,
                            // Detect a closed pipe, as with `| grep -m1`. Without more lines, no write would fail.
                            Err(_) if output.has_lost_reader() => return Err(Failure::NoReader),
                            Err(_) if std::mem::take(&mut owes_history) => {
                                note("narun: waiting for logs from all nodes");
                            }
                            Err(_) => {}
                        }
                    }
                }
            };
            has_lines |= matches!(next, Some(Ok(LogEvent::Line(_))));
            match next {
                Some(Ok(LogEvent::Line(line))) if form != Form::Raw && open.is_only_end(&line) => {}
                Some(Ok(LogEvent::Line(line))) => output.bytes(form.line(&line)?)?,
                Some(Ok(LogEvent::Missed { node_id, instance_id, lines })) => {
                    let lost = words::count(usize::try_from(lines).unwrap_or(usize::MAX), "line");
                    note(format!("narun: {lost} of `{instance_id}` on node `{node_id}` lost to log rotation"));
                }
                Some(Ok(LogEvent::Notice { message })) => {
                    if let Reason::LogsOfDownNode { node, .. } | Reason::LogsUnreachable { node, .. } =
                        Reason::parse(&message)
                    {
                        unreached.insert(format!("`{node}`"));
                    }
                    note(format!("narun: {message}"));
                }
                Some(Ok(LogEvent::Live)) => owes_history = false,
                Some(Ok(LogEvent::End)) | None if has_lines || query.follow => return Ok(()),
                Some(Ok(LogEvent::End)) | None if !unreached.is_empty() => {
                    let nodes = unreached.into_iter().collect::<Vec<_>>().join(", ");
                    return Err(Failure::failed(format!("found no lines, but could not query {nodes}"))
                        .hint("`narun status` shows why; `--node` limits the query to one node"));
                }
                Some(Ok(LogEvent::End)) | None => return check_service(&client, &query).await,
                Some(Err(error)) => return Err(error.into()),
            }
        }
    }

    fn query(&self, now: DateTime<Utc>) -> Result<wire::Logs, Failure> {
        let moment = |option: &str, text: &Option<String>| {
            let Some(text) = text else { return Ok(None) };
            let moment = words::moment(text, now).map_err(|wrong| Failure::usage(format!("`{option}`: {wrong}")))?;
            let nanos = moment.timestamp_nanos_opt().and_then(|nanos| u64::try_from(nanos).ok());
            nanos.map(Some).ok_or_else(|| Failure::usage(format!("`{option}`: `{text}` is out of range")))
        };
        Ok(wire::Logs {
            app: self.service.as_ref().or(self.app.as_ref()).cloned(),
            node: self.node.clone(),
            instance: self.instance.clone(),
            run: self.run.clone(),
            stream: self.stream.clone(),
            since_ns: moment("--since", &self.since)?,
            until_ns: moment("--until", &self.until)?,
            tail: self.tail,
            grep: self.grep.clone(),
            access: self.access,
            follow: self.follow,
        })
    }
}

/// Fails if the query names a service that does not exist and has no stored output, so the name is probably mistyped.
async fn check_service(client: &Client, query: &wire::Logs) -> Result<(), Failure> {
    let service = query.app.as_deref().and_then(|name| ServiceName::new(name).ok());
    let service = service.or_else(|| Some(parse_instance(query.instance.as_deref()?)?.service));
    let Some(service) = service.filter(|service| job_digits(service).is_none() && service.as_str() != PROXY_SERVICE)
    else {
        return Ok(());
    };
    let unknown = match client.service(service.as_str()).await {
        Err(error) if error.is_not_found() => error,
        _ => return Ok(()),
    };
    if names::found(client.app(service.as_str()).await)?.is_some() {
        return Ok(());
    }
    // The filters may have excluded all output of a deleted service.
    let is_fine = has_output(client, service.as_str()).await? || crate::deploy::follows_0_12(client).await;
    if is_fine { Ok(()) } else { Err(unknown.into()) }
}

async fn has_output(client: &Client, service: &str) -> Result<bool, Failure> {
    let unfiltered = wire::Logs { app: Some(service.to_owned()), tail: Some(1), ..wire::Logs::default() };
    let mut events = client.logs(&unfiltered).await?;
    while let Some(event) = events.next().await {
        if let LogEvent::Line(_) = event? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Partially printed lines, by instance, node, run and stream.
#[derive(Default, Debug)]
struct OpenLines(BTreeSet<[String; 4]>);

impl OpenLines {
    /// Records a line. Returns true if it only terminates a line that was already printed.
    fn is_only_end(&mut self, line: &LogLine) -> bool {
        if self.0.is_empty() && !line.cut {
            return false;
        }
        let name = [&line.instance_id, &line.node_id, &line.run_id, &line.stream].map(Clone::clone);
        if line.cut {
            self.0.insert(name);
            return false;
        }
        self.0.remove(&name) && line.message.is_empty()
    }
}

/// The output format of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    /// Unchanged.
    Plain,
    /// Escaped, so that the line cannot move the cursor, clear the screen or overwrite other lines.
    Terminal,
    /// As JSON.
    Raw,
}

impl Form {
    fn line(self, line: &LogLine) -> Result<Vec<u8>, Failure> {
        if self == Self::Raw {
            let json =
                serde_json::to_string(line).map_err(|error| Failure::failed(format!("cannot write JSON: {error}")))?;
            return Ok(format!("{}\n", escape::json(&json)).into_bytes());
        }
        let mut text = format!("[{}] [{}] [{}] ", line.timestamp, line.instance_id, line.stream).into_bytes();
        match self {
            Self::Terminal => text.extend(log_line(&line.message).into_bytes()),
            _ => match line.message_base64.as_ref().and_then(|bytes| BASE64.decode(bytes.as_bytes()).ok()) {
                Some(bytes) => text.extend(bytes),
                None => text.extend(line.message.bytes()),
            },
        }
        text.push(b'\n');
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(message: &str) -> LogLine {
        LogLine {
            timestamp: "2026-11-21T10:30:00.000000001Z".into(),
            app_name: "web".into(),
            instance_id: "web-0".into(),
            node_id: "n1".into(),
            run_id: "cd".repeat(16),
            stream: "stderr".into(),
            seq: 7,
            message: message.into(),
            message_base64: None,
            cut: false,
        }
    }

    fn shown(form: Form, line: &LogLine) -> String {
        String::from_utf8_lossy(&form.line(line).unwrap()).into_owned()
    }

    #[test]
    fn a_line_has_the_form_that_scripts_know() {
        let plain = shown(Form::Plain, &line("hello\tworld\r"));
        assert_eq!(plain, "[2026-11-21T10:30:00.000000001Z] [web-0] [stderr] hello\tworld\r\n");
        let bytes = LogLine { message_base64: Some("//4=".into()), ..line("\u{fffd}\u{fffd}") };
        assert!(Form::Plain.line(&bytes).unwrap().ends_with(b"] \xff\xfe\n"), "bytes pass as they are");
    }

    #[test]
    fn the_end_of_a_line_that_was_shown_is_no_line() {
        let mut open = OpenLines::default();
        let question = LogLine { cut: true, ..line("Name? ") };
        assert!(!open.is_only_end(&line("")), "an empty line is one");
        assert!(!open.is_only_end(&question));
        assert!(!open.is_only_end(&LogLine { stream: "stdout".into(), ..line("") }));
        assert!(open.is_only_end(&line("")));
        assert!(!open.is_only_end(&line("")));
        assert!(!open.is_only_end(&question) && !open.is_only_end(&line("bob")) && !open.is_only_end(&line("")));
    }

    #[test]
    fn a_terminal_is_not_obeyed() {
        for (message, view) in [
            ("10%\r20%", "10%\\r20%"),
            ("a\x1b[2Jb", "a\\u{1b}[2Jb"),
            ("\x1b]0;title\x07", "\\u{1b}]0;title\\u{7}"),
            ("\x1b[1;31mred", "\x1b[1;31mred\x1b[0m"),
            ("\x1b[31", "\\u{1b}[31"),
            ("tab\tü\u{9b}2J", "tab\tü\\u{9b}2J"),
        ] {
            assert_eq!(log_line(message), view, "{message:?}");
        }
    }

    #[test]
    fn raw_lines_are_json_with_known_keys() {
        let text = shown(Form::Raw, &line("hello"));
        assert_eq!(text.matches('\n').count(), 1);
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        let keys: Vec<_> = value.as_object().unwrap().keys().cloned().collect();
        assert_eq!(keys, ["timestamp", "app_name", "instance_id", "node_id", "run_id", "stream", "seq", "message"]);
        let cut = LogLine { cut: true, message_base64: Some("//4=".into()), ..line("") };
        assert!(shown(Form::Raw, &cut).contains(r#""message_base64":"//4=","cut":true"#));
    }
}
