//! The container images that are arriving on this node, and those that arrived last. Shell.
//!
//! The catalog does not know the images of jobs, or those that have not been deployed yet. This memory saves their next
//! download. Losing it costs one download.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, Semaphore, SemaphorePermit};

use narun_core::image::Image;
use narun_core::oci::{Container, Digest, Reference};
use narun_core::platform::Platform;
use narun_core::release::Blob;

/// How many images are remembered, at a few KiB each.
const RECENT_MAX: usize = 128;

/// How many pulls and archives are read at once. Each takes up to three threads and a few MiB.
const AT_ONCE_MAX: usize = 4;

/// An image, with the platforms that the registry was asked for. Those are `None` for an archive.
type Arrival = (Vec<Image>, Option<BTreeSet<Platform>>);

pub(crate) struct Arrivals {
    /// Newest first.
    recent: Mutex<VecDeque<Arrival>>,
    pulling: Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
    turns: Semaphore,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self { recent: Mutex::default(), pulling: Mutex::default(), turns: Semaphore::new(AT_ONCE_MAX) }
    }
}

impl Arrivals {
    /// Waits until few enough images are arriving.
    pub(super) async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("the semaphore is never closed")
    }

    /// Waits until no other request pulls this image.
    pub(super) async fn alone_with(&self, digest: Digest) -> OwnedMutexGuard<()> {
        let lock = {
            let mut pulling = self.pulling.lock();
            pulling.retain(|_, lock| lock.strong_count() > 0);
            let lock = pulling.get(&digest).and_then(Weak::upgrade).unwrap_or_default();
            pulling.insert(digest, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    pub(super) fn remember(&self, images: Vec<Image>, platforms: Option<BTreeSet<Platform>>) {
        let mut recent = self.recent.lock();
        recent.retain(|(known, _)| *known != images);
        recent.push_front((images, platforms));
        recent.truncate(RECENT_MAX);
    }

    /// The image with this digest in the repository of `reference`, under that name. The repository counts, because any
    /// registry can claim the digest of another one's private image.
    pub(super) fn find(
        &self,
        reference: &Reference,
        digest: Digest,
        platforms: Option<&BTreeSet<Platform>>,
    ) -> Vec<Image> {
        let renamed = |image: &Image| {
            let container = image.container.as_deref().filter(|it| it.digest == digest)?;
            let (known, wanted) = (&container.reference, reference);
            let is_same = (known.registry(), known.repository()) == (wanted.registry(), wanted.repository());
            let container = is_same.then(|| Container { reference: reference.clone(), ..container.clone() })?;
            Some(Image::of_container(image.platform.clone(), container))
        };
        let recent = self.recent.lock();
        let mut candidates = recent.iter().filter(|(_, asked)| asked.as_ref() == platforms);
        candidates.find_map(|(images, _)| images.iter().map(renamed).collect()).unwrap_or_default()
    }

    pub(super) fn layers(&self) -> Vec<(Digest, Blob)> {
        let recent = self.recent.lock();
        let containers = recent.iter().flat_map(|(images, _)| images).filter_map(|image| image.container.as_deref());
        containers.flat_map(|container| &container.layers).map(|layer| (layer.diff_id, layer.blob)).collect()
    }
}
