//! A blob that is arriving piece by piece, from members or from the command line. Shell.
//!
//! A part is a sparse file of the blob's size. Nothing on the disk says which pieces it has: they are hashed when it is
//! opened. So a transfer goes on after any crash, and believes nothing that a power cut has left.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use tokio::sync::watch;

use super::disk::{self, blocking};
use super::manifest::{Manifest, piece_count, piece_range};
use super::reuse::Reusable;
use super::store::{BlobError, BlobStore, PARTS, file, locked};
use super::swarm::{PieceSet, Portion};
use super::write_back::WriteBack;
use crate::ids::BlobHash;

/// How long a part that nobody writes to is kept: an upload that broke in the evening goes on in the morning.
pub const PART_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// How many such parts are kept. Each cancelled build may leave one.
const IDLE_PARTS_MAX: usize = 8;

/// A larger blob leaves the page cache as it is written, unless peers read it: it would push out the files of services.
const CACHED_LEN_MAX: u64 = 256 << 20;

/// After how many pieces that is done.
const EVICT_EVERY: u32 = 16;

/// The parts that somebody holds, by their paths. The inner lock is held while one is opened or completed.
pub(super) type OpenParts = Mutex<BTreeMap<PathBuf, Weak<Claim>>>;

/// Keeps a file in `parts/` from being removed.
pub(super) type Claim = Mutex<Weak<Part>>;

/// An open part. Several transfers may share it.
#[derive(Debug)]
pub struct Part {
    store: BlobStore,
    manifest: Manifest,
    file: File,
    path: PathBuf,
    claim: Arc<Claim>,
    /// The verified pieces.
    here: watch::Sender<PieceSet>,
    /// What is missing of pieces whose other bytes were found in other blobs.
    gaps: Mutex<BTreeMap<u32, Vec<Range<u64>>>>,
    /// Those blobs.
    bases: Vec<BlobHash>,
    write_back: WriteBack,
}

/// What became of a portion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Its piece is here.
    Stored,
    /// The piece does not match, but some of it came from this disk. All of it is needed now.
    Unclear,
    /// The sender's bytes do not match.
    Wrong,
}

impl BlobStore {
    /// Opens the part for a blob, with all that an earlier transfer has left and that other blobs contain.
    pub async fn open_part(&self, manifest: Manifest) -> Result<Arc<Part>, BlobError> {
        self.in_thread(|store| {
            let path = store.path(PARTS, &manifest.hash(), manifest.size());
            let claim = store.claim(&path);
            let mut open = locked(&claim);
            if let Some(part) = open.upgrade() {
                return Ok(part);
            }
            let part = Arc::new(Part::open(store, manifest, path, claim.clone())?);
            *open = Arc::downgrade(&part);
            Ok(part)
        })
        .await
    }

    /// Removes parts that nobody holds, or has written to for this long. Gives the bytes that are freed.
    pub async fn remove_parts(&self, idle_for: Duration) -> u64 {
        self.in_thread(move |store| store.remove_idle_parts(idle_for)).await
    }

    /// The bytes in parts: in all of them, and in those that nobody holds.
    pub async fn parts_len(&self) -> (u64, u64) {
        self.in_thread(|store| {
            let (files, open) = (disk::newest_first(&store.folder(PARTS)), locked(store.open_parts()));
            let idle = files.iter().filter(|(path, _)| !is_claimed(&open, path));
            (files.iter().map(|(_, file)| on_disk(file)).sum(), idle.map(|(_, file)| on_disk(file)).sum())
        })
        .await
    }

    pub(super) fn claim(&self, path: &Path) -> Arc<Claim> {
        let mut open = locked(self.open_parts());
        open.retain(|_, claim| claim.strong_count() > 0);
        let claim: Arc<Claim> = open.get(path).and_then(Weak::upgrade).unwrap_or_default();
        open.insert(path.to_owned(), Arc::downgrade(&claim));
        claim
    }

    fn remove_idle_parts(&self, idle_for: Duration) -> u64 {
        let open = locked(self.open_parts());
        let idle = disk::newest_first(&self.folder(PARTS)).into_iter().filter(|(path, _)| !is_claimed(&open, path));
        let mut freed = 0;
        for (rank, (path, metadata)) in idle.enumerate() {
            let age = metadata.modified().ok().and_then(|at| at.elapsed().ok()).unwrap_or_default();
            if (rank >= IDLE_PARTS_MAX || age >= idle_for) && disk::remove(&path).is_ok() {
                freed += on_disk(&metadata);
            }
        }
        freed
    }
}

fn is_claimed(open: &BTreeMap<PathBuf, Weak<Claim>>, path: &Path) -> bool {
    open.get(path).is_some_and(|claim| claim.strong_count() > 0)
}

/// The bytes of a sparse file that take room.
fn on_disk(metadata: &std::fs::Metadata) -> u64 {
    metadata.len().min(metadata.blocks() * 512)
}

impl Part {
    /// What it is to become.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// All that is missing, in order.
    pub fn missing(&self) -> Vec<Portion> {
        (0..piece_count(self.manifest.size()))
            .filter(|piece| !self.has(*piece))
            .map(|piece| self.wanted(piece))
            .collect()
    }

