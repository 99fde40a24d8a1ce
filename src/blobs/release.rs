//! Unpacks releases, and stores the results of builds. Shell.
//!
//! The executable form of a release's index is the directory `bin/<hash>`.
//!
//! The revision of a build's result also keeps the index of the source folder, which identifies the build and lists
//! changed files.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_util::io::StreamReader;

use narun_core::ids::BlobHash;
use narun_core::release::Blob;
use narun_folders::beneath::Folder;
use narun_folders::release::{self, INDEX_LEN_MAX, Index, MAGIC};
use narun_sys::blocking;

use crate::limits::BLOB_LEN_MAX;
use crate::store::{BlobError, BlobStore, file};
use narun_sys::pipe::written_by;

/// The directory in `bin` with the files that releases share.
pub(crate) const POOL: &str = ".files";

impl BlobStore {
    /// Whether a blob is the index of a release. Blocks.
    pub(crate) fn is_release(&self, hash: &BlobHash) -> bool {
        self.starts_with(hash, MAGIC)
    }

    /// Whether a complete blob starts with these bytes. Blocks.
    pub(crate) fn starts_with(&self, hash: &BlobHash, magic: &[u8]) -> bool {
        let mut start = vec![0; magic.len()];
        self.open_whole(hash).is_ok_and(|(blob, _)| blob.read_exact_at(&mut start, 0).is_ok()) && start == magic
    }

    /// Creates or repairs `bin/<hash>`. Blocks.
    pub(crate) fn unpack(&self, hash: &BlobHash) -> Result<PathBuf, BlobError> {
        let target = self.layout().executable(hash);
        let failed = |cause| self.write_error(&target, cause);
        let (blob, size) = self.open_whole(hash)?;
        let mut bytes = Vec::new();
        blob.take(INDEX_LEN_MAX).read_to_end(&mut bytes).map_err(failed)?;
        if size <= INDEX_LEN_MAX {
            self.expect_hash(hash, size, BlobHash::of(&bytes))?;
        }
        let index = Index::decode(&bytes).map_err(|cause| file("unpack", &target, io::Error::other(cause)))?;
        let open = |part: &BlobHash| -> io::Result<File> {
            let (blob, size) = self.open_whole(part).map_err(io::Error::other)?;
            self.check_space(size).map_err(io::Error::other)?;
            Ok(blob)
        };
        let unpacked = release::unpack(&index, &target, &self.pool(), &open);
        if unpacked.is_err() {
            // A missing or damaged part is fetched again.
            index.parts.iter().try_for_each(|part| self.verify(&part.blob.hash))?;
        }
        unpacked.map_err(failed)?;
        self.executables().insert(*hash);
        Ok(target)
    }

    /// Removes the directory of a release or container image. Blocks.
    pub(crate) fn remove_unpacked(&self, path: &Path) -> Result<(), BlobError> {
        narun_folders::remove::remove(path).map_err(|cause| file("remove", path, cause))?;
        release::forget_unused(&self.pool());
        self.layers().forget_unused().map_err(|cause| file("remove the layers of", path, cause))
    }

    fn pool(&self) -> PathBuf {
        self.layout().executables().join(POOL)
    }

    /// Stores a directory that a finished program has left. Returns the index, then the parts.
    pub(crate) async fn import_release(&self, path: PathBuf) -> Result<Vec<Blob>, BlobError> {
        let read = blocking(move || {
            let (work_dir, name) = Folder::parent_of(&path)?;
            let root = work_dir.folder(name)?;
            let listing = release::list(&root, &path, &mut |_, _| true)?;
            if listing.size() > BLOB_LEN_MAX {
                return Err(io::Error::other(format!("its files exceed the limit of {} GiB", BLOB_LEN_MAX >> 30)));
            }
            let index = listing.read(&root, &mut |_| ())?;
            Ok(Arc::new((root, index)))
        });
        let read = read.await.map_err(BlobError::Source)?;
        for (part, range) in read.1.ranges().filter(|(part, _)| !self.has(&part.hash)).collect::<Vec<_>>() {
            let read = read.clone();
            let content = written_by(move |sink| release::write_part(&read.0, &read.1.items[range], sink));
            let (hash, _) = self.import_reader(StreamReader::new(content), BLOB_LEN_MAX).await?;
            if hash != part.hash {
                return Err(BlobError::Source(io::Error::other("it changed while it was being read")));
            }
        }
        let (hash, size) = self.import_reader(&read.1.encode()[..], BLOB_LEN_MAX).await?;
        Ok([Blob { hash, size }].into_iter().chain(read.1.parts.iter().map(|part| part.blob)).collect())
    }
}
