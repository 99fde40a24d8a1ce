//! An open directory handle. Shell.
//!
//! Names are resolved through the directory's file descriptor in `/proc/self/fd`, so they stay correct even if the
//! directory is moved.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, lchown};
use std::path::{Component, Path, PathBuf};

/// The user ID and group ID to assign to files. `None` keeps those of this process.
pub type Owner = Option<(u32, u32)>;

/// An open directory.
#[derive(Debug)]
pub struct Folder(File);

/// The limit on renamed files with the same name.
const ASIDE_MAX: usize = 100;

impl Folder {
    /// Opens a directory without following a symbolic link.
    pub fn open(path: &Path) -> io::Result<Self> {
        File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path).map(Self)
    }

    /// The path of an entry in this directory. It is valid while the directory is open.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string()).join(name)
    }

    /// Opens a subdirectory, creating it if necessary. A file or symbolic link with that name is renamed, because
    /// following a link could escape the directory.
    pub fn enter(&self, name: &OsStr, owner: Owner) -> io::Result<Self> {
        let path = self.path(name);
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_dir()) {
            set_aside(self, name, Path::new(name))?;
        }
        match Self::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                DirBuilder::new().mode(0o755).create(&path)?;
                give(&path, owner)?;
                Self::open(&path)
            }
            opened => opened,
        }
    }

    /// Like [`descend`](Self::descend), but creates nothing. Returns `None` if a directory is missing or is a symbolic
    /// link.
    pub fn find<'a>(&self, path: &'a Path) -> io::Result<Option<(Self, &'a OsStr)>> {
        let Some(name) = path.file_name() else { return Ok(None) };
        let mut folder = Self(self.0.try_clone()?);
        for part in path.parent().into_iter().flat_map(Path::components) {
            match Self::open(&folder.path(part)) {
                Ok(next) => folder = next,
                Err(_) => return Ok(None),
            }
        }
        Ok(Some((folder, name)))
    }

    /// Opens the parent of `path` one component at a time, creating missing directories. Also returns the last
    /// component.
    pub fn descend<'a>(&self, path: &'a Path, owner: Owner) -> io::Result<(Self, &'a OsStr)> {
        let mut parts = path.components().map(|part| match part {
            Component::Normal(name) => Ok(name),
            _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "the path escapes its directory")),
        });
        let mut name = parts.next().ok_or(io::ErrorKind::InvalidInput)??;
        let mut folder = Self(self.0.try_clone()?);
        for next in parts {
            folder = folder.enter(name, owner)?;
            name = next?;
        }
        Ok((folder, name))
    }
}

/// Opens a path for mounting, without following a symbolic link.
pub fn open_place(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)
}

/// Renames a program's file that is in the way, and reports that on standard error, which is the program's log.
pub fn set_aside(folder: &Folder, name: &OsStr, path: &Path) -> io::Result<()> {
    let names = (1_u32..).map(|number| {
        let mut other = name.to_owned();
        other.push(".before");
        if number > 1 {
            other.push(format!("-{number}"));
        }
        other
    });
    let is_free = |other: &OsString| fs::symlink_metadata(folder.path(other)).is_err();
    let other = names.take(ASIDE_MAX).find(is_free);
    let other = other.ok_or_else(|| io::Error::new(io::ErrorKind::AlreadyExists, "another file is in its place"))?;
    fs::rename(folder.path(name), folder.path(&other))?;
    let told = path.with_file_name(other);
    // `eprintln` would panic if the log has no reader.
    let _ = writeln!(io::stderr(), "narun: renamed `{}` to `{}` to place a file there", path.display(), told.display());
    Ok(())
}

/// Changes the owner of a file or directory, without following a symbolic link.
pub fn give(path: &Path, owner: Owner) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| lchown(path, Some(uid), Some(gid)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_part_of_a_path_leads_out() {
        let dir = tempfile::tempdir().unwrap();
        let (inside, outside) = (dir.path().join("inside"), dir.path().join("outside"));
        fs::create_dir(&inside).unwrap();
        fs::create_dir(&outside).unwrap();
        symlink(&outside, inside.join("link")).unwrap();
        let folder = Folder::open(&inside).unwrap();
        for bad in ["..", "../outside/x", "a/../../outside/x", "/etc/x", ""] {
            assert!(folder.descend(Path::new(bad), None).is_err(), "{bad}");
        }
        let (made, name) = folder.descend(Path::new("link/deep/file"), None).unwrap();
        fs::write(made.path(name), "x").unwrap();
        assert!(inside.join("link/deep/file").is_file() && !inside.join("link").is_symlink());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
        fs::write(inside.join("file"), "x").unwrap();
        folder.descend(Path::new("file/x"), None).unwrap();
        assert!(inside.join("file.before").is_file() && inside.join("link.before").is_symlink());
        assert!(folder.find(Path::new("link/deep/file")).unwrap().is_some());
        assert!(folder.find(Path::new("link.before/x")).unwrap().is_none());
        assert!(Folder::open(&dir.path().join("inside/none")).is_err());
    }
}
