//! A typed client for narun's HTTP API. A shell.
//!
//! [`Client`] talks to a node's socket or, with a [`Remote`], over HTTPS. [`wire`] has the types of all requests and
//! responses. `examples/unready.rs` is a complete program.
//!
//! Each request opens its own connection: on a local socket that costs microseconds, and no state can go stale.

mod access;
mod apps;
mod certificates;
mod containers;
mod cron;
mod events;
mod export;
mod forward;
mod jobs;
mod operations;
pub mod proof;
mod proxy;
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

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};

use narun_core::ids::{BlobHash, SecretName};

pub use jobs::Page;
pub use remote::Remote;

use narun_sys::socket;

use crate::wire::Departure;
use crate::wire::impact::{Impact, ImpactWanted};
use wire::{
    BackedUp, Backup, Blob, Deleted, Deploy, ErrorBody, ErrorWords, FileDeleted, FileStored, HasLeft, Image,
    InstanceRestart, InstanceRestarted, Label, Labelled, LogEvent, Logs, MadeTicket, NewFile, NewSecret, NewTicket,
    Node, NodeSet, RemovedNode, Revised, Revision, Scale, Secret, SecretDeleted, SecretRenewed, SecretStored, Service,
    ServiceUsage, SetAddresses, SharedFile, Status, Ticket, Version, WaitFor, WaitForDrain, Waited,
};

/// Maximum size of a buffered response. A list of 10,000 instances takes about 10 MB.
const ANSWER_LEN_MAX: usize = 256 * 1024 * 1024;

/// Maximum length of a line in a JSON lines stream, which holds one escaped line of output.
const LINE_LEN_MAX: usize = 8 * 1024 * 1024;

/// Connect timeout. On a local socket, connecting blocks only if the node's backlog is full.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// A command that waits longer than this for a response reports what it is waiting for.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Extra time allowed for the response to a long poll.
const HELD_ANSWER_SLACK: Duration = Duration::from_secs(5);

/// Timeout of a node removal: 30 s for another member to take over the vote, and 10 s for it to learn of the removal.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(45);

/// Minimum timeout of a backup: enough to copy about 10 GB of binaries to a slow disk.
const BACKUP_WITHIN: Duration = Duration::from_secs(1_800);

/// What requests to the ledger wait for.
const LEDGER: &str = "the ledger's voters";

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
    /// What a slow request is waiting for, as shown to the user.
    awaits: &'static str,
    teller: Option<Teller>,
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
}

/// Reports a slow response, once.
#[derive(Clone, Debug)]
struct Teller {
    tell: fn(&str),
    has_told: Arc<AtomicBool>,
}

impl Client {
    /// A client for the API at `socket`. `timeout` applies to each response, but not to streams.
    pub fn new(socket: impl Into<PathBuf>, timeout: Duration) -> Self {
        Self { place: Place::Socket(socket.into()), timeout, awaits: "this node", teller: None }
    }

    /// A client for a workflow's `deploy` step.
    pub fn of_step(socket: impl Into<PathBuf>, token: String, timeout: Duration) -> Self {
        Self { place: Place::Step(socket.into(), token), timeout, awaits: "this node", teller: None }
    }

    /// A client for a remote node.
    pub fn remote(remote: Remote, timeout: Duration) -> Self {
        Self { place: Place::Remote(Arc::new(remote)), timeout, awaits: "the node", teller: None }
    }

