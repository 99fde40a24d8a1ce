//! `narun events`: the cluster's event stream. Wiring.

use std::collections::{BTreeSet, VecDeque};

use chrono::Utc;
use clap::Args;
use futures::StreamExt;

use narun_client::Client;
use narun_client::wire::events::{self, Event, EventLine};

use crate::access::audit::since;
use crate::apps::names::{self, Named};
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
  narun events shop -f
  narun events -f --type node,instance-out-of-memory
  narun events -f -o json

Types: node-joined, node-up, node-suspect, node-down, node-left, revision-accepted, revision-rolling, revision-healthy,
revision-rolled-back, service-deleted, app-accepted, app-healthy, app-failed, app-rolled-back, app-deleted,
instance-started, instance-exited, instance-out-of-memory, instance-backing-off, volume-failed-over,
slot-claimed, slot-skipped, slot-missed, run-ended, job-ended, workflow-waiting, workflow-ended; and for each of secret,
file, token and ticket secret-changed and secret-deleted.")]
pub(crate) struct Events {
    /// Show only the events of this app or service
    #[arg(value_name = "NAME")]
    service: Option<String>,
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
        let client = connection.client()?;
        let mut filter = match self.service {
            Some(name) => Some(Filter::of(&client, name).await?),
            None => None,
        };
        // The node would count the events of others too, so the last ones wait here until the history is complete.
        let mut limit = self.last.filter(|_| filter.is_some());
        let last = self.last.filter(|_| filter.is_none());
        let wanted = events::Events { after: self.after, since_ms, kind: self.kind, follow: self.follow, last };
        let mut lines = client.events(&wanted).await?;
        let (mut last, mut waiting) = (None, VecDeque::new());
        while let Some(line) = lines.next().await {
            let continues = |failure: Failure| match &last {
                Some(id) => failure.hint(format!("resume with `narun events -f --after {id}`")),
                None => failure,
            };
            match line.map_err(|error| continues(error.into()))? {
                EventLine::Event(event) => {
                    last = Some(event.id.clone());
                    if let Some(filter) = &mut filter
                        && !filter.accepts(&client, &event).await?
                    {
                        continue;
                    }
                    waiting.push_back(event);
                    if limit.is_some_and(|limit| waiting.len() as u64 > limit) {
                        waiting.pop_front();
                    }
                }
                EventLine::Missed { events: Some(events) } => note(format!("{events} events have been discarded")),
                EventLine::Missed { events: None } => {
                    note("the node was down at this point: other nodes may have more events");
                }
                EventLine::Notice { message } => note(message),
                EventLine::Live | EventLine::End => limit = None,
            }
            while let Some(event) = limit.is_none().then(|| waiting.pop_front()).flatten() {
                match output.json {
                    true => output.line(&event)?,
                    false => output.bytes(plain(&text(&event)).as_bytes())?,
                }
            }
            if self.follow {
                output.flush()?;
            }
        }
        Ok(())
    }
}

/// Selects the events of a service, or of an app with its parts and secrets.
struct Filter {
    /// The app, and the revision whose parts are known.
    app: Option<(String, u32)>,
    services: BTreeSet<String>,
}

impl Filter {
    async fn of(client: &Client, name: String) -> Result<Self, Failure> {
        Ok(match names::resolve(client, name).await? {
            Named::Service(name) => {
                if names::found(client.service(&name).await)?.is_none() {
                    note(format!("note: there is no app or service `{name}` now"));
                }
                Self { app: None, services: [name].into() }
            }
            Named::App(app) => Self {
                app: Some((app.app, app.revision.revision)),
                services: app.parts.into_iter().map(|part| part.service).collect(),
            },
        })
    }

    async fn accepts(&mut self, client: &Client, event: &Event) -> Result<bool, Failure> {
        let is_of_service = event.service.as_ref().is_some_and(|name| self.services.contains(name));
        let Some((app, known)) = &mut self.app else { return Ok(is_of_service) };
        let is_of_app = event.kind.starts_with("app-") && event.subject == *app;
        if let Some(revision) = event.revision.filter(|revision| is_of_app && revision > known) {
            *known = revision;
            let parts = names::found(client.app(app).await)?.into_iter().flat_map(|app| app.parts);
            self.services.extend(parts.map(|part| part.service));
        }
        let is_of_secret = event.kind.starts_with("secret-") && event.subject.starts_with(&format!("{app}."));
        Ok(is_of_service || is_of_app || is_of_secret)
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
