//! The srun-compatible API, `/api/jobs`. Each shell command runs as a job. Wiring.

use std::pin::pin;
use std::time::Duration;

use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocketUpgrade};
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::{SinkExt, StreamExt};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use narun_client::wire::ErrorBody;
use narun_client::wire::jobs::{Jobs, NewJob};
use narun_client::wire::legacy_jobs::{Command, CommandDeleted, CommandsWanted, NewCommand, SRUN_FORM, Version};
use narun_client::wire::sessions::JobEvents;
use narun_core::refusal::Refusal;
use narun_exec::logs::events::What;
use narun_exec::logs::happened::Happened;
use narun_ledger::job::{Job, JobState, PAGE_MAX, Watched};
use narun_ledger::question::Question;

use super::follow::{Followed, Heard};
use super::sessions::upgraded;
use crate::access::caller::{Detail, Subject};
use crate::jobs::lookup::{find, spec_of};
use crate::server::error::{ApiError, Body, Params};
use crate::server::stream::gone;
use crate::state::{ApiState, Ending, State};

/// The job name that identifies jobs submitted through this API.
const NAME: &str = "command";

/// Maximum number of jobs listed. srun clients do not paginate.
const LISTED_MAX: usize = 1_000;

/// How long a deleted job may take to exit: the default grace period plus a margin.
const ENDS_WITHIN: Duration = Duration::from_secs(20);

/// How long a response waits for process IDs, which are in the logs on the commands' nodes.
const PIDS_WITHIN: Duration = Duration::from_secs(3);

/// How many of the newest commands in a list get their process ID, besides the running ones: more than fit on a screen.
const PIDS_LISTED_MAX: usize = 50;

/// Number of logs that are read concurrently.
const PIDS_AT_ONCE: usize = 16;

/// Maximum size of an error response, whose text may repeat parts of the request.
const ERROR_LEN_MAX: usize = 4 << 20;

/// Middleware that gives the responses of these routes srun's form, in which `error` is the message, or the form of
/// 0.12.1, in which a deletion has no content.
pub(crate) async fn in_form(
    axum::extract::State(state): axum::extract::State<ApiState>,
    request: Request,
    next: Next,
) -> Response {
    if !request.uri().path().starts_with("/api/") {
        return next.run(request).await;
    }
    let follows_0_12 = state.node.view().settings.own.follows_0_12() && !request.headers().contains_key(SRUN_FORM);
    let is_deletion = request.method() == Method::DELETE;
    let response = next.run(request).await;
    if follows_0_12 && is_deletion && response.status() == StatusCode::OK {
        return StatusCode::NO_CONTENT.into_response();
    }
    if follows_0_12 || response.status().as_u16() < 400 {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let mut bytes = axum::body::to_bytes(body, ERROR_LEN_MAX).await.unwrap_or_default();
    if let Ok(ErrorBody { error }) = serde_json::from_slice(&bytes) {
        bytes = json!({ "error": error.message, "code": error.code, "hint": error.hint }).to_string().into();
    }
    head.headers.remove(axum::http::header::CONTENT_LENGTH);
    Response::from_parts(head, bytes.into())
}

/// `GET /api/version`
pub(crate) async fn version() -> Json<Version> {
    Json(Version {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        git_commit: option_env!("NARUN_GIT_COMMIT").unwrap_or("unknown").to_owned(),
        build_date: option_env!("NARUN_BUILD_DATE").unwrap_or("unknown").to_owned(),
    })
}

/// `GET /api/jobs`, newest first
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(CommandsWanted { metadata }): Params<CommandsWanted>,
) -> Result<Json<Vec<Command>>, ApiError> {
    let mut query = super::query_of(&Jobs { metadata, limit: Some(PAGE_MAX), ..Jobs::default() })?;
    let mut commands = Vec::new();
    loop {
        let page = crate::jobs::lookup::page(&state, query.clone()).await?;
        commands.extend(page.jobs.into_iter().filter_map(|job| Some((command_of(&job)?, job))));
        query.before = page.next;
        if page.next.is_none() || commands.len() >= LISTED_MAX {
            break;
        }
    }
    let deadline = Instant::now() + PIDS_WITHIN;
    let commands = commands.into_iter().enumerate().map(|(index, (command, job))| {
        let state = state.clone();
        async move {
            match index < PIDS_LISTED_MAX || job.state() == JobState::Running {
                true => Command { pid: pid_of(state, job, false, deadline).await, ..command },
                false => command,
            }
        }
    });
    Ok(Json(futures::stream::iter(commands).buffered(PIDS_AT_ONCE).collect().await))
}

