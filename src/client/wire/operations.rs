//! The JSON types for settings, notifications and the usage of hosts. Pure, plain data. A contract.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A run-time setting. `GET /v1/settings`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    pub name: String,
    pub purpose: String,
    /// Describes the valid values.
    pub expected: String,
    /// Whether single nodes can have values of their own.
    pub is_per_node: bool,
    /// Whether the value is encrypted and never shown.
    pub is_secret: bool,
    /// The value that applies while none is set.
    pub default: Option<String>,
    /// The option of `narun start` that applies while no value is set.
    pub start_option: Option<String>,
    /// The value that is set for the cluster.
    pub cluster: Option<SettingValue>,
    /// The values that are set for single nodes, by their names.
    pub nodes: BTreeMap<String, SettingValue>,
}

/// A value that an admin has set.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SettingValue {
    /// Null for a secret setting.
    pub value: Option<String>,
    pub changed_at: String,
    pub changed_by: Option<String>,
}

/// `POST /v1/settings/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct NewSetting {
    pub value: String,
    /// Set the value only for this node.
    #[serde(default)]
    pub node: Option<String>,
}

/// The query of `DELETE /v1/settings/{name}`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct SettingScope {
    /// Unset this node's value instead of the cluster's.
    #[serde(default)]
    pub node: Option<String>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SettingChanged {
    pub name: String,
    pub node: Option<String>,
    /// False if no change was needed.
    pub changed: bool,
    /// Why the value does not work on the node that responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A receiver of notifications, without its secrets. `GET /v1/notification-targets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NotificationTarget {
    pub name: String,
    /// `webhook`, `slack`, `discord`, `ntfy`, `smtp` or `heartbeat`.
    pub format: String,
    /// The scheme, host and port of the URL.
    pub origin: String,
    /// Empty means all kinds but `job`.
    pub kinds: Vec<String>,
    /// Patterns of names. Empty means all names.
    pub names: Vec<String>,
    /// The interval of a heartbeat.
    pub every_seconds: Option<u64>,
    /// When the target was added or replaced.
    pub changed_at: String,
    /// How many notices wait to be sent.
    pub queued: u64,
    /// When the last message was delivered. Heartbeats and tests are not recorded.
    pub delivered_at: Option<String>,
    /// Why several attempts in a row have failed.
    pub error: Option<String>,
    /// The node that was the sender last.
    pub sender: Option<String>,
}

/// `POST /v1/notification-targets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Default)]
#[serde(deny_unknown_fields)]
pub struct NewNotificationTarget {
    pub name: String,
    pub url: String,
    /// By default, the URL decides.
    #[serde(default)]
    pub format: Option<String>,
    /// `node`, `service`, `rollback`, `run`, `approval`, `data`, `certificate`, `cluster` or `job`.
    #[serde(default)]
    pub kinds: Vec<String>,
    /// Patterns in which `*` stands for any text.
    #[serde(default)]
    pub names: Vec<String>,
    /// The interval of a heartbeat; 60 by default. It implies the format `heartbeat`.
    #[serde(default)]
    pub every_seconds: Option<u64>,
    /// The secret that signs a webhook, as `whsec_BASE64`. By default, the node creates one.
    #[serde(default)]
    pub signing_secret: Option<String>,
    /// The sender of a mail.
    #[serde(default)]
    pub from: Option<String>,
    /// The recipients of a mail.
    #[serde(default)]
    pub to: Vec<String>,
    /// Root certificates to trust besides the host's, in PEM format.
    #[serde(default)]
    pub root: Option<String>,
    /// Replace a target with this name instead of refusing the request.
    #[serde(default)]
    pub replace: bool,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq)]
pub struct NotificationTargetAdded {
    pub name: String,
    pub format: String,
    /// The signing secret that the node has created. It is never shown again.
    pub signing_secret: Option<String>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NotificationTargetDeleted {
    pub name: String,
    pub existed: bool,
}

/// The receiver has accepted a test message. `POST /v1/notification-targets/{name}/test`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NotificationTested {
    pub name: String,
    /// The ID of the message.
    pub id: String,
    /// The node that sent it.
    pub node: String,
}

/// The query of `GET /v1/hosts`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct HostsWanted {
    /// Only this node.
    #[serde(default)]
    pub node: Option<String>,
    /// Include a sample for each minute of the last hour.
    #[serde(default)]
    pub past: bool,
}

/// The host of a member. `GET /v1/hosts`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct Host {
    pub node: String,
    /// Null if the node has not responded.
    pub usage: Option<HostUsage>,
    /// Why there is no usage.
    pub error: Option<String>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub struct HostUsage {
    /// The busy share of all CPUs since the previous reading, which is at most a minute old.
    pub cpu_percent: Option<f64>,
    /// Memory that cannot be reclaimed for new programs.
    pub memory_used_bytes: u64,
    pub memory_bytes: u64,
    /// The part of the data directory's file system that is not available.
    pub disk_used_bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    /// The load averages over 1, 5 and 15 minutes.
    pub load: [f64; 3],
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub past: Vec<HostMinute>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct HostMinute {
    pub timestamp: String,
    pub cpu_percent: f64,
    pub memory_used_bytes: u64,
    /// The load average over one minute.
    pub load: f64,
}

/// A node that has left or was removed within the last day. `GET /v1/departed-nodes`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct DepartedNode {
    pub name: String,
    pub key: String,
    /// Always `left`.
    pub status: String,
    pub since: String,
    /// The member that removed the node; null if it left by itself.
    pub removed_by: Option<String>,
}
