//! The stream from one source of a fetch: sends requests, and turns replies into events. Shell.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::io::InspectReader;

use narun_core::ids::{BlobHash, NodeKey};
use narun_gossip::transport::{OpenError, Protocol, Stream};

use crate::exchange::Exchange;
use crate::frames::{self, frame};
use crate::manifest::{MANIFEST_LEN_MAX, Manifest};
use crate::part::{Part, PortionOutcome};
use crate::store::BlobError;
use crate::swarm::{Event, Fault, Reply, Request, STALL_MAX};

/// Interval at which arriving bytes are reported. On a slow link, one piece takes longer than [`STALL_MAX`].
const HEARD_EVERY: Duration = Duration::from_secs(1);

/// Number of replies handled concurrently: pieces are verified and written while the next one is read.
const REPLIES_AT_ONCE: usize = 16;

/// A source gets a dedicated connection if at least this many bytes are missing. For less, the handshakes cost more
/// than they save.
const DIRECT_LEN_MIN: usize = 4 << 20;

/// How long to wait for a source to read the report that its piece was corrupt.
const COMPLAINT_WITHIN: Duration = Duration::from_secs(1);

/// The channel for source events. An error comes from the local disk and ends the fetch.
type Reports = mpsc::Sender<(NodeKey, Result<Event, BlobError>)>;

/// A connected source. Dropping it closes the stream.
#[derive(Debug)]
pub(super) struct Source {
    /// Bounded by the number of outstanding requests that a download allows.
    requests: mpsc::UnboundedSender<Request>,
    task: JoinHandle<()>,
}

/// Why a stream ends.
enum End {
    Fault(Fault),
    WrongPiece(u32),
    Here(BlobError),
}

impl Source {
    pub(super) fn connect(exchange: Arc<Exchange>, node: NodeKey, part: Arc<Part>, reports: Reports) -> Self {
        let (requests, to_send) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let fault = run(&exchange, node, &part, to_send, &reports).await;
            if let Ok(fault @ Fault::Wrong(_)) = &fault {
                tracing::warn!(peer = %node.short(), blob = %part.manifest().hash().short(), %fault, "excluding the peer from this fetch");
            }
            // Fails if the fetch has finished.
            let _ = reports.send((node, fault.map(Event::Failed))).await;
        });
        Self { requests, task }
    }

    pub(super) fn ask(&self, request: Request) {
        // Fails if the stream has ended, which the stream's task reports.
        let _ = self.requests.send(request);
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Requests the manifest of a blob from a holder.
pub(super) async fn manifest(exchange: &Exchange, node: NodeKey, hash: BlobHash, size: u64) -> Result<Manifest, Fault> {
    let mut stream = begin(exchange.transport.open(node, Protocol::Pieces).await, &Request::Describe(hash)).await?;
    let len = match timeout(STALL_MAX, frames::read(&mut stream)).await.map_err(|_| Fault::Stalled)?? {
        Some(Reply::Manifest(len)) if len as usize <= MANIFEST_LEN_MAX => len as usize,
        other => return Err(unexpected(other.as_ref())),
    };
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        if timeout(STALL_MAX, stream.read_buf(&mut bytes)).await.map_err(|_| Fault::Stalled)?? == 0 {
            return Err(unexpected(None));
        }
    }
    exchange.count_received(&bytes);
    let manifest = Manifest::decode(&bytes).filter(|manifest| (manifest.hash(), manifest.size()) == (hash, size));
    manifest.ok_or_else(|| Fault::Wrong("the manifest does not match the hash and size".to_owned()))
}

