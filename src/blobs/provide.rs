//! Serves pieces to any member that knows the hash: from complete blobs and uploads as a seed, from other parts as a
//! peer. Shell.

use std::fs::File;
use std::io;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use narun_core::ids::{BlobHash, NodeKey};
use narun_sys::blocking;

use crate::exchange::Exchange;
use crate::frames::{self, frame, invalid};
use crate::manifest::{piece_count, piece_range};
use crate::part::read_onto;
use crate::store::BlobStore;
use crate::swarm::{OFFER_EVERY, PieceSet, Reply, Request, Seeding, Welcome, is_offer_urgent};
use crate::throttle::TAKER_STALL_MAX;

/// Number of requests handled concurrently: the next pieces are read from disk while one is sent.
const REQUESTS_AT_ONCE: usize = 3;

/// Serves one stream.
pub(crate) async fn answer(
    exchange: Arc<Exchange>,
    taker: NodeKey,
    stream: impl AsyncRead + AsyncWrite + Send,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let reply = match timeout(TAKER_STALL_MAX, frames::read(&mut reader)).await?? {
        Some(Request::Describe(hash)) => {
            let manifest = match exchange.upload(&hash) {
                Some(part) => Some(part.manifest().encode()),
                None => exchange.examine(hash, move |store| Some(store.manifest(&hash).ok()?.encode())).await,
            };
            manifest.map(|bytes| [frame(&Reply::Manifest(bytes.len() as u32)), bytes].concat())
        }
        Some(Request::Join(hash)) => match Provider::open(&exchange, taker, hash).await {
            Some((provider, welcome)) => return provider.serve(welcome, reader, writer).await,
            None => None,
        },
        _ => return Err(invalid("the first request of a stream must name a blob")),
    };
    exchange.throttle.send(&mut writer, &reply.unwrap_or_else(|| frame(&Reply::Absent))).await?;
    writer.shutdown().await
}

/// Serves one blob to one member.
struct Provider<'a> {
    exchange: &'a Exchange,
    taker: NodeKey,
    hash: BlobHash,
    size: u64,
    file: Arc<File>,
    is_seed: bool,
    /// The verified pieces of a part. `None` for a complete blob.
    here: Option<watch::Receiver<PieceSet>>,
}

impl<'a> Provider<'a> {
    async fn open(exchange: &'a Exchange, taker: NodeKey, hash: BlobHash) -> Option<(Self, Welcome)> {
        let fetched = exchange.trade_with(taker, &hash);
        let is_seed = fetched.is_none();
        let ((file, size), here) = match fetched.or_else(|| exchange.upload(&hash)) {
            Some(part) => ((part.file().ok()?, part.manifest().size()), Some(part.here())),
            None => (exchange.examine(hash, move |store| store.open_whole(&hash)).await.ok()?, None),
        };
        let provider = Self { exchange, taker, hash, size, file: Arc::new(file), is_seed, here };
        let welcome = if is_seed { provider.seeding(|seeding| seeding.join(taker)) } else { Welcome::default() };
        Some((provider, welcome))
    }

    /// Serves requests until the member closes the stream. The member may stay idle as long as other nodes supply it.
    async fn serve(
        &self,
        welcome: Welcome,
        reader: impl AsyncRead + Unpin + Send,
        mut writer: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let requests = futures::stream::try_unfold(reader, |mut reader| async move {
            Ok(frames::read::<Request>(&mut reader).await?.map(|request| (request, reader)))
        });
        let mut replies = requests.map_ok(|request| self.reply_to(request)).try_buffered(REQUESTS_AT_ONCE).boxed();
        let (mut bytes, mut offered) = (frame(&Reply::Welcome(welcome)), PieceSet::default());
        loop {
            let here = self.here.as_ref().map(|here| here.borrow().clone());
            let offer = self.offer(here.as_ref());
            if offer != offered {
                bytes.extend(frame(&Reply::Offer(offer.clone())));
                offered = offer;
            }
            self.exchange.throttle.send(&mut writer, &bytes).await?;
            bytes = tokio::select! {
                reply = replies.next() => match reply {
                    Some(reply) => reply?,
                    None => return Ok(()),
                },
                more = self.has_more_than(here.as_ref()) => more.map(|()| Vec::new())?,
            };
        }
    }

