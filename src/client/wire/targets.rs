//! Backup targets, and backups of the whole cluster.

use serde::{Deserialize, Serialize};

use super::{ErrorWords, Hidden};

/// `POST /v1/backup-targets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewBackupTarget {
    pub name: String,
    /// `s3://BUCKET` or `s3://BUCKET/PREFIX`. The bucket must exist.
    pub url: String,
    /// The URL of the server. The default is Amazon S3.
    #[serde(default)]
    pub endpoint: Option<String>,
    #[serde(default)]
    pub region: Option<String>,
    pub access_key: Hidden,
    pub secret_key: Hidden,
    /// Encrypts the key of a new target, or decrypts the key that the bucket has. It is not stored.
    pub passphrase: Hidden,
    /// Change the keys or the address of an existing target.
    #[serde(default)]
    pub replace: bool,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BackupTargetAdded {
    pub name: String,
    /// Whether the bucket had no key, so that the passphrase was set.
    pub initialized: bool,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BackupTarget {
    pub name: String,
    pub url: String,
    pub endpoint: Option<String>,
    pub region: String,
    /// When the cluster is backed up.
    pub schedule: Option<String>,
    pub timezone: Option<String>,
    /// How many backups of the cluster are kept.
    pub keep: u32,
    /// The time of the next scheduled attempt.
    pub next_at: Option<String>,
    /// This cluster's backups, oldest first.
    pub backups: Vec<ClusterBackup>,
    pub last_run: Option<BackupRun>,
    /// Patterns of the services and apps for which tokens may use the target; empty means all.
    #[serde(default, rename = "for")]
    pub users: Vec<String>,
}

/// `POST /v1/backup-targets/{name}/limit`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct BackupTargetLimit {
    /// Patterns of the services and apps for which tokens may use the target; empty means all.
    #[serde(rename = "for")]
    pub users: Vec<String>,
}

/// A backup of the whole cluster.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ClusterBackup {
    pub id: String,
    pub taken_at: String,
    /// The IDs of the snapshots of its volumes.
    pub snapshots: Vec<String>,
    /// The services with a volume that the backup lacks.
    pub incomplete: Vec<String>,
    /// The secrets that the backup lacks, because its node was not allowed to read them.
    pub omitted_secrets: Vec<String>,
    /// When a check of this cluster has last found it restorable.
    #[serde(default)]
    pub verified_at: Option<String>,
}

/// An attempt to back up the cluster.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BackupRun {
    pub id: String,
    pub node: Option<String>,
    pub started_at: String,
    /// `volumes`, `exporting`, `complete` or `failed`.
    pub state: String,
    pub error: Option<String>,
}

/// `POST /v1/backup-targets/{name}/schedule`. Omitted fields keep their values.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct BackupSchedule {
    /// A cron expression. An empty one ends the schedule.
    pub schedule: Option<String>,
    pub timezone: Option<String>,
    pub keep: Option<u32>,
}

/// The query of `DELETE /v1/backup-targets/{name}`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct BackupTargetDeletion {
    /// Delete it even if specifications or snapshots name it.
    pub force: bool,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BackupTargetDeleted {
    pub name: String,
    pub existed: bool,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BackupStarted {
    pub id: String,
}

/// A snapshot of a volume, or a backup of a cluster, as the bucket describes it.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct StoredSnapshot {
    pub id: String,
    pub taken_at: String,
    /// `INSTANCE/NAME`. Absent for a backup of a cluster.
    pub volume: Option<String>,
    /// The node that had the volume.
    pub node: Option<String>,
    /// The total size of the files, in bytes.
    pub size: u64,
    /// The name of the key that encrypts it. Snapshots with the same key are from the same cluster.
    pub key: String,
    /// The ID of the cluster, for a backup of a cluster.
    pub cluster: Option<String>,
    /// The ID of the cluster that took a snapshot of a volume. Null if that cluster had used the target with 0.13.0.
    #[serde(default)]
    pub origin: Option<String>,
    pub backup: Option<ClusterBackup>,
    /// The IDs of the same volume or cluster whose descriptions are damaged. Any of them may be newer than this one.
    #[serde(default)]
    pub damaged_peers: Vec<String>,
}

/// A line of the response to `POST /v1/backup-targets/{name}/check`. The last has `snapshots` or `error`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct TargetCheckEvent {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorWords>,
    /// The bytes read so far.
    pub done: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Vec<CheckedSnapshot>>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct CheckedSnapshot {
    pub id: String,
    /// `INSTANCE/NAME` or `cluster ID`. Absent if that is unreadable.
    pub of: Option<String>,
    /// Why it cannot be restored completely.
    pub damage: Option<String>,
}

/// The result of deleting unused packs.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TargetPruned {
    /// In bytes.
    pub freed: u64,
    /// The number of volumes that were skipped, because a snapshot of them is being written.
    pub deferred: usize,
}

/// `POST /v1/backup-targets/{name}/snapshots/{id}/configuration`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct ConfigurationRestore {
    /// The items to restore. Without a stage, all are listed and none is restored.
    #[serde(default)]
    pub stage: Option<RestoreStage>,
    /// The new name of each node that has one.
    #[serde(default)]
    pub nodes: std::collections::BTreeMap<String, String>,
    /// The passphrase of the target. Without it, the items of the kind `limited secret` are omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<Hidden>,
}

/// When an item is restored, relative to the import and the start of the backup's services.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStage {
    BeforeImport,
    BeforeStart,
    AfterStart,
}

/// A setting, target or other part of a cluster that an export lacks.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ConfigurationItem {
    pub stage: RestoreStage,
    /// Such as `setting` or `notification target`.
    pub kind: String,
    pub name: String,
    /// Whether the cluster keeps what it has.
    pub unchanged: bool,
    /// Why the item is not restored, or what to do instead.
    pub omitted: Option<String>,
    /// Why its restore has failed.
    pub error: Option<String>,
}
