//! The only writer of `ledger.redb`. Shell.
//!
//! Batches are written in submission order. All queued batches share one commit and are notified after it. After a
//! failure nothing more is written, because later entries would leave a gap.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::IOFlushed;
use redb::Database;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_ledger_core::bug;

use super::rows::{self, Write};
use super::seal::Seal;
use crate::raft::types::TypeConfig;

/// Maximum queued batches. They all go into one commit, so this is reached only if one sync takes longer than a
/// thousand appends. Raft then waits.
const BATCHES_MAX: usize = 1_024;

/// How long a simulated disk takes. Called once before each commit and once after it.
pub type Pace = Box<dyn FnMut() -> Duration + Send>;

/// Writes, and the party to notify once they are on disk.
pub(super) struct Batch {
    writes: Vec<Write>,
    done: Done,
}

/// Who is notified of the commit.
enum Done {
    /// No notification. The completion of a later batch implies that this one is written.
    Nobody,
    /// openraft, for entries.
    Flushed(IOFlushed<TypeConfig>),
    /// The caller.
    Waiting(oneshot::Sender<Result<(), io::Error>>),
}

impl Done {
    fn tell(self, result: &Result<(), ShellError>) {
        let result = result.clone().map_err(io::Error::other);
        match self {
            Self::Nobody => {}
            Self::Flushed(flushed) => flushed.io_completed(result),
            // Fails if Raft is stopping and the caller has stopped waiting.
            Self::Waiting(waiting) => drop(waiting.send(result)),
        }
    }
}

/// Hands batches to the writer.
#[derive(Clone)]
pub(super) struct WriteQueue {
    queue: mpsc::Sender<Batch>,
}

pub(super) fn queue() -> (WriteQueue, mpsc::Receiver<Batch>) {
    let (queue, waiting) = mpsc::channel(BATCHES_MAX);
    (WriteQueue { queue }, waiting)
}

impl WriteQueue {
    /// Returns before the writes are on disk. They are ordered before all later writes.
    pub(super) async fn write(&self, writes: Vec<Write>) -> Result<(), io::Error> {
        self.hand_over(writes, Done::Nobody).await
    }

    /// Notifies openraft once the entries are on disk.
    pub(super) async fn append(&self, writes: Vec<Write>, flushed: IOFlushed<TypeConfig>) -> Result<(), io::Error> {
        if bug!(SyncForgotten) {
            flushed.io_completed(Ok(()));
            return self.write(writes).await;
        }
        self.hand_over(writes, Done::Flushed(flushed)).await
    }

    /// Returns once the writes are on disk.
    pub(super) async fn write_through(&self, writes: Vec<Write>) -> Result<(), io::Error> {
        let (done, written) = oneshot::channel();
        self.hand_over(writes, Done::Waiting(done)).await?;
        written.await.map_err(|_| ended())?
    }

    async fn hand_over(&self, writes: Vec<Write>, done: Done) -> Result<(), io::Error> {
        self.queue.send(Batch { writes, done }).await.map_err(|_| ended())
    }
}

fn ended() -> io::Error {
    io::Error::other("the ledger's database writer has stopped")
}

/// Writes until all senders are dropped. Runs in a dedicated thread.
pub(super) fn serve(database: &Database, mut seal: Option<Seal>, mut waiting: mpsc::Receiver<Batch>) {
    let mut state = Ok(());
    while let Some(first) = waiting.blocking_recv() {
        let batches = group(first, &mut waiting);
        let committed = state.and_then(|()| commit(database, &batches));
        // The count must be recorded before anything relies on the commit.
        state = committed.map(|commits| seal.iter_mut().for_each(|seal| seal.note(commits)));
        batches.into_iter().for_each(|batch| batch.done.tell(&state));
    }
}

/// Like `serve`, but in a task and with the disk latency given by `pace`.
pub(super) async fn serve_paced(database: Arc<Database>, mut waiting: mpsc::Receiver<Batch>, mut pace: Pace) {
    let mut state = Ok(());
    while let Some(first) = waiting.recv().await {
        tokio::time::sleep(pace()).await;
        let batches = group(first, &mut waiting);
        state = state.and_then(|()| commit(&database, &batches).map(drop));
        tokio::time::sleep(pace()).await;
        batches.into_iter().for_each(|batch| batch.done.tell(&state));
    }
}

/// The first batch and all batches queued behind it.
fn group(first: Batch, waiting: &mut mpsc::Receiver<Batch>) -> Vec<Batch> {
    let mut batches = vec![first];
    while let Ok(batch) = waiting.try_recv() {
        batches.push(batch);
    }
    batches
}

fn commit(database: &Database, batches: &[Batch]) -> Result<u64, ShellError> {
    let written = rows::write(database, batches.iter().flat_map(|batch| &batch.writes));
    written.map_err(|error| temporary!("cannot write the ledger's database: {error}"))
}

/// The writer as a task. Dropping it simulates a crash of the process.
pub struct WriterTask {
    task: JoinHandle<()>,
}

impl WriterTask {
    pub(super) fn new(task: JoinHandle<()>) -> Self {
        Self { task }
    }

    /// Waits until everything is written and all senders are gone.
    pub async fn ended(mut self) {
        // Fails only after a panic, which has already been reported.
        let _ = (&mut self.task).await;
    }
}

impl Drop for WriterTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}
