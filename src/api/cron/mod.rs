//! Cron routes: history, manual runs, pause and resume. Wiring.
//!
//! The catalog holds the cron spec and the ledger holds its history. If no voter is reachable, the history falls back
//! to this node's own runs. Invariant: a response that may be stale states its age, and a response that does not come
//! from the ledger names its source.

pub(crate) mod jobs;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::Path;
use axum::response::IntoResponse;
use data_encoding::HEXLOWER;
use futures::{StreamExt, TryStreamExt};
use tokio::time::Instant;

use narun_client::wire::apps::PreDeployRun;
use narun_client::wire::cron::{Cron, CronHistory, CronRow, CronsWanted, HistoryWanted, RunAsked, RunNow};
use narun_client::wire::{Part, Revised};
use narun_core::ids::{NodeKey, NodeName, ServiceName, WorkflowName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_engine::view::{NodeView, ServiceView, View, name_of};
use narun_ledger::command::{Command, CommandError, CronKey, Reply};
use narun_ledger::question::{Account, Answer, Question};
use narun_spec::{CronScope, RunMode};
use narun_sys::clock;
use narun_sys::clock::now;

use crate::cron::jobs::{JOBS_AT_ONCE, jobs_of, scope};
use crate::explain::cron::{barred, history_of, nats_values, rows, summary};
use crate::ledger_client::{LEDGER_HINT, propose_run_request, random, refused, unanswered};
use crate::names::{find_node, service_name};
use crate::server::error::{ApiError, Body, Params};
use crate::server::pagination::part;
use crate::services::{find, revised};
use crate::state::{ApiState, State};

/// `GET /v1/cron/{name}/history`
pub(crate) async fn history(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(wanted): Params<HistoryWanted>,
) -> Result<Json<CronHistory>, ApiError> {
    let view = state.node.view();
    let name = service_name(&name)?;
    // The ledger keeps the history of a deleted spec for a day.
    let there = find(&view, name.as_str());
    let workflow = WorkflowName::from_service_name(&name);
    if there.is_err() && view.workflows.iter().any(|known| known.name == workflow) {
        return history_of_workflow(&state, &workflow, wanted.limit).await;
    }
    let node = wanted.node.as_deref().map(|node| member(&view, node)).transpose()?;
    let jobs = match &there {
        Ok(service) => jobs_in_history(&view, service, node)?,
        Err(_) => vec![CronKey { is_workflow: false, name: name.clone(), node: node.map(|node| node.key) }],
    };
    let asked = jobs.into_iter().map(|cron_job| account(&state, cron_job));
    let accounts: Result<Vec<(CronKey, Option<Account>)>, Answer> =
        futures::stream::iter(asked).buffered(JOBS_AT_ONCE).try_collect().await;
    let mut history = match accounts {
        Ok(accounts) => history_of(&view, &name, there.as_ref().err(), &accounts)?,
        Err(answer) => own(&state, &view, &name, there.is_ok(), node, &answer).await?,
    };
    history.rows.truncate(wanted.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX));
    nats_values::apply(&view, name.as_str(), &mut history.rows);
    if let Ok(service) = there {
        history.barred = barred::barred(&view, service);
        // A former scope contributes only its rows.
        let is_per_node = node.is_some() || scope(service)? == CronScope::Node;
        history.jobs.retain(|job| job.node.is_some() == is_per_node);
    }
    Ok(Json(history))
}

/// The slots of a scheduled workflow, with their runs.
pub(crate) async fn history_of_workflow(
    state: &ApiState,
    name: &WorkflowName,
    limit: Option<u64>,
) -> Result<Json<CronHistory>, ApiError> {
    let view = state.node.view();
    if !view.is_ledger_upgraded && !view.awaits_upgrade {
        let text = "the ledger records the slots of workflows once every node runs version 0.13.0 or later";
        return Err(Refusal::unavailable(text).hint("`narun workflow runs` lists the runs").into());
    }
    let account = match account(state, CronKey::of_workflow(name)).await {
        Ok(account) => account,
        Err(answer) => {
            return Err(refused(state, &answer, &format!("cannot read the history of `{name}`")).await.into());
        }
    };
    let mut history = history_of(&view, &name.to_service_name(), None, &[account])?;
    history.rows.truncate(limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX));
    Ok(Json(history))
}

