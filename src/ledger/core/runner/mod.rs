//! A node's part in the ledger: it keeps a session, decides the slots of the cron jobs whose leases it holds, and
//! executes runs. Pure.
//!
//! Inputs are the ledger's responses, the keeper's reports and the time; outputs are [`Act`]s. [`Runner::settle`]
//! derives the next actions from everything known about a cron job, so a lost or late response only causes a delay.
//!
//! Invariant: an attempt is launched once, and only under a fence that was granted to this process. If the response to
//! a claim is lost, the runner reads the ledger instead: a run whose ID this process generated is its own. `questions`
//! has the states of such a claim. This code is not what prevents a second claim from being granted; the state
//! machine's cursor is.
//!
//! `periods` selects the timetable for the next slots, and `strays` supervises attempts whose runs are closed.
//! `jobs` runs the jobs that users submit. The leader assigns them to this node, so there is nothing to claim.
//! `legacy_slots` decides the slots of workflows until the ledger is upgraded; it is independent of the [`Runner`].

mod jobs;
pub mod legacy_slots;
mod periods;
mod questions;
mod runs;
mod session;
mod skew;
mod slots;
mod strays;
mod under_way;
mod upcoming;
mod updates;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

pub(crate) use self::runs::runs_of_attempt;
pub use self::runs::{HeldAttempt, Permit, attempt_of};
pub use self::slots::CronPlan;
pub use self::upcoming::{EXPECTED_AFTER, EXPECTED_BEFORE};

use narun_core::ids::{NodeKey, RunId, ServiceName, WorkflowName};
use narun_core::time::{Mono, Now, Wall};
use narun_spec::{Concurrency, OnNodeLoss as LossPolicy};

use self::jobs::JobRunner;
use self::periods::Stretch;
use self::questions::{Questions, UnclearDecision};
use self::runs::{Attempt, Grant};
use self::session::{ASK_AGAIN, SessionRenewal};
use self::under_way::UnderWay;
use crate::command::{Command, CommandError, CronKey, Decide, LeaseKey, Reply};
use crate::job::Job;
use crate::leader::{SESSION_TTL, SINGLETON_TTL};
use crate::question::{Answer, Question, RunRequest};
use crate::rules::Rules;
use crate::run::{Fence, OnNodeLoss, Overlap, Run, Trigger};
use crate::time::{LedgerTime, Slot};
use crate::timetable::Timeline;

/// The existing cron specs.
pub trait Specs {
    /// `None` if the spec was deleted, or this node has not received it yet.
    fn cron_job(&self, key: &CronKey) -> Option<&CronPlan>;
}

/// An action for the caller to perform.
#[derive(Clone, PartialEq, Debug)]
pub enum Act {
    /// Send a request to the ledger. Every request gets one response, even if only that the outcome is unknown.
    Ask {
        /// Must be returned with the response.
        id: u64,
        question: Question,
    },
    /// Start an attempt.
    Launch {
        cron_job: CronKey,
        /// The keeper's ID for the attempt.
        attempt: RunId,
        /// The run's fence, ID and slot go into the environment.
        run: Box<Run>,
        /// The attempt's time limit, which later changes of the spec do not affect. 0 means none.
        timeout_seconds: u64,
    },
    /// Start an attempt of a job.
    LaunchJob {
        /// The keeper's ID for the attempt.
        attempt: RunId,
        /// The job, whose run is used as in [`Act::Launch`].
        job: Box<Job>,
    },
    /// Stop an attempt according to its specification: signal, wait, kill.
    Stop {
        /// The keeper's ID for the attempt.
        attempt: RunId,
    },
    /// The keeper may forget an attempt.
    Acknowledge {
        /// The keeper's ID for the attempt.
        attempt: RunId,
    },
}

