//! An instance's private mounts (mount_namespaces(7)). Mounts propagate neither from the host nor to it. Shell.
//!
//! With `namespaces: [mount]`, empty file systems hide the directories that all programs on a host share. They are in
//! memory, which counts against the instance's limit. With `[pid]`, `/proc` shows only the instance's processes, and
//! with `[ipc]`, `/dev/mqueue` shows only its queues.
//!
//! Files provided at an absolute path are mounted over the host's files.
//!
//! The data directory is hidden in the same way from every instance whose user could read it. The instance sees only
//! its working directory and its binary there. A mount namespace that is created only for this purpose still receives
//! the host's mounts.

use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd;

use narun_core::confinement::Group;
use narun_core::plan::GivenFile;
use narun_sys::cause::Cause;

use crate::launch::{LaunchError, Start};
use crate::sandbox::cgroupfs::set_read_only;
use crate::sandbox::files::{FilesError, Outside, ToMount};
use crate::sandbox::memory::Memory;
use crate::sandbox::work_dir::WorkDirError;

/// The directories hidden by an empty file system.
const COVERED: [&str; 2] = ["/tmp", "/dev/shm"];

/// The mount point for POSIX message queues, if the host has it (mq_overview(7)).
const QUEUES: &str = "/dev/mqueue";

/// Sets up the mounts that the instance's namespaces require.
pub(crate) fn mounts(start: &Start<'_>) -> Result<(), LaunchError> {
    if !start.spaces.contains(CloneFlags::CLONE_NEWNS) {
        return Ok(());
    }
    keep_in()?;
    let asked = start.plan.confinement.namespaces;
    if asked.mount {
        cover(start, &COVERED.map(Path::new))?;
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    if asked.ipc && start.spaces.contains(CloneFlags::CLONE_NEWIPC) && Path::new(QUEUES).is_dir() {
        let result = mount(Some("mqueue"), QUEUES, Some("mqueue"), flags, none());
        result.map_err(|e| LaunchError::Mount { what: "`mqueue`", at: QUEUES.into(), cause: e.into() })?;
    }
    if asked.pid && start.spaces.contains(CloneFlags::CLONE_NEWPID) {
        let result = mount(Some("proc"), "/proc", Some("proc"), flags, none());
        result.map_err(|e| LaunchError::Mount { what: "`proc`", at: "/proc".into(), cause: e.into() })?;
    }
    Ok(())
}

/// Creates a mount namespace that still receives the host's mounts.
pub(crate) fn part() -> Result<(), LaunchError> {
    unshare(CloneFlags::CLONE_NEWNS).map_err(|e| LaunchError::OwnMounts(e.into()))?;
    let following = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(none(), "/", none(), following, none()).map_err(|e| LaunchError::OwnMounts(e.into()))
}

/// Creates a mount namespace if files or volumes must be mounted. Returns false if there is none; volumes can work
/// without it. Must be called before they are opened, because the kernel cannot bind-mount files opened in another
/// mount namespace.
pub(crate) fn part_for_files(start: &Start<'_>) -> Result<bool, LaunchError> {
    let is_mounted = |file: &&GivenFile| file.secret.is_some() || file.path.starts_with('/');
    let file = start.plan.files.iter().find(is_mounted);
    if file.is_none() && start.plan.volumes.is_empty() {
        return Ok(false);
    }
    if start.spaces.contains(CloneFlags::CLONE_NEWNS) {
        return keep_in().map(|()| true);
    }
    match (part(), file) {
        (Ok(()), _) => Ok(true),
        (Err(_), None) => Ok(false),
        (Err(_), Some(file)) => Err(match file.secret {
            Some(_) => FilesError::OnlyRootHasMemory(file.path.clone().into()).into(),
            None => FilesError::OnlyRoot(file.path.clone().into()).into(),
        }),
    }
}

/// Stops mount propagation in both directions.
fn keep_in() -> Result<(), LaunchError> {
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(none(), "/", none(), private, none()).map_err(|e| LaunchError::PrivateMounts(e.into()))
}

/// Mounts an instance's files and secrets at their destinations.
pub(crate) fn give(start: &Start<'_>, given: ToMount) -> Result<(), LaunchError> {
    let ToMount { outside, memory } = given;
    for Outside { path, place, file, is_writable } in &outside {
        let failed = |cause: Cause| FilesError::Place { path: path.clone(), cause: cause.to_string() };
        if let Some(place) = place {
            let [from, to] = [file, place].map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
            mount(Some(from.as_str()), to.as_str(), none(), MsFlags::MS_BIND, none()).map_err(|e| failed(e.into()))?;
            continue;
        }
        let is_folder = file.metadata().map_err(|e| failed(e.into()))?.is_dir();
        // A private file system is still empty, and a mount point created there is invisible to others.
        let is_own = start.plan.confinement.namespaces.mount && COVERED.iter().any(|at| path.starts_with(at));
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_own => {
                return Err(FilesError::NothingThere(path.clone()).into());
            }
            Ok(found) if found.is_dir() != is_folder => return Err(FilesError::OtherKind(path.clone()).into()),
            _ => {}
        }
        mount_back(path, file).map_err(failed)?;
        if !is_writable {
            let flags =
                MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(none(), path, none(), flags, none()).map_err(|e| failed(e.into()))?;
        }
    }
    // Unmount before other mounts hide the mount point.
    let left = memory.map_or(Ok(()), Memory::leave);
    left.map_err(|e| LaunchError::from(FilesError::Place { path: start.plan.work_dir.clone(), cause: e.to_string() }))
}

