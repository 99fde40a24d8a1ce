//! The JSON types of the API. Pure, plain data.
//!
//! These types are a contract: keys may be added, but are never renamed or redefined. Times are RFC 3339 in UTC, sizes
//! are in bytes, and hashes and keys are hexadecimal. Unknown values are `null`.

pub mod access;
pub mod apps;
pub mod certificates;
pub mod containers;
pub mod cron;
pub mod events;
pub mod export;
pub mod failure;
pub mod impact;
pub mod jobs;
pub mod legacy_jobs;
pub mod metrics;
pub mod operations;
pub mod rebalance;
pub mod releases;
pub mod routes;
pub mod sessions;
pub mod snapshots;
pub mod states;
pub mod stores;
pub mod targets;
pub mod terraform;
pub mod transfers;
pub mod upgrade;
pub mod volumes;
pub mod why;
pub mod workflows;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use failure::RevisionFailure;
use states::{DrainState, InstanceState, NodeStatus, RevisionHealth, RevisionStatus, ServiceMode, WaitOutcome};

/// The API version, as it appears in paths.
pub const API_VERSION: u32 = 1;

/// Pagination of a list that is sorted by name. The response's `Link` header points to the next page.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Part {
    /// Return the items after this name.
    pub after: Option<String>,
    /// Maximum number of items. Default: all.
    pub limit: Option<std::num::NonZeroU32>,
}

/// The body of every error response.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ErrorBody {
    pub error: ErrorWords,
}

/// An error.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ErrorWords {
    /// A stable error code: `not_found`, `conflict`, `invalid`, `limit`, `not_allowed`, `no_token`, `timed_out` or
    /// `unavailable`.
    pub code: String,
    /// A human-readable message.
    pub message: String,
    /// What to do about it.
    pub hint: Option<String>,
}

/// `GET /health` and `GET /ready`, which require no token
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Health {
    /// `ok`; `ready`, `starting` or `drained`.
    pub status: String,
}

/// `GET /v1/version`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The node's narun version.
    pub version: String,
    /// The API's version.
    pub api: u32,
}

/// `POST /v1/backup`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// Absolute path of a directory on the node's host. It must be empty or not exist.
    pub to: PathBuf,
}

/// The response to [`Backup`].
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BackedUp {
    /// The backup directory.
    pub to: PathBuf,
    /// Number of binaries in the backup.
    pub binaries: usize,
}

/// `GET /v1/status`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct Status {
    /// The name of the responding node.
    pub node: Option<String>,
    /// The node's public key.
    pub key: String,
    /// The cluster ID.
    pub cluster: String,
    /// How many times the node has started.
    pub boot: u64,
    /// The node's narun version.
    pub version: String,
    /// All members.
    pub nodes: Vec<Node>,
    /// Instance counts of all services and schedules.
    pub services: Vec<ServiceCount>,
    /// Runs that continue although their schedules were deleted, or the ledger has recorded them as lost.
    #[serde(default)]
    pub leftover_runs: Vec<cron::LeftoverRun>,
    /// Current problems, most severe first.
    pub problems: Vec<Problem>,
    /// Whether schedules can currently fire; see `ledger`.
    pub cron_fires: bool,
    /// Counters of what the node's network layer has refused, dropped or lost since it started. Zero counters are
    /// omitted.
    #[serde(default)]
    pub network: BTreeMap<String, u64>,
    /// The status of the ledger, which decides cron slots.
    #[serde(default)]
    pub ledger: cron::Ledger,
}

/// The instance counts of a service.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ServiceCount {
    /// The service's name.
    pub service: String,
    /// `service` or `cron`.
    pub mode: ServiceMode,
    /// Whether a user stopped or paused the service.
    pub stopped: bool,
    /// Number of desired instances.
    pub desired: u32,
    /// Number of desired instances that are running.
    pub running: u32,
    /// Number of desired instances that are ready. During an update, this includes instances of earlier revisions,
    /// which serve until they are replaced.
    pub ready: u32,
}

