//! Reports the states of workflow runs to the forges of their commits. A shell; the rules are in
//! [`narun_ledger::workflow_run::commit`].

use std::time::Duration;

use futures::StreamExt;

use narun_client::web::{self, WebError};
use narun_core::ids::WorkflowName;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_engine::view::View;
use narun_ledger::command::Command;
use narun_ledger::job::{PAGE_MAX, Watched};
use narun_ledger::question::{Answer, Question};
use narun_ledger::workflow_run::commit::StatusNote;
use narun_ledger::workflow_run::{WorkflowRun, WorkflowRunQuery};
use narun_spec::workflow::triggers::status::{CommitState, StatusTarget};
use narun_sys::clock;

use crate::access::deliveries::secret_of;
use crate::ledger_client::propose;
use crate::state::ApiState;

/// The pause between two queries, so that the changes of a busy cluster are batched.
const PAUSE: Duration = Duration::from_millis(500);

/// The longest wait for a change, after which failed requests may be due again.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time limit of one request to a forge.
const SENT_WITHIN: Duration = Duration::from_secs(10);

/// How many workflows send requests at the same time.
const CONCURRENT_MAX: usize = 8;

/// Runs until the node stops. `state` must have all rights.
pub async fn run(state: ApiState) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let view = state.node.view();
        let mut targets = view.workflows.iter().filter_map(|workflow| workflow.status_target());
        if !view.is_ledger_upgraded || !targets.any(|target| is_reporter(&state, &view, target)) {
            continue;
        }
        let query = WorkflowRunQuery { is_unreported: true, limit: PAGE_MAX, ..WorkflowRunQuery::default() };
        let Answer::WorkflowRuns(page) = state.ledger.ask(Question::WorkflowRuns(query)).await else { continue };
        let of_workflows = page.workflow_runs.chunk_by(|one, other| one.new.workflow == other.new.workflow);
        let reports: Vec<_> = of_workflows.map(|runs| report(&state, runs)).collect();
        futures::stream::iter(reports).buffer_unordered(CONCURRENT_MAX).count().await;
        let change = Question::Await { watched: Watched::WorkflowRun(None), since: page.changed };
        // The runs are read again regardless of the response.
        drop(state.ledger.ask_within(change, POLL_INTERVAL).await);
    }
}

/// Whether this node sends the requests to a target. If no node can, the ledger's leader records why.
fn is_reporter(state: &ApiState, view: &View, target: &StatusTarget) -> bool {
    let first = view.first_reader(&target.secret);
    first.map_or_else(|| state.ledger.standing().leader == Some(view.me.key), |node| node.is_me)
}

fn target_of<'a>(view: &'a View, workflow: &WorkflowName) -> Option<&'a StatusTarget> {
    view.workflows.iter().find(|known| known.name == *workflow)?.status_target()
}

/// Sends what is due for the runs of one workflow, up to the first failure.
async fn report(state: &ApiState, runs: &[WorkflowRun]) {
    for run in runs {
        let view = state.node.view();
        let Some((wanted, _)) = run.status_to_send().filter(|(_, due)| *due <= clock::now()) else {
            continue;
        };
        let error = match target_of(&view, &run.new.workflow) {
            Some(target) if !is_reporter(state, &view, target) => return,
            Some(target) => send(state, target, run, wanted).await.err(),
            None => Some(ShellError::permanent("the workflow has no `on.webhook.status` any more")),
        };
        if let Some(error) = &error {
            tracing::warn!(workflow = %run.new.workflow, run = %run.new.id, %error, "cannot set a commit status");
        }
        let (has_failed, error) = (error.is_some(), error.map(|error| error.to_string()));
        let note = StatusNote { workflow_run: run.new.id, state: wanted, at: clock::now(), error };
        // Without the note, the request is repeated.
        if propose(state, Command::NoteStatus(Box::new(note)), "the status was not recorded").await.is_err()
            || has_failed
        {
            return;
        }
    }
}

/// The error has nothing of the response's body, which could repeat the token.
async fn send(
    state: &ApiState,
    target: &StatusTarget,
    run: &WorkflowRun,
    wanted: CommitState,
) -> Result<(), ShellError> {
    let (workflow, secret) = (&run.new.workflow, &target.secret);
    let value = secret_of(state, workflow, secret).await?;
    let token = std::str::from_utf8(value.expose()).map_err(|_| temporary!("the secret `{secret}` is not text"))?;
    let sha = run.new.commit.as_ref().map_or("", |it| &it.commit.sha);
    let (url, body) = target.request(workflow, run.shown_in_status().0, sha, wanted);
    match tokio::time::timeout(SENT_WITHIN, web::post(&url, token.trim(), &body)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error @ WebError::Status(status))) if matches!(status.as_u16(), 401 | 403 | 404) => {
            Err(narun_core::permanent!("{error}; check `url`, and that the token in `{secret}` may set statuses there"))
        }
        Ok(Err(error)) => Err(ShellError::temporary(error)),
        Err(_) => Err(temporary!("no response within {} s", SENT_WITHIN.as_secs())),
    }
}
