//! Job and queue routes: submit, show, cancel and delete. Wiring.
//!
//! The engine validates a job and prepares what a node needs to run it; from then on the ledger owns the job. Queries
//! go to the ledger's leader, so that a job is visible as soon as it is submitted.

pub(crate) mod follow;
pub(crate) mod legacy;
pub(crate) mod lookup;
pub(crate) mod one_off;
pub(crate) mod screen;
pub(crate) mod sessions;
pub(crate) mod submits;

use std::time::Duration;

use axum::extract::Path;
use axum::http::HeaderMap;
use axum::http::header::{HeaderName, LINK};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use narun_client::wire::NewFile;
use narun_client::wire::jobs::{self as wire, CHANGED_HEADER, JobDeleted, JobWait, Queue, QueueChange, Submitted};
use narun_core::ids::{RunId, ServiceName};
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::{Action, Named};
use narun_crdt::revision::Revision;
use narun_crdt::shared_file::Pinned;
use narun_describe::images::image_ref;
use narun_engine::access::Intent;
use narun_engine::input::Submission;
use narun_engine::view::{View, name_of};
use narun_ledger::command::Command;
use narun_ledger::job::{
    Job, JobBody, JobQuery, JobState, NewJob, PAGE_MAX, QueueUpdate, Watched, check_resubmission, request_id,
};
use narun_ledger::question::Question;
use narun_ledger::run::RunEnd;
use narun_ledger::workflow_run::{StepOf, approval};
use narun_spec::workflow::recipe::{Checkout, Recipe};
use narun_spec::workflow::{STEP_COMMAND, STEP_PROGRAM};
use narun_spec::{RunMode, ServiceSpec};

use crate::access::caller::{Detail, Subject};
use crate::blobs::containers::with_container;
use crate::files::new_file;
use crate::jobs::lookup::{all_queues, find, intent_to_use, page, queue_counts, revision_of, spec_of, waits_for};
use crate::jobs::submits::Submits;
use crate::ledger_client::{is_upgraded, propose, random, refused};
use crate::names::service_name;
use crate::server::error::{ApiError, Body, Params};
use crate::server::idempotency::key_of;
use crate::services::images::{expect_image, images_of};
use crate::state::{ApiState, Ending, State};

/// Default number of jobs listed.
const LIMIT_DEFAULT: u32 = 50;

/// Maximum length of `owner`, `request_id`, and each key and value of `metadata`.
const TEXT_LEN_MAX: usize = 256;

/// Maximum number of pairs in `metadata`.
const METADATA_MAX: usize = 32;

/// Maximum length of a command line in a list. No screen is wider.
const COMMAND_LEN_MAX: usize = 1_000;

/// `POST /v1/jobs`
pub(crate) async fn submit(
    State(state): State<ApiState>,
    headers: HeaderMap,
    Body(mut asked): Body<wire::NewJob>,
) -> Result<Accepted, ApiError> {
    asked.request_id = asked.request_id.or(key_of(&headers)?);
    let spec = ServiceSpec::parse(&asked.spec).map_err(Refusal::invalid)?;
    state.access.asks_about(&spec.name);
    check_texts(&asked)?;
    let images = with_container(&state, &spec, images_of(&asked.images)?).await?;
    let like = match &asked.retry_of {
        Some(id) => Some(with_blobs_here(&state, find(&state, id).await?).await?),
        None => None,
    };
    for image in &images {
        expect_image(&state, image).await?;
    }
    let files = asked.files.iter().map(new_file).collect::<Result<_, _>>()?;
    let submission = Submission { spec, images, files };
    let job = state.node.prepare_job(submission).await?;
    let request = match &asked.request_id {
        Some(text) => request_id(text),
        None => job.request,
    };
    let owner = if asked.owner.is_empty() { state.access.holder() } else { asked.owner };
    let job = NewJob { request, like, owner, metadata: asked.metadata, ..job };
    submitted(&state, job).await
}

/// The response to a submission, with what the audit log records of it.
pub(crate) type Accepted = (Extension<Subject>, Extension<Detail>, Json<Submitted>);

/// Returns the ID of the job, or of an earlier one with the same `request`.
pub(crate) async fn submit_once(state: &ApiState, job: NewJob) -> Result<RunId, ApiError> {
    let submitter = is_upgraded(state).await.then(|| state.access.person());
    match state.feature::<Submits>().submit(&*state.ledger, NewJob { submitter, ..job }).await {
        Ok(id) => Ok(id),
        Err(answer) => Err(refused(state, &answer, "the job was not submitted").await.into()),
    }
}