/// Runs until the source fails.
async fn run(
    exchange: &Exchange,
    node: NodeKey,
    part: &Arc<Part>,
    mut requests: mpsc::UnboundedReceiver<Request>,
    reports: &Reports,
) -> Result<Fault, BlobError> {
    let opened = match part.missing_len() >= DIRECT_LEN_MIN {
        true => exchange.transport.open_direct(node).await,
        false => exchange.transport.open(node, Protocol::Pieces).await,
    };
    let (reader, mut writer) = match begin(opened, &Request::Join(part.manifest().hash())).await {
        Ok(stream) => stream.split(),
        Err(fault) => return Ok(fault),
    };
    let mut reported = Instant::now();
    let mut reader = InspectReader::new(reader, |bytes: &[u8]| {
        exchange.count_received(bytes);
        if reported.elapsed() >= HEARD_EVERY && reports.try_send((node, Ok(Event::Heard))).is_ok() {
            reported = Instant::now();
        }
    });
    let sending = async {
        while let Some(request) = requests.recv().await
            && send(&mut writer, &request).await.is_ok()
        {}
        // Let the reader drain the received data and detect the end of the stream.
        std::future::pending().await
    };
    let end = tokio::select! {
        end = receive(&mut reader, node, part, reports) => end,
        end = sending => end,
    };
    match end {
        End::Fault(fault) => Ok(fault),
        End::Here(error) => Err(error),
        End::WrongPiece(piece) => {
            let complaint = async {
                send(&mut writer, &Request::Wrong(piece)).await?;
                tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
            };
            // Best effort: the source may find that its own copy is damaged.
            let _ = timeout(COMPLAINT_WITHIN, complaint).await;
            Ok(Fault::Wrong("the data does not match the hash".to_owned()))
        }
    }
}

/// Reports replies in the order in which they arrive.
async fn receive(reader: impl AsyncRead + Unpin + Send, node: NodeKey, part: &Arc<Part>, reports: &Reports) -> End {
    let replies = futures::stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        Some(match next_event(&mut reader, part).await {
            Ok(event) => (event, Some(reader)),
            Err(fault) => (ready(Err(End::Fault(fault))).boxed(), None),
        })
    });
    let mut events = replies.buffered(REPLIES_AT_ONCE).boxed();
    loop {
        match events.next().await.expect("the last item is an error") {
            // Fails if the fetch has finished, which aborts this task.
            Ok(event) => drop(reports.send((node, Ok(event))).await),
            Err(end) => return end,
        }
    }
}

/// Reads a reply. For a piece, the returned future resolves once the piece is verified.
async fn next_event(
    reader: &mut (impl AsyncRead + Unpin),
    part: &Arc<Part>,
) -> Result<BoxFuture<'static, Result<Event, End>>, Fault> {
    let event = match frames::read(reader).await? {
        Some(Reply::Welcome(welcome)) => Event::Welcomed(welcome),
        Some(Reply::Offer(pieces)) => Event::Offered(pieces),
        Some(Reply::Declined(piece)) => Event::Declined(piece),
        Some(Reply::Bytes(portion)) => {
            let (piece, bytes) = (portion.piece, frames::read_portion(reader, &portion, part.manifest().size()).await?);
            let event = part.accept(portion, bytes).map(move |verdict| match verdict {
                Ok(PortionOutcome::Stored) => Ok(Event::Delivered(piece)),
                Ok(PortionOutcome::Unclear) => Ok(Event::Declined(piece)),
                Ok(PortionOutcome::Wrong) => Err(End::WrongPiece(piece)),
                Err(error) => Err(End::Here(error)),
            });
            return Ok(event.boxed());
        }
        other => return Err(unexpected(other.as_ref())),
    };
    Ok(ready(Ok(event)).boxed())
}

async fn begin(opened: Result<Stream, OpenError>, first: &Request) -> Result<Stream, Fault> {
    let mut stream = opened.map_err(|error| match error {
        OpenError::Unsupported(_) => Fault::Older,
        error => Fault::Broken(error.to_string()),
    })?;
    send(&mut stream, first).await?;
    Ok(stream)
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), request: &Request) -> io::Result<()> {
    writer.write_all(&frame(request)).await?;
    writer.flush().await
}

fn unexpected(reply: Option<&Reply>) -> Fault {
    match reply {
        Some(Reply::Absent) => Fault::Lacks,
        Some(_) => Fault::Wrong("unexpected response".to_owned()),
        None => Fault::Broken("stream closed by the peer".to_owned()),
    }
}
