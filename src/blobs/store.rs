//! The blobs on this node's disk: whole and durable, or not there. Shell.
//!
//! The store is plain files, each named `<hash>.<size>`:
//!
//! | folder | what |
//! |---|---|
//! | `whole/` | the content; a file is moved here after every byte was verified and synced |
//! | `parts/` | blobs that are arriving, or whose transfer broke off |
//! | `manifests/`, `trees/` | derived from the content, and made again if they are missing |
//! | `temp/` | imports whose hash is not known yet; emptied at each start |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::sys::statvfs::statvfs;
use tempfile::NamedTempFile;

use crate::ids::BlobHash;
use crate::node::layout::Layout;

use super::disk::{self, blocking};
use super::manifest::{Manifest, piece_count};
use super::part::OpenParts;

/// How much of the disk an import or a fetch leaves free: the databases of this node have to go on, and a full disk would
/// stop them.
pub const DISK_RESERVE: u64 = 4 << 20;

/// How many more files there must be room for: for a blob, its executable and the first start of an instance.
pub const FILES_RESERVE: u64 = 16;

pub(super) const WHOLE: &str = "whole";
pub(super) const PARTS: &str = "parts";
pub(super) const MANIFESTS: &str = "manifests";
pub(super) const TREES: &str = "trees";
const TEMP: &str = "temp";

/// Why something did not work.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The store cannot be opened.
    #[error("cannot open the blob store `{}`: {cause}", path.display())]
    Open {
        /// Its folder.
        path: PathBuf,
        /// Why.
        cause: String,
    },
    /// The disk is full, or would be.
    #[error("the disk of `{}` is full: {} MiB are needed and {} MiB are free", path.display(), wanted.div_ceil(1 << 20), free >> 20)]
    Full {
        /// The data directory.
        path: PathBuf,
        /// The blob's, and the reserve.
        wanted: u64,
        /// What may be used.
        free: u64,
    },
    /// What was imported is longer than allowed.
    #[error("it is longer than {0} bytes, the most that is allowed")]
    TooLong(u64),
    /// What was imported could not be read to its end.
    #[error("it could not be read to its end: {0}")]
    Source(io::Error),
    /// A file cannot be written, read or synced.
    #[error("cannot {what} `{}`: {cause}", path.display())]
    File {
        /// The step.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        cause: io::Error,
    },
    /// There is no such blob here.
    #[error("blob {} is not on this node", .0.short())]
    Missing(BlobHash),
    /// No more files can be made, though there may be room for their bytes.
    #[error("the disk of `{}` takes no more files: {free} can be made, and {FILES_RESERVE} are needed", path.display())]
    NoFiles {
        /// The data directory.
        path: PathBuf,
        /// How many there may still be.
        free: u64,
    },
    /// A copy turned out to be something else, though the blob is sound.
    #[error("a copy of blob {} was not written in full: its bytes hash to {found}", hash.short())]
    Copy {
        /// What it should be.
        hash: BlobHash,
        /// What it is.
        found: String,
    },
    /// The blob's bytes on this disk are not what they were.
    #[error("blob {} is damaged on this disk: its bytes hash to {found}; it was removed", hash.short())]
    Damaged {
        /// What it should be.
        hash: BlobHash,
        /// What it is.
        found: String,
    },
}

/// The store; cheap to clone. Its user holds the lock of the data directory.
#[derive(Clone, Debug)]
pub struct BlobStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    layout: Layout,
    /// What is whole, with its size in bytes.
    whole: Mutex<BTreeMap<BlobHash, u64>>,
    /// Held while a blob is added or removed, so that the list and the folder agree.
    changing: Mutex<()>,
    /// Held while a whole blob is read to derive something: many members ask for the same at once.
    deriving: Mutex<()>,
    parts: OpenParts,
    executables: Mutex<BTreeSet<BlobHash>>,
    suspects: Mutex<BTreeSet<BlobHash>>,
}

impl BlobStore {
    /// Opens the store of a data directory, or makes a new one.
    pub async fn open(layout: &Layout) -> Result<Self, BlobError> {
        let (whole, changing, deriving, parts, executables, suspects) = Default::default();
        let inner = Inner { layout: layout.clone(), whole, changing, deriving, parts, executables, suspects };
        let this = Self { inner: Arc::new(inner) };
        this.in_thread(Self::load).await?;
        Ok(this)
    }

    /// Whether the blob is whole here.
    pub fn has(&self, hash: &BlobHash) -> bool {
        self.size(hash).is_some()
    }

    /// Its size in bytes, if it is whole here.
    pub fn size(&self, hash: &BlobHash) -> Option<u64> {
        locked(&self.inner.whole).get(hash).copied()
    }

    /// All whole blobs with their sizes in bytes.
    pub fn list(&self) -> Vec<(BlobHash, u64)> {
        locked(&self.inner.whole).iter().map(|(hash, size)| (*hash, *size)).collect()
    }

