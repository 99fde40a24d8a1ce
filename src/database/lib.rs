//! Creates, opens and checks a node's databases. Shell: redb files, or any other redb backend.
//!
//! A node has two: `catalog.redb` and `ledger.redb`.

mod room;

use std::fs::File;
use std::panic::{AssertUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};

use narun_core::panics;
use redb::{Database, StorageBackend};

pub use room::FreeSpace;
use room::PatientFile;

/// Cache size of a database in bytes. The whole database is read once, at startup.
const CACHE_LEN: usize = 8 << 20;

/// The format version of both databases, stored in the `format` row of the `meta` table.
pub const FORMAT: u8 = 1;

/// A database that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the database {0} is in use by another process")]
    InUse(PathBuf),
    #[error(
        "the database {path} is damaged: {cause}\nnothing was changed; move the data directory away and join the cluster \
         again with a new ticket, or restore the file from a backup"
    )]
    Damaged { path: PathBuf, cause: String },
    /// The database was written by a newer version.
    #[error("the database {path} has format {found}, but this narun reads format {FORMAT}\nupgrade narun on this host")]
    Newer { path: PathBuf, found: u8 },
    #[error("cannot use the database {path}: {cause}")]
    Io { path: PathBuf, cause: String },
}

/// Opens the database at `path`, creating it if needed, and checks its integrity.
pub fn open(path: &Path) -> Result<Database, StoreError> {
    if !path.exists() {
        create(path)?;
    }
    checked(path, || Database::builder().set_cache_size(CACHE_LEN).create(path))
}

/// Like [`open`], but for a running node: writes can be made to wait for free disk space.
pub fn open_patient(path: &Path) -> Result<(Database, FreeSpace), StoreError> {
    if !path.exists() {
        create(path)?;
    }
    let space = FreeSpace::default();
    let open = AssertUnwindSafe(|| {
        let file = PatientFile::open(path, space.clone())?;
        Database::builder().set_cache_size(CACHE_LEN).create_with_backend(file)
    });
    let database = checked(path, move || {
        let AssertUnwindSafe(open) = { open };
        open()
    })?;
    Ok((database, space))
}

/// Creates an empty database atomically. redb writes the file header last and refuses a file without one, which a power
/// failure during creation would leave behind.
fn create(path: &Path) -> Result<(), StoreError> {
    let io = |error: std::io::Error| StoreError::Io { path: path.to_owned(), cause: error.to_string() };
    let unfinished = path.with_added_extension("new");
    match std::fs::remove_file(&unfinished) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(io(error)),
        Ok(()) | Err(_) => {}
    }
    drop(Database::create(&unfinished).map_err(|error| failure(path, error.into()))?);
    File::open(&unfinished).and_then(|file| file.sync_all()).map_err(io)?;
    std::fs::rename(&unfinished, path).map_err(io)?;
    // The rename is durable only after the directory is synced (fsync(2)).
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(io)
}

/// Like [`open`], but on a custom backend, which must not lose power while it is empty. `name` is used in errors.
pub fn open_on(backend: impl StorageBackend, name: &Path) -> Result<Database, StoreError> {
    // A panic can only leave the backend inconsistent, and unwinding drops the backend.
    let backend = AssertUnwindSafe(backend);
    checked(name, move || {
        let AssertUnwindSafe(backend) = { backend };
        Database::builder().set_cache_size(CACHE_LEN).create_with_backend(backend)
    })
}

fn checked(
    path: &Path,
    create: impl FnOnce() -> Result<Database, redb::DatabaseError> + UnwindSafe,
) -> Result<Database, StoreError> {
    // A damaged file can make redb panic. That must be reported as damage, not as a bug in narun.
    let opened = panics::contain(|| -> Result<Database, redb::Error> {
        let mut database = create()?;
        database.check_integrity()?;
        Ok(database)
    });
    match opened {
        Some(database) => database.map_err(|error| failure(path, error)),
        None => {
            let cause = "its pages are inconsistent".to_owned();
            Err(StoreError::Damaged { path: path.to_owned(), cause })
        }
    }
}

/// Converts a redb error for the database at `path` into an error for the operator.
pub fn failure(path: &Path, error: redb::Error) -> StoreError {
    let path = path.to_owned();
    match error {
        redb::Error::DatabaseAlreadyOpen => StoreError::InUse(path),
        redb::Error::Corrupted(cause) => StoreError::Damaged { path, cause },
        redb::Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            StoreError::Damaged { path, cause: error.to_string() }
        }
        redb::Error::RepairAborted | redb::Error::UpgradeRequired(_) => {
            StoreError::Damaged { path, cause: error.to_string() }
        }
        other => StoreError::Io { path, cause: other.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_power_cut_left_of_a_new_database_is_in_nobodys_way() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger.redb");
        // The state of the file before redb writes the header.
        std::fs::write(path.with_added_extension("new"), vec![0; 1 << 20]).unwrap();
        drop(open(&path).unwrap());
        drop(open(&path).unwrap());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left beside it");
    }

    #[test]
    fn a_database_without_its_head_is_damaged_and_left_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger.redb");
        std::fs::write(&path, vec![0; 1 << 20]).unwrap();
        assert!(matches!(open(&path), Err(StoreError::Damaged { .. })));
        assert_eq!(std::fs::read(&path).unwrap(), vec![0; 1 << 20]);
    }
}
