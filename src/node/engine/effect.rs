//! Every effect that a node can have on the world. Pure.
//!
//! A closed enum, plus the [`Turn`], which encodes *persist, then act* in a type: gated effects can be taken out of a
//! [`Pending`] only with proof that its changes are durable, and only the disk creates that proof.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use narun_blobs_core::inventory::Inventory;
use narun_blobs_core::plan::{Sweep, Urgency};
use narun_core::ids::{BlobHash, InstanceId, NodeKey, NodeName, RunId, ServiceName, VolumeId, WorkflowRunId};
use narun_core::inspection::Inspection;
use narun_core::network::Directory;
use narun_core::plan::{LaunchPlan, PortProbe};
use narun_core::time::{Mono, Wall};
use narun_core::traffic;
use narun_crdt::access::Token;
use narun_crdt::admission::{Peer, Signed};
use narun_crdt::certificate::Settings;
use narun_crdt::certificate::task::Task;
use narun_crdt::secret::SecretPin;
use narun_crdt::secret::{Reader, Sealing};
use narun_crdt::trust::Gone;
use narun_ledger_core::job::NewJob;
use narun_ledger_core::leader::Wants;
use narun_ledger_core::question::Question;
use narun_ledger_core::voters::Candidate;
use narun_spec::ServiceSpec;

use crate::blobs::references::{Reference, Referred};
use crate::certificates::ForProxy;
use crate::impact::Consequence;
use crate::input::Data;
use crate::services::rebalance::Rebalanced;
use crate::view::{OwnRun, Problem};
pub(crate) use narun_core::refusal::Refusal;

