//! Container images that the cluster keeps under a name, whether or not anything runs them. Pure.
//!
//! The document `image/<hash of the name>` holds one revision for each `narun image load` or `narun image pull`.

use narun_core::ids::{BlobHash, NodeKey};
use narun_core::image::Image;
use narun_core::oci::Reference;
use narun_core::time::Wall;

use crate::catalog::DocKey;
use crate::document::Content;

/// What a name stands for.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct NamedImage {
    #[n(0)]
    pub reference: Reference,
    /// One for each platform.
    #[n(1)]
    pub images: Vec<Image>,
    /// Whether the image came from an archive, so that no registry is asked for the name.
    #[n(2)]
    pub is_loaded: bool,
    /// The node that stored the layers.
    #[n(3)]
    pub author: NodeKey,
    #[n(4)]
    pub at: Wall,
}

impl NamedImage {
    /// The key of a name's document. A name can be longer than a key.
    pub fn key(reference: &Reference) -> DocKey {
        DocKey::image(&BlobHash::of(reference.to_string().as_bytes()))
    }

    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// Decodes the current revision in a document. `None` if the name was deleted or written by a later version.
    pub fn of(document: &Content) -> Option<Self> {
        let body = document.revisions.get(&document.current?).filter(|_| document.deleted_at.is_none())?;
        minicbor::decode(body).ok()
    }
}
