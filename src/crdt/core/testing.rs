//! Fixtures for the tests of this crate and the crates above it.

use narun_core::ids::NodeKey;

use crate::admission::Signatures;

/// Test signatures without private keys: a keyed hash that every node can verify, and therefore also forge.
pub struct HashSignatures(pub NodeKey);

impl Signatures for HashSignatures {
    fn key(&self) -> NodeKey {
        self.0
    }

    fn sign(&self, bytes: &[u8]) -> Vec<u8> {
        blake3::keyed_hash(&self.0.0, bytes).as_bytes().to_vec()
    }

    fn verify(&self, key: &NodeKey, bytes: &[u8], signature: &[u8]) -> bool {
        blake3::keyed_hash(&key.0, bytes).as_bytes() == signature
    }
}
