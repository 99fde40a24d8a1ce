//! The cluster's audit log. A shell.
//!
//! Each node numbers the entries for the requests that it serves. It writes an entry before it responds, and reports
//! its latest entries in the roster once they are durable. Every node stores all entries: those that it sees in the
//! roster, and those that it fetches from other members (`fetch`). Numbers that no member has are shown as a gap.
//!
//! A node that is killed between a change and its entry loses that entry, and a power failure loses the entries of the
//! last tenth of a second.

pub mod fetch;
mod import;
mod numbers;
pub mod replication;
mod sources;
mod store;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;
use narun_crdt::roster::AuditEntry;
use narun_engine::view::View;
use narun_gossip::neighbors::FULL_MESH_MAX;

use crate::handle::NodeHandle;
use parking_lot::Mutex;
use replication::first_kept;
use store::{Files, Store};

pub(crate) use store::copy;

/// How many entries a node reports in the roster. Versions before 0.13 get entries in no other way.
const REPORTED_MAX: usize = 32;

/// The pause between two syncs, and so between two reports. Every member receives and stores each report.
const SYNC_PAUSE: Duration = Duration::from_millis(100);

/// How long a report waits, for each member of a large cluster. The changes that it describes are flooded first, and
/// the work that the reports of a busy node cause does not grow with the cluster.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(2);

/// How long a report waits if it cannot hold all new entries. Every member then has to fetch the others.
const BURST_DELAY: Duration = Duration::from_millis(500);

/// The pause before a failed write or report is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How many entries wait in memory while the disk is full. Older ones become a gap.
const UNWRITTEN_MAX: usize = 10_000;

/// The maximum length of an entry's subject and of its detail, in bytes. Longer texts are cut.
const TEXT_LEN_MAX: usize = 1_024;

/// One change, or one access to a program. The store relies on the position of the first and the last field.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Entry {
    /// Counted from 1 on the node that served the request.
    #[n(0)]
    pub number: u64,
    /// The name of that node.
    #[n(1)]
    pub node: String,
    /// A user of the host, or the holder of a token with its ID.
    #[n(2)]
    pub who: String,
    /// `who` without the ID.
    #[n(3)]
    pub holder: String,
    /// The client's address. Empty for a local client.
    #[n(4)]
    pub from: String,
    /// The API's name for the operation.
    #[n(5)]
    pub action: String,
    #[n(6)]
    pub subject: String,
    #[n(7)]
    pub detail: String,
    /// Milliseconds since the Unix epoch, by that node's clock.
    #[n(8)]
    pub at_ms: u64,
}

impl Entry {
    fn of(node: &str, reported: AuditEntry) -> Self {
        let AuditEntry { number, at, who, from, action, subject, holder, detail } = reported;
        // Versions before 0.13 store only `who`.
        let in_who = || who.rsplit_once(" (token ").map_or(&*who, |(holder, _)| holder).to_owned();
        let holder = if holder.is_empty() { in_who() } else { holder };
        Self { number, node: node.to_owned(), who, holder, from, action, subject, detail, at_ms: at.0 }
    }

    fn reported(self) -> AuditEntry {
        let Self { number, node: _, who, holder, from, action, subject, detail, at_ms } = self;
        AuditEntry { number, at: Wall(at_ms), who, from, action, subject, holder, detail }
    }
}

/// A row of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Row {
    Entry(Entry),
    /// This node lacks the entries with these numbers, which precede the entry `next`.
    Gap {
        numbers: RangeInclusive<u64>,
        next: Entry,
    },
}

impl Row {
    fn place(&self) -> (u64, &str, u64) {
        match self {
            Self::Entry(entry) => (entry.at_ms, &entry.node, entry.number),
            Self::Gap { numbers, next } => (next.at_ms, &next.node, *numbers.end()),
        }
    }
}

/// This node's copy of the log. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AuditLog(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: NodeHandle,
    files: Files,
    /// Where versions before 0.13 kept the log.
    older: PathBuf,
    /// `None` until the first use.
    state: Mutex<Option<State>>,
    /// Signals a new entry of this node.
    recorded: Notify,
}

#[derive(Debug)]
struct State {
    store: Store,
    /// This node's entries that are not on its disk yet, oldest first.
    unwritten: VecDeque<Entry>,
    /// This node's latest entries, oldest first.
    latest: VecDeque<Entry>,
}

