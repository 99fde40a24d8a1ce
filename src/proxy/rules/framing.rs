//! Refuses HTTP/1.1 requests whose length is ambiguous. Pure.
//!
//! hyper refuses invalid and conflicting lengths. If a request has both `Transfer-Encoding` and `Content-Length`, hyper
//! removes the length and closes the connection afterwards, as RFC 9112, section 6.3 allows. A balancer in front may
//! have used the length, so [`HeadScanner`] looks for both headers before hyper does. It skips each body to find the
//! head of a pipelined request. It validates nothing, because hyper ends the connection at the first invalid byte.
//!
//! The scanner also finds the bytes of a request line that hyper would refuse, although clients send them and other
//! proxies forward them.

use hyper::HeaderMap;
use hyper::header::TRANSFER_ENCODING;

use super::refusal::Refusal;

const LENGTH: &[u8] = b"content-length:";
const ENCODING: &[u8] = b"transfer-encoding:";

/// Reads the requests of a connection, in pieces of any size.
#[derive(Clone, Copy, Default)]
pub(crate) struct HeadScanner {
    state: State,
    /// The headers of the head that is arriving.
    length: Option<u64>,
    is_chunked: bool,
    /// The number of valid heads that hyper has not passed on yet.
    ahead: u64,
    /// Whether the open request has a `Content-Length` beside its `Transfer-Encoding`.
    pub(crate) has_length: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Before the request line, where empty lines are allowed.
    #[default]
    Waiting,
    RequestLine,
    LineStart,
    /// The bytes that must follow if the line starts with [`LENGTH`] or [`ENCODING`].
    Name(&'static [u8], Header),
    Length(u64),
    RestOfLine,
    /// The bytes that are left of a body, or of a chunk and its line ending.
    Data(u64),
    ChunkSize(u64),
    ChunkExtension(u64),
    TrailerStart,
    Trailer,
    /// After a head with both headers, which is the last of its connection.
    Ambiguous,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Header {
    Length,
    Encoding,
}

impl HeadScanner {
    /// Returns the bytes with percent-encoding in request lines, if they need any.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut refused = Vec::new();
        self.scan(bytes, |left| refused.push(bytes.len() - left - 1));
        let (mut encoded, mut start) = (refused.first().map(|_| Vec::new())?, 0);
        for at in refused {
            encoded.extend([&bytes[start..at], format!("%{:02X}", bytes[at]).as_bytes()].concat());
            start = at + 1;
        }
        Some([&encoded, &bytes[start..]].concat())
    }

    /// `refused` gets the number of bytes that follow each byte that must be encoded.
    fn scan(&mut self, mut bytes: &[u8], mut refused: impl FnMut(usize)) {
        let is_refused = |byte: u8| matches!(byte, b'"' | b'<' | b'>' | b'`');
        loop {
            match self.state {
                State::Ambiguous => return,
                State::Data(left) => {
                    let len = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                    (bytes, self.state) = (&bytes[len..], self.data(left - len as u64));
                }
                State::RestOfLine => {
                    bytes = &bytes[bytes.iter().position(|&byte| byte == b'\n').unwrap_or(bytes.len())..];
                }
                State::RequestLine => {
                    bytes = &bytes
                        [bytes.iter().position(|&byte| byte == b'\n' || is_refused(byte)).unwrap_or(bytes.len())..];
                    if bytes.first().copied().is_some_and(is_refused) {
                        refused(bytes.len() - 1);
                    }
                }
                _ => {}
            }
            let Some(byte) = bytes.split_off_first() else { return };
            self.state = self.after(byte.to_ascii_lowercase());
        }
    }

    fn after(&mut self, byte: u8) -> State {
        let append = |number: u64, radix: u32| {
            Some(number.saturating_mul(radix.into()).saturating_add(char::from(byte).to_digit(radix)?.into()))
        };
        match (self.state, byte) {
            (state @ (State::Ambiguous | State::Data(_)), _)
            | (state @ (State::Waiting | State::LineStart | State::TrailerStart), b'\r')
            | (state @ State::Waiting, b'\n') => state,
            (State::Waiting, _) => {
                (self.length, self.is_chunked) = (None, false);
                State::RequestLine
            }
            (State::RequestLine, b'\n') => State::LineStart,
            (State::RequestLine, _) => State::RequestLine,
            (State::LineStart, b'\n') if self.is_chunked && self.length.is_some() => State::Ambiguous,
            (State::LineStart, b'\n') => {
                self.ahead += 1;
                self.data(self.length.unwrap_or(0))
            }
            (State::LineStart, _) if byte == LENGTH[0] => State::Name(&LENGTH[1..], Header::Length),
            (State::LineStart, _) if byte == ENCODING[0] => State::Name(&ENCODING[1..], Header::Encoding),
            (State::Name(b":", Header::Length), b':') => State::Length(0),
            (State::Name(b":", Header::Encoding), b':') => {
                self.is_chunked = true;
                State::RestOfLine
            }
            (State::Name([next, rest @ ..], header), _) if byte == *next => State::Name(rest, header),
            (State::Length(length), b'\n') => {
                self.length = Some(length);
                State::LineStart
            }
            (State::Length(length), _) => State::Length(append(length, 10).unwrap_or(length)),
            (State::Name(..) | State::RestOfLine, b'\n') => State::LineStart,
            (State::LineStart | State::Name(..) | State::RestOfLine, _) => State::RestOfLine,
            (State::ChunkSize(0) | State::ChunkExtension(0) | State::Trailer, b'\n') => State::TrailerStart,
            (State::ChunkSize(size) | State::ChunkExtension(size), b'\n') => State::Data(size.saturating_add(2)),
            (State::ChunkSize(size), _) => append(size, 16).map_or(State::ChunkExtension(size), State::ChunkSize),
            (state @ State::ChunkExtension(_), _) => state,
            (State::TrailerStart, b'\n') => State::Waiting,
            (State::TrailerStart | State::Trailer, _) => State::Trailer,
        }
    }

    fn data(&self, left: u64) -> State {
        match (left, self.is_chunked) {
            (0, true) => State::ChunkSize(0),
            (0, false) => State::Waiting,
            _ => State::Data(left),
        }
    }

    /// Records that hyper has passed on the next request.
    pub(crate) fn open_request(&mut self) {
        self.has_length = self.ahead == 0 && self.state == State::Ambiguous;
        self.ahead = self.ahead.saturating_sub(1);
    }

    /// Whether a part of a head has arrived.
    pub(crate) fn has_started(&self) -> bool {
        matches!(
            self.state,
            State::RequestLine | State::LineStart | State::Name(..) | State::Length(_) | State::RestOfLine
        )
    }
}

/// Checks the framing of a message. `had_length` reports whether the head had a `Content-Length` before it was parsed.
pub(crate) fn check(headers: &HeaderMap, had_length: impl FnOnce() -> bool) -> Result<(), Refusal> {
    let mut encodings = headers.get_all(TRANSFER_ENCODING).iter();
    let Some(first) = encodings.next() else { return Ok(()) };
    if !first.as_bytes().eq_ignore_ascii_case(b"chunked") || encodings.next().is_some() {
        return Err(Refusal::UnknownEncoding);
    }
    if had_length() { Err(Refusal::AmbiguousFraming) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const VALID: [&str; 5] = [
        "\r\nGET / HTTP/1.1\r\ncontent: a\r\nx: content-length: 1\r\nte: trailers\r\n\r\n",
        "GET / HTTP/1.1\nContent-Length: 0\n\n",
        "PUT / HTTP/1.1\r\nCONTENT-LENGTH:\t044 \r\n\r\na\nContent-Length:1\nTransfer-Encoding: gzip\n\n",
        "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nA;b=1\r\n\r\n0\r\n\r\nabc\r\n1 \r\n\n\r\n0\r\n\r\n",
        "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n00\r\nContent-Length: 9\r\n\r\n",
    ];
    const AMBIGUOUS: [&str; 2] = [
        "PUT / HTTP/1.1\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        "PUT / HTTP/1.1\ntransfer-encoding:chunked\ncontent-length: x\n\n",
    ];

    #[test]
    fn only_request_lines_are_encoded() {
        let request =
            |query| format!("PUT /?{query} HTTP/1.1\r\nETag: \"a\"\r\nContent-Length: 3\r\n\r\n<b>").repeat(2);
        for piece_len in 1..200 {
            let mut scanner = HeadScanner::default();
            let text = request(r#"q={"a":<1>}"#);
            let fed = text.as_bytes().chunks(piece_len).flat_map(|piece| scanner.feed(piece).unwrap_or(piece.to_vec()));
            assert_eq!(String::from_utf8(fed.collect()).unwrap(), request("q={%22a%22:%3C1%3E}"));
        }
    }

    proptest! {
        #[test]
        fn the_scanner_finds_the_ambiguous_request_however_the_bytes_arrive(
            valid in prop::collection::vec(select(VALID.to_vec()), 0..5),
            last in select(AMBIGUOUS.to_vec()),
            piece_len in 1..200usize,
        ) {
            let mut scanner = HeadScanner::default();
            valid.concat().as_bytes().chunks(piece_len).for_each(|piece| drop(scanner.feed(piece)));
            prop_assert!(scanner.state == State::Waiting);
            last.as_bytes().chunks(piece_len).for_each(|piece| drop(scanner.feed(piece)));
            for at in 0..=valid.len() {
                scanner.open_request();
                prop_assert_eq!(scanner.has_length, at == valid.len());
            }
        }
    }
}