    /// The same, in the order in which they were stored.
    pub async fn oldest_first(&self) -> Vec<(BlobHash, u64)> {
        let files = self.in_thread(|store| disk::newest_first(&store.folder(WHOLE))).await;
        files.iter().rev().filter_map(|(path, _)| parse_name(path)).filter(|(hash, _)| self.has(hash)).collect()
    }

    /// Its content, as it is on the disk.
    pub async fn read(&self, hash: BlobHash) -> Result<tokio::fs::File, BlobError> {
        self.in_thread(move |store| Ok(store.open_whole(&hash)?.0.into())).await
    }

    /// Removes a blob and its executable.
    pub async fn remove(&self, hash: BlobHash) -> Result<(), BlobError> {
        self.remove_executable(hash).await?;
        self.in_thread(move |store| {
            let _changing = locked(&store.inner.changing);
            let Some(size) = locked(&store.inner.whole).remove(&hash) else { return Ok(()) };
            [WHOLE, MANIFESTS, TREES].iter().try_for_each(|folder| disk::remove(&store.path(folder, &hash, size)))
        })
        .await
    }

    /// Makes the folders that are missing. It blocks.
    pub(super) fn make_folders(&self) -> Result<(), BlobError> {
        let _changing = locked(&self.inner.changing);
        let is_new = !self.folder(WHOLE).exists();
        let own = [WHOLE, PARTS, MANIFESTS, TREES, TEMP].map(|name| self.folder(name));
        let shared = [self.layout().blobs(), self.layout().executables(), self.layout().scratch()];
        // Never the data directory itself.
        for folder in shared.iter().chain(&own).filter(|folder| !folder.exists()) {
            fs::create_dir(folder).map_err(|cause| file("create", folder, cause))?;
            if *folder == self.layout().executables() {
                // Instances of other users pass through it, if they may pass through the data directory.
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
                Some((hash, size)) if metadata.len() == size => drop(locked(&self.inner.whole).insert(hash, size)),
                Some((hash, size)) => self.demote(&hash, size),
                None => tracing::warn!(path = %path.display(), "not made by narun: left alone"),
            }
        }
        for (path, _) in [TEMP, MANIFESTS, TREES].iter().flat_map(|name| disk::newest_first(&self.folder(name))) {
            if !parse_name(&path).is_some_and(|(hash, _)| self.has(&hash)) {
                // What stays only takes room.
                let _ = disk::remove(&path);
            }
        }
        Ok(())
    }
}

