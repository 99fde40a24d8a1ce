//! The runs of this node: launched under a grant, observed, reported to the ledger, and retried. Pure.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::Ended;
use narun_core::shell_error::ShellError;
use narun_core::time::{Mono, Now, Wall};
use narun_spec::Concurrency;
use narun_spec::workflow::recipe::{Archive, Report};

use super::session::ASK_AGAIN;
use super::slots::unstarted_end;
use super::{Act, CronPlan, Runner, Topic, earlier};
use crate::command::{Command, CommandError, CronKey, Reply};
use crate::question::Answer;
use crate::run::{Fence, Run, RunEnd, RunStatus};

/// How long a grant may be used after its last confirmation: the TTL of the session under which it was given. After
/// that the ledger may have recorded the run as lost, so the grant must be confirmed first.
pub(super) const START_WITHIN: Duration = Duration::from_secs(2);

/// Jitter of the retry delay, in percent, so that runs that failed together are not retried together.
const JITTER: u64 = 20;

/// This process's permission for the current attempt of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) fence: Fence,
    /// When the ledger last confirmed the grant.
    pub(super) at: Mono,
}

impl Grant {
    fn is_fresh(&self, now: Mono) -> bool {
        now.since(self.at) <= START_WITHIN || bug!(OldGrantCarriedOut)
    }
}

/// One attempt of a run on this node.
#[derive(Debug)]
pub(super) struct Attempt {
    /// The keeper knows only the name, so the scope is unknown until the ledger lists the run.
    pub(super) cron_job: CronKey,
    pub(super) run: RunId,
    /// The time limit; 0 means none. `None` if a keeper before 0.14.0 started the attempt, until its spec is found.
    timeout_seconds: Option<u64>,
    phase: Phase,
    /// Whether the ledger knows that the attempt has started.
    is_reported: bool,
    /// Why this node is stopping the attempt.
    stopping: Option<RunStatus>,
    /// When this node asked the attempt to stop.
    stopped_at: Wall,
}

#[derive(Debug)]
enum Phase {
    Launching,
    /// The start, by both clocks.
    Running {
        since: Mono,
        at: Wall,
    },
    Ended(RunEnd),
    /// The attempt has started a workflow run, which the ledger continues by itself.
    Delegated,
}

impl Attempt {
    fn new(cron_job: CronKey, run: RunId, timeout_seconds: Option<u64>, phase: Phase) -> Self {
        Self { cron_job, run, timeout_seconds, phase, is_reported: false, stopping: None, stopped_at: Wall(0) }
    }

