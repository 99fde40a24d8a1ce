//! Launches, stops and reports the jobs that the leader has assigned to this node. Pure.
//!
//! Invariant: an attempt is launched once, and only by the process under whose session it was assigned. The ledger
//! reassigns the job only some time after this node's session has ended, and this node launches nothing without a
//! recent renewal.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::RunId;
use narun_core::plan::Ended;
use narun_core::shell_error::ShellError;
use narun_core::time::{Mono, Now, Wall};
use narun_spec::workflow::graph::Outcome;
use narun_spec::workflow::recipe::{Archive, Report};

use super::runs::{HeldAttempt, Permit, START_WITHIN, end_of, is_result, judged, stopped_for, vanished};
use super::session::ASK_AGAIN;
use super::{Act, Runner, Topic, attempt_of, earlier};
use crate::command::{Command, SessionId};
use crate::job::{BlobChanges, ClassSample, Job, JobReport, Offer};
use crate::question::{Answer, JobUpdate, Question};
use crate::run::{Fence, RunEnd, RunStatus};
use crate::workflow_run::texts_len;

/// How long a program runs before its start is reported. Most programs have finished by then and need only one report.
const STARTED_TOLD_AFTER: Duration = Duration::from_millis(200);

/// How long the report of an end waits for other attempts that have only just started, so that one ledger entry reports
/// the ends of many short jobs.
const REPORTED_TOGETHER: Duration = Duration::from_millis(50);

/// Maximum reports in one command.
const REPORTS_MAX: usize = 1_000;

/// Maximum bytes of step reports in one command, not counting the last report, because requests have a size limit.
const REPORTS_LEN_MAX: usize = 64 << 10;

fn len_of(report: &Report) -> usize {
    let plan = report.plan.as_ref().map_or(0, |plan| plan.sealed.len() + plan.text.len());
    texts_len(&report.outputs) + plan + report.built.as_deref().map_or(0, size_of_val)
}

#[derive(Debug, Default)]
pub(super) struct JobRunner {
    /// `None` if this node accepts no jobs.
    offer: Option<Offer>,
    /// Classes that this node must evaluate.
    unjudged: Vec<ClassSample>,
    /// How the blobs that jobs need have changed since the changes were last taken.
    blobs: BlobChanges,
    /// This node's jobs, as the ledger last described them.
    open: BTreeMap<RunId, Job>,
    /// By the keeper's attempt ID.
    attempts: BTreeMap<RunId, Attempt>,
    /// The programs' reports, by the keeper's attempt ID.
    reports: BTreeMap<RunId, Report>,
    /// Attempts that the keeper may forget.
    recorded: Vec<RunId>,
    /// Whether the renewal in flight requests jobs, and whether an earlier one returned the complete list.
    is_asked: bool,
    knows_all: bool,
    /// The first session of this process.
    first_session: Option<SessionId>,
    /// When the last successful renewal was sent.
    renewed: Option<Mono>,
    is_keeper_known: bool,
    /// Whether a report is in flight, and until when reporting backs off after a failure.
    is_reporting: bool,
    pause: Mono,
    /// Since when an end has been waiting to be reported with others.
    holding: Option<Mono>,
    /// When to examine the attempts again, and whether to do so immediately.
    due: Option<Mono>,
    is_dirty: bool,
}

#[derive(Debug)]
struct Attempt {
    phase: Phase,
    /// Whether the ledger knows that the attempt has started.
    is_start_told: bool,
    /// Why this node is stopping the attempt.
    stopping: Option<RunStatus>,
    /// When this node asked the attempt to stop.
    stopped_at: Wall,
}

#[derive(Debug)]
enum Phase {
    Launching,
    Running {
        since: Mono,
        at: Wall,
    },
    Ended(RunEnd),
    /// The ledger recorded the end at this log index. The attempt is kept until a renewal covers that index, because an
    /// older renewal may still list the job.
    Recorded(u64),
}

impl Attempt {
    fn new(phase: Phase) -> Self {
        Self { phase, is_start_told: false, stopping: None, stopped_at: Wall(0) }
    }

    fn started_at(&self) -> Option<Wall> {
        match &self.phase {
            Phase::Running { at, .. } => Some(*at),
            _ => None,
        }
    }

    fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended(_) | Phase::Recorded(_))
    }
}

fn name_of(job: &Job) -> RunId {
    attempt_of(job.run.id, job.run.fence)
}

