//! Converts the audit log of 0.12.1, which has the format of an instance's log. A shell that blocks.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::Deserialize;

use narun_core::ids::NodeKey;
use narun_crdt::roster::AuditEntry;
use narun_engine::view::View;
use narun_exec::logs::events::{EventReader, From, What};

use super::Entry;
use super::store::{Store, sync};

/// One record of the older log.
#[derive(Deserialize)]
struct Line {
    timestamp: String,
    /// The node's name.
    node: String,
    number: u64,
    who: String,
    from: Option<String>,
    action: String,
    subject: String,
}

/// Moves the entries in `dir`, if it exists, into the store. 0.12.1 has dropped the details of the entries that it got
/// from newer members, so those are fetched again.
pub(super) fn older_log(dir: &Path, store: &mut Store, view: &View) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    store.expect_details()?;
    let mut reader = EventReader::open(dir, From::default());
    loop {
        let events = reader.next_events()?;
        if events.is_empty() {
            sync(&store.take_unsynced())?;
            return std::fs::remove_dir_all(dir);
        }
        let mut by_node: BTreeMap<NodeKey, Vec<Entry>> = BTreeMap::new();
        for event in events {
            let What::Output(_, bytes) = event.what else { continue };
            let Ok(Line { timestamp, node, number, who, from, action, subject }) = serde_json::from_slice(&bytes)
            else {
                continue;
            };
            let (at, from) = (timestamp.parse().unwrap_or_default(), from.unwrap_or_default());
            let (holder, detail) = Default::default();
            let entry = Entry::of(&node, AuditEntry { number, at, who, from, action, subject, holder, detail });
            by_node.entry(key_of(view, &entry)).or_default().push(entry);
        }
        by_node.into_iter().try_for_each(|(node, entries)| store.add(node, &entries))?;
    }
}

/// The node that had an entry's name at the entry's time. Every member derives the same key for an unknown node.
fn key_of(view: &View, entry: &Entry) -> NodeKey {
    let member = view.nodes.iter().find(|member| member.name.as_str() == entry.node);
    let former = view.former.iter().find(|(_, name)| name.as_str() == entry.node).map(|(key, _)| *key);
    let current = member.filter(|member| former.is_none() || member.joined_at.0 <= entry.at_ms);
    current
        .map(|member| member.key)
        .or(former)
        .unwrap_or_else(|| NodeKey(*blake3::hash(entry.node.as_bytes()).as_bytes()))
}
