//! Creates a new group from one node's data after the majority of the old group is permanently lost. Shell.
//!
//! All log entries are applied, committed or not: a claim that may have been granted counts as granted. This node then
//! becomes the only voter. Its term and log index are raised far beyond what the lost voters can have reached, so later
//! fences are greater than theirs, and a lost voter that returns must follow the later term.

use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::alias::LeaderIdOf;
use openraft::vote::RaftVote;
use redb::Database;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;
use narun_database::{StoreError, failure};

use super::rows::{self, Contents, Write};
use super::seal::{self, Seal};
use super::{Log, MachineStore};
use crate::command::{Command, Stamped};
use crate::machine::Machine;
use crate::raft::types::{LogId, Membership, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, Vote, log_id};
use crate::time::Slot;

/// The amount by which terms and log indices are raised: more than the years of elections and claims that this node may
/// have missed.
const BEYOND: u64 = 1 << 32;

/// What a node's database holds for a new group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    /// The last log index.
    pub last: u64,
    /// The number of cron jobs.
    pub cron_jobs: usize,
    /// The voters, as far as this node knows.
    pub voters: Vec<NodeKey>,
}

/// Returns `None` if the database is empty.
pub fn remains(path: &Path) -> Result<Option<Remains>, StoreError> {
    if !path.exists() {
        return Ok(None);
    }
    let contents = rows::read(&narun_database::open(path)?, path)?;
    let Some(whole) = Whole::of(contents) else { return Ok(None) };
    let voters = whole.membership.membership().voter_ids().collect();
    Ok(Some(Remains { last: whole.last, cron_jobs: whole.machine.cron_jobs().count(), voters }))
}

/// Makes `own` the only voter of a new group that continues from the database at `path`, in one transaction. If the
/// database is empty, the ledger starts from scratch, and slots before `now` count as decided.
pub fn recover(path: &Path, own: NodeKey, now: Wall) -> Result<(), StoreError> {
    let commits = recover_in(&narun_database::open(path)?, path, own, now)?;
    // The seal may still hold the count of an earlier database.
    let io = |error: std::io::Error| StoreError::Io { path: seal::path_beside(path), cause: error.to_string() };
    Seal::open(path).map_err(io)?.0.note(commits);
    Ok(())
}

/// Like `recover`, for an open database. `path` is shown in errors.
pub(in crate::raft) fn recover_in(
    database: &Database,
    path: &Path,
    own: NodeKey,
    now: Wall,
) -> Result<u64, StoreError> {
    let contents = rows::read(database, path)?;
    let is_rolled_back = contents.log.is_rolled_back;
    let mut whole = Whole::of(contents).unwrap_or_else(|| Whole::empty(now));
    let last = whole.raised();
    // Either way, the state machine learns the new index, which it needs to serve queries for later changes.
    if is_rolled_back {
        whole.machine.pass_over(last.index, now);
    } else {
        whole.machine.apply(last.index, &Stamped { at: whole.machine.time(), command: Command::Tick, wall: now });
    }
    let writes = [
        Write::Snapshot(covers(last, own), Bytes::from(whole.machine.freeze().encode())),
        Write::Truncate(0),
        Write::Purge(last),
        Write::Committed(last),
        Write::Vote(Vote::new(*last.leader_id, own)),
        Write::RolledBack(false),
    ];
    rows::write(database, writes.iter()).map_err(|error| failure(path, error))
}

/// Recovers a running ledger whose disk was rolled back. Returns a snapshot that makes `own` the only voter, and a vote
/// with which Raft accepts it as if a leader had sent it. Decisions after the rolled-back state are lost, so slots up
/// to `now` are skipped.
pub(in crate::raft) fn alone(log: &Log, machines: &MachineStore, own: NodeKey, now: Wall) -> (Vote, Snapshot) {
    let mut whole = Whole::running(log, machines).unwrap_or_else(|| Whole::empty(now));
    let last = whole.raised();
    whole.machine.pass_over(last.index, now);
    let leader = LeaderIdOf::<TypeConfig> { term: *last.leader_id, voted_for: NOBODY };
    let snapshot = Snapshot { meta: covers(last, own), snapshot: Bytes::from(whole.machine.freeze().encode()) };
    (Vote::from_leader_id(leader, true), snapshot)
}

/// A placeholder for the leader that sent the snapshot. The node then follows any later leader, which will be itself.
const NOBODY: NodeKey = NodeKey([0; 32]);

fn covers(last: LogId, own: NodeKey) -> SnapshotMeta {
    let membership = Membership::new_with_defaults(vec![[own].into()], [own]);
    SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), membership) }
}

/// The state after applying the snapshot and the log.
struct Whole {
    machine: Machine,
    membership: StoredMembership,
    term: u64,
    last: u64,
}

impl super::Store {
    /// The state after every entry of the log. `None` if the node was never in a group.
    pub fn into_machine(self) -> Option<Machine> {
        Whole::of(self.contents).map(|whole| whole.machine)
    }
}

impl Whole {
    /// None if the node was never in a group.
    fn of(contents: Contents) -> Option<Self> {
        let Contents { log, snapshot, .. } = contents;
        let (covers, mut machine) = snapshot.unwrap_or_default();
        let (mut membership, mut last) = (covers.last_membership, covers.last_log_id);
        let after = last.map_or(0, |last| last.index + 1);
        for (entry, _) in log.entries.into_values().filter(|(entry, _)| entry.log_id.index >= after) {
            last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(stamped) => drop(machine.apply(entry.log_id.index, &stamped)),
                EntryPayload::Membership(of) => membership = StoredMembership::new(last, of),
            }
        }
        let last = last?;
        let voted = log.vote.map_or(0, |vote| vote.leader_id().term);
        Some(Self { machine, membership, term: voted.max(*last.leader_id), last: last.index })
    }

    /// Reads the state of a running ledger, which must not accept entries in the meantime.
    fn running(log: &Log, machines: &MachineStore) -> Option<Self> {
        let (mut machine, applied, membership) = {
            let applied = machines.applied();
            (applied.machine.clone(), applied.last, applied.membership.clone())
        };
        let mut last = applied;
        for entry in log.after(applied) {
            last = Some(entry.log_id);
            if let EntryPayload::Normal(stamped) = entry.payload {
                machine.apply(entry.log_id.index, &stamped);
            }
        }
        let last = last?;
        Some(Self { machine, membership, term: log.position().term.max(*last.leader_id), last: last.index })
    }

    /// The log position from which the new group continues.
    fn raised(&self) -> LogId {
        log_id(self.term + BEYOND, self.last + BEYOND)
    }

    /// An empty state. Term and index come from the clock, which exceeds any value reached by counting.
    fn empty(now: Wall) -> Self {
        let beyond = now.0 / 1_000;
        Self {
            machine: Machine::beginning_after(Slot::at(now)),
            membership: StoredMembership::default(),
            term: beyond,
            last: beyond,
        }
    }
}
