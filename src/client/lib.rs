//! A typed client for narun's HTTP API. A shell.
//!
//! [`Client`] talks to a node's socket or, with a [`Remote`], over HTTPS. [`wire`] has the types of all requests and
//! responses. `examples/unready.rs` is a complete program.
//!
//! Each request opens its own connection: on a local socket that costs microseconds, and no state can go stale.

#[macro_use]
mod call;
pub mod endpoints;

mod access;
mod apps;
mod certificates;
mod containers;
mod cron;
mod events;
mod export;
mod following;
mod forward;
mod jobs;
mod operations;
pub mod proof;
mod proxies;
mod proxy;
pub mod relay;
mod releases;
pub mod remote;
mod routes;
pub mod sessions;
mod snapshots;
mod stores;
mod targets;
mod terraform;
mod transfers;
mod upgrade;
mod volumes;
pub mod web;
pub mod wire;
mod workflows;

use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST, UPGRADE};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};

use narun_core::ids::{BlobHash, SecretName};
#[cfg(target_os = "linux")]
use narun_sys::socket::connect as connect_unix;

pub use jobs::Page;
pub use remote::Remote;

use crate::call::Call;
use crate::endpoints::*;
use crate::wire::Departure;
use crate::wire::impact::{Impact, ImpactWanted};
use crate::wire::{Deletion, FileDeletion, Part, SecretDeletion, ServiceStop};
use wire::{
    BackedUp, Backup, Blob, Deleted, Deploy, ErrorBody, ErrorWords, FileDeleted, FileStored, HasLeft, Image,
    InstanceRestart, InstanceRestarted, Label, Labelled, LogEvent, Logs, MadeTicket, NewFile, NewSecret, NewTicket,
    Node, NodeSet, RemovedNode, Revised, Revision, Scale, Secret, SecretDeleted, SecretRenewed, SecretStored, Service,
    ServiceUsage, SetAddresses, SetIngress, SharedFile, Status, Ticket, Version, WaitFor, WaitForDrain, Waited,
};

/// Maximum size of a buffered response. A list of 10,000 instances takes about 10 MB.
const ANSWER_LEN_MAX: usize = 256 * 1024 * 1024;

/// Maximum length of a line in a JSON lines stream, which holds one escaped line of output.
const LINE_LEN_MAX: usize = 8 * 1024 * 1024;

/// Connect timeout. On a local socket, connecting blocks only if the node's backlog is full.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// Timeout of a node removal: 30 s for another member to take over the vote, and 10 s for it to learn of the removal.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(45);

/// Minimum timeout of a backup: enough to copy about 10 GB of binaries to a slow disk.
const BACKUP_WITHIN: Duration = Duration::from_secs(1_800);

/// What requests to the ledger wait for.
const LEDGER: &str = "the ledger's voters";

const OTHER_NODES: &str = "other nodes";

type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The node is unreachable.
    #[error("cannot connect to a node at {place}: {cause}")]
    NoNode {
        /// The socket path or URL.
        place: String,
        cause: io::Error,
    },
    /// The server could not be authenticated. The token was not sent.
    #[error("`{place}` cannot be trusted: {why}")]
    Untrusted {
        /// The URL.
        place: String,
        why: String,
    },
    /// The node refused the request.
    #[error("{}", .0.message)]
    Refused(ErrorWords),
    #[error("the node did not respond within {0:?}")]
    TimedOut(Duration),
    /// The connection failed, or the response is malformed.
    #[error("incomplete response from the node: {0}")]
    Broken(String),
}

impl ClientError {
    /// Whether the node responded with `not_found`.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused(words) if words.code == "not_found")
    }

    /// Whether no node listens on the socket. False for a node that is too busy to accept connections.
    pub fn is_absent(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, NotFound};
        matches!(self, Self::NoNode { cause, .. } if matches!(cause.kind(), NotFound | ConnectionRefused))
    }
}

fn broken(error: impl std::fmt::Display) -> ClientError {
    ClientError::Broken(error.to_string())
}