/// The process ID from the log of the last attempt, or 0. `awaits_start` also waits for a queued job.
async fn pid_of(state: ApiState, job: Job, awaits_start: bool, deadline: Instant) -> u32 {
    let wanted = JobEvents { attempt: Some(job.run.attempt.max(1)), follow: awaits_start, ..JobEvents::default() };
    let mut followed = Followed::begin(state, job, wanted, mpsc::channel(1).1);
    while let Ok(Some(heard)) = tokio::time::timeout_at(deadline, followed.next()).await {
        match heard {
            Heard::Event(_, event) => match event.what {
                What::Happened(Happened::Started(pid)) => return pid,
                What::Output(narun_exec::logs::Stream::Stdout, _) => break,
                _ => {}
            },
            Heard::Notice(_) | Heard::OutputMissing(_) | Heard::Live | Heard::Over(_) => {}
        }
    }
    0
}

/// Finds a job that was submitted through this API.
async fn find_command(state: &ApiState, id: &str) -> Result<(Job, Command), Refusal> {
    let job = find(state, id).await?;
    let not_found = || format!("job `{}` was not submitted through this API", job.run.id);
    let command = command_of(&job).ok_or_else(|| Refusal::not_found(not_found()))?;
    Ok((job, command))
}

/// A command with its process ID.
async fn shown(state: &ApiState, id: &str, awaits_start: bool) -> Result<Json<Command>, ApiError> {
    let (job, command) = find_command(state, id).await?;
    let pid = pid_of(state.clone(), job, awaits_start, Instant::now() + PIDS_WITHIN).await;
    Ok(Json(Command { pid, ..command }))
}

/// `POST /api/jobs`
pub(crate) async fn run(
    State(state): State<ApiState>,
    Body(new): Body<NewCommand>,
) -> Result<(StatusCode, Extension<Subject>, Extension<Detail>, Json<Command>), ApiError> {
    if new.command.trim().is_empty() {
        return Err(Refusal::invalid("`command` is empty").into());
    }
    let mut spec =
        json!({ "name": NAME, "tag": "v1", "runMode": "job", "command": "/bin/sh", "args": ["-c", new.command] });
    // srun clients cannot specify a user.
    if let Some(user) = state.access.only_user() {
        spec["user"] = json!(user);
    }
    if let Some(node) = new.node {
        spec["nodes"] = json!([{ "name": node }]);
    }
    let new = NewJob { spec: spec.to_string(), metadata: new.metadata, ..NewJob::default() };
    let (subject, detail, Json(submitted)) = super::submit(State(state.clone()), HeaderMap::new(), Body(new)).await?;
    Ok((StatusCode::CREATED, subject, detail, shown(&state, &submitted.job_id, true).await?))
}

