//! Everything that can happen to a node. Pure.
//!
//! A closed enum: a new kind of event is a new variant, which every match must handle.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_blobs_core::inventory::Cleanup;
use narun_core::ids::{
    AppName, BlobHash, FileName, InstanceId, NodeKey, NodeName, RunId, SecretName, ServiceName, VolumeId, VolumeName,
    WorkflowName,
};
use narun_core::image::Image;
use narun_core::inspection::Collision;
use narun_core::plan::{Limitation, ProcessEvent};
use narun_core::terminal::Size;
use narun_core::time::Wall;
use narun_core::traffic::Status;
use narun_crdt::access::{Grant, TokenRule};
use narun_crdt::admission::{Role, Signed};
use narun_crdt::certificate::task::Outcome;
use narun_crdt::node_settings::IngressPorts;
use narun_crdt::roster::{AuditEntry, HeldVolume, HostProblem};
use narun_crdt::secret::Reader;
use narun_gossip_core::event::{Admit, NetworkEvent};
use narun_ledger_core::job::JobBody;
use narun_ledger_core::question::{Answer, LedgerStatus};
use narun_ledger_core::run::Overlap;
use narun_ledger_core::time::Slot;
use narun_ledger_core::workflow_run::WorkflowRun;
use narun_ledger_core::workflow_run::commit::RunCommit;
use narun_spec::ServiceSpec;
use narun_spec::inherit::Given;

use crate::access::Intent;
use crate::apps::{AppRollback, Up};
use crate::blobs::references::Release;
use crate::certificates::SettingsChange;
use crate::impact::Operation;
pub use crate::runs::one_off::NewOneOff;
use crate::workflows::triggers::causes::Causes;

/// An event for the engine.
#[derive(Clone, Debug)]
pub enum Input {
    /// Snapshots were unpacked for a restore or a move.
    Staged(crate::transfers::Staged),
    /// The engine's deadline has arrived, or the wall clock was stepped.
    Tick,
    /// The catalog writes up to this one are durable.
    Synced(u64),
    /// From the network.
    Network(NetworkEvent),
    /// From the keeper.
    Process(ProcessEvent),
    /// From the blob store.
    Blob(BlobEvent),
    /// From the host's file system.
    Files(FilesEvent),
    /// From the encryption of secrets.
    Secret(SecretEvent),
    /// The outcome of the [`Effect::Certify`](super::effect::Effect::Certify) with this ID.
    Certified { id: u64, outcome: Box<Outcome> },
    /// The outcome of the [`Effect::Notify`](super::effect::Effect::Notify) with this ID.
    Notified { id: u64, outcome: Result<(), narun_crdt::notification::DeliveryError> },
    /// From the shell that writes snapshots.
    Snapshots(crate::snapshots::task::Event),
    /// A step of a backup of the cluster has ended.
    Backup(crate::backups::task::Outcome),
    /// The outcome of an [`Effect::Upgrade`](super::effect::Effect::Upgrade).
    Upgrade(crate::upgrades::task::Outcome),
    /// From the ledger.
    Ledger(LedgerEvent),
    /// From a run of this node's proxy.
    Proxy(RunId, Status),
    /// A run of this node's proxy has stopped responding.
    ProxySilent(RunId),
    /// The state of this node's host, whenever it changes.
    Host(HostState),
    /// A client request. The response is an [`Effect::Reply`](super::effect::Effect::Reply) with the same ID.
    Request {
        /// Chosen by the runtime, unique while the node runs.
        id: u64,
        request: Request,
    },
}

impl From<ProcessEvent> for Input {
    fn from(event: ProcessEvent) -> Self {
        Self::Process(event)
    }
}

impl From<BlobEvent> for Input {
    fn from(event: BlobEvent) -> Self {
        Self::Blob(event)
    }
}

impl From<NetworkEvent> for Input {
    fn from(event: NetworkEvent) -> Self {
        Self::Network(event)
    }
}

/// The results of file system operations on this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FilesEvent {
    /// The result of an [`Effect::Inspect`](super::effect::Effect::Inspect).
    Inspected { run: RunId, found: Option<Collision> },
    /// Whether each of the requested program paths can be run.
    Programs(BTreeMap<String, bool>),
    /// The last lines of a run of a service, oldest first.
    LastLines { service: ServiceName, run: RunId, lines: Vec<String> },
    /// The service data that exists on this node.
    Data(BTreeSet<(ServiceName, Data)>),
    /// The data was removed, as far as possible.
    Removed(ServiceName, Data),
    /// The volumes that exist on this node.
    Volumes {
        present: BTreeSet<VolumeId>,
        /// The marks of the present volumes that have had data: when the shell first found any.
        marks: BTreeMap<VolumeId, Wall>,
        /// The deleted volumes that can be restored, each with the time of its deletion.
        deleted: BTreeSet<HeldVolume>,
    },
}

