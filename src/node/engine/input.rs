//! All that can happen to a node. Pure.
//!
//! A closed enum: something new that can happen is a new variant, and every match sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::references::Release;
use crate::blobs::image::Image;
use crate::blobs::inventory::Cleanup;
use crate::crdt::access::Right;
use crate::crdt::admission::{Role, Signed};
use crate::crdt::roster::Trouble;
use crate::crdt::secret::Reader;
use crate::exec::plan::ProcessEvent;
use crate::exec::terminal::Size;
use crate::ids::{
    BlobHash, FileName, InstanceId, NodeKey, NodeName, RunId, SecretName, ServiceName, VolumeId, VolumeName,
};
use crate::ledger::question::{Answer, LedgerStatus};
use crate::ledger::task::TaskBody;
use crate::spec::ServiceSpec;

/// One thing that happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// The deadline that the engine asked for has come, or the wall clock was stepped.
    Tick,
    /// From the network.
    Network(NetworkEvent),
    /// From the keeper.
    Process(ProcessEvent),
    /// From the blob store.
    Blob(BlobEvent),
    /// From other files of this host.
    Files(FilesEvent),
    /// From the encryption of secrets.
    Secret(SecretEvent),
    /// From the ledger.
    Ledger(LedgerEvent),
    /// How this node's host is, whenever that changes.
    Host(HostState),
    /// A request that changes something; its answer is an [`Effect::Reply`](super::effect::Effect::Reply) with the same number.
    Request {
        /// Chosen by the runtime, unique while the node runs.
        id: u64,
        /// What is asked for.
        request: Request,
    },
}

/// What the transport reports. Only members' messages come this way.
#[derive(Clone, Debug)]
pub enum NetworkEvent {
    /// A connection to this member stands and can carry messages.
    Connected(NodeKey),
    /// The last connection to this member broke. Evidence, not proof, that it is gone.
    Broken(NodeKey),
    /// This node dialled a member with success.
    Reached {
        /// Which one.
        node: NodeKey,
        /// The address, `HOST:PORT`: as it was given, then as it was looked up where that differs.
        addresses: Vec<String>,
    },
    /// This host can be reached at these addresses now, best first.
    Moved(Vec<String>),
    /// This member's node answered, and treats this one as a stranger.
    ShutOut(NodeKey),
    /// What a member said at its door on how this node stands: statements, not yet checked.
    Standing(Vec<Signed>),
    /// A message of a member, as it came off the wire.
    Message {
        /// Proven by the connection.
        from: NodeKey,
        /// Not yet decoded: it may be anything.
        bytes: Vec<u8>,
    },
}

/// What the blob store reports.
#[derive(Clone, Debug)]
pub enum BlobEvent {
    /// All blobs that are whole on this node's disk, at start; the oldest first.
    Holding(Vec<(BlobHash, u64)>),
    /// This blob is whole, verified and durable here. Size in bytes.
    Stored(BlobHash, u64),
    /// The same for one that a user has brought, or would have if it had not been here.
    Uploaded(BlobHash, u64),
    /// This blob is not on the disk any more: its bytes were damaged, or somebody removed them.
    Lost(BlobHash),
    /// A fetch gave up, with the reason; what was verified is kept for the next try.
    FetchFailed(BlobHash, String),
    /// The blob's executable is ready to run at `bin/<hash>`.
    Executable(BlobHash),
    /// The executable could not be made, with the reason.
    ExecutableFailed(BlobHash, String),
    /// An archive is a blob now, with its size in bytes; or cannot be, with the reason.
    ArchiveStored(RunId, Result<(BlobHash, u64), String>),
}

/// What was found out about files of this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FilesEvent {
    /// These programs were looked for, by their paths: whether each can be run.
    Programs(BTreeMap<String, bool>),
    /// There is this data of these services.
    Data(BTreeSet<(ServiceName, Data)>),
    /// It was removed, as far as that can be done.
    Removed(ServiceName, Data),
    /// There are these volumes.
    Volumes(BTreeSet<VolumeId>),
    /// This volume was deleted.
    VolumeRemoved(VolumeId),
}

