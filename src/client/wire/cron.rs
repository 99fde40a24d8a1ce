//! The JSON types for schedules and the ledger. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

use super::states::{CronState, CronStatus, NodeStatus};

/// The query of `GET /v1/cron/{name}/history`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct HistoryWanted {
    /// With `cronScope: node`, return only this node's runs.
    #[serde(default)]
    pub node: Option<String>,
    /// Return only this many of the newest rows.
    #[serde(default)]
    pub limit: Option<u64>,
}

/// The history of a schedule. `GET /v1/cron/{name}/history`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct CronHistory {
    /// The schedule's name.
    pub service: String,
    /// The spec's cron jobs: one or, with `cronScope: node`, one per node. Empty if no voter was reachable.
    pub jobs: Vec<CronJob>,
    /// Runs, and slots without a run, newest first.
    pub rows: Vec<CronRow>,
    /// Members that currently cannot run the spec.
    pub barred: Vec<Barred>,
    /// If no voter was reachable, the node whose local records these rows come from. They cover only that node's runs.
    /// Null if the ledger responded.
    #[serde(default)]
    pub only_node: Option<String>,
}

/// One cron job: a series of slots.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct CronJob {
    /// Under `cronScope: node`, the node.
    pub node: Option<String>,
    /// Whether the ledger knows the cron job, which it does once a node has received the lease.
    pub known: bool,
    /// The node that holds the lease, and so decides the next slot.
    pub holder: Option<String>,
    /// The last slot that was decided.
    pub decided_until: Option<String>,
    /// The most recent successful run.
    pub last_success: Option<String>,
    /// Number of manual run requests that are waiting to start.
    pub asked: u64,
    /// If the ledger has no leader, the time up to which this is known. Null if it is current.
    pub as_of: Option<String>,
}

/// A run, or consecutive slots without a run.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct CronRow {
    /// The run ID; null if there was no run.
    pub run_id: Option<String>,
    /// The due time; for several slots, the first.
    pub scheduled_at: String,
    /// When the first attempt started.
    pub started_at: Option<String>,
    /// When the run finished.
    pub ended_at: Option<String>,
    /// For a run: `pending`, `running`, `retrying`, `success`, `failure`, `timeout`, `failure-to-start`, `replaced`,
    /// `aborted` or `lost`. For slots without a run: `skipped`, `missed`, `suspended` or `caught-up`.
    pub status: CronStatus,
    /// For a run, its state in the vocabulary of jobs: `queued` (before its next attempt), `running`, `succeeded`,
    /// `failed`, `timed-out`, `cancelled` or `lost`. For slots without a run, the same as `status`.
    #[serde(default)]
    pub state: CronState,
    /// The exit code of the last attempt, if it exited normally.
    pub exit_code: Option<i32>,
    /// The number of the current or last attempt; null if there was no run.
    pub attempts: Option<u32>,
    /// What went wrong, or why there was no run.
    pub error: Option<String>,
    /// The maximum number of attempts, if known.
    pub attempts_max: Option<u32>,
    /// The node of the last attempt. For slots without a run and with `cronScope: node`, the node that they belonged
    /// to.
    pub node: Option<String>,
    /// `slot` or `asked`. Empty if unknown, because the node has restarted since and reaches no voter.
    pub trigger: String,
    /// The number of slots; 1 for a run.
    pub count: u64,
    /// The due time of the last slot; for a single slot, the same as `scheduled_at`.
    pub last_scheduled_at: String,
    /// The number of the revision that was run.
    pub revision: Option<u32>,
    /// The request ID, for a manual run.
    pub request: Option<String>,
}

/// The query of `GET /v1/cron`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct CronsWanted {
    /// Return the items after this name.
    pub after: Option<String>,
    /// Maximum number of items. Default: all.
    pub limit: Option<std::num::NonZeroU32>,
    /// Number of recent runs per schedule. Default: 1.
    pub runs: Option<u32>,
}

/// A schedule with its next due times and last runs. `GET /v1/cron`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Cron {
    /// The schedule's name.
    pub service: String,
    /// The schedule, as written.
    pub cron_schedule: String,
    /// The schedule's time zone.
    pub timezone: String,
    /// Whether the spec is paused or stopped, so that no slot fires.
    pub suspended: bool,
    /// The next due times.
    pub next: Vec<String>,
    /// Recent runs, and slots without a run, newest first; null if no ledger voter responded.
    pub rows: Option<Vec<CronRow>>,
}

/// A member that currently cannot run a schedule.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Barred {
    pub node: String,
    pub reason: String,
}

/// `POST /v1/cron/{name}/run`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct RunNow {
    /// The node; required with `cronScope: node`, and not allowed otherwise.
    #[serde(default)]
    pub node: Option<String>,
}

/// The response to a run request: the ledger has stored it, and the lease holder will run it.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct RunAsked {
    /// The schedule.
    pub service: String,
    /// The node that was named.
    pub node: Option<String>,
    /// The request ID, which identifies the run in the history.
    pub request: String,
}

/// The ledger's status, as the responding node sees it. `GET /v1/ledger`, and part of `GET /v1/status`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Ledger {
    pub voters: Vec<Voter>,
    /// Nodes that are catching up to become voters.
    pub learners: Vec<String>,
    /// The current leader.
    pub leader: Option<String>,
    /// Number of voters needed for a decision.
    pub quorum: u32,
    /// Number of reachable voters.
    pub in_reach: u32,
    /// Whether schedules can fire.
    pub fires: bool,
    /// If `fires` is false, the reason.
    pub why: Option<String>,
}

/// A voter.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    /// The node's name or, for a former member, a prefix of its key.
    pub node: String,
    /// The node's status, or `removed` if it is no longer a member.
    pub status: NodeStatus,
}

/// A run that has a program on a node, and is not an open run of any schedule.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct LeftoverRun {
    /// The name of the schedule.
    pub service: String,
    pub run_id: String,
    pub node: String,
}
