//! The JSON types for snapshots of volumes. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

/// A complete snapshot of one volume. `GET /v1/snapshots`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The snapshots of an instance's volumes that were taken at the same instant share their ID.
    pub id: String,
    pub volume: String,
    pub instance: String,
    pub service: String,
    /// The revision that redeployed the service after a deletion, or 0.
    pub origin: u32,
    /// The node that had the volume.
    pub node: String,
    /// The instant that the snapshot shows.
    pub taken_at: String,
    /// `schedule`, `request` or `backup` (of the whole cluster).
    pub cause: String,
    /// The number of files, directories and links.
    pub files: u64,
    /// The total size of the files, in bytes.
    pub size: u64,
    /// What the snapshot has added to each copy, in bytes.
    pub added: u64,
    /// How long the instance was frozen or stopped.
    pub paused_ms: u64,
    /// The nodes that have the snapshot.
    pub holders: Vec<String>,
    /// The backup targets that have the snapshot.
    pub targets: Vec<String>,
    /// Whether only the volume's own node has the snapshot, so that it is no backup.
    pub local: bool,
    /// Whether the volume was lost with a removed node, and has not been restored. Retention spares such a snapshot.
    pub volume_lost: bool,
    /// Whether a target, or a holder that is up, has the snapshot.
    pub readable: bool,
    /// When a check has last found it restorable from a target.
    #[serde(default)]
    pub verified_at: Option<String>,
    /// The first few things that the volume has and the snapshot lacks, such as mount points.
    #[serde(default)]
    pub omitted: Vec<String>,
    /// The number of all such things.
    #[serde(default)]
    pub omitted_count: u64,
}

/// The query of `GET /v1/snapshots` and `GET /v1/snapshot-attempts`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct SnapshotsWanted {
    /// Only those of this service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

/// The body of `POST /v1/volumes/{service}/snapshots`: one snapshot of each instance, or of those that match.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct NewSnapshots {
    /// Only volumes of the instance with this index.
    pub index: Option<u32>,
    /// Only volumes with this name.
    pub volume: Option<String>,
    /// Only volumes on this node.
    pub node: Option<String>,
    /// `nodes`, or names of backup targets. Default: as in the specification.
    pub to: Vec<String>,
    /// `freeze`, `stop` or `none`. Default: as in the specification.
    pub consistency: Option<String>,
    /// Share no data with earlier snapshots.
    pub full: bool,
}

/// A current or recent attempt to take a snapshot. `GET /v1/snapshot-attempts`, `POST /v1/volumes/{service}/snapshots`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SnapshotAttempt {
    /// The ID of the snapshot.
    pub id: String,
    pub instance: String,
    pub volumes: Vec<String>,
    pub node: String,
    pub cause: String,
    /// Null until the node has accepted the request.
    pub started_at: Option<String>,
    /// `waiting`, `reading`, `copying`, `complete` or `failed`.
    pub state: String,
    /// The bytes processed so far.
    pub bytes: u64,
    pub error: Option<String>,
}

/// The query of `DELETE /v1/snapshots/{id}`, and the body of `POST /v1/snapshots/{id}/check`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct WhichSnapshot {
    /// Only the snapshot of the volume with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
}

/// `DELETE /v1/snapshots/{id}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SnapshotsDeleted {
    /// The number of volumes whose snapshot was deleted.
    pub deleted: usize,
}

/// The result of reading one copy of a snapshot. `POST /v1/snapshots/{id}/check`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct CheckedSnapshot {
    pub id: String,
    pub volume: String,
    pub instance: String,
    /// The node or the backup target that has the copy; null if there is no copy.
    pub copy: Option<String>,
    /// Null if the copy is intact.
    pub error: Option<String>,
}
