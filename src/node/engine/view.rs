//! The read model: what the API, the CLI and the web UI see of a node. Pure, plain data, cheap to clone.
//!
//! Sections are shared: an unchanged section is the same allocation as in the previous view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::capacity::Capacity;
use narun_core::confinement::Enforced;
use narun_core::ids::{
    BlobHash, ClusterId, FileName, NodeKey, NodeName, RunId, SecretName, ServiceName, TargetName, VolumeId,
    WorkflowName,
};
use narun_core::image::Image;
use narun_core::ports::GivenPort;
use narun_core::proxy::ProxyFacts;
use narun_core::reason::Reason;
use narun_core::time::Wall;
use narun_crdt::access::{Token, TokenRule};
use narun_crdt::admission::Role;
use narun_crdt::failure::Failure;
use narun_crdt::roster::{AuditEntry, HashPart, PendingRevision};
use narun_crdt::shared_file::Content;
use narun_crdt::workflow_file::WorkflowFile;
use narun_ledger_core::run::Run;
use narun_spec::ServiceSpec;
use narun_spec::timetable::Timetable;
use narun_spec::workflow::outline::Outline;
use narun_spec::workflow::triggers::status::StatusTarget;

use crate::apps::view::AppsView;
use crate::certificates::view::CertificatesView;
use crate::traffic::view::RouteView;

/// A snapshot of everything that can be read from a node.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub me: Arc<Me>,
    /// All members, by name.
    pub nodes: Arc<Vec<Arc<NodeView>>>,
    /// All services except deleted ones, by name.
    pub services: Arc<Vec<Arc<ServiceView>>>,
    pub apps: Arc<AppsView>,
    /// All reported or desired instances, by service, index and node.
    pub instances: Arc<Vec<InstanceView>>,
    /// The runs that continue although their schedules were deleted, or the ledger has closed them.
    pub leftover_runs: Arc<Vec<LeftoverRun>>,
    /// All routes, by host and path.
    pub routes: Arc<Vec<RouteView>>,
    pub certificates: Arc<CertificatesView>,
    pub backup_targets: Arc<BTreeMap<TargetName, crate::backups::TargetView>>,
    pub snapshots: Arc<crate::snapshots::view::SnapshotsView>,
    pub settings: Arc<crate::settings::SettingsView>,
    pub notifications: Arc<crate::notifications::view::NotificationsView>,
    /// All shared files, by name.
    pub files: Arc<Vec<FileView>>,
    /// All secrets, by name.
    pub secrets: Arc<Vec<Arc<SecretView>>>,
    /// All volumes, by instance, name and node.
    pub volumes: Arc<Vec<VolumeView>>,
    /// Where the blobs of images and shared files are stored.
    pub copies: Arc<CopiesView>,
    /// The valid tickets that this node created.
    pub tickets: Arc<Vec<TicketView>>,
    /// All API tokens, by ID.
    pub tokens: Arc<Vec<TokenView>>,
    /// The rules by which OIDC tokens are exchanged for API tokens.
    pub token_rules: Arc<BTreeMap<ServiceName, TokenRule>>,
    /// All workflows, by name.
    pub workflows: Arc<Vec<WorkflowView>>,
    /// The latest audit entries, by the node through which the change was made.
    pub audit_entries: Arc<BTreeMap<NodeKey, Vec<AuditEntry>>>,
    /// The current problems, worst first, each with a hint.
    pub problems: Arc<Vec<Problem>>,
    /// The names of former members.
    pub former: Arc<BTreeMap<NodeKey, NodeName>>,
    /// The former members that have left or were removed.
    pub departed: Arc<Vec<crate::cluster::departed::Departed>>,
    /// Whether the ledger accepts the commands of this version, as far as this node knows.
    pub is_ledger_upgraded: bool,
    /// Whether the ledger is about to be upgraded, or this node is about to learn that it is.
    pub awaits_upgrade: bool,
    /// Whether this node has just joined, and must not serve clients before it has received the catalog.
    pub awaits_catalog: bool,
    /// How often a full settle found work that the dirty flags had missed. Anything but zero is a bug.
    pub overlooked: u64,
}

impl View {
    /// The first live member that can decrypt a secret.
    pub fn first_reader(&self, secret: &SecretName) -> Option<&NodeView> {
        let readers = &self.secrets.iter().find(|known| known.name == *secret)?.readers;
        let is_able = |node: &&NodeView| node.status == NodeStatus::Alive && readers.contains(&node.name);
        self.nodes.iter().map(|node| &**node).find(is_able)
    }

