//! The ledger's database: the log, the vote and the last snapshot. Shell.
//!
//! There is one redb database, `ledger.redb`, with one writer. All writes queued during a commit go into the next
//! commit, so that five hundred claims per second share a few syncs. Each claim still has its own entry, whose index is
//! its fence. Raft is notified of a write after the sync, never before.
//!
//! Entries since the last snapshot are also kept in memory. Raft may read an entry before it is on disk, but openraft
//! counts it only after the sync.

mod log;
pub mod recover;
mod rows;
mod seal;
mod state;
mod writer;

#[cfg(test)]
mod conformance;
#[cfg(any(test, feature = "testing"))]
pub mod faulty;
#[cfg(test)]
mod torn;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::StorageBackend;

use narun_database::{FreeSpace, StoreError};

use seal::Seal;

pub use log::{APPEND_LEN_MAX, Log, Position};
pub use state::{Applied, MachineStore};
pub use writer::{Pace, WriterTask};

/// The open database with its contents.
pub struct Store {
    path: PathBuf,
    database: Arc<redb::Database>,
    contents: rows::Contents,
    space: FreeSpace,
    /// None if the database is not a file.
    seal: Option<Seal>,
}

/// Creates copies of the database. The database stays open while any reader exists.
#[derive(Clone)]
pub struct StoreReader {
    path: PathBuf,
    database: Arc<redb::Database>,
}

impl StoreReader {
    /// Writes the current contents to a new database.
    pub fn copy_to(&self, path: &Path) -> Result<(), StoreError> {
        rows::copy(&self.database, &narun_database::open(path)?)
            .map_err(|error| narun_database::failure(&self.path, error))
    }
}

/// Where the database file comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// This node wrote the file, and it has not been replaced.
    Own,
    /// The file is a copy, so an earlier state does not indicate damage.
    Copy,
}

/// What is wrong with a row.
type Cause = String;

impl Store {
    /// Opens the database at `path` and verifies all of it, or creates it.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::open_of(path, Origin::Own)
    }

    /// Opens a file whose origin is known.
    pub fn open_of(path: &Path, origin: Origin) -> Result<Self, StoreError> {
        let is_new = !path.exists();
        let (database, space) = narun_database::open_patient(path)?;
        let store = Self::read(database, path)?;
        let io = |error: std::io::Error| StoreError::Io { path: seal::path_beside(path), cause: error.to_string() };
        let (mut seal, sealed) = Seal::open(path).map_err(io)?;
        let commits = store.contents.commits;
        if !is_new && origin == Origin::Own && sealed.is_some_and(|sealed| sealed > commits) {
            let cause =
                "its last commit cannot be read, and falling back to an earlier one could lose this node's vote";
            return Err(StoreError::Damaged { path: path.to_owned(), cause: cause.to_owned() });
        }
        seal.note(commits);
        Ok(Self { space, seal: Some(seal), ..store })
    }

    /// Opens a database on another backend. `name` is shown in errors.
    pub fn open_on(backend: impl StorageBackend, name: &Path) -> Result<Self, StoreError> {
        Self::read(narun_database::open_on(backend, name)?, name)
    }

    fn read(database: redb::Database, path: &Path) -> Result<Self, StoreError> {
        let contents = rows::read(&database, path)?;
        Ok(Self {
            path: path.to_owned(),
            database: Arc::new(database),
            contents,
            space: FreeSpace::default(),
            seal: None,
        })
    }

    pub fn reader(&self) -> StoreReader {
        StoreReader { path: self.path.clone(), database: self.database.clone() }
    }

    /// Records that this node's disk was rolled back, so its later promises are lost. The node participates again once
    /// the others have removed it from the voters and added it back.
    pub fn rolled_back(&mut self) -> Result<(), StoreError> {
        let written = rows::write(&self.database, [rows::Write::RolledBack(true)].iter());
        let commits = written.map_err(|error| narun_database::failure(&self.path, error))?;
        self.seal.iter_mut().for_each(|seal| seal.note(commits));
        self.contents.log.is_rolled_back = true;
        Ok(())
    }

    /// Reports whether the database is waiting for free disk space.
    pub fn space(&self) -> FreeSpace {
        self.space.clone()
    }

    /// Moves the database to a writer thread, which exits when the log and the state machine are dropped. After this
    /// call, writes wait for free disk space.
    ///
    /// # Panics
    ///
    /// If no thread can be started.
    pub fn run(self) -> (Log, MachineStore, std::thread::JoinHandle<()>) {
        self.space.wait();
        let (queue, waiting) = writer::queue();
        let database = self.database;
        let (log, machines) = parts(self.contents, &self.path, &database, queue);
        let thread = std::thread::Builder::new().name("narun-ledger".into());
        let handle = thread
            .spawn(move || writer::serve(&database, self.seal, waiting))
            .expect("a thread can be spawned at startup");
        (log, machines, handle)
    }

    /// Moves the database to a writer task, for simulated time. `pace` returns the disk's latency before and after a
    /// commit. Dropping the results simulates a crash: queued writes are lost.
    pub fn run_in_task(self, pace: Pace) -> (Log, MachineStore, WriterTask) {
        let (queue, waiting) = writer::queue();
        let database = self.database;
        let (log, machines) = parts(self.contents, &self.path, &database, queue);
        (log, machines, WriterTask::new(tokio::spawn(writer::serve_paced(database, waiting, pace))))
    }
}

fn parts(
    contents: rows::Contents,
    path: &Path,
    database: &Arc<redb::Database>,
    queue: writer::WriteQueue,
) -> (Log, MachineStore) {
    let machines = MachineStore::new(contents.snapshot, path, database.clone(), queue.clone());
    (Log::new(contents.log, queue), machines)
}
