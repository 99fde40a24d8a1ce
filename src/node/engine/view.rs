//! The read model: what API, CLI and UI see of a node. Pure, plain data, cheap to clone.
//!
//! Sections are shared: one that did not change is the same allocation as in the view before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::blobs::image::Image;
use crate::capacity::Capacity;
use crate::confinement::Enforced;
use crate::crdt::access::Token;
use crate::crdt::admission::Role;
use crate::crdt::roster::{Deed, PendingRevision};
use crate::crdt::shared_file::Content;
use crate::crdt::workflow_file::WorkflowFile;
use crate::exec::ports::GivenPort;
use crate::ids::{BlobHash, ClusterId, FileName, NodeKey, NodeName, RunId, SecretName, ServiceName, VolumeId};
use crate::ledger::run::Run;
use crate::spec::ServiceSpec;
use crate::time::Wall;

/// All that can be read of a node, at one moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// This node itself.
    pub me: Arc<Me>,
    /// All members, by name.
    pub nodes: Arc<Vec<Arc<NodeView>>>,
    /// All services, by name; deleted ones are not here.
    pub services: Arc<Vec<Arc<ServiceView>>>,
    /// All instances that nodes report or that are wanted and not reported, by service, index, node.
    pub instances: Arc<Vec<InstanceView>>,
    /// All shared files, by name.
    pub files: Arc<Vec<FileView>>,
    /// All secrets, by name.
    pub secrets: Arc<Vec<SecretView>>,
    /// All volumes, by instance, name and node.
    pub volumes: Arc<Vec<VolumeView>>,
    /// Where blobs stand: those of images and of shared files.
    pub copies: Arc<CopiesView>,
    /// Tickets that this node made and that are still good.
    pub tickets: Arc<Vec<TicketView>>,
    /// All tokens for the API, by identifier.
    pub tokens: Arc<Vec<TokenView>>,
    /// All workflows, by name.
    pub workflows: Arc<Vec<WorkflowView>>,
    /// The last changes that people made, by the node through which they did.
    pub deeds: Arc<BTreeMap<NodeKey, Vec<Deed>>>,
    /// What is wrong, worst first, each with what to do.
    pub problems: Arc<Vec<Problem>>,
    /// How often looking at everything found something to do that looking at what had changed had not. Zero, or narun has a
    /// mistake.
    pub overlooked: u64,
}

impl View {
    /// A service that is there.
    pub fn service(&self, name: &str) -> Option<&ServiceView> {
        let place = self.services.binary_search_by(|service| service.name.as_str().cmp(name)).ok()?;
        Some(&self.services[place])
    }

    /// The instances of a service.
    pub fn instances_of(&self, name: &ServiceName) -> &[InstanceView] {
        let first = self.instances.partition_point(|one| one.service < *name);
        let len = self.instances[first..].partition_point(|one| one.service == *name);
        &self.instances[first..first + len]
    }
}

/// This node.
#[derive(Clone, PartialEq, Debug)]
pub struct Me {
    /// Its key.
    pub key: NodeKey,
    /// Its name.
    pub name: Option<NodeName>,
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// How often it has started.
    pub boot: u64,
}

impl Default for Me {
    fn default() -> Self {
        Self { key: NodeKey([0; 32]), name: None, cluster: ClusterId([0; 32]), boot: 0 }
    }
}

/// What is thought of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeStatus {
    /// It answers.
    Alive,
    /// It did not answer a probe; it has a short time to refute.
    Suspect,
    /// It is taken for dead or cut off.
    Down,
    /// This node started a moment ago and has not heard of it yet.
    Unknown,
}

