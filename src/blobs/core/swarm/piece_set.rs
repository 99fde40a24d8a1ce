//! A set of the pieces of one blob. Pure.

/// One bit per piece, lowest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct PieceSet(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>);

impl PieceSet {
    pub fn contains(&self, piece: u32) -> bool {
        self.0.get(piece as usize / 8).is_some_and(|byte| byte & bit(piece) != 0)
    }

    pub fn insert(&mut self, piece: u32) {
        let at = piece as usize / 8;
        self.0.resize(self.0.len().max(at + 1), 0);
        self.0[at] |= bit(piece);
    }

    /// Returns true if the piece was in the set.
    pub fn remove(&mut self, piece: u32) -> bool {
        let was_there = self.contains(piece);
        if was_there {
            self.0[piece as usize / 8] &= !bit(piece);
        }
        was_there
    }

    pub fn len(&self) -> u32 {
        self.0.iter().map(|byte| byte.count_ones()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|byte| *byte == 0)
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.common(other, 0).collect()
    }

    /// Iterates over the intersection, starting near `start` and wrapping around.
    pub(super) fn common<'a>(&'a self, other: &'a Self, start: u32) -> impl Iterator<Item = u32> + 'a {
        let len = self.0.len().min(other.0.len());
        let first = start as usize / 8 % len.max(1);
        let bytes = (first..len).chain(0..first).map(|at| (at as u32 * 8, self.0[at] & other.0[at]));
        let pieces = |(base, byte): (u32, u8)| (base..base + 8).filter(move |piece| byte & bit(*piece) != 0);
        bytes.filter(|(_, byte)| *byte != 0).flat_map(pieces)
    }
}

impl FromIterator<u32> for PieceSet {
    fn from_iter<I: IntoIterator<Item = u32>>(pieces: I) -> Self {
        let mut set = Self::default();
        pieces.into_iter().for_each(|piece| set.insert(piece));
        set
    }
}

fn bit(piece: u32) -> u8 {
    1 << (piece % 8)
}
