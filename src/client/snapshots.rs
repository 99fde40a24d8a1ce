//! Client methods for snapshots of volumes.

use std::time::Duration;

use hyper::Method;

use crate::wire::snapshots::{
    CheckedSnapshot, NewSnapshots, Snapshot, SnapshotAttempt, SnapshotsDeleted, SnapshotsWanted, WhichSnapshot,
};
use crate::{Client, ClientError, decode, empty, escaped, query_of};

/// How long a check may take. It reads every copy of a volume, over whatever link.
const CHECKED_WITHIN: Duration = Duration::from_secs(24 * 3_600);

impl Client {
    /// The complete snapshots, oldest first.
    pub async fn snapshots(&self, service: Option<&str>) -> Result<Vec<Snapshot>, ClientError> {
        self.get(&format!("/v1/snapshots?{}", query_of(&SnapshotsWanted { service: service.map(str::to_owned) }))).await
    }

    /// The current and recent attempts to take snapshots.
    pub async fn snapshot_attempts(&self, service: Option<&str>) -> Result<Vec<SnapshotAttempt>, ClientError> {
        let query = query_of(&SnapshotsWanted { service: service.map(str::to_owned) });
        self.get(&format!("/v1/snapshot-attempts?{query}")).await
    }

    /// Asks the nodes of a service's volumes for snapshots, without waiting for them.
    pub async fn take_snapshots(&self, service: &str, new: &NewSnapshots) -> Result<Vec<SnapshotAttempt>, ClientError> {
        self.post(&format!("/v1/volumes/{}/snapshots", escaped(service)), new).await
    }

    pub async fn delete_snapshot(&self, id: &str, which: &WhichSnapshot) -> Result<SnapshotsDeleted, ClientError> {
        decode(
            &self.send(Method::DELETE, &format!("/v1/snapshots/{}?{}", escaped(id), query_of(which)), empty()).await?,
        )
    }

    /// Reads every copy of a snapshot back.
    pub async fn check_snapshot(&self, id: &str, which: &WhichSnapshot) -> Result<Vec<CheckedSnapshot>, ClientError> {
        let patient = Self { timeout: self.timeout.max(CHECKED_WITHIN), ..self.awaiting("the snapshot to be read") };
        patient.post(&format!("/v1/snapshots/{}/check", escaped(id)), which).await
    }
}