/// One node's part in the ledger.
#[derive(Debug)]
pub struct Runner {
    me: NodeKey,
    session: SessionRenewal,
    /// All changes up to this log index that concern this node are known.
    known: u64,
    skew: skew::Skew,
    /// `None` until the first renewal.
    rules: Option<Rules>,
    /// See [`Runner::set_keeper_silent`].
    is_keeper_silent: bool,
    /// The renewal from which this process has offered no slots, once it is about to be replaced.
    stopped_at: Option<u64>,
    cron_jobs: BTreeMap<CronKey, CronView>,
    singletons: BTreeMap<LeaseKey, Fence>,
    /// The requested releases of singletons' leases, until a renewal shows their result.
    releases: BTreeMap<LeaseKey, Release>,
    /// Outstanding requests, by ID.
    asked: BTreeMap<u64, Topic>,
    next_id: u64,
    /// This node's attempts, by the keeper's ID.
    attempts: BTreeMap<RunId, Attempt>,
    /// The attempts whose runs the ledger has closed, by spec, and when the first of them times out.
    strays: BTreeSet<(ServiceName, RunId)>,
    strays_due: Option<Mono>,
    /// False until the keeper has reported its attempts. Until then, no attempt can be reported as lost.
    is_keeper_known: bool,
    /// Whether the ledger may have closed runs whose attempts are still in `attempts`.
    is_to_sweep: bool,
    /// Cron jobs with an open request or a grant. Every renewal matters to them, even one that does not list them.
    unsettled: BTreeSet<CronKey>,
    /// Cron jobs to examine in the next settle.
    dirty: BTreeSet<CronKey>,
    /// See [`Runner::take_examined`].
    examined: BTreeSet<CronKey>,
    /// When to examine each cron job again, indexed by time and by cron job.
    alarms: BTreeSet<(Mono, CronKey)>,
    alarm_of: BTreeMap<CronKey, Mono>,
    jobs: JobRunner,
}

/// The progress of the release of a singleton's lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Release {
    Sent,
    /// The command may or may not be applied. It is repeated after the next renewal.
    Unclear,
    Due,
    /// The log index of the command.
    Applied(u64),
}

/// The subject of a request. Where the response grants something, the topic includes the send time, because the grant's
/// validity is counted from that moment.
#[derive(Debug)]
enum Topic {
    Open,
    Close,
    /// A singleton's lease.
    Release(LeaseKey),
    Renew(Mono),
    Decide(CronKey, Box<Decide>, Mono),
    /// An attempt of a run was started.
    Started {
        cron_job: CronKey,
        run: RunId,
        attempt: RunId,
    },
    /// An attempt of a run has ended.
    Ended(CronKey, RunId),
    /// Reports about these job attempts, and whether each included the attempt's end.
    Report(Vec<(RunId, bool)>),
    /// The next attempt of a run, after the one with that fence.
    Next(CronKey, RunId, Fence, Mono),
}

/// A cron job as the ledger last described it, plus the grants that this process has received since.
#[derive(Debug, Default)]
struct CronView {
    is_held: bool,
    cursor: Slot,
    open: Vec<Run>,
    requests: Vec<RunRequest>,
    timeline: Option<Timeline>,
    /// The log index up to which the fields above are known.
    upto: u64,
    questions: Questions,
    /// This process's grants, by run.
    grants: BTreeMap<RunId, Grant>,
    /// When the next attempt of a run is due.
    retries: BTreeMap<RunId, Mono>,
    under_way: UnderWay,
}

impl Runner {
    /// `boot_id` must differ for every process of this node.
    pub fn new(me: NodeKey, boot_id: u64) -> Self {
        Self {
            me,
            session: SessionRenewal::new(boot_id),
            known: 0,
            skew: skew::Skew::default(),
            rules: None,
            is_keeper_silent: false,
            stopped_at: None,
            cron_jobs: BTreeMap::new(),
            singletons: BTreeMap::new(),
            releases: BTreeMap::new(),
            asked: BTreeMap::new(),
            next_id: 0,
            attempts: BTreeMap::new(),
            strays: BTreeSet::new(),
            strays_due: None,
            is_keeper_known: false,
            is_to_sweep: false,
            unsettled: BTreeSet::new(),
            dirty: BTreeSet::new(),
            examined: BTreeSet::new(),
            alarms: BTreeSet::new(),
            alarm_of: BTreeMap::new(),
            jobs: JobRunner::default(),
        }
    }

    /// The singletons whose leases this node holds, as far as it knows. Each fence is greater than that of any earlier
    /// holder.
    pub fn singletons(&self) -> &BTreeMap<LeaseKey, Fence> {
        &self.singletons
    }

    /// The time until which this node's session is guaranteed to last, whatever it holds. `None` without a session.
    pub fn sure_until(&self) -> Option<Mono> {
        self.session.sure_until()
    }

    /// The time until which no other node can hold any of the [singletons](Self::singletons) that this node is not
    /// releasing. The response to the last renewal has shown both those leases and the rules, so every leader that can
    /// close the session knows them.
    pub fn singletons_sure_until(&self) -> Option<Mono> {
        let ttl = if self.rules >= Some(Rules::V0_14) { SINGLETON_TTL } else { SESSION_TTL };
        self.sure_until().map(|until| until + ttl.saturating_sub(SESSION_TTL))
    }

