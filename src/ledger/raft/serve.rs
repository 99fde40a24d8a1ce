//! Serves the Raft messages of other nodes. Shell.
//!
//! Raft does not defend against lying voters. This module checks that a node sends messages only in its own name, and
//! that openraft can safely handle them.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft::Raft;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesResponse, TransferLeaderRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;

use super::Clock;
use super::forms::{Form, Unreadable};
use super::rollback::RollbackGuard;
use super::store::{MachineStore, Position};
use super::timing::Timing;
use super::types::{ELECTION_MIN, LogId, Snapshot, SnapshotMeta, TypeConfig, Vote};
use super::validate::{Reason, read_append, read_part, read_vote};
use super::wire::{Append, Appended, Part, Request, Response, VoteWanted};
use crate::machine::Machine;

pub(super) struct RaftServer {
    raft: Raft<TypeConfig, MachineStore>,
    /// The snapshot being received in parts. There is one leader, so there is at most one.
    incoming: Mutex<Option<Incoming>>,
    clock: Clock,
    heard: Mutex<Option<Heard>>,
    began: Instant,
    guard: Arc<RollbackGuard>,
    timing: Arc<Timing>,
}

/// The last contact with a leader, by both clocks.
#[derive(Clone, Copy)]
struct Heard {
    at: Instant,
    wall: Wall,
    /// `None` once this node has succeeded that leader.
    leader: Option<NodeKey>,
}

/// After this long without contact there is no leader: a majority would have elected a new one by then.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The parts of a snapshot received so far.
struct Incoming {
    from: NodeKey,
    /// Identifies the transfer.
    covers: SnapshotMeta,
    bytes: BytesMut,
}

impl RaftServer {
    pub(super) fn new(
        raft: Raft<TypeConfig, MachineStore>,
        clock: Clock,
        guard: Arc<RollbackGuard>,
        timing: Arc<Timing>,
    ) -> Self {
        Self { raft, incoming: Mutex::new(None), clock, heard: Mutex::new(None), began: Instant::now(), guard, timing }
    }

    /// Whether there is a leader. openraft keeps naming the last leader while no node can win an election.
    pub(super) fn hears_leader(&self) -> bool {
        self.heard().is_some_and(|heard| heard.at.elapsed() < SILENCE_MAX * self.timing.stretch())
    }

    /// Whether there has been no contact with a leader for `span`.
    pub(super) fn is_silent_for(&self, span: Duration) -> bool {
        self.heard().map_or(self.began, |heard| heard.at).elapsed() >= span
    }

    /// The last contact with a leader, by this host's wall clock. `None` if there was none since this process started.
    pub(super) fn heard_at(&self) -> Option<Wall> {
        self.heard().map(|heard| heard.wall)
    }

    /// The last contact with a leader. `None` if there was none since this process started.
    pub(super) fn last_contact(&self) -> Option<Instant> {
        self.heard().map(|heard| heard.at)
    }

    /// Called when this node starts to lead. Returns the previous leader if it fell silent, and not if it transferred
    /// its leadership.
    pub(super) fn take_silent_leader(&self) -> Option<NodeKey> {
        let mut heard = self.heard.lock();
        let heard = heard.as_mut()?;
        heard.leader.take().filter(|_| heard.at.elapsed() >= ELECTION_MIN)
    }

    /// Records that Raft has accepted a leader's message.
    fn hear(&self, leader: NodeKey) {
        let heard = Heard { at: Instant::now(), wall: (self.clock)().wall, leader: Some(leader) };
        *self.heard.lock() = Some(heard);
    }

    fn heard(&self) -> Option<Heard> {
        *self.heard.lock()
    }

