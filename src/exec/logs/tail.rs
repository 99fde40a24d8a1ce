//! Reads a log in batches, each from a position that can be stored or sent to another node. Shell.
//!
//! No file stays open between two batches. Logs are not synced to disk, so a log can lose its end in a power failure
//! and continue with other bytes at the same offsets. A position therefore identifies the frame before it by its
//! checksum. If that frame is gone, reading resumes with the first frame that is newer.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use super::frame::{FRAME_LEN_MAX, Frame, Kind, Parsed, SEGMENT_HEADER};
use super::happened::Happened;
use super::lines::{Assembler, LogLine, count};
use super::segments::{check_header, read_at};
use super::writer::events_after;
use super::{segment_name, segments};

/// The maximum length of a batch's frames, in bytes: enough to compress well, and half of a message between nodes.
pub const BATCH_LEN_MAX: usize = 512 << 10;

/// A batch of lines ends with the frame that takes it past this number. Very short lines need more memory than text.
const BATCH_LINES: usize = 8_192;

/// The place after a frame of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
pub struct Position {
    /// The segment that contains the frame, by its first line.
    #[n(0)]
    segment: u64,
    /// The offset of the frame in the segment.
    #[n(1)]
    offset: u64,
    /// The frame's length and checksum.
    #[n(2)]
    prefix: u64,
    /// The frame's time, in nanoseconds since the Unix epoch.
    #[n(3)]
    pub at_ns: u64,
    /// The number of the next line.
    #[n(4)]
    pub line: u64,
    /// The number of events so far.
    #[n(5)]
    pub(super) events: u64,
    /// Whether the last run has exited. The log of a job's attempt is then complete.
    #[n(6)]
    pub has_ended: bool,
}

/// A frame of a batch.
pub(super) struct Item<'a> {
    pub(super) frame: Frame<'a>,
    /// The frame as it is stored.
    pub(super) encoded: &'a [u8],
    /// The number of events before the frame.
    pub(super) events: u64,
}