    async fn reply_to(&self, request: Request) -> io::Result<Vec<u8>> {
        /// Space for the frames before and after the data.
        const FRAMES_LEN: usize = 8 << 10;
        let (portion, insists) = match request {
            Request::Get { portion, insists } => (portion, insists),
            Request::Wrong(piece) => {
                let hash = self.hash;
                self.exchange.examine(hash, move |store| check_piece(store, &hash, piece)).await;
                return Err(io::Error::other(format!("the member reported piece {piece} as corrupt")));
            }
            Request::Describe(_) | Request::Join(_) => return Err(invalid("a stream cannot name a second blob")),
        };
        let len = portion.checked_len(self.size).ok_or_else(|| invalid("byte range is outside the blob"))?;
        let is_here = self.here.as_ref().is_none_or(|here| here.borrow().contains(portion.piece));
        let is_granted = is_here && (!self.is_seed || self.seeding(|seeding| seeding.grants(portion.piece, insists)));
        if !is_granted {
            return Ok(frame(&Reply::Declined(portion.piece)));
        }
        let (file, mut bytes) = (self.file.clone(), Vec::with_capacity(len + FRAMES_LEN));
        blocking(move || {
            bytes.extend(frame(&Reply::Bytes(portion.clone())));
            portion.ranges.iter().try_for_each(|range| read_onto(&mut bytes, &file, range))?;
            Ok(bytes)
        })
        .await
    }

    fn offer(&self, here: Option<&PieceSet>) -> PieceSet {
        match (self.is_seed.then(|| self.seeding(|seeding| seeding.offer(self.taker))), here) {
            (Some(unsent), Some(here)) => unsent.intersection(here),
            (unsent, here) => unsent.or_else(|| here.cloned()).unwrap_or_default(),
        }
    }

    /// Waits until enough pieces have arrived since `seen` for an offer in a separate message. Fails if an upload has
    /// ended early, because members never give up on a seed.
    async fn has_more_than(&self, seen: Option<&PieceSet>) -> io::Result<()> {
        if let Some((mut here, seen)) = self.here.clone().zip(seen) {
            // Either result means that the wait is over.
            drop(timeout(OFFER_EVERY, here.wait_for(|here| is_offer_urgent(self.size, seen, here))).await);
            if here.wait_for(|here| here != seen).await.is_ok() {
                return Ok(());
            }
            if self.is_seed && seen.len() < piece_count(self.size) {
                return Err(io::Error::other("the upload has ended early"));
            }
        }
        std::future::pending().await
    }

    fn seeding<T>(&self, work: impl FnOnce(&mut Seeding) -> T) -> T {
        work(self.exchange.seedings.lock().entry(self.hash).or_insert_with(|| Seeding::new(self.size)))
    }
}

impl Drop for Provider<'_> {
    fn drop(&mut self) {
        let mut seedings = self.exchange.seedings.lock();
        if self.is_seed && seedings.get_mut(&self.hash).is_some_and(|one| one.leave(self.taker)) {
            seedings.remove(&self.hash);
        }
    }
}

/// Discards a complete blob if this piece is damaged on disk.
fn check_piece(store: &BlobStore, hash: &BlobHash, piece: u32) -> Option<()> {
    let ((file, size), mut bytes) = (store.open_whole(hash).ok()?, Vec::new());
    read_onto(&mut bytes, &file, &piece_range(size, piece)?).ok()?;
    if store.manifest(hash).ok()?.verifies(piece, &bytes) { Some(()) } else { store.verify(hash).ok() }
}
