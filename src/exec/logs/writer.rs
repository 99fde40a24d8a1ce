//! Appends the output of one instance to its segments. Shell; owned by the keeper, with one writer per log directory.
//!
//! Appending never fails: a full or broken disk must not stop the keeper, which holds all of the node's processes.
//! Output that cannot be written is dropped and counted, and the loss is recorded in the log once there is free space
//! again.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use narun_core::ids::RunId;
use narun_sys::cause::why;
use narun_sys::clock::now_ns;

use super::frame::{CHUNK_LEN_MAX, Frame, Kind, Open, Parsed, SEGMENT_HEADER, Stream};
use super::happened::Happened;
use super::{SEGMENT_LEN_MAX, SEGMENTS_MAX, lines, segment_name, segments};

/// The newest segment was written by a later version of narun, and is left untouched.
#[derive(Debug, thiserror::Error)]
#[error("the log segment `{}` was written by a later version of narun", .0.display())]
pub struct LaterVersion(pub PathBuf);

/// The writer of an instance's log.
#[derive(Debug)]
pub struct LogWriter {
    dir: PathBuf,
    /// `None` until the log could be opened. Each write retries.
    end: Option<LogEnd>,
    /// Lost output by run, including finished runs, until the loss is recorded in the log.
    lost: BTreeMap<RunId, Lost>,
    buffer: Vec<u8>,
    limit: u64,
}

/// The append position of a log.
#[derive(Debug)]
struct LogEnd {
    segment: File,
    /// The valid length of the segment. A partial write is truncated back to it.
    len: u64,
    next: u64,
    /// The number of events in the log, including output chunks.
    events: u64,
    open: BTreeMap<RunId, Open>,
}

#[derive(Debug)]
struct Lost {
    bytes: u64,
    cause: String,
    is_over: bool,
}

impl LogWriter {
    /// Opens the log in `dir`, creating it if needed, and resumes where the last writer stopped. Truncates a frame that
    /// was torn by a crash, and ends the unfinished lines of earlier runs. A disk error is not returned: output is then
    /// lost, as when the disk fills up later.
    pub fn open(dir: &Path) -> Result<Self, LaterVersion> {
        Self::with_limit(dir, SEGMENT_LEN_MAX)
    }

