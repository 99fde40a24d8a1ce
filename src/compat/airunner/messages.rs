//! The messages of airunner's package `job.v1` that clients use, with their field names and numbers. Pure.
//!
//! Requests are read, and responses are written, in protobuf's JSON mapping too. The members of a `oneof` are optional
//! fields here, which have the same encoding.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::json::{self, Enum};

pub const PROCESS_TYPES: Enum = Enum { prefix: "PROCESS_TYPE_", names: &["UNSPECIFIED", "PIPE", "PTY"] };

pub const JOB_STATES: Enum =
    Enum { prefix: "JOB_STATE_", names: &["UNSPECIFIED", "SCHEDULED", "RUNNING", "COMPLETED", "FAILED", "CANCELLED"] };

#[rustfmt::skip]
pub const EVENT_TYPES: Enum = Enum {
    prefix: "EVENT_TYPE_",
    names: &[
        "UNSPECIFIED", "PROCESS_START", "PROCESS_END", "PROCESS_ERROR", "HEARTBEAT", "OUTPUT", "TERMINAL_RESIZE",
        "OUTPUT_BATCH", "CONTAINER_CREATE", "CONTAINER_REMOVE", "IMAGE_PULL_START", "IMAGE_PULL_PROGRESS",
        "IMAGE_PULL_COMPLETE", "GIT_CLONE_START", "GIT_CLONE_END", "GIT_CLONE_ERROR",
    ],
};

#[derive(Message, Deserialize, Clone, PartialEq)]
#[serde(default)]
pub struct EnqueueJobRequest {
    #[prost(string, tag = "1")]
    pub request_id: String,
    #[prost(string, tag = "2")]
    pub queue: String,
    #[prost(message, optional, tag = "3")]
    pub job_params: Option<JobParams>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct EnqueueJobResponse {
    #[prost(string, tag = "1")]
    pub job_id: String,
    #[prost(message, optional, tag = "2")]
    pub created_at: Option<Timestamp>,
    #[prost(int32, tag = "3")]
    #[serde(serialize_with = "json::write_state")]
    pub state: i32,
}

#[derive(Message, Serialize, Deserialize, Clone, PartialEq)]
#[serde(default, rename_all(serialize = "camelCase"))]
pub struct JobParams {
    #[prost(string, tag = "1")]
    pub repository: String,
    #[prost(string, tag = "2")]
    pub commit: String,
    #[prost(string, tag = "3")]
    pub branch: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub environment: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "5")]
    pub metadata: BTreeMap<String, String>,
    #[prost(string, tag = "6")]
    pub owner: String,
    #[prost(string, tag = "7")]
    pub command: String,
    #[prost(string, repeated, tag = "8")]
    pub args: Vec<String>,
    #[prost(int32, tag = "9")]
    #[serde(serialize_with = "json::write_process_type", deserialize_with = "json::read_process_type")]
    pub process_type: i32,
    #[prost(int32, tag = "10")]
    #[serde(deserialize_with = "json::read_integer")]
    pub timeout_seconds: i32,
    #[prost(string, tag = "11")]
    pub working_directory: String,
    #[prost(message, optional, tag = "12")]
    pub container: Option<ContainerConfig>,
    #[prost(message, optional, tag = "13")]
    pub git_clone: Option<GitCloneConfig>,
}

#[derive(Message, Serialize, Deserialize, Clone, PartialEq)]
#[serde(default)]
pub struct ContainerConfig {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    #[prost(string, tag = "2")]
    pub image: String,
    #[prost(message, repeated, tag = "4")]
    pub mounts: Vec<ContainerMount>,
}

#[derive(Message, Serialize, Deserialize, Clone, PartialEq)]
#[serde(default, rename_all(serialize = "camelCase"))]
pub struct ContainerMount {
    #[prost(string, tag = "1")]
    pub source: String,
    #[prost(string, tag = "2")]
    pub target: String,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
}

#[derive(Message, Serialize, Deserialize, Clone, PartialEq)]
#[serde(default)]
pub struct GitCloneConfig {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    /// 0 fetches all commits.
    #[prost(int32, tag = "2")]
    #[serde(deserialize_with = "json::read_integer")]
    pub depth: i32,
    #[prost(string, tag = "4")]
    pub submodules: String,
}

