//! Carries out the engine's tasks for snapshots, and opens snapshots for reading. Shell.

mod check;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc;

use narun_blobs::exchange::Exchange;
use narun_core::ids::TargetName;
use narun_core::layout::Layout;
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::SnapshotId;
use narun_engine::input::Input;
use narun_engine::snapshots::Source;
use narun_engine::snapshots::task::{Event, Task};
use narun_exec::keeper::client::KeeperClient;
use narun_secrets::vault::Vault;
use narun_snapshots::{Error, NodeStore, Series, Snapshot, Store};
use narun_sys::blocking;

use crate::handle::{NodeHandle, WeakHandle};
use crate::shells::Snapshots;
use crate::targets;
pub use check::ABSENT;
use session::Session;

/// Reaches snapshots wherever they are stored.
#[derive(Clone)]
pub struct Reader {
    pub node: NodeHandle,
    pub vault: Arc<Vault>,
    pub exchange: Arc<Exchange>,
}

/// Why a snapshot cannot be opened.
pub(crate) struct Unopened {
    pub(crate) refusal: Refusal,
    /// Whether the snapshot is lost, as opposed to out of reach.
    pub(crate) is_damaged: bool,
}

impl From<Refusal> for Unopened {
    fn from(refusal: Refusal) -> Self {
        Self { refusal, is_damaged: false }
    }
}

impl From<Error> for Unopened {
    fn from(error: Error) -> Self {
        Self { is_damaged: error.is_damage() || matches!(error, Error::NoSnapshot { .. }), refusal: error.into() }
    }
}

impl Reader {
    /// Opens a snapshot on its holders, or else in the first of its buckets that works. A read that fails there
    /// continues in the other copies.
    pub async fn open(&self, source: &Source) -> Result<Snapshot, Refusal> {
        self.try_open(source).await.map_err(|unopened| unopened.refusal)
    }

    pub(crate) async fn try_open(&self, source: &Source) -> Result<Snapshot, Unopened> {
        let id = source.snapshot.id;
        let unreachable = format!("snapshot `{id}` is only on nodes that are down or gone");
        let mut opened = Err(Unopened { refusal: Refusal::unavailable(unreachable), is_damaged: source.is_readable() });
        let mut others: Vec<Arc<dyn Store>> = Vec::new();
        let on_nodes = || NodeStore::new(self.exchange.clone(), source.holders.clone(), drop);
        if !source.holders.is_empty() {
            opened = self.open_on(on_nodes(), source).await;
            others.extend(opened.is_err().then(|| Arc::new(on_nodes()) as _));
        }
        for bucket in &source.buckets {
            let series = self.series(bucket, &source.snapshot.series()).await;
            let store = series.as_ref().ok().map(Series::store);
            if let Err(Unopened { is_damaged, .. }) = opened {
                opened = match series {
                    Ok(series) => blocking(move || series.open(&id.to_string())).await.map_err(Unopened::from),
                    Err(refusal) => Err(refusal.into()),
                };
                match &mut opened {
                    Ok(_) => continue,
                    Err(unopened) => unopened.is_damaged &= is_damaged,
                }
            }
            others.extend(store);
        }
        opened.map(|snapshot| snapshot.with_copies(others))
    }

    /// Like [`Reader::open`], but reads nothing from this node unless it is among the holders of `source`.
    pub async fn open_exactly(&self, source: &Source) -> Result<Snapshot, Refusal> {
        if source.holders.is_empty() || source.holders.contains(&self.node.view().me.key) {
            return self.open(source).await;
        }
        self.open_on(NodeStore::remote(self.exchange.clone(), source.holders.clone()), source)
            .await
            .map_err(|it| it.refusal)
    }

    async fn open_on(&self, store: NodeStore, source: &Source) -> Result<Snapshot, Unopened> {
        let content = &source.snapshot.content;
        let root = *content.blobs.iter().find(|blob| blob.hash == content.root).ok_or(Error::Missing(content.root))?;
        let keys = targets::keys(&self.node, &self.vault).await?;
        Ok(blocking(move || Snapshot::open(Arc::new(store), &keys, root)).await?)
    }

    async fn series(&self, bucket: &TargetName, name: &str) -> Result<Series, Refusal> {
        Ok(targets::bucket(&self.node, &self.vault, bucket.as_str()).await?.series(name))
    }

    async fn forget(&self, bucket: &TargetName, name: String, ids: Vec<SnapshotId>) -> Result<(), Refusal> {
        let (series, keys) = (self.series(bucket, &name).await?, targets::keys(&self.node, &self.vault).await?);
        let (node, target) = (self.node.clone(), bucket.clone());
        let kept = move || node.view().snapshots.kept_in(&target).remove(&name).unwrap_or_default();
        let forgotten = blocking(move || {
            let are_own: Result<Vec<bool>, Error> =
                ids.iter().map(|id| series.forget_own(&id.to_string(), &keys)).collect();
            if are_own?.contains(&true) { series.prune(kept).map(drop) } else { Ok(()) }
        });
        Ok(forgotten.await?)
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
            Task::Check(check) => {
                let (Some(reader), inputs) = (self.reader(), self.inputs.clone()) else { return };
                tokio::spawn(async move {
                    let (bucket, damaged) = (check.bucket.clone(), reader.check(check.into()).await);
                    if let Err(refusal) = &damaged {
                        tracing::warn!(%bucket, error = refusal.message, "cannot check a bucket");
                    }
                    // Fails only if the runtime has stopped.
                    let _ = inputs.send(Input::Snapshots(Event::Checked(bucket, damaged.map_err(Into::into)))).await;
                });
            }
            Task::Scrub { blobs, share } => {
                let (exchange, inputs) = (self.exchange.clone(), self.inputs.clone());
                tokio::spawn(async move {
                    check::scrub(&exchange, blobs, share).await;
                    // Fails only if the runtime has stopped.
                    let _ = inputs.send(Input::Snapshots(Event::Scrubbed)).await;
                });
            }
            Task::Forget { bucket, volume, series, ids } => {
                let (Some(reader), inputs) = (self.reader(), self.inputs.clone()) else { return };
                tokio::spawn(async move {
                    let forgotten = reader.forget(&bucket, series, ids).await;
                    if let Err(refusal) = &forgotten {
                        tracing::warn!(%bucket, %volume, error = refusal.message, "cannot remove snapshots from a bucket");
                    }
                    let event = Event::Forgotten(bucket, forgotten.map_err(Into::into));
                    // Fails only if the runtime has stopped.
                    let _ = inputs.send(Input::Snapshots(event)).await;
                });
            }
        }
    }
}
