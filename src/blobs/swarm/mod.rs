//! Who sends which piece of a blob to whom. Pure: the shells and the simulator drive the same code.
//!
//! A *seed* holds the whole blob. *Peers* are fetching it, and pass on the pieces that they have verified.
//!
//! A node that wants a blob joins a few seeds. Each seed introduces it to some of the other nodes that have joined, and
//! offers only pieces that it has not sent yet ([`Seeding`]). So one copy leaves the seed, spread over all peers, which
//! trade the pieces among themselves. A node asks a seed for a piece that it has sent before only while its peers
//! deliver too little ([`Download`]).

mod download;
mod message;
mod piece_set;
mod seeding;

pub use download::{Action, Download, Event, Fault, Outcome, STALL_MAX, TICK};
pub use message::{Portion, Reply, Request, Welcome};
pub use piece_set::PieceSet;
pub use seeding::Seeding;

/// Least time between two offers of a peer that travel without a piece. A message costs as much processor time as 16 KiB.
pub const OFFER_EVERY: std::time::Duration = std::time::Duration::from_millis(30);
