//! State shared by all blob transfers between this node and other members, in both directions. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use narun_core::ids::{BlobHash, NodeKey};
use narun_gossip::transport::{Protocol, Transport};
use narun_sys::events::EventSender;

use crate::event::BlobEvent;
use crate::fetch::{FetchError, Order, fetch};
use crate::limits::Limits;
use crate::manifest::PIECE_LEN_MAX;
use crate::part::{PART_KEPT_FOR, Part};
use crate::plan::Urgency;
use crate::store::{BlobStore, MANIFESTS};
use crate::swarm::Seeding;
use crate::throttle::Throttle;
use crate::{provide, streaming};

/// Maximum number of concurrent fetches; more would only share the same link. Small blobs have a separate limit of the
/// same size, so a script never waits behind a large binary.
const FETCHES_MAX: usize = 4;

/// Maximum number of streams served concurrently: enough for all fetches of the largest cluster. Most are idle.
const STREAMS_MAX: usize = 2_048;

/// Maximum number of streams served to 0.4.0 nodes. Each needs a thread.
const STREAMING_MAX: usize = 64;

/// Interval between checks for externally removed files and abandoned parts. A check costs one system call per file.
const TIDY_EVERY: Duration = Duration::from_secs(30);

/// The blob transfers of one node.
#[derive(Debug)]
pub struct Exchange {
    pub(crate) transport: Transport,
    pub(crate) store: BlobStore,
    limits: watch::Sender<Limits>,
    pub(crate) throttle: Throttle,
    pub(crate) seedings: Mutex<BTreeMap<BlobHash, Seeding>>,
    inputs: EventSender<BlobEvent>,
    received: AtomicU64,
    under_way: Mutex<BTreeMap<BlobHash, UnderWay>>,
    uploads: Mutex<BTreeMap<BlobHash, Weak<Part>>>,
    small_fetches: Semaphore,
    large_fetches: Semaphore,
}

/// A queued or running fetch.
#[derive(Debug)]
struct UnderWay {
    order: watch::Sender<Order>,
    /// Members may fetch from the part once it is open.
    part: Option<Arc<Part>>,
    /// Percentage received from 0.4.0 nodes. Those transfers do not fill a part.
    streamed: u32,
    result: watch::Receiver<Option<Result<(), Arc<FetchError>>>>,
}

/// Blob bytes exchanged with members since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Traffic {
    #[n(0)]
    pub sent: u64,
    #[n(1)]
    pub received: u64,
}

impl Exchange {
    /// Creates the exchange for an open store. Events are sent to `inputs`.
    pub fn new(
        transport: Transport,
        store: BlobStore,
        limits: Limits,
        inputs: impl Into<EventSender<BlobEvent>>,
    ) -> Arc<Self> {
        let inputs = inputs.into();
        Arc::new(Self {
            transport,
            store,
            limits: watch::Sender::new(limits),
            throttle: Throttle::new(limits.upload_rate()),
            seedings: Mutex::default(),
            inputs,
            received: AtomicU64::new(0),
            under_way: Mutex::default(),
            uploads: Mutex::default(),
            small_fetches: Semaphore::new(FETCHES_MAX),
            large_fetches: Semaphore::new(FETCHES_MAX),
        })
    }

    pub fn limits(&self) -> Limits {
        *self.limits.borrow()
    }

    /// Replaces the limits. A repair that is under way may keep its rate.
    pub fn set_limits(&self, limits: Limits) {
        self.limits.send_replace(limits);
        self.throttle.set_rate(limits.upload_rate());
    }

    pub fn store(&self) -> &BlobStore {
        &self.store
    }

    /// Returns the number of bytes transferred so far.
    pub fn traffic(&self) -> Traffic {
        Traffic { sent: self.throttle.sent(), received: self.received.load(Ordering::Relaxed) }
    }

