//! Runs the ledger on openraft, over the mesh and redb. Shell.
//!
//! Every node runs this. A node that is neither voter nor learner has an empty log and sends its requests to the
//! voters. All requests go through [`Ledger`] and are served locally, by the leader, or by a voter that forwards them
//! to the leader.
//!
//! One request never causes two proposals. If a command may have been proposed and no result arrives, the response is
//! [`Answer::Unknown`], and the requesting node reads the ledger to learn the outcome.
//!
//! Tasks: openraft's own; `leader_task`, which ends with [`Running`]; `rollback`, which checks this node's disk;
//! `succession`, which replaces a leader that is down; and one for each voter change (`voter_changes`). All of them
//! draw their random numbers in a [`runtime::scope`].

mod confirmations;
#[cfg(any(test, feature = "testing"))]
pub mod fabric;
mod forms;
#[cfg(any(test, feature = "testing"))]
pub mod gate;
mod leader_task;
pub mod network;
mod ordered;
pub mod rollback;
mod routes;
pub mod runtime;
mod serve;
mod slow_clock;
mod slowness;
pub mod store;
pub mod streams;
mod succession;
mod timing;
pub mod types;
mod validate;
mod voter_changes;
pub mod wire;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use narun_core::ids::NodeKey;
use narun_core::time::Now;

use crate::command::CronKey;
use crate::leader::Wants;
use crate::question::{Account, Answer, LedgerStatus, Question};
use crate::voters::Candidate;
use confirmations::Confirmations;
use leader_task::{LeaderTask, Submission, SubmissionResult};
use network::{Broken, Channel, Network, Wire};
use parking_lot::{Mutex, MutexGuard};
use rollback::{DiskState, RollbackCheck, RollbackGuard};
use routes::{Routes, Tried};
use runtime::scope;
use serve::RaftServer;
use store::{Log, MachineStore};
use succession::Succession;
use timing::{AdaptiveWire, Timing};
use types::TypeConfig;
use wire::{QUESTION_LEN_MAX, Request, Response};

pub use wire::understands;

/// How long a request looks for a leader before failing: longer than an election takes.
pub const ASK_WITHIN: Duration = Duration::from_secs(5);

/// How long the leader waits for a majority to write a command to their disks.
const COMMIT_WITHIN: Duration = Duration::from_secs(2);

/// How long another node may take to respond. It may have to forward the request to the leader.
const ANSWER_WITHIN: Duration = Duration::from_millis(2_500);

/// Timeout for session renewals: half the session's TTL, which leaves time to try another node. That node may reach the
/// leader when this one cannot.
const RENEWED_WITHIN: Duration = Duration::from_secs(1);

/// How long a voter that forwards a renewal waits for the leader. The voter must respond before the requester's
/// timeout, or the requester would consider it unreachable.
const HANDED_ON_WITHIN: Duration = Duration::from_millis(500);

/// How long a request waits for a change. The caller then sends the next request.
pub const AWAITED_WITHIN: Duration = Duration::from_secs(20);

/// Delay between two attempts of a request.
const PAUSE: Duration = Duration::from_millis(50);

/// During an outage, the delay for each member after all voters have been tried. The requests of a large cluster would
/// otherwise keep the voters from electing a leader.
const OUTAGE_PAUSE_OF_ONE: Duration = Duration::from_millis(4);

/// The limit of that delay: a new leader must be found before it ends the sessions.
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long to look for a newer response after a stale one. A voter that was replaced while it was offline receives no
/// more changes, and does not know it.
const NEWER_WITHIN: Duration = Duration::from_secs(1);

/// After this long without a leader, the voters may differ from those that this node knows. An election takes a second
/// or two.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

/// Capacity of the leader task's request queue. The task never waits for a commit, so a full queue takes a few
/// milliseconds.
const SUBMISSIONS_MAX: usize = 4_096;

/// Both clocks of this host.
pub type Clock = Arc<dyn Fn() -> Now + Send + Sync>;

#[derive(Clone, Debug)]
pub struct Settings {
    pub own: NodeKey,
    /// The seed of openraft's random numbers: different at each startup, or set by a simulator.
    pub seed: u64,
    /// See [`types::SNAPSHOT_EVERY`].
    pub snapshot_every: u64,
    /// See [`types::ENTRIES_KEPT`].
    pub entries_kept: u64,
}

