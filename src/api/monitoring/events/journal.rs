//! The event journal on this node's disk. A shell.
//!
//! It uses the log format of instances, with one JSON line per record, so it is numbered, checksummed, bounded and
//! followed in the same way.

use std::time::Duration;

use serde::de::DeserializeOwned;

use narun_client::wire::events::Event;
use narun_core::ids::RunId;
use narun_engine::events::changes::Changes;
use narun_exec::logs::Stream;
use narun_exec::logs::events::{LogEvent, What};
use narun_exec::logs::writer::LogWriter;
use narun_sys::clock;

use super::wire::to_wire;
use crate::monitoring::metrics::Metrics;
use crate::state::ApiState;

/// Pause between two comparisons of the view. Faster changes are coalesced.
const COMPARE_EVERY: Duration = Duration::from_millis(100);

/// The type of a journal marker, which means that the node was down and missed events. No event has this type.
pub(super) const AWAY: &str = "away";

/// Records the changes between views until the node stops.
pub async fn run(state: ApiState) {
    let (metrics, dir) = (state.feature::<Metrics>(), state.journal.events_dir());
    let mut views = state.node.views();
    let mut before = views.borrow_and_update().clone();
    let mut changes = Changes::since(&before);
    let mut events = None;
    if dir.exists() {
        let away = Event { kind: AWAY.to_owned(), timestamp: clock::now().to_string(), ..Event::default() };
        write(&mut events, &dir, std::iter::once(away)).await;
    }
    loop {
        let after = views.borrow_and_update().clone();
        let new: Vec<Event> = changes.between(&before, &after, clock::now()).into_iter().map(to_wire).collect();
        metrics.count_kills(&after, &new);
        write(&mut events, &dir, new.into_iter()).await;
        before = after;
        if views.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(COMPARE_EVERY).await;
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
