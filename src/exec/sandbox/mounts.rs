//! An instance's private mounts (mount_namespaces(7)). Mounts propagate neither from the host nor to it. Shell.
//!
//! With `namespaces: [mount]`, empty file systems hide the directories that all programs on a host share. They are in
//! memory, which counts against the instance's limit. With `[pid]`, `/proc` shows only the instance's processes, and
//! with `[ipc]`, `/dev/mqueue` shows only its queues.
//!
//! The data directory is hidden in the same way from every instance whose user could read it. The instance sees only
//! its working directory and its binary there. A mount namespace that is created only for this purpose still receives
//! the host's mounts.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd;

use narun_core::confinement::Group;
use narun_core::layout::Layout;
use narun_core::plan::{GivenFile, LaunchPlan};
use narun_folders::beneath::resolve::{IfMissing, Links, Resolved, resolve};
use narun_folders::beneath::{Entry, FileId, Folder};
use narun_sys::cause::Cause;

use crate::launch::{LaunchError, Start};
use crate::sandbox::cgroupfs::set_read_only;
use crate::sandbox::files::FilesError;
use crate::sandbox::mount_tree::MountTree;
use crate::sandbox::work_dir::WorkDirError;
use crate::systemd;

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

/// Creates a mount namespace if files or volumes must be mounted. Returns false if there is none; volumes and slot 1
/// can work without it. Must be called before they are opened, because the kernel cannot bind-mount files opened in
/// another mount namespace.
pub(crate) fn part_for_files(start: &Start<'_>) -> Result<bool, LaunchError> {
    let is_mounted = |file: &&GivenFile| file.secret.is_some() || file.path.starts_with('/');
    let file = start.plan.files.iter().find(is_mounted);
    let has_view = start.plan.slot != 0 && !start.plan.files.is_empty();
    if file.is_none() && start.plan.volumes.is_empty() && !has_view {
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
pub(super) fn keep_in() -> Result<(), LaunchError> {
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(none(), "/", none(), private, none()).map_err(|e| LaunchError::PrivateMounts(e.into()))
}

/// Whether a path is in one of the private file systems that a plan requests.
pub(super) fn is_covered(plan: &LaunchPlan, path: &Path) -> bool {
    plan.confinement.namespaces.mount && COVERED.iter().any(|at| path.starts_with(at))
}

/// The optional files in the file system that covers the data directory.
#[derive(Clone, Copy, Default)]
pub(crate) struct Provided {
    /// Whether the binary is accessible under its own name, for `ps` and `$0`.
    pub(crate) is_named: bool,
    /// Whether the notification socket is there.
    pub(crate) has_notify_socket: bool,
}

/// Hides the data directory. The process must have its own mount namespace. [`LaunchError::Hide`] means that nothing
/// was hidden; any other error leaves the directory partly hidden and fails the start.
pub(crate) fn hide(start: &Start<'_>) -> Result<Provided, LaunchError> {
    let data_dir = start.data_dir;
    // A private `/tmp` may already hide it.
    if is_covered(start.plan, data_dir) {
        // A best-effort start continues with the host's `/tmp`.
        let is_private = !start.plan.confinement.best_effort;
        return Ok(Provided { is_named: false, has_notify_socket: is_private && systemd::listen_privately(start) });
    }
    cover(start, &[data_dir]).map_err(|error| match error {
        LaunchError::Mount { cause, .. } => LaunchError::Hide(cause),
        error => error,
    })?;
    let is_named = start
        .invocation
        .named()
        .is_some_and(|named| open_binary(start.plan).is_some_and(|binary| mount_back(named, &binary.entry).is_ok()));
    let has_notify_socket = systemd::listen_privately(start);
    // Make it read-only, because anything written there would be lost.
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(none(), data_dir, none(), flags, none()).map_err(|e| LaunchError::ReadOnly(e.into()))?;
    Ok(Provided { is_named, has_notify_socket })
}

/// Makes all mounts read-only, except the working directory and the paths that Landlock rules make writable. This is
/// needed because Landlock cannot restrict changes to a file's mode, owner or times. The process must have its own
/// mount namespace. Returns false if this is not possible. `controlled` lists the directories that the program
/// controls.
pub(crate) fn close(start: &Start<'_>, controlled: &[FileId]) -> Result<bool, LaunchError> {
    let Some(landlock) = &start.plan.confinement.landlock else { return Ok(false) };
    // The working directory becomes a separate mount and must be re-entered.
    let here = unistd::getcwd().map_err(|e| LaunchError::ReadOnly(e.into()))?;
    let rules = landlock.paths.iter().filter(|rule| rule.modes.write || rule.modes.create);
    let rules = rules.map(|rule| Path::new(&rule.path)).filter(|path| path.is_absolute());
    let temporary = landlock.groups.contains(&Group::Tmp).then_some(Path::new("/tmp"));
    let volumes = start.plan.volumes.iter().map(|volume| Path::new(&volume.path)).filter(|path| path.is_absolute());
    // A program also writes to its own files in /proc.
    let writable = rules.chain(temporary).chain(volumes).chain([here.as_path(), Path::new("/proc")]);
    // A missing path is reported by the step that opens it. The target of a program's link stays read-only.
    let writable = writable.filter_map(|path| resolve(path, Links::OfHost { controlled }, IfMissing::Fail).ok());
    let failed = |e: Errno| LaunchError::ReadOnly(e.into());
    // These copies keep their flags, including any that are read-only on the host.
    let copies: nix::Result<Vec<_>> =
        writable.map(|found| Ok((MountTree::with_submounts(&found.entry)?, found.entry))).collect();
    let copies = copies.map_err(failed)?;
    if set_read_only(Path::new("/")).is_err() {
        return Ok(false);
    }
    for (copy, target) in copies {
        copy.attach(&target).map_err(failed)?;
    }
    unistd::chdir(&here).map_err(failed)?;
    Ok(true)
}

/// Hides these directories. Anything that the start needs under them, for example if the data directory is in `/tmp`,
/// is held open and mounted back at its original path.
fn cover(start: &Start<'_>, covered: &[&Path]) -> Result<(), LaunchError> {
    let work_dir = &start.plan.work_dir;
    let failed = |path: &Path, cause: Cause| LaunchError::KeepInReach { path: path.to_owned(), cause };
    // Use the current directory, regardless of what its path resolves to now.
    let here = unistd::getcwd().map_err(|e| failed(work_dir, e.into()))?;
    let entry = Folder::open(Path::new(".")).and_then(|folder| folder.as_entry());
    // A missing binary is reported by the step that opens it. A binary in the working directory is mounted back with
    // it.
    let binary = open_binary(start.plan).filter(|binary| !binary.path.starts_with(&here));
    let mut kept = vec![(here, entry.map_err(|e| failed(work_dir, e.into()))?)];
    kept.extend(binary.map(|binary| (binary.path, binary.entry)));
    kept.extend(super::release::open(start.plan));
    if start.plan.may_deploy {
        let steps = Layout::new(start.data_dir).steps();
        let found = resolve(&steps, Links::All, IfMissing::Fail).map_err(|e| failed(&steps, e.into()))?;
        kept.push((found.path, found.entry));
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
        mount_back(path, file).map_err(|e| failed(path, e.into()))?;
    }
    // Re-enter the working directory through its new mount, because the old one has no path.
    unistd::chdir(work_dir).map_err(|e| WorkDirError::Enter { path: work_dir.clone(), cause: e.into() }.into())
}

/// Opens the program, to keep it accessible. The path of a host program may contain a link to a hidden file, which must
/// stay hidden.
fn open_binary(plan: &LaunchPlan) -> Option<Resolved> {
    let links = if plan.is_of_host() { Links::OfHost { controlled: &[] } } else { Links::All };
    let found = resolve(&plan.binary, links, IfMissing::Fail).ok()?;
    let metadata = found.entry.metadata();
    (metadata.is_file() && (!plan.is_of_host() || metadata.mode() & 0o111 != 0)).then_some(found)
}

/// Bind-mounts `file` on `path`, which is created in an empty file system.
fn mount_back(path: &Path, file: &Entry) -> io::Result<()> {
    let if_missing = if file.metadata().is_dir() { IfMissing::CreateFolder } else { IfMissing::CreateFile };
    let target = resolve(path, Links::OfHost { controlled: &[] }, if_missing)?;
    // Include submounts, such as a disk for the program's data.
    Ok(MountTree::with_submounts(file)?.attach(&target.entry)?)
}

fn none() -> Option<&'static str> {
    None
}