/// A step enforces its own timeout, and knows whether a cancellation arrived before its work was done.
fn status_of_step(end: &RunEnd, report: &Report) -> RunStatus {
    match (end.status, report.own_outcome(end.code)) {
        (RunStatus::Failure | RunStatus::Cancelled, Some(Outcome::TimedOut)) => RunStatus::Timeout,
        (RunStatus::Cancelled, Some(Outcome::Succeeded)) => RunStatus::Success,
        (RunStatus::Cancelled, Some(Outcome::Failed)) => RunStatus::Failure,
        (status, _) => status,
    }
}

impl JobRunner {
    /// The offer for the next renewal, and the log index from which it requests changes.
    pub(super) fn ask(&mut self, known: u64) -> (Option<Offer>, u64) {
        self.is_asked = self.offer.is_some();
        (self.offer.clone(), if self.is_asked && !self.knows_all { 0 } else { known })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.attempts.is_empty()
    }

    /// See [`Runner::adoptable`].
    pub(super) fn adoptable(&self) -> impl Iterator<Item = RunId> {
        let is_adoptable = |attempt: &Attempt| match &attempt.phase {
            Phase::Running { .. } => true,
            Phase::Ended(end) => is_result(end),
            Phase::Launching | Phase::Recorded(_) => false,
        };
        self.attempts.iter().filter(move |(_, attempt)| is_adoptable(attempt)).map(|(id, _)| *id)
    }

    pub(super) fn session_opened(&mut self, session: SessionId) {
        self.first_session.get_or_insert(session);
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.due
    }

    /// Handles a renewal that was sent at `asked` and covers everything up to log index `upto`.
    pub(super) fn take_update(&mut self, asked: Mono, update: JobUpdate, upto: u64) {
        if !self.is_asked {
            return;
        }
        self.knows_all |= update.is_whole;
        self.renewed = Some(asked).filter(|_| self.knows_all);
        self.is_dirty |= update.is_whole || !update.changed.is_empty() || !update.gone.is_empty() || self.has_new();
        if update.is_whole {
            self.open.clear();
        }
        for id in &update.gone {
            self.open.remove(id);
        }
        for job in update.changed {
            self.open.insert(job.run.id, job);
        }
        self.unjudged = update.unjudged;
        if let Some(all) = update.blobs {
            self.blobs =
                BlobChanges { is_whole: true, blobs: all.iter().map(|blob| (blob.hash, Some(*blob))).collect() };
        }
        self.blobs.blobs.extend(update.blob_changes);
        self.attempts.retain(|_, attempt| !matches!(attempt.phase, Phase::Recorded(at) if at <= upto));
    }

    /// Whether a job is waiting for a renewal before it is launched.
    fn has_new(&self) -> bool {
        self.open.values().any(|job| !self.attempts.contains_key(&name_of(job)))
    }

    pub(super) fn holding(&mut self, now: Now, held: Vec<HeldAttempt>) {
        (self.is_keeper_known, self.is_dirty) = (true, true);
        for HeldAttempt { attempt, at, ended, .. } in held {
            let phase = match ended {
                None => Phase::Running { since: now.mono - now.wall.since(at), at },
                Some(ended) => Phase::Ended(end_of(&ended, Some(at), None)),
            };
            self.attempts.entry(attempt).or_insert_with(|| Attempt::new(phase));
        }
    }

    pub(super) fn attempts_lost(&mut self, now: Now, is_lost: impl Fn(&RunId) -> bool) {
        self.is_dirty = true;
        for (_, attempt) in self.attempts.iter_mut().filter(|(name, attempt)| is_lost(name) && !attempt.has_ended()) {
            let error = Some("its keeper process was lost".to_owned());
            let started = attempt.started_at();
            let (status, at) = (RunStatus::Lost, now.wall);
            attempt.phase = Phase::Ended(RunEnd { status, at, code: None, signal: None, error, started });
        }
    }

    pub(super) fn started(&mut self, now: Now, attempt: &RunId, at: Wall) {
        if let Some(known) = self.attempts.get_mut(attempt).filter(|known| !known.has_ended()) {
            known.phase = Phase::Running { since: now.mono, at };
            self.is_dirty = true;
        }
    }

    pub(super) fn failed_to_start(&mut self, now: Now, attempt: &RunId, error: &str) {
        if let Some(known) = self.attempts.get_mut(attempt) {
            let status = known.stopping.unwrap_or(RunStatus::FailureToStart);
            let error = (status == RunStatus::FailureToStart).then(|| error.to_owned());
            known.phase = Phase::Ended(RunEnd { status, at: now.wall, code: None, signal: None, error, started: None });
            self.is_dirty = true;
        }
    }