/// A problem in the cluster.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The affected object.
    pub subject: String,
    /// The kind of that object: `node`, `service`, `instance`, `volume`, `schedule`, `workflow`, `job`, `secret`,
    /// `blob` or `ledger`.
    #[serde(default)]
    pub kind: String,
    /// What is wrong, as a word that does not change between releases, such as `crash-loop`.
    #[serde(default)]
    pub code: String,
    /// A description of the problem.
    pub message: String,
    /// What to do.
    pub hint: String,
}

/// A member. `GET /v1/nodes`, `GET /v1/nodes/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub name: String,
    /// The node's public key.
    pub key: String,
    /// `alive`, `suspect`, `down` or `unknown`.
    pub status: NodeStatus,
    /// When the node entered this status.
    pub since: String,
    /// Whether this is the responding node.
    pub is_me: bool,
    /// `linux`.
    pub os: Option<String>,
    /// `amd64`, `arm64`.
    pub arch: Option<String>,
    /// The node's narun version.
    pub version: Option<String>,
    /// The addresses that the node advertises.
    pub addresses: Vec<String>,
    pub labels: BTreeMap<String, String>,
    /// When the node joined the cluster.
    pub joined_at: String,
    /// When the node last started.
    pub started_at: Option<String>,
    /// Number of running instances that the node reports.
    pub instances: u32,
    /// `member` or `operator-only`.
    pub role: String,
    /// The host's resources; null until the node has reported them.
    #[serde(default)]
    pub capacity: Option<Capacity>,
    /// The progress of a drain; null if none was requested.
    #[serde(default)]
    pub drain: Option<Drain>,
    /// Addresses set by a user, in addition to `addresses`.
    #[serde(default)]
    pub set_addresses: Vec<String>,
    /// The `HOST:PORT` of the node's HTTPS listener; null if it has none.
    #[serde(default)]
    pub http: Option<String>,
    /// The address at which the node serves routes over plain HTTP; null if it does not.
    #[serde(default)]
    pub ingress_http: Option<String>,
    /// The address at which the node serves routes over TLS; null if it does not.
    #[serde(default)]
    pub ingress_https: Option<String>,
    /// The TCP port for the proxies of other nodes; null before version 0.13.
    #[serde(default)]
    pub tunnel_port: Option<u16>,
}

/// `POST /v1/nodes/{name}/addresses`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct SetAddresses {
    /// `HOST:PORT` addresses in order of preference. They replace any that were set before.
    pub addresses: Vec<String>,
}

/// `POST /v1/nodes/{name}/ingress`. Without an address, the node has no ingress.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct SetIngress {
    /// The `IP:PORT` for plain HTTP.
    pub http: Option<String>,
    /// The `IP:PORT` for TLS.
    pub https: Option<String>,
    /// Ignores both, and returns to the options that the node was started with.
    pub reset: bool,
}

/// The query of `DELETE /v1/nodes/{name}` and `POST /v1/leave`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Departure {
    /// Hand nothing over, even if that loses data or the ledger's majority.
    #[serde(default)]
    pub force: bool,
    /// Leave without waiting for the node's jobs, runs and steps. A removal never waits for them.
    #[serde(default)]
    pub now: bool,
    /// How long the handover may take, in milliseconds; 10 minutes by default. After that, the node stays a member.
    #[serde(default)]
    pub timeout_ms: Option<u64>,
}

/// `DELETE /v1/nodes/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct RemovedNode {
    /// The node's name.
    pub node: String,
    /// False if the node had already been removed.
    pub removed: bool,
}

/// `POST /v1/leave`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct HasLeft {
    /// True: another member has stored the removal.
    pub left: bool,
}

/// The resources of a node's host.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// Number of online CPUs.
    pub cores: u32,
    /// Memory in bytes, without swap.
    pub memory_bytes: u64,
    /// The kernel's release.
    pub kernel: String,
    /// The Landlock ABI version; 0 if Landlock is unavailable.
    pub landlock_abi: u32,
    /// The mounted cgroup hierarchy: `none`, `v1`, `v2` or `hybrid`.
    pub cgroup: String,
    /// The controllers for which the node can create cgroups.
    pub cgroup_controllers: Vec<String>,
    /// Whether the node runs as root.
    pub is_root: bool,
}

