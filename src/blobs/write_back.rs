//! Writes large files to disk in small steps. Shell. All operations block.
//!
//! A ledger sync waits for everything that was queued on the device before it. With the kernel's own write-back, that
//! could be an entire binary. Each step is synced, because merely starting write-back only fills the device's cache.
//!
//! This module only sets the pace, and stops at the first error. A caller that needs durability syncs the file itself
//! and still sees that error: the threads here open the file separately, and Linux reports the error to each open file
//! (fsync(2)).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Instant;

use nix::errno::Errno;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Minimum amount synced at once. Smaller steps cost more in CPU time than they save in latency.
pub(crate) const STEP_LEN: u64 = 1 << 20;

/// How many steps a writer may be ahead of the disk: 25 ms of an ordinary SSD.
const BACKLOG_MAX: usize = 12;

/// After each step, a trickle sleeps for this multiple of the step's duration.
const TRICKLE_RESTS: u32 = 7;

/// Maximum number of concurrent trickles. Together they use half of the disk's time.
const TRICKLES_MAX: usize = 4;

/// Maximum amount to leave to a trickle. After 30 s the kernel writes all remaining data at once.
pub(crate) const TRICKLED_LEN_MAX: u64 = 128 << 20;

/// Syncs a file while it is being written. Each sync covers the data written during the previous one.
#[derive(Debug)]
pub(crate) struct WriteBack {
    path: PathBuf,
    written: AtomicU64,
    /// Receives one message per step. Created lazily, so small files need no thread.
    steps: OnceLock<io::Result<SyncSender<()>>>,
}

impl WriteBack {
    pub(crate) fn of(path: &Path) -> Self {
        Self { path: path.to_owned(), written: AtomicU64::new(0), steps: OnceLock::new() }
    }

    /// Records written bytes. Blocks while the disk is too far behind.
    pub(crate) fn wrote(&self, len: u64) {
        let before = self.written.fetch_add(len, Ordering::Relaxed);
        let start = || File::open(&self.path).and_then(|file| follow(move || file.sync_data()));
        for _ in before / STEP_LEN..(before + len) / STEP_LEN {
            if let Ok(steps) = self.steps.get_or_init(start) {
                // Fails after a sync has failed.
                let _ = steps.send(());
            }
        }
    }
}

/// Calls `sync` once for each batch of queued steps, until the sender is dropped.
fn follow(sync: impl Fn() -> io::Result<()> + Send + 'static) -> io::Result<SyncSender<()>> {
    let (sender, steps) = sync_channel(BACKLOG_MAX);
    spawn(move || {
        while steps.recv().is_ok() {
            steps.try_iter().take(BACKLOG_MAX).for_each(drop);
            sync()?;
        }
        Ok(())
    })?;
    Ok(sender)
}

/// A permit to write back the end of one file in the background.
pub(crate) struct Trickle(SemaphorePermit<'static>);

impl Trickle {
    /// Returns `None` while [`TRICKLES_MAX`] trickles are running.
    pub(crate) fn reserve() -> Option<Self> {
        static PLACES: Semaphore = Semaphore::const_new(TRICKLES_MAX);
        PLACES.try_acquire().ok().map(Self)
    }

    /// Writes back the end of a finished file, leaving most of the disk's time to other writers.
    pub(crate) fn start(self, path: &Path) -> io::Result<()> {
        let (file, folder) = (File::open(path)?, File::open(path.parent().unwrap_or(path))?);
        let len = file.metadata()?.len();
        spawn(move || {
            let _place = self.0;
            for step in len.saturating_sub(TRICKLED_LEN_MAX) / STEP_LEN..len / STEP_LEN {
                if file.metadata()?.nlink() == 0 {
                    return Ok(());
                }
                let began = Instant::now();
                write_out(&file, step * STEP_LEN)?;
                // Flushes the device's cache. Syncing the file would write all of it.
                folder.sync_data()?;
                thread::sleep(began.elapsed() * TRICKLE_RESTS);
            }
            file.sync_all()
        })
    }
}

/// Submits one step to the device.
fn write_out(file: &File, at: u64) -> nix::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the file descriptor is open, and the other arguments are plain integers.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), at as _, STEP_LEN as _, flags) }).map(drop)
}

fn spawn(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("narun-writeback".to_owned()).spawn(work).map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_writer_gets_only_so_far_ahead_and_never_waits_for_a_disk_that_has_failed() {
        let ((begin, begun), (end, ended)) = (channel(), channel());
        let steps = follow(move || begin.send(()).map(|()| ended.recv().unwrap()).unwrap()).unwrap();
        steps.send(()).unwrap();
        for result in [Ok(()), Ok(()), Err(io::Error::other("broken"))] {
            begun.recv().unwrap();
            assert_eq!(std::iter::from_fn(|| steps.try_send(()).ok()).count(), BACKLOG_MAX);
            end.send(result).unwrap();
        }
        steps.send(()).unwrap_err();
    }
}