/// A client for a node's API.
#[derive(Clone, Debug)]
pub struct Client {
    place: Place,
    timeout: Duration,
    teller: Option<Teller>,
    following: Option<Arc<following::Following>>,
    before_change: Option<fn()>,
}

/// The node's endpoint.
#[derive(Clone, Debug)]
enum Place {
    /// A local unix socket.
    Socket(PathBuf),
    /// The socket for the `deploy` steps of workflows, with a step's token.
    Step(PathBuf, String),
    /// HTTP or HTTPS.
    Remote(Arc<Remote>),
    Relay(Arc<dyn relay::Relay>),
}

/// Reports a slow response, once.
#[derive(Clone, Debug)]
struct Teller {
    tell: fn(&str),
    has_told: Arc<AtomicBool>,
}

methods! {
    version() -> Version = VERSION.at([]);
    /// A summary of the cluster.
    status() -> Status = STATUS.at([]).awaiting(LEDGER);
    /// Stops the instances, the keeper and the node, without waiting for them to exit.
    stop() -> () = STOP_NODE.at([]);
    /// Backs up the node into an empty directory on its host. The duration depends on the disk.
    backup(backup: &Backup) -> BackedUp =
        BACK_UP_NODE.at([]).body(backup).at_least(BACKUP_WITHIN).awaiting("the backup to be written");
    /// All members.
    nodes() -> Vec<Node> = LIST_NODES.at([]);
    /// One member.
    node(name: &str) -> Node = SHOW_NODE.at([name]);
    /// Sets and removes labels of a member.
    label_node(name: &str, label: &Label) -> Labelled = LABEL_NODE.at([name]).body(label);
    /// Sets the addresses of a member.
    address_node(name: &str, addresses: &SetAddresses) -> NodeSet = ADDRESS_NODE.at([name]).body(addresses);
    /// Turns the ingress of a node on or off.
    set_ingress(name: &str, ingress: &SetIngress) -> NodeSet = SET_INGRESS.at([name]).body(ingress);
    /// Stops placing work on a member, and moves its instances away.
    drain_node(name: &str) -> NodeSet = DRAIN_NODE.at([name]);
    /// Makes a drained member available again.
    uncordon_node(name: &str) -> NodeSet = UNCORDON_NODE.at([name]);
    /// Waits until a member has finished draining or the timeout expires, and returns its state.
    wait_for_drain(name: &str, wanted: &WaitForDrain) -> Node =
        WAIT_FOR_NODE.at([name]).query(wanted).held(wanted.timeout_ms);
    /// Removes a member permanently.
    remove_node(name: &str, how: &Departure) -> RemovedNode = handing_over(REMOVE_NODE.at([name]), how);
    /// Permanently removes the connected node from its cluster. The node then exits.
    leave(how: &Departure) -> HasLeft = handing_over(LEAVE.at([]), how);
    /// What an operation would move, stop or lose. Nodes before 0.13.0 respond with `not_found`.
    impact(wanted: &ImpactWanted) -> Impact = SHOW_IMPACT.at([]).query(wanted).awaiting(LEDGER);
    /// All services.
    services() -> Vec<Service> = LIST_SERVICES.at([]);
    /// One service.
    service(name: &str) -> Service = SHOW_SERVICE.at([name]);
    /// The current resource usage of a service's instances.
    usage(name: &str) -> ServiceUsage = SHOW_USAGE.at([name]);
    /// All kept revisions of a service, newest first.
    history(name: &str) -> Vec<Revision> = LIST_REVISIONS.at([name]);
    /// Stores a revision. The request's `timeout_ms` is added to the client's timeout.
    deploy(deploy: &Deploy) -> Revised =
        DEPLOY.at([]).body(deploy).longer_by(deploy.timeout_ms).awaiting("the nodes that would run it");
    /// Like [`deploy`](Self::deploy), with options.
    deploy_with(deploy: &Deploy, options: wire::DeployOptions) -> Revised =
        DEPLOY.at([]).query(&options).body(deploy).longer_by(deploy.timeout_ms).awaiting("the nodes that would run it");
    /// Deletes a service. Its data is deleted a day later, unless `keep_data` is set.
    delete(name: &str, keep_data: bool) -> Deleted = DELETE_SERVICE.at([name]).query(&Deletion { keep_data });
    /// Changes the number of replicas.
    scale(name: &str, scale: &Scale) -> Revised = SCALE_SERVICE.at([name]).body(scale);
    /// Stops all instances of a service.
    stop_service(name: &str) -> Revised = STOP_SERVICE.at([name]);
    /// Stops a service, or a schedule together with its runs in progress.
    stop_with_runs(name: &str) -> Revised = STOP_SERVICE.at([name]).query(&ServiceStop { cancel_runs: true });
    /// Starts a stopped service.
    start_service(name: &str) -> Revised = START_SERVICE.at([name]);
    /// Replaces every instance of a service.
    restart_service(name: &str) -> Revised = RESTART_SERVICE.at([name]);
    /// Restarts one instance.
    restart_instance(name: &str, node: Option<String>) -> InstanceRestarted =
        RESTART_INSTANCE.at([name]).body(&InstanceRestart { node });
    /// Signals every instance of a service to reload its files.
    reload_service(name: &str) -> Revised = RELOAD_SERVICE.at([name]);
    /// Waits until a revision has rolled out or failed, or the timeout expires.
    wait(name: &str, wanted: &WaitFor) -> Waited = WAIT_FOR_SERVICE.at([name]).query(wanted).held(wanted.timeout_ms);
    /// All images.
    images() -> Vec<Image> = LIST_IMAGES.at([]);
    /// Uploads a blob, without a timeout. An error in `content` aborts the upload, which leaves nothing on the node.
    upload(content: BoxStream<'static, io::Result<Bytes>>) -> Blob = UPLOAD.at([]).stream(content);
    /// All shared files.
    files() -> Vec<SharedFile> = LIST_FILES.at([]);
    /// Stores uploaded content under a name.
    add_file(new: &NewFile) -> FileStored = ADD_FILE.at([]).body(new);
    /// Deletes a shared file.
    delete_file(name: &str, force: bool) -> FileDeleted = DELETE_FILE.at([name]).query(&FileDeletion { force });
    /// All secrets, without their values.
    secrets() -> Vec<Secret> = LIST_SECRETS.at([]);
    /// Stores the value of a secret.
    set_secret(new: &NewSecret) -> SecretStored = SET_SECRET.at([]).body(new);
    /// Re-encrypts a secret.
    rotate_secret(name: &str) -> SecretRenewed = ROTATE_SECRET.at([name]);
    /// Deletes a secret.
    delete_secret(name: &str, force: bool) -> SecretDeleted =
        DELETE_SECRET.at([name]).query(&SecretDeletion { force });
    /// The tickets that the node issued.
    tickets() -> Vec<Ticket> = LIST_TICKETS.at([]);
    create_ticket(new: &NewTicket) -> MadeTicket = CREATE_TICKET.at([]).body(new);
    revoke_ticket(id: &str) -> () = REVOKE_TICKET.at([id]);
}

impl Client {
    /// A client for the API at `socket`. `timeout` applies to each response, but not to streams.
    pub fn new(socket: impl Into<PathBuf>, timeout: Duration) -> Self {
        Self::at(Place::Socket(socket.into()), timeout)
    }

    /// A client for a workflow's `deploy` step.
    pub fn of_step(socket: impl Into<PathBuf>, token: String, timeout: Duration) -> Self {
        Self::at(Place::Step(socket.into(), token), timeout)
    }

    /// A client for a remote node.
    pub fn remote(remote: Remote, timeout: Duration) -> Self {
        Self::at(Place::Remote(Arc::new(remote)), timeout)
    }

    fn at(place: Place, timeout: Duration) -> Self {
        Self { place, timeout, teller: None, following: None, before_change: None }
    }

    /// Calls `announce` before each request that may change something.
    pub fn announcing(self, announce: fn()) -> Self {
        Self { before_change: Some(announce), ..self }
    }

    /// Sets another timeout, and disables reporting of slow responses and the repetition of reads.
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout, teller: None, following: None, ..self }
    }

    /// Sets another timeout, and nothing else.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Calls `tell` once, with what the client is waiting for, if a response takes longer than a second.
    pub fn telling(self, tell: fn(&str)) -> Self {
        Self { teller: Some(Teller { tell, has_told: Arc::default() }), ..self }
    }

    /// The socket path; `None` for a remote node.
    pub fn socket(&self) -> Option<&Path> {
        match &self.place {
            Place::Socket(path) | Place::Step(path, _) => Some(path),
            Place::Remote(_) | Place::Relay(_) => None,
        }
    }

    /// The size of a blob, or `None` if the node does not have it.
    pub async fn blob(&self, hash: BlobHash) -> Result<Option<Blob>, ClientError> {
        match self.call(SHOW_BLOB.at([&hash.to_string()])).await {
            Err(error) if error.is_not_found() => Ok(None),
            blob => blob.map(Some),
        }
    }

    /// Downloads a shared file, without a timeout. The node may have to fetch it first.
    pub async fn file_content(&self, name: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(DOWNLOAD_FILE.at([name])).await
    }

    /// Whether a secret exists. Reads one entry of the list instead of all.
    pub async fn has_secret(&self, name: &SecretName) -> Result<bool, ClientError> {
        // The page starts after a string that sorts directly before the name.
        let mut before = name.to_string();
        let last = before.pop().and_then(|last| char::from_u32(u32::from(last).saturating_sub(1)));
        before.extend(last.into_iter().chain([char::MAX]));
        let page = Part { after: Some(before), limit: Some(NonZeroU32::MIN) };
        let page = self.call(LIST_SECRETS.at([]).query(&page)).await?;
        Ok(page.iter().any(|secret| secret.name == name.as_str()))
    }

    /// Streams log lines. The stream ends with [`LogEvent::End`], or with an error if it was interrupted.
    pub async fn logs(&self, query: &Logs) -> Result<BoxStream<'static, Result<LogEvent, ClientError>>, ClientError> {
        self.lines(LOGS.at([]).query(query), |event| *event == LogEvent::End).await
    }

    /// Builds the head of a request.
    fn ask(&self, method: Method, path: &str) -> hyper::http::request::Builder {
        let local = |method| Request::builder().method(method).uri(path).header(HOST, "narun");
        match &self.place {
            Place::Socket(_) | Place::Relay(_) => local(method),
            Place::Step(_, token) => local(method).header(AUTHORIZATION, format!("Bearer {token}")),
            Place::Remote(remote) => remote.ask(method, path),
        }
    }

    async fn connect(&self) -> Result<Sender, ClientError> {
        match &self.place {
            Place::Socket(path) | Place::Step(path, _) => connect(path).await,
            Place::Remote(remote) => remote.connect().await,
            Place::Relay(relay) => shake_hands(relay.connect().await?).await,
        }
    }

    async fn exchange(&self, request: Request<RequestBody>) -> Result<Response<Incoming>, ClientError> {
        let mut sender = self.connect().await?;
        let may_change = request.method() != Method::GET || request.headers().contains_key(UPGRADE);
        self.before_change.filter(|_| may_change).inspect(|announce| announce());
        let response = sender.send_request(request).await.map_err(|error| broken(chain(&error)))?;
        let (status, is_remote) = (response.status(), matches!(self.place, Place::Remote(_)));
        let is_page = is_remote && proxy::is_page(response.headers());
        if (status.is_success() && !is_page) || status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let otherwise = match is_remote {
            true => proxy::error(status, response.headers()),
            false => broken(format!("HTTP status {status} without a narun error body")),
        };
        // A proxy may close the connection before the end of its error page.
        let body = if is_page { Bytes::new() } else { whole(response).await? };
        Err(serde_json::from_slice::<ErrorBody>(&body).map_or(otherwise, |body| ClientError::Refused(body.error)))
    }
}

