//! The framing and the errors of the Connect protocol and of gRPC. Pure.

use bytes::{Buf, Bytes, BytesMut};
use hyper::StatusCode;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use narun_client::ClientError;

use super::json;

pub(super) const ENQUEUE: &str = "/job.v1.JobService/EnqueueJob";
pub(super) const LIST: &str = "/job.v1.JobService/ListJobs";
pub(super) const EVENTS: &str = "/job.v1.JobEventsService/StreamJobEvents";

/// The flag of the envelope that ends a Connect stream.
pub(super) const END_OF_STREAM: u8 = 2;

/// The flags and the length of an envelope.
const HEAD_LEN: usize = 5;

/// An error code, with its number in gRPC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Code {
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl Code {
    /// The word and the HTTP status in Connect.
    pub(super) fn in_connect(self) -> (&'static str, StatusCode) {
        match self {
            Self::InvalidArgument => ("invalid_argument", StatusCode::BAD_REQUEST),
            Self::DeadlineExceeded => ("deadline_exceeded", StatusCode::GATEWAY_TIMEOUT),
            Self::NotFound => ("not_found", StatusCode::NOT_FOUND),
            Self::AlreadyExists => ("already_exists", StatusCode::CONFLICT),
            Self::PermissionDenied => ("permission_denied", StatusCode::FORBIDDEN),
            Self::ResourceExhausted => ("resource_exhausted", StatusCode::TOO_MANY_REQUESTS),
            Self::Unimplemented => ("unimplemented", StatusCode::NOT_IMPLEMENTED),
            Self::Unavailable => ("unavailable", StatusCode::SERVICE_UNAVAILABLE),
            Self::Unauthenticated => ("unauthenticated", StatusCode::UNAUTHORIZED),
        }
    }

    pub(super) fn because(self, message: impl ToString) -> Status {
        Status { code: self, message: message.to_string() }
    }
}

/// Why a call failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub(super) code: Code,
    pub message: String,
}

impl Status {
    pub(super) fn to_json(&self) -> Value {
        json!({ "code": self.code.in_connect().0, "message": self.message })
    }
}

impl From<ClientError> for Status {
    fn from(error: ClientError) -> Self {
        let code = match &error {
            ClientError::Refused(words) => match words.code.as_str() {
                "invalid" => Code::InvalidArgument,
                "not_found" => Code::NotFound,
                "conflict" => Code::AlreadyExists,
                "not_allowed" => Code::PermissionDenied,
                "limit" => Code::ResourceExhausted,
                // This includes the end of the listener's own token, which is not the caller's mistake.
                _ => Code::Unavailable,
            },
            ClientError::TimedOut(_) => Code::DeadlineExceeded,
            _ => Code::Unavailable,
        };
        code.because(error)
    }
}

/// How the messages of a call are delimited, and where its result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Framing {
    /// The body is one message, and the HTTP status is the result.
    Unary,
    /// Envelopes, the last of which is the result.
    Stream,
    /// Envelopes, and the result in the trailers.
    Grpc,
}

/// What the media type of a request selects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Form {
    pub(super) media_type: &'static str,
    pub(super) framing: Framing,
}

impl Form {
    pub(super) const UNARY: Self = Self { media_type: "application/proto", framing: Framing::Unary };
    pub(super) const STREAM: Self = Self { media_type: "application/connect+proto", framing: Framing::Stream };

    const ALL: [Self; 7] = [
        Self::UNARY,
        Self::STREAM,
        Self { media_type: "application/json", framing: Framing::Unary },
        Self { media_type: "application/connect+json", framing: Framing::Stream },
        Self { media_type: "application/grpc", framing: Framing::Grpc },
        Self { media_type: "application/grpc+proto", framing: Framing::Grpc },
        Self { media_type: "application/grpc+json", framing: Framing::Grpc },
    ];

    pub(super) fn of(content_type: &str) -> Option<Self> {
        let media_type = content_type.split(';').next()?.trim();
        Self::ALL.into_iter().find(|form| form.media_type.eq_ignore_ascii_case(media_type))
    }

