//! Workflow routes: deploy, show, pause and delete. Wiring.
//!
//! `runs` has the routes of workflow runs, `hook` receives webhooks, and `statuses` reports runs to forges.

pub(crate) mod hook;
pub(crate) mod lookup;
pub mod runs;
pub mod statuses;

use axum::extract::Path;
use axum::{Extension, Json};

use narun_client::wire::cron::{CronHistory, HistoryWanted};
use narun_client::wire::workflows::{
    LastRun, NewWorkflow, Workflow, WorkflowDeleted, WorkflowDeployed, WorkflowDeployer, WorkflowInput,
};
use narun_core::ids::WorkflowName;
use narun_core::refusal::Refusal;
use narun_crdt::workflow_file::{Deployer, WorkflowFile};
use narun_describe::images::image_ref;
use narun_engine::access::Intent;
use narun_engine::view::WorkflowView;
use narun_ledger::workflow_run::{WorkflowRunPage, WorkflowRunQuery};
use narun_node::requests::Revised;
use narun_spec::workflow;

use crate::access::caller::{Access, Subject};
use crate::access::tokens;
use crate::names::parse_name;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};
use crate::workflows::lookup::{find_workflow, page};

/// The maximum length of an imported token ID, which is far more than a real one has.
const TOKEN_ID_LEN_MAX: usize = 64;

/// `POST /v1/workflows`
pub(crate) async fn deploy(
    State(state): State<ApiState>,
    Body(asked): Body<NewWorkflow>,
) -> Result<(Extension<Subject>, Json<WorkflowDeployed>), ApiError> {
    let parsed = workflow::Workflow::parse(&asked.spec).map_err(Refusal::invalid)?;
    crate::monitoring::events::kinds_of(Some(&parsed.triggers.events.join(",")))?;
    let imported = asked.deployer.clone().map(deployer_of).transpose()?.map(Box::new);
    let name = parsed.name.clone();
    let known = state.node.view().workflows.iter().find(|one| one.name == name).map(|one| one.file.clone());
    let mut notes = parsed.warnings(state.node.view().settings.own.follows_0_12());
    if !asked.stored {
        notes.extend(workflow::Workflow::tolerated_mistakes(&asked.spec));
    }
    let text = asked.spec.clone();
    state.access.asks_about(&name);
    state.authorize(Intent::DeployWorkflow(text.clone())).await?;
    let sent = asked.images.iter().map(crate::services::images::image_of).collect::<Result<Vec<_>, _>>()?;
    let images = crate::blobs::containers::of_workflow(&state, &parsed, &sent).await?;
    drop(parsed);
    // Only a warning, because what the workflow needs may be added later.
    let checked = state.node.check_workflow(text.clone()).await;
    let warning = checked.err().map(|refusal| refusal.message);
    let deployed = |revision: u32, changed: bool| {
        let subject = Subject(Some(name.to_string()).filter(|_| changed && !asked.dry_run));
        let workflow = name.to_string();
        Ok((
            Extension(subject),
            Json(WorkflowDeployed { workflow, revision, changed, warning: warning.clone(), notes: notes.clone() }),
        ))
    };
    if asked.dry_run {
        let is_same = known.as_ref().is_some_and(|known| known.text == asked.spec && known.images == images);
        return deployed(known.map_or(0, |known| known.number) + u32::from(!is_same), !is_same);
    }
    let Revised { revision, changed } =
        state.node.put_workflow(name.clone(), text, state.access.who.clone(), images, asked.paused, imported).await?;
    deployed(revision, changed)
}

fn deployer_of(
    WorkflowDeployer { token_id, role, run_as, scope, allow, hosts, max_memory_mb }: WorkflowDeployer,
) -> Result<Deployer, Refusal> {
    let grant = tokens::grant_of(&role, run_as, scope, allow, tokens::limits_of(&hosts, max_memory_mb))?;
    grant.check().map_err(|(message, _)| Refusal::invalid(format!("`deployer`: {message}")))?;
    match token_id.len() <= TOKEN_ID_LEN_MAX && token_id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        true => Ok(Deployer { token_id, grant }),
        false => Err(Refusal::invalid("`deployer`: invalid token ID")),
    }
}

