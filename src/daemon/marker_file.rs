//! Marker files, which show that an empty data directory previously held a node. Shell.
//!
//! An empty data directory means either a new host or an unmounted data disk. In the second case the node must not
//! create a new cluster. A node therefore writes a small file outside what may go missing: next to its data directory,
//! and next to the mount point of the file system that contains it.
//!
//! Limits: no marker file is written if the parent directory is read-only (a unit with `ProtectSystem=strict`) or
//! world-writable (`/tmp`), and an empty directory then counts as a new host. A data directory that does not exist at
//! all counts as deliberately deleted, unless its disk is missing.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The size limit of a marker file, which holds two paths and a few words.
const LEN_MAX: u64 = 16 << 10;

/// The prefix of the line with the data directory's path.
const DIR: &[u8] = b"data directory: ";

/// The line that identifies the marker file of a mount point.
const MOUNTED: &[u8] = b"a file system is mounted here";

/// Writes the marker files for the data directory `dir`, which is an absolute path.
pub(crate) fn leave(dir: &Path) {
    for place in places(dir) {
        let (file, text) = (trace_of(&place), text(dir, is_root(&place)));
        if !is_safe(&file) || fs::read(&file).is_ok_and(|found| found == text) {
            continue;
        }
        if let Err(error) = fs::write(&file, text) {
            tracing::debug!(%error, "cannot write {}: a missing data disk would look like a new host", file.display());
        }
    }
}

/// Removes the marker files when the node's membership ends.
pub(crate) fn remove(dir: &Path) {
    for place in places(dir) {
        let file = trace_of(&place);
        if is_safe(&file) && speaks_of(&file, dir).is_some() {
            // Ignore errors: a leftover marker file still states the truth, that a node was here.
            let _ = fs::remove_file(file);
        }
    }
}

/// If the empty directory `dir` previously held a node, returns the directory whose contents are missing.
pub(crate) fn missing(dir: &Path) -> Option<PathBuf> {
    let dir = std::path::absolute(dir).ok()?;
    let is_missing = |place: &&Path| {
        let file = trace_of(place);
        let was_root = is_safe(&file).then(|| speaks_of(&file, &dir)).flatten();
        match was_root {
            Some(true) => !is_root(place),
            Some(false) => *place == dir && place.exists(),
            None => false,
        }
    };
    dir.ancestors().filter(|place| place.file_name().is_some()).find(is_missing).map(Path::to_owned)
}

/// The data directory and the mount point of its file system.
fn places(dir: &Path) -> Vec<PathBuf> {
    let root = dir.ancestors().find(|place| is_root(place)).filter(|root| root.file_name().is_some() && *root != dir);
    [dir].into_iter().chain(root).map(Path::to_owned).collect()
}

/// Whether a directory is a mount point.
fn is_root(place: &Path) -> bool {
    let device = |place: &Path| fs::metadata(place).map(|found| found.dev());
    let Some(parent) = place.parent() else { return true };
    matches!((device(place), device(parent)), (Ok(own), Ok(above)) if own != above)
}

fn trace_of(place: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(place.file_name().unwrap_or_default());
    name.push(".narun");
    place.with_file_name(name)
}

/// Whether the file's directory is not world-writable.
fn is_safe(file: &Path) -> bool {
    let is_closed = |folder: Metadata| folder.mode() & 0o002 == 0;
    file.parent().and_then(|folder| fs::metadata(folder).ok()).is_some_and(is_closed)
}

fn text(dir: &Path, is_root: bool) -> Vec<u8> {
    let mut text = b"A narun node stores its data in the directory below. While that directory is empty, for example because its disk is not mounted, `narun start` refuses to create a new cluster; see `narun start --help`.\n".to_vec();
    text.extend([DIR, dir.as_os_str().as_bytes(), b"\n"].concat());
    if is_root {
        text.extend([MOUNTED, b"\n"].concat());
    }
    text
}

/// `None` unless `file` is a marker file for `dir`; otherwise whether it marks a mount point.
fn speaks_of(file: &Path, dir: &Path) -> Option<bool> {
    let read = || -> io::Result<Vec<u8>> {
        let found = fs::symlink_metadata(file)?;
        if !found.is_file() || found.len() > LEN_MAX { Err(io::ErrorKind::InvalidData.into()) } else { fs::read(file) }
    };
    let text = read().ok()?;
    let mut lines = text.split(|byte| *byte == b'\n');
    lines
        .clone()
        .any(|line| line.strip_prefix(DIR) == Some(dir.as_os_str().as_bytes()))
        .then(|| lines.any(|line| line == MOUNTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_emptied_directory_is_no_fresh_host() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("narun");
        assert_eq!(missing(&dir), None, "a fresh host");
        fs::create_dir(&dir).unwrap();
        assert_eq!(missing(&dir), None, "a fresh host with a folder for it");
        leave(&dir);
        assert_eq!(missing(&dir), Some(dir.clone()));
        assert_eq!(missing(&parent.path().join("other")), None);
        fs::remove_dir(&dir).unwrap();
        assert_eq!(missing(&dir), None, "it was deleted on purpose");
        fs::create_dir(&dir).unwrap();
        remove(&dir);
        assert_eq!(missing(&dir), None, "the node has left its cluster");
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }

    #[test]
    fn where_a_file_system_was_mounted_one_is_missed() {
        let parent = tempfile::tempdir().unwrap();
        let (disk, dir) = (parent.path().join("disk"), parent.path().join("disk/narun"));
        fs::create_dir(&disk).unwrap();
        fs::write(trace_of(&disk), text(&dir, true)).unwrap();
        assert_eq!(missing(&dir), Some(disk.clone()), "although the data directory itself is not there");
        assert_eq!(missing(&disk.join("other")), None);
    }

    #[test]
    fn a_folder_that_anybody_can_write_to_is_not_believed() {
        use std::os::unix::fs::PermissionsExt;
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("narun");
        fs::create_dir(&dir).unwrap();
        leave(&dir);
        fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(missing(&dir), None);
        fs::remove_file(trace_of(&dir)).unwrap();
        leave(&dir);
        assert!(!trace_of(&dir).exists());
    }
}
