//! The blobs on this node's disk. A blob is either complete and durable, or absent. Shell.
//!
//! The store consists of plain files, each named `<hash>.<size>`:
//!
//! | directory | content |
//! |---|---|
//! | `whole/` | complete blobs; a file is moved here after every byte is verified and synced |
//! | `parts/` | blobs that are arriving, or whose transfer was interrupted |
//! | `manifests/`, `trees/` | derived from the content, and rebuilt if missing |
//! | `temp/` | imports whose hash is not known yet, and early copies; emptied at startup |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::statvfs::statvfs;
use parking_lot::{Mutex, MutexGuard};
use tempfile::{NamedTempFile, TempPath};

use narun_core::ids::BlobHash;
use narun_core::layout::Layout;
use narun_sys::blocking;

use crate::disk::{self};
use crate::manifest::{Manifest, piece_count};
use crate::part::OpenParts;

/// Disk space that an import or a fetch leaves free, because a full disk would stop the node's databases.
pub const DISK_RESERVE: u64 = 4 << 20;

/// Minimum number of free inodes: enough for a blob, its executable and the first start of an instance.
pub const FILES_RESERVE: u64 = 16;

pub(crate) const WHOLE: &str = "whole";
pub(crate) const PARTS: &str = "parts";
pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const TREES: &str = "trees";
const TEMP: &str = "temp";

/// An error from the blob store.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The store cannot be opened.
    #[error("cannot open the blob store `{}`: {cause}", path.display())]
    Open { path: PathBuf, cause: String },
    /// The disk is full, or would be.
    #[error("the disk of `{}` is full: {} MiB needed, {} MiB free", path.display(), wanted.div_ceil(1 << 20), free >> 20)]
    Full {
        /// The data directory.
        path: PathBuf,
        /// The size of the blob plus the reserve.
        wanted: u64,
        /// Available bytes.
        free: u64,
    },
    /// The imported content exceeds the size limit.
    #[error("the content is too large: the limit is {0} bytes")]
    TooLong(u64),
    /// The imported content could not be read to the end.
    #[error("cannot read the content: {0}")]
    Source(io::Error),
    /// A file cannot be written, read or synced.
    #[error("cannot {what} `{}`: {cause}", path.display())]
    File {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        cause: io::Error,
    },
    #[error("blob {} is not on this node", .0.short())]
    Missing(BlobHash),
    /// The file system is out of inodes, although it may have free space.
    #[error("the disk of `{}` is out of inodes: {free} free, {FILES_RESERVE} needed", path.display())]
    NoFiles {
        /// The data directory.
        path: PathBuf,
        /// Available inodes.
        free: u64,
    },
    /// A copy has the wrong hash although the blob is intact.
    #[error("a copy of blob {} was not written completely: its hash is {found}", hash.short())]
    Copy { hash: BlobHash, found: String },
    /// The blob's file does not match its hash.
    #[error("blob {} is damaged on this disk and was removed: its hash is {found}", hash.short())]
    Damaged { hash: BlobHash, found: String },
}

/// The blob store. Cheap to clone. The caller must hold the data directory's lock.
#[derive(Clone, Debug)]
pub struct BlobStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    layout: Layout,
    /// The complete blobs, with their sizes in bytes.
    whole: Mutex<BTreeMap<BlobHash, u64>>,
    /// Held while a blob is added or removed, so that `whole` and the directory agree.
    changing: Mutex<()>,
    /// Held while a manifest or tree is derived from a blob, because many members request the same one at once.
    deriving: Mutex<()>,
    parts: OpenParts,
    executables: Mutex<BTreeSet<BlobHash>>,
    early_copies: Mutex<BTreeMap<BlobHash, TempPath>>,
    suspects: Mutex<BTreeSet<BlobHash>>,
}

impl BlobStore {
    /// Opens or creates the store of a data directory.
    pub async fn open(layout: &Layout) -> Result<Self, BlobError> {
        let (whole, changing, deriving, parts, executables, early_copies, suspects) = Default::default();
        let inner =
            Inner { layout: layout.clone(), whole, changing, deriving, parts, executables, early_copies, suspects };
        let this = Self { inner: Arc::new(inner) };
        this.in_thread(Self::load).await?;
        Ok(this)
    }