    /// Whether this node has requested the release of a lease. Another node may then hold it at any moment.
    pub fn is_releasing(&self, lease: &LeaseKey) -> bool {
        self.releases.contains_key(lease)
    }

    /// Whether this node holds a lease whose release is neither under way nor done.
    pub fn can_release(&self, lease: &LeaseKey) -> bool {
        let is_due = self.releases.get(lease).is_none_or(|release| *release == Release::Due);
        is_due && self.session.id().is_some() && self.singletons.contains_key(lease)
    }

    /// Releases the lease of a singleton that is not running here, if it [can](Self::can_release).
    pub fn release(&mut self, lease: &LeaseKey) -> Option<Act> {
        let session = self.session.id().filter(|_| self.can_release(lease))?;
        self.releases.insert(lease.clone(), Release::Sent);
        let mut acts = Vec::new();
        let command = Command::Release { lease: lease.clone(), session };
        self.ask(Topic::Release(lease.clone()), Question::Propose(command), &mut acts);
        acts.pop()
    }

    /// Milliseconds by which this node's clock is ahead of the voters' median (negative if behind). `None` unless the
    /// skew costs the node its leases.
    pub fn clock_ahead(&self) -> Option<i64> {
        self.skew.reported()
    }

    /// A cron job whose slots are decided beyond `moment`, and its last decided slot. Nothing fires before that slot.
    pub fn decided_beyond(&self, moment: Wall) -> Option<(&ServiceName, Slot)> {
        let held = self.cron_jobs.iter().filter(|(_, cron_job)| cron_job.is_held && cron_job.cursor.wall() > moment);
        held.map(|(key, cron_job)| (&key.name, cron_job.cursor)).next()
    }

    /// The rules that the ledger applies. `None` until it has responded to this process.
    pub fn rules(&self) -> Option<Rules> {
        self.rules
    }

    /// Whether the ledger is known to apply at least [`Rules::V0_13`].
    pub fn is_upgraded(&self) -> bool {
        self.rules >= Some(Rules::V0_13)
    }

    /// Sets whether the keeper has stopped responding. No slot is claimed and no job accepted meanwhile.
    pub fn set_keeper_silent(&mut self, is_silent: bool) {
        self.is_keeper_silent = is_silent;
        self.dirty.extend(self.cron_jobs.keys().cloned());
    }

    /// The log index up to which this node has all its updates.
    pub fn known(&self) -> u64 {
        self.known
    }

    /// Whether this node has a session, as far as it knows.
    pub fn is_present(&self) -> bool {
        self.session.id().is_some()
    }

    /// Closes the session, which frees its leases, because this node is leaving. No new session is opened.
    pub fn close(&mut self) -> Option<Act> {
        let session = self.session.close()?;
        let mut acts = Vec::new();
        self.ask(Topic::Close, Question::Propose(Command::Close { session }), &mut acts);
        acts.pop()
    }

    /// Claims no more slots and accepts no more jobs, because this process is about to be replaced. What a process has
    /// claimed and not started is lost with it.
    pub fn stop_claiming(&mut self) {
        self.stopped_at.get_or_insert(self.session.next_round());
        self.session.hurry();
    }

    /// Whether the ledger may still grant this process something after [`Self::stop_claiming`]. A job that the leader
    /// assigned just before the withdrawal of the offer arrives with the renewal after it.
    pub fn expects_grants(&self) -> bool {
        let is_claim = |topic: &Topic| matches!(topic, Topic::Decide(..) | Topic::Next(..) | Topic::Started { .. });
        let may_get_jobs = self.stopped_at.is_none_or(|round| self.session.answered() <= round);
        self.is_present() && (may_get_jobs || self.asked.values().any(is_claim))
    }

    /// Notifies the runner that the schedule of a workflow has changed.
    pub fn workflow_changed(&mut self, name: &WorkflowName) {
        self.dirty.insert(CronKey::of_workflow(name));
    }

    /// Notifies the runner that the spec `name` has changed.
    pub fn spec_changed(&mut self, name: &ServiceName) {
        let first = CronKey { is_workflow: false, name: name.clone(), node: None };
        let cron_jobs = self.cron_jobs.range(first..).map(|(key, _)| key).take_while(|key| key.name == *name);
        self.dirty.extend(cron_jobs.cloned());
    }

