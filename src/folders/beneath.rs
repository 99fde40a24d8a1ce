//! File operations below directories that programs control. Shell.
//!
//! A program can replace any entry with a symbolic link at any time, so a path that was checked may lead elsewhere when
//! it is used. All of narun's file operations below such a directory therefore go through this module, which exposes no
//! paths. A [`Folder`] or [`Entry`] is a file descriptor, opened by openat2(2) with `RESOLVE_BENEATH` and
//! `RESOLVE_NO_SYMLINKS`. Checks and changes apply to that file descriptor, whatever happens to its name.
//!
//! `resolve` opens absolute paths from specifications, which may contain the host's own links.
//!
//! Without the feature `host`, `paths` replaces `descriptors`. That suits only a client, where no program interferes.
//!
//! The step runner has only the step's own privileges, so it uses ordinary paths.

#[cfg(feature = "host")]
pub mod resolve;

#[cfg(feature = "host")]
mod attributes;
#[cfg_attr(feature = "host", path = "beneath/descriptors.rs")]
#[cfg_attr(not(feature = "host"), path = "beneath/paths.rs")]
mod system;

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path};

use nix::errno::Errno;

use system::Handle;

/// The user ID and group ID to assign to files. `None` keeps those of this process.
pub type Owner = Option<(u32, u32)>;

/// The device and inode number of a file.
pub type FileId = (u64, u64);

/// The limit on renamed files with the same name.
const ASIDE_MAX: usize = 100;

/// The permissions of new directories.
const FOLDER_MODE: u32 = 0o755;

/// The permissions of new files, until they are complete.
const FILE_MODE: u32 = 0o600;

/// An open directory.
#[derive(Debug)]
pub struct Folder(Handle);

/// A file of any type, which may be a symbolic link. It is opened with `O_PATH`, which has no side effects and does not
/// block.
#[derive(Debug)]
pub struct Entry {
    file: Handle,
    metadata: Metadata,
}

impl Folder {
    /// The metadata of the entry at a relative path, if it exists.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Option<Metadata> {
        self.entry(path).ok().map(|entry| entry.metadata)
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
}

impl Entry {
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

    /// Fails unless the entry is a regular file.
    pub fn regular(self) -> io::Result<Self> {
        self.check_regular().map(|()| self)
    }

    fn check_regular(&self) -> io::Result<()> {
        if self.metadata.is_file() { Ok(()) } else { Err(io::Error::other("it is not a regular file")) }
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

/// Checks that a name has one component. System calls other than openat2(2) would follow links between components.
fn single(name: &OsStr) -> io::Result<&OsStr> {
    match Path::new(name).file_name() == Some(name) {
        true => Ok(name),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "the path escapes its directory")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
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
        nix::unistd::mkfifo(&at("step/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(io::read_to_string(open_left(dir.path(), "step/good").unwrap()).unwrap(), "x");
        for bad in ["step/twice", "step/link", "alias/good", "step/pipe", "step"] {
            assert!(open_left(dir.path(), bad).is_err(), "{bad}");
        }
    }
}