/// The progress of a node's drain.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Drain {
    /// `draining` while instances remain, then `drained`.
    pub state: DrainState,
    /// When the drain was requested.
    pub since: String,
    /// The node that received the request.
    pub asked_at: String,
    /// The remaining instances.
    pub left: Vec<Left>,
}

/// An instance that is still on a drained node.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Left {
    /// `<service>-<index>`.
    pub instance: String,
    /// Why the instance remains.
    pub reason: String,
}

/// `POST /v1/nodes/{name}/labels`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Label {
    /// Labels to set.
    #[serde(default)]
    pub set: BTreeMap<String, String>,
    /// Keys of the labels to remove.
    #[serde(default)]
    pub remove: BTreeSet<String>,
}

/// The response to `POST /v1/nodes/{name}/labels`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Labelled {
    /// The node's name.
    pub node: String,
    /// The resulting labels. For a down node, its last reported labels, overridden by those that users set.
    pub labels: BTreeMap<String, String>,
    /// False if nothing changed.
    pub changed: bool,
}

/// The response to `POST /v1/nodes/{name}/drain` and `/uncordon`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NodeSet {
    /// The node's name.
    pub node: String,
    /// False if nothing changed.
    pub changed: bool,
}

/// The query of `GET /v1/nodes/{name}/wait`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct WaitForDrain {
    /// How long to wait while the node is draining, in milliseconds.
    pub timeout_ms: u64,
}

/// A service or schedule. `GET /v1/services`, `GET /v1/services/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// The service's name.
    pub service: String,
    /// The current revision.
    pub revision: Revision,
    /// Desired and running instances per node.
    pub placements: Vec<Placement>,
    pub instances: Vec<Instance>,
}

/// The instances of a service on one node.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The node's name; null if no node can currently take these instances.
    pub node: Option<String>,
    /// The node's status; null if it is not a member.
    pub node_status: Option<NodeStatus>,
    /// `os/arch`; null until the node has reported.
    pub node_platform: Option<String>,
    /// Number of desired instances on the node.
    pub desired: u32,
    /// False if the current revision places no instance on the node.
    pub in_spec: bool,
    /// Number of running instances on the node.
    pub running: u32,
    /// The names of the running instances.
    pub instance_ids: Vec<String>,
}

/// One revision of a service.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Revision {
    /// The revision number, starting at 1.
    pub revision: u32,
    /// `<n>-<hash8>`.
    pub id: String,
    /// `current`, `past` or `superseded`.
    pub status: RevisionStatus,
    /// The version label of its binaries.
    pub tag: String,
    /// The `description` of the specification; may be empty.
    #[serde(default)]
    pub description: String,
    /// `service` or `cron`.
    pub mode: ServiceMode,
    /// The cron expression of a schedule.
    pub cron_schedule: Option<String>,
    /// Whether the service is stopped.
    pub stopped: bool,
    /// `deploy`, `scale`, `stop`, `cancel`, `start`, `restart`, `reload`, `pause`, `resume`, `restore`, `rollback`,
    /// `rebalance` or `rebuild`.
    pub cause: String,
    /// The node that accepted the revision.
    pub author: String,
    /// The token holder or local user who requested the revision. Null for an automatic rollback.
    #[serde(default)]
    pub by: Option<String>,
    /// The git commit of the deployed folder.
    #[serde(default)]
    pub commit: Option<String>,
    /// When the revision was created.
    pub at: String,
    /// The revision's binaries.
    pub images: Vec<ImageRef>,
    /// The whole specification, in YAML.
    pub spec: String,
    /// For a schedule, whether it is paused or stopped, so that no slot fires.
    #[serde(default)]
    pub suspended: bool,
    /// Whether the revision's binaries and files were released, which rules out a rollback to it.
    #[serde(default)]
    pub released: bool,
    /// For an automatic rollback, what had failed.
    #[serde(default)]
    pub reason: Option<String>,
    /// For a rollback, the number of the revision that it restores.
    #[serde(default)]
    pub like: Option<u32>,
    /// `healthy` (an instance has been ready), `failed`, `never-healthy` (replaced before an instance was ready) or
    /// `pending` (current, and not ready yet). Null for a schedule, and if it is unknown.
    #[serde(default)]
    pub health: Option<RevisionHealth>,
    /// The last process of the revision that failed, if any.
    #[serde(default)]
    pub failure: Option<RevisionFailure>,
}

