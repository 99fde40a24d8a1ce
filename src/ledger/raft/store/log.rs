//! openraft's log storage. Shell.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;

use super::rows::{LogContents, Write, encode};
use super::writer::WriteQueue;
use crate::raft::types::{Entry, LogId, StoredMembership, TypeConfig, Vote};

/// Maximum bytes of entries in one message, unless it has a single entry. With some overhead they fit in a frame
/// (`raft::wire::FRAME_LEN_MAX`).
pub const APPEND_LEN_MAX: usize = 1 << 20;

/// A voter's progress. A later position compares greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Position {
    /// The last term in which the voter voted or followed a leader.
    #[n(0)]
    pub term: u64,
    /// Term and index of the voter's last entry.
    #[n(1)]
    pub last: Option<(u64, u64)>,
}

/// Vote and log. The contents in memory are what the disk will hold once all writes are done.
#[derive(Clone)]
pub struct Log {
    held: Arc<Mutex<LogContents>>,
    queue: WriteQueue,
}

/// Reads the log from other tasks.
#[derive(Clone)]
pub struct Reader {
    held: Arc<Mutex<LogContents>>,
}

impl Log {
    pub(super) fn new(contents: LogContents, queue: WriteQueue) -> Self {
        Self { held: Arc::new(Mutex::new(contents)), queue }
    }

    pub fn position(&self) -> Position {
        let held = self.held.lock();
        let last = held.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(held.purged);
        let term = held.vote.map_or(0, |vote| vote.leader_id().term);
        Position { term, last: last.map(|last| (*last.leader_id, last.index)) }
    }

    /// The last entry in the log that sets the voters.
    pub fn membership(&self) -> Option<StoredMembership> {
        let held = self.held.lock();
        held.entries.values().rev().find_map(|(entry, _)| match &entry.payload {
            EntryPayload::Membership(of) => Some(StoredMembership::new(Some(entry.log_id), of.clone())),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        })
    }

    pub(super) fn after(&self, last: Option<LogId>) -> Vec<Entry> {
        let from = last.map_or(0, |last| last.index + 1);
        self.held.lock().entries.range(from..).map(|(_, (entry, _))| entry.clone()).collect()
    }

    /// Whether the disk is known to have been rolled back.
    pub fn is_rolled_back(&self) -> bool {
        self.held.lock().is_rolled_back
    }

    /// Returns once the mark is on disk.
    pub async fn mark_rolled_back(&self, is_rolled_back: bool) -> Result<(), io::Error> {
        self.held.lock().is_rolled_back = is_rolled_back;
        self.queue.write_through(vec![Write::RolledBack(is_rolled_back)]).await
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Reader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let held = self.held.lock();
        let last = held.entries.last_key_value().map(|(_, (entry, _))| entry.log_id);
        Ok(LogState { last_purged_log_id: held.purged, last_log_id: last.or(held.purged) })
    }

    async fn get_log_reader(&mut self) -> Reader {
        Reader { held: self.held.clone() }
    }

    /// The vote must be on disk before any node learns of it.
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.held.lock().vote = Some(*vote);
        self.queue.write_through(vec![Write::Vote(*vote)]).await
    }

    /// Written with the next append, because a separate sync would double the cost of a claim. After a crash the state
    /// machine may lag slightly until a leader reports the commit index.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.held.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.held.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let writes = {
            let mut held = self.held.lock();
            // Written after the entry that it names, which was queued earlier.
            let committed = held.committed.map(Write::Committed);
            let rows = entries.into_iter().map(|entry| {
                let (index, row) = (entry.index(), encode(&entry));
                held.entries.insert(index, (entry, row.len()));
                (index, row)
            });
            [Write::Append(rows.collect())].into_iter().chain(committed).collect()
        };
        self.queue.append(writes, flushed).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |last| last.index + 1);
        self.held.lock().entries.split_off(&from);
        self.queue.write(vec![Write::Truncate(from)]).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut held = self.held.lock();
            held.entries = held.entries.split_off(&(upto.index + 1));
            held.purged = Some(upto);
        }
        self.queue.write(vec![Write::Purge(upto)]).await
    }
}

impl RaftLogReader<TypeConfig> for Reader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let held = self.held.lock();
        Ok(held.entries.range(range).map(|(_, (entry, _))| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.held.lock().vote)
    }

    /// Returns as many entries as fit in a message, and at least one.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(fitting(&self.held.lock().entries, start, end))
    }
}

fn fitting(entries: &BTreeMap<u64, (Entry, usize)>, start: u64, end: u64) -> Vec<Entry> {
    let mut space = APPEND_LEN_MAX;
    let mut found = Vec::new();
    for (entry, len) in entries.range(start..end).map(|(_, held)| held) {
        if *len > space && !found.is_empty() {
            break;
        }
        space = space.saturating_sub(*len);
        found.push(entry.clone());
    }
    found
}
