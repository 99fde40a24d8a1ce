//! Carries out the engine's tasks for snapshots, and opens snapshots for reading. Shell.

mod session;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc;

use narun_blobs::exchange::Exchange;
use narun_core::ids::{TargetName, VolumeId};
use narun_core::layout::Layout;
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{SnapshotId, series};
use narun_engine::input::Input;
use narun_engine::snapshots::Source;
use narun_engine::snapshots::task::{Event, Task};
use narun_exec::keeper::client::KeeperClient;
use narun_secrets::vault::Vault;
use narun_snapshots::{Error, NodeStore, Series, Snapshot};
use narun_sys::blocking;

use crate::handle::{NodeHandle, WeakHandle};
use crate::shells::Snapshots;
use crate::targets;
use session::Session;

/// Reaches snapshots wherever they are stored.
#[derive(Clone)]
pub struct Reader {
    pub node: NodeHandle,
    pub vault: Arc<Vault>,
    pub exchange: Arc<Exchange>,
}

impl Reader {
    /// Opens a snapshot on its holders, or else in the first of its buckets that works.
    pub async fn open(&self, source: &Source) -> Result<Snapshot, Refusal> {
        let id = source.snapshot.id;
        let unreachable = format!("snapshot `{id}` is only on nodes that are down or gone");
        let mut opened = Err(Refusal::unavailable(unreachable));
        if !source.holders.is_empty() {
            opened = self.open_on(NodeStore::new(self.exchange.clone(), source.holders.clone(), drop), source).await;
        }
        for bucket in &source.buckets {
            if opened.is_err() {
                opened = match self.series(bucket, &source.snapshot.volume).await {
                    Ok(series) => blocking(move || series.open(&id.to_string())).await.map_err(Refusal::from),
                    Err(refusal) => Err(refusal),
                };
            }
        }
        opened
    }

    /// Like [`Reader::open`], but reads nothing from this node unless it is among the holders of `source`.
    pub async fn open_exactly(&self, source: &Source) -> Result<Snapshot, Refusal> {
        if source.holders.is_empty() || source.holders.contains(&self.node.view().me.key) {
            return self.open(source).await;
        }
        self.open_on(NodeStore::remote(self.exchange.clone(), source.holders.clone()), source).await
    }

    async fn open_on(&self, store: NodeStore, source: &Source) -> Result<Snapshot, Refusal> {
        let content = &source.snapshot.content;
        let root = *content.blobs.iter().find(|blob| blob.hash == content.root).ok_or(Error::Missing(content.root))?;
        let keys = targets::keys(&self.node, &self.vault).await?;
        Ok(blocking(move || Snapshot::open(Arc::new(store), &keys, root)).await?)
    }

    async fn series(&self, bucket: &TargetName, volume: &VolumeId) -> Result<Series, Refusal> {
        Ok(targets::bucket(&self.node, &self.vault, bucket.as_str()).await?.series(&series(volume)))
    }

    async fn forget(&self, id: SnapshotId, volume: &VolumeId, buckets: &[TargetName]) -> Result<(), Refusal> {
        let mut result = Ok(());
        for bucket in buckets {
            result = result.and(self.forget_in(id, volume, bucket).await);
        }
        result
    }

    async fn forget_in(&self, id: SnapshotId, volume: &VolumeId, bucket: &TargetName) -> Result<(), Refusal> {
        let (node, target, name) = (self.node.clone(), bucket.clone(), series(volume));
        let kept = move || node.view().snapshots.kept_in(&target).remove(&name).unwrap_or_default();
        let (series, keys) = (self.series(bucket, volume).await?, targets::keys(&self.node, &self.vault).await?);
        blocking(move || series.forget_own(&id.to_string(), &keys).and_then(|()| series.prune(kept))).await?;
        Ok(())
    }
}

/// The shell that writes snapshots.
pub struct SnapshotShell {
    node: WeakHandle,
    vault: Arc<Vault>,
    exchange: Arc<Exchange>,
    keeper: KeeperClient,
    layout: Layout,
    inputs: mpsc::Sender<Input>,
    sessions: BTreeMap<SnapshotId, Session>,
}

impl SnapshotShell {
    pub fn new(reader: Reader, keeper: KeeperClient, layout: Layout, inputs: mpsc::Sender<Input>) -> Self {
        let Reader { node, vault, exchange } = reader;
        Self { node: node.downgrade(), vault, exchange, keeper, layout, inputs, sessions: BTreeMap::new() }
    }

    /// `None` if the node is stopping.
    fn reader(&self) -> Option<Reader> {
        Some(Reader { node: self.node.upgrade()?, vault: self.vault.clone(), exchange: self.exchange.clone() })
    }
}

impl Snapshots for SnapshotShell {
    fn start(&mut self, task: Task) {
        match task {
            Task::Open(id, parts) => {
                let Some(reader) = self.reader() else { return };
                let session = Session::start(id, parts, reader, self.layout.scratch(), self.inputs.clone());
                self.sessions.insert(id, session);
            }
            Task::Continue(id, step) => {
                self.sessions.get(&id).into_iter().for_each(|session| session.ask(step.clone()));
            }
            Task::Close(id) => drop(self.sessions.remove(&id)),
            Task::Freeze { name, instance, limit } => self.keeper.freeze(name, instance, limit),
            Task::Thaw { name, instance } => self.keeper.thaw(name, instance),
            Task::Forget { id, volume, buckets } => {
                let (Some(reader), inputs) = (self.reader(), self.inputs.clone()) else { return };
                tokio::spawn(async move {
                    let forgotten = reader.forget(id, &volume, &buckets).await;
                    if let Err(refusal) = &forgotten {
                        tracing::warn!(%id, %volume, error = refusal.message, "cannot remove a snapshot from a bucket");
                    }
                    let event = Event::Forgotten(forgotten.map_err(Into::into));
                    // Fails only if the runtime has stopped.
                    let _ = inputs.send(Input::Snapshots(event)).await;
                });
            }
        }
    }
}
