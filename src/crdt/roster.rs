//! Node reports: signed single-writer records. Pure.
//!
//! Each node reports only on itself. A record has a stamp (boot counter, version) and is replaced as a whole. The
//! newest stamp wins, and no history is kept. Records are relayed as the exact bytes that were signed, so a relay
//! cannot alter them, and fields that this version does not know are preserved.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use narun_core::capacity::Capacity;
use narun_core::confinement::Enforced;
use narun_core::ids::{BlobHash, NodeKey, RunId, ServiceName, VolumeId};
use narun_core::inspection::Collision;
use narun_core::plan::Ended;
use narun_core::platform::Platform;
use narun_core::ports::GivenPort;
use narun_core::proxy::ProxyFacts;
use narun_core::time::Wall;

use crate::admission::{Signatures, Signed};
use crate::tree::{HashTree, Version};

/// The signature domain of records.
pub const RECORD_DOMAIN: &str = "narun/record/1";

/// The size limit of a peer's record, in bytes: twice a report on 1,000 instances of one service with their errors.
pub const RECORD_LEN_MAX: usize = 512 << 10;

/// What a record is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Subject(#[n(0)] String);

impl Subject {
    /// A node's [`Facts`].
    pub fn facts() -> Self {
        Self("facts".into())
    }

    /// A node's [`Holdings`].
    pub fn holdings() -> Self {
        Self("holdings".into())
    }

    /// The [`Holdings`] of a node within one part of the hash space. Releases before 0.13 ignore these.
    pub fn holdings_part(part: HashPart) -> Self {
        Self(format!("holdings/{:x}", part.0))
    }

    /// The part, if this is the subject of a part of a node's holdings.
    pub fn as_holdings_part(&self) -> Option<HashPart> {
        let part = u8::from_str_radix(self.0.strip_prefix("holdings/")?, 16).ok()?;
        HashPart::all().find(|known| known.0 == part)
    }

    /// A node's [`CatalogReport`].
    pub fn catalog() -> Self {
        Self("catalog".into())
    }

    /// A node's [`Links`].
    pub fn links() -> Self {
        Self("links".into())
    }

    /// The [`Paths`](narun_core::paths::Paths) of a node's proxy. There is no record without a proxy that checks them.
    pub fn paths() -> Self {
        Self("paths".into())
    }

    /// A node's [`Volumes`].
    pub fn volumes() -> Self {
        Self("volumes".into())
    }

    /// An ingress node's [`ReadyOrders`](crate::certificate::ReadyOrders).
    pub fn ready_orders() -> Self {
        Self("orders".into())
    }

    /// An ingress node's [`OwnCertificates`](crate::certificate::OwnCertificates).
    pub fn own_certificates() -> Self {
        Self("certificates".into())
    }

    /// A node's [`Report`](crate::snapshot::Report) on snapshots.
    pub fn snapshots() -> Self {
        Self("snapshots".into())
    }

    /// A sender's [`Progress`](crate::notification::Progress).
    pub fn notifications() -> Self {
        Self("notifications".into())
    }

    /// A node's [`Report`](crate::upgrade::Report) on upgrades and power-offs.
    pub fn upgrade() -> Self {
        Self("upgrade".into())
    }

    /// A node's recent audit entries.
    pub fn audit_entries() -> Self {
        Self("deeds".into())
    }

    /// A node's [`Report`] on its instances of one service.
    pub fn service(name: &ServiceName) -> Self {
        Self(format!("service/{name}"))
    }

    /// A node's latest [`Failure`](crate::failure::Failure) of one service. Releases before 0.13 ignore these.
    pub fn failure(name: &ServiceName) -> Self {
        Self(format!("failure/{name}"))
    }

    /// The service name, if this is the subject of a failure.
    pub fn as_failure(&self) -> Option<ServiceName> {
        ServiceName::new(self.0.strip_prefix("failure/")?).ok()
    }

    /// The service name, if this is a service subject.
    pub fn as_service(&self) -> Option<ServiceName> {
        ServiceName::new(self.0.strip_prefix("service/")?).ok()
    }
}