pub(crate) async fn submitted(state: &ApiState, job: NewJob) -> Result<Accepted, ApiError> {
    let (own, body) = (job.id, job.body.clone());
    let (spec, id) = (spec_of(&body)?, submit_once(state, job).await?);
    if id != own {
        let existing = find(state, &id.to_string()).await?;
        check_resubmission(id, &spec_of(&existing.new.body)?, &spec)?;
        if revision_of(&existing.new.body)?.one_off != revision_of(&body)?.one_off {
            return Err(Refusal::conflict(format!("job `{id}` has this request's key, and another command")).into());
        }
    }
    let subject = Subject((id == own).then(|| format!("{} {id}", spec.name)));
    let (mut command, secrets) = (command_of(&spec, &revision_of(&body)?), spec.secrets());
    if !secrets.is_empty() {
        let (words, secrets) = (command.splitn(2, ' ').map(str::to_owned), secrets.into_iter().cloned().collect());
        command =
            crate::access::recording::redacted(state, &words.collect::<Vec<_>>(), &secrets, false).await.join(" ");
    }
    let detail = Detail(command);
    Ok((Extension(subject), Extension(detail), Json(Submitted { job_id: id.to_string() })))
}

/// Fetches the job's blobs that this node lacks, and returns the job's ID.
async fn with_blobs_here(state: &ApiState, job: Job) -> Result<RunId, Refusal> {
    for blob in &job.new.blobs {
        if state.blobs.size(blob.hash).await?.is_none() {
            let view = state.node.view();
            let others = view.nodes.iter().map(|node| node.key).filter(|node| *node != blob.author);
            let from = std::iter::once(blob.author).chain(others).collect();
            drop(state.blobs.read(blob.hash, blob.size, from).await?);
        }
    }
    Ok(job.run.id)
}

/// `GET /v1/jobs/{id}/spec`: the job as it was submitted
pub(crate) async fn spec(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<Json<wire::NewJob>, ApiError> {
    let job = find(&state, &id).await?;
    let (revision, mut spec) = (revision_of(&job.new.body)?, spec_of(&job.new.body)?);
    if let Some([program, args @ ..]) = revision.one_off.as_ref().map(|it| &it.command[..]) {
        (spec.command, spec.release.command_args, spec.args) = (Some(program.clone()), Some(args.to_vec()), Vec::new());
    }
    // A caller that may submit the job again needs the whole URL, and could read it from within the job.
    let may_run = state.access.grant().is_none_or(|grant| grant.permits(Action::JobRun));
    if spec.checkout().is_some() && !(may_run && state.authorize(Intent::UseJob(Box::new(spec.clone()))).await.is_ok())
    {
        spec.hide_checkout_login();
    }
    let file = |file: &Pinned| NewFile {
        links: false,
        name: file.name.to_string(),
        hash: file.content.hash.to_string(),
        size: file.content.size,
        directory: file.content.is_folder,
        executable: file.content.is_executable,
        original_filename: String::new(),
        services: None,
    };
    Ok(Json(wire::NewJob {
        spec: spec.to_yaml(),
        images: revision.images.iter().map(image_ref).collect(),
        files: revision.files.iter().map(file).collect(),
        request_id: None,
        owner: job.new.owner,
        metadata: job.new.metadata,
        retry_of: Some(job.run.id.to_string()),
    }))
}

fn check_texts(asked: &wire::NewJob) -> Result<(), Refusal> {
    let pairs = asked.metadata.iter().flat_map(|(key, value)| [("metadata", key), ("metadata", value)]);
    let texts = pairs.chain([("owner", &asked.owner)]).chain(asked.request_id.iter().map(|id| ("request_id", id)));
    for (name, text) in texts {
        if text.len() > TEXT_LEN_MAX {
            return Err(Refusal::invalid(format!(
                "a value of `{name}` is {} bytes long: the limit is {TEXT_LEN_MAX}",
                text.len()
            )));
        }
    }
    if asked.metadata.len() > METADATA_MAX {
        return Err(Refusal::invalid(format!(
            "`metadata` has {} pairs: the limit is {METADATA_MAX}",
            asked.metadata.len()
        )));
    }
    Ok(())
}

/// `GET /v1/jobs`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(asked): Params<wire::Jobs>,
) -> Result<Response, ApiError> {
    let query = query_of(&asked)?;
    let mut page = page(&state, query.clone()).await?;
    if let Some(since) = asked.changed_after.filter(|_| page.jobs.is_empty() && asked.timeout_ms > 0) {
        let question = Question::Await { watched: Watched::All, since: since.max(page.changed) };
        // The jobs are read again regardless of the response.
        drop(state.ledger.ask_within(question, Duration::from_millis(asked.timeout_ms)).await);
        page = lookup::page(&state, query).await?;
    }
    let changed = [(HeaderName::from_static(CHANGED_HEADER), page.changed.to_string())];
    let view = state.node.view();
    let jobs: Vec<wire::Job> = page.jobs.iter().map(|job| job_of(&view, job)).collect();
    let next = page.next.map(|before| {
        let texts =
            [("state", &asked.state), ("queue", &asked.queue), ("owner", &asked.owner), ("metadata", &asked.metadata)];
        let mut pairs: Vec<(&str, String)> =
            texts.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))).collect();
        pairs.extend(asked.limit.map(|limit| ("limit", limit.to_string())));
        pairs.push(("before", before.to_string()));
        let pairs: Vec<(&str, &String)> = pairs.iter().map(|(key, value)| (*key, value)).collect();
        format!("<?{}>; rel=\"next\"", narun_client::query_text(&pairs))
    });
    Ok(match next {
        Some(link) => (changed, [(LINK, link)], Json(jobs)).into_response(),
        None => (changed, Json(jobs)).into_response(),
    })
}