impl AuditLog {
    /// The log in the directory `journal`, which need not exist yet.
    pub fn new(journal: &Path, node: NodeHandle) -> Self {
        let (files, older) = (Files::of(journal), journal.join("audit"));
        Self(Arc::new(Shared { node, files, older, state: Mutex::default(), recorded: Notify::new() }))
    }

    /// Runs blocking work on the state, which is read from the disk first if necessary.
    async fn with<T: Default + Send + 'static>(&self, work: impl FnOnce(&mut State, &View) -> T + Send + 'static) -> T {
        let shared = self.0.clone();
        let work = move || {
            let mut state = shared.state.lock();
            let view = shared.node.view();
            work(state.get_or_insert_with(|| State::open(&shared, &view)), &view)
        };
        // Fails only while the runtime shuts down.
        tokio::task::spawn_blocking(work).await.unwrap_or_default()
    }

    /// Numbers an entry and writes it. Once this returns, the entry survives a crash of the node.
    pub async fn record(&self, mut entry: Entry) {
        for text in [&mut entry.subject, &mut entry.detail].into_iter().filter(|text| text.len() > TEXT_LEN_MAX) {
            text.truncate(text.floor_char_boundary(TEXT_LEN_MAX));
            text.push('…');
        }
        self.with(move |state, view| state.record(entry, view)).await;
        self.0.recorded.notify_one();
    }

    /// Makes this node's entries durable and reports the latest ones. Returns whether nothing is left to do.
    pub async fn report(&self) -> bool {
        let (latest, is_written) = self.sync().await;
        self.publish(latest).await && is_written
    }

    /// Makes this node's entries durable. Returns the latest ones, and whether all entries could be written.
    async fn sync(&self) -> (VecDeque<Entry>, bool) {
        let (latest, is_written, unsynced) = self
            .with(|state, view| (state.latest.clone(), state.write(view.me.key), state.store.take_unsynced()))
            .await;
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store::sync(&unsynced)).await {
            tracing::warn!(%error, "cannot sync the audit log");
        }
        (latest, is_written)
    }

    /// How many entries up to the last of these have not been reported.
    fn unreported(&self, latest: &VecDeque<Entry>) -> u64 {
        let view = self.0.node.view();
        latest.back().map_or(0, |last| last.number.saturating_sub(last_reported(&view, &view.me.key)))
    }

    /// Returns whether the roster has the entries.
    async fn publish(&self, latest: VecDeque<Entry>) -> bool {
        if self.unreported(&latest) == 0 {
            return true;
        }
        let latest = latest.into_iter().map(Entry::reported).collect();
        self.0.node.publish_audit(latest).await.is_ok()
    }

    /// Syncs and reports this node's entries until the node stops.
    pub async fn report_entries(self) {
        self.0.node.shows().await;
        let (sender, mut synced) = watch::channel(VecDeque::new());
        let syncing = async {
            loop {
                let (latest, is_written) = self.sync().await;
                sender.send_replace(latest);
                if is_written {
                    sleep(SYNC_PAUSE).await;
                    self.0.recorded.notified().await;
                } else {
                    sleep(RETRY_AFTER).await;
                }
            }
        };
        let publishing = async {
            while synced.changed().await.is_ok() {
                let unreported = self.unreported(&synced.borrow());
                sleep(report_delay(self.0.node.view().nodes.len(), unreported)).await;
                let latest = synced.borrow_and_update().clone();
                if !self.publish(latest).await {
                    sleep(RETRY_AFTER).await;
                    synced.mark_changed();
                }
            }
        };
        tokio::join!(syncing, publishing);
    }

    /// The newest `limit` rows since a time, oldest first. Gaps are included whatever the filter.
    pub async fn list(
        &self,
        since: Wall,
        limit: usize,
        is_wanted: impl Fn(&Entry) -> bool + Send + 'static,
    ) -> Vec<Row> {
        let (held, unwritten, me) = self
            .with(|state, view| {
                state.take_reported(view);
                (state.store.held.clone(), state.unwritten.clone(), Some(view.me.key))
            })
            .await;
        let files = self.0.files.clone();
        let read = move || {
            let mut rows = Vec::new();
            for (node, numbers) in held {
                let waiting = unwritten.iter().rev().filter(|entry| Some(node) == me && entry.number > numbers.last());
                let first = first_kept(numbers.last());
                let entries = waiting.cloned().chain(files.read(node, first..=numbers.last()));
                let rows_of_node = with_gaps(entries, first).take_while(|row| row.place().0 >= since.0);
                rows.extend(rows_of_node.filter(|row| !matches!(row, Row::Entry(it) if !is_wanted(it))).take(limit));
            }
            rows.sort_by(|one, other| one.place().cmp(&other.place()));
            rows.split_off(rows.len().saturating_sub(limit))
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }
}

