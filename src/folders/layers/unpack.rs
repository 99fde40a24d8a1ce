//! Unpacks one layer on top of others, as `layer.md` of the OCI image specification defines. Shell.
//!
//! The result is valid only on top of the same layers: hard links and implicit parent directories refer to them, and an
//! opaque directory becomes one whiteout for each name below it. That needs no extended attribute, whose name would
//! depend on who mounts the layers.
//!
//! Paths are resolved by [`Stack`], and files are created through [`Folder`], so no entry can leave the layer.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::SFlag;

use super::attributes::{Attributes, modified};
use super::entries::{Entries, Item, Kind, invalid};
use super::stack::{Found, Merged, Stack};
use crate::beneath::Folder;
use crate::remove::remove_in;
use crate::walk::DEPTH_MAX;

/// The limit on the files of a layer, each of which takes an inode. The largest public images have a quarter of it.
pub(super) const ENTRIES_MAX: usize = 1_000_000;

/// The prefix of a name that deletes a file of the lower layers.
const WHITEOUT: &[u8] = b".wh.";

/// The name that deletes everything that the lower layers have in its directory.
const OPAQUE: &str = ".wh..wh..opq";

/// Unpacks an archive into the top layer of a stack, which must be empty.
pub(super) fn unpack(archive: &File, stack: &Stack, entries_max: usize) -> io::Result<()> {
    Attributes::IMPLICIT.apply(&stack.layers[0].as_entry()?)?;
    let mut layer = Layer { archive, stack, created: 0, entries_max, last_parent: None };
    // Whiteouts apply only to lower layers, wherever they are in the archive.
    for is_first_pass in [true, false] {
        let (mut entries, mut count) = (Entries::of(archive)?, 0);
        while let Some(item) = entries.read()? {
            count += 1;
            layer.check_count(count)?;
            let added = split(&item.path).and_then(|place| match place {
                Some((parent, name)) if is_first_pass && is_whiteout(name) => layer.delete(&parent, name),
                // AUFS kept its own files in directories with this prefix.
                Some((parent, name)) if !is_first_pass && !parent.iter().chain([name]).any(is_whiteout) => {
                    layer.add(parent, name, &item)
                }
                _ => Ok(()),
            });
            let path = item.path.to_string_lossy();
            added.map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", path.escape_debug())))?;
        }
    }
    Ok(())
}

fn is_whiteout(name: &OsStr) -> bool {
    name.as_bytes().starts_with(WHITEOUT)
}

/// Splits a path of an archive into its parent and its name. Returns `None` for the root, whose attributes are fixed.
fn split(path: &Path) -> io::Result<Option<(PathBuf, &OsStr)>> {
    let mut names = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => names.push(name),
            Component::ParentDir => drop(names.pop().ok_or_else(|| invalid("the path leaves the image's root"))?),
            _ => {}
        }
    }
    Ok(names.pop().map(|name| (names.into_iter().collect(), name)))
}

/// The top layer while it is unpacked.
struct Layer<'a> {
    archive: &'a File,
    stack: &'a Stack,
    /// The number of files created, including implicit directories and whiteouts.
    created: usize,
    entries_max: usize,
    /// The parent of the previous entry as written, and the directory that it resolved to.
    last_parent: Option<(PathBuf, Merged)>,
}

