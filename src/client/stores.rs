//! Client methods for uploads and blob stores.

use narun_core::ids::BlobHash;

use crate::endpoints::*;
use crate::wire::stores::{Cleaned, Collection, ImageDeletion, Store, StoredBlob, Upload};
use crate::{Content, OTHER_NODES};

methods! {
    /// Returns the parts of a blob that the node lacks. Has no timeout, because the node first copies the parts it has.
    begin_upload(encoded_manifest: Vec<u8>) -> Upload = BEGIN_UPLOAD.at([]).bytes(encoded_manifest).unlimited();
    /// Sends portions, each as a frame followed by its bytes, without a timeout.
    continue_upload(hash: BlobHash, portions: Content) -> Upload =
        CONTINUE_UPLOAD.at([&hash.to_string()]).stream(portions);
    /// The stores of all nodes.
    stores() -> Vec<Store> = LIST_STORES.at([]).awaiting(OTHER_NODES);
    /// All stored blobs.
    stored_blobs() -> Vec<StoredBlob> = LIST_BLOBS.at([]).awaiting(OTHER_NODES);
    /// The blobs that a name refers to.
    image(name: &str) -> Vec<StoredBlob> = SHOW_IMAGE.at([name]).awaiting(OTHER_NODES);
    /// Removes the blobs that a name refers to.
    delete_image(name: &str, how: &ImageDeletion) -> Cleaned =
        DELETE_IMAGE.at([name]).query(how).awaiting(OTHER_NODES);
    /// Runs garbage collection on all nodes.
    collect_garbage(how: &Collection) -> Cleaned = COLLECT_GARBAGE.at([]).body(how).awaiting(OTHER_NODES);
}
