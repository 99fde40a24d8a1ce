//! Starts workflow runs. Wiring.
//!
//! The engine validates each step as a job, and from then on the ledger owns the run. The rules are in
//! [`narun_ledger::workflow_run`].

use std::collections::BTreeMap;

use narun_core::ids::{NodeName, WorkflowRunId};
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_engine::effect;
use narun_engine::input::{Request, Submission};
use narun_engine::view::{NodeStatus, View, WorkflowView};
use narun_ledger::command::{Command, Reply};
use narun_ledger::job::NewJob;
use narun_ledger::question::Answer;
use narun_ledger::workflow_run::retry::reusable_steps;
use narun_ledger::workflow_run::{NewWorkflowRun, WorkflowRun, WorkflowRunStep, assembly};
use narun_node::clock::SystemClock;
use narun_node::shells::Clock;
use narun_spec::workflow::flat::{Flat, Scope, flat};
use narun_spec::workflow::recipe::Archive;
use narun_spec::workflow::{Step, Work, Workflow};

use super::in_step;
use crate::ApiState;
use crate::access::Access;
use crate::data::{image_names, images};
use crate::ledger_client::{propose, propose_until_known, random, refused};
use crate::server::error::invalid;
use crate::services::{images_of, unexpected};

/// Assembles a run, submits it to the ledger and returns its ID. `before` is the run that it retries. The steps were
/// authorized at deploy, so the caller needs no further rights.
pub(super) async fn begin(
    state: &ApiState,
    access: &Access,
    mut new: NewWorkflowRun,
    workflow: &Workflow,
    before: Option<&WorkflowRun>,
) -> Result<WorkflowRunId, Refusal> {
    let (mut steps, scopes) = steps_of(state, workflow, before).await?;
    (new.person, new.scopes) = (access.person(), scopes);
    assembly::link_jobs(&new, &mut steps);
    send(state, new, steps).await
}

/// Starts a run that no client is waiting for. A refusal is recorded as a failed run. `with` adds what the
/// trigger knows about the run.
pub async fn begin_alone(
    state: &ApiState,
    (view, workflow): (&WorkflowView, &Workflow),
    given: Result<BTreeMap<String, String>, String>,
    cause: &str,
    with: impl Fn(NewWorkflowRun) -> NewWorkflowRun,
) {
    let new = given.map_err(invalid);
    let begun = match new.and_then(|given| planned(view, workflow, &given, cause.to_owned())) {
        Ok(new) => begin(state, &Access::of_narun(cause), with(new), workflow, None).await,
        Err(refusal) => Err(refusal),
    };
    let Err(error) = begun else { return };
    tracing::warn!(workflow = %workflow.name, cause, %error, "cannot start a workflow run");
    // Without the ledger nothing can be recorded. A slot is retried.
    if error.code != RefusalCode::Unavailable
        && let Ok(new) = without_inputs(view, cause.to_owned())
    {
        drop(send_failed(state, with(new), &error).await);
    }
}

/// A new run of a workflow with the given inputs.
pub(super) fn planned(
    known: &WorkflowView,
    parsed: &Workflow,
    given: &BTreeMap<String, String>,
    owner: String,
) -> Result<NewWorkflowRun, Refusal> {
    Ok(NewWorkflowRun { inputs: parsed.inputs_of(given).map_err(invalid)?, ..without_inputs(known, owner)? })
}

fn without_inputs(known: &WorkflowView, owner: String) -> Result<NewWorkflowRun, Refusal> {
    Ok(assembly::new_run(WorkflowRunId(random("ID")?), &known.name, &known.file, owner, SystemClock.now().wall))
}

