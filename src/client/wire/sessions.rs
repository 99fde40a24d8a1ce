//! The JSON types for job events, and for input to programs.
//!
//! `GET /v1/jobs/{id}/events` returns one [`JobEvent`] per line. `GET /v1/jobs/{id}/attach` and `GET /v1/exec` are
//! WebSockets, on which events are text messages. Output is the exception, and comes in binary messages: one byte for
//! the stream (1: standard output or the terminal, 2: standard error, 3: narun), then the data. From the client, binary
//! messages are input and text messages are [`Told`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::jobs::Job;

/// An event of a job, or of a command beside an instance.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum JobEvent {
    /// An attempt was started.
    Start {
        #[serde(flatten)]
        at: At,
        /// The ID of the main process.
        pid: u32,
    },
    /// A chunk of output, with arbitrary boundaries.
    Output {
        #[serde(flatten)]
        at: At,
        /// `stdout`, `stderr` or `narun`. Terminal output is `stdout`.
        stream: String,
        /// The text. Invalid UTF-8 is replaced by a placeholder character.
        data: String,
        /// The raw bytes in base64, if they are not valid UTF-8.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        data_base64: Option<String>,
    },
    /// The terminal was resized.
    Resize {
        #[serde(flatten)]
        at: At,
        columns: u16,
        rows: u16,
    },
    /// A frame of the terminal's screen, sent instead of output if the client requested `screen`.
    Screen {
        /// The changes since the previous frame.
        #[serde(flatten)]
        screen: Box<Screen>,
    },
    /// An attempt has exited.
    End {
        #[serde(flatten)]
        at: At,
        exit_code: Option<i32>,
        /// The signal that terminated the attempt.
        signal: Option<i32>,
    },
    /// Events were lost because the log was full.
    Missed {
        /// The attempt, and the number of the last lost event.
        #[serde(flatten)]
        at: At,
        /// The number of lost events.
        events: u64,
    },
    /// A notice for the user.
    Notice {
        message: String,
        /// Whether the notice reports output that cannot be read. Omitted if false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        output_missing: bool,
    },
    /// The request failed.
    Refused {
        /// The reason.
        message: String,
        /// What to do about it.
        hint: Option<String>,
    },
    /// All past events have been sent; the following events are live. Sent only to attached clients.
    Live,
    /// The last event, with the job's state.
    Job {
        /// The same object as in `GET /v1/jobs/{id}`.
        job: Box<Job>,
    },
}

/// The position of an event.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct At {
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The event's number within the attempt, consecutive from 1.
    pub number: u64,
    /// The time, with nanosecond precision.
    pub timestamp: String,
}

/// A frame of a program's terminal.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Screen {
    pub columns: u16,
    pub rows: u16,
    /// The changed rows by row number, starting at 0 at the top.
    pub changed: BTreeMap<u16, Vec<Span>>,
    /// The rows that scrolled off the top since the previous frame.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<Vec<Span>>,
    /// The cursor's zero-based column and row; null if it is hidden.
    pub cursor: Option<[u16; 2]>,
    /// Whether arrow keys must be sent as `ESC O` instead of `ESC [`.
    pub application_keys: bool,
    /// Whether pasted text must be enclosed in `ESC [200~` and `ESC [201~`.
    pub bracketed_paste: bool,
}

/// Consecutive characters with the same style.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Span {
    pub text: String,
    /// An index into the 256-colour palette, or `#rrggbb`. Omitted for the default colour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub color: Option<String>,
    /// The background colour, in the same format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub background: Option<String>,
    /// Any of `bold`, `faint`, `italic`, `underline`, `strike`, `inverse`, and `wide` for double-width characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub style: Option<String>,
}

impl JobEvent {
    /// The event's position, if it belongs to an attempt.
    pub fn at(&self) -> Option<&At> {
        match self {
            Self::Start { at, .. }
            | Self::Output { at, .. }
            | Self::Resize { at, .. }
            | Self::End { at, .. }
            | Self::Missed { at, .. } => Some(at),
            _ => None,
        }
    }
}

/// The query of `GET /v1/jobs/{id}/events` and `/attach`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct JobEvents {
    /// Only this attempt. Default: all attempts, in order.
    pub attempt: Option<u32>,
    /// Start with this attempt, and continue with the later ones.
    pub first_attempt: Option<u32>,
    /// Only events after this number, in the first attempt shown.
    pub after: u64,
    /// Only events at or after this time, in nanoseconds since the Unix epoch.
    pub since_ns: u64,
    /// Keep streaming until the job finishes.
    pub follow: bool,
    /// Return only this many of the last bytes of the last attempt's existing output.
    pub tail: Option<u64>,
    /// Send frames of the terminal's screen instead of output.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub screen: bool,
}

/// A control message from the client.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Told {
    /// The command to run. Valid only as the first message of `GET /v1/exec`, which can also have `user`.
    Exec(NewExec),
    /// The terminal was resized.
    Resize { columns: u16, rows: u16 },
    /// There is no more input.
    Eof,
    /// The client has stopped reading a stream. The command notices this as it would a closed pipe.
    NoReader {
        /// 1 for standard output, 2 for standard error.
        stream: u8,
    },
}

/// The first message of `GET /v1/exec`.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct FirstTold {
    /// `USER` or `USER:GROUP`, instead of the instance's. Nodes before 0.14 refuse it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(flatten)]
    pub told: Told,
}

/// A command to run beside an instance.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct NewExec {
    /// The instance, `<service>-<index>`, or an ID prefix of a running job.
    pub instance: String,
    /// The node; required if several nodes have an instance of that name.
    pub node: Option<String>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Environment variables to add to those of the instance.
    pub env: BTreeMap<String, String>,
    /// The terminal size, such as `80x24`. Omit it to run without a terminal.
    pub terminal: Option<String>,
    /// Send frames of the terminal's screen instead of output.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub screen: bool,
}

/// The query of `GET /v1/services/{name}/forward`, which carries one TCP connection. Its messages are those of
/// `GET /v1/exec`: the event `live` follows the handshake with the program, and `end` follows its last byte.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct ForwardWanted {
    /// The name or the number of a TCP port. Default: the first in `ports`.
    pub port: Option<String>,
    /// Only check the request, and keep the WebSocket open while the token is valid.
    pub watch: bool,
}