impl NodeStatus {
    /// The word in tables and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// A member.
#[derive(Clone, PartialEq, Debug)]
pub struct NodeView {
    /// Its key.
    pub key: NodeKey,
    /// Its name.
    pub name: NodeName,
    /// What this node thinks of it.
    pub status: NodeStatus,
    /// Since when, by this node's clock.
    pub since: Wall,
    /// Whether it is the node that made this view.
    pub is_me: bool,
    /// What it is there for.
    pub role: Role,
    /// `linux`, once it has reported.
    pub os: Option<String>,
    /// `amd64`, `arm64`, once it has reported.
    pub arch: Option<String>,
    /// narun's version there, once it has reported.
    pub version: Option<String>,
    /// Where it says it can be reached.
    pub addresses: Vec<String>,
    /// Its labels, by key.
    pub labels: Vec<(String, String)>,
    /// When it became a member.
    pub joined_at: Wall,
    /// When it was started last, once it has reported.
    pub started_at: Option<Wall>,
    /// How many instances it reports running.
    pub instances: u32,
    /// What its host offers, once it has reported.
    pub capacity: Option<Capacity>,
    /// How far it is drained, if it is to be.
    pub drain: Option<DrainView>,
    /// Where people say that it can be reached, beside what it says itself.
    pub set_addresses: Vec<String>,
    /// The release of its time zone data, once it has reported one.
    pub zones: Option<String>,
    /// By how many milliseconds its clock is ahead of the voters' median (negative: behind), where it fires nothing for that.
    pub clock_ahead_ms: Option<i64>,
    /// Of the programs that services run in place, by their paths, whether its host has them.
    pub programs: BTreeMap<String, bool>,
    /// Where it answers the API by HTTPS for other hosts, `HOST:PORT`.
    pub http: Option<String>,
}

/// How far a clock is off, in words.
pub fn clock_off(ahead_ms: i64) -> String {
    let seconds = ahead_ms.unsigned_abs().saturating_add(500) / 1_000;
    let parts = [(seconds / 3_600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let span: Vec<String> =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("its clock is {} {side} the voters' clocks", span.join(" "))
}

/// A drain: wanted since when, and what is left to be done.
#[derive(Clone, PartialEq, Debug)]
pub struct DrainView {
    /// Since when, by the clock of the node that was asked.
    pub since: Wall,
    /// The name of the node that was asked.
    pub asked_at: String,
    /// What is still there; empty: the node is drained.
    pub left: Vec<LeftView>,
}

impl DrainView {
    /// The word in tables and JSON.
    pub fn word(&self) -> &'static str {
        if self.left.is_empty() { "drained" } else { "draining" }
    }
}

/// An instance that is still on a drained node.
#[derive(Clone, PartialEq, Debug)]
pub struct LeftView {
    /// Its service.
    pub service: ServiceName,
    /// Its index.
    pub index: u32,
    /// Why it is still there.
    pub why: String,
}

/// A service or cron spec.
#[derive(Clone, PartialEq, Debug)]
pub struct ServiceView {
    /// Its name.
    pub name: ServiceName,
    /// The revision that is carried out.
    pub current: RevisionView,
    /// All kept revisions, newest first, the current one among them.
    pub history: Vec<RevisionView>,
    /// How many instances are wanted on which node: one row a node, by node name. A row without a node counts indices that
    /// no node can take now.
    pub wanted: Vec<WantedView>,
}

/// How many instances of a service are wanted on a node.
#[derive(Clone, PartialEq, Debug)]
pub struct WantedView {
    /// The node as named; it need not be a member. None: no eligible node.
    pub node: Option<NodeName>,
    /// How many are wanted there.
    pub desired: u32,
    /// Why no node can take them, where none can.
    pub why: Option<String>,
}

/// What became of a revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RevisionStatus {
    /// It is carried out.
    Current,
    /// It was current before.
    Past,
    /// It was made at the same time as another one on the other side of a partition, and lost.
    Superseded,
}

/// One revision of a service.
#[derive(Clone, PartialEq, Debug)]
pub struct RevisionView {
    /// Counted from 1.
    pub number: u32,
    /// `<n>-<hash8>`.
    pub id: String,
    /// What it asks for.
    pub spec: Arc<ServiceSpec>,
    /// Its binaries.
    pub images: Vec<Image>,
    /// Whether a user has given up its binaries and files.
    pub is_released: bool,
    /// True: its instances are to be stopped.
    pub stopped: bool,
    /// The node that took it.
    pub author: String,
    /// When that node took it, by its clock.
    pub at: Wall,
    /// `deploy`, `scale`, `stop`, `start`, `restart`, `reload`, `pause`, `resume`, `restore`, `rollback`.
    pub cause: String,
    /// Why narun made it, where no user did.
    pub reason: Option<String>,
    /// The number of the revision that it goes back to.
    pub like: Option<u32>,
    /// The revision that deployed the service anew after a deletion, or 0.
    pub origin: u32,
    /// What became of it.
    pub status: RevisionStatus,
}

/// The states of an instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum InstanceState {
    /// Wanted, and its node has not said anything yet.
    Pending,
    /// Its node is fetching the binary.
    Fetching,
    /// Its node is starting it.
    Starting,
    /// It runs.
    Running,
    /// It is being stopped.
    Stopping,
    /// It ended or could not be started, and waits for the next try.
    Backoff,
    /// It fails again and again, and waits for the next try.
    CrashLoop,
    /// Its node is down: whether it still runs cannot be known from here.
    Unreachable,
    /// It is bound to a node that must not run it for now: it is drained, or does not meet the constraints any more.
    Stopped,
    /// It ended by itself, and its service's restart policy wants no other start.
    Finished,
}

