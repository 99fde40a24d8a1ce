//! Packs as blobs: on this node, or on the members that hold a snapshot. Shell.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::runtime::Handle;

use narun_blobs::exchange::Exchange;
use narun_core::ids::{BlobHash, NodeKey};

use crate::{Error, Object, Store};

/// Writes to this node's blob store. Reads from it, or else from other members.
pub struct NodeStore {
    exchange: Arc<Exchange>,
    holders: Vec<NodeKey>,
    /// The holder that responded last. It is asked first, so that a dead holder costs only one timeout.
    preferred: AtomicUsize,
    /// Whether to read this node's own copies.
    reads_local: bool,
    on_put: Box<dyn Fn(Object) + Send + Sync>,
    runtime: Handle,
}

impl NodeStore {
    /// `on_put` is called with every new blob. Must be called inside a Tokio runtime.
    pub fn new(
        exchange: Arc<Exchange>,
        holders: Vec<NodeKey>,
        on_put: impl Fn(Object) + Send + Sync + 'static,
    ) -> Self {
        let preferred = AtomicUsize::new(0);
        Self { exchange, holders, preferred, reads_local: true, on_put: Box::new(on_put), runtime: Handle::current() }
    }

    /// A store that reads only the copies of other members, to check them.
    pub fn remote(exchange: Arc<Exchange>, holders: Vec<NodeKey>) -> Self {
        Self { reads_local: false, ..Self::new(exchange, holders, |_| {}) }
    }

    fn get_local(&self, object: Object, range: &Range<u64>) -> Option<Bytes> {
        let store = self.exchange.store();
        (self.reads_local && store.has(&object.hash)).then_some(())?;
        let file: File = self.runtime.block_on(store.read(object.hash)).ok()?.try_into_std().ok()?;
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start).ok()?;
        Some(bytes.into())
    }
}

impl Store for NodeStore {
    fn put(&self, bytes: Bytes) -> Result<BlobHash, Error> {
        let size = bytes.len() as u64;
        let hash = self.runtime.block_on(self.exchange.store().import_reader(&bytes[..], size))?.0;
        (self.on_put)(Object { hash, size });
        Ok(hash)
    }

    fn get(&self, object: Object, range: Range<u64>) -> Result<Bytes, Error> {
        if let Some(bytes) = self.get_local(object, &range) {
            return Ok(bytes);
        }
        let (mut error, preferred) = (Error::Missing(object.hash), self.preferred.load(Ordering::Relaxed));
        for (index, holder) in self.holders.iter().enumerate().cycle().skip(preferred).take(self.holders.len()) {
            match self.runtime.block_on(self.exchange.read_range(*holder, object.hash, object.size, range.clone())) {
                Ok(Some(bytes)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(bytes);
                }
                Ok(None) => {}
                Err(cause) => error = Error::Holders { hash: object.hash, cause: cause.to_string() },
            }
        }
        Err(error)
    }

    /// Only a local copy can be wrong, because the streams of members are verified.
    fn discard(&self, object: Object) -> bool {
        let is_local = self.reads_local && self.exchange.store().has(&object.hash);
        is_local && !self.runtime.block_on(self.exchange.is_sound(object.hash)) && !self.holders.is_empty()
    }
}