    /// Looks up a service by name.
    pub fn service(&self, name: &str) -> Option<&ServiceView> {
        let place = self.services.binary_search_by(|service| service.name.as_str().cmp(name)).ok()?;
        Some(&self.services[place])
    }

    /// Looks up a token by its ID.
    pub fn token(&self, id: &str) -> Option<&Token> {
        let place = self.tokens.binary_search_by(|known| known.id.as_str().cmp(id)).ok()?;
        Some(&self.tokens[place].token)
    }

    /// The instances of a service.
    pub fn instances_of(&self, name: &ServiceName) -> &[InstanceView] {
        let first = self.instances.partition_point(|one| one.service < *name);
        let len = self.instances[first..].partition_point(|one| one.service == *name);
        &self.instances[first..first + len]
    }
}

/// A node's name or, for a former member, a prefix of its key.
pub fn name_of(view: &View, key: &NodeKey) -> String {
    let found = view.nodes.iter().find(|node| node.key == *key);
    found.map(|node| &node.name).or(view.former.get(key)).map_or_else(|| key.short(), ToString::to_string)
}

/// This node.
#[derive(Clone, PartialEq, Debug)]
pub struct Me {
    pub key: NodeKey,
    pub name: Option<NodeName>,
    pub cluster: ClusterId,
    /// How many times the node has started.
    pub boot: u64,
}

impl Default for Me {
    fn default() -> Self {
        Self { key: NodeKey([0; 32]), name: None, cluster: ClusterId([0; 32]), boot: 0 }
    }
}

/// A member's status as seen by this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeStatus {
    /// The member responds.
    Alive,
    /// The member missed a probe, and has a short time to refute the suspicion.
    Suspect,
    /// The member is considered dead or partitioned.
    Down,
    /// This node has just started and has not heard from the member yet.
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
    pub key: NodeKey,
    pub name: NodeName,
    /// The member's status as seen by this node.
    pub status: NodeStatus,
    /// Since when the member has had that status, by this node's clock.
    pub since: Wall,
    /// Whether this is the node that built the view.
    pub is_me: bool,
    pub role: Role,
    /// For example `linux`. `None` until the member has reported.
    pub os: Option<String>,
    /// For example `amd64` or `arm64`. `None` until the member has reported.
    pub arch: Option<String>,
    /// The member's narun version. `None` until it has reported.
    pub version: Option<String>,
    /// The addresses that the member reports.
    pub addresses: Vec<String>,
    /// Labels, sorted by key.
    pub labels: Vec<(String, String)>,
    pub joined_at: Wall,
    /// When the member last started. `None` until it has reported.
    pub started_at: Option<Wall>,
    /// How many instances the member reports as running.
    pub instances: u32,
    /// The host's capacity. `None` until the member has reported.
    pub capacity: Option<Capacity>,
    /// The drain's progress, if the member is drained.
    pub drain: Option<DrainView>,
    /// Addresses set by users, in addition to the reported ones.
    pub set_addresses: Vec<String>,
    /// The release of the member's time zone data, if reported.
    pub zones: Option<String>,
    /// How many milliseconds the member's clock is ahead of the voters' median (negative if behind), if the skew stops
    /// it from firing.
    pub clock_ahead_ms: Option<i64>,
    /// For each host program that a service runs, by path, whether the member has it.
    pub programs: BTreeMap<String, bool>,
    /// Where the member serves the API to other hosts over HTTPS, as `HOST:PORT`.
    pub http: Option<String>,
    /// `None` from older versions.
    pub proxy: Option<ProxyFacts>,
}

