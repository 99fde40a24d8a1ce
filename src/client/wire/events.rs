//! Cluster events. Pure, plain data.

use serde::{Deserialize, Serialize};

/// A cluster event. `GET /v1/events`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Event {
    /// Pass this as `after` to resume without missing events.
    #[serde(default)]
    pub id: String,
    /// When the event happened, as far as the responding node knows.
    pub timestamp: String,
    /// Such as `node-down`; see the documentation of events.
    #[serde(rename = "type")]
    pub kind: String,
    /// The affected object.
    pub subject: String,
    /// A human-readable message.
    pub message: String,
    /// The node on which the event happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The service or schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The revision number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// The ID of the instance's run, the cron run, or the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// The run's final state, in the vocabulary of jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The program's exit code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The signal that terminated the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
}

/// The query of `GET /v1/events`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct Events {
    /// The ID of the last known event. The response starts with the next one.
    #[serde(default)]
    pub after: Option<String>,
    /// Milliseconds since the Unix epoch, inclusive.
    #[serde(default)]
    pub since_ms: Option<u64>,
    /// Comma-separated types or type prefixes.
    #[serde(default, rename = "type")]
    pub kind: Option<String>,
    /// Keep streaming new events.
    #[serde(default)]
    pub follow: bool,
    /// Return only this many of the most recent past events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<u64>,
}

/// One line of the response. Without `follow`, the response is complete only if it ends with `end`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "nearly all of them are events")]
pub enum EventLine {
    /// An event.
    Event(Event),
    /// Events are missing here.
    Missed {
        /// The number of missing events; null if unknown.
        events: Option<u64>,
    },
    /// A notice for the user.
    Notice { message: String },
    /// All past events have been sent; the following events are live.
    Live,
    /// The end of the response.
    End,
}