/// An action for the runtime to carry out.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Unpack snapshots for a restore or a move.
    Stage(crate::transfers::StagingTask),
    /// Send a message to a member. The message may be lost.
    Send {
        to: NodeKey,
        /// The encoded message.
        bytes: Vec<u8>,
    },
    /// Set the full member list: accept connections from these nodes, and reject and close all others.
    Members(Vec<Arc<Peer>>),
    /// Set the members to stay connected to. `None`, the default, means all.
    Connections(Option<BTreeSet<NodeKey>>),
    /// Respond to a request.
    Reply { id: u64, response: Result<Response, Refusal> },
    /// Pass this number back in an [`Input::Synced`](crate::input::Input::Synced).
    Synced(u64),
    /// Start a process.
    Launch(Box<LaunchPlan>),
    /// Prepare the process of a run that is not claimed yet. Only a [`Launch`](Self::Launch) executes its program.
    Prepare {
        plan: Box<LaunchPlan>,
        /// When the keeper discards the process, on the boot clock.
        until: Mono,
    },
    /// Discard the prepared process of an instance.
    Discard { instance: InstanceId },
    /// Check whether a process could be started. The plan has a [`check`](LaunchPlan::check).
    Check(Box<LaunchPlan>),
    /// Probe the health of a running program.
    Probe(PortProbe),
    /// Report a run as alive if its first process has not exited.
    CheckAlive { run: RunId, pid: u32 },
    /// Find out what a running program occupies.
    Inspect(Inspection),
    /// Send a signal to the first process of a run.
    Signal {
        run: RunId,
        /// The signal's number, signal(7).
        signal: i32,
        /// The reason to write to the run's log.
        why: Option<String>,
    },
    /// Kill every process of a run immediately (SIGKILL to the whole tree).
    Kill { run: RunId },
    /// Let the keeper forget a run, because its exit is durably recorded.
    Acknowledge { run: RunId },
    /// Close the listening sockets of all services except these.
    KeepSockets { services: Vec<ServiceName> },
    /// Set the names that resolve in the own networks of instances.
    Names(Arc<Directory>),
    /// Extend the lease of a run.
    Extend {
        run: RunId,
        /// The new expiry time, on the boot clock.
        until: Mono,
    },
    /// Direct the runs of this node's proxy.
    Proxy(ProxyControl),
    /// Fetch a blob from one or more of these members.
    Fetch {
        hash: BlobHash,
        /// Size in bytes, according to the revision.
        size: u64,
        /// The members that hold the blob.
        from: Vec<NodeKey>,
        /// Whether anything is waiting for the blob.
        urgency: Urgency,
    },
    /// Cancel the fetch of a blob that is no longer referenced.
    CancelFetch(BlobHash),
    /// Create `bin/<hash>` from a complete blob.
    MakeExecutable(BlobHash),
    /// Remove a blob or executable that this node no longer needs.
    Sweep(BlobHash, Sweep),
    /// Store as a blob the archive that an attempt left in this working directory.
    StoreArchive(RunId, PathBuf, &'static str),
    /// Store this directory, which a build has left, as a release.
    StoreBuild(RunId, PathBuf),
    /// Check which of these program paths exist on the host.
    LookFor(BTreeSet<String>),
    /// Read the last lines of a run from an instance's log.
    ReadLastLines { log: InstanceId, run: RunId },
    /// List the services that have data on this node.
    ListData,
    /// Remove data of a deleted service.
    RemoveData(ServiceName, Data),
    /// Remove the logs of jobs that the ledger has forgotten.
    RemoveJobLogs(BTreeSet<ServiceName>),
    /// List the volumes on this node.
    ListVolumes,
    /// Change volumes, and then list them.
    ChangeVolumes(Vec<(VolumeId, VolumeChange)>),
    /// Re-encrypt a secret for a different set of nodes.
    Seal(Box<Sealing>),
    /// Carry out a task for a certificate. Every task has exactly one outcome.
    Certify { id: u64, task: Box<Task> },
    /// Work on a snapshot of volumes.
    Snapshots(crate::snapshots::task::Task),
    /// Does a step of a backup of the cluster. One [`Input::Backup`](crate::input::Input::Backup) follows.
    Backup(Box<crate::backups::task::Task>),
    /// Send a notification. Every attempt has exactly one outcome.
    Notify { id: u64, delivery: Box<narun_crdt::notification::Delivery> },
    /// Test or replace this node's binary, restart its process, or power off its host.
    Upgrade(Box<crate::upgrades::task::Task>),
    /// Send a request to the ledger. Every request gets exactly one response, which may be that the outcome is unknown.
    AskLedger {
        /// Returned with the response.
        id: u64,
        question: Question,
    },
    /// The preferred holders of each lease, used if this node leads the ledger.
    Wants(Arc<Wants>),
    /// All members and their health, for choosing the voters.
    Candidates(Arc<[Candidate]>),
    /// Members know of a boot of this node that its disk has no record of, so the ledger's storage was rolled back too.
    RolledBack,
    /// Ask a member's join server why it rejects this node, and present this node's membership proof.
    RequestMembershipProof(NodeKey, Vec<Signed>),
    /// This node's removal is persisted: stop its instances and exit.
    End(Gone),
}

/// An action on the control sockets of the proxy. Every connected run gets the newest keys and the newest table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProxyControl {
    /// Stay connected to the control socket of a run.
    Connect(RunId, PathBuf),
    /// The run has exited.
    Disconnect(RunId),
    Keys(Arc<ForProxy>),
    /// Keep exactly these bundles in this directory.
    Bundles(PathBuf, Arc<crate::traffic::files::Bundles>),
    Table(Arc<traffic::Table>),
}

/// A change to the folder of a volume. A deleted volume is identified by the time of its deletion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeChange {
    /// Delete the volume permanently.
    Remove,
    /// Delete the volume, but keep its data.
    SetAside(Wall),
    /// Put a deleted volume back.
    Restore(Wall),
    /// Delete the data of a deleted volume.
    Purge(Wall),
    /// Turn the staged data of a restore or a move into the volume.
    Install,
    /// Give the volume this ID.
    Rename(VolumeId),
    /// Create the volume for a run that has its data at this path of its writable layer.
    Reserve(String),
}

