//! Replaces the root of an instance's mount namespace with its container image (pivot_root(2)). Shell.
//!
//! The image's content is untrusted, and its links may lead anywhere. Everything that the instance gets from the host
//! is therefore cloned first, as detached mounts. Paths in the image are resolved only after the host's mounts are
//! gone, and without following the links in `/proc`, which could lead back to the host through the keeper's file
//! descriptors.

mod fill;
pub(crate) mod kernel;
mod overlay;
pub(crate) mod runner;
mod system;

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd;

use narun_core::network::resolver::Dns;
use narun_core::plan::LaunchPlan;
use narun_core::root::{GivenRoot, MountSource, OWN_DIR, STEPS_DIR, WORK_DIR};
use narun_folders::beneath::resolve::{IfMissing, Links, Resolved, resolve};
use narun_folders::beneath::{Entry, Folder};
use narun_sys::cause::why;

use super::files::ToMount;
use super::memory::Memory;
use super::mount_tree::MountTree;
use super::mounts::Provided;
use crate::launch::Start;
use crate::systemd;

pub(crate) use fill::fill;
pub(crate) use overlay::{Overlay, Scratch, discard_in_background, keep_layer, sweep};

/// Why a program cannot run in its image.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RootError {
    #[error("cannot run an image: this node cannot create a mount namespace and a PID namespace")]
    NoNamespaces,
    #[error("cannot create the image's writable layer: {0}")]
    Upper(String),
    #[error(
        "cannot mount the image with overlayfs: {0}\nhint: the data directory must be on a local file system \
         such as ext4 or XFS, not on overlayfs or NFS"
    )]
    Overlay(String),
    #[error("cannot set the kernel parameter `{name}`: {cause}")]
    Parameter { name: String, cause: String },
    #[error("cannot set the limit `{name}`: {cause}\nhint: a limit above the node's own needs CAP_SYS_RESOURCE")]
    Limit { name: String, cause: String },
    #[error("cannot fill the volume at `{path}`: {cause}")]
    Fill { path: String, cause: String },
    #[error("cannot open `{}` on the host: {cause}", path.display())]
    Source { path: PathBuf, cause: String },
    #[error("cannot set the host name: {0}")]
    Hostname(String),
    #[error("cannot switch to the image's root: {0}")]
    Pivot(String),
    #[error("cannot provide `{}` in the image: {cause}", path.to_string_lossy().escape_debug())]
    Provide { path: PathBuf, cause: String },
}

fn not_provided<E: Into<io::Error>>(path: impl Into<PathBuf>) -> impl FnOnce(E) -> RootError {
    move |error| RootError::Provide { path: path.into(), cause: why(&error.into()) }
}

fn no_source<E: Into<io::Error>>(path: impl Into<PathBuf>) -> impl FnOnce(E) -> RootError {
    move |error| RootError::Source { path: path.into(), cause: why(&error.into()) }
}

/// A mount at a path in the image.
struct Planned {
    path: PathBuf,
    source: Source,
}

enum Source {
    Tree {
        tree: MountTree,
        is_folder: bool,
        /// Whether it becomes read-only once the mount points inside it exist.
        is_sealed: bool,
    },
    /// A `tmpfs` with this size limit, mode and further flags.
    Memory(Option<u64>, u32, MsFlags),
}

impl Planned {
    fn of(path: impl Into<PathBuf>, source: &Entry, is_sealed: bool) -> Result<Self, RootError> {
        let path = path.into();
        let tree = MountTree::with_submounts(source).map_err(not_provided(&path))?;
        Ok(Self { path, source: Source::Tree { tree, is_folder: source.metadata().is_dir(), is_sealed } })
    }

    /// A read-only view of one of narun's own files.
    fn read_only(path: impl Into<PathBuf>, source: &Path) -> Result<Self, RootError> {
        let found = resolve(source, Links::All, IfMissing::Fail).map_err(no_source(source))?;
        Self::of(path, &found.entry, true)
    }

    fn attach(&self) -> io::Result<()> {
        let is_folder = !matches!(self.source, Source::Tree { is_folder: false, .. });
        let target = create(&self.path, is_folder)?;
        if target.path == Path::new("/") || target.path.starts_with("/proc") {
            return Err(io::Error::other(format!("the image links it to `{}`", target.path.display())));
        }
        match &self.source {
            Source::Tree { tree, .. } => Ok(tree.attach(&target.entry)?),
            Source::Memory(len_max, mode, flags) => Ok(system::mount_memory(&target.path, *mode, *len_max, *flags)?),
        }
    }
}

