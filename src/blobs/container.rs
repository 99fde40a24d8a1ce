//! Unpacks container images. Shell.
//!
//! The executable form of an image's index is the directory `bin/<hash>`, which links to the unpacked layers.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use narun_core::ids::BlobHash;
use narun_core::oci::{INDEX_LEN_MAX, MAGIC, layers_of_index};
use narun_folders::layers::Pool;

use crate::store::{BlobError, BlobStore, file};

impl BlobStore {
    /// Whether a blob is the index of a container image. Blocks.
    pub(crate) fn is_container(&self, hash: &BlobHash) -> bool {
        self.starts_with(hash, MAGIC)
    }

    /// Creates or completes `bin/<hash>`. Blocks.
    pub(crate) fn unpack_container(&self, hash: &BlobHash) -> Result<PathBuf, BlobError> {
        let target = self.layout().executable(hash);
        let failed = |cause| file("unpack", &target, cause);
        self.verify(hash)?;
        let mut bytes = Vec::new();
        self.open_whole(hash)?.0.take(INDEX_LEN_MAX).read_to_end(&mut bytes).map_err(failed)?;
        let layers = layers_of_index(&bytes).ok_or_else(|| failed(io::Error::other("the image's index is invalid")))?;
        let layers: Vec<BlobHash> = layers.iter().map(|layer| layer.blob.hash).collect();
        let open = |layer: &BlobHash| -> Result<File, BlobError> {
            let (archive, size) = self.open_whole(layer)?;
            self.check_space(size).and_then(|()| self.verify(layer)).map(|()| archive)
        };
        let pool = self.layers();
        match pool.unpack(&target, &layers, &|layer| open(layer).map_err(io::Error::other)) {
            Ok(true) => {}
            // Programs start without waiting for the disk. If the sync fails, the layers are unpacked again after a
            // reboot.
            Ok(false) => drop(std::thread::Builder::new().name("sync-layers".into()).spawn(move || pool.sync(&layers))),
            Err(cause) => {
                // A missing or damaged layer is fetched again.
                layers.iter().try_for_each(|layer| self.open_whole(layer).map(drop))?;
                return Err(failed(cause));
            }
        }
        self.executables().insert(*hash);
        Ok(target)
    }

    pub(crate) fn layers(&self) -> Pool {
        Pool::of(&self.layout().executables())
    }
}