/// Describes a clock skew.
pub fn clock_off(ahead_ms: i64) -> String {
    let seconds = ahead_ms.unsigned_abs().saturating_add(500) / 1_000;
    let parts = [(seconds / 3_600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let span: Vec<String> =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
    Reason::ClockSkew { skew: format!("{} {side} the voters' clocks", span.join(" ")) }.to_string()
}

/// A drain and its remaining instances.
#[derive(Clone, PartialEq, Debug)]
pub struct DrainView {
    /// When the drain was requested, by the clock of the node that received the request.
    pub since: Wall,
    /// The name of the node that received the request.
    pub asked_at: String,
    /// The instances that remain. Empty once the node is drained.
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
    pub service: ServiceName,
    pub index: u32,
    /// Why the instance is still there.
    pub why: String,
}

/// A service or cron spec.
#[derive(Clone, PartialEq, Debug)]
pub struct ServiceView {
    pub name: ServiceName,
    pub current: RevisionView,
    /// All retained revisions, including the current one, newest first.
    pub history: Vec<RevisionView>,
    /// The desired number of instances per node, sorted by node name. A row without a node counts the indices that no
    /// node can currently take.
    pub wanted: Vec<WantedView>,
}

/// The desired number of a service's instances on a node.
#[derive(Clone, PartialEq, Debug)]
pub struct WantedView {
    /// The node's name, which need not be a member's. `None` if no node is eligible.
    pub node: Option<NodeName>,
    pub desired: u32,
    /// Why no node can take the instances, if none can.
    pub why: Option<String>,
}

/// A revision's place in its service's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RevisionStatus {
    Current,
    /// The revision was current earlier.
    Past,
    /// The revision lost against a concurrent one from the other side of a partition.
    Superseded,
}

/// Whether a revision of a service has worked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RevisionHealth {
    /// The revision is current, and no instance has been ready yet.
    Pending,
    /// At least one instance has been ready.
    Healthy,
    /// The revision was replaced before any instance was ready.
    NeverHealthy,
    /// The revision was rolled back automatically, could not start, or kept failing.
    Failed,
}

/// One revision of a service.
#[derive(Clone, PartialEq, Debug)]
pub struct RevisionView {
    /// Counted from 1.
    pub number: u32,
    /// `<n>-<hash8>`.
    pub id: String,
    pub spec: Arc<ServiceSpec>,
    pub images: Vec<Image>,
    /// Whether a user has released the revision's binaries and files.
    pub is_released: bool,
    /// Whether the revision's instances must be stopped.
    pub stopped: bool,
    /// The node that accepted the revision.
    pub author: String,
    /// The user who requested the revision.
    pub by: Option<String>,
    /// The shared files that its instances are given, in the order of its mounts.
    pub files: Vec<narun_crdt::shared_file::Pinned>,
    /// When that node accepted it, by its clock.
    pub at: Wall,
    /// `deploy`, `scale`, `stop`, `start`, `restart`, `reload`, `pause`, `resume`, `restore`, `rollback`, `rebalance`.
    pub cause: String,
    /// Why narun created the revision, if no user did.
    pub reason: Option<String>,
    /// The number of the revision that this one rolls back to.
    pub like: Option<u32>,
    /// The revision that recreated the service after a deletion, or 0.
    pub origin: u32,
    /// The indices for which the revision names nodes: those that are new, move, or have volumes.
    pub placed: Vec<u32>,
    pub status: RevisionStatus,
    /// Equal for revisions that the same instances satisfy.
    pub launch_hash: BlobHash,
    /// `None` for a schedule, and if nothing is known.
    pub health: Option<RevisionHealth>,
    /// Whether all desired instances were ready when the revision was replaced.
    pub was_complete: bool,
    /// The last process of the revision that failed. Its lines are log text, which not every token may read.
    pub failure: Option<Failure>,
}

impl RevisionView {
    /// Whether the service only has the shared volumes of its app.
    pub fn owns_shared_volumes(&self) -> bool {
        self.spec.owns_shared_volumes(!self.images.is_empty())
    }
}

/// The states of an instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum InstanceState {
    /// Desired, but its node has not reported it yet.
    Pending,
    /// Its node is fetching the binary.
    Fetching,
    /// Its node is starting it.
    Starting,
    Running,
    Stopping,
    /// Exited or failed to start, and waiting for the next attempt.
    Backoff,
    /// Failing repeatedly, and waiting for the next attempt.
    CrashLoop,
    /// Its node is down, so it is unknown whether it still runs.
    Unreachable,
    /// Bound to a node that must not run it for now, because the node is drained or no longer meets the constraints.
    Stopped,
    /// Exited by itself, and the restart policy does not restart it.
    Finished,
}

