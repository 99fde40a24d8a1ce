//! Client methods for backup targets and backups of the cluster.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;
use hyper::Method;

use crate::wire::targets::{
    BackupSchedule, BackupStarted, BackupTarget, BackupTargetAdded, BackupTargetDeleted, NewBackupTarget,
    StoredSnapshot, TargetCheckEvent, TargetPruned,
};
use crate::{Client, ClientError, decode, empty, escaped, lines};

/// How long a request may take for which the node lists or changes a bucket.
const BUCKET_WITHIN_MS: u64 = 600_000;

fn path(name: &str, rest: &str) -> String {
    format!("/v1/backup-targets/{}{rest}", escaped(name))
}

impl Client {
    pub async fn backup_targets(&self) -> Result<Vec<BackupTarget>, ClientError> {
        self.get("/v1/backup-targets").await
    }

    pub async fn add_backup_target(&self, new: &NewBackupTarget) -> Result<BackupTargetAdded, ClientError> {
        self.holding(BUCKET_WITHIN_MS).post("/v1/backup-targets", new).await
    }

    pub async fn schedule_backups(&self, name: &str, change: &BackupSchedule) -> Result<BackupTarget, ClientError> {
        self.post(&path(name, "/schedule"), change).await
    }

    pub async fn delete_backup_target(&self, name: &str, force: bool) -> Result<BackupTargetDeleted, ClientError> {
        decode(&self.send(Method::DELETE, &path(name, &format!("?force={force}")), empty()).await?)
    }

    /// Starts a backup of the cluster.
    pub async fn back_up_cluster(&self, name: &str) -> Result<BackupStarted, ClientError> {
        self.post(&path(name, "/backups"), &()).await
    }

    /// Downloads one of the files of a backup, without a timeout.
    pub async fn backup_file(
        &self,
        name: &str,
        id: &str,
        file: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.holding(BUCKET_WITHIN_MS).content(&path(name, &format!("/backups/{}/{file}", escaped(id)))).await
    }

    /// What a target contains, oldest first.
    pub async fn stored_snapshots(&self, name: &str) -> Result<Vec<StoredSnapshot>, ClientError> {
        self.holding(BUCKET_WITHIN_MS).get(&path(name, "/snapshots")).await
    }

    /// Makes a snapshot in a target known to the cluster.
    pub async fn adopt_snapshot(&self, name: &str, id: &str) -> Result<Vec<StoredSnapshot>, ClientError> {
        self.holding(BUCKET_WITHIN_MS).post(&path(name, &format!("/snapshots/{}/adopt", escaped(id))), &()).await
    }

    /// Deletes a backup or snapshot from a target.
    pub async fn forget_snapshot(&self, name: &str, id: &str) -> Result<TargetPruned, ClientError> {
        let path = path(name, &format!("/snapshots/{}", escaped(id)));
        decode(&self.holding(BUCKET_WITHIN_MS).send(Method::DELETE, &path, empty()).await?)
    }

    pub async fn prune_backup_target(&self, name: &str) -> Result<TargetPruned, ClientError> {
        self.holding(BUCKET_WITHIN_MS).post(&path(name, "/prune"), &()).await
    }

    /// Reads everything in a target back, without a timeout.
    pub async fn check_backup_target(
        &self,
        name: &str,
    ) -> Result<BoxStream<'static, Result<TargetCheckEvent, ClientError>>, ClientError> {
        let response = self.respond(Method::POST, &path(name, "/check"), empty()).await?;
        Ok(lines(response.into_body(), |event: &TargetCheckEvent| event.snapshots.is_some()))
    }
}
