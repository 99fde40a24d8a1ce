//! Client methods for restores, moves and copies of volumes.

use std::io;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;

use crate::wire::transfers::{
    FilesCopied, SnapshotFile, SnapshotFilesWanted, Transfer, TransferCancelled, VolumeFilesWanted, VolumeMove,
    VolumeRestore,
};
use crate::{Client, ClientError, decode, empty, escaped, query_of, whole};

type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// How long the node may wait for an unavailable ledger before it continues without.
const LEDGER_WITHIN_MS: u64 = 15_000;

/// How long the node may take to fetch a snapshot's index from another node or a bucket.
const INDEX_WITHIN_MS: u64 = 120_000;

fn instance_path(instance: &str, rest: &str) -> String {
    format!("/v1/instances/{}/{rest}", escaped(instance))
}

impl Client {
    /// The latest restore, move or failover of each instance.
    pub async fn transfers(&self) -> Result<Vec<Transfer>, ClientError> {
        self.get("/v1/volume-transfers").await
    }

    /// Starts a restore of an instance's volumes.
    pub async fn restore_volumes(&self, instance: &str, restore: &VolumeRestore) -> Result<Transfer, ClientError> {
        self.holding(LEDGER_WITHIN_MS).post(&instance_path(instance, "restore"), restore).await
    }

    /// Starts a move of an instance with its volumes.
    pub async fn move_volumes(&self, instance: &str, wanted: &VolumeMove) -> Result<Transfer, ClientError> {
        self.holding(LEDGER_WITHIN_MS).post(&instance_path(instance, "move"), wanted).await
    }

    pub async fn cancel_transfer(&self, instance: &str) -> Result<TransferCancelled, ClientError> {
        decode(&self.send(Method::DELETE, &instance_path(instance, "transfer"), empty()).await?)
    }

    /// Downloads a path in a volume as a tar archive, without a timeout.
    pub async fn volume_files(&self, instance: &str, wanted: &VolumeFilesWanted) -> Result<Pieces, ClientError> {
        self.content(&instance_path(instance, &format!("files?{}", query_of(wanted)))).await
    }

    /// Unpacks a tar archive in a volume, without a timeout.
    pub async fn put_volume_files(
        &self,
        instance: &str,
        wanted: &VolumeFilesWanted,
        archive: Pieces,
    ) -> Result<FilesCopied, ClientError> {
        let body = StreamBody::new(archive.map_ok(Frame::data)).boxed_unsync();
        let path = instance_path(instance, &format!("files?{}", query_of(wanted)));
        decode(&whole(self.respond(Method::POST, &path, body).await?).await?)
    }

    /// Lists a directory in a snapshot.
    pub async fn snapshot_files(
        &self,
        id: &str,
        wanted: &SnapshotFilesWanted,
    ) -> Result<Vec<SnapshotFile>, ClientError> {
        self.holding(INDEX_WITHIN_MS).get(&format!("/v1/snapshots/{}/files?{}", escaped(id), query_of(wanted))).await
    }

    /// Downloads a path in a snapshot, without a timeout.
    pub async fn snapshot_content(&self, id: &str, wanted: &SnapshotFilesWanted) -> Result<Pieces, ClientError> {
        self.content(&format!("/v1/snapshots/{}/content?{}", escaped(id), query_of(wanted))).await
    }
}