impl Settings {
    /// The production settings.
    pub fn new(own: NodeKey, seed: u64) -> Self {
        Self { own, seed, snapshot_every: types::SNAPSHOT_EVERY, entries_kept: types::ENTRIES_KEPT }
    }
}

/// The ledger cannot continue, most likely because its disk failed. The node must stop too, because it does not know
/// what it has promised.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the ledger has stopped: {0}")]
pub struct Stopped(pub String);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot create the ledger on this node: {0}")]
pub struct NotFounded(String);

/// A handle to this node's ledger. Dropping the last handle closes the database.
#[derive(Clone)]
pub struct Ledger {
    shared: Arc<Shared>,
}

struct Shared {
    own: NodeKey,
    seed: u64,
    clock: Clock,
    raft: Raft<TypeConfig, MachineStore>,
    machines: MachineStore,
    server: Arc<RaftServer>,
    guard: Arc<RollbackGuard>,
    /// For requests that are safe to repeat.
    wire: Arc<dyn Wire>,
    /// For proposals, and for requests whose responses are held back on purpose.
    plain_wire: Arc<dyn Wire>,
    timing: Arc<Timing>,
    submissions: mpsc::Sender<Submission>,
    wants: watch::Sender<Arc<Wants>>,
    members: watch::Sender<Arc<[Candidate]>>,
    status: watch::Receiver<LedgerStatus>,
    routes: Mutex<Routes>,
    /// See [`Succession::down`].
    leader_down: watch::Sender<Option<NodeKey>>,
}

/// The running ledger. It must be stopped explicitly: dropping it leaves openraft running.
pub struct Running {
    raft: Raft<TypeConfig, MachineStore>,
    leader_task: JoinHandle<Result<(), Stopped>>,
    end: CancellationToken,
}

impl Running {
    /// Waits until the ledger is stopped or fails. Cancel safe.
    pub async fn ended(&mut self) -> Result<(), Stopped> {
        (&mut self.leader_task).await.unwrap_or_else(|error| Err(Stopped(error.to_string())))
    }

    /// Stops the ledger. Everything that was acknowledged is on disk.
    pub async fn stop(self) {
        self.end.cancel();
        // Fails if openraft has panicked, which has already been reported.
        let _ = self.raft.shutdown().await;
        // If the task has finished, [`Running::ended`] has taken its result.
        if !self.leader_task.is_finished() {
            let _ = self.leader_task.await;
        }
    }
}

