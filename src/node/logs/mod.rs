//! The output of instances, queried at any node and gathered from all. Plain data and two small traits.
//!
//! Each line is stored on the node where it was written. A client gets one stream: `gather` queries the node itself and
//! every other member (where `serve` responds, in the frames of `wire`), and `merge` orders the responses by time.
//! `exec::logs` reads the files, behind [`LocalLogs`].
//!
//! `copies` keeps each log readable on other nodes while its own node is down, and `changes` finds the logs that grew.
//!
//! A slow reader slows only itself: every stream is pulled, and tasks are connected by short bounded queues.

pub mod changes;
mod combine;
pub mod copies;
pub mod disk;
pub mod gather;
mod heard;
pub mod local;
pub mod merge;
pub mod serve;
pub mod wire;

#[cfg(test)]
mod cluster_tests;

use futures::future::BoxFuture;
use futures::stream::BoxStream;

use narun_core::ids::{InstanceId, NodeName, RunId, ServiceName, job_digits};
pub use narun_core::logs::{TAIL_MAX, parse_instance};

pub use combine::combine;
use narun_core::proxy::PROXY_SERVICE;

/// How many items may be queued between a log reader and its consumer: enough that neither waits on every line, and few
/// enough that lines of maximum length take only a few megabytes.
pub(crate) const ITEMS_MAX: usize = 64;

/// The stream that a line was written to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Stream {
    /// Standard output.
    #[n(1)]
    Stdout,
    /// Standard error.
    #[n(2)]
    Stderr,
    /// Notes that narun adds between the lines: a start, an exit, lost output.
    #[n(3)]
    Narun,
}

impl Stream {
    /// The word in lines, JSON and queries.
    pub fn word(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
            Self::Narun => "narun",
        }
    }

    /// Parses a stream's word.
    pub fn of_word(word: &str) -> Option<Self> {
        [Self::Stdout, Self::Stderr, Self::Narun].into_iter().find(|stream| stream.word() == word)
    }
}

/// Selects log lines. All given conditions must hold.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct LogQuery {
    /// Only lines of this service.
    #[n(0)]
    pub service: Option<ServiceName>,
    /// Only lines on this node.
    #[n(1)]
    pub node: Option<NodeName>,
    /// Only lines of this instance.
    #[n(2)]
    pub instance: Option<InstanceId>,
    /// Only runs whose ID starts with these hexadecimal digits. The last digits of a full ID are ignored; see
    /// [`RUN_DIGITS`].
    #[n(3)]
    pub run: Option<String>,
    /// Only lines written to this stream.
    #[n(4)]
    pub stream: Option<Stream>,
    /// Not older than this, in nanoseconds since 1970.
    #[n(5)]
    pub since_ns: Option<u64>,
    /// Older than this, in nanoseconds since 1970.
    #[n(6)]
    pub until_ns: Option<u64>,
    /// Only this many last matching lines of each instance, at most [`TAIL_MAX`].
    #[n(7)]
    pub tail: Option<u64>,
    /// Only lines that contain this text.
    #[n(8)]
    pub grep: Option<String>,
    /// Whether to continue with new lines as they are written.
    #[n(9)]
    pub follow: bool,
    /// Only lines of the proxy's access log that are about this service.
    #[n(10)]
    pub requests_of: Option<ServiceName>,
}

impl LogQuery {
    /// Whether lines of this instance can match.
    pub fn wants_instance(&self, instance: &InstanceId) -> bool {
        // There may be thousands of jobs, so their output is shown only when requested explicitly.
        if let (Some(digits), None, None) = (job_digits(&instance.service), &self.service, &self.instance) {
            return self.run.as_ref().is_some_and(|run| run.starts_with(digits) || digits.starts_with(run.as_str()));
        }
        // Neither is the access log, which has a line for each request.
        if instance.service.as_str() == PROXY_SERVICE && self.service.is_none() && self.instance.is_none() {
            return false;
        }
        self.service.as_ref().is_none_or(|service| *service == instance.service)
            && self.instance.as_ref().is_none_or(|wanted| wanted == instance)
    }

    /// Whether a line of a matching instance matches.
    pub fn wants_line(&self, line: &LocalLine) -> bool {
        self.stream.is_none_or(|stream| stream == line.stream)
            && self.since_ns.is_none_or(|since| line.at_ns >= since)
            && self.until_ns.is_none_or(|until| line.at_ns < until)
            && self.run.as_ref().is_none_or(|digits| is_of_run(line.run, digits))
            && self.requests_of.as_ref().is_none_or(|name| requested_service(&line.bytes) == Some(name.as_str()))
            && self.grep.as_ref().is_none_or(|text| holds(&line.bytes, text.as_bytes()))
    }

    /// Whether the query filters individual lines, so that a reader cannot count `tail` by itself.
    pub(crate) fn picks_lines(&self) -> bool {
        self.stream.is_some()
            || self.run.is_some()
            || self.grep.is_some()
            || self.requests_of.is_some()
            || self.since_ns.is_some()
            || self.until_ns.is_some()
    }
}

/// How many digits of an ID identify a run. All attempts of a cron run share them, and differ in the remaining digits,
/// which hold the attempt's fence (`ledger::runner`). Naming a run therefore selects all its attempts.
const RUN_DIGITS: usize = 24;

/// Whether `digits` is a prefix of the run, or of the cron run that this attempt belongs to.
pub fn is_of_run(run: RunId, digits: &str) -> bool {
    let digits = digits.get(..RUN_DIGITS).unwrap_or(digits);
    run.to_string().starts_with(digits)
}

