//! Workflows and their runs, in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::states::{StepState, WorkflowRunState};

/// `POST /v1/workflows`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct NewWorkflow {
    /// The file, YAML or JSON.
    pub spec: String,
    /// Only validate the workflow.
    pub dry_run: bool,
    /// Whether the workflow's triggers (`on`) are disabled, so that only manual runs start. Default: unchanged.
    pub paused: Option<bool>,
    /// The limits to give the workflow, for imports. Applies only to administrators; other tokens give their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployer: Option<WorkflowDeployer>,
    /// Whether the file was stored before, as in an import. The response then has no warnings about an empty `if` or
    /// an invalid prompt.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stored: bool,
    /// The container images of the steps, as pulls have returned them. The node pulls those that are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<super::ImageRef>,
}

/// The token that deployed a workflow, with the limits that the workflow inherits.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowDeployer {
    /// The token's ID. The token may no longer exist.
    pub token_id: String,
    /// The token's role.
    pub role: String,
    /// The users that the token may run programs as.
    pub run_as: Vec<String>,
    /// Patterns of the names that the token is limited to; empty means all.
    pub scope: Vec<String>,
    /// Patterns of the actions that the token is limited to; empty means all actions of its role.
    pub allow: Vec<String>,
    /// Patterns of the hosts that the token may give a route; empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The memory of all programs in the token's scope, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_memory_mb: Option<u64>,
}

/// The response to [`NewWorkflow`].
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowDeployed {
    pub workflow: String,
    /// The number of the current revision.
    pub revision: u32,
    /// False if the file is unchanged.
    pub changed: bool,
    /// Why a run would currently be refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// What is valid in the workflow but may not be intended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A workflow.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Workflow {
    /// The workflow's name.
    pub workflow: String,
    pub description: String,
    /// The number of the current revision.
    pub revision: u32,
    /// When the current revision was deployed.
    pub deployed_at: String,
    /// Who deployed the current revision.
    pub deployed_by: String,
    /// The limited token that deployed it. Shown only to administrators, and to tokens with the same limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployer: Option<WorkflowDeployer>,
    /// Whether the workflow's triggers (`on`) are disabled, so that only manual runs start.
    #[serde(default)]
    pub paused: bool,
    /// The inputs that a run accepts.
    pub inputs: Vec<WorkflowInput>,
    /// The step names, in file order.
    pub steps: Vec<String>,
    /// The last run, if it is retained.
    pub last_run: Option<LastRun>,
    /// The container images that the current revision pins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<super::ImageRef>,
    /// The workflow file. Omitted in lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<String>,
}

/// The last run of a workflow.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LastRun {
    pub run_id: String,
    /// As in [`WorkflowRun::state`].
    pub state: WorkflowRunState,
    /// When the run started.
    pub begun_at: String,
}

/// An input of a workflow.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowInput {
    pub name: String,
    /// `text`, `number` or `flag`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The default value; null if the input is required.
    pub default: Option<String>,
    /// The allowed values. Empty allows any.
    pub options: Vec<String>,
    pub description: String,
}

/// The response to `DELETE /v1/workflows/{name}`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowDeleted {
    pub workflow: String,
    /// False if the workflow did not exist.
    pub existed: bool,
}

/// `POST /v1/workflows/{name}/run`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct RunWorkflow {
    /// Inputs by name.
    pub inputs: BTreeMap<String, String>,
    /// An idempotency key. If a run was already started with it, on any node, that run is returned.
    pub request_id: Option<String>,
}

/// The response to [`RunWorkflow`].
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowBegun {
    pub run_id: String,
    /// Why the run may never finish.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The response to a webhook's delivery that starts no run. Its status is 202.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WebhookIgnored {
    /// The reason.
    pub ignored: String,
}

/// The commit that a webhook has named.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowCommit {
    /// The whole hash.
    pub sha: String,
    /// The reference that was pushed, such as `refs/heads/main`, or the source branch of a pull request.
    #[serde(rename = "ref")]
    pub reference: String,
    /// The first line of the message, or the title of a pull request.
    pub message: String,
    pub author: String,
    /// The commit status that the forge has accepted: `pending`, `succeeded`, `failed` or `cancelled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_state: Option<String>,
    /// Why the last request to set the commit status failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report_error: Option<String>,
}