impl Ledger {
    /// Starts this node's ledger over an open database.
    pub async fn start(
        settings: Settings,
        (log, machines): (Log, MachineStore),
        wire: Arc<dyn Wire>,
        clock: Clock,
    ) -> Result<(Self, Running), Stopped> {
        let stopped = |error: &dyn std::fmt::Display| Stopped(error.to_string());
        let Settings { own, seed, snapshot_every, entries_kept } = settings;
        let config = types::config(snapshot_every, entries_kept).validate().map_err(|error| stopped(&error))?;
        let guard = Arc::new(RollbackGuard::default());
        let (timing, plain_wire) = (Arc::new(Timing::default()), wire.clone());
        let wire: Arc<dyn Wire> = Arc::new(AdaptiveWire { wire, timing: timing.clone() });
        let (confirmations, confirmed) = watch::channel(Confirmations::default());
        let network = Network { wire: wire.clone(), guard: guard.clone(), timing: timing.clone(), confirmations };
        let held = log.clone();
        let raft = Raft::new(own, Arc::new(config), network, log, machines.clone());
        let raft = timing.clock().scope(scope(seed, raft)).await;
        let raft = raft.map_err(|error| stopped(&error))?;
        let (submissions, submitted) = mpsc::channel(SUBMISSIONS_MAX);
        let (wants, wanted) = watch::channel(Arc::default());
        let (members, known) = watch::channel(Arc::from([]));
        let (status, stands) = watch::channel(LedgerStatus::default());
        let end = CancellationToken::new();
        let server = Arc::new(RaftServer::new(raft.clone(), clock.clone(), guard.clone(), timing.clone()));
        let check = RollbackCheck {
            own,
            guard: guard.clone(),
            raft: raft.clone(),
            log: held,
            machines: machines.clone(),
            wire: wire.clone(),
            members: known.clone(),
            clock: clock.clone(),
            end: end.clone(),
        };
        check.begin();
        runtime::spawn(scope(seed ^ 1, check.run()));
        let (leader_down, down) = watch::channel(None);
        let succession = Succession {
            own,
            raft: raft.clone(),
            server: server.clone(),
            guard: guard.clone(),
            timing: timing.clone(),
            down,
        };
        runtime::spawn(scope(seed ^ 2, succession.run(end.clone())));
        let task = LeaderTask {
            own,
            raft: raft.clone(),
            machines: machines.clone(),
            server: server.clone(),
            guard: guard.clone(),
            clock: clock.clone(),
            wire: wire.clone(),
            timing: timing.clone(),
            confirmations: confirmed,
            submissions: submitted,
            wants: wanted,
            members: known,
            status,
            end: end.clone(),
        };
        let running = Running { raft: raft.clone(), leader_task: runtime::spawn(scope(!seed, task.run())), end };
        let shared = Shared {
            own,
            seed,
            clock,
            raft,
            machines,
            server,
            guard,
            wire,
            plain_wire,
            timing,
            submissions,
            wants,
            members,
            status: stands,
            routes: Mutex::default(),
            leader_down,
        };
        Ok((Self { shared: Arc::new(shared) }, running))
    }

    /// Creates a ledger with this node as its only voter. Only the founder of a cluster does this, once: a second
    /// ledger would never merge with the first.
    pub async fn found(&self) -> Result<(), NotFounded> {
        if self.shared.guard.disk_state() != DiskState::Sound {
            return Err(NotFounded("its disk has not passed the rollback check".to_owned()));
        }
        let alone = BTreeMap::from([(self.shared.own, ())]);
        let founded = scope(self.shared.seed, self.shared.raft.initialize(alone)).await;
        founded.map_err(|error| NotFounded(error.to_string()))
    }

    /// Sets the desired lease holders. Every node needs them, because any node may become leader.
    pub fn wants(&self, wants: Arc<Wants>) {
        self.shared.wants.send_replace(wants);
    }

    /// Sets the members that are not removed, with their health.
    pub fn members(&self, members: Arc<[Candidate]>) {
        self.shared.members.send_replace(members);
    }

    /// The voters and the leader, as this node sees them.
    pub fn status(&self) -> watch::Receiver<LedgerStatus> {
        self.shared.status.clone()
    }

    /// Whether this node's disk was rolled back.
    pub fn disk_state(&self) -> watch::Receiver<DiskState> {
        self.shared.guard.watch()
    }

