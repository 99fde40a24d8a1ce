//! Restores a snapshot into a directory. Shell.
//!
//! The chunks of a database file are spread over the packs of many snapshots. So a restore first creates all files,
//! and then reads each pack once and writes its chunks to wherever they belong.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use narun_folders::beneath::Folder;
use narun_folders::remove::remove_in;

use super::packs::{ChunkRun, Decoder, Packs};
use super::tree::{Tree, parent_of, write_zeros};
use super::{Snapshot, Totals};
use crate::error::failed;
use crate::format::listing::{Body, Entry, Extent, positioned};
use crate::keys::ChunkId;
use crate::{Error, Progress, parallel};

/// The maximum number of chunks in one write: about half a megabyte.
const WRITE_CHUNKS: usize = 32;

/// The options of a restore.
#[derive(Clone, Copy, Default)]
pub struct Restore<'a> {
    /// The files and directories to restore, each at its own relative path. Empty means all.
    pub paths: &'a [PathBuf],
    /// A snapshot that was completely restored into the directory, which has not changed since. Only the differences
    /// are written. Without it, the directory must be empty.
    pub over: Option<&'a Snapshot>,
    /// Whether to wait until the files are on disk.
    pub is_durable: bool,
}

/// Chunks of one pack that belong at a position in a file.
struct Write {
    chunks: std::ops::Range<usize>,
    /// The position in [`Plan::files`].
    file: usize,
    offset: u64,
    len: u64,
}

struct Plan<'a> {
    packs: &'a Packs,
    files: Vec<PathBuf>,
    /// For each pack.
    writes: Vec<Vec<Write>>,
}

impl Snapshot {
    /// Restores into `top`. After an error, the directory is in an unknown state.
    pub fn restore(&self, top: &Folder, options: &Restore<'_>, progress: &Progress) -> Result<Totals, Error> {
        let selection = self.select(options.paths)?;
        if options.paths.is_empty() {
            self.packs.load_all()?;
        }
        if let Some(old) = options.over {
            old.packs.load_all()?;
            self.remove_outdated(old, top)?;
        }
        let writes = self.packs.all().iter().map(|_| Vec::new()).collect();
        let (mut tree, mut plan) = (Tree::new(top), Plan { packs: &self.packs, files: Vec::new(), writes });
        let mut before = options.over.map(|old| (old, old.listing.cursor()));
        for entry in selection.entries() {
            progress.add_file()?;
            let kept = before.as_mut().and_then(|(old, cursor)| Some((*old, cursor.find(entry.path())?)));
            let kept = kept.filter(|(_, old)| is_updated_in_place(old, &entry));
            let file = match &kept {
                Some(_) if entry.body == Body::Folder => Ok(None),
                Some(_) => open(top, entry.path()).and_then(|file| file.set_len(entry.size()).map(|()| Some(file))),
                None => tree.create(&entry),
            };
            if let Some(file) = file.map_err(failed("create", entry.path()))? {
                plan.add(&entry, &file, kept.as_ref().map(|(old, entry)| (&*old.packs, entry)), progress)?;
            }
        }
        let used: Vec<usize> = (0..plan.writes.len()).filter(|pack| !plan.writes[*pack].is_empty()).collect();
        let threads = parallel::computing().max(parallel::TRANSFERS);
        parallel::map(&used, threads, |pack| {
            self.packs.with_any_copy(*pack, || plan.write(*pack, top, options.is_durable, progress))
        })?;

        let for_sync = top.reopen().map_err(failed("open", Path::new("")))?;
        selection.entries().try_for_each(|entry| tree.complete(entry))?;
        let totals = tree.finish()?;
        if options.is_durable {
            nix::unistd::syncfs(&for_sync).map_err(failed("write", Path::new("")))?;
        }
        Ok(totals)
    }

    /// Removes the entries of an earlier restore that are not updated in place, and makes the others writable.
    fn remove_outdated(&self, old: &Self, top: &Folder) -> Result<(), Error> {
        let (mut new, mut removed) = (self.listing.cursor(), None::<PathBuf>);
        for entry in old.listing.entries() {
            let path = entry.path();
            if new.find(path).is_some_and(|new| is_updated_in_place(&entry, &new)) {
                let own = if entry.body == Body::Folder { 0o700 } else { 0o600 };
                if entry.mode & own != own {
                    let found = if entry.path.is_empty() { top.as_entry() } else { top.entry(path) };
                    found.and_then(|found| found.set_mode(own)).map_err(failed("open", path))?;
                }
            } else if !removed.as_ref().is_some_and(|removed| path.starts_with(removed)) {
                let result = parent_of(top, path).and_then(|(parent, name)| remove_in(&parent, name));
                result.map_err(failed("remove", path))?;
                removed = Some(path.to_owned());
            }
        }
        Ok(())
    }
}

