//! Runs hyper on a client connection, and enforces the connection's time limits. Shell.
//!
//! hyper keeps 16 KiB of buffers for an HTTP/1.1 connection. An idle connection is therefore *parked*: hyper returns
//! the stream, and gets it back with the first bytes of the next request. An idle HTTP/2 connection keeps the buffers
//! of the `h2` crate, at least 24 KiB.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::HEAD_TIMEOUT;
use super::client::{Activity, Client, Observed};
use super::respond::respond;
use crate::stream::Stream;

/// The limit of a request's head, which leaves room for large cookies and Kerberos tickets. hyper also limits the head
/// of an HTTP/1.1 message to 100 fields.
pub(super) const HEAD_LEN_MAX: u32 = 64 << 10;

/// How much of a body is buffered for each direction and hop. More would not be faster on a local network.
pub(super) const BUFFER_LEN_MAX: usize = 128 << 10;

/// How long a connection may be idle. Balancers in front close theirs after 60 s, and must be the first to close.
const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// The idle time after which a connection is parked. A page's requests follow each other sooner.
const PARK_AFTER: Duration = Duration::from_millis(50);

/// After the shutdown, an idle connection stays open this long. A busy client sends its next request sooner, and gets
/// `Connection: close` with the response, whereas closing at once could lose that request.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// How long unread input is discarded before a close or a stream's reset, either of which can lose the response.
pub(super) const LINGER: Duration = Duration::from_secs(5);

/// The number of concurrent requests on an HTTP/2 connection, as in nginx.
const STREAMS_MAX: u32 = 128;

/// The flow control windows for uploads: 10 MB/s at a round trip of 50 ms, and room for others beside a stalled one.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 2 << 20;

const TIMEOUT_RESPONSE: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Why hyper returned the stream.
#[derive(Clone, Copy)]
enum Pause {
    Idle,
    /// The last response is complete.
    Finished,
    /// The client may still be sending a request that has been answered.
    Refused,
    HeadTimeout,
    Broken,
}

pub(super) async fn serve_http1(client: Arc<Client>, mut stream: Stream) {
    let (mut deadline, mut progress) = (Instant::now() + KEEP_ALIVE, 0);
    let pause = loop {
        if stream.ahead.is_empty() && patiently(&client.shutdown, deadline, stream.read_ahead()).await.is_err() {
            break Pause::Finished;
        }
        let pause;
        (pause, stream) = Box::pin(run_http1(&client, stream)).await;
        if !matches!(pause, Pause::Idle) {
            break pause;
        }
        let current = client.activity().progress;
        if std::mem::replace(&mut progress, current) != current {
            deadline = Instant::now() + KEEP_ALIVE;
        }
    };
    let upgraded = client.activity().upgraded.take();
    match (pause, upgraded) {
        (Pause::Broken, _) => {}
        (_, Some(upgraded)) => Box::pin(upgraded.splice(stream)).await,
        (pause, None) => drop(Box::pin(timeout(LINGER, close(stream, pause))).await),
    }
}

async fn run_http1(client: &Arc<Client>, stream: Stream) -> (Pause, Stream) {
    let io = TokioIo::new(Observed { stream, client: client.clone(), scanned: 0 });
    let service = service_fn(|request| {
        client.activity().head.open_request();
        respond(client.clone(), request)
    });
    let mut connection = (http1::Builder::new().max_header_size(HEAD_LEN_MAX as usize).max_buf_size(BUFFER_LEN_MAX))
        .header_read_timeout(None)
        .serve_connection(io, service);
    let mut watchdog = Watchdog::new(PARK_AFTER);
    let pause = poll_fn(|cx| {
        let result = Pin::new(&mut connection).poll(cx);
        let activity = client.activity();
        let unless_unread = |pause| if activity.has_unread_body { Pause::Refused } else { pause };
        let (limit, pause) = match result {
            Poll::Ready(Ok(())) => return Poll::Ready(unless_unread(Pause::Finished)),
            Poll::Ready(Err(error)) if error.is_parse() => return Poll::Ready(Pause::Refused),
            Poll::Ready(Err(_)) => return Poll::Ready(Pause::Broken),
            Poll::Pending if activity.open > 0 || activity.is_write_blocked => (stall_max(&activity), Pause::Broken),
            Poll::Pending if activity.head.has_started() => (HEAD_TIMEOUT, Pause::HeadTimeout),
            Poll::Pending => (PARK_AFTER, unless_unread(Pause::Idle)),
        };
        watchdog.poll(cx, limit, activity.progress).map(|()| pause)
    })
    .await;
    let parts = connection.into_parts();
    let mut stream = parts.io.into_inner().stream;
    // Empty lines between requests mean nothing, and would wake the connection again.
    stream.unread(if matches!(pause, Pause::Idle) { parts.read_buf.trim_ascii_start() } else { &parts.read_buf[..] });
    (pause, stream)
}

