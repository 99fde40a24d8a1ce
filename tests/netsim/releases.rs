//! Simulated releases. The hash of an index shows that it is one, and which parts it has.

use narun_core::ids::BlobHash;
use narun_core::release::Blob;

/// The first bytes of the hash of an index. The next four identify its service.
const MARK: [u8; 4] = *b"tree";

/// The index of a release with the code of a binary. All releases of a service share their first part.
pub(crate) fn index(service: &str, BlobHash(mut hash): BlobHash) -> BlobHash {
    hash[..4].copy_from_slice(&MARK);
    hash[4..8].copy_from_slice(&BlobHash::of(service.as_bytes()).0[..4]);
    BlobHash(hash)
}

/// The parts of a release, or none for a binary.
pub(crate) fn parts(BlobHash(hash): BlobHash) -> Vec<Blob> {
    if hash[..4] != MARK {
        return Vec::new();
    }
    let part = |of: &[u8], size| Blob { hash: BlobHash::of(of), size };
    vec![part(&hash[..8], 900_000), part(&hash, 50_000)]
}
