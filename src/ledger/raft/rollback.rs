//! Detects that this voter's disk was rolled back, and keeps the node out of the group until it is safe again. Shell.
//!
//! A disk can return to an earlier state when a directory is restored from a backup, or a virtual machine from a
//! snapshot. Such a voter could vote twice in one term, or deny entries that it has acknowledged, and a slot could then
//! run twice. A voter therefore does not participate until it has asked the others for the latest position that they
//! have seen it reach:
//!
//! ```text
//!              no voter has seen more
//!  Unchecked ───────────────────────────▶ Sound ◀──────────────────────────┐
//!      │                                    │                              │
//!      │ a voter has seen more,             │ a member knows a later       │ it votes again, or
//!      │ or the disk is known to be a copy  │ process of this node         │ nobody else remembers more
//!      ▼                                    ▼                              │
//!  SetBack ◀────────────────────────────────┘                              │
//!      │                                                                   │
//!      ├── the leader has removed it from the voters ──▶ Returning ────────┤
//!      └── all others were rolled back as well: it continues alone ────────┘
//! ```
//!
//! A voter that was unreachable during the check is queried later. No Raft messages are exchanged with it until it has
//! responded.
//!
//! Why this is safe: a rolled-back node does not vote. The leader needs a majority without that node to remove it from
//! the voters, and that majority knows every entry that the node helped to commit. If there is no such majority, the
//! group waits.
//!
//! What cannot be detected: the entire disk is rolled back at once, without a restart of this process, and every voter
//! that has been leader or candidate since that state is gone or was restarted. This looks like a power failure. (If
//! individual files are restored, the node's data directory shows it.)

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Raft, ReadPolicy};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use narun_core::ids::NodeKey;

use super::Clock;
use super::network::{Channel, Wire};
use super::store::{Log, MachineStore, Position, recover};
use super::types::{ELECTION_MIN, LogId, TypeConfig};
use super::wire::{Request, Response, decode, encode};
use crate::question::Answer;
use crate::voters::Candidate;

/// How long this voter waits for the others' responses once the members are known. Running nodes respond as soon as
/// they are connected, and no election starts earlier than this.
const CHECK_WITHIN: Duration = ELECTION_MIN;

/// How long to wait for the list of members.
const MEMBERS_WITHIN: Duration = Duration::from_secs(5);

/// How long to keep retrying nodes that have not responded: connecting over a bad link takes seconds. After that, they
/// are queried only when there are messages to or from them.
const ASKED_FOR: Duration = Duration::from_secs(60);

/// Timeout for one response. A voter responds from memory, so this only has to cover a slow connection.
const RECALLED_WITHIN: Duration = Duration::from_secs(1);

/// Delay before retrying an unreachable node, during the check and after it.
const ASK_AGAIN: Duration = Duration::from_millis(100);
const ASK_LATER: Duration = Duration::from_secs(1);

/// How long the leader may take to remove this node from the voters. That takes two entries on the disks of a majority.
const RELEASE_WITHIN: Duration = Duration::from_secs(10);

/// How often a rolled-back node requests readmission, and checks whether it is a voter again.
const RETURN_EVERY: Duration = Duration::from_millis(500);

/// The others' responses must all arrive within this time for this node to continue alone. No host changes its disk
/// that quickly.
const ALONE_WITHIN: Duration = Duration::from_secs(2);

/// How long a readmission request stays valid. A node repeats it more often than that.
const ASKED_LATELY: Duration = Duration::from_secs(15);

/// How long a leader may take to write committed entries to its own disk. It sends them to the others first.
const LED_WITHIN: Duration = Duration::from_secs(5);

/// Whether this node's disk holds everything that the node has promised.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskState {
    /// The check is in progress. The node does not participate.
    #[default]
    Unchecked,
    /// No voter knows of a promise that the disk lacks.
    Sound,
    /// The disk was rolled back to this position. The node does not participate until it is removed from the voters.
    RolledBack(Position),
    /// The node was removed from the voters at this log position (term and index), and follows the leader.
    Returning((u64, u64)),
}

/// The state of this node's disk, and what this process has seen of the others' disks.
#[derive(Default)]
pub(super) struct RollbackGuard {
    disk_state: watch::Sender<DiskState>,
    /// The latest position that each node has acknowledged to this process. That position is on its disk, so a node
    /// that comes back with less was rolled back.
    seen: Mutex<BTreeMap<NodeKey, Position>>,
    /// The position that the last leader reported as committed, and when.
    led: Mutex<Option<(NodeKey, Position, Instant)>>,
    /// Nodes that have requested readmission, and when.
    asked: Mutex<BTreeMap<NodeKey, Instant>>,
    /// Voters that have not yet reported the position that they have seen this node reach.
    unheard: Mutex<BTreeSet<NodeKey>>,
    /// Signals traffic to or from an `unheard` voter, which may therefore be reachable.
    spoken: Notify,
    /// Whether a member knows a later boot of this node.
    is_doubted: Mutex<bool>,
    woken: Notify,
}

