//! Several stores of the same objects, read as one. Shell.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use narun_core::ids::BlobHash;

use crate::{Error, Object, Store};

/// Reads each object from the first store that has it intact.
pub(crate) struct Copies {
    stores: Vec<Arc<dyn Store>>,
    /// The store that is asked first. It changes when that store is unreachable, which then costs only one timeout.
    preferred: AtomicUsize,
    reads: Mutex<BTreeMap<BlobHash, Reads>>,
}

/// What is known about the copies of an object, by the positions of their stores.
#[derive(Clone, Default)]
struct Reads {
    last: usize,
    damaged: Vec<usize>,
}

impl Copies {
    pub(crate) fn new(stores: Vec<Arc<dyn Store>>) -> Self {
        Self { stores, preferred: AtomicUsize::new(0), reads: Mutex::default() }
    }
}

impl Store for Copies {
    fn put(&self, bytes: Bytes) -> Result<BlobHash, Error> {
        self.stores[0].put(bytes)
    }

    fn get(&self, object: Object, range: Range<u64>) -> Result<Bytes, Error> {
        let damaged = self.reads.lock().entry(object.hash).or_default().damaged.clone();
        let (preferred, count) = (self.preferred.load(Ordering::Relaxed), self.stores.len());
        let mut failure: Option<Error> = None;
        for at in (preferred..count).chain(0..preferred).filter(|at| !damaged.contains(at)) {
            match self.stores[at].get(object, range.clone()) {
                Ok(bytes) => {
                    self.reads.lock().entry(object.hash).or_default().last = at;
                    if failure.is_some_and(|error| !error.is_damage()) {
                        self.preferred.store(at, Ordering::Relaxed);
                    }
                    return Ok(bytes);
                }
                // The object is lost only if every store says so.
                Err(error) => failure = failure.filter(|first| !first.is_damage()).or(Some(error)),
            }
        }
        Err(failure.unwrap_or(Error::Damaged(object.hash)))
    }

    fn discard(&self, object: Object) -> bool {
        let last = self.reads.lock().entry(object.hash).or_default().last;
        if self.stores[last].discard(object) {
            return true;
        }
        let mut reads = self.reads.lock();
        let damaged = &mut reads.entry(object.hash).or_default().damaged;
        if !damaged.contains(&last) {
            damaged.push(last);
        }
        damaged.len() < self.stores.len()
    }
}
