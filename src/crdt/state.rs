//! The states of OpenTofu and Terraform in the catalog. Pure.
//!
//! Each revision of the document `state/<name>` is a [`Record`] about one version, whose content is an encrypted blob.
//! The ledger decides which version is current. The catalog repeats that decision on every node, so that a state
//! outlives the loss of the ledger.

use narun_core::ids::{BlobHash, NodeKey, RunId, SecretName};
use narun_core::time::Wall;

/// The area of the internal secrets that encrypt states.
pub const KEY_AREA: &str = "states";

/// The size limit of a state, in bytes: tens of thousands of resources. A node holds a state in memory to serve it.
pub const STATE_LEN_MAX: usize = 64 << 20;

/// One version of a state.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Version {
    /// Counts the writes and deletions of the state, from 1.
    #[n(0)]
    pub number: u64,
    #[n(1)]
    pub content: StateContent,
    /// The node that received the content.
    #[n(2)]
    pub author: NodeKey,
    /// The user or workflow that wrote the version.
    #[n(3)]
    pub by: String,
    #[n(4)]
    pub at: Wall,
    /// The job of the step that wrote the version.
    #[n(5)]
    pub job: Option<RunId>,
}

/// A state file, and the blob that holds it.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct StateContent {
    #[n(0)]
    pub blob: BlobHash,
    /// In bytes.
    #[n(1)]
    pub blob_size: u64,
    /// The internal secret that encrypts the blob.
    #[n(2)]
    #[cbor(decode_with = "decode_key")]
    pub key: SecretName,
    /// The hash of the file, which identifies a repeated write. Encrypting a file twice gives two blobs.
    #[n(3)]
    pub digest: BlobHash,
    /// Of the file, in bytes.
    #[n(4)]
    pub size: u64,
    /// The tool increments it with every change.
    #[n(5)]
    pub serial: u64,
    /// The ID that the tool gave the state when it created it.
    #[n(6)]
    pub lineage: String,
    /// The number of managed resources. `None` if the tool itself has encrypted the file.
    #[n(7)]
    pub resources: Option<u64>,
}

/// The decoder of [`SecretName`] refuses the names of internal secrets.
fn decode_key<C>(decoder: &mut minicbor::Decoder<'_>, _: &mut C) -> Result<SecretName, minicbor::decode::Error> {
    match decoder.str()?.split_once('/') {
        Some((KEY_AREA, name)) => Ok(SecretName::internal(KEY_AREA, name)),
        _ => Err(minicbor::decode::Error::message("expected the key of a state")),
    }
}

/// What has become of a version. If several records are about one version, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Standing {
    /// The version is being copied to other nodes.
    #[n(0)]
    Staged,
    /// A step wrote the version, but the version did not become current. The resources that it describes exist.
    #[n(1)]
    Unsaved,
    /// The ledger has made the version current.
    #[n(2)]
    Committed,
}

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Record {
    #[n(0)]
    pub version: Version,
    #[n(1)]
    pub standing: Standing,
}

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// `None` if a later version of narun wrote the record.
    pub fn decode(body: &[u8]) -> Option<Self> {
        minicbor::decode(body).ok()
    }
}
