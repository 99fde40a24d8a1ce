//! The caller's end of a tunnel, which its link can fail without waiting for TCP. Shell.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::link::Link;

pub(crate) struct Stream {
    tls: TlsStream<TcpStream>,
    link: Arc<Link>,
    state: Arc<State>,
}

/// The part of a stream that its link sees.
#[derive(Default)]
pub(super) struct State {
    has_failed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl State {
    pub(super) fn fail(&self) {
        self.has_failed.store(true, SeqCst);
        self.reader.wake();
        self.writer.wake();
    }

    fn unless_failed<T>(
        &self,
        waker: &AtomicWaker,
        cx: &Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if poll.is_pending() {
            waker.register(cx.waker());
        }
        match self.has_failed.load(SeqCst) {
            true => Poll::Ready(Err(io::Error::new(io::ErrorKind::HostUnreachable, "the instance's host is silent"))),
            false => poll,
        }
    }
}

impl Stream {
    pub(super) fn new(tls: TlsStream<TcpStream>, link: Arc<Link>) -> Self {
        let state = Arc::default();
        link.watch_over(&state);
        Self { tls, link, state }
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let poll = Pin::new(&mut self.tls).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            // On a saturated path, heartbeats wait behind these bytes.
            self.link.note_heard();
            return poll;
        }
        self.state.unless_failed(&self.state.reader, cx, poll)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.tls).poll_write_vectored(cx, slices);
        self.state.unless_failed(&self.state.writer, cx, poll)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.tls).poll_flush(cx);
        self.state.unless_failed(&self.state.writer, cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.tls).poll_shutdown(cx);
        self.state.unless_failed(&self.state.writer, cx, poll)
    }
}
