//! Backs up a node and restores it from a backup. Shell.
//!
//! A backup is laid out like a data directory: the key, a consistent snapshot of each database, and the binaries as
//! plain files. The file identity recorded in the databases (`copy_detection`) does not match the copied files, so a
//! node started from a backup knows that it may have lost state. Working directories and logs are not included.

use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use narun_blobs::store::{BlobError, BlobStore};
use narun_core::ids::ClusterId;
use narun_core::layout::Layout;
use narun_core::shell_error::ShellError;
use narun_core::time::Wall;
use narun_crdt::trust::Gone;
use narun_database::StoreError;
use narun_engine::EngineConfig;
use narun_ledger::raft::store::{Origin, Store as LedgerStore, StoreReader as LedgerReader};
use narun_sys::clock;

use crate::lock::{DataDirLock, LockError};
use crate::store::{Store, StoreReader};

/// A note for users. It is written last, so it also marks the backup as complete.
const NOTE: &str = "backup.txt";

/// The content of [`NOTE`].
struct Note {
    taken_at: Wall,
    binaries: usize,
    /// Whether the backup contains the secrets key.
    has_secrets: bool,
}

impl Note {
    /// Records `has_secrets`. The phrase is a file format: existing backups contain it.
    const WITH_SECRETS: &str = "read the secrets of its services";

    /// Reads `has_secrets` from the note of any version.
    fn has_secrets(text: &str) -> bool {
        text.contains(Self::WITH_SECRETS)
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { taken_at, binaries, has_secrets } = self;
        let secrets = if *has_secrets { format!(", and {}", Self::WITH_SECRETS) } else { String::new() };
        writeln!(
            f,
            "Backup of a narun node, taken at {taken_at}: its keys, its databases, and {binaries} binaries. Working \
             directories and logs are not included.\n\
             Anyone who can read it can impersonate the node{secrets}. Restore it with `narun restore`; never run two \
             copies of a node."
        )
    }
}

/// Why a backup or restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("no node found in {0}")]
    NoNode(PathBuf),
    /// The node is running, or another command is using its directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("{0} is not empty\na backup needs a new or empty directory")]
    NotEmpty(PathBuf),
    /// The backup would contain itself.
    #[error("{0} is inside the node's data directory")]
    Inside(PathBuf),
    #[error("{at} is not a complete backup: `{lacks}` is missing")]
    NoBackup {
        at: PathBuf,
        /// The first file that is missing.
        lacks: String,
    },
    /// A binary does not match its hash.
    #[error(
        "the binary {0} in the backup is corrupt\nuse another backup, or remove the file: the node fetches it from other members"
    )]
    Damaged(PathBuf),
    #[error("{0} already contains a node\nto replace it with the backup, move the directory away first")]
    Living(PathBuf),
    /// A database cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The binaries cannot be read.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// A file cannot be written or read.
    #[error("cannot use {path}: {cause}")]
    File { path: PathBuf, cause: io::Error },
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |cause| BackupError::File { path: path.to_owned(), cause }
}

/// A running or stopped node to back up.
#[derive(Clone)]
pub struct Original {
    pub layout: Layout,
    /// The catalog's database.
    pub catalog: StoreReader,
    /// The ledger's database.
    pub ledger: LedgerReader,
    pub blobs: BlobStore,
}