    /// Like [`Self::open`], with a custom segment size.
    pub(super) fn with_limit(dir: &Path, limit: u64) -> Result<Self, LaterVersion> {
        let (dir, lost, buffer) = (dir.to_owned(), BTreeMap::new(), Vec::new());
        let mut writer = Self { dir, end: None, lost, buffer, limit };
        match writer.open_end() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                let newest = segments(&writer.dir).ok().and_then(|firsts| firsts.last().copied()).unwrap_or(1);
                Err(LaterVersion(writer.dir.join(segment_name(newest))))
            }
            // Retried at the first write.
            _ => Ok(writer),
        }
    }

    fn open_end(&mut self) -> io::Result<()> {
        // Every job has a new log, which needs no listing.
        let firsts = match DirBuilder::new().mode(0o700).create(&self.dir) {
            Ok(()) => Vec::new(),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => segments(&self.dir)?,
            Err(_) => {
                DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
                segments(&self.dir)?
            }
        };
        let first = firsts.last().copied().unwrap_or(1);
        let end = recover(&self.dir.join(segment_name(first)), first)?;
        let unended: Vec<RunId> = end.open.keys().copied().collect();
        self.end = Some(end);
        for run in unended {
            // If this write fails, the next writer ends the lines.
            let _ = self.write(&[(run, Kind::Break, &[])]);
            self.forget(run);
        }
        Ok(())
    }

    /// Appends what `run` wrote to `stream`.
    pub fn append(&mut self, run: RunId, stream: Stream, bytes: &[u8]) {
        for chunk in bytes.chunks(CHUNK_LEN_MAX) {
            if let Err(e) = self.write_after_gaps(&[(run, Kind::Chunk(stream), chunk)]) {
                self.lose(run, chunk.len(), &e);
            }
        }
    }

    /// Appends a frame of another log, with its original time.
    pub(super) fn copy(&mut self, frame: &Frame<'_>) {
        if let Err(e) = self.write_at(frame.at_ns, &[(frame.run, frame.kind, frame.bytes)])
            && matches!(frame.kind, Kind::Chunk(_))
        {
            self.lose(frame.run, frame.bytes.len(), &e);
        }
    }

    /// Continues in the log in `dir`, unless this writer is already there. Returns whether that log is open.
    pub(super) fn move_to(&mut self, dir: &Path) -> bool {
        if self.dir != dir {
            (self.dir, self.end) = (dir.to_owned(), None);
            // Retried at the next write.
            let _ = self.open_end();
        }
        self.end.is_some()
    }

    /// Records an event of `run`. On a full disk the event is dropped.
    pub fn note(&mut self, run: RunId, happened: &Happened) {
        // The node, not the log, is the authoritative source of these events.
        let _ = self.write_after_gaps(&[(run, Kind::Event, &happened.encode())]);
    }

    /// Records that `run` has finished, and ends its unfinished lines.
    pub fn end(&mut self, run: RunId) {
        let open = self.end.as_ref().and_then(|end| end.open.get(&run));
        if open.is_some_and(|open| *open != Open::default()) {
            // If this write fails, the next writer ends the lines.
            let _ = self.write_after_gaps(&[(run, Kind::Break, &[])]);
        }
        match self.lost.get_mut(&run) {
            // The loss notice ends the run's unfinished lines.
            Some(lost) => {
                lost.is_over = true;
                self.tell_losses();
            }
            None => self.forget(run),
        }
    }

    /// Whether output was lost and the loss is not yet recorded in the log.
    pub fn has_untold_losses(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Records any lost output in the log, if that is possible now.
    pub fn tell_losses(&mut self) {
        if self.has_untold_losses() {
            // On failure the loss stays pending and is retried.
            let _ = self.write_after_gaps(&[]);
        }
    }

    fn forget(&mut self, run: RunId) {
        self.end.as_mut().and_then(|end| end.open.remove(&run));
    }

    fn lose(&mut self, run: RunId, len: usize, cause: &io::Error) {
        let new = || Lost { bytes: 0, cause: why(cause), is_over: false };
        self.lost.entry(run).or_insert_with(new).bytes += len as u64;
    }

    /// Writes any loss notices and then `frames`, all or nothing, so that a nearly full disk does not fill up with
    /// notices.
    fn write_after_gaps(&mut self, frames: &[(RunId, Kind, &[u8])]) -> io::Result<()> {
        if self.lost.is_empty() {
            return self.write(frames);
        }
        let notice =
            |(run, lost): (&RunId, &Lost)| (*run, format!("{} bytes of output lost: {}\n", lost.bytes, lost.cause));
        let notices: Vec<(RunId, String)> = self.lost.iter().map(notice).collect();
        let mut all: Vec<(RunId, Kind, &[u8])> = Vec::new();
        for (run, text) in &notices {
            // Text after the gap must not be joined to the text before it.
            all.extend([(*run, Kind::Break, &[][..]), (*run, Kind::Chunk(Stream::Narun), text.as_bytes())]);
        }
        all.extend(frames);
        self.write(&all)?;
        for (run, lost) in std::mem::take(&mut self.lost) {
            if lost.is_over {
                self.forget(run);
            }
        }
        Ok(())
    }

    fn write(&mut self, frames: &[(RunId, Kind, &[u8])]) -> io::Result<()> {
        self.write_at(now_ns(), frames)
    }

    fn write_at(&mut self, at_ns: u64, frames: &[(RunId, Kind, &[u8])]) -> io::Result<()> {
        if self.end.is_none() {
            self.open_end()?;
        }
        let Some(end) = &mut self.end else { return Err(io::ErrorKind::NotFound.into()) };
        if end.len >= self.limit
            && let Err(e) = end.rotate(&self.dir)
            && end.len >= 2 * self.limit
        {
            // Until twice the limit, the old segment is used instead, so that a brief shortage of file descriptors, for
            // example, loses no output.
            return Err(e);
        }
        end.write(at_ns, frames, &mut self.buffer)
    }
}

impl LogEnd {
    fn write(&mut self, at_ns: u64, frames: &[(RunId, Kind, &[u8])], buffer: &mut Vec<u8>) -> io::Result<()> {
        let (mut next, mut events) = (self.next, self.events);
        let mut changed: BTreeMap<RunId, Open> = BTreeMap::new();
        buffer.clear();
        for (run, kind, bytes) in frames {
            let open = changed.get(run).or_else(|| self.open.get(run)).copied().unwrap_or_default();
            let frame = Frame { at_ns, line: next, open, kind: *kind, run: *run, bytes };
            let (lines, after) = lines::count(&frame);
            next += lines;
            events = events_after(events, &frame);
            changed.insert(*run, after);
            frame.encode(buffer);
        }
        if frames.len() > 1 {
            self.reserve(buffer.len())?;
        }
        if let Err(e) = self.segment.write_all(buffer) {
            // Part of a frame may have been written. Truncating needs no free space. If it fails anyway, the next write
            // overwrites the partial frame.
            let _ = self.segment.set_len(self.len);
            self.segment.seek(SeekFrom::Start(self.len))?;
            return Err(e);
        }
        self.len += buffer.len() as u64;
        (self.next, self.events) = (next, events);
        self.open.extend(changed);
        Ok(())
    }

