//! The log protocol between nodes: one request, then frames of items until the end. Pure.
//!
//! Every frame is a length (four bytes, big-endian) and a CBOR value. A response that stops without [`Frame::End`] was
//! interrupted, and the client resumes from the last positions that it received.

use narun_core::ids::InstanceId;

use super::{LogItem, LogQuery, copies};

/// The protocol's name on a connection between members.
pub const PROTOCOL: &str = "/narun/logs/1";

/// The maximum frame length. Lines are cut far below this. The largest frame is a request with the positions of all of
/// a node's instances, and ten thousand of those fit.
pub const FRAME_LEN_MAX: usize = 1024 * 1024;

/// A log request.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Question {
    #[n(0)]
    pub query: LogQuery,
    /// Where to resume after an interrupted response.
    #[n(1)]
    pub positions: Vec<Position>,
    /// Whether the client has received all history, so that everything from an instance without a position is new.
    #[n(2)]
    pub had_history: bool,
    /// Whether the client understands [`LogItem::Piece`].
    #[n(3)]
    #[cbor(default)]
    pub takes_pieces: bool,
    /// Set if the request is about copies of other nodes' logs. Earlier versions ignore it, and are never sent one.
    #[n(4)]
    pub copies: Option<copies::wire::Request>,
}

impl Question {
    pub(super) fn about_copies(query: LogQuery, request: copies::wire::Request) -> Self {
        Self { query, positions: Vec::new(), had_history: false, takes_pieces: false, copies: Some(request) }
    }
}

/// How far the client has read one instance's log.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Position {
    #[n(0)]
    pub instance: InstanceId,
    /// The sequence number of the last line that the client does not need again.
    #[n(1)]
    pub seq: u64,
}

/// One frame of a response.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Frame {
    /// The next item.
    #[n(0)]
    Item(#[n(0)] LogItem),
    /// The response is complete.
    #[n(1)]
    End,
}

/// A message that cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The length prefix exceeds the limit.
    #[error("a frame of {0} bytes is too long: the limit is {FRAME_LEN_MAX}")]
    TooLong(usize),
    /// The frame does not decode as the expected type.
    #[error("malformed frame: {0}")]
    Malformed(String),
}

/// Encodes a value as a length-prefixed frame.
pub fn encode<T: minicbor::Encode<()>>(value: &T) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    minicbor::encode(value, &mut bytes).expect("encoding into memory cannot fail");
    let len = u32::try_from(bytes.len() - 4).expect("a frame is far below four gigabytes");
    bytes[..4].copy_from_slice(&len.to_be_bytes());
    bytes
}

/// Decodes and checks a length prefix.
pub fn frame_len(header: [u8; 4]) -> Result<usize, WireError> {
    let len = usize::try_from(u32::from_be_bytes(header)).unwrap_or(usize::MAX);
    if len > FRAME_LEN_MAX { Err(WireError::TooLong(len)) } else { Ok(len) }
}

/// Decodes a frame's body, without its length prefix.
pub fn decode<T: for<'b> minicbor::Decode<'b, ()>>(body: &[u8]) -> Result<T, WireError> {
    minicbor::decode(body).map_err(|error| WireError::Malformed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use narun_core::ids::{NodeName, RunId, ServiceName};

    use super::super::{LocalLine, LogRecord, Stream};
    use super::*;

    fn instance() -> InstanceId {
        InstanceId { service: ServiceName::new("web").unwrap(), index: 2 }
    }

    #[test]
    fn frames_survive_the_wire() {
        let line = LocalLine {
            seq: 9,
            at_ns: 1,
            run: RunId([3; 16]),
            stream: Stream::Stderr,
            bytes: vec![0, 255, 10],
            cut: true,
        };
        let node = NodeName::new("n1").unwrap();
        for frame in [
            Frame::Item(LogItem::Line(LogRecord { node: node.clone(), instance: instance(), line: line.clone() })),
            Frame::Item(LogItem::Position(instance(), 4)),
            Frame::Item(LogItem::Missed(node, instance(), 12)),
            Frame::Item(LogItem::Notice("hello".into())),
            Frame::Item(LogItem::Live),
            Frame::Item(LogItem::Piece(LogRecord { node: "n1".parse().unwrap(), instance: instance(), line })),
            Frame::End,
        ] {
            let bytes = encode(&frame);
            let len = frame_len(bytes[..4].try_into().unwrap()).unwrap();
            assert_eq!(len, bytes.len() - 4);
            assert_eq!(decode::<Frame>(&bytes[4..]).unwrap(), frame);
        }
    }

    #[test]
    fn a_question_survives_the_wire() {
        let question = Question {
            query: LogQuery { grep: Some("x".into()), tail: Some(3), follow: true, ..LogQuery::default() },
            positions: vec![Position { instance: instance(), seq: 77 }],
            had_history: true,
            takes_pieces: true,
            copies: None,
        };
        assert_eq!(decode::<Question>(&encode(&question)[4..]).unwrap(), question);
    }

    #[test]
    fn a_question_of_the_first_version_asks_for_no_pieces() {
        #[derive(minicbor::Encode)]
        #[cbor(map)]
        struct First {
            #[n(0)]
            query: LogQuery,
            #[n(1)]
            positions: Vec<Position>,
            #[n(2)]
            had_history: bool,
        }
        let first = First { query: LogQuery::default(), positions: Vec::new(), had_history: true };
        let question = decode::<Question>(&encode(&first)[4..]).unwrap();
        assert!(question.had_history && !question.takes_pieces);
    }

    #[test]
    fn a_length_beyond_the_limit_is_refused_before_anything_is_read() {
        assert_eq!(frame_len(*b"GET "), Err(WireError::TooLong(0x4745_5420)));
    }

    proptest! {
        #[test]
        fn no_bytes_can_trip_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<Frame>(&bytes);
            let _ = decode::<Question>(&bytes);
        }
    }
}
