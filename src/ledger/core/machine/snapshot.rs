//! The snapshot format of the state machine: a version byte, then CBOR (RFC 8949) maps with integer keys. Pure.
//!
//! `tests/size.rs` measures sizes and times. A snapshot of 10,000 cron jobs with 20 runs and 20 gaps each has 30 MB,
//! and is encoded in 0.5 s.

use std::collections::BTreeSet;

use super::Machine;
use super::events::RecentEvents;
use super::index::Index;
use super::state::State;

/// The format version. New fields do not change it: readers skip fields that they do not know.
const VERSION: u8 = 1;

/// The state at one log index. It shares the cron jobs, jobs and workflow runs with the state machine, so it is created
/// in milliseconds and can be encoded while the state machine continues.
#[derive(Clone, Debug)]
pub struct Frozen {
    state: State,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the ledger's snapshot is empty")]
    Empty,
    /// Written by a later version of narun.
    #[error("the ledger's snapshot has format {0}, which this version cannot read: expected {VERSION}")]
    Version(u8),
    #[error("the ledger's snapshot is damaged: {0}")]
    Damaged(#[source] minicbor::decode::Error),
    /// The snapshot violates an invariant.
    #[error("the ledger's snapshot is inconsistent: {0}")]
    Contradiction(&'static str),
}

impl Machine {
    /// Copies the state for a snapshot.
    pub fn freeze(&self) -> Frozen {
        let unqueued = self.state.event_queue.needs_events_from().map(|index| self.news.starting_at(index));
        Frozen { state: State { unqueued_events: unqueued.unwrap_or_default(), ..self.state.clone() } }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (version, body) = bytes.split_first().ok_or(SnapshotError::Empty)?;
        if *version != VERSION {
            return Err(SnapshotError::Version(*version));
        }
        let mut state: State = minicbor::decode(body).map_err(SnapshotError::Damaged)?;
        let news = RecentEvents::restored(std::mem::take(&mut state.unqueued_events), state.applied);
        #[cfg(any(test, feature = "testing"))]
        let state = with_bugs(state);
        check(&state).map_err(SnapshotError::Contradiction)?;
        let index = Index::build(&state);
        Ok(Self { state, index, news })
    }
}

/// Applies deliberate bugs to a snapshot.
#[cfg(any(test, feature = "testing"))]
fn with_bugs(mut state: State) -> State {
    for cron_job in state.cron_jobs.values_mut().map(std::sync::Arc::make_mut) {
        if bug!(SnapshotForgetsClaims) {
            cron_job.cursor.0 -= 60;
        }
        if bug!(SnapshotForgetsRuns) {
            cron_job.open.clear();
        }
    }
    state
}

impl Frozen {
    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.state.applied
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        // Writing to memory cannot fail, and every type in the state can be encoded.
        minicbor::encode(&self.state, &mut bytes).unwrap_or_else(|error| unreachable!("the machine's state: {error}"));
        bytes
    }
}

/// Checks the invariants that later commands rely on.
fn check(state: &State) -> Result<(), &'static str> {
    let is_past = |index: u64| index <= state.applied;
    let nodes: BTreeSet<_> = state.sessions.values().map(|session| session.node).collect();
    if nodes.len() != state.sessions.len() {
        return Err("a node has two sessions");
    }
    if !state.sessions.keys().all(|session| is_past(session.0)) {
        return Err("a session is newer than the snapshot");
    }
    let holders =
        state.cron_jobs.values().filter_map(|cron_job| cron_job.holder).chain(state.singletons.values().copied());
    if !holders.into_iter().all(|session| state.sessions.contains_key(&session)) {
        return Err("a lease is held by a session that has ended");
    }
    for cron_job in state.cron_jobs.values() {
        if cron_job.open.iter().any(|run| run.end.is_some()) || cron_job.ended.iter().any(|run| run.end.is_none()) {
            return Err("a run is in the wrong list");
        }
        if !cron_job.runs().all(|run| is_past(run.fence.0)) {
            return Err("a fence is newer than the snapshot");
        }
        let ids: BTreeSet<_> = cron_job.runs().map(|run| run.id).collect();
        if ids.len() != cron_job.runs().count() {
            return Err("two runs have the same ID");
        }
    }
    let jobs = &state.jobs.all;
    if !jobs.iter().all(|(id, job)| *id == job.run.id && is_past(job.run.fence.0) && is_past(job.changed)) {
        return Err("a job is stored under the wrong ID or is newer than the snapshot");
    }
    Ok(())
}