/// A reference from a revision to a binary.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ImageRef {
    /// `linux`, `any` for a script.
    pub os: String,
    /// `amd64`, `any` for a script.
    pub arch: String,
    /// BLAKE3 of its content.
    pub hash: String,
    /// In bytes.
    pub size: u64,
    /// The name of the file that was deployed.
    pub file_name: String,
    /// Present if a folder was deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<releases::Release>,
    /// The container image in which the program runs. If a request leaves it out, the node pulls the specification's
    /// `image`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<containers::Container>>,
}

/// An instance.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Instance {
    /// `<service>-<index>`.
    pub instance: String,
    pub service: String,
    pub index: u32,
    /// The node that runs it.
    pub node: String,
    /// The status of that node.
    pub node_status: NodeStatus,
    /// `pending`, `fetching`, `starting`, `running`, `stopping`, `backoff`, `crash-loop` (it keeps failing, and is
    /// retried at `retry_at`), `unreachable`, `stopped` (its node must not run it for now; see `error`) or `finished`
    /// (it exited and is not restarted).
    pub state: InstanceState,
    /// Whether the instance has been up long enough to count as ready, or has finished with exit code 0.
    pub ready: bool,
    /// The revision that the instance was started with.
    pub revision: u32,
    /// Whether the instance satisfies the current revision.
    pub current: bool,
    /// Whether the current revision places the instance on this node.
    pub wanted: bool,
    /// The ID of the current or last run.
    pub run: Option<String>,
    /// The ID of the main process.
    pub pid: Option<u32>,
    /// When the instance last started.
    pub started_at: Option<String>,
    /// How many times the instance was restarted after it exited.
    pub restarts: u32,
    /// How the last run ended.
    pub exit: Option<Exit>,
    /// Why the instance is not running.
    pub error: Option<String>,
    /// The time of the next retry, if one is scheduled.
    #[serde(default)]
    pub retry_at: Option<String>,
    /// The revision that is waiting to replace the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingRevision>,
    /// The sandbox features in effect, while the instance is running.
    #[serde(default)]
    pub enforced: Enforced,
    /// The tag that the instance was started with; null if its revision is no longer kept.
    #[serde(default)]
    pub tag: Option<String>,
    /// Why the last health check failed, while the instance is running.
    #[serde(default)]
    pub unhealthy: Option<String>,
    /// Ports by name, while the instance is running.
    #[serde(default)]
    pub ports: BTreeMap<String, u16>,
}

/// `POST /v1/instances/{instance}/restart`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct InstanceRestart {
    /// The node; required if several nodes have an instance of that name.
    #[serde(default)]
    pub node: Option<String>,
}

/// The response to a restart: the instance was asked to stop, and will start again.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct InstanceRestarted {
    pub instance: String,
    pub node: String,
}

/// A port of a ready instance. `GET /v1/services/{name}/endpoints`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// The name of the port.
    pub name: String,
    /// `HOST:PORT`, as other nodes reach it.
    pub address: String,
    pub instance: String,
    pub node: String,
    /// The URL path, for a metrics endpoint.
    #[serde(default)]
    pub path: Option<String>,
}

/// A revision that is waiting to replace an instance. The instance keeps running until then.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PendingRevision {
    /// The revision number.
    pub revision: u32,
    /// True if the node has found that the revision cannot start there; false if its binary has not arrived yet.
    pub cannot_start: bool,
    /// The reason; null while the binary is being fetched.
    pub reason: Option<String>,
}

