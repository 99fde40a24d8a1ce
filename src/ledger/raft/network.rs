//! Connects openraft to the other nodes. Shell over a [`Wire`].

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use minicbor::bytes::ByteVec;
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::watch;
use tokio::time::Instant;

use narun_core::ids::NodeKey;

use super::confirmations::Confirmations;
use super::forms::{Form, Unreadable};
use super::rollback::RollbackGuard;
use super::store::Position;
use super::timing::Timing;
use super::types::{LogId, Snapshot, TypeConfig, Vote};
use super::wire::{Append, Appended, PART_LEN, Part, Request, Response, VoteWanted, decode, encode};

/// How long a voter may take to write entries. Its disk may be slow, and resending would not help. Heartbeats use
/// openraft's timeout.
const APPEND_WITHIN: Duration = Duration::from_secs(2);

/// How long the transfer of a whole snapshot may take.
pub const SNAPSHOT_WITHIN: Duration = Duration::from_secs(120);

/// How long one part of a snapshot may take.
const PART_WITHIN: Duration = Duration::from_secs(3);

/// Extra time for the last part, per MiB of snapshot: the receiver decodes the snapshot and writes it to disk before it
/// responds.
const INSTALL_WITHIN: Duration = Duration::from_millis(200);

/// The purpose of a message. Large messages and urgent ones do not share a stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Channel {
    /// Entries, votes and heartbeats.
    Raft,
    Snapshot,
    Question,
}

/// Carries a request to another node, and its response back.
pub trait Wire: Send + Sync + 'static {
    /// Dropping the future abandons the response.
    fn ask(
        &self,
        to: NodeKey,
        channel: Channel,
        request: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, Broken>>;
}

/// Why there is no response.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Broken {
    /// The node has not received the request.
    #[error("unreachable: {0}")]
    Unreached(String),
    /// The node has not received the request, because it has no connection and accepts none. Unlike a timeout, this is
    /// not caused by load.
    #[error("unreachable: {0}")]
    Down(String),
    /// The node may have received the request.
    #[error("no response: {0}")]
    Lost(String),
}

/// Creates a [`Link`] for each node.
pub(super) struct Network {
    pub(super) wire: Arc<dyn Wire>,
    pub(super) guard: Arc<RollbackGuard>,
    pub(super) timing: Arc<Timing>,
    pub(super) confirmations: watch::Sender<Confirmations>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: NodeKey, (): &()) -> Link {
        let (timing, confirmations) = (self.timing.clone(), self.confirmations.clone());
        Link { wire: self.wire.clone(), to: target, guard: self.guard.clone(), timing, confirmations }
    }
}

pub(super) struct Link {
    wire: Arc<dyn Wire>,
    to: NodeKey,
    guard: Arc<RollbackGuard>,
    timing: Arc<Timing>,
    confirmations: watch::Sender<Confirmations>,
}

type Failure = RPCError<TypeConfig>;

/// The response does not match the request.
fn wrong(cause: impl ToString) -> Failure {
    NetworkError::from_string(cause).into()
}

impl From<Unreadable> for Failure {
    fn from(Unreadable(cause): Unreadable) -> Self {
        wrong(cause)
    }
}

impl Link {
    async fn ask(&self, channel: Channel, request: &Request, within: Duration) -> Result<Response, Failure> {
        if !self.guard.takes_part_with(self.to) {
            return Err(wrong("the peer has not responded to the rollback check yet"));
        }
        let answer = self.wire.ask(self.to, channel, encode(request), within).await;
        let answer = answer.map_err(|broken| match broken {
            Broken::Unreached(_) | Broken::Down(_) => Failure::Unreachable(Unreachable::new(&broken)),
            Broken::Lost(_) => Failure::Network(NetworkError::new(&broken)),
        })?;
        match decode(&answer).map_err(wrong)? {
            Response::Refused(cause) => Err(wrong(cause)),
            response => Ok(response),
        }
    }

    async fn vote_by(&self, request: Request, option: &RPCOption) -> Result<VoteResponse<TypeConfig>, Failure> {
        match self.ask(Channel::Raft, &request, option.hard_ttl()).await? {
            Response::Voted { vote, is_granted, last } => {
                let last = last.map(LogId::read).transpose()?;
                Ok(VoteResponse::new(Vote::read(vote)?, last, is_granted))
            }
            other => Err(wrong(format!("unexpected response to a vote request: {other:?}"))),
        }
    }

