//! The event journal on this node's disk. A shell.
//!
//! It uses the log format of instances, with one JSON line per record, so it is numbered, checksummed, bounded and
//! followed in the same way.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;

use narun_client::wire::events::Event;
use narun_core::ids::RunId;
use narun_exec::logs::Stream;
use narun_exec::logs::events::{LogEvent, What};
use narun_exec::logs::growth::Growth;
use narun_exec::logs::writer::LogWriter;
use narun_node::handle::NodeHandle;
use narun_sys::clock;

use super::changes::Changes;
use crate::monitoring::metrics::Metrics;

/// Pause between two comparisons of the view. Faster changes are coalesced.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The type of a journal marker, which means that the node was down and missed events. No event has this type.
pub(super) const AWAY: &str = "away";

/// The journal's directory, and the notifier that wakes its readers.
#[derive(Clone)]
pub struct Journal {
    events: PathBuf,
    pub(super) growth: Growth,
}

impl Journal {
    /// A journal in `folder`, which need not exist yet.
    pub fn at(folder: &std::path::Path, growth: Growth) -> Self {
        Self { events: folder.join("events"), growth }
    }

    pub(super) fn events_dir(&self) -> PathBuf {
        self.events.clone()
    }

    /// Records the changes between views until the node stops.
    pub async fn keep(self, node: NodeHandle, metrics: Arc<Metrics>) {
        let mut views = node.views();
        let mut before = views.borrow_and_update().clone();
        let mut changes = Changes::since(&before);
        let mut events = None;
        if self.events.exists() {
            let away = Event { kind: AWAY.to_owned(), ..Event::default() };
            write(&mut events, &self.events, std::iter::once(timed(away))).await;
        }
        loop {
            let after = views.borrow_and_update().clone();
            let new = changes.between(&before, &after);
            metrics.count_kills(&after, &new);
            write(&mut events, &self.events, new.into_iter().map(timed)).await;
            before = after;
            if views.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

fn timed(event: Event) -> Event {
    match event.timestamp.is_empty() {
        true => Event { timestamp: clock::now().to_string(), ..event },
        false => event,
    }
}

/// Appends lines. As with instance output, lines that cannot be written are lost.
async fn write<T: serde::Serialize>(
    writer: &mut Option<LogWriter>,
    dir: &std::path::Path,
    lines: impl Iterator<Item = T>,
) {
    let lines: Vec<Vec<u8>> = lines.filter_map(|line| serde_json::to_vec(&line).ok()).collect();
    if lines.is_empty() && writer.is_some() {
        return;
    }
    let (held, dir) = (writer.take(), dir.to_owned());
    let written = tokio::task::spawn_blocking(move || {
        let mut writer = match held {
            Some(writer) => writer,
            None => LogWriter::open(&dir)
                .inspect_err(|error| tracing::warn!(%error, "cannot open the event journal"))
                .ok()?,
        };
        for mut line in lines {
            line.push(b'\n');
            writer.append(RunId([0; 16]), Stream::Narun, &line);
        }
        Some(writer)
    });
    *writer = written.await.ok().flatten();
}

/// Decodes a record.
pub(super) fn read<T: DeserializeOwned>(event: &LogEvent) -> Option<T> {
    match &event.what {
        What::Output(_, line) => serde_json::from_slice(line).ok(),
        _ => None,
    }
}