fn shown_deployer(Deployer { token_id, grant }: &Deployer, access: &Access) -> Option<WorkflowDeployer> {
    let [run_as, scope, allow] = [&grant.run_as, &grant.scope, &grant.allow].map(|set| set.iter().cloned().collect());
    let (token_id, role) = (token_id.clone(), grant.right.word().to_owned());
    (access.is_admin() || access.grant() == Some(grant)).then_some(WorkflowDeployer {
        token_id,
        role,
        run_as,
        scope,
        allow,
        hosts: grant.limits.hosts.iter().cloned().collect(),
        max_memory_mb: grant.limits.memory_mb,
    })
}

/// `GET /v1/workflows`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Workflow>> {
    let view = state.node.view();
    if view.workflows.is_empty() {
        return Json(Vec::new());
    }
    // The workflows are listed even if the ledger is unavailable.
    let last =
        page(&state, WorkflowRunQuery { is_newest: true, ..WorkflowRunQuery::default() }).await.unwrap_or_default();
    Json(view.workflows.iter().map(|known| Workflow { spec: None, ..shown(known, &last, &state.access) }).collect())
}

/// `GET /v1/workflows/{name}`
pub(crate) async fn info(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Json<Workflow>, ApiError> {
    let known = find_workflow(&state.node.view(), &name)?;
    let query = WorkflowRunQuery { workflow: Some(known.name.clone()), limit: 1, ..WorkflowRunQuery::default() };
    Ok(Json(shown(&known, &page(&state, query).await.unwrap_or_default(), &state.access)))
}

/// `GET /v1/workflows/{name}/history`: the slots of the workflow's schedule, with their runs
pub(crate) async fn history(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(wanted): Params<HistoryWanted>,
) -> Result<Json<CronHistory>, ApiError> {
    let known = find_workflow(&state.node.view(), &name)?;
    crate::cron::history_of_workflow(&state, &known.name, wanted.limit).await
}

fn shown(known: &WorkflowView, runs: &WorkflowRunPage, access: &Access) -> Workflow {
    let (WorkflowFile { number, text, at, by, is_paused, .. }, parsed) = (&*known.file, &known.outline);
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
        deployer: known.file.deployer.as_ref().and_then(|deployer| shown_deployer(deployer, access)),
        paused: *is_paused,
        images: known.file.images.iter().map(image_ref).collect(),
        inputs: parsed.iter().flat_map(|parsed| &parsed.inputs).map(input).collect(),
        steps: parsed.as_ref().map(|parsed| parsed.steps.clone()).unwrap_or_default(),
        last_run: last.map(|workflow_run| LastRun {
            run_id: workflow_run.new.id.to_string(),
            state: workflow_run.brief().state.as_str().into(),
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
    let workflow = parse_name::<WorkflowName>(&name)?;
    let existed = state.node.delete_workflow(workflow.clone()).await?;
    if existed {
        runs::cancel_queued(&state, workflow).await?;
    }
    Ok(Json(WorkflowDeleted { workflow: name, existed }))
}

/// `POST /v1/workflows/{name}/pause`: disables the workflow's triggers
pub(crate) async fn pause(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<WorkflowDeployed>, ApiError> {
    set_paused(&state, &name, true).await
}

/// `POST /v1/workflows/{name}/resume`: enables the triggers, without catching up on missed ones
pub(crate) async fn resume(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<WorkflowDeployed>, ApiError> {
    set_paused(&state, &name, false).await
}

async fn set_paused(state: &ApiState, name: &str, is_paused: bool) -> Result<Json<WorkflowDeployed>, ApiError> {
    let known = find_workflow(&state.node.view(), name)?;
    let Revised { revision, changed } = state.node.pause_workflow(known.name.clone(), is_paused).await?;
    Ok(Json(WorkflowDeployed { workflow: known.name.to_string(), revision, changed, warning: None, notes: Vec::new() }))
}
