//! The verified streaming of `iroh-blobs`, on `/narun/blobs/1`: parts of blobs, and transfers with 0.4.0 nodes. Shell.

mod range;
mod wire;

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use bao_tree::BaoTree;
use bao_tree::io::BaoContentItem;
use bao_tree::io::outboard::PreOrderOutboard;
use bao_tree::io::sync::{CreateOutboard, encode_ranges_validated};
use futures::StreamExt;
use iroh_blobs::Hash;
use iroh_blobs::get::fsm::{AtBlobHeaderNextError, AtConnected, BlobContentNext, ConnectedNext, DecodeError};
use iroh_blobs::protocol::{ChunkRanges, ChunkRangesExt, GetRequest, Request};
use iroh_blobs::store::IROH_BLOCK_SIZE;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use narun_core::ids::{BlobHash, NodeKey};
use narun_gossip::transport::{Protocol, Stream, StreamReader};

use self::wire::{Receiver, Sender};
use crate::disk;
use crate::exchange::Exchange;
use crate::fetch::{FetchError, Order};
use crate::frames::invalid;
use crate::manifest::Manifest;
use crate::plan::Urgency;
use crate::store::{BlobError, BlobStore, PARTS, TREES, WHOLE, file};
use crate::swarm::{Fault, STALL_MAX};
use crate::throttle::{TAKER_STALL_MAX, Throttle};
use crate::write_back::WriteBack;
use narun_sys::pipe::written_by;

/// Fetches a blob from one member, resuming where the last attempt stopped. The inner error is the member's fault.
pub(crate) async fn fetch(
    exchange: &Exchange,
    from: NodeKey,
    hash: BlobHash,
    size: u64,
    orders: &watch::Receiver<Order>,
) -> Result<Result<(), Fault>, FetchError> {
    let store = &exchange.store;
    let path = store.path(PARTS, &hash, size).with_added_extension("stream");
    let _claim = store.claim(&path);
    let failed = |cause| store.write_error(&path, cause);
    let part = tokio::fs::File::options().append(true).create(true).open(&path).await.map_err(failed)?;
    let block_len = IROH_BLOCK_SIZE.bytes() as u64;
    let start = part.metadata().await.map_err(failed)?.len().min(size.saturating_sub(1)) / block_len * block_len;
    part.set_len(start).await.map_err(failed)?;
    store.check_space(size - start)?;

    let mut next = match request(exchange, from, hash, size, ChunkRanges::bytes(start..)).await {
        Ok(next) => next,
        Err(fault) => return Ok(Err(fault)),
    };
    let repair = Throttle::new(exchange.limits().repair_rate());
    let (part, write_back) = (Arc::new(part.into_std().await), Arc::new(WriteBack::of(&path)));
    while let BlobContentNext::More((rest, item)) = next {
        let Order { urgency, is_cancelled, .. } = *orders.borrow();
        if is_cancelled {
            return Err(FetchError::Stopped);
        }
        match item {
            Ok(BaoContentItem::Parent(_)) => {}
            Ok(BaoContentItem::Leaf(leaf)) => {
                exchange.count_received(&leaf.data);
                let (mut part, write_back, len) = (part.clone(), write_back.clone(), leaf.data.len());
                let written =
                    store.in_thread(move |_| part.write_all(&leaf.data).map(|()| write_back.wrote(len as u64)));
                written.await.map_err(failed)?;
                exchange.note_streamed(&hash, leaf.offset + len as u64, size);
                if urgency == Urgency::Repair {
                    repair.wait_for_turn(len).await;
                }
            }
            Err(DecodeError::ParentHashMismatch { .. } | DecodeError::LeafHashMismatch { .. }) => {
                return Ok(Err(Fault::Wrong("the data does not match the hash".to_owned())));
            }
            Err(error) => return Ok(Err(broken(error))),
        }
        next = rest.next().await;
    }
    let committed = store.in_thread(move |store| {
        // The resumed prefix may have been damaged by a power failure.
        let manifest = File::open(&path).and_then(Manifest::of).map_err(|cause| file("read", &path, cause))?;
        if manifest.hash() != hash {
            disk::remove(&path)?;
            return Err(BlobError::Damaged { hash, found: manifest.hash().to_string() });
        }
        store.commit(&part, &path, &manifest)
    });
    committed.await?;
    Ok(Ok(()))
}