/// Opens a path in the image, and creates it if it is missing.
fn create(path: &Path, is_folder: bool) -> io::Result<Resolved> {
    let found = resolve(path, Links::All, if is_folder { IfMissing::CreateFolder } else { IfMissing::CreateFile })?;
    match (found.entry.metadata().is_dir(), is_folder) {
        (true, false) => Err(io::Error::other("it is a directory there, but its source is a file")),
        (false, true) => Err(io::Error::other("it is a file there, but a directory is needed")),
        _ => Ok(found),
    }
}

/// Makes the image the root, with everything that the plan provides. Must be called in the working directory, and
/// returns in [`WORK_DIR`].
pub(crate) fn enter(start: &Start<'_>, overlay: &Overlay<'_>, given: ToMount) -> Result<Provided, RootError> {
    let root = overlay.root;
    let (own, mounts) = (own_mounts(start, overlay)?, mounts(start, root, given)?);
    let files = network_files(root);
    let named = unshare(CloneFlags::CLONE_NEWUTS).and_then(|()| unistd::sethostname(&root.hostname));
    named.map_err(|errno| RootError::Hostname(why(&errno.into())))?;

    let pivot = |result: nix::Result<()>| result.map_err(|errno| RootError::Pivot(why(&errno.into())));
    pivot(unistd::chdir(&overlay.path))?;
    system::mount_all(root)?;
    // This stacks the old root on the new one, from where it is detached.
    pivot(unistd::pivot_root(".", ".").and_then(|()| umount2(".", MntFlags::MNT_DETACH)))?;
    pivot(unistd::chdir("/"))?;

    for (name, content) in files {
        write_in_etc(name, &content).map_err(not_provided(Path::new("/etc").join(name)))?;
    }
    // Older versions of `df` and `mount` read this file. An image's own one is kept.
    let _ = std::os::unix::fs::symlink("/proc/mounts", "/etc/mtab");
    let attach = |planned: &Planned| planned.attach().map_err(not_provided(&planned.path));
    let seal = |planned: &Planned| match &planned.source {
        Source::Tree { tree, is_sealed: true, .. } => tree.make_read_only().map_err(not_provided(&planned.path)),
        _ => Ok(()),
    };
    // Other services share the release, so a link in the image must not lead to a mount point being created in it.
    own.iter().try_for_each(|planned| attach(planned).and_then(|()| seal(planned)))?;
    let has_notify_socket = systemd::listen_privately(&Start { data_dir: Path::new(OWN_DIR), ..*start });
    system::remount_read_only(Path::new(OWN_DIR)).map_err(not_provided(OWN_DIR))?;
    for path in &root.temporary {
        let is_folder = |found: &Resolved| found.entry.metadata().is_dir();
        let found = resolve(Path::new(path), Links::All, IfMissing::CreateFolder).ok().filter(is_folder);
        // A mount of its own stays writable when the root becomes read-only.
        if let Some(found) = found.filter(|_| root.is_read_only) {
            attach(&Planned::of(path, &found.entry, false)?)?;
        }
    }
    mounts.iter().try_for_each(attach)?;
    if let Some(directory) = start.plan.directory.as_ref().filter(|directory| directory.starts_with('/')) {
        create(Path::new(directory), true).map_err(not_provided(directory))?;
    }
    mounts.iter().try_for_each(seal)?;
    if root.is_read_only {
        system::remount_read_only(Path::new("/")).map_err(not_provided("/"))?;
    }
    unistd::chdir(WORK_DIR).map_err(not_provided(WORK_DIR))?;
    Ok(Provided { is_named: false, has_notify_socket })
}

/// The content of [`OWN_DIR`].
fn own_mounts(start: &Start<'_>, overlay: &Overlay<'_>) -> Result<Vec<Planned>, RootError> {
    let plan = start.plan;
    let work_dir = Folder::open(Path::new(".")).and_then(|here| here.as_entry()).map_err(no_source(&plan.work_dir))?;
    let mut own = vec![Planned::of(WORK_DIR, &work_dir, false)?];
    if let Some(release) = &plan.release {
        own.push(Planned::read_only(release.folder_in_root(), &release.folder)?);
    }
    if plan.may_deploy {
        own.push(Planned::read_only(STEPS_DIR, &narun_core::layout::Layout::new(start.data_dir).steps())?);
    }
    if runner::is_used(plan) {
        for (path, source) in runner::files(overlay.scratch).map_err(no_source(&plan.binary))? {
            own.push(Planned::read_only(path, &source)?);
        }
    }
    Ok(own)
}

