//! What the engine asks of the shell that writes snapshots, and what that shell reports. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use narun_core::ids::{BlobHash, InstanceId, RunId, TargetName, VolumeId};
use narun_core::release::Blob;
use narun_core::shell_error::ShellError;
use narun_crdt::snapshot::{Content, Snapshot, SnapshotId};

use super::Source;

/// How long a bucket may take to accept a snapshot if another bucket can take its place.
pub const ACCEPTED_WITHIN: Duration = Duration::from_secs(15);

/// The number of parts into which checks divide the data.
pub(super) const SHARES: u64 = 128;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Read the volumes beside the running program. Answered by [`Event::Read`].
    Open(SnapshotId, Vec<Part>),
    /// The next step of an open snapshot.
    Continue(SnapshotId, Step),
    /// Stop the work on a snapshot, and discard whatever is not stored yet.
    Close(SnapshotId),
    /// Answered by the keeper, as a check called `name`.
    Freeze { name: RunId, instance: InstanceId, limit: Duration },
    /// Answered like `Freeze`, with an error if the freeze has not lasted.
    Thaw { name: RunId, instance: InstanceId },
    /// Remove snapshots of a volume from a bucket, and prune it once. Answered by [`Event::Forgotten`].
    Forget { bucket: TargetName, volume: VolumeId, series: String, ids: Vec<SnapshotId> },
    /// Answered by [`Event::Checked`].
    Check(Box<Check>),
    /// Look for this node's copies of `blobs`, and read those in `share`. The store drops the damaged ones. Answered by
    /// [`Event::Scrubbed`].
    Scrub { blobs: Vec<BlobHash>, share: u64 },
}

/// A comparison of a bucket with the catalog. Damaged snapshots are repaired if they have an intact copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    pub bucket: TargetName,
    /// The snapshots that the bucket must have, each with its other copies.
    pub snapshots: Vec<Source>,
    /// The backups of the cluster that it must have.
    pub backups: Vec<SnapshotId>,
    /// Those whose packs are looked for. Of the others, only the label is.
    pub thorough: BTreeSet<SnapshotId>,
    /// The part of their packs that is read.
    pub share: Option<u64>,
}

impl Check {
    pub fn reads(&self, pack: &BlobHash) -> bool {
        self.share.is_some_and(|share| is_in_share(pack, share))
    }
}

pub fn is_in_share(pack: &BlobHash, share: u64) -> bool {
    share % SHARES == u64::from(pack.0[0]) % SHARES
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Read the files that have changed since the first pass. Answered by [`Event::Read`].
    LastPass,
    /// Write the index. Answered by [`Event::Written`].
    Finish,
    /// Store the snapshots, one for each part, in their buckets. Each bucket answers by [`Event::Uploaded`].
    Upload(Vec<Snapshot>),
}

/// One volume of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    pub volume: VolumeId,
    pub folder: PathBuf,
    /// The bucket to write to. `None` means this node's blob store.
    pub bucket: Option<TargetName>,
    /// The series in that bucket.
    pub series: String,
    /// Whether [`ACCEPTED_WITHIN`] applies.
    pub has_alternative: bool,
    /// The snapshot with which data is shared. It is stored where this one is written.
    pub parent: Option<Source>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The bytes read so far.
    Progress(SnapshotId, u64),
    /// A blob was added to this node's store.
    Stored(SnapshotId, Blob),
    Read(SnapshotId, Result<(), ShellError>),
    /// The content of each part.
    Written(SnapshotId, Result<Vec<Content>, ShellError>),
    /// The uploads to a bucket have ended, and these have failed.
    Uploaded(SnapshotId, TargetName, Vec<FailedUpload>),
    Forgotten(TargetName, Result<(), ShellError>),
    /// What the bucket cannot restore, and why.
    Checked(TargetName, Result<BTreeMap<SnapshotId, String>, ShellError>),
    Scrubbed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedUpload {
    pub volume: VolumeId,
    pub error: String,
}