impl fmt::Debug for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Orders the records of one node and subject. The newest stamp wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Stamp {
    /// The writer's boot counter.
    #[n(0)]
    pub boot: u64,
    /// Counted from 1 in each boot, over all of the writer's records.
    #[n(1)]
    pub version: u64,
}

/// A record whose signature has been verified.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Record {
    /// The node that wrote the record and that it describes.
    #[n(0)]
    pub node: NodeKey,
    #[n(1)]
    pub subject: Subject,
    #[n(2)]
    pub stamp: Stamp,
    /// The encoded content. Empty if the record was withdrawn.
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    pub content: Vec<u8>,
}

/// A node's description of itself.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Facts {
    /// The node's `HOST:PORT` addresses, in order of preference.
    #[n(0)]
    pub addresses: Vec<String>,
    /// The platform that programs must be built for.
    #[n(1)]
    pub platform: Platform,
    /// The node's version of narun.
    #[n(2)]
    pub version: String,
    #[n(3)]
    pub labels: BTreeMap<String, String>,
    #[n(4)]
    pub started_at: Wall,
    /// The host's resources. `None` from older versions.
    #[n(5)]
    pub capacity: Option<Capacity>,
    /// The release of the time zone database that the node computes slots with. `None` from older versions.
    #[n(6)]
    pub zones: Option<String>,
    /// Members that this node is about to remove, possibly including itself. They must transfer their ledger votes
    /// first.
    #[n(7)]
    #[cbor(default)]
    pub departing: Vec<NodeKey>,
    /// How far the node's clock is ahead of the voters' median, in milliseconds (negative if behind). Set only while
    /// the ledger's leader withholds leases because of the skew.
    #[n(8)]
    pub clock_ahead_ms: Option<i64>,
    /// Problems with the host.
    #[n(9)]
    #[cbor(default)]
    pub host_problems: Vec<HostProblem>,
    /// For each host program that a service runs, by path: whether this host has it. A path that is absent has not been
    /// checked yet.
    #[n(10)]
    #[cbor(default)]
    pub programs: BTreeMap<String, bool>,
    /// The public key that secrets are encrypted to for this node. `None` from versions without secrets.
    #[n(11)]
    pub recipient: Option<String>,
    /// The node is about to stop, and other nodes should take over its instances.
    #[n(12)]
    #[cbor(default)]
    pub stopping: bool,
    /// The port of the HTTPS API, if other hosts can reach it.
    #[n(13)]
    pub http: Option<u16>,
    /// The disk of the data directory is full, so other nodes are preferred for runs.
    #[cbor(n(14), skip_if = "is_false")]
    pub is_disk_full: bool,
    /// The IP address of the HTTPS API, if it is not reached at the advertised host. `None` from older versions.
    #[n(15)]
    pub http_ip: Option<IpAddr>,
    /// `None` from older versions, which have no proxy.
    #[n(16)]
    pub proxy: Option<ProxyFacts>,
    /// The keeper does not respond, so other nodes are preferred for runs.
    #[cbor(n(17), skip_if = "is_false")]
    pub is_keeper_silent: bool,
    /// Runs that continue on the node although their schedules were deleted, or the ledger has closed them.
    #[cbor(n(18), skip_if = "Vec::is_empty")]
    pub leftover_runs: Vec<(ServiceName, RunId)>,
    /// A schedule of which the node holds the lease, and whose slots are decided up to this time in the future.
    #[n(19)]
    pub decided_ahead: Option<(ServiceName, Wall)>,
    /// The node is a voter of the ledger, as far as it knows.
    #[cbor(n(20), skip_if = "is_false")]
    pub is_voter: bool,
}

/// A user-facing description of a host problem. It must not contain fluctuating numbers, because every change is
/// gossiped to all members.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct HostProblem {
    #[n(0)]
    pub message: String,
    #[n(1)]
    pub hint: String,
}

/// One sixteenth of all blob hashes: those with the same first hexadecimal digit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HashPart(u8);

impl HashPart {
    pub fn all() -> impl Iterator<Item = Self> {
        (0..16).map(Self)
    }

    pub fn of(hash: &BlobHash) -> Self {
        Self(hash.0[0] >> 4)
    }