impl Original {
    /// Copies the node into `to`, which must be empty or absent. Returns the number of binaries copied.
    pub async fn copy_to(&self, to: &Path) -> Result<usize, BackupError> {
        let to = prepare(to, self.layout.root())?;
        let copy = Layout::new(&to);
        copy_file(&self.layout.identity(), &copy.identity())?;
        // A node that was last run by 0.4.0 has no secrets key yet.
        if self.layout.secrets_key().exists() {
            copy_file(&self.layout.secrets_key(), &copy.secrets_key())?;
        }
        // Copying the databases blocks on the disk.
        let (original, files) = (self.clone(), copy.clone());
        let databases = tokio::task::spawn_blocking(move || -> Result<(), StoreError> {
            original.ledger.copy_to(&files.ledger())?;
            original.catalog.copy_to(&files.database())
        });
        databases.await.map_err(|error| failed(&to)(io::Error::other(error)))??;
        crate::audit::copy(&self.layout.journal(), &copy.journal()).map_err(failed(&copy.journal()))?;
        make_dir(&copy.binaries())?;
        let blobs = self.blobs.list();
        for (hash, _) in &blobs {
            self.blobs.export(hash, &copy.binaries().join(hash.to_string())).await?;
        }
        sync(&copy.binaries())?;
        let note = Note { taken_at: clock::now(), binaries: blobs.len(), has_secrets: copy.secrets_key().exists() };
        write(&to.join(NOTE), note.to_string().as_bytes())?;
        sync(&to)?;
        Ok(blobs.len())
    }
}

/// Backs up the stopped node in `data_dir`.
pub async fn copy_stopped(data_dir: &Path, to: &Path) -> Result<usize, BackupError> {
    let layout = Layout::new(fs::canonicalize(data_dir).map_err(|_| BackupError::NoNode(data_dir.to_owned()))?);
    if !layout.identity().exists() || !layout.database().exists() {
        return Err(BackupError::NoNode(data_dir.to_owned()));
    }
    let _lock = DataDirLock::take_over(&layout)?;
    let (catalog, ledger) = (Store::open(&layout.database())?, LedgerStore::open_of(&layout.ledger(), Origin::Copy)?);
    let blobs = BlobStore::open(&layout).await?;
    let original = Original { catalog: catalog.reader(), ledger: ledger.reader(), blobs, layout };
    original.copy_to(to).await
}

/// Restores a backup into a data directory that contains no node. Does not start the node.
pub fn restore(backup: &Path, data_dir: &Path) -> Result<(), BackupError> {
    let from = Layout::new(backup);
    check_files(backup, &from)?;
    let layout = Layout::new(data_dir);
    make_dir(data_dir)?;
    let _lock = DataDirLock::take_over(&layout)?;
    // A keeper's instances belong to the previous node.
    let living = [layout.identity(), layout.database(), layout.ledger(), layout.keeper_socket()];
    if living.iter().any(|file| file.exists()) || narun_exec::keeper::lives(data_dir) {
        return Err(BackupError::Living(data_dir.to_owned()));
    }
    let scratch = data_dir.join(".restoring");
    let checked = check_databases(&from, &Layout::new(&scratch));
    let _ = fs::remove_dir_all(&scratch);
    checked?;
    make_dir(&layout.binaries())?;
    for entry in fs::read_dir(from.binaries()).map_err(failed(&from.binaries()))? {
        let file = entry.map_err(failed(&from.binaries()))?;
        copy_file(&file.path(), &layout.binaries().join(file.file_name()))?;
    }
    if from.secrets_key().exists() {
        copy_file(&from.secrets_key(), &layout.secrets_key())?;
    }
    crate::audit::copy(&from.journal(), &layout.journal()).map_err(failed(&layout.journal()))?;
    // The key goes last: a directory without a key does not count as a node.
    for (from, to) in
        [(from.ledger(), layout.ledger()), (from.database(), layout.database()), (from.identity(), layout.identity())]
    {
        copy_file(&from, &to)?;
    }
    sync(data_dir)
}

