//! The small traits through which the runtime connects the pure engine to the outside world.
//!
//! On a real host they are libp2p, redb, the keeper, the blob store and the system clock; in `tests/netsim/` they are
//! simulated. No call blocks: results arrive as an [`Input`](super::engine::input::Input) through the sender that the
//! shell was created with, or as a confirmation from the disk.

use std::collections::BTreeSet;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use crate::blobs::plan::{Sweep, Urgency};
use crate::crdt::admission::{Peer, Signed};
use crate::crdt::secret::Sealing;
use crate::exec::plan::{LaunchPlan, PortProbe};
use crate::ids::{BlobHash, NodeKey, RunId, ServiceName, VolumeId};
use crate::ledger::leader::Wants;
use crate::ledger::question::Question;
use crate::ledger::voters::Candidate;
use crate::time::{Mono, Now};

use super::engine::effect::{Change, Committed};
use super::engine::input::Data;

/// Carries messages between members.
pub trait Network {
    /// Sends one message. It may be lost, and is dropped if the queue to that member is full.
    fn send(&mut self, to: NodeKey, bytes: Vec<u8>);
    /// Sets the members. All other nodes are rejected and disconnected.
    fn members(&mut self, members: Vec<Arc<Peer>>);
    /// Asks a member's join server why it treats this node as a non-member, and presents these statements. Any response
    /// arrives as a `NetworkEvent`.
    fn ask_standing(&mut self, member: NodeKey, shown: Vec<Signed>);
}

/// Makes changes durable, in the order given.
pub trait Disk {
    /// Submits one batch, which is written atomically.
    fn commit(&mut self, changes: Vec<Change>);
    /// Waits until the oldest unconfirmed batch is durable, or forever if there is none. Cancel safe.
    fn confirmed(&mut self) -> impl Future<Output = Result<Committed, DiskError>> + Send;
}

/// A commit failed. The node cannot continue, because it no longer knows what it has promised.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the node's database: {0}")]
pub struct DiskError(pub String);

/// Owns processes.
pub trait Processes {
    /// Starts a process.
    fn launch(&mut self, plan: LaunchPlan);
    /// Checks whether a process could be started, without starting it. The result arrives as
    /// [`ProcessEvent::Checked`](crate::exec::plan::ProcessEvent::Checked), unless the keeper is lost first.
    fn check(&mut self, plan: LaunchPlan);
    /// Probes the health of a running program. The result arrives as
    /// [`ProcessEvent::Checked`](crate::exec::plan::ProcessEvent::Checked).
    fn probe(&mut self, probe: PortProbe);
    /// Sends a signal to the first process of a run, if the run exists. `why` is added to its log.
    fn signal(&mut self, run: RunId, signal: i32, why: Option<String>);
    /// Kills every process of a run.
    fn kill(&mut self, run: RunId);
    /// Lets the keeper forget a finished run.
    fn acknowledge(&mut self, run: RunId);
    /// Closes the listening sockets of all services except these.
    fn keep_sockets(&mut self, services: Vec<ServiceName>);
    /// Extends a run's lease, on the boot clock. At expiry the keeper kills the run, even if the node is gone.
    fn extend(&mut self, run: RunId, until: Mono);
}

/// Holds blobs.
pub trait Blobs {
    /// Fetches a blob from members. A second call for a fetch in progress adds its sources and urgency.
    fn fetch(&mut self, hash: BlobHash, size: u64, from: Vec<NodeKey>, urgency: Urgency);
    /// Cancels a fetch, which then fails. Verified pieces are kept.
    fn cancel_fetch(&mut self, hash: BlobHash);
    /// Creates the verified executable `bin/<hash>`.
    fn make_executable(&mut self, hash: BlobHash);
    /// Removes a blob or its executable.
    fn sweep(&mut self, hash: BlobHash, what: Sweep);
    /// Stores as a blob the archive that an attempt left in its working directory. The file stays in place.
    fn store_archive(&mut self, attempt: RunId, work_dir: PathBuf);
}

/// The host's files other than blobs. Results arrive as a [`FilesEvent`](super::engine::input::FilesEvent).
pub trait Files {
    /// Re-encrypts a secret, using the node's key file. The result is a
    /// [`SecretEvent`](super::engine::input::SecretEvent).
    fn seal(&mut self, sealing: Sealing);
    /// Checks which of these program paths exist on the host.
    fn look_for(&mut self, programs: BTreeSet<String>);
    /// Lists the services that have data on this node.
    fn list_data(&mut self);
    /// Removes data of a service.
    fn remove_data(&mut self, service: ServiceName, data: Data);
    /// Lists the volumes on this node.
    fn list_volumes(&mut self);
    /// Deletes a volume.
    fn remove_volume(&mut self, id: VolumeId);
}

/// The ledger, for decisions that need consensus.
pub trait Agreement {
    /// Sends a request. Exactly one response arrives, as
    /// [`LedgerEvent::Answered`](super::engine::input::LedgerEvent::Answered) with the same ID.
    fn ask(&mut self, id: u64, question: Question);
    /// Sets the preferred holders of each lease.
    fn wants(&mut self, wants: Arc<Wants>);
    /// Sets the members from which the voters are chosen.
    fn members(&mut self, members: Arc<[Candidate]>);
    /// Reports that this node's disk was rolled back to an earlier state.
    fn set_back(&mut self);
}

/// The source of time.
pub trait Clock {
    /// Reads both clocks.
    fn now(&self) -> Now;
    /// Waits until the boot clock reaches `deadline` or the wall clock is stepped.
    fn wait_until(&self, deadline: Mono) -> impl Future<Output = ()> + Send;
}
