//! Secret files in memory that is never swapped. Shell.
//!
//! `ramfs` keeps its files in the page cache until its last mount is gone, which happens when the instance's last
//! process exits. It is mounted next to the working directory, in the instance's own mount namespace, and is unmounted
//! once its files are bind-mounted at their destinations.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::Mode;
use nix::sys::statfs::{FsType, fstatfs};
use nix::unistd::geteuid;

use narun_core::secret_value::SecretValue;
use narun_folders::beneath::resolve::{IfMissing, Links, Resolved, resolve};
use narun_folders::beneath::{Entry, FileId, Folder, Owner};

use super::mount_tree::MountTree;

/// The default permissions of a secret.
const MODE: u32 = 0o400;

/// `RAMFS_MAGIC` of linux/magic.h.
const RAMFS: FsType = FsType(0x8584_58f6);

const FLAGS: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);

/// A mounted `ramfs`.
pub(crate) struct Memory {
    path: PathBuf,
    folder: Folder,
}

impl Memory {
    /// Mounts a `ramfs` in `folder`. The process must have its own mount namespace.
    pub(crate) fn mount(folder: &Path) -> io::Result<Self> {
        let path = folder.join("secrets");
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        mount(Some("ramfs"), &path, Some("ramfs"), FLAGS, Some("mode=0700"))?;
        Ok(Self { folder: Folder::open(&path)?, path })
    }

    /// Writes a file and opens it for mounting.
    pub(crate) fn write(&self, name: &str, value: &SecretValue, mode: Option<u32>, owner: Owner) -> io::Result<Entry> {
        let mut file = self.folder.create_file(name)?;
        file.write_all(value.expose())?;
        file.set_permissions(Permissions::from_mode(mode.unwrap_or(MODE)))?;
        let entry = self.folder.entry(name)?;
        entry.set_owner(owner)?;
        Ok(entry)
    }

    /// Makes the mount read-only, which later bind mounts of its files inherit.
    pub(crate) fn close(&self) -> io::Result<()> {
        let flags = FLAGS | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        Ok(mount(None::<&str>, &self.path, None::<&str>, flags, None::<&str>)?)
    }

    /// Unmounts the `ramfs`. Bind-mounted files stay accessible.
    pub(crate) fn leave(self) -> io::Result<()> {
        match umount2(&self.path, MntFlags::MNT_DETACH) {
            // An empty file system, such as a private `/tmp`, hides the mount, so it is already unreachable.
            Err(Errno::ENOENT) => Ok(()),
            left => Ok(left?),
        }
    }
}

/// The mounted secrets of a running instance.
pub(crate) struct MountedSecrets {
    /// This process's `/proc/self/fd`. The instance's `/proc` may belong to another PID namespace.
    own_files: File,
    work_dir: FileId,
}

impl MountedSecrets {
    /// Enters the mount namespace of a process, and its user namespace if that owns the mounts. The caller must be
    /// single-threaded, and in the working directory.
    pub(crate) fn enter(pid: u32) -> io::Result<Self> {
        let (own_files, work_dir) = (File::open("/proc/self/fd")?, Folder::open(Path::new("."))?.as_entry()?.id());
        let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}"));
        let (user, mounts) = (open("user")?, open("mnt")?);
        match super::chroot::enter_mounts(&mounts) {
            Err(Errno::EPERM) => {
                setns(user, CloneFlags::CLONE_NEWUSER)?;
                setns(mounts, CloneFlags::CLONE_NEWNS)?;
            }
            entered => entered?,
        }
        Ok(Self { own_files, work_dir })
    }

    /// Replaces the value of the secret that was mounted at `path` with this mode and owner.
    ///
    /// The program can rename the directories of the path, so the file there must be a mount point in memory with the
    /// secret's permissions. Otherwise the value could reach a file of the host, or a secret that more users can read.
    pub(crate) fn overwrite(
        &self,
        path: &Path,
        value: &SecretValue,
        mode: Option<u32>,
        owner: Owner,
    ) -> io::Result<()> {
        let links = Links::OfHost { controlled: &[self.work_dir] };
        let Resolved { entry, ancestors, .. } = resolve(path, links, IfMissing::Fail)?;
        let found = entry.metadata();
        let is_secret = found.is_file()
            && fstatfs(&entry)?.filesystem_type() == RAMFS
            && ancestors.last().is_some_and(|(device, _)| *device != found.dev())
            && found.uid() == owner.map_or(geteuid().as_raw(), |(uid, _)| uid)
            && found.mode() & 0o777 == mode.unwrap_or(MODE) & 0o777;
        if !is_secret {
            return Err(io::Error::other("the secret is no longer mounted at this path"));
        }
        // Write through a private copy of the mount, so that the program's mount stays read-only.
        let tree = MountTree::of(&entry)?;
        tree.make_writable()?;
        let (number, flags) =
            (tree.as_fd().as_raw_fd().to_string(), OFlag::O_WRONLY | OFlag::O_TRUNC | OFlag::O_CLOEXEC);
        File::from(openat(&self.own_files, number.as_str(), flags, Mode::empty())?).write_all(value.expose())
    }
}
