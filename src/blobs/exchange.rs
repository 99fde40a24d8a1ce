//! All transfers of blobs between this node and members: what its fetches and its providers share. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use super::fetch::{FetchError, Order, fetch};
use super::limits::Limits;
use super::manifest::PIECE_LEN_MAX;
use super::part::{PART_KEPT_FOR, Part};
use super::plan::Urgency;
use super::store::{BlobStore, MANIFESTS, locked};
use super::swarm::Seeding;
use super::throttle::Throttle;
use super::{provide, streaming};
use crate::gossip::transport::{Protocol, Transport};
use crate::ids::{BlobHash, NodeKey};
use crate::node::engine::input::{BlobEvent, Input};

/// How many blobs are fetched at once: more would only share the same link. Small ones have as many places of their
/// own, so that a script never waits for a large binary.
const FETCHES_MAX: usize = 4;

/// How many streams are served at once: all fetches of the largest cluster. Most of them are idle.
const STREAMS_MAX: usize = 2_048;

/// How many of them may be of nodes before 0.12. Each takes a thread.
const STREAMING_MAX: usize = 64;

/// How often the store is checked for files that somebody has removed, and for abandoned parts: a system call for each.
const TIDY_EVERY: Duration = Duration::from_secs(30);

/// The transfers of one node.
#[derive(Debug)]
pub struct Exchange {
    pub(super) transport: Transport,
    pub(super) store: BlobStore,
    pub(super) limits: Limits,
    pub(super) throttle: Throttle,
    pub(super) seedings: Mutex<BTreeMap<BlobHash, Seeding>>,
    inputs: mpsc::Sender<Input>,
    received: AtomicU64,
    under_way: Mutex<BTreeMap<BlobHash, UnderWay>>,
    small_fetches: Semaphore,
    large_fetches: Semaphore,
}

/// A fetch that waits or runs.
#[derive(Debug)]
struct UnderWay {
    order: watch::Sender<Order>,
    /// Once it is open, members may fetch from it.
    part: Option<Arc<Part>>,
    /// The percentage that has come from nodes before 0.12, which fill no part.
    streamed: u32,
    result: watch::Receiver<Option<Result<(), Arc<FetchError>>>>,
}

/// Bytes of blobs that were exchanged with members since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Traffic {
    /// To members.
    #[n(0)]
    pub sent: u64,
    /// From members.
    #[n(1)]
    pub received: u64,
}

impl Exchange {
    /// Over an open store; reports to `inputs`.
    pub fn new(transport: Transport, store: BlobStore, limits: Limits, inputs: mpsc::Sender<Input>) -> Arc<Self> {
        Arc::new(Self {
            transport,
            store,
            limits,
            throttle: Throttle::new(limits.upload_rate()),
            seedings: Mutex::default(),
            inputs,
            received: AtomicU64::new(0),
            under_way: Mutex::default(),
            small_fetches: Semaphore::new(FETCHES_MAX),
            large_fetches: Semaphore::new(FETCHES_MAX),
        })
    }

    /// The store that it fills.
    pub fn store(&self) -> &BlobStore {
        &self.store
    }

    /// What it has moved so far.
    pub fn traffic(&self) -> Traffic {
        Traffic { sent: self.throttle.sent(), received: self.received.load(Ordering::Relaxed) }
    }

    /// The blobs that it fetches, each with the percentage that is here.
    pub fn fetching(&self) -> BTreeMap<BlobHash, u32> {
        let percent = |fetch: &UnderWay| fetch.part.as_deref().map_or(0, Part::percent).max(fetch.streamed);
        locked(&self.under_way).iter().map(|(hash, fetch)| (*hash, percent(fetch))).collect()
    }

