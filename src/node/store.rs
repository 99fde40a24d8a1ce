//! The node's database. Shell: it writes what it is given and decides nothing.
//!
//! One redb file with one writer thread. Batches that arrive during a commit share the next one (group commit), so one
//! sync covers many writes. A batch is confirmed when redb has synced it to the disk.
//!
//! All tables map bytes to bytes. Each row of `meta` is defined by the module that writes it. Among them are the boot
//! counter, the founding record, the start options, the certificates that an ingress node serves with their encrypted
//! keys, and the row `ledger`, by which the loss of `ledger.redb` is detected.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use tokio::sync::mpsc;

use narun_database::{FORMAT, FreeSpace, failure};
use narun_engine::Stored;
use narun_engine::effect::{Change, Committed, Table};

use crate::shells::{Disk, DiskError};

pub use narun_database::StoreError;

/// The row that holds [`FORMAT`].
const FORMAT_ROW: &[u8] = b"format";

/// The node's open database.
pub struct Store {
    path: PathBuf,
    database: Arc<Database>,
    space: FreeSpace,
}

/// A read handle for copying the database. It keeps the database open.
#[derive(Clone)]
pub struct StoreReader {
    path: PathBuf,
    database: Arc<Database>,
}

impl StoreReader {
    /// Writes a snapshot of all rows to a new database.
    pub fn copy_to(&self, path: &Path) -> Result<(), StoreError> {
        let rows = read_rows(&self.database).map_err(|error| failure(&self.path, error))?;
        let rows = rows.into_iter().map(|((table, key), value)| Change { table, key, value: Some(value) });
        Store::open(path)?.write(&rows.collect::<Vec<_>>())
    }
}

impl Store {
    /// Opens the database at `path`, creating it if needed, and checks its integrity.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let (database, space) = narun_database::open_patient(path)?;
        Ok(Self { path: path.to_owned(), database: Arc::new(database), space })
    }

    /// A handle for copying the database, which stays valid while the node runs.
    pub fn reader(&self) -> StoreReader {
        StoreReader { path: self.path.clone(), database: self.database.clone() }
    }

    /// All rows.
    pub fn read(&self) -> Result<Stored, StoreError> {
        let stored = read_rows(&self.database).map_err(|error| failure(&self.path, error))?;
        match stored.get(&(Table::Meta, FORMAT_ROW.to_vec())).map(Vec::as_slice) {
            None | Some([FORMAT]) => Ok(stored),
            Some([found]) => Err(StoreError::Newer { path: self.path.clone(), found: *found }),
            Some(_) => Err(self.damaged("the row `format` is corrupt")),
        }
    }

    /// The error for corruption that the caller has found in this database.
    pub fn damaged(&self, cause: impl ToString) -> StoreError {
        StoreError::Damaged { path: self.path.clone(), cause: cause.to_string() }
    }

    /// Writes changes and waits until they are durable. For use at startup; a running node writes through
    /// [`Store::run`].
    pub fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        let format = Change { table: Table::Meta, key: FORMAT_ROW.to_vec(), value: Some(vec![FORMAT]) };
        write(&self.database, changes.iter().chain([&format])).map_err(|error| failure(&self.path, error))
    }

    /// Moves the database to its own thread, which exits when the writer is dropped. From then on, writes wait for free
    /// space if the disk is full.
    pub fn run(self) -> (StoreWriter, JoinHandle<()>) {
        self.space.wait();
        let (confirm, confirmed) = mpsc::unbounded_channel();
        let (queue, space) = (Arc::new(Queue::default()), self.space.clone());
        let writer = StoreWriter { queue: queue.clone(), confirmed, space };
        let thread = std::thread::Builder::new().name("narun-store".into());
        let handle = thread.spawn(move || self.serve(&queue, &confirm)).expect("a thread can be started at start");
        (writer, handle)
    }

    fn serve(&self, queue: &Queue, confirm: &mpsc::UnboundedSender<Result<Committed, DiskError>>) {
        while let Some(Waiting { rows, batches, .. }) = queue.take() {
            let changes: Vec<Change> =
                rows.into_iter().map(|((table, key), value)| Change { table, key, value }).collect();
            let written = if changes.is_empty() { Ok(()) } else { write(&self.database, changes.iter()) };
            for _ in 0..batches {
                let result = match &written {
                    Ok(()) => Ok(Committed::after_sync()),
                    Err(error) => Err(DiskError(error.to_string())),
                };
                // The node is stopping, and everything that it promised is on the disk.
                if confirm.send(result).is_err() {
                    return;
                }
            }
        }
    }
}

/// The writer thread's queue. Only the newest value of each row is kept, so a disk that is full for days costs no more
/// memory than the rows themselves.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Default)]
struct Waiting {
    rows: BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>,
    /// How many batches these rows came from. Each is confirmed separately.
    batches: usize,
    is_closed: bool,
}

