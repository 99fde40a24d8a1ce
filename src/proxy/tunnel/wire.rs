//! The messages between two proxies, and the options of their sockets. Shell.
//!
//! After the TLS handshake, the caller sends a [`Request`]. A tunnel gets one [`Reply`] and then carries raw bytes. A
//! link gets a [`Beat`] at each interval. Each message is CBOR after a 32-bit big-endian length.

use std::collections::BTreeMap;
use std::io;

use minicbor::{Decode, Encode};
use narun_core::ids::{InstanceId, RunId};
use narun_core::traffic::Port;
use narun_sys::frames;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The maximum length of a message: a list of 10,000 runs with the longest names is smaller.
const MESSAGE_LEN_MAX: usize = 4 << 20;

/// An idle tunnel sends a probe after this many seconds, and repeats it at the same interval. This keeps the state of
/// firewalls on the path, and closes the tunnels of a host that is gone.
const KEEPALIVE_SECONDS: u32 = 15;

/// The number of unanswered probes that close a tunnel.
const KEEPALIVE_PROBES: u32 = 4;

/// The runs that a proxy serves, by ID, so that a look-up copies no name.
pub(super) type Serving = BTreeMap<RunId, Vec<InstanceId>>;

#[derive(Debug, Encode, Decode)]
pub(super) enum Request {
    #[n(0)]
    Link,
    #[n(1)]
    Tunnel(#[n(0)] TunnelTarget),
}

/// The far end of a tunnel.
#[derive(Clone, Debug, Encode, Decode)]
#[cbor(map)]
pub(crate) struct TunnelTarget {
    #[n(0)]
    pub(crate) instance: InstanceId,
    #[n(1)]
    pub(crate) run: RunId,
    #[n(2)]
    pub(crate) port: Port,
    /// Whether the tunnel carries requests. The run is not drained until such a tunnel is closed.
    #[n(3)]
    pub(crate) is_http: bool,
}

#[derive(Debug, Encode, Decode)]
pub(super) enum Reply {
    #[n(0)]
    Opened,
    #[n(1)]
    Refused(#[n(0)] String),
}

#[derive(Debug, Default, Encode, Decode)]
#[cbor(map)]
pub(super) struct Beat {
    /// Set in the first beat, and after each change.
    #[n(0)]
    pub(super) serving: Option<Serving>,
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Encode<()>) -> io::Result<()> {
    frames::write(stream, &minicbor::to_vec(message).map_err(io::Error::other)?).await
}

/// Reads one message, and no byte after it.
pub(super) async fn receive<T: for<'a> Decode<'a, ()>>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    minicbor::decode(&frames::read(stream, MESSAGE_LEN_MAX).await?).map_err(io::Error::other)
}

pub(super) fn set_options(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    Ok(setsockopt(socket, sockopt::TcpKeepCount, &KEEPALIVE_PROBES)?)
}

/// Whether the bytes are a message of a tunnel or a link, for the fuzzer.
pub fn understands_tunnel(bytes: &[u8]) -> bool {
    minicbor::decode::<Request>(bytes).is_ok()
        | minicbor::decode::<Reply>(bytes).is_ok()
        | minicbor::decode::<Beat>(bytes).is_ok()
}
