//! Routes of workflow runs: start, show, cancel, retry, approve and delete. Wiring.

use std::time::Duration;

use axum::extract::Path;
use axum::http::header::LINK;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use narun_client::wire::states::StepState;
use narun_client::wire::workflows::{
    self as wire, Decision, RunWorkflow, WorkflowArtifacts, WorkflowBegun, WorkflowCommit, WorkflowPhase, WorkflowPlan,
    WorkflowRuns, WorkflowStep, WorkflowWait,
};
use narun_core::ids::{WorkflowName, WorkflowRunId};
use narun_core::refusal::Refusal;
use narun_engine::input::{Cause, StartWorkflow, Starter};
use narun_engine::view::{View, name_of};
use narun_ledger::command::Command;
use narun_ledger::job::{PAGE_MAX, Watched};
use narun_ledger::question::{Answer, Question};
use narun_ledger::workflow_run::approval::{self, ApprovalRequest};
use narun_ledger::workflow_run::commit::RunCommit;
use narun_ledger::workflow_run::{ApprovalDecision, WorkflowRun, WorkflowRunQuery, WorkflowRunStep};
use narun_spec::workflow;
use narun_spec::workflow::recipe::Archive;
use narun_spec::workflow::triggers::delivery::Commit;
use narun_sys::clock;

use crate::access::audit;
use crate::access::caller::{Access, Detail, Subject};
use crate::blobs::give;
use crate::jobs::lookup::waits_for;
use crate::ledger_client::{propose, propose_until_known, refused};
use crate::names::parse_name;
use crate::server::error::{ApiError, Body, Params};
use crate::server::idempotency::key_of;
use crate::state::{ApiState, Ending, State};
use crate::workflows::lookup::{find, find_workflow, page};

/// Default number of runs listed.
const LIMIT_DEFAULT: u32 = 50;

/// A run with more steps than this is assumed to change constantly. Its changes are batched for waiting clients,
/// because each response contains all steps.
const MANY_STEPS: usize = 100;

/// How long the changes of such a run are batched.
const GATHERED_FOR: Duration = Duration::from_millis(100);

/// Responses with a run, and with what the audit log records of the request.
type Changed = (Extension<Subject>, Json<wire::WorkflowRun>);
type Decided = (Extension<Subject>, Extension<Detail>, Json<wire::WorkflowRun>);

/// `POST /v1/workflows/{name}/run`
pub(crate) async fn run(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    headers: axum::http::HeaderMap,
    Body(asked): Body<RunWorkflow>,
) -> Result<(Extension<Subject>, Json<WorkflowBegun>), ApiError> {
    let known = find_workflow(&state.node.view(), &name)?;
    let (key, by) = (asked.request_id.or(key_of(&headers)?), starter(&state.access));
    let new = StartWorkflow { name: known.name, inputs: Ok(asked.inputs), key, by, cause: Cause::User };
    started(&state, &name, state.node.start_workflow(new).await?).await
}

/// The steps were authorized at deploy, so the starter needs no further rights.
pub(super) fn starter(access: &Access) -> Starter {
    Starter { owner: access.who.clone(), person: access.person() }
}

/// Sends the engine a request that starts or retries a run.
pub(super) async fn started(
    state: &ApiState,
    name: &str,
    id: WorkflowRunId,
) -> Result<(Extension<Subject>, Json<WorkflowBegun>), ApiError> {
    // The run has started, even if it cannot be read now.
    let run = find(state, &id.to_string()).await;
    let warnings = run.map(|run| approval::warnings(&run, state.access.is_admin())).unwrap_or_default();
    let begun = WorkflowBegun { run_id: id.to_string(), warnings };
    Ok((Extension(Subject(Some(format!("{name} {id}")))), Json(begun)))
}

/// A run's workflow and whole ID, for the audit log.
fn subject_of(run: &WorkflowRun) -> Extension<Subject> {
    Extension(Subject(Some(format!("{} {}", run.new.workflow, run.new.id))))
}