    /// Allocates space for `len` bytes, invisibly to readers, so that a reader never sees the first of several frames
    /// when the last does not fit.
    fn reserve(&self, len: usize) -> io::Result<()> {
        let (at, len) = (i64::try_from(self.len), i64::try_from(len));
        let (Ok(at), Ok(len)) = (at, len) else { return Err(io::ErrorKind::FileTooLarge.into()) };
        match fallocate(&self.segment, FallocateFlags::FALLOC_FL_KEEP_SIZE, at, len) {
            // If the file system cannot preallocate, write anyway.
            Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    /// Starts a new segment, and removes the oldest if there are too many.
    fn rotate(&mut self, dir: &Path) -> io::Result<()> {
        let firsts = segments(dir)?;
        if firsts.last() == Some(&self.next) {
            // No line has ended in this segment, so the next one would have the same name. Keep appending.
            return Ok(());
        }
        let bytes = Happened::Before(self.events).encode();
        let (open, run) = (Open::default(), RunId([0; 16]));
        let first = Frame { at_ns: now_ns(), line: self.next, open, kind: Kind::Event, run, bytes: &bytes };
        let (segment, len) = create(&dir.join(segment_name(self.next)), Some(&first))?;
        (self.segment, self.len) = (segment, len);
        let surplus = (firsts.len() + 1).saturating_sub(SEGMENTS_MAX);
        for first in &firsts[..surplus] {
            // A failed removal is retried at the next rotation.
            let _ = fs::remove_file(dir.join(segment_name(*first)));
        }
        Ok(())
    }
}

/// Opens the newest segment, which starts at line `first`, and finds its end.
fn recover(path: &Path, first: u64) -> io::Result<LogEnd> {
    let mut file = match File::options().read(true).write(true).custom_flags(libc::O_CLOEXEC).open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let (segment, len) = create(path, None)?;
            return Ok(LogEnd { segment, len, next: first, events: 0, open: BTreeMap::new() });
        }
        file => file?,
    };
    let mut data = Vec::new();
    file.read_to_end(&mut data)?;
    let (mut len, mut next, mut events, mut open) = (SEGMENT_HEADER.len(), first, 0, BTreeMap::new());
    if data.len() >= len && data[..len] != SEGMENT_HEADER && data[..len - 1] == SEGMENT_HEADER[..len - 1] {
        return Err(io::ErrorKind::Unsupported.into());
    }
    if data.get(..len) == Some(&SEGMENT_HEADER[..]) {
        loop {
            match Frame::parse(&data[len..]) {
                Parsed::Frame(frame, size) => {
                    let (lines, after) = lines::count(&frame);
                    (len, next) = (len + size, frame.line + lines);
                    events = events_after(events, &frame);
                    open.insert(frame.run, after);
                }
                Parsed::Unknown(size) => len += size,
                Parsed::Partial | Parsed::Bad => break,
            }
        }
    } else {
        // A crash occurred between creating the file and writing its header.
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(&SEGMENT_HEADER)?;
    }
    if len != data.len() {
        // The segment ends in a torn frame.
        file.set_len(len as u64)?;
        file.seek(SeekFrom::Start(len as u64))?;
    }
    open.retain(|_, open| *open != Open::default());
    Ok(LogEnd { segment: file, len: len as u64, next, events, open })
}

/// The number of events in a log after `frame`.
pub(super) fn events_after(before: u64, frame: &Frame<'_>) -> u64 {
    match frame.kind {
        Kind::Break => before,
        Kind::Chunk(_) => before + 1,
        Kind::Event => match minicbor::decode(frame.bytes) {
            Ok(Happened::Before(events)) => events,
            _ => before + 1,
        },
    }
}

/// Creates a segment with its header and first frame. On failure, no file remains.
fn create(path: &Path, first: Option<&Frame<'_>>) -> io::Result<(File, u64)> {
    let mut bytes = SEGMENT_HEADER.to_vec();
    first.iter().for_each(|first| first.encode(&mut bytes));
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    if let Err(e) = file.write_all(&bytes) {
        let _ = fs::remove_file(path);
        return Err(e);
    }
    Ok((file, bytes.len() as u64))
}

