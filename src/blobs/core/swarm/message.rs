//! The messages of `/narun/pieces/1`. Pure.
//!
//! A stream concerns one blob and starts with `Describe` or `Join`. Piece requests are served in order.

use std::ops::Range;

use narun_core::ids::{BlobHash, NodeKey};

use super::PieceSet;
use crate::manifest::piece_range;

/// A message from the fetching node.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Request {
    /// Requests only the manifest.
    #[n(0)]
    Describe(#[n(0)] BlobHash),
    /// Requests a welcome, followed by offers.
    #[n(1)]
    Join(#[n(0)] BlobHash),
    /// Requests data.
    #[n(2)]
    Get {
        #[n(0)]
        portion: Portion,
        /// Whether a seed should send the data even if it has already sent this piece.
        #[n(1)]
        insists: bool,
    },
    /// This piece did not match its hash, so the provider should check its disk. Ends the stream.
    #[n(3)]
    Wrong(#[n(0)] u32),
}

/// A message from the providing node.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Reply {
    /// The node neither holds nor is fetching the blob.
    #[n(0)]
    Absent,
    /// An encoded manifest of this many bytes follows the frame.
    #[n(1)]
    Manifest(#[n(0)] u32),
    /// The response to `Join`.
    #[n(2)]
    Welcome(#[n(0)] Welcome),
    /// The pieces that may be requested: those that a peer has, or that a seed has not sent yet.
    #[n(3)]
    Offer(#[n(0)] PieceSet),
    /// The portion's data follows the frame.
    #[n(4)]
    Bytes(#[n(0)] Portion),
    /// The piece is not offered any more.
    #[n(5)]
    Declined(#[n(0)] u32),
}

/// A source's description of itself. Empty for a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Welcome {
    /// The number of other nodes already fetching from this seed.
    #[n(0)]
    pub rank: Option<u32>,
    /// A subset of those nodes.
    #[n(1)]
    pub peers: Vec<NodeKey>,
}

/// A piece, or the ranges of it that the receiver did not find in other blobs.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Portion {
    #[n(0)]
    pub piece: u32,
    /// Offsets in the blob, ascending.
    #[n(1)]
    pub ranges: Vec<Range<u64>>,
}

impl Portion {
    /// The length in bytes. `None` unless the ranges are ascending and within the piece, in a blob of `size` bytes.
    pub fn checked_len(&self, size: u64) -> Option<usize> {
        let mut free = piece_range(size, self.piece)?;
        self.ranges.iter().try_fold(0, |len, range| {
            let fits = free.start <= range.start && range.start <= range.end && range.end <= free.end;
            free.start = range.end;
            fits.then(|| len + (range.end - range.start) as usize)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portion_stays_within_its_piece() {
        let len = |piece, ranges: &[(u64, u64)]| {
            Portion { piece, ranges: ranges.iter().map(|(start, end)| *start..*end).collect() }.checked_len(100_000)
        };
        assert_eq!(len(1, &[(65_536, 65_540), (99_000, 100_000)]), Some(1_004));
        for wrong in [&[(0, 65_537)][..], &[(5, 4)], &[(0, 10), (9, 12)], &[(0, u64::MAX)]] {
            assert_eq!(len(0, wrong), None, "{wrong:?}");
        }
        assert_eq!((len(1, &[(0, 1)]), len(2, &[])), (None, None));
    }
}