impl RollbackGuard {
    pub(super) fn disk_state(&self) -> DiskState {
        *self.disk_state.borrow()
    }

    pub(super) fn watch(&self) -> watch::Receiver<DiskState> {
        self.disk_state.subscribe()
    }

    /// Whether this node participates as a voter or learner.
    pub(super) fn takes_part(&self) -> bool {
        matches!(self.disk_state(), DiskState::Sound | DiskState::Returning(_))
    }

    /// Whether Raft messages may be exchanged with another node.
    pub(super) fn takes_part_with(&self, other: NodeKey) -> bool {
        let is_unheard = self.unheard.lock().contains(&other);
        if is_unheard {
            self.spoken.notify_waiters();
        }
        !is_unheard && self.takes_part()
    }

    /// Records a position that another node has acknowledged.
    pub(super) fn note(&self, node: NodeKey, position: Position) {
        let mut seen = self.seen.lock();
        let known = seen.entry(node).or_default();
        *known = (*known).max(position);
    }

    /// Records a position that a leader has reported as committed. It counts only after a delay, when the leader must
    /// have it on its own disk.
    pub(super) fn note_leader(&self, leader: NodeKey, position: Position) {
        self.note(leader, Position { last: None, ..position });
        let mut led = self.led.lock();
        match *led {
            Some((node, _, since)) if node == leader && since.elapsed() < LED_WITHIN => return,
            Some((node, earlier, _)) if node == leader => self.note(node, earlier),
            _ => {}
        }
        *led = Some((leader, position, Instant::now()));
    }

    /// See [`super::Ledger::doubt`].
    pub(super) fn doubt(&self) {
        *self.is_doubted.lock() = true;
        self.woken.notify_one();
    }

    /// Serves [`Request::Recall`] and [`Request::Return`].
    pub(super) async fn answer(
        &self,
        raft: &Raft<TypeConfig, MachineStore>,
        from: NodeKey,
        request: &Request,
    ) -> Response {
        match (self.disk_state(), request) {
            // This node's own state is incomplete, so it cannot report what it has seen.
            (DiskState::RolledBack(position), _) => Response::Forgot(position),
            (_, Request::Recall) => Response::Recalled(self.seen.lock().get(&from).copied()),
            (DiskState::Unchecked, _) => {
                Response::Refused("this node has not finished its own rollback check".to_owned())
            }
            (DiskState::Sound | DiskState::Returning(_), _) => self.release(raft, from).await,
        }
    }

    /// Removes a rolled-back node from the voters, if this node is the leader.
    async fn release(&self, raft: &Raft<TypeConfig, MachineStore>, from: NodeKey) -> Response {
        let GroupView { voters, leader, is_member, is_leader, applied, .. } = GroupView::of(raft);
        if !is_leader {
            if !is_member || voters.iter().all(|voter| *voter == from) {
                return Response::Outside;
            }
            self.asked.lock().insert(from, Instant::now());
            self.woken.notify_one();
            return Response::Answered(Answer::NotLeader { leader });
        }
        if raft.get_read_log_id(ReadPolicy::LeaseRead).await.is_err() {
            self.asked.lock().insert(from, Instant::now());
            self.woken.notify_one();
            return Response::Answered(Answer::NotLeader { leader: None });
        }
        self.asked.lock().remove(&from);
        if !voters.contains(&from) {
            return Response::Released(applied);
        }
        let without = raft.change_membership(ChangeMembers::RemoveVoters([from].into()), false);
        match timeout(RELEASE_WITHIN, without).await {
            Ok(Ok(written)) => {
                tracing::warn!(node = %from.short(), "the disk of a ledger voter was rolled back; removed the voter so that it can rejoin");
                Response::Released(place(&written.log_id))
            }
            Ok(Err(error)) => Response::Refused(error.to_string()),
            Err(_) => Response::Refused("timed out waiting for a majority".to_owned()),
        }
    }
}

/// The group as this node sees it.
struct GroupView {
    voters: BTreeSet<NodeKey>,
    leader: Option<NodeKey>,
    is_member: bool,
    is_leader: bool,
    /// The log position of the current set of voters.
    since: (u64, u64),
    applied: (u64, u64),
}

/// Term and index.
fn place(log_id: &LogId) -> (u64, u64) {
    (*log_id.leader_id, log_id.index)
}

