//! The requests for container images. Shell.

use futures::stream::BoxStream;

use crate::endpoints::*;
use crate::wire::containers::{Load, Pull, PullEvent, StoredImage};
use crate::{Client, ClientError, Content};

methods! {
    /// Sends an archive of images, without a timeout.
    load_images(how: &Load, archive: Content) -> Vec<StoredImage> = LOAD_IMAGES.at([]).query(how).stream(archive);
}

impl Client {
    /// Makes the node pull an image. The stream ends with the item that has `images`, or with an error. Dropping it
    /// cancels the pull.
    pub async fn pull(&self, pull: &Pull) -> Result<BoxStream<'static, Result<PullEvent, ClientError>>, ClientError> {
        self.lines(PULL_IMAGE.at([]).body(pull), |event| event.images.is_some()).await
    }
}
