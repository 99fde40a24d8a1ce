//! Cuts bytes into chunks, and passes on those that neither this snapshot nor its parent has. Shell.
//!
//! Packs are never rewritten. Instead, a writer *retires* those packs of its parent that waste space: it does not use
//! their chunks, and reads that content from the volume again. A retired pack is deleted with its last snapshot.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use fastcdc::v2020::FastCDC;

use super::packer::Packer;
use crate::error::failed;
use crate::format::listing::{Extent, positioned};
use crate::format::{CHUNK_LEN_AVERAGE, CHUNK_LEN_MAX, CHUNK_LEN_MIN, Pack, locate};
use crate::keys::{ChunkHasher, ChunkId};
use crate::read::Packs;
use crate::{Error, Key, Progress, Store};

/// The size of the read buffer. It fits in a CPU's cache.
const BUFFER_LEN: usize = 512 << 10;

/// Every snapshot ends with a partly filled pack. Once this many packs are smaller than [`SMALL_PACK_LEN`], they are
/// retired, so that the number of packs follows the size of the volume and not the number of snapshots.
const SMALL_PACKS_MAX: usize = 32;
const SMALL_PACK_LEN: u64 = 2 << 20;

pub(super) struct Chunker {
    hasher: ChunkHasher,
    parent: Option<Arc<Packs>>,
    /// For each pack of the parent.
    is_retired: Vec<bool>,
    /// The serial of this writer's first chunk.
    first_new: u64,
    /// The ID and length of this writer's chunks.
    new: Vec<(ChunkId, u16)>,
    /// The serials of all usable chunks, by the start of their IDs.
    serials: HashMap<u64, u64>,
    packer: Packer,
    buffer: Vec<u8>,
    progress: Arc<Progress>,
}

/// A stored chunk at a position in a file.
pub(super) struct Placed {
    pub(super) offset: u64,
    pub(super) len: u64,
    pub(super) serial: u64,
    pub(super) id: ChunkId,
}

impl Chunker {
    pub(super) fn new(
        store: Arc<dyn Store>,
        key: &Key,
        parent: Option<Arc<Packs>>,
        progress: Arc<Progress>,
    ) -> Result<Self, Error> {
        let packs = parent.as_ref().map_or(&[][..], |parent| parent.all());
        let (is_retired, first_new) = (retired(packs), packs.last().map_or(0, Pack::end));
        let mut serials = HashMap::new();
        if let Some(parent) = &parent {
            serials.reserve(packs.iter().map(|pack| pack.count as usize).sum());
            for (index, pack) in packs.iter().enumerate().filter(|(index, _)| !is_retired[*index]) {
                serials.extend(parent.table(index)?.iter().map(|chunk| start_of(&chunk.id)).zip(pack.first..));
            }
        }
        let shared = is_retired.iter().filter(|is_retired| !**is_retired).count();
        let (hasher, packer) = (key.chunk_hasher(), Packer::start(store, key, first_new, shared));
        let buffer = vec![0; BUFFER_LEN];
        Ok(Self { hasher, parent, is_retired, first_new, new: Vec::new(), serials, packer, buffer, progress })
    }

    pub(super) fn id(&self, chunk: &[u8]) -> ChunkId {
        self.hasher.id(chunk)
    }

    /// The ID and length of a chunk, and whether it may be used.
    fn chunk(&self, serial: u64) -> Option<(ChunkId, u16, bool)> {
        if let Some(index) = serial.checked_sub(self.first_new) {
            return self.new.get(index as usize).map(|(id, len)| (*id, *len, true));
        }
        let parent = self.parent.as_ref()?;
        let (pack, index) = locate(parent.all(), serial)?;
        parent.table(pack).ok()?.get(index).map(|chunk| (chunk.id, chunk.len, !self.is_retired[pack]))
    }

    /// Returns whether the extents may be used as they are.
    pub(super) fn can_reuse(&self, extents: &[Extent]) -> bool {
        extents.iter().flat_map(Extent::serials).all(|serial| matches!(self.chunk(serial), Some((_, _, true))))
    }

