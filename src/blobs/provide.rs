//! Serves pieces to any member that knows the hash: from complete blobs as a seed, from parts as a peer. Shell.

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
use crate::manifest::piece_range;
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
            let manifest = exchange.examine(hash, move |store| Some(store.manifest(&hash).ok()?.encode())).await;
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
    role: Role,
}

enum Role {
    Seed,
    /// Watches the set of verified pieces.
    Peer(watch::Receiver<PieceSet>),
}

impl<'a> Provider<'a> {
    async fn open(exchange: &'a Exchange, taker: NodeKey, hash: BlobHash) -> Option<(Self, Welcome)> {
        let provider = |file, size, role| Self { exchange, taker, hash, size, file: Arc::new(file), role };
        if let Some(part) = exchange.trade_with(taker, &hash) {
            let peer = provider(part.file().ok()?, part.manifest().size(), Role::Peer(part.here()));
            return Some((peer, Welcome::default()));
        }
        let (file, size) = exchange.examine(hash, move |store| store.open_whole(&hash)).await.ok()?;
        let seed = provider(file, size, Role::Seed);
        let welcome = seed.seeding(|seeding| seeding.join(taker));
        Some((seed, welcome))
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
            let offer = self.offer();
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
                () = self.has_more_than(&offered) => Vec::new(),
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
        let is_granted = match &self.role {
            Role::Seed => self.seeding(|seeding| seeding.grants(portion.piece, insists)),
            Role::Peer(here) => here.borrow().contains(portion.piece),
        };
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

    fn offer(&self) -> PieceSet {
        match &self.role {
            Role::Seed => self.seeding(|seeding| seeding.offer(self.taker)),
            Role::Peer(here) => here.borrow().clone(),
        }
    }

    /// Waits until a new offer is worth a separate message. A seed's offer only shrinks.
    async fn has_more_than(&self, offered: &PieceSet) {
        if let Role::Peer(here) = &self.role {
            let mut here = here.clone();
            // Either result means that the wait is over.
            drop(timeout(OFFER_EVERY, here.wait_for(|here| is_offer_urgent(self.size, offered, here))).await);
            if here.wait_for(|here| here != offered).await.is_ok() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    fn seeding<T>(&self, work: impl FnOnce(&mut Seeding) -> T) -> T {
        work(self.exchange.seedings.lock().entry(self.hash).or_insert_with(|| Seeding::new(self.size)))
    }
}

impl Drop for Provider<'_> {
    fn drop(&mut self) {
        let mut seedings = self.exchange.seedings.lock();
        if matches!(self.role, Role::Seed) && seedings.get_mut(&self.hash).is_some_and(|one| one.leave(self.taker)) {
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