    /// Whether a program is starting or running.
    pub(super) fn has_program(&self) -> bool {
        !self.cron_job.is_workflow && !self.is_over()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    pub(super) fn learn_timeout(&mut self, spec: Option<&CronPlan>) {
        self.timeout_seconds = self.timeout_seconds.or(spec.map(|spec| spec.policy.timeout_seconds));
    }

    /// Stops a running program for `reason`, or once it has timed out. Returns when it will time out.
    pub(super) fn supervise(
        &mut self,
        now: Now,
        id: RunId,
        reason: Option<RunStatus>,
        acts: &mut Vec<Act>,
    ) -> Option<Mono> {
        let (Phase::Running { since, .. }, None) = (&self.phase, self.stopping) else { return None };
        let limit = self.timeout_seconds.filter(|seconds| *seconds > 0 && !bug!(TimeoutIgnored));
        let timeout = limit.map(|seconds| *since + Duration::from_secs(seconds));
        self.stopping = reason.or(timeout.filter(|due| *due <= now.mono).map(|_| RunStatus::Timeout));
        if self.stopping.is_none() {
            return timeout;
        }
        self.stopped_at = now.wall;
        acts.push(Act::Stop { attempt: id });
        None
    }

    /// The start time, while the attempt is running.
    pub(super) fn started_at(&self) -> Option<Wall> {
        match &self.phase {
            Phase::Running { at, .. } => Some(*at),
            Phase::Launching | Phase::Ended(_) | Phase::Delegated => None,
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Ended(_) | Phase::Delegated)
    }

    /// Until when the program is known to have run, once the attempt has ended.
    pub(super) fn ran_until(&self) -> Option<Wall> {
        match &self.phase {
            Phase::Ended(end) if end.status == RunStatus::Lost => Some(Wall(0)),
            Phase::Ended(end) => Some(end.at),
            Phase::Launching | Phase::Running { .. } | Phase::Delegated => None,
        }
    }
}

/// An attempt that the keeper holds.
#[derive(Clone, Debug)]
pub struct HeldAttempt {
    /// The keeper's ID for the attempt.
    pub attempt: RunId,
    pub run: RunId,
    /// The name of the spec. `None` if the attempt belongs to a job.
    pub spec: Option<ServiceName>,
    /// `None` if a keeper before 0.14.0 started the attempt.
    pub timeout_seconds: Option<u64>,
    /// The start time.
    pub at: Wall,
    /// Set if the attempt has ended.
    pub ended: Option<Ended>,
}

/// Whether an attempt whose launch had to wait may still be started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permit {
    /// The attempt may start.
    Stands,
    /// Not yet: the grant has not been confirmed recently, so the run may have been recorded as lost. The next renewal
    /// decides.
    Unconfirmed,
    /// The ledger has closed the run or given it to another node.
    Gone,
}

/// The keeper's ID for an attempt. It is derived from the run ID and the fence, so that a restarted node finds its
/// attempts. The first twelve bytes are those of the run ID, so a search for that ID finds the log lines of all
/// attempts. The fence is mixed into the last four.
pub fn attempt_of(run: RunId, fence: Fence) -> RunId {
    let RunId(mut bytes) = run;
    let low = fence.0.to_be_bytes();
    for (byte, of_fence) in bytes[12..].iter_mut().zip(&low[4..]) {
        *byte ^= of_fence;
    }
    RunId(bytes)
}

/// The IDs that the run of an attempt can have.
pub(crate) fn runs_of_attempt(RunId(attempt): RunId) -> RangeInclusive<RunId> {
    let filled = |byte| RunId(std::array::from_fn(|at| if at < 12 { attempt[at] } else { byte }));
    filled(0)..=filled(u8::MAX)
}

/// Whether the end of an attempt is the result of its program, which the ledger may still want after a loss.
pub(super) fn is_result(end: &RunEnd) -> bool {
    end.started.is_some() && !matches!(end.status, RunStatus::Lost | RunStatus::Aborted)
}

impl Runner {
    /// The open runs of a spec whose current attempt is on this node, as the ledger last described them.
    pub fn open_here(&self, name: &ServiceName) -> impl Iterator<Item = &Run> {
        let cron_jobs = self.cron_jobs.iter().filter(move |(key, _)| key.name == *name && !key.is_workflow);
        cron_jobs.flat_map(|(_, cron_job)| &cron_job.open).filter(|run| run.node == Some(self.me))
    }

    /// Whether an attempt that this runner launched before may be started now.
    pub fn permit(&self, now: Mono, attempt: &RunId) -> Permit {
        if let Some(permit) = self.jobs.permit(now, attempt) {
            return permit;
        }
        let cron_job = self.attempts.get(attempt).and_then(|attempt| self.cron_jobs.get(&attempt.cron_job));
        let is_it = |run: &&Run| attempt_of(run.id, run.fence) == *attempt && run.node == Some(self.me);
        let run = cron_job.and_then(|cron_job| cron_job.open.iter().find(is_it));
        let granted = cron_job
            .zip(run)
            .and_then(|(cron_job, run)| cron_job.grants.get(&run.id).filter(|grant| grant.fence == run.fence));
        match granted {
            None => Permit::Gone,
            Some(grant) if grant.is_fresh(now) => Permit::Stands,
            Some(_) => Permit::Unconfirmed,
        }
    }

