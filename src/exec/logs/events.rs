//! A run's log as events: its start, each chunk of output, and its exit. Shell.
//!
//! Events are numbered consecutively from 1, and keep their numbers when rotation shortens the log.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::stream;

use super::frame::{Frame, Kind, Stream};
use super::growth::{Changes, Growth};
use super::happened::Happened;
use super::segments::{Frames, Segments};
use super::writer::events_after;

/// The polling interval for a log that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The fallback polling interval for a watched log.
const LOOK_ANYWAY: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct LogEvent {
    #[n(0)]
    pub number: u64,
    /// Nanoseconds since the Unix epoch.
    #[n(1)]
    pub at_ns: u64,
    #[n(2)]
    pub what: What,
}

/// The content of an event.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum What {
    /// A chunk of output, as it was read.
    #[n(0)]
    Output(#[n(0)] Stream, #[cbor(n(1), with = "minicbor::bytes")] Vec<u8>),
    /// A start, exit or terminal resize.
    #[n(1)]
    Happened(#[n(0)] Happened),
    /// This many events, up to this one, were rotated away or are damaged.
    #[n(2)]
    Missed(#[n(0)] u64),
    /// Marks the end of the history; later events are live. It has no number of its own.
    #[n(3)]
    Live,
}

/// Selects events.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct From {
    /// Only events after this number.
    #[n(0)]
    pub after: u64,
    /// Only events at or after this time, in nanoseconds since the Unix epoch.
    #[n(1)]
    pub since_ns: u64,
    /// Only this many bytes from the end of the existing output.
    #[n(2)]
    pub tail: Option<u64>,
}

/// Reads the events of one log.
#[derive(Debug)]
pub struct EventReader {
    segments: Segments,
    events: Events,
}

#[derive(Debug)]
struct Events {
    from: From,
    /// The number of the last event.
    last: u64,
    /// The number of the next line.
    line: u64,
    ready: VecDeque<LogEvent>,
}

impl EventReader {
    /// Opens the log in `dir`, which need not exist yet.
    pub fn open(dir: &Path, from: From) -> Self {
        let events = Events { from, last: 0, line: 1, ready: VecDeque::new() };
        Self { segments: Segments::of(dir.to_owned()), events }
    }

    /// Returns the next batch of events, which is empty at the current end of the log. May be called again later.
    pub fn next_events(&mut self) -> io::Result<VecDeque<LogEvent>> {
        while self.events.ready.is_empty() && self.segments.read_on(&mut self.events)? {}
        Ok(std::mem::take(&mut self.events.ready))
    }
}

impl Frames for Events {
    fn take(&mut self, frame: &Frame<'_>) {
        self.line = frame.line + super::lines::count(frame).0;
        let before = self.last;
        self.last = events_after(before, frame);
        if self.last == before {
            return;
        }
        let what = match frame.kind {
            Kind::Chunk(stream) => What::Output(stream, frame.bytes.to_vec()),
            Kind::Event => match minicbor::decode(frame.bytes) {
                Ok(Happened::Before(_)) => What::Missed(self.last.saturating_sub(before.max(self.from.after))),
                Ok(happened) => What::Happened(happened),
                // An event from a later version.
                Err(_) => return,
            },
            Kind::Break => return,
        };
        if self.last > self.from.after && frame.at_ns >= self.from.since_ns && what != What::Missed(0) {
            self.ready.push_back(LogEvent { number: self.last, at_ns: frame.at_ns, what });
        }
    }

    fn next_line(&self) -> u64 {
        self.line
    }

    fn skipped(&mut self) {
        // The gap in the numbers shows what is missing.
    }
}

/// Streams the events of the log in `dir` until the run exits or, without `growth`, until the current end of the log.
/// An error ends the stream.
pub fn events(
    dir: PathBuf,
    from: From,
    growth: Option<Growth>,
) -> impl futures::Stream<Item = io::Result<LogEvent>> + Send + use<> {
    let reader = Some(EventReader::open(&dir, from));
    let tail = from.tail.map(Tail::new);
    let following = Following {
        reader,
        dir,
        growth,
        watched: None,
        ready: VecDeque::new(),
        tail,
        last: from.after,
        is_live: false,
        is_over: false,
    };
    stream::unfold(Some(following), async |following| {
        let mut following = following?;
        match following.next().await {
            Ok(event) => event.map(|event| (Ok(event), Some(following))),
            Err(error) => Some((Err(error), None)),
        }
    })
}

struct Following {
    /// `None` during a read.
    reader: Option<EventReader>,
    dir: PathBuf,
    growth: Option<Growth>,
    watched: Option<Watched>,
    ready: VecDeque<LogEvent>,
    /// Buffers the history until it is fully read, if only its tail is wanted.
    tail: Option<Tail>,
    /// The number of the last event returned.
    last: u64,
    /// Whether the whole history has been returned.
    is_live: bool,
    is_over: bool,
}

/// The tail of the history.
struct Tail {
    len_max: u64,
    len: u64,
    events: VecDeque<LogEvent>,
    is_cut: bool,
}

impl Tail {
    fn new(len_max: u64) -> Self {
        Self { len_max, len: 0, events: VecDeque::new(), is_cut: false }
    }

    fn add(&mut self, event: LogEvent) {
        self.len += len_of(&event);
        self.events.push_back(event);
        while self.len > self.len_max && self.events.len() > 1 {
            self.len -= self.events.pop_front().as_ref().map_or(0, len_of);
            self.is_cut = true;
        }
    }

    /// The retained events, trimmed to start at a line boundary.
    fn done(mut self) -> VecDeque<LogEvent> {
        if let Some(LogEvent { what: What::Output(_, bytes), .. }) = self.events.front_mut().filter(|_| self.is_cut)
            && let Some(end) = bytes.iter().position(|byte| *byte == b'\n')
        {
            bytes.drain(..=end);
        }
        self.events
    }
}

fn len_of(event: &LogEvent) -> u64 {
    match &event.what {
        What::Output(_, bytes) => bytes.len() as u64,
        _ => 0,
    }
}

/// The directory watched for new output.
struct Watched {
    changes: Changes,
    /// True for the log's directory; false for its parent, which is watched until the directory exists.
    is_log: bool,
}

impl Following {
    async fn next(&mut self) -> io::Result<Option<LogEvent>> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.is_over |= matches!(event.what, What::Happened(Happened::Ended(..)));
                self.last = event.number;
                return Ok(Some(event));
            }
            if self.is_over {
                return Ok(None);
            }
            // Watch before reading, so that no concurrent write is missed.
            self.watch().await;
            self.read().await?;
            if let Some(tail) = self.tail.take_if(|_| self.ready.is_empty()) {
                self.ready = tail.done();
            } else if let Some(tail) = &mut self.tail {
                self.ready.drain(..).for_each(|event| tail.add(event));
            } else if self.ready.is_empty() {
                if self.growth.is_none() {
                    return Ok(None);
                }
                if !std::mem::replace(&mut self.is_live, true) {
                    return Ok(Some(LogEvent { number: self.last, at_ns: 0, what: What::Live }));
                }
                self.wait().await;
            }
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        let mut reader = self.reader.take().expect("the reader is put back after each read");
        let read = tokio::task::spawn_blocking(move || (reader.next_events(), reader)).await;
        let (events, reader) = read.expect("reading a log does not panic, and is never aborted");
        self.reader = Some(reader);
        self.ready = events?;
        Ok(())
    }

    async fn watch(&mut self) {
        let Some(growth) = &self.growth else { return };
        if let Some(Watched { changes, is_log: true }) = &mut self.watched {
            changes.mark_unchanged();
            return;
        }
        self.watched = match (growth.of(self.dir.clone()).await, self.dir.parent()) {
            (Some(changes), _) => Some(Watched { changes, is_log: true }),
            (None, Some(above)) => growth.of(above.to_owned()).await.map(|changes| Watched { changes, is_log: false }),
            (None, None) => None,
        };
    }

    async fn wait(&mut self) {
        let Some(Watched { changes, is_log }) = &mut self.watched else {
            return tokio::time::sleep(POLL_INTERVAL).await;
        };
        let longest = if *is_log { LOOK_ANYWAY } else { POLL_INTERVAL };
        if let Ok(Err(_)) = tokio::time::timeout(longest, changes.changed()).await {
            // The directory was removed.
            self.watched = None;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::StreamExt;

    use narun_core::ids::RunId;
    use narun_core::terminal::Size;

    use super::super::writer::LogWriter;
    use super::*;

    const RUN: RunId = RunId([1; 16]);

    /// The timeout for an expected event.
    const WAIT_MAX: Duration = Duration::from_secs(20);

    fn output(text: &str) -> What {
        What::Output(Stream::Stdout, text.as_bytes().to_vec())
    }

    fn all(dir: &Path, from: From) -> Vec<(u64, What)> {
        let mut reader = EventReader::open(dir, from);
        let mut all = Vec::new();
        loop {
            let events = reader.next_events().unwrap();
            if events.is_empty() {
                return all;
            }
            all.extend(events.into_iter().map(|event| (event.number, event.what)));
        }
    }

    #[test]
    fn event_numbers_do_not_depend_on_the_reader() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.note(RUN, &Happened::Started(7));
        writer.append(RUN, Stream::Stdout, b"no newline");
        // The keeper was replaced here.
        drop(writer);
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.note(RUN, &Happened::Resized(Size::default()));
        writer.append(RUN, Stream::Stdout, b"more\n");
        writer.end(RUN);
        writer.note(RUN, &Happened::Ended(Some(3), None));
        let expected = [
            (1, What::Happened(Happened::Started(7))),
            (2, output("no newline")),
            (3, What::Happened(Happened::Resized(Size::default()))),
            (4, output("more\n")),
            (5, What::Happened(Happened::Ended(Some(3), None))),
        ];
        assert_eq!(all(dir.path(), From::default()), expected);
        assert_eq!(all(dir.path(), From { after: 3, since_ns: 0, tail: None }), expected[3..]);
        assert_eq!(all(dir.path(), From { after: 0, since_ns: u64::MAX, tail: None }), []);
        // Events do not affect the lines.
        let lines = super::super::LogReader::open(dir.path()).read_all().unwrap();
        let lines: Vec<_> = lines.iter().map(|line| (line.seq, String::from_utf8_lossy(&line.bytes))).collect();
        assert_eq!(lines, [(1, "no newline".into()), (2, "more".into())]);
    }

    #[test]
    fn rotation_keeps_the_numbers_and_says_what_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::with_limit(dir.path(), 1_000).unwrap();
        writer.note(RUN, &Happened::Started(7));
        for line in 0..500 {
            writer.append(RUN, Stream::Stdout, format!("{line}\n").as_bytes());
        }
        let events = all(dir.path(), From::default());
        let [(gone, What::Missed(missed)), rest @ ..] = &events[..] else { panic!("{:?}", events.first()) };
        assert_eq!(gone, missed);
        assert!(!rest.is_empty());
        for (at, (number, what)) in rest.iter().enumerate() {
            assert_eq!(*number, gone + 1 + at as u64);
            assert_eq!(*what, output(&format!("{}\n", number - 2)));
        }
        assert_eq!(all(dir.path(), From { after: 499, since_ns: 0, tail: None }).len(), 2);
        let half = all(dir.path(), From { after: gone - 5, since_ns: 0, tail: None });
        assert_eq!(half[0], (*gone, What::Missed(5)));
    }

    #[tokio::test]
    async fn the_end_of_what_is_there_begins_with_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::open(dir.path()).unwrap();
        writer.note(RUN, &Happened::Started(7));
        for text in ["one\n", "two\nthr", "ee\n", "four\n"] {
            writer.append(RUN, Stream::Stdout, text.as_bytes());
        }
        let of_tail = async |tail| {
            let from = From { tail: Some(tail), ..From::default() };
            let events: Vec<_> =
                events(dir.path().to_owned(), from, None).map(|event| event.unwrap().what).collect().await;
            events
        };
        assert_eq!(of_tail(16).await, [output("thr"), output("ee\n"), output("four\n")]);
        assert_eq!(of_tail(1_000).await.len(), 5);
    }

    #[tokio::test]
    async fn a_follower_sees_a_log_that_is_made_later_and_ends_with_the_run() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("job-0");
        let mut events = pin!(events(path.clone(), From::default(), Some(Growth::start())));
        let next = async |events: &mut (dyn futures::Stream<Item = io::Result<LogEvent>> + Send + Unpin)| {
            let next = tokio::time::timeout(WAIT_MAX, events.next()).await.expect("an event must come");
            next.map(|event| event.unwrap().what)
        };
        assert_eq!(next(&mut events).await, Some(What::Live));
        let (first, mut writer) = tokio::join!(next(&mut events), async {
            tokio::time::sleep(Duration::from_millis(30)).await;
            let mut writer = LogWriter::open(&path).unwrap();
            writer.append(RUN, Stream::Stdout, b"a");
            writer
        });
        assert_eq!(first, Some(output("a")));
        writer.append(RUN, Stream::Stdout, b"b");
        assert_eq!(next(&mut events).await, Some(output("b")));
        writer.note(RUN, &Happened::Ended(Some(0), None));
        assert_eq!(next(&mut events).await, Some(What::Happened(Happened::Ended(Some(0), None))));
        assert_eq!(next(&mut events).await, None);
    }
}