/// The response to a successful request.
#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    AppDeleted {
        existed: bool,
        kept_data: bool,
    },
    /// Restores, moves and failovers.
    Transfers(Vec<crate::transfers::TransferView>),
    /// How a deploy gets its release for each platform.
    Builds(Vec<crate::services::releases::Build>),
    /// What this node stores after a cleanup.
    Inventory {
        /// The remaining blobs.
        inventory: Inventory,
        /// Bytes removed.
        freed: u64,
    },
    /// All blobs that the cluster keeps.
    References(BTreeMap<BlobHash, Referred>),
    /// Revisions were released, or would be.
    Released {
        references: BTreeSet<Reference>,
        /// The blobs that only those revisions referred to.
        blobs: BTreeSet<BlobHash>,
    },
    Images(crate::blobs::containers::ImageResponse),
    States(crate::states::StateResponse),
    /// A revision was stored, or no change was needed.
    Revised {
        /// The number of the current revision.
        revision: u32,
        /// False if the service was already as requested.
        changed: bool,
    },
    /// A revision of an app was stored, or would be, or no change was needed.
    AppRevised(Box<crate::apps::AppRevised>),
    /// The response to a successful dry run.
    Checked {
        /// The number that the revision would have, or already has.
        revision: u32,
        /// False if the service is already as requested.
        changed: bool,
        /// Why the nodes that would run the revision could not start it.
        obstacles: Vec<Obstacle>,
        /// The specification that would be stored, including inherited settings.
        spec: Box<ServiceSpec>,
        /// Inherited or overridden settings that the user might not expect.
        notes: Vec<String>,
    },
    /// What a rebalance moves, or would move, for each service.
    Rebalanced(Vec<Rebalanced>),
    /// The job is valid. Holds what to submit to the ledger.
    JobPrepared(Box<NewJob>),
    /// How to run the command.
    ToRun(Box<LaunchPlan>),
    /// Where a port accepts connections.
    Listener(Listener),
    /// Why no node can run the job, or `None` if some node can.
    Waits(Option<String>),
    /// The shared file is stored.
    FileStored {
        /// False if it already had this content.
        changed: bool,
    },
    /// The nodes for which a secret must be encrypted.
    ToSeal {
        /// The next version.
        version: u32,
        /// The nodes with their public keys.
        readers: Vec<(Reader, String)>,
        /// The current version and its encrypted value, if this node can decrypt it.
        current: Option<(u32, Vec<u8>)>,
        /// The pending values that this node can decrypt.
        staged: Vec<(SecretPin, Vec<u8>)>,
    },
    /// The pin of the value, or `None` if it has become current.
    SecretStaged(Option<SecretPin>),
    /// The secret is stored.
    SecretStored {
        version: u32,
    },
    /// The secret will be re-encrypted.
    SecretRenewed {
        /// The value of `sealing` in the view once that is done.
        sealing: u32,
    },
    /// The service, file or secret is deleted.
    Deleted {
        /// False if it did not exist.
        existed: bool,
    },
    /// The nodes of these volumes delete or restore them, as requested.
    VolumesChanged(Vec<(NodeName, VolumeId)>),
    /// Nodes were asked for these snapshots.
    SnapshotsOrdered(Vec<crate::snapshots::Ordered>),
    /// This many snapshots were deleted or adopted.
    SnapshotsChanged(usize),
    BackupTargets(crate::backups::Response),
    /// The ledger has accepted this workflow run, now or for an earlier request with the same ID.
    WorkflowStarted(WorkflowRunId),
    /// A run of the workflow could be started.
    WorkflowChecked,
    /// The token of a `deploy` step, with its ID for [`Request::ByToken`](crate::input::Request::ByToken) and its name
    /// in the audit log.
    StepIdentified {
        id: String,
        who: String,
        token: Box<Token>,
    },
    /// What an operation would move, stop or lose.
    Impact(Vec<Consequence>),
    /// The current problems.
    Problems(Vec<Problem>),
    /// The label change is recorded.
    Labelled {
        /// All of the node's labels after the change.
        labels: BTreeMap<String, String>,
        /// False if no change was needed.
        changed: bool,
    },
    /// The node's settings are updated.
    NodeSet {
        /// False if no change was needed.
        changed: bool,
    },
    /// The maintenance page or the API's route is stored.
    TrafficSet {
        changed: bool,
    },
    /// The ACME settings after a change.
    AcmeSettings(Box<Settings>),
    /// The issuer will order a new certificate.
    RenewalRequested,
    /// The message with which to test a target of notifications.
    TestMessage(Box<narun_crdt::notification::Delivery>),
    Upgrades(crate::upgrades::UpgradeResponse),
    /// The ticket was created.
    Ticket(narun_crdt::ticket::Ticket),
    /// The token was created.
    TokenMade {
        expires: Wall,
    },
    /// The instance is restarting.
    Restarting,
    /// The audit entries will be sent to all members.
    Noted,
    /// The token may do what it intends.
    Authorized,
    /// The token rule is stored.
    RuleStored {
        changed: bool,
    },
    /// The ticket or token is revoked.
    Revoked,
    /// The joining node was admitted. Holds what it needs to start.
    Admitted(Box<narun_crdt::admission::Welcome>),
    /// The node was removed from the cluster.
    Removed {
        /// False if it was not a member.
        existed: bool,
    },
    /// This node has left the cluster, and another member has confirmed it.
    Left,
    /// The signed statements that prove a node's admission or removal.
    MembershipProof(Vec<Signed>),
    /// What this process knows of its own runs.
    OwnRuns(Vec<OwnRun>),
}

