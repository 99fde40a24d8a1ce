//! Client methods for uploads and blob stores.

use futures::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;

use narun_core::ids::BlobHash;

use crate::wire::stores::{Cleaned, Collection, ImageDeletion, Store, StoredBlob, Upload};
use crate::{Client, ClientError, Content, decode, empty, escaped, full, whole};

impl Client {
    /// Returns the parts of a blob that the node lacks. Has no timeout, because the node first copies the parts it has.
    pub async fn begin_upload(&self, encoded_manifest: Vec<u8>) -> Result<Upload, ClientError> {
        decode(&whole(self.respond(Method::POST, "/v1/uploads", full(encoded_manifest)).await?).await?)
    }

    /// Sends portions, each as a frame followed by its bytes, without a timeout.
    pub async fn continue_upload(&self, hash: BlobHash, portions: Content) -> Result<Upload, ClientError> {
        let body = StreamBody::new(portions.map_ok(Frame::data)).boxed_unsync();
        decode(&whole(self.respond(Method::POST, &format!("/v1/uploads/{hash}"), body).await?).await?)
    }

    /// The stores of all nodes.
    pub async fn stores(&self) -> Result<Vec<Store>, ClientError> {
        self.awaiting("other nodes").get("/v1/stores").await
    }

    /// All stored blobs.
    pub async fn stored_blobs(&self) -> Result<Vec<StoredBlob>, ClientError> {
        self.awaiting("other nodes").get("/v1/blobs").await
    }

    /// The blobs that a name refers to.
    pub async fn image(&self, name: &str) -> Result<Vec<StoredBlob>, ClientError> {
        self.awaiting("other nodes").get(&format!("/v1/images/{}", escaped(name))).await
    }

    /// Removes the blobs that a name refers to.
    pub async fn delete_image(&self, name: &str, how: &ImageDeletion) -> Result<Cleaned, ClientError> {
        let path = format!("/v1/images/{}?force={}&dry_run={}", escaped(name), how.force, how.dry_run);
        decode(&self.awaiting("other nodes").send(Method::DELETE, &path, empty()).await?)
    }

    /// Runs garbage collection on all nodes.
    pub async fn collect_garbage(&self, how: &Collection) -> Result<Cleaned, ClientError> {
        self.awaiting("other nodes").post("/v1/stores/gc", how).await
    }
}