impl InstanceState {
    /// Whether a process of the instance may exist.
    pub fn has_process(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Stopping)
    }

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
    pub service: ServiceName,
    pub index: u32,
    /// The node that runs the instance.
    pub node_key: NodeKey,
    /// The node's name.
    pub node: NodeName,
    /// That node's status as seen by this node.
    pub node_status: NodeStatus,
    /// The state that its node last reported.
    pub state: InstanceState,
    /// Whether the instance has been up long enough for a rollout and `--wait` to continue, or has finished
    /// successfully.
    pub ready: bool,
    /// The revision that the instance was started from.
    pub revision: u32,
    /// Whether the instance satisfies the current revision. A revision that only scales does not replace it.
    pub current: bool,
    /// Whether the current revision places the instance on this node.
    pub wanted: bool,
    /// The current or last run.
    pub run: Option<RunId>,
    /// The main process, while the instance runs.
    pub pid: Option<u32>,
    /// When the instance last started.
    pub started_at: Option<Wall>,
    /// How often the instance was restarted after exiting by itself, since its revision first started on that node.
    pub restarts: u32,
    /// How the last run exited, if one has.
    pub exit: Option<narun_core::plan::Ended>,
    /// Why the instance is not running, if something failed.
    pub error: Option<String>,
    /// When the next attempt is due, during a backoff.
    pub retry_at: Option<Wall>,
    /// The revision that should replace the instance but cannot yet.
    pub pending: Option<PendingRevision>,
    /// The confinement that is enforced, while the instance runs.
    pub enforced: Enforced,
    /// The ports, while the instance runs.
    pub ports: Vec<GivenPort>,
    /// The error of the last health check, while the instance runs.
    pub unhealthy: Option<String>,
    /// Whether the instance has replaced a working one and has not become ready yet.
    pub replaced: bool,
    /// Whether a restore or move has replaced the instance's data, so that what it writes is lost.
    pub superseded: bool,
}

impl InstanceView {
    /// Whether the instance is running and ready, or has finished successfully and is not restarted.
    pub fn counts_as_ready(&self) -> bool {
        self.ready && matches!(self.state, InstanceState::Running | InstanceState::Finished)
    }
}

/// A shared file.
#[derive(Clone, PartialEq, Debug)]
pub struct FileView {
    pub name: FileName,
    pub content: Content,
    /// The name of the source file or folder.
    pub original: String,
    /// The service that the file was deployed with and is deleted with.
    pub service: Option<ServiceName>,
    /// The services that may mount it; empty: all.
    pub services: BTreeSet<ServiceName>,
}

/// A secret without its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SecretView {
    pub name: SecretName,
    /// Version of the value, from 1.
    pub version: u32,
    /// Free text.
    pub description: String,
    /// When it was created.
    pub created: Wall,
    /// When the current value was stored.
    pub updated: Wall,
    /// Services that may use it; empty: all.
    pub services: BTreeSet<ServiceName>,
    /// Nodes that may decrypt it; empty: those that need it.
    pub nodes: Vec<NodeName>,
    /// Members that can decrypt it.
    pub readers: Vec<NodeName>,
    /// Members that have been able to decrypt the current value at some time.
    pub known_to: Vec<NodeName>,
    /// Number of completed `secret rotate` requests.
    pub sealing: u32,
    /// The checkout from which `narun up` has sent the value.
    pub checkout: Option<String>,
}

/// A volume on a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeView {
    pub id: VolumeId,
    pub node: NodeName,
    pub node_key: NodeKey,
    /// When the node first found the volume, or when it set a deleted volume aside.
    pub since: Wall,
    pub state: VolumeState,
    /// Whether its data has vanished from the node.
    pub is_missing: bool,
    /// Whether its node has found data in it.
    pub is_marked: bool,
}

/// Whether a volume is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeState {
    /// Its instance is running.
    Used,
    /// Its instance is not running at the moment.
    Idle,
    /// The service no longer uses the volume, or not on that node.
    Unused,
    /// Its service was deleted. The volume is deleted a day later.
    Orphaned,
    /// A user has deleted the volume, but its node has not removed it yet.
    Deleting,
    /// The volume is deleted, and its node keeps the data for a day.
    Deleted,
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
            Self::Deleted => "deleted",
        }
    }
}

/// Where blobs are stored.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct CopiesView {
    /// The desired number of replicas of each blob.
    pub wanted: u32,
    /// The names of the nodes that hold a complete copy of each blob. Views share the parts that have not changed.
    pub holders: BTreeMap<HashPart, Arc<BTreeMap<BlobHash, Vec<NodeName>>>>,
}

