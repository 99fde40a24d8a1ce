//! File operations that all parts of the store share. Shell. All operations block.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use narun_core::ids::BlobHash;

use crate::store::{BlobError, file};
use crate::write_back::STEP_LEN;

/// Copies a file to a new file, syncing as it goes except for the last `unsynced` bytes. File systems that can share
/// blocks do so (copy_file_range(2)).
pub(crate) fn copy(mut from: &File, to: &Path, unsynced: u64) -> io::Result<File> {
    /// The disk is idle during each copy, so syncing after every step would be slow.
    const SYNC_EVERY: u64 = 4 * STEP_LEN;
    let mut copy = File::create_new(to)?;
    for _ in 0..from.metadata()?.len().saturating_sub(unsynced) / SYNC_EVERY {
        io::copy(&mut from.take(SYNC_EVERY), &mut copy)?;
        copy.sync_data()?;
    }
    io::copy(&mut from, &mut copy)?;
    Ok(copy)
}

/// Hashes the contents of a file.
pub(crate) fn hash_of(path: &Path) -> io::Result<BlobHash> {
    Ok(BlobHash(*blake3::Hasher::new().update_reader(File::open(path)?)?.finalize().as_bytes()))
}

/// Syncs a file and durably renames it.
pub(crate) fn install(open: &File, from: &Path, to: &Path) -> Result<(), BlobError> {
    open.sync_all().map_err(|cause| file("sync", from, cause))?;
    rename_durably(from, to)
}

/// Durably renames a file that is already synced.
pub(crate) fn rename_durably(from: &Path, to: &Path) -> Result<(), BlobError> {
    fs::rename(from, to).map_err(|cause| file("create", to, cause))?;
    sync_folder(to.parent().expect("the path is inside the data directory"))
}

pub(crate) fn sync_folder(folder: &Path) -> Result<(), BlobError> {
    File::open(folder).and_then(|open| open.sync_all()).map_err(|cause| file("sync", folder, cause))
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), BlobError> {
    match fs::remove_file(path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(file("remove", path, cause)),
        _ => Ok(()),
    }
}

/// Lists the files in a directory, most recently modified first. Skips unreadable entries.
pub(crate) fn newest_first(folder: &Path) -> Vec<(PathBuf, fs::Metadata)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))).collect();
    files.sort_by_key(|(_, metadata)| std::cmp::Reverse(metadata.modified().ok()));
    files
}
