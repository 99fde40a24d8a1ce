//! Jobs and queues, in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::states::JobState;
use super::{ImageRef, NewFile};

/// `POST /v1/jobs`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct NewJob {
    /// A specification with `runMode: job`, YAML or JSON.
    pub spec: String,
    /// The job's programs, whose content must already be uploaded.
    pub images: Vec<ImageRef>,
    /// Files private to this job, whose content must already be uploaded.
    pub files: Vec<NewFile>,
    /// An idempotency key. If a job was already submitted with it, on any node, that job is returned.
    pub request_id: Option<String>,
    /// The job's owner.
    pub owner: String,
    /// Arbitrary key-value pairs.
    pub metadata: BTreeMap<String, String>,
    /// The job that this one reruns with changes. Its programs and files need not be uploaded again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<String>,
}

/// `POST /v1/services/{name}/jobs`: a job with the program and the settings of the service, but not its volumes.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct NewServiceJob {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Environment variables to add to those of the service.
    pub env: BTreeMap<String, String>,
    /// The terminal size, such as `80x24`. Omit it to run without a terminal.
    pub terminal: Option<String>,
    /// Make standard input a pipe, to which the first client that attaches can write after the event `start`.
    pub input: bool,
    /// Default: any node on which the service may run.
    pub node: Option<String>,
    /// The time limit; 0 means none.
    pub timeout_seconds: u64,
}

/// The response to [`NewJob`].
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Submitted {
    pub job_id: String,
}

/// A job.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Job {
    pub job_id: String,
    /// The job's name, which need not be unique.
    pub name: String,
    /// `build`, `step` (of a workflow), `run` (with the settings of the service of its name) or `job`.
    #[serde(default)]
    pub kind: String,
    /// The `description` of the specification; may be empty.
    #[serde(default)]
    pub description: String,
    /// `queued`, `running`, `succeeded`, `failed`, `timed-out`, `cancelled`, `lost` or `dead`.
    pub state: JobState,
    /// Whether cancellation was requested.
    pub cancelled: bool,
    /// The job's queue.
    pub queue: String,
    /// Jobs with a higher priority start first.
    pub priority: i32,
    /// The command line.
    pub command: String,
    /// The command and its arguments. Omitted in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub argv: Vec<String>,
    /// The git repository that the job runs in, with its reference. Omitted in lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkout: Option<String>,
    /// Who submitted the job.
    pub owner: String,
    /// The token holder or local user who submitted the job, which a client cannot choose. Null for jobs from before
    /// the cluster was upgraded to 0.13.
    #[serde(default)]
    pub submitted_by: Option<String>,
    /// The submitted metadata.
    pub metadata: BTreeMap<String, String>,
    /// The node of the current or last attempt.
    pub node: Option<String>,
    /// The number of the last attempt, starting at 1; 0 if the job has not started.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub attempts_max: u32,
    /// The exit code of the last finished attempt.
    pub exit_code: Option<i32>,
    /// The signal that terminated that attempt.
    pub signal: Option<i32>,
    /// What went wrong.
    pub error: Option<String>,
    /// What a queued job is waiting for. Null in lists.
    #[serde(default)]
    pub waits_for: Option<String>,
    /// When the job was submitted.
    pub submitted_at: String,
    /// When the first attempt started.
    pub started_at: Option<String>,
    /// When the job finished.
    pub ended_at: Option<String>,
    /// The job that this one reruns.
    pub retry_of: Option<String>,
    /// Whether the job has a terminal.
    pub terminal: bool,
    /// The job's position in submission order.
    pub number: u64,
    /// The sequence number of the job's last change, for [`JobWait::since`].
    pub changed: u64,
}

/// `GET /v1/jobs`, newest first. The response's `Link` header points to the next page.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Jobs {
    /// Comma-separated states.
    pub state: Option<String>,
    /// Only jobs in this queue.
    pub queue: Option<String>,
    /// Only jobs with this owner.
    pub owner: Option<String>,
    /// Comma-separated `KEY=VALUE` pairs.
    pub metadata: Option<String>,
    /// Maximum number of jobs. Default: 50; limit: 200.
    pub limit: Option<u32>,
    /// Only jobs submitted before the job with this number.
    pub before: Option<u64>,
    /// Only jobs that changed after this sequence number, in order of change. Waits for a change if there is none. The
    /// `Narun-Changed` response header has the number for the next request.
    pub changed_after: Option<u64>,
    /// How long to wait, in milliseconds; at most 20 s.
    pub timeout_ms: u64,
}

/// `GET /v1/jobs/{id}/wait`: responds when the job has changed, or when the timeout expires
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct JobWait {
    /// The sequence number of the last known change.
    pub since: u64,
    /// In milliseconds; at most 20 s.
    pub timeout_ms: u64,
}

/// The response to `DELETE /v1/jobs/{id}`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct JobDeleted {
    pub job_id: String,
    /// False if the job did not exist.
    pub existed: bool,
}

/// A queue.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Queue {
    /// The queue's name.
    pub queue: String,
    /// Whether the queue is paused, so that its jobs are not assigned to nodes.
    pub paused: bool,
    /// Number of queued jobs.
    pub queued: u64,
    /// Number of running jobs.
    pub running: u64,
    /// Number of retained finished jobs.
    pub ended: u64,
    /// Maximum number of finished jobs to retain.
    pub keep: u32,
    /// How long to retain finished jobs, in seconds.
    pub keep_seconds: u64,
}

/// `POST /v1/queues/{name}`: changes the given fields
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct QueueChange {
    /// Whether the queue is paused, so that its jobs are not assigned to nodes.
    pub paused: Option<bool>,
    /// Maximum number of finished jobs to retain.
    pub keep: Option<u32>,
    /// How long to retain finished jobs, in seconds.
    pub keep_seconds: Option<u64>,
}

/// The key in `metadata` for an ID of the submitter's choice, which routes accept in place of the job's ID.
pub const ID_KEY: &str = "id";

/// The header that carries the sequence number of the last change.
pub const CHANGED_HEADER: &str = "narun-changed";