/// A request that waits until a member has handed everything over.
fn handing_over<R>(call: Call<Departure, (), R>, how: &Departure) -> Call<Departure, (), R> {
    match how.timeout_ms {
        Some(timeout_ms) => call.query(how).exactly(Duration::from_millis(timeout_ms) + HANDED_OVER_WITHIN),
        None => call.query(how).at_least(HANDED_OVER_WITHIN).awaiting("other members to take over"),
    }
}

type Sender = http1::SendRequest<RequestBody>;

async fn connect(socket: &Path) -> Result<Sender, ClientError> {
    let no_node = |cause| ClientError::NoNode { place: socket.display().to_string(), cause };
    let stream = tokio::time::timeout(CONNECT_WITHIN, connect_unix(socket))
        .await
        .map_err(|_| no_node(io::Error::new(io::ErrorKind::TimedOut, "too many pending connections")))?
        .map_err(no_node)?;
    shake_hands(stream).await
}

#[cfg(not(target_os = "linux"))]
async fn connect_unix(socket: &Path) -> io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(socket).await
}

/// Performs the HTTP/1 handshake.
async fn shake_hands(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Sender, ClientError> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    // Drives the connection, and finishes with this one request.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

/// Formats an error with its causes, because hyper's own messages name only the failed step.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Some errors already include their cause.
        if !text.ends_with(&cause.to_string()) {
            text.push_str(&format!(": {cause}"));
        }
        source = cause.source();
    }
    text
}