async fn close(mut stream: Stream, pause: Pause) -> io::Result<()> {
    if matches!(pause, Pause::HeadTimeout) {
        stream.write_all(TIMEOUT_RESPONSE).await?;
    }
    stream.shutdown().await?;
    if !matches!(pause, Pause::Finished) {
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Ok(())
}

pub(super) async fn serve_http2(client: Arc<Client>, mut stream: Stream) {
    client.activity().http2_reads = Some(stream.count_reads());
    let for_requests = client.clone();
    let mut connection = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_LEN_MAX)
        .max_send_buf_size(BUFFER_LEN_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .serve_connection(TokioIo::new(stream), service_fn(move |request| respond(for_requests.clone(), request)));
    let mut watchdog = Watchdog::new(KEEP_ALIVE);
    // The first expiry sends GOAWAY and lets open requests finish. The second one closes the connection.
    for is_closing in [false, true] {
        let expired = poll_fn(|cx| {
            let activity = client.activity();
            watchdog.poll(cx, if activity.open > 0 { stall_max(&activity) } else { KEEP_ALIVE }, activity.progress)
        });
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = client.shutdown.cancelled(), if !is_closing => {}
            () = expired => {}
        }
        Pin::new(&mut connection).graceful_shutdown();
        watchdog = Watchdog::new(KEEP_ALIVE);
    }
}

/// A request's own timer runs only while it waits for the instance. This limit is for a client that stops reading.
fn stall_max(activity: &Activity) -> Duration {
    activity.stall_max.max(KEEP_ALIVE)
}

/// Waits for `io` until the deadline, or until shortly after the shutdown.
pub(super) async fn patiently<T>(
    shutdown: &CancellationToken,
    deadline: Instant,
    io: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let (mut io, mut timer, mut shutdown) = (pin!(io), pin!(sleep_until(deadline)), pin!(Some(shutdown.cancelled())));
    poll_fn(|cx| {
        if let Poll::Ready(result) = io.as_mut().poll(cx) {
            return Poll::Ready(result);
        }
        if shutdown.as_mut().as_pin_mut().is_some_and(|shutdown| shutdown.poll(cx).is_ready()) {
            shutdown.set(None);
            timer.as_mut().reset(deadline.min(Instant::now() + SHUTDOWN_GRACE));
        }
        timer.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

/// Detects that a counter has stopped, after one to two times the limit. Its timer is not moved for each request.
struct Watchdog {
    timer: Pin<Box<Sleep>>,
    period: Duration,
    /// The counter when the timer was set.
    progress: Option<u64>,
}

impl Watchdog {
    fn new(period: Duration) -> Self {
        Self { timer: Box::pin(sleep(period)), period, progress: None }
    }

    fn poll(&mut self, cx: &mut Context<'_>, limit: Duration, progress: u64) -> Poll<()> {
        self.progress.get_or_insert(progress);
        loop {
            if limit >= self.period {
                ready!(self.timer.as_mut().poll(cx));
                if limit == self.period && self.progress == Some(progress) {
                    return Poll::Ready(());
                }
            }
            (self.period, self.progress) = (limit, Some(progress));
            self.timer.as_mut().reset(Instant::now() + limit);
        }
    }
}
