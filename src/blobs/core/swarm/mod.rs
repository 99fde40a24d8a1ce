//! Decides which node sends which piece of a blob where. Pure: the shells and the simulator drive the same code.
//!
//! A *seed* holds the complete blob. *Peers* are fetching it, and forward the pieces that they have verified.
//!
//! A node that needs a blob joins a few seeds. Each seed introduces it to some of the other nodes that have joined, and
//! offers only pieces that it has not sent yet ([`Seeding`]). The seed therefore sends one copy, spread over all peers,
//! and the peers trade the pieces among themselves. A node requests an already sent piece from a seed only while its
//! peers deliver too little ([`Download`]).

mod download;
mod message;
mod offers;
mod piece_set;
mod seeding;

pub use download::{Action, Download, Event, Fault, Outcome, STALL_MAX, TICK};
pub use message::{Portion, Reply, Request, Welcome};
pub use offers::{OFFER_EVERY, is_offer_urgent};
pub use piece_set::PieceSet;
pub use seeding::Seeding;

/// Encodes a message as a frame: a four-byte big-endian length, then CBOR.
pub fn frame(message: &impl minicbor::Encode<()>) -> Vec<u8> {
    let body = minicbor::to_vec(message).expect("encoding into memory cannot fail");
    [&(body.len() as u32).to_be_bytes(), &body[..]].concat()
}