/// Data of a service on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Data {
    /// The logs of all services that ever had the name.
    Logs,
    /// Working directories and volumes, with their service's origin (see
    /// [`Revision`](narun_crdt::revision::Revision)).
    Files(u32),
}

/// The result of an [`Effect::Seal`](super::effect::Effect::Seal).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SecretEvent {
    /// The secret is encrypted.
    Sealed {
        name: SecretName,
        /// The ID of the request.
        id: u64,
        /// Version of the value.
        version: u32,
        /// The nodes that can decrypt it.
        readers: Vec<Reader>,
        /// The encrypted value.
        sealed: Vec<u8>,
    },
    /// This node could not decrypt the secret.
    Failed { name: SecretName },
}

/// The health of a host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostState {
    pub host_problems: Vec<HostProblem>,
    /// Why the node's database is currently unwritable, if it is. Pending changes wait, and new ones are rejected.
    pub unwritable: Option<String>,
    /// Whether the disk of the data directory has no space for programs and their output.
    pub is_disk_full: bool,
    pub limitations: BTreeSet<Limitation>,
}

/// What the ledger reports.
#[derive(Clone, Debug)]
pub enum LedgerEvent {
    /// The response to the request with this ID.
    Answered { id: u64, answer: Answer },
    /// Something has changed for this node, so it should not wait for its next renewal.
    Update,
    /// The voters and the leader, as seen by a member of the Raft group: this node, or the node that it asked.
    Status(LedgerStatus),
    /// Whether this node's disk was rolled back and the other voters have not yet readmitted it.
    RolledBack(bool),
}

