//! The manifest: what a receiver knows about a blob before it has the data. Pure.
//!
//! A blob is split in two ways. *Pieces* have a fixed length and are the unit that nodes verify and forward. Each piece
//! is a subtree of the BLAKE3 tree, so the piece hashes combine into the blob's hash, and a manifest can be verified
//! regardless of its sender.
//!
//! *Chunks* have content-defined boundaries (FastCDC), so similar blobs share most of them. They only tell a receiver
//! where to look in its own blobs. Data found there is verified as part of a piece, so a wrong chunk costs bandwidth,
//! never correctness.

use std::io::{self, Read, Write};
use std::ops::Range;

use blake3::hazmat::{ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root};
use fastcdc::v2020::FastCDC;

use narun_core::ids::BlobHash;

use crate::limits::BLOB_LEN_MAX;

/// Minimum piece length. Below it, message overhead would exceed the cost of the data.
pub const PIECE_LEN_MIN: u64 = 64 << 10;

/// Maximum piece length. Each stream holds a few pieces in memory.
pub const PIECE_LEN_MAX: u64 = 1 << 20;

/// Minimum number of pieces per blob, within the length bounds. Each hop in a swarm adds the transfer time of one
/// piece.
const PIECES_WANTED: u64 = 256;

/// Chunk lengths. A change costs about twice the average length, and the chunk list takes 0.06% of the blob. If these
/// values changed, stored manifests would match nothing.
const CHUNK_LEN_MIN: usize = 4 << 10;
const CHUNK_LEN_AVERAGE: usize = 16 << 10;
const CHUNK_LEN_MAX: usize = 64 << 10;

/// A chunk in a manifest: its fingerprint and its length, both little-endian.
const CHUNK_ENTRY_LEN: usize = 8 + 4;

/// Maximum length of an encoded manifest: the largest blob in the shortest chunks, plus space for the pieces.
pub const MANIFEST_LEN_MAX: usize = (BLOB_LEN_MAX / CHUNK_LEN_MIN as u64) as usize * CHUNK_ENTRY_LEN + (1 << 20);

/// The pieces and chunks of one blob. The piece hashes are guaranteed to combine into the blob's hash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest(Form);

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Form {
    #[n(0)]
    hash: BlobHash,
    #[n(1)]
    size: u64,
    /// The chaining value of each piece. Empty for a single piece, which the hash covers.
    #[cbor(n(2), with = "minicbor::bytes")]
    pieces: Vec<u8>,
    /// Empty if there is one piece.
    #[cbor(n(3), with = "minicbor::bytes")]
    chunks: Vec<u8>,
}

/// Identifies a chunk: the first eight bytes of its hash, and its length.
pub type ChunkId = (u64, u32);

/// The length of every piece but the last, for a blob of this size. Sender and receiver both compute it.
pub fn piece_len(size: u64) -> u64 {
    1 << (size / PIECES_WANTED).clamp(PIECE_LEN_MIN, PIECE_LEN_MAX).ilog2()
}

/// The number of pieces in a blob of this size. An empty blob has one.
pub fn piece_count(size: u64) -> u32 {
    u32::try_from(size.div_ceil(piece_len(size)).max(1)).unwrap_or(u32::MAX)
}

/// The byte range of a piece in a blob of this size, or `None` if there is no such piece.
pub fn piece_range(size: u64, piece: u32) -> Option<Range<u64>> {
    let start = u64::from(piece) * piece_len(size);
    (piece < piece_count(size)).then(|| start..size.min(start + piece_len(size)))
}

impl Manifest {
    /// Builds a manifest by reading `content` to the end.
    pub fn of(content: impl Read) -> io::Result<Self> {
        let mut builder = Builder::default();
        io::copy(&mut io::BufReader::with_capacity(PIECE_LEN_MAX as usize, content), &mut builder)?;
        Ok(builder.finish())
    }

    /// The manifest of a single-piece blob, which need not be sent or stored. `None` for larger blobs.
    pub fn implied(hash: BlobHash, size: u64) -> Option<Self> {
        (piece_count(size) == 1).then(|| Self(Form { hash, size, pieces: Vec::new(), chunks: Vec::new() }))
    }

    /// Returns `None` if the bytes are not a valid manifest, or if the manifest contradicts its hash or size.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let this = Self(minicbor::decode::<Form>(bytes).ok().filter(|form| form.size <= BLOB_LEN_MAX)?);
        if let Some(implied) = Self::implied(this.hash(), this.size()) {
            return Some(implied);
        }
        let is_sound = this.values().len() == piece_count(this.size()) as usize
            && root(this.values()) == this.hash()
            && this.chunks().map(|((_, len), _)| u64::from(len)).sum::<u64>() == this.size()
            && this.chunks().filter(|((_, len), _)| (*len as usize) < CHUNK_LEN_MIN).count() <= 1;
        is_sound.then_some(this)
    }

    /// Encodes the manifest for the wire and the disk.
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(&self.0).expect("encoding into memory cannot fail")
    }

    pub fn hash(&self) -> BlobHash {
        self.0.hash
    }

    /// The blob's size in bytes.
    pub fn size(&self) -> u64 {
        self.0.size
    }

    /// Returns whether `bytes` is the content of `piece`.
    pub fn verifies(&self, piece: u32, bytes: &[u8]) -> bool {
        let range = piece_range(self.size(), piece).filter(|range| range.end - range.start == bytes.len() as u64);
        range.is_some_and(|range| match self.values().get(piece as usize) {
            Some(value) => {
                blake3::Hasher::new().set_input_offset(range.start).update(bytes).finalize_non_root() == *value
            }
            None => BlobHash::of(bytes) == self.hash(),
        })
    }

    /// The chunks in order, each with its offset.
    pub fn chunks(&self) -> impl Iterator<Item = (ChunkId, u64)> {
        self.0.chunks.as_chunks::<CHUNK_ENTRY_LEN>().0.iter().scan(0, |end, &[fingerprint @ .., a, b, c, d]| {
            let (offset, len) = (*end, u32::from_le_bytes([a, b, c, d]));
            *end += u64::from(len);
            Some(((u64::from_le_bytes(fingerprint), len), offset))
        })
    }

    fn values(&self) -> &[ChainingValue] {
        self.0.pieces.as_chunks().0
    }
}

