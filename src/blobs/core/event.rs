//! What the blob store reports to the engine. Pure.

use narun_core::ids::{BlobHash, RunId};
use narun_core::shell_error::ShellError;

/// What the blob store reports.
#[derive(Clone, Debug)]
pub enum BlobEvent {
    /// All complete blobs on this node's disk at startup, oldest first.
    Holding(Vec<(BlobHash, u64)>),
    /// This blob is complete, verified and durable on this node. The size is in bytes.
    Stored(BlobHash, u64),
    /// Like `Stored`, for a blob that a user uploaded, or would have uploaded had it not been present.
    Uploaded(BlobHash, u64),
    /// A user has started to upload this blob, and members can fetch its pieces as they arrive.
    UploadBegun(BlobHash, u64),
    /// This blob is no longer on the disk: it was corrupt or removed externally.
    Lost(BlobHash),
    /// A fetch failed for the given reason. Verified pieces are kept for the next attempt.
    FetchFailed(BlobHash, String),
    /// The blob's executable is ready to run at `bin/<hash>`.
    Executable(BlobHash),
    /// At startup: the directory of this release exists, but has not been verified.
    Unpacked(BlobHash),
    /// The executable could not be created, for the given reason.
    ExecutableFailed(BlobHash, String),
    /// The result of storing an archive as a blob: its hash and size in bytes, or the error.
    ArchiveStored(RunId, Result<(BlobHash, u64), ShellError>),
    /// The result of a build is stored as a release, whose index precedes its parts, or storing it failed.
    BuildStored(RunId, Result<Vec<narun_core::release::Blob>, ShellError>),
}
