//! Writes and reads snapshots of volumes, on nodes and in buckets. `docs/design/snapshots.md` explains the format.
//!
//! `format` defines the stored bytes, and `keys` encrypts them. `write` turns a directory into packs, and `read` turns
//! packs into a directory or a stream. Both work on a [`Store`], which `nodes` and `bucket` implement.
//! `copies` combines several stores.
//!
//! All calls block. In a node, they belong on a blocking thread.

mod format;
mod keys;
mod store;

mod read;
mod write;

pub mod bucket;
mod copies;
mod nodes;

mod error;
mod parallel;

#[cfg(test)]
mod tests;

pub use bucket::{Bucket, Series, Upload};
pub use error::Error;
pub use format::understands;
pub use keys::{Key, Keys};
pub use nodes::NodeStore;
pub use read::{Kind, Listed, Restore, Snapshot, Totals, receive, receive_over};
pub use store::{Object, Progress, Store};
pub use write::{Writer, Written};