/// The sandbox features in effect for an instance.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Enforced {
    /// The Landlock ABI version in effect; null without Landlock.
    pub landlock_abi: Option<u32>,
    /// Features that were requested but are not enforced, one per entry.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// `GET /v1/services/{name}/usage`: the resource usage of each instance, including its child processes.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub struct ServiceUsage {
    /// The running instances.
    pub instances: Vec<InstanceUsage>,
    /// Nodes that run instances but did not respond.
    pub silent: Vec<Silent>,
    /// One sample per minute for the last hour, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub past: Vec<PastUsage>,
}

/// The combined usage of a service's instances in one minute.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PastUsage {
    /// The minute.
    pub timestamp: String,
    /// Memory, in bytes.
    pub memory: u64,
    /// CPU time in that minute, in microseconds.
    pub cpu_us: u64,
}

/// The resource usage of one instance. Values that the host does not measure are `null`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct InstanceUsage {
    /// `<service>-<index>`.
    pub instance: String,
    /// The node that runs it.
    pub node: String,
    /// The run ID.
    pub run: String,
    /// Current memory, in bytes.
    pub memory: Option<u64>,
    /// True if no memory controller is available, so that `memory` is the sum over all processes and counts shared
    /// pages repeatedly.
    pub memory_is_summed: bool,
    /// Peak memory, in bytes.
    pub memory_peak: Option<u64>,
    /// The memory limit, in bytes.
    pub memory_max: Option<u64>,
    /// Number of processes killed by the OOM killer.
    pub oom_kills: Option<u64>,
    /// Total CPU time, in microseconds.
    pub cpu_us: Option<u64>,
    /// Total time throttled by the CPU limit, in microseconds.
    pub throttled_us: Option<u64>,
    /// Number of periods in which the instance was throttled.
    pub throttled_periods: Option<u64>,
    /// Current number of processes and threads.
    pub pids: Option<u64>,
    /// Peak number of processes and threads.
    pub pids_peak: Option<u64>,
    /// The limit on processes and threads.
    pub pids_max: Option<u64>,
    /// Time spent waiting for CPU.
    pub cpu_pressure: Option<Pressure>,
    /// Time spent waiting for memory.
    pub memory_pressure: Option<Pressure>,
    /// Time spent waiting for I/O.
    pub io_pressure: Option<Pressure>,
    /// Disk usage of the working directory and logs, in bytes. It may be a few minutes old.
    #[serde(default)]
    pub disk: Option<u64>,
}

/// The percentage of the last ten seconds that was spent waiting.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub struct Pressure {
    /// Time in which at least one task was waiting.
    pub some_percent: f64,
    /// Time in which all tasks were waiting.
    pub full_percent: f64,
}

/// A node that did not respond.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Silent {
    pub node: String,
    /// The reason, as far as it is known.
    pub reason: String,
}

/// How a process exited.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Exit {
    /// The exit code, if the process exited normally.
    pub code: Option<i32>,
    /// The signal that terminated the process.
    pub signal: Option<i32>,
    /// When the process exited.
    pub at: String,
    /// Number of the instance's processes killed by the OOM killer.
    #[serde(default)]
    pub oom_kills: u32,
}

/// The query of `POST /v1/services`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct DeployOptions {
    /// Accept a deploy that seems to rename a volume without `renamedFrom`. The new volume lacks the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub empty_volumes: bool,
}

/// `POST /v1/services`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    /// The specification, YAML or JSON.
    pub spec: String,
    /// The binaries, which must have been uploaded before, unless `dry_run`.
    pub images: Vec<ImageRef>,
    /// Number of nodes that must have stored the revision before the response is sent.
    #[serde(default = "one")]
    pub acks: u32,
    /// How long to wait for `acks`, in milliseconds.
    #[serde(default = "acks_timeout_default_ms")]
    pub timeout_ms: u64,
    /// Check everything and store nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// For a dry run, the first line of each script, by hash. Lets nodes look for the interpreter before the upload.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub first_lines: BTreeMap<String, String>,
    /// Shared files to store with the revision. Their content must have been uploaded before, unless `dry_run`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<NewFile>,
    /// Store the revision, but start nothing until `POST /v1/services/{name}/start`.
    #[serde(default)]
    pub stopped: bool,
    /// Refuse the deploy if a service or schedule with this name exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub create: bool,
    /// Which settings the user specified, if `spec` was generated and contains defaults. Without this key, the fields
    /// in `spec` count as specified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given: Option<Given>,
}