    /// The hashes of this part.
    pub fn range(self) -> RangeInclusive<BlobHash> {
        let (mut first, mut last) = ([0; 32], [u8::MAX; 32]);
        (first[0], last[0]) = (self.0 << 4, self.0 << 4 | 0xf);
        BlobHash(first)..=BlobHash(last)
    }
}

/// The blobs that a node stores completely. A node with many blobs reports them in parts, so that one more blob does
/// not republish them all. It holds what any of its records lists.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Holdings {
    /// Sorted hashes.
    #[n(0)]
    pub blobs: Vec<BlobHash>,
}

/// Problems with a node's connections to live members. There is no record if there are no problems.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Links {
    /// Members that the node has no connection to.
    #[n(0)]
    pub missing: Vec<NodeKey>,
    /// Members whose connections keep breaking.
    #[n(1)]
    pub failing: Vec<NodeKey>,
}

/// The volumes on a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Volumes {
    /// Sorted by name.
    #[n(0)]
    pub volumes: Vec<HeldVolume>,
    /// The deleted volumes that can still be restored. Their `since` is the time of the deletion.
    #[cbor(n(1), skip_if = "Vec::is_empty")]
    pub deleted: Vec<HeldVolume>,
    /// The marks that identify the data of the `volumes`. A volume that has always been empty has none.
    #[cbor(n(2), skip_if = "Vec::is_empty")]
    pub marks: Vec<(VolumeId, Wall)>,
    /// The `volumes` whose data is not on the disk, although the node has not deleted it.
    #[cbor(n(3), skip_if = "Vec::is_empty")]
    pub missing: Vec<VolumeId>,
}

/// The most recent audit entries of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct AuditEntries {
    /// Oldest first.
    #[n(0)]
    pub audit_entries: Vec<AuditEntry>,
}

/// An audit entry: one change made by a user.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct AuditEntry {
    /// Counted from 1 on its node.
    #[n(0)]
    pub number: u64,
    /// The time of the change, by the node's clock.
    #[n(1)]
    pub at: Wall,
    /// A user of the host, or the holder of a token.
    #[n(2)]
    pub who: String,
    /// The client's address. Empty for a local client.
    #[n(3)]
    pub from: String,
    /// The API's name for the operation.
    #[n(4)]
    pub action: String,
    /// The object of the operation.
    #[n(5)]
    pub subject: String,
    /// The holder of the token, or the user of the host. Empty from versions before 0.13.
    #[cbor(n(6), default)]
    pub holder: String,
    /// More about the action, such as the command of `exec`.
    #[cbor(n(7), default)]
    pub detail: String,
}

/// A volume on a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct HeldVolume {
    #[n(0)]
    pub id: VolumeId,
    /// When the node first found the volume. Distinguishes it from a deleted volume with the same name.
    #[n(1)]
    pub since: Wall,
}

/// The state of a node's catalog. When all members report the same state, history and tombstones can be dropped.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct CatalogReport {
    /// The root of the catalog's hash tree.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub root: Version,
    /// The time of the report. It is renewed daily, so that every node knows how long this node has been silent. `None`
    /// from older versions.
    #[n(1)]
    pub at: Option<Wall>,
}

/// A node's instances of one service.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Report {
    /// By index.
    #[n(0)]
    pub instances: Vec<InstanceReport>,
}

/// The state of an instance on its node.
///
/// A state added after the first six is encoded twice ([`State::told`]): as the nearest original state, and in a
/// separate field that readers ignore if they do not know its value. Otherwise older nodes could not decode the report
/// at all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum State {
    /// The node does not have the binary yet.
    #[n(0)]
    Fetching,
    /// The keeper was asked to start the instance.
    #[n(1)]
    Starting,
    #[n(2)]
    Running,
    /// The instance was asked to stop.
    #[n(3)]
    Stopping,
    /// The instance exited or failed to start, and waits for the next attempt.
    #[n(4)]
    Backoff,
    /// The instance keeps failing, and waits for the next attempt. 0.4.0 does not retry in this state.
    #[n(5)]
    CrashLoop,
    /// The instance exited and will not be restarted.
    #[n(6)]
    Finished,
}

