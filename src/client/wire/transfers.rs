//! The JSON types for restores, moves and copies of volumes. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

use super::states::{FileKind, SnapshotFormat, TransferKind, TransferState};

/// A restore, move or failover of an instance's volumes. `GET /v1/volume-transfers` lists the latest of each instance.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Transfer {
    pub id: String,
    pub instance: String,
    pub service: String,
    pub kind: TransferKind,
    pub state: TransferState,
    /// Increases with every transfer of the instance.
    pub generation: u64,
    /// The instance's node before the transfer; null if it had none.
    pub from: Option<String>,
    pub to: String,
    pub started_at: String,
    pub volumes: Vec<TransferredVolume>,
    /// The volumes that start empty, because they have no snapshot.
    pub emptied: Vec<String>,
    /// Why the transfer has failed or was cancelled.
    pub error: Option<String>,
    /// Why a restore may lose more than the writes that were made before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A volume that a transfer fills.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TransferredVolume {
    pub volume: String,
    /// The snapshot's ID; null for a move.
    pub snapshot: Option<String>,
    pub taken_at: Option<String>,
    /// The total size of the files, in bytes; null while it is unknown.
    pub size: Option<u64>,
}

/// The body of `POST /v1/instances/{instance}/restore`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct VolumeRestore {
    /// Only this volume.
    pub volume: Option<String>,
    /// A snapshot of any service. By default, the instance's newest.
    pub snapshot: Option<String>,
    /// The node that runs the instance afterwards. By default, its current node, or any other if that is lost.
    pub node: Option<String>,
    /// The instance's current node, if several nodes have an instance of that name.
    pub from: Option<String>,
    /// Only report what would be done.
    pub dry_run: bool,
}

/// The body of `POST /v1/instances/{instance}/move`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct VolumeMove {
    /// The destination. By default, narun selects a node.
    pub node: Option<String>,
    /// The instance's current node, if several nodes have an instance of that name.
    pub from: Option<String>,
    /// Only report what would be done.
    pub dry_run: bool,
}

/// `DELETE /v1/instances/{instance}/transfer`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TransferCancelled {
    /// False if the instance had no open or failed transfer.
    pub cancelled: bool,
}

/// The query of `GET` and `POST /v1/instances/{instance}/files`, whose bodies are tar archives.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct VolumeFilesWanted {
    /// Required if the instance has several volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Required if several nodes have the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// A path in the volume. An upload goes into it if it is a directory or ends with `/`, and otherwise gets its name.
    pub path: String,
    /// Rename what an upload replaces to `NAME.before`.
    pub keep: bool,
    /// Instead of an upload, restore `path` from this snapshot (`ID` or `ID/VOLUME`): atomically, with owners and
    /// attributes. What it replaces is renamed to `NAME.before`. The body is ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
}

/// `POST /v1/instances/{instance}/files`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct FilesCopied {
    /// The number of files and links.
    pub files: u64,
}

/// The query of `GET /v1/snapshots/{id}/files` and `GET /v1/snapshots/{id}/content`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotFilesWanted {
    /// Required if the snapshot has several volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// A path in the volume; empty for all of it.
    pub path: String,
    /// The format of the content. By default, `tar`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<SnapshotFormat>,
}

/// An entry of a directory in a snapshot. `GET /v1/snapshots/{id}/files`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    pub name: String,
    pub kind: FileKind,
    /// In bytes.
    pub size: u64,
    /// The permissions, in octal.
    pub mode: String,
    pub modified: String,
}
