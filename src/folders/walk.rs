//! Walks a directory tree. Shell.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, openat2};

use crate::remove::{DEPTH_MAX, open, path_of};

/// Calls `visit` with the path and metadata of each entry in a directory, contents first and the directory itself last.
/// Follows no symbolic links and skips mount points.
pub fn walk(folder: &Path, visit: &mut dyn FnMut(&Path, &Metadata) -> io::Result<()>) -> io::Result<()> {
    let (Some(above), Some(name)) = (folder.parent(), folder.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let above = openat2(AT_FDCWD, above, OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC))?;
    walk_in(&above, name, DEPTH_MAX, visit)
}

fn walk_in(
    above: &OwnedFd,
    name: &OsStr,
    depth: usize,
    visit: &mut dyn FnMut(&Path, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let depth = depth.checked_sub(1).ok_or_else(|| io::Error::other("its directories are nested too deeply"))?;
    let folder = match open(above, name) {
        Ok(folder) => folder,
        // A mount.
        Err(nix::errno::Errno::EXDEV) => return Ok(()),
        Err(errno) => return Err(errno.into()),
    };
    let path = path_of(&folder);
    for entry in fs::read_dir(&path)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => walk_in(&folder, &entry.file_name(), depth, visit)?,
            false => visit(&entry.path(), &entry.metadata()?)?,
        }
    }
    visit(&path, &fs::metadata(&path)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn contents_come_before_their_folder() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("volume");
        fs::create_dir_all(folder.join("a/b")).unwrap();
        fs::write(folder.join("a/b/c"), "x").unwrap();
        symlink("/etc", folder.join("a/link")).unwrap();
        let mut found = Vec::new();
        walk(&folder, &mut |_, metadata| {
            found.push((metadata.is_dir(), metadata.is_symlink()));
            Ok(())
        })
        .unwrap();
        assert_eq!(found.len(), 5, "three folders, a file and a link");
        assert_eq!(found.iter().filter(|(is_dir, _)| *is_dir).count(), 3);
        assert_eq!(found.last(), Some(&(true, false)));
        let error = walk(&folder, &mut |_, _| Err(io::Error::other("no")));
        assert!(error.is_err() && walk(&dir.path().join("none"), &mut |_, _| Ok(())).is_err());
    }
}
