//! Limits the size of directories with project quotas (quotactl(2)). Shell.
//!
//! Each directory has its own project, whose ID is a hash of the path. Everything in the directory belongs to that
//! project, and new files inherit it. Works on ext4 and XFS mounted with `prjquota`.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;

use crate::beneath::{Entry, Folder};
use crate::walk::walk;

/// A directory's usage and limit, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota {
    pub used: u64,
    pub limit: u64,
}

/// `struct fsxattr` of linux/fs.h.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Attributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    copy_extent_size: u32,
    padding: [u8; 8],
}

/// `FS_IOC_FSGETXATTR` and `FS_IOC_FSSETXATTR`, which are the same on all supported CPU architectures.
const GET_ATTRIBUTES: libc::c_ulong = 0x801c_581f;
const SET_ATTRIBUTES: libc::c_ulong = 0x401c_5820;

/// `FS_XFLAG_PROJINHERIT`
const INHERITED: u32 = 0x200;

/// `QCMD(command, PRJQUOTA)` of linux/quota.h.
const fn of_projects(command: u32) -> u32 {
    command << 8 | 2
}

const GET: u32 = of_projects(0x80_0007);
const SET: u32 = of_projects(0x80_0008);

/// `QIF_BLIMITS`
const SIZE_LIMITS: u32 = 1;

/// `QIF_DQBLKSIZE`, the unit of size limits.
const UNIT: u64 = 1024;

/// Whether a directory's file system has project quotas enabled.
pub fn is_there(folder: &Path) -> bool {
    Folder::open(folder).and_then(|folder| folder.reopen()).is_ok_and(|folder| get(&folder, 0).is_ok())
}

/// Limits a directory to `len_max` bytes. `None` removes the limit.
pub fn limit(path: &Path, len_max: Option<u64>) -> io::Result<()> {
    let top = Folder::open(path)?;
    let (folder, project) = (top.reopen()?, project_of(path));
    let is_limited = attributes(&folder).is_ok_and(|attributes| attributes.project == project);
    if len_max.is_none() && !is_limited {
        return Ok(());
    }
    // This also checks for quota support before anything is changed.
    let had_limit = get(&folder, project)?.dqb_bhardlimit > 0;
    // A program without a limit may have moved its files to other projects.
    if !is_limited || (len_max.is_some() && !had_limit) {
        // The directory itself is assigned last, so an interrupted walk is repeated.
        walk(&top, &mut |entry| assign(entry, project))?;
    }
    let mut quota = blank();
    quota.dqb_bhardlimit = len_max.unwrap_or(0).div_ceil(UNIT);
    quota.dqb_bsoftlimit = quota.dqb_bhardlimit;
    quota.dqb_valid = SIZE_LIMITS;
    call(&folder, SET, project, &mut quota)
}

/// Makes `other` count against the limit of the directory at `path`, if that has ever had one. Hard links work only
/// within a project.
pub fn include(path: &Path, other: &Folder) -> io::Result<()> {
    let project = project_of(path);
    let is_in = |folder: &Folder| folder.reopen().is_ok_and(|it| attributes(&it).is_ok_and(|it| it.project == project));
    match is_in(&Folder::open(path)?) && !is_in(other) {
        true => walk(other, &mut |entry| assign(entry, project)),
        false => Ok(()),
    }
}

/// The quota of a directory, if it has one.
pub fn of(path: &Path) -> Option<Quota> {
    let (folder, project) = (Folder::open(path).and_then(|folder| folder.reopen()).ok()?, project_of(path));
    attributes(&folder).ok().filter(|attributes| attributes.project == project)?;
    let quota = get(&folder, project).ok().filter(|quota| quota.dqb_bhardlimit > 0)?;
    Some(Quota { used: quota.dqb_curspace, limit: quota.dqb_bhardlimit * UNIT })
}

/// The project ID of a directory. The upper half of the ID range is left to other software.
fn project_of(path: &Path) -> u32 {
    const OWN: u32 = 0x4000_0000;
    let hash = blake3::hash(path.as_os_str().as_bytes());
    let [a, b, c, d, ..] = *hash.as_bytes();
    OWN | u32::from_le_bytes([a, b, c, d]) & (OWN - 1)
}

fn attributes(file: &File) -> nix::Result<Attributes> {
    let mut attributes = Attributes::default();
    // SAFETY: the kernel writes a structure of this size.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), GET_ATTRIBUTES as _, &raw mut attributes) })?;
    Ok(attributes)
}

fn assign(entry: &Entry, project: u32) -> io::Result<()> {
    let metadata = entry.metadata();
    // Other file types take almost no space, and opening them may have side effects.
    if !metadata.is_dir() && !metadata.is_file() {
        return Ok(());
    }
    let file = if metadata.is_dir() { entry.to_folder()?.reopen()? } else { entry.read()? };
    let mut attributes = attributes(&file)?;
    attributes.project = project;
    if metadata.is_dir() {
        attributes.flags |= INHERITED;
    }
    // SAFETY: the kernel reads a structure of this size.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), SET_ATTRIBUTES as _, &raw const attributes) })?;
    Ok(())
}

fn blank() -> libc::dqblk {
    // SAFETY: `dqblk` contains only integers, for which zero is valid.
    unsafe { std::mem::zeroed() }
}

fn get(file: &File, project: u32) -> io::Result<libc::dqblk> {
    let mut quota = blank();
    match call(file, GET, project, &mut quota) {
        // XFS has no record of a project without usage and limits.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(blank()),
        outcome => outcome.map(|()| quota),
    }
}

fn call(file: &File, command: u32, project: u32, quota: &mut libc::dqblk) -> io::Result<()> {
    // SAFETY: both commands use a structure of this kind, which outlives the call.
    let done =
        unsafe { libc::syscall(libc::SYS_quotactl_fd, file.as_raw_fd(), command, project, std::ptr::from_mut(quota)) };
    match Errno::result(done) {
        Ok(_) => Ok(()),
        Err(Errno::ESRCH | Errno::ENOSYS | Errno::ENOTTY | Errno::EOPNOTSUPP | Errno::EINVAL) => Err(no_quotas()),
        Err(Errno::EPERM) => Err(io::Error::new(io::ErrorKind::PermissionDenied, "project quotas require root")),
        Err(errno) => Err(errno.into()),
    }
}

fn no_quotas() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "the file system does not have project quotas enabled")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_quotas_says_so() {
        let dir = tempfile::tempdir().unwrap();
        limit(dir.path(), None).unwrap();
        if is_there(dir.path()) {
            eprintln!("skipped: this file system has project quotas");
            return;
        }
        let error = limit(dir.path(), Some(1 << 20)).unwrap_err();
        assert!(error.to_string().contains("project quotas"), "{error}");
        assert_eq!(of(dir.path()), None);
    }
}