    /// Records the report of a program that is about to exit.
    pub(super) fn reported(&mut self, attempt: RunId, report: Report) {
        self.reports.insert(attempt, report);
    }

    pub(super) fn unstored(&self, attempt: &RunId) -> Option<&'static str> {
        self.reports.get(attempt)?.unstored()
    }

    pub(super) fn archive_stored(&mut self, attempt: &RunId, stored: Result<Archive, ShellError>) {
        let Some(report) = self.reports.get_mut(attempt) else { return };
        match stored {
            Ok(archive) if report.has_archive && report.archive.is_none() => report.archive = Some(archive),
            Ok(plan) => report.large_plan = Some(plan),
            Err(error) => {
                (report.has_archive, report.has_large_plan, report.error) =
                    (report.archive.is_some(), false, Some(error.to_string()));
            }
        }
    }

    /// Records that the attempt is ending because the node is being stopped.
    pub(super) fn node_ends(&mut self, attempt: &RunId) {
        if let Some(known) = self.attempts.get_mut(attempt) {
            known.stopping.get_or_insert(RunStatus::Lost);
        }
    }

    pub(super) fn ended(&mut self, attempt: &RunId, ended: &Ended) {
        if let Some(known) = self.attempts.get_mut(attempt) {
            known.phase =
                Phase::Ended(end_of(ended, known.started_at(), stopped_for(known.stopping, known.stopped_at, ended)));
            self.is_dirty = true;
        }
    }

    /// See [`Runner::permit`]. `None` if this is not an attempt of a job.
    pub(super) fn permit(&self, now: Mono, name: &RunId) -> Option<Permit> {
        let attempt = self.attempts.get(name)?;
        let is_open = self.open.values().any(|job| name_of(job) == *name && !job.is_cancelled);
        Some(match is_open && attempt.stopping.is_none() {
            false => Permit::Gone,
            true if self.is_fresh(now) => Permit::Stands,
            true => Permit::Unconfirmed,
        })
    }

    /// Whether the last renewal is recent enough to guarantee a live session for a launch.
    fn is_fresh(&self, now: Mono) -> bool {
        self.renewed.is_some_and(|at| now.since(at) <= START_WITHIN)
    }

    /// Launches new jobs. Returns whether a launch needs a renewal first.
    fn launch(&mut self, now: Now, acts: &mut Vec<Act>) -> bool {
        let mut is_stale = false;
        for job in self.open.values() {
            let name = name_of(job);
            if self.attempts.contains_key(&name) {
                continue;
            }
            let first = self.first_session;
            let is_granted = job.session.is_some_and(|session| first.is_some_and(|first| session >= first));
            if is_granted || bug!(JobLaunchedAgain) {
                if !self.is_fresh(now.mono) {
                    is_stale = true;
                    continue;
                }
                self.attempts.insert(name, Attempt::new(Phase::Launching));
                acts.push(Act::LaunchJob { attempt: name, job: Box::new(job.clone()) });
            } else if self.is_keeper_known {
                let error = Some(vanished(&job.run));
                let (status, at) = (RunStatus::Lost, now.wall);
                let end = RunEnd { status, at, code: None, signal: None, error, started: None };
                self.attempts.insert(name, Attempt::new(Phase::Ended(end)));
            }
        }
        is_stale
    }

    /// Stops attempts that must end, and forgets those that the ledger has dropped. Returns when to check again.
    fn stop(&mut self, now: Now, acts: &mut Vec<Act>) -> Option<Mono> {
        let open: BTreeMap<RunId, &Job> = self.open.values().map(|job| (name_of(job), job)).collect();
        let mut due = None;
        // Until the first renewal, it is unknown which jobs the ledger has dropped.
        let knows_all = self.renewed.is_some();
        self.attempts.retain(|name, attempt| {
            let job = open.get(name);
            let is_given_up = job.is_none() && knows_all;
            if is_given_up && matches!(attempt.phase, Phase::Ended(_)) {
                self.reports.remove(name);
                acts.push(Act::Acknowledge { attempt: *name });
                return false;
            }
            if attempt.has_ended() || attempt.stopping.is_some() {
                return true;
            }
            let timeout = job.map(|job| job.new.timeout_seconds).filter(|seconds| *seconds > 0);
            let ends = match (&attempt.phase, timeout) {
                (Phase::Running { since, .. }, Some(seconds)) if !bug!(JobTimeoutIgnored) => {
                    Some(*since + Duration::from_secs(seconds))
                }
                _ => None,
            };
            let status = match ends {
                _ if is_given_up => Some(RunStatus::Aborted),
                _ if job.is_some_and(|job| job.is_cancelled) && !bug!(JobCancelIgnored) => Some(RunStatus::Cancelled),
                Some(at) if at <= now.mono => Some(RunStatus::Timeout),
                _ => None,
            };
            if status.is_some() {
                (attempt.stopping, attempt.stopped_at) = (status, now.wall);
                acts.push(Act::Stop { attempt: *name });
            } else {
                due = earlier(due, ends);
            }
            true
        });
        due
    }

    /// Until when end reports are held back, to batch them with others that may follow shortly.
    fn keeps_back(&mut self, now: Mono) -> Option<Mono> {
        let is_short = |attempt: &Attempt| match attempt.phase {
            Phase::Launching => true,
            Phase::Running { since, .. } => now < since + REPORTED_TOGETHER,
            Phase::Ended(_) | Phase::Recorded(_) => false,
        };
        let has_ends = self.attempts.values().any(|attempt| matches!(attempt.phase, Phase::Ended(_)));
        if !has_ends {
            self.holding = None;
            return None;
        }
        let until = *self.holding.get_or_insert(now) + REPORTED_TOGETHER;
        (now < until && self.attempts.values().any(is_short)).then_some(until)
    }

    /// Returns the reports to send with their attempts, and when more are due.
    fn reports(&mut self, now: Mono) -> (Vec<(RunId, JobReport)>, Option<Mono>) {
        let kept_back = self.keeps_back(now);
        if kept_back.is_none() {
            self.holding = None;
        }
        let (mut reports, mut due, mut len) = (Vec::new(), kept_back, 0);
        for job in self.open.values() {
            let name = name_of(job);
            let Some(attempt) = self.attempts.get(&name) else { continue };
            let fence: Fence = job.run.fence;
            let report = |started, end: Option<RunEnd>| {
                let is_wanted = |report: &&Report| job.new.step.is_some() || report.built.is_some();
                let report = self.reports.get(&name).filter(|_| end.is_some()).filter(is_wanted).cloned();
                (name, JobReport { job: job.run.id, fence, started, end, report })
            };
            match &attempt.phase {
                Phase::Ended(end) if kept_back.is_none() && !bug!(JobEndNotTold) => {
                    let mut end = judged(end, job.new.timeout_seconds);
                    if let Some(report) = self.reports.get(&name).filter(|_| job.new.step.is_some()) {
                        end.status = status_of_step(&end, report);
                    }
                    let (name, report) = report(end.started, Some(end));
                    len += report.report.as_ref().map_or(0, len_of);
                    reports.push((name, report));
                }
                Phase::Running { since, at } if !attempt.is_start_told => {
                    let from = *since + STARTED_TOLD_AFTER;
                    if from <= now {
                        reports.push(report(Some(*at), None));
                    } else {
                        due = earlier(due, Some(from));
                    }
                }
                _ => {}
            }
            if reports.len() == REPORTS_MAX || len > REPORTS_LEN_MAX {
                break;
            }
        }
        (reports, due)
    }
}

