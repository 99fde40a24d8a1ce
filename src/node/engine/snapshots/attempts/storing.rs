//! Brings the snapshot that an attempt has written to its holders and buckets. Pure.
//!
//! ```text
//! Uploading --all buckets have responded, or one is late--> Copying --> Straggling --> Over
//! ```
//!
//! A document lists only the buckets that have the snapshot. If some target lacks it, the others keep it, but the
//! attempt has failed. A late bucket does not delay a snapshot that another target has; a new revision of the document
//! adds it.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::ids::{TargetName, VolumeId};
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::{Cause, Content, Snapshot};
use narun_spec::backup::{Consistency, Targets};

use super::{SnapshotRun, Stage, fail};
use crate::ClusterState;
use crate::effect::Effect;
use crate::mutation::{Edit, Mutation};
use crate::out::Out;
use crate::snapshots::holding::{Copied, await_holders};
use crate::snapshots::task::{FailedUpload, Step, Task};
use crate::snapshots::write_snapshot;

/// How often the holders' progress is measured.
const MEASURED_EVERY: Duration = Duration::from_secs(5);

/// How long a snapshot that another target can provide waits for a bucket. This saves a revision of its document.
const BUCKET_AWAITED_FOR: Duration = Duration::from_secs(3);

/// Maximum blobs of a snapshot on nodes, which its document lists: about 4 TiB of packs.
const BLOBS_MAX: usize = 32_000;

#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// The snapshot of each volume, with the buckets that have it so far.
    snapshots: Vec<Snapshot>,
    /// The buckets that have yet to respond.
    pub(super) pending: BTreeSet<TargetName>,
    /// Why a bucket lacks the snapshot.
    pub(super) error: Option<String>,
}

impl Uploads {
    fn fail(&mut self, bucket: &TargetName, error: &str) {
        self.error.get_or_insert_with(|| one_line(&format!("cannot store it in `{bucket}`: {error}")));
    }
}

fn is_stored(snapshot: &Snapshot) -> bool {
    snapshot.on_nodes || !snapshot.buckets.is_empty()
}

impl SnapshotRun {
    /// Leaves out the buckets that are still receiving an earlier snapshot, so that uploads do not pile up.
    pub(super) fn skip_busy_buckets(&mut self, open: &[Self]) {
        let earlier = open.iter().filter(|it| *it.instance() == self.report.instance);
        for bucket in earlier.flat_map(|it| &it.uploads.pending) {
            let others = self.volumes.iter_mut().map(|(_, to)| to).filter(|to| to.nodes || to.buckets.len() > 1);
            for to in others.filter(|to| to.buckets.contains(bucket)) {
                to.buckets.retain(|other| other != bucket);
                self.uploads.fail(bucket, "the upload of an earlier snapshot is still in progress");
            }
        }
    }

