//! Reads the frames of a log, segment by segment, up to the current end. Shell.
//!
//! A reader keeps the current segment open, so rotation cannot remove it during a read; at worst, the following
//! segments are gone. A reader never waits or locks, and the writer is unaware of it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::blocks::{BLOCKS_HEADER, Block};
use super::frame::{FRAME_LEN_MAX, Frame, Parsed, SEGMENT_HEADER};
use super::{segment_name, segments};

/// The read size: a few maximum-length frames.
const READ_LEN: usize = 4 * FRAME_LEN_MAX;

type Header = [u8; SEGMENT_HEADER.len()];

/// A consumer of frames.
pub(super) trait Frames {
    /// Processes the next frame.
    fn take(&mut self, frame: &Frame<'_>);
    /// The number of the line that follows the processed frames.
    fn next_line(&self) -> u64;
    /// Signals a gap before the next frame: frames were removed or are damaged.
    fn skipped(&mut self);
}

/// A position in a log.
#[derive(Debug)]
pub(super) struct Segments {
    dir: PathBuf,
    segment: Option<Segment>,
}

#[derive(Debug)]
struct Segment {
    first: u64,
    file: File,
    /// The offset of the next frame.
    at: u64,
    /// Whether the segment belongs to a copy.
    has_blocks: bool,
}

impl Segments {
    /// The start of the log in `dir`, which need not exist yet.
    pub(super) fn of(dir: PathBuf) -> Self {
        Self { dir, segment: None }
    }

    /// Reads more frames. Returns false at the current end of the log.
    pub(super) fn read_on(&mut self, frames: &mut impl Frames) -> io::Result<bool> {
        let Some(segment) = &mut self.segment else { return self.open_next(None, frames) };
        if read_frames(segment, frames)? {
            return Ok(true);
        }
        // This is the current end of the segment. If a later segment exists, the writer has moved on, but it may have
        // appended more after our read.
        let first = segment.first;
        if !segments(&self.dir)?.iter().any(|other| *other > first) {
            return Ok(false);
        }
        if read_frames(segment, frames)? {
            return Ok(true);
        }
        if segment.file.metadata()?.len() > segment.at {
            // The rest of the segment is damaged. The following line numbers show how much was lost.
            frames.skipped();
        }
        self.open_next(Some(first), frames)
    }

    /// Opens the first segment after `last`. Returns false if there is none.
    fn open_next(&mut self, last: Option<u64>, frames: &mut impl Frames) -> io::Result<bool> {
        loop {
            let firsts = segments(&self.dir)?;
            let next = match last {
                Some(last) => firsts.iter().copied().find(|first| *first > last),
                None => firsts.first().copied(),
            };
            let Some(first) = next else { return Ok(false) };
            match File::open(self.dir.join(segment_name(first))) {
                Ok(file) => {
                    if first != frames.next_line() {
                        // Intermediate segments were removed.
                        frames.skipped();
                    }
                    self.segment = Some(Segment { first, file, at: 0, has_blocks: false });
                    return Ok(true);
                }
                // Rotation removed the segment in the meantime.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
    }
}

/// Reads the following complete frames. Returns false if there are none.
fn read_frames(segment: &mut Segment, frames: &mut impl Frames) -> io::Result<bool> {
    if segment.at == 0 {
        let Some(header) = check_header(&segment.file, &[SEGMENT_HEADER, BLOCKS_HEADER])? else { return Ok(false) };
        (segment.at, segment.has_blocks) = (header.len() as u64, header == BLOCKS_HEADER);
    }
    let start = segment.at;
    if !segment.has_blocks {
        let mut buffer = vec![0; READ_LEN];
        let len = read_at(&segment.file, &mut buffer, start)?;
        segment.at += take_frames(&buffer[..len], frames) as u64;
    } else if let Some((block, next)) = Block::read(&segment.file, start)? {
        take_frames(&block.frames()?, frames);
        segment.at = next;
    }
    Ok(segment.at > start)
}

/// Processes the complete frames at the start of `data`, and returns their length.
fn take_frames(data: &[u8], frames: &mut impl Frames) -> usize {
    let mut used = 0;
    loop {
        used += match Frame::parse(&data[used..]) {
            Parsed::Frame(frame, size) => {
                frames.take(&frame);
                size
            }
            Parsed::Unknown(size) => size,
            // Partly written, torn, or cut off by the buffer. The caller finds out which by reading again.
            Parsed::Partial | Parsed::Bad => return used,
        };
    }
}

/// The header of a segment, which must be one of `known`. `None` if it has not been written yet.
pub(super) fn check_header(file: &File, known: &[Header]) -> io::Result<Option<Header>> {
    let mut header = Header::default();
    if read_at(file, &mut header, 0)? < header.len() {
        return Ok(None);
    }
    if !known.contains(&header) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "log segment has an invalid or unsupported header"));
    }
    Ok(Some(header))
}

pub(super) fn read_at(file: &File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut len = 0;
    while len < buffer.len() {
        match file.read_at(&mut buffer[len..], at + len as u64) {
            Ok(0) => break,
            Ok(more) => len += more,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(len)
}