fn is_updated_in_place(old: &Entry, new: &Entry) -> bool {
    let is_same_kind = matches!((&old.body, &new.body), (Body::Folder, Body::Folder) | (Body::File(_), Body::File(_)));
    is_same_kind && !old.is_linked && !new.is_linked
}

impl Plan<'_> {
    /// Writes a file's holes and zeros, and plans the writes of the chunks that it does not have from `old`.
    fn add(
        &mut self,
        entry: &Entry,
        file: &File,
        old: Option<(&Packs, &Entry)>,
        progress: &Progress,
    ) -> Result<(), Error> {
        let had = old.map_or(Ok(Vec::new()), |(packs, entry)| chunks_of(packs, entry))?;
        let (index, failed) = (self.files.len(), failed::<io::Error>("write", entry.path()));
        self.files.push(entry.path().to_owned());
        for (mut offset, extent) in positioned(entry.extents()) {
            match extent {
                Extent::Hole(len) if old.is_some() => punch_hole(file, offset, len).map_err(&failed)?,
                Extent::Zeros(len) => write_zeros(file, offset, len).map_err(&failed)?,
                Extent::Hole(_) | Extent::Chunks { .. } => {}
                Extent::Uncut { .. } => return Err(Error::Format),
            }
            let mut serials = extent.serials();
            if serials.is_empty() {
                progress.add_bytes(extent.len())?;
            }
            while !serials.is_empty() {
                let ChunkRun { pack, chunks } = self.packs.take_run(&mut serials, 1)?;
                let chunk = self.packs.table(pack)?[chunks.start];
                let (len, writes) = (u64::from(chunk.len), &mut self.writes[pack]);
                let continues = |last: &&mut Write| {
                    (last.file, last.offset + last.len, last.chunks.end) == (index, offset, chunks.start)
                        && last.chunks.len() < WRITE_CHUNKS
                };
                if had.binary_search(&(offset, chunk.id)).is_ok() {
                    progress.add_bytes(len)?;
                } else if let Some(last) = writes.last_mut().filter(continues) {
                    (last.chunks.end, last.len) = (chunks.end, last.len + len);
                } else {
                    writes.push(Write { chunks, file: index, offset, len });
                }
                offset += len;
            }
        }
        Ok(())
    }

    fn write(&self, pack: usize, top: &Folder, is_durable: bool, progress: &Progress) -> Result<(), Error> {
        let writes = &self.writes[pack];
        let fetched = self.packs.fetch(pack, writes.iter().map(|write| write.chunks.clone()))?;
        let (mut decoder, mut bytes) = (Decoder::new(), Vec::new());
        for writes in writes.chunk_by(|a, b| a.file == b.file) {
            let path = &self.files[writes[0].file];
            let file = open(top, path).map_err(failed("open", path))?;
            for write in writes {
                bytes.clear();
                fetched.decode(write.chunks.clone(), &mut decoder, &mut bytes)?;
                file.write_all_at(&bytes, write.offset).map_err(failed("write", path))?;
                if is_durable && write.chunks.len() == WRITE_CHUNKS {
                    start_write_back(&file, write);
                }
                progress.add_bytes(write.len)?;
            }
        }
        Ok(())
    }
}

/// The position and ID of each chunk of a file, ascending.
fn chunks_of(packs: &Packs, entry: &Entry) -> Result<Vec<(u64, ChunkId)>, Error> {
    let mut chunks = Vec::new();
    for (mut offset, extent) in positioned(entry.extents()) {
        for serial in extent.serials() {
            let chunk = packs.chunk(serial)?;
            chunks.push((offset, chunk.id));
            offset += u64::from(chunk.len);
        }
    }
    Ok(chunks)
}

fn open(top: &Folder, path: &Path) -> io::Result<File> {
    top.entry(path)?.write()
}

fn punch_hole(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, flags, offset.cast_signed(), len.cast_signed()) {
        Err(Errno::EOPNOTSUPP) => write_zeros(file, offset, len),
        punched => Ok(punched?),
    }
}

/// Lets the disk work while the next chunks are decoded. The final sync reports any error.
fn start_write_back(file: &File, write: &Write) {
    let (offset, len) = (write.offset.cast_signed(), write.len.cast_signed());
    // SAFETY: the call has no pointer arguments.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE) };
}