/// A request to the engine, usually for a change. Reads use the [`View`](super::view::View) instead, except for data
/// that is read too rarely to be included there.
#[derive(Clone, Debug)]
pub enum Request {
    /// About the states of OpenTofu and Terraform.
    States(Box<crate::states::StateRequest>),
    /// Execute a request if the token with this ID is valid and covers everything that the request affects. All other
    /// requests have all rights.
    ByToken { id: String, request: Box<Request> },
    /// Execute a request, and name this user in the revisions that it creates.
    ByUser { name: String, request: Box<Request> },
    /// Return the builds that a deploy of a folder needs. The submission has the service's specification.
    PrepareBuilds(Box<crate::services::releases::NewBuilds>),
    /// Do nothing. Within [`Request::ByToken`], this checks an operation that the API carries out.
    Authorize(Intent),
    /// Validate a job and return what the ledger needs to know about it.
    PrepareJob(Box<Submission>),
    /// Like `PrepareJob`, for a command with the program and the settings of a service.
    PrepareOneOff(Box<NewOneOff>),
    /// Return the launch plan for a command that runs alongside an instance on this node.
    Exec(Box<Exec>),
    /// Return where a port of an instance on this node accepts connections.
    FindPort(Box<Forward>),
    /// List the references to blobs.
    References,
    /// Release the blobs of revisions.
    Release {
        which: Release,
        /// Only report what would happen.
        dry_run: bool,
    },
    /// Remove blobs from this node, and list the remaining ones.
    CleanStore(Cleanup),
    /// Store a new revision of a service.
    Deploy(Box<Deploy>),
    /// Store a new revision of an app, with those of its parts.
    Up(Box<Up>),
    /// Roll an app back to an earlier revision, or restore it after its deletion.
    RollBackApp(Box<AppRollback>),
    /// Delete an app and its parts.
    DeleteApp {
        app: AppName,
        /// Whether to keep the parts' data permanently. By default, only if a container image has volumes.
        keep_data: Option<bool>,
    },
    /// Store a shared file, or new content for one.
    PutFile(Box<NewFile>),
    /// Delete a shared file.
    DeleteFile {
        name: FileName,
        /// Delete the file even if a service mounts it.
        force: bool,
    },
    /// Return the nodes for which a new value of a secret must be encrypted.
    SealFor(Box<NewSecret>),
    /// Store an encrypted value.
    PutSecret(Box<SealedSecret>),
    /// Stores a value for a revision of an app.
    StageSecret {
        sealed: Box<SealedSecret>,
        /// Identifies the checkout that the value comes from.
        checkout: Option<String>,
    },
    /// Change the settings of a secret, but not its value.
    ChangeSecret(Box<NewSecret>),
    /// Re-encrypt a secret for the nodes that currently need it.
    RenewSecret { name: SecretName },
    /// Request a secret that this node cannot decrypt, if the node is allowed to have it.
    AskForSecret {
        name: SecretName,
        /// Whether the node only compares the value with a new one.
        only_compares: bool,
    },
    /// Change where and how the cluster orders certificates.
    ChangeAcme(Box<SettingsChange>),
    /// Order a new certificate for a host.
    RenewCertificate { host: String },
    /// Replace the ACME account and the keys of all certificates from the CA.
    RotateCertificates,
    /// Change a run-time setting.
    Settings(Box<crate::settings::Request>),
    /// Add, delete or test a target of notifications.
    Notify(Box<crate::notifications::Request>),
    /// Delete a secret.
    DeleteSecret {
        name: SecretName,
        /// Delete the secret even if a service uses it.
        force: bool,
    },
    /// Delete a service and stop its instances.
    Delete {
        service: ServiceName,
        /// Whether to keep its working directories and logs permanently.
        keep_data: bool,
    },
    /// Restore a deleted service.
    Restore {
        service: ServiceName,
        /// The revision to restore. Defaults to the last one.
        revision: Option<u32>,
    },
    /// Roll a service back to an earlier revision.
    RollBack {
        service: ServiceName,
        /// The revision to roll back to. Defaults to the newest healthy one that ran something different.
        revision: Option<u32>,
    },
    /// Delete volumes. Their nodes keep the data for a day.
    DeleteVolumes {
        which: WhichVolumes,
        /// Delete the data immediately, including that of matching volumes that were deleted earlier.
        now: bool,
    },
    /// Take, delete or adopt snapshots of volumes.
    Snapshots(crate::snapshots::Request),
    /// About backup targets, the keys of snapshots and backups of the cluster.
    BackupTargets(Box<crate::backups::Request>),
    /// Restore deleted volumes.
    UndeleteVolumes(WhichVolumes),
    /// Store a revision with a different number of instances.
    Scale {
        service: ServiceName,
        /// The node to scale. Required if the specification names several.
        node: Option<NodeName>,
        replicas: u32,
    },
    /// Stop all instances and keep the specification.
    Stop { service: ServiceName },
    /// Like `Stop`, and also stop the runs of a schedule that are in progress.
    StopWithRuns { service: ServiceName },
    /// Undo a stop. Also retries instances in backoff immediately.
    Start { service: ServiceName },
    /// Replace every instance, one index at a time.
    Restart { service: ServiceName },
    /// Move the instances of these services that are not where placement would put them now.
    Rebalance { services: BTreeSet<ServiceName>, dry_run: bool },
    /// Restart one instance on this node immediately.
    RestartInstance(InstanceId),
    /// Send every instance the `onChange` signal to reload its files, one index at a time.
    Reload { service: ServiceName },
    /// Suspend or resume a cron spec. Resuming also undoes a stop.
    Suspend { service: ServiceName, suspended: bool },
    /// Serve this HTML page in place of a service's routes. `None` ends the maintenance.
    SetMaintenance { service: ServiceName, page: Option<String> },
    /// Set or remove the route of the API.
    SetApiRoute(Option<narun_crdt::traffic::ApiRoute>),
    /// Set and remove labels of a node, which may be down.
    LabelNode {
        node: NodeName,
        set: BTreeMap<String, String>,
        /// The keys to remove.
        remove: BTreeSet<String>,
    },
    /// Set addresses for a node, in addition to those that it reports.
    AddressNode {
        node: NodeName,
        /// `HOST:PORT`, best first. If empty, only the node's reported addresses are used.
        addresses: Vec<String>,
    },
    /// Set the ingress ports of a node. `None` returns to those of its start options.
    SetIngress { node: NodeName, ports: Option<IngressPorts> },
    /// Start the shutdown drain: other nodes take over what they can. The response is sent once they have.
    DrainForShutdown,
    /// This node is shutting down with all its instances. Nothing more is started. The response is sent once the
    /// instances are drained.
    End,
    /// Place nothing new on a node, and move its instances elsewhere.
    DrainNode { node: NodeName },
    /// Upgrade the cluster, restart a node or power off its host.
    Upgrades(Box<crate::upgrades::UpgradeRequest>),
    /// Undo a drain.
    UncordonNode { node: NodeName },
    /// Create a ticket that admits new members.
    CreateTicket {
        /// How long the ticket is valid.
        ttl: Duration,
        /// How many members it admits.
        uses: u32,
        /// The role of those members.
        role: Role,
        /// The secret, drawn by the runtime from the system's random source because the engine's generator is
        /// predictable.
        secret: [u8; 32],
    },
    /// Revoke a ticket that this node created.
    RevokeTicket {
        /// The identifier that `ticket list` shows.
        ticket: String,
    },
    /// Create an API token.
    CreateToken(Box<NewToken>),
    /// Revoke a token on all nodes.
    RevokeToken {
        /// The identifier that `token list` shows.
        id: String,
    },
    /// Store a rule for OIDC tokens. The engine sets its creation time.
    PutTokenRule { name: ServiceName, rule: Box<TokenRule> },
    /// Delete a rule, and revoke the tokens that it has issued.
    DeleteTokenRule { name: ServiceName },
    /// Look up or name container images.
    Images(Box<crate::blobs::containers::ImageRequest>),
    /// Store a validated workflow file.
    PutWorkflow {
        name: WorkflowName,
        /// The file's content.
        text: String,
        /// The user who stores it.
        by: String,
        /// The container images of its steps.
        images: Vec<Image>,
        /// Whether the workflow's triggers are disabled. `None` keeps the current setting.
        is_paused: Option<bool>,
        /// The deployer of an imported workflow. A token with limits is itself the deployer instead.
        imported: Option<Box<narun_crdt::workflow_file::Deployer>>,
    },
    /// Disable or enable a workflow's triggers.
    PauseWorkflow { name: WorkflowName, is_paused: bool },
    /// Delete a workflow. Its runs continue.
    DeleteWorkflow { name: WorkflowName },
    /// Start a run of a workflow. The run is started even if the client does not wait for the response.
    StartWorkflow(Box<StartWorkflow>),
    /// Start a run that repeats the steps of a finished run that did not succeed.
    RetryWorkflow { before: Box<WorkflowRun>, by: Starter },
    /// Check that a run of this workflow file could be started.
    CheckWorkflow { text: String },
    /// Describe what an operation would move, stop or lose.
    Impact(Operation),
    /// Search for problems now, and list all of them.
    Problems,
    /// Report this node's latest audit entries to all members, oldest first.
    PublishAudit(Vec<AuditEntry>),
    /// A join request from a non-member, with a ticket's secret.
    Admit(Admit),
    /// A node that is treated as a non-member asks for its membership proof.
    MembershipProof {
        /// Authenticated by the connection.
        key: NodeKey,
        /// The statements that the node presents as proof of membership, not yet verified.
        shown: Vec<Signed>,
    },
    /// Return this node's own membership proof.
    Prove,
    /// Remove a member permanently.
    RemoveNode { node: NodeName, how: Departing },
    /// Remove this node from the cluster permanently.
    Leave(Departing),
    /// Return what this process knows of its own runs of a cron spec. Not part of the view, because it changes with
    /// every run and is needed only while no ledger voter is reachable.
    OwnRuns { cron: ServiceName },
    /// Find the running `deploy` step whose token has this hash.
    IdentifyStep(BlobHash),
    /// Restore or move volumes.
    Transfer(Box<crate::transfers::TransferRequest>),
    /// Explain why no node runs a job yet, as far as the nodes are the cause.
    WhyWaits(JobBody),
}