/// Why a node could not start a specification.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Obstacle {
    /// The node's name.
    pub node: String,
    /// A human-readable reason.
    pub reason: String,
}

/// The tables on disk that hold the engine's state. The numbers are part of the disk format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Table {
    /// Single values: boot counter, cluster, own name.
    Meta,
    /// Catalog documents by their key.
    Catalog,
    /// Purged tombstones, by document key.
    Forgotten,
    /// Roster records by (node, subject).
    Roster,
    /// Tickets that this node created.
    Tickets,
}

impl Table {
    /// Every table.
    pub const ALL: [Table; 5] = [Table::Meta, Table::Catalog, Table::Forgotten, Table::Roster, Table::Tickets];

    /// The table's name in the database.
    pub fn name(self) -> &'static str {
        match self {
            Table::Meta => "meta",
            Table::Catalog => "catalog",
            Table::Forgotten => "forgotten",
            Table::Roster => "roster",
            Table::Tickets => "tickets",
        }
    }
}

/// One write to the disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub table: Table,
    pub key: Vec<u8>,
    /// The new value, or `None` to remove the row.
    pub value: Option<Vec<u8>>,
}

/// The result of a batch of inputs.
#[derive(Debug, Default)]
pub struct Turn {
    /// Effects to carry out immediately. None of them promises anything that a crash could undo.
    pub now: Vec<Effect>,
    /// The changes to write, and the effects that must wait until they are durable.
    pub pending: Pending,
}

/// Changes to be made durable, and the effects that wait for it.
#[derive(Debug, Default)]
pub struct Pending {
    changes: Vec<Change>,
    effects: Vec<Effect>,
}

/// Proof that a batch of changes is durable. Only a disk creates one.
#[derive(Debug)]
pub struct Committed(());

impl Committed {
    /// For implementations of `Disk` only: calling this *is* the promise.
    pub fn after_sync() -> Self {
        Self(())
    }
}

impl Pending {
    /// Changes with the effects that wait for them.
    pub fn new(changes: Vec<Change>, effects: Vec<Effect>) -> Self {
        Self { changes, effects }
    }

    /// Whether there is nothing to write and nothing to do.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.effects.is_empty()
    }

    /// Takes the changes to write. A second call returns none.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// The IDs of the requests whose responses are pending.
    pub fn asked(&self) -> impl Iterator<Item = u64> {
        self.effects.iter().filter_map(|effect| match effect {
            Effect::Reply { id, .. } => Some(*id),
            _ => None,
        })
    }

    /// The effects, once the changes are durable.
    pub fn release(self, _proof: &Committed) -> Vec<Effect> {
        assert!(self.changes.is_empty(), "effects released before their changes were handed to the disk");
        self.effects
    }
}

/// A port of a run on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listener {
    /// The address at which the node reaches it.
    pub address: std::net::SocketAddr,
    /// A process in the run's own network, where the program may listen on the loopback interface only.
    pub inside: Option<u32>,
}
