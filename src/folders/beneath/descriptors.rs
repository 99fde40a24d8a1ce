//! The calls of [`Folder`] and [`Entry`] on a node. The kernel keeps each look-up below its directory. Shell.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2, readlinkat, renameat};
use nix::sys::stat::{Mode, SFlag, mkdirat, mknodat};
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchownat, linkat, symlinkat, unlinkat};

use super::{Entry, FILE_MODE, FOLDER_MODE, Folder, Owner, single};

pub(super) type Handle = File;

impl Folder {
    /// Opens a directory whose ancestors no program controls. The directory itself must not be a symbolic link.
    pub fn open(path: &Path) -> io::Result<Self> {
        open_path(path, libc::O_DIRECTORY | libc::O_NOFOLLOW).map(Self)
    }

    /// Opens the parent of `path`, which no program controls. Also returns the last component.
    pub fn parent_of(path: &Path) -> io::Result<(Self, &OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok((Self(open_path(parent, libc::O_DIRECTORY)?), name))
    }

    /// Opens a file of any type at a relative path. A link is an error, except as the last component.
    pub fn entry(&self, path: impl AsRef<Path>) -> io::Result<Entry> {
        Entry::of(self.open_at(path.as_ref(), OFlag::O_PATH | OFlag::O_NOFOLLOW, ResolveFlag::empty())?)
    }

    /// Opens this directory as an entry.
    pub fn as_entry(&self) -> io::Result<Entry> {
        Entry::of(self.0.try_clone()?)
    }

    /// Opens the directory at a relative path.
    pub fn folder(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        self.open_at(path.as_ref(), OFlag::O_PATH | OFlag::O_DIRECTORY, ResolveFlag::empty()).map(Self)
    }

    /// Opens a directory as a process whose root is this directory would. Links are followed, but cannot leave it.
    pub fn folder_in_root(&self, path: &Path) -> io::Result<Self> {
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
        let how = how.resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        loop {
            match openat2(&self.0, path, how) {
                // A rename or mount elsewhere on the host coincided with the look-up of `..`.
                Err(Errno::EAGAIN) => {}
                opened => return Ok(Self(opened?.into())),
            }
        }
    }

    /// Like [`entry`](Self::entry), but fails with `EXDEV` on a mount point, including a bind mount.
    pub fn entry_on_same_mount(&self, name: &OsStr) -> io::Result<Entry> {
        Entry::of(self.open_at(Path::new(name), OFlag::O_PATH | OFlag::O_NOFOLLOW, ResolveFlag::RESOLVE_NO_XDEV)?)
    }

