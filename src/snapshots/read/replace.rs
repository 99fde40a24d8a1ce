//! Restores one path into a directory that a running program uses. Shell.
//!
//! The files get their content and owners in a directory that the program cannot reach. They then enter its directory
//! by one rename, so the program sees either all of the old files or all of the new ones.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use narun_folders::beneath::Folder;
use narun_folders::walk::walk;

use super::tree::parent_of;
use super::{Totals, receive};
use crate::error::failed;
use crate::{Error, Progress};

/// Receives a transfer of `path`, and puts it at that path in `top`. What it replaces is renamed to `NAME.before`.
/// `staging` is an empty, private directory on the same file system. After an error, `top` is unchanged.
///
/// `owner` is that of the snapshot's volume. Its files go to the owner of `top`, as when an instance starts.
pub fn receive_over(
    source: &mut dyn Read,
    staging: &Folder,
    top: &Folder,
    path: &Path,
    owner: u32,
) -> Result<Totals, Error> {
    let totals = receive(source, staging, &Progress::default())?;
    hand_over(staging, top, owner).and_then(|()| swap(staging, top, path)).map_err(failed("restore", path))?;
    // A transfer also has the directories that lead to the path.
    Ok(Totals { files: totals.files.saturating_sub(path.ancestors().count().saturating_sub(2) as u64), ..totals })
}

fn hand_over(staging: &Folder, top: &Folder, before: u32) -> io::Result<()> {
    let top = top.as_entry()?;
    let (uid, gid) = (top.metadata().uid(), top.metadata().gid());
    if uid == before || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    walk(staging, &mut |entry| entry.set_owner(Some((uid, gid)).filter(|_| entry.metadata().uid() == before)))
}

fn swap(staging: &Folder, top: &Folder, path: &Path) -> io::Result<()> {
    nix::unistd::syncfs(&staging.reopen()?)?;
    // A directory that is missing on the way comes from the snapshot too.
    let mut moved = PathBuf::new();
    for name in path {
        moved.push(name);
        if top.metadata(&moved).is_none() {
            break;
        }
    }
    let ((from, name), (to, _)) = (parent_of(staging, &moved)?, parent_of(top, &moved)?);
    // Without root, a directory can change its parent only while it is writable.
    let entry = from.entry(name)?;
    let mode = Some(entry.metadata().mode() & 0o7777).filter(|mode| entry.metadata().is_dir() && mode & 0o200 == 0);
    mode.map(|mode| entry.set_mode(mode | 0o200)).transpose()?;
    from.displace(name, &to)?;
    mode.map(|mode| entry.set_mode(mode)).transpose()?;
    to.reopen()?.sync_all()
}
