//! `narun events`: the cluster's event stream. Wiring.

use chrono::Utc;
use clap::Args;
use futures::StreamExt;

use narun_client::wire::events::{self, Event, EventLine};

use crate::access::audit::since;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note, plain};
use crate::console::words;

/// Show cluster events
///
/// Events cover node membership and health, revision rollouts, instance starts and exits, slots, runs, jobs, and
/// changes to secrets, files, tokens and tickets. Any node reports the events of the whole cluster. Each node stores up
/// to 64 MiB of events, and the last 10,000 events of slots, runs and jobs.
///
/// With `-o json`, each event is one line. Pass an event's `id` to `--after` to resume from there; narun warns if
/// events have been discarded.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun events --since 1h
  narun events -f --type node,instance-out-of-memory
  narun events -f -o json

Types: node-joined, node-up, node-suspect, node-down, node-left, revision-accepted, revision-rolling, revision-healthy,
revision-rolled-back, service-deleted, app-accepted, app-healthy, app-failed, app-rolled-back, app-deleted,
instance-started, instance-exited, instance-out-of-memory, instance-backing-off, volume-failed-over,
slot-claimed, slot-skipped, slot-missed, run-ended, job-ended; and for each of secret, file, token and ticket
secret-changed and secret-deleted.")]
pub(crate) struct Events {
    /// Keep printing new events
    #[arg(short, long)]
    follow: bool,
    /// Start at this time, such as 2026-11-21T10:30:00Z, or `15m` for 15 minutes ago
    #[arg(long, value_name = "TIME", default_value = "1h")]
    since: String,
    /// Start after the event with this `id`
    #[arg(long, value_name = "ID", conflicts_with = "since")]
    after: Option<String>,
    /// Show only these types or type prefixes, separated by commas
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Show only the last N past events
    #[arg(short = 'n', long, value_name = "N")]
    last: Option<u64>,
}

impl Events {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let since_ms = match self.after {
            Some(_) => None,
            None => Some(since(&self.since, Utc::now())?),
        };
        let wanted =
            events::Events { after: self.after, since_ms, kind: self.kind, follow: self.follow, last: self.last };
        let mut lines = connection.client()?.events(&wanted).await?;
        let mut last = None;
        while let Some(line) = lines.next().await {
            let continues = |failure: Failure| match &last {
                Some(id) => failure.hint(format!("resume with `narun events -f --after {id}`")),
                None => failure,
            };
            match line.map_err(|error| continues(error.into()))? {
                EventLine::Event(event) => {
                    match output.json {
                        true => output.line(&event)?,
                        false => output.bytes(plain(&text(&event)).as_bytes())?,
                    }
                    last = Some(event.id);
                }
                EventLine::Missed { events: Some(events) } => note(format!("{events} events have been discarded")),
                EventLine::Missed { events: None } => {
                    note("the node was down at this point: other nodes may have more events");
                }
                EventLine::Notice { message } => note(message),
                EventLine::Live | EventLine::End => {}
            }
            if self.follow {
                output.flush()?;
            }
        }
        Ok(())
    }
}

fn text(event: &Event) -> String {
    let Event { timestamp, kind, message, .. } = event;
    format!("{}  {kind:<22}  {}\n", words::seconds(timestamp), message.replace('\n', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_a_line() {
        let event = Event {
            timestamp: "2026-11-21T10:30:00.000Z".into(),
            kind: "node-down".into(),
            message: "node `n2`\nis down".into(),
            ..Event::default()
        };
        assert_eq!(text(&event), "2026-11-21T10:30:00Z  node-down               node `n2` is down\n");
    }
}
