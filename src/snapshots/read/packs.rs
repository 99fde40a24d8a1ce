//! Fetches the tables and chunks of a snapshot's packs, and decrypts them. Shell.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use zstd::bulk::Decompressor;

use crate::format::{CHUNK_LEN_MAX, Chunk, Pack, locate};
use crate::keys::{Cipher, Purpose};
use crate::store::{from_any_copy, get_verified};
use crate::{Error, Key, Progress, Store, parallel};

/// Chunks with a shorter gap between them are fetched in one request. A request to a bucket takes longer than that.
const GAP_LEN_MAX: u64 = 128 << 10;

pub(crate) struct Packs {
    pub(super) store: Arc<dyn Store>,
    key: Key,
    packs: Vec<Pack>,
    tables: Vec<OnceLock<Vec<Chunk>>>,
}

/// Consecutive chunks of one pack.
#[derive(Clone)]
pub(super) struct ChunkRun {
    /// The position in [`Packs::all`].
    pub(super) pack: usize,
    pub(super) chunks: Range<usize>,
}

/// Some parts of a pack, still encrypted.
pub(super) struct Fetched<'a> {
    pack: &'a Pack,
    table: &'a [Chunk],
    cipher: Cipher,
    /// Positions and bytes, ascending.
    parts: Vec<(u64, Bytes)>,
}

/// The buffers that decoding needs.
pub(super) struct Decoder {
    zstd: Decompressor<'static>,
    stored: Vec<u8>,
    plain: Vec<u8>,
}

impl Packs {
    pub(super) fn new(store: Arc<dyn Store>, key: Key, packs: Vec<Pack>) -> Self {
        Self { store, key, tables: packs.iter().map(|_| OnceLock::new()).collect(), packs }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.store
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    pub(crate) fn all(&self) -> &[Pack] {
        &self.packs
    }

    /// The table of a pack. It is fetched at the first use.
    pub(crate) fn table(&self, index: usize) -> Result<&[Chunk], Error> {
        let pack = &self.packs[index];
        match self.tables[index].get() {
            Some(table) => Ok(table),
            None => {
                self.with_any_copy(index, || self.open_table(index, &self.store.get(pack.object, pack.table_range())?))
            }
        }
    }

    /// See [`from_any_copy`].
    pub(super) fn with_any_copy<T>(&self, index: usize, read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        from_any_copy(&*self.store, self.packs[index].object, read)
    }

    fn open_table(&self, index: usize, sealed: &[u8]) -> Result<&[Chunk], Error> {
        let (pack, mut bytes) = (&self.packs[index], sealed.to_vec());
        let plain = self.key.cipher(&pack.salt).open(Purpose::Table, pack.first, &mut bytes);
        let table = plain.map(Chunk::read_table).filter(|table| table.len() == pack.count as usize);
        let table = table.ok_or(Error::Damaged(pack.object.hash))?;
        Ok(self.tables[index].get_or_init(|| table))
    }

    /// Fetches all tables, several at a time.
    pub(crate) fn load_all(&self) -> Result<(), Error> {
        let all: Vec<usize> = (0..self.packs.len()).collect();
        parallel::map(&all, parallel::REQUESTS, |index| self.table(*index).map(drop)).map(drop)
    }

    pub(super) fn chunk(&self, serial: u64) -> Result<&Chunk, Error> {
        let (pack, index) = locate(&self.packs, serial).ok_or(Error::Format)?;
        Ok(&self.table(pack)?[index])
    }

    /// Removes up to `count` serials from the front of a range, as far as they are in one pack.
    pub(super) fn take_run(&self, serials: &mut Range<u64>, count: u64) -> Result<ChunkRun, Error> {
        let (pack, start) = locate(&self.packs, serials.start).ok_or(Error::Format)?;
        let count = count.min(serials.end.min(self.packs[pack].end()) - serials.start);
        serials.start += count;
        Ok(ChunkRun { pack, chunks: start..start + count as usize })
    }

    /// Fetches chunks of one pack. The ranges are not empty, and may overlap and be in any order.
    pub(super) fn fetch(&self, index: usize, chunks: impl Iterator<Item = Range<usize>>) -> Result<Fetched<'_>, Error> {
        let (pack, table) = (&self.packs[index], self.table(index)?);
        let mut ranges: Vec<_> =
            chunks.map(|it| table[it.start].range().start..table[it.end - 1].range().end).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let is_near = next.start <= last.end + GAP_LEN_MAX;
            if is_near {
                last.end = last.end.max(next.end);
            }
            is_near
        });
        let parts = ranges.into_iter().map(|range| Ok((range.start, self.store.get(pack.object, range)?)));
        Ok(Fetched { pack, table, cipher: self.key.cipher(&pack.salt), parts: parts.collect::<Result<_, Error>>()? })
    }

    /// Reads a whole pack, and verifies that each chunk has the content that its ID promises.
    pub(crate) fn check(&self, index: usize, progress: &Progress) -> Result<(), Error> {
        let pack = &self.packs[index];
        let bytes = get_verified(&*self.store, pack.object).inspect_err(|error| {
            if error.is_damage() {
                self.store.discard(pack.object);
            }
        })?;
        let table = self.open_table(index, &bytes[pack.table_range().start as usize..])?;
        let fetched = Fetched { pack, table, cipher: self.key.cipher(&pack.salt), parts: vec![(0, bytes)] };
        let (mut decoder, hasher) = (Decoder::new(), self.key.chunk_hasher());
        for (index, chunk) in table.iter().enumerate() {
            if fetched.chunk(index, &mut decoder).is_none_or(|plain| hasher.id(plain) != chunk.id) {
                return Err(Error::Damaged(pack.object.hash));
            }
        }
        progress.add_bytes(pack.object.size)
    }
}

impl Fetched<'_> {
    /// Appends the content of fetched chunks.
    pub(super) fn decode(&self, chunks: Range<usize>, decoder: &mut Decoder, to: &mut Vec<u8>) -> Result<(), Error> {
        for index in chunks {
            to.extend_from_slice(self.chunk(index, decoder).ok_or(Error::Damaged(self.pack.object.hash))?);
        }
        Ok(())
    }

    fn chunk<'d>(&self, index: usize, decoder: &'d mut Decoder) -> Option<&'d [u8]> {
        let (chunk, Decoder { zstd, stored, plain }) = (&self.table[index], decoder);
        let Range { start, end } = chunk.range();
        let (at, bytes) = self.parts.get(self.parts.partition_point(|(at, _)| *at <= start).checked_sub(1)?)?;
        stored.clear();
        stored.extend_from_slice(bytes.get((start - at) as usize..(end - at) as usize)?);
        let mut content = self.cipher.open(Purpose::Chunk, self.pack.first + index as u64, stored)?;
        if chunk.is_compressed() {
            zstd.decompress_to_buffer(content, plain).ok()?;
            content = plain;
        }
        (content.len() == usize::from(chunk.len)).then_some(content)
    }
}

impl Decoder {
    pub(super) fn new() -> Self {
        let zstd = Decompressor::new().expect("a decompressor without a dictionary has no settings to reject");
        Self { zstd, stored: Vec::new(), plain: Vec::with_capacity(CHUNK_LEN_MAX) }
    }
}
