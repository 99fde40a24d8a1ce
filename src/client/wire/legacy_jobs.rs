//! The types of the srun-compatible API, `/api/jobs`. Pure, plain data.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A request with this header gets its response in srun's form, whatever the setting `compat.release` is.
pub const SRUN_FORM: &str = "narun-srun-form";

/// `GET /api/version`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", schemars(rename = "CommandVersion"))]
pub struct Version {
    /// The node's narun version.
    pub version: String,
    /// The commit that the node was built from, or `unknown`.
    pub git_commit: String,
    /// When the node was built, or `unknown`.
    pub build_date: String,
}

/// `POST /api/jobs`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NewCommand {
    /// The command, run with `sh -c`.
    pub command: String,
    /// The node to run on; `local` is the node that receives the request. Default: any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The job's metadata.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
}

/// The query of `GET /api/jobs`. Other keys are ignored, as in srun.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct CommandsWanted {
    /// Only commands with these `KEY=VALUE` pairs in their metadata, separated by commas.
    #[serde(default)]
    pub metadata: Option<String>,
}

/// `DELETE /api/jobs/{id}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct CommandDeleted {
    /// A confirmation.
    pub message: String,
}

/// A command. `GET /api/jobs`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
pub struct Command {
    /// The job ID.
    pub id: String,
    /// The command, run with `sh -c`.
    pub command: String,
    /// `running`, `completed`, `failed` or `stopped`.
    pub status: String,
    /// The process ID on the command's node. 0 if the command has not started, or its log is unavailable.
    pub pid: u32,
    /// When the command started or, while it is queued, when it was submitted.
    pub started_at: String,
    /// When the command finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<String>,
    /// The exit code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// A confirmation, in the response to a stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}