impl Queue {
    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        change(&mut self.waiting.lock());
        self.changed.notify_one();
    }

    /// Waits for queued changes and takes them all. Returns `None` once the queue is closed and empty.
    fn take(&self) -> Option<Waiting> {
        let mut waiting = self.waiting.lock();
        let is_idle = |waiting: &mut Waiting| waiting.batches == 0 && !waiting.is_closed;
        self.changed.wait_while(&mut waiting, is_idle);
        let is_closed = waiting.is_closed;
        let taken = std::mem::replace(&mut *waiting, Waiting { is_closed, ..Waiting::default() });
        (taken.batches > 0).then_some(taken)
    }
}

/// The handle to the writer thread.
pub struct StoreWriter {
    queue: Arc<Queue>,
    /// Bounded by the number of pending batches, each of which holds engine effects.
    confirmed: mpsc::UnboundedReceiver<Result<Committed, DiskError>>,
    space: FreeSpace,
}

impl StoreWriter {
    /// Shows whether the database is waiting for free disk space.
    pub fn space(&self) -> FreeSpace {
        self.space.clone()
    }
}

impl Drop for StoreWriter {
    fn drop(&mut self) {
        self.space.give_up();
        self.queue.change(|waiting| waiting.is_closed = true);
    }
}

impl Disk for StoreWriter {
    fn commit(&mut self, changes: Vec<Change>) {
        self.queue.change(|waiting| {
            waiting.batches += 1;
            waiting.rows.extend(changes.into_iter().map(|change| ((change.table, change.key), change.value)));
        });
    }

    async fn confirmed(&mut self) -> Result<Committed, DiskError> {
        self.confirmed.recv().await.unwrap_or_else(|| Err(DiskError("its writer thread has exited".into())))
    }
}

fn read_rows(database: &Database) -> Result<Stored, redb::Error> {
    let mut stored = Stored::new();
    let transaction = database.begin_read()?;
    for table in Table::ALL {
        match transaction.open_table(definition(table)) {
            Ok(rows) => {
                for row in rows.iter()? {
                    let (key, value) = row?;
                    stored.insert((table, key.value().to_vec()), value.value().to_vec());
                }
            }
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(stored)
}

fn definition(table: Table) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
    TableDefinition::new(table.name())
}

fn write<'a>(database: &Database, changes: impl Iterator<Item = &'a Change>) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    // Opening after a crash then needs no walk over the whole file.
    transaction.set_quick_repair(true);
    for change in changes {
        let mut table = transaction.open_table(definition(change.table))?;
        match &change.value {
            Some(value) => table.insert(&change.key[..], &value[..])?,
            None => table.remove(&change.key[..])?,
        };
    }
    transaction.commit()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &[u8], value: Option<&[u8]>) -> Change {
        Change { table: Table::Catalog, key: key.to_vec(), value: value.map(<[u8]>::to_vec) }
    }

    #[tokio::test]
    async fn what_was_confirmed_is_there_after_opening_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("catalog.redb");
        let (mut writer, thread) = Store::open(&path).unwrap().run();
        writer.commit(vec![change(b"a", Some(b"1")), change(b"b", Some(b"2"))]);
        writer.commit(vec![change(b"a", None)]);
        writer.commit(vec![]);
        for _ in 0..3 {
            writer.confirmed().await.unwrap();
        }
        drop(writer);
        thread.join().unwrap();
        let stored = Store::open(&path).unwrap().read().unwrap();
        assert_eq!(stored.get(&(Table::Catalog, b"b".to_vec())), Some(&b"2".to_vec()));
        assert_eq!(stored.len(), 1);
    }

    #[test]
    fn a_database_is_open_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("catalog.redb");
        let _first = Store::open(&path).unwrap();
        assert!(matches!(Store::open(&path), Err(StoreError::InUse(_))));
    }

    #[test]
    fn damage_anywhere_is_reported_or_harmless_and_never_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("catalog.redb");
        let rows: Vec<Change> = (0..200_u32).map(|n| change(&n.to_be_bytes(), Some(&[7; 500]))).collect();
        let store = Store::open(&path).unwrap();
        store.write(&rows).unwrap();
        let whole = store.read().unwrap();
        drop(store);
        let good = std::fs::read(&path).unwrap();
        let mut told = 0;
        for at in (0..good.len()).step_by(good.len() / 60) {
            let mut bad = good.clone();
            let end = (at + 4096).min(bad.len());
            bad[at..end].iter_mut().for_each(|byte| *byte ^= 0x5a);
            std::fs::write(&path, &bad).unwrap();
            match Store::open(&path).and_then(|store| store.read()) {
                Ok(stored) => assert_eq!(stored, whole, "rows differ after damage at {at}"),
                Err(error) => {
                    told += 1;
                    assert!(error.to_string().contains("catalog.redb"), "{error}");
                }
            }
        }
        assert!(told > 0, "no damage was noticed");
        std::fs::write(&path, b"this is no database").unwrap();
        let error = Store::open(&path).map(|_| ()).unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
    }

    #[test]
    fn a_later_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("catalog.redb");
        let store = Store::open(&path).unwrap();
        store.write(&[]).unwrap();
        let later = Change { table: Table::Meta, key: FORMAT_ROW.to_vec(), value: Some(vec![9]) };
        write(&store.database, [&later].into_iter()).unwrap();
        assert!(matches!(store.read(), Err(StoreError::Newer { found: 9, .. })));
    }
}