/// For the other files of this folder. What touches the disk blocks.
impl BlobStore {
    /// Runs blocking work on the store.
    pub(super) fn in_thread<T: Send + 'static, F: FnOnce(&Self) -> T + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let store = self.clone();
        blocking(move || work(&store))
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.inner.layout
    }

    pub(super) fn open_parts(&self) -> &OpenParts {
        &self.inner.parts
    }

    pub(super) fn folder(&self, name: &str) -> PathBuf {
        self.layout().blobs().join(name)
    }

    pub(super) fn path(&self, folder: &str, hash: &BlobHash, size: u64) -> PathBuf {
        self.folder(folder).join(format!("{hash}.{size}"))
    }

    /// A file that is removed unless it gets another name.
    pub(super) fn temporary(&self) -> Result<NamedTempFile, BlobError> {
        NamedTempFile::new_in(self.folder(TEMP)).map_err(|cause| self.write_error(&self.folder(TEMP), cause))
    }

    /// Fails when there is no room for `wanted` more bytes.
    pub(super) fn check_space(&self, wanted: u64) -> Result<(), BlobError> {
        check_room(self.layout().root(), wanted)
    }

    /// Names a full disk as such.
    pub(super) fn write_error(&self, path: &Path, cause: io::Error) -> BlobError {
        self.check_space(0).err().unwrap_or_else(|| file("write", path, cause))
    }

    /// Makes a blob whole whose every byte was verified.
    pub(super) fn commit(&self, open: &File, path: &Path, manifest: &Manifest) -> Result<(), BlobError> {
        let (hash, size) = (manifest.hash(), manifest.size());
        // The long sync holds up nobody else.
        open.sync_data().map_err(|cause| file("sync", path, cause))?;
        let _changing = locked(&self.inner.changing);
        if piece_count(size) > 1 {
            self.cache(&self.path(MANIFESTS, &hash, size), &manifest.encode());
        }
        disk::install(open, path, &self.path(WHOLE, &hash, size))?;
        locked(&self.inner.whole).insert(hash, size);
        Ok(())
    }

    /// The file of a whole blob, and its size. One that somebody has removed or cut is not whole from then on.
    pub(super) fn open_whole(&self, hash: &BlobHash) -> Result<(File, u64), BlobError> {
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

    /// Gives up the blobs whose files somebody has removed or cut, and makes folders again that are gone.
    pub(super) fn take_missing(&self) -> Vec<BlobHash> {
        // Whoever needs one reports the cause.
        let _ = self.make_folders();
        let all = self.list().into_iter().map(|(hash, _)| hash);
        all.filter(|hash| matches!(self.open_whole(hash), Err(BlobError::Missing(_)))).collect()
    }

    /// The executables that were reported to be ready.
    pub(super) fn executables(&self) -> MutexGuard<'_, BTreeSet<BlobHash>> {
        locked(&self.inner.executables)
    }

    /// The blobs that may have given wrong bytes to a similar one, and have not been hashed since.
    pub(super) fn suspects(&self) -> MutexGuard<'_, BTreeSet<BlobHash>> {
        locked(&self.inner.suspects)
    }

    /// Hashes a whole blob. A damaged one is not whole from then on.
    pub(super) fn verify(&self, hash: &BlobHash) -> Result<(), BlobError> {
        let (_, size) = self.open_whole(hash)?;
        let path = self.path(WHOLE, hash, size);
        self.expect_hash(hash, size, disk::hash_of(&path).map_err(|cause| file("read", &path, cause))?)
    }

    /// Fails, and gives the blob up, if its file has turned out to have another hash.
    pub(super) fn expect_hash(&self, hash: &BlobHash, size: u64, found: BlobHash) -> Result<(), BlobError> {
        if found == *hash {
            return Ok(());
        }
        self.demote(hash, size);
        Err(BlobError::Damaged { hash: *hash, found: found.to_string() })
    }

    /// Turns a damaged blob into a part, so that only the damaged pieces are fetched again.
    fn demote(&self, hash: &BlobHash, size: u64) {
        tracing::error!(blob = %hash, "its file is damaged or gone: it is fetched again where it is needed");
        let _changing = locked(&self.inner.changing);
        locked(&self.inner.whole).remove(hash);
        let path = self.path(WHOLE, hash, size);
        // A link never replaces a part that is being written. The file may be gone.
        let _ = fs::hard_link(&path, self.path(PARTS, hash, size));
        let _ = fs::remove_file(&path);
    }

    /// The manifest of a whole blob.
    pub(super) fn manifest(&self, hash: &BlobHash) -> Result<Manifest, BlobError> {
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

    /// The same, if that takes no reading of the blob.
    pub(super) fn stored_manifest(&self, hash: &BlobHash, size: u64) -> Option<Manifest> {
        let stored = || Manifest::decode(&fs::read(self.path(MANIFESTS, hash, size)).ok()?);
        Manifest::implied(*hash, size).or_else(stored).filter(|manifest| manifest.hash() == *hash)
    }

    pub(super) fn deriving(&self) -> MutexGuard<'_, ()> {
        locked(&self.inner.deriving)
    }

    /// Stores something derived, without a sync: its reader verifies it.
    pub(super) fn cache(&self, path: &Path, bytes: &[u8]) {
        let stored = NamedTempFile::new_in(self.folder(TEMP)).and_then(|mut temporary| {
            temporary.write_all(bytes)?;
            Ok(temporary.persist(path)?)
        });
        if let Err(error) = stored {
            tracing::warn!(path = %path.display(), %error, "cannot write it: it is made again when it is needed");
        }
    }
}

/// Fails when `wanted` more bytes on the disk of `path` would leave less than [`DISK_RESERVE`], or where no more files can be made.
pub fn check_room(path: &Path, wanted: u64) -> Result<(), BlobError> {
    let stat = statvfs(path).map_err(|errno| file("ask for the free space of", path, errno.into()))?;
    // The types differ between platforms.
    #[allow(clippy::useless_conversion)]
    let free = u64::from(stat.blocks_available()).saturating_mul(u64::from(stat.fragment_size()));
    let wanted = wanted.saturating_add(DISK_RESERVE);
    if free < wanted {
        return Err(BlobError::Full { path: path.to_owned(), wanted, free });
    }
    // Some file systems have no fixed number of files, and tell zeros.
    if stat.files() > 0 && stat.files_available() < FILES_RESERVE {
        return Err(BlobError::NoFiles { path: path.to_owned(), free: stat.files_available() });
    }
    Ok(())
}

/// The hash and size in the name of a file.
pub(super) fn parse_name(path: &Path) -> Option<(BlobHash, u64)> {
    let (hash, size) = path.file_name()?.to_str()?.split_once('.')?;
    Some((hash.parse().ok()?, size.parse().ok()?))
}

pub(super) fn file(what: &'static str, path: &Path, cause: io::Error) -> BlobError {
    BlobError::File { what, path: path.to_owned(), cause }
}

/// No lock of this folder guards anything that a panic could leave half changed.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