    pub(super) fn written(&mut self, cluster: &ClusterState, contents: Vec<Content>, out: &mut Out) {
        if contents.iter().any(|content| content.blobs.len() > BLOBS_MAX) {
            return fail(cluster, self, "the volume is too large for snapshots on nodes; use a backup target", out);
        }
        // A move replaces the volume, so it must not omit a file, such as one whose path is too long.
        let partial = contents.iter().map(|content| &content.omitted).find(|omitted| omitted.lacks_files);
        if let Some(omitted) = partial.filter(|_| matches!(self.report.cause, Cause::Move(_))) {
            return fail(cluster, self, &format!("the move would omit {}", omitted.named.join(", ")), out);
        }
        let snapshot = |((volume, to), content): (&(VolumeId, Targets), Content)| Snapshot {
            id: self.id(),
            volume: volume.clone(),
            node: cluster.me,
            node_name: cluster.config.name.to_string(),
            at: self.at,
            cause: self.report.cause,
            on_nodes: to.nodes,
            buckets: to.buckets.clone(),
            content,
            paused_ms: u64::try_from(self.paused.as_millis()).unwrap_or(u64::MAX),
            is_unpaused: self.consistency == Consistency::None,
            cluster: self.owner,
            spared: cluster.spared_snapshots(volume),
        };
        let snapshots: Vec<Snapshot> = self.volumes.iter().zip(contents).map(snapshot).collect();
        let needed: BTreeSet<_> = snapshots.iter().flat_map(|it| &it.content.blobs).map(|blob| blob.hash).collect();
        for blob in self.made.extract_if(.., |blob| needed.contains(&blob.hash)) {
            out.mutate(Mutation::AddBlob(blob));
        }
        self.uploads.pending = snapshots.iter().flat_map(|it| it.buckets.clone()).collect();
        self.uploads.snapshots = snapshots.iter().map(|it| Snapshot { buckets: Vec::new(), ..it.clone() }).collect();
        self.enter(Stage::Uploading);
        if !self.uploads.pending.is_empty() {
            // The holders fetch during the upload.
            for snapshot in self.uploads.snapshots.iter().filter(|it| it.on_nodes) {
                write_snapshot(cluster, snapshot, out);
            }
            self.ask(Step::Upload(snapshots), out);
        }
        self.after_upload(cluster, out);
    }

    pub(super) fn uploaded(
        &mut self,
        cluster: &ClusterState,
        bucket: &TargetName,
        failed: &[FailedUpload],
        out: &mut Out,
    ) {
        if !self.uploads.pending.remove(bucket) {
            return;
        }
        failed.iter().for_each(|it| self.uploads.fail(bucket, &it.error));
        for (snapshot, (volume, to)) in self.uploads.snapshots.iter_mut().zip(&self.volumes) {
            if !to.buckets.contains(bucket) || failed.iter().any(|it| it.volume == *volume) {
                continue;
            }
            snapshot.buckets.push(bucket.clone());
            snapshot.buckets.sort();
            // A user may have deleted it.
            if !matches!(self.stage, Stage::Uploading) && cluster.snapshots.is_kept(snapshot) {
                let key = write_snapshot(cluster, snapshot, out);
                out.edit_document(&key, Edit::CompleteCurrent);
            }
        }
        self.after_upload(cluster, out);
    }

    fn after_upload(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_last = self.uploads.pending.is_empty();
        if is_last {
            out.act(Effect::Snapshots(Task::Close(self.id())));
        }
        match self.stage {
            Stage::Uploading if is_last => self.begin_copying(cluster, out),
            Stage::Uploading if self.uploads.snapshots.iter().all(is_stored) => {
                self.deadline.get_or_insert(cluster.now.mono + BUCKET_AWAITED_FOR);
            }
            Stage::Straggling if is_last => self.enter(Stage::Over),
            _ => {}
        }
    }

    fn begin_copying(&mut self, cluster: &ClusterState, out: &mut Out) {
        let stored = self.uploads.snapshots.iter().filter(|it| is_stored(it));
        let keys = stored.map(|snapshot| write_snapshot(cluster, snapshot, out)).collect();
        self.enter(Stage::Copying(keys, Copied::new(cluster.now.mono)));
        self.deadline = Some(cluster.now.mono + MEASURED_EVERY);
    }

    pub(super) fn advance_copies(&mut self, cluster: &ClusterState, is_late: bool, out: &mut Out) {
        match &mut self.stage {
            Stage::Uploading if is_late => self.begin_copying(cluster, out),
            Stage::Copying(keys, copied) => match await_holders(cluster, keys, copied, is_late, out) {
                Some(result) => {
                    self.error = self.error.take().or(result.err());
                    self.enter(if self.uploads.pending.is_empty() { Stage::Over } else { Stage::Straggling });
                }
                None if is_late => self.deadline = Some(cluster.now.mono + MEASURED_EVERY),
                None => {}
            },
            _ => {}
        }
    }
}
