//! The errors of snapshots and their stores. Pure.

use std::io;
use std::path::{Path, PathBuf};

use narun_blobs::store::BlobError;
use narun_core::ids::BlobHash;
use narun_core::refusal::{Refusal, RefusalCode};

/// Why a snapshot cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The path is relative to the volume.
    #[error("cannot {what} `{}`: {cause}", shown(path))]
    File { what: &'static str, path: PathBuf, cause: io::Error },
    #[error("the snapshot does not contain `{}`", shown(.0))]
    NoSuchPath(PathBuf),
    #[error("`{}` is not a regular file", shown(.0))]
    NotAFile(PathBuf),
    /// The other end of a stream failed.
    #[error("the transfer was interrupted: {0}")]
    Stream(io::Error),
    #[error("pack {} is missing", .0.short())]
    Missing(BlobHash),
    #[error("pack {} is damaged", .0.short())]
    Damaged(BlobHash),
    #[error("cannot read pack {} from any of its holders: {cause}", hash.short())]
    Holders { hash: BlobHash, cause: String },
    /// Authentic bytes that this version does not understand.
    #[error("the snapshot has an unknown format; a later version of narun may have written it")]
    Format,
    #[error("the snapshot is encrypted with a key that this cluster does not have")]
    UnknownKey,
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// `is_explained` means that the server has sent an error document that does not blame the object's content.
    #[error("cannot {what} `{bucket}`: {cause}")]
    Bucket { what: &'static str, bucket: String, cause: String, is_explained: bool },
    #[error("`{0}` contains no narun backups")]
    NoBackups(String),
    #[error(
        "`{0}` contains backups, but its key file is missing; in a cluster that still has the target, \
         `narun backup-target add --replace` writes it again"
    )]
    KeyLost(String),
    #[error("cannot decrypt the backups in `{bucket}`: {cause}")]
    Passphrase { bucket: String, cause: String },
    #[error(
        "the key in `{0}` is missing or was replaced, so the passphrase cannot restore from it; \
         `narun backup-target add --replace` writes it again"
    )]
    KeyReplaced(String),
    #[error("`{bucket}` has no snapshot `{id}`")]
    NoSnapshot { bucket: String, id: String },
    #[error("the description of snapshot `{id}` in `{bucket}` is damaged")]
    Label { bucket: String, id: String },
    #[error("cannot prune `{bucket}`: snapshot `{id}` is missing or damaged there; if it is lost, delete it")]
    NotPruned { bucket: String, id: String },
    #[error("`{0}` is being pruned; try again in a few minutes")]
    Locked(String),
    #[error("the lock in `{0}` expired during the upload")]
    LockExpired(String),
    #[error("cancelled")]
    Cancelled,
}

impl Error {
    /// Returns whether stored data is lost, as opposed to unreachable.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged(_) | Self::Label { .. })
    }

    pub(crate) fn of_bucket(what: &'static str, bucket: String, cause: String) -> Self {
        Self::Bucket { what, bucket, cause, is_explained: false }
    }

    /// Recovers the error of a reader of this crate. Any other error belongs to the stream.
    pub(crate) fn of_stream(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(Self::Stream)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Stream(error) => error,
            error => Self::other(error),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::NoSuchPath(_) | Error::NoSnapshot { .. } | Error::NoBackups(_) | Error::KeyLost(_) => {
                RefusalCode::NotFound
            }
            Error::NotAFile(_) | Error::Passphrase { .. } => RefusalCode::Invalid,
            _ => RefusalCode::Unavailable,
        };
        let hint = matches!(error, Error::NotPruned { .. }).then(|| {
            "`narun volume snapshots delete` deletes a snapshot, and `narun backup-target forget` a backup".to_owned()
        });
        Self { hint, ..Self::new(code, error) }
    }
}

/// Makes the error of an operation on a file.
pub(crate) fn failed<E: Into<io::Error>>(what: &'static str, path: &Path) -> impl Fn(E) -> Error {
    move |cause| Error::File { what, path: path.to_owned(), cause: cause.into() }
}

/// Programs choose the names of files, which may contain control characters.
fn shown(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".to_owned() } else { path.to_string_lossy().escape_debug().to_string() }
}