    /// Returns the blobs being fetched, each with the percentage received.
    pub fn fetching(&self) -> BTreeMap<BlobHash, u32> {
        let percent = |fetch: &UnderWay| fetch.part.as_deref().map_or(0, Part::percent).max(fetch.streamed);
        self.under_way.lock().iter().map(|(hash, fetch)| (*hash, percent(fetch))).collect()
    }

    /// Fetches a blob, or adds holders and raises the urgency of a fetch in progress. The engine receives the result
    /// whether or not the caller waits for it.
    pub fn fetch(
        self: &Arc<Self>,
        hash: BlobHash,
        size: u64,
        holders: Vec<NodeKey>,
        urgency: Urgency,
    ) -> impl Future<Output = Result<(), Arc<FetchError>>> + use<> {
        let mut under_way = self.under_way.lock();
        let entry = under_way.entry(hash).or_insert_with(|| {
            let order = Order {
                holders: holders.iter().copied().collect(),
                peers: BTreeSet::new(),
                urgency,
                is_cancelled: false,
            };
            let ((order, orders), (ended, result)) = (watch::channel(order), watch::channel(None));
            let this = self.clone();
            tokio::spawn(async move { ended.send_replace(Some(this.run_fetch(hash, size, orders).await)) });
            UnderWay { order, part: None, streamed: 0, result }
        });
        entry.order.send_modify(|order| {
            order.holders.extend(holders);
            order.urgency = order.urgency.max(urgency);
            order.is_cancelled = false;
        });
        let mut result = entry.result.clone();
        async move {
            let ended = result.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
            ended.unwrap_or_else(|| Err(Arc::new(FetchError::Stopped)))
        }
    }

    /// Cancels a fetch, unless the blob is requested again before the fetch stops.
    pub fn cancel(&self, hash: &BlobHash) {
        if let Some(fetch) = self.under_way.lock().get(hash) {
            fetch.order.send_modify(|order| order.is_cancelled = true);
        }
    }

    /// Serves members until the transport stops.
    pub fn serve(self: Arc<Self>) -> impl Future<Output = ()> {
        let [mut pieces, mut blobs] = [Protocol::Pieces, Protocol::Blobs].map(|one| self.transport.accept(one));
        let (mut providing, mut streaming) = (JoinSet::new(), JoinSet::new());
        async move {
            loop {
                // Streams over the limit are closed without a response. The member tries another node or retries.
                tokio::select! {
                    Some(ended) = providing.join_next() => note_end(ended),
                    Some(ended) = streaming.join_next() => note_end(ended),
                    Some((from, stream)) = pieces.next() => if providing.len() < STREAMS_MAX {
                        providing.spawn(provide::answer(self.clone(), from, stream));
                    },
                    Some((_, stream)) = blobs.next() => if streaming.len() < STREAMING_MAX {
                        streaming.spawn(streaming::answer(self.clone(), stream));
                    },
                    else => return,
                }
            }
        }
    }

    /// Builds missing manifests, as needed after an upgrade, then runs periodic store maintenance forever.
    pub async fn tidy(self: Arc<Self>) {
        for (hash, size) in self.store.oldest_first().await {
            let make =
                move |store: &BlobStore| store.path(MANIFESTS, &hash, size).exists() || store.manifest(&hash).is_ok();
            self.examine(hash, make).await;
        }
        loop {
            self.store.remove_parts(PART_KEPT_FOR).await;
            tokio::time::sleep(TIDY_EVERY).await;
            // The engine requests an executable as soon as its blob is stored, unless the service was deleted.
            self.store.in_thread(|store| store.early_copies().clear()).await;
            self.report_missing().await;
            self.check_suspects().await;
        }
    }

    /// Hashes the blobs that may be damaged and reports the damaged ones to the engine.
    pub(crate) async fn check_suspects(&self) {
        let suspects = std::mem::take(&mut *self.store.suspects());
        for hash in suspects {
            self.is_sound(hash).await;
        }
    }

