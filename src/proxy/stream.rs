//! One type for all byte streams, and copying between two streams. Neither keeps a buffer while it is idle. Shell.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// The size of a read into the stack: four TLS records.
const READ_LEN: usize = 64 << 10;

/// The size of a read ahead, which covers most request heads.
const READ_AHEAD_LEN: usize = 4 << 10;

pub(crate) trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A stream whose next bytes can be inspected and put back.
pub(crate) struct Stream {
    /// Bytes that reads return first.
    pub(crate) ahead: Bytes,
    inner: Inner,
    reads: Option<ReadCount>,
}

/// Increases whenever a stream has received bytes.
pub(crate) type ReadCount = Arc<AtomicU64>;

enum Inner {
    Tcp(TcpStream),
    Other(Box<dyn Io>),
}

impl Stream {
    pub(crate) fn new(inner: impl Io + 'static) -> Self {
        Self { ahead: Bytes::new(), inner: Inner::Other(Box::new(inner)), reads: None }
    }

    pub(crate) fn tcp(socket: TcpStream) -> Self {
        Self { ahead: Bytes::new(), inner: Inner::Tcp(socket), reads: None }
    }

    pub(crate) fn count_reads(&mut self) -> ReadCount {
        self.reads.get_or_insert_default().clone()
    }

    /// The socket, if no other layer is above it.
    pub(crate) fn socket(&self) -> Option<&TcpStream> {
        match &self.inner {
            Inner::Tcp(socket) => Some(socket),
            Inner::Other(_) => None,
        }
    }

    fn inner(&mut self) -> Pin<&mut dyn Io> {
        let inner: &mut dyn Io = match &mut self.inner {
            Inner::Tcp(socket) => socket,
            Inner::Other(other) => &mut **other,
        };
        Pin::new(inner)
    }

    /// Appends at least one byte to `ahead`.
    pub(crate) fn read_ahead(&mut self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|cx| {
            let mut space = [MaybeUninit::uninit(); READ_AHEAD_LEN];
            let mut buffer = ReadBuf::uninit(&mut space);
            ready!(self.inner().poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.ahead = [&self.ahead[..], buffer.filled()].concat().into();
            Poll::Ready(Ok(()))
        })
    }

    /// Puts bytes back. They are copied, so that the buffer of which they are a part can be freed.
    pub(crate) fn unread(&mut self, bytes: &[u8]) {
        self.ahead = [bytes, &self.ahead[..]].concat().into();
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            ready!(self.inner().poll_read(cx, buffer))?;
            self.reads.iter().for_each(|reads| reads.store(reads.load(Relaxed) + 1, Relaxed));
            return Poll::Ready(Ok(()));
        }
        let len = self.ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.ahead.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.inner().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.inner {
            Inner::Tcp(socket) => socket.is_write_vectored(),
            Inner::Other(other) => other.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(cx)
    }
}

/// Discards what is written after the peer has closed the connection. A program that refuses an upload does that right
/// after its response, which must still be read.
pub(crate) struct Discarding<S> {
    inner: S,
    is_closed: bool,
}

impl<S: Io> Discarding<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner, is_closed: false }
    }

    fn unless_closed<T>(
        &mut self,
        closed: T,
        write: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
        if !self.is_closed {
            match ready!(write(Pin::new(&mut self.inner))) {
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected) => {
                    self.is_closed = true;
                }
                result => return Poll::Ready(result),
            }
        }
        Poll::Ready(Ok(closed))
    }
}

impl<S: Io> AsyncRead for Discarding<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<S: Io> AsyncWrite for Discarding<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.unless_closed(bytes.len(), |inner| inner.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unless_closed(slices.iter().map(|slice| slice.len()).sum(), |inner| inner.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_closed((), |inner| inner.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_closed((), |inner| inner.poll_shutdown(cx))
    }
}

/// Copies in both directions and passes on half-closes, until both directions have ended, one of them has failed, or no
/// byte has moved for `idle_max`.
pub(crate) async fn splice(a: &mut dyn Io, b: &mut dyn Io, idle_max: Option<Duration>) -> io::Result<()> {
    splice_observed(a, b, idle_max, |_| {}).await
}

/// Like [`splice`]. Whenever bytes have moved, `moved` is told whether the last ones came from `a`.
pub(crate) async fn splice_observed(
    a: &mut dyn Io,
    b: &mut dyn Io,
    idle_max: Option<Duration>,
    mut moved: impl FnMut(bool),
) -> io::Result<()> {
    let (mut a_to_b, mut b_to_a) = (Direction::default(), Direction::default());
    let mut timer = pin!(idle_max.map(sleep));
    poll_fn(|cx| {
        let (mut from_a, mut from_b) = (false, false);
        let forward = a_to_b.poll(cx, a, b, &mut from_a)?;
        let backward = b_to_a.poll(cx, b, a, &mut from_b)?;
        let has_moved = from_a || from_b;
        if has_moved {
            moved(!from_b);
        }
        if forward.is_ready() && backward.is_ready() {
            return Poll::Ready(Ok(()));
        }
        let Some((mut timer, idle_max)) = timer.as_mut().as_pin_mut().zip(idle_max) else { return Poll::Pending };
        if has_moved {
            timer.as_mut().reset(Instant::now() + idle_max);
        }
        timer.poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

#[derive(Default)]
struct Direction {
    /// What the writer did not accept at once.
    unsent: Bytes,
    needs_flush: bool,
    has_read_all: bool,
    is_done: bool,
}

impl Direction {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut dyn Io,
        writer: &mut dyn Io,
        has_moved: &mut bool,
    ) -> Poll<io::Result<()>> {
        let mut write = |writer: &mut dyn Io, cx: &mut Context<'_>, bytes: &[u8]| {
            let len = ready!(Pin::new(writer).poll_write(cx, bytes))?;
            *has_moved = true;
            Poll::Ready(if len == 0 { Err(io::Error::from(io::ErrorKind::WriteZero)) } else { Ok(len) })
        };
        while !self.is_done {
            while !self.unsent.is_empty() {
                let len = ready!(write(writer, cx, &self.unsent))?;
                self.unsent.advance(len);
            }
            self.unsent = Bytes::new();
            if self.has_read_all {
                ready!(Pin::new(&mut *writer).poll_shutdown(cx))?;
                self.is_done = true;
                break;
            }
            let mut space = [MaybeUninit::uninit(); READ_LEN];
            let mut buffer = ReadBuf::uninit(&mut space);
            if Pin::new(&mut *reader).poll_read(cx, &mut buffer)?.is_pending() {
                if self.needs_flush {
                    ready!(Pin::new(&mut *writer).poll_flush(cx))?;
                    self.needs_flush = false;
                }
                return Poll::Pending;
            }
            let bytes = buffer.filled();
            self.has_read_all = bytes.is_empty();
            if !self.has_read_all {
                self.needs_flush = true;
                let len = if let Poll::Ready(len) = write(writer, cx, bytes)? { len } else { 0 };
                self.unsent = Bytes::copy_from_slice(&bytes[len..]);
            }
        }
        Poll::Ready(Ok(()))
    }
}
