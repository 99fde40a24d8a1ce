//! The directory of one keeper, which holds its lock, socket, log and cleanup records. Shell.
//!
//! Keeper 0 uses the data directory itself, which is the only place that 0.4.0 and 0.12.1 know. A keeper that starts
//! while that place is occupied uses `keepers/<number>`. The names of a keeper's cgroups are derived from its
//! directory, so cleaning up after one keeper never affects the instances of another.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{KeeperError, LOCK_NAME};
use crate::{cgroup, namespace, network};

/// The maximum number of keepers per data directory. An upgrade adds one, which exits with its last instance, so a host
/// reaches this limit only if an instance of each of 64 versions is still running.
pub(super) const KEEPERS_MAX: u32 = 64;

/// The subdirectory of the data directory for all keepers except keeper 0.
const OTHERS_NAME: &str = "keepers";

/// The directory of one keeper.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeeperDir {
    number: u32,
    path: PathBuf,
}

impl KeeperDir {
    pub fn new(data_dir: &Path, number: u32) -> Self {
        let path = match number {
            0 => data_dir.to_owned(),
            _ => data_dir.join(OTHERS_NAME).join(number.to_string()),
        };
        Self { number, path }
    }

    /// All directories in which a keeper is running or may have left something, in the order of their numbers.
    pub fn all(data_dir: &Path) -> Vec<Self> {
        let count = if data_dir.join(OTHERS_NAME).exists() { KEEPERS_MAX } else { 1 };
        (0..count)
            .map(|number| Self::new(data_dir, number))
            .filter(|dir| dir.number == 0 || dir.path.exists())
            .collect()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The keeper's own log. For keeper 0, this must match `Layout::keeper_log`.
    pub fn log(&self) -> PathBuf {
        self.path.join("keeper.log")
    }

    /// Whether a keeper is running in this directory.
    pub fn lives(&self) -> bool {
        let Ok(file) = File::options().write(true).open(self.lock_path()) else { return false };
        let outcome = file.try_lock();
        release(&file);
        matches!(outcome, Err(TryLockError::WouldBlock))
    }

    /// The PID of the keeper that last started here. It is valid only while the keeper [is running](Self::lives).
    pub fn pid(&self) -> io::Result<i32> {
        fs::read_to_string(self.lock_path())?.trim().parse().map_err(io::Error::other)
    }

    pub(super) fn number(&self) -> u32 {
        self.number
    }

    pub(super) fn lock_path(&self) -> PathBuf {
        self.path.join(LOCK_NAME)
    }

    /// Creates the directory if it is missing.
    pub(super) fn create(&self) -> Result<(), KeeperError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created.map_err(|cause| KeeperError::DataDir { path: self.path.clone(), cause })
    }

    /// Takes the keeper's lock. It is released when the file is closed, even if the holder crashes.
    pub(super) fn lock(&self) -> Result<File, KeeperError> {
        let path = self.lock_path();
        let open = File::options().create(true).truncate(false).write(true).mode(0o600).open(&path);
        let file = open.map_err(|cause| KeeperError::Lock { path: path.clone(), cause })?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(KeeperError::Running(self.path.clone())),
            Err(TryLockError::Error(cause)) => Err(KeeperError::Lock { path, cause }),
        }
    }

    /// Kills all processes that a dead keeper left, and waits for them to exit. Returns the number of instances found.
    /// Fails with [`KeeperError::Running`] if the keeper is running.
    pub(super) fn sweep(&self) -> Result<usize, KeeperError> {
        let lock = self.lock()?;
        let swept = self.sweep_locked();
        release(&lock);
        swept
    }

    /// Like [`Self::sweep`], but first lets steps save their states. Only a node that serves its API can receive them.
    pub(super) fn sweep_after_saving(&self) -> Result<usize, KeeperError> {
        let lock = self.lock()?;
        cgroup::await_saving_steps(&self.path);
        let swept = self.sweep_locked();
        release(&lock);
        swept
    }

    /// Like [`Self::sweep`], for the holder of the lock. Cleans up both cgroups and namespaces, because the previous
    /// keeper may have used either.
    pub(super) fn sweep_locked(&self) -> Result<usize, KeeperError> {
        self.kill_leftovers().inspect(|_| crate::sandbox::root::sweep(&self.path))
    }

    fn kill_leftovers(&self) -> Result<usize, KeeperError> {
        let swept = cgroup::sweep(&self.path)? + namespace::sweep(&self.path)?;
        network::sweep(&self.path);
        Ok(swept)
    }
}

/// Releases a lock immediately. Closing the file would not, if another thread has forked in the meantime.
fn release(lock: &File) {
    // Closing the file releases the lock eventually.
    let _ = lock.unlock();
}

#[cfg(test)]
mod tests {
    use narun_core::layout::Layout;

    use super::*;

    #[test]
    fn each_keeper_has_its_own_lock() {
        let data_dir = tempfile::tempdir().unwrap();
        let [first, third] = [0, 2].map(|number| KeeperDir::new(data_dir.path(), number));
        assert_eq!(first.log(), Layout::new(data_dir.path()).keeper_log());
        assert_eq!(KeeperDir::all(data_dir.path()), std::slice::from_ref(&first));
        third.create().unwrap();
        let _lock = third.lock().unwrap();
        assert_eq!((first.lives(), third.lives()), (false, true));
        assert!(matches!(third.sweep(), Err(KeeperError::Running(_))));
        assert_eq!(KeeperDir::all(data_dir.path()), [first, third]);
    }
}
