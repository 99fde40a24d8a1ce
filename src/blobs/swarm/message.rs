//! What is said on a stream of `/narun/pieces/1`. Pure.
//!
//! A stream is about one blob, and begins with `Describe` or `Join`. Requests for pieces are answered in their order.

use std::ops::Range;

use super::PieceSet;
use crate::blobs::manifest::piece_range;
use crate::ids::{BlobHash, NodeKey};

/// From the node that fetches.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Request {
    /// Asks for the manifest, and nothing else.
    #[n(0)]
    Describe(#[n(0)] BlobHash),
    /// Asks for a welcome, and for offers from then on.
    #[n(1)]
    Join(#[n(0)] BlobHash),
    /// Asks for bytes.
    #[n(2)]
    Get {
        /// The bytes.
        #[n(0)]
        portion: Portion,
        /// Whether a seed is to send them even if it has sent that piece before.
        #[n(1)]
        insists: bool,
    },
    /// This piece did not match its hash: the sender should check its disk. Ends the stream.
    #[n(3)]
    Wrong(#[n(0)] u32),
}

/// From the node that provides.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Reply {
    /// It neither holds nor fetches the blob.
    #[n(0)]
    Absent,
    /// An encoded manifest of this many bytes follows the frame.
    #[n(1)]
    Manifest(#[n(0)] u32),
    /// The answer to `Join`.
    #[n(2)]
    Welcome(#[n(0)] Welcome),
    /// What may be asked for now: the pieces that a peer has, or that a seed has not sent yet.
    #[n(3)]
    Offer(#[n(0)] PieceSet),
    /// These bytes follow the frame.
    #[n(4)]
    Bytes(#[n(0)] Portion),
    /// That piece is not on offer any more.
    #[n(5)]
    Declined(#[n(0)] u32),
}

/// What a source says of itself. A peer says nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Welcome {
    /// How many others fetch from this seed already.
    #[n(0)]
    pub rank: Option<u32>,
    /// Some of those.
    #[n(1)]
    pub peers: Vec<NodeKey>,
}

/// A piece, or the parts of it that the receiver has not found in other blobs.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Portion {
    /// The number of the piece.
    #[n(0)]
    pub piece: u32,
    /// Offsets in the blob, ascending.
    #[n(1)]
    pub ranges: Vec<Range<u64>>,
}

impl Portion {
    /// How many bytes it has. None unless its ranges ascend within a piece of a blob of this size.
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
