//! The work that a shell does for a backup of the cluster. Pure, plain data.

use std::collections::BTreeSet;

use narun_core::ids::TargetName;
use narun_core::shell_error::ShellError;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::configuration::Item;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::target::Backup;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    pub target: TargetName,
    /// The ID of the backup.
    pub id: SnapshotId,
    pub work: Work,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// Check that the bucket accepts the target's keys.
    Check,
    /// Store an export and the configuration, with these values decrypted. Then list the cluster's backups.
    Store { backup: Backup, items: Vec<Item>, sealed: Vec<Sealed> },
    /// Delete the `expired` backups, and the data that none of the `kept` ones uses.
    Prune { expired: Vec<SnapshotId>, kept: BTreeSet<SnapshotId> },
}

/// The end of a [`Task`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub target: TargetName,
    pub id: SnapshotId,
    /// After [`Work::Store`], the backups that the bucket has, oldest first.
    pub result: Result<Vec<Backup>, ShellError>,
}