    /// The attempts that the ledger should adopt if it has given them up.
    pub(super) fn adoptable(&self) -> impl Iterator<Item = RunId> {
        let is_adoptable = |attempt: &Attempt| match &attempt.phase {
            Phase::Running { .. } => true,
            Phase::Ended(end) => is_result(end),
            Phase::Launching | Phase::Delegated => false,
        };
        self.attempts.iter().filter(move |(_, attempt)| is_adoptable(attempt)).map(|(id, _)| *id)
    }

    /// How an attempt of this node ended. `None` once the ledger has recorded the end.
    pub fn end_of_attempt(&self, attempt: &RunId) -> Option<&RunEnd> {
        match &self.attempts.get(attempt)?.phase {
            Phase::Ended(end) => Some(end),
            Phase::Launching | Phase::Running { .. } | Phase::Delegated => None,
        }
    }

    /// Handles the keeper's list of attempts after connecting to it, each with its start and, if finished, its end.
    pub fn holding(&mut self, now: Now, held: impl IntoIterator<Item = HeldAttempt>) {
        self.is_keeper_known = true;
        let (jobs, held): (Vec<_>, Vec<_>) = held.into_iter().partition(|held| held.spec.is_none());
        self.jobs.holding(now, jobs);
        for HeldAttempt { attempt, run, spec, timeout_seconds, at, ended } in held {
            let Some(name) = spec else { continue };
            let phase = match ended {
                None => Phase::Running { since: now.mono - now.wall.since(at), at },
                Some(ended) => Phase::Ended(end_of(&ended, Some(at), None)),
            };
            let cron_job = CronKey { is_workflow: false, name, node: None };
            self.attempts.entry(attempt).or_insert_with(|| Attempt::new(cron_job, run, timeout_seconds, phase));
        }
        self.is_to_sweep = true;
        self.dirty.extend(self.cron_jobs.keys().cloned());
    }

    /// Records that this job attempt is ending because its node is being stopped.
    pub fn node_ends(&mut self, attempt: &RunId) {
        self.jobs.node_ends(attempt);
    }

    /// Records that an attempt is being stopped, so that its run is `aborted` whatever its exit code.
    pub fn abort(&mut self, attempt: &RunId) {
        if let Some(known) = self.attempts.get_mut(attempt).filter(|known| known.has_program()) {
            known.stopping.get_or_insert(RunStatus::Aborted);
        }
    }

    /// The keeper was lost, and all attempts with it.
    pub fn keeper_lost(&mut self, now: Now) {
        self.attempts_lost(now, |_| true);
    }

    /// The selected attempts were lost with their keeper.
    pub fn attempts_lost(&mut self, now: Now, is_lost: impl Fn(&RunId) -> bool) {
        self.jobs.attempts_lost(now, &is_lost);
        let lost = self.attempts.iter_mut().filter(|(name, _)| is_lost(name)).map(|(_, attempt)| attempt);
        for attempt in lost.filter(|attempt| attempt.has_program()) {
            attempt.phase = Phase::Ended(RunEnd {
                status: RunStatus::Lost,
                at: now.wall,
                code: None,
                signal: None,
                error: Some("its keeper process was lost".into()),
                started: attempt.started_at(),
            });
        }
        self.is_to_sweep = true;
        self.dirty.extend(self.cron_jobs.keys().cloned());
    }

    /// The keeper has started an attempt.
    pub fn started(&mut self, now: Now, attempt: RunId, at: Wall) {
        self.jobs.started(now, &attempt, at);
        if let Some(known) = self.attempts.get_mut(&attempt).filter(|known| !known.is_over()) {
            known.phase = Phase::Running { since: now.mono, at };
            self.mark(&attempt);
        }
    }

    /// The ledger has accepted the workflow run that an attempt was to start.
    pub fn delegated(&mut self, attempt: RunId) {
        if let Some(known) = self.attempts.get_mut(&attempt) {
            known.phase = Phase::Delegated;
            self.mark(&attempt);
            self.session.hurry();
        }
    }

