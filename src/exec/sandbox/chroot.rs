//! Keeps a keeper that runs in a chroot, and its programs, inside it. Shell.
//!
//! Entering a mount namespace changes the root directory to that of the namespace (setns(2)).

use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sched::{CloneFlags, setns};
use nix::unistd::{chdir, chroot, fchdir, getcwd};

/// The path of the keeper's root directory in its mount namespace, if the keeper runs in a chroot. The namespaces of
/// instances are copies of that one, so the path is valid in them.
static ROOT: OnceLock<PathBuf> = OnceLock::new();

/// Moves the keeper into its own mount namespace and its open root directory, and records where that directory is.
pub(crate) fn return_to(namespace: &File, root: &File) -> nix::Result<()> {
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    fchdir(root).expect("the keeper must not leave its root directory");
    if let Some(path) = getcwd().ok().filter(|path| path != Path::new("/")) {
        chroot(".").expect("entering a mount namespace needs the same capability");
        ROOT.get_or_init(|| path);
    }
    Ok(())
}

/// The path that [`return_to`] has recorded.
pub(crate) fn root() -> Option<PathBuf> {
    ROOT.get().cloned()
}

/// Gives a child of the spawner the keeper's [`root`].
pub(crate) fn inherit(root: PathBuf) {
    ROOT.get_or_init(|| root);
}

/// Moves a child of the keeper into a mount namespace. A panic fails the start, which must not continue outside the
/// chroot.
pub(crate) fn enter_mounts(namespace: impl AsFd) -> nix::Result<()> {
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    if let Some(root) = ROOT.get() {
        chroot(root).and_then(|()| chdir("/")).expect("the keeper's root directory has not been moved");
    }
    Ok(())
}
