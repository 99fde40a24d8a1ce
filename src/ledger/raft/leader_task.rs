//! The task that does the leader's work while this node leads. Shell over `ledger::leader` and `ledger::voters`.
//!
//! Its inputs are requests from nodes (through [`super::Ledger`]), ticks, and openraft's metrics. Its outputs are
//! responses, proposals, voter changes, and the watched [`LedgerStatus`]. It never waits for a commit: the result of a
//! proposal goes directly from openraft to the requester.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::alias::OneshotReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::{Raft, RaftMetrics, ReadPolicy};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use narun_core::ids::NodeKey;
use narun_core::time::{Now, Wall};
use narun_sys::polling::next_multiple;

use super::confirmations::Confirmations;
use super::network::Wire;
use super::rollback::RollbackGuard;
use super::serve::RaftServer;
use super::store::MachineStore;
use super::timing::Timing;
use super::types::TypeConfig;
use super::voter_changes::VoterChanges;
use super::{Clock, Stopped};
use crate::command::{Command, SessionId, Stamped};
use crate::job::Offer;
use crate::leader::{self, Leader, Wants};
use crate::question::{Answer, LedgerStatus, NodeUpdate, Question};
use crate::voters::Candidate;

/// Interval of the leader's periodic work. An expired session is detected within a tenth of its TTL.
const TICK: Duration = Duration::from_millis(200);

/// How often a leader with a wrong clock tries to transfer leadership.
const RESIGN_EVERY: Duration = Duration::from_secs(5);

/// Receives openraft's result of a proposal.
pub(super) type Proposed = OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>;

/// A request for the leader.
pub(super) struct Submission {
    pub(super) asker: NodeKey,
    pub(super) question: Question,
    pub(super) result: oneshot::Sender<SubmissionResult>,
}

/// The leader task's immediate response to a request.
pub(super) enum SubmissionResult {
    Answered(Answer),
    /// The command was proposed. The result follows.
    Proposed(Proposed),
    /// This node is not the leader. Nothing was done.
    NotLeading,
}

pub(super) struct LeaderTask {
    pub(super) own: NodeKey,
    pub(super) raft: Raft<TypeConfig, MachineStore>,
    pub(super) machines: MachineStore,
    pub(super) server: Arc<RaftServer>,
    pub(super) guard: Arc<RollbackGuard>,
    pub(super) clock: Clock,
    pub(super) wire: Arc<dyn Wire>,
    pub(super) timing: Arc<Timing>,
    pub(super) confirmations: watch::Receiver<Confirmations>,
    pub(super) submissions: mpsc::Receiver<Submission>,
    pub(super) wants: watch::Receiver<Arc<Wants>>,
    pub(super) members: watch::Receiver<Arc<[Candidate]>>,
    pub(super) status: watch::Sender<LedgerStatus>,
    pub(super) end: CancellationToken,
}

/// The state while this node leads.
struct Leadership {
    term: u64,
    leader: Leader,
    /// Pending proposals of the last round. The next round waits for them, so that a slow disk does not cause duplicate
    /// proposals.
    round: Vec<Proposed>,
    resigned: Option<Instant>,
    /// Requests that wait for the voters to confirm this leader, each with the time of its arrival.
    unconfirmed: Vec<(Instant, Submission)>,
}