impl GroupView {
    fn of(raft: &Raft<TypeConfig, MachineStore>) -> Self {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Self {
            voters: membership.voter_ids().collect(),
            leader: metrics.current_leader,
            is_member: membership.get_node(&metrics.id).is_some(),
            is_leader: metrics.state.is_leader(),
            since: metrics.membership_config.log_id().as_ref().map(place).unwrap_or_default(),
            applied: metrics.last_applied.as_ref().map(place).unwrap_or_default(),
        }
    }
}

/// The task that checks the disk while the ledger runs.
pub(super) struct RollbackCheck {
    pub(super) own: NodeKey,
    pub(super) guard: Arc<RollbackGuard>,
    pub(super) raft: Raft<TypeConfig, MachineStore>,
    pub(super) log: Log,
    pub(super) machines: MachineStore,
    pub(super) wire: Arc<dyn Wire>,
    pub(super) members: watch::Receiver<Arc<[Candidate]>>,
    pub(super) clock: Clock,
    pub(super) end: CancellationToken,
}

/// The other nodes' response to a rolled-back node.
enum ReturnAnswer {
    /// The node was removed from the voters at this log position.
    Released((u64, u64)),
    /// No other node has a group or a later state.
    Alone,
    /// Inconclusive.
    Wait,
}

impl RollbackCheck {
    /// Decides immediately if there are no other voters. Must be called before the ledger is used.
    pub(super) fn begin(&self) {
        if self.log.is_rolled_back() {
            self.take_no_part();
        } else if self.other_voters().is_empty() {
            self.take_part();
        }
    }

    /// Runs until `end`, or until the disk fails, which Raft notices itself.
    pub(super) async fn run(self) {
        let end = self.end.clone();
        tokio::select! {
            biased;
            () = end.cancelled() => {}
            result = self.look_after() => if let Err(error) = result {
                tracing::debug!(%error, "the ledger's rollback check has stopped");
            }
        }
    }

    async fn look_after(&self) -> io::Result<()> {
        loop {
            match self.guard.disk_state() {
                DiskState::Unchecked => {
                    self.know_members().await;
                    *self.guard.unheard.lock() = self.other_voters();
                    if timeout(CHECK_WITHIN, self.has_forgotten()).await == Ok(true) {
                        self.forget().await?;
                    } else {
                        self.take_part();
                    }
                }
                DiskState::Sound => tokio::select! {
                    biased;
                    () = self.guard.woken.notified() => {
                        if std::mem::take(&mut *self.guard.is_doubted.lock()) {
                            self.forget().await?;
                        } else if self.is_left_alone().await {
                            self.begin_alone().await?;
                        }
                    }
                    true = self.has_forgotten() => self.forget().await?,
                },
                DiskState::RolledBack(position) => match self.ask_to_return(position).await {
                    ReturnAnswer::Released(at) => drop(self.guard.disk_state.send_replace(DiskState::Returning(at))),
                    ReturnAnswer::Alone => self.begin_alone().await?,
                    ReturnAnswer::Wait => sleep(RETURN_EVERY).await,
                },
                DiskState::Returning(released) => {
                    sleep(RETURN_EVERY).await;
                    if self.has_returned(released) {
                        self.log.mark_rolled_back(false).await?;
                        tracing::info!("this node has caught up and votes in the ledger again");
                        self.take_part();
                    }
                }
            }
        }
    }

    fn take_part(&self) {
        self.raft.runtime_config().elect(true);
        self.raft.runtime_config().heartbeat(true);
        self.guard.disk_state.send_replace(DiskState::Sound);
    }

    fn take_no_part(&self) {
        self.raft.runtime_config().elect(false);
        // If this node is the leader, the others must elect a new one.
        self.raft.runtime_config().heartbeat(false);
        self.guard.unheard.lock().clear();
        self.guard.disk_state.send_replace(DiskState::RolledBack(self.log.position()));
    }

    async fn forget(&self) -> io::Result<()> {
        tracing::warn!(
            "this node's disk was rolled back to an earlier state and has lost votes and acknowledged entries; the node stays out of the \
             ledger until the other voters readmit it"
        );
        self.take_no_part();
        self.log.mark_rolled_back(true).await
    }

    /// Reads from storage, because Raft's metrics lag.
    fn other_voters(&self) -> BTreeSet<NodeKey> {
        let applied = self.machines.applied().membership.clone();
        let logged = self.log.membership().filter(|logged| logged.log_id() > applied.log_id());
        let membership = logged.unwrap_or(applied);
        membership.membership().voter_ids().filter(|voter| *voter != self.own).collect()
    }

    /// Waits for the list of members. Without it, no member can be contacted.
    async fn know_members(&self) {
        let mut members = self.members.clone();
        // After the timeout, the check continues without the list.
        let _ = timeout(MEMBERS_WITHIN, members.wait_for(|members| !members.is_empty())).await;
    }

