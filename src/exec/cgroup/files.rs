//! Reads, writes, creates and removes cgroup files and directories. Shell.
//!
//! Each directory is a cgroup. Its control files need not be deleted before it is removed
//! (Documentation/admin-guide/cgroup-v2.rst).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::error::GroupError;

/// Returns a file's content, or `None` if the file or the cgroup is missing. Readings are best-effort.
pub(super) fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// Writes a value to an existing cgroup file in a single write.
pub(super) fn write(path: &Path, word: &str) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all(word.as_bytes())
}

/// Creates a cgroup unless it exists.
pub(super) fn make(path: &Path) -> Result<(), GroupError> {
    match fs::create_dir(path) {
        Err(cause) if cause.kind() != io::ErrorKind::AlreadyExists => {
            Err(GroupError::Make { path: path.to_owned(), cause })
        }
        _ => Ok(()),
    }
}

/// Creates a cgroup and its missing ancestors. Returns the cgroups created, topmost first.
pub(super) fn make_all(path: &Path) -> Result<Vec<PathBuf>, GroupError> {
    let missing: Vec<&Path> = path.ancestors().take_while(|path| !path.exists()).collect();
    let mut made = Vec::new();
    for path in missing.into_iter().rev() {
        make(path)?;
        made.push(path.to_owned());
    }
    Ok(made)
}

/// The direct children of a cgroup.
pub(super) fn children(path: &Path) -> Result<Vec<PathBuf>, GroupError> {
    let read = |cause| GroupError::Read { path: path.to_owned(), cause };
    let mut groups = Vec::new();
    for entry in fs::read_dir(path).map_err(read)? {
        let entry = entry.map_err(read)?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            groups.push(entry.path());
        }
    }
    Ok(groups)
}

/// Removes a cgroup and its descendants. A missing cgroup is not an error.
pub(super) fn remove_tree(path: &Path) -> Result<(), GroupError> {
    match fs::remove_dir(path) {
        Ok(()) => return Ok(()),
        Err(cause) if is_gone(&cause) => return Ok(()),
        // The cgroup has processes or children. Remove the children first.
        Err(_) => {}
    }
    for child in children(path)? {
        remove_tree(&child)?;
    }
    match fs::remove_dir(path) {
        Err(cause) if !is_gone(&cause) => Err(GroupError::Remove { path: path.to_owned(), cause }),
        _ => Ok(()),
    }
}

/// Whether an error means that the cgroup has been removed.
pub(super) fn is_gone(cause: &io::Error) -> bool {
    cause.kind() == io::ErrorKind::NotFound || cause.raw_os_error() == Some(libc::ENODEV)
}
