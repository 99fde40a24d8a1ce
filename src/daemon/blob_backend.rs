//! The API's backend for this node's blobs. Wiring.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio_util::io::{ReaderStream, StreamReader};

use narun_api::backends::BlobBackend;
use narun_blobs::event::BlobEvent;
use narun_blobs::exchange::{Exchange, Traffic};
use narun_blobs::inventory::Cleanup;
use narun_blobs::limits::BLOB_LEN_MAX;
use narun_blobs::manifest::Manifest;
use narun_blobs::part::Part;
use narun_blobs::plan::Urgency;
use narun_blobs::store::BlobError;
use narun_client::Content;
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::refusal::Refusal;
use narun_core::shell_error::ShellError;
use narun_describe::words;
use narun_node::stores::{StoreReport, Stores};

/// The size of one read from a blob.
const BUFFER_LEN: usize = 256 << 10;

/// Uploads up to this size are accepted regardless of the store limit, so that scripts and configuration can always be
/// changed.
const ALWAYS_TAKEN_LEN: u64 = 1 << 20;

/// Uploads and downloads.
pub(crate) struct Blobs {
    pub(crate) stores: Arc<Stores>,
    /// Uploads in progress, which count against the store limit.
    pub(crate) arriving: Mutex<BTreeMap<BlobHash, Weak<Part>>>,
}

impl Blobs {
    fn exchange(&self) -> &Arc<Exchange> {
        self.stores.shell.exchange()
    }

    async fn begin(&self, manifest: Manifest) -> Result<Arc<Part>, Refusal> {
        let part = self.exchange().store().open_part(manifest).await.map_err(Refusal::unavailable)?;
        self.exchange().share_upload(&part).await;
        Ok(part)
    }

    fn store_max(&self) -> Option<u64> {
        self.exchange().limits().store_max()
    }

    /// The largest upload that fits within the store limit, given the uploads in `arriving`.
    async fn space(&self, arriving: &BTreeMap<BlobHash, Weak<Part>>) -> Result<u64, Refusal> {
        let Some(limit) = self.store_max() else { return Ok(BLOB_LEN_MAX) };
        let mut arriving: Vec<Arc<Part>> = arriving.values().filter_map(Weak::upgrade).collect();
        let inventory = self.stores.own(Cleanup::default()).await.map_err(Refusal::unavailable)?.inventory;
        arriving.retain(|part| inventory.items.iter().all(|item| item.hash != part.manifest().hash()));
        let taken = inventory.size() - inventory.reclaimable()
            + arriving.iter().map(|part| part.manifest().size()).sum::<u64>();
        Ok(limit.saturating_sub(taken).clamp(ALWAYS_TAKEN_LEN, BLOB_LEN_MAX))
    }

    fn refusal(&self, error: BlobError) -> Refusal {
        let (BlobError::TooLong(space), Some(limit)) = (&error, self.store_max()) else {
            return Refusal::unavailable(error);
        };
        let (space, limit) = (words::size(*space), words::size(limit));
        Refusal::limit(format!(
            "the upload is larger than the {space} available on this node: its `--store-limit` is {limit}"
        ))
        .hint("`narun image list --all` shows what is kept; raise the limit, or try `narun image gc --keep N`")
    }

    /// Notifies the engine of the blob before the client gets a response, so that a following deploy finds it.
    async fn tell(&self, hash: BlobHash, size: u64) {
        self.exchange().report(BlobEvent::Uploaded(hash, size)).await;
    }
}

impl BlobBackend for Blobs {
    fn import(&self, content: Content) -> BoxFuture<'_, Result<(BlobHash, u64), Refusal>> {
        Box::pin(async move {
            let space = self.space(&*self.arriving.lock().await).await?;
            let imported = self.exchange().store().import_reader(StreamReader::new(content), space).await;
            let (hash, size) = imported.map_err(|error| self.refusal(error))?;
            self.tell(hash, size).await;
            Ok((hash, size))
        })
    }

    fn check_limit(&self, mut sizes: BTreeMap<BlobHash, u64>) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            sizes.retain(|hash, size| *size > ALWAYS_TAKEN_LEN && !self.exchange().store().has(hash));
            // Ignore uploads in progress: they may be these same blobs, or may be interrupted.
            let space = self.space(&BTreeMap::new()).await?;
            let fits = space == BLOB_LEN_MAX || sizes.into_values().fold(0, u64::saturating_add) <= space;
            if fits { Ok(()) } else { Err(self.refusal(BlobError::TooLong(space))) }
        })
    }

    fn open_part(&self, manifest: Manifest) -> BoxFuture<'_, Result<Option<Arc<Part>>, Refusal>> {
        Box::pin(async move {
            let (hash, store) = (manifest.hash(), self.exchange().store());
            // Users upload a blob again to repair a corrupt copy.
            let is_sound = self.exchange().is_sound(hash).await;
            self.stores.shell.swept().await;
            if let Some(size) = store.size(&hash).filter(|_| is_sound) {
                self.tell(hash, size).await;
                return Ok(None);
            }
            if self.store_max().is_none() {
                return self.begin(manifest).await.map(Some);
            }
            let mut arriving = self.arriving.lock().await;
            arriving.retain(|other, part| *other != hash && part.strong_count() > 0);
            let space = self.space(&arriving).await?;
            if manifest.size() > space {
                return Err(self.refusal(BlobError::TooLong(space)));
            }
            let part = self.begin(manifest).await?;
            arriving.insert(hash, Arc::downgrade(&part));
            Ok(Some(part))
        })
    }

    fn finish(&self, part: Arc<Part>) -> BoxFuture<'_, Result<(), Refusal>> {
        let exchange = self.exchange().clone();
        // Use a separate task, so that the engine is notified even if the client disconnects.
        let finished = tokio::spawn(async move {
            if part.finish().await.map_err(Refusal::unavailable)? {
                exchange.report(BlobEvent::Uploaded(part.manifest().hash(), part.manifest().size())).await;
            }
            Ok(())
        });
        Box::pin(async { finished.await.map_err(Refusal::unavailable)? })
    }

    fn size(&self, hash: BlobHash) -> BoxFuture<'_, Result<Option<u64>, Refusal>> {
        Box::pin(async move { Ok(self.exchange().store().size(&hash)) })
    }

    fn read(&self, hash: BlobHash, size: u64, from: Vec<NodeKey>) -> BoxFuture<'_, Result<Content, Refusal>> {
        Box::pin(async move {
            if !self.exchange().is_sound(hash).await {
                self.exchange().fetch(hash, size, from, Urgency::Awaited).await.map_err(Refusal::unavailable)?;
            }
            let file = self.exchange().store().read(hash).await.map_err(Refusal::unavailable)?;
            Ok(ReaderStream::with_capacity(file, BUFFER_LEN).boxed())
        })
    }

    fn clean(&self, node: NodeKey, cleanup: Cleanup) -> BoxFuture<'_, Result<StoreReport, ShellError>> {
        Box::pin(self.stores.ask(node, cleanup))
    }

    fn traffic(&self) -> Traffic {
        self.exchange().traffic()
    }
}
