//! A host's fake writer of snapshots. It invents packs, shares some with the parent, and sometimes fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{BlobHash, TargetName};
use narun_core::plan::ProcessEvent;
use narun_core::release::Blob;
use narun_core::shell_error::ShellError;
use narun_crdt::snapshot::{Content, Snapshot, SnapshotId};
use narun_engine::input::Input;
use narun_engine::snapshots::task::{ACCEPTED_WITHIN, Check, Event, FailedUpload, Part, Step, Task};
use narun_node::shells::Snapshots;

use crate::blobs::Shelf;
use crate::buckets::{Buckets, Failure};
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::processes::Keeper;
use crate::random::{self, Stream};
use crate::volumes::Rows;

pub(crate) struct SimSnapshots {
    pub(crate) shelf: Shelf,
    pub(crate) keeper: Keeper,
    pub(crate) buckets: Buckets,
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) outbox: Outbox,
    pub(crate) stream: Stream,
    /// The parts of each open snapshot, with the rows of the last pass.
    pub(crate) open: BTreeMap<SnapshotId, Vec<(Part, Rows)>>,
}

impl SimSnapshots {
    /// Reads the volumes of an open snapshot.
    fn pass(&mut self, id: SnapshotId) -> (Duration, Event) {
        let read = self.open.get_mut(&id).into_iter().flatten().try_for_each(|(part, rows)| {
            let within = if part.has_alternative { ACCEPTED_WITHIN } else { Duration::MAX };
            let reached = part.bucket.iter().try_for_each(|bucket| self.buckets.reach(bucket));
            reached.map_err(|failure| Failure { after: failure.after.min(within), ..failure })?;
            let found = self.keeper.with_volumes(|volumes| Some(volumes.present.get(&part.volume)?.rows.clone()));
            *rows = found.ok_or(Failure { after: Duration::ZERO, error: format!("cannot open `{}`", part.volume) })?;
            Ok(())
        });
        let (after, result) = split(read);
        (after, Event::Read(id, result.map_err(ShellError::Temporary)))
    }

    fn write(&mut self, id: SnapshotId, part: &Part, rows: Rows) -> Content {
        let mut new: Vec<Blob> = Vec::new();
        for number in 0..self.stream.random_range(2..8) {
            let hash = BlobHash::of(format!("{id} {} {number}", part.volume).as_bytes());
            new.push(Blob { hash, size: self.stream.random_range(1_000..2_000_000) });
        }
        let (root, added) = (new[0].hash, new.iter().map(|blob| blob.size).sum());
        self.buckets.set_rows(root, rows);
        if part.bucket.is_some() {
            return Content { root, blobs: vec![new[0]], files: 1, size: added, added, omitted: Default::default() };
        }
        for blob in &new {
            self.shelf.put_silently(blob.hash, blob.size);
            self.outbox.put(Input::Snapshots(Event::Stored(id, *blob)));
        }
        let parents = part.parent.iter().map(|parent| &parent.snapshot.content);
        let packs = parents.flat_map(|parent| parent.blobs.iter().filter(|blob| blob.hash != parent.root));
        let shared: Vec<Blob> = packs.filter(|_| self.stream.random_bool(0.7)).copied().collect();
        Content { root, blobs: [new, shared].concat(), files: 1, size: added, added, omitted: Default::default() }
    }

    fn upload(&self, id: SnapshotId, snapshots: &[Snapshot], bucket: &TargetName) -> (Duration, Event) {
        let (mut time, mut failed) = (Duration::ZERO, Vec::new());
        for snapshot in snapshots.iter().filter(|it| it.buckets.contains(bucket)) {
            if let Err(Failure { after, error }) = self.buckets.upload(bucket, snapshot) {
                // The outage may be over before a second request would start.
                time = time.max(after);
                failed.push(FailedUpload { volume: snapshot.volume.clone(), error });
            }
        }
        (time, Event::Uploaded(id, bucket.clone(), failed))
    }

    fn check(&self, Check { bucket, snapshots, .. }: Check) -> (Duration, Event) {
        let (after, reached) = split(self.buckets.reach(&bucket));
        let mut damaged = BTreeMap::new();
        for source in snapshots.iter().filter(|it| reached.is_ok() && !self.buckets.has(&bucket, &it.snapshot)) {
            let snapshot = &source.snapshot;
            let has_copy = (snapshot.on_nodes
                && snapshot.content.blobs.iter().all(|it| self.shelf.can_read(&it.hash, &source.holders)))
                || source.buckets.iter().any(|other| self.buckets.serves(other, snapshot));
            if !has_copy || self.buckets.upload(&bucket, snapshot).is_err() {
                damaged.insert(snapshot.id, "the bucket does not have it".to_owned());
            }
        }
        (after, Event::Checked(bucket, reached.map(|()| damaged).map_err(ShellError::Temporary)))
    }
}

fn split(result: Result<(), Failure>) -> (Duration, Result<(), String>) {
    result.map_or_else(|failure| (failure.after, Err(failure.error)), |()| (Duration::ZERO, Ok(())))
}

impl Snapshots for SimSnapshots {
    fn start(&mut self, task: Task) {
        if !self.life.acts() {
            return;
        }
        let (after, event) = match task {
            Task::Open(id, parts) => {
                self.open.insert(id, parts.into_iter().map(|part| (part, Rows::new())).collect());
                let (after, event) = self.pass(id);
                (after + random::millis(&mut self.stream, 0, 1_700), event)
            }
            Task::Continue(id, Step::LastPass)
                if self.stream.random_bool(0.1) && !self.keeper.with_volumes(|it| it.is_repaired) =>
            {
                (Duration::ZERO, Event::Read(id, Err(ShellError::temporary("input/output error"))))
            }
            Task::Continue(id, Step::LastPass) => self.pass(id),
            Task::Continue(id, Step::Finish) => {
                let parts = self.open.remove(&id).unwrap_or_default();
                let contents = parts.into_iter().map(|(part, rows)| self.write(id, &part, rows)).collect();
                (Duration::ZERO, Event::Written(id, Ok(contents)))
            }
            Task::Continue(id, Step::Upload(snapshots)) => {
                for bucket in snapshots.iter().flat_map(|it| &it.buckets).collect::<BTreeSet<_>>() {
                    let (after, event) = self.upload(id, &snapshots, bucket);
                    self.outbox.put_after(after + random::millis(&mut self.stream, 1, 300), Input::Snapshots(event));
                }
                return;
            }
            Task::Check(check) => self.check(*check),
            Task::Scrub { .. } => (Duration::ZERO, Event::Scrubbed),
            Task::Close(id) => return drop(self.open.remove(&id)),
            Task::Freeze { name, .. } | Task::Thaw { name, .. } => {
                let checked = Input::Process(ProcessEvent::Checked { run: name, error: None });
                return self.outbox.put_after(random::millis(&mut self.stream, 1, 10), checked);
            }
            Task::Forget { bucket, volume, ids, .. } => {
                let (after, result) =
                    split(ids.into_iter().try_for_each(|id| self.buckets.forget(&bucket, id, &volume)));
                (after, Event::Forgotten(bucket, result.map_err(ShellError::Temporary)))
            }
        };
        self.outbox.put_after(after + random::millis(&mut self.stream, 1, 300), Input::Snapshots(event));
    }
}
