//! Detects a duplicate node on this host: another process with the same key, from a copied data directory. Shell.
//!
//! Normally the other members report a duplicate. A single-node cluster has no other members, so each process locks a
//! file named after its key in the host's runtime directory. That detects duplicates at least on the same host.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::geteuid;
use tokio::time::{Instant, sleep};

use narun_core::ids::NodeKey;

/// How long to wait for a process with the same key to exit. A process that has released the data directory is about to
/// exit.
const ENDS_WITHIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Another process has the same key.
#[derive(Debug)]
pub(crate) struct DuplicateKey;

/// The lock, held while the node runs. Empty if the host has no runtime directory.
pub(crate) struct Held(Option<(File, PathBuf)>);

impl Drop for Held {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.0 {
            // Ignore errors: the next process can lock a leftover file.
            let _ = fs::remove_file(path);
        }
    }
}

/// The runtime directory: `/run` for root, otherwise `XDG_RUNTIME_DIR` if it is set.
pub(crate) fn folder() -> Option<PathBuf> {
    if geteuid().is_root() {
        return Some("/run".into());
    }
    std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|folder| folder.is_absolute())
}

/// Locks the key's file. Fails if another process holds the lock.
pub(crate) async fn hold(folder: Option<&Path>, key: &NodeKey) -> Result<Held, DuplicateKey> {
    let Some(path) = folder.map(|folder| folder.join(format!("narun-{key}.lock"))) else { return Ok(Held(None)) };
    let deadline = Instant::now() + ENDS_WITHIN;
    loop {
        let Ok(file) = File::options().create(true).truncate(false).write(true).mode(0o600).open(&path) else {
            return Ok(Held(None));
        };
        match file.try_lock() {
            Ok(()) => return Ok(Held(Some((file, path)))),
            Err(TryLockError::Error(_)) => return Ok(Held(None)),
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline => return Err(DuplicateKey),
            Err(TryLockError::WouldBlock) => sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_is_held_once() {
        let (folder, key) = (tempfile::tempdir().unwrap(), NodeKey([7; 32]));
        let held = hold(Some(folder.path()), &key).await.unwrap();
        assert!(hold(Some(folder.path()), &key).await.is_err());
        drop(held);
        assert!(hold(Some(folder.path()), &key).await.is_ok());
        assert!(hold(Some(&folder.path().join("none")), &key).await.is_ok());
    }
}
