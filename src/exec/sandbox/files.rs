//! Places shared files and secrets where an instance expects them. Shell.
//!
//! Files with a relative path are copied into the working directory. For an absolute path, a copy next to the working
//! directory is mounted there ([`mount_points`](super::mount_points)). The working directory outlives restarts and may
//! contain hostile symlinks, so [`Folder`] follows none. Two runs of one instance use different [`slots`].
//!
//! Secrets are mounted from memory ([`Memory`]). In the working directory their mount point is an empty file, so no
//! value reaches the disk.
//!
//! Each file of a shared directory has the modification time for its own content, so an update leaves unchanged files
//! alone.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use narun_core::ids::{BlobHash, SecretName};
use narun_core::plan::{GivenFile, Identity, LaunchPlan, Refresh, given_dir};
use narun_core::reason;
use narun_core::root::WORK_DIR;
use narun_folders::archive::{self, Item};
use narun_folders::beneath::{Entry, Folder, Owner};
use narun_folders::copy::{self, Marks};
use narun_folders::managed_dir::{ManagedDir, Stored};
use narun_folders::remove::remove;
use narun_sys::cause::why;

use super::memory::{Memory, MountedSecrets};
use super::slots::{self, Slot, Slots};

/// The directory in a check's working directory that replaces the one next to an instance's.
const OF_CHECK: &str = ".given";

/// The default permissions of regular and executable files.
const MODES: (u32, u32) = (0o444, 0o555);

/// The largest content that a check copies, in bytes.
const CHECKED_LEN_MAX: u64 = 64 << 20;

/// Why files could not be placed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FilesError {
    #[error("cannot place {}: {cause}", reason::shared_file(path.display()))]
    Place { path: PathBuf, cause: String },
    #[error("cannot place shared files without waiting for the disk")]
    NotAtHand,
    #[error(
        "cannot mount on `{}`: the path does not exist on this host\nhint: create an empty file or directory there \
         once, or use a path without a leading `/`, which is placed in the working directory",
        .0.display()
    )]
    NothingThere(PathBuf),
    #[error("cannot mount on `{}`: one of source and mount point is a file and the other a directory", .0.display())]
    OtherKind(PathBuf),
    #[error("cannot mount on `{}`: the mount would cover narun's data directory or processes in `/proc`", .0.display())]
    Reserved(PathBuf),
    #[error(
        "cannot mount a shared file on `{}`: the node must run as root\nhint: a path without a leading `/` is placed in the working \
         directory",
        .0.display()
    )]
    OnlyRoot(PathBuf),
    #[error(
        "cannot place the secret for `{}` in memory: the node must run as root\nhint: use `valueFromSecret` to put it in the \
         environment, or add `namespaces: [mount]`",
        .0.display()
    )]
    OnlyRootHasMemory(PathBuf),
    #[error("cannot change the owner of {} to `{owner}`: the node must run as root", reason::shared_file(path.display()))]
    OnlyRootGives { path: PathBuf, owner: String },
    #[error("cannot place {}: the node sent no value", reason::secret(.0))]
    NoValue(SecretName),
}

/// What to mount.
#[derive(Default)]
pub(crate) struct ToMount {
    pub(crate) outside: Vec<Outside>,
    /// The files and directories of slot 1, to be mounted last and with the secrets that are mounted in them.
    pub(crate) views: Vec<Outside>,
    /// Holds the secrets, and must be unmounted afterwards.
    pub(crate) memory: Option<Memory>,
}

/// A file or directory to mount.
pub(crate) struct Outside {
    /// The mount point.
    pub(crate) path: PathBuf,
    /// The opened mount point, if it is in the working directory.
    pub(crate) place: Option<Entry>,
    /// The opened source. Its path may be hidden by other mounts.
    pub(crate) file: Entry,
    /// Whether its permissions allow anyone to write to it.
    pub(crate) is_writable: bool,
}