/// Data of a service on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Data {
    /// The logs of all services that ever had the name.
    Logs,
    /// Working directories and volumes, with the origin of their service (see [`Revision`](crate::crdt::revision::Revision)).
    Files(u32),
}

/// The result of an [`Effect::Seal`](super::effect::Effect::Seal).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SecretEvent {
    /// The secret is encrypted.
    Sealed {
        /// Which secret.
        name: SecretName,
        /// Version of the value.
        version: u32,
        /// Who can decrypt it.
        readers: Vec<Reader>,
        /// The encrypted value.
        sealed: Vec<u8>,
    },
    /// This node could not decrypt it.
    Failed {
        /// Which secret.
        name: SecretName,
    },
}

/// How a host is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostState {
    /// All that is wrong with it.
    pub troubles: Vec<Trouble>,
    /// Why the node's database cannot be written at the moment, if it cannot: changes wait, and no others are taken.
    pub unwritable: Option<String>,
}

/// What the ledger reports.
#[derive(Clone, Debug)]
pub enum LedgerEvent {
    /// The answer to the question of this number.
    Answered {
        /// The question's number.
        id: u64,
        /// What was said.
        answer: Answer,
    },
    /// Something has changed for this node: it need not wait for its next renewal.
    News,
    /// Who votes and who leads, as a node in the group sees it: this one, or the one that was asked.
    Standing(LedgerStatus),
    /// Whether this node's disk was set back, and the others have not let it vote anew yet.
    SetBack(bool),
}

