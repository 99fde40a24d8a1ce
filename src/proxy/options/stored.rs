//! Bodies that the proxy has in memory or in a file: buffered requests and static files. Shell.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use nix::sys::statvfs::fstatvfs;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, spawn_blocking};

/// The size of a read or a write, and so the most that one body keeps in memory.
const CHUNK_LEN: usize = 256 << 10;

/// The memory and the disk space of all buffered requests together, in KiB.
const MEMORY_KIB_MAX: usize = 64 << 10;
const DISK_KIB_MAX: usize = 8 << 20;

/// The disk space that buffered requests leave to the node's databases and to the data of programs.
const FREE_MIN: u64 = 512 << 20;

/// A range of a file, and then some bytes.
#[derive(Default)]
pub(crate) struct Stored {
    file: Option<(Arc<File>, Range<u64>)>,
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
    tail: Vec<u8>,
    memory: Option<OwnedSemaphorePermit>,
    disk: Option<OwnedSemaphorePermit>,
}

impl Stored {
    pub(crate) fn of_file(file: Arc<File>, range: Range<u64>) -> Self {
        Self { file: Some((file, range)), ..Self::default() }
    }

    /// The number of bytes that are left.
    pub(crate) fn len(&self) -> u64 {
        self.file.as_ref().map_or(0, |(_, range)| range.end - range.start) + self.tail.len() as u64
    }

    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let Some((file, range)) = self.file.as_mut().filter(|(_, range)| !range.is_empty()) else {
            return Poll::Ready(Ok(Some(Bytes::from(std::mem::take(&mut self.tail))).filter(|tail| !tail.is_empty())));
        };
        let reading = self.reading.get_or_insert_with(|| {
            let (file, start, len) = (file.clone(), range.start, (range.end - range.start).min(CHUNK_LEN as u64));
            spawn_blocking(move || {
                let mut chunk = vec![0; len as usize];
                file.read_exact_at(&mut chunk, start).map(|()| chunk)
            })
        });
        let chunk = ready!(Pin::new(reading).poll(cx));
        self.reading = None;
        let chunk = chunk??;
        range.start += chunk.len() as u64;
        Poll::Ready(Ok(Some(chunk.into())))
    }
}

/// The space for buffered requests. Their files have no names, so they vanish with the proxy.
pub(crate) struct Buffers {
    dir: PathBuf,
    memory: Arc<Semaphore>,
    disk: Arc<Semaphore>,
}

impl Buffers {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, memory: Arc::new(Semaphore::new(MEMORY_KIB_MAX)), disk: Arc::new(Semaphore::new(DISK_KIB_MAX)) }
    }

    pub(crate) async fn append(&self, stored: &mut Stored, data: &[u8]) -> io::Result<()> {
        stored.tail.extend_from_slice(data);
        if stored.tail.len() < CHUNK_LEN && reserve(&self.memory, &mut stored.memory, stored.tail.len() as u64) {
            return Ok(());
        }
        let len = stored.len();
        if !reserve(&self.disk, &mut stored.disk, len) {
            return Err(io::Error::other(format!("the buffered requests take {} GiB", DISK_KIB_MAX >> 20)));
        }
        let (file, tail, dir) = (stored.file.take(), std::mem::take(&mut stored.tail), self.dir.clone());
        let write = move || {
            let file = file.map_or_else(|| tempfile::tempfile_in(dir).map(Arc::new), |(file, _)| Ok(file))?;
            let space = fstatvfs(&*file)?;
            if space.blocks_available().saturating_mul(space.fragment_size()) < FREE_MIN {
                return Err(io::Error::other(format!("the disk has less than {} MiB free", FREE_MIN >> 20)));
            }
            (&*file).write_all(&tail).map(|()| file)
        };
        (stored.file, stored.memory) = (Some((spawn_blocking(write).await??, 0..len)), None);
        Ok(())
    }
}

/// Raises a reservation to `len` bytes, if that much is free.
fn reserve(space: &Arc<Semaphore>, held: &mut Option<OwnedSemaphorePermit>, len: u64) -> bool {
    let missing = len.div_ceil(1_024).saturating_sub(held.as_ref().map_or(0, |held| held.num_permits() as u64));
    let Some(more) = u32::try_from(missing).ok().and_then(|it| space.clone().try_acquire_many_owned(it).ok()) else {
        return false;
    };
    match held {
        Some(held) => held.merge(more),
        None => *held = Some(more),
    }
    true
}
