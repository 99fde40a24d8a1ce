//! All that a node can do to the world. Pure.
//!
//! A closed enum again, and beside it the [`Turn`], which makes *persist, then act* a type: gated effects can only be taken
//! out of a [`Pending`] by showing the proof, made by the disk alone, that its changes are durable.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::references::{Reference, Referred};
use crate::blobs::inventory::Inventory;
use crate::blobs::plan::{Sweep, Urgency};
use crate::crdt::admission::{Peer, Signed};
use crate::crdt::secret::{Reader, Sealing};
use crate::crdt::trust::Gone;
use crate::exec::plan::{LaunchPlan, PortProbe};
use crate::ids::{BlobHash, NodeKey, NodeName, RunId, ServiceName, VolumeId};
use crate::ledger::leader::Wants;
use crate::ledger::question::Question;
use crate::ledger::task::NewTask;
use crate::ledger::voters::Candidate;
use crate::time::{Mono, Wall};

use super::input::Data;
use super::view::OwnRun;

/// One thing to do.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Send a message to a member; it may be lost.
    Send {
        /// Whom to.
        to: NodeKey,
        /// The encoded message.
        bytes: Vec<u8>,
    },
    /// These are all the members: let their connections in, keep connections to them, refuse and cut everybody else.
    Members(Vec<Arc<Peer>>),
    /// Answer the request of this number.
    Reply {
        /// The request's number.
        id: u64,
        /// The answer.
        response: Result<Response, Refusal>,
    },
    /// Start a process.
    Launch(Box<LaunchPlan>),
    /// Find out whether a process could be started; its plan has a [`check`](LaunchPlan::check).
    Check(Box<LaunchPlan>),
    /// Ask a running program whether it is well.
    Probe(PortProbe),
    /// Send a signal to the first process of a run.
    Signal {
        /// Which run.
        run: RunId,
        /// The signal's number, signal(7).
        signal: i32,
        /// What its log is to say about that.
        why: Option<String>,
    },
    /// End every process of a run at once (SIGKILL to the whole tree).
    Kill {
        /// Which run.
        run: RunId,
    },
    /// The exit of this run is durably known: the keeper may forget it.
    Acknowledge {
        /// Which run.
        run: RunId,
    },
    /// Close the listening sockets of all services but these.
    KeepSockets {
        /// Which services.
        services: Vec<ServiceName>,
    },
    /// The lease of a run goes on until then.
    Extend {
        /// Which run.
        run: RunId,
        /// By the boot clock.
        until: Mono,
    },
    /// Fetch a blob from one of these members, or several at once.
    Fetch {
        /// Which blob.
        hash: BlobHash,
        /// Its size in bytes, as the revision says.
        size: u64,
        /// Who holds it.
        from: Vec<NodeKey>,
        /// Whether anything waits for it.
        urgency: Urgency,
    },
    /// End the fetch of a blob that nothing refers to any more.
    CancelFetch(BlobHash),
    /// Make `bin/<hash>` out of a blob that is whole.
    MakeExecutable(BlobHash),
    /// Remove what this node does not need any more.
    Sweep(BlobHash, Sweep),
    /// Make a blob of the archive that an attempt has left in this working directory.
    StoreArchive(RunId, PathBuf),
    /// Find out which of these programs the host has, by their paths.
    LookFor(BTreeSet<String>),
    /// Find out for which services there is data.
    ListData,
    /// Remove data of a service that was deleted.
    RemoveData(ServiceName, Data),
    /// Find out which volumes there are.
    ListVolumes,
    /// Delete a volume.
    RemoveVolume(VolumeId),
    /// Encrypt a secret again, for other nodes.
    Seal(Box<Sealing>),
    /// Ask the ledger; every question gets one answer, if only that it is not known.
    AskLedger {
        /// Handed back with the answer.
        id: u64,
        /// What.
        question: Question,
    },
    /// Who is wanted for which lease of the ledger, should this node lead it.
    Wants(Arc<Wants>),
    /// All members and how they fare, for the choice of who votes.
    Candidates(Arc<[Candidate]>),
    /// Members know a life of this node that its disk has forgotten: the ledger's memory is that old as well.
    SetBack,
    /// Ask a member, at its door, why it does not let this node in, and show it what says that this is a member.
    AskStanding(NodeKey, Vec<Signed>),
    /// This node is no member any more, and that is written down: end its instances and itself.
    End(Gone),
}

