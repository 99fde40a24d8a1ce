//! Follows the ledger's events for waiting approvals and failed runs. Pure.
//!
//! A failed run of a schedule or workflow is a problem, which lasts until a run succeeds. Its event only brings the
//! next search for problems forward. A workflow run that a user has started is no problem, so its failure is an event.
//!
//! The ledger's events are not part of its state. An approval, a failed job or a user's failed workflow run is
//! therefore missed if the sender is down and the voters restart before another sender has read the event.

use std::time::Duration;

use narun_core::ids::{WorkflowName, WorkflowRunId};
use narun_core::time::{Mono, Wall};
use narun_crdt::notification::{Closed, Kind, Notice, State};
use narun_ledger_core::job::{Job, JobQuery};
use narun_ledger_core::question::{Answer, Happened, Happening, HappeningPage, Question};
use narun_ledger_core::run::{Run, RunStatus};
use narun_ledger_core::workflow_run::{WorkflowRun, WorkflowRunQuery};

use super::topics::{about, short};
use super::{KnownTarget, Sender, digest, progress};
use crate::ClusterState;
use crate::ledger_calls::Call;
use crate::notifications::Notifications;
use crate::out::Out;

/// The interval between two queries. A voter responds from memory.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// How many failed jobs and workflow runs are looked up at once. A target cannot take more in a message anyway.
const LOOKUPS_MAX: usize = 100;

/// The purpose of a request to the ledger.
#[derive(Debug)]
pub(crate) enum Query {
    Events,
    /// The job of this failed run, with the log index and time of its end.
    FailedJob(Box<Run>, u64, Wall),
    /// This failed run of a workflow, with the time of its end.
    FailedWorkflowRun(WorkflowRunId, WorkflowName, Wall),
}

#[derive(Debug, Default)]
pub(super) struct Follower {
    is_asking: bool,
    next: Mono,
}

fn has_failed(run: &Run) -> bool {
    let is_intended = |status| matches!(status, RunStatus::Success | RunStatus::Cancelled | RunStatus::Replaced);
    run.end.as_ref().is_some_and(|end| !is_intended(end.status))
}

impl Notifications {
    fn is_kind_wanted(&self, kind: Kind) -> bool {
        self.targets.values().any(|known| known.target.wants_kind(kind))
    }

    pub(super) fn follow_runs(&mut self, cluster: &ClusterState, sender: &mut Sender, has_lease: bool, out: &mut Out) {
        let is_wanted = [Kind::Run, Kind::Approval, Kind::Job].into_iter().any(|kind| self.is_kind_wanted(kind));
        if !has_lease || !is_wanted || sender.runs.is_asking {
            return;
        }
        if sender.runs.next > cluster.now.mono {
            return self.wake_at(sender.runs.next);
        }
        sender.runs.is_asking = true;
        out.call(Call::Notifications(Query::Events), Question::Happened { since: sender.progress.position });
    }

    pub(crate) fn notifications_answered(
        &mut self,
        cluster: &ClusterState,
        query: Query,
        answer: Answer,
        out: &mut Out,
    ) {
        let Some(mut sender) = self.sender.take() else { return };
        match (query, answer) {
            (Query::Events, answer) => {
                sender.runs = Follower { is_asking: false, next: cluster.now.mono + ASK_EVERY };
                if let Answer::Happened(page) = answer {
                    self.read_events(cluster, &mut sender, page, out);
                }
            }
            (Query::FailedJob(run, index, at), answer) => {
                let job = if let Answer::Jobs(mut page) = answer { page.jobs.pop() } else { None };
                self.tell_failed_job(cluster, &mut sender, &run, job, (index, at));
            }
            (Query::FailedWorkflowRun(id, workflow, at), answer) => {
                let run = if let Answer::WorkflowRuns(mut page) = answer { page.workflow_runs.pop() } else { None };
                self.tell_failed_workflow_run(cluster, &mut sender, (id, &workflow), run.as_ref(), at);
            }
        }
        self.sender = Some(sender);
        self.wake_at(cluster.now.mono);
    }

