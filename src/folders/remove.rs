//! Removes or measures directory trees without following symbolic links or crossing mount points. Shell.
//!
//! Programs write to these directories, so they may contain anything. Each directory is opened from its parent with
//! openat2(2), which rejects links and mounts, including bind mounts.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::unistd::{UnlinkatFlags, unlinkat};

/// The nesting limit, well beyond real directory trees. Each level uses two file descriptors.
pub(crate) const DEPTH_MAX: usize = 200;

/// The permissions that an owner needs to empty a directory.
const OWN: u32 = 0o700;

/// Removes a directory recursively. Continues after errors and returns the first one.
pub fn remove(path: &Path) -> io::Result<()> {
    let (Some(above), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let above = openat2(AT_FDCWD, above, OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC))?;
    Ok(remove_from(&above, name, DEPTH_MAX)?)
}

fn remove_from(above: &OwnedFd, name: &OsStr, depth: usize) -> nix::Result<()> {
    match unlinkat(above, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => return Ok(()),
        // It is a directory (unlink(2)).
        Err(Errno::EISDIR | Errno::EPERM) => {}
        Err(errno) => return Err(errno),
    }
    let depth = depth.checked_sub(1).ok_or(Errno::ELOOP)?;
    let directory = open(above, name)?;
    let path = path_of(&directory);
    if fs::metadata(&path).is_ok_and(|metadata| metadata.mode() & OWN != OWN) {
        // Some programs remove their own access to finished directories. If this call fails, the next steps report the
        // error.
        let _ = fs::set_permissions(&path, Permissions::from_mode(OWN));
    }
    let mut outcome = Ok(());
    for entry in fs::read_dir(&path).map_err(errno_of)? {
        let removed = entry.map_err(errno_of).and_then(|entry| remove_from(&directory, &entry.file_name(), depth));
        outcome = outcome.and(removed);
    }
    outcome.and(unlinkat(above, name, UnlinkatFlags::RemoveDir))
}

/// The disk usage of a directory, in bytes. `None` if it cannot be read or has more than `entries_max` entries.
pub fn size(path: &Path, entries_max: usize) -> Option<u64> {
    let (above, name) = (path.parent()?, path.file_name()?);
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
    let above = openat2(AT_FDCWD, above, how).ok()?;
    let mut left = entries_max;
    size_of(&above, name, DEPTH_MAX, &mut left)
}

fn size_of(above: &OwnedFd, name: &OsStr, depth: usize, left: &mut usize) -> Option<u64> {
    let depth = depth.checked_sub(1)?;
    // A mount point or a deleted directory uses no space here.
    let Ok(directory) = open(above, name) else { return Some(0) };
    let path = path_of(&directory);
    let mut total = space_of(&path);
    for entry in fs::read_dir(&path).ok()?.flatten() {
        *left = left.checked_sub(1)?;
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        total += if is_directory {
            size_of(&directory, &entry.file_name(), depth, left)?
        } else {
            entry.metadata().map_or(0, |metadata| metadata.blocks() * BLOCK_LEN)
        };
    }
    Some(total)
}

/// The unit of `st_blocks` (inode(7)).
const BLOCK_LEN: u64 = 512;

fn space_of(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.blocks() * BLOCK_LEN)
}

/// Opens a subdirectory. Fails on symbolic links and mount points.
pub(crate) fn open(above: &OwnedFd, name: &OsStr) -> nix::Result<OwnedFd> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS;
    openat2(above, name, OpenHow::new().flags(flags).resolve(resolve))
}

/// A path to the open directory that is valid even if its name has been replaced.
pub(crate) fn path_of(directory: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()))
}

fn errno_of(error: io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::mount::{MsFlags, mount, umount};

    use super::*;

    #[test]
    fn a_directory_goes_with_all_that_is_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let (own, other) = (dir.path().join("own"), dir.path().join("other"));
        fs::create_dir_all(own.join("a/b")).unwrap();
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), "x").unwrap();
        fs::write(own.join("a/b/file"), vec![7; 100_000]).unwrap();
        symlink(&other, own.join("a/link")).unwrap();
        assert!((100_000..1_000_000).contains(&size(&own, 10).unwrap()));
        assert_eq!(size(&own, 2), None, "too many to count");
        // `go mod download` leaves read-only directories like these.
        fs::set_permissions(own.join("a/b"), Permissions::from_mode(0o555)).unwrap();
        fs::set_permissions(own.join("a"), Permissions::from_mode(0o000)).unwrap();
        remove(&own).unwrap();
        assert!(!own.exists() && other.join("kept").exists());
        assert_eq!((size(&own, 10), remove(&own).is_ok()), (Some(0), true), "gone already");
    }

    #[test]
    fn what_is_mounted_there_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (own, other) = (dir.path().join("own"), dir.path().join("other"));
        fs::create_dir_all(own.join("data")).unwrap();
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), vec![7; 100_000]).unwrap();
        let none: Option<&str> = None;
        if mount(Some(&other), &own.join("data"), none, MsFlags::MS_BIND, none).is_err() {
            eprintln!("skipped: only root may mount");
            return;
        }
        let measured = size(&own, 10);
        let removed = remove(&own);
        let is_kept = other.join("kept").exists();
        umount(&own.join("data")).unwrap();
        assert!(removed.is_err() && is_kept);
        assert!(measured.unwrap() < 100_000, "{measured:?}");
        remove(&own).unwrap();
        assert!(!own.exists());
    }
}
