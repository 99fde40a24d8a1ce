//! Mounts an instance's files, secrets and volumes at the paths that its specification names. Shell.
//!
//! A mount point may be inside an earlier mount, whose content the program controls, so it is opened without following
//! the program's links. Later launch steps resolve narun's own paths as root, so no mount may cover those.

use std::io;
use std::path::Path;

use nix::sched::CloneFlags;

use narun_folders::beneath::resolve::{IfMissing, Links, Resolved, resolve};
use narun_folders::beneath::{FileId, Folder};
use narun_sys::cause::why;

use super::files::{FilesError, Outside, ToMount};
use super::memory::Memory;
use super::mount_tree::MountTree;
use super::mounts::is_covered;
use crate::launch::Start;

/// Mounts the files and volumes that have relative paths. This must precede mounts that hide the working directory.
pub(crate) fn mount_inside(given: &ToMount) -> Result<(), FilesError> {
    for Outside { path, place, file, is_writable } in &given.outside {
        if let Some(place) = place {
            let mount = || {
                let tree = MountTree::of(file)?;
                // The modes of a secret protect it.
                if !is_writable && file.metadata().is_dir() {
                    tree.make_read_only()?;
                }
                tree.attach(place)
            };
            mount().map_err(|e| failed(path, &e.into()))?;
        }
    }
    for Outside { path, place, file, .. } in &given.views {
        if let Some(place) = place {
            MountTree::with_submounts(file).and_then(|tree| tree.attach(place)).map_err(|e| failed(path, &e.into()))?;
        }
    }
    Ok(())
}

/// Mounts the files and volumes that have absolute paths. Returns the directories that the program controls.
pub(crate) fn mount_outside(start: &Start<'_>, given: ToMount) -> Result<Vec<FileId>, FilesError> {
    let ToMount { outside, views, memory } = given;
    let failed_here = |error: io::Error| failed(&start.plan.work_dir, &error);
    let work_dir = Folder::open(Path::new(".")).and_then(|folder| folder.as_entry()).map_err(failed_here)?.id();
    let controlled: Vec<FileId> = outside.iter().chain(&views).map(|one| one.file.id()).chain([work_dir]).collect();
    let mut reserved = None;
    for one in outside.iter().filter(|one| one.place.is_none()) {
        let target = mount_point(start, one, &controlled)?;
        if reserved.get_or_insert_with(|| Reserved::of(start, work_dir)).contains(&target) {
            return Err(FilesError::Reserved(one.path.clone()));
        }
        let mount = || {
            let tree = MountTree::with_submounts(&one.file)?;
            if !one.is_writable {
                tree.make_read_only()?;
            }
            tree.attach(&target.entry)
        };
        mount().map_err(|e| failed(&one.path, &e.into()))?;
    }
    // Unmount before other mounts hide the mount point.
    memory.map_or(Ok(()), Memory::leave).map_err(failed_here)?;
    Ok(controlled)
}

/// Opens a mount point. It is created only in a private file system, where it is invisible to others.
fn mount_point(start: &Start<'_>, one: &Outside, controlled: &[FileId]) -> Result<Resolved, FilesError> {
    let Outside { path, file, .. } = one;
    let is_folder = file.metadata().is_dir();
    let is_private = start.spaces.contains(CloneFlags::CLONE_NEWNS) && is_covered(start.plan, path);
    let if_missing = match (is_private, is_folder) {
        (false, _) => IfMissing::Fail,
        (true, false) => IfMissing::CreateFile,
        (true, true) => IfMissing::CreateFolder,
    };
    match resolve(path, Links::OfHost { controlled }, if_missing) {
        Ok(target) if target.entry.metadata().is_dir() == is_folder => Ok(target),
        Ok(_) => Err(FilesError::OtherKind(path.clone())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(FilesError::NothingThere(path.clone())),
        Err(error) => Err(failed(path, &error)),
    }
}

/// The files that no mount may cover.
struct Reserved {
    /// Everything on the paths to the data directory, the working directory and a deployed binary.
    on_own_paths: Vec<FileId>,
    data_dir: Option<FileId>,
    work_dir: FileId,
}

impl Reserved {
    fn of(start: &Start<'_>, work_dir: FileId) -> Self {
        let open = |path: &Path| resolve(path, Links::All, IfMissing::Fail).ok();
        let data_dir = open(start.data_dir);
        let data_dir_id = data_dir.as_ref().map(|found| found.entry.id());
        let binary = Some(&start.plan.binary).filter(|_| !start.plan.is_of_host());
        let own = data_dir.into_iter().chain(open(&start.plan.work_dir)).chain(binary.and_then(|path| open(path)));
        Self { on_own_paths: own.flat_map(|found| found.visited).collect(), data_dir: data_dir_id, work_dir }
    }

    fn contains(&self, target: &Resolved) -> bool {
        let is_below = |id: FileId| target.ancestors.contains(&id);
        // Files such as `/proc/cpuinfo` may be covered, but not `/proc` itself or the files of a process.
        let is_of_process = target.path.strip_prefix("/proc").is_ok_and(|rest| {
            rest.iter().next().is_none_or(|first| first.as_encoded_bytes().iter().all(u8::is_ascii_digit))
        });
        is_of_process
            || self.on_own_paths.contains(&target.entry.id())
            || (self.data_dir.is_some_and(is_below) && !is_below(self.work_dir))
    }
}

fn failed(path: &Path, error: &io::Error) -> FilesError {
    FilesError::Place { path: path.to_owned(), cause: why(error) }
}