/// `GET /v1/services/{name}/pre-deploy`. The ledger has the command as a cron job without slots.
pub(crate) async fn pre_deploy(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<PreDeployRun>, ApiError> {
    let name = service_name(&name)?;
    let account = match account(&state, CronKey { is_workflow: false, name: name.clone(), node: None }).await {
        Ok((_, account)) => account,
        Err(answer) => return Err(refused(&state, &answer, &format!("cannot read the runs of `{name}`")).await.into()),
    };
    let last = account.as_ref().and_then(|account| account.runs.first());
    Ok(Json(PreDeployRun { run_id: last.map(|run| run.id.to_string()) }))
}

/// Maximum number of runs per cron spec in the list. More would not fit on a screen.
const RUNS_MAX: usize = 50;

/// Time allowed for all ledger queries of a list. Specs that are not answered in time are listed without runs.
const LIST_WITHIN: Duration = Duration::from_secs(3);

/// `GET /v1/cron`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(wanted): Params<CronsWanted>,
) -> Result<impl IntoResponse, ApiError> {
    let view = state.node.view();
    let crons: Vec<Arc<ServiceView>> =
        view.services.iter().filter(|service| matches!(service.current.spec.mode, RunMode::Cron(_))).cloned().collect();
    let asked = Part { after: wanted.after, limit: wanted.limit };
    let (part, next) = part(&asked, &crons, |service| service.name.as_str());
    let part: Vec<Arc<ServiceView>> = part.into_iter().cloned().collect();
    let runs = wanted.runs.map_or(1, |runs| usize::try_from(runs).unwrap_or(RUNS_MAX)).min(RUNS_MAX);
    let deadline = Instant::now() + LIST_WITHIN;
    let rows = part.clone().into_iter().map(|service| {
        let (state, view) = (state.clone(), view.clone());
        async move {
            let told = tokio::time::timeout_at(deadline, last_rows(&state, &view, &service, runs)).await;
            told.ok().flatten()
        }
    });
    let rows: Vec<Option<Vec<CronRow>>> = futures::stream::iter(rows).buffered(JOBS_AT_ONCE).collect().await;
    let crons: Vec<Cron> = part.iter().zip(rows).map(|(service, rows)| summary(service, rows, now())).collect();
    Ok((next, Json(crons)))
}

async fn last_rows(state: &ApiState, view: &View, service: &ServiceView, count: usize) -> Option<Vec<CronRow>> {
    let mut accounts = Vec::new();
    for cron_job in jobs_of(view, service, None).ok()? {
        accounts.push(account(state, cron_job).await.ok()?);
    }
    let name_of = |key: &NodeKey| name_of(view, key);
    let mut rows: Vec<CronRow> = accounts
        .iter()
        .filter_map(|(_, account)| account.as_ref())
        .flat_map(|account| rows::rows(account, &name_of))
        .collect();
    rows.sort_by(|one, other| other.scheduled_at.cmp(&one.scheduled_at));
    rows.truncate(count);
    nats_values::apply(view, service.name.as_str(), &mut rows);
    Some(rows)
}

/// Builds a history from this node's own runs when no voter responded. Fails if the request is about another node, or
/// if this node knows nothing of the name.
async fn own(
    state: &ApiState,
    view: &View,
    name: &ServiceName,
    is_there: bool,
    node: Option<&NodeView>,
    answer: &Answer,
) -> Result<CronHistory, Refusal> {
    let is_silent = matches!(answer, Answer::NotLeader { .. } | Answer::Unknown);
    let runs = if is_silent && node.is_none_or(|node| node.is_me) {
        Some(state.node.own_runs(name.clone()).await?)
    } else {
        None
    };
    match runs.filter(|runs| is_there || !runs.is_empty()) {
        Some(runs) => Ok(CronHistory {
            service: name.to_string(),
            rows: rows::own_rows(&runs, &|key| name_of(view, key)),
            only_node: Some(view.me.name.as_ref().map_or_else(|| view.me.key.short(), ToString::to_string)),
            ..CronHistory::default()
        }),
        None => {
            let why = unanswered(state, answer).await;
            let text = format!("cannot read the history of `{name}`: {why}");
            Err(Refusal::unavailable(text).hint(LEDGER_HINT))
        }
    }
}

