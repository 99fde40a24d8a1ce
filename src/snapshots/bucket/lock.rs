//! Keeps uploads and pruning of one series apart. Shell.
//!
//! Each side writes its lock, and then lists the locks. So of two that overlap, at least one sees the other. Pruning
//! then gives up, and an upload waits. This needs no conditional writes, which some servers ignore.
//!
//! A holder rewrites its lock regularly. Ages are measured by the server's clock, so nodes need not agree on the time.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use super::client::Client;
use crate::Error;
use crate::keys::random;

/// How often a holder rewrites its lock.
const RENEW_EVERY: Duration = Duration::from_secs(30);

/// A holder gives up if it has not renewed its lock for this long. With the longest request that it may have started
/// by then, it stays below [`ABANDONED_AFTER`].
const HELD_FOR: Duration = Duration::from_secs(5 * 60);

/// The age from which a lock belongs to a node that died.
pub(super) const ABANDONED_AFTER: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy)]
pub(super) enum Side {
    Upload,
    Prune,
}

impl Side {
    fn suffix(self) -> &'static str {
        match self {
            Self::Upload => ".upload",
            Self::Prune => ".prune",
        }
    }
}

/// Dropping a lock removes it in the background.
pub(super) struct Lock {
    client: Client,
    directory: String,
    name: String,
    renewed: Arc<Mutex<SystemTime>>,
    /// The renewing thread removes the lock when the channel closes.
    renewer: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl Lock {
    pub(super) fn take(client: &Client, directory: String, side: Side) -> Result<Self, Error> {
        let name = format!("{}{}", data_encoding::HEXLOWER.encode(&random::<8>()), side.suffix());
        let (path, renewed) = (format!("{directory}/{name}"), Arc::new(Mutex::new(SystemTime::now())));
        client.put(&path, "lock".into())?;
        let ((stop, stopped), own, since) = (channel(), client.clone(), renewed.clone());
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                let started = SystemTime::now();
                if own.put(&path, "lock".into()).is_ok() && is_recent(&since) {
                    *since.lock() = started;
                }
            }
            // A lock that stays is ignored once it is old.
            let _ = own.delete(&path);
        });
        Ok(Self { client: client.clone(), directory, name, renewed, renewer: Mutex::new(Some((stop, renewer))) })
    }

    /// Returns whether that side has a lock. Removes abandoned locks.
    pub(super) fn meets(&self, other: Side) -> Result<bool, Error> {
        // One listing may omit a lock.
        Ok(self.lists(other)? || self.lists(other)?)
    }

    fn lists(&self, other: Side) -> Result<bool, Error> {
        let locks = self.client.list(&self.directory)?;
        let own = locks.iter().find(|lock| lock.name == self.name).ok_or_else(|| self.expired())?;
        let oldest = own.modified - ABANDONED_AFTER.as_secs().cast_signed();
        for lock in locks.iter().filter(|lock| lock.modified < oldest) {
            // The keys may not permit deletions.
            let _ = self.client.delete(&format!("{}/{}", self.directory, lock.name));
        }
        Ok(locks.iter().any(|lock| lock.modified >= oldest && lock.name.ends_with(other.suffix())))
    }

    /// Fails if others may have taken the lock for abandoned at any time.
    pub(super) fn check(&self) -> Result<(), Error> {
        if is_recent(&self.renewed) { Ok(()) } else { Err(self.expired()) }
    }

    /// Removes the lock, and waits for that.
    pub(super) fn release(&self) {
        let renewer = self.renewer.lock().take();
        if let Some((stop, renewer)) = renewer {
            drop(stop);
            // The thread fails only if the runtime is shutting down.
            let _ = renewer.join();
        }
    }

    fn expired(&self) -> Error {
        Error::LockExpired(self.client.name.clone())
    }
}

/// This uses the wall clock, which also advances while the host is suspended.
fn is_recent(renewed: &Mutex<SystemTime>) -> bool {
    renewed.lock().elapsed().unwrap_or_default() < HELD_FOR
}
