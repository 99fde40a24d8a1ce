//! Client methods for backup targets and backups of the cluster.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;

use crate::endpoints::*;
use crate::wire::export::ExportOmission;
use crate::wire::targets::{
    BackupSchedule, BackupStarted, BackupTarget, BackupTargetAdded, BackupTargetDeleted, BackupTargetDeletion,
    BackupTargetLimit, ConfigurationItem, ConfigurationRestore, NewBackupTarget, StoredSnapshot, TargetCheckEvent,
    TargetPruned,
};
use crate::{Client, ClientError};

/// How long a request may take for which the node lists or changes a bucket.
const BUCKET_WITHIN_MS: u64 = 600_000;

methods! {
    backup_targets() -> Vec<BackupTarget> = LIST_BACKUP_TARGETS.at([]);
    add_backup_target(new: &NewBackupTarget) -> BackupTargetAdded =
        ADD_BACKUP_TARGET.at([]).body(new).held(BUCKET_WITHIN_MS);
    schedule_backups(name: &str, change: &BackupSchedule) -> BackupTarget = SCHEDULE_BACKUPS.at([name]).body(change);
    limit_backup_target(name: &str, limit: &BackupTargetLimit) -> BackupTarget =
        LIMIT_BACKUP_TARGET.at([name]).body(limit);
    delete_backup_target(name: &str, force: bool) -> BackupTargetDeleted =
        DELETE_BACKUP_TARGET.at([name]).query(&BackupTargetDeletion { force });
    /// Starts a backup of the cluster.
    back_up_cluster(name: &str) -> BackupStarted = BACK_UP_CLUSTER.at([name]);
    /// What a target contains, oldest first.
    stored_snapshots(name: &str) -> Vec<StoredSnapshot> = LIST_STORED_SNAPSHOTS.at([name]).held(BUCKET_WITHIN_MS);
    /// Makes a snapshot in a target known to the cluster.
    adopt_snapshot(name: &str, id: &str) -> Vec<StoredSnapshot> = ADOPT_SNAPSHOT.at([name, id]).held(BUCKET_WITHIN_MS);
    /// Lists or restores the settings and targets of a backup.
    restore_configuration(name: &str, id: &str, restore: &ConfigurationRestore) -> Vec<ConfigurationItem> =
        RESTORE_CONFIGURATION.at([name, id]).body(restore).held(BUCKET_WITHIN_MS);
    /// The settings, targets and other objects that an export does not contain.
    export_omissions() -> Vec<ExportOmission> = LIST_EXPORT_OMISSIONS.at([]);
    /// Deletes a backup or snapshot from a target.
    forget_snapshot(name: &str, id: &str) -> TargetPruned = FORGET_SNAPSHOT.at([name, id]).held(BUCKET_WITHIN_MS);
    prune_backup_target(name: &str) -> TargetPruned = PRUNE_BACKUP_TARGET.at([name]).held(BUCKET_WITHIN_MS);
}

impl Client {
    /// Downloads one of the files of a backup, without a timeout.
    pub async fn backup_file(
        &self,
        name: &str,
        id: &str,
        file: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(DOWNLOAD_BACKUP.at([name, id, file]).unlimited()).await
    }

    /// Reads everything in a target back, without a timeout.
    pub async fn check_backup_target(
        &self,
        name: &str,
    ) -> Result<BoxStream<'static, Result<TargetCheckEvent, ClientError>>, ClientError> {
        self.lines(CHECK_BACKUP_TARGET.at([name]).unlimited(), |event| event.snapshots.is_some()).await
    }
}
