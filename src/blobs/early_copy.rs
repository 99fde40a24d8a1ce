//! Writes an executable while its blob is still arriving. Shell. All operations block.
//!
//! A fetch mostly waits for the network, so the copy costs no time then. Made afterwards, it would delay the start of
//! the program. Every piece of the copy is verified in memory and written from there.
//!
//! An early copy is optional. After any failure it is dropped, and `executable` copies the complete blob.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};

use tempfile::{NamedTempFile, TempPath};

use narun_core::ids::BlobHash;

use crate::executable::MODE;
use crate::manifest::{Manifest, PIECE_LEN_MAX, piece_count, piece_range};
use crate::part::read_onto;
use crate::store::BlobStore;
use crate::swarm::PieceSet;
use crate::write_back::{TRICKLED_LEN_MAX, Trickle};

/// An incomplete copy. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct EarlyCopy {
    file: NamedTempFile,
    written: PieceSet,
}

impl EarlyCopy {
    /// Returns `None` if the blob is too small to gain from an early copy or too large to leave unsynced, or if the
    /// disk lacks space for both the blob and the copy.
    pub(crate) fn begin(store: &BlobStore, size: u64) -> Option<Self> {
        if size <= PIECE_LEN_MAX || size > TRICKLED_LEN_MAX {
            return None;
        }
        store.check_space(2 * size).ok()?;
        Some(Self { file: store.temporary().ok()?, written: PieceSet::default() })
    }

    /// Writes a verified piece, which starts at offset `at`.
    pub(crate) fn write(&mut self, piece: u32, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.as_file().write_all_at(bytes, at)?;
        self.written.insert(piece);
        Ok(())
    }

    /// Takes the missing pieces from the complete blob, and leaves the copy for [`BlobStore::install_early_copy`].
    pub(crate) fn finish(mut self, store: &BlobStore, manifest: &Manifest) -> Option<()> {
        let (blob, size) = store.open_whole(&manifest.hash()).ok()?;
        let missing: Vec<u32> = (0..piece_count(size)).filter(|piece| !self.written.contains(*piece)).collect();
        let mut bytes = Vec::new();
        for piece in missing {
            let range = piece_range(size, piece)?;
            bytes.clear();
            read_onto(&mut bytes, &blob, &range).ok().filter(|()| manifest.verifies(piece, &bytes))?;
            self.write(piece, range.start, &bytes).ok()?;
        }
        self.file.as_file().set_permissions(Permissions::from_mode(MODE)).ok()?;
        // A file that is open for writing cannot be executed.
        let closed: TempPath = self.file.into_temp_path();
        store.early_copies().insert(manifest.hash(), closed);
        Some(())
    }
}

impl BlobStore {
    /// Renames a finished early copy to `bin/<hash>`. Returns false if there is none, or if it cannot be used.
    pub(crate) fn install_early_copy(&self, hash: &BlobHash) -> bool {
        let Some(copy) = self.early_copies().remove(hash) else { return false };
        let Some(trickle) = Trickle::reserve() else { return false };
        let target = self.layout().executable(hash);
        if copy.persist(&target).is_err() {
            return false;
        }
        // The kernel writes back whatever the trickle does not.
        let _ = trickle.start(&target);
        self.executables().insert(*hash);
        tracing::info!(blob = %hash.short(), "executable created");
        true
    }
}
