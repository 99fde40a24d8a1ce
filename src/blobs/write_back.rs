//! Brings large files to the disk in small steps. Shell; it blocks.
//!
//! A sync of the ledger waits for everything that the device was given before it. Left to the kernel, that would be a
//! whole binary at once. Each step is synced, because starting the write-back only fills the cache of the device.
//!
//! This only sets the pace, and stops at the first error. Whoever needs a file to be durable syncs it, and still hears
//! of that error: the threads here open the file anew, and Linux tells each opener (fsync(2)).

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

/// The least that is synced at once. Shorter steps cost more processor time than they save waiting.
pub(super) const STEP_LEN: u64 = 1 << 20;

/// How many steps a writer may be ahead of the disk: 25 ms of an ordinary SSD.
const BACKLOG_MAX: usize = 12;

/// A trickle rests so many times as long as its last step has taken.
const TRICKLE_RESTS: u32 = 7;

/// How many files trickle at once: together they take half of the disk's time.
const TRICKLES_MAX: usize = 4;

/// The most that should be left to a trickle. After 30 s, the kernel writes all that remains at once.
pub(super) const TRICKLED_LEN_MAX: u64 = 128 << 20;

/// Syncs a file while it is being written. Each sync takes what was written during the one before.
#[derive(Debug)]
pub(super) struct WriteBack {
    path: PathBuf,
    written: AtomicU64,
    /// Takes a message for each step. Small files need no thread.
    steps: OnceLock<io::Result<SyncSender<()>>>,
}

impl WriteBack {
    pub(super) fn of(path: &Path) -> Self {
        Self { path: path.to_owned(), written: AtomicU64::new(0), steps: OnceLock::new() }
    }

    /// Counts bytes that were written. Waits while the disk is too far behind.
    pub(super) fn wrote(&self, len: u64) {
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

/// Calls `sync` once for all steps that wait, until the sender is dropped.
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

/// The right to leave the end of one file to the background.
pub(super) struct Trickle(SemaphorePermit<'static>);

impl Trickle {
    /// None while [`TRICKLES_MAX`] are under way.
    pub(super) fn reserve() -> Option<Self> {
        static PLACES: Semaphore = Semaphore::const_new(TRICKLES_MAX);
        PLACES.try_acquire().ok().map(Self)
    }

    /// Writes the end of a finished file, and leaves most of the disk's time to others.
    pub(super) fn start(self, path: &Path) -> io::Result<()> {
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
                // Empties the cache of the device. A sync of the file would write all of it.
                folder.sync_data()?;
                thread::sleep(began.elapsed() * TRICKLE_RESTS);
            }
            file.sync_all()
        })
    }
}

/// Hands one step to the device.
fn write_out(file: &File, at: u64) -> nix::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the file is open, and the rest is numbers.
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