/// The answer to a request that was carried out.
#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    /// What this node stores after a cleanup.
    Inventory {
        /// What is left.
        inventory: Inventory,
        /// Bytes that are removed.
        freed: u64,
    },
    /// All blobs that the cluster keeps.
    References(BTreeMap<BlobHash, Referred>),
    /// Revisions were released, or would be.
    Released {
        /// Those revisions.
        references: BTreeSet<Reference>,
        /// The blobs that only they referred to.
        blobs: BTreeSet<BlobHash>,
    },
    /// A revision was stored, or nothing had to be changed.
    Revised {
        /// The number of the current revision.
        revision: u32,
        /// False where what was asked for was so already.
        changed: bool,
    },
    /// It would be stored: the answer to a dry run.
    Checked {
        /// The number that the revision would have, or has.
        revision: u32,
        /// False where what was asked for is so already.
        changed: bool,
        /// What nodes that would run it say against that.
        obstacles: Vec<Obstacle>,
    },
    /// The job is good: what the ledger is to be given.
    ToSubmit(Box<NewTask>),
    /// How the command is to be run.
    ToRun(Box<LaunchPlan>),
    /// Why no node can run the job; none: some can.
    Waits(Option<String>),
    /// The content stands under its name.
    FileStored {
        /// False where it did before.
        changed: bool,
    },
    /// The nodes for which a secret must be encrypted.
    ToSeal {
        /// The next version.
        version: u32,
        /// The nodes with their public keys.
        readers: Vec<(Reader, String)>,
        /// The present version and its encrypted value, if this node can decrypt it.
        current: Option<(u32, Vec<u8>)>,
    },
    /// The secret is stored.
    SecretStored {
        /// Its version.
        version: u32,
    },
    /// The secret will be encrypted again.
    SecretRenewed {
        /// What `sealing` will be in the view when this is done.
        sealing: u32,
    },
    /// The service, file or secret is gone.
    Deleted {
        /// False where there was none.
        existed: bool,
    },
    /// These volumes are given up; their nodes delete them.
    VolumesDeleted(Vec<(NodeName, VolumeId)>),
    /// The node's labels are asked for.
    Labelled {
        /// All that it has with them.
        labels: BTreeMap<String, String>,
        /// False where nothing had to be changed.
        changed: bool,
    },
    /// The node is drained, or is not any more.
    NodeSet {
        /// False where it was so already.
        changed: bool,
    },
    /// The ticket stands.
    Ticket(crate::crdt::ticket::Ticket),
    /// The token is good.
    TokenMade {
        /// Until when.
        expires: Wall,
    },
    /// The instance starts anew.
    Restarting,
    /// The change will be told to all members.
    Noted,
    /// The ticket or token is worthless now.
    Revoked,
    /// The stranger is a member now: what it needs to know.
    Admitted(Box<crate::crdt::admission::Welcome>),
    /// The node is no member any more.
    Removed {
        /// False where it was none before either.
        existed: bool,
    },
    /// This node is no member any more, and another one knows.
    Left,
    /// The statements that show a node how it stands.
    Standing(Vec<Signed>),
    /// What this process knows of its own runs.
    OwnRuns(Vec<OwnRun>),
}

/// Why a node could not start a specification.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Obstacle {
    /// Its name.
    pub node: String,
    /// For people.
    pub reason: String,
}

/// Why a request was not carried out; nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// For programs.
    pub code: RefusalCode,
    /// For people: names the thing.
    pub message: String,
    /// What to do about it, where people stumble.
    pub hint: Option<String>,
}

impl Refusal {
    /// A refusal without a hint.
    pub fn new(code: RefusalCode, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string(), hint: None }
    }

    /// The same with a hint.
    #[must_use]
    pub fn hint(mut self, hint: impl fmt::Display) -> Self {
        self.hint = Some(hint.to_string());
        self
    }
}

/// The kinds of refusal: stable words of the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalCode {
    /// There is no such thing.
    NotFound,
    /// It clashes with something that is there.
    Conflict,
    /// It is not well-formed, or asks for what cannot be.
    Invalid,
    /// A named limit is reached.
    Limit,
    /// The asker may not.
    NotAllowed,
    /// It is not known who asks.
    NoToken,
    /// It was done here, but not confirmed by as many nodes as asked within the time.
    TimedOut,
    /// It cannot be done right now.
    Unavailable,
}

impl RefusalCode {
    /// The word in the API's errors.
    pub fn word(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::Invalid => "invalid",
            Self::Limit => "limit",
            Self::NotAllowed => "not_allowed",
            Self::NoToken => "no_token",
            Self::TimedOut => "timed_out",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The tables on disk that hold an engine's state. The numbers stand in the disk format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Table {
    /// Single values: boot counter, cluster, own name.
    Meta,
    /// Catalog documents by their key.
    Catalog,
    /// Tombstones that were forgotten, by document key.
    Forgotten,
    /// Roster records by (node, subject).
    Roster,
    /// Tickets that this node made.
    Tickets,
}

impl Table {
    /// Every table.
    pub const ALL: [Table; 5] = [Table::Meta, Table::Catalog, Table::Forgotten, Table::Roster, Table::Tickets];

    /// Its name in the database.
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
    /// Where.
    pub table: Table,
    /// Which row.
    pub key: Vec<u8>,
    /// What stands there from now on; none: the row is removed.
    pub value: Option<Vec<u8>>,
}

/// What came out of a batch of inputs.
#[derive(Debug, Default)]
pub struct Turn {
    /// To do at once: nothing here says anything that a crash could make untrue.
    pub now: Vec<Effect>,
    /// To write, and what may be done only after that.
    pub pending: Pending,
}

/// Changes to be made durable, and the effects that wait for it.
#[derive(Debug, Default)]
pub struct Pending {
    changes: Vec<Change>,
    effects: Vec<Effect>,
}

/// Proof that a batch of changes is durable. Only a disk makes one.
#[derive(Debug)]
pub struct Committed(());

impl Committed {
    /// For implementations of [`Disk`](crate::node::shells::Disk) only: calling this *is* the promise.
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

    /// The changes, to hand to the disk; a second call gives none.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// The requests whose answers wait.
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