    /// Notifies the runner that the wall clock was stepped, which changes when slots are due.
    pub fn clock_stepped(&mut self) {
        self.dirty.extend(self.cron_jobs.keys().cloned());
    }

    /// When to call [`Runner::settle`] if nothing else happens.
    pub fn next_deadline(&self) -> Option<Mono> {
        let alarm = self.alarms.first().map(|(due, _)| *due);
        [alarm, self.strays_due, self.session.next_deadline(), self.jobs.next_deadline()].into_iter().flatten().min()
    }

    /// Returns the next actions.
    pub fn settle(&mut self, now: Now, specs: &impl Specs, rng: &mut ChaCha8Rng) -> Vec<Act> {
        let mut acts = Vec::new();
        self.settle_session(now, &mut acts);
        while let Some((due, key)) = self.alarms.first().filter(|(due, _)| *due <= now.mono).cloned() {
            self.alarms.remove(&(due, key.clone()));
            self.alarm_of.remove(&key);
            self.dirty.insert(key);
        }
        if self.is_to_sweep || self.strays_due.is_some_and(|due| due <= now.mono) {
            self.settle_strays(now, specs, &mut acts);
        }
        for key in std::mem::take(&mut self.dirty) {
            self.settle_cron_job(now, &key, specs, rng, &mut acts);
        }
        if std::mem::take(&mut self.is_to_sweep) {
            self.forget_passed_over(&mut acts);
        }
        self.settle_jobs(now, &mut acts);
        acts
    }

    /// Handles the ledger's response to the request with this ID.
    pub fn answered(&mut self, now: Now, id: u64, answer: Answer) {
        let Some(topic) = self.asked.remove(&id) else { return };
        match topic {
            Topic::Open => self.open_answered(now, &answer),
            Topic::Close => {}
            Topic::Release(lease) => {
                self.releases.entry(lease).and_modify(|release| match answer {
                    Answer::Applied { index, .. } => *release = Release::Applied(index),
                    _ => *release = Release::Unclear,
                });
                // The next renewal shows the result.
                self.session.hurry();
            }
            Topic::Renew(asked) => self.renewal_answered(now, asked, answer),
            Topic::Decide(key, decide, asked) => self.decision_answered(now, asked, &key, decide, &answer),
            Topic::Started { cron_job, run, attempt } => self.start_answered(now, &cron_job, run, attempt, &answer),
            Topic::Ended(key, run) => self.report_answered(now, &key, run, &answer),
            Topic::Report(attempts) => self.jobs_reported(now, &attempts, &answer),
            Topic::Next(key, run, before, asked) => self.attempt_answered(now, asked, &key, (run, before), &answer),
        }
    }

    fn ask(&mut self, topic: Topic, question: Question, acts: &mut Vec<Act>) {
        let id = self.next_id;
        self.next_id += 1;
        self.asked.insert(id, topic);
        acts.push(Act::Ask { id, question });
    }

    fn ask_about_slots(&mut self, key: &CronKey, topic: Topic, command: Command, acts: &mut Vec<Act>) {
        if let Some(cron_job) = self.cron_jobs.get_mut(key) {
            cron_job.questions.slots.ask();
            self.unsettled.insert(key.clone());
        }
        self.ask(topic, Question::Propose(command), acts);
    }

    fn ask_about_run(&mut self, key: &CronKey, run: RunId, topic: Topic, command: Command, acts: &mut Vec<Act>) {
        if let Some(cron_job) = self.cron_jobs.get_mut(key) {
            cron_job.questions.run(run).ask();
            self.unsettled.insert(key.clone());
        }
        self.ask(topic, Question::Propose(command), acts);
    }

