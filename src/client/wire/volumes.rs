//! The JSON types for volumes. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

use super::states::{NodeStatus, VolumeState};

/// A volume on a node. `GET /v1/volumes`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Volume {
    /// The volume's name in the specification.
    pub volume: String,
    /// The instance that it belongs to, `<service>-<index>`.
    pub instance: String,
    pub service: String,
    /// The node that has it.
    pub node: String,
    /// The status of that node.
    pub node_status: NodeStatus,
    /// The used space, in bytes; null if the node did not respond or has not measured it yet.
    pub size: Option<u64>,
    /// The size limit, in bytes; null if there is none.
    pub limit: Option<u64>,
    /// When the node first found the volume or, for a deleted volume, when it was deleted.
    pub since: String,
    /// `used`, `idle` (its instance is not running), `unused` (its service no longer needs it there), `orphaned` (its
    /// service was deleted), `deleting`, `deleted` (it can still be restored) or `missing` (its data has vanished).
    pub state: VolumeState,
    /// The revision that redeployed the service after a deletion, or 0.
    pub origin: u32,
    /// The volume's directory, relative to the node's data directory.
    pub folder: String,
}

/// The query of `GET /v1/volumes`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumesWanted {
    /// Also list the deleted volumes that can still be restored.
    #[serde(default)]
    pub deleted: bool,
}

/// The query of `DELETE /v1/volumes/{service}`: all volumes of the service, or those that match.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct VolumeDeletion {
    /// Only volumes of the instance with this index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// Only volumes with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only volumes on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Only volumes that are `unused` or `orphaned`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
    /// Delete the data immediately, including that of matching volumes that were deleted earlier.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
}

/// The body of `POST /v1/volumes/{service}/undelete`: all deleted volumes of the service, or those that match.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct VolumeUndeletion {
    /// Only volumes of the instance with this index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// Only volumes with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only volumes on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// `POST /v1/volumes/{service}/undelete`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct VolumesUndeleted {
    /// The volumes that are restored now, or as soon as their node is back.
    pub undeleted: Vec<DeletedVolume>,
}

/// `DELETE /v1/volumes/{service}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct VolumesDeleted {
    /// The volumes that are deleted now, or as soon as their node is back.
    pub deleted: Vec<DeletedVolume>,
}

/// A deleted volume.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct DeletedVolume {
    pub volume: String,
    /// The instance that it belonged to.
    pub instance: String,
    /// The node that has it.
    pub node: String,
}
