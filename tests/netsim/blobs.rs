//! A host's fake blob store. It holds no bytes, and only models which blobs are complete and how long a fetch takes.
//! `swarm` simulates transfers piece by piece.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc;

use narun_blobs::event::BlobEvent;
use narun_blobs::manifest::PIECE_LEN_MAX;
use narun_blobs::plan::{Sweep, Urgency};
use narun_core::ids::{BlobHash, NodeKey, RunId};
use narun_core::layout::Layout;
use narun_core::shell_error::ShellError;
use narun_engine::input::Input;
use narun_node::shells::Blobs;

use crate::network::Fabric;
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::trace::Trace;

/// Bandwidth between two hosts: 100 Mbit/s.
const BYTES_PER_MS: u64 = 12_500;

/// Bandwidth of an upload: 1 Gbit/s.
const UPLOAD_BYTES_PER_MS: u64 = 125_000;

/// A fetch checks after each piece of this size that its source is still reachable.
const PIECE_LEN: u64 = 1 << 18;

/// Timeout for an unresponsive source.
const SILENCE: Duration = Duration::from_secs(10);

/// One host's blobs; cheap to clone. They survive process exits and power loss.
#[derive(Clone)]
pub(crate) struct Shelf(Arc<Inner>);

struct Inner {
    host: String,
    key: NodeKey,
    layout: Layout,
    world: Option<(Fabric, Shelves)>,
    trace: Trace,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    whole: BTreeMap<BlobHash, u64>,
    executables: BTreeSet<BlobHash>,
    /// How much of a blob has been fetched and verified.
    parts: BTreeMap<BlobHash, u64>,
    /// Blobs that a client is sending. Other hosts can fetch them already.
    uploading: BTreeSet<BlobHash>,
    /// Active fetches, with their untried sources.
    fetching: BTreeMap<BlobHash, Vec<NodeKey>>,
    node: Option<Node>,
    corrupts: bool,
}

/// Channels to a node process.
struct Node {
    outbox: Outbox,
    inputs: mpsc::Sender<Input>,
}

/// The shelves of all hosts.
pub(crate) type Shelves = Arc<Mutex<BTreeMap<NodeKey, Shelf>>>;

impl Shelf {
    /// Creates an empty shelf and registers it in `all`.
    pub(crate) fn new(host: &str, key: NodeKey, layout: Layout, fabric: Fabric, all: &Shelves, trace: Trace) -> Self {
        let world = Some((fabric, all.clone()));
        let state = Mutex::default();
        let shelf = Self(Arc::new(Inner { host: host.to_owned(), key, layout, world, trace, state }));
        all.lock().unwrap_or_else(std::sync::PoisonError::into_inner).insert(key, shelf.clone());
        shelf
    }

    /// Creates a shelf without peers.
    pub(crate) fn alone(host: &str, layout: Layout, trace: Trace) -> Self {
        let (key, state) = (NodeKey([0; 32]), Mutex::default());
        Self(Arc::new(Inner { host: host.to_owned(), key, layout, world: None, trace, state }))
    }

    /// Attaches a new node process and reports the complete blobs to it.
    pub(crate) fn attach(&self, inputs: mpsc::Sender<Input>) {
        let mut state = self.lock();
        let outbox = Outbox::new(inputs.clone());
        let holding = state.whole.iter().map(|(hash, size)| (*hash, *size)).collect();
        outbox.put(Input::Blob(BlobEvent::Holding(holding)));
        state.fetching.clear();
        state.uploading.clear();
        state.node = Some(Node { outbox, inputs });
    }

    /// Stores a blob immediately, without a transfer.
    pub(crate) fn put(&self, hash: BlobHash, size: u64) {
        self.lock().whole.insert(hash, size);
        self.tell(BlobEvent::Stored(hash, size));
    }

    /// Like `put`, without an event.
    pub(crate) fn put_silently(&self, hash: BlobHash, size: u64) {
        self.lock().whole.insert(hash, size);
    }

    /// Simulates an upload. The blob is complete and the event loop is notified before this returns, so a deploy can
    /// follow.
    pub(crate) async fn import(&self, hash: BlobHash, size: u64) {
        for part in crate::releases::parts(hash) {
            self.import_one(part.hash, part.size).await;
        }
        if size > PIECE_LEN_MAX && !self.holds(&hash) {
            self.lock().uploading.insert(hash);
            self.tell(BlobEvent::UploadBegun(hash, size));
            tokio::time::sleep(Duration::from_millis(size / UPLOAD_BYTES_PER_MS)).await;
            self.lock().uploading.remove(&hash);
        }
        self.import_one(hash, size).await;
    }

