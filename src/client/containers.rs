//! The requests for container images. Shell.

use futures::TryStreamExt;
use futures::stream::BoxStream;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;

use crate::wire::containers::{Load, Pull, PullEvent, StoredImage};
use crate::{Client, ClientError, Content, broken, decode, full, lines, query_of, whole};

impl Client {
    /// Makes the node pull an image. The stream ends with the item that has `images`, or with an error. Dropping it
    /// cancels the pull.
    pub async fn pull(&self, pull: &Pull) -> Result<BoxStream<'static, Result<PullEvent, ClientError>>, ClientError> {
        let asked = self.respond(Method::POST, "/v1/image-pulls", full(serde_json::to_vec(pull).map_err(broken)?));
        let response =
            tokio::time::timeout(self.timeout, asked).await.map_err(|_| ClientError::TimedOut(self.timeout))??;
        Ok(lines(response.into_body(), |event: &PullEvent| event.images.is_some()))
    }

    /// Sends an archive of images, without a timeout.
    pub async fn load_images(&self, how: &Load, archive: Content) -> Result<Vec<StoredImage>, ClientError> {
        let (path, body) =
            (format!("/v1/image-archives?{}", query_of(how)), StreamBody::new(archive.map_ok(Frame::data)));
        decode(&whole(self.respond(Method::POST, &path, body.boxed_unsync()).await?).await?)
    }
}
