//! Snapshots of volumes, as the catalog and the roster describe them. Pure.
//!
//! The node that takes a snapshot writes one immutable [`Snapshot`] document. The holders then fetch its blobs and say
//! so in their [`Report`], and the document is marked as completed. Only a completed snapshot can be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};

use narun_core::ids::{BlobHash, ClusterId, InstanceId, NodeKey, TargetName, VolumeId, VolumeName};
use narun_core::release::Blob;
use narun_core::time::Wall;

/// A random ID. The snapshots of an instance's volumes that are taken at the same instant share it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct SnapshotId(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 6]);

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("invalid snapshot ID: expected 12 hexadecimal digits")]
pub struct SnapshotIdError;

impl FromStr for SnapshotId {
    type Err = SnapshotIdError;

    fn from_str(text: &str) -> Result<Self, SnapshotIdError> {
        let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| SnapshotIdError)?;
        bytes.try_into().map(Self).map_err(|_| SnapshotIdError)
    }
}

/// One volume at one instant.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Snapshot {
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub volume: VolumeId,
    /// The node that had the volume.
    #[n(2)]
    pub node: NodeKey,
    /// Its name, which outlasts its membership.
    #[n(3)]
    pub node_name: String,
    /// The instant that the snapshot shows.
    #[n(4)]
    pub at: Wall,
    #[n(5)]
    pub cause: Cause,
    /// Whether nodes hold the blobs.
    #[n(6)]
    pub on_nodes: bool,
    /// The backup targets that have the blobs.
    #[n(7)]
    pub buckets: Vec<TargetName>,
    #[n(8)]
    pub content: Content,
    /// How long the instance was frozen or stopped.
    #[n(9)]
    pub paused_ms: u64,
    /// Whether it was taken with `consistency: none`, so that its files may be from different instants.
    #[n(10)]
    #[cbor(default)]
    pub is_unpaused: bool,
    /// The cluster whose series has it in buckets. All clusters that 0.13.0 has run share the series without one.
    #[n(11)]
    pub cluster: Option<ClusterId>,
    /// The last snapshots from before each deletion of the volume, which retention spares.
    #[cbor(n(12), default, skip_if = "Vec::is_empty")]
    pub spared: Vec<SnapshotId>,
}

impl Snapshot {
    pub fn series(&self) -> String {
        series(&self.volume, self.cluster)
    }
}

/// Why a snapshot was taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Cause {
    /// A user asked for it. It is kept until a user deletes it.
    #[n(0)]
    Request,
    /// For this slot of the volume's schedule. Retention applies.
    #[n(1)]
    Slot(#[n(0)] Wall),
    /// To move the volume to this node, which is the only holder. The move deletes it.
    #[n(2)]
    Move(#[n(0)] NodeKey),
    /// For a backup of the whole cluster. It is kept as long as that backup.
    #[n(3)]
    Backup,
}

impl Cause {
    pub fn word(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Slot(_) => "schedule",
            Self::Move(_) => "move",
            Self::Backup => "backup",
        }
    }
}

/// What was written for a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Content {
    /// The blob from which a reader starts.
    #[n(0)]
    pub root: BlobHash,
    /// The root, and for a snapshot on nodes all packs that a restore reads, also those shared with other snapshots.
    #[n(1)]
    pub blobs: Vec<Blob>,
    /// The number of entries.
    #[n(2)]
    pub files: u64,
    /// The total size of the files, in bytes.
    #[n(3)]
    pub size: u64,
    /// The size of the blobs that are new in this snapshot, in bytes.
    #[n(4)]
    pub added: u64,
    #[n(5)]
    #[cbor(default)]
    pub omitted: Omitted,
}

/// What a volume has and its snapshot lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Omitted {
    #[n(0)]
    pub count: u64,
    /// Descriptions of the first few.
    #[n(1)]
    pub named: Vec<String>,
    /// Whether files are among them, and not only what belongs to the host, such as devices and mount points.
    #[n(2)]
    pub lacks_files: bool,
}

