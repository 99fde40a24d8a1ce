//! Stacks an image's layers under a writable layer that lasts for one run. Shell.
//!
//! The writable layer counts against the quota of the working directory, `diskMB`.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::CloneFlags;
use nix::unistd;
use parking_lot::Mutex;

use narun_core::ids::RunId;
use narun_core::plan::LaunchPlan;
use narun_core::root::GivenRoot;
use narun_folders::beneath::Folder;
use narun_folders::former::FormerLayer;
use narun_folders::layers::layer_names;
use narun_folders::quota;
use narun_folders::remove::remove;
use narun_sys::cause::why;

use super::RootError;
use crate::launch::{LaunchError, Start};
use crate::sandbox::mounts;

/// The subdirectory of a keeper's directory with one directory per run in an image.
const ROOTS: &str = "keeper.roots";

/// The name prefix of a writable layer that the node is removing.
const GONE: &str = ".gone-";

/// The directory for a run's writable layer. The keeper's child creates it, and dropping this value removes it.
#[derive(Debug)]
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn of(keeper_dir: &Path, run: &RunId) -> Self {
        Self(keeper_dir.join(ROOTS).join(run.to_string()))
    }

    pub(crate) fn at(path: PathBuf) -> Self {
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        discard(&self.0);
    }
}

/// Removes the writable layers that a dead keeper left. Its instances must be gone.
pub(crate) fn sweep(keeper_dir: &Path) {
    discard(&keeper_dir.join(ROOTS));
}

/// Takes over the removal of a finished run's writable layer, which may have millions of files. The node calls this
/// before it acknowledges the run, because the keeper has no second thread. The keeper then finds nothing to remove.
pub(crate) fn discard_in_background(keeper_dir: &Path, run: &RunId) {
    /// Held while layers are removed, so that no two threads remove the same one.
    static REMOVAL: Mutex<()> = Mutex::new(());
    let roots = keeper_dir.join(ROOTS);
    if fs::rename(roots.join(run.to_string()), roots.join(format!("{GONE}{run}"))).is_err() {
        return;
    }
    // This also removes the layers that are left after a restart of the node, or after a thread could not be created.
    let _ = thread::Builder::new().spawn(move || {
        let _alone = REMOVAL.lock();
        let entries = fs::read_dir(roots).into_iter().flatten().flatten();
        let gone = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(GONE.as_bytes()));
        gone.for_each(|entry| discard(&entry.path()));
    });
}

/// Keeps the writable layer of an instance that an earlier version has started, for the volumes of its image.
pub(crate) fn keep_layer(keeper_dir: &Path, plan: &LaunchPlan) {
    let is_instance = plan.check.is_none() && plan.instead.is_empty() && !plan.is_ledger_run;
    let Some((root, layer)) = plan.new_root().zip(FormerLayer::of(&plan.work_dir)).filter(|_| is_instance) else {
        return;
    };
    if let Err(error) = layer.take(&keeper_dir.join(ROOTS).join(plan.run.to_string()), &root.layers) {
        tracing::warn!(run = %plan.run, %error, "cannot keep the writable layer of an image");
    }
}

fn discard(path: &Path) {
    if let Some(error) = remove(path).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(path = %path.display(), %error, "cannot remove the writable layer of an image");
    }
}

/// A mounted image that is not the root yet.
pub(crate) struct Overlay<'a> {
    pub(super) root: &'a GivenRoot,
    /// The mount point.
    pub(super) path: PathBuf,
    /// The private directory of the run.
    pub(super) scratch: &'a Path,
    /// Whether this process is in a user namespace.
    is_mapped: bool,
}

impl<'a> Overlay<'a> {
    /// Mounts the plan's image, if it has one. Must be called in the working directory, once that has its quota.
    pub(crate) fn mount(start: &Start<'a>) -> Result<Option<Self>, LaunchError> {
        let Some(root) = start.plan.new_root() else { return Ok(None) };
        // Under `best-effort`, the child may have been forked without them.
        let has_namespaces = start.spaces.contains(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWPID);
        let Scratch(scratch) = start.scratch.filter(|_| has_namespaces).ok_or(RootError::NoNamespaces)?;
        mounts::keep_in()?;
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(scratch)?;
            quota::include(&start.plan.work_dir, &Folder::open(scratch)?)?;
            ["upper", "work", "root"].iter().try_for_each(|name| fs::create_dir(scratch.join(name)))?;
            // The root takes its attributes from this directory.
            fs::set_permissions(scratch.join("upper"), Permissions::from_mode(0o755))?;
            File::open(scratch)
        };
        let opened = create().map_err(|error| RootError::Upper(why(&error)))?;
        let layers = layer_names(&root.layers).map_err(super::no_source(&root.layers))?.join(":");
        // The options must fit into one page, and must not contain the commas or colons that a path may have.
        let own = format!("/proc/self/fd/{}", opened.as_raw_fd());
        // With `volatile`, neither fsync(2) nor the unmount waits for data that is about to be discarded.
        let mut options = format!("lowerdir={layers},upperdir={own}/upper,workdir={own}/work,volatile");
        options.push_str(if start.user.is_some() { ",userxattr" } else { ",index=off" });
        let path = scratch.join("root");
        mount_in(&root.layers, &path, &options).map_err(|error| RootError::Overlay(why(&error)))?;
        Ok(Some(Self { root, path, scratch, is_mapped: start.user.is_some() }))
    }

    /// Calls `read` with the image as it looks below the writable layer of an earlier run.
    pub(super) fn with_layer<T>(&self, layer: &Path, read: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let (path, opened) = (self.scratch.join("former"), File::open(layer)?);
        let layers = layer_names(&self.root.layers)?.join(":");
        let mut options = format!("lowerdir=/proc/self/fd/{}:{layers}", opened.as_raw_fd());
        options.push_str(if self.is_mapped { ",userxattr" } else { ",index=off" });
        fs::create_dir_all(&path).and_then(|()| mount_in(&self.root.layers, &path, &options))?;
        let result = read(&path)?;
        Ok(nix::mount::umount(&path).map(|()| result)?)
    }
}

/// Mounts an overlay whose options have paths that start at `folder`.
fn mount_in(folder: &Path, path: &Path, options: &str) -> io::Result<()> {
    let here = File::open(".")?;
    unistd::chdir(folder)?;
    mount(Some("overlay"), path, Some("overlay"), MsFlags::MS_NODEV, Some(options))?;
    Ok(unistd::fchdir(here)?)
}