    /// The position is published only with a notice, because reading other events again does no harm.
    fn read_events(&mut self, cluster: &ClusterState, sender: &mut Sender, page: HappeningPage, out: &mut Out) {
        sender.progress.position = page.upto;
        let has_open_runs = sender.progress.open.values().any(|open| open.about.kind == Kind::Run);
        let oldest = self.targets.values().map(|known| known.since).min();
        let mut lookups = 0..LOOKUPS_MAX;
        for Happening { index, at, what } in page.told.into_iter().filter(|it| Some(it.at) >= oldest) {
            match what {
                Happened::WorkflowRun { run, workflow, state } if state == "waiting" => {
                    let notice = Notice {
                        incident: digest(&[run.to_string().as_bytes(), &index.to_be_bytes()]),
                        state: State::Occurred,
                        about: about(&cluster.view(), Kind::Approval, "approval-waiting", workflow.as_str()),
                        message: format!("run `{run}` is waiting for approval"),
                        hint: format!("`narun workflow approve {run}` or `narun workflow reject {run}`"),
                        at,
                    };
                    self.tell_event(sender, notice);
                }
                Happened::WorkflowRun { run, workflow, state } if has_open_runs || state != "succeeded" => {
                    out.dirty.check_problems_by(cluster.now.mono);
                    if state == "failed" && self.is_kind_wanted(Kind::Run) && lookups.next().is_some() {
                        let query =
                            WorkflowRunQuery { id: Some(run.to_string()), limit: 1, ..WorkflowRunQuery::default() };
                        let purpose = Call::Notifications(Query::FailedWorkflowRun(run, workflow, at));
                        out.call(purpose, Question::WorkflowRuns(query));
                    }
                }
                Happened::RunEnded { cron_job: Some(_), run } if has_open_runs || has_failed(&run) => {
                    out.dirty.check_problems_by(cluster.now.mono);
                }
                Happened::RunEnded { cron_job: None, run }
                    if has_failed(&run) && self.is_kind_wanted(Kind::Job) && lookups.next().is_some() =>
                {
                    let query = JobQuery { id: Some(run.id.to_string()), limit: 1, ..JobQuery::default() };
                    out.call(Call::Notifications(Query::FailedJob(run, index, at)), Question::Jobs(query));
                }
                _ => {}
            }
        }
    }

    /// Without its record, a job is named by its ID.
    fn tell_failed_job(
        &self,
        cluster: &ClusterState,
        sender: &mut Sender,
        run: &Run,
        job: Option<Job>,
        (index, at): (u64, Wall),
    ) {
        // The workflow reports its own failure.
        let Some(end) = run.end.as_ref().filter(|_| job.as_ref().is_none_or(|job| job.new.step.is_none())) else {
            return;
        };
        let id = &run.id.to_string()[..10];
        let name = job.and_then(|job| cluster.rev_of_job(&job.new.body)).map(|rev| rev.spec.name.to_string());
        let why = end.reason().or_else(|| end.code.map(|code| format!("exited with code {code}")));
        let notice = Notice {
            incident: digest(&[&run.id.0, &index.to_be_bytes()]),
            state: State::Occurred,
            about: about(&cluster.view(), Kind::Job, "job-failed", name.as_deref().unwrap_or(id)),
            message: short(&format!("job `{id}` failed: {}", why.as_deref().unwrap_or(end.status.word()))),
            hint: format!("`narun job logs {id}` shows its output"),
            at,
        };
        self.tell_event(sender, notice);
    }

    /// Without its record, a run is reported even if its failure may also be a problem.
    fn tell_failed_workflow_run(
        &self,
        cluster: &ClusterState,
        sender: &mut Sender,
        (id, workflow): (WorkflowRunId, &WorkflowName),
        run: Option<&WorkflowRun>,
        at: Wall,
    ) {
        if run.is_some_and(|run| run.new.is_unattended || run.new.slot.is_some()) {
            return;
        }
        let failure = run.and_then(WorkflowRun::first_failure);
        let why = failure.map_or_else(String::new, |(step, error)| format!(" in step `{step}`: {error}"));
        let notice = Notice {
            incident: digest(&[id.to_string().as_bytes()]),
            state: State::Occurred,
            about: about(&cluster.view(), Kind::Run, "workflow-run-failed", workflow.as_str()),
            message: short(&format!("run `{id}` failed{why}")),
            hint: format!("`narun workflow info {id}` shows the run"),
            at,
        };
        self.tell_event(sender, notice);
    }

    /// Queues an event for the targets that existed then, unless it is known: a voter that lags repeats events.
    pub(super) fn tell_event(&self, sender: &mut Sender, notice: Notice) {
        let (targets, Notice { incident, at, .. }) = (&self.targets, notice.clone());
        let is_for = |known: &KnownTarget| known.since <= at;
        let is_wanted = targets.values().any(|known| is_for(known) && known.target.wants(&notice.about));
        if is_wanted && !progress::is_closed(&sender.progress, incident) {
            progress::close(&mut sender.progress, Closed { topic: incident, incident, at, relapses: 0 });
            sender.tell(targets, notice, is_for);
        }
    }
}