/// The settings that a deploy specifies. An existing service may keep the others.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Given {
    /// The nodes.
    pub nodes: bool,
    /// The number of instances.
    pub replicas: bool,
    /// Whether it is a service or a schedule.
    pub mode: bool,
    /// The specification is complete, like a file: only a scaled service keeps its count and nodes. Otherwise every
    /// service keeps the settings that are not specified.
    pub complete: bool,
}

fn one() -> u32 {
    1
}

fn acks_timeout_default_ms() -> u64 {
    10_000
}

/// The response to a change of a service.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Revised {
    pub service: String,
    /// The number of the current revision.
    pub revision: u32,
    /// The revision's ID, `<n>-<hash8>`. Concurrent revisions can have the same number. Absent for a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// False if nothing changed.
    pub changed: bool,
    /// For a dry run, why the target nodes could not start the service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<Obstacle>,
    /// For a dry run, the specification that would be stored, in YAML, including inherited settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<String>,
    /// For a dry run, inherited or overridden settings that the user might not expect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// Why a node could not start a specification.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Obstacle {
    pub node: String,
    pub reason: String,
}

/// The query of `POST /v1/services/{name}/stop`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct ServiceStop {
    /// Also stop the runs of a schedule that are in progress, which otherwise finish.
    #[serde(default)]
    pub cancel_runs: bool,
}

/// The query of `DELETE /v1/services/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    /// Keep working directories and logs permanently.
    #[serde(default)]
    pub keep_data: bool,
}

/// `DELETE /v1/services/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Deleted {
    pub service: String,
    /// False if the service did not exist.
    pub existed: bool,
}

/// `POST /v1/services/{name}/restore`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Restoration {
    /// The revision to restore. Default: the last one.
    #[serde(default)]
    pub revision: Option<u32>,
}

/// `POST /v1/services/{name}/rollback`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// The revision to roll back to. Default: the newest earlier revision that ran something different.
    #[serde(default)]
    pub revision: Option<u32>,
}

/// `POST /v1/services/{name}/scale`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Scale {
    /// The number of instances.
    pub replicas: u32,
    /// The node; required if the specification names several.
    #[serde(default)]
    pub node: Option<String>,
}

/// The query of `GET /v1/services/{name}/wait`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct WaitFor {
    /// The revision number that the deploy returned.
    pub revision: u32,
    /// The ID that the deploy returned. It distinguishes concurrent revisions with the same number.
    pub id: Option<String>,
    /// How long to wait, in milliseconds.
    pub timeout_ms: u64,
}

/// The progress of a revision's rollout.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Waited {
    /// `done`, `waiting` (the timeout expired) or `failed`.
    pub outcome: WaitOutcome,
    /// Number of desired instances.
    pub desired: u32,
    /// Number of ready instances or, with `restart: never`, of instances that exited with code 0.
    pub ready: u32,
    /// With `restart: never`, the number of running instances; otherwise null.
    #[serde(default)]
    pub running: Option<u32>,
    /// What is missing or has failed, one item per entry.
    pub reasons: Vec<String>,
    /// The last process of the revision that failed, if any. Null if the outcome is `done`.
    #[serde(default)]
    pub failure: Option<RevisionFailure>,
}

/// An image of a kept revision. `GET /v1/images`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Image {
    /// `<name>-<tag>-<os>-<arch>`, or `docker://` and the name of a container image.
    pub object_name: String,
    /// In bytes.
    pub size: u64,
    /// When the revision that added the image was created.
    pub modified: String,
    /// The service's tag.
    pub tag: String,
    /// `linux`, `any` for a script.
    pub os: String,
    /// `amd64`, `any` for a script.
    pub arch: String,
    /// `blake3:<64 hexadecimal digits>`, or the `sha256:` digest of a container image.
    pub digest: String,
    /// The nodes that hold a complete copy.
    pub nodes: Vec<String>,
    /// How many nodes should hold it.
    pub copies_wanted: u32,
    /// The services whose kept revisions refer to it.
    pub used_by: Vec<String>,
}

