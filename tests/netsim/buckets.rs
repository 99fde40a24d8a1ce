//! The S3 buckets of a world, and the contents of all its snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use narun_core::ids::{BlobHash, TargetName, VolumeId};
use narun_crdt::configuration::Configuration;
use narun_crdt::snapshot::{Snapshot, SnapshotId};
use narun_crdt::target::Backup;

use crate::volumes::Rows;

/// How long a client waits for a server that hangs, including its retries.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How a bucket's server fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outage {
    Refuses,
    Hangs,
}

/// A failed request, and how long it took.
pub(crate) struct Failure {
    pub(crate) after: Duration,
    pub(crate) error: String,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Buckets(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    outages: BTreeMap<TargetName, Outage>,
    objects: BTreeSet<(TargetName, SnapshotId, VolumeId)>,
    /// The rows of each snapshot by its root, wherever it is stored.
    contents: BTreeMap<BlobHash, Rows>,
    backups: BTreeMap<TargetName, Vec<(Backup, Configuration)>>,
}

impl Buckets {
    pub(crate) fn set_outage(&self, bucket: TargetName, outage: Option<Outage>) {
        let mut state = self.lock();
        state.outages.remove(&bucket);
        state.outages.extend(outage.map(|outage| (bucket, outage)));
    }

    pub(crate) fn heal(&self) {
        self.lock().outages.clear();
    }

    /// Deletes everything in a bucket, as a lifecycle rule does.
    pub(crate) fn empty(&self, bucket: &TargetName) {
        self.lock().objects.retain(|(of, ..)| of != bucket);
    }

    pub(crate) fn reach(&self, bucket: &TargetName) -> Result<(), Failure> {
        match self.lock().outages.get(bucket) {
            None => Ok(()),
            Some(Outage::Refuses) => Err(Failure { after: Duration::ZERO, error: format!("`{bucket}`: status 503") }),
            Some(Outage::Hangs) => Err(Failure { after: TIMEOUT, error: format!("`{bucket}`: timed out") }),
        }
    }

    /// Reads or changes the backups of the cluster in a bucket, oldest first.
    pub(crate) fn with_backups<T>(
        &self,
        bucket: &TargetName,
        access: impl FnOnce(&mut Vec<(Backup, Configuration)>) -> T,
    ) -> Result<T, Failure> {
        self.reach(bucket)?;
        Ok(access(self.lock().backups.entry(bucket.clone()).or_default()))
    }

    pub(crate) fn upload(&self, bucket: &TargetName, snapshot: &Snapshot) -> Result<(), Failure> {
        self.reach(bucket)?;
        self.lock().objects.insert((bucket.clone(), snapshot.id, snapshot.volume.clone()));
        Ok(())
    }

    pub(crate) fn forget(&self, bucket: &TargetName, id: SnapshotId, volume: &VolumeId) -> Result<(), Failure> {
        self.reach(bucket)?;
        self.lock().objects.remove(&(bucket.clone(), id, volume.clone()));
        Ok(())
    }

    /// Whether a bucket has a snapshot, even if its server is down.
    pub(crate) fn has(&self, bucket: &TargetName, snapshot: &Snapshot) -> bool {
        self.lock().objects.contains(&(bucket.clone(), snapshot.id, snapshot.volume.clone()))
    }

    pub(crate) fn serves(&self, bucket: &TargetName, snapshot: &Snapshot) -> bool {
        self.reach(bucket).is_ok() && self.has(bucket, snapshot)
    }

    pub(crate) fn set_rows(&self, root: BlobHash, rows: Rows) {
        self.lock().contents.insert(root, rows);
    }

    pub(crate) fn rows(&self, snapshot: &Snapshot) -> Rows {
        self.lock().contents[&snapshot.content.root].clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
