//! The mode, time and extended attributes (xattr(7)) of an [`Entry`]. Shell.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{FchmodatFlags, Mode, UtimensatFlags, fchmodat, utimensat};
use nix::sys::time::TimeSpec;

use super::Entry;

/// The kernel's size limit of an attribute's value, and of a file's list of names.
const EXTENDED_LEN_MAX: usize = 64 << 10;

impl Entry {
    /// Changes the permissions. A symbolic link has none, and is left alone.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        if !self.metadata.is_symlink() {
            fchmodat(AT_FDCWD, self.path().as_c_str(), Mode::from_bits_truncate(mode), FchmodatFlags::FollowSymlink)?;
        }
        Ok(())
    }

    /// Sets the times of modification and access.
    pub fn set_modified(&self, time: TimeSpec) -> io::Result<()> {
        Ok(utimensat(AT_FDCWD, self.path().as_c_str(), &time, &time, UtimensatFlags::FollowSymlink)?)
    }

    /// The extended attributes of a regular file or directory whose names `is_wanted` selects.
    pub fn extended(&self, is_wanted: impl Fn(&CStr) -> bool) -> io::Result<Vec<(CString, Vec<u8>)>> {
        if !self.metadata.is_file() && !self.metadata.is_dir() {
            return Ok(Vec::new());
        }
        let path = self.path();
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
        let with_value = |name: &CStr| {
            let get = |buffer: *mut u8| {
                // SAFETY: the strings outlive the call, and the buffer has the stated size.
                unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), buffer.cast(), EXTENDED_LEN_MAX) }
            };
            match read(&get) {
                // A program removed the attribute in the meantime.
                Err(Errno::ENODATA) => None,
                value => Some(value.map(|value| (name.to_owned(), value)).map_err(io::Error::from)),
            }
        };
        names.filter(|name| is_wanted(name)).filter_map(with_value).collect()
    }

    /// Sets an extended attribute. Returns false if the file system does not support it.
    pub fn set_extended(&self, name: &CStr, value: &[u8]) -> io::Result<bool> {
        let path = self.path();
        // SAFETY: the strings and the value outlive the call, which only reads them.
        let set = unsafe { libc::setxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
        match Errno::result(set) {
            Err(Errno::EOPNOTSUPP) => Ok(false),
            set => Ok(set.map(|_| true)?),
        }
    }

    pub fn remove_extended(&self, name: &CStr) -> io::Result<()> {
        let path = self.path();
        // SAFETY: the strings outlive the call, which only reads them.
        Ok(Errno::result(unsafe { libc::removexattr(path.as_ptr(), name.as_ptr()) }).map(drop)?)
    }

    /// A path that resolves to the entry itself, even if that is a symbolic link (proc_pid_fd(5)).
    fn path(&self) -> CString {
        CString::new(format!("/proc/self/fd/{}", self.file.as_raw_fd())).expect("a number has no NUL byte")
    }
}
