//! A *direct* connection carries one stream of pieces over TLS, without noise and yamux. Shell.
//!
//! Noise and yamux copy each byte several times, wake a task for each 16 KiB, and cannot use the CPU's AES
//! instructions. A direct connection arrives on the same port, and its handshake is subject to the same limits. It is
//! then diverted from libp2p. If the dial fails, the transfer uses an ordinary stream.
//!
//! `libp2p-tls` is not an alternative: it would keep yamux and ChaCha20, and add a second cryptography library.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, Join, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio_rustls::TlsStream;

use narun_core::ids::NodeKey;
use narun_identity::Identity;
use narun_identity::tls::Tls;

use super::window::Window;
use super::{INCOMING_MAX, tcp};

/// What the dialler sends before TLS. libp2p's connections start with a different byte.
const PREAMBLE: &[u8; 16] = b"/narun/direct/1\n";

/// The error that signals to libp2p that a connection was diverted.
pub(super) const DIVERTED: &str = "it is a direct connection";

/// rustls alone would make a system call for each 4 KiB.
const READ_LEN: usize = 64 << 10;

/// A connection whose handshake is done.
pub(super) type Connection = Box<TlsStream<Socket>>;

/// Inbound direct connections, with the keys of their peers.
pub(super) type Accepted = mpsc::Receiver<(NodeKey, Connection)>;

type Socket = Join<BufReader<Windowed>, OwnedWriteHalf>;

/// Connects to the node `to`.
pub(super) async fn dial(tls: &Tls, to: NodeKey, address: SocketAddr) -> io::Result<Connection> {
    let mut stream = tcp::dial(address).await?.0;
    stream.write_all(PREAMBLE).await?;
    tls.connect(to, socket(stream)).await.map(Box::new)
}

/// Separates direct connections from other inbound connections.
#[derive(Clone)]
pub(super) struct Diverter {
    tls: Tls,
    accepted: mpsc::Sender<(NodeKey, Connection)>,
}

impl Diverter {
    pub(super) fn new(identity: &Identity) -> (Self, Accepted) {
        let (accepted, taken) = mpsc::channel(INCOMING_MAX);
        (Self { tls: Tls::new(identity), accepted }, taken)
    }

    /// Returns the connection untouched if it is for libp2p.
    pub(super) async fn pass(self, mut stream: TcpStream) -> io::Result<TcpStream> {
        let mut head = [0; PREAMBLE.len()];
        stream.peek(&mut head[..1]).await?;
        if head[0] != PREAMBLE[0] {
            return Ok(stream);
        }
        stream.read_exact(&mut head).await?;
        if head != *PREAMBLE {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let (from, connection) = Box::pin(self.tls.accept(socket(stream))).await?;
        // Fails if the transport is stopping.
        let _ = self.accepted.send((from, Box::new(connection))).await;
        Err(io::Error::other(DIVERTED))
    }
}

fn socket(stream: TcpStream) -> Socket {
    let (reader, writer) = stream.into_split();
    tokio::io::join(BufReader::with_capacity(READ_LEN, Windowed(reader, Window::new())), writer)
}

/// Adjusts the receive window as it reads.
pub(super) struct Windowed(OwnedReadHalf, Window);

impl AsyncRead for Windowed {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (Self(reader, window), space) = (self.get_mut(), buffer.remaining());
        ready!(Pin::new(&mut *reader).poll_read(cx, buffer))?;
        window.count(reader.as_ref(), space - buffer.remaining());
        Poll::Ready(Ok(()))
    }
}
