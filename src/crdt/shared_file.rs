//! Shared files in the catalog. Pure.
//!
//! The document `file/<name>` holds the revisions of a shared file. The content is a blob; for a directory, the blob is
//! its archive. Each service revision records the content that it was deployed with ([`Pinned`]).

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, FileName, NodeKey, ServiceName};
use narun_core::time::Wall;

/// The content of a file or directory.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Content {
    /// Hash of the blob.
    #[n(0)]
    pub hash: BlobHash,
    /// Size of the blob in bytes.
    #[n(1)]
    pub size: u64,
    /// Whether the blob is the archive of a directory.
    #[n(2)]
    pub is_folder: bool,
    /// Whether the original file was executable.
    #[n(3)]
    pub is_executable: bool,
    /// When it was stored.
    #[n(4)]
    pub at: Wall,
}

/// A revision of a shared file.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct SharedFile {
    /// Revision number, from 1.
    #[n(0)]
    pub number: u32,
    #[n(1)]
    pub content: Content,
    /// Original name of the file or directory.
    #[n(2)]
    pub original: String,
    /// The node that stored it.
    #[n(3)]
    pub author: NodeKey,
    /// The service that the file was deployed with. Such a file is deleted once no service mounts it.
    #[n(4)]
    pub service: Option<ServiceName>,
    /// The services that may mount it; empty: all.
    #[n(5)]
    #[cbor(default)]
    pub services: BTreeSet<ServiceName>,
}

impl SharedFile {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }
}

/// A shared file with the content that a revision was deployed with.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Pinned {
    #[n(0)]
    pub name: FileName,
    #[n(1)]
    pub content: Content,
}