fn query_of(asked: &wire::Jobs) -> Result<JobQuery, Refusal> {
    let state = |word: &str| {
        JobState::ALL.into_iter().find(|state| state.word() == word).ok_or_else(|| {
            let all: Vec<String> = JobState::ALL.iter().map(|state| format!("`{}`", state.word())).collect();
            Refusal::invalid(format!("invalid job state `{word}`: expected one of {}", all.join(", ")))
        })
    };
    let pair = |text: &str| {
        let (key, value) = text
            .split_once('=')
            .ok_or_else(|| Refusal::invalid(format!("invalid `metadata` filter `{text}`: expected `KEY=VALUE`")))?;
        Ok::<_, Refusal>((key.to_owned(), value.to_owned()))
    };
    fn parts(text: &Option<String>) -> impl Iterator<Item = &str> {
        text.iter().flat_map(|text| text.split(',')).map(str::trim).filter(|part| !part.is_empty())
    }
    Ok(JobQuery {
        id: None,
        states: parts(&asked.state).map(state).collect::<Result<_, _>>()?,
        queue: asked.queue.as_deref().map(service_name).transpose()?,
        owner: asked.owner.clone(),
        metadata: parts(&asked.metadata).map(pair).collect::<Result<_, _>>()?,
        before: asked.before,
        changed_after: asked.changed_after,
        limit: asked.limit.unwrap_or(LIMIT_DEFAULT).clamp(1, PAGE_MAX),
    })
}

/// Checks that the caller may send input to a job.
pub(crate) async fn may_use(state: &ApiState, job: &Job) -> Result<(), Refusal> {
    state.authorize(intent_to_use(&job.new.body, false)?).await
}

/// Checks that the caller may submit a job again.
async fn may_repeat(state: &ApiState, job: &Job) -> Result<(), Refusal> {
    if revision_of(&job.new.body)?.one_off.is_some_and(|it| it.takes_input) {
        let (id, name) = (job.run.id, spec_of(&job.new.body)?.name);
        let text = format!("job `{id}` had piped input, which is not stored");
        return Err(Refusal::conflict(text).hint(format!("use `narun run {name} -- COMMAND` again")));
    }
    state.authorize(intent_to_use(&job.new.body, true)?).await?;
    let Some(StepOf { workflow_run: id, step }) = job.new.step else { return Ok(()) };
    match crate::workflows::lookup::find(state, &id.to_string()).await {
        Ok(run) if !approval::is_behind_approval(&run, step) => Ok(()),
        Err(refusal) if refusal.code != RefusalCode::NotFound => Err(refusal),
        _ => {
            let text = format!("job `{}` is a workflow step that may need an approval", job.run.id);
            Err(Refusal::conflict(text).hint(format!("use `narun workflow retry {id}`")))
        }
    }
}

