//! The small traits through which the runtime connects the pure engine to the outside world.
//!
//! On a real host they are libp2p, redb, the keeper, the blob store and the system clock; in `tests/netsim/` they are
//! simulated. No call blocks: results arrive as an [`Input`](narun_engine::input::Input) through the sender that the
//! shell was created with, or as a confirmation from the disk.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;

use narun_core::ids::{InstanceId, NodeKey, RunId, ServiceName, VolumeId};
use narun_core::inspection::Inspection;
use narun_core::time::{Mono, Now};
use narun_crdt::admission::{Peer, Signed};
use narun_crdt::certificate::task::Task;
use narun_crdt::secret::Sealing;
use narun_engine::effect::VolumeChange;
use narun_engine::effect::{Change, Committed, ProxyControl};
use narun_engine::input::Data;
use narun_ledger::leader::Wants;
use narun_ledger::question::Question;
use narun_ledger::voters::Candidate;

pub use narun_blobs::shell::Blobs;
pub use narun_exec::keeper::client::Processes;

/// Carries messages between members.
pub trait Network {
    /// Sends one message. It may be lost, and is dropped if the queue to that member is full.
    fn send(&mut self, to: NodeKey, bytes: Vec<u8>);
    /// Sets the members. All other nodes are rejected and disconnected.
    fn members(&mut self, members: Vec<Arc<Peer>>);
    /// Sets the members to stay connected to; `None` means all. Any other member is dialed when a stream is opened, and
    /// is disconnected when its streams are idle.
    fn keep(&mut self, members: Option<BTreeSet<NodeKey>>);
    /// Asks a member's join server why it treats this node as a non-member, and presents these statements. Any response
    /// arrives as a `NetworkEvent`.
    fn request_membership_proof(&mut self, member: NodeKey, shown: Vec<Signed>);
}

/// The control sockets of the node's proxy. A status arrives as [`Input::Proxy`](narun_engine::input::Input::Proxy).
pub trait Proxies {
    fn control(&mut self, control: ProxyControl);
}

/// Talks to CAs, and reads certificates.
pub trait Certificates {
    /// Starts a task. Its outcome arrives as [`Input::Certified`](narun_engine::input::Input::Certified).
    fn start(&mut self, id: u64, task: Task);
}

/// Unpacks snapshots for restores and moves.
pub trait Staging {
    /// Starts a task. Its outcome arrives as [`Input::Staged`](narun_engine::input::Input::Staged).
    fn start(&mut self, task: narun_engine::transfers::StagingTask);
}

/// Writes snapshots of volumes. Results arrive as [`Input::Snapshots`](narun_engine::input::Input::Snapshots).
pub trait Snapshots {
    fn start(&mut self, task: narun_engine::snapshots::task::Task);
}

/// Stores backups of the cluster in buckets.
pub trait Backups {
    /// Starts a task. Its outcome arrives as [`Input::Backup`](narun_engine::input::Input::Backup).
    fn start(&mut self, task: narun_engine::backups::task::Task);
}

/// Handles the node's own binary, process and host.
pub trait Upgrades {
    /// Starts a task. Any outcome arrives as [`Input::Upgrade`](narun_engine::input::Input::Upgrade).
    fn start(&mut self, task: narun_engine::upgrades::task::Task);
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

/// The host's files other than blobs. Results arrive as a [`FilesEvent`](narun_engine::input::FilesEvent).
pub trait Files {
    /// Re-encrypts a secret, using the node's key file. The result is a
    /// [`SecretEvent`](narun_engine::input::SecretEvent).
    fn seal(&mut self, sealing: Sealing);
    /// Checks which of these program paths exist on the host.
    fn look_for(&mut self, programs: BTreeSet<String>);
    /// Finds out what the processes of a run occupy.
    fn inspect(&mut self, inspection: Inspection);
    /// Reads the last lines of a run from an instance's log.
    fn read_last_lines(&mut self, log: InstanceId, run: RunId);
    /// Lists the services that have data on this node.
    fn list_data(&mut self);
    /// Removes data of a service.
    fn remove_data(&mut self, service: ServiceName, data: Data);
    /// Removes the logs of jobs, and reports nothing.
    fn remove_job_logs(&mut self, jobs: BTreeSet<ServiceName>);
    /// Lists the volumes on this node.
    fn list_volumes(&mut self);
    /// Deletes, sets aside or restores volumes, and then lists them.
    fn change_volumes(&mut self, changes: Vec<(VolumeId, VolumeChange)>);
}

/// The ledger, for decisions that need consensus.
pub trait Agreement {
    /// Sends a request. Exactly one response arrives, as
    /// [`LedgerEvent::Answered`](narun_engine::input::LedgerEvent::Answered) with the same ID.
    fn ask(&mut self, id: u64, question: Question);
    /// Sets the preferred holders of each lease.
    fn wants(&mut self, wants: Arc<Wants>);
    /// Sets the members from which the voters are chosen.
    fn members(&mut self, members: Arc<[Candidate]>);
    /// Reports that this node's disk was rolled back to an earlier state.
    fn rolled_back(&mut self);
}

/// Sends notifications.
pub trait Notifier {
    /// Starts an attempt. Exactly one [`Input::Notified`](narun_engine::input::Input::Notified) with this ID follows.
    fn send(&mut self, id: u64, delivery: narun_crdt::notification::Delivery);
}

/// The source of time.
pub trait Clock {
    /// Reads both clocks.
    fn now(&self) -> Now;
    /// Waits until the boot clock reaches `deadline` or the wall clock is stepped.
    fn wait_until(&self, deadline: Mono) -> impl Future<Output = ()> + Send;
}
