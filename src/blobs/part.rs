//! A blob that is arriving piece by piece, from members or from the CLI. Shell.
//!
//! A part is a sparse file of the blob's size. Nothing on disk records which pieces are present: they are hashed when
//! the part is opened. A transfer can therefore resume after any crash without trusting data left by a power failure.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use parking_lot::Mutex;
use tokio::sync::watch;

use narun_core::ids::BlobHash;
use narun_sys::blocking;

use crate::disk::{self};
use crate::early_copy::EarlyCopy;
use crate::manifest::{Manifest, piece_count, piece_range};
use crate::reuse::Reusable;
use crate::store::{BlobError, BlobStore, PARTS, file};
use crate::swarm::{PieceSet, Portion};
use crate::write_back::WriteBack;

/// How long an idle part is kept: an upload interrupted in the evening can resume in the morning.
pub const PART_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of idle parts. Each cancelled build may leave one.
const IDLE_PARTS_MAX: usize = 8;

/// A larger blob is evicted from the page cache as it is written, unless peers are reading it. Otherwise it would
/// displace the files of services.
const CACHED_LEN_MAX: u64 = 256 << 20;

/// Number of pieces between page cache evictions.
const EVICT_EVERY: u32 = 16;

/// The parts in use, by path. The inner lock is held while a part is opened or completed.
pub(crate) type OpenParts = Mutex<BTreeMap<PathBuf, Weak<Claim>>>;

/// Keeps a file in `parts/` from being removed.
pub(crate) type Claim = Mutex<Weak<Part>>;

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
    /// The missing ranges of pieces that were partly found in other blobs.
    gaps: Mutex<BTreeMap<u32, Vec<Range<u64>>>>,
    /// The blobs that data was reused from.
    bases: Vec<BlobHash>,
    write_back: WriteBack,
    early_copy: Mutex<Option<EarlyCopy>>,
}

/// The result of accepting a portion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortionOutcome {
    /// The piece is stored.
    Stored,
    /// The piece does not match its hash, but some of it came from the local disk. The entire piece must be requested.
    Unclear,
    /// The sender's data does not match the hash.
    Wrong,
}

impl BlobStore {
    /// Opens the part for a blob, keeping the pieces of an earlier transfer and reusing data from other blobs.
    pub async fn open_part(&self, manifest: Manifest) -> Result<Arc<Part>, BlobError> {
        self.in_thread(|store| {
            let path = store.path(PARTS, &manifest.hash(), manifest.size());
            let claim = store.claim(&path);
            let mut open = claim.lock();
            if let Some(part) = open.upgrade() {
                return Ok(part);
            }
            let part = Arc::new(Part::open(store, manifest, path, claim.clone())?);
            *open = Arc::downgrade(&part);
            Ok(part)
        })
        .await
    }

    /// Removes parts that are not in use and have not been written for `idle_for`. Returns the number of bytes freed.
    pub async fn remove_parts(&self, idle_for: Duration) -> u64 {
        self.in_thread(move |store| store.remove_idle_parts(idle_for)).await
    }

    /// Returns the bytes used by all parts, and by the parts that are not in use.
    pub async fn parts_len(&self) -> (u64, u64) {
        self.in_thread(|store| {
            let (files, open) = (disk::newest_first(&store.folder(PARTS)), store.open_parts().lock());
            let idle = files.iter().filter(|(path, _)| !is_claimed(&open, path));
            (files.iter().map(|(_, file)| on_disk(file)).sum(), idle.map(|(_, file)| on_disk(file)).sum())
        })
        .await
    }

    pub(crate) fn claim(&self, path: &Path) -> Arc<Claim> {
        let mut open = self.open_parts().lock();
        open.retain(|_, claim| claim.strong_count() > 0);
        let claim: Arc<Claim> = open.get(path).and_then(Weak::upgrade).unwrap_or_default();
        open.insert(path.to_owned(), Arc::downgrade(&claim));
        claim
    }

