//! One pass over a directory. Shell.
//!
//! A file is skipped if its stamp is unchanged and was *settled* when the file was read. Two kinds of writes leave a
//! stamp unchanged: a write within the same tick of the file system's clock, and a write to a memory-mapped page that
//! is already dirty. So a stamp is settled only if it was old, and the file's pages were written back before the read.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, fstatfs};

use narun_crdt::snapshot::Omitted;
use narun_folders::beneath::{self, Folder};
use narun_sys::clock;

use super::chunker::Chunker;
use super::compare::{Spool, compare};
use crate::error::failed;
use crate::format::listing::{Body, Cursor, Entry, Extent, Listing, is_kept};
use crate::{Error, Progress};

/// The age from which a stamp is settled: the tick of the coarsest file systems, and longer than one write(2) takes.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

/// The nesting limit, well beyond real directory trees. Each level uses a file descriptor.
const DEPTH_MAX: usize = 200;

/// The length limit of a path. A restore opens files by their paths, which the kernel limits to 4,095 bytes.
const PATH_LEN_MAX: usize = 4_000;

/// Maximum omissions that a snapshot names. Every node stores them.
const NAMED_MAX: usize = 5;

/// The length limit of the path in an omission, in characters.
const NAMED_LEN_MAX: usize = 100;

pub(super) struct Scan<'a> {
    old: Cursor<'a>,
    new: Listing,
    chunker: &'a mut Chunker,
    /// Present in the last pass.
    spool: Option<&'a mut Spool>,
    progress: &'a Progress,
    /// Whether writing back a file's pages makes the next write through a mapping change the stamp. It does not on
    /// tmpfs and overlayfs, so files there never settle.
    can_settle: bool,
    omitted: Omitted,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        old: &'a Listing,
        chunker: &'a mut Chunker,
        spool: Option<&'a mut Spool>,
        progress: &'a Progress,
    ) -> Self {
        Self {
            old: old.cursor(),
            new: Listing::default(),
            chunker,
            spool,
            progress,
            can_settle: false,
            omitted: Omitted::default(),
        }
    }

    pub(super) fn run(mut self, folder: &Folder) -> Result<(Listing, Omitted), Error> {
        let path = Path::new("");
        let top = folder.as_entry().map_err(failed("read", path))?;
        let kind = fstatfs(&top).map_err(failed("read", path))?.filesystem_type();
        // A frozen program must not wait for the disk.
        self.can_settle = self.spool.is_none() && ![TMPFS_MAGIC, OVERLAYFS_SUPER_MAGIC].contains(&kind);
        self.visit(top, path, 0)?;
        Ok((self.new, self.omitted))
    }

    fn omit(&mut self, what: &str, path: &Path) {
        self.omitted.count += 1;
        if self.omitted.named.len() < NAMED_MAX {
            let path: String = path.to_string_lossy().escape_debug().take(NAMED_LEN_MAX).collect();
            self.omitted.named.push(format!("{what} `{path}`"));
        }
    }

    fn visit(&mut self, found: beneath::Entry, path: &Path, depth: usize) -> Result<(), Error> {
        self.progress.add_file()?;
        let failed = failed::<io::Error>("read", path);
        if depth > DEPTH_MAX || path.as_os_str().len() > PATH_LEN_MAX {
            self.omitted.lacks_files = true;
            self.omit(&format!("what exceeds {DEPTH_MAX} levels or {PATH_LEN_MAX} bytes of path, in"), path);
            return Ok(());
        }
        let (metadata, old) = (found.metadata(), self.old.find(path));
        if let Some(old) = old.as_ref().filter(|old| self.is_unchanged(old, metadata)) {
            self.new.push(old);
            return Ok(());
        }
        let mut is_settled = false;
        let body = match metadata.file_type() {
            kind if kind.is_dir() => Body::Folder,
            kind if kind.is_file() => {
                let file = found.read().map_err(&failed)?;
                is_settled = self.can_settle && is_old(metadata) && write_back(&file);
                Body::File(self.read(&file, metadata, old.as_ref().map_or(&[], Entry::extents), path)?)
            }
            kind if kind.is_symlink() => {
                Body::Link(found.link_target().map_err(&failed)?.as_os_str().as_bytes().to_vec().into())
            }
            kind if kind.is_fifo() => Body::Fifo,
            // A socket belongs to a running process, and a device to its host.
            kind if kind.is_socket() => return Ok(()),
            _ => {
                self.omit("the device", path);
                return Ok(());
            }
        };
        // Each host gives files its own SELinux labels.
        let has_others = Cell::new(false);
        let extended = found.extended(|name| {
            has_others.set(has_others.get() || !(is_kept(name) || name == c"security.selinux"));
            is_kept(name)
        });
        let extended = extended.map_err(&failed)?;
        if has_others.get() {
            self.omit("some extended attributes of", path);
        } else if metadata.is_symlink() && metadata.nlink() > 1 {
            self.omit("the hard links of the symbolic link", path);
        }
        self.new.push(&Entry {
            path: path.as_os_str().as_bytes().to_vec().into(),
            body,
            mode: metadata.mode() & 0o7777,
            owner: (metadata.uid(), metadata.gid()),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            extended: extended.into_iter().map(|(name, value)| (name.into_bytes().into(), value.into())).collect(),
            stamp: (metadata.ino(), (metadata.ctime(), metadata.ctime_nsec())),
            is_settled,
            is_linked: metadata.is_file() && metadata.nlink() > 1,
        });
        if metadata.is_dir() { self.visit_all(&found.into_folder().map_err(&failed)?, path, depth) } else { Ok(()) }
    }

    fn visit_all(&mut self, folder: &Folder, path: &Path, depth: usize) -> Result<(), Error> {
        let mut names = match folder.names().and_then(Iterator::collect::<io::Result<Vec<OsString>>>) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.map_err(failed("list", path))?,
        };
        names.sort_unstable();
        for name in names {
            let path = path.join(&name);
            match folder.entry_on_same_mount(&name) {
                Ok(found) => self.visit(found, &path, depth + 1)?,
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => self.omit("the mount point", &path),
                // The file was removed in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(failed("read", &path)(error)),
            }
        }
        Ok(())
    }

    fn is_unchanged(&self, old: &Entry, metadata: &Metadata) -> bool {
        old.is_settled
            && metadata.is_file()
            && old.stamp == (metadata.ino(), (metadata.ctime(), metadata.ctime_nsec()))
            && (old.size(), old.modified) == (metadata.len(), (metadata.mtime(), metadata.mtime_nsec()))
            && self.chunker.can_reuse(old.extents())
    }

    fn read(&mut self, file: &File, metadata: &Metadata, old: &[Extent], path: &Path) -> Result<Vec<Extent>, Error> {
        let extents = compare((file, metadata, path), old, self.chunker, self.spool.as_deref_mut(), self.progress)?;
        if self.spool.is_some() { Ok(extents) } else { self.chunker.cut_rest(&extents, file, path) }
    }
}

fn is_old(metadata: &Metadata) -> bool {
    let now = clock::since_epoch();
    Duration::new(metadata.ctime().try_into().unwrap_or(0), metadata.ctime_nsec() as u32) + SETTLED_AFTER < now
}

/// Writes back the dirty pages of a file, which makes them read-only in all mappings. Returns whether that worked.
fn write_back(file: &File) -> bool {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call has no pointer arguments. Unlike fdatasync(2), it costs nothing for a clean file.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) == 0 }
}
