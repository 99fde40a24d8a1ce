//! The body of a response, which passes through frame by frame. Shell.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{HeaderMap, HeaderValue};
use narun_core::traffic::FailureCause;

use super::client::Busy;
use super::exchange::Exchange;
use super::pool::Connection;
use super::upload::IdleTimer;
use crate::Error;
use crate::options::compression::Encoder;
use crate::options::stored::Stored;
use crate::rules::refusal::Refusal;
use crate::runs::Lease;

pub(super) type PollFrame = Poll<Option<Result<Frame<Bytes>, Error>>>;

/// The body of a response, which keeps the request open until hyper has taken the last frame.
pub(super) struct ResponseBody {
    pub(super) source: Source,
    /// `None` if the connection has taken over the exchange.
    pub(super) exchange: Option<Exchange>,
    pub(super) encoder: Option<Box<Encoder>>,
    /// What follows the last compressed bytes.
    trailers: Option<Box<Frame<Bytes>>>,
}

pub(super) enum Source {
    Proxy(Bytes),
    File(Box<Stored>),
    Instance(Relayed),
}

/// The body of an instance's response, and what must last as long.
pub(super) struct Relayed {
    pub(super) body: Incoming,
    pub(super) timer: IdleTimer,
    pub(super) connection: Option<Connection>,
    pub(super) _lease: Option<Lease>,
    pub(super) is_complete: bool,
    pub(super) is_grpc: bool,
}

/// Why a response ends early.
type Cut = (FailureCause, Error);

impl Relayed {
    fn poll_frame(&mut self, cx: &mut Context<'_>, busy: &Busy) -> Poll<Result<Option<Frame<Bytes>>, Cut>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            return self
                .timer
                .poll_expired(cx, busy)
                .map(|()| Err((FailureCause::Timeout, "the response is idle".into())));
        };
        let frame = frame.transpose().map_err(|error| (FailureCause::BadResponse, Error::from(error)))?;
        self.timer.restart();
        self.is_complete = frame.as_ref().is_none_or(Frame::is_trailers);
        Poll::Ready(Ok(frame))
    }
}

impl ResponseBody {
    pub(super) fn new(source: Source, exchange: Option<Exchange>) -> Self {
        Self { source, exchange, encoder: None, trailers: None }
    }

    /// Whenever the source has nothing more at the moment, the client gets all that it has sent.
    fn poll_encoded(&mut self, cx: &mut Context<'_>, mut encoder: Box<Encoder>) -> PollFrame {
        let (output, is_pending) = match self.poll_source(cx)? {
            Poll::Pending => (encoder.flush()?, true),
            Poll::Ready(Some(frame)) if frame.is_data() => {
                (encoder.write(&frame.into_data().unwrap_or_default())?, false)
            }
            Poll::Ready(last) => {
                self.trailers = last.map(Box::new);
                return Poll::Ready(Some(Ok(Frame::data(encoder.finish()?))));
            }
        };
        self.encoder = Some(encoder);
        if !output.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(output))));
        }
        if !is_pending {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> PollFrame {
        let Self { source, exchange: Some(exchange), .. } = self else { return Poll::Ready(None) };
        let result = match source {
            Source::Proxy(bytes) => Ok((!bytes.is_empty()).then(|| Frame::data(std::mem::take(bytes)))),
            Source::File(stored) => Ok(ready!(stored.poll_chunk(cx))?.map(Frame::data)),
            Source::Instance(relayed) if relayed.is_complete => Ok(None),
            Source::Instance(relayed) => ready!(relayed.poll_frame(cx, &exchange.busy)),
        };
        exchange.busy.note_progress();
        let (cause, error) = match result {
            Ok(frame) => return Poll::Ready(frame.map(Ok)),
            Err(cut) => cut,
        };
        let (_, word, sentence) = Refusal::Failed(cause).describe();
        exchange.error = Some(word);
        if !matches!(source, Source::Instance(Relayed { is_grpc: true, .. })) {
            return Poll::Ready(Some(Err(error)));
        }
        // gRPC clients retry after UNAVAILABLE, but not after the INTERNAL that a reset means.
        *source = Source::Proxy(Bytes::new());
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("14"));
        trailers.insert("grpc-message", HeaderValue::from_static(sentence));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame {
        let frame = match (self.encoder.take(), self.trailers.take()) {
            (Some(encoder), _) => ready!(self.poll_encoded(cx, encoder)),
            (None, Some(trailers)) => Some(Ok(*trailers)),
            (None, None) => ready!(self.poll_source(cx)),
        };
        if let (Some(exchange), Some(Ok(frame))) = (&mut self.exchange, &frame) {
            exchange.bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            _ if self.encoder.is_some() || self.trailers.is_some() => false,
            Source::Proxy(bytes) => bytes.is_empty(),
            Source::File(stored) => stored.len() == 0,
            Source::Instance(relayed) => relayed.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            _ if self.encoder.is_some() => SizeHint::new(),
            Source::Proxy(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::File(stored) => SizeHint::with_exact(stored.len()),
            Source::Instance(relayed) => relayed.body.size_hint(),
        }
    }
}

/// Returns the connection to the pool if the response was read to its end.
impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let (Source::Instance(relayed), Some(exchange)) = (&mut self.source, &self.exchange)
            && (relayed.is_complete || relayed.body.is_end_stream())
            && let Some(connection) = relayed.connection.take()
        {
            let client = exchange.client();
            client.ingress.pool.release(client.worker, connection, &client.ingress.tunnels);
        }
    }
}
