//! The JSON types for upgrades, restarts and power-offs. Pure, plain data. A contract, like all wire types.

use serde::{Deserialize, Serialize};

use super::states::{UpgradeNodeState, UpgradeState};

/// The cluster's latest upgrade. `GET /v1/upgrade`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Upgrade {
    pub state: UpgradeState,
    /// Changes with every upgrade and every retry.
    pub id: Option<String>,
    /// The version that all members are to run.
    pub version: Option<String>,
    pub started_at: Option<String>,
    /// The platforms that the upgrade has a binary for.
    pub platforms: Vec<String>,
    /// What a running upgrade waits for, if that is not a node.
    pub waits_for: Option<String>,
    /// All members, by name.
    pub nodes: Vec<UpgradeNode>,
}

/// A member's part in an upgrade.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct UpgradeNode {
    pub name: String,
    /// The version that the node reports. It changes once the new binary has passed its trial.
    pub version: Option<String>,
    pub state: UpgradeNodeState,
    /// Why the node has failed, or cannot continue yet.
    pub reason: Option<String>,
}

/// Starts or retries an upgrade. `POST /v1/upgrade`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NewUpgrade {
    /// One binary of narun for each platform.
    pub binaries: Vec<UpgradeBinary>,
    /// Verify and check everything, and start nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// An uploaded binary with a signature, a digest or both. All that are given must match.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct UpgradeBinary {
    /// The hash of the blob.
    pub hash: String,
    /// The content of a `.minisig` file, made with a key in the setting `upgrade.keys`.
    pub signature: Option<String>,
    /// `sha256:HEX` or `blake3:HEX`.
    pub digest: Option<String>,
}

/// The response to [`NewUpgrade`].
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct UpgradeStarted {
    /// False if the same upgrade is in progress or complete.
    pub changed: bool,
    pub upgrade: Upgrade,
}

/// `DELETE /v1/upgrade`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct UpgradeCancelled {
    pub existed: bool,
}

/// The query of `POST /v1/nodes/{name}/poweroff`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct PowerOffWanted {
    /// Do not require a drain, and do not wait for instances, jobs and runs.
    pub now: bool,
}

/// A node was told to restart, or to power off its host.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NodeOrdered {
    pub node: String,
    /// The ID of the order.
    pub order: String,
    /// The node's `started_at` before the order.
    pub started_at: String,
}

/// A node's response to its last order to power off. `GET /v1/nodes/{name}/poweroff`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PowerOffStatus {
    /// The order that the node has accepted, if any.
    pub order: Option<String>,
    /// Why the host stays on.
    pub error: Option<String>,
}