/// `GET /v1/workflow-runs`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(asked): Params<WorkflowRuns>,
) -> Result<Response, ApiError> {
    let states = asked.state.iter().flat_map(|text| text.split(',')).map(str::trim).filter(|word| !word.is_empty());
    let states: Vec<String> = states.map(str::to_owned).collect();
    let known: Vec<&str> = ["queued", "running", "waiting", "succeeded", "failed", "cancelled", "rejected"].into();
    if let Some(wrong) = states.iter().find(|state| !known.contains(&state.as_str())) {
        return Err(
            Refusal::invalid(format!("invalid run state `{wrong}`: expected one of `{}`", known.join("`, `"))).into()
        );
    }
    let query = WorkflowRunQuery {
        id: None,
        workflow: asked.workflow.as_deref().map(parse_name).transpose()?,
        states,
        before: asked.before,
        limit: asked.limit.unwrap_or(LIMIT_DEFAULT).clamp(1, PAGE_MAX),
        ..WorkflowRunQuery::default()
    };
    let page = page(&state, query).await?;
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
pub(crate) async fn info(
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
    for step in run.steps.iter_mut().filter(|step| step.state == StepState::Queued).take(LOOKED_UP_MAX) {
        let Some(id) = &step.job_id else { continue };
        // The step may have started since.
        if let Ok(job) = crate::jobs::lookup::find(state, id).await {
            step.waits_for = waits_for(state, &job).await;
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
pub(crate) async fn cancel(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Changed, ApiError> {
    let workflow_run = find(&state, &id).await?;
    propose(&state, Command::CancelWorkflowRun { workflow_run: workflow_run.new.id }, "the run was not cancelled")
        .await?;
    let workflow_run = find(&state, &workflow_run.new.id.to_string()).await?;
    Ok((subject_of(&workflow_run), Json(run_of(&state.node.view(), &workflow_run))))
}

/// Cancels the runs of a workflow that wait for their turn, newest first.
pub(super) async fn cancel_queued(state: &ApiState, workflow: WorkflowName) -> Result<(), Refusal> {
    let (states, workflow) = (vec!["queued".to_owned()], Some(workflow));
    let mut query = WorkflowRunQuery { workflow, states, limit: PAGE_MAX, ..WorkflowRunQuery::default() };
    while let Answer::WorkflowRuns(page) = state.ledger.ask(Question::WorkflowRuns(query.clone())).await {
        let Some(oldest) = page.workflow_runs.last() else { break };
        query.before = Some(oldest.number);
        for run in &page.workflow_runs {
            propose(state, Command::CancelWorkflowRun { workflow_run: run.new.id }, "a queued run was not cancelled")
                .await?;
        }
    }
    Ok(())
}

/// `POST /v1/workflow-runs/{id}/retry`: reruns the steps that did not succeed
pub(crate) async fn retry(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<(Extension<Subject>, Json<WorkflowBegun>), ApiError> {
    let before = find(&state, &id).await?;
    let name = before.new.workflow.to_string();
    started(&state, &name, state.node.retry_workflow(before, starter(&state.access)).await?).await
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
            return Err(Refusal::not_found(text).into());
        }
        [] => {
            let text = format!("no artifacts for step `{}`", asked.step.unwrap_or_default());
            return Err(Refusal::not_found(text).hint(format!("these steps have artifacts: `{}`", names())).into());
        }
        _ => {
            let text = format!("several steps have artifacts: `{}`", names());
            return Err(Refusal::conflict(text).hint("name one of them").into());
        }
    };
    let content = give(&state, &state.node.view(), archive.hash, archive.size, Some(archive.author)).await?;
    Ok((subject_of(&workflow_run), content).into_response())
}

/// `DELETE /v1/workflow-runs/{id}`
pub(crate) async fn delete(State(state): State<ApiState>, Path(id): Path<String>) -> Result<Changed, ApiError> {
    let workflow_run = find(&state, &id).await?;
    workflow_run.check_finished()?;
    propose(&state, Command::DiscardWorkflowRun { workflow_run: workflow_run.new.id }, "the run was not deleted")
        .await?;
    Ok((subject_of(&workflow_run), Json(run_of(&state.node.view(), &workflow_run))))
}

/// `POST /v1/workflow-runs/{id}/approve`
pub(crate) async fn approve(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Body(asked): Body<Decision>,
) -> Result<Decided, ApiError> {
    decide(&state, &id, &asked, true).await
}

/// `POST /v1/workflow-runs/{id}/reject`
pub(crate) async fn reject(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    Body(asked): Body<Decision>,
) -> Result<Decided, ApiError> {
    decide(&state, &id, &asked, false).await
}

async fn decide(state: &ApiState, id: &str, asked: &Decision, is_approved: bool) -> Result<Decided, ApiError> {
    let (workflow_run, access) = (find(state, id).await?, &state.access);
    let request = ApprovalRequest {
        is_approved,
        person: &access.person(),
        is_admin: access.is_admin(),
        changers: &audit::changers(state, &workflow_run.new.origins).await,
        step: asked.step.as_deref(),
        plans: asked.plan.as_deref(),
    };
    let step = approval::check(&workflow_run, request)?;
    let (name, rule) =
        workflow_run.steps.get(step as usize).map(|it| (it.name.clone(), &it.rule)).expect("the step waits");
    let person = rule.as_ref().map(|_| access.person());
    let (by, at) = (access.who.clone(), clock::now());
    let decision = ApprovalDecision { workflow_run: workflow_run.new.id, step, is_approved, by, at, person };
    access.ended().map_or(Ok(()), Err)?;
    let answer = propose_until_known(&*state.ledger, Command::Approval(decision.clone())).await;
    if !matches!(answer, Answer::Applied { .. }) {
        return Err(refused(state, &answer, "the decision was not recorded").await.into());
    }
    let workflow_run = find(state, &workflow_run.new.id.to_string()).await?;
    approval::check_recorded(&workflow_run, &decision)?;
    let detail = Extension(Detail(format!("step {name}")));
    Ok((subject_of(&workflow_run), detail, Json(run_of(&state.node.view(), &workflow_run))))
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
        state: brief.state.as_str().into(),
        cancelled: workflow_run.is_cancelled,
        inputs: workflow_run.new.inputs.clone(),
        owner: workflow_run.new.owner.clone(),
        begun_at: workflow_run.new.at.to_string(),
        ended_at: workflow_run.end.map(|end| end.at.to_string()),
        retry_of: workflow_run.new.like.map(|like| like.to_string()),
        commit: workflow_run.new.commit.as_deref().map(commit_of),
        concurrency_group: workflow_run.new.group.as_ref().map(|group| group.name.clone()),
        queued_behind: workflow_run.behind.map(|id| id.to_string()),
        superseded_by: workflow_run.superseded_by.map(|id| id.to_string()),
        steps: (0..).zip(&workflow_run.steps).map(|(number, step)| step_of(view, workflow_run, number, step)).collect(),
        number: workflow_run.number,
        changed: workflow_run.changed,
    }
}

fn commit_of(RunCommit { commit, status }: &RunCommit) -> WorkflowCommit {
    let Commit { sha, reference, message, author } = commit.clone();
    let reported_state = status.as_ref().and_then(|status| Some(status.accepted?.word().to_owned()));
    let report_error = status.as_ref().and_then(|status| status.failed.as_ref()?.error.clone());
    WorkflowCommit { sha, reference, message, author, reported_state, report_error }
}

/// The hashes of the plans that a step's pending approval covers.
fn covered_plans(workflow_run: &WorkflowRun, number: u32, step: &WorkflowRunStep) -> Vec<String> {
    let has_plan = |step: &WorkflowRunStep| step.end.as_ref().is_some_and(|end| end.report.plan.is_some());
    // The search is quadratic in the number of steps.
    if !step.awaits_approval() || !workflow_run.steps.iter().any(has_plan) {
        return Vec::new();
    }
    workflow_run.plans_asked_about(number).into_iter().map(|(_, plan)| plan.hash.clone()).collect()
}

fn step_of(view: &View, workflow_run: &WorkflowRun, number: u32, step: &WorkflowRunStep) -> WorkflowStep {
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
        state: if phase.is_done { StepState::Succeeded } else { StepState::Failed },
        took_ms: phase.millis,
    };
    WorkflowStep {
        step: step.name.clone(),
        title: step.title.clone(),
        matrix: step.link.matrix.clone(),
        needs: step.link.needs.clone(),
        state: state.into(),
        question: step.question.clone(),
        job_id: step.run.map(|run| run.to_string()),
        node: end.and_then(|end| end.node).or(step.node).map(|node| name_of(view, &node)),
        exit_code: end.and_then(|end| end.code),
        error: end.and_then(|end| end.error.clone()),
        waits_for: None,
        started_at: end.and_then(|end| end.started).or(step.started).map(|at| at.to_string()),
        ended_at: end.map(|end| end.at.to_string()),
        decided_by: end.and_then(|end| end.by.clone()),
        approvers: step.rule.iter().flat_map(|rule| rule.approvers.iter().cloned()).collect(),
        approvals_required: step.rule.as_ref().map(|rule| rule.required),
        approved_by: step.approvals.iter().filter_map(|given| given.person.clone()).collect(),
        outputs: end.map(|end| end.report.outputs.clone()).unwrap_or_default(),
        typed_outputs: end.map(|end| end.report.typed_outputs()).unwrap_or_default(),
        phases: end.map(|end| end.report.phases.iter().map(phase).collect()).unwrap_or_default(),
        artifacts_size: end.and_then(|end| end.report.archive).map(|archive| archive.size),
        covered_plans: covered_plans(workflow_run, number, step),
        plan: end
            .and_then(|end| end.report.plan.as_ref())
            .map(|plan| WorkflowPlan { hash: plan.hash.clone(), text: plan.text.clone() }),
    }
}