impl CopiesView {
    /// The names of the nodes that hold a complete copy of a blob.
    pub fn of(&self, blob: &BlobHash) -> &[NodeName] {
        self.holders.get(&HashPart::of(blob)).and_then(|part| part.get(blob)).map_or(&[], Vec::as_slice)
    }

    /// The blobs of which some node holds a complete copy.
    pub fn blobs(&self) -> impl Iterator<Item = &BlobHash> {
        self.holders.values().flat_map(|part| part.keys())
    }
}

/// A ticket of this node.
#[derive(Clone, PartialEq, Debug)]
pub struct TicketView {
    /// Identifies the ticket without revealing its secret.
    pub id: String,
    pub expires: Wall,
    /// How many more members it admits.
    pub uses_left: u32,
    /// The role of the members that it admits.
    pub role: Role,
}

/// A token for the API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenView {
    /// Identifies the token without revealing its secret.
    pub id: String,
    pub token: Token,
}

/// A workflow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkflowView {
    pub name: WorkflowName,
    /// The newest revision.
    pub file: Arc<WorkflowFile>,
    /// `None` if a later version wrote a file that this version cannot parse.
    pub outline: Option<Arc<Outline>>,
}

/// A run that has a program on a node, and is not an open run of any schedule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeftoverRun {
    pub schedule: ServiceName,
    pub run: RunId,
    pub node: NodeName,
}

impl WorkflowView {
    /// Where the workflow's runs report their state.
    pub fn status_target(&self) -> Option<&StatusTarget> {
        self.outline.as_ref()?.triggers.webhook.as_ref()?.status.as_ref()
    }

    /// `None` unless the workflow has a schedule.
    pub(crate) fn timetable(&self) -> Option<Timetable> {
        Some(Timetable::of(self.outline.as_ref()?.triggers.cron.as_ref()?, self.file.is_paused))
    }

    /// Since when the workflow has had any schedule without a pause. Earlier slots get no run.
    pub(crate) fn resumed_at(&self) -> Wall {
        self.file.resumed_at.unwrap_or_else(|| self.scheduled_since())
    }

    /// Since when the workflow has had its current schedule.
    pub fn scheduled_since(&self) -> Wall {
        self.file.scheduled_since.unwrap_or(self.file.at)
    }
}