    /// Sets another timeout, and disables reporting of slow responses.
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout, teller: None, ..self }
    }

    /// Calls `tell` once, with what the client is waiting for, if a response takes longer than a second.
    pub fn telling(self, tell: fn(&str)) -> Self {
        Self { teller: Some(Teller { tell, has_told: Arc::default() }), ..self }
    }

    /// A client for a request that depends on more than this node.
    fn awaiting(&self, awaits: &'static str) -> Self {
        Self { awaits, ..self.clone() }
    }

    /// A client for a long poll of this length, whose caller reports progress itself.
    fn holding(&self, held_ms: u64) -> Self {
        Self { timeout: Duration::from_millis(held_ms) + HELD_ANSWER_SLACK, teller: None, ..self.clone() }
    }

    /// The socket path; `None` for a remote node.
    pub fn socket(&self) -> Option<&Path> {
        match &self.place {
            Place::Socket(path) | Place::Step(path, _) => Some(path),
            Place::Remote(_) => None,
        }
    }

    pub async fn version(&self) -> Result<Version, ClientError> {
        self.get("/v1/version").await
    }

    /// A summary of the cluster.
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.awaiting(LEDGER).get("/v1/status").await
    }

    /// Stops the instances, the keeper and the node, without waiting for them to exit.
    pub async fn stop(&self) -> Result<(), ClientError> {
        self.send(Method::POST, "/v1/stop", empty()).await.map(drop)
    }

    /// Backs up the node into an empty directory on its host. The duration depends on the disk.
    pub async fn backup(&self, backup: &Backup) -> Result<BackedUp, ClientError> {
        let patient = Self { timeout: self.timeout.max(BACKUP_WITHIN), ..self.awaiting("the backup to be written") };
        patient.post("/v1/backup", backup).await
    }

    /// All members.
    pub async fn nodes(&self) -> Result<Vec<Node>, ClientError> {
        self.get("/v1/nodes").await
    }

    /// One member.
    pub async fn node(&self, name: &str) -> Result<Node, ClientError> {
        self.get(&node_path(name, "")).await
    }

    /// Sets and removes labels of a member.
    pub async fn label_node(&self, name: &str, label: &Label) -> Result<Labelled, ClientError> {
        self.post(&node_path(name, "/labels"), label).await
    }

    /// Sets the addresses of a member.
    pub async fn address_node(&self, name: &str, addresses: &SetAddresses) -> Result<NodeSet, ClientError> {
        self.post(&node_path(name, "/addresses"), addresses).await
    }

    /// Stops placing work on a member, and moves its instances away.
    pub async fn drain_node(&self, name: &str) -> Result<NodeSet, ClientError> {
        self.post(&node_path(name, "/drain"), &()).await
    }

    /// Makes a drained member available again.
    pub async fn uncordon_node(&self, name: &str) -> Result<NodeSet, ClientError> {
        self.post(&node_path(name, "/uncordon"), &()).await
    }

    /// Waits until a member has finished draining or the timeout expires, and returns its state.
    pub async fn wait_for_drain(&self, name: &str, wanted: &WaitForDrain) -> Result<Node, ClientError> {
        let query = query_text(&[("timeout_ms", &wanted.timeout_ms.to_string())]);
        self.holding(wanted.timeout_ms).get(&format!("{}?{query}", node_path(name, "/wait"))).await
    }

    /// Removes a member permanently.
    pub async fn remove_node(&self, name: &str, how: &Departure) -> Result<RemovedNode, ClientError> {
        let path = format!("/v1/nodes/{}?{}", escaped(name), query_of(how));
        decode(&self.handing_over(how).send(Method::DELETE, &path, empty()).await?)
    }

    /// Permanently removes the connected node from its cluster. The node then exits.
    pub async fn leave(&self, how: &Departure) -> Result<HasLeft, ClientError> {
        decode(&self.handing_over(how).send(Method::POST, &format!("/v1/leave?{}", query_of(how)), empty()).await?)
    }

    /// What an operation would move, stop or lose. Nodes before 0.13.0 respond with `not_found`.
    pub async fn impact(&self, wanted: &ImpactWanted) -> Result<Impact, ClientError> {
        self.awaiting(LEDGER).get(&format!("/v1/impact?{}", query_of(wanted))).await
    }

    /// A client for requests that wait until a member has handed everything over.
    fn handing_over(&self, how: &Departure) -> Self {
        match how.timeout_ms {
            Some(timeout_ms) => self.clone().within(Duration::from_millis(timeout_ms) + HANDED_OVER_WITHIN),
            None => {
                Self { timeout: self.timeout.max(HANDED_OVER_WITHIN), ..self.awaiting("other members to take over") }
            }
        }
    }

    /// All services.
    pub async fn services(&self) -> Result<Vec<Service>, ClientError> {
        self.get("/v1/services").await
    }

    /// One service.
    pub async fn service(&self, name: &str) -> Result<Service, ClientError> {
        self.get(&service_path(name, "")).await
    }

    /// The current resource usage of a service's instances.
    pub async fn usage(&self, name: &str) -> Result<ServiceUsage, ClientError> {
        self.get(&service_path(name, "/usage")).await
    }

    /// All kept revisions of a service, newest first.
    pub async fn history(&self, name: &str) -> Result<Vec<Revision>, ClientError> {
        self.get(&service_path(name, "/history")).await
    }

    /// Stores a revision. The request's `timeout_ms` is added to the client's timeout.
    pub async fn deploy(&self, deploy: &Deploy) -> Result<Revised, ClientError> {
        let timeout = self.timeout + Duration::from_millis(deploy.timeout_ms);
        let patient = Self { timeout, ..self.awaiting("the nodes that would run it") };
        patient.post("/v1/services", deploy).await
    }

    /// Deletes a service. Its data is deleted a day later, unless `keep_data` is set.
    pub async fn delete(&self, name: &str, keep_data: bool) -> Result<Deleted, ClientError> {
        let path = service_path(name, &format!("?keep_data={keep_data}"));
        decode(&self.send(Method::DELETE, &path, empty()).await?)
    }

    /// Changes the number of replicas.
    pub async fn scale(&self, name: &str, scale: &Scale) -> Result<Revised, ClientError> {
        self.post(&service_path(name, "/scale"), scale).await
    }

    /// Stops all instances of a service.
    pub async fn stop_service(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&service_path(name, "/stop"), &()).await
    }

    /// Stops a service, or a schedule together with its runs in progress.
    pub async fn stop_with_runs(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&service_path(name, "/stop?cancel_runs=true"), &()).await
    }

    /// Starts a stopped service.
    pub async fn start_service(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&service_path(name, "/start"), &()).await
    }

    /// Replaces every instance of a service.
    pub async fn restart_service(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&service_path(name, "/restart"), &()).await
    }

    /// Restarts one instance.
    pub async fn restart_instance(&self, name: &str, node: Option<String>) -> Result<InstanceRestarted, ClientError> {
        self.post(&format!("/v1/instances/{}/restart", escaped(name)), &InstanceRestart { node }).await
    }

    /// Signals every instance of a service to reload its files.
    pub async fn reload_service(&self, name: &str) -> Result<Revised, ClientError> {
        self.post(&service_path(name, "/reload"), &()).await
    }

    /// Waits until a revision has rolled out or failed, or the timeout expires.
    pub async fn wait(&self, name: &str, wanted: &WaitFor) -> Result<Waited, ClientError> {
        let (revision, timeout_ms) = (wanted.revision.to_string(), wanted.timeout_ms.to_string());
        let mut query = vec![("revision", &revision), ("timeout_ms", &timeout_ms)];
        query.extend(wanted.id.as_ref().map(|id| ("id", id)));
        let query = query_text(&query);
        self.holding(wanted.timeout_ms).get(&format!("{}?{query}", service_path(name, "/wait"))).await
    }

    /// All images.
    pub async fn images(&self) -> Result<Vec<Image>, ClientError> {
        self.get("/v1/images").await
    }

    /// The size of a blob, or `None` if the node does not have it.
    pub async fn blob(&self, hash: BlobHash) -> Result<Option<Blob>, ClientError> {
        match self.get(&format!("/v1/blobs/{hash}")).await {
            Ok(blob) => Ok(Some(blob)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Uploads a blob, without a timeout. An error in `content` aborts the upload, which leaves nothing on the node.
    pub async fn upload(&self, content: BoxStream<'static, io::Result<Bytes>>) -> Result<Blob, ClientError> {
        let body = StreamBody::new(content.map_ok(Frame::data)).boxed_unsync();
        let response = self.respond(Method::POST, "/v1/blobs", body).await?;
        decode(&whole(response).await?)
    }

    /// All shared files.
    pub async fn files(&self) -> Result<Vec<SharedFile>, ClientError> {
        self.get("/v1/files").await
    }

    /// Stores uploaded content under a name.
    pub async fn add_file(&self, new: &NewFile) -> Result<FileStored, ClientError> {
        self.post("/v1/files", new).await
    }

    /// Deletes a shared file.
    pub async fn delete_file(&self, name: &str, force: bool) -> Result<FileDeleted, ClientError> {
        let path = format!("/v1/files/{}?force={force}", escaped(name));
        decode(&self.send(Method::DELETE, &path, empty()).await?)
    }

    /// Downloads a shared file, without a timeout. The node may have to fetch it first.
    pub async fn file_content(&self, name: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(&format!("/v1/files/{}/content", escaped(name))).await
    }

    /// All secrets, without their values.
    pub async fn secrets(&self) -> Result<Vec<Secret>, ClientError> {
        self.get("/v1/secrets").await
    }

    /// Whether a secret exists. Reads one entry of the list instead of all.
    pub async fn has_secret(&self, name: &SecretName) -> Result<bool, ClientError> {
        // The page starts after a string that sorts directly before the name.
        let mut before = name.to_string();
        let last = before.pop().and_then(|last| char::from_u32(u32::from(last).saturating_sub(1)));
        before.extend(last.into_iter().chain([char::MAX]));
        let query = query_text(&[("after", &before), ("limit", &1.to_string())]);
        let page: Vec<Secret> = self.get(&format!("/v1/secrets?{query}")).await?;
        Ok(page.iter().any(|secret| secret.name == name.as_str()))
    }

    /// Stores the value of a secret.
    pub async fn set_secret(&self, new: &NewSecret) -> Result<SecretStored, ClientError> {
        self.post("/v1/secrets", new).await
    }

    /// Re-encrypts a secret.
    pub async fn rotate_secret(&self, name: &str) -> Result<SecretRenewed, ClientError> {
        self.post(&format!("/v1/secrets/{}/rotate", escaped(name)), &()).await
    }

    /// Deletes a secret.
    pub async fn delete_secret(&self, name: &str, force: bool) -> Result<SecretDeleted, ClientError> {
        let path = format!("/v1/secrets/{}?force={force}", escaped(name));
        decode(&self.send(Method::DELETE, &path, empty()).await?)
    }

    /// The tickets that the node issued.
    pub async fn tickets(&self) -> Result<Vec<Ticket>, ClientError> {
        self.get("/v1/tickets").await
    }

    pub async fn create_ticket(&self, new: &NewTicket) -> Result<MadeTicket, ClientError> {
        self.post("/v1/tickets", new).await
    }

    pub async fn revoke_ticket(&self, id: &str) -> Result<(), ClientError> {
        self.send(Method::DELETE, &format!("/v1/tickets/{}", escaped(id)), empty()).await.map(drop)
    }

    /// Streams log lines. The stream ends with [`LogEvent::End`], or with an error if it was interrupted.
    pub async fn logs(&self, query: &Logs) -> Result<BoxStream<'static, Result<LogEvent, ClientError>>, ClientError> {
        let mut pairs: Vec<(&str, String)> = Vec::new();
        let texts = [
            ("app", &query.app),
            ("node", &query.node),
            ("instance", &query.instance),
            ("run", &query.run),
            ("stream", &query.stream),
            ("grep", &query.grep),
        ];
        pairs.extend(texts.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))));
        let numbers = [("since_ns", query.since_ns), ("until_ns", query.until_ns), ("tail", query.tail)];
        pairs.extend(numbers.into_iter().filter_map(|(key, value)| Some((key, value?.to_string()))));
        pairs.push(("follow", query.follow.to_string()));
        // Earlier versions refuse the key.
        pairs.extend(query.access.then(|| ("access", true.to_string())));
        let query = query_text(&pairs.iter().map(|(key, value)| (*key, value)).collect::<Vec<_>>());
        let path = format!("/v1/logs?{query}");
        let asked = self.respond(Method::GET, &path, empty());
        let response =
            tokio::time::timeout(self.timeout, asked).await.map_err(|_| ClientError::TimedOut(self.timeout))??;
        Ok(lines(response.into_body(), |event| *event == LogEvent::End))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        decode(&self.send(Method::GET, path, empty()).await?)
    }

    async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        let bytes = serde_json::to_vec(body).map_err(broken)?;
        decode(&self.send(Method::POST, path, full(bytes)).await?)
    }

    /// Sends a request and reads the whole response, within the timeout.
    async fn send(&self, method: Method, path: &str, body: RequestBody) -> Result<Bytes, ClientError> {
        let answer = async { whole(self.respond(method, path, body).await?).await };
        let answer = tokio::time::timeout(self.timeout, self.told_when_slow(answer));
        answer.await.map_err(|_| ClientError::TimedOut(self.timeout))?
    }

    async fn told_when_slow<T>(&self, answer: impl Future<Output = T>) -> T {
        let mut answer = pin!(answer);
        if let Some(Teller { tell, has_told }) = &self.teller {
            if let Ok(answer) = tokio::time::timeout(SLOW_AFTER, &mut answer).await {
                return answer;
            }
            if !has_told.swap(true, Ordering::Relaxed) {
                tell(&format!("waiting for {}", self.awaits));
            }
        }
        answer.await
    }

    /// Sends a request and returns the response. An error status becomes an error.
    async fn respond(&self, method: Method, path: &str, body: RequestBody) -> Result<Response<Incoming>, ClientError> {
        let request = self.ask(method, path).header(CONTENT_TYPE, "application/json").body(body).map_err(broken)?;
        self.exchange(request).await
    }

    /// Builds the head of a request.
    fn ask(&self, method: Method, path: &str) -> hyper::http::request::Builder {
        let local = |method| Request::builder().method(method).uri(path).header(HOST, "narun");
        match &self.place {
            Place::Socket(_) => local(method),
            Place::Step(_, token) => local(method).header(AUTHORIZATION, format!("Bearer {token}")),
            Place::Remote(remote) => remote.ask(method, path),
        }
    }

    async fn exchange(&self, request: Request<RequestBody>) -> Result<Response<Incoming>, ClientError> {
        let mut sender = match &self.place {
            Place::Socket(path) | Place::Step(path, _) => connect(path).await?,
            Place::Remote(remote) => remote.connect().await?,
        };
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

type Sender = http1::SendRequest<RequestBody>;

async fn connect(socket: &Path) -> Result<Sender, ClientError> {
    let no_node = |cause| ClientError::NoNode { place: socket.display().to_string(), cause };
    let stream = tokio::time::timeout(CONNECT_WITHIN, socket::connect(socket))
        .await
        .map_err(|_| no_node(io::Error::new(io::ErrorKind::TimedOut, "too many pending connections")))?
        .map_err(no_node)?;
    shake_hands(stream).await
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

fn node_path(name: &str, rest: &str) -> String {
    format!("/v1/nodes/{}{rest}", escaped(name))
}

fn service_path(name: &str, rest: &str) -> String {
    format!("/v1/services/{}{rest}", escaped(name))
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

/// The query string for a struct of plain fields. Fields that are null or false are left out, since earlier versions
/// reject keys that they do not know.
fn query_of(fields: &impl Serialize) -> String {
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(fields) else { return String::new() };
    let pairs = fields.iter().filter_map(|(key, value)| match value {
        serde_json::Value::Null | serde_json::Value::Bool(false) => None,
        serde_json::Value::String(text) => Some(format!("{key}={}", escaped(text))),
        other => Some(format!("{key}={other}")),
    });
    pairs.collect::<Vec<_>>().join("&")
}