impl Layer<'_> {
    /// Applies a whiteout. No link is followed, because the layer may be about to replace it with a directory.
    fn delete(&mut self, path: &Path, name: &OsStr) -> io::Result<()> {
        let mut parent = self.stack.root();
        for name in path {
            let Found::Folder(next) = self.stack.find(&parent, name)? else { return Ok(()) };
            parent = next;
        }
        match OsStr::from_bytes(&name.as_bytes()[WHITEOUT.len()..]) {
            _ if name == OPAQUE => self.hide_content(&parent),
            hidden if ["", ".", ".."].iter().any(|special| hidden == *special) => Err(invalid("invalid whiteout")),
            hidden => self.hide(&parent, hidden),
        }
    }

    fn add(&mut self, path: PathBuf, name: &OsStr, item: &Item) -> io::Result<()> {
        let parent = match self.last_parent.take() {
            Some((last, parent)) if last == path => parent,
            _ => self.parent(&path)?,
        };
        let (mut archive, attributes) = (self.archive, Some(&item.attributes));
        match &item.kind {
            Kind::Folder => {
                let folder = match self.stack.find(&parent, name)? {
                    Found::Folder(folder) => self.copy_up(&folder)?,
                    _ => self.create_folder(&parent, name)?,
                };
                item.attributes.apply(&self.stack.layers[0].entry(&folder.path)?)?;
            }
            Kind::File { offset, len } => self.create(&parent, name, attributes, |folder| {
                archive.seek(SeekFrom::Start(*offset))?;
                io::copy(&mut archive.take(*len), &mut folder.create_file(name)?).map(drop)
            })?,
            Kind::Link(target) => self.create(&parent, name, attributes, |folder| folder.create_link(name, target))?,
            Kind::HardLink(target) => self.link(&parent, name, target)?,
            Kind::Pipe => self.create(&parent, name, attributes, |folder| folder.create_node(name, SFlag::S_IFIFO))?,
            // A device would give access to the host's hardware. It still replaces the file of a lower layer.
            Kind::Device => self.hide(&parent, name)?,
        }
        self.last_parent = Some((path, parent));
        Ok(())
    }

    /// Resolves the directory of an entry, and creates it in the top layer.
    fn parent(&mut self, path: &Path) -> io::Result<Merged> {
        let stack = self.stack;
        match stack.resolve(path, &mut |parent, name| self.create_folder(parent, name).map(Found::Folder))? {
            Found::Folder(folder) => self.copy_up(&folder),
            _ => Err(Errno::ENOTDIR.into()),
        }
    }

    /// Creates a hard link. A file of a lower layer keeps its attributes, because other images share it.
    fn link(&mut self, parent: &Merged, name: &OsStr, target: &Path) -> io::Result<()> {
        let missing = || invalid(format!("its target `{}` is not a file", target.to_string_lossy().escape_debug()));
        let (path, target_name) = split(target)?.ok_or_else(missing)?;
        let Found::Folder(from) = self.stack.resolve(&path, &mut |_, _| Ok(Found::Nothing))? else {
            return Err(missing());
        };
        let Found::Other(layer, _) = self.stack.find(&from, target_name)? else { return Err(missing()) };
        if (&from.path, target_name) == (&parent.path, name) {
            return Ok(());
        }
        let from = self.stack.layers[layer].folder(&from.path)?;
        self.create(parent, name, None, |folder| from.link_as(target_name, (folder, name)))
    }

    /// Creates an empty directory where the merged tree has none.
    fn create_folder(&mut self, parent: &Merged, name: &OsStr) -> io::Result<Merged> {
        if parent.path.components().count() >= DEPTH_MAX {
            return Err(invalid(format!("directories are nested more than {DEPTH_MAX} levels deep")));
        }
        let parent = self.copy_up(parent)?;
        self.create(&parent, name, Some(&Attributes::IMPLICIT), |folder| folder.create_folder(name).map(drop))?;
        let Found::Folder(folder) = self.stack.find(&parent, name)? else { return Err(Errno::ENOTDIR.into()) };
        // It may have replaced the whiteout of a lower directory.
        self.hide_content(&folder).map(|()| folder)
    }

    /// Gives the top layer a directory and its ancestors, with the attributes that they have in the lower layers.
    fn copy_up(&mut self, wanted: &Merged) -> io::Result<Merged> {
        if wanted.layers[0] == 0 {
            return Ok(wanted.clone());
        }
        let mut parent = self.stack.root();
        for name in wanted.path.iter().skip(1) {
            let Found::Folder(folder) = self.stack.find(&parent, name)? else { return Err(Errno::ENOTDIR.into()) };
            if folder.layers[0] != 0 {
                let attributes = Attributes::of(&self.stack.layers[folder.layers[0]].entry(&folder.path)?)?;
                self.create(&parent, name, Some(&attributes), |above| above.create_folder(name).map(drop))?;
            }
            parent = self.stack.updated(folder);
        }
        Ok(parent)
    }

    fn hide_content(&mut self, folder: &Merged) -> io::Result<()> {
        self.stack.names(folder)?.iter().try_for_each(|name| self.hide(folder, name))
    }

    /// Removes a name from the merged tree. For overlayfs, a whiteout is a character device with the number 0.
    fn hide(&mut self, parent: &Merged, name: &OsStr) -> io::Result<()> {
        let lower = Merged { layers: parent.layers.iter().copied().filter(|at| *at != 0).collect(), ..parent.clone() };
        // A whiteout that hides nothing can show up in directory listings.
        if matches!(self.stack.find(&lower, name)?, Found::Nothing) {
            return Ok(());
        }
        let parent = self.copy_up(parent)?;
        self.create(&parent, name, None, |folder| folder.create_node(name, SFlag::S_IFCHR))
    }

    /// Replaces a name in a directory of the top layer, which keeps its modification time.
    fn create(
        &mut self,
        parent: &Merged,
        name: &OsStr,
        attributes: Option<&Attributes>,
        create: impl FnOnce(&Folder) -> io::Result<()>,
    ) -> io::Result<()> {
        self.created += 1;
        self.check_count(self.created)?;
        let before = self.stack.layers[0].entry(&parent.path)?;
        let folder = before.to_folder()?;
        remove_in(&folder, name)?;
        create(&folder)?;
        attributes.map_or(Ok(()), |attributes| attributes.apply(&folder.entry(name)?))?;
        before.set_modified(modified(&before))
    }

    fn check_count(&self, count: usize) -> io::Result<()> {
        match count > self.entries_max {
            true => Err(invalid(format!("the layer exceeds the limit of {} files", self.entries_max))),
            false => Ok(()),
        }
    }
}