/// A request that changes something. Reading goes to the [`View`](super::view::View) instead, but for what is read too seldom to be shown.
#[derive(Clone, Debug)]
pub enum Request {
    /// Check a job, and say what the ledger needs to know of it.
    Submit(Box<Submission>),
    /// Say how a command is run beside an instance of this node.
    Exec(Box<Exec>),
    /// Say what refers to blobs.
    References,
    /// Give up the blobs of revisions.
    Release {
        /// The revisions.
        which: Release,
        /// Only say what would happen.
        dry_run: bool,
    },
    /// Remove blobs from this node, and say which are left.
    CleanStore(Cleanup),
    /// Store a new revision of a service.
    Deploy(Box<Deploy>),
    /// Store a shared file, or new content for one.
    PutFile(Box<NewFile>),
    /// Delete a shared file.
    DeleteFile {
        /// Which one.
        name: FileName,
        /// Even where a service is given it.
        force: bool,
    },
    /// Ask for which nodes a new value of a secret must be encrypted.
    SealFor(Box<NewSecret>),
    /// Store an encrypted value.
    PutSecret(Box<SealedSecret>),
    /// Change the settings of a secret, but not its value.
    ChangeSecret(Box<NewSecret>),
    /// Encrypt a secret again, for the nodes that need it now.
    RenewSecret {
        /// Which one.
        name: SecretName,
    },
    /// Have this node given a secret that it cannot decrypt, if it may.
    AskForSecret {
        /// Which one.
        name: SecretName,
    },
    /// Delete a secret.
    DeleteSecret {
        /// Which one.
        name: SecretName,
        /// Even where a service is given it.
        force: bool,
    },
    /// Forget a service, and stop its instances.
    Delete {
        /// Which one.
        service: ServiceName,
        /// Whether its working directories and logs stay for good.
        keep_data: bool,
    },
    /// Bring back a service that was deleted.
    Restore {
        /// Which one.
        service: ServiceName,
        /// The number of the revision to take; none: the last one.
        revision: Option<u32>,
    },
    /// Go back to an earlier revision of a service.
    RollBack {
        /// Which service.
        service: ServiceName,
        /// The number of the revision; none: the newest that ran something else.
        revision: Option<u32>,
    },
    /// Delete volumes, with what is in them.
    DeleteVolumes(WhichVolumes),
    /// Store a revision with other numbers of instances.
    Scale {
        /// Which one.
        service: ServiceName,
        /// On which node; needed where the specification names several.
        node: Option<NodeName>,
        /// How many.
        replicas: u32,
    },
    /// Stop all instances and keep the specification.
    Stop {
        /// Which one.
        service: ServiceName,
    },
    /// Undo a stop; also tries at once what waits after failures.
    Start {
        /// Which one.
        service: ServiceName,
    },
    /// Replace every instance, one index at a time.
    Restart {
        /// Which one.
        service: ServiceName,
    },
    /// Have one instance of this node start anew, now.
    RestartInstance(InstanceId),
    /// Tell every instance by the signal of `onChange` to read its files again, one index at a time.
    Reload {
        /// Which one.
        service: ServiceName,
    },
    /// Fire no slot of a cron spec for now, or fire them again; that also undoes a stop.
    Suspend {
        /// Which one.
        service: ServiceName,
        /// Whether from now on no slot is fired.
        suspended: bool,
    },
    /// Set and remove labels of a node, which may be down.
    LabelNode {
        /// Which one.
        node: NodeName,
        /// Values by key.
        set: BTreeMap<String, String>,
        /// Keys.
        remove: BTreeSet<String>,
    },
    /// Say where a node can be reached, beside what it reports itself.
    AddressNode {
        /// Which one.
        node: NodeName,
        /// `HOST:PORT`, best first; none: only where it says itself.
        addresses: Vec<String>,
    },
    /// This node is about to end: have others take over what they can. Answered once they have.
    StepAside,
    /// This node ends, and with it all that it runs: nothing is started any more.
    End,
    /// Give a node nothing new, and move away what it runs.
    DrainNode {
        /// Which one.
        node: NodeName,
    },
    /// Undo that.
    UncordonNode {
        /// Which one.
        node: NodeName,
    },
    /// Make a ticket that admits new members.
    CreateTicket {
        /// How long it is good for.
        ttl: Duration,
        /// How many members it admits.
        uses: u32,
        /// What they are there for.
        role: Role,
        /// The secret, drawn by the runtime from the system's source: the engine's own randomness can be foretold.
        secret: [u8; 32],
    },
    /// Make a ticket of this node worthless.
    RevokeTicket {
        /// The identifier that `ticket list` shows.
        ticket: String,
    },
    /// Make a token for the API.
    CreateToken(Box<NewToken>),
    /// Make a token worthless, on all nodes.
    RevokeToken {
        /// The identifier that `token list` shows.
        id: String,
    },
    /// Store the file of a workflow, which was checked.
    PutWorkflow {
        /// Its name.
        name: ServiceName,
        /// The file.
        text: String,
        /// Who does so.
        by: String,
        /// Whether nothing but people begins its runs; none: as it is.
        is_paused: Option<bool>,
    },
    /// Delete a workflow. Its runs go on.
    DeleteWorkflow {
        /// Its name.
        name: ServiceName,
    },
    /// Write down that somebody has changed something.
    NoteDeed(Box<NewDeed>),
    /// A stranger at the door asks to become a member, with a ticket's secret.
    Admit(Admit),
    /// A stranger at the door asks why it is one.
    Standing {
        /// Proven by the connection.
        key: NodeKey,
        /// What it says shows that it is none; not checked yet.
        shown: Vec<Signed>,
    },
    /// Show from what this node's own membership follows.
    Prove,
    /// Take a member's membership away, for good.
    RemoveNode {
        /// Which one.
        node: NodeName,
        /// Even where the ledger may be lost with its vote.
        force: bool,
    },
    /// Take this node out of the cluster, for good.
    Leave {
        /// Even where the ledger may be lost with its vote.
        force: bool,
    },
    /// Tell what this process knows of its own runs of a cron spec. It changes with every run, and is wanted only while no voter of the
    /// ledger can be reached.
    OwnRuns {
        /// Which one.
        cron: ServiceName,
    },
    /// Say why no node runs a job yet, as far as the nodes themselves are the reason.
    WhyWaits(TaskBody),
}

impl Request {
    /// Whether it changes nothing on the disk.
    pub fn is_reading(&self) -> bool {
        match self {
            Self::OwnRuns { .. }
            | Self::Prove
            | Self::References
            // It writes nothing, and helps when the disk is full.
            | Self::CleanStore(_)
            | Self::SealFor(_)
            | Self::Exec(_)
            | Self::WhyWaits(_)
            | Self::Submit(_) => true,
            Self::Standing { shown, .. } => shown.is_empty(),
            Self::Deploy(deploy) => deploy.dry_run,
            Self::Release { dry_run, .. } => *dry_run,
            _ => false,
        }
    }
}

