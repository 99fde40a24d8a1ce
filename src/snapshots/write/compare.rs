//! Finds the changed parts of a file. Shell.
//!
//! Databases change files in place, so the file is first hashed at the boundaries of its old chunks. That needs no
//! search for boundaries, and it runs on several threads. If content has moved instead, nothing matches here, and the
//! chunker recognizes the content later.

use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use narun_blobs::store::check_free_space;

use super::chunker::{Chunker, is_zero, read_padded};
use crate::error::failed;
use crate::format::listing::Extent;
use crate::keys::ChunkId;
use crate::{Error, Progress, parallel};

/// The maximum length of a piece without an old chunk. It is the size of a thread's buffer.
const NEW_LEN_MAX: u64 = 128 << 10;

/// The number of pieces that a thread takes at once: about a megabyte.
const TASK_PIECES: usize = 64;

/// The number of pieces that are planned at once. It bounds the memory for a large file.
const WINDOW_PIECES: usize = 128 * TASK_PIECES;

/// A sparse temporary file with the changed parts of files. Each file has a range of its own size.
pub(super) struct Spool {
    file: File,
    dir: PathBuf,
    end: u64,
}

impl Spool {
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        Ok(Self { file: tempfile::tempfile_in(dir)?, dir: dir.to_owned(), end: 0 })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }
}

enum Piece {
    Hole(u64),
    /// A range of the file, with the serial and ID of the chunk that was there.
    Data {
        offset: u64,
        len: u64,
        old: Option<(u64, ChunkId)>,
    },
}

struct Comparison<'a> {
    file: &'a File,
    path: &'a Path,
    chunker: &'a Chunker,
    spool: Option<&'a Spool>,
    progress: &'a Progress,
}

/// Returns the file's extents. The changed parts are [`Extent::Uncut`]: in the spool if there is one, else in the file.
pub(super) fn compare(
    (file, metadata, path): (&File, &Metadata, &Path),
    old: &[Extent],
    chunker: &Chunker,
    spool: Option<&mut Spool>,
    progress: &Progress,
) -> Result<Vec<Extent>, Error> {
    let comparison = Comparison { file, path, chunker, spool: spool.as_deref(), progress };
    let mut old = chunker.reusable(old).peekable();
    let (mut extents, mut window, mut offset) = (Vec::new(), Vec::new(), 0);
    while offset < metadata.len() {
        let data = next_data(file, metadata, offset).map_err(failed("read", path))?;
        window.push(Piece::Hole(data.start - offset));
        offset = data.start;
        while offset < data.end {
            while old.next_if(|chunk| chunk.offset < offset).is_some() {}
            let (len, old) = match old.next_if(|chunk| chunk.offset == offset && offset + chunk.len <= data.end) {
                Some(chunk) => (chunk.len, Some((chunk.serial, chunk.id))),
                None => {
                    let next = old.peek().map(|chunk| chunk.offset).filter(|next| *next > offset);
                    ((next.unwrap_or(u64::MAX).min(data.end) - offset).min(NEW_LEN_MAX), None)
                }
            };
            window.push(Piece::Data { offset, len, old });
            offset += len;
            if window.len() >= WINDOW_PIECES {
                comparison.run(&std::mem::take(&mut window), &mut extents)?;
            }
        }
    }
    comparison.run(&window, &mut extents)?;
    if let Some(spool) = spool {
        spool.end += metadata.len();
    }
    Ok(extents)
}

impl Comparison<'_> {
    fn run(&self, window: &[Piece], extents: &mut Vec<Extent>) -> Result<(), Error> {
        let tasks: Vec<&[Piece]> = window.chunks(TASK_PIECES).collect();
        let results = parallel::map(&tasks, parallel::computing(), |pieces| {
            if let Some(spool) = self.spool {
                check_free_space(&spool.dir, TASK_PIECES as u64 * NEW_LEN_MAX)?;
            }
            let mut buffer = Vec::new();
            pieces.iter().map(|piece| self.extent_of(piece, &mut buffer)).collect::<Result<Vec<_>, _>>()
        })?;
        results.into_iter().flatten().for_each(|extent| extent.append_to(extents));
        Ok(())
    }

    fn extent_of(&self, piece: &Piece, buffer: &mut Vec<u8>) -> Result<Extent, Error> {
        let (offset, len, old) = match *piece {
            Piece::Hole(len) => return Ok(Extent::Hole(len)),
            Piece::Data { offset, len, old: None } if self.spool.is_none() => {
                return Ok(Extent::Uncut { at: offset, len });
            }
            Piece::Data { offset, len, old } => (offset, len, old),
        };
        buffer.resize(buffer.len().max(len as usize), 0);
        let bytes = &mut buffer[..len as usize];
        read_padded(self.file, offset, bytes).map_err(failed("read", self.path))?;
        if let Some((first, _)) = old.filter(|(_, id)| self.chunker.id(bytes) == *id) {
            self.progress.add_bytes(len)?;
            return Ok(Extent::Chunks { first, count: 1, len });
        }
        self.progress.proceed()?;
        let Some(spool) = self.spool else { return Ok(Extent::Uncut { at: offset, len }) };
        let at = spool.end + offset;
        // The spool reads as zeros where nothing was written.
        if !is_zero(bytes) {
            spool.file.write_all_at(bytes, at).map_err(failed("write a temporary file in", &spool.dir))?;
        }
        Ok(Extent::Uncut { at, len })
    }
}

/// The next range at or after `offset` that is not a hole. It is empty if the file ends with a hole.
fn next_data(file: &File, metadata: &Metadata, offset: u64) -> io::Result<Range<u64>> {
    let size = metadata.len();
    if metadata.blocks() * 512 >= size {
        return Ok(offset..size);
    }
    let seek = |from: u64, whence| match lseek(file, from.cast_signed(), whence) {
        Err(Errno::ENXIO) => Ok(size),
        found => found.map(|found| found.cast_unsigned().min(size)),
    };
    let start = seek(offset, Whence::SeekData)?;
    // A program may punch a hole between the two calls, and the caller must advance.
    Ok(start..seek(start, Whence::SeekHole)?.max(start + 1).min(size))
}
