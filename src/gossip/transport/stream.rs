//! A stream of bytes to or from one other node. Shell.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::Either;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt, FuturesAsyncWriteCompatExt, TokioAsyncReadCompatExt};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::direct;
use super::origin::Origin;
use super::slots::Slot;

/// A stream of yamux, a whole connection, or a stream inside one to a relay.
type Carrier = Either<libp2p::Stream, Either<Compat<direct::Connection>, Box<dyn Relayed>>>;

/// Hides that the carrier contains another [`Stream`].
trait Relayed: futures::AsyncRead + futures::AsyncWrite + Send + Unpin {}

impl Relayed for Compat<TlsStream<Stream>> {}

/// A bidirectional stream. Shutting it down closes only the write half. Dropping it closes both halves, and may discard
/// data that the peer has not read. It fails when either side closes its connection.
pub struct Stream {
    bytes: Compat<Carrier>,
    origin: Option<Origin>,
    end: End,
    /// Held until both halves are dropped.
    slot: Option<Slot>,
}

/// The read half of a stream.
pub struct StreamReader {
    bytes: Compat<futures::io::ReadHalf<Carrier>>,
    end: End,
    _slot: Option<Slot>,
}

/// The write half of a stream.
pub struct StreamWriter {
    bytes: Compat<futures::io::WriteHalf<Carrier>>,
    end: End,
    slot: Option<Slot>,
}

/// Signals that a stream's connection was closed. yamux does not wake the tasks waiting on a stream when this side
/// closes the connection, so without this a reader of a remote log would wait forever on a disconnected member.
struct End {
    closed: CancellationToken,
    waiting: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Fail even if data is ready. Nothing else closes a direct connection, so it might never run out of data.
    is_abrupt: bool,
}

impl End {
    fn new(closed: CancellationToken, is_abrupt: bool) -> Self {
        let waiting = Box::pin(closed.clone().cancelled_owned());
        Self { closed, waiting, is_abrupt }
    }

    /// Polls the stream, and fails instead of returning `Pending` if the connection is closed.
    fn or<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let given = if self.is_abrupt && self.closed.is_cancelled() { Poll::Pending } else { poll(cx) };
        match given {
            Poll::Pending => self.waiting.as_mut().poll(cx).map(|()| Err(io::ErrorKind::ConnectionAborted.into())),
            // A record that fails authentication was damaged in transit. Callers blame the peer for `InvalidData`.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, error)))
            }
            ready => ready,
        }
    }
}

impl Stream {
    /// A stream on a connection that cancels `closed` when it closes.
    pub(super) fn new(stream: libp2p::Stream, closed: CancellationToken) -> Self {
        Self { bytes: Either::Left(stream).compat(), origin: None, end: End::new(closed, false), slot: None }
    }

    /// A stream on a dedicated connection, which fails once `closed` is cancelled.
    pub(super) fn direct(connection: direct::Connection, closed: CancellationToken) -> Self {
        Self {
            bytes: Either::Right(Either::Left(connection.compat())).compat(),
            origin: None,
            end: End::new(closed, true),
            slot: None,
        }
    }

    /// A stream through a relay. It fails with the stream that carries it.
    pub(super) fn relayed(inner: TlsStream<Stream>) -> Self {
        let bytes: Carrier = Either::Right(Either::Right(Box::new(inner.compat())));
        Self { bytes: bytes.compat(), origin: None, end: End::new(CancellationToken::new(), false), slot: None }
    }

    /// Sets the stream's origin.
    pub(super) fn coming_from(self, origin: Option<Origin>) -> Self {
        Self { origin, ..self }
    }

    /// Attaches a slot, which the stream holds while it is open.
    pub(super) fn holding(self, slot: Option<Slot>) -> Self {
        Self { slot, ..self }
    }

    /// The origin of an inbound stream. `None` if this node opened the stream.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// Splits the stream into halves that separate tasks can use.
    pub fn split(self) -> (StreamReader, StreamWriter) {
        // futures' halves are `Sync` although the stream is not; tokio's would not be.
        let (reader, writer) = futures::AsyncReadExt::split(self.bytes.into_inner());
        let end = End::new(self.end.closed.clone(), self.end.is_abrupt);
        let reader = StreamReader { bytes: reader.compat(), end, _slot: self.slot.clone() };
        (reader, StreamWriter { bytes: writer.compat_write(), end: self.end, slot: self.slot })
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

macro_rules! forward_read {
    ($name:ty) => {
        impl AsyncRead for $name {
            fn poll_read(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                let Self { bytes, end, .. } = &mut *self;
                end.or(cx, |cx| Pin::new(bytes).poll_read(cx, buffer))
            }
        }
    };
}

macro_rules! forward_write {
    ($name:ty) => {
        impl AsyncWrite for $name {
            fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
                let Self { bytes, end, slot, .. } = &mut *self;
                slot.iter().for_each(Slot::touch);
                end.or(cx, |cx| Pin::new(bytes).poll_write(cx, buffer))
            }

            fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                let Self { bytes, end, .. } = &mut *self;
                end.or(cx, |cx| Pin::new(bytes).poll_flush(cx))
            }

            fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                let Self { bytes, end, .. } = &mut *self;
                end.or(cx, |cx| Pin::new(bytes).poll_shutdown(cx))
            }
        }
    };
}

forward_read!(Stream);
forward_write!(Stream);
forward_read!(StreamReader);
forward_write!(StreamWriter);
