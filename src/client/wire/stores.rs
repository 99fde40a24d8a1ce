//! The JSON types for stored blobs. Pure, plain data. A contract, like all wire types.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::states::CopyState;

/// The progress of an upload. `POST /v1/uploads`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Upload {
    /// The missing parts, in order. Empty once the blob is complete and durable.
    pub missing: Vec<Missing>,
}

/// The missing ranges of one piece.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Missing {
    /// The number of the piece.
    pub piece: u32,
    /// Offsets in the blob.
    pub ranges: Vec<Range<u64>>,
}

/// A binary, shared file, script or archive in the cluster. `GET /v1/blobs`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredBlob {
    /// `blake3:` followed by the hash.
    pub digest: String,
    /// In bytes; null if nothing refers to the blob and no node that has it responded.
    pub size: Option<u64>,
    /// The blob's names as an image or a shared file.
    pub names: Vec<String>,
    /// Why the cluster keeps the blob. If empty, it will be removed soon.
    pub kept_for: Vec<BlobReference>,
    /// The nodes that have it.
    pub nodes: Vec<BlobCopy>,
    /// The nodes that are fetching it.
    #[serde(default)]
    pub fetching: Vec<BlobFetch>,
}

/// A node's download of a blob.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobFetch {
    /// The node's name.
    pub node: String,
    /// The progress, from 0 to 100.
    pub percent: u32,
}

/// One reason why the cluster keeps a blob.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobReference {
    /// `current`, `running`, `rollback` or `restore` for a revision; `file`; `workflow`; `image` for the stored name
    /// of a container image; or `job`, also for workflow runs.
    pub kind: String,
    /// The service or the shared file.
    pub name: Option<String>,
    /// The number of the revision.
    pub revision: Option<u32>,
    /// A human-readable description.
    pub text: String,
}

/// A blob on one node.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobCopy {
    /// The node's name.
    pub node: String,
    /// `in-use`, `replica`, `uploaded`, `cached`, `unused`, or `unknown` if the node did not respond or does not know
    /// yet.
    pub state: CopyState,
}

/// The store of one node. `GET /v1/stores`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Store {
    /// The node's name.
    pub node: String,
    /// Why the node did not respond. All figures are then 0.
    pub error: Option<String>,
    /// Number of blobs.
    pub blobs: usize,
    /// The size of the blobs and their executables, in bytes.
    pub size: u64,
    /// The node's `--store-limit`, in bytes.
    pub limit: Option<u64>,
    /// Bytes of unfinished transfers, not included in `size`.
    pub partial: u64,
    /// Bytes that `narun image gc` would free.
    pub reclaimable: u64,
    /// Bytes of blobs sent to members since the node started.
    pub sent: u64,
    /// Bytes of blobs received from members since the node started.
    pub received: u64,
}

/// The query of `DELETE /v1/images/{name}`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct ImageDeletion {
    /// Delete the image even if it is kept for a rollback or a restore, which then becomes impossible.
    pub force: bool,
    /// Only report what would happen.
    pub dry_run: bool,
}

/// `POST /v1/stores/gc`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Collection {
    /// Release the blobs of all but this many earlier versions of each service. Null releases none.
    pub keep: Option<u32>,
    /// Only report what would happen.
    pub dry_run: bool,
}

/// The result of a deletion or a garbage collection, or of its dry run.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Cleaned {
    /// The rollbacks and restores that are no longer possible.
    pub released: Vec<BlobReference>,
    /// The result for each node.
    pub nodes: Vec<CleanedStore>,
}

/// What was removed from one node.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct CleanedStore {
    /// The node's name.
    pub node: String,
    /// In bytes.
    pub freed: u64,
    /// Why the node did not remove everything. It removes unused blobs automatically later.
    pub error: Option<String>,
}
