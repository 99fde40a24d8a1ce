//! The format of a log's copy on another node: segments of compressed blocks. Shell.
//!
//! ```text
//! segment  "narunzip" | version u8
//! block    length u32 | check u32 | CBOR: first line, position in the original, frames compressed with zstd
//! ```
//!
//! `length` and `check` are as in a frame. The frames of a block start with [`Happened::Before`], so a copy can lose
//! any of its segments and still has the original's numbers. All readers of logs also read copies.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Mutex;

use zstd::bulk::Compressor;

use narun_core::ids::RunId;

use super::frame::{FRAME_LEN_MAX, Frame, Kind, Open, check};
use super::happened::Happened;
use super::segments::read_at;
use super::tail::{self, BATCH_LEN_MAX, Position};

/// The header of a segment of blocks. The last byte is the format version.
pub const BLOCKS_HEADER: [u8; 9] = *b"narunzip\x01";

/// The fastest level. Higher levels save little on log text.
const LEVEL: i32 = 1;

/// The maximum length of a block, compressed or not.
const BLOCK_LEN_MAX: usize = BATCH_LEN_MAX + FRAME_LEN_MAX;

const PREFIX_LEN: usize = 8;

/// Consecutive frames of a log.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Block {
    /// The number of the first line that ends in the block or after it.
    #[n(0)]
    pub first_line: u64,
    /// The position in the original after the block.
    #[n(1)]
    pub end: Position,
    /// Empty in a [`Block::empty`].
    #[cbor(n(2), with = "minicbor::bytes")]
    compressed: Vec<u8>,
}

impl Block {
    /// Compresses the next batch of the log in `dir`. Returns `None` at the current end of the log.
    pub fn of_log(dir: &Path, after: Option<Position>) -> io::Result<Option<Self>> {
        let (mut frames, mut first_line) = (Vec::new(), 0);
        let end = tail::read(dir, after, |item| {
            if frames.is_empty() {
                first_line = item.frame.line;
                frames = first_frame(item.frame.at_ns, first_line, item.events);
            }
            frames.extend_from_slice(item.encoded);
            ControlFlow::Continue(())
        })?;
        let Some(end) = end else { return Ok(None) };
        Ok(Some(Self { first_line, end, compressed: compress(&frames)? }))
    }

    /// A block without output, which records that everything before `end` is missing.
    pub fn empty(end: Position) -> Self {
        Self { first_line: end.line, end, compressed: Vec::new() }
    }

    pub fn has_output(&self) -> bool {
        !self.compressed.is_empty()
    }

    pub fn compressed_len(&self) -> usize {
        self.compressed.len()
    }

    /// The encoded frames.
    pub(super) fn frames(&self) -> io::Result<Vec<u8>> {
        match self.has_output() {
            true => zstd::bulk::decompress(&self.compressed, BLOCK_LEN_MAX),
            false => Ok(first_frame(self.end.at_ns, self.end.line, self.end.events)),
        }
    }

    /// The block as it is stored.
    pub fn encode(&self) -> Vec<u8> {
        let body = minicbor::to_vec(self).expect("encoding into memory cannot fail");
        let len = u32::try_from(body.len()).expect("a block is far below 4 GiB");
        [&len.to_le_bytes()[..], &check(&body), &body].concat()
    }

    /// Reads the block at an offset of a segment, and returns it with the offset of the next block. Returns `None` if
    /// the block is missing, incomplete or damaged.
    pub fn read(segment: &File, offset: u64) -> io::Result<Option<(Self, u64)>> {
        let mut prefix = [0; PREFIX_LEN];
        let is_complete = read_at(segment, &mut prefix, offset)? == PREFIX_LEN;
        let len = u32::from_le_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]) as usize;
        if !is_complete || len > BLOCK_LEN_MAX {
            return Ok(None);
        }
        let (mut body, start) = (vec![0; len], offset + PREFIX_LEN as u64);
        if read_at(segment, &mut body, start)? < len || check(&body) != prefix[4..] {
            return Ok(None);
        }
        Ok(minicbor::decode(&body).ok().map(|block| (block, start + len as u64)))
    }
}

/// Creating a compressor takes longer than compressing the log of a short job, so small blocks share one.
fn compress(frames: &[u8]) -> io::Result<Vec<u8>> {
    /// The memory of a compressor grows with its input, and the shared one is never freed.
    const SMALL_LEN_MAX: usize = 4 << 10;
    static SHARED: Mutex<Option<Compressor<'static>>> = Mutex::new(None);
    match SHARED.try_lock().ok().filter(|_| frames.len() <= SMALL_LEN_MAX) {
        Some(mut shared) => match &mut *shared {
            Some(compressor) => compressor.compress(frames),
            None => shared.insert(Compressor::new(LEVEL)?).compress(frames),
        },
        None => zstd::bulk::compress(frames, LEVEL),
    }
}

fn first_frame(at_ns: u64, line: u64, events: u64) -> Vec<u8> {
    let (bytes, mut encoded) = (Happened::Before(events).encode(), Vec::new());
    let (open, run) = (Open::default(), RunId([0; 16]));
    Frame { at_ns, line, open, kind: Kind::Event, run, bytes: &bytes }.encode(&mut encoded);
    encoded
}
