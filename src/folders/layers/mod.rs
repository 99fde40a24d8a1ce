//! The layers of container images, as directories that overlayfs stacks.
//!
//! `pool` unpacks each layer once and removes unused ones. `unpack` creates one layer from the `entries` of its
//! archive, and consults the `stack` of the layers below it. `copy` fills a volume from a mounted image.

mod pool;
mod unpack;

mod attributes;
mod copy;
mod entries;
mod stack;

#[cfg(test)]
mod tests;

pub use copy::copy_tree;
pub use entries::understands;
pub use pool::{Pool, layer_names};
pub use stack::Stack;