/// A shared file or folder. `GET /v1/files`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SharedFile {
    pub name: String,
    /// In bytes; for a folder, the size of its archive.
    pub size: u64,
    /// When this content was stored.
    pub modified: String,
    /// The name of the uploaded file.
    pub original_filename: String,
    /// `blake3:<64 hexadecimal digits>`.
    pub digest: String,
    /// Whether it is a folder.
    pub directory: bool,
    /// Whether the uploaded file was executable.
    pub executable: bool,
    /// The services whose current revisions mount it.
    pub used_by: Vec<String>,
    /// The nodes that hold its content.
    pub nodes: Vec<String>,
    /// The service that the file was deployed with, and is deleted with.
    #[serde(default)]
    pub service: Option<String>,
    /// The services that may mount it; empty: all.
    #[serde(default)]
    pub services: Vec<String>,
}

/// `POST /v1/files`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewFile {
    /// The name to store the file under.
    pub name: String,
    /// The blob that holds its content.
    pub hash: String,
    /// The size of the blob, in bytes.
    pub size: u64,
    /// Whether the blob is a tar archive of a folder.
    #[serde(default)]
    pub directory: bool,
    /// Whether the file is executable.
    #[serde(default)]
    pub executable: bool,
    /// Whether the archive contains symbolic links, which nodes before 0.13.0 cannot unpack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub links: bool,
    /// The name of the uploaded file.
    #[serde(default)]
    pub original_filename: String,
    /// The services that may mount the file. Empty allows all; null keeps the current setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
}

/// The response to `POST /v1/files`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct FileStored {
    pub name: String,
    /// False if the file already had this content.
    pub changed: bool,
}

/// The query of `DELETE /v1/files/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct FileDeletion {
    /// Delete the file even if services mount it.
    #[serde(default)]
    pub force: bool,
}

/// The response to `DELETE /v1/files/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct FileDeleted {
    pub name: String,
    /// False if the file did not exist.
    pub existed: bool,
}

/// A secret, without its value. `GET /v1/secrets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Secret {
    pub name: String,
    /// Free text.
    pub description: String,
    /// When it was created.
    pub created: String,
    /// When the current value was stored.
    pub updated: String,
    /// Version of the value, from 1.
    pub version: u32,
    /// Services whose current revisions use it.
    pub used_by: Vec<String>,
    /// Services that may use it; empty: all.
    pub services: Vec<String>,
    /// Nodes that may decrypt it; empty: those that need it.
    pub nodes: Vec<String>,
    /// Nodes that can decrypt it.
    pub readable_by: Vec<String>,
    /// Nodes that have ever been able to decrypt the current value.
    pub known_to: Vec<String>,
    /// Number of completed rotations.
    pub sealing: u32,
}

/// A string that is omitted from `Debug` output and wiped on drop.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Default)]
#[serde(transparent)]
pub struct Hidden(String);

impl Hidden {
    pub fn new(text: String) -> Self {
        Self(text)
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Hidden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hidden")
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.0);
    }
}

/// `POST /v1/secrets`. Omitted fields keep their values.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewSecret {
    pub name: String,
    /// The value, if it is text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Hidden>,
    /// The value in base64, if it is binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<Hidden>,
    /// Free text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Services that may use it; empty: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// Nodes that may decrypt it; empty: those that need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<String>>,
}

/// The response to `POST /v1/secrets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SecretStored {
    pub name: String,
    /// The current version.
    pub version: u32,
    /// Whether the value changed.
    pub changed: bool,
    /// Services that keep the previous value until they restart.
    pub until_restart: Vec<String>,
}

