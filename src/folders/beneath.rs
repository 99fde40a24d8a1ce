//! File operations below directories that programs control. Shell.
//!
//! A program can replace any entry with a symbolic link at any time, so a path that was checked may lead elsewhere when
//! it is used. All of narun's file operations below such a directory therefore go through this module, which exposes no
//! paths. A [`Folder`] or [`Entry`] is a file descriptor, opened by openat2(2) with `RESOLVE_BENEATH` and
//! `RESOLVE_NO_SYMLINKS`. Checks and changes apply to that file descriptor, whatever happens to its name.
//!
//! [`resolve`] opens absolute paths from specifications, which may contain the host's own links.

pub mod resolve;

mod attributes;

use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2, readlinkat, renameat};
use nix::sys::stat::{Mode, SFlag, mkdirat, mknodat};
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchownat, linkat, symlinkat, unlinkat};

/// The user ID and group ID to assign to files. `None` keeps those of this process.
pub type Owner = Option<(u32, u32)>;

/// The device and inode number of a file.
pub type FileId = (u64, u64);

/// The limit on renamed files with the same name.
const ASIDE_MAX: usize = 100;

/// The permissions of new directories.
const FOLDER_MODE: Mode = Mode::from_bits_truncate(0o755);

/// The permissions of new files, until they are complete.
const FILE_MODE: Mode = Mode::from_bits_truncate(0o600);

/// An open directory.
#[derive(Debug)]
pub struct Folder(File);

