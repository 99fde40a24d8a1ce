//! Workflows and their runs. Wiring.
//!
//! A run is assembled here: the engine validates each step as a job, and from then on the ledger owns them all. Queries
//! about runs go to the ledger's leader.

pub mod triggers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::header::LINK;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use narun_client::wire::workflows::{
    self as wire, Decision, LastRun, NewWorkflow, RunWorkflow, Workflow, WorkflowArtifacts, WorkflowBegun,
    WorkflowDeleted, WorkflowDeployed, WorkflowInput, WorkflowPhase, WorkflowPlan, WorkflowRuns, WorkflowStep,
    WorkflowWait,
};
use narun_core::ids::{NodeName, RunId};
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::Right;
use narun_crdt::workflow_file::WorkflowFile;
use narun_engine::effect;
use narun_engine::input::{Request, Submission};
use narun_engine::view::{NodeStatus, View, WorkflowView};
use narun_ledger::command::{Command, Reply};
use narun_ledger::job::{NewJob, PAGE_MAX, Watched};
use narun_ledger::question::{Answer, Question};
use narun_ledger::run::Overlap;
use narun_ledger::workflow_run::{
    ApprovalDecision, NewWorkflowRun, StepEnd, StepOf, WorkflowRun, WorkflowRunPage, WorkflowRunQuery, WorkflowRunStep,
};
use narun_node::clock::SystemClock;
use narun_node::shells::Clock;
use narun_spec::workflow::flat::{Flat, Scope, flat};
use narun_spec::workflow::graph::{Link, Outcome};
use narun_spec::workflow::recipe::{Archive, Plan};
use narun_spec::workflow::{self, Work};

use crate::access::{Access, Subject};
use crate::cluster::ledger::name_of;
use crate::data::blobs::give;
use crate::data::{image_names, images};
use crate::jobs::submits::TURNS;
use crate::jobs::{first_half, propose, random, refused};
use crate::server::error::{ApiError, Body, Params, invalid};
use crate::server::idempotency::key_of;
use crate::services::{images_of, nearest, service_name, unexpected};
use crate::{ApiState, Ending};

/// Default number of runs listed.
const LIMIT_DEFAULT: u32 = 50;

/// A run with more steps than this is assumed to change constantly. Its changes are batched for waiting clients,
/// because each response contains all steps.
const MANY_STEPS: usize = 100;

/// How long the changes of such a run are batched.
const GATHERED_FOR: Duration = Duration::from_millis(100);

/// Maximum bytes of steps per ledger entry: half the limit of a ledger request.
const BATCH_LEN_MAX: usize = 256 << 10;

/// Approximate size of a step without its job's body, in bytes.
const OVERHEAD: usize = 1_024;

/// `POST /v1/workflows`
pub(crate) async fn deploy(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Body(asked): Body<NewWorkflow>,
) -> Result<(Extension<Subject>, Json<WorkflowDeployed>), ApiError> {
    let parsed = workflow::Workflow::parse(&asked.spec).map_err(invalid)?;
    may_run(&access, parsed.steps.iter())?;
    crate::monitoring::events::kinds_of(Some(&parsed.triggers.events.join(",")))?;
    let name = parsed.name.clone();
    let known = state.node.view().workflows.iter().find(|one| one.name == name).map(|one| one.file.clone());
    // Only a warning, because what the workflow needs may be added later.
    let warning = steps_of(&state, &parsed, None).await.err().map(|refusal| refusal.message);
    let deployed = |revision: u32, changed: bool| {
        let subject = Subject(Some(name.to_string()).filter(|_| changed && !asked.dry_run));
        let workflow = name.to_string();
        Ok((Extension(subject), Json(WorkflowDeployed { workflow, revision, changed, warning: warning.clone() })))
    };
    if asked.dry_run {
        let is_same = known.as_ref().is_some_and(|known| known.text == asked.spec);
        return deployed(known.map_or(0, |known| known.number) + u32::from(!is_same), !is_same);
    }
    let text = asked.spec.clone();
    let request = Request::PutWorkflow { name: name.clone(), text, by: access.who, is_paused: asked.paused };
    match state.node.request(request).await? {
        effect::Response::Revised { revision, changed } => deployed(revision, changed),
        other => Err(unexpected(&other).into()),
    }
}

fn may_run<'a>(access: &Access, steps: impl Iterator<Item = &'a workflow::Step>) -> Result<(), Refusal> {
    for step in steps {
        if let Work::Job { spec, .. } = &step.work {
            access.may_run(spec).map_err(|refusal| in_step(&step.name, refusal))?;
        }
    }
    Ok(())
}