/// How long to wait before the next report.
fn report_delay(members: usize, unreported: u64) -> Duration {
    let for_size = if members > FULL_MESH_MAX { DELAY_PER_MEMBER * members as u32 } else { Duration::ZERO };
    if unreported > REPORTED_MAX as u64 { for_size.max(BURST_DELAY) } else { for_size }
}

/// Inserts gaps into the entries of one node, which come newest first and should go back to the number `first`.
fn with_gaps(entries: impl Iterator<Item = Entry>, first: u64) -> impl Iterator<Item = Row> {
    let mut entries = entries.peekable();
    let rows = std::iter::from_fn(move || {
        let entry = entries.next()?;
        let numbers = entries.peek().map_or(first, |older| older.number + 1)..=entry.number.saturating_sub(1);
        let gap = (!numbers.is_empty()).then(|| Row::Gap { numbers, next: entry.clone() });
        Some(std::iter::once(Row::Entry(entry)).chain(gap))
    });
    rows.flatten()
}

/// The number of a node's latest entry in the roster, or 0.
fn last_reported(view: &View, node: &NodeKey) -> u64 {
    view.audit_entries.get(node).and_then(|entries| entries.last()).map_or(0, |last| last.number)
}

impl State {
    fn open(shared: &Shared, view: &View) -> Self {
        let mut store = Store::open(shared.files.clone());
        if let Err(error) = import::older_log(&shared.older, &mut store, view) {
            tracing::warn!(%error, "cannot convert the audit log of an earlier version; retrying at the next start");
        }
        let last = store.held.get(&view.me.key).map_or(0, numbers::Numbers::last);
        let own = shared.files.read(view.me.key, last.saturating_sub(REPORTED_MAX as u64) + 1..=last);
        let latest = own.collect::<Vec<_>>().into_iter().rev().collect();
        Self { store, unwritten: VecDeque::new(), latest }
    }

    fn record(&mut self, entry: Entry, view: &View) {
        let me = view.me.key;
        // After a restore, the other members may know later entries than this node's disk.
        let stored = self.store.held.entry(me).or_default().last().max(last_reported(view, &me));
        let number = self.latest.back().map_or(0, |last| last.number).max(stored) + 1;
        let entry = Entry { number, node: view.me.name.as_ref().map(ToString::to_string).unwrap_or_default(), ..entry };
        for (queue, max) in [(&mut self.unwritten, UNWRITTEN_MAX), (&mut self.latest, REPORTED_MAX)] {
            queue.push_back(entry.clone());
            queue.drain(..queue.len().saturating_sub(max));
        }
        self.write(me);
    }

    /// Returns whether all of this node's entries are written.
    fn write(&mut self, me: NodeKey) -> bool {
        match self.store.add(me, &self.unwritten) {
            Ok(()) => self.unwritten.clear(),
            Err(error) if self.unwritten.len() == 1 => tracing::warn!(%error, "cannot write the audit log"),
            Err(_) => {}
        }
        self.unwritten.is_empty()
    }

    /// Stores the entries in the roster.
    fn take_reported(&mut self, view: &View) {
        for member in view.nodes.iter() {
            let held = self.store.held.get(&member.key);
            let reported = view.audit_entries.get(&member.key).into_iter().flatten();
            let new = reported.filter(|entry| !held.is_some_and(|held| held.contains(entry.number)));
            let new: Vec<Entry> = new.map(|entry| Entry::of(member.name.as_str(), entry.clone())).collect();
            if !new.is_empty() {
                // Entries that cannot be written count as missing, and are fetched later.
                let _ = self.store.add(member.key, &new);
            }
        }
    }
}

#[cfg(test)]
mod tests;
