//! The client's end of `narun relay`. Shell.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Empty;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::Mutex;

use narun_client::ClientError;
use narun_client::relay::{Duplex, Relay};

use super::destination::Destination;
use super::process::{Process, Prompts};
use super::{API, CONNECTION_WINDOW, STREAM_WINDOW, SYSTEM_DATA_DIR};
use crate::console::output::note;

/// Reaches a cluster through the first of its hosts that works, and stays with that host while it does.
#[derive(Debug)]
pub(crate) struct Ssh {
    hosts: Vec<Destination>,
    /// The cluster that the node must belong to.
    cluster: Option<String>,
    prompts: Prompts,
    session: Mutex<Option<Session>>,
}

#[derive(Clone, Debug)]
struct Session {
    host: usize,
    sender: SendRequest<Empty<Bytes>>,
}

impl Ssh {
    /// `hosts` must not be empty.
    pub(crate) fn new(hosts: Vec<Destination>, cluster: Option<String>, prompts: Prompts) -> Self {
        Self { hosts, cluster, prompts, session: Mutex::default() }
    }

    /// Opens a connection to the node's HTTP listener, which has this address on its own host.
    pub(crate) async fn web_ui(&self, address: SocketAddr) -> Result<Box<dyn Duplex>, ClientError> {
        self.stream(&address.to_string()).await
    }

    async fn session(&self) -> Result<Session, ClientError> {
        let mut current = self.session.lock().await;
        if let Some(session) = current.as_ref().filter(|it| !it.sender.is_closed()) {
            return Ok(session.clone());
        }
        let mut host = 0;
        loop {
            match (self.log_in(&self.hosts[host]).await, self.hosts.get(host + 1)) {
                (Ok(sender), _) => return Ok(current.insert(Session { host, sender }).clone()),
                (Err(cause), None) => return Err(self.no_node(host, cause)),
                (Err(cause), Some(next)) if self.prompts == Prompts::Allowed => {
                    note(format!("warning: {}; trying {next}", self.no_node(host, cause)));
                }
                (Err(_), Some(_)) => {}
            }
            host += 1;
        }
    }

    async fn log_in(&self, host: &Destination) -> io::Result<SendRequest<Empty<Bytes>>> {
        let words = ["narun", "relay", "--data-dir", host.data_dir.as_deref().unwrap_or(SYSTEM_DATA_DIR)];
        let Process { input, output, greeting, mut child } = Process::start(host, &words, self.prompts).await?;
        if self.cluster.as_ref().is_some_and(|cluster| *cluster != greeting) {
            return Err(io::Error::other("it belongs to another cluster than when the context was stored"));
        }
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let pipes = TokioIo::new(tokio::io::join(output, input));
        let (sender, connection) = builder.handshake(pipes).await.map_err(io::Error::other)?;
        // Each request reports a broken connection itself. `connection` ends with the last sender, which a stream can
        // outlive; `ssh` exits when the last stream has ended too.
        tokio::spawn(async move { drop((connection.await, child.wait().await)) });
        Ok(sender)
    }

    async fn stream(&self, authority: &str) -> Result<Box<dyn Duplex>, ClientError> {
        let Session { host, mut sender } = self.session().await?;
        let broken = |_| self.no_node(host, io::Error::other("the SSH connection has ended"));
        let request = Request::connect(authority).body(Empty::new()).expect("the authority is valid");
        let response = sender.send_request(request).await.map_err(broken)?;
        if response.status() == StatusCode::OK {
            return Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(broken)?)));
        }
        // The next attempt may find another host whose node runs.
        if self.hosts.len() > 1 && authority == API {
            *self.session.lock().await = None;
        }
        Err(self.no_node(host, io::ErrorKind::ConnectionRefused.into()))
    }

    fn no_node(&self, host: usize, cause: io::Error) -> ClientError {
        ClientError::NoNode { place: self.hosts[host].url(), cause }
    }
}

impl Relay for Ssh {
    fn open(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async { self.session().await.map(drop) })
    }

    fn connect(&self) -> BoxFuture<'_, Result<Box<dyn Duplex>, ClientError>> {
        Box::pin(self.stream(API))
    }
}
