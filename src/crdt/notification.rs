//! Notifications: their targets, their notices, and what the sender has reported. Pure, plain data.
//!
//! A target is one internal secret. Its value is the URL with the credentials, and its description is the [`Target`],
//! so that both always change together. The sender publishes its [`Progress`] in the roster, where its successor finds
//! it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use data_encoding::BASE64;
use minicbor::{Decode, Encode};

use narun_core::ids::{NodeKey, TargetName};
use narun_core::time::Wall;

use crate::access::matches;
use crate::certificate::task::Sealed;

/// The area of the secrets that hold the targets.
pub const AREA: &str = "notify";

/// The protocol that a target speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Format {
    /// JSON, signed as in Standard Webhooks.
    #[n(0)]
    Webhook,
    #[n(1)]
    Slack,
    #[n(2)]
    Discord,
    #[n(3)]
    Ntfy,
    #[n(4)]
    Smtp,
    /// A periodic request without content.
    #[n(5)]
    Heartbeat,
}

impl Format {
    pub const ALL: [Self; 6] = [Self::Webhook, Self::Slack, Self::Discord, Self::Ntfy, Self::Smtp, Self::Heartbeat];

    pub fn word(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Ntfy => "ntfy",
            Self::Smtp => "smtp",
            Self::Heartbeat => "heartbeat",
        }
    }
}

/// What a notice is about. Targets filter by it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Kind {
    #[n(0)]
    Node,
    /// Services, apps and their instances.
    #[n(1)]
    Service,
    #[n(2)]
    Rollback,
    /// Schedules, workflows and queues.
    #[n(3)]
    Run,
    #[n(4)]
    Approval,
    /// Volumes, backups, blobs and secrets.
    #[n(5)]
    Data,
    #[n(6)]
    Certificate,
    /// The ledger, and everything else.
    #[n(7)]
    Cluster,
    /// One-off jobs that fail. A user usually watches those, so a target gets them only on request.
    #[n(8)]
    Job,
}

impl Kind {
    pub const ALL: [Self; 9] = [
        Self::Node,
        Self::Service,
        Self::Rollback,
        Self::Run,
        Self::Approval,
        Self::Data,
        Self::Certificate,
        Self::Cluster,
        Self::Job,
    ];

    pub fn word(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Service => "service",
            Self::Rollback => "rollback",
            Self::Run => "run",
            Self::Approval => "approval",
            Self::Data => "data",
            Self::Certificate => "certificate",
            Self::Cluster => "cluster",
            Self::Job => "job",
        }
    }
}

/// The part of a target that is not secret.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Target {
    #[n(0)]
    pub format: Format,
    /// The URL's scheme, host and port.
    #[n(1)]
    pub origin: String,
    /// Empty means all but [`Kind::Job`].
    #[n(2)]
    pub kinds: BTreeSet<Kind>,
    /// Patterns of names. Empty means all names.
    #[n(3)]
    pub names: BTreeSet<String>,
    /// The interval of a heartbeat.
    #[n(4)]
    pub every_seconds: Option<u64>,
}

impl Target {
    pub fn wants_kind(&self, kind: Kind) -> bool {
        let is_listed = if self.kinds.is_empty() { kind != Kind::Job } else { self.kinds.contains(&kind) };
        is_listed && self.format != Format::Heartbeat
    }

    pub fn wants(&self, about: &About) -> bool {
        let is_named = |pattern: &String| about.names.iter().any(|name| matches(pattern, name));
        self.wants_kind(about.kind) && (self.names.is_empty() || self.names.iter().any(is_named))
    }

    pub fn to_description(&self) -> String {
        BASE64.encode(&minicbor::to_vec(self).expect("encoding into memory cannot fail"))
    }

    /// `None` if a later version has written what this one cannot read.
    pub fn of_description(text: &str) -> Option<Self> {
        minicbor::decode(&BASE64.decode(text.as_bytes()).ok()?).ok()
    }
}

/// What has a problem.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct About {
    #[n(0)]
    pub kind: Kind,
    /// The code of the problem, as in `narun status`.
    #[n(1)]
    pub code: String,
    /// The name of the object, followed by that of its app if it has one.
    #[n(2)]
    pub names: Vec<String>,
}