impl Request {
    /// Leaves the images of a request no say in the groups of their programs. A token without the role `admin` chooses
    /// its image, and is limited to users.
    pub(crate) fn distrust_images(&mut self) {
        match self {
            Self::Deploy(deploy) => deploy.spec.container.has_image_groups = false,
            Self::Up(up) => up.parts.iter_mut().for_each(|part| part.spec.container.has_image_groups = false),
            Self::PrepareJob(job) => job.spec.container.has_image_groups = false,
            Self::PrepareBuilds(builds) => builds.spec.container.has_image_groups = false,
            _ => {}
        }
    }

    /// Whether the request leaves the database unchanged.
    pub fn is_reading(&self) -> bool {
        match self {
            Self::ByToken { request, .. } | Self::ByUser { request, .. } => request.is_reading(),
            Self::Transfer(request) => request.is_reading(),
            Self::OwnRuns { .. }
            | Self::Authorize(_)
            | Self::IdentifyStep(_)
            | Self::Prove
            | Self::References
            // It writes nothing, and helps when the disk is full.
            | Self::CleanStore(_)
            | Self::SealFor(_)
            | Self::Exec(_)
            | Self::FindPort(_)
            | Self::PrepareOneOff(_)
            | Self::WhyWaits(_)
            | Self::StartWorkflow(_)
            | Self::RetryWorkflow { .. }
            | Self::CheckWorkflow { .. }
            | Self::Impact(_)
            | Self::Problems
            | Self::PrepareBuilds(_)
            | Self::PrepareJob(_) => true,
            Self::MembershipProof { shown, .. } => shown.is_empty(),
            Self::Deploy(deploy) => deploy.dry_run,
            Self::Release { dry_run, .. } | Self::Rebalance { dry_run, .. } => *dry_run,
            Self::Up(up) => up.dry_run,
            Self::Upgrades(request) => request.is_reading(),
            Self::Notify(request) => matches!(**request, crate::notifications::Request::Test(_)),
            Self::Images(request) => request.is_reading(),
            Self::BackupTargets(request) => matches!(**request, crate::backups::Request::Open(_) | crate::backups::Request::Configuration),
            Self::States(request) => request.is_reading(),
            Self::RollBackApp(rollback) => rollback.dry_run,
            _ => false,
        }
    }