    /// The names of the entries.
    pub fn names(&self) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
        Ok(fs::read_dir(path_of(&self.0))?.map(|entry| Ok(entry?.file_name())))
    }

    /// Creates a file for writing, with mode 0600. Fails if the name exists, even as a symbolic link.
    pub fn create_file(&self, name: impl AsRef<Path>) -> io::Result<File> {
        self.open_at(name.as_ref(), OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL, ResolveFlag::empty())
    }

    /// Creates a directory. Fails if the name exists.
    pub fn create_folder(&self, name: &OsStr) -> io::Result<Self> {
        mkdirat(&self.0, single(name)?, Mode::from_bits_truncate(FOLDER_MODE))?;
        self.folder(name)
    }

    /// Creates a symbolic link.
    pub fn create_link(&self, name: &OsStr, target: &Path) -> io::Result<()> {
        Ok(symlinkat(target, &self.0, single(name)?)?)
    }

    /// Creates a hard link of the same name in another directory. A symbolic link is linked itself.
    pub(crate) fn link(&self, name: &OsStr, into: &Self) -> io::Result<()> {
        self.link_as(name, (into, name))
    }

    /// Like [`link`](Self::link), with another name.
    pub fn link_as(&self, name: &OsStr, (into, new_name): (&Self, &OsStr)) -> io::Result<()> {
        Ok(linkat(&self.0, single(name)?, &into.0, single(new_name)?, AtFlags::empty())?)
    }

    /// Creates a FIFO, or a device with the number 0.
    pub fn create_node(&self, name: &OsStr, kind: SFlag) -> io::Result<()> {
        Ok(mknodat(&self.0, single(name)?, kind, Mode::from_bits_truncate(FILE_MODE), 0)?)
    }

    /// Moves an entry of any type.
    pub fn rename(&self, name: &OsStr, (folder, new_name): (&Self, &OsStr)) -> io::Result<()> {
        Ok(renameat(&self.0, single(name)?, &folder.0, single(new_name)?)?)
    }

    /// Removes an entry that is not a directory.
    pub fn remove_file(&self, name: &OsStr) -> io::Result<()> {
        Ok(unlinkat(&self.0, single(name)?, UnlinkatFlags::NoRemoveDir)?)
    }

    /// Removes an empty directory.
    pub fn remove_folder(&self, name: &OsStr) -> io::Result<()> {
        Ok(unlinkat(&self.0, single(name)?, UnlinkatFlags::RemoveDir)?)
    }

    /// Moves an entry into another directory. An entry of that name there becomes `NAME.before`. The name is never
    /// absent, unless the file system cannot exchange entries.
    pub fn displace(&self, name: &OsStr, into: &Self) -> io::Result<()> {
        if into.metadata(name).is_none() {
            return self.rename(name, (into, name));
        }
        let other = into.name_aside(name)?;
        self.rename(name, (into, &other))?;
        let Err(error) = into.exchange(name, &other) else { return Ok(()) };
        into.rename(&other, (self, name))?;
        if error.raw_os_error() != Some(libc::EINVAL) {
            return Err(error);
        }
        into.rename(name, (into, &other))?;
        self.rename(name, (into, name))
    }

    fn exchange(&self, one: &OsStr, other: &OsStr) -> io::Result<()> {
        let (one, other) = (CString::new(one.as_encoded_bytes())?, CString::new(other.as_encoded_bytes())?);
        let (folder, flags) = (self.0.as_raw_fd(), libc::RENAME_EXCHANGE);
        // SAFETY: both names are terminated and outlive the call. `nix` has renameat2(2) only for glibc.
        let result = unsafe { libc::syscall(libc::SYS_renameat2, folder, one.as_ptr(), folder, other.as_ptr(), flags) };
        Ok(Errno::result(result).map(drop)?)
    }

    /// Opens the directory for calls that do not accept `O_PATH`.
    pub fn reopen(&self) -> io::Result<File> {
        self.open_at(Path::new("."), OFlag::O_RDONLY | OFlag::O_DIRECTORY, ResolveFlag::empty())
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }

    pub(super) fn open_at(&self, path: &Path, flags: OFlag, resolve: ResolveFlag) -> io::Result<File> {
        let mode = if flags.contains(OFlag::O_CREAT) { Mode::from_bits_truncate(FILE_MODE) } else { Mode::empty() };
        let resolve = resolve | ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
        Ok(openat2(&self.0, path, OpenHow::new().flags(flags | OFlag::O_CLOEXEC).mode(mode).resolve(resolve))?.into())
    }
}

impl Entry {
    pub(super) fn of(file: File) -> io::Result<Self> {
        Ok(Self { metadata: file.metadata()?, file })
    }

    /// Like [`into_folder`](Self::into_folder), but keeps the entry.
    pub(crate) fn to_folder(&self) -> io::Result<Folder> {
        Self::of(self.file.try_clone()?)?.into_folder()
    }

    /// Opens a regular file for reading.
    pub fn read(&self) -> io::Result<File> {
        self.check_regular()?;
        // A program that holds a lease on the file (fcntl(2)) must not block narun.
        File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path_of(&self.file))
    }

    /// Opens a regular file for writing, and keeps its content.
    pub fn write(&self) -> io::Result<File> {
        self.check_regular()?;
        File::options().write(true).open(path_of(&self.file))
    }

    /// Truncates a regular file and opens it for writing.
    pub(crate) fn overwrite(&self) -> io::Result<File> {
        self.check_regular()?;
        File::options().write(true).truncate(true).open(path_of(&self.file))
    }

    /// The target of a symbolic link.
    pub fn link_target(&self) -> io::Result<PathBuf> {
        Ok(readlinkat(&self.file, "")?.into())
    }

    /// Changes the owner of the entry itself, even if it is a symbolic link.
    pub fn set_owner(&self, owner: Owner) -> io::Result<()> {
        let Some((uid, gid)) = owner else { return Ok(()) };
        Ok(fchownat(&self.file, "", Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)), AtFlags::AT_EMPTY_PATH)?)
    }

    /// Changes the permissions of a directory, which need not be readable.
    pub(crate) fn set_folder_mode(&self, mode: u32) -> io::Result<()> {
        if !self.metadata.is_dir() {
            return Err(Errno::ENOTDIR.into());
        }
        fs::set_permissions(path_of(&self.file), Permissions::from_mode(mode))
    }
}

impl AsFd for Entry {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

fn open_path(path: &Path, flags: i32) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_PATH | flags).open(path)
}

/// The path through which an `O_PATH` file descriptor is reopened. `/proc` must be the host's, so the callers must run
/// before an instance's mounts are set up.
fn path_of(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}