/// Hides the data directory. The process must have its own mount namespace. Also mounts the binary under its own name,
/// for `ps` and `$0`, and returns whether that succeeded. [`LaunchError::Hide`] means that nothing was hidden; any
/// other error leaves the directory partly hidden and fails the start.
pub(crate) fn hide(start: &Start<'_>) -> Result<bool, LaunchError> {
    let data_dir = start.data_dir;
    // A private `/tmp` may already hide it.
    let is_covered = start.plan.confinement.namespaces.mount && COVERED.iter().any(|at| data_dir.starts_with(at));
    if is_covered {
        return Ok(false);
    }
    cover(start, &[data_dir]).map_err(|error| match error {
        LaunchError::Mount { cause, .. } => LaunchError::Hide(cause),
        error => error,
    })?;
    let is_named = start.invocation.named().is_some_and(|named| {
        let binary = File::options().read(true).custom_flags(libc::O_PATH).open(&start.plan.binary);
        binary.is_ok_and(|binary| mount_back(named, &binary).is_ok())
    });
    // Make it read-only, because anything written there would be lost.
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(none(), data_dir, none(), flags, none()).map_err(|e| LaunchError::ReadOnly(e.into()))?;
    Ok(is_named)
}

/// Makes all mounts read-only, except the working directory and the paths that Landlock rules make writable. This is
/// needed because Landlock cannot restrict changes to a file's mode, owner or times. The process must have its own
/// mount namespace. Returns false if this is not possible.
pub(crate) fn close(start: &Start<'_>) -> Result<bool, LaunchError> {
    let Some(landlock) = &start.plan.confinement.landlock else { return Ok(false) };
    // The working directory becomes a separate mount and must be re-entered.
    let here = unistd::getcwd().map_err(|e| LaunchError::ReadOnly(e.into()))?;
    let rules = landlock.paths.iter().filter(|rule| rule.modes.write || rule.modes.create);
    let rules = rules.map(|rule| Path::new(&rule.path)).filter(|path| path.is_absolute());
    let temporary = landlock.groups.contains(&Group::Tmp).then_some(Path::new("/tmp"));
    // A missing path is reported by the step that opens it.
    let volumes = start.plan.volumes.iter().map(|volume| Path::new(&volume.path)).filter(|path| path.is_absolute());
    let open = rules.chain(temporary).chain(volumes).chain([here.as_path()]);
    let open: Vec<&Path> = open.filter(|path| path.exists()).collect();
    let failed = |e: Errno| LaunchError::ReadOnly(e.into());
    // These copies keep their flags, including any that are read-only on the host. A program also writes to its own
    // files in /proc.
    let copies: nix::Result<Vec<_>> =
        open.into_iter().chain([Path::new("/proc")]).map(|path| Ok((path, copy(path)?))).collect();
    let copies = copies.map_err(failed)?;
    if set_read_only(Path::new("/")).is_err() {
        return Ok(false);
    }
    for (path, copy) in &copies {
        put(copy, path).map_err(failed)?;
    }
    unistd::chdir(&here).map_err(failed)?;
    Ok(true)
}