    fn is_json(self) -> bool {
        self.media_type.ends_with("json")
    }

    /// Reads the one message of a request.
    pub(super) fn decode<T: Message + Default + DeserializeOwned>(self, body: Bytes) -> Result<T, Status> {
        let invalid = |why: String| Code::InvalidArgument.because(format!("invalid request: {why}"));
        let message = match (self.framing, &mut BytesMut::from(&body[..])) {
            (Framing::Unary, _) => body,
            (_, rest) => match take_envelope(rest) {
                Some((0, message)) if rest.is_empty() => message,
                _ => return Err(invalid("expected one uncompressed message".to_owned())),
            },
        };
        match self.is_json() {
            true => serde_json::from_slice(&message).map_err(|error| error.to_string()).and_then(json::read),
            false => T::decode(message).map_err(|error| error.to_string()),
        }
        .map_err(invalid)
    }

    /// Writes a message, with its envelope if the framing has one.
    pub(super) fn encode(self, message: &(impl Message + Serialize)) -> Vec<u8> {
        let bytes = if self.is_json() { json::write(message).to_string().into() } else { message.encode_to_vec() };
        if self.framing == Framing::Unary { bytes } else { envelope(0, &bytes) }
    }
}

pub(super) fn envelope(flags: u8, message: &[u8]) -> Vec<u8> {
    let len = u32::try_from(message.len()).expect("a page of jobs is far below 4 GiB");
    [&[flags][..], &len.to_be_bytes(), message].concat()
}

/// Removes the first envelope, if it is complete, and returns its flags and its message.
pub(super) fn take_envelope(bytes: &mut BytesMut) -> Option<(u8, Bytes)> {
    let [flags, len @ ..] = *bytes.first_chunk::<HEAD_LEN>()?;
    let len = usize::try_from(u32::from_be_bytes(len)).ok().filter(|len| *len <= bytes.len() - HEAD_LEN)?;
    bytes.advance(HEAD_LEN);
    Some((flags, bytes.split_to(len).freeze()))
}

/// Percent-encodes the text of the trailer `grpc-message`.
pub(super) fn grpc_message(text: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'%');
    percent_encoding::utf8_percent_encode(text, ESCAPED).to_string()
}

/// Whether the bytes are a request in any form, for the fuzzer.
pub fn understands(bytes: &[u8]) -> bool {
    use super::messages::{EnqueueJobRequest, ListJobsRequest, StreamJobEventsRequest};
    let body = || Bytes::copy_from_slice(bytes);
    let decodes = |form: &Form| {
        form.decode::<EnqueueJobRequest>(body()).is_ok_and(|it| super::jobs::new_job(it, Some("app"), true).is_ok())
            | form.decode::<ListJobsRequest>(body()).is_ok()
            | form.decode::<StreamJobEventsRequest>(body()).is_ok()
    };
    Form::ALL.iter().filter(|form| decodes(form)).count() > 0
}

#[cfg(test)]
mod tests {
    use super::super::messages::ListJobsRequest;
    use super::*;

    #[test]
    fn a_damaged_request_is_an_invalid_argument() {
        let request = ListJobsRequest { queue: "builds".into(), page: 2, ..Default::default() };
        let whole = envelope(0, &request.encode_to_vec());
        let decode = |bytes: &[u8]| Form::STREAM.decode::<ListJobsRequest>(Bytes::copy_from_slice(bytes));
        assert_eq!(decode(&whole), Ok(request));
        let others = [[&whole[..], &whole].concat(), envelope(1, b""), envelope(0, b"\xff"), vec![0xff; 9]];
        for wrong in (0..whole.len()).map(|len| whole[..len].to_vec()).chain(others) {
            assert_eq!(decode(&wrong).unwrap_err().code, Code::InvalidArgument, "{wrong:?}");
        }
    }

    #[test]
    fn the_media_type_may_have_parameters() {
        assert!(Form::of("Application/JSON; charset=utf-8").is_some_and(Form::is_json));
        assert_eq!((Form::of("text/plain"), grpc_message("5%\nü")), (None, "5%25%0A%C3%BC".to_owned()));
    }
}