/// The number of [`State::Finished`].
const FINISHED: u32 = 6;

impl State {
    /// The wire form: one of the first six states, plus the state's own number if it is a later one. `ready` is whether
    /// the instance counts as ready for its service.
    pub fn told(self, ready: bool) -> (State, Option<u32>) {
        match self {
            // An older version's rollout continues past `Backoff` and stops at `CrashLoop`, which matches this
            // version's behaviour.
            State::Finished if ready => (State::Backoff, Some(FINISHED)),
            State::Finished => (State::CrashLoop, Some(FINISHED)),
            _ => (self, None),
        }
    }
}

/// The report on one instance.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct InstanceReport {
    #[n(0)]
    pub index: u32,
    /// The state, or the nearest of the first six states. [`Self::state`] returns the actual state.
    #[n(1)]
    pub nearest: State,
    /// The instance has been up long enough, or has finished successfully.
    #[n(2)]
    pub ready: bool,
    /// The number of the revision that started the instance.
    #[n(3)]
    pub revision: u32,
    /// Identifies the revisions that the instance satisfies.
    #[n(4)]
    pub launch_hash: BlobHash,
    /// The ID of the current or last start.
    #[n(5)]
    pub run: Option<RunId>,
    /// The main process, while the instance is running.
    #[n(6)]
    pub pid: Option<u32>,
    /// The time of the last start.
    #[n(7)]
    pub started_at: Option<Wall>,
    /// How many times the instance was restarted after exiting.
    #[n(8)]
    pub restarts: u32,
    /// The last exit, if any.
    #[n(9)]
    pub exit: Option<Ended>,
    /// Why the instance is not running.
    #[n(10)]
    pub error: Option<String>,
    /// The confinement in effect, while the instance is running.
    #[n(11)]
    #[cbor(default)]
    pub enforced: Enforced,
    /// The state's number, if it is not one of the first six states.
    #[n(12)]
    pub later: Option<u32>,
    /// The time of the next attempt, during backoff.
    #[n(13)]
    pub retry_at: Option<Wall>,
    /// The revision that will replace the instance but cannot start yet. `None` from older versions.
    #[n(14)]
    pub pending: Option<PendingRevision>,
    /// Whether any start with this launch hash was ever ready on this node. False from older versions.
    #[n(15)]
    #[cbor(default)]
    pub was_ready: bool,
    /// A hash of the instance's file contents and secret versions. `None` if it has neither.
    #[n(16)]
    pub given: Option<u64>,
    /// The previous launch hash that was ready on this node. `None` from older versions.
    #[n(17)]
    pub ran_before: Option<BlobHash>,
    /// The error of the last health check, while the instance is running.
    #[n(18)]
    pub unwell: Option<String>,
    /// The assigned ports, while the instance is running.
    #[n(19)]
    #[cbor(default)]
    pub ports: Vec<GivenPort>,
    /// The revision number that belongs to `ran_before`. `None` from older versions.
    #[n(20)]
    pub revision_before: Option<u32>,
    /// Whether the instance has repeatedly failed soon after it became ready, and has never stayed up.
    #[n(21)]
    #[cbor(default)]
    pub is_unstable: bool,
    /// With `start-first`, the other run of this index if it is draining or was asked to stop, and has not exited.
    #[n(22)]
    pub retiring: Option<RunId>,
    /// Why no second instance could run beside this one, as last observed.
    #[n(23)]
    pub collision: Option<Collision>,
    /// Whether the instance has run for so long without becoming healthy that the parts in `mayNeed` should start.
    #[cbor(n(24), default, skip_if = "std::ops::Not::not")]
    pub is_slow: bool,
}

/// A revision that will replace an instance. The instance keeps running until the revision can start.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct PendingRevision {
    #[n(0)]
    pub revision: u32,
    /// True if the node found that the revision cannot start; false if only its binary is missing.
    #[n(1)]
    pub cannot_start: bool,
    /// The user-facing reason. `None` while the binary is being fetched.
    #[n(2)]
    pub reason: Option<String>,
    /// Whether the reason is only a check that the new instance has not passed yet.
    #[n(3)]
    #[cbor(default)]
    pub is_starting: bool,
    /// The revision's launch hash. `None` from older versions.
    #[n(4)]
    pub launch_hash: Option<BlobHash>,
}

