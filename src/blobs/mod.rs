//! Content by its hash.
//!
//! Pure: `image` names a binary by service, tag and platform; `plan` says who should hold which blob; `manifest` cuts a
//! blob into pieces and chunks; `swarm` decides who sends which piece to whom; `limits` has what a node may use,
//! and `inventory` what it gives up first.
//!
//! On the disk: `store` holds whole blobs, `part` those that are arriving, and `reuse` fills a part from similar blobs.
//! `import` takes uploads in, `executable` makes verified programs, `migrate` converts stores from before 0.12.
//! `write_back` keeps all of that from holding up the disk.
//!
//! Between hosts: `exchange` owns all transfers of a node, `fetch` and `provide` are their two sides, and `streaming`
//! serves nodes before 0.12. `shell` does all of that for the runtime.

#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod image;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod inventory;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod limits;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod manifest;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod plan;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod swarm;

pub mod exchange;
pub mod executable;
pub mod fetch;
pub mod part;
pub mod shell;
pub mod store;

pub(crate) mod frames;
pub(crate) mod pipe;

mod disk;
mod import;
mod migrate;
mod provide;
mod reuse;
mod streaming;
mod throttle;
mod write_back;

pub(crate) use streaming::understands_request;

/// Bytes that do not compress and differ everywhere.
#[cfg(test)]
pub(crate) fn noise(len: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}
