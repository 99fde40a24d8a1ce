//! The JSON types for the states of OpenTofu and Terraform. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

/// A state, without its content. `GET /v1/states`, `GET /v1/states/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TerraformState {
    pub name: String,
    /// `locked`, `unlocked`, or `unknown` if the ledger does not respond. Newer versions may then exist too.
    pub status: String,
    pub lock: Option<TerraformLock>,
    /// The lock of a step that was lost during an apply, or with the ID `restored` that of a restore from a backup. The
    /// state may lack resources until a user releases this lock.
    pub interrupted: Option<TerraformLock>,
    /// The retained versions, newest first. The first is current. A list of states has only that one.
    pub versions: Vec<TerraformVersion>,
    /// The versions that steps could not save, newest first. While there are any, the state cannot be locked.
    pub unsaved: Vec<TerraformVersion>,
    /// How many nodes have the current version.
    pub copies: u64,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TerraformVersion {
    /// narun's number, which counts writes and deletions.
    pub version: u64,
    /// The tool's number.
    pub serial: u64,
    pub lineage: String,
    /// The number of managed resources; null if the tool has encrypted the file.
    pub resources: Option<u64>,
    /// In bytes.
    pub size: u64,
    pub written_by: String,
    pub written_at: String,
    /// The job of the step that wrote the version.
    pub job_id: Option<String>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TerraformLock {
    pub id: String,
    /// `plan`, `apply`, or another word of the tool.
    pub operation: String,
    pub locked_by: String,
    pub locked_at: String,
    /// The job of the step that holds the lock. The lock ends with that job.
    pub job_id: Option<String>,
}

/// The query of `GET /v1/states/{name}/content`. The default is the current version.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct StateWanted {
    pub version: Option<u64>,
    /// Selects the newest version that a step could not save.
    pub unsaved: bool,
}

/// The query of `POST /v1/states/{name}/content` and `DELETE /v1/states/{name}`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct StateWrite {
    /// The ID of the lock that the client holds.
    #[serde(rename = "ID")]
    pub lock: Option<String>,
    /// Accepts another lineage or a serial that is not newer, or deletes a state that has resources.
    pub force: bool,
}

/// The query of `POST /v1/states/{name}/restore`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct StateRestore {
    /// When the version was first written, in RFC 3339.
    pub written_at: String,
}

/// The result of a write or a deletion.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct StateWritten {
    pub name: String,
    pub version: u64,
    /// False if the current version has the same content.
    pub changed: bool,
}

/// The body of `POST` and `DELETE /v1/states/{name}/lock`, as the tools send it. Their other keys are ignored.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct StateLocking {
    /// Without an ID, `DELETE` releases any lock.
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Operation")]
    pub operation: String,
}

/// A lock was taken or released.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct StateLocked {
    pub name: String,
    pub locked: bool,
}