    /// Reports blobs and executables whose files are missing to the engine.
    pub async fn report_missing(&self) {
        for hash in self.store.in_thread(BlobStore::take_missing_executables).await {
            self.report(BlobEvent::ExecutableFailed(
                hash,
                "its executable was removed and is being recreated".to_owned(),
            ))
            .await;
        }
        for hash in self.store.in_thread(BlobStore::take_missing).await {
            self.report(BlobEvent::Lost(hash)).await;
        }
    }

    /// Runs blocking work on a blob, and notifies the engine if the work finds the blob damaged.
    pub(crate) async fn examine<T: Send + 'static>(
        &self,
        hash: BlobHash,
        work: impl FnOnce(&BlobStore) -> T + Send + 'static,
    ) -> T {
        let was_here = self.store.has(&hash);
        let done = self.store.in_thread(work).await;
        if was_here && !self.store.has(&hash) {
            self.report(BlobEvent::Lost(hash)).await;
        }
        done
    }

    /// Returns whether the blob is stored completely and still matches its hash.
    pub async fn is_sound(&self, hash: BlobHash) -> bool {
        self.examine(hash, move |store| store.verify(&hash).is_ok()).await
    }

    /// Sends an event to the engine, unless the node is stopping.
    pub async fn report(&self, event: BlobEvent) {
        let _ = self.inputs.send(event).await;
    }

    pub(crate) fn count_received(&self, bytes: &[u8]) {
        self.received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }

    /// Records how much of a blob has been received from 0.4.0 nodes.
    pub(crate) fn note_streamed(&self, hash: &BlobHash, len: u64, size: u64) {
        if let Some(fetch) = self.under_way.lock().get_mut(hash) {
            fetch.streamed = u32::try_from(100 * len / size.max(1)).unwrap_or(100);
        }
    }

    /// Lets members fetch from a part while its fetch is running.
    pub(crate) fn share(&self, part: &Arc<Part>) {
        if let Some(fetch) = self.under_way.lock().get_mut(&part.manifest().hash()) {
            fetch.part = Some(part.clone());
        }
    }

    /// Lets members fetch from a part while a user uploads it, and tells the engine.
    pub async fn share_upload(&self, part: &Arc<Part>) {
        let (hash, size) = (part.manifest().hash(), part.manifest().size());
        self.uploads.lock().retain(|_, part| part.strong_count() > 0);
        self.uploads.lock().insert(hash, Arc::downgrade(part));
        self.report(BlobEvent::UploadBegun(hash, size)).await;
    }

    /// The part that a user is uploading.
    pub(crate) fn upload(&self, hash: &BlobHash) -> Option<Arc<Part>> {
        self.uploads.lock().get(hash)?.upgrade()
    }

    /// Returns the part that a peer may fetch from, and adds the peer as a source for this node.
    pub(crate) fn trade_with(&self, peer: NodeKey, hash: &BlobHash) -> Option<Arc<Part>> {
        let under_way = self.under_way.lock();
        let fetch = under_way.get(hash)?;
        // Notify the fetch even of a known peer, which may have restarted.
        fetch.order.send_modify(|order| order.peers.extend([peer]));
        fetch.part.clone()
    }

    async fn run_fetch(
        self: Arc<Self>,
        hash: BlobHash,
        size: u64,
        orders: watch::Receiver<Order>,
    ) -> Result<(), Arc<FetchError>> {
        let places = if size <= PIECE_LEN_MAX { &self.small_fetches } else { &self.large_fetches };
        let fetched = {
            let _place = places.acquire().await;
            fetch(&self, hash, size, orders).await
        };
        // Remove before reporting: the receiver of a failure may retry immediately.
        self.under_way.lock().remove(&hash);
        self.report(match &fetched {
            Ok(()) => BlobEvent::Stored(hash, size),
            Err(error) => BlobEvent::FetchFailed(hash, error.to_string()),
        })
        .await;
        fetched.map_err(Arc::new)
    }
}

fn note_end(ended: Result<std::io::Result<()>, tokio::task::JoinError>) {
    if let Ok(Err(error)) = ended {
        tracing::debug!(%error, "blob upload was interrupted");
    }
}