#[derive(Message, Deserialize, Clone, PartialEq)]
#[serde(default)]
pub struct ListJobsRequest {
    #[prost(string, tag = "1")]
    pub queue: String,
    #[prost(int32, tag = "2")]
    #[serde(deserialize_with = "json::read_state")]
    pub state: i32,
    #[prost(int32, tag = "3")]
    #[serde(deserialize_with = "json::read_integer")]
    pub page: i32,
    #[prost(int32, tag = "4")]
    #[serde(deserialize_with = "json::read_integer")]
    pub page_size: i32,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ListJobsResponse {
    #[prost(message, repeated, tag = "1")]
    pub jobs: Vec<Job>,
    #[prost(int32, tag = "2")]
    pub last_page: i32,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Job {
    #[prost(string, tag = "1")]
    pub job_id: String,
    #[prost(message, optional, tag = "2")]
    pub job_params: Option<JobParams>,
    #[prost(int32, tag = "3")]
    #[serde(serialize_with = "json::write_state")]
    pub state: i32,
    #[prost(message, optional, tag = "4")]
    pub created_at: Option<Timestamp>,
    #[prost(message, optional, tag = "5")]
    pub updated_at: Option<Timestamp>,
}

#[derive(Message, Deserialize, Clone, PartialEq)]
#[serde(default)]
pub struct StreamJobEventsRequest {
    #[prost(string, tag = "1")]
    pub job_id: String,
    #[prost(int64, tag = "2")]
    #[serde(deserialize_with = "json::read_integer")]
    pub from_sequence: i64,
    /// In milliseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    #[serde(deserialize_with = "json::read_integer")]
    pub from_timestamp: i64,
    #[prost(int32, repeated, tag = "4")]
    #[serde(deserialize_with = "json::read_event_types")]
    pub event_filter: Vec<i32>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
pub struct StreamJobEventsResponse {
    #[prost(message, optional, tag = "1")]
    pub event: Option<JobEvent>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct JobEvent {
    #[prost(int64, tag = "1")]
    #[serde(serialize_with = "json::write_text")]
    pub sequence: i64,
    #[prost(message, optional, tag = "2")]
    pub timestamp: Option<Timestamp>,
    #[prost(int32, tag = "3")]
    #[serde(serialize_with = "json::write_event_type")]
    pub event_type: i32,
    #[prost(message, optional, tag = "4")]
    pub process_start: Option<ProcessStartEvent>,
    #[prost(message, optional, tag = "5")]
    pub process_end: Option<ProcessEndEvent>,
    #[prost(message, optional, tag = "6")]
    pub process_error: Option<ProcessErrorEvent>,
    #[prost(message, optional, tag = "8")]
    pub output: Option<OutputEvent>,
    #[prost(message, optional, tag = "9")]
    pub terminal_resize: Option<TerminalResizeEvent>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ProcessStartEvent {
    #[prost(int32, tag = "1")]
    pub pid: i32,
    #[prost(message, optional, tag = "2")]
    pub started_at: Option<Timestamp>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ProcessEndEvent {
    #[prost(int32, tag = "1")]
    pub pid: i32,
    #[prost(int32, tag = "2")]
    pub exit_code: i32,
    #[prost(message, optional, tag = "3")]
    pub run_duration: Option<Span>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ProcessErrorEvent {
    #[prost(string, tag = "1")]
    pub error_message: String,
}

#[derive(Message, Serialize, Clone, PartialEq)]
pub struct OutputEvent {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(serialize_with = "json::write_bytes")]
    pub output: Vec<u8>,
}

#[derive(Message, Serialize, Clone, PartialEq)]
pub struct TerminalResizeEvent {
    #[prost(int32, tag = "1")]
    pub cols: i32,
    #[prost(int32, tag = "2")]
    pub rows: i32,
}

/// `google.protobuf.Timestamp`
#[derive(Message, Clone, Copy, PartialEq)]
pub struct Timestamp {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

/// `google.protobuf.Duration`
#[derive(Message, Clone, Copy, PartialEq)]
pub struct Span {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}