/// The response to `POST /v1/secrets/{name}/rotate`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SecretRenewed {
    pub name: String,
    /// The value of `sealing` once the rotation has completed.
    pub sealing: u32,
}

/// The query of `DELETE /v1/secrets/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct SecretDeletion {
    /// Delete it even if services use it.
    #[serde(default)]
    pub force: bool,
}

/// The response to `DELETE /v1/secrets/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SecretDeleted {
    pub name: String,
    /// False if the secret did not exist.
    pub existed: bool,
}

/// A blob on the responding node. `POST /v1/blobs`, `GET /v1/blobs/{hash}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Blob {
    /// BLAKE3 of its content.
    pub hash: String,
    /// In bytes.
    pub size: u64,
    /// The platforms that the program runs on, such as `linux/amd64`, or `any/any` for a script. Only in upload
    /// responses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<String>,
    /// Why the blob is not an executable. Only in upload responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_program: Option<String>,
}

/// A ticket issued by the responding node. `GET /v1/tickets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// Identifies the ticket without revealing it.
    pub id: String,
    /// When the ticket expires.
    pub expires: String,
    /// How many more members it admits.
    pub uses_left: u32,
    /// The role of the admitted members: `member` or `operator-only`.
    pub role: String,
}

/// `POST /v1/tickets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewTicket {
    /// The ticket's lifetime, in seconds.
    pub ttl_seconds: u64,
    /// How many members it admits.
    pub uses: u32,
    /// The role of the admitted members: `member` (default) or `operator-only`.
    #[serde(default)]
    pub role: Option<String>,
}

/// The response to `POST /v1/tickets`. The ticket is never shown again.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct MadeTicket {
    /// The ticket itself.
    pub ticket: String,
    /// Identifies the ticket in later requests.
    pub id: String,
    /// When the ticket expires.
    pub expires: String,
    /// How many members it admits.
    pub uses: u32,
}

/// The query of `GET /v1/logs`. A line must match all given filters.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Logs {
    /// A service or, unless one has that name, an app with all its parts.
    pub app: Option<String>,
    /// A node.
    pub node: Option<String>,
    /// An instance.
    pub instance: Option<String>,
    /// A run ID, or a prefix of one.
    pub run: Option<String>,
    /// `stdout`, `stderr` or `narun`.
    pub stream: Option<String>,
    /// Nanoseconds since the Unix epoch, inclusive.
    pub since_ns: Option<u64>,
    /// Nanoseconds since the Unix epoch, exclusive.
    pub until_ns: Option<u64>,
    /// Return only this many of the last matching lines of each instance.
    pub tail: Option<u64>,
    /// A substring that the line must contain.
    pub grep: Option<String>,
    /// Return the access log of the routes of `app`, or of all routes, instead of the output of instances.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub access: bool,
    /// Keep streaming new lines.
    #[serde(default)]
    pub follow: bool,
}

/// One line of the response to `GET /v1/logs`. The response is complete only if it ends with `end`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum LogEvent {
    /// A line.
    Line(LogLine),
    /// Some lines were lost.
    Missed {
        node_id: String,
        instance_id: String,
        /// The number of lost lines.
        lines: u64,
    },
    /// A notice for the user.
    Notice { message: String },
    /// All existing lines have been sent; the following lines are live.
    Live,
    /// The end of the response.
    End,
}

/// A line of output.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LogLine {
    /// When the line was read from the pipe, with nanosecond precision.
    pub timestamp: String,
    /// The service.
    pub app_name: String,
    /// The instance.
    pub instance_id: String,
    /// The node.
    pub node_id: String,
    /// The run of the instance, or the cron run.
    pub run_id: String,
    /// `stdout`, `stderr` or `narun`.
    pub stream: String,
    /// The line's sequence number within its instance and node.
    pub seq: u64,
    /// The text. Invalid UTF-8 is replaced by a placeholder character.
    pub message: String,
    /// The raw bytes in base64, if they are not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub message_base64: Option<String>,
    /// True if the next line of the same run and stream continues this one, which was too long or is unfinished.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub cut: bool,
}
