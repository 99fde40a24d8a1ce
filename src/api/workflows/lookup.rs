//! Finds workflows, and their runs in the ledger. Wiring.

use narun_core::refusal::Refusal;
use narun_crdt::access::Named;
use narun_describe::words::nearest;
use narun_engine::view::{View, WorkflowView};
use narun_ledger::job::PAGE_MAX;
use narun_ledger::question::{Answer, Question};
use narun_ledger::workflow_run::{WorkflowRun, WorkflowRunPage, WorkflowRunQuery};

use crate::ledger_client::refused;
use crate::state::ApiState;

/// Finds the run with this ID prefix, including its steps.
pub(crate) async fn find(state: &ApiState, digits: &str) -> Result<WorkflowRun, Refusal> {
    let digits = digits.trim().to_ascii_lowercase();
    if digits.is_empty() || digits.len() > 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(Refusal::invalid(format!("invalid run ID `{digits}`: expected up to 32 hexadecimal digits"))
            .hint("`narun workflow runs` lists the runs"));
    }
    let mut found = page(state, WorkflowRunQuery { id: Some(digits.clone()), limit: 2, ..WorkflowRunQuery::default() })
        .await?
        .workflow_runs;
    match (found.pop(), found.pop()) {
        (Some(workflow_run), None) => Ok(workflow_run),
        (Some(_), Some(_)) => {
            Err(Refusal::conflict(format!("several run IDs start with `{digits}`")).hint("give more digits"))
        }
        (None, _) => {
            Err(Refusal::not_found(format!("no run `{digits}`")).hint("`narun workflow runs` lists the retained runs"))
        }
    }
}

/// Queries the ledger's leader for the runs that are in the caller's scope.
pub(crate) async fn page(state: &ApiState, query: WorkflowRunQuery) -> Result<WorkflowRunPage, Refusal> {
    let ask = async |query: WorkflowRunQuery| match state.ledger.ask(Question::WorkflowRuns(query)).await {
        Answer::WorkflowRuns(page) => Ok(page),
        answer => Err(refused(state, &answer, "cannot look up runs").await),
    };
    let Some(scope) = state.access.scope() else { return ask(query).await };
    let is_visible = |run: &WorkflowRun| scope.covers(Named::Other, run.new.workflow.as_str());
    let (mut page, limit) = (ask(query.clone()).await?, query.limit as usize);
    page.workflow_runs.retain(is_visible);
    while page.workflow_runs.len() < limit && page.next.is_some() {
        // A query by ID returns whole runs, which may be large.
        let limit = if query.id.is_some() { query.limit } else { PAGE_MAX };
        let more = ask(WorkflowRunQuery { before: page.next, limit, ..query.clone() }).await?;
        page.workflow_runs.extend(more.workflow_runs.into_iter().filter(is_visible));
        page.next = more.next;
    }
    if page.workflow_runs.len() > limit && !query.is_newest {
        page.workflow_runs.truncate(limit);
        page.next = page.workflow_runs.last().map(|run| run.number);
    }
    Ok(page)
}

pub(crate) fn find_workflow(view: &View, name: &str) -> Result<WorkflowView, Refusal> {
    view.workflows.iter().find(|known| known.name.as_str() == name).cloned().ok_or_else(|| {
        let refusal = Refusal::not_found(format!("no workflow `{name}`"));
        match nearest(name, view.workflows.iter().map(|known| known.name.as_str())) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun workflow list` lists the workflows; `narun workflow deploy FILE` creates one"),
        }
    })
}
