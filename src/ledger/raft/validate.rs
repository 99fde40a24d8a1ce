//! Validates messages before Raft sees them. Pure.
//!
//! openraft asserts rules that its own messages always follow: entries are consecutive, and only leaders send them.
//! This module checks messages from other hosts against those rules, so that no peer can trip an assertion.

use openraft::raft::{AppendEntriesRequest, VoteRequest};

use super::forms::{Form, Unreadable};
use super::types::{Entry, LogId, SnapshotMeta, TypeConfig, Vote};
use super::wire::{Append, PART_LEN, Part, Request, SNAPSHOT_LEN_MAX, VoteWanted};

/// Why a request is rejected, as text for an operator.
pub(super) type Reason = String;

/// Whether a correct node could send this request.
pub(super) fn is_valid(request: &Request) -> bool {
    match request {
        Request::Append(append) => read_append(append.clone()).is_ok(),
        Request::Vote(wanted) | Request::PreVote(wanted) => read_vote(wanted.clone()).is_ok(),
        Request::Part(part) => read_part(part).is_ok(),
        Request::Lead { from, last } => Vote::read(*from).is_ok() && last.is_none_or(|last| LogId::read(last).is_ok()),
        Request::Ask { .. } | Request::Recall | Request::Return => true,
    }
}

pub(super) fn read_append(append: Append) -> Result<AppendEntriesRequest<TypeConfig>, Reason> {
    let text = |error: Unreadable| error.to_string();
    let vote = Vote::read(append.vote).map_err(text)?;
    let before = append.before.map(LogId::read).transpose().map_err(text)?;
    let entries: Result<Vec<Entry>, _> = append.entries.into_iter().map(Entry::read).collect();
    let entries = entries.map_err(text)?;
    let committed = append.committed.map(LogId::read).transpose().map_err(text)?;
    let mut last = before;
    for entry in &entries {
        let follows = last.as_ref().map_or(Some(0), |last| last.index.checked_add(1)) == Some(entry.log_id.index);
        if !follows || last.is_some_and(|last| last.leader_id > entry.log_id.leader_id) {
            return Err("entries are not consecutive".to_owned());
        }
        last = Some(entry.log_id);
    }
    if !vote.committed || last.is_some_and(|last| *last.leader_id > vote.leader_id.term) {
        return Err("entries from a node that is not the leader".to_owned());
    }
    Ok(AppendEntriesRequest { vote, prev_log_id: before, entries, leader_commit: committed })
}

pub(super) fn read_vote(wanted: VoteWanted) -> Result<VoteRequest<TypeConfig>, Reason> {
    let vote = Vote::read(wanted.vote).map_err(|error| error.to_string())?;
    let last = wanted.last.map(LogId::read).transpose().map_err(|error| error.to_string())?;
    if vote.committed {
        return Err("vote request from a node that claims to be the leader".to_owned());
    }
    Ok(VoteRequest { vote, last_log_id: last, leadership_transfer: wanted.is_transfer })
}

pub(super) fn read_part(part: &Part) -> Result<(Vote, SnapshotMeta), Reason> {
    let vote = Vote::read(part.vote).map_err(|error| error.to_string())?;
    let covers = SnapshotMeta::read(part.covers.clone()).map_err(|error| error.to_string())?;
    let end = part.offset.checked_add(part.bytes.len() as u64);
    if part.bytes.len() > PART_LEN || part.total > SNAPSHOT_LEN_MAX || end.is_none_or(|end| end > part.total) {
        return Err("snapshot is too long".to_owned());
    }
    let is_led = vote.committed && covers.last_log_id.is_some_and(|last| *last.leader_id <= vote.leader_id.term);
    if !is_led {
        return Err("snapshot from a node that is not the leader".to_owned());
    }
    Ok((vote, covers))
}
