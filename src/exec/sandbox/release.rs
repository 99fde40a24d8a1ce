//! Gives a program its release directory. Shell.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use narun_core::plan::LaunchPlan;
use narun_core::release::{BUILD_CACHE, GivenRelease};
use narun_folders::beneath::{Entry, Folder};
use narun_folders::release::make_copy;

use crate::launch::LaunchError;
use crate::program;
use crate::sandbox::mount_tree::MountTree;
use crate::sandbox::root::runner;

/// Opens the unpacked release, to keep it accessible when the data directory is hidden.
pub(super) fn open(plan: &LaunchPlan) -> Option<(PathBuf, Entry)> {
    let path = std::fs::canonicalize(&plan.release.as_ref()?.folder).ok()?;
    let entry = Folder::open(&path).and_then(|folder| folder.as_entry()).ok()?;
    Some((path, entry))
}

/// Mounts the release read-only, because root could otherwise change files that other releases share. The process must
/// have its own mount namespace.
pub(crate) fn protect(plan: &LaunchPlan) -> Result<(), LaunchError> {
    let Some((at, folder)) = open(plan) else { return Ok(()) };
    let mounted = MountTree::of(&folder).and_then(|tree| tree.make_read_only().and_then(|()| tree.attach(&folder)));
    mounted.map_err(|errno| LaunchError::Mount { what: "a read-only view", at, cause: errno.into() })
}

/// Makes the writable copy of the plan's release, if it needs one. Returns the plan with the release's variables and
/// the path of its program, or `None` if the plan has neither a release nor an image and is already complete. Must be
/// called as the program's user, in the working directory.
pub(crate) fn enter(plan: &LaunchPlan) -> Result<Option<LaunchPlan>, LaunchError> {
    if plan.release.is_none() && plan.root.is_none() {
        return Ok(None);
    }
    if let Some(release) = plan.release.as_ref().filter(|_| plan.check.is_none()) {
        prepare(release, plan).map_err(|error| LaunchError::CopyRelease(error.into()))?;
    }
    let mut plan = plan.clone();
    if let Some(release) = plan.release.as_mut().filter(|_| plan.check.as_ref().is_some_and(|it| it.probe.is_none())) {
        // A start check makes no copy.
        release.is_writable = false;
    }
    plan.tell_release();
    if plan.probe().is_none() && plan.instead.is_empty() {
        let name = if runner::is_used(&plan) { runner::words()[0] } else { plan.called.as_deref().unwrap_or_default() };
        plan.binary = program::locate(&plan, name)?;
        plan.called = Some(plan.binary.to_string_lossy().into_owned());
    }
    Ok(Some(plan))
}

fn prepare(release: &GivenRelease, plan: &LaunchPlan) -> io::Result<()> {
    if release.is_writable {
        let (from, work_dir) = (Folder::open(&release.folder)?, Folder::open(Path::new("."))?);
        make_copy(&from, &work_dir, release.directory(&plan.work_dir).file_name().unwrap_or_default(), plan.slot)?;
    }
    if release.is_build {
        // Marks the cache as used. If this fails, the cache is removed earlier.
        let _ = std::fs::File::open(BUILD_CACHE).and_then(|cache| cache.set_modified(SystemTime::now()));
    }
    Ok(())
}