    /// An attempt could not be started.
    pub fn failed_to_start(&mut self, now: Now, attempt: RunId, error: String) {
        self.jobs.failed_to_start(now, &attempt, &error);
        if let Some(known) = self.attempts.get_mut(&attempt) {
            let (status, error) = (RunStatus::FailureToStart, Some(error));
            known.phase = Phase::Ended(RunEnd { status, at: now.wall, code: None, signal: None, error, started: None });
            self.mark(&attempt);
        }
    }

    /// An attempt was deliberately not started. Its run is recorded as aborted, without a start time.
    pub fn skipped(&mut self, now: Now, attempt: RunId, why: &str) {
        if let Some(known) = self.attempts.get_mut(&attempt) {
            let (status, error) = (RunStatus::Aborted, Some(why.to_owned()));
            known.phase = Phase::Ended(RunEnd { status, at: now.wall, code: None, signal: None, error, started: None });
            self.mark(&attempt);
        }
    }

    /// An attempt has ended.
    pub fn ended(&mut self, attempt: RunId, ended: &Ended) {
        self.jobs.ended(&attempt, ended);
        if let Some(known) = self.attempts.get_mut(&attempt) {
            known.phase =
                Phase::Ended(end_of(ended, known.started_at(), stopped_for(known.stopping, known.stopped_at, ended)));
            self.mark(&attempt);
        }
    }

    /// Records the report of an attempt's program, which is about to exit.
    pub fn reported(&mut self, attempt: RunId, report: Report) {
        self.jobs.reported(attempt, report);
    }

