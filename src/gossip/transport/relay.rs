//! Streams to a member that cannot be dialled, through a third member that is connected to it. Shell.
//!
//! ```text
//! opener                      relay                        target
//!   │── FORWARD, target's key ──▶│── DELIVER, opener's key ──▶│── dials the opener
//!   │◀──────── ACCEPTED ─────────│                            │
//!   │═══════ TLS 1.3: the protocol's name, ACCEPTED, and then the stream's bytes ═══════│
//! ```
//!
//! TLS authenticates both ends by their node keys, so the relay can neither read the stream nor open one in another's
//! name. The target also dials the opener. If that works, later streams need no relay. All three nodes must run 0.14.0
//! or later.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use narun_core::ids::NodeKey;
use narun_identity::tls::Tls;

use super::mesh::{Command, RelayCommand};
use super::{OPEN_MAX, OpenError, Protocol, Stream, Transport};

/// How long a dial is tried alone. A firewall that drops packets makes it last for the whole handshake timeout.
const DIRECT_ALONE: Duration = Duration::from_secs(1);

/// How long the search for a relay may take: a dial, two negotiations and a handshake between continents. A stream to a
/// member that is down fails at most this much later.
const RELAYED_WITHIN: Duration = Duration::from_secs(3);

/// How many members are asked at once, so that a silent one does not use up that time.
const ASKED_AT_ONCE: usize = 3;

const FORWARD: u8 = 1;
const DELIVER: u8 = 2;
const ACCEPTED: u8 = 1;
const UNSUPPORTED: u8 = 0;

/// The protocols that may be relayed. Gossip and the ledger have their own ways around a missing connection, and
/// the traffic of routes uses the tunnel port.
const RELAYED: [Protocol; 9] = [
    Protocol::Blobs,
    Protocol::Pieces,
    Protocol::Stores,
    Protocol::Audit,
    Protocol::Logs,
    Protocol::Usage,
    Protocol::Volumes,
    Protocol::Sessions,
    Protocol::Forward,
];

impl Transport {
    /// Opens a stream directly or, if the dial fails or is slow, through a relay. Fails with the error of the dial.
    pub(super) async fn open_or_relay(&self, to: NodeKey, protocol: Protocol) -> Result<Stream, OpenError> {
        let mut direct = pin!(self.open_as(to, protocol, protocol.is_large()));
        if !RELAYED.contains(&protocol) {
            return direct.await;
        }
        let direct = match timeout(DIRECT_ALONE, &mut direct).await {
            Ok(result) => result,
            Err(_) => tokio::select! {
                result = &mut direct => result,
                Some(relayed) = self.open_relayed(to, protocol) => return relayed,
            },
        };
        match direct {
            Err(error @ OpenError::Unreachable { .. }) => self.open_relayed(to, protocol).await.unwrap_or(Err(error)),
            other => other,
        }
    }

    /// `None` if no relay leads to the member, or if it is connected and needs none.
    async fn open_relayed(&self, to: NodeKey, protocol: Protocol) -> Option<Result<Stream, OpenError>> {
        let relays = ask(&self.shared.commands, |reply| RelayCommand::Candidates { to, reply }).await.ok()?;
        let attempts = futures::stream::iter(relays).map(|relay| self.open_through(relay, to, protocol));
        let mut opened = attempts.buffer_unordered(ASKED_AT_ONCE).filter_map(|it| std::future::ready(it.ok()));
        let stream = timeout(RELAYED_WITHIN, opened.next()).await.ok()??;
        tracing::debug!(peer = %to.short(), ?protocol, "opened a stream through a relay");
        // Fails only if the transport has stopped.
        let _ = self.shared.commands.send(Command::Relay(RelayCommand::Undialable(to))).await;
        Some(stream.ok_or(OpenError::Unsupported(protocol.name())))
    }

    /// `None` if the target does not offer the protocol.
    async fn open_through(&self, relay: NodeKey, to: NodeKey, protocol: Protocol) -> io::Result<Option<Stream>> {
        // A second connection may take seconds to fail, so relayed streams share the first.
        let mut outer = self.open_as(relay, Protocol::Relay, false).await.map_err(io::Error::other)?;
        write_header(&mut outer, FORWARD, to).await?;
        if outer.read_u8().await? != ACCEPTED {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut stream = Stream::relayed(Box::pin(self.shared.tls.connect(to, outer)).await?);
        let name = protocol.name().as_bytes();
        stream.write_all(&[&[u8::try_from(name.len()).expect("names are short")], name].concat()).await?;
        stream.flush().await?;
        Ok((stream.read_u8().await? == ACCEPTED).then_some(stream))
    }
}

/// Serves a member's stream of [`Protocol::Relay`], as the relay or as the target.
pub(super) async fn serve(
    from: NodeKey,
    mut stream: Stream,
    (tls, offered): (Tls, Vec<Protocol>),
    commands: mpsc::WeakSender<Command>,
) -> io::Result<()> {
    // A strong sender keeps the transport running, so it is not held beyond the setup.
    let commands = commands.upgrade().ok_or(io::ErrorKind::NotConnected)?;
    let setup = async move {
        let (kind, mut key) = (stream.read_u8().await?, NodeKey([0; 32]));
        stream.read_exact(&mut key.0).await?;
        match kind {
            FORWARD => {
                let onward = ask(&commands, |reply| RelayCommand::Forward { to: key, reply }).await?;
                let mut onward = onward.map_err(io::Error::other)?;
                write_header(&mut onward, DELIVER, from).await?;
                stream.write_u8(ACCEPTED).await?;
                stream.flush().await?;
                Ok(Some((stream, onward)))
            }
            DELIVER => Box::pin(deliver(key, stream, (&tls, &offered), &commands)).await.map(|()| None),
            _ => Err(io::Error::from(io::ErrorKind::InvalidData)),
        }
    };
    if let Some((mut near, mut far)) = timeout(OPEN_MAX, setup).await?? {
        copy_bidirectional(&mut near, &mut far).await?;
    }
    Ok(())
}

/// Accepts a stream that a relay attributes to `opener`.
async fn deliver(
    opener: NodeKey,
    outer: Stream,
    (tls, offered): (&Tls, &[Protocol]),
    commands: &mpsc::Sender<Command>,
) -> io::Result<()> {
    let (from, inner) = tls.accept(outer).await?;
    if from != opener || !ask(commands, |reply| RelayCommand::DialBack { to: from, reply }).await? {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut stream = Stream::relayed(inner);
    let mut name = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut name).await?;
    let protocol = RELAYED.into_iter().find(|one| one.name().as_bytes() == name && offered.contains(one));
    stream.write_u8(if protocol.is_some() { ACCEPTED } else { UNSUPPORTED }).await?;
    stream.flush().await?;
    let Some(protocol) = protocol else { return stream.shutdown().await };
    let arrived = Command::Relay(RelayCommand::Arrived { from, protocol, stream: Box::new(stream) });
    commands.send(arrived).await.map_err(|_| io::ErrorKind::NotConnected.into())
}

async fn write_header(stream: &mut Stream, kind: u8, key: NodeKey) -> io::Result<()> {
    stream.write_all(&[&[kind], &key.0[..]].concat()).await?;
    stream.flush().await
}

async fn ask<T>(
    commands: &mpsc::Sender<Command>,
    command: impl FnOnce(oneshot::Sender<T>) -> RelayCommand,
) -> io::Result<T> {
    let (reply, response) = oneshot::channel();
    commands.send(Command::Relay(command(reply))).await.map_err(|_| io::ErrorKind::NotConnected)?;
    response.await.map_err(|_| io::ErrorKind::NotConnected.into())
}