    pub(crate) fn is_for_problems(&self) -> bool {
        matches!(self, Self::Problems) || matches!(self, Self::ByToken { request, .. } if request.is_for_problems())
    }

    /// The secret that the request stores or deletes, or prepares to store, and the services to restrict it to.
    pub(crate) fn secret(&self) -> Option<(&SecretName, Option<&BTreeSet<ServiceName>>)> {
        match self {
            Self::SealFor(new) | Self::ChangeSecret(new) => Some((&new.name, new.services.as_ref())),
            Self::PutSecret(sealed) | Self::StageSecret { sealed, .. } => {
                Some((&sealed.new.name, sealed.new.services.as_ref()))
            }
            Self::DeleteSecret { name, .. } => Some((name, None)),
            _ => None,
        }
    }

    /// Whether the request may change what the programs that use a secret get.
    pub(crate) fn changes_secret(&self) -> bool {
        matches!(
            self,
            Self::PutSecret(_) | Self::StageSecret { .. } | Self::ChangeSecret(_) | Self::DeleteSecret { .. }
        )
    }
}

/// How a member departs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Departing {
    /// Hand nothing over, even if that loses data or the ledger.
    pub force: bool,
    /// Wait until the member's jobs, runs and steps have finished.
    pub waits_for_work: bool,
    /// How long the handover may take. After that, the node stays a member.
    pub within: Duration,
}

impl Departing {
    /// The default of [`Departing::within`]. Copying blobs takes minutes over a slow link.
    pub const WITHIN: Duration = Duration::from_secs(600);

    /// A departure with the default time limit that does not wait for work.
    pub fn forced(force: bool) -> Self {
        Self { force, waits_for_work: false, within: Self::WITHIN }
    }
}

/// A request for a workflow run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartWorkflow {
    pub name: WorkflowName,
    /// The given inputs, or why a trigger could not compute them.
    pub inputs: Result<BTreeMap<String, String>, String>,
    /// The client's idempotency key.
    pub key: Option<String>,
    pub by: Starter,
    pub cause: Cause,
}

/// Who starts a workflow run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Starter {
    /// Shown as the run's owner.
    pub owner: String,
    /// The user behind the owner, who may not approve the run.
    pub person: String,
}

impl Starter {
    /// A trigger, with its description.
    pub fn trigger(what: &str) -> Self {
        Self { owner: what.to_owned(), person: what.to_owned() }
    }
}

/// Why a workflow run is started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cause {
    User,
    /// A webhook, with the commit that its delivery names.
    Webhook(Option<Box<RunCommit>>),
    /// An event, with what led to it.
    Event(Causes),
    /// A slot, decided as in 0.12.1. Once the ledger is upgraded, the engine starts scheduled runs by itself.
    Slot(Slot, Overlap),
}