/// Passes the next batch of frames to `take`, which may end the batch early. Returns the position after the batch, or
/// `None` at the current end of the log. Without a position, it starts at the oldest frame.
pub(super) fn read(
    dir: &Path,
    after: Option<Position>,
    mut take: impl FnMut(&Item<'_>) -> ControlFlow<()>,
) -> io::Result<Option<Position>> {
    // A segment that is listed before a later one is complete.
    let firsts = segments(dir)?;
    let (mut position, mut resume, mut seen_until) = (after.unwrap_or_default(), (0, 0), None);
    if let Some(after) = after.filter(|after| firsts.first().is_some_and(|oldest| *oldest <= after.segment)) {
        match end_of_frame(dir, after)? {
            Some(end) => resume = (after.segment, end),
            None => (position, seen_until) = (Position::default(), Some(after.at_ns)),
        }
    }
    for segment in firsts.into_iter().filter(|first| *first >= resume.0) {
        let Some(file) = open(dir, segment)? else { continue };
        let mut offset = if segment == resume.0 { resume.1 } else { SEGMENT_HEADER.len() as u64 };
        loop {
            let left = usize::try_from(file.metadata()?.len().saturating_sub(offset)).unwrap_or(usize::MAX);
            let mut buffer = vec![0; left.min(BATCH_LEN_MAX)];
            let len = read_at(&file, &mut buffer, offset)?;
            let (mut used, mut last) = (0, None);
            loop {
                let (frame, size) = match Frame::parse(&buffer[used..len]) {
                    Parsed::Frame(frame, size) => (frame, size),
                    Parsed::Unknown(size) => {
                        used += size;
                        continue;
                    }
                    Parsed::Partial | Parsed::Bad => break,
                };
                let item = Item { frame, encoded: &buffer[used..used + size], events: position.events };
                position.pass(&item, segment, offset + used as u64);
                used += size;
                if seen_until.is_some_and(|until| item.frame.at_ns <= until) {
                    continue;
                }
                let flow = take(&item);
                (seen_until, last) = (None, Some(item.frame));
                if flow.is_break() {
                    break;
                }
            }
            if let Some(last) = last {
                return Ok(Some(Position { line: last.line + count(&last).0, ..position }));
            }
            if used == 0 {
                break;
            }
            offset += used as u64;
        }
    }
    Ok(None)
}

impl Position {
    /// Moves past a frame. The caller counts the lines, and only those of a batch's last frame.
    fn pass(&mut self, item: &Item<'_>, segment: u64, offset: u64) {
        let has_ended = match (item.frame.kind == Kind::Event).then(|| minicbor::decode(item.frame.bytes)) {
            Some(Ok(Happened::Ended(..))) => true,
            Some(Ok(Happened::Started(_))) => false,
            _ => self.has_ended,
        };
        let (prefix, events) = (prefix_of(item.encoded), events_after(self.events, &item.frame));
        *self = Self { segment, offset, prefix, at_ns: item.frame.at_ns, line: item.frame.line, events, has_ended };
    }
}

fn prefix_of(encoded: &[u8]) -> u64 {
    encoded.first_chunk().map_or(0, |prefix| u64::from_le_bytes(*prefix))
}

/// Opens a segment. Returns `None` if it was removed, or has no header yet.
fn open(dir: &Path, segment: u64) -> io::Result<Option<File>> {
    let file = match File::open(dir.join(segment_name(segment))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    Ok(check_header(&file, &[SEGMENT_HEADER])?.map(|_| file))
}

/// The offset after the frame that a position names, if the log still has that frame.
fn end_of_frame(dir: &Path, position: Position) -> io::Result<Option<u64>> {
    let Some(file) = open(dir, position.segment)? else { return Ok(None) };
    let mut buffer = vec![0; FRAME_LEN_MAX];
    let len = read_at(&file, &mut buffer, position.offset)?;
    Ok(match Frame::parse(&buffer[..len]) {
        Parsed::Frame(_, size) if prefix_of(&buffer) == position.prefix => Some(position.offset + size as u64),
        _ => None,
    })
}

/// How far a [`LineTail`] has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
pub struct Bookmark {
    /// The last position at which no line was unfinished.
    #[n(0)]
    between_lines: Option<Position>,
    /// The number and the time of the last line that was returned.
    #[n(1)]
    last: (u64, u64),
}

/// Reads the complete lines of a log, batch by batch.
#[derive(Debug)]
pub struct LineTail {
    bookmark: Bookmark,
    position: Option<Position>,
    assembler: Assembler,
    /// Whether the tail is still reading lines that an earlier tail has returned.
    is_repeating: bool,
}

impl LineTail {
    /// Continues after the last line that was read when the bookmark was taken.
    pub fn at(bookmark: Bookmark) -> Self {
        Self { bookmark, position: bookmark.between_lines, assembler: Assembler::default(), is_repeating: true }
    }

    pub fn bookmark(&self) -> Bookmark {
        self.bookmark
    }

    /// See [`Position::has_ended`].
    pub fn has_ended(&self) -> bool {
        self.position.is_some_and(|position| position.has_ended)
    }

    /// The next lines, each with the number of lines that are missing before it. `None` at the current end of the log.
    pub fn read(&mut self, dir: &Path) -> io::Result<Option<Vec<(u64, LogLine)>>> {
        let Self { bookmark, position, assembler, is_repeating } = self;
        let mut lines = Vec::new();
        let read = read(dir, *position, |item| {
            assembler.push(&item.frame, |line| {
                let (seq, at_ns) = bookmark.last;
                *is_repeating &= line.seq <= seq && line.at_ns <= at_ns;
                if !*is_repeating {
                    // The time of a line that a break ends is earlier than that of the line before it.
                    bookmark.last = (line.seq, line.at_ns.max(at_ns));
                    lines.push((line.seq.saturating_sub(seq + 1), line));
                }
            });
            if lines.len() < BATCH_LINES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if read.is_none() {
            return Ok(None);
        }
        *position = read;
        if assembler.open().next().is_none() {
            assembler.forget_unfinished();
            bookmark.between_lines = read;
        }
        Ok(Some(lines))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use narun_core::ids::RunId;

    use super::super::writer::LogWriter;
    use super::super::{LogReader, Stream};
    use super::*;

    const RUN: RunId = RunId([1; 16]);

    fn rest(tail: &mut LineTail, dir: &Path) -> Vec<(u64, String)> {
        let lines = std::iter::from_fn(|| tail.read(dir).unwrap()).flatten();
        lines.map(|(missed, line)| (missed, String::from_utf8(line.bytes).unwrap())).collect()
    }

    #[test]
    fn lines_that_rotation_removed_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::with_limit(dir.path(), 10).unwrap();
        let mut tail = LineTail::at(Bookmark::default());
        writer.append(RUN, Stream::Stdout, b"1\n");
        assert_eq!(rest(&mut tail, dir.path()), [(0, "1".to_owned())]);
        (2..=20).for_each(|number| writer.append(RUN, Stream::Stdout, format!("{number}\n").as_bytes()));
        let lines = rest(&mut tail, dir.path());
        assert_eq!((lines[0].clone(), lines.len()), ((11, "13".to_owned()), 8));
    }

    #[test]
    fn a_log_that_lost_its_end_continues_with_the_newer_lines() {
        let dir = tempfile::tempdir().unwrap();
        let segment = dir.path().join(segment_name(1));
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.append(RUN, Stream::Stdout, b"kept\n");
        let kept = std::fs::read(&segment).unwrap();
        writer.append(RUN, Stream::Stdout, b"lost\n");
        let mut tail = LineTail::at(Bookmark::default());
        assert_eq!(rest(&mut tail, dir.path()).len(), 2);

        std::fs::write(&segment, kept).unwrap();
        LogWriter::open(dir.path()).unwrap().append(RUN, Stream::Stdout, b"next\n");

        assert_eq!(rest(&mut LineTail::at(tail.bookmark()), dir.path()), [(0, "next".to_owned())]);
    }

    proptest! {
        #[test]
        fn every_line_is_returned_once_however_often_the_tail_restarts(
            writes in prop::collection::vec(("[ab\n]{1,12}", any::<bool>(), 0..3), 1..30),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = LogWriter::with_limit(dir.path(), 400).unwrap();
            let (mut tail, mut lines) = (LineTail::at(Bookmark::default()), Vec::new());
            for (text, is_stderr, then) in writes {
                writer.append(RUN, if is_stderr { Stream::Stderr } else { Stream::Stdout }, text.as_bytes());
                match then {
                    0 => lines.extend(rest(&mut tail, dir.path())),
                    1 => tail = LineTail::at(tail.bookmark()),
                    _ => {}
                }
            }
            writer.end(RUN);
            lines.extend(rest(&mut tail, dir.path()));
            let all = LogReader::open(dir.path()).read_all().unwrap().into_iter();
            prop_assert_eq!(lines, all.map(|line| (0, String::from_utf8(line.bytes).unwrap())).collect::<Vec<_>>());
        }
    }
}
