//! What the engine asks of the shell that writes snapshots, and what that shell reports. Pure.

use std::path::PathBuf;
use std::time::Duration;

use narun_core::ids::{InstanceId, RunId, TargetName, VolumeId};
use narun_core::release::Blob;
use narun_core::shell_error::ShellError;
use narun_crdt::snapshot::{Content, Snapshot, SnapshotId};

use super::Source;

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
    /// Remove a snapshot from its buckets. Answered by [`Event::Forgotten`].
    Forget { id: SnapshotId, volume: VolumeId, buckets: Vec<TargetName> },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Read the files that have changed since the first pass. Answered by [`Event::Read`].
    LastPass,
    /// Write the index. Answered by [`Event::Written`].
    Finish,
    /// Store the snapshots, one for each part, in their buckets. Answered by [`Event::Uploaded`].
    Upload(Vec<Snapshot>),
}

/// One volume of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    pub volume: VolumeId,
    pub folder: PathBuf,
    /// The bucket to write to. `None` means this node's blob store.
    pub bucket: Option<TargetName>,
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
    /// The uploads that have failed.
    Uploaded(SnapshotId, Vec<FailedUpload>),
    Forgotten(Result<(), ShellError>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedUpload {
    pub volume: VolumeId,
    pub bucket: TargetName,
    pub error: String,
}
