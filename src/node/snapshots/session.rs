//! One snapshot in progress: a task that keeps the writers of its volumes between the engine's steps. Shell.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use narun_core::ids::TargetName;
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Content, Snapshot, SnapshotId};
use narun_engine::input::Input;
use narun_engine::snapshots::task::{ACCEPTED_WITHIN, Event, FailedUpload, Part, Step};
use narun_folders::beneath::Folder;
use narun_snapshots::{Error, Keys, NodeStore, Progress, Store, Upload, Writer, Written};
use narun_sys::blocking;

use super::Reader;
use crate::targets;

/// How often progress is reported. Each report is gossiped.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// Dropping a session stops its work.
pub(super) struct Session {
    steps: mpsc::UnboundedSender<Step>,
    progress: Arc<Progress>,
    task: AbortHandle,
}

impl Session {
    pub(super) fn start(
        id: SnapshotId,
        parts: Vec<Part>,
        reader: Reader,
        spool: PathBuf,
        inputs: mpsc::Sender<Input>,
    ) -> Self {
        let (steps, asked) = mpsc::unbounded_channel();
        let progress = Arc::<Progress>::default();
        let work = Work { id, reader, spool, inputs, progress: progress.clone() };
        let task = tokio::spawn(async move {
            tokio::select! {
                ended = work.run(parts, asked) => if let Err(refusal) = ended {
                    tracing::warn!(%id, error = refusal.message, "a snapshot has failed");
                    work.tell(Event::Read(id, Err(refusal.into()))).await;
                },
                () = work.report_progress() => {}
            }
        });
        Self { steps, progress, task: task.abort_handle() }
    }

    pub(super) fn ask(&self, step: Step) {
        // A task that has ended has reported its failure.
        let _ = self.steps.send(step);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.progress.cancel();
        self.task.abort();
    }
}

struct Work {
    id: SnapshotId,
    reader: Reader,
    /// Where the last pass keeps the changed parts of files.
    spool: PathBuf,
    inputs: mpsc::Sender<Input>,
    progress: Arc<Progress>,
}

/// Where the packs of a volume are written.
struct Destination {
    store: Arc<dyn Store>,
    /// Set if that is a bucket.
    upload: Option<(TargetName, Arc<Upload>)>,
}

type Writers = Vec<(Writer, Folder)>;

impl Work {
    async fn run(&self, parts: Vec<Part>, mut asked: mpsc::UnboundedReceiver<Step>) -> Result<(), Refusal> {
        let keys = Arc::new(targets::keys(&self.reader.node, &self.reader.vault).await?);
        let (mut destinations, mut writers, mut written) = (Vec::new(), Writers::new(), Vec::new());
        for part in parts {
            let (destination, writer) = self.open(part, keys.clone()).await?;
            destinations.push(destination);
            writers.push(writer);
        }
        writers = pass(writers, None).await?;
        self.tell(Event::Read(self.id, Ok(()))).await;
        while let Some(step) = asked.recv().await {
            let event = match step {
                Step::LastPass => {
                    writers = pass(writers, Some(self.spool.clone())).await?;
                    Event::Read(self.id, Ok(()))
                }
                Step::Finish => {
                    let open = std::mem::take(&mut writers);
                    written =
                        blocking(move || open.into_iter().map(|(writer, _)| writer.finish()).collect::<Result<_, _>>())
                            .await?;
                    Event::Written(self.id, Ok(written.iter().zip(&destinations).map(content).collect()))
                }
                Step::Upload(snapshots) => {
                    let parts: Vec<_> = snapshots.iter().zip(&written).zip(&destinations).collect();
                    let buckets: BTreeSet<_> = snapshots.iter().flat_map(|it| &it.buckets).collect();
                    join_all(buckets.into_iter().map(|bucket| self.upload_all(&parts, bucket, &keys))).await;
                    continue;
                }
            };
            self.tell(event).await;
        }
        Ok(())
    }

