//! A revision's binary for one platform. Pure.

use crate::ids::{BlobHash, ServiceName};
use crate::platform::Platform;

/// One binary of a revision.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Image {
    #[n(0)]
    pub platform: Platform,
    #[n(1)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(2)]
    pub size: u64,
    /// The name of the deployed file, without its directory. For display only.
    #[n(3)]
    pub file_name: String,
}

impl Image {
    /// The name in `list-images`: `<name>-<tag>-<os>-<arch>`.
    pub fn object_name(&self, service: &ServiceName, tag: &str) -> String {
        format!("{service}-{tag}-{}-{}", self.platform.os, self.platform.arch)
    }
}