/// A command that somebody runs beside an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exec {
    /// Which instance.
    pub instance: InstanceId,
    /// What the ledger has of the job, if it is one.
    pub job: Option<TaskBody>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Variables beside those of the instance.
    pub env: Vec<(String, String)>,
    /// The size of its terminal, if it gets one.
    pub terminal: Option<Size>,
}

/// A new revision.
#[derive(Clone, Debug)]
pub struct Deploy {
    /// Checked; `local` not yet resolved.
    pub spec: ServiceSpec,
    /// The binaries; every one is already whole and durable in this node's store.
    pub images: Vec<Image>,
    /// On how many nodes' disks the revision must be before the reply, this one counted; 1 or more.
    pub acks: u32,
    /// How long to wait for those.
    pub acks_timeout: Duration,
    /// Check everything and store nothing.
    pub dry_run: bool,
    /// For a dry run, the first lines of those binaries that are scripts: they need not be here yet.
    pub first_lines: BTreeMap<BlobHash, String>,
    /// Shared files that are stored with it.
    pub files: Vec<NewFile>,
    /// Start nothing.
    pub stopped: bool,
}

/// Volumes of a service: all, or those that are meant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WhichVolumes {
    /// Which service.
    pub service: ServiceName,
    /// Of the instance with this index.
    pub index: Option<u32>,
    /// With this name.
    pub name: Option<VolumeName>,
    /// On this node.
    pub node: Option<NodeName>,
    /// Only those that their service does not want.
    pub unused: bool,
}

/// Content for a shared file; its blob is whole and durable in this node's store already.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewFile {
    /// What it is to be called.
    pub name: FileName,
    /// Its blob.
    pub hash: BlobHash,
    /// The size of that, in bytes.
    pub size: u64,
    /// Whether it is a folder, and the blob its archive.
    pub is_folder: bool,
    /// Whether the file can be executed where it comes from.
    pub is_executable: bool,
    /// What it is called there.
    pub original: String,
    /// The service that it is deployed with, and for.
    pub service: Option<ServiceName>,
    /// The services that may mount it, empty: all; none: as before.
    pub services: Option<BTreeSet<ServiceName>>,
}

/// Settings of a secret. Those that are none keep their values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewSecret {
    /// Its name.
    pub name: SecretName,
    /// Free text.
    pub description: Option<String>,
    /// Services that may use it; empty: all.
    pub services: Option<BTreeSet<ServiceName>>,
    /// Nodes that may decrypt it; empty: those that need it.
    pub nodes: Option<BTreeSet<NodeName>>,
}

/// A secret with a new value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealedSecret {
    /// Its name and settings.
    pub new: NewSecret,
    /// The version in the plain text.
    pub version: u32,
    /// Who can decrypt it.
    pub readers: Vec<Reader>,
    /// The encrypted value.
    pub sealed: Vec<u8>,
}

/// A token for the API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewToken {
    /// Whom it is for, in words.
    pub holder: String,
    /// What its holder may do.
    pub right: Right,
    /// As which users its holder may run programs.
    pub run_as: BTreeSet<String>,
    /// How long it is good for.
    pub ttl: Duration,
    /// Drawn by the runtime from the system's source.
    pub secret: [u8; 32],
}

/// A change that somebody has made through this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewDeed {
    /// Who.
    pub who: String,
    /// From where; nothing: this host.
    pub from: String,
    /// What was done.
    pub action: String,
    /// To what.
    pub subject: String,
}

/// Who asks to become a member.
#[derive(Clone, Debug)]
pub struct Admit {
    /// Proven by the connection.
    pub key: NodeKey,
    /// The name that it wants.
    pub name: NodeName,
    /// Where it can be reached.
    pub addresses: Vec<String>,
    /// What stood in its ticket.
    pub secret: [u8; 32],
}

/// A job that is to be submitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Submission {
    /// What it runs.
    pub spec: ServiceSpec,
    /// Its programs; their blobs are on this node.
    pub images: Vec<Image>,
    /// Files that only this job mounts.
    pub files: Vec<NewFile>,
}