impl InstanceState {
    /// The word in tables and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Fetching => "fetching",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Backoff => "backoff",
            Self::CrashLoop => "crash-loop",
            Self::Unreachable => "unreachable",
            Self::Stopped => "stopped",
            Self::Finished => "finished",
        }
    }
}

/// An instance.
#[derive(Clone, PartialEq, Debug)]
pub struct InstanceView {
    /// Its service.
    pub service: ServiceName,
    /// Its index.
    pub index: u32,
    /// The node that runs it.
    pub node_key: NodeKey,
    /// The node's name.
    pub node: NodeName,
    /// What is thought of that node.
    pub node_status: NodeStatus,
    /// Its state, as its node reported last.
    pub state: InstanceState,
    /// True: it has been up long enough for the rollout to go on and for `--wait`, or has finished as it should.
    pub ready: bool,
    /// The revision that it was started by.
    pub revision: u32,
    /// Whether it satisfies the current revision (one that only changed numbers does not replace it).
    pub current: bool,
    /// Whether the current revision wants it there.
    pub wanted: bool,
    /// Its current or last start.
    pub run: Option<RunId>,
    /// Its first process, while it runs.
    pub pid: Option<u32>,
    /// When it was started last.
    pub started_at: Option<Wall>,
    /// How often it was started again after it ended by itself, since its revision was first started there.
    pub restarts: u32,
    /// How its last start ended, if one has.
    pub exit: Option<crate::exec::plan::Ended>,
    /// Why it does not run, where something failed.
    pub error: Option<String>,
    /// When it is tried again, while it waits for that.
    pub retry_at: Option<Wall>,
    /// The revision that is to take its place and cannot yet.
    pub pending: Option<PendingRevision>,
    /// What of its confinement it has, while it runs.
    pub enforced: Enforced,
    /// Its ports, while it runs.
    pub ports: Vec<GivenPort>,
    /// What its last health check has found wrong, while it runs.
    pub unhealthy: Option<String>,
    /// Whether it has taken the place of one that worked, and was not ready yet.
    pub replaced: bool,
}

/// A shared file.
#[derive(Clone, PartialEq, Debug)]
pub struct FileView {
    /// Its name.
    pub name: FileName,
    /// What it holds.
    pub content: Content,
    /// What the file or folder was called where it came from.
    pub original: String,
    /// The service that it was deployed with, and goes with.
    pub service: Option<ServiceName>,
    /// The services that may mount it; empty: all.
    pub services: BTreeSet<ServiceName>,
}