/// A run of a workflow.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowRun {
    pub run_id: String,
    pub workflow: String,
    /// The revision of the workflow that it runs.
    pub revision: u32,
    /// `queued` (behind another run), `running`, `waiting` (for approval), `succeeded`, `failed`, `cancelled` or
    /// `rejected`.
    pub state: WorkflowRunState,
    /// Whether cancellation was requested.
    pub cancelled: bool,
    /// The run's input values.
    pub inputs: BTreeMap<String, String>,
    /// Who started the run.
    pub owner: String,
    /// When the run started.
    pub begun_at: String,
    /// When the run finished.
    pub ended_at: Option<String>,
    /// The run that this one retries.
    pub retry_of: Option<String>,
    /// The commit that the run is for, if a webhook has named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<WorkflowCommit>,
    /// The run's group, if the workflow has `concurrency`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency_group: Option<String>,
    /// The run of the same group that a `queued` run waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_behind: Option<String>,
    /// The newer run of the same group that has cancelled this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
    /// Number of steps, counting each combination of a matrix.
    pub steps_total: u32,
    /// Number of finished steps.
    pub steps_ended: u32,
    /// The prompt of the pending approval.
    pub question: Option<String>,
    /// The steps, in file order. Omitted in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<WorkflowStep>,
    /// The run's position in start order.
    pub number: u64,
    /// The sequence number of the run's last change, for [`WorkflowWait::since`].
    pub changed: u64,
}

/// A step of a run.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowStep {
    /// The step's name.
    pub step: String,
    /// The step's title for display, with its matrix values. Absent if the step has only a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The step's matrix values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub matrix: BTreeMap<String, String>,
    /// The zero-based indices of the steps that this one depends on.
    pub needs: Vec<u32>,
    /// `pending`, `queued`, `running`, `waiting` (for approval), `succeeded`, `failed`, `timed-out`, `cancelled`,
    /// `lost`, `skipped` or `rejected`.
    pub state: StepState,
    /// The prompt of an approval step.
    pub question: Option<String>,
    /// The job that runs the step, and has its output.
    pub job_id: Option<String>,
    /// The node that runs or ran the step.
    pub node: Option<String>,
    /// The exit code of the step's program.
    pub exit_code: Option<i32>,
    /// What went wrong.
    pub error: Option<String>,
    /// When the step started.
    pub started_at: Option<String>,
    /// When the step finished.
    pub ended_at: Option<String>,
    /// Who approved or rejected the step.
    pub decided_by: Option<String>,
    /// The holders and local users who may answer the approval; absent if all may.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<String>,
    /// How many different users must approve; absent if the step has no rules of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approvals_required: Option<u32>,
    /// The users who have approved so far, if the step has rules of its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approved_by: Vec<String>,
    /// The outputs that the step passes to later steps.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outputs: BTreeMap<String, String>,
    /// The same outputs with their types. Present if a tool step has outputs that are not strings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub typed_outputs: BTreeMap<String, serde_json::Value>,
    /// The step's phases, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub phases: Vec<WorkflowPhase>,
    /// What a `queued` step is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The plan that the step produced for a later step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<WorkflowPlan>,
    /// The hashes of the plans that a `waiting` step's approval covers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub covered_plans: Vec<String>,
    /// The size of the step's artifacts, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifacts_size: Option<u64>,
}

/// `GET /v1/workflow-runs/{id}/artifacts`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct WorkflowArtifacts {
    /// The step, with its matrix values, as in `test (debian)`. Optional if only one step has artifacts.
    pub step: Option<String>,
}

/// A plan, without its content.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowPlan {
    /// BLAKE3 of the plan's content.
    pub hash: String,
    /// The plan's description. Beyond 48 KiB, only its beginning and end are kept.
    pub text: String,
}

/// A phase of a step.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct WorkflowPhase {
    /// `prepare`, `fetch`, `validate`, `execute`, `outputs`, `cancel` or `cleanup`.
    pub phase: String,
    /// `succeeded` or `failed`.
    pub state: StepState,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
}

/// `GET /v1/workflow-runs`, newest first. The response's `Link` header points to the next page.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct WorkflowRuns {
    /// Only runs of this workflow.
    pub workflow: Option<String>,
    /// Comma-separated states.
    pub state: Option<String>,
    /// Maximum number of runs. Default: 50; limit: 200.
    pub limit: Option<u32>,
    /// Only runs started before the run with this number.
    pub before: Option<u64>,
}

/// `GET /v1/workflow-runs/{id}/wait`: responds when the run has changed, or when the timeout expires
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct WorkflowWait {
    /// The sequence number of the last known change.
    pub since: u64,
    /// In milliseconds; at most 20 s.
    pub timeout_ms: u64,
}

/// `POST /v1/workflow-runs/{id}/approve` and `/reject`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Decision {
    /// The approval step. Optional if only one step is waiting.
    pub step: Option<String>,
    /// Comma-separated hash prefixes of the plans under review. The request fails unless they match the approval's
    /// plans exactly.
    pub plan: Option<String>,
}
