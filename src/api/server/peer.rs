//! Identifies the process behind a local connection, once, when it is accepted. Wiring around `exec::peer`.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use nix::unistd::{Uid, User};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

use narun_core::refusal::Refusal;
use narun_exec::peer::{self, PeerError};

use super::linger::Lingering;
use crate::server::https::connection_limit::Place;

/// The local socket, with the keepers' process IDs for recognizing instances.
pub struct SocketListener {
    listener: UnixListener,
    keepers: watch::Receiver<Vec<i32>>,
    /// The socket for `deploy` steps, which are instances and have tokens.
    steps: Option<UnixListener>,
}

impl SocketListener {
    /// `keepers` holds the process IDs of the running keepers.
    pub fn new(listener: UnixListener, keepers: watch::Receiver<Vec<i32>>) -> Self {
        Self { listener, keepers, steps: None }
    }

    /// Also listens on the socket for `deploy` steps.
    #[must_use]
    pub fn with_steps(self, steps: UnixListener) -> Self {
        Self { steps: Some(steps), ..self }
    }
}

/// Accepts the next connection of an instance. Every user may connect, so all other connections are closed at once.
async fn accept_step(steps: Option<&mut UnixListener>, keepers: &watch::Receiver<Vec<i32>>) -> UnixStream {
    let Some(steps) = steps else { return std::future::pending().await };
    loop {
        let (stream, _) = Listener::accept(steps).await;
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let verdict = pid.map(|pid| peer::check(pid, &keepers.borrow()));
        if let Some(Err(PeerError::Group(_) | PeerError::Namespace(_) | PeerError::Descendant(_))) = verdict {
            return stream;
        }
    }
}

impl Listener for SocketListener {
    type Io = Lingering<UnixStream>;
    type Addr = Caller;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        let stream = tokio::select! {
            (stream, _) = Listener::accept(&mut self.listener) => stream,
            stream = accept_step(self.steps.as_mut(), &self.keepers) => {
                return (Lingering::new(stream), Caller { verdict: Ok(()), origin: Origin::Step });
            }
        };
        let peer = stream.peer_cred().ok();
        let verdict = match peer.and_then(|peer| peer.pid()) {
            Some(pid) => peer::check(pid, &self.keepers.borrow()).map_err(|error| not_allowed(&error.to_string())),
            None => Err(not_allowed("cannot identify the calling process")),
        };
        let origin = Origin::Host(peer.map(|peer| user_of(peer.uid())).unwrap_or_default());
        (Lingering::new(stream), Caller { verdict, origin })
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "a socket has no caller of its own"))
    }
}

/// The client of a connection.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Whether the client may use the API at all. It is decided at connection time, because process IDs are reused.
    pub(crate) verdict: Result<(), Refusal>,
    pub(crate) origin: Origin,
}

/// Where a caller comes from.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// The local socket, with the user's name.
    Host(String),
    /// The socket for `deploy` steps.
    Step,
    /// HTTP or HTTPS.
    Elsewhere(Connection),
}

impl Connected<IncomingStream<'_, SocketListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, SocketListener>) -> Self {
        stream.remote_addr().clone()
    }
}

fn user_of(uid: u32) -> String {
    // Most callers are root, and looking a user up reads a file.
    match uid {
        0 => "root".to_owned(),
        _ => User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name),
    }
}

fn not_allowed(reason: &str) -> Refusal {
    Refusal::not_allowed(format!("this process may not use the node's socket: {reason}"))
        .hint("a workflow can use a `deploy` step; other programs need `NARUN_API` and `NARUN_TOKEN`")
}

/// An HTTP client's connection.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// The client's address, as forwarded by a trusted proxy if there is one.
    pub(crate) address: IpAddr,
    /// BLAKE3 of the certificate presented to the client; `None` with plain HTTP.
    pub(crate) certificate: Option<[u8; 32]>,
    pub(crate) place: Arc<Place>,
}

impl Connection {
    /// Marks the connection as authenticated, which protects it from eviction.
    pub(crate) fn prove(&self) {
        self.place.prove();
    }
}