    async fn send_parts(&self, vote: Vote, snapshot: &Snapshot) -> Result<SnapshotResponse<TypeConfig>, Failure> {
        let (covers, total) = (snapshot.meta.form(), snapshot.snapshot.len() as u64);
        let mut rest: Bytes = snapshot.snapshot.clone();
        let mut offset = 0;
        loop {
            let bytes = rest.split_to(rest.len().min(PART_LEN));
            let (len, is_last) = (bytes.len() as u64, rest.is_empty());
            let part =
                Part { vote: vote.form(), covers: covers.clone(), total, offset, bytes: ByteVec::from(bytes.to_vec()) };
            let install = INSTALL_WITHIN * u32::try_from(total >> 20).unwrap_or(u32::MAX);
            let within = if is_last { PART_WITHIN + install } else { PART_WITHIN };
            match self.ask(Channel::Snapshot, &Request::Part(part), within).await? {
                Response::Installed(vote) => return Ok(SnapshotResponse::new(Vote::read(vote)?)),
                Response::Taken if !is_last => offset += len,
                other => return Err(wrong(format!("unexpected response to a snapshot: {other:?}"))),
            }
        }
    }
}

fn vote_wanted(request: &VoteRequest<TypeConfig>) -> VoteWanted {
    VoteWanted {
        vote: request.vote.form(),
        last: request.last_log_id.as_ref().map(Form::form),
        is_transfer: request.leadership_transfer,
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, Failure> {
        let within = if request.entries.is_empty() { option.hard_ttl() } else { option.hard_ttl().max(APPEND_WITHIN) };
        let append = Append {
            vote: request.vote.form(),
            before: request.prev_log_id.as_ref().map(Form::form),
            entries: request.entries.iter().map(Form::form).collect(),
            committed: request.leader_commit.as_ref().map(Form::form),
            stretch: Some(self.timing.stretch()).filter(|factor| *factor > 1),
        };
        let (before, last) = (request.prev_log_id, request.entries.last().map(RaftEntry::log_id));
        let term = request.vote.leader_id().term;
        let note = |upto: Option<LogId>| {
            // A heartbeat confirms nothing new.
            if let Some(upto) = upto.filter(|upto| last.is_some() && Some(*upto) > before) {
                let last = Some((*upto.leader_id, upto.index));
                self.guard.note(self.to, Position { term, last });
            }
        };
        let sent = Instant::now();
        let response = self.ask(Channel::Raft, &Request::Append(append), within).await?;
        if matches!(response, Response::Appended(Appended::All | Appended::Upto(_) | Appended::Conflict)) {
            self.confirmations.send_modify(|confirmations| confirmations.note(self.to, term, sent));
        }
        match response {
            Response::Appended(Appended::All) => {
                note(last);
                Ok(AppendEntriesResponse::Success)
            }
            // openraft trusts this response, but it comes from another host.
            Response::Appended(Appended::Upto(upto)) => {
                let upto = upto.map(LogId::read).transpose()?;
                if upto < before || upto > last.or(before) {
                    return Err(wrong("the peer acknowledged entries that it was not sent"));
                }
                note(upto);
                Ok(AppendEntriesResponse::PartialSuccess(upto))
            }
            Response::Appended(Appended::Conflict) if before.is_none() => {
                Err(wrong("the peer reported a conflict before the first entry"))
            }
            Response::Appended(Appended::Conflict) => Ok(AppendEntriesResponse::Conflict),
            Response::Appended(Appended::Deposed(vote)) => Ok(AppendEntriesResponse::HigherVote(Vote::read(vote)?)),
            other => Err(wrong(format!("unexpected response to an append request: {other:?}"))),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        let answered = self.vote_by(Request::Vote(vote_wanted(&request)), &option).await?;
        if answered.vote_granted {
            self.guard.note(self.to, Position { term: request.vote.leader_id().term, last: None });
        }
        Ok(answered)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        self.vote_by(Request::PreVote(vote_wanted(&request)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = tokio::time::timeout(SNAPSHOT_WITHIN, self.send_parts(vote, &snapshot)) => match sent {
                Ok(sent) => sent.map_err(StreamingError::from),
                Err(_) => Err(NetworkError::from_string("the snapshot transfer timed out").into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Failure> {
        let lead = Request::Lead { from: request.from_leader().form(), last: request.last_log_id().map(Form::form) };
        match self.ask(Channel::Raft, &lead, option.hard_ttl()).await? {
            Response::Leading => Ok(Ok(())),
            other => Err(wrong(format!("unexpected response to a leadership transfer: {other:?}"))),
        }
    }
}