    /// Reports that the members know a later boot of this node than its disk does, so the disk was rolled back.
    pub fn doubt(&self) {
        self.shared.guard.doubt();
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn machine(&self) -> crate::machine::Machine {
        self.shared.machines.applied().machine.clone()
    }

    /// Sends a request with a timeout of [`ASK_WITHIN`].
    pub async fn ask(&self, question: Question) -> Answer {
        self.ask_within(question, ASK_WITHIN).await
    }

    /// Tries one node after another until one responds or the timeout expires. [`Answer::NotLeader`] means that nothing
    /// was done.
    pub async fn ask_within(&self, question: Question, within: Duration) -> Answer {
        let deadline = Instant::now() + within;
        scope(self.shared.seed, self.shared.ask_round(&question, deadline)).await
    }

    /// Serves another node's request. The transport has authenticated the node as a member.
    pub async fn serve(&self, from: NodeKey, request: &[u8]) -> Vec<u8> {
        let response = match wire::decode(request) {
            Ok(Request::Ask { .. }) if request.len() > QUESTION_LEN_MAX => Response::Refused(format!(
                "request of {} bytes is too large: the limit is {QUESTION_LEN_MAX}",
                request.len()
            )),
            Ok(Request::Ask { question, by }) => {
                Response::Answered(scope(self.shared.seed, self.shared.answer(from, &question, by)).await)
            }
            Ok(request @ (Request::Recall | Request::Return)) => {
                scope(self.shared.seed, self.shared.guard.answer(&self.shared.raft, from, &request)).await
            }
            Ok(request) => scope(self.shared.seed, self.shared.server.answer(from, request)).await,
            Err(error) => Response::Refused(format!("cannot decode the request: {error}")),
        };
        wire::encode(&response)
    }
}

/// Queries a member for the voters and the leader, for a node whose own ledger is not running. `None` if the member is
/// not in the group.
pub async fn status_of(wire: &dyn Wire, member: NodeKey, within: Duration) -> Result<Option<LedgerStatus>, Broken> {
    let request = wire::encode(&Request::Ask { question: Question::Status, by: None });
    let response = wire.ask(member, Channel::Question, request, within).await?;
    match wire::decode(&response) {
        Ok(Response::Answered(Answer::Status(status))) => Ok(Some(status)),
        Ok(_) => Ok(None),
        Err(error) => Err(Broken::Lost(error.to_string())),
    }
}

/// Keeps the newer of two stale responses, and limits the time left to find a current one.
fn keep_newer(old: &mut Option<Answer>, answer: Answer, deadline: &mut Instant) {
    if old.is_none() {
        *deadline = (*deadline).min(Instant::now() + NEWER_WITHIN);
    }
    if old.as_ref().is_none_or(|old| old.knows_up_to() < answer.knows_up_to()) {
        *old = Some(answer);
    }
}

/// The response to a request for a change that was still open at its deadline. The other node was right to hold it
/// back, so it must not count as unresponsive.
fn unchanged_until(deadline: Instant, question: &Question, answered: &Result<Answer, Broken>) -> Option<Answer> {
    let Question::Await { since, .. } = question else { return None };
    (matches!(answered, Err(Broken::Lost(_))) && Instant::now() >= deadline).then_some(Answer::Changed(*since))
}

/// The request must go to the leader, if one is known.
struct AskLeader(Option<NodeKey>);

impl Shared {
    async fn ask_round(&self, question: &Question, mut deadline: Instant) -> Answer {
        let (mut tried, mut old) = (Tried::default(), None);
        loop {
            let (question, believed) = (&self.with_current_time(question), self.leader());
            let leader = match self.answer_here(self.own, question, deadline).await {
                Ok(answer) if !answer.is_old() => {
                    self.routes().served();
                    return answer;
                }
                Ok(answer) => {
                    keep_newer(&mut old, answer, &mut deadline);
                    None
                }
                Err(AskLeader(leader)) => leader.filter(|leader| *leader != self.own),
            };
            let others = self.others(leader);
            // A node whose requests are forwarded finds out with the status whether the leader is in reach. A renewal
            // cannot afford the timeout.
            let probed = || self.reported_voters().first().copied().filter(|_| matches!(question, Question::Status));
            let first = leader.or_else(probed).filter(|first| *first != self.own);
            let target = self.routes().next(&mut tried, first, &others, Instant::now());
            if let Some(to) = target {
                let answered = self.ask_node(to, question, None, deadline);
                let answered = match question {
                    // These are safe to repeat, so switch to a new leader immediately.
                    Question::Renew { .. } | Question::Await { .. } => tokio::select! {
                        biased;
                        answered = answered => answered,
                        () = self.another_leads(believed) => continue,
                    },
                    _ => answered.await,
                };
                if let Some(answer) = unchanged_until(deadline, question, &answered) {
                    return answer;
                }
                match self.take_answer(to, answered, question, &mut tried) {
                    Some(answer) if answer.is_old() => keep_newer(&mut old, answer, &mut deadline),
                    Some(answer) => {
                        self.routes().served();
                        return answer;
                    }
                    None => {}
                }
            }
            if Instant::now() + PAUSE >= deadline {
                return old.unwrap_or(Answer::NotLeader { leader });
            }
            let left = deadline.saturating_duration_since(Instant::now());
            tokio::time::sleep(self.pause_after(&tried).min(left / 2).max(PAUSE)).await;
        }
    }

