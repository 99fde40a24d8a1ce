//! Verified executables: `bin/<hash>`, mode 0555. Shell.
//!
//! An executable is written to a temporary file, hashed and renamed, unless its fetch has left an `early_copy`. It may
//! run before it is synced because its blob is durable: the node rehashes all executables at startup and recreates
//! those damaged by a power failure.
//!
//! An executable is a copy of its blob, not a link, so a program that modifies itself does not damage the blob.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use narun_core::ids::BlobHash;
use narun_folders::layers::Pool;
use narun_sys::blocking;

use crate::disk::{self, remove};
use crate::release::POOL;
use crate::store::{BlobError, BlobStore, file};
use crate::write_back::{TRICKLED_LEN_MAX, Trickle};

/// Executable by all, writable by none.
pub(crate) const MODE: u32 = 0o555;

/// The result of verifying the executables at startup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verified {
    /// Ready to run, including those that were recreated.
    pub sound: Vec<BlobHash>,
    /// Damaged, and recreated from their blobs.
    pub remade: Vec<BlobHash>,
    /// Damaged and removed, because this node has no complete copy of their blobs.
    pub removed: Vec<BlobHash>,
    /// The directories of releases and container images, which are verified when the engine asks for them.
    pub unpacked: Vec<BlobHash>,
}

impl BlobStore {
    /// Creates `bin/<hash>`, or verifies it if it exists. Removes the blob if it turns out to be damaged.
    pub async fn make_executable(&self, hash: &BlobHash) -> Result<PathBuf, BlobError> {
        let own = *hash;
        let unpacked = self.in_thread(move |store| match store.is_container(&own) {
            true => Some(store.unpack_container(&own)),
            false => store.is_release(&own).then(|| store.unpack(&own)),
        });
        if let Some(unpacked) = unpacked.await {
            return unpacked;
        }
        let target = self.layout().executable(hash);
        if self.in_thread(move |store| store.install_early_copy(&own)).await {
            return Ok(target);
        }
        if check(&target, hash).await? == Found::Sound {
            self.executables().insert(*hash);
            return Ok(target);
        }
        let size = self.size(hash).ok_or(BlobError::Missing(*hash))?;
        self.check_space(size)?;
        self.export_executable(hash).await
    }

    /// Creates `bin/<hash>` without checking for free space.
    pub(crate) async fn export_executable(&self, hash: &BlobHash) -> Result<PathBuf, BlobError> {
        let hash = *hash;
        self.in_thread(move |store| {
            let target = store.layout().executable(&hash);
            let unfinished = Unfinished(store.layout().scratch().join(format!("executable-{hash}")));
            remove(&unfinished.0)?;
            if !store.layout().executables().exists() {
                store.make_folders()?;
            }
            let trickle = Trickle::reserve();
            let made = store.copy_out(&hash, &unfinished.0, if trickle.is_some() { TRICKLED_LEN_MAX } else { 0 })?;
            made.set_permissions(Permissions::from_mode(MODE)).map_err(|cause| file("create", &target, cause))?;
            fs::rename(&unfinished.0, &target).map_err(|cause| file("create", &target, cause))?;
            // The kernel writes back whatever the trickle does not.
            let _ = trickle.map(|trickle| trickle.start(&target));
            store.executables().insert(hash);
            tracing::info!(blob = %hash.short(), "executable created");
            Ok(target)
        })
        .await
    }

    /// Removes `bin/<hash>` but keeps the blob.
    pub async fn remove_executable(&self, hash: BlobHash) -> Result<(), BlobError> {
        self.executables().remove(&hash);
        let path = self.layout().executable(&hash);
        self.in_thread(move |store| {
            store.early_copies().remove(&hash);
            if is_folder(&path) { store.remove_unpacked(&path) } else { remove(&path) }
        })
        .await
    }

    /// Returns the executables that were removed externally since the last call. Blocks.
    pub(crate) fn take_missing_executables(&self) -> Vec<BlobHash> {
        let known = self.executables().clone().into_iter();
        known.filter(|hash| !self.layout().executable(hash).exists() && self.executables().remove(hash)).collect()
    }

    /// Writes a complete local blob to a new file and verifies the copy.
    pub async fn export(&self, hash: &BlobHash, to: &Path) -> Result<(), BlobError> {
        let (hash, to) = (*hash, to.to_owned());
        self.in_thread(move |store| store.copy_out(&hash, &to, 0).map(drop)).await
    }

