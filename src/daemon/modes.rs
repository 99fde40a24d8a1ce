//! The permissions of the data directory. Shell.
//!
//! Its contents are private to the owner. If the node runs as root, however, instances may run as other users, who must
//! reach their programs and working directories inside it. The directory itself, `bin` and `instances` then get search
//! permission for everyone. Read permission that the owner has granted on them is kept.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use nix::sys::stat::{Mode, umask};
use nix::unistd;

use narun_core::layout::Layout;

/// The permission bits of group and others.
const OTHERS: u32 = 0o077;

/// The mode of directories that other users must traverse.
const PASSAGE: u32 = 0o711;

/// Sets the umask so that new files are private to the owner by default.
pub(crate) fn make_private() {
    umask(Mode::from_bits_truncate(OTHERS));
}

/// Corrects the modes in the data directory. Private entries are restricted before any directory is made traversable.
/// Key files are left unchanged: a key that others can read may be compromised, so its own check must see that and
/// refuse it.
pub(crate) fn set(layout: &Layout) -> io::Result<()> {
    let passages = [layout.executables(), layout.instances()];
    let is_shared = unistd::geteuid().is_root();
    for entry in fs::read_dir(layout.root())? {
        let path = entry?.path();
        if path == layout.identity() || path == layout.secrets_key() {
            continue;
        }
        let metadata = path.symlink_metadata()?;
        // Skip symbolic links: their targets and modes are the user's choice.
        let is_passage = is_shared && passages.contains(&path);
        if metadata.mode() & OTHERS != 0 && !metadata.is_symlink() && !is_passage {
            fs::set_permissions(&path, Permissions::from_mode(metadata.mode() & 0o7700))?;
        }
    }
    if is_shared {
        for path in &passages {
            DirBuilder::new().recursive(true).mode(PASSAGE).create(path)?;
            open(path)?;
        }
        open(layout.root())?;
    }
    Ok(())
}

fn open(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.mode() & 0o7777;
    if mode & PASSAGE != PASSAGE { fs::set_permissions(path, Permissions::from_mode(mode | PASSAGE)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_private_is_closed_and_a_way_leads_through_for_roots_instances_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
        let layout = Layout::new(dir.path());
        for folder in [layout.executables(), layout.logs(), layout.blobs()] {
            DirBuilder::new().create(&folder).unwrap();
            fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(layout.database(), "").unwrap();
        fs::write(layout.identity(), "").unwrap();
        for file in [layout.database(), layout.identity()] {
            fs::set_permissions(file, Permissions::from_mode(0o644)).unwrap();
        }
        set(&layout).unwrap();
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        for private in [layout.logs(), layout.blobs()] {
            assert_eq!(mode(&private), 0o700, "{private:?}");
        }
        assert_eq!(mode(&layout.database()), 0o600);
        assert_eq!(mode(&layout.identity()), 0o644, "its own check has to see that");
        if unistd::geteuid().is_root() {
            assert_eq!((mode(layout.root()), mode(&layout.instances())), (0o711, 0o711));
            assert_eq!(mode(&layout.executables()) & 0o711, 0o711);
        } else {
            assert_eq!((mode(layout.root()), mode(&layout.executables())), (0o700, 0o700));
        }
    }
}