/// The name under which a bucket stores a cluster's snapshots of a volume.
pub fn series(volume: &VolumeId, cluster: Option<ClusterId>) -> String {
    let name = format!("{}/{}", volume.instance, volume.name);
    cluster.map_or(name.clone(), |cluster| format!("{name}{OF_CLUSTER}{cluster}"))
}

/// The name of a series without its cluster.
pub fn volume_of(series: &str) -> &str {
    series.split_once(OF_CLUSTER).map_or(series, |(volume, _)| volume)
}

const OF_CLUSTER: &str = " of ";

/// A request that a node take a snapshot. Each revision of the node's document of orders is a list of them.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Order {
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub volumes: Vec<VolumeId>,
    /// The words of `to`. Empty means those of the specification.
    #[n(2)]
    pub to: Vec<TargetName>,
    /// The word of `consistency`, instead of that of the specification.
    #[n(3)]
    pub consistency: Option<String>,
    #[n(4)]
    pub at: Wall,
    #[n(5)]
    pub cause: Cause,
    /// Whether to share nothing with earlier snapshots.
    #[n(6)]
    pub is_full: bool,
}

/// A node's part in snapshots. A node without any has no record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Report {
    /// The roots of the snapshots of which the node has, and keeps, every blob.
    #[n(0)]
    pub held: BTreeSet<BlobHash>,
    /// The node's current and most recent attempts, oldest first.
    #[n(1)]
    pub attempts: Vec<Attempt>,
    /// Why the node cannot fetch a blob of a snapshot.
    #[n(2)]
    pub trouble: Option<String>,
    /// The volumes whose deleted snapshots the node could not remove from a bucket, each with the error.
    #[n(3)]
    #[cbor(default)]
    pub unpruned: BTreeMap<VolumeId, String>,
    #[n(4)]
    #[cbor(default)]
    pub findings: BTreeMap<TargetName, Findings>,
    #[n(5)]
    pub scrub: Option<Scrub>,
}

/// How far a node has checked the snapshots that it holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Scrub {
    /// How many shares of the data have been read. It selects the next share.
    #[n(0)]
    pub shares_read: u64,
    /// The start of the last check, or else when the node first held a snapshot.
    #[n(1)]
    pub read_at: Wall,
}

/// What checks have found in a backup target. Of the members' records, the one with the highest number counts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Findings {
    #[n(0)]
    pub number: u64,
    /// The snapshots and the backups of the cluster that cannot be restored from the target, each with the reason.
    #[n(1)]
    pub damaged: BTreeMap<SnapshotId, String>,
    /// How many shares of the data have been read. It selects the next share.
    #[n(2)]
    pub shares_read: u64,
    /// When the last share was read, or else when the checks began.
    #[n(3)]
    pub read_at: Wall,
    /// The start of the last check that has looked for the packs of all snapshots.
    #[n(4)]
    pub verified_at: Option<Wall>,
    /// Why the last checks could not read the target, once that has lasted.
    #[n(5)]
    pub error: Option<String>,
}

/// An attempt to take a snapshot of some of an instance's volumes.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Attempt {
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub volumes: Vec<VolumeName>,
    #[n(3)]
    pub cause: Cause,
    #[n(4)]
    pub started: Wall,
    #[n(5)]
    pub state: State,
    /// The bytes read so far.
    #[n(6)]
    pub read: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum State {
    /// Waiting for other snapshots of the node, or for keys.
    #[n(0)]
    Waiting,
    #[n(1)]
    Reading,
    /// Waiting for the holders and the buckets.
    #[n(2)]
    Copying,
    #[n(3)]
    Complete,
    #[n(4)]
    Failed(#[n(0)] String),
}

impl State {
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Waiting | Self::Reading | Self::Copying)
    }

    pub fn word(&self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Reading => "reading",
            Self::Copying => "copying",
            Self::Complete => "complete",
            Self::Failed(_) => "failed",
        }
    }
}
