//! Verifies and stores a layer while it is downloaded. Shell.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use narun_core::oci::{Digest, Layer};
use narun_core::refusal::Refusal;
use narun_core::refusal::RefusalCode;

use super::Progress;
use super::failure::{self, Failure};
use crate::layer::{Fault, Hashed, Importer, mismatch};
use crate::shown;

/// The download of a layer, which runs in a thread.
pub(super) struct Transfer {
    progress: Arc<Progress>,
    /// Whether the connection has failed, as opposed to the decompression.
    is_broken: AtomicBool,
    is_wanted: AtomicBool,
}

/// Ends the thread of a transfer when its pull fails or is dropped.
pub(super) struct Cancel(pub(super) Arc<Transfer>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.is_wanted.store(false, Ordering::Relaxed);
    }
}

struct Watched<'a, R>(R, &'a Transfer);

impl<R: Read> Read for Watched<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let Transfer { progress, is_broken, is_wanted } = self.1;
        let read = if is_wanted.load(Ordering::Relaxed) {
            self.0.read(buffer)
        } else {
            Err(std::io::Error::other("cancelled"))
        };
        match &read {
            Ok(len) => drop(progress.done.fetch_add(*len as u64, Ordering::Relaxed)),
            Err(_) => is_broken.store(true, Ordering::Relaxed),
        }
        read
    }
}

impl Transfer {
    pub(super) fn new(progress: Arc<Progress>) -> Arc<Self> {
        Arc::new(Self { progress, is_broken: false.into(), is_wanted: true.into() })
    }

    /// Stores a layer that has `digest` and `size` as it is sent, and `diff_id` after decompression. Blocks.
    pub(super) fn store(
        &self,
        source: impl Read,
        (digest, size): (Digest, u64),
        diff_id: Digest,
        importer: &Importer,
    ) -> Result<Layer, Failure> {
        let mut raw = Hashed::new(Watched(source, self).take(size));
        let stored = match importer.import(&mut raw, Some(diff_id)) {
            Err(Fault::Refused(refusal)) if refusal.code != RefusalCode::Invalid => return Err(refusal.into()),
            stored => stored,
        };
        let found = if self.is_broken.load(Ordering::Relaxed) { None } else { raw.finish().ok() };
        match (found, stored) {
            (None, stored) => {
                let cause = if let Err(Fault::Unreadable(error)) = stored {
                    failure::cause(&error)
                } else {
                    "it was closed".into()
                };
                Err(Failure::Interrupted(cause))
            }
            (Some(found), _) if found != digest => Err(mismatch("a layer", found, digest).into()),
            (_, Err(Fault::Unreadable(error))) => {
                Err(Refusal::invalid(format!("cannot unpack the layer `{digest}`: {}", shown(&error.to_string())))
                    .into())
            }
            (_, Err(Fault::Refused(refusal))) => Err(refusal.into()),
            (_, Ok(layer)) => Ok(layer),
        }
    }
}
