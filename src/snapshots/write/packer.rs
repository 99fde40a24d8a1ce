//! Compresses, encrypts and stores new chunks, on threads of its own. Shell.
//!
//! ```text
//! add ──batches in turn──▶ sealers ──in the same turn──▶ collector ──packs──▶ uploader ──▶ store
//! ```
//!
//! All queues are short, so a slow store slows the reader down. A thread that stops closes its queues, which stops
//! the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use crate::format::{CHUNK_LEN_MAX, Chunk, Pack};
use crate::keys::{ChunkId, Cipher, Purpose, Salt, TAG_LEN, random};
use crate::{Error, Key, Object, Store, parallel};

/// The size at which a pack is closed. A writer holds two packs in memory, and a record lists every pack.
const PACK_LEN: usize = 16 << 20;

/// The number of packs after which their size doubles, so that a record can list those of a volume of terabytes. Packs
/// stay small beside the writer's index, which grows with the volume.
const PACKS_PER_DOUBLING: usize = 4_096;

/// How often the size doubles: up to 256 MiB, which a slow link still transfers within minutes.
const DOUBLINGS_MAX: usize = 4;

/// The amount of content in a batch. It makes the cost of waking a thread negligible.
const BATCH_LEN: usize = 512 << 10;

/// The fastest regular level. Higher levels gain little on chunks this short.
const ZSTD_LEVEL: i32 = 1;

pub(super) struct Packer {
    batch: Batch,
    sealers: Vec<SyncSender<Batch>>,
    /// The number of batches sent.
    sent: usize,
    is_abandoned: Arc<AtomicBool>,
    uploader: Option<JoinHandle<Result<Vec<Pack>, Error>>>,
}

/// Chunks with consecutive serials. Their bytes are plain before a sealer, and in the stored form after it.
struct Batch {
    first: u64,
    chunks: Vec<Chunk>,
    bytes: Vec<u8>,
}

impl Batch {
    fn new(first: u64) -> Self {
        Self { first, chunks: Vec::new(), bytes: Vec::new() }
    }

    /// Returns the content, and leaves an empty batch for the following serials.
    fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.first + self.chunks.len() as u64))
    }
}

impl Packer {
    /// `first` is the first serial, and `shared` the number of packs that the snapshot may share with its parent.
    pub(super) fn start(store: Arc<dyn Store>, key: &Key, first: u64, shared: usize) -> Self {
        let salt: Salt = random();
        let start_sealer = |_| {
            let ((input, batches), (sealed, output), cipher) = (sync_channel(1), sync_channel(1), key.cipher(&salt));
            thread::spawn(move || seal(&cipher, &batches, &sealed));
            (input, output)
        };
        let (sealers, outputs): (Vec<_>, Vec<_>) = (0..parallel::computing()).map(start_sealer).unzip();
        let ((closed, packs), cipher) = (sync_channel(0), key.cipher(&salt));
        thread::spawn(move || collect(&cipher, (first, shared), &outputs, &closed));
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let stops = is_abandoned.clone();
        let uploader = thread::spawn(move || {
            let upload = |Batch { first, chunks, bytes }| {
                let object = Object { size: bytes.len() as u64, hash: store.put(bytes.into())? };
                Ok(Pack { object, salt, first, count: chunks.len() as u32, used: 0 })
            };
            packs.into_iter().take_while(|_| !stops.load(Ordering::Relaxed)).map(upload).collect()
        });
        Self { batch: Batch::new(first), sealers, sent: 0, is_abandoned, uploader: Some(uploader) }
    }

