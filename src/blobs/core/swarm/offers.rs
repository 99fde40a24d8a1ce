//! When a peer sends an offer in a message of its own. Pure.

use std::time::Duration;

use super::PieceSet;
use crate::manifest::{piece_count, piece_len};

/// Minimum interval between a peer's offers that are neither attached to a piece nor urgent. A message costs as much
/// CPU time as 16 KiB of data.
pub const OFFER_EVERY: Duration = Duration::from_millis(30);

/// This much new data is offered at once. A gigabit link delivers it in a third of [`OFFER_EVERY`].
const URGENT_LEN: u64 = 1 << 20;

/// Each of the last pieces is offered at once. Nothing else is left to transfer, so every hop would add a full
/// interval.
const LAST_PIECES: u32 = 8;

/// Whether a peer that has the pieces `here` of a blob of `size` bytes should replace its last offer without waiting.
pub fn is_offer_urgent(size: u64, offered: &PieceSet, here: &PieceSet) -> bool {
    let new = here.len().saturating_sub(offered.len());
    u64::from(new) * piece_len(size) >= URGENT_LEN || (new > 0 && here.len() + LAST_PIECES > piece_count(size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn much_new_data_and_the_last_pieces_are_offered_at_once() {
        // 160 pieces of 64 KiB.
        let is_urgent =
            |offered: u32, here: u32| is_offer_urgent(10 << 20, &(0..offered).collect(), &(0..here).collect());
        assert!(!is_urgent(0, 15) && is_urgent(0, 16));
        assert!(!is_urgent(151, 152) && is_urgent(152, 153) && is_urgent(159, 160));
        assert!(!is_urgent(160, 160));
    }
}
