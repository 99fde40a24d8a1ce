//! Output that waits while another keeper writes to the instance's log. Shell.
//!
//! A log has one writer, which keeps the append position and the line numbers in memory. After an upgrade, a new run
//! of an instance can overlap with a run under an older keeper: during a start-first update, or as a `preDeploy`
//! command. The new run's keeper then writes to a log of its own, `deferred/<keeper's number>` in the instance's log
//! directory. Once no other keeper has a run of the instance, the deferred logs are appended to the instance's log.
//! Until then, queries read both logs, and followers read only the instance's.

use std::fs;
use std::path::{Path, PathBuf};

use super::frame::{Frame, Kind};
use super::happened::Happened;
use super::segments::{Frames, Segments};
use super::writer::LogWriter;

/// The subdirectory of a log directory that contains its deferred logs.
const DEFERRED_NAME: &str = "deferred";

/// The directory in which a keeper defers output for `log`.
pub(crate) fn dir(log: &Path, keeper: u32) -> PathBuf {
    log.join(DEFERRED_NAME).join(keeper.to_string())
}

/// The existing deferred logs of `log`. There is at most one per keeper.
pub(crate) fn dirs(log: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(log.join(DEFERRED_NAME)).into_iter().flatten().flatten();
    let mut dirs: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    dirs.sort();
    dirs
}

/// Makes `writer` the writer of `log`, and moves all deferred output there, with its original times. If `log` cannot be
/// opened, the deferred output stays for the next writer.
pub(crate) fn merge(writer: &mut LogWriter, log: &Path) {
    let is_open = writer.move_to(log);
    let dirs = dirs(log);
    if !is_open || dirs.is_empty() {
        return;
    }
    for dir in dirs {
        let mut segments = Segments::of(dir);
        // An unreadable segment ends the copy, as it ends a read.
        while segments.read_on(&mut Appender(writer)).unwrap_or(false) {}
    }
    if let Err(error) = fs::remove_dir_all(log.join(DEFERRED_NAME)) {
        tracing::warn!(log = %log.display(), %error, "cannot remove deferred output");
    }
}

/// Appends frames to another log, which numbers their lines itself.
struct Appender<'a>(&'a mut LogWriter);

impl Frames for Appender<'_> {
    fn take(&mut self, frame: &Frame<'_>) {
        let starts_segment =
            frame.kind == Kind::Event && matches!(minicbor::decode(frame.bytes), Ok(Happened::Before(_)));
        if !starts_segment {
            self.0.copy(frame);
        }
    }

    fn next_line(&self) -> u64 {
        0
    }

    fn skipped(&mut self) {}
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use narun_core::ids::RunId;

    use super::super::{Entry, LogQuery, LogReader, Start, Stream, lines};
    use super::*;

    const OLD: RunId = RunId([1; 16]);
    const NEW: RunId = RunId([2; 16]);

    #[test]
    fn deferred_output_is_appended_with_its_times_and_its_unfinished_line() {
        let log = tempfile::tempdir().unwrap();
        let (mut old, mut new) = (LogWriter::open(log.path()).unwrap(), LogWriter::open(&dir(log.path(), 1)).unwrap());
        new.append(NEW, Stream::Stdout, b"new 1\nnew");
        old.append(OLD, Stream::Stdout, b"old 1\nold 2");
        drop(old);
        merge(&mut new, log.path());
        new.append(NEW, Stream::Stdout, b" 2\n");

        let all = LogReader::open(log.path()).read_all().unwrap();
        let texts: Vec<_> = all.iter().map(|line| (line.seq, std::str::from_utf8(&line.bytes).unwrap())).collect();
        assert_eq!(texts, [(1, "old 1"), (2, "old 2"), (3, "new 1"), (4, "new 2")]);
        assert!(all[2].at_ns <= all[0].at_ns);
        assert!(dirs(log.path()).is_empty());
    }

    #[tokio::test]
    async fn a_query_can_include_deferred_output() {
        let log = tempfile::tempdir().unwrap();
        LogWriter::open(log.path()).unwrap().append(OLD, Stream::Stdout, b"old 1\nold 2\n");
        LogWriter::open(&dir(log.path(), 1)).unwrap().append(NEW, Stream::Stdout, b"new 1\n");
        let read = async |from, with_deferred| {
            let entries = lines(log.path(), LogQuery { from, with_deferred, ..LogQuery::default() });
            let text = |entry: std::io::Result<Entry>| match entry.unwrap() {
                Entry::Line(line) => format!("{} {}", line.seq, String::from_utf8(line.bytes).unwrap()),
                other => panic!("{other:?}"),
            };
            entries.map(text).collect::<Vec<_>>().await
        };
        assert_eq!(read(Start::Beginning, false).await, ["1 old 1", "2 old 2"]);
        assert_eq!(read(Start::Tail(2), true).await, ["2 old 2", "3 new 1"]);
    }
}