    /// Adds the chunk with the next serial.
    pub(super) fn add(&mut self, id: ChunkId, chunk: &[u8]) -> Result<(), Error> {
        if self.batch.chunks.is_empty() {
            self.batch.bytes.reserve(BATCH_LEN + CHUNK_LEN_MAX);
        }
        self.batch.chunks.push(Chunk { id, len: chunk.len() as u16, stored: 0, offset: 0 });
        self.batch.bytes.extend_from_slice(chunk);
        if self.batch.bytes.len() >= BATCH_LEN { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> Result<(), Error> {
        let sealer = self.sealers.get(self.sent % parallel::computing());
        self.sent += 1;
        match sealer.is_some_and(|sealer| sealer.send(self.batch.take()).is_ok()) {
            true => Ok(()),
            false => self.join().and(Err(Error::Cancelled)),
        }
    }

    pub(super) fn finish(&mut self) -> Result<Vec<Pack>, Error> {
        self.send()?;
        self.join()
    }

    fn join(&mut self) -> Result<Vec<Pack>, Error> {
        self.sealers.clear();
        self.uploader.take().ok_or(Error::Cancelled)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Packer {
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.sealers.clear();
        // The caller has already failed for another reason, or has the result.
        drop(self.uploader.take().map(JoinHandle::join));
    }
}

fn seal(cipher: &Cipher, batches: &Receiver<Batch>, sealed: &SyncSender<Batch>) {
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).expect("the level is valid");
    let mut compressed = Vec::with_capacity(zstd::zstd_safe::compress_bound(CHUNK_LEN_MAX));
    for mut batch in batches {
        let mut bytes = Vec::with_capacity(batch.bytes.len() + batch.chunks.len() * TAG_LEN);
        let mut rest = batch.bytes.as_slice();
        for (chunk, serial) in batch.chunks.iter_mut().zip(batch.first..) {
            let (plain, start) =
                (rest.split_off(..usize::from(chunk.len)).expect("a batch has its chunks"), bytes.len());
            let is_shorter = compressor.compress_to_buffer(plain, &mut compressed).is_ok_and(|len| len < plain.len());
            bytes.extend_from_slice(if is_shorter { &compressed } else { plain });
            cipher.seal(Purpose::Chunk, serial, &mut bytes, start);
            chunk.stored = (bytes.len() - start) as u16;
        }
        if sealed.send(Batch { bytes, ..batch }).is_err() {
            return;
        }
    }
}

/// The size of the next pack of a snapshot that has `count` packs.
fn pack_len(count: usize) -> usize {
    PACK_LEN << (count / PACKS_PER_DOUBLING).min(DOUBLINGS_MAX)
}

fn collect(cipher: &Cipher, (first, mut count): (u64, usize), sealers: &[Receiver<Batch>], packs: &SyncSender<Batch>) {
    let close = |mut pack: Batch| {
        let start = pack.bytes.len();
        pack.chunks.iter().for_each(|chunk| chunk.write_row(&mut pack.bytes));
        cipher.seal(Purpose::Table, pack.first, &mut pack.bytes, start);
        packs.send(pack).is_ok()
    };
    let mut pack = Batch::new(first);
    for batch in sealers.iter().cycle().map_while(|sealer| sealer.recv().ok()) {
        if pack.chunks.is_empty() {
            pack.bytes.reserve(pack_len(count) + 2 * BATCH_LEN);
        }
        pack.chunks.extend(batch.chunks);
        pack.bytes.extend_from_slice(&batch.bytes);
        if pack.bytes.len() >= pack_len(count) {
            count += 1;
            if !close(pack.take()) {
                return;
            }
        }
    }
    if !pack.chunks.is_empty() {
        close(pack);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{KEY, Memory, noise};

    #[test]
    fn the_packs_that_a_record_can_list_hold_four_terabytes() {
        assert!((0..32_000).map(|count| pack_len(count) as u64).sum::<u64>() > 4 << 40);
    }

    #[test]
    fn packs_grow_with_their_number() {
        let mut packer = Packer::start(Arc::new(Memory::default()), &KEY, 0, PACKS_PER_DOUBLING - 1);
        let chunk = noise(1, 16 << 10);
        let id = KEY.chunk_hasher().id(&chunk);
        (0..50 * 64).for_each(|_| packer.add(id, &chunk).unwrap());
        let sizes: Vec<u64> = packer.finish().unwrap().iter().map(|pack| pack.object.size >> 20).collect();
        assert_eq!(sizes[..2], [16, 32]);
    }
}