fn empty() -> RequestBody {
    full(Vec::new())
}

fn full(bytes: Vec<u8>) -> RequestBody {
    Full::new(Bytes::from(bytes)).map_err(|never| match never {}).boxed_unsync()
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(body).map_err(|error| broken(format!("cannot decode the body: {error}")))
}

async fn whole(response: Response<Incoming>) -> Result<Bytes, ClientError> {
    let limited = http_body_util::Limited::new(response.into_body(), ANSWER_LEN_MAX);
    Ok(limited.collect().await.map_err(broken)?.to_bytes())
}

/// Decodes a body of JSON lines. Ends with an error if the body ends before the final event.
fn lines<T: DeserializeOwned + Send + 'static>(
    body: Incoming,
    is_last: fn(&T) -> bool,
) -> BoxStream<'static, Result<T, ClientError>> {
    struct Reading {
        body: Incoming,
        rest: BytesMut,
        done: bool,
    }
    let reading = Reading { body, rest: BytesMut::new(), done: false };
    futures::stream::try_unfold(reading, move |mut reading| async move {
        if reading.done {
            return Ok(None);
        }
        loop {
            if let Some(end) = reading.rest.iter().position(|byte| *byte == b'\n') {
                let line = reading.rest.split_to(end + 1);
                if line.trim_ascii_start().starts_with(br#"{"error":"#) {
                    return Err(ClientError::Refused(decode::<ErrorBody>(&line)?.error));
                }
                let event: T = decode(&line)?;
                reading.done = is_last(&event);
                return Ok(Some((event, reading)));
            }
            if reading.rest.len() > LINE_LEN_MAX {
                return Err(broken(format!("a line is longer than {LINE_LEN_MAX} bytes")));
            }
            match reading.body.frame().await {
                Some(Ok(frame)) => reading.rest.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data)),
                Some(Err(error)) => return Err(broken(chain(&error))),
                None => return Err(broken("the node closed the connection")),
            }
        }
    })
    .boxed()
}

/// Percent-encodes a path segment or query value (RFC 3986, 2.3).
fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    let out = utf8_percent_encode(text, RESERVED).to_string();
    // A segment of only dots would be interpreted as `.` or `..`.
    if out.bytes().all(|byte| byte == b'.') { out.replace('.', "%2E") } else { out }
}

pub fn query_text(pairs: &[(&str, &String)]) -> String {
    pairs.iter().map(|(key, value)| format!("{key}={}", escaped(value))).collect::<Vec<_>>().join("&")
}

/// A stream of bytes.
pub type Content = BoxStream<'static, io::Result<Bytes>>;