/// A command to run alongside an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exec {
    pub instance: InstanceId,
    /// The ledger's record of the job, if the instance is a job.
    pub job: Option<JobBody>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Environment variables in addition to the instance's.
    pub env: Vec<(String, String)>,
    /// The terminal size, if the command gets a terminal.
    pub terminal: Option<Size>,
    /// The permissions of the caller's token, if it has one.
    pub grant: Option<Box<Grant>>,
    /// `USER` or `USER:GROUP`, instead of the instance's.
    pub user: Option<String>,
}

/// A connection to a port of an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Forward {
    pub instance: InstanceId,
    pub port: narun_core::traffic::Port,
    /// The permissions of the caller's token, if it has one.
    pub grant: Option<Box<Grant>>,
}

/// A new revision.
#[derive(Clone, Debug)]
pub struct Deploy {
    /// Validated, but `local` is not yet resolved.
    pub spec: ServiceSpec,
    /// The binaries. Each is already complete and durable in this node's store.
    pub images: Vec<Image>,
    /// How many nodes, including this one, must persist the revision before the reply. At least 1.
    pub acks: u32,
    /// How long to wait for the acknowledgements.
    pub acks_timeout: Duration,
    /// Check everything and store nothing.
    pub dry_run: bool,
    /// For a dry run, the first line of each binary that is a script, since the blob may not be uploaded yet.
    pub first_lines: BTreeMap<BlobHash, String>,
    /// Shared files to store with the revision.
    pub files: Vec<NewFile>,
    /// Start nothing.
    pub stopped: bool,
    pub rules: DeployRules,
}

/// How a deploy treats an existing service of the same name. By default, the specification replaces it as written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeployRules {
    /// The settings that the user specified. The others may be inherited from the existing service.
    pub given: Option<Given>,
    /// Refuse the deploy if the name is in use.
    pub must_be_new: bool,
    /// Accept what looks like the rename of a volume, although the new one lacks its data.
    pub allows_empty_volumes: bool,
}

/// Selects all or some of a service's volumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WhichVolumes {
    pub service: ServiceName,
    /// Only those of the instance with this index.
    pub index: Option<u32>,
    /// Only those with this name.
    pub name: Option<VolumeName>,
    /// Only those on this node.
    pub node: Option<NodeName>,
    /// Only those that the service does not use.
    pub unused: bool,
}

/// Content for a shared file. Its blob is already complete and durable in this node's store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewFile {
    pub name: FileName,
    pub hash: BlobHash,
    /// The blob's size in bytes.
    pub size: u64,
    /// Whether this is a folder, in which case the blob is its archive.
    pub is_folder: bool,
    /// Whether the source file is executable.
    pub is_executable: bool,
    /// Whether the folder's archive contains symbolic links.
    pub has_links: bool,
    /// The source file's name.
    pub original: String,
    /// The service that the file is deployed with and belongs to.
    pub service: Option<ServiceName>,
    /// The services that may mount the file; empty means all. `None` keeps the current setting.
    pub services: Option<BTreeSet<ServiceName>>,
}

/// Settings of a secret. Fields that are `None` keep their values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewSecret {
    pub name: SecretName,
    /// Free text.
    pub description: Option<String>,
    /// The services that may use the secret; empty means all.
    pub services: Option<BTreeSet<ServiceName>>,
    /// The nodes that may decrypt the secret; empty means those that need it.
    pub nodes: Option<BTreeSet<NodeName>>,
}

impl NewSecret {
    pub fn unchanged(name: SecretName) -> Self {
        Self { name, description: None, services: None, nodes: None }
    }
}

/// A secret with a new value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealedSecret {
    /// The name and settings.
    pub new: NewSecret,
    /// The version embedded in the plaintext.
    pub version: u32,
    /// The nodes that can decrypt it.
    pub readers: Vec<Reader>,
    /// The encrypted value.
    pub sealed: Vec<u8>,
}

/// A token for the API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewToken {
    /// A free-text description of the holder.
    pub holder: String,
    pub grant: Grant,
    /// The rule that issues the token, with its creation time.
    pub rule: Option<(ServiceName, narun_core::time::Wall)>,
    /// How long the token is valid.
    pub ttl: Duration,
    /// Drawn by the runtime from the system's random source.
    pub secret: [u8; 32],
}

/// A job that is to be submitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Submission {
    pub spec: ServiceSpec,
    /// The job's programs. Their blobs are on this node.
    pub images: Vec<Image>,
    /// Files that only this job mounts.
    pub files: Vec<NewFile>,
}