    fn settle_cron_job(
        &mut self,
        now: Now,
        key: &CronKey,
        specs: &impl Specs,
        rng: &mut ChaCha8Rng,
        acts: &mut Vec<Act>,
    ) {
        self.forget_if_dropped(key);
        let spec = specs.cron_job(key);
        let mut due = self.settle_runs(now, key, spec, rng, acts);
        // An attempt that is being stopped only delays the next launch.
        let strays = self.beside(key).map(|(_, attempt)| attempt).filter(|attempt| !attempt.is_stopping());
        let stray = strays.map(|attempt| (attempt.started_at().unwrap_or(now.wall), attempt.run)).min();
        if let Some(cron_job) = self.cron_jobs.get_mut(key) {
            let attempts = &self.attempts;
            let ended = |run: &Run| attempts.get(&attempt_of(run.id, run.fence)).and_then(Attempt::ran_until);
            cron_job.under_way.follow(self.me, &cron_job.open, ended, cron_job.cursor, now.wall);
            cron_job.under_way.set_stray(stray);
        }
        due = earlier(due, self.settle_slots(now, key, spec, rng, acts));
        due = earlier(due, self.settle_upcoming(now, key, spec));
        let pause =
            self.cron_jobs.get(key).map(|cron_job| cron_job.questions.paused_until()).filter(|pause| *pause > now.mono);
        due = earlier(due, pause);
        if let Some(before) = self.alarm_of.remove(key) {
            self.alarms.remove(&(before, key.clone()));
        }
        if let Some(due) = due {
            self.alarms.insert((due, key.clone()));
            self.alarm_of.insert(key.clone(), due);
        }
    }

    /// Decides the slots that are due. Returns when to check again.
    fn settle_slots(
        &mut self,
        now: Now,
        key: &CronKey,
        spec: Option<&CronPlan>,
        rng: &mut ChaCha8Rng,
        acts: &mut Vec<Act>,
    ) -> Option<Mono> {
        let is_claiming = self.is_claiming();
        let (session, cron_job, spec) = (self.session.id()?, self.cron_jobs.get_mut(key)?, spec?);
        // Under `skip`, the next run is claimed only once the previous run is known to have finished.
        let is_in_doubt = spec.policy.concurrency == Concurrency::Skip && !cron_job.questions.are_runs_settled();
        if !cron_job.is_held || is_in_doubt || !is_claiming || !cron_job.questions.may_ask_about_slots(now.mono) {
            return None;
        }
        let CronView { cursor, timeline, under_way, requests, .. } = &*cron_job;
        let stretch = Stretch::after(*cursor, key, timeline.as_ref(), spec, now.wall);
        let decision = match slots::decision(*cursor, &stretch, under_way, requests, spec, now.wall) {
            slots::SlotDecision::Wait(until) => return until.map(|wall| now.mono + wall.since(now.wall)),
            slots::SlotDecision::Decide(decision) => decision,
        };
        // If the slot is the same as before, claim the same run again. If the ledger accepted the first claim, it
        // rejects this one and shows the run. A slot that has become too late is not claimed again.
        let run = cron_job.questions.repeat_or_supersede(cron_job.cursor, decision.claim.map(|(trigger, _)| trigger));
        let claim = decision
            .claim
            .map(|(trigger, scheduled)| spec.claim(run.unwrap_or_else(|| RunId(rng.random())), trigger, scheduled));
        let decide = Decide {
            cron_job: key.clone(),
            session,
            cursor: cron_job.cursor,
            gaps: decision.gaps,
            claim,
            upto: decision.upto,
            edition: cron_job.timeline.as_ref().map(|timeline| timeline.edition),
        };
        if bug!(StartBeforeClaim)
            && let Some(claim) = &decide.claim
        {
            let run = claim.granted(Fence(cron_job.upto + 1), self.me, LedgerTime::default());
            let attempt = attempt_of(run.id, run.fence);
            acts.push(Act::Launch { cron_job: key.clone(), attempt, run: Box::new(run), timeout_seconds: 0 });
        }
        let topic = Topic::Decide(key.clone(), Box::new(decide.clone()), now.mono);
        self.ask_about_slots(key, topic, Command::Decide(decide), acts);
        None
    }

