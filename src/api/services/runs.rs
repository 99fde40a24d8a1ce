//! Waits for the end of a run: one start of an instance, or a cron run with all its attempts. Wiring.
//!
//! The view has the last start of each instance, and the ledger has the cron runs. The run's log lines name its
//! service, so usually only one cron job is looked up.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::Instant;

use narun_core::ids::{ServiceName, job_digits};
use narun_core::refusal::RefusalCode;
use narun_engine::view::{InstanceState, ServiceView, View};
use narun_ledger::command::CronKey;
use narun_ledger::job::Watched;
use narun_ledger::question::{Answer, Question};
use narun_ledger::raft::AWAITED_WITHIN;
use narun_ledger::run::Run;
use narun_node::logs::{LogItem, LogQuery, is_of_run};
use narun_spec::RunMode;

use crate::cron::jobs::{JOBS_AT_ONCE, jobs_of};
use crate::jobs::lookup::find;
use crate::state::ApiState;

/// How often the ledger is polled about an active run. Users do not notice the delay, and a query costs a voter
/// microseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// After this time an unknown run counts as missing. A start reaches every node sooner.
const KNOWN_WITHIN: Duration = Duration::from_secs(3);

/// What the log lines have revealed so far.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// The services that wrote them.
    services: BTreeSet<ServiceName>,
    /// Whether the history is complete.
    is_live: bool,
}

impl Seen {
    /// Records an item; returns whether anything changed.
    pub(crate) fn take(&mut self, item: &LogItem) -> bool {
        match item {
            LogItem::Line(record) if !self.services.contains(&record.instance.service) => {
                self.services.insert(record.instance.service.clone())
            }
            LogItem::Live => !std::mem::replace(&mut self.is_live, true),
            _ => false,
        }
    }
}

/// The state of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RunState {
    /// It may still write output.
    Open,
    Over,
    /// There is no such run.
    Unknown,
    /// The ledger does not respond.
    Unanswered,
}