/// A file of any type, which may be a symbolic link. It is opened with `O_PATH`, which has no side effects and does not
/// block.
#[derive(Debug)]
pub struct Entry {
    file: File,
    metadata: Metadata,
}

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

    /// The metadata of the entry at a relative path, if it exists.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Option<Metadata> {
        self.entry(path).ok().map(|entry| entry.metadata)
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

    /// Opens a subdirectory, creating it if necessary. A file or symbolic link with that name is renamed.
    pub fn enter(&self, name: &OsStr, owner: Owner) -> io::Result<Self> {
        match self.entry(name) {
            Ok(entry) if entry.metadata.is_dir() => return entry.into_folder(),
            Ok(_) => self.set_aside(name, Path::new(name))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let folder = self.create_folder(name)?;
        folder.as_entry()?.set_owner(owner)?;
        Ok(folder)
    }

    /// Opens the parent of `path` one component at a time, creating missing directories. Also returns the last
    /// component.
    pub fn descend<'a>(&self, path: &'a Path, owner: Owner) -> io::Result<(Self, &'a OsStr)> {
        let mut parts = path.components().map(|part| match part {
            Component::Normal(name) => Ok(name),
            _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "the path escapes its directory")),
        });
        let mut name = parts.next().ok_or(io::ErrorKind::InvalidInput)??;
        let mut folder = self.try_clone()?;
        for next in parts {
            folder = folder.enter(name, owner)?;
            name = next?;
        }
        Ok((folder, name))
    }

    /// Like [`descend`](Self::descend), but creates nothing. Returns `None` if a directory is missing or is a symbolic
    /// link.
    pub fn find<'a>(&self, path: &'a Path) -> Option<(Self, &'a OsStr)> {
        Some((self.folder(Path::new(".").join(path.parent()?)).ok()?, path.file_name()?))
    }

    /// Creates a file for writing, with mode 0600. Fails if the name exists, even as a symbolic link.
    pub fn create_file(&self, name: impl AsRef<Path>) -> io::Result<File> {
        self.open_at(name.as_ref(), OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL, ResolveFlag::empty())
    }

    /// Creates a directory. Fails if the name exists.
    pub fn create_folder(&self, name: &OsStr) -> io::Result<Self> {
        mkdirat(&self.0, single(name)?, FOLDER_MODE)?;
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
        Ok(mknodat(&self.0, single(name)?, kind, FILE_MODE, 0)?)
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

    /// Renames a program's file that is in the way, and reports that on standard error, which is the program's log.
    /// `path` is the file's path for that message.
    pub fn set_aside(&self, name: &OsStr, path: &Path) -> io::Result<()> {
        let other = self.name_aside(name)?;
        self.rename(name, (self, &other))?;
        let new_path = path.with_file_name(other);
        let (path, new_path) = (path.display(), new_path.display());
        // `eprintln` would panic if the log has no reader.
        let _ = writeln!(io::stderr(), "narun: renamed `{path}` to `{new_path}` to place a file there");
        Ok(())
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

    /// The first free name among `NAME.before`, `NAME.before-2` and so on.
    fn name_aside(&self, name: &OsStr) -> io::Result<OsString> {
        let names = (1_u32..).map(|number| {
            let mut other = name.to_owned();
            other.push(".before");
            if number > 1 {
                other.push(format!("-{number}"));
            }
            other
        });
        let other = names.take(ASIDE_MAX).find(|other| self.metadata(other).is_none());
        other.ok_or_else(|| io::Error::new(io::ErrorKind::AlreadyExists, "another file is in its place"))
    }

    /// Opens the directory for calls that do not accept `O_PATH`.
    pub fn reopen(&self) -> io::Result<File> {
        self.open_at(Path::new("."), OFlag::O_RDONLY | OFlag::O_DIRECTORY, ResolveFlag::empty())
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }

    fn open_at(&self, path: &Path, flags: OFlag, resolve: ResolveFlag) -> io::Result<File> {
        let mode = if flags.contains(OFlag::O_CREAT) { FILE_MODE } else { Mode::empty() };
        let resolve = resolve | ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
        Ok(openat2(&self.0, path, OpenHow::new().flags(flags | OFlag::O_CLOEXEC).mode(mode).resolve(resolve))?.into())
    }
}

impl Entry {
    fn of(file: File) -> io::Result<Self> {
        Ok(Self { metadata: file.metadata()?, file })
    }

    /// The metadata at the time when the entry was opened.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    pub fn id(&self) -> FileId {
        (self.metadata.dev(), self.metadata.ino())
    }

    /// Fails unless the entry is a directory.
    pub fn into_folder(self) -> io::Result<Folder> {
        if self.metadata.is_dir() { Ok(Folder(self.file)) } else { Err(Errno::ENOTDIR.into()) }
    }

    /// Like [`into_folder`](Self::into_folder), but keeps the entry.
    pub(crate) fn to_folder(&self) -> io::Result<Folder> {
        Self::of(self.file.try_clone()?)?.into_folder()
    }

    /// Fails unless the entry is a regular file.
    pub fn regular(self) -> io::Result<Self> {
        self.check_regular().map(|()| self)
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

    fn check_regular(&self) -> io::Result<()> {
        if self.metadata.is_file() { Ok(()) } else { Err(io::Error::other("it is not a regular file")) }
    }
}

impl AsFd for Entry {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Opens a file that a job left in its working directory. A file with several hard links is rejected, because it may be
/// a file of the host.
pub fn open_left(work_dir: &Path, place: &str) -> io::Result<File> {
    let entry = Folder::open(work_dir)?.entry(place)?;
    match entry.metadata.is_file() && entry.metadata.nlink() == 1 {
        true => entry.read(),
        false => Err(io::Error::other(format!("`{place}` is not a regular file with a single hard link"))),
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

/// Checks that a name has one component. System calls other than openat2(2) would follow links between components.
fn single(name: &OsStr) -> io::Result<&OsStr> {
    match Path::new(name).file_name() == Some(name) {
        true => Ok(name),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "the path escapes its directory")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_component_of_a_path_leaves_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (inside, outside) = (dir.path().join("inside"), dir.path().join("outside"));
        fs::create_dir(&inside).unwrap();
        fs::create_dir(&outside).unwrap();
        symlink(&outside, inside.join("link")).unwrap();
        let folder = Folder::open(&inside).unwrap();
        for bad in ["..", "../outside/x", "a/../../outside/x", "/etc/x", ""] {
            assert!(folder.descend(Path::new(bad), None).is_err(), "{bad}");
        }
        assert!(folder.create_file("link/x").is_err() && folder.create_link("link/x".as_ref(), &inside).is_err());
        let (made, name) = folder.descend(Path::new("link/deep/file"), None).unwrap();
        made.create_file(name).unwrap();
        assert!(inside.join("link/deep/file").is_file() && !inside.join("link").is_symlink());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
        fs::write(inside.join("file"), "x").unwrap();
        folder.descend(Path::new("file/x"), None).unwrap();
        assert!(inside.join("file.before").is_file() && inside.join("link.before").is_symlink());
        assert!(folder.find(Path::new("link/deep/file")).is_some() && folder.find(Path::new("top")).is_some());
        assert!(folder.find(Path::new("link.before/x")).is_none());
        assert!(Folder::open(&inside.join("none")).is_err() && Folder::open(&inside.join("link.before")).is_err());
    }

    #[test]
    fn only_a_regular_file_with_one_link_is_read_from_a_job() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("step")).unwrap();
        for name in ["step/good", "step/twice"] {
            fs::write(at(name), "x").unwrap();
        }
        fs::hard_link(at("step/twice"), at("again")).unwrap();
        symlink("good", at("step/link")).unwrap();
        symlink("step", at("alias")).unwrap();
        nix::unistd::mkfifo(&at("step/pipe"), FILE_MODE).unwrap();
        assert_eq!(io::read_to_string(open_left(dir.path(), "step/good").unwrap()).unwrap(), "x");
        for bad in ["step/twice", "step/link", "alias/good", "step/pipe", "step"] {
            assert!(open_left(dir.path(), bad).is_err(), "{bad}");
        }
    }
}
