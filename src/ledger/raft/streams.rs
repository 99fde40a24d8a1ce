//! A [`Wire`] over the mesh: `/narun/ledger/1`. Shell.
//!
//! Requests and responses are length-prefixed messages (four bytes, big-endian). A stream carries one request at a time
//! and is reused, so that a claim does not wait for protocol negotiation. Large messages use separate streams.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use narun_core::ids::NodeKey;
use narun_gossip::transport::{OpenError, Protocol, Stream, Transport};

use super::Ledger;
use super::network::{Broken, Channel, Wire};
use super::wire::FRAME_LEN_MAX;

/// How long a member may take to finish sending a request, and to receive the response.
const REQUEST_WITHIN: Duration = Duration::from_secs(20);

/// Maximum streams to one member per channel. Together they fit within the protocol's stream limit. Further requests
/// wait.
const fn streams_max(channel: Channel) -> usize {
    match channel {
        // Entries, a concurrent heartbeat, and a vote.
        Channel::Raft => 4,
        // One snapshot is sent at a time, but the previous transfer may still be ending.
        Channel::Snapshot => 2,
        // Five hundred claims per second, each taking a few milliseconds.
        Channel::Question => 24,
    }
}

/// The streams to all members.
pub struct Streams {
    transport: Transport,
    pools: Mutex<BTreeMap<(NodeKey, Channel), Arc<StreamPool>>>,
}

/// The streams of one channel to one member.
struct StreamPool {
    /// Whether the requests are large enough to delay other traffic.
    is_large: bool,
    space: Semaphore,
    /// Idle open streams, most recently used last.
    idle: Mutex<Vec<Stream>>,
}

impl Streams {
    pub fn new(transport: Transport) -> Self {
        Self { transport, pools: Mutex::default() }
    }

    /// Drops the streams to nodes that are not members any more.
    pub fn keep(&self, is_member: impl Fn(&NodeKey) -> bool) {
        self.pools.lock().retain(|(node, _), _| is_member(node));
    }

    fn pool(&self, to: NodeKey, channel: Channel) -> Arc<StreamPool> {
        let new = || {
            let (is_large, space) = (channel == Channel::Snapshot, Semaphore::new(streams_max(channel)));
            Arc::new(StreamPool { is_large, space, idle: Mutex::default() })
        };
        self.pools.lock().entry((to, channel)).or_insert_with(new).clone()
    }
}

impl StreamPool {
    /// Takes an idle stream that is still open.
    fn take(&self) -> Option<Stream> {
        loop {
            let mut stream = self.idle.lock().pop()?;
            // An idle stream carries no data, so a readable one has been closed.
            if stream.read(&mut [0]).now_or_never().is_none() {
                return Some(stream);
            }
        }
    }

    async fn open(&self, transport: &Transport, to: NodeKey) -> Result<Stream, OpenError> {
        if self.is_large {
            transport.open_large(to, Protocol::Ledger).await
        } else {
            transport.open(to, Protocol::Ledger).await
        }
    }

    async fn ask(
        &self,
        transport: &Transport,
        to: NodeKey,
        request: &[u8],
        deadline: Instant,
    ) -> Result<Vec<u8>, Broken> {
        let unreached = |cause: &dyn std::fmt::Display| Broken::Unreached(cause.to_string());
        let reach = async {
            let place = self.space.acquire().await.map_err(|error| unreached(&error))?;
            let stream = match self.take() {
                Some(stream) => stream,
                None => self.open(transport, to).await.map_err(|error| match error {
                    OpenError::Unreachable { .. } => Broken::Down(error.to_string()),
                    _ => unreached(&error),
                })?,
            };
            Ok((place, stream))
        };
        let (_place, mut stream) =
            timeout_at(deadline, reach).await.unwrap_or_else(|_| Err(unreached(&"timed out opening a stream")))?;
        let asked = timeout_at(deadline, async {
            write_frame(&mut stream, request).await?;
            read_frame(&mut stream).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        });
        let answer: io::Result<Vec<u8>> = asked.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        // From here on the request may have arrived.
        let answer = answer.map_err(|error| Broken::Lost(error.to_string()))?;
        self.idle.lock().push(stream);
        Ok(answer)
    }
}

impl Wire for Streams {
    fn ask(
        &self,
        to: NodeKey,
        channel: Channel,
        request: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, Broken>> {
        let (pool, transport) = (self.pool(to, channel), self.transport.clone());
        let deadline = Instant::now() + within;
        Box::pin(async move { pool.ask(&transport, to, &request, deadline).await })
    }
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let len = u32::try_from(message.len()).ok().filter(|_| message.len() <= FRAME_LEN_MAX);
    let len = len.ok_or_else(|| io::Error::other(format!("message of {} bytes is too long", message.len())))?;
    let mut frame = Vec::with_capacity(4 + message.len());
    frame.extend_from_slice(&len.to_be_bytes());
    frame.extend_from_slice(message);
    stream.write_all(&frame).await?;
    stream.flush().await
}

/// Reads the next message. `None` if the stream ends before it.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0; 4];
    if stream.read(&mut header[..1]).await? == 0 {
        return Ok(None);
    }
    let rest = async {
        stream.read_exact(&mut header[1..]).await?;
        let len = u32::from_be_bytes(header);
        if len as usize > FRAME_LEN_MAX {
            return Err(io::Error::other(format!(
                "announced message of {len} bytes is too long: the limit is {FRAME_LEN_MAX}"
            )));
        }
        // Allocate as the bytes arrive, rather than trusting the announced length.
        let mut message = Vec::new();
        let read = stream.take(u64::from(len)).read_to_end(&mut message).await?;
        if read < len as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(Some(message)) }
    };
    timeout(REQUEST_WITHIN, rest).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Serves other members until the transport stops. The transport limits the streams per member, and each stream carries
/// one request at a time.
pub async fn serve(transport: Transport, ledger: Ledger) {
    let mut incoming = transport.accept(Protocol::Ledger);
    let mut askers = JoinSet::new();
    while let Some((peer, stream)) = incoming.next().await {
        while askers.try_join_next().is_some() {}
        let ledger = ledger.clone();
        askers.spawn(async move {
            if let Err(error) = answer(&ledger, peer, stream).await {
                tracing::debug!(peer = %peer.short(), %error, "ledger client disconnected");
            }
        });
    }
}

async fn answer(ledger: &Ledger, peer: NodeKey, mut stream: Stream) -> io::Result<()> {
    while let Some(request) = read_frame(&mut stream).await? {
        let response = ledger.serve(peer, &request).await;
        let written = timeout(REQUEST_WITHIN, write_frame(&mut stream, &response));
        written.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
