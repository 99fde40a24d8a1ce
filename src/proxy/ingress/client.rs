//! The state of one client connection, which its requests, its bodies and its socket all update. Shell.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::Ingress;
use super::upstream::Upgraded;
use crate::rules::forwarded::Peer;
use crate::rules::framing::HeadScanner;
use crate::stream::{ReadCount, Stream};

pub(super) struct Client {
    pub(super) ingress: Arc<Ingress>,
    pub(super) peer: Peer,
    pub(super) worker: usize,
    /// Whether the connection exceeds the limit, and gets only refusals.
    pub(super) is_surplus: bool,
    pub(super) shutdown: CancellationToken,
    activity: Mutex<Activity>,
}

#[derive(Default)]
pub(super) struct Activity {
    /// The number of [`Busy`] guards.
    pub(super) open: u32,
    /// Increases whenever a request starts, moves bytes or ends.
    pub(super) progress: u64,
    /// The longest time without progress that a route of the connection's requests allows.
    pub(super) stall_max: Duration,
    /// Only for HTTP/1.1.
    pub(super) head: HeadScanner,
    /// Whether hyper has output that the socket has not accepted yet.
    pub(super) is_write_blocked: bool,
    /// Whether a request's body was abandoned. An HTTP/1.1 connection cannot be used again then.
    pub(super) has_unread_body: bool,
    /// Set for HTTP/2, whose pings only the socket sees.
    pub(super) http2_reads: Option<ReadCount>,
    /// The other side, once a response has switched protocols.
    pub(super) upgraded: Option<Box<Upgraded>>,
}

impl Client {
    pub(super) fn new(
        ingress: Arc<Ingress>,
        peer: Peer,
        worker: usize,
        is_surplus: bool,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self { ingress, peer, worker, is_surplus, shutdown, activity: Mutex::default() })
    }

    pub(super) fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock()
    }
}

/// Marks the connection as busy until it is dropped. A request holds one, and so does its body.
pub(super) struct Busy(pub(super) Arc<Client>);

impl Busy {
    pub(super) fn new(client: Arc<Client>) -> Self {
        let mut activity = client.activity();
        activity.open += 1;
        activity.progress += 1;
        drop(activity);
        Self(client)
    }

    pub(super) fn note_progress(&self) {
        self.0.activity().progress += 1;
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut activity = self.0.activity();
        activity.open -= 1;
        activity.progress += 1;
    }
}

/// The stream of an HTTP/1.1 connection, which records what hyper does with it.
pub(super) struct Observed {
    pub(super) stream: Stream,
    pub(super) client: Arc<Client>,
    /// The number of bytes at the start of `stream.ahead` that the scanner has seen.
    pub(super) scanned: usize,
}

impl Observed {
    fn record_write(&self, poll: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let mut activity = self.client.activity();
        activity.is_write_blocked = poll.is_pending();
        activity.progress += u64::from(poll.is_ready());
        poll
    }
}

impl AsyncRead for Observed {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let skipped = self.scanned.min(buffer.filled().len() - before);
        self.scanned -= skipped;
        let encoded = self.client.activity().head.feed(&buffer.filled()[before + skipped..]);
        if let Some(encoded) = encoded {
            buffer.set_filled(before + skipped);
            let (now, later) = encoded.split_at(encoded.len().min(buffer.remaining()));
            buffer.put_slice(now);
            self.stream.unread(later);
            self.scanned = later.len();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Observed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.record_write(poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.record_write(poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(cx);
        self.client.activity().is_write_blocked = poll.is_pending();
        poll
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.client.activity().is_write_blocked = poll.is_pending();
        poll
    }
}
