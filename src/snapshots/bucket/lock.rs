//! The lock that keeps uploads and pruning of one series apart. Shell; `lock_rules` has the rules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;

use narun_sys::clock::now;

use super::client::Client;
use super::lock_rules::{RENEW_EVERY, Side, Tenure, inspect};
use crate::Error;
use crate::keys::random;

/// Dropping a lock removes it in the background.
pub(super) struct Lock {
    client: Client,
    directory: String,
    name: String,
    tenure: Arc<Mutex<Tenure>>,
    /// The renewing thread removes the lock when the channel closes.
    renewer: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl Lock {
    pub(super) fn take(client: &Client, directory: String, side: Side) -> Result<Self, Error> {
        let name = format!("{}{}", data_encoding::HEXLOWER.encode(&random::<8>()), side.suffix());
        let (path, tenure) = (format!("{directory}/{name}"), Arc::new(Mutex::new(Tenure::since(now()))));
        client.put(&path, "lock".into())?;
        let ((stop, stopped), own, shared) = (channel(), client.clone(), tenure.clone());
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                let started = now();
                if own.put(&path, "lock".into()).is_ok() {
                    shared.lock().renew(started, now());
                }
            }
            // A lock that stays is ignored once it is old.
            let _ = own.delete(&path);
        });
        Ok(Self { client: client.clone(), directory, name, tenure, renewer: Mutex::new(Some((stop, renewer))) })
    }

    /// The sides that have a lock. Removes abandoned locks.
    pub(super) fn sides(&self) -> Result<BTreeSet<Side>, Error> {
        // One listing may omit a lock.
        Ok(&self.listed_sides()? | &self.listed_sides()?)
    }

    fn listed_sides(&self) -> Result<BTreeSet<Side>, Error> {
        let locks = self.client.list(&self.directory)?;
        let locks: Vec<_> = locks.iter().map(|lock| (lock.name.as_str(), lock.modified)).collect();
        let found = inspect(&self.name, &locks).ok_or_else(|| self.expired())?;
        for name in found.abandoned {
            // The keys may not permit deletions.
            let _ = self.client.delete(&format!("{}/{name}", self.directory));
        }
        Ok(found.sides)
    }

    /// Fails if others may have taken the lock for abandoned at any time.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.tenure.lock().is_valid(now()) { Ok(()) } else { Err(self.expired()) }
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
