//! Mounts `/proc`, `/sys` and `/dev` in an image, as the OCI runtime specification lists them. Shell.
//!
//! This happens before the root changes, because a user namespace may mount `proc` only while the host's is visible.
//! The paths are relative to the image's root. Their first components are directories that this module has checked, and
//! everything below is on a new file system, so the image cannot redirect them.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, makedev, mknod, umask};

use narun_core::root::{GivenRoot, OWN_DIR};
use narun_folders::beneath::Folder;

use super::{INERT, RootError, not_provided};
use crate::sandbox::cgroupfs::set_read_only;

/// The devices, with their major and minor numbers.
const DEVICES: [(&str, u64, u64); 6] =
    [("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)];

const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// Paths through which root could change the host, even without capabilities.
const READ_ONLY: [&str; 5] = ["proc/bus", "proc/fs", "proc/irq", "proc/sys", "proc/sysrq-trigger"];

/// Paths that expose the host's memory, keys, hardware or timing.
const MASKED: [&str; 11] = [
    "proc/acpi",
    "proc/asound",
    "proc/interrupts",
    "proc/kcore",
    "proc/keys",
    "proc/latency_stats",
    "proc/sched_debug",
    "proc/scsi",
    "proc/timer_list",
    "sys/devices/virtual/powercap",
    "sys/firmware",
];

/// The size limit of `/dev` in bytes, as in Docker.
const DEV_LEN_MAX: u64 = 64 << 20;

/// Mounts the kernel's file systems, and an empty [`OWN_DIR`]. Must be called in the image's root.
pub(super) fn mount_all(root: &GivenRoot) -> Result<(), RootError> {
    let own = OWN_DIR.trim_start_matches('/');
    for name in ["proc", "sys", "dev", own] {
        let created = Folder::open(Path::new(".")).and_then(|here| here.enter(name.as_ref(), None));
        created.map_err(not_provided(format!("/{name}")))?;
    }
    mount_memory(Path::new(own), 0o755, None, MsFlags::empty()).map_err(not_provided(OWN_DIR))?;
    mount_new("proc", "proc", INERT, "").map_err(not_provided("/proc"))?;
    mount_sys().map_err(not_provided("/sys"))?;
    mount_dev(root.shm_len).map_err(not_provided("/dev"))?;
    for path in READ_ONLY {
        let protected = bind(path, path).and_then(|()| set_read_only(Path::new(path)));
        protected.or_else(unless_missing).map_err(not_provided(format!("/{path}")))?;
    }
    for path in MASKED {
        let masked = match bind("dev/null", path) {
            Err(Errno::ENOTDIR) => mount_new("tmpfs", path, INERT | MsFlags::MS_RDONLY, "mode=0555"),
            masked => masked,
        };
        masked.or_else(unless_missing).map_err(not_provided(format!("/{path}")))?;
    }
    Ok(())
}

fn unless_missing(errno: Errno) -> nix::Result<()> {
    if errno == Errno::ENOENT { Ok(()) } else { Err(errno) }
}

fn mount_sys() -> nix::Result<()> {
    let flags = INERT | MsFlags::MS_RDONLY;
    // Only the owner of the network namespace may mount a new one.
    mount_new("sysfs", "sys", flags, "")
        .or_else(|_| bind("/sys", "sys").and_then(|()| set_read_only(Path::new("sys"))))?;
    // Runtimes size their heaps and thread pools by the limits that they find there, and can do without.
    let _ = unshare(CloneFlags::CLONE_NEWCGROUP).and_then(|()| mount_new("cgroup2", "sys/fs/cgroup", flags, ""));
    Ok(())
}

fn mount_dev(shm_len: u64) -> io::Result<()> {
    mount_new("tmpfs", "dev", MsFlags::MS_NOSUID, &format!("mode=0755,size={DEV_LEN_MAX}"))?;
    let before = umask(Mode::empty());
    let created = DEVICES.into_iter().try_for_each(|(name, major, minor)| {
        let path = format!("dev/{name}");
        match mknod(path.as_str(), SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(major, minor)) {
            // A user namespace cannot create devices.
            Err(Errno::EPERM) => fs::write(&path, "").and_then(|()| Ok(bind(&format!("/{path}"), &path)?)),
            created => Ok(created?),
        }
    });
    umask(before);
    created?;
    LINKS.into_iter().try_for_each(|(name, target)| symlink(target, format!("dev/{name}")))?;
    ["dev/pts", "dev/shm", "dev/mqueue"].into_iter().try_for_each(fs::create_dir)?;
    mount_new("devpts", "dev/pts", MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC, "newinstance,ptmxmode=0666,mode=0620")?;
    mount_new("tmpfs", "dev/shm", INERT, &format!("mode=1777,size={shm_len}"))?;
    // The kernel may have no message queues.
    let _ = mount_new("mqueue", "dev/mqueue", INERT, "");
    Ok(())
}

/// Mounts an empty `tmpfs` on a path without links.
pub(super) fn mount_memory(path: &Path, mode: u32, len_max: Option<u64>, flags: MsFlags) -> nix::Result<()> {
    let options = format!("mode={mode:o}{}", len_max.map(|len| format!(",size={len}")).unwrap_or_default());
    mount(Some("tmpfs"), path, Some("tmpfs"), flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options.as_str()))
}

/// Makes one mount read-only, but not the mounts under it.
pub(super) fn remount_read_only(path: &Path) -> nix::Result<()> {
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | MsFlags::MS_NODEV;
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
}

fn mount_new(kind: &str, path: &str, flags: MsFlags, options: &str) -> nix::Result<()> {
    mount(Some(kind), path, Some(kind), flags, Some(options))
}

fn bind(source: &str, path: &str) -> nix::Result<()> {
    mount(Some(source), path, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
}
