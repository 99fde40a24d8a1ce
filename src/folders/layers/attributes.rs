//! The owner, mode, time and extended attributes (xattr(7)) of a file in an image. Shell.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::stat::{FchmodatFlags, Mode, UtimensatFlags, fchmodat, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchownat, geteuid};

use crate::beneath::Entry;

/// The kernel's size limit of an attribute's value, and of a file's list of names.
const EXTENDED_LEN_MAX: usize = 64 << 10;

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
        let extended = if found.is_file() || found.is_dir() { read_extended(&path_of(entry))? } else { Vec::new() };
        Ok(Self { owner: (found.uid(), found.gid()), mode: found.mode() & 0o7777, modified: modified(entry), extended })
    }

    /// Applies the attributes to a file whose content is complete. Without root, all files belong to this process's
    /// user, keep that user's access, and grant no privileges.
    pub(super) fn apply(&self, entry: &Entry) -> io::Result<()> {
        let (found, is_root, path) = (entry.metadata(), geteuid().is_root(), path_of(entry));
        if is_root && (found.uid(), found.gid()) != self.owner {
            // This clears set-user-ID bits and file capabilities, so it comes first.
            let (uid, gid) = (Uid::from_raw(self.owner.0), Gid::from_raw(self.owner.1));
            fchownat(entry, "", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH)?;
        }
        if !found.is_symlink() {
            let own = if found.is_dir() { 0o700 } else { 0o600 };
            let mode = if is_root { self.mode } else { self.mode & 0o1777 | own };
            fchmodat(AT_FDCWD, path.as_c_str(), Mode::from_bits_truncate(mode), FchmodatFlags::FollowSymlink)?;
        }
        let extended = self.extended.iter().filter(|_| found.is_file() || found.is_dir());
        for (name, value) in extended.filter(|(name, _)| is_kept(name, is_root)) {
            // SAFETY: the strings and the value outlive the call, which only reads them.
            let set = unsafe { libc::setxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
            match Errno::result(set) {
                Ok(_) | Err(Errno::EOPNOTSUPP) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        set_modified(entry, self.modified)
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

pub(super) fn set_modified(entry: &Entry, time: TimeSpec) -> io::Result<()> {
    Ok(utimensat(AT_FDCWD, path_of(entry).as_c_str(), &time, &time, UtimensatFlags::FollowSymlink)?)
}

/// A path that resolves to the entry itself, even if that is a symbolic link (proc_pid_fd(5)).
fn path_of(entry: &Entry) -> CString {
    CString::new(format!("/proc/self/fd/{}", entry.as_fd().as_raw_fd())).expect("a number has no NUL byte")
}

fn read_extended(path: &CStr) -> io::Result<Vec<(CString, Vec<u8>)>> {
    let read = |call: &dyn Fn(*mut u8) -> isize| -> nix::Result<Vec<u8>> {
        let mut bytes = vec![0; EXTENDED_LEN_MAX];
        let len = Errno::result(call(bytes.as_mut_ptr()))?;
        Ok(bytes[..len.unsigned_abs()].to_vec())
    };
    // SAFETY: the path outlives the call, and the buffer has the stated size.
    let names = match read(&|buffer| unsafe { libc::listxattr(path.as_ptr(), buffer.cast(), EXTENDED_LEN_MAX) }) {
        Err(Errno::EOPNOTSUPP) => return Ok(Vec::new()),
        names => names?,
    };
    let names = names.split_inclusive(|byte| *byte == 0).filter_map(|name| CStr::from_bytes_with_nul(name).ok());
    let with_value = |name: &CStr| -> io::Result<_> {
        // SAFETY: the strings outlive the call, and the buffer has the stated size.
        let get =
            |buffer: *mut u8| unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), buffer.cast(), EXTENDED_LEN_MAX) };
        Ok((name.to_owned(), read(&get)?))
    };
    names.filter(|name| is_kept(name, true)).map(with_value).collect()
}
