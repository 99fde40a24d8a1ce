//! Reads a directory as a release, without following links. Shell.

use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use narun_core::ids::BlobHash;
use narun_core::release::Blob;

use super::index::{ENTRIES_MAX, INDEX_LEN_MAX, Index, Item, Kind, Part, cuts};
use crate::beneath::Folder;
use crate::walk::DEPTH_MAX;

/// The size of one read from a file.
const BUFFER_LEN: usize = 64 << 10;

/// The entries of a directory, whose files have not been read yet.
#[derive(Debug, Default)]
pub struct Listing {
    items: Vec<Item>,
    /// Sockets, FIFOs and devices, which are left out.
    pub special: Vec<PathBuf>,
}

/// Lists the entries below `root`, whose path is `at`. `is_kept` gets each path and whether it is a directory. Absolute
/// links into the directory become relative, because the release is used at another path.
pub fn list(root: &Folder, at: &Path, is_kept: &mut dyn FnMut(&Path, bool) -> bool) -> io::Result<Listing> {
    let mut listing = Listing::default();
    listing.add(root, Path::new(""), at, is_kept)?;
    Ok(listing)
}

impl Listing {
    fn add(
        &mut self,
        folder: &Folder,
        above: &Path,
        at: &Path,
        is_kept: &mut dyn FnMut(&Path, bool) -> bool,
    ) -> io::Result<()> {
        let depth = above.components().count();
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("`{}` is nested too deeply", above.display())));
        }
        let mut names: Vec<_> = folder.names().and_then(Iterator::collect).map_err(unreadable(above))?;
        names.sort_unstable();
        for name in names {
            let path = above.join(&name);
            let entry = folder.entry(&name).map_err(unreadable(&path))?;
            let (found, mode) = (entry.metadata(), entry.metadata().mode() & 0o777);
            let kind = match () {
                () if !is_kept(&path, found.is_dir()) => continue,
                () if found.is_dir() => Kind::Folder,
                () if found.is_file() => Kind::File(Blob { hash: BlobHash([0; 32]), size: found.len() }),
                () if found.is_symlink() => {
                    let target = entry.link_target().map_err(unreadable(&path))?;
                    Kind::Link(relocated(target, at, depth).into_os_string().into_vec())
                }
                () => {
                    self.special.push(path);
                    continue;
                }
            };
            if self.items.len() >= ENTRIES_MAX {
                return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} files and directories")));
            }
            self.items.push(Item { path: path.as_os_str().as_bytes().to_vec(), mode, kind });
            if found.is_dir() {
                self.add(&entry.into_folder()?, &path, at, is_kept)?;
            }
        }
        Ok(())
    }

    /// The files, each with its mode.
    pub fn files(&self) -> impl Iterator<Item = (&Path, u32)> {
        self.items.iter().filter(|item| matches!(item.kind, Kind::File(_))).map(|item| (item.path(), item.mode))
    }

    /// Marks the selected files as readable only by the release's instances, unless they are executable.
    pub fn make_private(&mut self, is_selected: impl Fn(&Path) -> bool) {
        for item in self.items.iter_mut().filter(|item| item.mode & 0o100 == 0 && is_selected(item.path())) {
            item.mode = super::private::MODE;
        }
    }

    /// The total size of the files in bytes.
    pub fn size(&self) -> u64 {
        self.items.iter().fold(0, |sum, item| sum.saturating_add(item.size()))
    }

    /// The links whose targets are not in the directory.
    pub fn leaving_links(&self) -> impl Iterator<Item = &Path> {
        let leaves = |item: &&Item| {
            let step = |depth: usize, part| match part {
                Component::Normal(_) => Some(depth + 1),
                Component::CurDir => Some(depth),
                Component::ParentDir => depth.checked_sub(1),
                Component::RootDir | Component::Prefix(_) => None,
            };
            let depth = item.path().components().count() - 1;
            item.target().is_some_and(|target| target.components().try_fold(depth, step).is_none())
        };
        self.items.iter().filter(leaves).map(Item::path)
    }

    /// Hashes the files. `progress` gets the number of bytes of each read.
    pub fn read(self, root: &Folder, progress: &mut dyn FnMut(usize)) -> io::Result<Index> {
        let mut index = Index { items: self.items, parts: Vec::new() };
        let mut ends = cuts(&index.items).into_iter().peekable();
        let (mut part, mut buffer) = (blake3::Hasher::new(), vec![0; BUFFER_LEN]);
        for (number, item) in index.items.iter_mut().enumerate() {
            let mut file = blake3::Hasher::new();
            read_file(root, item, &mut buffer, &mut |bytes| {
                file.update(bytes);
                part.update(bytes);
                progress(bytes.len());
                Ok(())
            })?;
            if let Kind::File(content) = &mut item.kind {
                content.hash = BlobHash(file.finalize().into());
            }
            if let Some(end) = ends.next_if_eq(&(number + 1)) {
                index
                    .parts
                    .push(Part { blob: Blob { hash: BlobHash(part.finalize().into()), size: part.count() }, end });
                part.reset();
            }
        }
        match minicbor::to_vec(&index).map_or(0, |bytes| bytes.len() as u64) < INDEX_LEN_MAX {
            true => Ok(index),
            false => Err(io::Error::other(format!("the list of its files is longer than {INDEX_LEN_MAX} bytes"))),
        }
    }
}

/// Writes the part that consists of these items.
pub fn write_part(root: &Folder, items: &[Item], sink: &mut dyn Write) -> io::Result<()> {
    let (mut sink, mut buffer) = (io::BufWriter::with_capacity(BUFFER_LEN, sink), vec![0; BUFFER_LEN]);
    for item in items {
        read_file(root, item, &mut buffer, &mut |bytes| sink.write_all(bytes))?;
    }
    sink.flush()
}

/// Passes on as many bytes as the item has.
fn read_file(
    root: &Folder,
    item: &Item,
    buffer: &mut [u8],
    take: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    if item.size() == 0 {
        return Ok(());
    }
    let file = root.entry(item.path()).and_then(|entry| entry.read());
    let mut file = file.map_err(unreadable(item.path()))?.take(item.size());
    while file.limit() > 0 {
        match file.read(buffer).map_err(unreadable(item.path()))? {
            0 => return Err(io::Error::other(format!("`{}` changed while it was being read", item.path().display()))),
            len => take(&buffer[..len])?,
        }
    }
    Ok(())
}

/// The target of a link that is `depth` directories below the directory `at`.
fn relocated(target: PathBuf, at: &Path, depth: usize) -> PathBuf {
    match target.strip_prefix(at) {
        Ok(rest) if target.is_absolute() => {
            let up: PathBuf = std::iter::repeat_n("..", depth).collect();
            if depth == 0 { Path::new(".").join(rest) } else { up.join(rest) }
        }
        _ => target,
    }
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot read `{}`: {error}", path.display()))
}