impl PendingRevision {
    /// Whether this is the revision with this number and launch hash. A concurrent revision can have the same number.
    pub fn is(&self, number: u32, launch_hash: BlobHash) -> bool {
        self.revision == number && self.launch_hash.is_none_or(|hash| hash == launch_hash)
    }
}

impl InstanceReport {
    /// Whether the instance was ever ready with this launch hash, which makes it a rollback target if its successor
    /// cannot start.
    pub fn has_worked(&self) -> bool {
        self.ready || self.was_ready
    }

    /// The actual state, if this version knows it; otherwise the nearest known state.
    pub fn state(&self) -> State {
        match self.later {
            Some(FINISHED) => State::Finished,
            _ => self.nearest,
        }
    }
}

/// The result of receiving a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Taken {
    /// The record is new.
    New(Record),
    /// An equal or newer record was already known.
    Stale,
    /// The record is malformed or not signed by its node, so it was altered in transit.
    Forged,
}

#[derive(Clone, Debug)]
struct Held {
    record: Record,
    signed: Signed,
}

/// All records, by node and subject.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    held: BTreeMap<(NodeKey, Subject), Held>,
    tree: HashTree,
}

/// The key of a record in tables and trees.
pub fn record_key(node: &NodeKey, subject: &Subject) -> Vec<u8> {
    [&node.0[..], subject.0.as_bytes()].concat()
}

/// Splits a record key into its node and subject.
pub fn parse_record_key(key: &[u8]) -> Option<(NodeKey, Subject)> {
    let (node, subject) = key.split_first_chunk::<32>()?;
    Some((NodeKey(*node), Subject(std::str::from_utf8(subject).ok()?.to_owned())))
}

/// The hash tree version of a stamp. It is the stamp itself, so that two nodes can see directly which record is newer.
pub fn stamp_version(stamp: Stamp) -> Version {
    let mut version = [0; 32];
    version[..8].copy_from_slice(&stamp.boot.to_be_bytes());
    version[8..16].copy_from_slice(&stamp.version.to_be_bytes());
    version
}

impl Roster {
    /// Stores a record from a peer or from disk, if it is new and signed by the node that it describes.
    pub fn take(&mut self, signatures: &dyn Signatures, signed: &Signed) -> Taken {
        if signed.body.len() > RECORD_LEN_MAX {
            return Taken::Forged;
        }
        let Ok(record) = minicbor::decode::<Record>(&signed.body) else { return Taken::Forged };
        if self.is_stale(&record) {
            return Taken::Stale;
        }
        if !signed.is_by(signatures, RECORD_DOMAIN, &record.node) {
            return Taken::Forged;
        }
        self.hold(record.clone(), signed.clone());
        Taken::New(record)
    }

    fn is_stale(&self, record: &Record) -> bool {
        let known = self.held.get(&(record.node, record.subject.clone()));
        let outdated = known.is_some_and(|held| held.record.stamp >= record.stamp);
        outdated || (record.content.is_empty() && self.boot_of(&record.node) > record.stamp.boot)
    }

    /// Writes a record of this node. Returns `None` if the content is unchanged.
    pub fn write<T: minicbor::Encode<()>>(
        &mut self,
        signatures: &dyn Signatures,
        subject: Subject,
        stamp: Stamp,
        content: Option<&T>,
    ) -> Option<Signed> {
        let content = content
            .map_or_else(Vec::new, |content| minicbor::to_vec(content).expect("encoding into memory cannot fail"));
        self.write_encoded(signatures, subject, stamp, content)
    }

    /// Whether a node has written this content in this boot. A missing record counts as empty.
    pub fn has(&self, node: NodeKey, subject: &Subject, boot: u64, content: &[u8]) -> bool {
        match self.held.get(&(node, subject.clone())) {
            Some(Held { record, .. }) => record.content == content && record.stamp.boot == boot,
            None => content.is_empty(),
        }
    }

