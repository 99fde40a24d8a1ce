//! Identifies the process behind a local connection, once, when it is accepted. Wiring around `exec::peer`.

use std::io;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use nix::unistd::{Uid, User};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

use narun_core::refusal::{Refusal, RefusalCode};
use narun_exec::peer;

use super::https::Connection;

/// The local socket, with the keepers' process IDs for recognizing instances.
pub struct SocketListener {
    listener: UnixListener,
    keepers: watch::Receiver<Vec<i32>>,
}

impl SocketListener {
    /// `keepers` holds the process IDs of the running keepers.
    pub fn new(listener: UnixListener, keepers: watch::Receiver<Vec<i32>>) -> Self {
        Self { listener, keepers }
    }
}

impl Listener for SocketListener {
    type Io = UnixStream;
    type Addr = Caller;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        let (stream, _) = Listener::accept(&mut self.listener).await;
        let peer = stream.peer_cred().ok();
        let verdict = match peer.and_then(|peer| peer.pid()) {
            Some(pid) => peer::check(pid, &self.keepers.borrow()).map_err(|error| not_allowed(&error.to_string())),
            None => Err(not_allowed("cannot identify the calling process")),
        };
        let origin = Origin::Host(peer.map(|peer| user_of(peer.uid())).unwrap_or_default());
        (stream, Caller { verdict, origin })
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
    Refusal::new(RefusalCode::NotAllowed, format!("this process may not use the node's socket: {reason}"))
}