/// The kind of a problem. Problems with the same subject and code are the same problem, whatever numbers their messages
/// contain.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs)]
pub enum ProblemCode {
    OutOfReach,
    NotConnected,
    UnstableConnection,
    WrongClock,
    OldTimeZones,
    /// Slots wait for a clock that was set back.
    ClockRolledBack,
    /// A problem that a node reports about its host. The roster has no code for it, so the start of the message serves
    /// as the kind.
    Host(String),
    NewerVersion,
    /// A deletion and a later revision were made while two nodes could not reach each other.
    DeletionOutlived,
    /// An update failed and was rolled back.
    UndoneUpdate,
    /// A part of an app's current revision has failed, and the revision stays.
    AppFailed,
    /// An app's revision failed and was rolled back.
    AppRolledBack,
    NoNodeFits,
    /// A node cannot follow `order: start-first`.
    StopsFirst,
    /// A node has less unreserved memory than the service's instances there reserve.
    NotEnoughMemory,
    /// A host program that a specification names is missing.
    MissingProgram,
    /// An instance waits for its volumes, for example because their node is down.
    VolumesOutOfReach,
    /// A node does not run an instance, because a later generation of its volumes is elsewhere.
    VolumeOutdated,
    /// The data of a volume is gone from its node.
    VolumeMissing,
    /// Two nodes have created the same volume, unknown to each other.
    VolumeSplit,
    /// A node that was lost has returned with data that a restore or a failover has replaced.
    VolumeKeptAside,
    /// An instance was started on a volume before its node learned that the volume is to be deleted.
    VolumeDeletionPending,
    /// A restore, move or failover has failed.
    TransferFailed,
    UnknownNode,
    /// An instance is about to be retried, or is waiting for something.
    Retried,
    CrashLoop,
    Finished,
    Stopped,
    DiskRolledBack,
    NoSlotFires,
    Overlooked,
    /// A member has sent invalid messages of this kind.
    BadMessages(String),
    /// A member runs a version that cannot read the ledger.
    OlderVersion,
    /// A node has failed with a new binary, or has not come back with it.
    UpgradeStopped,
    /// A node cannot get a binary of the new version.
    UpgradeBlocked,
    PowerOffFailed,
    /// No node can run a schedule.
    ScheduleCannotRun,
    /// The last run of a schedule failed.
    RunFailed,
    /// A workflow with triggers needs something that does not exist.
    WorkflowCannotStart,
    /// The token that deployed a workflow with `deploy` steps was revoked.
    DeploySuspended,
    /// A step could not save its changes to a Terraform state.
    StateUnsaved,
    /// A step was lost during an apply, so its Terraform state may lack resources.
    StateIncomplete,
    /// A run that a trigger started has failed.
    WorkflowFailed,
    /// A forge has not accepted the state of a run.
    CommitStatusFailed,
    /// No node can run some queued jobs or steps.
    JobsCannotRun,
    /// Jobs are held after a restore.
    JobsHeld,
    RunRestored,
    /// A host gets no certificate.
    CertificateFailing,
    /// A host's certificate expires soon, or has expired.
    CertificateExpiring,
    /// The last scheduled snapshot of a volume has failed.
    BackupFailed,
    BackupOverdue,
    /// A check has found that a backup target cannot restore a snapshot.
    BackupDamaged,
    /// The newest snapshot of a volume lacks some of its files.
    BackupIncomplete,
    /// Only a volume's own node holds its newest snapshot.
    BackupLocal,
    /// Deleted snapshots could not be removed from a bucket.
    BackupPruneFailed,
    /// No member and no bucket has a snapshot.
    SnapshotLost,
    /// The scheduled checks cannot read a backup target.
    BackupTargetUnreadable,
    /// The last backup of the cluster to a target with a schedule has failed.
    ClusterBackupFailed,
    ClusterBackupOverdue,
    ClusterBackupDamaged,
    ClusterBackupIncomplete,
    /// No member can decrypt a secret.
    SecretUnreadable,
    /// No member has a current binary or a shared file.
    BlobLost,
    /// A blob has had too few copies for a while.
    TooFewCopies,
    /// Unfinished work has nearly used up a limit of the ledger.
    LedgerFull,
    /// A route has lost its host and path to an earlier claim.
    RouteConflict,
    /// The target of a redirect matches the same route again.
    RedirectLoop,
    /// No node has ingress for a route.
    NoIngress,
    /// A path of a route's requests is broken, or a high share of them fails.
    RouteFailing,
    /// A path of `connect` to this service is broken.
    ConnectFailing,
    /// Other proxies cannot reach that of a node that is up.
    TunnelUnreachable,
    /// A proxy cannot reach its own ingress port.
    IngressFailing,
    /// This node has ingress, but its proxy cannot reach its API.
    ApiNotRouted,
    /// A service or port in `connect` does not exist.
    NoConnectTarget,
    /// A target of notifications does not accept them.
    NotificationFailing,
}

