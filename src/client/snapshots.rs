//! Client methods for snapshots of volumes.

use std::time::Duration;

use crate::endpoints::*;
use crate::wire::snapshots::{
    CheckedSnapshot, NewSnapshots, Snapshot, SnapshotAttempt, SnapshotsDeleted, SnapshotsWanted, WhichSnapshot,
};

/// How long a check may take. It reads every copy of a volume, over whatever link.
const CHECKED_WITHIN: Duration = Duration::from_secs(24 * 3_600);

methods! {
    /// The complete snapshots, oldest first.
    snapshots(service: Option<&str>) -> Vec<Snapshot> =
        LIST_SNAPSHOTS.at([]).query(&SnapshotsWanted { service: service.map(str::to_owned) });
    /// The current and recent attempts to take snapshots.
    snapshot_attempts(service: Option<&str>) -> Vec<SnapshotAttempt> =
        LIST_SNAPSHOT_ATTEMPTS.at([]).query(&SnapshotsWanted { service: service.map(str::to_owned) });
    /// Asks the nodes of a service's volumes for snapshots, without waiting for them.
    take_snapshots(service: &str, new: &NewSnapshots) -> Vec<SnapshotAttempt> = TAKE_SNAPSHOT.at([service]).body(new);
    delete_snapshot(id: &str, which: &WhichSnapshot) -> SnapshotsDeleted = DELETE_SNAPSHOT.at([id]).query(which);
    /// Reads every copy of a snapshot back.
    check_snapshot(id: &str, which: &WhichSnapshot) -> Vec<CheckedSnapshot> =
        CHECK_SNAPSHOT.at([id]).body(which).at_least(CHECKED_WITHIN).awaiting("the snapshot to be read");
}