    async fn import_one(&self, hash: BlobHash, size: u64) {
        let inputs = {
            let mut state = self.lock();
            state.whole.insert(hash, size);
            state.node.as_ref().map(|node| node.inputs.clone())
        };
        self.0.trace.record(&self.0.host, &format!("imported {}", hash.short()), &[]);
        if let Some(inputs) = inputs {
            // A node that has exited in the meantime finds the blob at its next start.
            let _ = inputs.send(Input::Blob(BlobEvent::Uploaded(hash, size))).await;
        }
    }

    /// Whether this host has the complete blob.
    pub(crate) fn holds(&self, hash: &BlobHash) -> bool {
        self.lock().whole.contains_key(hash)
    }

    /// Whether this host has a blob, or can read it from one of `holders`.
    pub(crate) fn can_read(&self, hash: &BlobHash, holders: &[NodeKey]) -> bool {
        let (fabric, all) = self.0.world.as_ref().expect("a shelf that stands alone reads from no other");
        let all = all.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.holds(hash) || holders.iter().any(|key| fabric.passes(self.0.key, *key) && all[key].holds(hash))
    }

    /// Sets whether this host sends corrupt bytes.
    pub(crate) fn set_corrupts(&self, corrupts: bool) {
        self.lock().corrupts = corrupts;
    }

    /// Checks that the file is the verified executable of a complete blob.
    pub(crate) fn may_run(&self, binary: &Path) -> Result<(), String> {
        let state = self.lock();
        let whole = state.whole.keys().find(|hash| self.0.layout.executable(hash) == binary);
        match whole {
            Some(hash) if state.executables.contains(hash) => Ok(()),
            Some(hash) => Err(format!("`{}` was not made executable", hash.short())),
            None => Err(format!("{} is not of a blob that is whole here", binary.display())),
        }
    }

    pub(crate) fn make_executable_now(&self, hash: BlobHash) {
        self.lock().executables.insert(hash);
    }

    /// Tries each source in turn until the blob is complete or no source is left.
    async fn fetch(self, hash: BlobHash, size: u64, life: Arc<NodeProcess>) {
        let mut reason = "no member holds it".to_owned();
        while let Some(source) = self.next_source(&hash) {
            match self.fetch_from(source, hash, size, &life).await {
                Ok(()) if life.is_over() => return,
                Ok(()) => {
                    let mut state = self.lock();
                    state.fetching.remove(&hash);
                    state.parts.remove(&hash);
                    state.whole.insert(hash, size);
                    drop(state);
                    return self.tell(BlobEvent::Stored(hash, size));
                }
                Err(error) => reason = error,
            }
            if life.is_over() {
                return;
            }
        }
        self.lock().fetching.remove(&hash);
        self.tell(BlobEvent::FetchFailed(hash, reason));
    }

    fn next_source(&self, hash: &BlobHash) -> Option<NodeKey> {
        let mut state = self.lock();
        let sources = state.fetching.get_mut(hash)?;
        if sources.is_empty() { None } else { Some(sources.remove(0)) }
    }

    async fn fetch_from(&self, source: NodeKey, hash: BlobHash, size: u64, life: &NodeProcess) -> Result<(), String> {
        let (fabric, all) = self.0.world.as_ref().expect("a shelf that stands alone fetches nothing");
        let name = fabric.name(&source);
        loop {
            let left = size - self.lock().parts.get(&hash).copied().unwrap_or(0);
            if left == 0 || life.is_over() {
                return Ok(());
            }
            let piece = left.min(PIECE_LEN);
            tokio::time::sleep(Duration::from_millis(2 + piece / BYTES_PER_MS)).await;
            let shelf = all.lock().unwrap_or_else(std::sync::PoisonError::into_inner).get(&source).cloned();
            let Some(shelf) = shelf.filter(|_| fabric.passes(self.0.key, source)) else {
                tokio::time::sleep(SILENCE).await;
                return Err(format!("{name} does not answer"));
            };
            let (held, is_uploading, corrupts) = {
                let theirs = shelf.lock();
                (theirs.whole.contains_key(&hash), theirs.uploading.contains(&hash), theirs.corrupts)
            };
            if !held && is_uploading {
                continue;
            }
            if !held {
                return Err(format!("{name} does not hold it"));
            }
            if corrupts {
                return Err(format!("{name} sent wrong bytes"));
            }
            *self.lock().parts.entry(hash).or_default() += piece;
        }
    }