    /// Serves a request other than [`Request::Ask`].
    pub(super) async fn answer(&self, from: NodeKey, request: Request) -> Response {
        let speaker = match &request {
            Request::Append(append) => append.vote.node,
            Request::Vote(wanted) | Request::PreVote(wanted) => wanted.vote.node,
            Request::Part(part) => part.vote.node,
            Request::Lead { from, .. } => from.node,
            Request::Ask { .. } | Request::Recall | Request::Return => {
                return Response::Refused("not a Raft message".to_owned());
            }
        };
        if speaker != from {
            return Response::Refused("the message names another node as its sender".to_owned());
        }
        if !self.guard.takes_part_with(from) {
            return Response::Refused(
                "this node does not participate until it has passed its rollback check".to_owned(),
            );
        }
        let answered = match request {
            Request::Append(append) => self.append(append).await,
            Request::Vote(wanted) => self.vote(wanted, false).await,
            Request::PreVote(wanted) => self.vote(wanted, true).await,
            Request::Part(part) => self.take_part(from, part).await,
            Request::Lead { from, last } => match last.map(LogId::read).transpose() {
                Ok(last) => self.lead(Vote::read(from), last).await,
                Err(error) => Err(error.to_string()),
            },
            Request::Ask { .. } | Request::Recall | Request::Return => Err("not a Raft message".to_owned()),
        };
        answered.unwrap_or_else(Response::Refused)
    }

    async fn append(&self, append: Append) -> Result<Response, Reason> {
        let (leader, term, stretch) = (append.vote.node, append.vote.term, append.stretch);
        let request = read_append(append)?;
        let committed = request.leader_commit.map(|committed| (*committed.leader_id, committed.index));
        let appended = match self.raft.append_entries(request).await.map_err(stopped)? {
            AppendEntriesResponse::Success => Appended::All,
            AppendEntriesResponse::PartialSuccess(upto) => Appended::Upto(upto.as_ref().map(Form::form)),
            AppendEntriesResponse::Conflict => Appended::Conflict,
            AppendEntriesResponse::HigherVote(vote) => return Ok(Response::Appended(Appended::Deposed(vote.form()))),
        };
        self.hear(leader);
        self.timing.follow(stretch.unwrap_or(1));
        self.guard.note_leader(leader, Position { term, last: committed });
        Ok(Response::Appended(appended))
    }

    async fn vote(&self, wanted: VoteWanted, is_pre_vote: bool) -> Result<Response, Reason> {
        let request = read_vote(wanted)?;
        let answered = if is_pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        let VoteResponse { vote, vote_granted, last_log_id } = answered.map_err(stopped)?;
        let last = last_log_id.as_ref().map(Form::form);
        Ok(Response::Voted { vote: vote.form(), is_granted: vote_granted, last })
    }

    async fn lead(&self, from: Result<Vote, Unreadable>, last: Option<LogId>) -> Result<Response, Reason> {
        let from = from.map_err(|error| error.to_string())?;
        let request = TransferLeaderRequest::new(from, *self.raft.node_id(), last);
        match self.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => Ok(Response::Leading),
            Ok(Err(error)) => Err(error.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn take_part(&self, from: NodeKey, part: Part) -> Result<Response, Reason> {
        let (vote, meta) = read_part(&part)?;
        let Some(snapshot) = self.assemble(from, meta.clone(), &part)? else { return Ok(Response::Taken) };
        // Raft would stop this node if the state machine could not decode the snapshot.
        Machine::decode(&snapshot).map_err(|error| error.to_string())?;
        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
        let installed = installed.map_err(|error| error.to_string())?;
        self.hear(from);
        Ok(Response::Installed(installed.vote.form()))
    }

    /// Adds a part. Returns the complete snapshot after the last part.
    fn assemble(&self, from: NodeKey, covers: SnapshotMeta, part: &Part) -> Result<Option<Bytes>, Reason> {
        let mut incoming = self.incoming.lock();
        if part.offset == 0 {
            *incoming = Some(Incoming { from, covers: covers.clone(), bytes: BytesMut::new() });
        }
        let Some(held) = incoming.as_mut().filter(|held| held.from == from && held.covers == covers) else {
            return Err("snapshot part without a first part".to_owned());
        };
        if held.bytes.len() as u64 != part.offset {
            return Err("snapshot part out of order".to_owned());
        }
        held.bytes.extend_from_slice(&part.bytes);
        let is_whole = held.bytes.len() as u64 == part.total;
        Ok(if is_whole { incoming.take().map(|held| held.bytes.freeze()) } else { None })
    }
}

fn stopped(error: RaftError<TypeConfig>) -> Reason {
    error.to_string()
}
