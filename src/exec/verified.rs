//! Verifies that a binary still matches the hash in its name. Shell.
//!
//! An executable is hashed when it is created, but a privileged user may have modified it since. Hashing at every start
//! would cost more than the start itself, so a file is rehashed only if its inode or change time differs (inode(7)).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use narun_core::ids::BlobHash;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_sys::cause::why;
use narun_sys::clock;

/// The age at which a file's change time is sure to differ from that of a later change. The kernel's timestamps advance
/// in steps of at most 10 ms.
const SETTLED_AFTER: Duration = Duration::from_millis(20);

/// The maximum number of files remembered: more than a node runs.
const KNOWN_MAX: usize = 10_000;

/// The metadata that changes whenever a file does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Mark {
    file: (u64, u64),
    len: u64,
    /// The ctime in seconds and nanoseconds, which users cannot set.
    changed: (i64, i64),
}

impl Mark {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        Ok(Self {
            file: (metadata.dev(), metadata.ino()),
            len: metadata.len(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }

    /// Whether the next change is sure to be detected.
    fn is_settled(&self) -> bool {
        let now = clock::since_epoch();
        let changed = Duration::new(self.changed.0.try_into().unwrap_or(0), self.changed.1.try_into().unwrap_or(0));
        now > changed + SETTLED_AFTER
    }
}

/// The binaries that were hashed and have not changed since.
#[derive(Debug, Default)]
pub(crate) struct Verified(BTreeMap<PathBuf, Mark>);

/// A binary that matches the hash in its name.
#[derive(Debug)]
pub(crate) struct Sound(PathBuf, Mark);

impl Verified {
    /// Whether a binary must be hashed before it is started. A file whose name is not a hash was not created by narun.
    pub(crate) fn wants(&self, binary: &Path) -> bool {
        hash_of(binary).is_some() && !self.0.get(binary).is_some_and(|mark| Mark::of(binary).ok() == Some(*mark))
    }

    /// Remembers a verified binary.
    pub(crate) fn note(&mut self, Sound(path, mark): Sound) {
        if self.0.len() >= KNOWN_MAX {
            self.0.clear();
        }
        if mark.is_settled() {
            self.0.insert(path, mark);
        }
    }
}

/// Hashes a binary, which may be slow. Returns an error if it does not match its name.
pub(crate) fn verify(binary: &Path) -> Result<Sound, ShellError> {
    let look = || -> io::Result<(Mark, BlobHash)> {
        let mark = Mark::of(binary)?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(File::open(binary)?)?;
        Ok((mark, BlobHash(*hasher.finalize().as_bytes())))
    };
    match look() {
        Ok((mark, found)) if hash_of(binary) == Some(found) => Ok(Sound(binary.to_owned(), mark)),
        Ok(_) => Err(temporary!("the binary `{}` was altered and will be restored", binary.display())),
        Err(error) => Err(temporary!("cannot read the binary `{}`: {}", binary.display(), why(&error))),
    }
}

fn hash_of(binary: &Path) -> Option<BlobHash> {
    binary.file_name()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_is_hashed_again_once_it_has_changed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(blake3::hash(b"good").to_hex().as_str());
        std::fs::write(&path, b"good").unwrap();
        let mut verified = Verified::default();
        assert!(verified.wants(&path));
        while verified.wants(&path) {
            verified.note(verify(&path).unwrap());
        }
        std::fs::write(&path, b"evil").unwrap();
        assert!(verified.wants(&path));
        assert!(verify(&path).unwrap_err().to_string().contains("altered"));
        assert!(!verified.wants(Path::new("/bin/sh")));
    }
}
