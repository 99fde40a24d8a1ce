//! Sends a request to an instance, retries it where that is safe, and receives the head of the response. Shell.

use std::error::Error as _;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use hyper::body::{Body, Incoming};
use hyper::{Request, Response};
use narun_core::ids::ServiceName;
use narun_core::route_options::Server;
use narun_core::traffic::{FailureCause, Port};
use tokio::sync::OwnedSemaphorePermit;

use super::client::{Busy, Client};
use super::exchange::Exchange;
use super::pool::Connection;
use super::upload::{IdleTimer, RequestBody};
use crate::dial::{self, Failed, Search};
use crate::options::outside;
use crate::rules::refusal::Refusal;
use crate::rules::retry::{self, Outcome};
use crate::runs::{Lease, Usage};

use crate::stream::{Stream, splice};

/// Why the proxy answers a request itself.
pub(super) enum Fault {
    Client(Refusal),
    Service(Failed),
}

impl From<Failed> for Fault {
    fn from(failed: Failed) -> Self {
        Self::Service(failed)
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        Self::Client(refusal)
    }
}

pub(super) struct Answered {
    pub(super) response: Response<Incoming>,
    pub(super) connection: Connection,
    pub(super) lease: Option<Lease>,
}

/// The end of one attempt without a response.
enum Unanswered {
    Unsent(Box<Request<RequestBody>>, Failed),
    /// The connection ended after the request may have arrived.
    Lost(Failed),
    /// An HTTP/2 server has not processed the request (RFC 9113, section 8.7).
    Refused(Failed),
    Final(Fault),
}

pub(super) async fn send_to_service(
    exchange: &mut Exchange,
    (service, port): (&ServiceName, &Port),
    is_http2: bool,
    since: Instant,
    mut request: Request<RequestBody>,
    timer: &mut IdleTimer,
) -> Result<Answered, Fault> {
    let Exchange { busy, run: last_run, applied, .. } = exchange;
    let (client, ingress) = (&*busy.0, &*busy.0.ingress);
    let mut search = Search::new(&ingress.shared, &ingress.tunnels, service, port, Usage::Request, since);
    search.affinity = applied.as_ref().and_then(|applied| applied.affinity());
    let is_repeatable = retry::is_repeatable(request.method(), !request.body().is_end_stream());
    loop {
        let lease = search.next().await?;
        // A retry uses a new connection, because the other pooled ones may be just as dead.
        let is_retry = last_run.replace(lease.run.clone()).is_some();
        let pooled = if is_retry { None } else { ingress.pool.take(client.worker, &lease.run, port, is_http2) };
        let is_new = pooled.is_none();
        let connected = match pooled {
            Some(connection) => Ok(connection),
            None => Box::pin(connect(client, &lease, port, is_http2, free_file(client)?)).await,
        };
        let mut connection = match connected {
            Ok(connection) => connection,
            Err(failed) => {
                search.retry(&lease, Outcome::Unsent, failed)?;
                continue;
            }
        };
        let mut copy = (is_repeatable || is_http2).then(|| spare(&request));
        let result = tokio::select! {
            biased;
            result = attempt(&mut connection, request, timer, busy) => result,
            () = search.better_than(&lease.run), if is_repeatable && lease.run.node.is_some() => {
                Err(Unanswered::Lost(Failed::new(FailureCause::Unreachable, "the instance's host is silent")))
            }
        };
        let may_repeat = match &result {
            Err(Unanswered::Refused(_)) => copy.as_mut().is_some_and(|copy| copy.body_mut().rewind()),
            _ => is_repeatable,
        };
        let (outcome, failed);
        (request, outcome, failed) = match (result, copy.filter(|_| may_repeat)) {
            (Ok(response), _) => return Ok(Answered { response, connection, lease: Some(lease) }),
            (Err(Unanswered::Unsent(request, failed)), _) => (*request, Outcome::Unsent, failed),
            (Err(Unanswered::Refused(failed)), Some(copy)) => (copy, Outcome::Unsent, failed),
            (Err(Unanswered::Lost(failed)), Some(copy)) => (copy, Outcome::Repeatable, failed),
            (
                Err(Unanswered::Lost(failed) | Unanswered::Refused(failed) | Unanswered::Final(Fault::Service(failed))),
                _,
            ) => {
                return Err(failed.at(&lease.run).into());
            }
            (Err(Unanswered::Final(fault)), _) => return Err(fault),
        };
        if is_new && outcome == Outcome::Unsent {
            lease.run.eject(port);
        }
        search.retry(&lease, outcome, failed.at(&lease.run))?;
    }
}

/// The API is local and gets few requests, so each of them has a connection of its own.
pub(super) async fn send_to_api(
    busy: &Busy,
    address: SocketAddr,
    request: Request<RequestBody>,
    timer: &mut IdleTimer,
) -> Result<Answered, Fault> {
    let stream = Stream::tcp(dial::open_local(address).await?);
    // While the node is down, any local program can listen on the API's port, and would get the clients' tokens.
    if busy.0.ingress.shared.sessions.load(SeqCst) == 0 {
        return Err(Failed::new(FailureCause::Refused, "the node is not running").into());
    }
    send_once(stream, None, request, timer, busy).await
}