    /// The path of an archive or a large plan that an attempt's program has produced, and that is not stored yet.
    pub fn unstored(&self, attempt: &RunId) -> Option<&'static str> {
        self.jobs.unstored(attempt)
    }

    /// Records the result of storing the archive of an attempt's program.
    pub fn archive_stored(&mut self, attempt: &RunId, stored: Result<Archive, ShellError>) {
        self.jobs.archive_stored(attempt, stored);
    }

    fn mark(&mut self, attempt: &RunId) {
        self.is_to_sweep = true;
        match self.attempts.get(attempt).map(|attempt| attempt.cron_job.clone()) {
            Some(cron_job) if cron_job.is_workflow => drop(self.dirty.insert(cron_job)),
            Some(cron_job) => self.spec_changed(&cron_job.name),
            None => {}
        }
    }

    /// Advances the runs of a cron job. Returns when to check again.
    pub(super) fn settle_runs(
        &mut self,
        now: Now,
        key: &CronKey,
        spec: Option<&CronPlan>,
        rng: &mut ChaCha8Rng,
        acts: &mut Vec<Act>,
    ) -> Option<Mono> {
        let open = self.cron_jobs.get(key).map(|cron_job| cron_job.open.clone()).unwrap_or_default();
        let mut due = None;
        for (place, run) in open.iter().enumerate() {
            let is_mine = run.node == Some(self.me);
            let is_orphan = run.node.is_none() && self.cron_jobs.get(key).is_some_and(|cron_job| cron_job.is_held);
            if run.is_waiting() && (is_mine || is_orphan) {
                due = earlier(due, self.settle_next(now, key, run, spec, rng, acts));
            } else if is_mine && !run.is_waiting() {
                let is_alone = !open[..place].iter().any(|other| other.is_replaced);
                due = earlier(due, self.settle_attempt(now, key, run, is_alone, spec, acts));
            }
        }
        due
    }

    /// Whether an attempt of a cron job may start beside the other programs of its spec on this node. Under `replace`,
    /// this stops them.
    fn clear_the_way(&mut self, now: Now, key: &CronKey, spec: Option<&CronPlan>, acts: &mut Vec<Act>) -> bool {
        let policy = spec.map(|spec| spec.policy.concurrency).unwrap_or_default();
        let others: Vec<RunId> = self.beside(key).map(|(id, _)| id).collect();
        for id in others.iter().filter(|_| policy == Concurrency::Replace) {
            self.attempts.get_mut(id).and_then(|other| other.supervise(now, *id, Some(RunStatus::Replaced), acts));
        }
        others.is_empty() || policy == Concurrency::Allow
    }

    /// Lets the keeper forget ended attempts whose runs the ledger has closed.
    pub(super) fn forget_passed_over(&mut self, acts: &mut Vec<Act>) {
        let has_ended = self.attempts.values().any(Attempt::is_over);
        // Until the first renewal, it is unknown which runs the ledger has closed.
        if !has_ended || self.known == 0 {
            return;
        }
        let current: BTreeSet<RunId> = self
            .cron_jobs
            .values()
            .flat_map(|cron_job| &cron_job.open)
            .map(|run| attempt_of(run.id, run.fence))
            .collect();
        let is_over = |id: &RunId, attempt: &mut Attempt| attempt.is_over() && !current.contains(id);
        let over = self.attempts.extract_if(.., is_over);
        let over = over.filter(|(_, attempt)| !matches!(attempt.phase, Phase::Delegated));
        acts.extend(over.map(|(attempt, _)| Act::Acknowledge { attempt }));
    }

    /// Requests the next attempt of a run once its retry delay has passed.
    fn settle_next(
        &mut self,
        now: Now,
        key: &CronKey,
        run: &Run,
        spec: Option<&CronPlan>,
        rng: &mut ChaCha8Rng,
        acts: &mut Vec<Act>,
    ) -> Option<Mono> {
        let session = self.session.id()?;
        let cron_job = self.cron_jobs.get_mut(key)?;
        if spec.is_some_and(|spec| spec.cancels(run)) {
            if cron_job.questions.may_ask_about_run(&run.id, now.mono) {
                let status = RunStatus::Aborted;
                let end = RunEnd { status, at: now.wall, code: None, signal: None, error: None, started: None };
                let ended = Command::Ended { cron_job: key.clone(), run: run.id, fence: run.fence, end, again: false };
                self.ask_about_run(key, run.id, Topic::Ended(key.clone(), run.id), ended, acts);
            }
            return None;
        }
        let pause = match (&run.last_failure, spec) {
            (Some(_), Some(spec)) => spec.policy.retry_pause(run.attempt),
            _ => Duration::ZERO,
        };
        let due = *cron_job.retries.entry(run.id).or_insert_with(|| {
            let hundredths = rng.random_range(100 - JITTER..=100 + JITTER);
            now.mono + pause * u32::try_from(hundredths).unwrap_or(100) / 100
        });
        if due > now.mono {
            return Some(due);
        }
        if cron_job.questions.may_ask_about_run(&run.id, now.mono) {
            let next = Command::Attempt { cron_job: key.clone(), run: run.id, fence: run.fence, session };
            let topic = Topic::Next(key.clone(), run.id, run.fence, now.mono);
            self.ask_about_run(key, run.id, topic, next, acts);
        }
        None
    }

    pub(super) fn attempt_answered(
        &mut self,
        now: Now,
        asked: Mono,
        key: &CronKey,
        (run, before): (RunId, Fence),
        answer: &Answer,
    ) {
        let me = self.me;
        let Answer::Applied { index, reply: Reply::Granted(fence) } = answer else {
            if matches!(answer, Answer::Unknown)
                && let Some(cron_job) = self.cron_jobs.get_mut(key)
            {
                cron_job.questions.run(run).may_be_granted(before);
                cron_job.find_grants(me);
            }
            return self.report_answered(now, key, run, answer);
        };
        let renewal = self.session.next_round();
        self.dirty.insert(key.clone());
        let Some(cron_job) = self.cron_jobs.get_mut(key) else { return };
        cron_job.questions.run(run).settle();
        cron_job.grants.insert(run, Grant { fence: *fence, at: self.session.confirmed(asked) });
        cron_job.retries.remove(&run);
        // A renewal may have shown this grant already, or `upto` may come from a response about another run, which did
        // not show it.
        if *index <= cron_job.upto {
            if cron_job.open.iter().any(|open| open.id == run && open.fence < *fence) {
                cron_job.questions.run(run).await_renewal(renewal);
                self.session.hurry();
            }
            return;
        }
        if let Some(open) = cron_job.open.iter_mut().find(|open| open.id == run) {
            (open.node, open.fence, open.attempt) = (Some(me), *fence, open.attempt + 1);
            (open.last_failure, open.is_started) = (None, false);
        }
        cron_job.upto = cron_job.upto.max(*index);
    }

    fn settle_attempt(
        &mut self,
        now: Now,
        key: &CronKey,
        run: &Run,
        is_alone: bool,
        spec: Option<&CronPlan>,
        acts: &mut Vec<Act>,
    ) -> Option<Mono> {
        let id = attempt_of(run.id, run.fence);
        let cron_job = self.cron_jobs.get(key)?;
        let may_ask = cron_job.questions.may_ask_about_run(&run.id, now.mono);
        let may_be_permitted = cron_job.questions.may_be_permitted(&run.id);
        let grant = cron_job.grants.get(&run.id).filter(|grant| grant.fence == run.fence).copied();
        let Some(attempt) = self.attempts.get_mut(&id) else {
            let grant = grant.or(bug!(GrantLaunchedAgain).then_some(Grant { fence: run.fence, at: now.mono }));
            if let Some(end) = grant.and_then(|_| unstarted_end(run, spec, cron_job.timeline.as_ref(), now.wall)) {
                self.attempts.insert(id, Attempt::new(key.clone(), run.id, None, Phase::Ended(end)));
                return Some(now.mono);
            }
            match grant {
                Some(grant) if !grant.is_fresh(now.mono) => {
                    self.session.hurry();
                }
                Some(_) if !is_alone && !bug!(ReplacedNotAwaited) => {}
                Some(_) if !self.clear_the_way(now, key, spec, acts) => {}
                Some(_) => {
                    let timeout_seconds = spec.map_or(0, |spec| spec.policy.timeout_seconds);
                    self.attempts
                        .insert(id, Attempt::new(key.clone(), run.id, Some(timeout_seconds), Phase::Launching));
                    let run = Box::new(run.clone());
                    acts.push(Act::Launch { cron_job: key.clone(), attempt: id, run, timeout_seconds });
                }
                // This process was not granted the attempt, and no outstanding response could grant it.
                None if self.is_keeper_known && !may_be_permitted => {
                    let (status, error) = (RunStatus::Lost, Some(vanished(run)));
                    let end = RunEnd { status, at: now.wall, code: None, signal: None, error, started: None };
                    self.attempts.insert(id, Attempt::new(key.clone(), run.id, None, Phase::Ended(end)));
                    return Some(now.mono);
                }
                None => {}
            }
            return None;
        };
        attempt.cron_job.node = key.node;
        attempt.learn_timeout(spec);
        let reason = match spec {
            _ if run.is_replaced => Some(RunStatus::Replaced),
            Some(spec) if spec.cancels(run) => Some(RunStatus::Aborted),
            _ => None,
        };
        let timeout = attempt.supervise(now, id, reason, acts);
        match &attempt.phase {
            Phase::Launching | Phase::Delegated => None,
            Phase::Running { at, .. } => {
                if !attempt.is_reported && may_ask {
                    let (cron_job, at) = (key.clone(), *at);
                    let started = Command::Started { cron_job, run: run.id, fence: run.fence, at };
                    let topic = Topic::Started { cron_job: key.clone(), run: run.id, attempt: id };
                    self.ask_about_run(key, run.id, topic, started, acts);
                }
                timeout
            }
            Phase::Ended(end) => {
                if may_ask && !bug!(EndNotRecorded) {
                    let end = judged(end, attempt.timeout_seconds.unwrap_or(0));
                    let (cron_job, again) = (key.clone(), end.status == RunStatus::Failure);
                    let ended = Command::Ended { cron_job, run: run.id, fence: run.fence, end, again };
                    self.ask_about_run(key, run.id, Topic::Ended(key.clone(), run.id), ended, acts);
                }
                None
            }
        }
    }

    pub(super) fn start_answered(&mut self, now: Now, key: &CronKey, run: RunId, attempt: RunId, answer: &Answer) {
        if let Answer::Applied { .. } = answer
            && let Some(known) = self.attempts.get_mut(&attempt)
        {
            known.is_reported = true;
        }
        // Nothing here depends on what the ledger does with an accepted start report.
        if matches!(answer, Answer::Applied { reply: Reply::Done, .. }) {
            self.dirty.insert(key.clone());
            if let Some(cron_job) = self.cron_jobs.get_mut(key) {
                cron_job.questions.run(run).settle();
            }
        } else {
            self.report_answered(now, key, run, answer);
        }
    }

    /// Handles the response to a report about a run. The next renewal shows the report's effect.
    pub(super) fn report_answered(&mut self, now: Now, key: &CronKey, run: RunId, answer: &Answer) {
        let renewal = self.session.next_round();
        self.dirty.insert(key.clone());
        let Some(cron_job) = self.cron_jobs.get_mut(key) else { return };
        cron_job.questions.run(run).settle();
        match answer {
            Answer::NotLeader { .. } | Answer::NotAllowed => cron_job.questions.pause_until(now.mono + ASK_AGAIN),
            Answer::NoSession | Answer::Applied { reply: Reply::Refused(CommandError::NoSession), .. } => {
                self.session.lose();
            }
            _ => {
                cron_job.questions.run(run).await_renewal(renewal);
                self.session.hurry();
            }
        }
    }
}

