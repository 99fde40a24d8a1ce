//! Reads container images from registries and archives into a blob store.
//!
//! `documents` parses manifests and configurations, and is pure. `layer` decompresses, verifies and stores one layer.
//! [`registry`] and [`archive`] are the two sources. Content is streamed: no layer is ever in memory as a whole.

pub mod archive;
mod compression;
mod documents;
mod layer;
pub mod registry;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use narun_core::oci::Digest;
use narun_core::refusal::Refusal;
use narun_core::release::Blob;

/// A stream of bytes.
pub type Content = BoxStream<'static, io::Result<Bytes>>;

/// Where layers are stored.
pub trait Store: Send + Sync {
    /// Stores `content` as a blob. If `content` ends with an error, nothing is left behind.
    fn import(&self, content: Content) -> BoxFuture<'_, Result<Blob, Refusal>>;

    /// A stored blob that is said to have this SHA-256 digest, with its content. The caller verifies it.
    fn find(&self, diff_id: Digest) -> BoxFuture<'_, Option<(Blob, Content)>>;
}

/// How large images may be after decompression, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub layer_len_max: u64,
    /// For all layers of one pull or archive together.
    pub total_len_max: u64,
}

/// Text from a registry or an archive, as one short line for a message.
fn shown(text: &str) -> String {
    text.chars().take(200).map(|character| if character.is_control() { ' ' } else { character }).collect()
}

/// Runs blocking work in a thread.
async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    tokio::task::spawn_blocking(work).await.map_err(Refusal::unavailable)?
}
