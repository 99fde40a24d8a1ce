//! Tracks how far the lines of one member were received, so that a new request resumes there. Pure.
//!
//! Unfinished lines arrive in pieces. After a reconnect the member sends such a line from its beginning, and text that
//! was already shown is removed.

use std::collections::BTreeMap;

use narun_core::ids::{InstanceId, RunId};

use super::wire::Position;
use super::{LogItem, Stream};

/// The state of one member.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// The last whole line of each instance.
    positions: BTreeMap<InstanceId, u64>,
    /// Unfinished lines.
    pieces: BTreeMap<(InstanceId, RunId, Stream), Pieces>,
}

/// How much of an unfinished line was received, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Pieces {
    /// Shown to the user.
    shown: usize,
    /// Received over the current connection.
    given: usize,
}

impl Heard {
    /// Prepares for a new connection; returns the positions to resume from.
    pub(super) fn ask_again(&mut self) -> Vec<Position> {
        self.pieces.values_mut().for_each(|pieces| pieces.given = 0);
        let position = |(instance, seq): (&InstanceId, &u64)| Position { instance: instance.clone(), seq: *seq };
        self.positions.iter().map(position).collect()
    }

    /// Processes an item; returns what to show of it.
    pub(super) fn take(&mut self, item: LogItem) -> Option<LogItem> {
        match item {
            LogItem::Line(mut record) => {
                let line = (record.instance.clone(), record.line.run, record.line.stream);
                if let Some(pieces) = self.pieces.remove(&line) {
                    record.line.bytes = pieces.rest(record.line.bytes);
                }
                self.reached(record.instance.clone(), record.line.seq);
                Some(LogItem::Line(record))
            }
            LogItem::Piece(mut record) => {
                let line = (record.instance.clone(), record.line.run, record.line.stream);
                let pieces = self.pieces.entry(line).or_default();
                let len = record.line.bytes.len();
                record.line.bytes = pieces.rest(record.line.bytes);
                pieces.given += len;
                pieces.shown = pieces.shown.max(pieces.given);
                (!record.line.bytes.is_empty()).then_some(LogItem::Piece(record))
            }
            LogItem::Position(instance, seq) => {
                self.reached(instance, seq);
                None
            }
            LogItem::Missed(node, instance, lines) => {
                // The lost lines may include the ends of unfinished ones.
                self.pieces.retain(|(of, _, _), _| *of != instance);
                Some(LogItem::Missed(node, instance, lines))
            }
            item @ (LogItem::Notice(_) | LogItem::Live) => Some(item),
        }
    }

    fn reached(&mut self, instance: InstanceId, seq: u64) {
        let position = self.positions.entry(instance).or_insert(seq);
        *position = (*position).max(seq);
    }
}

impl Pieces {
    /// The part of the next bytes that was not shown yet.
    fn rest(self, mut bytes: Vec<u8>) -> Vec<u8> {
        let shown = self.shown.saturating_sub(self.given).min(bytes.len());
        bytes.split_off(shown)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LocalLine, LogRecord, parse_instance};
    use super::*;

    fn record(seq: u64, text: &str) -> LogRecord {
        LogRecord {
            node: "n1".parse().unwrap(),
            instance: parse_instance("web-0").unwrap(),
            line: LocalLine {
                seq,
                at_ns: 1,
                run: RunId([1; 16]),
                stream: Stream::Stdout,
                bytes: text.as_bytes().to_vec(),
                cut: false,
            },
        }
    }

    /// What is shown of an item.
    fn shown(heard: &mut Heard, item: LogItem) -> Option<String> {
        match heard.take(item)? {
            LogItem::Line(record) | LogItem::Piece(record) => Some(String::from_utf8(record.line.bytes).unwrap()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_line_in_pieces_is_shown_once_however_often_the_answer_restarts() {
        let mut heard = Heard::default();
        let piece = |text| LogItem::Piece(record(4, text));
        assert_eq!(shown(&mut heard, LogItem::Line(record(4, "before"))).as_deref(), Some("before"));
        assert_eq!(shown(&mut heard, piece("Na")).as_deref(), Some("Na"));
        assert_eq!(shown(&mut heard, piece("me? ")).as_deref(), Some("me? "));
        assert_eq!(heard.ask_again(), [Position { instance: parse_instance("web-0").unwrap(), seq: 4 }]);
        assert_eq!(shown(&mut heard, piece("Name")), None, "all of it was shown");
        assert_eq!(shown(&mut heard, piece("? bo")).as_deref(), Some("bo"));
        heard.ask_again();
        // An older member sends only complete lines.
        assert_eq!(shown(&mut heard, LogItem::Line(record(5, "Name? bob"))).as_deref(), Some("b"));
        assert_eq!(shown(&mut heard, LogItem::Line(record(6, "Name? "))).as_deref(), Some("Name? "), "another line");
        assert_eq!(heard.ask_again()[0].seq, 6);
    }

    #[test]
    fn what_follows_upon_lost_lines_is_shown_whole() {
        let mut heard = Heard::default();
        heard.take(LogItem::Piece(record(4, "Name? ")));
        heard.ask_again();
        heard.take(LogItem::Missed("n1".parse().unwrap(), parse_instance("web-0").unwrap(), 9));
        assert_eq!(shown(&mut heard, LogItem::Line(record(14, "hello"))).as_deref(), Some("hello"));
    }
}
