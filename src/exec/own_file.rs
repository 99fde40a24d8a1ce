//! Detects whether a file has been replaced. Shell.
//!
//! A data directory can be restored from a copy while one of its processes is still exiting. The files at the same
//! paths then belong to another process and must not be removed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A file or socket that this process created.
#[derive(Debug)]
pub struct OwnFile {
    path: PathBuf,
    /// Kept open, so that the inode number cannot be reused.
    file: File,
}

impl OwnFile {
    /// The file that is currently at `path`.
    pub fn at(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Removes the file unless it has been replaced.
    pub fn remove(self) {
        if !is_replaced(&self.file, &self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Whether the file at `path` is different from `file`.
pub(crate) fn is_replaced(file: &File, path: &Path) -> bool {
    let (Ok(own), Ok(found)) = (file.metadata(), fs::symlink_metadata(path)) else { return false };
    (own.dev(), own.ino()) != (found.dev(), found.ino())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_the_own_socket_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("narun.sock");
        let first = UnixListener::bind(&path).unwrap();
        let own = OwnFile::at(&path).unwrap();
        drop(first);
        fs::remove_file(&path).unwrap();
        let _second = UnixListener::bind(&path).unwrap();
        let newer = OwnFile::at(&path).unwrap();
        own.remove();
        assert!(path.exists(), "it is another one's");
        newer.remove();
        assert!(!path.exists());
    }
}
