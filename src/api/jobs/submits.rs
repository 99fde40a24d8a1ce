//! Submits jobs to the ledger, batching those that arrive while an entry is being written. A shell.

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use narun_core::ids::RunId;
use narun_ledger::command::{Command, Reply};
use narun_ledger::job::NewJob;
use narun_ledger::question::Answer;

use crate::backends::LedgerBackend;
use crate::ledger_client::propose_until_known;

/// Maximum bytes and jobs per entry. The size is half the limit of a ledger request.
const BATCH_LEN_MAX: usize = 256 << 10;
const BATCH_MAX: usize = 1_000;

/// Approximate size of a job without its body, in bytes.
const OVERHEAD: usize = 512;

type Waiting = (NewJob, oneshot::Sender<Result<RunId, Answer>>);

/// The jobs waiting to be submitted.
#[derive(Debug, Default)]
pub(crate) struct Submits {
    waiting: Mutex<Vec<Waiting>>,
    /// The holder of this lock submits the waiting jobs.
    turn: tokio::sync::Mutex<()>,
}

impl Submits {
    /// Submits a job. The error is the ledger's response.
    pub(crate) async fn submit(&self, ledger: &dyn LedgerBackend, job: NewJob) -> Result<RunId, Answer> {
        let (told, mut submitted) = oneshot::channel();
        self.lock().push((job, told));
        loop {
            let turn = self.turn.lock().await;
            match submitted.try_recv() {
                Ok(result) => return result,
                // The task that was submitting this job was cancelled, so the outcome is unknown.
                Err(oneshot::error::TryRecvError::Closed) => return Err(Answer::Unknown),
                Err(oneshot::error::TryRecvError::Empty) => {}
            }
            let batch = self.next();
            let (jobs, told): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let answer = propose_until_known(ledger, Command::Submit { jobs }).await;
            drop(turn);
            for (place, told) in told.into_iter().enumerate() {
                let result = match &answer {
                    Answer::Applied { reply: Reply::Submitted(ids), .. } => ids.get(place).copied(),
                    _ => None,
                };
                // Fails if the caller has disconnected.
                let _ = told.send(result.ok_or_else(|| answer.clone()));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Waiting>> {
        self.waiting.lock()
    }

    /// Takes the next batch, in order. It has at least one job if any is waiting.
    fn next(&self) -> Vec<Waiting> {
        let mut waiting = self.lock();
        let (mut len, mut count) = (0, 0);
        for (job, _) in waiting.iter().take(BATCH_MAX) {
            len += job.body.0.len() + OVERHEAD;
            if len > BATCH_LEN_MAX && count > 0 {
                break;
            }
            count += 1;
        }
        waiting.drain(..count).collect()
    }
}