/// Requests ranges of a blob and reads the first item.
async fn request(
    exchange: &Exchange,
    from: NodeKey,
    hash: BlobHash,
    size: u64,
    ranges: ChunkRanges,
) -> Result<BlobContentNext<Receiver<StreamReader>>, Fault> {
    let (reader, writer) = exchange.transport.open(from, Protocol::Blobs).await.map_err(broken)?.split();
    let (reader, writer) = (Receiver::new(reader, STALL_MAX), Sender::new(writer, STALL_MAX));
    let request = GetRequest::blob_ranges(Hash::from_bytes(hash.0), ranges);
    let connected = AtConnected::new(tokio::time::Instant::now(), reader, writer, request, Default::default());
    let ConnectedNext::StartRoot(root) = connected.next().await.map_err(broken)? else { return Err(Fault::Lacks) };
    match root.next().next().await {
        Ok((content, found)) if found == size => Ok(content.next().await),
        Ok((_, found)) => Err(Fault::Wrong(format!("the size is {found} bytes, expected {size}"))),
        Err(AtBlobHeaderNextError::NotFound { .. }) => Err(Fault::Lacks),
        Err(error) => Err(broken(error)),
    }
}

fn broken(error: impl std::fmt::Display) -> Fault {
    Fault::Broken(error.to_string())
}

/// Serves one request. Closing the stream without a response means that the blob is not stored here.
pub(crate) async fn answer(exchange: Arc<Exchange>, stream: Stream) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut reader = Receiver::new(reader, TAKER_STALL_MAX);
    let (Request::Get(request), _) = Request::read_async(&mut reader).await? else {
        return Err(invalid("only requests for a single blob are supported"));
    };
    let Some((0, ranges)) = request.ranges.as_single() else {
        return Err(invalid("only requests for a single blob are supported"));
    };
    let (hash, ranges, store) = (BlobHash(*request.hash.as_bytes()), ranges.clone(), exchange.store.clone());
    let mut encoded = written_by(move |sink| encode(&store, &hash, &ranges, sink));
    while let Some(bytes) = encoded.next().await {
        let Ok(bytes) = bytes else {
            exchange.is_sound(hash).await;
            break;
        };
        exchange.throttle.send(&mut writer, &bytes).await?;
    }
    writer.shutdown().await
}

/// Writes the size, then the ranges with their hash tree. The tree is cached because nodes request 16 MiB at a time.
fn encode(store: &BlobStore, hash: &BlobHash, ranges: &ChunkRanges, sink: &mut dyn Write) -> io::Result<()> {
    let size = store.size(hash).ok_or(io::ErrorKind::NotFound)?;
    let (blob, path) = (File::open(store.path(WHOLE, hash, size))?, store.path(TREES, hash, size));
    if !path.exists() {
        let _deriving = store.deriving();
        if !path.exists() {
            store.cache(&path, &PreOrderOutboard::<Vec<u8>>::create_sized(&blob, size, IROH_BLOCK_SIZE)?.data);
        }
    }
    let tree = BaoTree::new(size, IROH_BLOCK_SIZE);
    let outboard = PreOrderOutboard { root: hash.0.into(), tree, data: File::open(&path)? };
    sink.write_all(&size.to_le_bytes())?;
    encode_ranges_validated(&blob, outboard, ranges, sink).map_err(io::Error::from).inspect_err(|error| {
        if error.kind() != io::ErrorKind::BrokenPipe {
            // The tree may be damaged rather than the blob.
            let _ = disk::remove(&path);
        }
    })
}

/// Returns whether `bytes` decodes as a member's blob request. Used by the fuzz targets.
pub fn understands_request(bytes: &[u8]) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.is_ok_and(|runtime| {
        let mut reader = Receiver::new(bytes, TAKER_STALL_MAX);
        runtime.block_on(async { Request::read_async(&mut reader).await.is_ok() })
    })
}