    /// Fetches a blob, or adds holders and urgency to its fetch. The engine is told the result, whether or not the
    /// caller waits for it.
    pub fn fetch(
        self: &Arc<Self>,
        hash: BlobHash,
        size: u64,
        holders: Vec<NodeKey>,
        urgency: Urgency,
    ) -> impl Future<Output = Result<(), Arc<FetchError>>> + use<> {
        let mut under_way = locked(&self.under_way);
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

    /// Ends a fetch, unless somebody asks for it again first.
    pub fn cancel(&self, hash: &BlobHash) {
        if let Some(fetch) = locked(&self.under_way).get(hash) {
            fetch.order.send_modify(|order| order.is_cancelled = true);
        }
    }

    /// Serves members from now on, until the transport stops.
    pub fn serve(self: Arc<Self>) -> impl Future<Output = ()> {
        let [mut pieces, mut blobs] = [Protocol::Pieces, Protocol::Blobs].map(|one| self.transport.accept(one));
        let (mut providing, mut streaming) = (JoinSet::new(), JoinSet::new());
        async move {
            loop {
                // A stream too many ends unanswered. The member turns to another node, or comes again.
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

    /// Makes the manifests that are missing, as after an upgrade. Then looks after the store, for ever.
    pub async fn tidy(self: Arc<Self>) {
        for (hash, size) in self.store.oldest_first().await {
            let make =
                move |store: &BlobStore| store.path(MANIFESTS, &hash, size).exists() || store.manifest(&hash).is_ok();
            self.examine(hash, make).await;
        }
        loop {
            self.store.remove_parts(PART_KEPT_FOR).await;
            tokio::time::sleep(TIDY_EVERY).await;
            self.report_missing().await;
            self.check_suspects().await;
        }
    }

    /// Hashes the blobs that may be damaged, and tells the engine of those that are.
    pub(super) async fn check_suspects(&self) {
        let suspects = std::mem::take(&mut *self.store.suspects());
        for hash in suspects {
            self.is_sound(hash).await;
        }
    }

    /// Tells the engine of blobs and executables whose files are gone.
    pub async fn report_missing(&self) {
        for hash in self.store.in_thread(BlobStore::take_missing_executables).await {
            self.report(BlobEvent::ExecutableFailed(hash, "its executable was removed, and is made again".to_owned()))
                .await;
        }
        for hash in self.store.in_thread(BlobStore::take_missing).await {
            self.report(BlobEvent::Lost(hash)).await;
        }
    }

    /// Runs blocking work on a blob, and tells the engine if that has shown the blob to be damaged.
    pub(super) async fn examine<T: Send + 'static>(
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

    /// Whether a blob is whole here, and its bytes on the disk are still right.
    pub async fn is_sound(&self, hash: BlobHash) -> bool {
        self.examine(hash, move |store| store.verify(&hash).is_ok()).await
    }

    /// Tells the engine, unless the node is stopping.
    pub async fn report(&self, event: BlobEvent) {
        let _ = self.inputs.send(Input::Blob(event)).await;
    }

    pub(super) fn count_received(&self, bytes: &[u8]) {
        self.received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }

    /// Notes how much of a blob has come from nodes before 0.12.
    pub(super) fn note_streamed(&self, hash: &BlobHash, len: u64, size: u64) {
        if let Some(fetch) = locked(&self.under_way).get_mut(hash) {
            fetch.streamed = u32::try_from(100 * len / size.max(1)).unwrap_or(100);
        }
    }

    /// Lets members fetch from a part while its fetch lasts.
    pub(super) fn share(&self, part: &Arc<Part>) {
        if let Some(fetch) = locked(&self.under_way).get_mut(&part.manifest().hash()) {
            fetch.part = Some(part.clone());
        }
    }

    /// The part that a peer may fetch from. This node fetches from the peer in turn.
    pub(super) fn trade_with(&self, peer: NodeKey, hash: &BlobHash) -> Option<Arc<Part>> {
        let under_way = locked(&self.under_way);
        let fetch = under_way.get(hash)?;
        // Also if it is known: it may be back from a restart.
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
        // Before the report: whoever hears of a failure may ask again at once.
        locked(&self.under_way).remove(&hash);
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
        tracing::debug!(%error, "sending a blob ended early");
    }
}