impl About {
    pub fn name(&self) -> &str {
        self.names.first().map_or("", String::as_str)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum State {
    /// A problem has started.
    #[n(0)]
    Started,
    #[n(1)]
    Resolved,
    /// Something has happened that has no end, such as a rollback.
    #[n(2)]
    Occurred,
}

impl State {
    pub fn word(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Resolved => "resolved",
            Self::Occurred => "occurred",
        }
    }
}

/// One item of a message.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Notice {
    /// The same for the start and the end of a problem, and on every sender with the same history.
    #[n(0)]
    pub incident: u64,
    #[n(1)]
    pub state: State,
    #[n(2)]
    pub about: About,
    #[n(3)]
    pub message: String,
    #[n(4)]
    pub hint: String,
    #[n(5)]
    pub at: Wall,
}

impl Notice {
    pub fn id(&self) -> u64 {
        self.incident ^ u64::from(self.state == State::Resolved)
    }
}

/// A problem whose start was reported.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Open {
    #[n(0)]
    pub incident: u64,
    #[n(1)]
    pub about: About,
    #[n(2)]
    pub since: Wall,
    /// How often the problem has returned soon after its end.
    #[n(3)]
    pub relapses: u32,
    /// The node whose report shows the problem. Nothing is known of the problem while that node is down.
    #[n(4)]
    pub witness: Option<NodeKey>,
    /// Whether any target has received the start.
    #[n(5)]
    pub is_delivered: bool,
    /// The beginning of the start's message, which the end repeats.
    #[cbor(n(6), default)]
    pub summary: String,
    /// Since when the problem has been absent, so that the next sender continues the quiet time.
    #[n(7)]
    pub absent_since: Option<Wall>,
}

/// A problem that has ended, or an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Closed {
    #[n(0)]
    pub topic: u64,
    #[n(1)]
    pub incident: u64,
    #[n(2)]
    pub at: Wall,
    #[n(3)]
    pub relapses: u32,
}

/// What one target has yet to receive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Queue {
    /// The IDs of the notices, oldest first.
    #[n(0)]
    pub notices: Vec<u64>,
    /// How many of the first notices form the message that may have been sent. A retry repeats exactly that message.
    #[n(1)]
    pub in_message: u32,
    /// How many notices had no space.
    #[n(2)]
    pub omitted: u32,
    #[n(3)]
    pub delivered_at: Option<Wall>,
    /// Why several attempts in a row have failed.
    #[n(4)]
    pub error: Option<String>,
}

/// What has been reported, and what has yet to be.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Progress {
    /// A version vector: how many writes of each sender this includes.
    #[n(0)]
    pub clock: BTreeMap<NodeKey, u64>,
    /// By topic, which identifies a problem regardless of the numbers in its message.
    #[n(1)]
    pub open: BTreeMap<u64, Open>,
    /// The most recent ones, oldest first.
    #[n(2)]
    pub closed: VecDeque<Closed>,
    /// How many have dropped out of `closed`.
    #[n(3)]
    pub forgotten: u64,
    /// The log index up to which the ledger's events were read.
    #[n(4)]
    pub position: u64,
    /// The notices in the queues, by ID.
    #[n(5)]
    pub notices: BTreeMap<u64, Notice>,
    #[n(6)]
    pub queues: BTreeMap<TargetName, Queue>,
    /// Whether the sender had the lease when it wrote this.
    #[n(7)]
    pub has_lease: bool,
}

/// What a target receives at once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The same for every attempt, whichever node makes it.
    pub id: String,
    /// The setting `notify.title`.
    pub title: String,
    pub sender: String,
    /// Empty for a heartbeat.
    pub notices: Vec<Notice>,
    /// How many further notices had no space in the queue.
    pub omitted: u32,
}

/// One attempt to send a message. It has exactly one outcome, within a minute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    pub format: Format,
    /// The target's URL and credentials.
    pub address: Sealed,
    pub message: Message,
}

/// Why an attempt failed. The text contains nothing of the URL's path or credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeliveryError {
    pub message: String,
    /// How long the receiver has asked to wait.
    pub retry_after: Option<Duration>,
    /// Whether some recipients have the message, so that it must not be sent again.
    pub is_partial: bool,
}

impl DeliveryError {
    pub fn new(message: impl ToString) -> Self {
        Self { message: message.to_string(), retry_after: None, is_partial: false }
    }
}
