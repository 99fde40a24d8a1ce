//! Client methods for workflows. A shell.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;

use crate::endpoints::*;
use crate::wire::workflows::{
    Decision, NewWorkflow, RunWorkflow, Workflow, WorkflowArtifacts, WorkflowBegun, WorkflowDeleted, WorkflowDeployed,
    WorkflowRun, WorkflowRuns, WorkflowWait,
};
use crate::{Client, ClientError, LEDGER};

methods! {
    deploy_workflow(new: &NewWorkflow) -> WorkflowDeployed = DEPLOY_WORKFLOW.at([]).body(new);
    /// All workflows.
    workflows() -> Vec<Workflow> = LIST_WORKFLOWS.at([]).awaiting(LEDGER);
    /// A workflow with its file.
    workflow(name: &str) -> Workflow = SHOW_WORKFLOW.at([name]).awaiting(LEDGER);
    delete_workflow(name: &str) -> WorkflowDeleted = DELETE_WORKFLOW.at([name]);
    /// Starts a workflow run.
    run_workflow(name: &str, run: &RunWorkflow) -> WorkflowBegun = RUN_WORKFLOW.at([name]).body(run).awaiting(LEDGER);
    /// Workflow runs, newest first.
    workflow_runs(wanted: &WorkflowRuns) -> Vec<WorkflowRun> =
        LIST_WORKFLOW_RUNS.at([]).query(wanted).awaiting(LEDGER);
    /// The workflow run with this ID prefix.
    workflow_run(id: &str) -> WorkflowRun = SHOW_WORKFLOW_RUN.at([id]).awaiting(LEDGER);
    /// Waits until a run changes or the timeout expires, and returns its state.
    wait_for_workflow_run(id: &str, wanted: &WorkflowWait) -> WorkflowRun =
        WAIT_FOR_WORKFLOW_RUN.at([id]).query(wanted).held(wanted.timeout_ms);
    /// Disables or enables a workflow's triggers.
    pause_workflow(name: &str, is_paused: bool) -> WorkflowDeployed =
        if is_paused { PAUSE_WORKFLOW } else { RESUME_WORKFLOW }.at([name]);
    cancel_workflow_run(id: &str) -> WorkflowRun = CANCEL_WORKFLOW_RUN.at([id]).awaiting(LEDGER);
    /// Reruns the steps that did not succeed.
    retry_workflow_run(id: &str) -> WorkflowBegun = RETRY_WORKFLOW_RUN.at([id]).awaiting(LEDGER);
    /// Approves or rejects a run that is waiting for approval.
    decide_workflow_run(id: &str, is_approved: bool, decision: &Decision) -> WorkflowRun =
        if is_approved { APPROVE_WORKFLOW_RUN } else { REJECT_WORKFLOW_RUN }.at([id]).body(decision).awaiting(LEDGER);
}

impl Client {
    /// The artifacts of a step, as a tar archive; the node may have to fetch it first.
    pub async fn workflow_artifacts(
        &self,
        id: &str,
        step: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(DOWNLOAD_WORKFLOW_ARTIFACTS.at([id]).query(&WorkflowArtifacts { step: Some(step.to_owned()) }))
            .await
    }
}
