//! What a seed knows while others fetch one blob from it. Pure.

use super::{PieceSet, Welcome};
use crate::blobs::manifest::piece_count;
use crate::ids::NodeKey;

/// Up to this size a seed serves everybody itself: that takes less time than connecting them.
const DIRECT_LEN_MAX: u64 = 256 << 10;

/// How many nodes are offered unsent pieces. They share the seed's link, so with more each piece would arrive later.
const SERVED_MAX: usize = 64;

/// The state of a seed, from the first node that joins until the last one has left.
#[derive(Debug)]
pub struct Seeding {
    is_direct: bool,
    /// In the order of their arrival.
    takers: Vec<NodeKey>,
    unsent: PieceSet,
}

impl Seeding {
    /// For a blob of `size` bytes.
    pub fn new(size: u64) -> Self {
        Self { is_direct: size <= DIRECT_LEN_MAX, takers: Vec::new(), unsent: (0..piece_count(size)).collect() }
    }

    /// Introduces a newcomer to those that came 1, 2, 4, 8, ... places before it, which then fetch from it as well. So the
    /// number of a node's peers, and the longest way between two nodes, grow with the logarithm of their number.
    pub fn join(&mut self, node: NodeKey) -> Welcome {
        let rank = self.takers.len();
        let earlier = (0..).map_while(|power| rank.checked_sub(1 << power)).map(|place| self.takers[place]);
        let peers = earlier.filter(|peer| *peer != node && !self.is_direct).collect();
        self.takers.push(node);
        Welcome { rank: u32::try_from(rank).ok(), peers }
    }

    /// Undoes one [`Seeding::join`]. True if nobody is left.
    pub fn leave(&mut self, node: NodeKey) -> bool {
        if let Some(place) = self.takers.iter().position(|taker| *taker == node) {
            self.takers.remove(place);
        }
        self.takers.is_empty()
    }

    /// What a node may ask for without insisting.
    pub fn offer(&self, node: NodeKey) -> PieceSet {
        let is_served = self.is_direct || self.takers.iter().take(SERVED_MAX).any(|taker| *taker == node);
        if is_served { self.unsent.clone() } else { PieceSet::default() }
    }

    /// Whether to send a piece that was asked for.
    pub fn grants(&mut self, piece: u32, insists: bool) -> bool {
        self.is_direct || self.unsent.remove(piece) || insists
    }
}