/// Waits until the run that the query names has ended. Returns a notice for the user if there is no such run.
pub(crate) async fn over(state: &ApiState, query: &LogQuery, mut seen: watch::Receiver<Seen>) -> Option<String> {
    let digits = query.run.as_deref()?;
    // Fails when the reader leaves or the node stops.
    seen.wait_for(|seen| seen.is_live).await.ok()?;
    if let Some(digits) = query.service.as_ref().and_then(job_digits) {
        return of_job_alone(state, digits).await;
    }
    // Only the ledger knows of a job that has written no output yet.
    if find(state, digits).await.is_ok() {
        return of_job_alone(state, digits).await;
    }
    let begun = Instant::now();
    let mut was_known = false;
    // The cron job that the run belongs to, once found.
    let mut cron_job = None;
    loop {
        let standing = state.node.when(|view| {
            let standing = of_instances(view, digits);
            was_known |= standing != RunState::Unknown;
            Some(standing).filter(|standing| *standing != RunState::Open)
        });
        if standing.await? == RunState::Over {
            return None;
        }
        let services = seen.borrow().services.clone();
        let cron_jobs = match &cron_job {
            Some(cron_job) => vec![CronKey::clone(cron_job)],
            None => cron_jobs(&state.node.view(), query, &services),
        };
        match of_crons(state, cron_jobs, digits).await {
            (RunState::Over, _) => return None,
            (RunState::Open, found) => cron_job = found,
            (RunState::Unanswered, _) => {}
            // It existed, and has been dropped from the history.
            (RunState::Unknown, _) if was_known || cron_job.is_some() || !services.is_empty() => return None,
            (RunState::Unknown, _) if begun.elapsed() >= KNOWN_WITHIN => {
                return Some(format!("no run `{digits}` is known, and no output from it is retained"));
            }
            (RunState::Unknown, _) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a job has finished.
async fn of_job_alone(state: &ApiState, digits: &str) -> Option<String> {
    loop {
        let job = match find(state, digits).await {
            Ok(job) if job.run.end.is_some() => return None,
            Ok(job) => job,
            Err(refusal) if refusal.code == RefusalCode::NotFound => return Some(refusal.message),
            Err(_) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let question = Question::Await { watched: Watched::One(job.run.id), since: job.changed };
        // The job is read again regardless of the response.
        if !matches!(state.ledger.ask_within(question, AWAITED_WITHIN).await, Answer::Changed(_)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Looks the run up among the last starts of all instances.
fn of_instances(view: &View, digits: &str) -> RunState {
    let named = view.instances.iter().filter(|instance| instance.run.is_some_and(|run| is_of_run(run, digits)));
    // Instances of a node that is down may still run.
    let may_write = |state: InstanceState| state.has_process() || state == InstanceState::Unreachable;
    let states: Vec<InstanceState> = named.map(|instance| instance.state).collect();
    match states.as_slice() {
        [] => RunState::Unknown,
        states if states.iter().any(|state| may_write(*state)) => RunState::Open,
        _ => RunState::Over,
    }
}

/// The cron jobs to search: those whose output was seen, or all that match the query.
fn cron_jobs(view: &View, query: &LogQuery, seen: &BTreeSet<ServiceName>) -> Vec<CronKey> {
    let meant = query.service.as_ref().or(query.instance.as_ref().map(|instance| &instance.service));
    let is_cron = |service: &ServiceView| matches!(service.current.spec.mode, RunMode::Cron(_));
    let names: Vec<&ServiceName> = match meant {
        _ if !seen.is_empty() => seen.iter().collect(),
        Some(name) => vec![name],
        None => view.services.iter().filter(|service| is_cron(service)).map(|service| &service.name).collect(),
    };
    let cron_jobs = names.into_iter().flat_map(|name| match view.service(name.as_str()) {
        Some(service) => jobs_of(view, service, None).unwrap_or_default(),
        // The ledger keeps deleted cron jobs for a day.
        None => vec![CronKey { is_workflow: false, name: name.clone(), node: None }],
    });
    cron_jobs.collect()
}

/// Searches these cron jobs for the run, and also returns the cron job in which it is active.
async fn of_crons(state: &ApiState, cron_jobs: Vec<CronKey>, digits: &str) -> (RunState, Option<CronKey>) {
    let asked = cron_jobs.into_iter().map(|cron_job| of_job(state, cron_job, digits));
    let mut answers = futures::stream::iter(asked).buffer_unordered(JOBS_AT_ONCE);
    let mut found = RunState::Unknown;
    while let Some((cron_job, standing)) = answers.next().await {
        match standing {
            RunState::Open => return (standing, Some(cron_job)),
            RunState::Over => found = standing,
            RunState::Unanswered if found == RunState::Unknown => found = standing,
            RunState::Unanswered | RunState::Unknown => {}
        }
    }
    (found, None)
}

async fn of_job(state: &ApiState, cron_job: CronKey, digits: &str) -> (CronKey, RunState) {
    let standing = match state.ledger.ask(Question::History { cron_job: cron_job.clone() }).await {
        Answer::History(account) => of_runs(account.iter().flat_map(|account| &account.runs), digits),
        // No voter responds, but this node knows its own runs.
        _ => match state.node.own_runs(cron_job.name.clone()).await {
            Ok(own) => match of_runs(own.iter().map(|own| &own.run), digits) {
                RunState::Unknown => RunState::Unanswered,
                standing => standing,
            },
            Err(_) => RunState::Unanswered,
        },
    };
    (cron_job, standing)
}

fn of_runs<'a>(runs: impl Iterator<Item = &'a Run>, digits: &str) -> RunState {
    let ends: Vec<bool> = runs.filter(|run| is_of_run(run.id, digits)).map(|run| run.end.is_some()).collect();
    match ends.as_slice() {
        [] => RunState::Unknown,
        ends if ends.contains(&false) => RunState::Open,
        _ => RunState::Over,
    }
}