/// A secret without its value.
#[derive(Clone, PartialEq, Debug)]
pub struct SecretView {
    /// Its name.
    pub name: SecretName,
    /// Version of the value, from 1.
    pub version: u32,
    /// Free text.
    pub description: String,
    /// When it was created.
    pub created: Wall,
    /// When the present value was stored.
    pub updated: Wall,
    /// Services that may use it; empty: all.
    pub services: BTreeSet<ServiceName>,
    /// Nodes that may decrypt it; empty: those that need it.
    pub nodes: Vec<NodeName>,
    /// Members that can decrypt it.
    pub readers: Vec<NodeName>,
    /// Members that could decrypt the present value at some time.
    pub known_to: Vec<NodeName>,
    /// Number of completed `secret rotate` requests.
    pub sealing: u32,
}

/// A volume on a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeView {
    /// Which one.
    pub id: VolumeId,
    /// The node's name.
    pub node: NodeName,
    /// The node.
    pub node_key: NodeKey,
    /// When the node found it first.
    pub since: Wall,
    /// What it is good for.
    pub state: VolumeState,
}

/// What a volume is good for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeState {
    /// Its instance runs.
    Used,
    /// Its instance does not run at the moment.
    Idle,
    /// The service does not want it any more, or not on that node.
    Unused,
    /// Its service was deleted: it is deleted a day later.
    Orphaned,
    /// A user has given it up, and its node has not deleted it yet.
    Deleting,
}

impl VolumeState {
    /// The word in tables and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Used => "used",
            Self::Idle => "idle",
            Self::Unused => "unused",
            Self::Orphaned => "orphaned",
            Self::Deleting => "deleting",
        }
    }
}

/// Where blobs stand.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct CopiesView {
    /// How many nodes should hold each blob, and do or will.
    pub wanted: u32,
    /// The names of the nodes that hold a blob whole.
    pub holders: BTreeMap<BlobHash, Vec<NodeName>>,
}

impl CopiesView {
    /// The names of the nodes that hold a blob whole.
    pub fn of(&self, blob: &BlobHash) -> &[NodeName] {
        self.holders.get(blob).map_or(&[], Vec::as_slice)
    }
}

/// A ticket of this node.
#[derive(Clone, PartialEq, Debug)]
pub struct TicketView {
    /// Names it without giving it away.
    pub id: String,
    /// Until when it is good.
    pub expires: Wall,
    /// How many more members it admits.
    pub uses_left: u32,
    /// What they are there for.
    pub role: Role,
}

/// A token for the API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenView {
    /// Names it without giving it away.
    pub id: String,
    /// What is known of it.
    pub token: Token,
}

/// A workflow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkflowView {
    /// Its name.
    pub name: ServiceName,
    /// Its newest revision.
    pub file: Arc<WorkflowFile>,
}

/// The kind of a problem. Two problems with the same subject and code are the same one, whatever numbers their messages have.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs)]
pub enum ProblemCode {
    OutOfReach,
    NotConnected,
    UnstableConnection,
    WrongClock,
    OldTimeZones,
    /// Slots wait for a clock that was set back.
    ClockSetBack,
    /// What a node reports of its host. That has no code in the roster, so the beginning of its message tells the kind.
    Host(String),
    NewerVersion,
    /// A deletion and a later revision were made while two nodes could not reach each other.
    DeletionOutlived,
    /// An update that has failed and was undone.
    UndoneUpdate,
    NoNodeFits,
    /// A program of the host that a specification names is not there.
    MissingProgram,
    /// An instance waits for its volumes, whose node is down.
    VolumesOutOfReach,
    UnknownNode,
    /// An instance that is tried again soon, or that waits for something.
    Retried,
    CrashLoop,
    Finished,
    Stopped,
    DiskSetBack,
    NoSlotFires,
    Overlooked,
    /// What a member has sent wrong.
    BadMessages(String),
}

/// Something that is wrong.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Problem {
    /// The thing: a node or service name.
    pub subject: String,
    /// What kind of problem it is.
    pub code: ProblemCode,
    /// What is wrong with it and since when.
    pub message: String,
    /// What to do.
    pub hint: String,
}

/// A run of a cron spec, as the node's process knows it whose run it is. In no view: it is asked for where the ledger is out of reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnRun {
    /// The run.
    pub run: Run,
    /// False where it is known by the keeper alone: then its trigger and how many attempts there may be are not known.
    pub is_told: bool,
}
