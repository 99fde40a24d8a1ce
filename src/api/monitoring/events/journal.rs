//! The event journal and the audit log on this node's disk. A shell.
//!
//! Both use the log format of instances, with one JSON line per record, so they are numbered, checksummed, bounded and
//! followed in the same way.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;

use narun_client::wire::access::AuditEntry;
use narun_client::wire::events::Event;
use narun_core::ids::{NodeKey, RunId};
use narun_crdt::roster::AuditEntry as Reported;
use narun_engine::view::View;
use narun_exec::logs::Stream;
use narun_exec::logs::events::{EventReader, From, LogEvent, What};
use narun_exec::logs::growth::Growth;
use narun_exec::logs::writer::LogWriter;
use narun_node::clock::SystemClock;
use narun_node::handle::NodeHandle;
use narun_node::shells::Clock;

use super::changes::Changes;
use crate::monitoring::metrics::Metrics;

/// Pause between two comparisons of the view. Faster changes are coalesced.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The type of a journal marker, which means that the node was down and missed events. No event has this type.
pub(super) const AWAY: &str = "away";

/// The journal's directories, and the notifier that wakes its readers.
#[derive(Clone)]
pub struct Journal {
    events: PathBuf,
    audit_entries: PathBuf,
    pub(super) growth: Growth,
}

impl Journal {
    /// A journal in `folder`, which need not exist yet.
    pub fn at(folder: &std::path::Path, growth: Growth) -> Self {
        Self { events: folder.join("events"), audit_entries: folder.join("audit"), growth }
    }

    pub(super) fn events_dir(&self) -> PathBuf {
        self.events.clone()
    }

    /// Reads the retained audit entries since `since_ns`. Blocks on the disk.
    pub(crate) fn audit_entries(&self, since_ns: u64) -> std::io::Result<Vec<AuditEntry>> {
        let mut reader = EventReader::open(&self.audit_entries, From { since_ns, ..From::default() });
        let mut audit_entries = Vec::new();
        loop {
            let some = reader.next_events()?;
            if some.is_empty() {
                return Ok(audit_entries);
            }
            audit_entries.extend(some.iter().filter_map(read::<AuditEntry>));
        }
    }

    /// Records the changes between views until the node stops.
    pub async fn keep(self, node: NodeHandle, metrics: Arc<Metrics>) {
        let mut views = node.views();
        let mut before = views.borrow_and_update().clone();
        let mut changes = Changes::since(&before);
        let mut last = self.last_audit_entries().await;
        let (mut events, mut audit_entries) = (None, None);
        if self.events.exists() {
            let away = Event { kind: AWAY.to_owned(), ..Event::default() };
            write(&mut events, &self.events, std::iter::once(timed(away))).await;
        }
        loop {
            let after = views.borrow_and_update().clone();
            let new = changes.between(&before, &after);
            metrics.count_kills(&after, &new);
            write(&mut events, &self.events, new.into_iter().map(timed)).await;
            if !Arc::ptr_eq(&before.audit_entries, &after.audit_entries) || audit_entries.is_none() {
                let new = new_audit_entries(&after, &mut last);
                write(&mut audit_entries, &self.audit_entries, new.into_iter()).await;
            }
            before = after;
            if views.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// The number of the last recorded audit entry of each node.
    async fn last_audit_entries(&self) -> BTreeMap<String, u64> {
        let journal = self.clone();
        let known = tokio::task::spawn_blocking(move || journal.audit_entries(0)).await.ok().and_then(Result::ok);
        let mut last = BTreeMap::new();
        for audit_entry in known.unwrap_or_default() {
            last.insert(audit_entry.node, audit_entry.number);
        }
        last
    }
}

fn timed(event: Event) -> Event {
    match event.timestamp.is_empty() {
        true => Event { timestamp: SystemClock.now().wall.to_string(), ..event },
        false => event,
    }
}

/// The audit entries that members report and that are not recorded yet, oldest first.
fn new_audit_entries(view: &View, last: &mut BTreeMap<String, u64>) -> Vec<AuditEntry> {
    let mut new: Vec<(NodeKey, &Reported)> = Vec::new();
    for (node, audit_entries) in view.audit_entries.iter() {
        new.extend(audit_entries.iter().map(|audit_entry| (*node, audit_entry)));
    }
    new.sort_by_key(|(node, audit_entry)| (audit_entry.at, *node, audit_entry.number));
    let named = |(node, audit_entry): (NodeKey, &Reported)| {
        let node = view
            .nodes
            .iter()
            .find(|known| known.key == node)
            .map_or_else(|| node.short().to_string(), |known| known.name.to_string());
        let known = last.entry(node.clone()).or_default();
        if audit_entry.number <= *known {
            return None;
        }
        *known = audit_entry.number;
        Some(AuditEntry {
            timestamp: audit_entry.at.to_string(),
            node,
            number: audit_entry.number,
            who: audit_entry.who.clone(),
            from: Some(audit_entry.from.clone()).filter(|from| !from.is_empty()),
            action: audit_entry.action.clone(),
            subject: audit_entry.subject.clone(),
        })
    };
    new.into_iter().filter_map(named).collect()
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

/// Decodes a record of either log.
pub(super) fn read<T: DeserializeOwned>(event: &LogEvent) -> Option<T> {
    match &event.what {
        What::Output(_, line) => serde_json::from_slice(line).ok(),
        _ => None,
    }
}