impl Runner {
    /// Sets what this node is ready to run. With `None` it accepts no jobs.
    pub fn set_offer(&mut self, offer: Option<Offer>) {
        let is_withdrawn = self.stopped_at.is_some() || self.is_keeper_silent;
        let offer = offer.map(|offer| if is_withdrawn { Offer { slots: 0, ..offer } } else { offer });
        if self.jobs.offer == offer {
            return;
        }
        self.jobs.offer = offer;
        self.session.hurry();
    }

    /// The classes for which the ledger needs to know whether this node can run them.
    pub fn take_unjudged(&mut self) -> Vec<ClassSample> {
        std::mem::take(&mut self.jobs.unjudged)
    }

    /// How the blobs that jobs need have changed since the last call.
    pub fn take_blob_changes(&mut self) -> Option<BlobChanges> {
        Some(std::mem::take(&mut self.jobs.blobs)).filter(|changes| changes.is_whole || !changes.blobs.is_empty())
    }

    /// Notifies the runner that the ledger has changes for this node.
    pub fn has_updates(&mut self) {
        self.session.hurry();
    }

    pub(super) fn settle_jobs(&mut self, now: Now, acts: &mut Vec<Act>) {
        let is_due = self.jobs.due.is_some_and(|due| due <= now.mono);
        if !is_due && !std::mem::take(&mut self.jobs.is_dirty) {
            return;
        }
        self.jobs.is_dirty = false;
        acts.extend(self.jobs.recorded.drain(..).map(|attempt| Act::Acknowledge { attempt }));
        if self.jobs.launch(now, acts) {
            self.session.hurry();
        }
        let mut due = self.jobs.stop(now, acts);
        if self.jobs.is_reporting {
            self.jobs.due = due;
            return;
        }
        let (reports, later) = self.jobs.reports(now.mono);
        due = earlier(due, later);
        if !reports.is_empty() && self.jobs.pause > now.mono {
            due = earlier(due, Some(self.jobs.pause));
        } else if !reports.is_empty() {
            self.jobs.is_reporting = true;
            let with_end = |(name, report): (RunId, JobReport)| ((name, report.end.is_some()), report);
            let (attempts, reports) = reports.into_iter().map(with_end).unzip();
            let command = Command::Report { node: self.me, reports };
            self.ask(Topic::Report(attempts), Question::Propose(command), acts);
        }
        self.jobs.due = due;
    }