    /// Verifies and stores the bytes of a portion. The work begins at once.
    pub fn accept(
        self: &Arc<Self>,
        portion: Portion,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<Verdict, BlobError>> + use<> {
        let part = self.clone();
        blocking(move || part.complete_piece(&portion, &bytes))
    }

    /// Makes the blob whole and durable. False while pieces are missing.
    pub async fn finish(self: &Arc<Self>) -> Result<bool, BlobError> {
        if self.here.borrow().len() < piece_count(self.manifest.size()) {
            return Ok(false);
        }
        let part = self.clone();
        blocking(move || {
            let mut open = locked(&part.claim);
            // Another transfer may have finished it.
            if open.ptr_eq(&Arc::downgrade(&part)) {
                *open = Weak::new();
                part.store.commit(&part.file, &part.path, &part.manifest)?;
            }
            let hash = part.manifest.hash();
            part.store.has(&hash).then_some(true).ok_or(BlobError::Missing(hash))
        })
        .await
    }

    /// How many bytes are missing.
    pub(super) fn missing_len(&self) -> usize {
        self.missing().iter().filter_map(|portion| portion.checked_len(self.manifest.size())).sum()
    }

    /// How much of it is verified, from 0 to 100.
    pub(super) fn percent(&self) -> u32 {
        100 * self.here.borrow().len() / piece_count(self.manifest.size())
    }

    /// The verified pieces, as they come.
    pub(super) fn here(&self) -> watch::Receiver<PieceSet> {
        self.here.subscribe()
    }

    /// Its file, to read verified pieces from.
    pub(super) fn file(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// What to ask for to get a piece.
    pub(super) fn wanted(&self, piece: u32) -> Portion {
        Portion { piece, ranges: locked(&self.gaps).get(&piece).cloned().unwrap_or_else(|| vec![self.range(piece)]) }
    }

    fn open(store: &BlobStore, manifest: Manifest, path: PathBuf, claim: Arc<Claim>) -> Result<Self, BlobError> {
        let size = manifest.size();
        let written = std::fs::metadata(&path).map_or(0, |metadata| on_disk(&metadata));
        let room = || store.check_space(size.saturating_sub(written));
        store.remove_idle_parts(if room().is_ok() { PART_KEPT_FOR } else { Duration::ZERO });
        room()?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.and_then(|file| file.set_len(size).map(|()| file));
        let file = file.map_err(|cause| store.write_error(&path, cause))?;
        let reusable = Reusable::find(store, &manifest);
        let ((here, gaps), bases, write_back) = (Default::default(), reusable.bases(), WriteBack::of(&path));
        let part = Self { store: store.clone(), manifest, file, path, claim, here, gaps, bases, write_back };
        for piece in 0..piece_count(size) {
            if (written > 0 || size == 0) && part.manifest.verifies(piece, &part.read(piece)?) {
                part.here.send_modify(|here| here.insert(piece));
            } else if let Some((bytes, gaps)) = reusable.read(&part.range(piece)) {
                if gaps.is_empty() {
                    part.store_reused(piece, &bytes)?;
                } else {
                    part.write(piece, &bytes)?;
                    locked(&part.gaps).insert(piece, gaps);
                }
            }
        }
        Ok(part)
    }

    fn complete_piece(&self, portion: &Portion, mut bytes: &[u8]) -> Result<Verdict, BlobError> {
        let piece = portion.piece;
        if portion.checked_len(self.manifest.size()) != Some(bytes.len()) {
            return Ok(Verdict::Wrong);
        }
        if self.has(piece) {
            return Ok(Verdict::Stored);
        }
        let range = self.range(piece);
        if bytes.len() as u64 == range.end - range.start {
            return Ok(if self.store_piece(piece, bytes)? { Verdict::Stored } else { Verdict::Wrong });
        }
        let mut whole = self.read(piece)?;
        for gap in &portion.ranges {
            let (head, rest) = bytes.split_at((gap.end - gap.start) as usize);
            whole[(gap.start - range.start) as usize..][..head.len()].copy_from_slice(head);
            bytes = rest;
        }
        locked(&self.gaps).remove(&piece);
        self.store_reused(piece, &whole)
    }

    /// Stores a piece that has bytes of other blobs.
    fn store_reused(&self, piece: u32, bytes: &[u8]) -> Result<Verdict, BlobError> {
        if self.store_piece(piece, bytes)? {
            return Ok(Verdict::Stored);
        }
        self.store.suspects().extend(&self.bases);
        Ok(Verdict::Unclear)
    }

    /// False if the bytes are not that piece.
    fn store_piece(&self, piece: u32, bytes: &[u8]) -> Result<bool, BlobError> {
        let is_right = self.manifest.verifies(piece, bytes);
        if is_right {
            self.write(piece, bytes)?;
            self.here.send_modify(|here| here.insert(piece));
        }
        Ok(is_right)
    }

    fn write(&self, piece: u32, bytes: &[u8]) -> Result<(), BlobError> {
        let failed = |cause| self.store.write_error(&self.path, cause);
        self.store.check_space(bytes.len() as u64)?;
        self.file.write_all_at(bytes, self.range(piece).start).map_err(failed)?;
        self.write_back.wrote(bytes.len() as u64);
        if self.manifest.size() > CACHED_LEN_MAX && piece.is_multiple_of(EVICT_EVERY) && self.here.receiver_count() == 0
        {
            // Advice only.
            let _ = posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
        Ok(())
    }

    fn read(&self, piece: u32) -> Result<Vec<u8>, BlobError> {
        let mut bytes = Vec::new();
        read_onto(&mut bytes, &self.file, &self.range(piece)).map_err(|cause| file("read", &self.path, cause))?;
        Ok(bytes)
    }

    fn has(&self, piece: u32) -> bool {
        self.here.borrow().contains(piece)
    }

    fn range(&self, piece: u32) -> Range<u64> {
        piece_range(self.manifest.size(), piece).expect("numbers of pieces are checked where they come in")
    }
}

/// Appends a range of a file.
pub(super) fn read_onto(bytes: &mut Vec<u8>, file: &File, range: &Range<u64>) -> io::Result<()> {
    let at = bytes.len();
    bytes.resize(at + (range.end - range.start) as usize, 0);
    file.read_exact_at(&mut bytes[at..], range.start)
}