    /// Returns whether the blob is stored completely.
    pub fn has(&self, hash: &BlobHash) -> bool {
        self.size(hash).is_some()
    }

    /// The size of a complete blob, in bytes.
    pub fn size(&self, hash: &BlobHash) -> Option<u64> {
        self.inner.whole.lock().get(hash).copied()
    }

    /// Lists the complete blobs with their sizes in bytes.
    pub fn list(&self) -> Vec<(BlobHash, u64)> {
        self.inner.whole.lock().iter().map(|(hash, size)| (*hash, *size)).collect()
    }

    /// Lists the complete blobs in the order in which they were stored.
    pub async fn oldest_first(&self) -> Vec<(BlobHash, u64)> {
        let files = self.in_thread(|store| disk::newest_first(&store.folder(WHOLE))).await;
        files.iter().rev().filter_map(|(path, _)| parse_name(path)).filter(|(hash, _)| self.has(hash)).collect()
    }

    /// Opens a blob for reading, without verifying it.
    pub async fn read(&self, hash: BlobHash) -> Result<tokio::fs::File, BlobError> {
        self.in_thread(move |store| Ok(store.open_whole(&hash)?.0.into())).await
    }

    /// Removes a blob and its executable.
    pub async fn remove(&self, hash: BlobHash) -> Result<(), BlobError> {
        self.remove_executable(hash).await?;
        self.in_thread(move |store| {
            let _changing = store.inner.changing.lock();
            let Some(size) = store.inner.whole.lock().remove(&hash) else { return Ok(()) };
            [WHOLE, MANIFESTS, TREES].iter().try_for_each(|folder| disk::remove(&store.path(folder, &hash, size)))
        })
        .await
    }

    /// Creates missing directories. Blocks.
    pub(crate) fn make_folders(&self) -> Result<(), BlobError> {
        let _changing = self.inner.changing.lock();
        let is_new = !self.folder(WHOLE).exists();
        let own = [WHOLE, PARTS, MANIFESTS, TREES, TEMP].map(|name| self.folder(name));
        let shared = [self.layout().blobs(), self.layout().executables(), self.layout().scratch()];
        // Never create the data directory itself.
        for folder in shared.iter().chain(&own).filter(|folder| !folder.exists()) {
            fs::create_dir(folder).map_err(|cause| file("create", folder, cause))?;
            if *folder == self.layout().executables() {
                // Instances of other users may traverse this directory if they may traverse the data directory.
                let mode = |root: fs::Metadata| Permissions::from_mode(root.permissions().mode() & 0o711);
                let opened =
                    fs::metadata(self.layout().root()).and_then(|root| fs::set_permissions(folder, mode(root)));
                opened.map_err(|cause| file("create", folder, cause))?;
            }
        }
        if is_new {
            disk::sync_folder(&self.layout().blobs())?;
        }
        Ok(())
    }

    fn load(&self) -> Result<(), BlobError> {
        self.make_folders()?;
        self.migrate()?;
        for (path, metadata) in disk::newest_first(&self.folder(WHOLE)) {
            match parse_name(&path) {
                Some((hash, size)) if metadata.len() == size => drop(self.inner.whole.lock().insert(hash, size)),
                Some((hash, size)) => self.demote(&hash, size),
                None => tracing::warn!(path = %path.display(), "ignoring a file that narun did not create"),
            }
        }
        for (path, _) in [TEMP, MANIFESTS, TREES].iter().flat_map(|name| disk::newest_first(&self.folder(name))) {
            if !parse_name(&path).is_some_and(|(hash, _)| self.has(&hash)) {
                // A failure only wastes space.
                let _ = disk::remove(&path);
            }
        }
        Ok(())
    }
}