    fn copy_out(&self, hash: &BlobHash, to: &Path, unsynced: u64) -> Result<File, BlobError> {
        let (blob, _) = self.open_whole(hash)?;
        let copy = disk::copy(&blob, to, unsynced).map_err(|cause| file("write", to, cause))?;
        let found = disk::hash_of(to).map_err(|cause| file("read", to, cause))?;
        if found != *hash {
            // If the blob is intact it is kept, and the destination is at fault.
            self.verify(hash)?;
            return Err(BlobError::Copy { hash: *hash, found: found.to_string() });
        }
        Ok(copy)
    }

    /// Imports the files in a directory, if it exists, and removes each one once it is stored durably. Files that
    /// cannot be imported are left for the next startup.
    pub async fn take_in(&self, folder: &Path) {
        let Ok(files) = fs::read_dir(folder) else { return };
        for path in files.filter_map(|entry| entry.ok()).map(|entry| entry.path()) {
            let taken = async {
                let file = tokio::fs::File::open(&path).await.map_err(|cause| file("open", &path, cause))?;
                self.import_reader(file, u64::MAX).await
            };
            match taken.await {
                Ok(_) => drop(fs::remove_file(&path)),
                Err(error) => tracing::warn!(%error, "cannot import restored binary {}", path.display()),
            }
        }
        // Fails if the directory is not empty.
        let _ = fs::remove_dir(folder);
    }

    /// Rehashes every executable. Removes damaged ones, and recreates them if their blobs are complete.
    pub async fn verify_executables(&self) -> Result<Verified, BlobError> {
        let folder = self.layout().executables();
        let mut verified = Verified::default();
        let entries = fs::read_dir(&folder).map_err(|cause| file("list", &folder, cause))?;
        for entry in entries {
            let path = entry.map_err(|cause| file("list", &folder, cause))?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            let hash = name.and_then(|name| name.parse::<BlobHash>().ok());
            let unpacked = hash.filter(|hash| is_folder(&path) && (self.is_release(hash) || self.is_container(hash)));
            verified.unpacked.extend(unpacked);
            if name == Some(POOL) || name == Some(Pool::NAME) || unpacked.is_some() {
                continue;
            }
            let Some(hash) = hash else {
                tracing::warn!(path = %path.display(), "ignoring a file that narun did not create");
                continue;
            };
            match check(&path, &hash).await? {
                Found::Sound => verified.sound.push(hash),
                Found::Nothing => {}
                Found::Damaged(found) => {
                    tracing::error!(blob = %hash, found, "removing damaged executable");
                    self.remove_executable(hash).await?;
                    match self.make_executable(&hash).await {
                        Ok(_) => {
                            verified.sound.push(hash);
                            verified.remade.push(hash);
                        }
                        Err(error) => {
                            tracing::error!(blob = %hash, %error, "cannot recreate the executable");
                            verified.removed.push(hash);
                        }
                    }
                }
            }
        }
        // A removal may have been interrupted.
        if let Err(error) = self.in_thread(|store| store.layers().forget_unused()).await {
            tracing::warn!(%error, "cannot remove unused layers");
        }
        self.executables().extend(&verified.sound);
        Ok(verified)
    }
}

fn is_folder(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// The state of the file at an executable's path.
#[derive(PartialEq, Eq)]
enum Found {
    Nothing,
    Sound,
    Damaged(String),
}

/// Checks the hash and the mode of an executable.
async fn check(path: &Path, hash: &BlobHash) -> Result<Found, BlobError> {
    match fs::symlink_metadata(path) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(Found::Nothing),
        Err(cause) => Err(file("examine", path, cause)),
        Ok(metadata) if !metadata.is_file() => Ok(Found::Damaged("not a regular file".to_owned())),
        Ok(metadata) if metadata.permissions().mode() & 0o7777 != MODE => {
            let mode = metadata.permissions().mode() & 0o7777;
            Ok(Found::Damaged(format!("a file of mode {mode:04o}")))
        }
        Ok(_) => {
            let path = path.to_owned();
            let found = blocking(move || disk::hash_of(&path).map_err(|cause| file("read", &path, cause))).await?;
            Ok(if found == *hash { Found::Sound } else { Found::Damaged(found.to_string()) })
        }
    }
}

/// A file that is removed on drop unless it was renamed.
struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Fails if the file was renamed or never created. After any other failure, the next attempt replaces the file.
        let _ = fs::remove_file(&self.0);
    }
}
