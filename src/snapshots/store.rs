//! Where packs are stored, and how a caller follows or cancels long work. Shell.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use narun_core::ids::BlobHash;

use crate::Error;

/// More copies than a snapshot can have: on this node, on its holders, and in each bucket.
const COPIES_MAX: usize = 8;

/// A pack or a root.
pub type Object = narun_core::release::Blob;

/// Immutable objects, named by their BLAKE3 hashes.
pub trait Store: Send + Sync {
    /// Stores an object durably.
    fn put(&self, bytes: Bytes) -> Result<BlobHash, Error>;

    /// Reads a part of an object. The result need not be verified: the format authenticates every byte.
    fn get(&self, object: Object, range: Range<u64>) -> Result<Bytes, Error>;

    /// Reports that the bytes of an object were wrong. Returns whether the store has another copy to try.
    fn discard(&self, _object: Object) -> bool {
        false
    }
}

/// Repeats a read of an object while the copy is damaged and the store has another.
pub(crate) fn from_any_copy<T>(
    store: &dyn Store,
    object: Object,
    mut read: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    for _ in 1..COPIES_MAX {
        match read() {
            Err(Error::Damaged(_)) if store.discard(object) => {}
            result => return result,
        }
    }
    read()
}

/// Reads a whole object and verifies its hash.
pub(crate) fn get_verified(store: &dyn Store, object: Object) -> Result<Bytes, Error> {
    let bytes = store.get(object, 0..object.size)?;
    if hash_of(&bytes) == object.hash { Ok(bytes) } else { Err(Error::Damaged(object.hash)) }
}

pub(crate) fn hash_of(bytes: &[u8]) -> BlobHash {
    BlobHash(*blake3::hash(bytes).as_bytes())
}

/// Counts the work done so far.
#[derive(Debug, Default)]
pub struct Progress {
    bytes: AtomicU64,
    files: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn files(&self) -> u64 {
        self.files.load(Ordering::Relaxed)
    }

    /// Makes the work fail with [`Error::Cancelled`] at its next file or block.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn add_bytes(&self, bytes: u64) -> Result<(), Error> {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.proceed()
    }

    pub(crate) fn add_file(&self) -> Result<(), Error> {
        self.files.fetch_add(1, Ordering::Relaxed);
        self.proceed()
    }

    pub(crate) fn proceed(&self) -> Result<(), Error> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }
}