/// Helpers for the other blob modules. Those that access the disk block.
impl BlobStore {
    /// Runs blocking work on the store.
    pub(crate) fn in_thread<T: Send + 'static, F: FnOnce(&Self) -> T + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let store = self.clone();
        blocking(move || work(&store))
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.inner.layout
    }

    pub(crate) fn open_parts(&self) -> &OpenParts {
        &self.inner.parts
    }

    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.layout().blobs().join(name)
    }

    pub(crate) fn path(&self, folder: &str, hash: &BlobHash, size: u64) -> PathBuf {
        self.folder(folder).join(format!("{hash}.{size}"))
    }

    /// Creates a file that is removed unless it is renamed.
    pub(crate) fn temporary(&self) -> Result<NamedTempFile, BlobError> {
        NamedTempFile::new_in(self.folder(TEMP)).map_err(|cause| self.write_error(&self.folder(TEMP), cause))
    }

    /// Fails if there is no space for `wanted` more bytes.
    pub(crate) fn check_space(&self, wanted: u64) -> Result<(), BlobError> {
        check_free_space(self.layout().root(), wanted)
    }

    /// Converts a write error, reporting a full disk as such.
    pub(crate) fn write_error(&self, path: &Path, cause: io::Error) -> BlobError {
        self.check_space(0).err().unwrap_or_else(|| file("write", path, cause))
    }

    /// Commits a fully verified file as a complete blob.
    pub(crate) fn commit(&self, open: &File, path: &Path, manifest: &Manifest) -> Result<(), BlobError> {
        let (hash, size) = (manifest.hash(), manifest.size());
        // Sync before taking the lock, so that the slow sync blocks no other task.
        open.sync_data().map_err(|cause| file("sync", path, cause))?;
        let _changing = self.inner.changing.lock();
        if piece_count(size) > 1 {
            self.cache(&self.path(MANIFESTS, &hash, size), &manifest.encode());
        }
        disk::rename_durably(path, &self.path(WHOLE, &hash, size))?;
        self.inner.whole.lock().insert(hash, size);
        Ok(())
    }

    /// Opens a complete blob and returns its size. Demotes the blob if its file was removed or truncated.
    pub(crate) fn open_whole(&self, hash: &BlobHash) -> Result<(File, u64), BlobError> {
        let size = self.size(hash).ok_or(BlobError::Missing(*hash))?;
        let path = self.path(WHOLE, hash, size);
        match File::open(&path).and_then(|open| Ok((open.metadata()?.len(), open))) {
            Ok((len, open)) if len == size => Ok((open, size)),
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(file("open", &path, cause)),
            _ => {
                self.demote(hash, size);
                Err(BlobError::Missing(*hash))
            }
        }
    }

    /// Demotes and returns the blobs whose files were removed or truncated, and recreates missing directories.
    pub(crate) fn take_missing(&self) -> Vec<BlobHash> {
        // The next operation that needs a directory reports the error.
        let _ = self.make_folders();
        let all = self.list().into_iter().map(|(hash, _)| hash);
        all.filter(|hash| matches!(self.open_whole(hash), Err(BlobError::Missing(_)))).collect()
    }

    /// The executables that were reported as ready.
    pub(crate) fn executables(&self) -> MutexGuard<'_, BTreeSet<BlobHash>> {
        self.inner.executables.lock()
    }

    /// The finished early copies that are not installed yet. Removing an entry removes its file.
    pub(crate) fn early_copies(&self) -> MutexGuard<'_, BTreeMap<BlobHash, TempPath>> {
        self.inner.early_copies.lock()
    }

    /// Blobs that may have supplied corrupt data to a similar blob and have not been hashed since.
    pub(crate) fn suspects(&self) -> MutexGuard<'_, BTreeSet<BlobHash>> {
        self.inner.suspects.lock()
    }

    /// Hashes a complete blob, and demotes it if it is damaged.
    pub(crate) fn verify(&self, hash: &BlobHash) -> Result<(), BlobError> {
        let (_, size) = self.open_whole(hash)?;
        let path = self.path(WHOLE, hash, size);
        self.expect_hash(hash, size, disk::hash_of(&path).map_err(|cause| file("read", &path, cause))?)
    }

    /// Demotes the blob and fails if `found` is not its hash.
    pub(crate) fn expect_hash(&self, hash: &BlobHash, size: u64, found: BlobHash) -> Result<(), BlobError> {
        if found == *hash {
            return Ok(());
        }
        self.demote(hash, size);
        Err(BlobError::Damaged { hash: *hash, found: found.to_string() })
    }

    /// Turns a damaged blob into a part, so that only the damaged pieces are fetched again.
    fn demote(&self, hash: &BlobHash, size: u64) {
        tracing::error!(blob = %hash, "blob file is damaged or missing; it will be fetched again if needed");
        let _changing = self.inner.changing.lock();
        self.inner.whole.lock().remove(hash);
        let path = self.path(WHOLE, hash, size);
        // Unlike a rename, a link never replaces a part that is being written. The file may be missing.
        let _ = fs::hard_link(&path, self.path(PARTS, hash, size));
        let _ = fs::remove_file(&path);
    }

    /// Returns the manifest of a complete blob, building it if necessary.
    pub(crate) fn manifest(&self, hash: &BlobHash) -> Result<Manifest, BlobError> {
        let (open, size) = self.open_whole(hash)?;
        if let Some(manifest) = self.stored_manifest(hash, size) {
            return Ok(manifest);
        }
        let _deriving = self.deriving();
        if let Some(manifest) = self.stored_manifest(hash, size) {
            return Ok(manifest);
        }
        let manifest = Manifest::of(open).map_err(|cause| file("read", &self.path(WHOLE, hash, size), cause))?;
        self.expect_hash(hash, size, manifest.hash())?;
        self.cache(&self.path(MANIFESTS, hash, size), &manifest.encode());
        Ok(manifest)
    }

    /// Returns the manifest if it is available without reading the blob.
    pub(crate) fn stored_manifest(&self, hash: &BlobHash, size: u64) -> Option<Manifest> {
        let stored = || Manifest::decode(&fs::read(self.path(MANIFESTS, hash, size)).ok()?);
        Manifest::implied(*hash, size).or_else(stored).filter(|manifest| manifest.hash() == *hash)
    }

    pub(crate) fn deriving(&self) -> MutexGuard<'_, ()> {
        self.inner.deriving.lock()
    }

    /// Stores derived data without syncing it. The reader verifies it.
    pub(crate) fn cache(&self, path: &Path, bytes: &[u8]) {
        let stored = NamedTempFile::new_in(self.folder(TEMP)).and_then(|mut temporary| {
            temporary.write_all(bytes)?;
            Ok(temporary.persist(path)?)
        });
        if let Err(error) = stored {
            tracing::warn!(path = %path.display(), %error, "cannot write cache file; it will be rebuilt when needed");
        }
    }
}