#[cfg(test)]
mod tests {
    use super::super::{LogReader, SEGMENTS_MAX};
    use super::*;

    const RUN: RunId = RunId([1; 16]);

    #[test]
    fn a_full_disk_loses_output_and_says_so_later() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.append(RUN, Stream::Stdout, b"before\nhalf a li");
        let disk = fill_disk(&mut writer);
        writer.append(RUN, Stream::Stdout, b"ne\nlost\n");
        writer.append(RUN, Stream::Stderr, b"lost too\n");
        writer.end.as_mut().unwrap().segment = disk;
        writer.append(RUN, Stream::Stdout, b"after\n");
        let lines = LogReader::open(dir.path()).read_all().unwrap();
        let shown: Vec<_> = lines.iter().map(|line| (line.seq, line.stream, &line.bytes[..])).collect();
        let expected: [(u64, Stream, &[u8]); 4] = [
            (1, Stream::Stdout, b"before"),
            (2, Stream::Stdout, b"half a li"),
            (3, Stream::Narun, b"17 bytes of output lost: no space left on device"),
            (4, Stream::Stdout, b"after"),
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn what_a_run_lost_at_its_end_is_reported_when_there_is_room() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.append(RUN, Stream::Stdout, b"before\nhalf");
        let disk = fill_disk(&mut writer);
        writer.append(RUN, Stream::Stdout, b"lost\n");
        writer.end(RUN);
        assert!(writer.has_untold_losses());
        writer.tell_losses();
        assert!(writer.has_untold_losses(), "the disk is still full");
        writer.end.as_mut().unwrap().segment = disk;
        writer.tell_losses();
        assert!(!writer.has_untold_losses());
        assert_eq!(texts(dir.path()), ["before", "half", "5 bytes of output lost: no space left on device"]);
    }

    #[test]
    fn a_log_that_cannot_be_made_yet_is_made_later() {
        let dir = tempfile::tempdir().unwrap();
        // A file at the directory's path prevents even root from creating it.
        let path = dir.path().join("web-0");
        fs::write(&path, "").unwrap();
        let mut writer = LogWriter::open(&path).unwrap();
        writer.append(RUN, Stream::Stdout, b"lost\n");
        fs::remove_file(&path).unwrap();
        writer.append(RUN, Stream::Stdout, b"after\n");
        assert_eq!(texts(&path), ["5 bytes of output lost: not a directory", "after"]);
    }

    fn texts(dir: &Path) -> Vec<String> {
        let lines = LogReader::open(dir).read_all().unwrap();
        lines.iter().map(|line| String::from_utf8_lossy(&line.bytes).into_owned()).collect()
    }

    /// Makes every write fail with ENOSPC (full(4)). Returns the real segment file.
    fn fill_disk(writer: &mut LogWriter) -> File {
        let full = File::options().write(true).open("/dev/full").unwrap();
        std::mem::replace(&mut writer.end.as_mut().unwrap().segment, full)
    }

    #[test]
    fn a_log_of_a_later_version_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(segment_name(1));
        fs::write(&path, b"narunlog\x02and more").unwrap();
        assert!(matches!(LogWriter::open(dir.path()), Err(LaterVersion(of)) if of == path));
        assert_eq!(fs::read(&path).unwrap(), b"narunlog\x02and more");
    }

    #[test]
    fn two_runs_may_write_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let other = RunId([2; 16]);
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.append(RUN, Stream::Stdout, b"from ");
        writer.append(other, Stream::Stdout, b"of the ");
        writer.append(RUN, Stream::Stdout, b"one\n");
        writer.append(other, Stream::Stdout, b"other\n");
        let lines = LogReader::open(dir.path()).read_all().unwrap();
        let shown: Vec<_> = lines.iter().map(|line| (line.run, &line.bytes[..])).collect();
        assert_eq!(shown, [(RUN, &b"from one"[..]), (other, b"of the other")]);
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::with_limit(dir.path(), 5000).unwrap();
        for _ in 0..1000 {
            writer.append(RUN, Stream::Stdout, &[b'x'; 200]);
            writer.append(RUN, Stream::Stdout, b"\n");
        }
        let firsts = segments(dir.path()).unwrap();
        assert_eq!(firsts.len(), SEGMENTS_MAX);
        let size: u64 = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
        assert!(size < SEGMENTS_MAX as u64 * 6000, "{size}");
    }
}
