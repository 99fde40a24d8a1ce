//! The stored form of a snapshot. Pure.
//!
//! ```text
//! root     envelope(CBOR of `Root`)
//! pack     chunk ... chunk, table         each encrypted by itself
//! chunk    zstd(content), or the content if that is not longer
//! table    for each chunk: ID (16 bytes), length (u16), stored length (u16); little-endian
//! listing  CBOR of an `Entry` for each file, sorted by path; stored in chunks like a file
//! ```
//!
//! A chunk is addressed by its *serial*. A snapshot continues the serials of its parent, so unchanged files have
//! unchanged entries, and most files are a few ranges of serials.

pub(crate) mod listing;

use std::ops::Range;

use minicbor::{Decode, Encode};

use self::listing::Extent;
use crate::Object;
use crate::keys::{ChunkId, Salt, TAG_LEN};

/// Chunk lengths. A changed database page costs about one chunk, and shorter chunks compress worse.
pub(crate) const CHUNK_LEN_MIN: usize = 4 << 10;
pub(crate) const CHUNK_LEN_AVERAGE: usize = 16 << 10;
pub(crate) const CHUNK_LEN_MAX: usize = 32 << 10;

/// The length of a chunk's row in a table.
const ROW_LEN: usize = 16 + 2 + 2;

/// The object from which a reader starts.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Root {
    /// The packs that the snapshot uses, in the order of their serials.
    #[n(0)]
    pub(crate) packs: Vec<Pack>,
    #[n(1)]
    pub(crate) listing: Vec<Extent>,
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Pack {
    #[n(0)]
    pub(crate) object: Object,
    /// The salt of the writer's cipher.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub(crate) salt: Salt,
    /// The serial of the first chunk.
    #[n(2)]
    pub(crate) first: u64,
    #[n(3)]
    pub(crate) count: u32,
    /// How many of the chunks this snapshot uses.
    #[n(4)]
    pub(crate) used: u32,
}

/// A row of a pack's table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chunk {
    pub(crate) id: ChunkId,
    pub(crate) len: u16,
    /// The length in the pack, with the tag.
    pub(crate) stored: u16,
    /// The position in the pack. It is the sum of the lengths before, and is not stored.
    pub(crate) offset: u32,
}

impl Pack {
    /// The serial after the last chunk.
    pub(crate) fn end(&self) -> u64 {
        self.first.saturating_add(self.count.into())
    }

    pub(crate) fn table_range(&self) -> Range<u64> {
        self.object.size.saturating_sub(u64::from(self.count) * ROW_LEN as u64 + TAG_LEN as u64)..self.object.size
    }
}

/// The position in `packs` of the pack that has a serial, and the chunk's position in that pack.
pub(crate) fn locate(packs: &[Pack], serial: u64) -> Option<(usize, usize)> {
    let index = packs.partition_point(|pack| pack.end() <= serial);
    Some((index, serial.checked_sub(packs.get(index)?.first)? as usize))
}

impl Chunk {
    pub(crate) fn is_compressed(&self) -> bool {
        usize::from(self.stored) < usize::from(self.len) + TAG_LEN
    }

    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.stored)
    }

    pub(crate) fn write_row(&self, table: &mut Vec<u8>) {
        table.extend_from_slice(&self.id);
        table.extend_from_slice(&self.len.to_le_bytes());
        table.extend_from_slice(&self.stored.to_le_bytes());
    }

    pub(crate) fn read_table(table: &[u8]) -> Vec<Self> {
        let mut end = 0_u32;
        let chunk = |row: &[u8; ROW_LEN]| {
            let [id @ .., a, b, c, d] = *row;
            let (stored, offset) = (u16::from_le_bytes([c, d]), end);
            end = end.saturating_add(stored.into());
            Self { id, len: u16::from_le_bytes([a, b]), stored, offset }
        };
        table.as_chunks().0.iter().map(chunk).collect()
    }
}

/// Whether the bytes are a decrypted root or listing, for the fuzzer. Any bytes are a table.
pub fn understands(bytes: &[u8]) -> bool {
    let ends = |extents: &[Extent]| listing::positioned(extents).map(|(_, it)| it.serials().end).collect::<Vec<_>>();
    let root = minicbor::decode::<Root>(bytes).map(|root| {
        let tables = root.packs.iter().map(Pack::table_range).count();
        (tables, ends(&root.listing).into_iter().filter_map(|serial| locate(&root.packs, serial)).count())
    });
    let listing = listing::Listing::parse(bytes.to_vec()).map(|listing| {
        let mut cursor = listing.cursor();
        listing.entries().filter_map(|it| Some((it.size(), ends(cursor.find(it.path())?.extents())))).count()
    });
    std::hint::black_box(Chunk::read_table(bytes).last().map(Chunk::range));
    root.is_ok() | listing.is_some()
}