    /// Like [`Roster::write`], for content that is already encoded.
    pub fn write_encoded(
        &mut self,
        signatures: &dyn Signatures,
        subject: Subject,
        stamp: Stamp,
        content: Vec<u8>,
    ) -> Option<Signed> {
        let node = signatures.key();
        if self.has(node, &subject, stamp.boot, &content) {
            return None;
        }
        let known = self.held.get(&(node, subject.clone())).map(|held| &held.record);
        assert!(known.is_none_or(|record| record.stamp < stamp), "stamps of a node only grow");
        let record = Record { node, subject, stamp, content };
        let signed = Signed::new(signatures, RECORD_DOMAIN, &record);
        self.hold(record, signed.clone());
        Some(signed)
    }

    fn hold(&mut self, record: Record, signed: Signed) {
        let (node, stamp) = (record.node, record.stamp);
        let is_facts = record.subject == Subject::facts();
        self.tree.set(&record_key(&node, &record.subject), stamp_version(stamp));
        self.held.insert((node, record.subject.clone()), Held { record, signed });
        if is_facts {
            self.drop_emptied(&node, stamp.boot);
        }
    }

    /// Drops the records that a node withdrew in earlier boots. Once the node has reported in a new boot, every node
    /// rejects those records.
    fn drop_emptied(&mut self, node: &NodeKey, boot: u64) {
        let emptied = |held: &Held| held.record.content.is_empty() && held.record.stamp.boot < boot;
        let gone: Vec<Subject> =
            self.of(node).filter(|held| emptied(held)).map(|held| held.record.subject.clone()).collect();
        for subject in gone {
            self.tree.remove(&record_key(node, &subject));
            self.held.remove(&(*node, subject));
        }
    }

    fn of(&self, node: &NodeKey) -> impl Iterator<Item = &Held> {
        let node = *node;
        self.held
            .range((node, Subject(String::new()))..)
            .take_while(move |((owner, _), _)| *owner == node)
            .map(|(_, held)| held)
    }

    fn boot_of(&self, node: &NodeKey) -> u64 {
        self.held.get(&(*node, Subject::facts())).map_or(0, |held| held.record.stamp.boot)
    }

    /// Removes all records of a node.
    pub fn remove_node(&mut self, node: &NodeKey) {
        let subjects: Vec<Subject> = self.of(node).map(|held| held.record.subject.clone()).collect();
        for subject in subjects {
            self.tree.remove(&record_key(node, &subject));
            self.held.remove(&(*node, subject));
        }
    }

    /// The subjects that a node has records for.
    pub fn subjects_of(&self, node: &NodeKey) -> impl Iterator<Item = &Subject> {
        self.of(node).map(|held| &held.record.subject)
    }

    /// A record in its signed form.
    pub fn signed(&self, node: &NodeKey, subject: &Subject) -> Option<&Signed> {
        self.held.get(&(*node, subject.clone())).map(|held| &held.signed)
    }

    /// A record's stamp.
    pub fn stamp(&self, node: &NodeKey, subject: &Subject) -> Option<Stamp> {
        self.held.get(&(*node, subject.clone())).map(|held| held.record.stamp)
    }

    /// Decodes a node's record. `None` if the record is absent, withdrawn, or in a later version's format.
    pub fn read<T: for<'b> minicbor::Decode<'b, ()>>(&self, node: &NodeKey, subject: &Subject) -> Option<T> {
        let held = self.held.get(&(*node, subject.clone()))?;
        if held.record.content.is_empty() {
            return None;
        }
        minicbor::decode(&held.record.content).ok()
    }

    /// The node and subject of every record.
    pub fn subjects(&self) -> impl Iterator<Item = (&NodeKey, &Subject)> {
        self.held.keys().map(|(node, subject)| (node, subject))
    }

    /// The hash tree over all records.
    pub fn tree(&self) -> &HashTree {
        &self.tree
    }
}