/// `POST /v1/cron/{name}/run`
pub(crate) async fn run(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<RunNow>,
) -> Result<Json<RunAsked>, ApiError> {
    let view = state.node.view();
    let service = find(&view, &name)?;
    let node = asked.node.as_deref().map(|node| member(&view, node)).transpose()?;
    if scope(service)? == CronScope::Node && node.is_none() {
        let text = format!("`{name}` has `cronScope: node`: each node runs it independently");
        return Err(Refusal::invalid(text).hint("select a node with `--node NAME`").into());
    }
    let cron_job = jobs_of(&view, service, node)?.remove(0);
    let request = random("request ID")?;
    let command = Command::RequestRun { cron_job, request, at: clock::now() };
    state.access.ended().map_or(Ok(()), Err)?;
    let answer = propose_run_request(&*state.ledger, command).await;
    match answer {
        Answer::Applied { reply: Reply::Done, .. } => Ok(Json(RunAsked {
            service: name,
            node: node.map(|node| node.name.to_string()),
            request: HEXLOWER.encode(&request),
        })),
        answer => Err(not_asked(&state, &name, &answer).await.into()),
    }
}

/// `POST /v1/cron/{name}/pause`
pub(crate) async fn pause(state: State<ApiState>, name: Path<String>) -> Result<Json<Revised>, ApiError> {
    suspend(state, name, true).await
}

/// `POST /v1/cron/{name}/resume`
pub(crate) async fn resume(state: State<ApiState>, name: Path<String>) -> Result<Json<Revised>, ApiError> {
    suspend(state, name, false).await
}

async fn suspend(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    suspended: bool,
) -> Result<Json<Revised>, ApiError> {
    let service = service_name(&name)?;
    Ok(revised(&state, &service, state.node.suspend(service.clone(), suspended).await?))
}

/// Like [`jobs_of`], but also those of the other scope if a retained revision has it.
fn jobs_in_history(view: &View, service: &ServiceView, node: Option<&NodeView>) -> Result<Vec<CronKey>, Refusal> {
    let current = scope(service)?;
    let has_other =
        service.history.iter().any(|it| matches!(&it.spec.mode, RunMode::Cron(cron) if cron.scope != current));
    if !has_other {
        return jobs_of(view, service, node);
    }
    let key = |node: Option<NodeKey>| CronKey { is_workflow: false, name: service.name.clone(), node };
    let all = || view.nodes.iter().map(|node| Some(node.key)).chain([None]).map(key).collect();
    Ok(node.map_or_else(all, |node| vec![key(Some(node.key))]))
}

fn member<'a>(view: &'a View, name: &str) -> Result<&'a NodeView, Refusal> {
    let name = NodeName::new(name).map_err(Refusal::invalid)?;
    find_node(view, name.as_str())
}

/// The ledger's record of a cron job, if it has one. Any other response is returned as the error.
async fn account(state: &ApiState, cron_job: CronKey) -> Result<(CronKey, Option<Account>), Answer> {
    match state.ledger.ask(Question::History { cron_job: cron_job.clone() }).await {
        Answer::History(account) => Ok((cron_job, account)),
        answer => Err(answer),
    }
}

/// Explains why a run request failed.
async fn not_asked(state: &ApiState, name: &str, answer: &Answer) -> Refusal {
    match answer {
        Answer::Applied { reply: Reply::Refused(CommandError::NoCronJob), .. } => {
            let text = format!("the ledger does not know `{name}` yet: no node holds its lease");
            Refusal::unavailable(text).hint(format!("`narun why {name}` shows what it is waiting for"))
        }
        Answer::Applied { reply: Reply::Refused(CommandError::Full), .. } => {
            let text = format!("too many runs of `{name}` are already waiting to start");
            Refusal::limit(text).hint(format!("`narun why {name}` shows what they are waiting for"))
        }
        Answer::Unknown => {
            let text = format!("the ledger did not respond: the run of `{name}` may or may not have been requested");
            Refusal::new(RefusalCode::TimedOut, text).hint(format!("`narun cron history {name}` shows whether it was"))
        }
        answer => {
            let why = unanswered(state, answer).await;
            let text = format!("cannot request a run of `{name}`: {why}");
            Refusal::unavailable(text).hint(LEDGER_HINT)
        }
    }
}
