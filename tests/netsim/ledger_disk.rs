//! The ledger's part of a host's disk, as a redb backend. Unsynced writes are lost when the host loses power.
//!
//! It loses all unsynced writes or none. Torn writes are tested with the ledger's store (`torn`), and redb orders the
//! writes of a commit differently in each run.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use redb::StorageBackend;

use narun_ledger::raft::store::faulty::set_len;

use crate::node_process::NodeProcess;

/// Cheap to clone. The contents survive process exits and power loss.
#[derive(Clone, Default)]
pub(crate) struct LedgerDisk(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The bytes that survive a power loss.
    durable: Vec<u8>,
    /// The bytes that a process sees.
    seen: Vec<u8>,
    /// The operations since the last sync.
    unsynced: Vec<Operation>,
    fails: bool,
    /// A generation counter that invalidates the handles of earlier processes.
    opened: u64,
}

enum Operation {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

impl LedgerDisk {
    /// Opens the disk for one node process.
    pub(crate) fn open(&self, life: Arc<NodeProcess>) -> Opened {
        let mut state = self.lock();
        state.opened += 1;
        state.fails = false;
        Opened { disk: self.clone(), life, number: state.opened }
    }

    /// Copies the durable contents to a new disk.
    pub(crate) fn copy(&self) -> Self {
        let durable = self.lock().durable.clone();
        Self(Arc::new(Mutex::new(State { seen: durable.clone(), durable, ..State::default() })))
    }

    /// Simulates a crash. `is_kept` says whether unsynced writes survive, as they always do if only the process exits.
    pub(crate) fn crash(&self, is_kept: bool) {
        let mut state = self.lock();
        state.opened += 1;
        state.fails = false;
        if is_kept {
            state.sync();
        }
        state.unsynced.clear();
        state.seen = state.durable.clone();
    }

    /// Makes the next sync fail.
    pub(crate) fn fail_next(&self) {
        self.lock().fails = true;
    }

    /// Clears the injected fault.
    pub(crate) fn repair(&self) {
        self.lock().fails = false;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl State {
    fn sync(&mut self) {
        for operation in std::mem::take(&mut self.unsynced) {
            match operation {
                Operation::SetLen(len) => set_len(&mut self.durable, len),
                Operation::Write(at, bytes) => {
                    let end = at + bytes.len();
                    if self.durable.len() < end {
                        set_len(&mut self.durable, end);
                    }
                    self.durable[at..end].copy_from_slice(&bytes);
                }
            }
        }
    }

    fn range(&self, offset: u64, len: usize) -> io::Result<Range<usize>> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        if offset + len > self.seen.len() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(offset..offset + len) }
    }
}

/// A node process's handle to the disk.
pub(crate) struct Opened {
    disk: LedgerDisk,
    life: Arc<NodeProcess>,
    number: u64,
}

impl Opened {
    /// Locks the disk, or fails if the process that opened it has exited.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.lock();
        if state.opened != self.number || self.life.is_over() {
            return Err(io::Error::other("the process has ended"));
        }
        Ok(state)
    }
}

impl std::fmt::Debug for Opened {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Opened")
    }
}

impl StorageBackend for Opened {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state()?.seen.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.state()?;
        out.copy_from_slice(&state.seen[state.range(offset, out.len())?]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let (mut state, len) = (self.state()?, usize::try_from(len).map_err(io::Error::other)?);
        set_len(&mut state.seen, len);
        state.unsynced.push(Operation::SetLen(len));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state()?;
        if state.fails {
            return Err(io::Error::other("no space left"));
        }
        state.sync();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.state()?;
        let at = state.range(offset, data.len())?;
        state.unsynced.push(Operation::Write(at.start, data.to_vec()));
        state.seen[at].copy_from_slice(data);
        Ok(())
    }
}