    /// The chunks of a file that may be used again.
    pub(super) fn reusable(&self, extents: &[Extent]) -> impl Iterator<Item = Placed> {
        let chunks = positioned(extents).flat_map(move |(offset, extent)| {
            extent.serials().scan(offset, move |end, serial| {
                let (id, len, is_usable) = self.chunk(serial)?;
                let offset = std::mem::replace(end, *end + u64::from(len));
                Some(is_usable.then_some(Placed { offset, len: len.into(), serial, id }))
            })
        });
        chunks.flatten()
    }

    /// Replaces the uncut extents by chunks, which it reads from `source`.
    pub(super) fn cut_rest(&mut self, extents: &[Extent], source: &File, path: &Path) -> Result<Vec<Extent>, Error> {
        let mut result = Vec::new();
        for extent in extents {
            match *extent {
                Extent::Uncut { at, len } => self.cut(&mut Padded(source, at).take(len), path, &mut result)?,
                extent => extent.append_to(&mut result),
            }
        }
        Ok(result)
    }

    /// Stores all bytes of a reader, and appends their extents.
    pub(super) fn cut(&mut self, source: &mut dyn Read, path: &Path, extents: &mut Vec<Extent>) -> Result<(), Error> {
        let (mut buffer, mut filled) = (std::mem::take(&mut self.buffer), 0);
        buffer.resize(BUFFER_LEN, 0);
        loop {
            let read = match source.read(&mut buffer[filled..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map_err(failed("read", path))?,
            };
            self.progress.add_bytes(read as u64)?;
            filled += read;
            // A boundary is certain only if the longest chunk would fit.
            let left = if read == 0 { 0 } else { CHUNK_LEN_MAX };
            let cutter = FastCDC::new(&buffer[..filled], CHUNK_LEN_MIN, CHUNK_LEN_AVERAGE, CHUNK_LEN_MAX);
            let mut start = 0;
            while filled - start > left {
                let (_, end) = cutter.cut(start, filled - start);
                self.add(&buffer[start..end])?.append_to(extents);
                start = end;
            }
            if read == 0 {
                self.buffer = buffer;
                return Ok(());
            }
            buffer.copy_within(start..filled, 0);
            filled -= start;
        }
    }

    fn add(&mut self, chunk: &[u8]) -> Result<Extent, Error> {
        let len = chunk.len() as u64;
        if is_zero(chunk) {
            return Ok(Extent::Zeros(len));
        }
        let id = self.id(chunk);
        let is_same = |serial: &u64| self.chunk(*serial).is_some_and(|(found, ..)| found == id);
        if let Some(first) = self.serials.get(&start_of(&id)).copied().filter(is_same) {
            return Ok(Extent::Chunks { first, count: 1, len });
        }
        let first = self.first_new + self.new.len() as u64;
        self.new.push((id, len as u16));
        self.serials.insert(start_of(&id), first);
        self.packer.add(id, chunk)?;
        Ok(Extent::Chunks { first, count: 1, len })
    }

    /// Waits until all chunks are stored. Returns the parent's packs and the new ones.
    pub(super) fn finish(mut self) -> Result<(Vec<Pack>, Vec<Pack>), Error> {
        Ok((self.parent.map_or(Vec::new(), |parent| parent.all().to_vec()), self.packer.finish()?))
    }
}

/// Retires the packs that are less than half used, and small packs if there are many.
fn retired(packs: &[Pack]) -> Vec<bool> {
    let is_small = |pack: &Pack| pack.object.size < SMALL_PACK_LEN;
    let has_many_small = packs.iter().filter(|pack| is_small(pack)).count() >= SMALL_PACKS_MAX;
    packs.iter().map(|pack| pack.used * 2 < pack.count || (has_many_small && is_small(pack))).collect()
}

fn start_of(id: &ChunkId) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| id[index]))
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.first() == Some(&0) && bytes[1..] == bytes[..bytes.len() - 1]
}

/// Fills `bytes` from a file. Beyond its end are zeros: a running program may truncate the file, and the spool is
/// sparse.
pub(super) fn read_padded(file: &File, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.read_at(bytes, offset) {
            Ok(0) => break,
            Ok(read) => (bytes, offset) = (&mut bytes[read..], offset + read as u64),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.fill(0);
    Ok(())
}

/// Reads a file from a position with [`read_padded`].
struct Padded<'a>(&'a File, u64);

impl Read for Padded<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        read_padded(self.0, self.1, bytes)?;
        self.1 += bytes.len() as u64;
        Ok(bytes.len())
    }
}