    fn tell(&self, event: BlobEvent) {
        let line = match &event {
            BlobEvent::Holding(held) => format!("blobs {}", held.len()),
            BlobEvent::Stored(hash, _) | BlobEvent::Uploaded(hash, _) => format!("stored {}", hash.short()),
            BlobEvent::FetchFailed(hash, reason) => format!("cannot fetch {}: {reason}", hash.short()),
            BlobEvent::Unpacked(hash) => format!("unpacked {}", hash.short()),
            BlobEvent::Executable(hash) => format!("executable {}", hash.short()),
            BlobEvent::UploadBegun(hash, _) => format!("upload of {}", hash.short()),
            BlobEvent::Lost(hash) => format!("lost {}", hash.short()),
            BlobEvent::ExecutableFailed(hash, reason) => format!("no executable {}: {reason}", hash.short()),
            BlobEvent::BuildStored(attempt, stored) => format!("build of {attempt}: {stored:?}"),
            BlobEvent::ArchiveStored(attempt, stored) => format!("archive of {attempt}: {stored:?}"),
        };
        self.0.trace.record(&self.0.host, &line, &[]);
        if let Some(Node { outbox, .. }) = &self.lock().node {
            outbox.put(Input::Blob(event));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// A node process's handle to its host's shelf.
pub(crate) struct SimBlobs {
    pub(crate) shelf: Shelf,
    pub(crate) life: Arc<NodeProcess>,
}

impl SimBlobs {
    fn ask(&self, what: &str, hash: &BlobHash) -> bool {
        let acts = self.life.acts();
        if acts {
            self.shelf.0.trace.record(&self.shelf.0.host, &format!("{what} {}", hash.short()), &[]);
        }
        acts
    }
}

impl Blobs for SimBlobs {
    fn store_build(&mut self, attempt: RunId, _: PathBuf) {
        self.shelf
            .tell(BlobEvent::BuildStored(attempt, Err(ShellError::temporary("simulated programs write no files"))));
    }

    fn store_archive(&mut self, attempt: RunId, _: PathBuf, _: &'static str) {
        // Simulated programs produce no archives.
        self.shelf.tell(BlobEvent::ArchiveStored(attempt, Err(ShellError::temporary("there is none"))));
    }

    fn fetch(&mut self, hash: BlobHash, size: u64, from: Vec<NodeKey>, _: Urgency) {
        if !self.ask("fetch", &hash) {
            return;
        }
        let shelf = self.shelf.clone();
        let mut state = shelf.lock();
        if state.whole.contains_key(&hash) {
            drop(state);
            return shelf.tell(BlobEvent::Stored(hash, size));
        }
        let new = !state.fetching.contains_key(&hash);
        let sources = state.fetching.entry(hash).or_default();
        for source in from {
            if !sources.contains(&source) {
                sources.push(source);
            }
        }
        drop(state);
        if new {
            tokio::spawn(shelf.fetch(hash, size, self.life.clone()));
        }
    }

    fn cancel_fetch(&mut self, hash: BlobHash) {
        // The fetch may still complete from its current source.
        if self.ask("cancel", &hash)
            && let Some(sources) = self.shelf.lock().fetching.get_mut(&hash)
        {
            sources.clear();
        }
    }

    fn make_executable(&mut self, hash: BlobHash) {
        if !self.ask("make executable", &hash) {
            return;
        }
        let (shelf, life) = (self.shelf.clone(), self.life.clone());
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(15)).await;
            if life.is_over() {
                return;
            }
            let whole = {
                let mut state = shelf.lock();
                let parts = crate::releases::parts(hash).into_iter().map(|part| part.hash);
                let whole = parts.chain([hash]).all(|hash| state.whole.contains_key(&hash));
                if whole {
                    state.executables.insert(hash);
                }
                whole
            };
            shelf.tell(if whole {
                BlobEvent::Executable(hash)
            } else {
                BlobEvent::ExecutableFailed(hash, "the blob is not whole here".to_owned())
            });
        });
    }

    fn sweep(&mut self, hash: BlobHash, what: Sweep) {
        if self.ask("sweep", &hash) {
            let mut state = self.shelf.lock();
            if what == Sweep::Blob {
                state.whole.remove(&hash);
                state.parts.remove(&hash);
            }
            state.executables.remove(&hash);
        }
    }
}

mod tests;