/// The mounts at paths of the image, outer ones first.
fn mounts(start: &Start<'_>, root: &GivenRoot, given: ToMount) -> Result<Vec<Planned>, RootError> {
    let mut mounts = Vec::new();
    for (path, source) in start.network.iter().flat_map(|handle| handle.files()) {
        let found = resolve(&source, Links::All, IfMissing::Fail).map_err(no_source(&source))?;
        mounts.push(Planned::of(path, &found.entry, root.is_read_only)?);
    }
    for one in given.outside.iter().filter(|one| one.place.is_none()) {
        mounts.push(Planned::of(&one.path, &one.file, !one.is_writable)?);
    }
    let controlled: Vec<_> = given.outside.iter().map(|one| one.file.id()).collect();
    given.memory.map_or(Ok(()), Memory::leave).map_err(no_source(&start.plan.work_dir))?;
    for mount in &root.mounts {
        let of_host = |path: &Path, if_missing, is_read_only: bool| {
            let found =
                resolve(path, Links::OfHost { controlled: &controlled }, if_missing).map_err(no_source(path))?;
            let tree = MountTree::with_submounts(&found.entry).map_err(no_source(path))?;
            // Not even a mount point may be created in it.
            if is_read_only {
                tree.make_all_read_only().map_err(no_source(path))?;
            }
            Ok(Source::Tree { tree, is_folder: found.entry.metadata().is_dir(), is_sealed: false })
        };
        let source = match &mount.source {
            &MountSource::Memory { len_max, mode, is_inert } => {
                Source::Memory(len_max, mode.unwrap_or(0o1777), if is_inert { INERT } else { MsFlags::empty() })
            }
            MountSource::Host { path, is_read_only } => of_host(path.as_ref(), IfMissing::CreateFolder, *is_read_only)?,
            MountSource::Device(path) => of_host(path.as_ref(), IfMissing::Fail, false)?,
            // A check creates no volume.
            MountSource::External { .. } if start.plan.check.is_some() => {
                Source::Memory(None, 0o1777, MsFlags::empty())
            }
            MountSource::External { folder, is_read_only } => of_host(folder, IfMissing::Fail, *is_read_only)?,
        };
        mounts.push(Planned { path: PathBuf::from(&mount.path), source });
    }
    mounts.sort_by_key(|planned| planned.path.components().count());
    Ok(mounts)
}

/// The files in `/etc` that describe the host's network. An own network has other files, which are mounted over them.
fn network_files(GivenRoot { hostname, dns, .. }: &GivenRoot) -> [(&'static str, Vec<u8>); 3] {
    let mut hosts = fs::read("/etc/hosts").unwrap_or_else(|_| b"127.0.0.1\tlocalhost\n::1\tlocalhost".to_vec());
    hosts.extend(format!("\n127.0.0.1\t{hostname}\n").bytes());
    let mut resolver = fs::read("/etc/resolv.conf").unwrap_or_default();
    if *dns != Dns::default() {
        resolver = dns.over_host(&String::from_utf8_lossy(&resolver)).file().into_bytes();
    }
    [("hostname", format!("{hostname}\n").into_bytes()), ("hosts", hosts), ("resolv.conf", resolver)]
}

/// Replaces a file of the image, which may be a dangling link.
fn write_in_etc(name: &str, content: &[u8]) -> io::Result<()> {
    let etc = create(Path::new("/etc"), true)?.entry.into_folder()?;
    narun_folders::remove::remove_in(&etc, name.as_ref())?;
    let mut file = etc.create_file(name)?;
    file.write_all(content).and_then(|()| file.set_permissions(Permissions::from_mode(0o644)))
}

/// Changes to a directory of a plan. In an image, the path must not pass through a link in `/proc`.
pub(crate) fn change_directory(plan: &LaunchPlan, path: &str) -> nix::Result<()> {
    if plan.root.is_none() {
        return unistd::chdir(path);
    }
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
    let folder: OwnedFd = openat2(AT_FDCWD, path, how.resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS))?;
    unistd::fchdir(folder)
}

/// The flags of file systems that hold no programs or devices.
const INERT: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);
