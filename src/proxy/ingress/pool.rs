//! Connections to instances, and the pool that keeps them between requests. Shell.
//!
//! A connection to a run that is withdrawn is closed as soon as it is idle. For a remote run this matters, because its
//! own proxy reports it as drained only when all tunnels are closed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::Either;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use narun_core::ids::RunId;
use narun_core::traffic::Port;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio_util::task::AbortOnDropHandle;

use super::connection::{BUFFER_LEN_MAX, HEAD_LEN_MAX};
use super::upload::RequestBody;
use crate::dial::is_usable;
use crate::runs::Run;
use crate::shared::Shared;
use crate::stream::{Discarding, ReadCount, Stream};
use crate::tunnel::Tunnels;

/// Node.js closes an idle connection after 5 s. A request that is sent during that close would be lost.
const IDLE_MAX: Duration = Duration::from_secs(4);

/// How often idle connections are checked, while there are any.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// The number of connections that a thread keeps for one run. Fewer would churn through ports under a heavy load.
const KEPT_MAX: usize = 1_024;

/// The number of requests on one HTTP/2 connection, unless its server allows fewer.
const STREAMS_MAX: u32 = 100;

/// The window of a response. The connection's window is the sum, so that a slow client blocks no other client.
const STREAM_WINDOW: u32 = 256 << 10;

/// A connection for one request.
pub(super) struct Connection {
    sender: Sender,
    /// `None` if the connection is never pooled. The references also count the requests on an HTTP/2 connection.
    endpoint: Option<Arc<Endpoint>>,
}

enum Sender {
    Http1 { requests: http1::SendRequest<RequestBody>, reads: ReadCount, _task: AbortOnDropHandle<hyper::Result<()>> },
    Http2(http2::SendRequest<RequestBody>, Weak<Mutex<Http2Driver>>),
}

/// The future of an HTTP/2 connection, which alone knows the server's settings.
type Http2Driver = http2::Connection<TokioIo<Discarding<Stream>>, RequestBody, TokioExecutor>;

struct Endpoint {
    run: Arc<Run>,
    port: Port,
}

impl Connection {
    pub(super) async fn new(
        mut stream: Stream,
        is_http2: bool,
        file: Option<OwnedSemaphorePermit>,
    ) -> hyper::Result<Self> {
        let reads = stream.count_reads();
        let io = TokioIo::new(Discarding::new(stream));
        let sender = if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX);
            builder.max_header_list_size(HEAD_LEN_MAX).max_send_buf_size(BUFFER_LEN_MAX);
            // The first request waits for the server's limit.
            builder.initial_max_send_streams(0);
            let (requests, driver) = builder.handshake(io).await?;
            let driver = Arc::new(Mutex::new(driver));
            let sender = Sender::Http2(requests, Arc::downgrade(&driver));
            tokio::spawn(holding(file, poll_fn(move |cx| Pin::new(&mut *driver.lock()).poll(cx))));
            sender
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(BUFFER_LEN_MAX).allow_spaces_after_header_name_in_responses(true);
            let (requests, connection) = builder.handshake(io).await?;
            Sender::Http1 {
                requests,
                reads,
                _task: AbortOnDropHandle::new(tokio::spawn(holding(file, connection.with_upgrades()))),
            }
        };
        Ok(Self { sender, endpoint: None })
    }

    /// The error contains the request if no byte of it was sent.
    pub(super) fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>> {
        match &mut self.sender {
            Sender::Http1 { requests, .. } => Either::Left(requests.try_send_request(request)),
            Sender::Http2(requests, _) => Either::Right(requests.try_send_request(request)),
        }
    }

    /// Counts what an HTTP/1.1 instance sends, which includes interim responses.
    pub(super) fn reads(&self) -> Option<&ReadCount> {
        match &self.sender {
            Sender::Http1 { reads, .. } => Some(reads),
            Sender::Http2(..) => None,
        }
    }

    /// Another handle, if the connection can carry several requests at once.
    fn share(&self) -> Option<Self> {
        let Sender::Http2(requests, driver) = &self.sender else { return None };
        Some(Self { sender: Sender::Http2(requests.clone(), driver.clone()), endpoint: self.endpoint.clone() })
    }
}

async fn holding<T>(_file: Option<OwnedSemaphorePermit>, connection: impl Future<Output = T>) -> T {
    connection.await
}

/// Each thread has its own connections. An HTTP/1.1 connection leaves the pool for a request; an HTTP/2 one stays.
pub(super) struct Pool {
    workers: Vec<Mutex<BTreeMap<RunId, Vec<Kept>>>>,
    is_filling: Notify,
}

