//! Which blobs this node needs, keeps and removes. Pure.

pub mod containers;
pub(crate) mod copies;
pub(crate) mod demand;
pub mod names;
pub(crate) mod prefetch;
pub mod references;
mod replicas;
pub(crate) mod retention;
