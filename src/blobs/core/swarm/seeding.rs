//! The state of a seed while other nodes fetch one blob from it. Pure.

use narun_core::ids::NodeKey;

use super::{PieceSet, Welcome};
use crate::manifest::piece_count;

/// Up to this size a seed serves every node directly, which is faster than connecting them to each other.
const DIRECT_LEN_MAX: u64 = 256 << 10;

/// Maximum number of nodes that are offered unsent pieces. They share the seed's link, so more would delay each piece.
const SERVED_MAX: usize = 64;

/// The state of a seed, from the first node that joins until the last one has left.
#[derive(Debug)]
pub struct Seeding {
    is_direct: bool,
    /// In order of arrival.
    takers: Vec<NodeKey>,
    unsent: PieceSet,
}

impl Seeding {
    /// `size` is the blob's size in bytes.
    pub fn new(size: u64) -> Self {
        Self { is_direct: size <= DIRECT_LEN_MAX, takers: Vec::new(), unsent: (0..piece_count(size)).collect() }
    }

    /// Introduces a new node to the nodes that joined 1, 2, 4, 8, ... positions before it, which then also fetch from
    /// it. Both a node's peer count and the longest path between two nodes thus grow logarithmically with the number of
    /// nodes.
    pub fn join(&mut self, node: NodeKey) -> Welcome {
        let rank = self.takers.len();
        let earlier = (0..).map_while(|power| rank.checked_sub(1 << power)).map(|place| self.takers[place]);
        let peers = earlier.filter(|peer| *peer != node && !self.is_direct).collect();
        self.takers.push(node);
        Welcome { rank: u32::try_from(rank).ok(), peers }
    }

    /// Undoes one [`Seeding::join`]. Returns true if no node is left.
    pub fn leave(&mut self, node: NodeKey) -> bool {
        if let Some(place) = self.takers.iter().position(|taker| *taker == node) {
            self.takers.remove(place);
        }
        self.takers.is_empty()
    }

    /// The pieces that a node may request without insisting.
    pub fn offer(&self, node: NodeKey) -> PieceSet {
        let is_served = self.is_direct || self.takers.iter().take(SERVED_MAX).any(|taker| *taker == node);
        if is_served { self.unsent.clone() } else { PieceSet::default() }
    }

    /// Decides whether to send a requested piece.
    pub fn grants(&mut self, piece: u32, insists: bool) -> bool {
        self.is_direct || self.unsent.remove(piece) || insists
    }
}