struct Kept {
    connection: Connection,
    used_at: Instant,
}

impl Kept {
    fn open_requests(&self) -> usize {
        self.connection.endpoint.as_ref().map_or(0, |endpoint| Arc::strong_count(endpoint) - 1)
    }

    fn is_stale(&self, now: Instant) -> bool {
        let is_closed = match &self.connection.sender {
            Sender::Http1 { requests, .. } => requests.is_closed(),
            Sender::Http2(requests, _) => requests.is_closed(),
        };
        is_closed || (self.open_requests() == 0 && now >= self.used_at + IDLE_MAX)
    }

    fn fits(&self, run: &Arc<Run>, port: &Port, is_http2: bool) -> bool {
        let has_room = match &self.connection.sender {
            Sender::Http1 { requests, .. } => !is_http2 && requests.is_ready(),
            Sender::Http2(_, driver) => {
                let allowed = || driver.upgrade().map_or(0, |driver| driver.lock().current_max_send_streams());
                is_http2 && self.open_requests() < allowed().min(STREAMS_MAX as usize)
            }
        };
        has_room && self.connection.endpoint.as_ref().is_some_and(|it| Arc::ptr_eq(&it.run, run) && it.port == *port)
    }
}

impl Pool {
    pub(super) fn new(workers: usize) -> Self {
        Self { workers: (0..workers).map(|_| Mutex::default()).collect(), is_filling: Notify::new() }
    }

    /// The newest fitting connection, so that surplus ones expire.
    pub(super) fn take(&self, worker: usize, run: &Arc<Run>, port: &Port, is_http2: bool) -> Option<Connection> {
        let (mut runs, now) = (self.workers[worker].lock(), Instant::now());
        let kept = runs.get_mut(&run.id)?;
        let index = kept.iter().rposition(|kept| kept.fits(run, port, is_http2) && !kept.is_stale(now))?;
        kept[index].used_at = now;
        Some(kept[index].connection.share().unwrap_or_else(|| kept.remove(index).connection))
    }

    /// Makes a new connection eligible for the pool.
    pub(super) fn adopt(&self, worker: usize, connection: &mut Connection, run: &Arc<Run>, port: &Port) {
        connection.endpoint = Some(Arc::new(Endpoint { run: run.clone(), port: port.clone() }));
        if let Some(shared) = connection.share() {
            self.keep(worker, run.id, shared);
        }
    }

    /// Takes back a connection whose response is complete.
    pub(super) fn release(&self, worker: usize, connection: Connection, tunnels: &Tunnels) {
        if let (Sender::Http1 { requests, .. }, Some(endpoint)) = (&connection.sender, &connection.endpoint)
            && !requests.is_closed()
            && is_usable(tunnels, &endpoint.run)
        {
            self.keep(worker, endpoint.run.id, connection);
        }
    }

    fn keep(&self, worker: usize, run: RunId, connection: Connection) {
        let mut runs = self.workers[worker].lock();
        if runs.is_empty() {
            self.is_filling.notify_one();
        }
        let kept = runs.entry(run).or_default();
        if kept.len() < KEPT_MAX {
            kept.push(Kept { connection, used_at: Instant::now() });
        }
    }

    /// Drops stale connections and those to unusable runs, forever. An HTTP/2 connection outlasts its requests.
    pub(super) async fn close_unwanted(&self, shared: &Shared, tunnels: &Tunnels) {
        let (mut snapshots, mut peers) = (shared.snapshots(), tunnels.changes());
        loop {
            let remaining: usize = self.workers.iter().map(|runs| sweep(&mut runs.lock(), tunnels)).sum();
            tokio::select! {
                Ok(()) = snapshots.changed() => {}
                Ok(()) = peers.changed() => {}
                () = self.is_filling.notified() => {}
                () = tokio::time::sleep(SWEEP_INTERVAL), if remaining > 0 => {}
            }
        }
    }
}

/// Returns the number of runs that still have connections.
fn sweep(runs: &mut BTreeMap<RunId, Vec<Kept>>, tunnels: &Tunnels) -> usize {
    let now = Instant::now();
    let is_wanted = |kept: &Kept| {
        !kept.is_stale(now) && kept.connection.endpoint.as_ref().is_some_and(|it| is_usable(tunnels, &it.run))
    };
    runs.retain(|_, kept| {
        kept.retain(is_wanted);
        !kept.is_empty()
    });
    runs.len()
}