impl ProblemCode {
    /// The stable code in JSON and metrics, and the kind of object that has the problem.
    pub fn words(&self) -> (&'static str, &'static str) {
        match self {
            Self::OutOfReach => ("node-down", "node"),
            Self::NotConnected => ("not-connected", "node"),
            Self::UnstableConnection => ("unstable-connection", "node"),
            Self::WrongClock => ("wrong-clock", "node"),
            Self::OldTimeZones => ("old-time-zones", "node"),
            Self::Host(_) => ("host", "node"),
            Self::Overlooked => ("missed-change", "node"),
            Self::BadMessages(_) => ("invalid-messages", "node"),
            Self::OlderVersion => ("older-version", "node"),
            Self::UpgradeStopped => ("upgrade-stopped", "node"),
            Self::UpgradeBlocked => ("upgrade-blocked", "node"),
            Self::PowerOffFailed => ("poweroff-failed", "node"),
            Self::NewerVersion => ("newer-version", "service"),
            Self::DeletionOutlived => ("deletion-overridden", "service"),
            Self::UndoneUpdate => ("update-rolled-back", "service"),
            Self::StopsFirst => ("stops-first", "service"),
            Self::AppFailed => ("app-failed", "app"),
            Self::AppRolledBack => ("app-rolled-back", "app"),
            Self::NoNodeFits => ("no-node-fits", "service"),
            Self::NotEnoughMemory => ("not-enough-memory", "service"),
            Self::MissingProgram => ("missing-program", "service"),
            Self::UnknownNode => ("unknown-node", "service"),
            Self::RouteConflict => ("route-conflict", "service"),
            Self::RedirectLoop => ("redirect-loop", "service"),
            Self::NoIngress => ("no-ingress", "service"),
            Self::NoConnectTarget => ("no-connect-target", "service"),
            Self::RouteFailing => ("route-failing", "service"),
            Self::ConnectFailing => ("connect-failing", "service"),
            Self::TunnelUnreachable => ("tunnel-unreachable", "node"),
            Self::IngressFailing => ("ingress-failing", "node"),
            Self::ApiNotRouted => ("api-not-routed", "node"),
            Self::Retried => ("retrying", "instance"),
            Self::CrashLoop => ("crash-loop", "instance"),
            Self::Finished => ("failed", "instance"),
            Self::Stopped => ("stopped", "instance"),
            Self::VolumeOutdated => ("volume-outdated", "volume"),
            Self::VolumeMissing => ("volume-missing", "volume"),
            Self::VolumeSplit => ("volume-split", "volume"),
            Self::VolumeKeptAside => ("volume-kept-aside", "volume"),
            Self::VolumeDeletionPending => ("volume-deletion-pending", "volume"),
            Self::TransferFailed => ("volume-transfer-failed", "volume"),
            Self::VolumesOutOfReach => ("volume-unreachable", "volume"),
            Self::BackupFailed => ("backup-failed", "volume"),
            Self::BackupOverdue => ("backup-overdue", "volume"),
            Self::BackupDamaged => ("backup-damaged", "volume"),
            Self::BackupIncomplete => ("backup-incomplete", "volume"),
            Self::BackupLocal => ("backup-local", "volume"),
            Self::BackupPruneFailed => ("backup-prune-failed", "volume"),
            Self::SnapshotLost => ("snapshot-lost", "volume"),
            Self::BackupTargetUnreadable => ("backup-target-unreadable", "backup"),
            Self::ClusterBackupFailed => ("cluster-backup-failed", "backup"),
            Self::ClusterBackupDamaged => ("cluster-backup-damaged", "backup"),
            Self::ClusterBackupIncomplete => ("cluster-backup-incomplete", "backup"),
            Self::ClusterBackupOverdue => ("cluster-backup-overdue", "backup"),
            Self::ClockRolledBack => ("clock-set-back", "schedule"),
            Self::ScheduleCannotRun => ("schedule-cannot-run", "schedule"),
            Self::RunFailed => ("run-failed", "schedule"),
            Self::StateUnsaved => ("state-unsaved", "state"),
            Self::StateIncomplete => ("state-incomplete", "state"),
            Self::DeploySuspended => ("deploy-suspended", "workflow"),
            Self::WorkflowCannotStart => ("workflow-cannot-start", "workflow"),
            Self::WorkflowFailed => ("workflow-failed", "workflow"),
            Self::CommitStatusFailed => ("commit-status-failed", "workflow"),
            Self::JobsCannotRun => ("jobs-cannot-run", "job"),
            Self::RunRestored => ("run-restored", "workflow"),
            Self::JobsHeld => ("jobs-held", "job"),
            Self::SecretUnreadable => ("secret-unreadable", "secret"),
            Self::CertificateFailing => ("certificate-failing", "certificate"),
            Self::CertificateExpiring => ("certificate-expiring", "certificate"),
            Self::BlobLost => ("blob-lost", "blob"),
            Self::TooFewCopies => ("too-few-copies", "blob"),
            Self::DiskRolledBack => ("disk-rolled-back", "ledger"),
            Self::NoSlotFires => ("ledger-unavailable", "ledger"),
            Self::LedgerFull => ("ledger-full", "ledger"),
            Self::NotificationFailing => ("notification-failing", "notification"),
        }
    }
}

/// A problem, as shown by `narun status`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Problem {
    /// The name of the affected node, service or instance.
    pub subject: String,
    pub code: ProblemCode,
    /// What is wrong, and since when.
    pub message: String,
    /// What to do.
    pub hint: String,
}

/// A cron run as known to the node that runs it. Not part of the view; it is requested when the ledger is unreachable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnRun {
    pub run: Run,
    /// False if only the keeper knows the run. Its trigger and attempt limit are then unknown.
    pub is_reported: bool,
}
