//! A host's fake unpacker of snapshots. It takes up to a few seconds, and sometimes fails.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::RngExt;

use narun_engine::input::Input;
use narun_engine::transfers::{Staged, StagedVolume, StagingTask, Unread};
use narun_node::shells::Staging;

use crate::blobs::Shelf;
use crate::buckets::Buckets;
use crate::outbox::Outbox;
use crate::processes::Keeper;
use crate::random::{self, Stream};

pub(crate) struct SimStaging {
    pub(crate) shelf: Shelf,
    pub(crate) keeper: Keeper,
    pub(crate) buckets: Buckets,
    pub(crate) outbox: Outbox,
    pub(crate) stream: Stream,
    pub(crate) delay: Arc<Mutex<Duration>>,
}

impl SimStaging {
    fn unpack(&self, StagedVolume { id, source, .. }: StagedVolume) -> Result<(), (String, Option<Unread>)> {
        let snapshot = &source.snapshot;
        let is_on_nodes = snapshot.content.blobs.iter().all(|blob| self.shelf.can_read(&blob.hash, &source.holders));
        if !is_on_nodes && !source.buckets.iter().any(|bucket| self.buckets.serves(bucket, snapshot)) {
            let is_damaged =
                source.holders.is_empty() && source.buckets.iter().all(|it| self.buckets.reach(it).is_ok());
            let unread = Unread { snapshot: snapshot.id, is_damaged };
            return Err((format!("no holder and no bucket serves snapshot `{}`", snapshot.id), Some(unread)));
        }
        self.keeper.with_volumes(|volumes| volumes.stage(id, self.buckets.rows(snapshot)));
        Ok(())
    }
}

impl Staging for SimStaging {
    fn start(&mut self, StagingTask { id, instance, volumes }: StagingTask) {
        if volumes.is_empty() {
            return self.keeper.with_volumes(|volumes| volumes.unstage(&instance));
        }
        let error = match self.stream.random_bool(0.05) {
            true => Some(("no space left on device".to_owned(), None)),
            false => volumes.into_iter().try_for_each(|volume| self.unpack(volume)).err(),
        };
        let (error, unread) = error.unzip();
        let staged = Staged { id, error, unread: unread.flatten() };
        let delay = random::millis(&mut self.stream, 1, 3_000) + *self.delay.lock().unwrap();
        self.outbox.put_after(delay, Input::Staged(staged));
    }
}
