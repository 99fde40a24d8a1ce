//! Client methods for workflows. A shell.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;
use hyper::Method;

use crate::wire::workflows::{
    Decision, NewWorkflow, RunWorkflow, Workflow, WorkflowBegun, WorkflowDeleted, WorkflowDeployed, WorkflowRun,
    WorkflowRuns, WorkflowWait,
};
use crate::{Client, ClientError, LEDGER, decode, empty, escaped, query_text};

impl Client {
    pub async fn deploy_workflow(&self, new: &NewWorkflow) -> Result<WorkflowDeployed, ClientError> {
        self.post("/v1/workflows", new).await
    }

    /// All workflows.
    pub async fn workflows(&self) -> Result<Vec<Workflow>, ClientError> {
        self.awaiting(LEDGER).get("/v1/workflows").await
    }

    /// A workflow with its file.
    pub async fn workflow(&self, name: &str) -> Result<Workflow, ClientError> {
        self.awaiting(LEDGER).get(&format!("/v1/workflows/{}", escaped(name))).await
    }

    pub async fn delete_workflow(&self, name: &str) -> Result<WorkflowDeleted, ClientError> {
        decode(&self.send(Method::DELETE, &format!("/v1/workflows/{}", escaped(name)), empty()).await?)
    }

    /// Starts a workflow run.
    pub async fn run_workflow(&self, name: &str, run: &RunWorkflow) -> Result<WorkflowBegun, ClientError> {
        self.awaiting(LEDGER).post(&format!("/v1/workflows/{}/run", escaped(name)), run).await
    }

    /// Workflow runs, newest first.
    pub async fn workflow_runs(&self, wanted: &WorkflowRuns) -> Result<Vec<WorkflowRun>, ClientError> {
        let numbers = [("limit", wanted.limit.map(u64::from)), ("before", wanted.before)];
        let texts = [("workflow", wanted.workflow.clone()), ("state", wanted.state.clone())];
        let pairs = numbers.map(|(key, value)| (key, value.map(|number| number.to_string()))).into_iter().chain(texts);
        let pairs: Vec<(&str, String)> = pairs.filter_map(|(key, value)| Some((key, value?))).collect();
        let pairs: Vec<(&str, &String)> = pairs.iter().map(|(key, value)| (*key, value)).collect();
        self.awaiting(LEDGER).get(&format!("/v1/workflow-runs?{}", query_text(&pairs))).await
    }

    /// The workflow run with this ID prefix.
    pub async fn workflow_run(&self, id: &str) -> Result<WorkflowRun, ClientError> {
        self.awaiting(LEDGER).get(&path(id, "")).await
    }

    /// Waits until a run changes or the timeout expires, and returns its state.
    pub async fn wait_for_workflow_run(&self, id: &str, wanted: &WorkflowWait) -> Result<WorkflowRun, ClientError> {
        let (since, timeout) = (wanted.since.to_string(), wanted.timeout_ms.to_string());
        let query = query_text(&[("since", &since), ("timeout_ms", &timeout)]);
        self.holding(wanted.timeout_ms).get(&format!("{}?{query}", path(id, "/wait"))).await
    }

    /// The artifacts of a step, as a tar archive; the node may have to fetch it first.
    pub async fn workflow_artifacts(
        &self,
        id: &str,
        step: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(&format!("{}?{}", path(id, "/artifacts"), query_text(&[("step", &step.to_owned())]))).await
    }

    /// Disables or enables a workflow's triggers.
    pub async fn pause_workflow(&self, name: &str, is_paused: bool) -> Result<WorkflowDeployed, ClientError> {
        let verb = if is_paused { "pause" } else { "resume" };
        self.post(&format!("/v1/workflows/{}/{verb}", escaped(name)), &()).await
    }

    pub async fn cancel_workflow_run(&self, id: &str) -> Result<WorkflowRun, ClientError> {
        self.awaiting(LEDGER).post(&path(id, "/cancel"), &()).await
    }

    /// Reruns the steps that did not succeed.
    pub async fn retry_workflow_run(&self, id: &str) -> Result<WorkflowBegun, ClientError> {
        self.awaiting(LEDGER).post(&path(id, "/retry"), &()).await
    }

    /// Approves or rejects a run that is waiting for approval.
    pub async fn decide_workflow_run(
        &self,
        id: &str,
        is_approved: bool,
        decision: &Decision,
    ) -> Result<WorkflowRun, ClientError> {
        let verb = if is_approved { "/approve" } else { "/reject" };
        self.awaiting(LEDGER).post(&path(id, verb), decision).await
    }
}

fn path(id: &str, verb: &str) -> String {
    format!("/v1/workflow-runs/{}{verb}", escaped(id))
}