/// `GET /api/jobs/{id}`
pub(crate) async fn info(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Json<Command>, ApiError> {
    shown(&state, &id, false).await
}

/// `POST /api/jobs/{id}/stop`
pub(crate) async fn stop(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Json<Command>, ApiError> {
    let id = find_command(&state, &id).await?.1.id;
    drop(super::cancel(State(state.clone()), Path(id.clone())).await?);
    let Json(command) = shown(&state, &id, false).await?;
    Ok(Json(Command { message: Some("Job stopped successfully".to_owned()), ..command }))
}

/// `POST /api/jobs/{id}/restart`: stops the job if it is running, and submits its command as a new job
pub(crate) async fn restart(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<(Extension<Subject>, Extension<Detail>, Json<Command>), ApiError> {
    let (job, Command { id, .. }) = find_command(&state, &id).await?;
    super::may_repeat(&state, &job).await?;
    if job.run.end.is_none() {
        drop(super::cancel(State(state.clone()), Path(id.clone())).await?);
    }
    let (subject, detail, Json(again)) = super::retry(State(state.clone()), Path(id)).await?;
    Ok((subject, detail, shown(&state, &again.job_id, true).await?))
}

/// `DELETE /api/jobs/{id}`: stops the job if it is running, and deletes it
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<Json<CommandDeleted>, ApiError> {
    let mut job = find(&state, &id).await?;
    if job.run.end.is_none() {
        drop(super::cancel(State(state.clone()), Path(id.clone())).await?);
        let deadline = Instant::now() + ENDS_WITHIN;
        while job.run.end.is_none() && Instant::now() < deadline {
            let question = Question::Await { watched: Watched::One(job.run.id), since: job.changed };
            drop(state.ledger.ask_within(question, ENDS_WITHIN).await);
            job = find(&state, &id).await?;
        }
    }
    drop(super::delete(State(state), Path(id)).await?);
    Ok(Json(CommandDeleted { message: "Job removed successfully".to_owned() }))
}

/// `GET /api/jobs/{id}/logs`: a WebSocket that streams the output, and closes when the job finishes.
pub(crate) async fn logs(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(id): Path<String>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let upgrade = upgraded(upgrade)?;
    let job = find(&state, &id).await?;
    Ok(upgrade.on_upgrade(async move |socket| {
        let (mut out, told) = socket.split();
        let mut left = pin!(gone(told));
        let (_, keys) = mpsc::channel(1);
        let wanted = JobEvents { follow: true, ..JobEvents::default() };
        let mut followed = Followed::begin(state, job, wanted, keys);
        let mut rest = Vec::new();
        loop {
            let heard = tokio::select! {
                heard = followed.next() => heard,
                () = ending.cancelled() => None,
                () = &mut left => return,
            };
            let text = match heard {
                Some(Heard::Event(_, event)) => match event.what {
                    What::Output(_, bytes) => text_of(&mut rest, &bytes),
                    _ => continue,
                },
                Some(Heard::Notice(_) | Heard::OutputMissing(_) | Heard::Live) => continue,
                Some(Heard::Over(_)) | None => break,
            };
            if !text.is_empty() && out.send(Message::Text(text.into())).await.is_err() {
                return;
            }
        }
        // The client may have disconnected.
        let _ = out.close().await;
    }))
}

/// Decodes the next bytes as UTF-8. An incomplete character is kept in `rest`.
fn text_of(rest: &mut Vec<u8>, bytes: &[u8]) -> String {
    rest.extend_from_slice(bytes);
    let whole = match std::str::from_utf8(rest) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => rest.len(),
    };
    let text = String::from_utf8_lossy(&rest[..whole]).into_owned();
    rest.drain(..whole);
    text
}

/// Converts a job to srun's format, without `pid`. Returns `None` for jobs that were not submitted through this API.
fn command_of(job: &Job) -> Option<Command> {
    let spec = spec_of(&job.new.body).ok().filter(|spec| spec.name.as_str() == NAME)?;
    let status = match job.state() {
        JobState::Queued | JobState::Running => "running",
        JobState::Succeeded => "completed",
        JobState::Cancelled => "stopped",
        _ => "failed",
    };
    let run = &job.run;
    Some(Command {
        id: run.id.to_string(),
        command: spec.args.get(1).cloned().unwrap_or_default(),
        status: status.to_owned(),
        pid: 0,
        started_at: run.started.unwrap_or(job.new.at).to_string(),
        completed_at: run.end.as_ref().map(|end| end.at.to_string()),
        exit_code: run.end.as_ref().and_then(|end| end.code),
        message: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_stay_whole() {
        let mut rest = Vec::new();
        let text: Vec<String> = [&b"a\xc3"[..], b"\xa9b", b"\xff\n", b"\xe2\x82", b"\xac"]
            .iter()
            .map(|some| text_of(&mut rest, some))
            .collect();
        assert_eq!(text, ["a", "éb", "\u{fffd}\n", "", "€"]);
    }
}