    fn pause_after(&self, tried: &Tried) -> Duration {
        let members = u32::try_from(self.members.borrow().len()).unwrap_or(u32::MAX);
        let is_outage = self.routes().failed(tried, Instant::now());
        if is_outage && !self.is_in_group(&self.own) {
            OUTAGE_PAUSE_OF_ONE.saturating_mul(members).clamp(PAUSE, OUTAGE_PAUSE_MAX)
        } else {
            PAUSE
        }
    }

    /// Updates the routes from a node's reply. Returns the response to the request, if the reply has one.
    fn take_answer(
        &self,
        from: NodeKey,
        answered: Result<Answer, Broken>,
        question: &Question,
        tried: &mut Tried,
    ) -> Option<Answer> {
        let mut routes = self.routes();
        // Finding out that a node is unreachable can take as long as a timeout, so it counts the same.
        routes.note(from, answered.is_ok(), Instant::now());
        match answered {
            Ok(Answer::NotLeader { leader }) => {
                let leader = leader.filter(|leader| ![from, self.own].contains(leader));
                leader.into_iter().for_each(|leader| tried.told(leader));
                routes.remember(leader);
                None
            }
            Ok(answer) => {
                if let Answer::Status(status) = &answer {
                    routes.learn(status, Instant::now());
                }
                routes.remember(Some(from).filter(|_| !answer.is_old()));
                Some(answer)
            }
            Err(broken) => {
                routes.remember(None);
                let is_in_doubt = matches!((broken, question), (Broken::Lost(_), Question::Propose(_)));
                is_in_doubt.then_some(Answer::Unknown)
            }
        }
    }

    /// Refreshes the time in a renewal. A clock is judged by when its reading arrives, and would look slow after
    /// waiting for an election.
    fn with_current_time(&self, question: &Question) -> Question {
        match question {
            Question::Renew { session, known, offer, .. } => {
                Question::Renew { session: *session, known: *known, wall: (self.clock)().wall, offer: offer.clone() }
            }
            other => other.clone(),
        }
    }

    /// Serves another node's request, or forwards it to the leader. `by` is the original requester of a forwarded
    /// request.
    async fn answer(&self, from: NodeKey, question: &Question, by: Option<NodeKey>) -> Answer {
        let within = if matches!(question, Question::Await { .. }) { AWAITED_WITHIN } else { self.commit_within() };
        let deadline = Instant::now() + within;
        // Only voters and learners may forward requests.
        if by.is_some() && !self.is_in_group(&from) {
            return Answer::NotAllowed;
        }
        match self.answer_here(by.unwrap_or(from), question, deadline).await {
            Ok(answer) => answer,
            Err(AskLeader(Some(leader))) if by.is_none() && leader != self.own && leader != from => {
                let answered = self.ask_node(leader, question, Some(from), deadline).await;
                match unchanged_until(deadline, question, &answered).map_or(answered, Ok) {
                    // This node was replaced while it was offline and may not forward requests. The requester must
                    // contact the leader directly.
                    Ok(Answer::NotAllowed) => Answer::NotLeader { leader: Some(leader) },
                    Ok(answer) => answer,
                    Err(Broken::Lost(_)) if matches!(question, Question::Propose(_)) => Answer::Unknown,
                    Err(Broken::Lost(_) | Broken::Unreached(_) | Broken::Down(_)) => Answer::NotLeader { leader: None },
                }
            }
            Err(AskLeader(leader)) => {
                Answer::NotLeader { leader: leader.or_else(|| self.reported_voters().first().copied()) }
            }
        }
    }

