//! Streams the lines of a log: the history and then, optionally, live output. Shell.
//!
//! The stream is pull-based: it reads a batch only after the previous one was consumed. A slow reader therefore slows
//! only itself and holds at most one batch. One reader serves both history and live output, so there is no gap between
//! them. Followers poll the files, so they need no registration and cost the writer nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::Stream as FuturesStream;
use futures::stream;

use narun_core::ids::RunId;
use narun_sys::clock;

use super::frame::Stream;
use super::reader::{Entry, LogReader};
use super::{LogLine, deferred};

/// A follower's polling interval: a barely noticeable delay, at ten cheap polls per second.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// After this time followers get a line that has no newline yet, such as a prompt. Most programs that write a line in
/// pieces finish it sooner.
const UNFINISHED_AFTER: Duration = Duration::from_millis(500);

/// The maximum number of entries per batch, and thus buffered for a slow reader.
const BATCH_MAX: usize = 256;

/// The maximum number of bytes per batch. 256 maximum-length lines would be 16 MiB.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// Where to start reading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// The oldest retained line.
    Beginning,
    /// The last N lines.
    Tail(usize),
    /// The first line at or after this time, in nanoseconds since the Unix epoch.
    Since(u64),
    /// The line after this number.
    After(u64),
}

/// Selects lines of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogQuery {
    pub from: Start,
    /// Whether to wait for more lines at the end of the log.
    pub follow: bool,
    /// Excludes lines after this time, in nanoseconds since the Unix epoch. Following stops at this time.
    pub until_ns: Option<u64>,
    /// Lines of this run only.
    pub run: Option<RunId>,
    /// Lines of this stream only.
    pub stream: Option<Stream>,
    /// Whether to continue with output that waits for another keeper to release the log. Its line numbers are
    /// provisional, so this cannot be combined with `follow` or [`Start::After`].
    pub with_deferred: bool,
}

impl Default for LogQuery {
    fn default() -> Self {
        Self { from: Start::Beginning, follow: false, until_ns: None, run: None, stream: None, with_deferred: false }
    }
}

impl LogQuery {
    fn wants(&self, line: &LogLine) -> bool {
        self.run.is_none_or(|run| run == line.run)
            && self.stream.is_none_or(|stream| stream == line.stream)
            && self.until_ns.is_none_or(|until| line.at_ns <= until)
            && !matches!(self.from, Start::Since(since) if line.at_ns < since)
    }

    fn is_past_until(&self) -> bool {
        let now = clock::since_epoch().as_nanos();
        self.until_ns.is_some_and(|until| now > u128::from(until))
    }
}

/// Streams the lines in `dir` that match `query`, in order, with a marker where rotation overtook the reader. Without
/// `follow`, the stream stops at the current end of the log and includes an unfinished last line. With `follow`, it
/// returns each line once complete, and reports lines that stay unfinished. An error ends the stream.
pub fn lines(dir: &Path, query: LogQuery) -> impl FuturesStream<Item = io::Result<Entry>> + Send + use<> {
    let reader = match query.from {
        Start::After(seq) => LogReader::after(dir, seq),
        Start::Beginning | Start::Tail(_) | Start::Since(_) => LogReader::open(dir),
    };
    let (batch, told) = (VecDeque::new(), BTreeMap::new());
    let deferred = Deferred { of: query.with_deferred.then(|| dir.to_owned()), ..Deferred::default() };
    let cursor = Cursor { reader, query, is_started: false, batch, is_at_end: false, told, deferred };
    stream::unfold(Some(cursor), |cursor| async {
        let (item, cursor) = next(cursor?).await?;
        Some((item, cursor))
    })
}

struct Cursor {
    reader: LogReader,
    query: LogQuery,
    /// Whether the requested tail has been found.
    is_started: bool,
    batch: VecDeque<Entry>,
    /// Whether the last read reached the end of the log.
    is_at_end: bool,
    /// The reporting state of unfinished lines.
    told: BTreeMap<(RunId, Stream), Told>,
    deferred: Deferred,
}

/// The deferred logs that a query reads after the log itself.
#[derive(Default)]
struct Deferred {
    /// The log whose deferred logs have yet to be listed.
    of: Option<PathBuf>,
    dirs: VecDeque<PathBuf>,
    /// The unfinished lines of the logs that were read before the current one.
    unfinished: Vec<LogLine>,
    /// The number of the last line of those logs.
    offset: u64,
    /// The number of the last line that was read.
    last: u64,
}

/// How much of an unfinished line was reported.
struct Told {
    /// In bytes.
    len: usize,
    /// The last time at which the line had no unreported text.
    at: Instant,
}

