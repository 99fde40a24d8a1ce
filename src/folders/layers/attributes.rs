//! The owner, mode, time and extended attributes (xattr(7)) of a file in an image. Shell.

use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::fs::MetadataExt;

use nix::sys::time::TimeSpec;
use nix::unistd::geteuid;

use crate::beneath::Entry;

/// Holds file capabilities; see capabilities(7).
const CAPABILITIES: &[u8] = b"security.capability";

pub(super) struct Attributes {
    pub(super) owner: (u32, u32),
    pub(super) mode: u32,
    pub(super) modified: TimeSpec,
    pub(super) extended: Vec<(CString, Vec<u8>)>,
}

impl Attributes {
    /// The attributes of a directory that no layer describes.
    pub(super) const IMPLICIT: Self =
        Self { owner: (0, 0), mode: 0o755, modified: TimeSpec::new(0, 0), extended: Vec::new() };

    pub(super) fn of(entry: &Entry) -> io::Result<Self> {
        let found = entry.metadata();
        let extended = entry.extended(|name| is_kept(name, true))?;
        Ok(Self { owner: (found.uid(), found.gid()), mode: found.mode() & 0o7777, modified: modified(entry), extended })
    }

    /// Applies the attributes to a file whose content is complete. Without root, all files belong to this process's
    /// user, keep that user's access, and grant no privileges.
    pub(super) fn apply(&self, entry: &Entry) -> io::Result<()> {
        let (found, is_root) = (entry.metadata(), geteuid().is_root());
        if is_root && (found.uid(), found.gid()) != self.owner {
            // This clears set-user-ID bits and file capabilities, so it comes first.
            entry.set_owner(Some(self.owner))?;
        }
        let own = if found.is_dir() { 0o700 } else { 0o600 };
        entry.set_mode(if is_root { self.mode } else { self.mode & 0o1777 | own })?;
        let extended = self.extended.iter().filter(|_| found.is_file() || found.is_dir());
        for (name, value) in extended.filter(|(name, _)| is_kept(name, is_root)) {
            entry.set_extended(name, value)?;
        }
        entry.set_modified(self.modified)
    }
}

/// Other attributes would instruct overlayfs or the host's security modules.
fn is_kept(name: &CStr, is_root: bool) -> bool {
    let name = name.to_bytes();
    (is_root && name == CAPABILITIES) || (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."))
}

pub(super) fn modified(entry: &Entry) -> TimeSpec {
    TimeSpec::new(entry.metadata().mtime(), entry.metadata().mtime_nsec())
}
