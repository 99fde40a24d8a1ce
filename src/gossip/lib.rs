//! Connections between nodes: the shells around `narun_gossip_core`, whose modules this crate re-exports.
//!
//! `transport` is the only module that uses sockets. `join` is the join protocol for non-members.

pub mod join;
pub mod transport;

pub use narun_gossip_core::{dissemination, event, membership, message, neighbors, sync};