impl LeaderTask {
    /// Runs until `end`, or until openraft stops by itself.
    pub(super) async fn run(mut self) -> Result<(), Stopped> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut group = VoterChanges::new(self.raft.clone(), self.wire.clone());
        let mut leadership: Option<Leadership> = None;
        let end = self.end.clone();
        let mut metrics = self.raft.metrics();
        let mut news = self.machines.news();
        let mut confirmations = self.confirmations.clone();
        // The last term in which this node was detected as the new leader.
        let mut begun = None;
        // The last tick, while there are no further ones.
        let mut resting_since = None;
        loop {
            let awaits_voters = leadership.as_ref().is_some_and(|leadership| !leadership.unconfirmed.is_empty());
            tokio::select! {
                biased;
                () = end.cancelled() => return Ok(()),
                // A new leader starts as soon as its first entry is applied, not at the next tick.
                changed = metrics.changed(), if leadership.is_none() => {
                    // After a panic, openraft has published no error.
                    if changed.is_err() {
                        return self.has_stopped().and(Err(Stopped("openraft has panicked".to_owned())));
                    }
                    if let Some(last) = resting_since.take() {
                        self.raft.runtime_config().tick(true);
                        ticks.reset_at(next_multiple(last, TICK, Instant::now()));
                    }
                    let term = term_that_begins(&metrics.borrow_watched());
                    if term.is_some() && term != begun {
                        begun = term;
                        self.tick(&mut leadership, &mut group).await;
                    }
                }
                // Jobs may have been submitted, or capacity freed.
                Ok(()) = news.changed(), if leadership.is_some() => {
                    news.borrow_and_update();
                    if let Some(leadership) = &mut leadership {
                        self.give_out(leadership).await;
                    }
                }
                at = ticks.tick(), if resting_since.is_none() => {
                    self.has_stopped()?;
                    self.tick(&mut leadership, &mut group).await;
                    if leadership.is_none() && self.is_outside() {
                        self.raft.runtime_config().tick(false);
                        resting_since = Some(at);
                    }
                }
                Ok(()) = confirmations.changed(), if awaits_voters => self.retry_unconfirmed(&mut leadership).await,
                submission = self.submissions.recv() => match submission {
                    Some(submission) => self.receive(&mut leadership, Instant::now(), submission).await,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Whether this node has no part in the group. It then needs no timers, because only a message can change that.
    fn is_outside(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_listed = metrics.membership_config.get_node(&self.own).is_some();
        !is_listed && metrics.state.is_learner() && self.status.borrow().leader.is_none()
    }

    fn has_stopped(&self) -> Result<(), Stopped> {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().running_state.clone().map_err(|fatal| Stopped(fatal.to_string()))
    }

    /// Creates the leadership state when this node becomes leader, and drops it when the node steps down.
    async fn update_leadership(&self, leadership: &mut Option<Leadership>) {
        let (term, is_leader) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.state.is_leader())
        };
        // A leader whose disk was rolled back would decide slots a second time.
        if !is_leader || !self.guard.takes_part() {
            *leadership = None;
            return;
        }
        if leadership.as_ref().is_some_and(|leadership| leadership.term == term) {
            return;
        }
        *leadership = None;
        if !self.has_majority().await {
            return;
        }
        let applied = self.machines.applied();
        // A leader knows all committed entries only after it has applied the first one of its own term.
        if applied.last.is_some_and(|last| *last.leader_id == term) {
            let mut leader = Leader::begin((self.clock)().mono, &applied.machine);
            if let Some(previous) = self.server.take_silent_leader() {
                leader.note_silent(&previous, &applied.machine);
            }
            *leadership = Some(Leadership { term, leader, round: Vec::new(), resigned: None, unconfirmed: Vec::new() });
        }
    }

    /// Whether a majority has responded recently. A partitioned leader still believes that it leads.
    async fn has_majority(&self) -> bool {
        self.raft.get_read_log_id(ReadPolicy::LeaseRead).await.is_ok()
    }

    /// Whether this leader may respond from its own state to a request that arrived at `arrived`. Singletons rely on
    /// this for renewals. A proposal needs no confirmation, because a majority commits it.
    fn may_serve(&self, term: u64, arrived: Instant, question: &Question) -> bool {
        let metrics = self.raft.metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let configs = membership.membership().get_joint_config();
        matches!(question, Question::Propose(_))
            || self.confirmations.borrow().cover(arrived, (self.own, term), configs)
    }

    async fn retry_unconfirmed(&self, leadership: &mut Option<Leadership>) {
        let waiting = leadership.as_mut().map(|leadership| std::mem::take(&mut leadership.unconfirmed));
        for (arrived, submission) in waiting.into_iter().flatten().filter(|(_, it)| !it.result.is_closed()) {
            self.receive(leadership, arrived, submission).await;
        }
    }

    /// Holds a request back. A renewal keeps its session alive meanwhile, which promises nothing.
    fn hold(&self, leadership: &mut Leadership, arrived: Instant, submission: Submission) {
        let machine = &self.machines.applied().machine;
        if let Question::Renew { session, wall, .. } = submission.question
            && machine.session(session) == Some(submission.asker)
        {
            leadership.leader.renew(session, wall.plus(arrived.elapsed()), (self.clock)(), machine);
        }
        leadership.unconfirmed.push((arrived, submission));
    }

    async fn receive(&self, leadership: &mut Option<Leadership>, arrived: Instant, submission: Submission) {
        self.update_leadership(leadership).await;
        let result = match leadership {
            None => SubmissionResult::NotLeading,
            Some(leadership) if !self.may_serve(leadership.term, arrived, &submission.question) => {
                return self.hold(leadership, arrived, submission);
            }
            Some(leadership) => match submission.question {
                Question::Propose(command) => self.propose_for(leadership, submission.asker, command).await,
                Question::Renew { session, known, wall, offer } => {
                    let renewal = (session, known, wall.plus(arrived.elapsed()), offer.as_ref());
                    let answer = self.renew(leadership, submission.asker, renewal);
                    if offer.is_some() {
                        self.give_out(leadership).await;
                    }
                    SubmissionResult::Answered(answer)
                }
                Question::Jobs(query) => {
                    SubmissionResult::Answered(Answer::Jobs(self.machines.applied().machine.jobs(&query)))
                }
                Question::Queues => {
                    SubmissionResult::Answered(Answer::Queues(self.machines.applied().machine.queues()))
                }
                Question::WorkflowRuns(query) => SubmissionResult::Answered(Answer::WorkflowRuns(
                    self.machines.applied().machine.workflow_runs(&query),
                )),
                Question::Survey(scope) => {
                    let machine = &self.machines.applied().machine;
                    let time = leadership.leader.stamp((self.clock)().mono, machine);
                    SubmissionResult::Answered(Answer::Survey(Box::new(machine.survey(scope, time))))
                }
                Question::States(name) => {
                    SubmissionResult::Answered(Answer::States(self.machines.applied().machine.states(name.as_ref())))
                }
                Question::Absent(jobs) => {
                    SubmissionResult::Answered(Answer::Absent(self.machines.applied().machine.absent(&jobs)))
                }
                Question::Await { watched, .. } => {
                    let changed = self.machines.applied().machine.last_change(&submission.asker, &watched);
                    SubmissionResult::Answered(Answer::Changed(changed))
                }
                // Any voter serves these without the leader task.
                Question::History { .. } | Question::Status | Question::Failed | Question::Happened { .. } => {
                    SubmissionResult::Answered(Answer::NotAllowed)
                }
            },
        };
        // Fails if the requester has stopped waiting. The proposal still proceeds.
        let _ = submission.result.send(result);
    }

    fn renew(
        &self,
        leadership: &mut Leadership,
        asker: NodeKey,
        (session, known, wall, offer): (SessionId, u64, Wall, Option<&Offer>),
    ) -> Answer {
        let (now, applied) = ((self.clock)(), self.machines.applied());
        let is_own = applied.machine.session(session) == Some(asker);
        if is_own && leadership.leader.renew(session, wall, now, &applied.machine) {
            leadership.leader.take_offer(session, offer);
            let clock_ahead_ms = leadership.leader.clock_ahead(&asker);
            let jobs = offer.map(|offer| applied.machine.jobs_for(&asker, known, offer)).unwrap_or_default();
            Answer::Renewed(Box::new(NodeUpdate { clock_ahead_ms, jobs, ..applied.machine.update_for(&asker, known) }))
        } else {
            Answer::NoSession
        }
    }

    /// Starts workflow steps and assigns queued jobs to nodes.
    async fn give_out(&self, leadership: &mut Leadership) {
        let now = (self.clock)();
        let commands = {
            let applied = self.machines.applied();
            let advance = leadership.leader.advance(now.mono, &applied.machine);
            advance.into_iter().chain(leadership.leader.give_out(now.mono, &applied.machine))
        };
        for command in commands {
            // On failure, a later tick retries.
            drop(self.propose(leadership, now, command).await);
        }
    }

    async fn propose_for(&self, leadership: &mut Leadership, asker: NodeKey, command: Command) -> SubmissionResult {
        let now = (self.clock)();
        if !self.machines.applied().machine.is_allowed(&asker, &command) {
            return SubmissionResult::Answered(Answer::NotAllowed);
        }
        let calendar = leadership.leader.calendar(now.mono);
        if leader::is_early(&command, calendar) {
            return SubmissionResult::Answered(Answer::Early { wall: calendar.unwrap_or(now.wall) });
        }
        match self.propose(leadership, now, command).await {
            Some(proposed) => SubmissionResult::Proposed(proposed),
            None => SubmissionResult::NotLeading,
        }
    }

    /// Timestamps a command and proposes it. `None` if Raft has stopped.
    async fn propose(&self, leadership: &mut Leadership, now: Now, command: Command) -> Option<Proposed> {
        let at = leadership.leader.stamp(now.mono, &self.machines.applied().machine);
        let (responder, proposed) = ProgressResponder::complete_only();
        let given = self.raft.client_write_ff(Stamped { at, wall: now.wall, command }, Some(responder)).await;
        given.is_ok().then_some(proposed)
    }

    async fn tick(&mut self, leadership: &mut Option<Leadership>, group: &mut VoterChanges) {
        self.adapt_timeouts().await;
        self.update_leadership(leadership).await;
        if leadership.is_some() && !self.has_majority().await {
            // No node can renew its session without a majority. If the majority returns, leadership restarts and every
            // session gets a full TTL.
            *leadership = None;
        }
        self.retry_unconfirmed(leadership).await;
        match leadership {
            None => group.stop(),
            Some(leadership) => {
                let voters = group.voters();
                let members = self.members.borrow_and_update().clone();
                self.propose_due(leadership, &voters).await;
                self.resign_if_clock_is_wrong(leadership, &voters).await;
                group.advance(&members, &self.own);
            }
        }
        self.publish(leadership.is_some());
    }

    async fn adapt_timeouts(&self) {
        let (membership, is_leader) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.membership_config.clone(), metrics.state.is_leader())
        };
        let configs = membership.membership().get_joint_config().as_slice();
        self.timing.review(self.own, membership.get_node(&self.own).map(|_| configs));
        // Heartbeats are not stretched: requests wait for their confirmations, and older voters keep the usual
        // timeouts.
        if is_leader && self.timing.stretch() > 1 && self.guard.takes_part() {
            // This fails only if Raft has stopped, which the next tick notices.
            let _ = self.raft.trigger().heartbeat().await;
        }
    }

    /// Proposes what is due, once all proposals of the last round have a result.
    async fn propose_due(&self, leadership: &mut Leadership, voters: &BTreeSet<NodeKey>) {
        leadership.round.retain_mut(|proposed| proposed.now_or_never().is_none());
        if !leadership.round.is_empty() {
            return;
        }
        let now = (self.clock)();
        let wants = self.wants.borrow().clone();
        let due = leadership.leader.due(now, &self.machines.applied().machine, &wants, voters);
        for command in due {
            let proposed = self.propose(leadership, now, command).await;
            leadership.round.extend(proposed);
        }
    }

    async fn resign_if_clock_is_wrong(&self, leadership: &mut Leadership, voters: &BTreeSet<NodeKey>) {
        let lately = leadership.resigned.is_some_and(|at| at.elapsed() < RESIGN_EVERY);
        if lately || leadership.leader.is_clock_good((self.clock)()) {
            return;
        }
        let members = self.members.borrow().clone();
        let is_fit = |node: &&NodeKey| {
            **node != self.own
                && members
                    .iter()
                    .any(|one| one.node == **node && one.down_for.is_none() && one.can_vote && !one.is_leaving)
        };
        let Some(other) = voters.iter().find(is_fit) else { return };
        tracing::warn!(to = %other.short(), "this host's clock differs from the other voters' clocks; transferring leadership");
        leadership.resigned = Some(Instant::now());
        // This fails only if Raft has stopped, which the next tick notices.
        let _ = self.raft.trigger().transfer_leader(*other).await;
    }

    fn publish(&self, leads: bool) {
        let mut found = status(&self.raft);
        let is_heard = |leader: &NodeKey| if *leader == self.own { leads } else { self.server.hears_leader() };
        found.leader = found.leader.filter(is_heard);
        self.status.send_if_modified(|status| {
            let is_new = *status != found;
            *status = found;
            is_new
        });
    }
}

/// The term that this node leads, once it has applied an entry of that term.
fn term_that_begins(metrics: &RaftMetrics<TypeConfig>) -> Option<u64> {
    let applied = metrics.last_applied.map(|last| *last.leader_id);
    applied.filter(|term| metrics.state.is_leader() && *term == metrics.current_term)
}

/// The group as openraft sees it.
fn status(raft: &Raft<TypeConfig, MachineStore>) -> LedgerStatus {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    LedgerStatus {
        voters: membership.voter_ids().collect(),
        learners: membership.learner_ids().collect(),
        leader: metrics.current_leader,
        term: metrics.current_term,
        applied: metrics.last_applied.map_or(0, |last| last.index),
    }
}
