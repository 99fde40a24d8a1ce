//! Refuses HTTP/1.1 requests whose length is ambiguous. Pure.
//!
//! hyper refuses invalid and conflicting lengths. If a request has both `Transfer-Encoding` and `Content-Length`, hyper
//! removes the length and closes the connection afterwards, as RFC 9112, section 6.3 allows. A balancer in front may
//! have used the length, so [`HeadScanner`] looks for that header before hyper does. The scanner does not see a request
//! that is pipelined behind another; such a request gets hyper's treatment.

use hyper::HeaderMap;
use hyper::header::TRANSFER_ENCODING;

use super::refusal::Refusal;

const CONTENT_LENGTH: &[u8] = b"content-length:";

/// Reads one request head, in pieces of any size.
#[derive(Clone, Copy, Default)]
pub(crate) struct HeadScanner {
    state: State,
    pub(crate) has_length: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Before the request line, where empty lines are allowed.
    #[default]
    Waiting,
    /// At the start of a line, after this many bytes of [`CONTENT_LENGTH`].
    Name(usize),
    RestOfLine,
    Complete,
}

impl HeadScanner {
    pub(crate) fn feed(&mut self, mut bytes: &[u8]) {
        while let Some(&byte) = bytes.split_off_first() {
            self.state = match (self.state, byte) {
                (State::Complete, _) => return,
                (state @ (State::Waiting | State::Name(0)), b'\r') | (state @ State::Waiting, b'\n') => state,
                (State::Name(0), b'\n') => State::Complete,
                (_, b'\n') => State::Name(0),
                (State::Name(len), _) if CONTENT_LENGTH.get(len) == Some(&byte.to_ascii_lowercase()) => {
                    self.has_length |= len + 1 == CONTENT_LENGTH.len();
                    State::Name(len + 1)
                }
                _ => {
                    bytes = &bytes[bytes.iter().position(|&byte| byte == b'\n').unwrap_or(bytes.len())..];
                    State::RestOfLine
                }
            };
        }
    }

    pub(crate) fn has_started(&self) -> bool {
        self.state != State::Waiting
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
