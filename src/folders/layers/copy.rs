//! Copies a directory of a mounted image with all attributes, to fill a new volume. Shell.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::SFlag;

use super::attributes::Attributes;
use crate::beneath::{FileId, Folder};

/// Makes the empty directory `to` a copy of `from`. Follows no symbolic link, and keeps hard links. Returns the number
/// of entries. Unpacking has limited the depth of the tree.
pub fn copy_tree(from: &Folder, to: &Folder) -> io::Result<usize> {
    let mut copy = Copier { from, to, linked: BTreeMap::new(), entries: 0 };
    copy.folder(Path::new(".")).map(|()| copy.entries)
}

struct Copier<'a> {
    from: &'a Folder,
    to: &'a Folder,
    /// The first path of each file that has several.
    linked: BTreeMap<FileId, PathBuf>,
    entries: usize,
}

impl Copier<'_> {
    fn folder(&mut self, path: &Path) -> io::Result<()> {
        let (from, to) = (self.from.folder(path)?, self.to.folder(path)?);
        for name in from.names()?.collect::<io::Result<Vec<_>>>()? {
            self.entries += 1;
            let entry = from.entry(&name)?;
            let kind = entry.metadata().file_type();
            if kind.is_dir() {
                to.create_folder(&name)?;
                self.folder(&path.join(&name))?;
                continue;
            }
            if let Some((above, first)) = self.linked.get(&entry.id()).and_then(|first| self.to.find(first)) {
                above.link_as(first, (&to, &name))?;
                continue;
            }
            if kind.is_symlink() {
                to.create_link(&name, &entry.link_target()?)?;
            } else if kind.is_fifo() {
                to.create_node(&name, SFlag::S_IFIFO)?;
            } else {
                io::copy(&mut entry.read()?, &mut to.create_file(&name)?)?;
            }
            Attributes::of(&entry)?.apply(&to.entry(&name)?)?;
            if entry.metadata().nlink() > 1 {
                self.linked.insert(entry.id(), path.join(&name));
            }
        }
        Attributes::of(&from.as_entry()?)?.apply(&to.as_entry()?)
    }
}
