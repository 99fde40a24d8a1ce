//! A host's fake writer of snapshots. It invents packs, shares some with the parent, and sometimes fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;

use narun_core::ids::BlobHash;
use narun_core::plan::ProcessEvent;
use narun_core::release::Blob;
use narun_crdt::snapshot::{Content, SnapshotId};
use narun_engine::input::Input;
use narun_engine::snapshots::task::{Event, Part, Step, Task};
use narun_node::shells::Snapshots;

use crate::blobs::Shelf;
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;
use crate::random::{self, Stream};

pub(crate) struct SimSnapshots {
    pub(crate) shelf: Shelf,
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) outbox: Outbox,
    pub(crate) stream: Stream,
    pub(crate) open: BTreeMap<SnapshotId, Vec<Part>>,
}

impl SimSnapshots {
    fn respond(&mut self, within_ms: u64, input: Input) {
        let (after, outbox) = (random::millis(&mut self.stream, 1, within_ms), self.outbox.clone());
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            outbox.put(input);
        });
    }

    fn write(&mut self, id: SnapshotId, part: &Part) -> Content {
        let mut new: Vec<Blob> = Vec::new();
        for number in 0..self.stream.random_range(2..8) {
            let hash = BlobHash::of(format!("{id} {} {number}", part.volume).as_bytes());
            let blob = Blob { hash, size: self.stream.random_range(1_000..2_000_000) };
            self.shelf.put_silently(blob.hash, blob.size);
            self.outbox.put(Input::Snapshots(Event::Stored(id, blob)));
            new.push(blob);
        }
        let parents = part.parent.iter().map(|parent| &parent.snapshot.content);
        let packs = parents.flat_map(|parent| parent.blobs.iter().filter(|blob| blob.hash != parent.root));
        let shared: Vec<Blob> = packs.filter(|_| self.stream.random_bool(0.7)).copied().collect();
        let added = new.iter().map(|blob| blob.size).sum();
        Content { root: new[0].hash, blobs: [new, shared].concat(), files: 1, size: added, added }
    }
}

impl Snapshots for SimSnapshots {
    fn start(&mut self, task: Task) {
        if !self.life.acts() {
            return;
        }
        let event = match task {
            Task::Open(id, parts) => {
                self.open.insert(id, parts);
                let read = Input::Snapshots(Event::Read(id, Ok(())));
                return self.respond(2_000, read);
            }
            Task::Continue(id, Step::LastPass) if self.stream.random_bool(0.1) => {
                Event::Read(id, Err("input/output error".to_owned()))
            }
            Task::Continue(id, Step::LastPass) => Event::Read(id, Ok(())),
            Task::Continue(id, Step::Finish) => {
                let parts = self.open.remove(&id).unwrap_or_default();
                Event::Written(id, Ok(parts.iter().map(|part| self.write(id, part)).collect()))
            }
            Task::Continue(id, Step::Upload(_)) => Event::Uploaded(id, Vec::new()),
            Task::Close(id) => return drop(self.open.remove(&id)),
            Task::Freeze { name, .. } | Task::Thaw { name, .. } => {
                return self.respond(10, Input::Process(ProcessEvent::Checked { run: name, error: None }));
            }
            Task::Forget { .. } => Event::Forgotten(Ok(())),
        };
        self.respond(300, Input::Snapshots(event));
    }
}
