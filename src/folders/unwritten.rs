//! Tells whether a volume still has only what it was filled with. Shell.
//!
//! A file beside the volume has a fingerprint of its names, sizes and modification times. Owners and modes are left
//! out, because entrypoints set them at each start.
//!
//! An unwritten volume does not bind its instance to the node. If the node fails between the first write and its next
//! scan, the instance starts elsewhere, and the two copies are a problem when the node returns.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::beneath::Folder;

/// A volume with more entries always counts as written, because its node checks it every few seconds.
const ENTRIES_MAX: usize = 1_000;

/// Records the current content of a volume as the one that it was filled with. `filled` is where that content is now.
pub fn record(volume: &Path, filled: &Path) -> io::Result<()> {
    fingerprint(filled).map_or(Ok(()), |hash| fs::write(record_of(volume), hash))
}

pub fn is_unwritten(volume: &Path) -> bool {
    fs::read(record_of(volume)).is_ok_and(|recorded| fingerprint(volume).is_some_and(|hash| recorded == hash))
}

pub(crate) fn is_recorded(volume: &Path) -> bool {
    record_of(volume).exists()
}

pub(crate) fn forget(volume: &Path) {
    // Most volumes have no record.
    let _ = fs::remove_file(record_of(volume));
}

fn record_of(volume: &Path) -> PathBuf {
    volume.with_file_name(format!(".{}.unwritten", volume.file_name().unwrap_or_default().display()))
}

fn fingerprint(volume: &Path) -> Option<[u8; 32]> {
    let (root, mut hasher) = (Folder::open(volume).ok()?, blake3::Hasher::new());
    let (mut waiting, mut left) = (vec![PathBuf::from(".")], ENTRIES_MAX);
    while let Some(path) = waiting.pop() {
        let folder = root.folder(&path).ok()?;
        let mut names: Vec<_> = folder.names().ok()?.take(left + 1).collect::<io::Result<_>>().ok()?;
        left = left.checked_sub(names.len())?;
        names.sort();
        for name in names {
            let (found, path) = (folder.metadata(&name)?, path.join(&name));
            hasher.update(path.as_os_str().as_bytes()).update(&[0]);
            if found.is_dir() {
                waiting.push(path);
            } else {
                hasher.update(
                    &[found.len().cast_signed(), found.mtime(), found.mtime_nsec()].map(i64::to_le_bytes).concat(),
                );
            }
        }
    }
    Some(*hasher.finalize().as_bytes())
}

#[cfg(test)]
mod tests {
    use narun_core::time::Wall;

    use super::*;

    #[test]
    fn a_filled_volume_gets_its_mark_at_the_first_write() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("data");
        fs::create_dir_all(volume.join("a")).and_then(|()| fs::write(volume.join("a/b"), "image")).unwrap();
        record(&volume, &volume).unwrap();
        assert_eq!(crate::mark::refresh(&volume, Wall(1)), None);
        fs::write(volume.join("a/c"), "").unwrap();
        assert_eq!(crate::mark::refresh(&volume, Wall(2)), Some(Wall(2)));
        fs::remove_file(volume.join("a/c")).unwrap();
        assert_eq!(crate::mark::refresh(&volume, Wall(3)), Some(Wall(2)));
    }
}