/// The service that a line of the access log is about.
pub fn requested_service(line: &[u8]) -> Option<&str> {
    std::str::from_utf8(line.strip_prefix(b"service=")?.split(|byte| *byte == b' ').next()?).ok()
}

fn holds(line: &[u8], text: &[u8]) -> bool {
    text.is_empty() || line.windows(text.len()).any(|window| window == text)
}

/// One line of one instance on one node.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct LogRecord {
    #[n(0)]
    pub node: NodeName,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub line: LocalLine,
}

/// A line as its node stores it.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct LocalLine {
    /// The line's sequence number within its instance on its node. It keeps increasing across restarts.
    #[n(0)]
    pub seq: u64,
    /// When the line was read from the pipe, in nanoseconds since 1970, by its node's clock.
    #[n(1)]
    pub at_ns: u64,
    /// The run that wrote the line.
    #[n(2)]
    pub run: RunId,
    #[n(3)]
    pub stream: Stream,
    /// The line without its line break. It need not be text.
    #[n(4)]
    #[cbor(with = "minicbor::bytes")]
    pub bytes: Vec<u8>,
    /// Whether the line exceeded the maximum length and continues in the next record.
    #[n(5)]
    pub cut: bool,
}

/// An item of the response to a query.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum LogItem {
    #[n(0)]
    Line(#[n(0)] LogRecord),
    /// This instance's log has been read up to this sequence number. A broken stream resumes there.
    #[n(1)]
    Position(#[n(0)] InstanceId, #[n(1)] u64),
    /// This many lines were lost, because the log rotated faster than the reader read it.
    #[n(2)]
    Missed(#[n(0)] NodeName, #[n(1)] InstanceId, #[n(2)] u64),
    /// A message for the user, for example about an unreachable node.
    #[n(3)]
    Notice(#[n(0)] String),
    /// The history is complete, and live lines follow. Sent only if the query follows.
    #[n(4)]
    Live,
    /// More text of an unfinished line. Its last part arrives as [`LogItem::Line`]. Sent only if the request sets
    /// `takes_pieces`.
    #[n(5)]
    Piece(#[n(0)] LogRecord),
}

/// Where to start reading an instance's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// At the oldest line that is kept.
    Beginning,
    /// This many lines before the end.
    Tail(u64),
    /// At the first line not older than this, in nanoseconds since 1970.
    Since(u64),
    /// At the first line after this sequence number.
    After(u64),
}

/// An item read from a local log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalItem {
    /// The next line.
    Line(LocalLine),
    /// The text so far of a line that has been unfinished for a while. The whole line comes later as
    /// [`LocalItem::Line`].
    Unfinished(LocalLine),
    /// This many lines were lost.
    Missed(u64),
    /// All lines that existed when reading started have been returned. Sent once when following, otherwise never.
    CaughtUp,
    /// The log cannot be read any further, for this reason.
    Failed(String),
}

/// The logs on this node's disk.
pub trait LocalLogs: Send + Sync + 'static {
    /// All instances that have a log here.
    fn instances(&self) -> BoxFuture<'_, Vec<InstanceId>>;
    /// The lines of one log, in order. Without `follow` the stream ends with the last existing line; with it, the
    /// stream does not end by itself. A stream that is not read costs nothing.
    fn lines(&self, instance: &InstanceId, start: Start, follow: bool) -> BoxStream<'static, LocalItem>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_known_by_its_name() {
        let id = parse_instance("my-app-12").unwrap();
        assert_eq!((id.service.as_str(), id.index), ("my-app", 12));
        for wrong in ["web", "web-", "-1", "web-x", "web-+1", "We b-1", ""] {
            assert_eq!(parse_instance(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_run_is_named_with_all_its_attempts() {
        let mut attempt = [0xab; 16];
        attempt[12..].copy_from_slice(&[1, 2, 3, 4]);
        let run = RunId([0xab; 16]).to_string();
        for (digits, is_its) in
            [(&run[..], true), (&run[..24], true), (&run[..3], true), (&run[2..], true), ("abac", false)]
        {
            assert_eq!(is_of_run(RunId(attempt), digits), is_its, "{digits}");
        }
        let mut other = RunId([0xab; 16]);
        other.0[11] = 0;
        assert!(!is_of_run(other, &run));
    }

    #[test]
    fn every_condition_of_a_query_must_hold() {
        let line = LocalLine {
            seq: 7,
            at_ns: 100,
            run: RunId([0xab; 16]),
            stream: Stream::Stderr,
            bytes: b"a \xff needle".to_vec(),
            cut: false,
        };
        let all = LogQuery::default();
        assert!(all.wants_line(&line));
        let fitting = LogQuery {
            run: Some("abab".into()),
            stream: Some(Stream::Stderr),
            since_ns: Some(100),
            until_ns: Some(101),
            grep: Some("needle".into()),
            ..all
        };
        assert!(fitting.wants_line(&line));
        for other in [
            LogQuery { run: Some("abac".into()), ..fitting.clone() },
            LogQuery { stream: Some(Stream::Stdout), ..fitting.clone() },
            LogQuery { since_ns: Some(101), ..fitting.clone() },
            LogQuery { until_ns: Some(100), ..fitting.clone() },
            LogQuery { grep: Some("Needle".into()), ..fitting },
        ] {
            assert!(!other.wants_line(&line), "{other:?}");
        }
    }
}