    /// Serves a request locally, if possible.
    async fn answer_here(&self, asker: NodeKey, question: &Question, deadline: Instant) -> Result<Answer, AskLeader> {
        match question {
            Question::History { cron_job } if self.is_in_group(&self.own) => {
                return match self.account(cron_job) {
                    // Another voter may know the cron job.
                    None if !self.is_current() => Err(AskLeader(None)),
                    account => Ok(Answer::History(account)),
                };
            }
            Question::Status if self.is_in_group(&self.own) => {
                return Ok(Answer::Status(self.status.borrow().clone()));
            }
            Question::Failed if self.is_in_group(&self.own) => {
                return Ok(Answer::Failed(self.machines.applied().machine.failed()));
            }
            Question::Happened { since } if self.is_in_group(&self.own) && self.is_current() => {
                return Ok(Answer::Happened(self.machines.applied().machine.happened(*since)));
            }
            Question::History { .. } | Question::Status | Question::Failed | Question::Happened { .. } => {
                return Err(AskLeader(self.leader()));
            }
            Question::Await { watched, since } => {
                // Only the leader knows of all changes.
                let mut answer = self.submit(asker, question, deadline).await?;
                let mut news = self.machines.news();
                while matches!(answer, Answer::Changed(at) if at <= *since) {
                    answer = Answer::Changed(self.machines.applied().machine.last_change(&asker, watched));
                    let is_over = matches!(answer, Answer::Changed(at) if at > *since);
                    if is_over || !matches!(timeout_at(deadline, news.changed()).await, Ok(Ok(()))) {
                        break;
                    }
                    news.borrow_and_update();
                }
                return Ok(answer);
            }
            Question::Propose(_)
            | Question::Renew { .. }
            | Question::Jobs(_)
            | Question::Queues
            | Question::WorkflowRuns(_)
            | Question::Survey(_)
            | Question::States(_)
            | Question::Absent(_) => {}
        }
        self.submit(asker, question, deadline).await
    }

    /// Sends a request to this node's leader task.
    async fn submit(&self, asker: NodeKey, question: &Question, deadline: Instant) -> Result<Answer, AskLeader> {
        let (result, said) = oneshot::channel();
        let submission = Submission { asker, question: question.clone(), result };
        let submitted = timeout_at(deadline, async {
            self.submissions.send(submission).await.ok()?;
            said.await.ok()
        });
        // No reply means that the leader task has ended or is overloaded. It may still propose the command.
        match submitted.await.ok().flatten() {
            Some(SubmissionResult::Answered(answer)) => Ok(answer),
            Some(SubmissionResult::Proposed(proposed)) => self.applied(proposed, deadline).await,
            Some(SubmissionResult::NotLeading) => Err(AskLeader(self.leader())),
            None if matches!(question, Question::Propose(_)) => Ok(Answer::Unknown),
            None => Err(AskLeader(self.leader())),
        }
    }

    fn commit_within(&self) -> Duration {
        COMMIT_WITHIN * self.timing.stretch()
    }

    /// Waits for the result of a proposal.
    async fn applied(&self, proposed: leader_task::Proposed, deadline: Instant) -> Result<Answer, AskLeader> {
        let deadline = deadline.min(Instant::now() + self.commit_within());
        match timeout_at(deadline, proposed).await {
            Ok(Ok(Ok(applied))) => Ok(Answer::Applied { index: applied.log_id.index, reply: applied.data }),
            // Only this error means that the command is not in the log.
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => Err(AskLeader(to.leader_id)),
            Ok(Ok(Err(_)) | Err(_)) | Err(_) => Ok(Answer::Unknown),
        }
    }

    async fn ask_node(
        &self,
        to: NodeKey,
        question: &Question,
        by: Option<NodeKey>,
        deadline: Instant,
    ) -> Result<Answer, Broken> {
        let request = wire::encode(&Request::Ask { question: question.clone(), by });
        let response = if matches!(question, Question::Propose(_) | Question::Await { .. }) {
            let held = if matches!(question, Question::Await { .. }) { AWAITED_WITHIN } else { Duration::ZERO };
            let within = held + self.timing.stretched(to, Channel::Question, ANSWER_WITHIN);
            let within = within.min(deadline.saturating_duration_since(Instant::now()));
            self.plain_wire.ask(to, Channel::Question, request, within).await
        } else {
            let usual = if by.is_some() { HANDED_ON_WITHIN } else { RENEWED_WITHIN };
            let response = timeout_at(deadline, self.wire.ask(to, Channel::Question, request, usual)).await;
            response.unwrap_or_else(|_| Err(Broken::Lost("the request's deadline has passed".to_owned())))
        };
        if matches!(response, Err(Broken::Down(_))) && self.leader() == Some(to) {
            self.leader_down.send_replace(Some(to));
        }
        match wire::decode(&response?) {
            Ok(Response::Answered(answer)) => Ok(answer),
            Ok(Response::Refused(cause)) => Err(Broken::Unreached(cause)),
            Ok(other) => Err(Broken::Lost(format!("unexpected response to a request: {other:?}"))),
            Err(error) => Err(Broken::Lost(error.to_string())),
        }
    }

