//! Client methods for restores, moves and copies of volumes.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;

use crate::endpoints::*;
use crate::wire::transfers::{
    FilesCopied, SnapshotFile, SnapshotFilesWanted, Transfer, TransferCancelled, VolumeFilesWanted, VolumeMove,
    VolumeRestore,
};
use crate::{Client, ClientError};

type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// How long the node may wait for an unavailable ledger before it continues without.
const LEDGER_WITHIN_MS: u64 = 15_000;

/// How long the node may take to fetch a snapshot's index from another node or a bucket.
const INDEX_WITHIN_MS: u64 = 120_000;

methods! {
    /// The latest restore, move or failover of each instance.
    transfers() -> Vec<Transfer> = LIST_VOLUME_TRANSFERS.at([]);
    /// Starts a restore of an instance's volumes.
    restore_volumes(instance: &str, restore: &VolumeRestore) -> Transfer =
        RESTORE_VOLUMES.at([instance]).body(restore).held(LEDGER_WITHIN_MS);
    /// Holds an instance without volumes until they are restored, or the transfer is cancelled.
    await_restore(instance: &str) -> Transfer = AWAIT_RESTORE.at([instance]).held(LEDGER_WITHIN_MS);
    /// Starts a move of an instance with its volumes.
    move_volumes(instance: &str, wanted: &VolumeMove) -> Transfer =
        MOVE_VOLUMES.at([instance]).body(wanted).held(LEDGER_WITHIN_MS);
    cancel_transfer(instance: &str) -> TransferCancelled = CANCEL_TRANSFER.at([instance]);
    /// Unpacks a tar archive in a volume, without a timeout.
    put_volume_files(instance: &str, wanted: &VolumeFilesWanted, archive: Pieces) -> FilesCopied =
        UPLOAD_VOLUME_FILES.at([instance]).query(wanted).stream(archive);
    /// Lists a directory in a snapshot.
    snapshot_files(id: &str, wanted: &SnapshotFilesWanted) -> Vec<SnapshotFile> =
        LIST_SNAPSHOT_FILES.at([id]).query(wanted).held(INDEX_WITHIN_MS);
}

impl Client {
    /// Downloads a path in a volume as a tar archive, without a timeout.
    pub async fn volume_files(&self, instance: &str, wanted: &VolumeFilesWanted) -> Result<Pieces, ClientError> {
        self.content(DOWNLOAD_VOLUME_FILES.at([instance]).query(wanted)).await
    }

    /// Downloads a path in a snapshot, without a timeout.
    pub async fn snapshot_content(&self, id: &str, wanted: &SnapshotFilesWanted) -> Result<Pieces, ClientError> {
        self.content(DOWNLOAD_SNAPSHOT.at([id]).query(wanted)).await
    }
}
