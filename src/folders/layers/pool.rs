//! The unpacked layers of a node, which images share. Shell.
//!
//! ```text
//! POOL/CHAIN/files        one layer; CHAIN is a hash of its blob and of the blobs below it
//! POOL/CHAIN/boot-ID      the layer is complete until the host restarts
//! POOL/CHAIN/durable      the same file, renamed once the layer is on the disk
//! IMAGE/0, IMAGE/1, ...   links to the layers of an image, from the bottom; IMAGE is next to POOL
//! ```
//!
//! A layer without either mark is unpacked again from scratch. Only the node's user can enter the pool, because layers
//! contain set-user-ID programs. A blob is hashed before it is unpacked; the unpacked files are not hashed again.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use narun_core::ids::BlobHash;

use super::stack::Stack;
use super::unpack::{ENTRIES_MAX, unpack};
use crate::beneath::Folder;
use crate::remove::remove;

const FILES: &str = "files";
const DURABLE: &str = "durable";

/// The name prefix of layers that are being removed.
const GONE: &str = ".gone-";

/// A directory of unpacked layers.
#[derive(Clone, Debug)]
pub struct Pool(PathBuf);

/// The names of an image's layers in its directory, from the top to the bottom.
pub fn layer_names(image: &Path) -> io::Result<Vec<String>> {
    Ok((0..fs::read_dir(image)?.count()).rev().map(|number| number.to_string()).collect())
}

impl Pool {
    /// The name of the pool's directory.
    pub const NAME: &str = ".layers";

    /// The pool for the images in a directory.
    pub fn of(images: &Path) -> Self {
        Self(images.join(Self::NAME))
    }

    /// Creates or completes the directory of an image. `layers` starts at the bottom, and `open` returns the verified
    /// archive of a layer. Returns whether the image is durable; if not, it can be used, and [`Pool::sync`] is due.
    pub fn unpack(
        &self,
        image: &Path,
        layers: &[BlobHash],
        open: &dyn Fn(&BlobHash) -> io::Result<File>,
    ) -> io::Result<bool> {
        let (chains, boot) = (chains(layers), boot_mark()?);
        create_private(&self.0)?;
        // The links come first, because they protect the layers from removal.
        locked(&self.0, || link(image, &chains))?;
        let (mut stack, mut is_durable) = (Stack { layers: Vec::new() }, true);
        for (at, (hash, chain)) in layers.iter().zip(&chains).enumerate() {
            let (folder, files) = (self.0.join(chain), self.0.join(chain).join(FILES));
            create_private(&folder)?;
            let unpacked = locked(&folder, || {
                // In this order, because `sync` may rename the mark in between.
                if files.exists() && [&boot, DURABLE].iter().any(|mark| folder.join(mark).exists()) {
                    return Folder::open(&files).map(|top| stack.layers.insert(0, top));
                }
                let clear = || fs::read_dir(&folder)?.try_for_each(|entry| remove(&entry?.path()));
                let archive = clear().and_then(|()| open(hash))?;
                create_private(&files)?;
                stack.layers.insert(0, Folder::open(&files)?);
                let unpacked = unpack(&archive, &stack, ENTRIES_MAX).and_then(|()| fs::write(folder.join(&boot), ""));
                // The next attempt clears the directory too.
                unpacked.inspect_err(|_| drop(clear()))
            });
            let which = |error: io::Error| format!("layer {} of {}: {error}", at + 1, layers.len());
            unpacked.map_err(|error| io::Error::new(error.kind(), which(error)))?;
            is_durable &= folder.join(DURABLE).exists();
        }
        Ok(is_durable)
    }

    /// Writes the unpacked layers of an image to the disk. This can take much longer than unpacking them.
    pub fn sync(&self, layers: &[BlobHash]) -> io::Result<()> {
        let boot = boot_mark()?;
        nix::unistd::syncfs(File::open(&self.0)?)?;
        for folder in chains(layers).iter().map(|chain| self.0.join(chain)) {
            // Fails if the layer is already durable, or was removed.
            let _ = fs::rename(folder.join(&boot), folder.join(DURABLE));
        }
        Ok(())
    }

    /// Removes the layers that no image has.
    pub fn forget_unused(&self) -> io::Result<()> {
        if !self.0.exists() {
            return Ok(());
        }
        let is_gone = |name: &OsString| name.as_encoded_bytes().starts_with(GONE.as_bytes());
        let remove_gone =
            || names(&self.0)?.iter().filter(|name| is_gone(name)).try_for_each(|name| remove(&self.0.join(name)));
        // The leftovers of an interrupted call would be in the way.
        remove_gone()?;
        locked(&self.0, || {
            let used = self.used()?;
            let mut unused = names(&self.0)?.into_iter().filter(|name| !used.contains(name) && !is_gone(name));
            unused.try_for_each(|name| fs::rename(self.0.join(&name), self.0.join(format!("{GONE}{}", name.display()))))
        })?;
        remove_gone()
    }

    /// The layers to which an image links.
    fn used(&self) -> io::Result<BTreeSet<OsString>> {
        let (images, mut used) = (self.0.parent().unwrap_or(&self.0), BTreeSet::new());
        for image in names(images)? {
            for number in 0_usize.. {
                let Ok(target) = fs::read_link(images.join(&image).join(number.to_string())) else { break };
                used.extend(target.parent().and_then(Path::file_name).map(OsString::from));
            }
        }
        Ok(used)
    }
}

/// The names of an image's layers in the pool.
fn chains(layers: &[BlobHash]) -> Vec<String> {
    let mut hasher = blake3::Hasher::new();
    layers.iter().map(|layer| hasher.update(&layer.0).finalize().to_string()).collect()
}

fn link(image: &Path, chains: &[String]) -> io::Result<()> {
    create_private(image)?;
    for (number, chain) in chains.iter().enumerate() {
        let (path, target) = (image.join(number.to_string()), Path::new("..").join(Pool::NAME).join(chain).join(FILES));
        if !fs::read_link(&path).is_ok_and(|found| found == target) {
            remove(&path).and_then(|()| symlink(target, path))?;
        }
    }
    Ok(())
}

fn boot_mark() -> io::Result<String> {
    Ok(format!("boot-{}", fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim()))
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn names(folder: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Runs `action` while no other thread does so for this directory.
fn locked(folder: &Path, action: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let lock = File::open(folder)?;
    lock.lock()?;
    // Closing the file would not release the lock if another thread has forked in the meantime.
    action().and(lock.unlock())
}