/// Submits a run to the ledger, and returns the ID of the new or already existing run.
async fn send(state: &ApiState, new: NewWorkflowRun, steps: Vec<WorkflowRunStep>) -> Result<WorkflowRunId, Refusal> {
    let own = new.id;
    let failed = "cannot start the workflow";
    let id = match propose_until_known(&*state.ledger, Command::StartWorkflowRun(Box::new(new))).await {
        Answer::Applied { reply: Reply::Submitted(ids), .. } => ids.first().map_or(own, |id| WorkflowRunId(id.0)),
        // An earlier run is still active, and this one may not overlap it.
        Answer::Applied { reply: Reply::Skipped(open), .. } => WorkflowRunId(open.0),
        answer => return Err(refused(state, &answer, failed).await),
    };
    if id == own {
        for command in assembly::batches(id, steps) {
            propose(state, command, failed).await?;
        }
    }
    Ok(id)
}

/// Records a run that could not start, because there is no client to report the error to.
async fn send_failed(state: &ApiState, new: NewWorkflowRun, error: &Refusal) -> Result<WorkflowRunId, Refusal> {
    let id = WorkflowRunId(random("ID")?);
    let step = assembly::failed_start(error.message.clone(), new.at);
    send(state, NewWorkflowRun { id, request: id.0, ..new }, vec![step]).await
}

/// Builds the steps of a run, validating each as a job.
pub(super) async fn steps_of(
    state: &ApiState,
    workflow: &Workflow,
    before: Option<&WorkflowRun>,
) -> Result<(Vec<WorkflowRunStep>, Vec<Scope>), Refusal> {
    let view = state.node.view();
    let known = |name: &str| {
        let known = view.workflows.iter().find(|known| known.name.as_str() == name);
        let known = known.ok_or_else(|| format!("there is no workflow `{name}`"))?;
        Workflow::parse(&known.file.text).map_err(|mistakes| format!("`{name}`: {mistakes}"))
    };
    let Flat { steps: planned, scopes } = flat(workflow, &known).map_err(invalid)?;
    let reusable =
        before.map(|before| reusable_steps(&planned, before, &|archive| is_stored(&view, archive))).unwrap_or_default();
    let mut steps: Vec<WorkflowRunStep> = Vec::new();
    for (number, (step, scope)) in planned.iter().enumerate() {
        let reused = before.and_then(|before| before.steps.get(number)).filter(|_| reusable.get(number) == Some(&true));
        let job = job_of(state, &view, step, reused.is_some()).await?;
        steps.push(assembly::new_step(step, *scope, reused, job));
    }
    Ok((steps, scopes))
}

/// The job of a step, as the engine has validated it. An approval and a reused step have no job.
async fn job_of(state: &ApiState, view: &View, step: &Step, is_reused: bool) -> Result<Option<NewJob>, Refusal> {
    let (spec, recipe) = match &step.work {
        Work::Approval(_) => return Ok(None),
        Work::Job { .. } if is_reused => return Ok(None),
        Work::Job { spec, recipe } => (spec, recipe),
        Work::Uses { workflow, .. } => return Err(invalid(format!("the steps of `{workflow}` were not expanded"))),
    };
    let images = stored_program(view, &recipe.image).map_err(|refusal| in_step(&step.name, refusal))?;
    let submission = Submission { spec: (**spec).clone(), images, files: Vec::new() };
    match state.node.request(Request::PrepareJob(Box::new(submission))).await {
        Ok(effect::Response::JobPrepared(job)) => Ok(Some(*job)),
        Ok(other) => Err(unexpected(&other)),
        Err(refusal) => Err(in_step(&step.name, refusal)),
    }
}

/// The images of a step's stored program, for all platforms; empty if the step has none.
fn stored_program(view: &View, name: &str) -> Result<Vec<Image>, Refusal> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let found = image_names::named(images::images(view), name);
    images_of(&found.map_err(|error| invalid(error).hint(image_names::NOT_STORED))?)
}

/// Whether a live node has the archive.
fn is_stored(view: &View, archive: Archive) -> bool {
    let is_up = |name: &NodeName| view.nodes.iter().any(|node| node.name == *name && node.status == NodeStatus::Alive);
    view.copies.of(&archive.hash).iter().any(is_up)
}
