//! Content-addressed storage: the shells around `narun_blobs_core`, whose modules this crate re-exports.
//!
//! On disk: `store` holds complete blobs, `part` holds those still arriving, and `reuse` fills a part from similar
//! blobs. `import` stores uploads, `executable` creates verified executables, and `migrate` converts 0.4.0 stores.
//! `early_copy` writes an executable while its blob arrives. `write_back` keeps these writes from saturating the disk.
//!
//! Between hosts: `exchange` owns all transfers of a node, `fetch` and `provide` are their two sides, and `streaming`
//! serves 0.4.0 nodes. `shell` connects all of this to the runtime.

pub mod exchange;
pub mod executable;
pub mod fetch;
pub mod part;
pub mod shell;
pub mod store;

pub mod frames;

mod container;
mod disk;
mod early_copy;
mod import;
mod migrate;
mod provide;
mod release;
mod reuse;
mod streaming;
mod throttle;
mod write_back;

pub use narun_blobs_core::{event, inventory, limits, manifest, plan, swarm};
pub use streaming::understands_request;