pub(super) async fn send_outside(
    busy: &Busy,
    (server, host): (&Server, &str),
    request: Request<RequestBody>,
    timer: &mut IdleTimer,
) -> Result<Answered, Fault> {
    let file = free_file(&busy.0)?;
    send_once(outside::open(server, host).await?, Some(file), request, timer, busy).await
}

fn free_file(client: &Client) -> Result<OwnedSemaphorePermit, Failed> {
    let file = client.ingress.upstream_files.clone().try_acquire_owned();
    file.map_err(|_| Failed::new(FailureCause::Overloaded, "the proxy has no free file descriptor"))
}

async fn send_once(
    stream: Stream,
    file: Option<OwnedSemaphorePermit>,
    request: Request<RequestBody>,
    timer: &mut IdleTimer,
    busy: &Busy,
) -> Result<Answered, Fault> {
    let mut connection = Connection::new(stream, false, file).await.map_err(|error| failure(&error))?;
    match attempt(&mut connection, request, timer, busy).await {
        Ok(response) => Ok(Answered { response, connection, lease: None }),
        Err(Unanswered::Unsent(_, failed) | Unanswered::Lost(failed) | Unanswered::Refused(failed)) => {
            Err(failed.into())
        }
        Err(Unanswered::Final(fault)) => Err(fault),
    }
}

async fn connect(
    client: &Client,
    lease: &Lease,
    port: &Port,
    is_http2: bool,
    file: OwnedSemaphorePermit,
) -> Result<Connection, Failed> {
    let stream = dial::open(&client.ingress.tunnels, lease, port, true).await?;
    let mut connection = Connection::new(stream, is_http2, Some(file)).await.map_err(|error| {
        lease.run.eject(port);
        failure(&error).at(&lease.run)
    })?;
    client.ingress.pool.adopt(client.worker, &mut connection, &lease.run, port);
    Ok(connection)
}

async fn attempt(
    connection: &mut Connection,
    request: Request<RequestBody>,
    timer: &mut IdleTimer,
    busy: &Busy,
) -> Result<Response<Incoming>, Unanswered> {
    if let Some(reads) = connection.reads() {
        timer.set_witness(Some(reads.clone()));
    }
    timer.restart();
    let result = tokio::select! {
        biased;
        result = connection.send(request) => Some(result),
        () = poll_fn(|cx| timer.poll_expired(cx, busy)) => None,
    };
    let mut error = match result {
        Some(Ok(response)) => return Ok(response),
        Some(Err(error)) => error,
        None => {
            let timeout = || Failed::new(FailureCause::Timeout, "no response within the route's idle time").into();
            return Err(Unanswered::Final(timer.client_fault().map_or_else(timeout, Fault::Client)));
        }
    };
    let failed = failure(error.error());
    Err(match (error.take_message(), timer.client_fault()) {
        (Some(request), _) => Unanswered::Unsent(Box::new(request), failed),
        (None, Some(refusal)) if refusal != Refusal::ClientTimeout => Unanswered::Final(refusal.into()),
        (None, _) if error.error().is_parse() => Unanswered::Final(failed.into()),
        (None, _) if is_unprocessed(error.error()) => Unanswered::Refused(failed),
        (None, _) => Unanswered::Lost(failed),
    })
}

fn is_unprocessed(error: &hyper::Error) -> bool {
    let error = error.source().and_then(|source| source.downcast_ref::<h2::Error>()).filter(|error| error.is_remote());
    error.is_some_and(|error| {
        error.reason() == Some(if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM })
    })
}

fn spare(request: &Request<RequestBody>) -> Request<RequestBody> {
    let mut copy = Request::new(request.body().spare());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}

fn failure(error: &hyper::Error) -> Failed {
    let (mut cause, mut detail) = (FailureCause::BadResponse, error.to_string());
    for source in std::iter::successors(error.source(), |&source| source.source()) {
        if source.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::HostUnreachable) {
            cause = FailureCause::Unreachable;
        }
        // Only a tunnel's TLS reports this. Both causes end the tunnel in the same way.
        if source.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
            return Failed::new(cause, "the tunnel broke; the proxy on the instance's node may have stopped instead");
        }
        detail = format!("{detail}: {source}");
    }
    Failed::new(cause, detail)
}

/// The instance's side of a connection that has switched protocols. It remains an open request.
pub(super) struct Upgraded {
    pub(super) stream: Stream,
    pub(super) idle_max: Option<Duration>,
    pub(super) exchange: Exchange,
    pub(super) _lease: Option<Lease>,
}

impl Upgraded {
    pub(super) async fn splice(mut self: Box<Self>, mut client: Stream) {
        let result = splice(&mut client, &mut self.stream, self.idle_max).await;
        if result.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            self.exchange.error = Some(Refusal::Failed(FailureCause::Timeout).describe().1);
        }
    }
}
