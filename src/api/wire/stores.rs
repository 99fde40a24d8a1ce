//! The forms of the API around stored blobs, in JSON. Pure, plain data. A contract, like the forms beside it.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// How far an upload is. `POST /v1/uploads`
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Upload {
    /// In order. Empty once the blob is whole and durable.
    pub missing: Vec<Missing>,
}

/// What the node lacks of one piece.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Missing {
    /// The number of the piece.
    pub piece: u32,
    /// Offsets in the blob.
    pub ranges: Vec<Range<u64>>,
}

/// A binary, shared file, script or archive in the cluster. `GET /v1/blobs`
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredBlob {
    /// `blake3:` and its hash.
    pub digest: String,
    /// In bytes; null if nothing refers to it and no node that has it answered.
    pub size: Option<u64>,
    /// Its names as an image or a shared file.
    pub names: Vec<String>,
    /// Why the cluster keeps it. Empty: it is removed soon.
    pub kept_for: Vec<BlobReference>,
    /// The nodes that have it.
    pub nodes: Vec<BlobCopy>,
    /// The nodes that are fetching it.
    #[serde(default)]
    pub fetching: Vec<BlobFetch>,
}

/// A blob on its way to one node.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobFetch {
    /// The node's name.
    pub node: String,
    /// How much of it the node has, from 0 to 100.
    pub percent: u32,
}

/// One reason why the cluster keeps a blob.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobReference {
    /// `current`, `running`, `rollback` or `restore` for a revision; `file`; or `job`, also for workflow runs.
    pub kind: String,
    /// The service or the shared file.
    pub name: Option<String>,
    /// The number of the revision.
    pub revision: Option<u32>,
    /// The same for people.
    pub text: String,
}

/// A blob on one node.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobCopy {
    /// The node's name.
    pub node: String,
    /// `in-use`, `replica`, `uploaded`, `cached`, `unused`, or `unknown` if the node did not answer or does not know yet.
    pub state: String,
}

/// The store of one node. `GET /v1/stores`
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Store {
    /// The node's name.
    pub node: String,
    /// Why it did not answer. All figures are 0 then.
    pub error: Option<String>,
    /// How many blobs it has.
    pub blobs: usize,
    /// Its blobs and their executables, in bytes.
    pub size: u64,
    /// Its `--store-limit`, in bytes.
    pub limit: Option<u64>,
    /// Bytes of unfinished transfers, beside that.
    pub partial: u64,
    /// Bytes that `narun image gc` would free.
    pub reclaimable: u64,
    /// Bytes of blobs that it has sent to members since it started.
    pub sent: u64,
    /// Bytes of blobs that it has received from members since it started.
    pub received: u64,
}

/// The query of `DELETE /v1/images/{name}`.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct ImageDeletion {
    /// Also if it is kept for a rollback or a restore, which is then impossible.
    pub force: bool,
    /// Only says what would happen.
    pub dry_run: bool,
}

/// `POST /v1/stores/gc`
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Collection {
    /// Gives up the blobs of all but this many earlier versions of each service. Null: of none.
    pub keep: Option<u32>,
    /// Only says what would happen.
    pub dry_run: bool,
}

/// What a deletion or a collection has done, or would do.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Cleaned {
    /// The rollbacks and restores that are not possible any more.
    pub released: Vec<BlobReference>,
    /// All nodes.
    pub nodes: Vec<CleanedStore>,
}

/// What was removed from one node.
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct CleanedStore {
    /// The node's name.
    pub node: String,
    /// In bytes.
    pub freed: u64,
    /// Why it has not removed everything. It removes unused blobs by itself later.
    pub error: Option<String>,
}