    async fn open(&self, part: Part, keys: Arc<Keys>) -> Result<(Destination, (Writer, Folder)), Refusal> {
        let Part { volume, folder, bucket, series, has_alternative, mut parent } = part;
        let (id, inputs, progress) = (self.id, self.inputs.clone(), self.progress.clone());
        // The engine learns of an unmounted disk only from the next scan.
        if narun_folders::mark::is_displaced(&folder) {
            return Err(Refusal::unavailable(format!(
                "the data of `{volume}` is missing; its disk may not be mounted"
            )));
        }
        crate::volume_files::check_filled(&volume, &folder)?;
        let folder =
            Folder::open(&folder).map_err(|error| Refusal::unavailable(format!("cannot open `{volume}`: {error}")))?;
        let destination = match bucket {
            None => {
                let holders = parent.iter().flat_map(|parent| &parent.holders).copied().collect();
                // Fails only if the runtime has stopped.
                let stored = move |blob| drop(inputs.blocking_send(Input::Snapshots(Event::Stored(id, blob))));
                Destination {
                    store: Arc::new(NodeStore::new(self.reader.exchange.clone(), holders, stored)),
                    upload: None,
                }
            }
            Some(bucket) => {
                let series = self.reader.series(&bucket, &series).await?;
                let parent_id = parent.as_ref().map(|parent| parent.snapshot.id.to_string());
                let begun = blocking(move || {
                    let upload = series.begin(&id.to_string())?;
                    let is_sound = parent_id.map(|parent| upload.is_sound(&parent)).transpose()?;
                    Ok::<_, narun_snapshots::Error>((upload, is_sound))
                });
                let within = if has_alternative { ACCEPTED_WITHIN } else { Duration::MAX };
                let late = |_| Refusal::unavailable(format!("`{bucket}` has not responded in {} s", within.as_secs()));
                let (upload, is_sound) = tokio::time::timeout(within, begun).await.map_err(late)??;
                parent.take_if(|_| is_sound == Some(false));
                Destination { store: upload.clone(), upload: Some((bucket, upload)) }
            }
        };
        // Without its parent, a snapshot only takes longer.
        let parent = match &parent {
            Some(parent) => self.reader.open(parent).await.ok(),
            None => None,
        };
        let store = destination.store.clone();
        let writer = blocking(move || Writer::new(store, keys.current(), parent.as_ref(), progress)).await?;
        Ok((destination, (writer, folder)))
    }

    async fn upload_all(&self, parts: &[((&Snapshot, &Written), &Destination)], bucket: &TargetName, keys: &Arc<Keys>) {
        let mut failed = Vec::new();
        for &(part, from) in parts.iter().filter(|((snapshot, _), _)| snapshot.buckets.contains(bucket)) {
            let error = self.upload(part, from, bucket, keys.clone()).await.err();
            failed.extend(error.map(|refusal| FailedUpload { volume: part.0.volume.clone(), error: refusal.message }));
        }
        self.tell(Event::Uploaded(self.id, bucket.clone(), failed)).await;
    }

    async fn upload(
        &self,
        (snapshot, written): (&Snapshot, &Written),
        from: &Destination,
        bucket: &TargetName,
        keys: Arc<Keys>,
    ) -> Result<(), Refusal> {
        let series = self.reader.series(bucket, &snapshot.series()).await?;
        let begun = from.upload.iter().find(|(name, _)| name == bucket).map(|(_, upload)| upload.clone());
        let (store, written, progress) = (from.store.clone(), written.clone(), self.progress.clone());
        let (id, at, record) =
            (self.id, snapshot.at, minicbor::to_vec(snapshot).expect("encoding into memory cannot fail"));
        blocking(move || {
            let upload = match begun {
                Some(upload) => upload,
                None => {
                    let upload = series.begin(&id.to_string())?;
                    upload.copy_from(&*store, &written.objects(), &progress)?;
                    upload
                }
            };
            upload.commit(keys.current(), &written, at, record)
        })
        .await
        .map_err(Refusal::from)
    }

    async fn report_progress(&self) {
        let mut reported = 0;
        loop {
            tokio::time::sleep(PROGRESS_EVERY).await;
            let bytes = self.progress.bytes();
            if std::mem::replace(&mut reported, bytes) != bytes {
                self.tell(Event::Progress(self.id, bytes)).await;
            }
        }
    }

    async fn tell(&self, event: Event) {
        // Fails only if the runtime has stopped.
        let _ = self.inputs.send(Input::Snapshots(event)).await;
    }
}

/// Reads all volumes. With a `spool`, this is the last pass.
async fn pass(mut writers: Writers, spool: Option<PathBuf>) -> Result<Writers, Refusal> {
    blocking(move || {
        writers.iter_mut().try_for_each(|(writer, folder)| match &spool {
            Some(spool) => writer.last_pass(folder, spool),
            None => writer.pass(folder),
        })?;
        Ok::<_, Error>(writers)
    })
    .await
    .map_err(Refusal::from)
}

/// A bucket lists the packs of its snapshots itself.
fn content((written, destination): (&Written, &Destination)) -> Content {
    let blobs = if destination.upload.is_some() { vec![written.root] } else { written.objects() };
    let Written { root, files, bytes, added, omitted, packs: _ } = written.clone();
    Content { root: root.hash, blobs, files, size: bytes, added, omitted }
}