    /// Whether another voter has seen this node at a later position than its disk has. Everything that this process has
    /// acknowledged is on that disk.
    async fn has_forgotten(&self) -> bool {
        let unheard = self.guard.unheard.lock().clone();
        let mut answers: FuturesUnordered<_> = unheard.into_iter().map(|voter| self.recalled_by(voter)).collect();
        while let Some((voter, seen)) = answers.next().await {
            if seen.is_some_and(|seen| seen > self.log.position()) {
                return true;
            }
            self.guard.unheard.lock().remove(&voter);
        }
        false
    }

    /// The latest position that a voter has seen this node reach. `None` if the voter does not know.
    async fn recalled_by(&self, voter: NodeKey) -> (NodeKey, Option<Position>) {
        let began = Instant::now();
        loop {
            match self.wire.ask(voter, Channel::Question, encode(&Request::Recall), RECALLED_WITHIN).await {
                // An older version does not know the request.
                Ok(answer) => {
                    let seen = if let Ok(Response::Recalled(seen)) = decode(&answer) { seen } else { None };
                    return (voter, seen);
                }
                Err(_) => {
                    let (age, spoken) = (began.elapsed(), self.guard.spoken.notified());
                    if age < ASKED_FOR {
                        let _ = timeout(if age < CHECK_WITHIN { ASK_AGAIN } else { ASK_LATER }, spoken).await;
                    } else {
                        spoken.await;
                    }
                }
            }
        }
    }

    /// Queries all members, because any of them may be the leader.
    async fn ask_to_return(&self, own: Position) -> ReturnAnswer {
        let began = Instant::now();
        let members = self.members.borrow().clone();
        if members.is_empty() {
            return ReturnAnswer::Wait;
        }
        let others = members.iter().map(|member| member.node).filter(|member| *member != self.own);
        let ask = |to| async move {
            let answer = self.wire.ask(to, Channel::Question, encode(&Request::Return), RELEASE_WITHIN).await;
            (to, answer.ok().and_then(|answer| decode(&answer).ok()))
        };
        let mut answers: FuturesUnordered<_> = others.map(ask).collect();
        let mut is_alone = true;
        while let Some((from, answer)) = answers.next().await {
            is_alone &= match answer {
                Some(Response::Released(at)) => return ReturnAnswer::Released(at),
                Some(Response::Outside) => true,
                // Of several rolled-back nodes, the one with the latest position continues.
                Some(Response::Forgot(theirs)) => (theirs, from) < (own, self.own),
                _ => false,
            };
        }
        // Older responses may be outdated.
        if is_alone && began.elapsed() < ALONE_WITHIN { ReturnAnswer::Alone } else { ReturnAnswer::Wait }
    }

    /// Whether all other voters were rolled back, so that only this node has intact state. They must have requested
    /// readmission recently, and must confirm their state again.
    async fn is_left_alone(&self) -> bool {
        let (others, began, position) = (self.other_voters(), Instant::now(), self.log.position());
        let have_asked = {
            let mut asked = self.guard.asked.lock();
            asked.retain(|_, at| at.elapsed() < ASKED_LATELY);
            !others.is_empty() && others.iter().all(|voter| asked.contains_key(voter))
        };
        if !have_asked {
            return false;
        }
        for voter in others {
            let answer = self.wire.ask(voter, Channel::Question, encode(&Request::Recall), RECALLED_WITHIN).await;
            let answer = answer.ok().and_then(|answer| decode(&answer).ok());
            if !matches!(answer, Some(Response::Forgot(_))) {
                return false;
            }
        }
        // If one of them had rejoined in the meantime, this node would have acknowledged new entries.
        began.elapsed() < ALONE_WITHIN && self.log.position() == position
    }

    /// Makes this node the only voter of a group that continues from its disk, as `narun ledger recover` does. The
    /// others rejoin it. Slots up to the current time are skipped because they may have run, and later fences are
    /// greater than all earlier ones.
    async fn begin_alone(&self) -> io::Result<()> {
        let now = (self.clock)().wall;
        let (vote, snapshot) = recover::alone(&self.log, &self.machines, self.own, now);
        self.raft.install_full_snapshot(vote, snapshot).await.map_err(|error| io::Error::other(error.to_string()))?;
        self.log.mark_rolled_back(false).await?;
        self.guard.asked.lock().clear();
        tracing::warn!(
            "the ledger continues from an earlier state of this node's disk: cron slots up to now are not run again, and all new fences are \
             greater than the earlier ones"
        );
        self.take_part();
        Ok(())
    }

    /// Whether the group has made this node a voter again since it was removed.
    fn has_returned(&self, released: (u64, u64)) -> bool {
        let group = GroupView::of(&self.raft);
        group.since > released && group.voters.contains(&self.own)
    }
}