/// Places a plan's files. Must be called in the working directory, as the owner of the data directory.
/// `can_mount` says that the process has a mount namespace for them; without one, every run uses slot 0.
pub(crate) fn place(
    plan: &LaunchPlan,
    user: Option<&Identity>,
    may_wait: bool,
    can_mount: bool,
) -> Result<ToMount, FilesError> {
    let beside = if plan.check.is_some() { plan.work_dir.join(OF_CHECK) } else { given_dir(&plan.work_dir) };
    let was_given = fs::symlink_metadata(&beside).is_ok();
    // The working directory has the files of the run in slot 0.
    let is_beside_first = plan.slot != 0 && plan.overlaps;
    if plan.files.is_empty() && (!was_given || is_beside_first) {
        return Ok(ToMount::default());
    }
    if !may_wait {
        return Err(FilesError::NotAtHand);
    }
    let Grounds { slots, mut files } = Grounds::open(plan, &beside, |_| plan.slot != 0 && can_mount)?;
    let Slot { inside, outside } = &slots.own;
    if plan.files.is_empty() && !plan.overlaps {
        slots.take_over(plan).map_err(failed(&beside))?;
        remove(&beside).map_err(failed(&beside))?;
        return Ok(ToMount::default());
    }
    let has_secrets = plan.files.iter().any(|given| given.secret.is_some());
    let in_memory = has_secrets && plan.check.is_none();
    let memory = in_memory.then(|| Memory::mount(&beside)).transpose().map_err(failed(&beside))?;
    let user = user.map(|user| (user.uid, user.gid));
    let (mut to_mount, mut views, tops) = (Vec::new(), Vec::new(), inside.wanted_tops());
    // Sort directories before their contents.
    files.sort_by_key(|(given, ..)| &given.path);
    for (number, (given, place, items)) in files.into_iter().enumerate() {
        let path = Path::new(&given.path);
        let owner = given.owner_ids.or(user);
        let is_outside = path.is_absolute();
        // In slot 1, whatever is not inside another mount has its mount point in the working directory.
        let points = slots.mount_points().filter(|_| tops.iter().any(|top| top == path));
        let point = points.map(|points| points.mount_point(path, given.is_folder, owner));
        let mut point = point.transpose().map_err(failed(path))?;
        let file = match (&given.secret, &memory) {
            (None, _) => {
                let managed = if is_outside { outside } else { inside };
                let placed = put(given, managed, &place, &items, owner, plan.check.is_some());
                placed.map_err(|error| match (&given.owner, error.kind()) {
                    // chown failed.
                    (Some(owner), io::ErrorKind::InvalidInput | io::ErrorKind::PermissionDenied) => {
                        FilesError::OnlyRootGives { path: path.to_owned(), owner: owner.clone() }
                    }
                    _ => failed(path)(error),
                })?;
                if point.is_some() {
                    let file = inside.entry(path).map_err(failed(path))?;
                    views.push(Outside { path: path.to_owned(), place: point.take(), file, is_writable: true });
                }
                if !is_outside {
                    continue;
                }
                outside.entry(&place).map_err(failed(path))?
            }
            (Some(secret), Some(memory)) => {
                let value = plan.value_of(secret).ok_or_else(|| FilesError::NoValue(secret.clone()))?;
                memory.write(&number.to_string(), value, given.mode, owner).map_err(failed(path))?
            }
            // A check gets no values; an empty file shows whether it could be mounted.
            (Some(_), None) => outside.mark(&place, owner).map_err(failed(path))?,
        };
        let mark = (!is_outside).then(|| point.map_or_else(|| inside.mark(&place, owner), Ok));
        to_mount.push(Outside {
            path: path.to_owned(),
            place: mark.transpose().map_err(failed(path))?,
            file,
            is_writable: given.secret.is_none()
                && !given.is_read_only
                && given.mode.is_some_and(|mode| mode & 0o222 != 0),
        });
    }
    memory.as_ref().map_or(Ok(()), Memory::close).map_err(failed(&plan.work_dir))?;
    slots.finish().and_then(|()| slots.take_over(plan)).map_err(failed(&beside))?;
    Ok(ToMount { outside: to_mount, views, memory })
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> FilesError + use<> {
    let path = path.to_owned();
    move |error| FilesError::Place { path, cause: why(&error) }
}

/// Where the files of a plan are placed.
struct Grounds<'a> {
    slots: Slots,
    /// Each file with its destination and, for a directory, the entries of its archive.
    files: Vec<(&'a GivenFile, PathBuf, Vec<Item>)>,
}

impl<'a> Grounds<'a> {
    /// Opens the directories and removes obsolete files. `is_second` decides whether the run uses slot 1.
    fn open(plan: &'a LaunchPlan, beside: &Path, is_second: impl FnOnce(&Folder) -> bool) -> Result<Self, FilesError> {
        let work_dir = Folder::open(Path::new(".")).map_err(failed(&plan.work_dir))?;
        let lists = match beside.starts_with(&plan.work_dir) {
            true => work_dir.enter(OF_CHECK.as_ref(), None),
            false => DirBuilder::new().recursive(true).mode(0o700).create(beside).and_then(|()| Folder::open(beside)),
        };
        let lists = lists.map_err(failed(beside))?;
        let is_second = is_second(&lists);
        let mut slots = Slots::open(plan, work_dir, lists, is_second).map_err(failed(beside))?;
        let mut files = Vec::new();
        for given in &plan.files {
            let path = Path::new(&given.path);
            let is_outside = path.is_absolute();
            let place =
                if is_outside { PathBuf::from(BlobHash::of(given.path.as_bytes()).short()) } else { path.to_owned() };
            // During a check, the content may still be on its way to this node.
            let is_here = plan.check.is_none() || plan.refresh().is_some() || given.content.exists();
            let items = match given.is_folder && is_here {
                true => File::open(&given.content).and_then(archive::items).map_err(failed(path))?,
                false => Vec::new(),
            };
            if is_outside { &mut slots.own.outside } else { &mut slots.own.inside }.expect(&place, &items);
            files.push((given, place, items));
        }
        slots.clear(plan).map_err(failed(&plan.work_dir))?;
        Ok(Self { slots, files })
    }
}

/// Updates a running program's files from a new plan. Has the same requirements as [`place`].
///
/// Files in the working directory are replaced. Files mounted elsewhere are overwritten in place, because a mount stays
/// attached to its inode.
pub(crate) fn refresh(plan: &LaunchPlan, user: Option<&Identity>, refresh: Refresh) -> Result<(), FilesError> {
    let beside = given_dir(&plan.work_dir);
    // A run that could not mount has removed slot 1.
    let Grounds { slots, files } = Grounds::open(plan, &beside, |lists| plan.slot != 0 && slots::has_second(lists))?;
    let Slot { inside, outside } = &slots.own;
    let user = user.map(|user| (user.uid, user.gid));
    for (given, place, items) in files.iter().filter(|(given, ..)| given.secret.is_none()) {
        let path = Path::new(&given.path);
        let owner = given.owner_ids.or(user);
        let placed = match (path.is_absolute(), given.is_folder) {
            (true, false) => outside.entry(place).and_then(|copy| overwrite(given, &copy, owner)),
            (true, true) => put(given, outside, place, items, owner, false),
            (false, _) => put(given, inside, place, items, owner, false),
        };
        placed.map_err(failed(path))?;
    }
    slots.finish().map_err(failed(&beside))?;
    let secrets: Vec<_> = plan.files.iter().filter_map(|given| Some((given, given.secret.as_ref()?))).collect();
    // The path without links: the administrator may have chosen a data directory behind another user's link.
    let work_dir = if plan.root.is_some() { Ok(WORK_DIR.into()) } else { std::env::current_dir() };
    let work_dir = work_dir.map_err(failed(&plan.work_dir))?;
    let (Some((first, _)), Some(pid)) = (secrets.first(), refresh.pid) else { return Ok(()) };
    let mounted = MountedSecrets::enter(pid).map_err(failed(Path::new(&first.path)))?;
    for (given, secret) in secrets {
        let value = plan.value_of(secret).ok_or_else(|| FilesError::NoValue(secret.clone()))?;
        let path = work_dir.join(&given.path);
        mounted.overwrite(&path, value, given.mode, given.owner_ids.or(user)).map_err(failed(&path))?;
    }
    Ok(())
}

/// Writes new content to a file that is mounted elsewhere.
fn overwrite(given: &GivenFile, copy: &Entry, owner: Owner) -> io::Result<()> {
    let (hash, marks) = marks_of(given, owner)?;
    copy::overwrite(&given.content, &hash, given.is_executable, copy, &marks)
}

pub(super) fn marks_of(given: &GivenFile, owner: Owner) -> io::Result<([u8; 32], Marks)> {
    let hash = given.content.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse::<BlobHash>().ok());
    let BlobHash(hash) = hash.ok_or_else(|| io::Error::other("the launch plan has no content hash for it"))?;
    // An executable file can be executed by everyone who may read it.
    let modes = given.mode.map_or(MODES, |mode| (mode, mode | (mode & 0o444) >> 2));
    Ok((hash, Marks { owner, modes, time: time_of(given, &hash) }))
}

fn put(
    given: &GivenFile,
    managed: &ManagedDir,
    place: &Path,
    items: &[Item],
    owner: Owner,
    is_check: bool,
) -> io::Result<()> {
    let (hash, marks) = marks_of(given, owner)?;
    if is_check && !is_small(&given.content) {
        return match given.is_folder {
            true => managed.folder(place, Stored { path: &given.content, hash: &[0; 32] }, &[], &marks),
            false => managed.mark(place, owner).map(drop),
        };
    }
    let stored = Stored { path: &given.content, hash: &hash };
    match given.is_folder {
        true => managed.folder(place, stored, items, &marks),
        false => managed.file(place, stored, given.is_executable, &marks),
    }
}

fn is_small(content: &Path) -> bool {
    fs::metadata(content).is_ok_and(|content| content.len() <= CHECKED_LEN_MAX)
}

/// A copy's modification time. The seconds show users when the content was stored, and the nanoseconds come from its
/// hash, so that the copy can be recognized later.
fn time_of(given: &GivenFile, hash: &[u8; 32]) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::new(given.at.0 / 1_000, copy::digits_of(hash))
}
