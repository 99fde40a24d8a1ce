//! Reads a part of a member's blob without storing it. Shell.

use std::ops::Range;

use bao_tree::io::BaoContentItem;
use bytes::Bytes;
use iroh_blobs::get::fsm::BlobContentNext;
use iroh_blobs::protocol::{ChunkRanges, ChunkRangesExt};

use narun_core::ids::{BlobHash, NodeKey};

use super::{broken, request};
use crate::exchange::Exchange;
use crate::swarm::Fault;

impl Exchange {
    /// Reads a verified, non-empty range of a blob of `size` bytes. Returns `None` if the member lacks the blob.
    pub async fn read_range(
        &self,
        from: NodeKey,
        hash: BlobHash,
        size: u64,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Fault> {
        let mut next = match request(self, from, hash, size, ChunkRanges::bytes(range.clone())).await {
            Err(Fault::Lacks) => return Ok(None),
            next => next?,
        };
        let len = (range.end - range.start) as usize;
        let mut bytes = Vec::with_capacity(len);
        while let BlobContentNext::More((rest, item)) = next {
            // Leaves arrive in order, and may extend beyond the range at both ends.
            if let BaoContentItem::Leaf(leaf) = item.map_err(broken)? {
                self.count_received(&leaf.data);
                let inside = |offset: u64| (offset.saturating_sub(leaf.offset) as usize).min(leaf.data.len());
                bytes.extend_from_slice(&leaf.data[inside(range.start)..inside(range.end)]);
            }
            next = rest.next().await;
        }
        if bytes.len() == len { Ok(Some(bytes.into())) } else { Err(broken("the response is incomplete")) }
    }
}