/// `GET /v1/jobs/{id}`
pub(crate) async fn info(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Json<wire::Job>, ApiError> {
    let job = find(&state, &id).await?;
    let waits_for = waits_for(&state, &job).await;
    let argv = words_of(&job.new.body).unwrap_or_default();
    let checkout = spec_of(&job.new.body).ok().as_ref().and_then(ServiceSpec::checkout).map(Checkout::to_string);
    Ok(Json(wire::Job { waits_for, argv, checkout, ..job_of(&state.node.view(), &job) }))
}

/// A job's command and arguments.
fn words_of(body: &JobBody) -> Result<Vec<String>, Refusal> {
    let (revision, spec) = (revision_of(body)?, spec_of(body)?);
    if let Some(one_off) = revision.one_off {
        return Ok(one_off.command);
    }
    let program = revision.images.first().filter(|image| image.is_binary()).map(|image| &image.file_name);
    Ok(spec.command.iter().chain(program).chain(spec.all_args()).cloned().collect())
}

/// `GET /v1/jobs/{id}/wait`
pub(crate) async fn wait(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(id): Path<String>,
    Params(asked): Params<JobWait>,
) -> Result<Json<wire::Job>, ApiError> {
    let job = find(&state, &id).await?;
    let is_unseen = job.changed > asked.since || job.run.end.is_some();
    if !is_unseen {
        let question = Question::Await { watched: Watched::One(job.run.id), since: asked.since };
        let changed = state.ledger.ask_within(question, Duration::from_millis(asked.timeout_ms));
        // The job is read again regardless of the response.
        if ending.run_until_cancelled(changed).await.is_some() {
            let job = find(&state, &id).await?;
            return Ok(Json(job_of(&state.node.view(), &job)));
        }
    }
    Ok(Json(job_of(&state.node.view(), &job)))
}

/// `POST /v1/jobs/{id}/cancel`
pub(crate) async fn cancel(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<(Extension<Subject>, Json<wire::Job>), ApiError> {
    let job = find(&state, &id).await?;
    propose(&state, Command::Cancel { job: job.run.id }, "the job was not cancelled").await?;
    let job = find(&state, &job.run.id.to_string()).await?;
    Ok((subject_of(&job), Json(job_of(&state.node.view(), &job))))
}

/// A job's name and whole ID, for the audit log.
fn name_and_id(job: &Job) -> String {
    let name = spec_of(&job.new.body).map(|spec| spec.name.to_string()).unwrap_or_default();
    format!("{name} {}", job.run.id)
}

fn subject_of(job: &Job) -> Extension<Subject> {
    Extension(Subject(Some(name_and_id(job))))
}

/// `POST /v1/jobs/{id}/retry`: resubmits the job
pub(crate) async fn retry(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Accepted, ApiError> {
    let job = find(&state, &id).await?;
    may_repeat(&state, &job).await?;
    let (like, at) = (Some(job.run.id), narun_node::shells::Clock::now(&narun_node::clock::SystemClock).wall);
    let id = RunId(random("ID")?);
    submitted(&state, NewJob { id, request: id.0, at, like, ..job.new }).await
}

/// `DELETE /v1/jobs/{id}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<Json<JobDeleted>, ApiError> {
    let job = match find(&state, &id).await {
        Ok(job) => job,
        Err(refusal) if refusal.code == RefusalCode::NotFound => {
            return Ok(Json(JobDeleted { job_id: id, existed: false }));
        }
        Err(refusal) => return Err(refusal.into()),
    };
    let job_id = job.run.id.to_string();
    if job.run.end.is_none() {
        let text = format!("job `{job_id}` is {}", job.state().word());
        return Err(Refusal::conflict(text).hint(format!("`narun job cancel {job_id}` cancels it")).into());
    }
    propose(&state, Command::Discard { job: job.run.id }, "the job was not deleted").await?;
    Ok(Json(JobDeleted { job_id, existed: true }))
}

/// `GET /v1/queues`
pub(crate) async fn queues(State(state): State<ApiState>) -> Result<Json<Vec<Queue>>, ApiError> {
    let all = all_queues(&state).await?;
    Ok(Json(all.into_iter().filter(|queue| state.access.covers(Named::Other, &queue.queue)).collect()))
}

/// `POST /v1/queues/{name}`
pub(crate) async fn change_queue(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<QueueChange>,
) -> Result<Json<Queue>, ApiError> {
    let queue: ServiceName = service_name(&name)?;
    let update = QueueUpdate { is_paused: asked.paused, kept_max: asked.keep, kept_seconds: asked.keep_seconds };
    let command = if is_upgraded(&state).await {
        Command::UpdateQueue { queue, update }
    } else {
        // Voters of 0.12.1 can only replace all settings.
        let before = queue_counts(&state).await?.into_iter().find(|known| known.name == queue);
        Command::SetQueue { queue, settings: update.applied_to(before.map(|known| known.settings)) }
    };
    propose(&state, command, "the queue was not changed").await?;
    let changed = all_queues(&state).await?.into_iter().find(|known| known.queue == name);
    changed.map(Json).ok_or_else(|| Refusal::not_found(format!("no queue `{name}`")).into())
}

/// Converts a job to its wire form.
pub(crate) fn job_of(view: &View, job: &Job) -> wire::Job {
    let run = &job.run;
    let revision = minicbor::decode::<Revision>(&job.new.body.0).ok();
    let spec = revision.as_ref().and_then(|revision| ServiceSpec::from_stored(&revision.spec).ok());
    let end: Option<&RunEnd> = run.end.as_ref().or(run.last_failure.as_ref());
    let state = job.state();
    let kind = match () {
        () if job.new.step.is_some() => "step",
        () if revision.as_ref().is_some_and(|revision| revision.one_off.is_some()) => "run",
        () if spec.as_ref().is_some_and(ServiceSpec::is_build) => "build",
        () => "job",
    };
    wire::Job {
        job_id: run.id.to_string(),
        kind: kind.to_owned(),
        name: spec.as_ref().map(|spec| spec.name.to_string()).unwrap_or_default(),
        description: spec.as_ref().map(|spec| spec.description.clone()).unwrap_or_default(),
        state: state.word().into(),
        cancelled: job.is_cancelled,
        queue: job.new.queue.to_string(),
        priority: job.new.priority,
        command: spec
            .as_ref()
            .zip(revision.as_ref())
            .map(|(spec, revision)| command_of(spec, revision))
            .unwrap_or_default(),
        argv: Vec::new(),
        checkout: None,
        owner: job.new.owner.clone(),
        submitted_by: job.new.submitter.clone(),
        metadata: job.new.metadata.clone(),
        node: run.node.as_ref().map(|node| name_of(view, node)),
        attempt: run.attempt,
        attempts_max: run.attempts_allowed(),
        exit_code: end.and_then(|end| end.code),
        signal: end.and_then(|end| end.signal),
        error: end
            .and_then(|end| end.error.clone())
            .or_else(|| job.report.as_ref().filter(|_| job.new.step.is_none())?.error.clone()),
        waits_for: None,
        submitted_at: job.new.at.to_string(),
        started_at: run.started.map(|at| at.to_string()),
        ended_at: run.end.as_ref().map(|end| end.at.to_string()),
        retry_of: job.new.like.map(|like| like.to_string()),
        terminal: spec.as_ref().is_some_and(|spec| matches!(&spec.mode, RunMode::Job(job) if job.terminal.is_some())),
        number: job.number,
        changed: job.changed,
    }
}

/// The command of a workflow step, or the first line of its script that is neither blank nor a comment.
fn of_step(spec: &ServiceSpec) -> Option<Vec<String>> {
    let is_step = spec.command.as_deref() == Some(STEP_PROGRAM) && spec.args.first()? == STEP_COMMAND;
    let recipe = is_step.then(|| Recipe::of_args(&spec.args))??;
    if let Some(deployment) = recipe.deploy {
        return Some(vec!["deploy".to_owned(), deployment.file]);
    }
    if let Some(tool) = recipe.tool {
        return Some(vec![tool.word().to_owned()]);
    }
    if !recipe.command.is_empty() {
        return Some(recipe.command);
    }
    let mut lines = recipe.run.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    Some(lines.next().into_iter().map(str::to_owned).collect())
}

/// A command line for display, truncated to `COMMAND_LEN_MAX`.
fn command_of(spec: &ServiceSpec, Revision { images, one_off, .. }: &Revision) -> String {
    if let Some(one_off) = one_off {
        return quoted(one_off.command.iter().map(String::as_str));
    }
    let step = of_step(spec);
    if let Some([line]) = step.as_deref() {
        return line.clone();
    }
    // Without a command, the name of a container image stands for its entrypoint.
    let is_program = |image: &&Image| image.is_binary() || (image.release.is_none() && spec.command.is_none());
    let program = images.first().filter(is_program).map(|image| image.file_name.as_str());
    let words = spec.command.as_deref().into_iter().chain(program).chain(spec.all_args().map(String::as_str));
    let words: Vec<&str> =
        step.as_ref().map_or_else(|| words.collect(), |step| step.iter().map(String::as_str).collect());
    quoted(words)
}

/// Joins words as a shell would need them, truncated to `COMMAND_LEN_MAX`.
fn quoted<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let mut line = String::new();
    for word in words {
        if !line.is_empty() {
            line.push(' ');
        }
        let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_./=:,+%@".contains(c));
        match is_plain {
            true => line.push_str(word),
            false => line.push_str(&format!("'{}'", word.replace('\'', r"'\''"))),
        }
    }
    if line.len() > COMMAND_LEN_MAX {
        line.truncate(line.floor_char_boundary(COMMAND_LEN_MAX));
        line.push('…');
    }
    line
}
