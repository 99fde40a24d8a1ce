//! A database file whose writes wait for free disk space. Shell.
//!
//! redb accepts no more writes after one has failed, and a node that cannot write its database must exit. A full disk
//! should not cause that, because the write can succeed once an operator frees space. The writing thread therefore
//! retries until the write succeeds, and redb never sees the failure.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use narun_sys::cause::why;

/// The retry interval on a full disk: short enough that writes resume promptly once space is freed.
const TRY_EVERY: Duration = Duration::from_millis(200);

/// Controls whether a database waits for free space, and reports whether it is waiting. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct FreeSpace(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_patient: AtomicBool,
    is_stuck: AtomicBool,
    trouble: Mutex<Option<String>>,
}

impl FreeSpace {
    /// Makes writes wait for free space. Until this is called they fail, so that a node that cannot start reports why.
    pub fn wait(&self) {
        self.0.is_patient.store(true, Ordering::Relaxed);
    }

    /// Makes writes to a full disk fail again. Called when the process is exiting.
    pub fn give_up(&self) {
        self.0.is_patient.store(false, Ordering::Relaxed);
    }

    /// The error that is blocking a write, if any.
    pub fn trouble(&self) -> Option<String> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        self.0.trouble.lock()
    }

    fn patiently(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            let written = write();
            match &written {
                Err(error) if is_lack_of_space(error) && self.0.is_patient.load(Ordering::Relaxed) => {
                    if !self.0.is_stuck.swap(true, Ordering::Relaxed) {
                        *self.lock() = Some(why(error));
                    }
                    std::thread::sleep(TRY_EVERY);
                }
                _ => {
                    if self.0.is_stuck.swap(false, Ordering::Relaxed) {
                        *self.lock() = None;
                    }
                    return written;
                }
            }
        }
    }
}

/// Matches a full disk, an exceeded quota, a read-only file system and the file size limit. All can be fixed while the
/// node runs.
fn is_lack_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem | FileTooLarge)
}

/// A database file. A failed sync is not retried, because the unsynced data may already be lost (fsync(2)).
#[derive(Debug)]
pub(crate) struct PatientFile {
    file: FileBackend,
    space: FreeSpace,
}

impl PatientFile {
    pub(crate) fn open(path: &Path, space: FreeSpace) -> Result<Self, redb::DatabaseError> {
        let file = File::options().read(true).write(true).open(path)?;
        Ok(Self { file: FileBackend::new(file)?, space })
    }
}

impl StorageBackend for PatientFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.space.patiently(|| self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.space.patiently(|| self.file.write(offset, data))
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[test]
    fn a_write_without_room_waits_until_there_is_some_and_says_why() {
        let (space, tries) = (FreeSpace::default(), AtomicU32::new(0));
        let full = || io::Error::from_raw_os_error(libc::ENOSPC);
        assert!(space.patiently(|| Err(full())).is_err(), "a starting node fails immediately");
        space.wait();
        let write = || match tries.fetch_add(1, Ordering::Relaxed) {
            0 => Err(full()),
            _ => {
                assert_eq!(space.trouble().as_deref(), Some("no space left on device"));
                Ok(())
            }
        };
        space.patiently(write).unwrap();
        assert_eq!(space.trouble(), None);
        assert!(
            space.patiently(|| Err(io::Error::from_raw_os_error(libc::EIO))).is_err(),
            "a broken disk is not waited for"
        );
    }

    #[test]
    fn who_waits_for_room_is_let_go_when_the_process_ends() {
        let space = FreeSpace::default();
        space.wait();
        let waiting = std::thread::spawn({
            let space = space.clone();
            move || space.patiently(|| Err(io::ErrorKind::StorageFull.into()))
        });
        while space.trouble().is_none() {
            std::thread::yield_now();
        }
        space.give_up();
        assert!(waiting.join().unwrap().is_err());
    }
}