/// The error of an attempt that the ledger gave to an earlier process of this node, and that the keeper does not have.
/// A start is reported after the fact, so the attempt may have run even if the ledger knows of no start.
pub(super) fn vanished(run: &Run) -> String {
    match run.is_started {
        true => "its host restarted, or its keeper process was lost, while it was running".to_owned(),
        false => "its node restarted and does not have it any more: it may have started".to_owned(),
    }
}

/// Classifies an attempt's end, given the timeout. A restarted node cannot know that it had stopped the program, so a
/// program that failed after its timeout counts as timed out and is not retried.
pub(super) fn judged(end: &RunEnd, timeout_seconds: u64) -> RunEnd {
    let limit = Duration::from_secs(timeout_seconds);
    let is_over = timeout_seconds > 0 && end.started.is_some_and(|started| end.at.since(started) >= limit);
    let status = if is_over && end.status == RunStatus::Failure { RunStatus::Timeout } else { end.status };
    RunEnd { status, ..end.clone() }
}

/// Why this node stopped an attempt. A stalled node can notice a timeout before it learns that the program has exited
/// by itself in the meantime, and that is no timeout.
pub(super) fn stopped_for(stopping: Option<RunStatus>, stopped_at: Wall, ended: &Ended) -> Option<RunStatus> {
    let had_exited = ended.code.is_some() && ended.at < stopped_at;
    stopping.filter(|status| *status != RunStatus::Timeout || !had_exited)
}

/// The end of an attempt as the ledger records it.
pub(super) fn end_of(ended: &Ended, started: Option<Wall>, stopping: Option<RunStatus>) -> RunEnd {
    let status = match (stopping, ended.code) {
        (Some(status), _) => status,
        (None, _) if ended.is_timed_out => RunStatus::Timeout,
        (None, Some(0)) => RunStatus::Success,
        (None, _) => RunStatus::Failure,
    };
    let left = ended.background().filter(|_| status == RunStatus::Success);
    let error = ended.lack_of_memory().map(str::to_owned).or(left);
    RunEnd { status, at: ended.at, code: ended.code, signal: ended.signal, error, started }
}