/// The next item, with the cursor unless the stream has ended.
async fn next(mut cursor: Cursor) -> Option<(io::Result<Entry>, Option<Cursor>)> {
    loop {
        if let Some(entry) = cursor.batch.pop_front() {
            return Some((Ok(entry), Some(cursor)));
        }
        if cursor.is_at_end {
            if !cursor.query.follow || cursor.query.is_past_until() {
                return None;
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
        let read = tokio::task::spawn_blocking(move || cursor.read_batch().map(|()| cursor)).await;
        match read.expect("reading a log does not panic, and is never aborted") {
            Ok(read) => cursor = read,
            Err(error) => return Some((Err(error), None)),
        }
    }
}

impl Cursor {
    fn read_batch(&mut self) -> io::Result<()> {
        match self.query.from {
            Start::Tail(count) if !self.is_started => self.read_tail(count)?,
            _ => self.read_some()?,
        }
        self.is_started = true;
        if self.is_at_end && !self.query.follow {
            self.keep_unfinished();
            let unfinished = self.deferred.unfinished.drain(..).filter(|line| self.query.wants(line));
            self.batch.extend(unfinished.map(Entry::Line));
            if let Start::Tail(count) = self.query.from {
                let surplus = self.batch.len().saturating_sub(count);
                self.batch.drain(..surplus);
            }
        }
        if self.is_at_end && self.query.follow {
            self.tell_unfinished(Instant::now());
        }
        Ok(())
    }

    /// Reports unfinished lines that have had unreported text for a while.
    fn tell_unfinished(&mut self, now: Instant) {
        let open: BTreeMap<(RunId, Stream), usize> = self.reader.open_lines().collect();
        self.told.retain(|line, _| open.contains_key(line));
        let mut due = BTreeSet::new();
        for (line, len) in open {
            let told = self.told.entry(line).or_insert(Told { len: 0, at: now });
            if told.len == len {
                told.at = now;
            } else if now.duration_since(told.at) >= UNFINISHED_AFTER {
                *told = Told { len, at: now };
                due.insert(line);
            }
        }
        if !due.is_empty() {
            let lines = self.reader.unfinished().filter(|line| due.contains(&(line.run, line.stream)));
            self.batch.extend(lines.filter(|line| self.query.wants(line)).map(Entry::Unfinished));
        }
    }

    fn read_some(&mut self) -> io::Result<()> {
        let mut bytes = 0;
        while self.batch.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX {
            match self.next_wanted()? {
                Some(entry) => {
                    bytes += if let Entry::Line(line) = &entry { line.bytes.len() } else { 0 };
                    self.batch.push_back(entry);
                }
                None => {
                    self.is_at_end = true;
                    return Ok(());
                }
            }
        }
        self.is_at_end = false;
        Ok(())
    }

    /// Reads the whole log and keeps the last `count` entries.
    fn read_tail(&mut self, count: usize) -> io::Result<()> {
        while let Some(entry) = self.next_wanted()? {
            self.batch.push_back(entry);
            if self.batch.len() > count {
                self.batch.pop_front();
            }
        }
        self.is_at_end = true;
        Ok(())
    }

    fn next_wanted(&mut self) -> io::Result<Option<Entry>> {
        loop {
            let mut entry = self.reader.next_entry()?;
            if entry.is_none() && self.open_deferred() {
                continue;
            }
            if let Some(Entry::Line(line)) = &mut entry {
                line.seq += self.deferred.offset;
                self.deferred.last = line.seq;
                // The next text on this stream starts a new line.
                self.told.remove(&(line.run, line.stream));
                if !self.query.wants(line) {
                    continue;
                }
            }
            return Ok(entry);
        }
    }

    /// Continues with the next deferred log. Returns false if there is none.
    fn open_deferred(&mut self) -> bool {
        self.deferred.dirs.extend(self.deferred.of.take().into_iter().flat_map(|log| deferred::dirs(&log)));
        let Some(dir) = self.deferred.dirs.pop_front() else { return false };
        self.keep_unfinished();
        (self.reader, self.deferred.offset) = (LogReader::open(&dir), self.deferred.last);
        true
    }

    /// Saves the unfinished lines at the end of the current log.
    fn keep_unfinished(&mut self) {
        let Deferred { unfinished, offset, .. } = &mut self.deferred;
        unfinished.extend(self.reader.unfinished().map(|line| LogLine { seq: line.seq + *offset, ..line }));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::StreamExt;

    use super::super::writer::LogWriter;
    use super::*;

    const RUN: RunId = RunId([1; 16]);
    const LATER: RunId = RunId([2; 16]);

    /// The timeout for an expected line.
    const WAIT_MAX: Duration = Duration::from_secs(20);

    async fn texts(dir: &Path, query: LogQuery) -> Vec<String> {
        let entries: Vec<_> = lines(dir, query).collect().await;
        let text = |entry: io::Result<Entry>| match entry.unwrap() {
            Entry::Line(line) => String::from_utf8(line.bytes).unwrap(),
            Entry::Missed(count) => format!("missed {count}"),
            Entry::Unfinished(line) => panic!("{line:?} returned to a query that does not follow"),
        };
        entries.into_iter().map(text).collect()
    }

    #[tokio::test]
    async fn a_query_gives_what_it_asks_for() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.append(RUN, Stream::Stdout, b"a\nb\n");
        writer.append(RUN, Stream::Stderr, b"oops\n");
        writer.end(RUN);
        let border = LogReader::open(dir.path()).read_all().unwrap().last().unwrap().at_ns;
        writer.append(LATER, Stream::Stdout, b"c\nunfin");
        let query = LogQuery::default;
        assert_eq!(texts(dir.path(), query()).await, ["a", "b", "oops", "c", "unfin"]);
        assert_eq!(texts(dir.path(), LogQuery { from: Start::Tail(2), ..query() }).await, ["c", "unfin"]);
        assert_eq!(texts(dir.path(), LogQuery { from: Start::Tail(0), ..query() }).await, [""; 0]);
        assert_eq!(texts(dir.path(), LogQuery { from: Start::After(3), ..query() }).await, ["c", "unfin"]);
        let since = LogQuery { from: Start::Since(border + 1), ..query() };
        assert_eq!(texts(dir.path(), since).await, ["c", "unfin"]);
        let until = LogQuery { until_ns: Some(border), follow: true, ..query() };
        assert_eq!(texts(dir.path(), until).await, ["a", "b", "oops"]);
        assert_eq!(texts(dir.path(), LogQuery { run: Some(LATER), ..query() }).await, ["c", "unfin"]);
        assert_eq!(texts(dir.path(), LogQuery { stream: Some(Stream::Stderr), ..query() }).await, ["oops"]);
        assert_eq!(texts(&dir.path().join("none"), query()).await, [""; 0]);
    }

    #[tokio::test]
    async fn following_has_no_seam() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_owned();
        let writer = std::thread::spawn(move || {
            let mut writer = LogWriter::with_limit(&path, 20_000).unwrap();
            for i in 1..=3000 {
                writer.append(RUN, Stream::Stdout, format!("{i}").as_bytes());
                writer.append(RUN, Stream::Stdout, b"\n");
                if i % 500 == 0 {
                    std::thread::sleep(Duration::from_millis(20));
                }
            }
        });
        // More is written than is retained, so some lines may be missed, but each is accounted for.
        let mut stream = pin!(lines(dir.path(), LogQuery { follow: true, ..LogQuery::default() }));
        let mut last = 0;
        while last < 3000 {
            let entry = tokio::time::timeout(WAIT_MAX, stream.next()).await.expect("a line comes").unwrap().unwrap();
            match entry {
                Entry::Missed(count) => last += count,
                // The writer may pause in the middle of a line.
                Entry::Unfinished(_) => {}
                Entry::Line(line) => {
                    // A reader that starts after the first segments were removed starts at the oldest retained line.
                    assert!(line.seq == last + 1 || last == 0, "{} after {last}", line.seq);
                    let number = line.seq.to_string();
                    // After a gap, the start of the line may be missing.
                    assert!(if line.cut {
                        number.as_bytes().ends_with(&line.bytes)
                    } else {
                        number.as_bytes() == line.bytes
                    });
                    last = line.seq;
                }
            }
        }
        writer.join().unwrap();
    }

    #[tokio::test]
    async fn a_line_that_stays_unfinished_is_reported_once_for_each_text() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.append(RUN, Stream::Stdout, b"connecting\nName? ");
        let mut stream = pin!(lines(dir.path(), LogQuery { follow: true, ..LogQuery::default() }));
        let mut next = async || {
            let entry = tokio::time::timeout(WAIT_MAX, stream.next()).await.expect("an entry comes").unwrap().unwrap();
            match entry {
                Entry::Line(line) => (String::from_utf8(line.bytes).unwrap(), true, line.seq),
                Entry::Unfinished(line) => (String::from_utf8(line.bytes).unwrap(), false, line.seq),
                Entry::Missed(count) => panic!("{count} lines are missed"),
            }
        };
        assert_eq!(next().await, ("connecting".to_owned(), true, 1));
        assert_eq!(next().await, ("Name? ".to_owned(), false, 1));
        // Repeating the same prompt starts another line.
        writer.append(RUN, Stream::Stdout, b"bob\nName? ");
        assert_eq!(next().await, ("Name? bob".to_owned(), true, 2));
        assert_eq!(next().await, ("Name? ".to_owned(), false, 2));
        writer.append(RUN, Stream::Stdout, b"al");
        assert_eq!(next().await, ("Name? al".to_owned(), false, 2));
        writer.end(RUN);
        assert_eq!(next().await, ("Name? al".to_owned(), true, 3));
    }
}
