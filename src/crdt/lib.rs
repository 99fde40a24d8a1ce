//! The state that the cluster replicates without consensus. Pure.
//!
//! - `catalog` holds one Automerge document per named object. `revision`, `app`, `node_settings`, `shared_file`,
//!   `secret` and `workflow_file` define the content of those documents.
//! - `roster` holds the signed single-writer records that nodes report.
//! - `tree` is the hash tree that lets two nodes find their differences cheaply.
//! - `access` defines the API tokens.
//! - `admission`, `trust` and `ticket` are re-exported from `narun_crdt_core`.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod access;
pub mod app;
pub mod catalog;
pub mod certificate;
mod chunks;
pub mod configuration;
pub mod doc_kind;
pub mod document;
pub mod failure;
pub mod named_image;
pub mod node_settings;
pub mod notification;
mod past;
pub mod places;
pub mod revision;
pub mod roster;
pub mod secret;
pub mod shared_file;
pub mod snapshot;
pub mod state;
pub mod target;
pub mod traffic;
pub mod transfer;
pub mod tree;
pub mod upgrade;
pub mod workflow_file;

#[cfg(any(test, feature = "testing"))]
pub use narun_crdt_core::testing;
pub use narun_crdt_core::{admission, ticket, trust};
