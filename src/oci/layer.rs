//! Decompresses a layer into the store, and computes its digests on the way. Shell. Blocks.
//!
//! Nodes transfer only the chunks of a layer that they lack. The archive has the time of each file in its header, so a
//! build that changes all file times changes every chunk with a header, even if the contents are equal.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use ring::digest::{Context, SHA256};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use narun_core::oci::{Digest, Layer};
use narun_core::refusal::Refusal;

use crate::compression::decompressed;
use crate::{Limits, Store};

/// The size of one buffer on its way to the store, and how many may wait.
const BUFFER_LEN: u64 = 256 << 10;
const BUFFERS_MAX: usize = 4;

/// A reader that hashes and counts what passes through it.
pub(crate) struct Hashed<R> {
    source: R,
    context: Context,
    pub(crate) len: u64,
}

impl<R: Read> Hashed<R> {
    pub(crate) fn new(source: R) -> Self {
        Self { source, context: Context::new(&SHA256), len: 0 }
    }

    /// Reads the rest, and returns the digest of everything.
    pub(crate) fn finish(&mut self) -> io::Result<Digest> {
        io::copy(self, &mut io::sink())?;
        Ok(Digest(self.context.clone().finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(buffer)?;
        self.context.update(&buffer[..len]);
        self.len += len as u64;
        Ok(len)
    }
}

pub(crate) fn digest_of(bytes: &[u8]) -> Digest {
    Hashed::new(bytes).finish().expect("reading from memory cannot fail")
}

/// Why a layer was not stored.
pub(crate) enum Fault {
    /// The source failed, or is not validly compressed.
    Unreadable(io::Error),
    Refused(Refusal),
}

/// Stores the layers of one pull or archive.
pub(crate) struct Importer {
    pub(crate) store: Arc<dyn Store>,
    limits: Limits,
    /// The size of the layers that are stored or arriving, in bytes.
    total_len: AtomicU64,
}

impl Importer {
    pub(crate) fn new(store: Arc<dyn Store>, limits: Limits) -> Self {
        Self { store, limits, total_len: AtomicU64::new(0) }
    }

    /// Stores the decompressed content of `source`, unless it lacks the digest `expected`. Must run in a blocking
    /// thread of the runtime.
    pub(crate) fn import(&self, source: impl Read, expected: Option<Digest>) -> Result<Layer, Fault> {
        let mut content = Hashed::new(decompressed(source).map_err(Fault::Unreadable)?);
        let (sender, mut buffers) = mpsc::channel(BUFFERS_MAX);
        let (store, stream) = (self.store.clone(), futures::stream::poll_fn(move |context| buffers.poll_recv(context)));
        let stored = Handle::current().spawn(async move { store.import(stream.boxed()).await });
        let sent = self.send(&mut content, &sender, expected);
        if sent.is_err() {
            self.total_len.fetch_sub(content.len, Ordering::Relaxed);
            // Fails only if the store has stopped reading.
            let _ = sender.blocking_send(Err(io::Error::other("the layer is incomplete")));
        }
        drop(sender);
        let stopped = || Refusal::unavailable("this node is stopping");
        let stored = Handle::current().block_on(stored).unwrap_or_else(|_| Err(stopped()));
        let (diff_id, blob) = (sent?, stored.map_err(Fault::Refused)?);
        Ok(Layer { blob, diff_id: diff_id.ok_or_else(|| Fault::Refused(stopped()))? })
    }

    /// Returns the digest of the content, or `None` if the store has failed.
    fn send(
        &self,
        content: &mut Hashed<impl Read>,
        sender: &mpsc::Sender<io::Result<Bytes>>,
        expected: Option<Digest>,
    ) -> Result<Option<Digest>, Fault> {
        loop {
            let mut buffer = Vec::with_capacity(BUFFER_LEN as usize);
            let read = content.take(BUFFER_LEN).read_to_end(&mut buffer);
            let total_len = self.total_len.fetch_add(buffer.len() as u64, Ordering::Relaxed) + buffer.len() as u64;
            if read.map_err(Fault::Unreadable)? == 0 {
                break;
            }
            self.check_len(content.len, total_len).map_err(Fault::Refused)?;
            if sender.blocking_send(Ok(buffer.into())).is_err() {
                return Ok(None);
            }
        }
        let found = content.finish().map_err(Fault::Unreadable)?;
        match expected.filter(|expected| *expected != found) {
            Some(expected) => Err(Fault::Refused(mismatch("the content of a layer", found, expected))),
            None => Ok(Some(found)),
        }
    }

    fn check_len(&self, layer_len: u64, total_len: u64) -> Result<(), Refusal> {
        let (what, limit) = match self.limits {
            Limits { layer_len_max, .. } if layer_len > layer_len_max => ("a layer unpacks", layer_len_max),
            Limits { total_len_max, .. } if total_len > total_len_max => ("the layers unpack", total_len_max),
            _ => return Ok(()),
        };
        Err(Refusal::limit(format!("{what} to more than the limit of {} MiB", limit >> 20)))
    }
}

pub(crate) fn mismatch(what: &str, found: Digest, expected: Digest) -> Refusal {
    Refusal::invalid(format!("wrong digest: {what} has `{found}`, expected `{expected}`"))
}