/// Fails if the backup is incomplete or corrupt. It may have been made long ago, or moved since.
fn check_files(backup: &Path, from: &Layout) -> Result<(), BackupError> {
    let note = backup.join(NOTE);
    // Backups made by 0.4.0 have no secrets key.
    let has_secrets = fs::read_to_string(&note).is_ok_and(|note| Note::has_secrets(&note));
    let needed = [note, from.identity(), from.database(), from.ledger()];
    let needed = needed.into_iter().chain(has_secrets.then(|| from.secrets_key()));
    if let Some(missing) = needed.into_iter().find(|file| !file.exists()) {
        let lacks = missing.file_name().unwrap_or_default().to_string_lossy().into_owned();
        return Err(BackupError::NoBackup { at: backup.to_owned(), lacks });
    }
    for entry in fs::read_dir(from.binaries()).map_err(failed(&from.binaries()))? {
        let path = entry.map_err(failed(&from.binaries()))?.path();
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(File::open(&path).map_err(failed(&path))?).map_err(failed(&path))?;
        if path.file_name().is_none_or(|name| *name != *hasher.finalize().to_string()) {
            return Err(BackupError::Damaged(path));
        }
    }
    Ok(())
}

/// Reads both databases as a node would. Opening a database modifies it, so this works on scratch copies.
fn check_databases(from: &Layout, scratch: &Layout) -> Result<(), BackupError> {
    make_dir(scratch.root())?;
    copy_file(&from.database(), &scratch.database())?;
    copy_file(&from.ledger(), &scratch.ledger())?;
    Store::open(&scratch.database())?.read()?;
    LedgerStore::open_of(&scratch.ledger(), Origin::Copy)?;
    Ok(())
}

/// Why the stopped node in `data_dir` is no longer a member, if its database records that. An unreadable database is
/// reported when the node starts.
pub fn ended_membership(data_dir: &Path) -> Option<Gone> {
    let stored = Store::open(&Layout::new(data_dir).database()).and_then(|store| store.read()).ok()?;
    EngineConfig::read_gone(&stored).ok()?
}

/// The cluster of which the stopped node in `data_dir` is a member, if any.
pub fn stored_cluster(data_dir: &Path) -> Result<Option<ClusterId>, ShellError> {
    let path = Layout::new(data_dir).database();
    if !path.exists() {
        return Ok(None);
    }
    let stored = Store::open(&path).and_then(|store| store.read()).map_err(ShellError::permanent)?;
    let is_gone = EngineConfig::read_gone(&stored).map_err(ShellError::permanent)?.is_some();
    let found = EngineConfig::read_cluster(&stored).map_err(ShellError::permanent)?;
    Ok(found.filter(|_| !is_gone).map(|(founding, _)| founding.cluster()))
}

fn prepare(to: &Path, original: &Path) -> Result<PathBuf, BackupError> {
    make_dir(to)?;
    let to = fs::canonicalize(to).map_err(failed(to))?;
    if to.starts_with(original) {
        // Fails if the directory is not empty, in which case it existed before.
        let _ = fs::remove_dir(&to);
        return Err(BackupError::Inside(to));
    }
    match fs::read_dir(&to).map_err(failed(&to))?.next() {
        None => Ok(to),
        Some(_) => Err(BackupError::NotEmpty(to)),
    }
}

/// Creates a directory that only its owner can access, because it will contain a key.
fn make_dir(path: &Path) -> Result<(), BackupError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path))
}

/// Copies to a temporary name and renames, so that an existing file is always complete.
fn copy_file(from: &Path, to: &Path) -> Result<(), BackupError> {
    let unfinished = to.with_added_extension("new");
    let copy = || -> io::Result<()> {
        let mut copied = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
        io::copy(&mut File::open(from)?, &mut copied)?;
        copied.sync_all()?;
        fs::rename(&unfinished, to)
    };
    copy().map_err(failed(to))
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), BackupError> {
    fs::write(path, bytes).and_then(|()| File::open(path)?.sync_all()).map_err(failed(path))
}

fn sync(folder: &Path) -> Result<(), BackupError> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed(folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_records_the_secrets_key_in_the_words_of_0_12_1() {
        for has_secrets in [false, true] {
            let text = Note { taken_at: Wall(0), binaries: 2, has_secrets }.to_string();
            assert_eq!(text.contains("read the secrets of its services"), has_secrets);
            assert_eq!(Note::has_secrets(&text), has_secrets);
        }
    }
}