    /// A cron job's state and history, with the time up to which this voter knows it.
    fn account(&self, cron_job: &CronKey) -> Option<Account> {
        let applied = self.machines.applied();
        let account = applied.machine.account(cron_job)?;
        let as_of = || self.server.heard_at().unwrap_or(applied.machine.wall());
        Some(Account { as_of: (!self.is_current()).then(as_of), ..account })
    }

    /// Whether this voter leads or is in contact with a leader, and has applied an entry of the current term, so that
    /// it knows all earlier decisions.
    fn is_current(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_up_to_date = metrics.last_applied.is_some_and(|last| *last.leader_id == metrics.current_term);
        is_up_to_date && (self.status.borrow().leader == Some(self.own) || self.server.hears_leader())
    }

    fn leader(&self) -> Option<NodeKey> {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().current_leader
    }

    /// Whether a node is a voter or learner, as far as this node knows.
    fn is_in_group(&self, node: &NodeKey) -> bool {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.get_node(node).is_some()
    }

    /// Nodes to try besides the leader: the other voters and, if there are none or they may be outdated, the members
    /// that are up. In a large cluster, trying a member costs a new connection.
    fn others(&self, leader: Option<NodeKey>) -> Vec<NodeKey> {
        let is_other = |node: &NodeKey| *node != self.own;
        let mut reported: Vec<NodeKey> = self.reported_voters().into_iter().filter(is_other).collect();
        let is_outside = !self.is_in_group(&self.own);
        let metrics = self.raft.metrics();
        let voters: Vec<NodeKey> = metrics.borrow_watched().membership_config.membership().voter_ids().collect();
        let members = self.members.borrow();
        let is_up = |node: &NodeKey| members.iter().any(|one| one.node == *node && one.down_for.is_none());
        if is_outside && !reported.iter().any(is_up) {
            // After a restart of the whole cluster, no other member could name the voters.
            reported = members.iter().filter(|one| one.reports_vote).map(|one| one.node).filter(is_other).collect();
        }
        let is_reported = reported.iter().any(is_up);
        let mut others = if is_reported { reported } else { voters.into_iter().filter(is_other).collect() };
        // Trying a node that is down costs a timeout.
        others.sort_by_key(|node| !is_up(node));
        if is_reported || (others.iter().any(|voter| Some(*voter) != leader) && !self.is_cut_off()) {
            return others;
        }
        let is_more = |one: &&Candidate| one.down_for.is_none() && is_other(&one.node) && !others.contains(&one.node);
        let mut more: Vec<&Candidate> = members.iter().filter(is_more).collect();
        // A request has time for a few dozen members. Each node starts after its own key, so that every one is asked.
        more.sort_by_key(|one| (!one.reports_vote, one.node < self.own));
        others.extend(more.into_iter().map(|one| one.node));
        others
    }

    /// For a node outside the group, the voters that other nodes have reported recently, starting with the leader.
    fn reported_voters(&self) -> Vec<NodeKey> {
        if self.is_in_group(&self.own) { Vec::new() } else { self.routes().voters(Instant::now()).to_vec() }
    }

    /// Whether this node has been without a leader for so long that its list of voters may be outdated.
    fn is_cut_off(&self) -> bool {
        self.status.borrow().leader != Some(self.own) && self.server.is_silent_for(CUT_OFF_AFTER)
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock()
    }

    /// Waits until this node knows of another leader.
    async fn another_leads(&self, than: Option<NodeKey>) {
        let mut metrics = self.raft.metrics();
        let is_other = |leader: Option<NodeKey>| leader.is_some() && leader != than;
        while !is_other(metrics.borrow_watched().current_leader) {
            if metrics.changed().await.is_err() {
                // Raft has stopped.
                std::future::pending::<()>().await;
            }
        }
    }
}