/// Fails if writing `wanted` more bytes to the file system of `path` would leave less than [`DISK_RESERVE`], or if the
/// file system is out of inodes.
pub fn check_free_space(path: &Path, wanted: u64) -> Result<(), BlobError> {
    let stat = statvfs(path).map_err(|errno| file("query the free space of", path, errno.into()))?;
    // The types differ between platforms.
    #[allow(clippy::useless_conversion)]
    let free = u64::from(stat.blocks_available()).saturating_mul(u64::from(stat.fragment_size()));
    let wanted = wanted.saturating_add(DISK_RESERVE);
    if free < wanted {
        return Err(BlobError::Full { path: path.to_owned(), wanted, free });
    }
    // Some file systems have no fixed number of inodes and report zero.
    if stat.files() > 0 && stat.files_available() < FILES_RESERVE {
        return Err(BlobError::NoFiles { path: path.to_owned(), free: stat.files_available() });
    }
    Ok(())
}

/// Parses the hash and size from a file name.
pub(crate) fn parse_name(path: &Path) -> Option<(BlobHash, u64)> {
    let (hash, size) = path.file_name()?.to_str()?.split_once('.')?;
    Some((hash.parse().ok()?, size.parse().ok()?))
}

pub(crate) fn file(what: &'static str, path: &Path, cause: io::Error) -> BlobError {
    BlobError::File { what, path: path.to_owned(), cause }
}

#[cfg(test)]
mod tests;
