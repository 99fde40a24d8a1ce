//! Looks up paths in stacked layers, as overlayfs would, without mounting them. Shell.
//!
//! The kernel follows no link here: links are read, and their targets are looked up again from the image's root.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;

use super::pool::layer_names;
use crate::beneath::{Entry, Folder};

/// The limit on the components that are visited for one path, including those of links. It also ends loops of links.
const STEPS_MAX: usize = 1_024;

/// Unpacked layers.
#[derive(Debug)]
pub struct Stack {
    /// From the top to the bottom.
    pub(super) layers: Vec<Folder>,
}

/// A directory of the merged tree.
#[derive(Clone, Debug)]
pub(super) struct Merged {
    /// Starts with `.`, and contains no link.
    pub(super) path: PathBuf,
    /// The positions of the layers that contribute to it, in ascending order. Never empty.
    pub(super) layers: Vec<usize>,
}

/// What a name refers to in the merged tree.
pub(super) enum Found {
    Nothing,
    Folder(Merged),
    /// Any other file, with the position of its layer.
    Other(usize, Entry),
}

impl Stack {
    /// Opens an image that [`Pool::unpack`](super::Pool::unpack) has created.
    pub fn open(image: &Path) -> io::Result<Self> {
        let open = |name: String| Folder::open(&image.join(fs::read_link(image.join(name))?));
        Ok(Self { layers: layer_names(image)?.into_iter().map(open).collect::<io::Result<_>>()? })
    }

    /// Reads the first `len_max` bytes of a regular file. Returns `None` if the image has no such file.
    pub fn read(&self, path: &Path, len_max: u64) -> io::Result<Option<Vec<u8>>> {
        match self.resolve(path, &mut |_, _| Ok(Found::Nothing))? {
            Found::Other(_, entry) if entry.metadata().is_file() => {
                let mut bytes = Vec::new();
                entry.read()?.take(len_max).read_to_end(&mut bytes).map(|_| Some(bytes))
            }
            _ => Ok(None),
        }
    }

    /// The path of a directory without symbolic links.
    pub(crate) fn real_path(&self, path: &Path) -> Option<PathBuf> {
        match self.resolve(path, &mut |_, _| Ok(Found::Nothing)) {
            Ok(Found::Folder(found)) => Some(found.path),
            _ => None,
        }
    }

    pub(super) fn root(&self) -> Merged {
        Merged { path: PathBuf::from("."), layers: (0..self.layers.len()).collect() }
    }

    /// Looks up one name. Layers contain no devices other than whiteouts.
    pub(super) fn find(&self, parent: &Merged, name: &OsStr) -> io::Result<Found> {
        let mut merged = Merged { path: parent.path.join(name), layers: Vec::new() };
        for layer in parent.layers.iter().copied() {
            match self.layers[layer].entry(&merged.path) {
                Ok(entry) if entry.metadata().is_dir() => merged.layers.push(layer),
                Ok(entry) if entry.metadata().file_type().is_char_device() || !merged.layers.is_empty() => break,
                Ok(entry) => return Ok(Found::Other(layer, entry)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(if merged.layers.is_empty() { Found::Nothing } else { Found::Folder(merged) })
    }

    /// The names in a directory of any of its layers, including hidden names.
    pub(super) fn names(&self, folder: &Merged) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        for layer in &folder.layers {
            for name in self.layers[*layer].folder(&folder.path)?.names()? {
                names.insert(name?);
            }
        }
        Ok(names)
    }

    /// Looks up a path, and follows links within the image. `if_missing` may create a missing directory.
    pub(super) fn resolve(
        &self,
        path: &Path,
        if_missing: &mut dyn FnMut(&Merged, &OsStr) -> io::Result<Found>,
    ) -> io::Result<Found> {
        let reversed = |path: &Path| {
            let parts = path.components().rev().filter(|part| *part != Component::CurDir);
            parts.map(|part| part.as_os_str().to_owned()).collect::<Vec<_>>()
        };
        let (mut rest, mut here, mut above) = (reversed(path), self.root(), Vec::new());
        for _ in 0..STEPS_MAX {
            let Some(name) = rest.pop() else { return Ok(Found::Folder(here)) };
            if name == "/" || name == ".." {
                above.truncate(if name == "/" { 0 } else { above.len() });
                // `if_missing` may have added the directory to the top layer since it was visited.
                here = above.pop().map_or_else(|| self.root(), |parent| self.updated(parent));
                continue;
            }
            let found = match self.find(&here, &name)? {
                Found::Nothing => if_missing(&here, &name)?,
                found => found,
            };
            match found {
                Found::Folder(next) => above.push(std::mem::replace(&mut here, next)),
                Found::Other(_, link) if link.metadata().is_symlink() => rest.extend(reversed(&link.link_target()?)),
                found => return Ok(if rest.is_empty() { found } else { Found::Nothing }),
            }
        }
        Err(Errno::ELOOP.into())
    }

    /// Adds the top layer to a directory if that layer now has it.
    pub(super) fn updated(&self, mut folder: Merged) -> Merged {
        if folder.layers[0] != 0 && self.layers[0].folder(&folder.path).is_ok() {
            folder.layers.insert(0, 0);
        }
        folder
    }
}