/// The hash of a blob with at least two subtrees.
fn root(values: &[ChainingValue]) -> BlobHash {
    let (left, right) = children(values);
    BlobHash(*merge_subtrees_root(&left, &right, Mode::Hash).as_bytes())
}

fn subtree(values: &[ChainingValue]) -> ChainingValue {
    if let [only] = values {
        return *only;
    }
    let (left, right) = children(values);
    merge_subtrees_non_root(&left, &right, Mode::Hash)
}

/// In BLAKE3, the left child covers the largest power of two that leaves something for the right one.
fn children(values: &[ChainingValue]) -> (ChainingValue, ChainingValue) {
    let (left, right) = values.split_at(values.len().next_power_of_two() / 2);
    (subtree(left), subtree(right))
}

/// Builds a manifest of the data written to it. The size need not be known in advance.
#[derive(Debug, Default)]
pub struct Builder {
    size: u64,
    /// The finished subtrees of [`PIECE_LEN_MIN`] bytes. `hasher` holds the current one.
    values: Vec<ChainingValue>,
    hasher: blake3::Hasher,
    chunks: Vec<u8>,
    /// Bytes after the last chunk.
    uncut: Vec<u8>,
}

impl Builder {
    /// Returns the manifest of all data written.
    pub fn finish(mut self) -> Manifest {
        let size = self.size;
        if self.values.is_empty() {
            let hash = BlobHash(*self.hasher.finalize().as_bytes());
            return Manifest::implied(hash, size).expect("one subtree is one piece");
        }
        self.values.push(self.hasher.finalize_non_root());
        self.cut_down_to(0);
        let pieces: Vec<_> = self.values.chunks((piece_len(size) / PIECE_LEN_MIN) as usize).map(subtree).collect();
        Manifest(Form { hash: root(&pieces), size, pieces: pieces.concat(), chunks: self.chunks })
    }

    fn hash(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.hasher.count() == PIECE_LEN_MIN {
                self.values.push(std::mem::take(&mut self.hasher).finalize_non_root());
                self.hasher.set_input_offset(self.size);
            }
            let (head, rest) = bytes.split_at(bytes.len().min((PIECE_LEN_MIN - self.hasher.count()) as usize));
            self.hasher.update(head);
            self.size += head.len() as u64;
            bytes = rest;
        }
    }

    /// Cuts chunks until at most `left` bytes remain.
    fn cut_down_to(&mut self, left: usize) {
        let chunker = FastCDC::new(&self.uncut, CHUNK_LEN_MIN, CHUNK_LEN_AVERAGE, CHUNK_LEN_MAX);
        let mut start = 0;
        while self.uncut.len() - start > left {
            let (_, end) = chunker.cut(start, self.uncut.len() - start);
            self.chunks.extend(&blake3::hash(&self.uncut[start..end]).as_bytes()[..8]);
            self.chunks.extend(((end - start) as u32).to_le_bytes());
            start = end;
        }
        self.uncut.drain(..start);
    }
}

impl Write for Builder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hash(bytes);
        self.uncut.extend_from_slice(bytes);
        // A boundary is final once the longest possible chunk has been seen.
        self.cut_down_to(CHUNK_LEN_MAX);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use narun_sys::testing::noise;

    use super::*;

    #[test]
    fn pieces_add_up_to_the_hash_of_the_whole() {
        for size in [0, 1, 64 << 10, (64 << 10) + 1, 192 << 10, (1 << 20) + 7, (32 << 20) + (64 << 10) + 1] {
            let bytes = noise(size, 1);
            let manifest = Manifest::of(&bytes[..]).unwrap();
            assert_eq!((manifest.hash(), manifest.size()), (BlobHash::of(&bytes), size as u64));
            assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Some(&manifest));
            for (piece, bytes) in (0..).zip(bytes.chunks(piece_len(size as u64) as usize)) {
                assert!(manifest.verifies(piece, bytes));
                assert!(!manifest.verifies(piece + 1, bytes) && !manifest.verifies(piece, &bytes[1..]));
            }
        }
    }

    #[test]
    fn a_manifest_that_contradicts_its_hash_or_size_is_refused() {
        let changes: [fn(&mut Form); 5] = [
            |form| form.pieces[40] ^= 1,
            |form| form.pieces.clear(),
            |form| form.size -= 1,
            |form| form.size = u64::MAX,
            |form| form.chunks.extend([0; 2 * CHUNK_ENTRY_LEN]),
        ];
        for change in changes {
            let mut manifest = Manifest::of(&noise(300_000, 1)[..]).unwrap();
            change(&mut manifest.0);
            assert_eq!(Manifest::decode(&manifest.encode()), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_does_not_matter_how_content_is_written(size in 0..600_000_usize, step in 100..200_000_usize) {
            let (bytes, mut builder) = (noise(size, 2), Builder::default());
            bytes.chunks(step).for_each(|bytes| builder.write_all(bytes).unwrap());
            prop_assert_eq!(builder.finish(), Manifest::of(&bytes[..]).unwrap());
        }
    }
}