/// Clones the mount tree at a path; see open_tree(2).
fn copy(path: &Path) -> nix::Result<OwnedFd> {
    const AT_RECURSIVE: libc::c_uint = 0x8000;
    const FLAGS: libc::c_uint = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | AT_RECURSIVE;
    let path = c_path(path)?;
    // SAFETY: the path outlives the call, and nothing else owns the returned file descriptor.
    unsafe {
        let opened = Errno::result(libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), FLAGS))?;
        Ok(OwnedFd::from_raw_fd(i32::try_from(opened).expect("descriptors are small")))
    }
}

/// Attaches a cloned mount tree at a path; see move_mount(2).
fn put(copy: &OwnedFd, path: &Path) -> nix::Result<()> {
    let path = c_path(path)?;
    let (copy, flags) = (copy.as_raw_fd(), libc::MOVE_MOUNT_F_EMPTY_PATH);
    // SAFETY: both paths outlive the call.
    let moved =
        unsafe { libc::syscall(libc::SYS_move_mount, copy, c"".as_ptr(), libc::AT_FDCWD, path.as_ptr(), flags) };
    Errno::result(moved).map(drop)
}

fn c_path(path: &Path) -> nix::Result<CString> {
    CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno::EINVAL)
}

/// Hides these directories. Anything that the start needs under them, for example if the data directory is in `/tmp`,
/// is held open and mounted back at its original path.
fn cover(start: &Start<'_>, covered: &[&Path]) -> Result<(), LaunchError> {
    let (work_dir, binary) = (&start.plan.work_dir, &start.plan.binary);
    let failed = |path: &Path, cause: Cause| LaunchError::KeepInReach { path: path.to_owned(), cause };
    let hold = |path: &Path| File::options().read(true).custom_flags(libc::O_PATH).open(path);
    // Use the current directory, regardless of what its path resolves to now.
    let here = unistd::getcwd().map_err(|e| failed(work_dir, e.into()))?;
    let mut kept = vec![(here.clone(), hold(Path::new(".")).map_err(|e| failed(work_dir, e.into()))?)];
    // A missing binary is reported by the step that opens it. A binary in the working directory is mounted back with
    // it.
    if let Ok(path) = fs::canonicalize(binary)
        && !path.starts_with(&here)
    {
        let file = hold(&path).map_err(|e| failed(binary, e.into()))?;
        kept.push((path, file));
    }
    kept.retain(|(path, _)| covered.iter().any(|covered| path.starts_with(covered)));
    for at in covered {
        // The directory may not exist, as in minimal containers.
        if !at.is_dir() {
            continue;
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mode = if COVERED.iter().any(|open| at == &Path::new(open)) { "mode=1777" } else { "mode=0711" };
        let result = mount(Some("tmpfs"), *at, Some("tmpfs"), flags, Some(mode));
        result.map_err(|e| LaunchError::Mount { what: "an empty `tmpfs`", at: at.into(), cause: e.into() })?;
    }
    for (path, file) in &kept {
        mount_back(path, file).map_err(|cause| failed(path, cause))?;
    }
    // Re-enter the working directory through its new mount, because the old one has no path.
    unistd::chdir(work_dir).map_err(|e| WorkDirError::Enter { path: work_dir.clone(), cause: e.into() }.into())
}

/// Bind-mounts `file` on `path`.
fn mount_back(path: &Path, file: &File) -> Result<(), Cause> {
    let is_dir = file.metadata()?.is_dir();
    let folder = if is_dir { Some(path) } else { path.parent() };
    if let Some(folder) = folder {
        DirBuilder::new().recursive(true).mode(0o755).create(folder)?;
    }
    if !is_dir && !path.exists() {
        File::options().create(true).truncate(false).write(true).open(path)?;
    }
    let open = format!("/proc/self/fd/{}", file.as_raw_fd());
    // Include submounts, such as a disk for the program's data.
    Ok(mount(Some(open.as_str()), path, none(), MsFlags::MS_BIND | MsFlags::MS_REC, none())?)
}

fn none() -> Option<&'static str> {
    None
}