    fn remove_idle_parts(&self, idle_for: Duration) -> u64 {
        let open = self.open_parts().lock();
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

/// The number of bytes allocated to a sparse file.
fn on_disk(metadata: &std::fs::Metadata) -> u64 {
    metadata.len().min(metadata.blocks() * 512)
}

impl Part {
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the missing portions, in order.
    pub fn missing(&self) -> Vec<Portion> {
        (0..piece_count(self.manifest.size()))
            .filter(|piece| !self.has(*piece))
            .map(|piece| self.wanted(piece))
            .collect()
    }

    /// Verifies and stores the data of a portion. The work starts immediately.
    pub fn accept(
        self: &Arc<Self>,
        portion: Portion,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<PortionOutcome, BlobError>> + use<> {
        let part = self.clone();
        blocking(move || part.complete_piece(&portion, &bytes))
    }

    /// Commits the part as a complete, durable blob. Returns false if pieces are missing.
    pub async fn finish(self: &Arc<Self>) -> Result<bool, BlobError> {
        if self.here.borrow().len() < piece_count(self.manifest.size()) {
            return Ok(false);
        }
        let part = self.clone();
        blocking(move || {
            let mut open = part.claim.lock();
            // Another transfer may have finished it.
            if open.ptr_eq(&Arc::downgrade(&part)) {
                *open = Weak::new();
                part.store.commit(&part.file, &part.path, &part.manifest)?;
            }
            if let Some(copy) = part.early_copy.lock().take() {
                copy.finish(&part.store, &part.manifest);
            }
            let hash = part.manifest.hash();
            part.store.has(&hash).then_some(true).ok_or(BlobError::Missing(hash))
        })
        .await
    }

    /// Also writes the blob's executable from now on, if that is worthwhile.
    pub(crate) async fn copy_early(self: &Arc<Self>) {
        let part = self.clone();
        blocking(move || *part.early_copy.lock() = EarlyCopy::begin(&part.store, part.manifest.size())).await;
    }

    pub(crate) fn missing_len(&self) -> usize {
        self.missing().iter().filter_map(|portion| portion.checked_len(self.manifest.size())).sum()
    }

    /// The percentage of pieces that are verified.
    pub(crate) fn percent(&self) -> u32 {
        100 * self.here.borrow().len() / piece_count(self.manifest.size())
    }

    /// Subscribes to the set of verified pieces.
    pub(crate) fn here(&self) -> watch::Receiver<PieceSet> {
        self.here.subscribe()
    }

    /// Returns a file handle for reading verified pieces.
    pub(crate) fn file(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// The portion to request to complete a piece.
    pub(crate) fn wanted(&self, piece: u32) -> Portion {
        Portion { piece, ranges: self.gaps.lock().get(&piece).cloned().unwrap_or_else(|| vec![self.range(piece)]) }
    }

    fn open(store: &BlobStore, manifest: Manifest, path: PathBuf, claim: Arc<Claim>) -> Result<Self, BlobError> {
        let size = manifest.size();
        let written = std::fs::metadata(&path).map_or(0, |metadata| on_disk(&metadata));
        let space = || store.check_space(size.saturating_sub(written));
        store.remove_idle_parts(if space().is_ok() { PART_KEPT_FOR } else { Duration::ZERO });
        space()?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.and_then(|file| file.set_len(size).map(|()| file));
        let file = file.map_err(|cause| store.write_error(&path, cause))?;
        let reusable = Reusable::find(store, &manifest);
        let ((here, gaps), bases, write_back) = (Default::default(), reusable.bases(), WriteBack::of(&path));
        let early_copy = Mutex::default();
        let part =
            Self { store: store.clone(), manifest, file, path, claim, here, gaps, bases, write_back, early_copy };
        for piece in 0..piece_count(size) {
            if (written > 0 || size == 0) && part.manifest.verifies(piece, &part.read(piece)?) {
                part.here.send_modify(|here| here.insert(piece));
            } else if let Some((bytes, gaps)) = reusable.read(&part.range(piece)) {
                if gaps.is_empty() {
                    part.store_reused(piece, &bytes)?;
                } else {
                    part.write(piece, &bytes)?;
                    part.gaps.lock().insert(piece, gaps);
                }
            }
        }
        Ok(part)
    }

    fn complete_piece(&self, portion: &Portion, mut bytes: &[u8]) -> Result<PortionOutcome, BlobError> {
        let piece = portion.piece;
        if portion.checked_len(self.manifest.size()) != Some(bytes.len()) {
            return Ok(PortionOutcome::Wrong);
        }
        if self.has(piece) {
            return Ok(PortionOutcome::Stored);
        }
        let range = self.range(piece);
        if bytes.len() as u64 == range.end - range.start {
            return Ok(if self.store_piece(piece, bytes)? { PortionOutcome::Stored } else { PortionOutcome::Wrong });
        }
        let mut whole = self.read(piece)?;
        for gap in &portion.ranges {
            let (head, rest) = bytes.split_at((gap.end - gap.start) as usize);
            whole[(gap.start - range.start) as usize..][..head.len()].copy_from_slice(head);
            bytes = rest;
        }
        self.gaps.lock().remove(&piece);
        self.store_reused(piece, &whole)
    }

    /// Stores a piece that contains data from other blobs.
    fn store_reused(&self, piece: u32, bytes: &[u8]) -> Result<PortionOutcome, BlobError> {
        if self.store_piece(piece, bytes)? {
            return Ok(PortionOutcome::Stored);
        }
        self.store.suspects().extend(&self.bases);
        Ok(PortionOutcome::Unclear)
    }

    /// Returns false if `bytes` does not match the piece's hash.
    fn store_piece(&self, piece: u32, bytes: &[u8]) -> Result<bool, BlobError> {
        let is_right = self.manifest.verifies(piece, bytes);
        if is_right {
            self.write(piece, bytes)?;
            self.here.send_modify(|here| here.insert(piece));
            self.early_copy.lock().take_if(|copy| copy.write(piece, self.range(piece).start, bytes).is_err());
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
        piece_range(self.manifest.size(), piece).expect("piece numbers are validated on receipt")
    }
}

/// Appends a range of `file` to `bytes`.
pub(crate) fn read_onto(bytes: &mut Vec<u8>, file: &File, range: &Range<u64>) -> io::Result<()> {
    let at = bytes.len();
    bytes.resize(at + (range.end - range.start) as usize, 0);
    file.read_exact_at(&mut bytes[at..], range.start)
}