    fn decision_answered(&mut self, now: Now, asked: Mono, key: &CronKey, decide: Box<Decide>, answer: &Answer) {
        let (me, renewal) = (self.me, self.session.next_round());
        self.dirty.insert(key.clone());
        let Some(cron_job) = self.cron_jobs.get_mut(key) else { return };
        cron_job.questions.slots.settle();
        // This response is stale if a renewal has already brought newer state of the cron job.
        let is_unseen = |index: &u64, cron_job: &CronView| *index > cron_job.upto;
        match answer {
            Answer::Applied { index, reply: Reply::Granted(fence) } if is_unseen(index, cron_job) => {
                let Some(claim) = decide.claim.as_ref() else { return };
                cron_job.grants.insert(claim.run, Grant { fence: *fence, at: self.session.confirmed(asked) });
                cron_job.cursor = decide.upto;
                cron_job.upto = *index;
                cron_job.requests.retain(|request| claim.trigger != Trigger::Asked(request.request));
                if claim.overlap == Overlap::Replace {
                    for run in &mut cron_job.open {
                        run.is_replaced = true;
                    }
                }
                // The ledger time of the claim is not known here, and nothing here depends on it.
                cron_job.open.push(claim.granted(*fence, me, LedgerTime::default()));
            }
            Answer::Applied { index, reply: Reply::Done | Reply::Skipped(_) } if is_unseen(index, cron_job) => {
                (cron_job.cursor, cron_job.upto) = (decide.upto, *index);
            }
            Answer::Applied { reply: reply @ (Reply::Granted(_) | Reply::Done | Reply::Skipped(_)), .. } => {
                let mut is_known = cron_job.cursor >= decide.upto;
                if let (Reply::Granted(fence), Some(claim)) = (reply, decide.claim.as_ref()) {
                    cron_job.grants.insert(claim.run, Grant { fence: *fence, at: self.session.confirmed(asked) });
                    is_known &= cron_job.open.iter().any(|open| open.id == claim.run);
                }
                // `upto` may come from a response about another run, which did not cover this run.
                if !is_known {
                    cron_job.questions.slots.await_renewal(renewal);
                    self.session.hurry();
                }
            }
            Answer::Applied { reply: Reply::Refused(CommandError::NoSession), .. } => self.session.lose(),
            // Another node has decided, or the ledger has already applied this very decision.
            Answer::Applied { .. } => {
                cron_job.questions.slots.may_be_granted(UnclearDecision { decide, may_repeat: false });
                cron_job.questions.slots.await_renewal(renewal);
                cron_job.find_grants(me);
                self.session.hurry();
            }
            // There is no leader, or the slot is not due by the voters' clocks. This request did nothing, but an
            // earlier claim may have been applied.
            Answer::Early { .. } | Answer::NotLeader { .. } | Answer::NotAllowed => {
                cron_job.questions.slots.may_be_granted(UnclearDecision { decide, may_repeat: true });
                cron_job.questions.pause_until(now.mono + ASK_AGAIN);
                cron_job.find_grants(me);
                // A new leader may not know this node's clock yet. The renewal reports it.
                self.session.hurry();
            }
            _ => {
                cron_job.questions.slots.may_be_granted(UnclearDecision { decide, may_repeat: true });
                cron_job.questions.slots.await_renewal(renewal);
                cron_job.find_grants(me);
                self.session.hurry();
            }
        }
    }
}

impl CronView {
    /// Looks for unresolved claims among the open runs. A claim whose run appears there was granted, because no other
    /// process uses its run ID.
    fn find_grants(&mut self, me: NodeKey) {
        if bug!(UnknownClaimForgotten) {
            return;
        }
        if let Some(claim) = self.questions.slots.claim().and_then(|unclear| unclear.decide.claim.as_ref())
            && let Some(run) = self.open.iter().find(|run| run.id == claim.run)
            && run.attempt == 1
        {
            self.grants.insert(run.id, Grant { fence: run.fence, at: Mono(0) });
            self.questions.slots.take_claim();
        }
        for run in self.open.iter().filter(|run| run.node == Some(me)) {
            let was_superseded = self.questions.take_superseded(run.id) && run.attempt == 1;
            if was_superseded || self.questions.take_granted(run.id, run.fence) {
                self.retries.remove(&run.id);
                self.grants.insert(run.id, Grant { fence: run.fence, at: Mono(0) });
            }
        }
    }
}

impl CronPlan {
    /// A claim for a run of this spec.
    fn claim(&self, run: RunId, trigger: Trigger, scheduled: Wall) -> crate::command::Claim {
        let policy = &self.policy;
        crate::command::Claim {
            run,
            trigger,
            scheduled,
            revision: self.revision,
            overlap: match policy.concurrency {
                Concurrency::Allow => Overlap::Allow,
                Concurrency::Skip => Overlap::Skip,
                Concurrency::Replace => Overlap::Replace,
            },
            attempts_max: policy.max_retries.saturating_add(1),
            on_node_loss: match policy.on_node_loss {
                LossPolicy::Fail => OnNodeLoss::Fail,
                LossPolicy::Rerun => OnNodeLoss::Rerun,
            },
            history_limit: policy.history_limit,
        }
    }
}

fn earlier(a: Option<Mono>, b: Option<Mono>) -> Option<Mono> {
    [a, b].into_iter().flatten().min()
}
