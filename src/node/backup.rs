//! Copies of a node that know that they are copies, and nodes out of them. Shell.
//!
//! A copy has the form of a data directory: the key, both databases as of one moment each, and the binaries as plain files. What its databases remember of their
//! own files (`place`) does not fit the copied ones, by which a node that is started on it knows that it has forgotten something. Working directories and
//! logs are not in it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::clock::SystemClock;
use super::engine::EngineConfig;
use super::layout::Layout;
use super::lock::{DataDirLock, LockError};
use super::shells::Clock;
use super::store::{Store, StoreReader};
use crate::blobs::store::{BlobError, BlobStore};
use crate::crdt::trust::Gone;
use crate::database::StoreError;
use crate::ledger::raft::store::{Origin, Store as LedgerStore, StoreReader as LedgerReader};

/// What people read in a copy, and by which a whole one is known: it is written last.
const NOTE: &str = "backup.txt";

/// What it says of a copy that has the key for secrets.
const WITH_SECRETS: &str = "read the secrets of its services";

/// Why there is no copy, or no node out of one.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// No node has lived in the directory.
    #[error("no node has lived in {0}")]
    NoNode(PathBuf),
    /// The node runs, or another command uses its directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The copy would stand where something is.
    #[error("{0} is not empty\na backup needs a new or an empty directory")]
    NotEmpty(PathBuf),
    /// The copy would become part of what is copied.
    #[error("{0} is inside of the node's own data directory")]
    Inside(PathBuf),
    /// That is no copy, or not a whole one.
    #[error("{at} holds no whole backup: it has no `{lacks}`")]
    NoBackup {
        /// The directory.
        at: PathBuf,
        /// The first file that is missing.
        lacks: String,
    },
    /// A binary is not what it was.
    #[error(
        "the binary {0} in the backup is damaged\ntake another backup, or remove the file: the node fetches it from other members"
    )]
    Damaged(PathBuf),
    /// Something lives where the copy should go.
    #[error(
        "a node lives in {0}, and is not overwritten\nmove that directory away first, if the backup is to take its place"
    )]
    Living(PathBuf),
    /// A database cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The binaries cannot be read.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// A file cannot be written or read.
    #[error("cannot use {path}: {cause}")]
    File {
        /// Which one.
        path: PathBuf,
        /// What the system says.
        cause: io::Error,
    },
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |cause| BackupError::File { path: path.to_owned(), cause }
}

/// A node that can be copied, be it running or not.
#[derive(Clone)]
pub struct Original {
    /// Its data directory.
    pub layout: Layout,
    /// The catalog's database.
    pub catalog: StoreReader,
    /// The ledger's.
    pub ledger: LedgerReader,
    /// Its binaries.
    pub blobs: BlobStore,
}

impl Original {
    /// Copies the node into `to`, a directory that is empty or not there. Gives back how many binaries it holds.
    pub async fn copy_to(&self, to: &Path) -> Result<usize, BackupError> {
        let to = prepare(to, self.layout.root())?;
        let copy = Layout::new(&to);
        copy_file(&self.layout.identity(), &copy.identity())?;
        // A node that was last run by version 0.5 has none yet.
        if self.layout.secrets_key().exists() {
            copy_file(&self.layout.secrets_key(), &copy.secrets_key())?;
        }
        // Copies of databases are written at the pace of the disk.
        let (original, files) = (self.clone(), copy.clone());
        let databases = tokio::task::spawn_blocking(move || -> Result<(), StoreError> {
            original.ledger.copy_to(&files.ledger())?;
            original.catalog.copy_to(&files.database())
        });
        databases.await.map_err(|error| failed(&to)(io::Error::other(error)))??;
        make_dir(&copy.binaries())?;
        let blobs = self.blobs.list();
        for (hash, _) in &blobs {
            self.blobs.export(hash, &copy.binaries().join(hash.to_string())).await?;
        }
        sync(&copy.binaries())?;
        let note = format!(
            "A copy of a node of narun, as of {}: its keys, its databases, and {} binaries. Working directories and logs are not in it.\n\
             Whoever reads it can speak as that node{}. `narun restore` makes a node of it again; there must never be two.\n",
            SystemClock.now().wall,
            blobs.len(),
            if copy.secrets_key().exists() { format!(", and {WITH_SECRETS}") } else { String::new() }
        );
        write(&to.join(NOTE), note.as_bytes())?;
        sync(&to)?;
        Ok(blobs.len())
    }
}

/// Copies the stopped node of a data directory.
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

/// Makes a node out of a copy, in a data directory where none lives. It is not started.
pub fn restore(backup: &Path, data_dir: &Path) -> Result<(), BackupError> {
    let from = Layout::new(backup);
    check_files(backup, &from)?;
    let layout = Layout::new(data_dir);
    make_dir(data_dir)?;
    let _lock = DataDirLock::take_over(&layout)?;
    // What a keeper holds belongs to the node that was there.
    let living = [layout.identity(), layout.database(), layout.ledger(), layout.keeper_socket()];
    if living.iter().any(|file| file.exists()) {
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
    // The key last: a directory without one is no node's.
    for (from, to) in
        [(from.ledger(), layout.ledger()), (from.database(), layout.database()), (from.identity(), layout.identity())]
    {
        copy_file(&from, &to)?;
    }
    sync(data_dir)
}

/// Fails if a copy cannot become a node: people may find out long after they have made it, or moved it.
fn check_files(backup: &Path, from: &Layout) -> Result<(), BackupError> {
    let note = backup.join(NOTE);
    // Copies of 0.6 and earlier may have had no key for secrets.
    let has_secrets = fs::read_to_string(&note).is_ok_and(|note| note.contains(WITH_SECRETS));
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

/// Reads both databases as a node would. Opening one changes it, so that copies are read.
fn check_databases(from: &Layout, scratch: &Layout) -> Result<(), BackupError> {
    make_dir(scratch.root())?;
    copy_file(&from.database(), &scratch.database())?;
    copy_file(&from.ledger(), &scratch.ledger())?;
    Store::open(&scratch.database())?.read()?;
    LedgerStore::open_of(&scratch.ledger(), Origin::Copy)?;
    Ok(())
}

/// Why the stopped node in `data_dir` is not a member any more, if its database says so. An unreadable database is
/// reported when the node starts.
pub fn ended_membership(data_dir: &Path) -> Option<Gone> {
    let stored = Store::open(&Layout::new(data_dir).database()).and_then(|store| store.read()).ok()?;
    EngineConfig::read_gone(&stored).ok()?
}

fn prepare(to: &Path, original: &Path) -> Result<PathBuf, BackupError> {
    make_dir(to)?;
    let to = fs::canonicalize(to).map_err(failed(to))?;
    if to.starts_with(original) {
        // Fails where it was not empty, and then it was there before.
        let _ = fs::remove_dir(&to);
        return Err(BackupError::Inside(to));
    }
    match fs::read_dir(&to).map_err(failed(&to))?.next() {
        None => Ok(to),
        Some(_) => Err(BackupError::NotEmpty(to)),
    }
}

/// For its owner alone: there is a key in it.
fn make_dir(path: &Path) -> Result<(), BackupError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path))
}

/// Beside its place, and renamed: a file that is there is whole.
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
