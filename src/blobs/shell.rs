//! The runtime's interface to the node's blobs. Shell: each request spawns a task that reports when it is done.

use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use narun_core::ids::{BlobHash, NodeKey, RunId};
use narun_core::temporary;
use narun_folders::open_left;
use narun_spec::workflow::recipe::{ARCHIVE_LEN_MAX, places};

use crate::event::BlobEvent;
use crate::exchange::Exchange;
use crate::limits::BLOB_LEN_MAX;
use crate::plan::{Sweep, Urgency};
use crate::store::BlobError;

const _: () = assert!(ARCHIVE_LEN_MAX == BLOB_LEN_MAX);

/// Maximum number of executables created concurrently. Each hashes and copies at full disk speed.
pub const EXECUTABLES_MAX: usize = 2;

/// Fetches blobs, creates executables and removes blobs. The number of tasks is bounded by the engine, which requests
/// each blob once.
#[derive(Clone, Debug)]
pub struct BlobShell {
    exchange: Arc<Exchange>,
    making: Arc<Semaphore>,
    /// Completes when the most recently requested removal does. Later work waits for it, so that a removal cannot undo
    /// that work.
    removals: Arc<Mutex<Shared<BoxFuture<'static, ()>>>>,
}

impl BlobShell {
    /// Creates a shell that reports through the exchange.
    pub fn new(exchange: Arc<Exchange>) -> Self {
        let removals = Arc::new(Mutex::new(async {}.boxed().shared()));
        Self { exchange, making: Arc::new(Semaphore::new(EXECUTABLES_MAX)), removals }
    }

    pub fn exchange(&self) -> &Arc<Exchange> {
        &self.exchange
    }

    /// Verifies the executables and reports the stored blobs. Called once, at startup.
    pub async fn report_holding(&self) -> Result<(), BlobError> {
        let store = &self.exchange.store;
        let verified = store.verify_executables().await?;
        let sound = verified.sound.into_iter().filter(|hash| store.has(hash)).map(BlobEvent::Executable);
        for event in sound.chain(verified.unpacked.into_iter().map(BlobEvent::Unpacked)) {
            self.exchange.report(event).await;
        }
        self.exchange.report(BlobEvent::Holding(store.oldest_first().await)).await;
        Ok(())
    }

    /// Waits until all requested removals are done.
    pub fn swept(&self) -> impl Future<Output = ()> + use<> {
        self.removals.lock().clone()
    }

    fn spawn<F: Future<Output = ()> + Send>(&self, work: impl FnOnce(Self) -> F + Send + 'static) -> JoinHandle<()> {
        let (this, swept) = (self.clone(), self.swept());
        tokio::spawn(async move {
            swept.await;
            work(this).await;
        })
    }
}

/// Holds blobs.
pub trait Blobs {
    /// Fetches a blob from members. A second call for a fetch in progress adds its sources and urgency.
    fn fetch(&mut self, hash: BlobHash, size: u64, from: Vec<NodeKey>, urgency: Urgency);
    /// Cancels a fetch, which then fails. Verified pieces are kept.
    fn cancel_fetch(&mut self, hash: BlobHash);
    /// Creates the verified executable `bin/<hash>`.
    fn make_executable(&mut self, hash: BlobHash);
    /// Removes a blob or its executable.
    fn sweep(&mut self, hash: BlobHash, what: Sweep);
    /// Stores as a blob the archive that an attempt left in its working directory. The file stays in place.
    fn store_archive(&mut self, attempt: RunId, work_dir: PathBuf, path: &'static str);
    /// Stores as a release the directory that a build left in its working directory.
    fn store_build(&mut self, attempt: RunId, folder: PathBuf);
}

impl Blobs for BlobShell {
    fn fetch(&mut self, hash: BlobHash, size: u64, from: Vec<NodeKey>, urgency: Urgency) {
        self.spawn(move |this| async move { drop(this.exchange.fetch(hash, size, from, urgency)) });
    }

    fn cancel_fetch(&mut self, hash: BlobHash) {
        self.exchange.cancel(&hash);
    }

    fn make_executable(&mut self, hash: BlobHash) {
        self.spawn(move |Self { exchange, making, .. }| async move {
            let _turn = making.acquire().await;
            let made = exchange.store.make_executable(&hash).await;
            if let Err(BlobError::Missing(part) | BlobError::Damaged { hash: part, .. }) = made
                && part != hash
            {
                exchange.report(BlobEvent::Lost(part)).await;
            }
            let event = match made {
                // The engine retries once it has the blob again.
                _ if !exchange.store.has(&hash) => BlobEvent::Lost(hash),
                Ok(_) => BlobEvent::Executable(hash),
                Err(error) => BlobEvent::ExecutableFailed(hash, error.to_string()),
            };
            exchange.report(event).await;
        });
    }

    fn store_archive(&mut self, attempt: RunId, work_dir: PathBuf, path: &'static str) {
        self.spawn(move |Self { exchange, making, .. }| async move {
            let _turn = making.acquire().await;
            let stored = match open_left(&work_dir, path) {
                Ok(archive) if archive.metadata().is_ok_and(|found| found.len() > BLOB_LEN_MAX) => {
                    Err(BlobError::TooLong(BLOB_LEN_MAX).to_string())
                }
                Ok(archive) => {
                    let stored = exchange.store.import_reader(tokio::fs::File::from_std(archive), BLOB_LEN_MAX).await;
                    stored.map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            let what = if path == places::ARCHIVE { "`artifacts`" } else { "plan" };
            let stored = stored.map_err(|error| temporary!("cannot store its {what}: {error}"));
            exchange.report(BlobEvent::ArchiveStored(attempt, stored)).await;
        });
    }

    fn store_build(&mut self, attempt: RunId, folder: PathBuf) {
        self.spawn(move |Self { exchange, making, .. }| async move {
            let _turn = making.acquire().await;
            let stored = exchange.store.import_release(folder).await;
            let stored = stored.map_err(|error| temporary!("cannot store its result: {error}"));
            exchange.report(BlobEvent::BuildStored(attempt, stored)).await;
        });
    }

    fn sweep(&mut self, hash: BlobHash, what: Sweep) {
        let task = self.spawn(move |Self { exchange, .. }| async move {
            let removed = match what {
                Sweep::Blob => exchange.store.remove(hash).await,
                Sweep::Executable => exchange.store.remove_executable(hash).await,
            };
            match removed {
                Ok(()) => tracing::info!(blob = %hash.short(), ?what, "removed"),
                // The blob is found again at the next startup.
                Err(error) => tracing::warn!(blob = %hash.short(), %error, "cannot remove blob"),
            }
            // An upload may have just found the blob and reported it to the engine.
            if !exchange.store.has(&hash) {
                exchange.report(BlobEvent::Lost(hash)).await;
            }
        });
        *self.removals.lock() = task.map(drop).boxed().shared();
    }
}
