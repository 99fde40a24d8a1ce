//! The calls of [`Folder`] and [`Entry`] on a client, for any Unix. Shell.
//!
//! Each component of a path is checked before the path is used, so a link in an archive leads nowhere. A process that
//! replaces a component at that moment is not noticed.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use super::{Entry, FILE_MODE, FOLDER_MODE, Folder, Owner, single};

pub(super) type Handle = PathBuf;

impl Folder {
    /// Opens a directory, which must not be a symbolic link.
    pub fn open(path: &Path) -> io::Result<Self> {
        Entry::at(path.to_owned())?.into_folder()
    }

    /// Opens the parent of `path`. Also returns the last component.
    pub fn parent_of(path: &Path) -> io::Result<(Self, &OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok((Self::open(&parent.canonicalize()?)?, name))
    }

    /// Opens a file of any type at a relative path. A link is an error, except as the last component.
    pub fn entry(&self, path: impl AsRef<Path>) -> io::Result<Entry> {
        Entry::at(self.below(path.as_ref())?)
    }

    pub fn as_entry(&self) -> io::Result<Entry> {
        Entry::at(self.0.clone())
    }

    pub fn folder(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        let entry = self.entry(path)?;
        if entry.metadata.is_symlink() { Err(Errno::ELOOP.into()) } else { entry.into_folder() }
    }

    /// Like [`entry`](Self::entry), but fails with `EXDEV` on another file system.
    pub fn entry_on_same_mount(&self, name: &OsStr) -> io::Result<Entry> {
        let entry = self.entry(name)?;
        let is_mounted = entry.metadata.is_dir() && entry.metadata.dev() != self.0.metadata()?.dev();
        if is_mounted { Err(Errno::EXDEV.into()) } else { Ok(entry) }
    }

    pub fn names(&self) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
        Ok(fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name())))
    }

    /// Creates a file for writing, with mode 0600. Fails if the name exists, even as a symbolic link.
    pub fn create_file(&self, name: impl AsRef<Path>) -> io::Result<File> {
        File::options().write(true).create_new(true).mode(FILE_MODE).open(self.below(name.as_ref())?)
    }

    pub fn create_folder(&self, name: &OsStr) -> io::Result<Self> {
        DirBuilder::new().mode(FOLDER_MODE).create(self.child(name)?)?;
        self.folder(name)
    }

    pub fn create_link(&self, name: &OsStr, target: &Path) -> io::Result<()> {
        symlink(target, self.child(name)?)
    }

    /// Creates a hard link. A symbolic link is linked itself.
    pub fn link_as(&self, name: &OsStr, (into, new_name): (&Self, &OsStr)) -> io::Result<()> {
        fs::hard_link(self.child(name)?, into.child(new_name)?)
    }

    pub fn rename(&self, name: &OsStr, (folder, new_name): (&Self, &OsStr)) -> io::Result<()> {
        fs::rename(self.child(name)?, folder.child(new_name)?)
    }

    /// Removes an entry that is not a directory.
    pub fn remove_file(&self, name: &OsStr) -> io::Result<()> {
        let path = self.child(name)?;
        // unlink(2) of macOS reports `EPERM` for a directory.
        if path.symlink_metadata()?.is_dir() { Err(Errno::EISDIR.into()) } else { fs::remove_file(path) }
    }

    /// Removes an empty directory.
    pub fn remove_folder(&self, name: &OsStr) -> io::Result<()> {
        fs::remove_dir(self.child(name)?)
    }

    pub fn reopen(&self) -> io::Result<File> {
        File::open(&self.0)
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self(self.0.clone()))
    }

    fn child(&self, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.0.join(single(name)?))
    }

    /// The whole path of a relative one, in which only the last component may be a link.
    fn below(&self, path: &Path) -> io::Result<PathBuf> {
        let mut whole = self.0.clone();
        for part in path.components().filter(|part| *part != Component::CurDir) {
            let Component::Normal(name) = part else { return Err(Errno::EXDEV.into()) };
            if whole.symlink_metadata()?.is_symlink() {
                return Err(Errno::ELOOP.into());
            }
            whole.push(name);
        }
        Ok(whole)
    }
}

impl Entry {
    fn at(path: PathBuf) -> io::Result<Self> {
        Ok(Self { metadata: path.symlink_metadata()?, file: path })
    }

    /// Opens a regular file for reading.
    pub fn read(&self) -> io::Result<File> {
        self.check_regular()?;
        File::open(&self.file)
    }

    /// Truncates a regular file and opens it for writing.
    pub(crate) fn overwrite(&self) -> io::Result<File> {
        self.check_regular()?;
        File::options().write(true).truncate(true).open(&self.file)
    }

    pub fn link_target(&self) -> io::Result<PathBuf> {
        fs::read_link(&self.file)
    }

    pub fn set_owner(&self, owner: Owner) -> io::Result<()> {
        owner.map_or(Ok(()), |(uid, gid)| lchown(&self.file, Some(uid), Some(gid)))
    }

    /// Changes the permissions. A symbolic link has none, and is left alone.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        if self.metadata.is_symlink() { Ok(()) } else { fs::set_permissions(&self.file, Permissions::from_mode(mode)) }
    }

    pub(crate) fn set_folder_mode(&self, mode: u32) -> io::Result<()> {
        if self.metadata.is_dir() { self.set_mode(mode) } else { Err(Errno::ENOTDIR.into()) }
    }

    /// Sets the times of modification and access.
    pub fn set_modified(&self, time: TimeSpec) -> io::Result<()> {
        Ok(utimensat(AT_FDCWD, &self.file, &time, &time, UtimensatFlags::NoFollowSymlink)?)
    }
}