fn is_false(value: &bool) -> bool {
    !value
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::HashSignatures;

    fn signatures(node: u8) -> HashSignatures {
        HashSignatures(NodeKey([node; 32]))
    }

    fn stamp(boot: u64, version: u64) -> Stamp {
        Stamp { boot, version }
    }

    fn record(node: u8, subject: &Subject, stamp: Stamp, content: &[u8]) -> Signed {
        let record = Record { node: NodeKey([node; 32]), subject: subject.clone(), stamp, content: content.to_vec() };
        Signed::new(&signatures(node), RECORD_DOMAIN, &record)
    }

    #[test]
    fn an_altered_record_is_forged_and_a_stale_one_ignored() {
        let (me, subject) = (signatures(9), Subject::holdings());
        let mut roster = Roster::default();
        assert!(matches!(roster.take(&me, &record(1, &subject, stamp(1, 2), b"new")), Taken::New(_)));
        assert_eq!(roster.take(&me, &record(1, &subject, stamp(1, 1), b"old")), Taken::Stale);
        let mut altered = record(1, &subject, stamp(1, 3), b"true");
        let end = altered.body.len() - 1;
        altered.body[end] ^= 1;
        assert_eq!(roster.take(&me, &altered), Taken::Forged);
        let mut for_another_purpose = record(1, &subject, stamp(1, 3), b"true");
        for_another_purpose.signature = me.sign(&for_another_purpose.body);
        assert_eq!(roster.take(&me, &for_another_purpose), Taken::Forged);
    }

    #[test]
    fn facts_of_a_version_that_tells_less_are_read() {
        #[derive(minicbor::Encode)]
        #[cbor(map)]
        struct Before(
            #[n(0)] Vec<String>,
            #[n(1)] Platform,
            #[n(2)] String,
            #[n(3)] BTreeMap<String, String>,
            #[n(4)] Wall,
        );
        let platform = Platform::new("linux", "amd64");
        let before = Before(vec!["10.0.0.1:1".into()], platform.clone(), "0.1.0".into(), BTreeMap::new(), Wall(7));
        let facts: Facts = minicbor::decode(&minicbor::to_vec(&before).unwrap()).unwrap();
        assert_eq!((facts.platform, facts.started_at, facts.capacity), (platform, Wall(7), None));
    }

    fn finished() -> InstanceReport {
        let (nearest, later) = State::Finished.told(true);
        InstanceReport {
            index: 3,
            nearest,
            later,
            ready: true,
            revision: 7,
            launch_hash: BlobHash([1; 32]),
            run: Some(RunId([2; 16])),
            pid: None,
            started_at: Some(Wall(5)),
            restarts: 0,
            exit: Some(Ended { code: Some(0), signal: None, at: Wall(6), ..Ended::default() }),
            error: None,
            enforced: Enforced::default(),
            retry_at: None,
            pending: None,
            was_ready: false,
            given: None,
            ran_before: None,
            unwell: None,
            ports: Vec::new(),
            revision_before: None,
            is_unstable: false,
            retiring: None,
            collision: None,
            is_slow: false,
        }
    }

    #[test]
    fn a_version_with_six_states_reads_a_report_with_the_seventh() {
        /// The states as the first version defined them.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Decode)]
        #[cbor(index_only)]
        enum Six {
            #[n(4)]
            Backoff,
            #[n(5)]
            CrashLoop,
        }
        #[derive(minicbor::Decode)]
        #[cbor(map)]
        struct Before(#[n(0)] u32, #[n(1)] Six, #[n(2)] bool);
        #[derive(minicbor::Decode)]
        #[cbor(map)]
        struct ReportBefore(#[n(0)] Vec<Before>);

        let well = finished();
        let (nearest, later) = State::Finished.told(false);
        let ill = InstanceReport { index: 4, nearest, later, ready: false, ..finished() };
        let bytes = minicbor::to_vec(Report { instances: vec![well.clone(), ill.clone()] }).unwrap();
        let before: ReportBefore = minicbor::decode(&bytes).unwrap();
        let read: Vec<_> = before.0.iter().map(|Before(index, state, ready)| (*index, *state, *ready)).collect();
        assert_eq!(read, [(3, Six::Backoff, true), (4, Six::CrashLoop, false)]);
        let now: Report = minicbor::decode(&bytes).unwrap();
        assert_eq!(now.instances, [well, ill]);
        assert!(now.instances.iter().all(|one| one.state() == State::Finished));
    }

    #[test]
    fn a_state_of_a_later_version_is_read_as_the_nearest_of_ours() {
        // Encode an instance report by hand, with `later` set to an unassigned number.
        let mut bytes = Vec::new();
        let mut e = minicbor::Encoder::new(&mut bytes);
        e.map(1).unwrap().u8(0).unwrap().array(1).unwrap().map(7).unwrap();
        e.u8(0).unwrap().u8(3).unwrap().u8(1).unwrap().u8(4).unwrap().u8(2).unwrap().bool(false).unwrap();
        e.u8(3).unwrap().u8(7).unwrap().u8(4).unwrap().bytes(&[1; 32]).unwrap().u8(8).unwrap().u8(0).unwrap();
        e.u8(12).unwrap().u8(99).unwrap();
        let report: Report = minicbor::decode(&bytes).unwrap();
        let [one] = &report.instances[..] else { panic!("one instance: {report:?}") };
        assert_eq!((one.state(), one.index, one.revision), (State::Backoff, 3, 7));
    }

    #[test]
    fn saying_the_same_again_is_no_update() {
        let me = signatures(1);
        let mut roster = Roster::default();
        let holdings = Holdings { blobs: vec![BlobHash([5; 32])] };
        assert!(roster.write(&me, Subject::holdings(), stamp(1, 1), Some(&holdings)).is_some());
        assert!(roster.write(&me, Subject::holdings(), stamp(1, 2), Some(&holdings)).is_none());
        assert!(
            roster.write(&me, Subject::holdings(), stamp(2, 1), Some(&holdings)).is_some(),
            "a new boot publishes again"
        );
        assert_eq!(roster.read::<Holdings>(&me.key(), &Subject::holdings()), Some(holdings));
    }

    #[test]
    fn an_emptied_record_goes_with_the_next_boot() {
        let me = signatures(1);
        let web = Subject::service(&ServiceName::new("web").unwrap());
        let mut roster = Roster::default();
        roster.write(&me, web.clone(), stamp(1, 1), Some(&Report::default()));
        let emptied = roster.write::<Report>(&me, web.clone(), stamp(1, 2), None).unwrap();
        assert_eq!(roster.read::<Report>(&me.key(), &web), None);
        assert_eq!(roster.tree().len(), 1);
        let facts = CatalogReport { root: [0; 32], at: None };
        roster.write(&me, Subject::facts(), stamp(2, 1), Some(&facts));
        assert_eq!(roster.tree().len(), 1, "the emptied record is gone");
        assert_eq!(roster.take(&signatures(3), &emptied), Taken::Stale, "and stays gone");
    }

    proptest! {
        /// The newest stamp wins, regardless of order and duplicates.
        #[test]
        fn order_does_not_matter(
            records in proptest::collection::vec((0_u8..3, 0_u64..3, 0_u64..6), 1..20),
            shuffle in any::<u64>(),
        ) {
            let me = signatures(9);
            let signed: Vec<Signed> = records
                .iter()
                .map(|(node, boot, version)| {
                    // A node never writes two different contents with the same stamp.
                    record(*node, &Subject::holdings(), stamp(*boot, *version), &[*boot as u8, *version as u8])
                })
                .collect();
            let build = |order: &[usize]| {
                let mut roster = Roster::default();
                for at in order {
                    roster.take(&me, &signed[*at]);
                }
                roster.tree().root()
            };
            let forwards: Vec<usize> = (0..signed.len()).collect();
            let mut shuffled = forwards.clone();
            shuffled.rotate_left((shuffle as usize) % signed.len());
            shuffled.extend(forwards.iter().rev());
            prop_assert_eq!(build(&forwards), build(&shuffled));
        }

        #[test]
        fn arbitrary_bytes_are_not_accepted_as_a_record(body in proptest::collection::vec(any::<u8>(), 0..200), signature in any::<[u8; 32]>()) {
            let signed = Signed { body, signature: signature.to_vec() };
            prop_assert_eq!(Roster::default().take(&signatures(1), &signed), Taken::Forged);
        }
    }
}