fn in_step(step: &str, refusal: Refusal) -> Refusal {
    Refusal { message: format!("step `{step}`: {}", refusal.message), ..refusal }
}

/// `GET /v1/workflows`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Workflow>> {
    let view = state.node.view();
    if view.workflows.is_empty() {
        return Json(Vec::new());
    }
    // The workflows are listed even if the ledger is unavailable.
    let last =
        runs(&state, WorkflowRunQuery { is_newest: true, ..WorkflowRunQuery::default() }).await.unwrap_or_default();
    Json(view.workflows.iter().map(|known| Workflow { spec: None, ..shown(known, &last) }).collect())
}

/// `GET /v1/workflows/{name}`
pub(crate) async fn info(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<Workflow>, ApiError> {
    let known = find_workflow(&state.node.view(), &name)?;
    let query = WorkflowRunQuery { workflow: Some(known.name.clone()), limit: 1, ..WorkflowRunQuery::default() };
    Ok(Json(shown(&known, &runs(&state, query).await.unwrap_or_default())))
}

fn find_workflow(view: &View, name: &str) -> Result<WorkflowView, Refusal> {
    view.workflows.iter().find(|known| known.name.as_str() == name).cloned().ok_or_else(|| {
        let refusal = Refusal::new(RefusalCode::NotFound, format!("no workflow `{name}`"));
        match nearest(name, view.workflows.iter().map(|known| known.name.as_str())) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun workflow list` lists the workflows; `narun workflow deploy FILE` creates one"),
        }
    })
}

fn shown(known: &WorkflowView, runs: &WorkflowRunPage) -> Workflow {
    let WorkflowFile { number, text, at, by, is_paused } = &*known.file;
    // The file was validated at deploy, but a later version may have written what this one cannot parse.
    let parsed = workflow::Workflow::parse(text).ok();
    let mut steps: Vec<String> = Vec::new();
    for step in parsed.iter().flat_map(|parsed| &parsed.steps) {
        if steps.last() != Some(&step.name) {
            steps.push(step.name.clone());
        }
    }
    let input = |input: &workflow::Input| WorkflowInput {
        name: input.name.clone(),
        kind: input.kind.word().to_owned(),
        default: input.default.clone(),
        options: input.options.clone(),
        description: input.description.clone(),
    };
    let last = runs.workflow_runs.iter().find(|workflow_run| workflow_run.new.workflow == known.name);
    Workflow {
        workflow: known.name.to_string(),
        description: parsed.as_ref().map(|parsed| parsed.description.clone()).unwrap_or_default(),
        revision: *number,
        deployed_at: at.to_string(),
        deployed_by: by.clone(),
        paused: *is_paused,
        inputs: parsed.iter().flat_map(|parsed| &parsed.inputs).map(input).collect(),
        steps,
        last_run: last.map(|workflow_run| LastRun {
            run_id: workflow_run.new.id.to_string(),
            state: workflow_run.brief().state,
            begun_at: workflow_run.new.at.to_string(),
        }),
        spec: Some(text.clone()),
    }
}

/// `DELETE /v1/workflows/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<WorkflowDeleted>, ApiError> {
    match state.node.request(Request::DeleteWorkflow { name: service_name(&name)? }).await? {
        effect::Response::Deleted { existed } => Ok(Json(WorkflowDeleted { workflow: name, existed })),
        other => Err(unexpected(&other).into()),
    }
}

/// `POST /v1/workflows/{name}/pause`: disables the workflow's triggers
pub(crate) async fn pause(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Result<Json<WorkflowDeployed>, ApiError> {
    set_paused(&state, access, &name, true).await
}

/// `POST /v1/workflows/{name}/resume`: enables the triggers, without catching up on missed ones
pub(crate) async fn resume(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Result<Json<WorkflowDeployed>, ApiError> {
    set_paused(&state, access, &name, false).await
}

async fn set_paused(
    state: &ApiState,
    access: Access,
    name: &str,
    is_paused: bool,
) -> Result<Json<WorkflowDeployed>, ApiError> {
    let known = find_workflow(&state.node.view(), name)?;
    let (name, text) = (known.name.clone(), known.file.text.clone());
    let request = Request::PutWorkflow { name, text, by: access.who, is_paused: Some(is_paused) };
    match state.node.request(request).await? {
        effect::Response::Revised { revision, changed } => {
            Ok(Json(WorkflowDeployed { workflow: known.name.to_string(), revision, changed, warning: None }))
        }
        other => Err(unexpected(&other).into()),
    }
}

/// `POST /v1/workflows/{name}/run`
pub(crate) async fn run(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    headers: axum::http::HeaderMap,
    Body(asked): Body<RunWorkflow>,
) -> Result<Json<WorkflowBegun>, ApiError> {
    let known = find_workflow(&state.node.view(), &name)?;
    let parsed = read(&known.file.text)?;
    let mut new = planned(&known, &parsed, &asked.inputs, access.who.clone())?;
    if let Some(text) = asked.request_id.or(key_of(&headers)?) {
        // The name is hashed too, so that the same key can be used once per workflow.
        new.request = first_half(blake3::hash(format!("{name}/{text}").as_bytes()).as_bytes());
    }
    begin(&state, &access, new, &parsed, None).await
}

/// `POST /v1/workflows/{name}/hook`: starts a run from a webhook, with inputs taken from its body
pub(crate) async fn hook(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    Body(body): Body<serde_json::Value>,
) -> Result<Json<WorkflowBegun>, ApiError> {
    let known = find_workflow(&state.node.view(), &name)?;
    let parsed = read(&known.file.text)?;
    let Some(given) = &parsed.triggers.webhook else {
        let text = format!("workflow `{name}` does not accept webhooks");
        return Err(Refusal::new(RefusalCode::Conflict, text).hint("add `on: {webhook: true}` to its file").into());
    };
    if known.file.is_paused {
        let text = format!("workflow `{name}` is paused");
        return Err(Refusal::new(RefusalCode::Conflict, text).hint("`narun workflow resume` resumes it").into());
    }
    let given = given.filled("body", &body).map_err(invalid)?;
    let new = planned(&known, &parsed, &given, access.who.clone())?;
    begin(&state, &access, new, &parsed, None).await
}

/// A new run of a workflow with the given inputs.
pub(crate) fn planned(
    known: &WorkflowView,
    parsed: &workflow::Workflow,
    given: &BTreeMap<String, String>,
    owner: String,
) -> Result<NewWorkflowRun, Refusal> {
    Ok(NewWorkflowRun { inputs: parsed.inputs_of(given).map_err(invalid)?, ..without_inputs(known, owner)? })
}

pub(crate) fn without_inputs(known: &WorkflowView, owner: String) -> Result<NewWorkflowRun, Refusal> {
    let id = RunId(random()?);
    Ok(NewWorkflowRun {
        id,
        request: id.0,
        workflow: known.name.clone(),
        revision: known.file.number,
        text: known.file.text.clone(),
        inputs: BTreeMap::new(),
        at: SystemClock.now().wall,
        owner,
        like: None,
        slot: None,
        overlap: Overlap::Allow,
        person: String::new(),
        scopes: Vec::new(),
        causes: Vec::new(),
    })
}

fn read(text: &str) -> Result<workflow::Workflow, Refusal> {
    workflow::Workflow::parse(text).map_err(|mistakes| {
        invalid(format!("this version of narun cannot run the workflow:\n{mistakes}")).hint("deploy it again")
    })
}

/// Assembles a run and submits it to the ledger. `before` is the run that it retries. The steps were authorized at
/// deploy, so the caller needs no further rights.
pub(crate) async fn begin(
    state: &ApiState,
    access: &Access,
    mut new: NewWorkflowRun,
    workflow: &workflow::Workflow,
    before: Option<&WorkflowRun>,
) -> Result<Json<WorkflowBegun>, ApiError> {
    let (mut steps, scopes) = steps_of(state, workflow, before).await?;
    (new.person, new.scopes) = (access.person(), scopes);
    for (number, step) in steps.iter_mut().enumerate() {
        if let Some(job) = &mut step.job {
            job.owner.clone_from(&new.owner);
            job.step = Some(StepOf { workflow_run: new.id, step: number as u32 });
            let of = [("workflow", new.workflow.to_string()), ("run", new.id.to_string())];
            job.metadata.extend(of.map(|(key, value)| (key.to_owned(), value)));
        }
    }
    let id = send(state, new, steps).await?;
    Ok(Json(WorkflowBegun { run_id: id.to_string() }))
}

/// Submits a run to the ledger, and returns the ID of the new or already existing run.
async fn send(state: &ApiState, new: NewWorkflowRun, steps: Vec<WorkflowRunStep>) -> Result<RunId, Refusal> {
    let own = new.id;
    let failed = "cannot start the workflow";
    let id = match ask(state, Command::StartWorkflowRun(Box::new(new))).await {
        Answer::Applied { reply: Reply::Submitted(ids), .. } => ids.first().copied().unwrap_or(own),
        // An earlier run is still active, and this one may not overlap it.
        Answer::Applied { reply: Reply::Skipped(open), .. } => open,
        answer => return Err(refused(state, &answer, failed).await),
    };
    if id == own {
        add_steps(state, id, steps, failed).await?;
    }
    Ok(id)
}

/// Records a run that could not start, because there is no client to report the error to.
pub(crate) async fn send_failed(state: &ApiState, new: NewWorkflowRun, error: &Refusal) -> Result<RunId, Refusal> {
    let id = RunId(random()?);
    let failed = StepEnd { error: Some(error.message.clone()), ..StepEnd::new(Outcome::Failed, new.at) };
    let step = WorkflowRunStep { end: Some(failed), ..WorkflowRunStep::new("begin", Link::default()) };
    send(state, NewWorkflowRun { id, request: id.0, ..new }, vec![step]).await
}

/// Builds the steps of a run, validating each as a job.
async fn steps_of(
    state: &ApiState,
    workflow: &workflow::Workflow,
    before: Option<&WorkflowRun>,
) -> Result<(Vec<WorkflowRunStep>, Vec<Scope>), Refusal> {
    let view = state.node.view();
    let known = |name: &str| {
        let known = view.workflows.iter().find(|known| known.name.as_str() == name);
        let known = known.ok_or_else(|| format!("there is no workflow `{name}`"))?;
        workflow::Workflow::parse(&known.file.text).map_err(|mistakes| format!("`{name}`: {mistakes}"))
    };
    let Flat { steps: planned, scopes } = flat(workflow, &known).map_err(invalid)?;
    let kept = before.map(|before| kept(&planned, before, &view)).unwrap_or_default();
    let mut steps: Vec<WorkflowRunStep> = Vec::new();
    for (number, (step, scope)) in planned.iter().enumerate() {
        let mut new = WorkflowRunStep {
            applies: step.applies,
            takes: step.takes.clone(),
            scope: *scope,
            ..WorkflowRunStep::new(&step.name, step.link.clone())
        };
        let done = before.and_then(|before| before.steps.get(number)).filter(|_| kept.get(number) == Some(&true));
        new.end = done.and_then(|done| done.end.clone());
        match &step.work {
            Work::Approval(question) => new.question = Some(question.clone()),
            Work::Job { .. } if done.is_some() => {}
            Work::Job { spec, recipe } => {
                let images = stored_program(&view, &recipe.image).map_err(|refusal| in_step(&step.name, refusal))?;
                let submission = Submission { spec: (**spec).clone(), images, files: Vec::new() };
                let job = match state.node.request(Request::PrepareJob(Box::new(submission))).await {
                    Ok(effect::Response::JobPrepared(job)) => *job,
                    Ok(other) => return Err(unexpected(&other)),
                    Err(refusal) => return Err(in_step(&step.name, refusal)),
                };
                let metadata = [("step".to_owned(), step.title())].into();
                new.job = Some(Box::new(NewJob { metadata, ..job }));
            }
            Work::Uses { workflow, .. } => return Err(invalid(format!("the steps of `{workflow}` were not expanded"))),
        }
        steps.push(new);
    }
    Ok((steps, scopes))
}

/// The images of a step's stored program, for all platforms; empty if the step has none.
fn stored_program(view: &View, name: &str) -> Result<Vec<Image>, Refusal> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let found = image_names::named(images::images(view), name);
    images_of(&found.map_err(|error| invalid(error).hint(image_names::NOT_STORED))?)
}

/// Which steps of the previous run can be reused: those that succeeded and depend on nothing that runs again. These run
/// again even if they succeeded:
/// - a plan that was not applied, because anything may have changed since, if only through the failed apply
/// - a step whose archive is no longer stored
/// - all steps of a workspace, which was deleted with its run
fn kept(steps: &[(workflow::Step, u32)], before: &WorkflowRun, view: &View) -> Vec<bool> {
    let outcome = |number: usize| before.steps.get(number)?.end.as_ref().map(|end| end.outcome);
    let has_succeeded = |(number, (step, _)): (usize, &(workflow::Step, u32))| {
        // A workflow included with `uses` may have changed since.
        let is_it = before.steps.get(number).is_some_and(|before| before.name == step.name && before.link == step.link);
        is_it && !step.link.is_always && outcome(number) == Some(Outcome::Succeeded)
    };
    // A step whose condition was false did nothing, and will do nothing again.
    let was_left_out =
        |number: usize| outcome(number) == Some(Outcome::Skipped) && !steps[number].0.link.condition.is_empty();
    let is_up = |name: &NodeName| view.nodes.iter().any(|node| node.name == *name && node.status == NodeStatus::Alive);
    let has_archive = |number: usize| {
        let report = before.steps.get(number).and_then(|step| Some(&step.end.as_ref()?.report));
        let is_held = |archive: Archive| view.copies.of(&archive.hash).iter().any(is_up);
        report.is_some_and(|report| report.archive.map_or(!report.has_archive, is_held))
    };
    let mut kept: Vec<bool> = steps.iter().enumerate().map(has_succeeded).collect();
    loop {
        let last = kept.clone();
        let again = |kept: &[bool], number: usize| !kept[number] && !was_left_out(number);
        let mut used: BTreeSet<&str> = BTreeSet::new();
        for (_, (step, _)) in steps.iter().enumerate().filter(|(number, _)| again(&last, *number)) {
            used.insert(&step.link.workspace);
            if let Some(plan) = step.applies {
                kept[plan as usize] = false;
            }
            step.takes.iter().map(|from| *from as usize).for_each(|from| kept[from] &= has_archive(from));
        }
        for (number, (step, _)) in steps.iter().enumerate() {
            let link = &step.link;
            let is_whole = link.needs.iter().all(|need| !again(&kept, *need as usize));
            kept[number] &= is_whole && (link.workspace.is_empty() || !used.contains(link.workspace.as_str()));
        }
        if kept == last {
            return kept;
        }
    }
}

async fn add_steps(
    state: &ApiState,
    workflow_run: RunId,
    steps: Vec<WorkflowRunStep>,
    failed: &str,
) -> Result<(), Refusal> {
    let len = |step: &WorkflowRunStep| OVERHEAD + step.job.as_ref().map_or(0, |job| job.body.0.len());
    let (mut from, mut batch, mut batch_len, count) = (0, Vec::new(), 0, steps.len());
    for (place, step) in steps.into_iter().enumerate() {
        batch_len += len(&step);
        batch.push(step);
        let is_last = place + 1 == count;
        if is_last || batch_len > BATCH_LEN_MAX {
            let steps = std::mem::take(&mut batch);
            let next = from + steps.len() as u32;
            propose(state, Command::AddSteps { workflow_run, from, steps, is_last }, failed).await?;
            (from, batch_len) = (next, 0);
        }
    }
    Ok(())
}

/// Proposes an idempotent command to the ledger, retrying while the outcome is unknown.
async fn ask(state: &ApiState, command: Command) -> Answer {
    let mut answer = Answer::Unknown;
    for _ in 0..TURNS {
        answer = state.ledger.ask(Question::Propose(command.clone())).await;
        if answer != Answer::Unknown {
            break;
        }
    }
    answer
}

pub(crate) async fn runs(state: &ApiState, query: WorkflowRunQuery) -> Result<WorkflowRunPage, Refusal> {
    match state.ledger.ask(Question::WorkflowRuns(query)).await {
        Answer::WorkflowRuns(page) => Ok(page),
        answer => Err(refused(state, &answer, "cannot look up runs").await),
    }
}

/// Finds the run with this ID prefix, including its steps.
async fn find(state: &ApiState, digits: &str) -> Result<WorkflowRun, Refusal> {
    let digits = digits.trim().to_ascii_lowercase();
    if digits.is_empty() || digits.len() > 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(invalid(format!("invalid run ID `{digits}`: expected up to 32 hexadecimal digits"))
            .hint("`narun workflow runs` lists the runs"));
    }
    let mut found = runs(state, WorkflowRunQuery { id: Some(digits.clone()), limit: 2, ..WorkflowRunQuery::default() })
        .await?
        .workflow_runs;
    match (found.pop(), found.pop()) {
        (Some(workflow_run), None) => Ok(workflow_run),
        (Some(_), Some(_)) => {
            Err(Refusal::new(RefusalCode::Conflict, format!("several run IDs start with `{digits}`"))
                .hint("give more digits"))
        }
        (None, _) => Err(Refusal::new(RefusalCode::NotFound, format!("no run `{digits}`"))
            .hint("`narun workflow runs` lists the retained runs")),
    }
}

/// `GET /v1/workflow-runs`
pub(crate) async fn list_runs(
    State(state): State<ApiState>,
    Params(asked): Params<WorkflowRuns>,
) -> Result<Response, ApiError> {
    let states = asked.state.iter().flat_map(|text| text.split(',')).map(str::trim).filter(|word| !word.is_empty());
    let states: Vec<String> = states.map(str::to_owned).collect();
    let known: Vec<&str> = ["running", "waiting", "succeeded", "failed", "cancelled", "rejected"].into();
    if let Some(wrong) = states.iter().find(|state| !known.contains(&state.as_str())) {
        return Err(invalid(format!("invalid run state `{wrong}`: expected one of `{}`", known.join("`, `"))).into());
    }
    let query = WorkflowRunQuery {
        id: None,
        workflow: asked.workflow.as_deref().map(service_name).transpose()?,
        states,
        before: asked.before,
        limit: asked.limit.unwrap_or(LIMIT_DEFAULT).clamp(1, PAGE_MAX),
        ..WorkflowRunQuery::default()
    };
    let page = runs(&state, query).await?;
    let view = state.node.view();
    let rows: Vec<wire::WorkflowRun> =
        page.workflow_runs.iter().map(|workflow_run| run_of(&view, workflow_run)).collect();
    let Some(before) = page.next else { return Ok(Json(rows).into_response()) };
    let mut pairs = vec![("before", before.to_string())];
    pairs.extend(asked.workflow.map(|workflow| ("workflow", workflow)));
    pairs.extend(asked.state.map(|state| ("state", state)));
    pairs.extend(asked.limit.map(|limit| ("limit", limit.to_string())));
    let pairs: Vec<(&str, &String)> = pairs.iter().map(|(key, value)| (*key, value)).collect();
    let next = format!("<?{}>; rel=\"next\"", narun_client::query_text(&pairs));
    Ok(([(LINK, next)], Json(rows)).into_response())
}

/// `GET /v1/workflow-runs/{id}`
pub(crate) async fn run_info(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    let workflow_run = find(&state, &id).await?;
    Ok(Json(with_reasons(&state, run_of(&state.node.view(), &workflow_run)).await))
}

/// Adds what a run's queued steps are waiting for.
async fn with_reasons(state: &ApiState, mut run: wire::WorkflowRun) -> wire::WorkflowRun {
    /// Maximum number of steps looked up. The others usually wait for the same thing.
    const LOOKED_UP_MAX: usize = 5;
    for step in run.steps.iter_mut().filter(|step| step.state == "queued").take(LOOKED_UP_MAX) {
        let Some(id) = &step.job_id else { continue };
        // The step may have started since.
        if let Ok(job) = crate::jobs::find(state, id).await {
            step.waits_for = crate::jobs::waits_for(state, &job).await;
        }
    }
    run
}

/// `GET /v1/workflow-runs/{id}/wait`
pub(crate) async fn wait(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(id): Path<String>,
    Params(asked): Params<WorkflowWait>,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    let mut workflow_run = find(&state, &id).await?;
    let has_changed = |workflow_run: &WorkflowRun| workflow_run.changed > asked.since;
    let is_busy = asked.since > 0 && workflow_run.steps.len() > MANY_STEPS;
    if workflow_run.end.is_none() && (is_busy || !has_changed(&workflow_run)) {
        let news = async {
            if !has_changed(&workflow_run) {
                let question =
                    Question::Await { watched: Watched::WorkflowRun(Some(workflow_run.new.id)), since: asked.since };
                // The run is read again regardless of the response.
                drop(state.ledger.ask_within(question, Duration::from_millis(asked.timeout_ms)).await);
            }
            if is_busy {
                tokio::time::sleep(GATHERED_FOR).await;
            }
        };
        if ending.run_until_cancelled(news).await.is_none() {
            return Ok(Json(run_of(&state.node.view(), &workflow_run)));
        }
        workflow_run = find(&state, &workflow_run.new.id.to_string()).await?;
        if !has_changed(&workflow_run) {
            // Nothing has changed for a long time, so report what the run is waiting for.
            return Ok(Json(with_reasons(&state, run_of(&state.node.view(), &workflow_run)).await));
        }
    }
    Ok(Json(run_of(&state.node.view(), &workflow_run)))
}

/// `POST /v1/workflow-runs/{id}/cancel`
pub(crate) async fn cancel(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    let workflow_run = find(&state, &id).await?;
    propose(&state, Command::CancelWorkflowRun { workflow_run: workflow_run.new.id }, "the run was not cancelled")
        .await?;
    let workflow_run = find(&state, &workflow_run.new.id.to_string()).await?;
    Ok(Json(run_of(&state.node.view(), &workflow_run)))
}

/// `POST /v1/workflow-runs/{id}/retry`: reruns the steps that did not succeed
pub(crate) async fn retry(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(id): Path<String>,
) -> Result<Json<WorkflowBegun>, ApiError> {
    let before = find(&state, &id).await?;
    if before.end.is_none() {
        let text = format!("run `{}` has not finished", before.new.id);
        return Err(Refusal::new(RefusalCode::Conflict, text)
            .hint(format!("`narun workflow cancel {}` cancels it", before.new.id))
            .into());
    }
    if before.end.is_some_and(|end| end.outcome == Outcome::Succeeded) {
        let text = format!("run `{}` has succeeded: there is nothing to retry", before.new.id);
        let hint = format!("`narun workflow run {}` runs the workflow again", before.new.workflow);
        return Err(Refusal::new(RefusalCode::Conflict, text).hint(hint).into());
    }
    let parsed = read(&before.new.text)?;
    let id = RunId(random()?);
    let (like, at, owner) = (Some(before.new.id), SystemClock.now().wall, access.who.clone());
    let new = NewWorkflowRun { id, request: id.0, at, owner, like, slot: None, ..before.new.clone() };
    begin(&state, &access, new, &parsed, Some(&before)).await
}

/// `GET /v1/workflow-runs/{id}/artifacts`: a step's artifacts, as a tar archive
pub(crate) async fn artifacts(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Params(asked): Params<WorkflowArtifacts>,
) -> Result<Response, ApiError> {
    let workflow_run = find(&state, &id).await?;
    let archive_of = |step: &WorkflowRunStep| step.end.as_ref()?.report.archive;
    let of = |step: &WorkflowRunStep| workflow::title(&step.name, &step.link.matrix);
    let found: Vec<(String, Archive)> =
        workflow_run.steps.iter().filter_map(|step| Some((of(step), archive_of(step)?))).collect();
    let names = || found.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join("`, `");
    let is_it = |name: &str| asked.step.as_deref().is_none_or(|wanted| wanted == name);
    let archive = match found.iter().filter(|(name, _)| is_it(name)).collect::<Vec<_>>()[..] {
        [(_, archive)] => *archive,
        [] if found.is_empty() => {
            let text = format!("run `{}` produced no artifacts, or they are no longer kept", workflow_run.new.id);
            return Err(Refusal::new(RefusalCode::NotFound, text).into());
        }
        [] => {
            let text = format!("no artifacts for step `{}`", asked.step.unwrap_or_default());
            return Err(Refusal::new(RefusalCode::NotFound, text)
                .hint(format!("these steps have artifacts: `{}`", names()))
                .into());
        }
        _ => {
            let text = format!("several steps have artifacts: `{}`", names());
            return Err(Refusal::new(RefusalCode::Conflict, text).hint("name one of them").into());
        }
    };
    give(&state, &state.node.view(), archive.hash, archive.size, Some(archive.author)).await
}

/// `DELETE /v1/workflow-runs/{id}`
pub(crate) async fn delete_run(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    let workflow_run = find(&state, &id).await?;
    if workflow_run.end.is_none() {
        let text = format!("run `{}` has not finished", workflow_run.new.id);
        return Err(Refusal::new(RefusalCode::Conflict, text)
            .hint(format!("`narun workflow cancel {}` cancels it", workflow_run.new.id))
            .into());
    }
    propose(&state, Command::DiscardWorkflowRun { workflow_run: workflow_run.new.id }, "the run was not deleted")
        .await?;
    Ok(Json(run_of(&state.node.view(), &workflow_run)))
}

/// `POST /v1/workflow-runs/{id}/approve`
pub(crate) async fn approve(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(id): Path<String>,
    Body(asked): Body<Decision>,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    decide(&state, &access, &id, &asked, true).await
}

/// `POST /v1/workflow-runs/{id}/reject`
pub(crate) async fn reject(
    State(state): State<ApiState>,
    Extension(access): Extension<Access>,
    Path(id): Path<String>,
    Body(asked): Body<Decision>,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    decide(&state, &access, &id, &asked, false).await
}

async fn decide(
    state: &ApiState,
    access: &Access,
    id: &str,
    asked: &Decision,
    is_approved: bool,
) -> Result<Json<wire::WorkflowRun>, ApiError> {
    let workflow_run = find(state, id).await?;
    let is_bound = access.token.as_ref().is_some_and(|token| token.right != Right::Admin);
    if is_approved && is_bound && workflow_run.new.person == access.person() {
        let text = "you cannot approve a run that you started";
        return Err(Refusal::new(RefusalCode::NotAllowed, text).hint("another user must approve it").into());
    }
    let conflict = |text: String| Refusal::new(RefusalCode::Conflict, text);
    let asks =
        |step: &&(usize, &WorkflowRunStep)| step.1.question.is_some() && step.1.begun.is_some() && step.1.end.is_none();
    let asking: Vec<(usize, &WorkflowRunStep)> =
        workflow_run.steps.iter().enumerate().filter(|step| asks(&step)).collect();
    let named = asking.iter().filter(|(_, step)| asked.step.as_ref().is_none_or(|name| *name == step.name));
    let number = match named.collect::<Vec<_>>()[..] {
        [(number, _)] => *number as u32,
        [] if asking.is_empty() => {
            return Err(conflict(format!("run `{}` is not waiting for approval", workflow_run.new.id)).into());
        }
        _ => {
            let names: Vec<&str> = asking.iter().map(|(_, step)| step.name.as_str()).collect();
            let text = format!(
                "run `{}` is waiting for approval at these steps: `{}`",
                workflow_run.new.id,
                names.join("`, `")
            );
            return Err(conflict(text).hint("name one of them").into());
        }
    };
    let wanted = asked.plan.iter().flat_map(|text| text.split(',')).map(|text| text.trim().to_ascii_lowercase());
    let wanted: Vec<String> = wanted.filter(|wanted| !wanted.is_empty()).collect();
    if !wanted.is_empty() {
        let plans = workflow_run.plans_asked_about(number);
        let is_known = |wanted: &String| plans.iter().any(|(_, plan)| plan.hash.starts_with(wanted));
        let is_named = |plan: &Plan| wanted.iter().any(|wanted| plan.hash.starts_with(wanted));
        let wrong = match wanted.iter().find(|wanted| !is_known(wanted)) {
            Some(wrong) => Some(format!("the approval does not cover a plan `{wrong}`")),
            None => {
                let other = plans.iter().find(|(_, plan)| !is_named(plan));
                other.map(|(step, plan)| format!("the approval also covers plan `{}` of `{step}`", plan.hash))
            }
        };
        if let Some(text) = wrong {
            return Err(conflict(text)
                .hint(format!("`narun workflow info {}` shows its plans", workflow_run.new.id))
                .into());
        }
    }
    let (by, at) = (access.who.clone(), SystemClock.now().wall);
    let decision = ApprovalDecision { workflow_run: workflow_run.new.id, step: number, is_approved, by, at };
    propose(state, Command::Approval(decision), "the decision was not recorded").await?;
    let workflow_run = find(state, &workflow_run.new.id.to_string()).await?;
    Ok(Json(run_of(&state.node.view(), &workflow_run)))
}

fn run_of(view: &View, workflow_run: &WorkflowRun) -> wire::WorkflowRun {
    let brief = workflow_run.brief();
    wire::WorkflowRun {
        steps_total: brief.steps,
        steps_ended: brief.ended,
        question: brief.question,
        run_id: workflow_run.new.id.to_string(),
        workflow: workflow_run.new.workflow.to_string(),
        revision: workflow_run.new.revision,
        state: brief.state,
        cancelled: workflow_run.is_cancelled,
        inputs: workflow_run.new.inputs.clone(),
        owner: workflow_run.new.owner.clone(),
        begun_at: workflow_run.new.at.to_string(),
        ended_at: workflow_run.end.map(|end| end.at.to_string()),
        retry_of: workflow_run.new.like.map(|like| like.to_string()),
        steps: workflow_run.steps.iter().map(|step| step_of(view, step)).collect(),
        number: workflow_run.number,
        changed: workflow_run.changed,
    }
}

fn step_of(view: &View, step: &WorkflowRunStep) -> WorkflowStep {
    let end = step.end.as_ref();
    let state = match end {
        Some(end) => end.outcome.word(),
        None if step.begun.is_none() => "pending",
        None if step.question.is_some() => "waiting",
        None if step.node.is_none() => "queued",
        None => "running",
    };
    let phase = |phase: &workflow::recipe::Phase| WorkflowPhase {
        phase: phase.name.clone(),
        state: if phase.is_done { "succeeded" } else { "failed" }.to_owned(),
        took_ms: phase.millis,
    };
    WorkflowStep {
        step: step.name.clone(),
        matrix: step.link.matrix.clone(),
        needs: step.link.needs.clone(),
        state: state.to_owned(),
        question: step.question.clone(),
        job_id: step.run.map(|run| run.to_string()),
        node: end.and_then(|end| end.node).or(step.node).map(|node| name_of(view, &node)),
        exit_code: end.and_then(|end| end.code),
        error: end.and_then(|end| end.error.clone()),
        waits_for: None,
        started_at: end.and_then(|end| end.started).or(step.started).map(|at| at.to_string()),
        ended_at: end.map(|end| end.at.to_string()),
        decided_by: end.and_then(|end| end.by.clone()),
        outputs: end.map(|end| end.report.outputs.clone()).unwrap_or_default(),
        phases: end.map(|end| end.report.phases.iter().map(phase).collect()).unwrap_or_default(),
        artifacts_size: end.and_then(|end| end.report.archive).map(|archive| archive.size),
        plan: end
            .and_then(|end| end.report.plan.as_ref())
            .map(|plan| WorkflowPlan { hash: plan.hash.clone(), text: plan.text.clone() }),
    }
}
