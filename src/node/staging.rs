//! Unpacks snapshots into staging folders, for restores and moves. Shell.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

use narun_blobs::exchange::Exchange;
use narun_core::ids::{InstanceId, VolumeId};
use narun_core::layout::Layout;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_engine::input::Input;
use narun_engine::transfers::{Staged, StagedVolume, StagingTask, Unread};
use narun_folders::beneath::Folder;
use narun_folders::mark;
use narun_secrets::vault::Vault;
use narun_snapshots::{Error, Progress, Restore, Snapshot};

use crate::handle::WeakHandle;
use crate::host_files::{put_one_aside, remove_gone};
use crate::shells::Staging;
use crate::snapshots::Reader;
use crate::volume_files::ABOVE_MODE;

/// Runs the tasks of each instance one after another.
pub struct StagingShell {
    layout: Layout,
    /// A strong handle would keep the engine's loop from ending.
    node: WeakHandle,
    vault: Arc<Vault>,
    exchange: Arc<Exchange>,
    inputs: mpsc::Sender<Input>,
    latest: BTreeMap<InstanceId, (Arc<Progress>, JoinHandle<()>)>,
}

impl StagingShell {
    /// Discards what an earlier process has staged, since nothing shows whether that is complete.
    pub fn new(layout: Layout, reader: Reader, inputs: mpsc::Sender<Input>) -> Self {
        if let Err(error) = put_one_aside(&layout.staged_volumes(), &layout.volumes()) {
            tracing::warn!(%error, "cannot remove the staged volumes of an earlier process");
        }
        let Reader { node, vault, exchange } = reader;
        Self { layout, node: node.downgrade(), vault, exchange, inputs, latest: BTreeMap::new() }
    }
}

impl Drop for StagingShell {
    /// A node that stops does not wait for a restore.
    fn drop(&mut self) {
        self.latest.values().for_each(|(progress, _)| progress.cancel());
    }
}

impl Staging for StagingShell {
    fn start(&mut self, StagingTask { id, instance, volumes }: StagingTask) {
        let Some(node) = self.node.upgrade() else { return };
        let reader = Reader { node, vault: self.vault.clone(), exchange: self.exchange.clone() };
        self.latest.retain(|_, (_, task)| !task.is_finished());
        let (earlier, progress) = (self.latest.remove(&instance), Arc::<Progress>::default());
        let (layout, inputs) = (self.layout.clone(), self.inputs.clone());
        let (folder, own) = (layout.staged_volumes().join(instance.to_string()), progress.clone());
        let task = tokio::spawn(async move {
            if let Some((progress, task)) = earlier {
                progress.cancel();
                // Its outcome no longer matters.
                let _ = task.await;
            }
            if volumes.is_empty() {
                drop(reader);
                if let Err(error) = discard(&layout, &folder).await {
                    tracing::warn!(path = %folder.display(), %error, "cannot remove staged volumes");
                }
                return;
            }
            let (error, unread) = stage(&layout, reader, volumes, &own).await.err().unzip();
            let staged = Staged { id, error: error.map(|error| error.to_string()), unread: unread.flatten() };
            // Fails only if the runtime has stopped.
            let _ = inputs.send(Input::Staged(staged)).await;
        });
        self.latest.insert(instance, (progress, task));
    }
}

async fn discard(layout: &Layout, folder: &Path) -> io::Result<()> {
    let (layout, folder) = (layout.clone(), folder.to_owned());
    spawn_blocking(move || {
        let exists = folder.exists();
        put_one_aside(&folder, &layout.volumes())?;
        if exists {
            remove_gone(&layout);
        }
        Ok(())
    })
    .await?
}

async fn stage(
    layout: &Layout,
    reader: Reader,
    volumes: Vec<StagedVolume>,
    progress: &Arc<Progress>,
) -> Result<(), (ShellError, Option<Unread>)> {
    let mut opened = Vec::new();
    for StagedVolume { id, source, over } in volumes {
        let unread = |is_damaged| Some(Unread { snapshot: source.snapshot.id, is_damaged });
        let snapshot = reader.try_open(&source).await.map_err(|it| (it.refusal.into(), unread(it.is_damaged)))?;
        // If the earlier snapshot cannot be read any more, everything is unpacked again.
        let over = match over {
            Some(over) => reader.open(&over).await.ok(),
            None => None,
        };
        opened.push((id, source.snapshot.id, snapshot, over));
    }
    drop(reader);
    for (id, snapshot_id, snapshot, over) in opened {
        let unpacked = unpack(layout, &id, (snapshot, over), progress.clone()).await;
        unpacked.map_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
            let cause = cause.filter(|it| it.is_damage() || matches!(it, Error::Bucket { .. } | Error::Holders { .. }));
            let unread = cause.map(|cause| Unread { snapshot: snapshot_id, is_damaged: cause.is_damage() });
            (temporary!("cannot unpack `{}`: {error}", id.name), unread)
        })?;
        tracing::info!(volume = %id, "unpacked a snapshot");
    }
    Ok(())
}

async fn unpack(
    layout: &Layout,
    id: &VolumeId,
    (snapshot, over): (Snapshot, Option<Snapshot>),
    progress: Arc<Progress>,
) -> io::Result<()> {
    let (volumes, folder) = (layout.volumes(), layout.staged_volume(id));
    let volume = layout.volume(id);
    if let Some(mount) = spawn_blocking(move || mark::mount_in(&volume)).await? {
        let text =
            format!("`{}` is a mount point; unmount it, or restore with `--to` and copy the files", mount.display());
        return Err(io::Error::other(text));
    }
    if over.is_none() {
        discard(layout, &folder).await?;
    }
    spawn_blocking(move || {
        DirBuilder::new().recursive(true).mode(ABOVE_MODE).create(volumes)?;
        // Other users cannot reach the files before they are in place.
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let options = Restore { paths: &[], over: over.as_ref(), is_durable: true };
        snapshot.restore(&Folder::open(&folder)?, &options, &progress).map(drop).map_err(io::Error::other)
    })
    .await?
}
