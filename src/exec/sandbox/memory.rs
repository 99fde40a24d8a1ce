//! Secret files in memory that is never swapped. Shell.
//!
//! `ramfs` keeps its files in the page cache until its last mount is gone, which happens when the instance's last
//! process exits. It is mounted next to the working directory, in the instance's own mount namespace, and is unmounted
//! once its files are bind-mounted at their destinations.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};

use narun_core::secret_value::SecretValue;
use narun_folders::held::{Folder, Owner, give};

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

    pub(crate) fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Writes a file, by default with mode 0400.
    pub(crate) fn write(&self, name: &Path, value: &SecretValue, mode: Option<u32>, owner: Owner) -> io::Result<()> {
        let path = self.folder.path(name);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(value.expose())?;
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode.unwrap_or(0o400)))?;
        give(&path, owner)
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

/// Enters the mount namespace of another process, and its user namespace if that owns the mounts. The caller must be
/// single-threaded.
pub(crate) fn enter_mounts(pid: u32) -> io::Result<()> {
    let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}"));
    let (user, mounts) = (open("user")?, open("mnt")?);
    match setns(&mounts, CloneFlags::CLONE_NEWNS) {
        Err(Errno::EPERM) => {
            setns(user, CloneFlags::CLONE_NEWUSER)?;
            Ok(setns(mounts, CloneFlags::CLONE_NEWNS)?)
        }
        entered => Ok(entered?),
    }
}

/// Replaces the value of a mounted secret.
pub(crate) fn overwrite(path: &Path, value: &SecretValue) -> io::Result<()> {
    let remount = |more: MsFlags| {
        let flags = FLAGS | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | more;
        mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
    };
    remount(MsFlags::empty())?;
    let written = fs::OpenOptions::new().write(true).truncate(true).custom_flags(libc::O_NOFOLLOW).open(path);
    let written = written.and_then(|mut file| file.write_all(value.expose()));
    remount(MsFlags::MS_RDONLY)?;
    written
}