    pub(super) fn jobs_reported(&mut self, now: Now, attempts: &[(RunId, bool)], answer: &Answer) {
        (self.jobs.is_reporting, self.jobs.is_dirty) = (false, true);
        let Answer::Applied { index, .. } = answer else {
            self.jobs.pause = now.mono + ASK_AGAIN;
            return;
        };
        for (name, has_end) in attempts {
            let Some(attempt) = self.jobs.attempts.get_mut(name) else { continue };
            if *has_end {
                self.jobs.reports.remove(name);
                attempt.phase = Phase::Recorded(*index);
                self.jobs.recorded.push(*name);
            } else {
                attempt.is_start_told = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::{ServiceName, WorkflowRunId};

    use super::*;
    use crate::command::Stamped;
    use crate::job::{JobBody, JobClass, JobQuery, NewJob};
    use crate::machine::Machine;
    use crate::run::OnNodeLoss;
    use crate::time::LedgerTime;
    use crate::workflow_run::StepOf;

    fn step(number: u8) -> Job {
        let new = NewJob {
            submitter: None,
            base: None,
            id: RunId([number; 16]),
            request: [number; 16],
            queue: ServiceName::new("default").unwrap(),
            priority: 0,
            body: JobBody::default(),
            class: JobClass::default(),
            attempts_max: 1,
            backoff_seconds: 0,
            timeout_seconds: 0,
            on_node_loss: OnNodeLoss::Fail,
            blobs: Vec::new(),
            at: Wall(0),
            like: None,
            owner: String::new(),
            metadata: BTreeMap::new(),
            step: None,
        };
        let mut machine = Machine::default();
        machine.apply(1, &Stamped { at: LedgerTime(0), wall: Wall(0), command: Command::Submit { jobs: vec![new] } });
        let mut job = machine.jobs(&JobQuery::default()).jobs.remove(0);
        job.new.step = Some(StepOf { workflow_run: WorkflowRunId([1; 16]), step: number.into() });
        job
    }

    /// A node that was paused while a grant was in flight may have lost the job to another node.
    #[test]
    fn an_old_grant_waits_for_a_new_renewal() {
        let mut runner = JobRunner { is_asked: true, first_session: Some(SessionId(1)), ..JobRunner::default() };
        let job = Job { session: Some(SessionId(1)), ..step(1) };
        let asked = Mono(100_000);
        runner.take_update(asked, JobUpdate { is_whole: true, changed: vec![job], ..JobUpdate::default() }, 1);
        let (now, mut acts) = (Now { mono: asked + 2 * START_WITHIN, wall: Wall(0) }, Vec::new());
        assert!(runner.launch(now, &mut acts), "a renewal is needed");
        assert_eq!(acts, []);

        runner.take_update(now.mono, JobUpdate::default(), 1);
        assert!(!runner.launch(now, &mut acts));
        assert!(matches!(acts[..], [Act::LaunchJob { .. }]), "{acts:?}");
    }

    #[test]
    fn jobs_without_a_report_do_not_fill_a_batch() {
        let mut runner = JobRunner::default();
        let ended = [1, 9].map(|number| name_of(&step(number)));
        for job in (1..=9).map(step) {
            runner.attempts.insert(name_of(&job), Attempt::new(Phase::Launching));
            runner.open.insert(job.run.id, job);
        }
        for name in ended {
            let outputs = BTreeMap::from([("text".to_owned(), "x".repeat(REPORTS_LEN_MAX / 4))]);
            runner.reported(name, Report { outputs, ..Report::default() });
            runner.failed_to_start(Now::default(), &name, "no such program");
        }
        let start = Mono::default();
        assert!(runner.reports(start).0.is_empty(), "the ends wait for the launching attempts");
        let (reports, _) = runner.reports(start + REPORTED_TOGETHER);
        assert_eq!(reports.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), ended);
    }
}
