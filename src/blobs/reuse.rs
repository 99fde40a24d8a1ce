//! Finds the chunks of a new blob in the local blobs. Shell. All operations block.
//!
//! There is no index to maintain: manifests are read when a transfer starts, newest first.

use std::collections::HashMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use narun_core::ids::BlobHash;

use crate::disk::newest_first;
use crate::manifest::{ChunkId, Manifest};
use crate::store::{BlobStore, MANIFESTS, WHOLE, parse_name};

/// Maximum total size of the manifests searched: enough for 50 GiB of blobs, in about 0.1 s. For a smaller blob the
/// limit is the blob's size, because fetching it would be faster.
const SEARCHED_LEN_MAX: u64 = 32 << 20;

/// Maximum number of blobs to reuse chunks from. Each needs an open file.
const BASES_MAX: usize = 32;

/// The locations of a new blob's data in local blobs.
#[derive(Debug, Default)]
pub(crate) struct Reusable {
    bases: Vec<(BlobHash, File)>,
    /// In the order of the new blob.
    runs: Vec<SharedChunks>,
}

/// Chunks that are consecutive in both blobs.
#[derive(Debug)]
struct SharedChunks {
    target: Range<u64>,
    base: usize,
    offset: u64,
}

impl Reusable {
    pub(crate) fn find(store: &BlobStore, manifest: &Manifest) -> Self {
        let mut this = Self::default();
        let places = this.search(store, manifest);
        for (chunk @ (_, len), start) in manifest.chunks() {
            let Some((base, offset)) = places[&chunk] else { continue };
            let end = start + u64::from(len);
            match this.runs.last_mut() {
                Some(run) if (run.base, run.target.end, run.offset_of(start)) == (base, start, offset) => {
                    run.target.end = end;
                }
                _ => this.runs.push(SharedChunks { target: start..end, base, offset }),
            }
        }
        this
    }

    /// The blobs that chunks are reused from.
    pub(crate) fn bases(&self) -> Vec<BlobHash> {
        self.bases.iter().map(|(hash, _)| *hash).collect()
    }

    /// Returns the unverified data for a range of the new blob, and the gaps in it. `None` if none of the range is
    /// available locally.
    pub(crate) fn read(&self, range: &Range<u64>) -> Option<(Vec<u8>, Vec<Range<u64>>)> {
        let runs = &self.runs[self.runs.partition_point(|run| run.target.end <= range.start)..];
        let mut runs = runs.iter().take_while(|run| run.target.start < range.end).peekable();
        runs.peek()?;
        let (mut bytes, mut gaps, mut at) = (vec![0; (range.end - range.start) as usize], Vec::new(), range.start);
        for run in runs {
            let (start, end) = (run.target.start.max(range.start), run.target.end.min(range.end));
            let place = &mut bytes[(start - range.start) as usize..(end - range.start) as usize];
            self.bases[run.base].1.read_exact_at(place, run.offset_of(start)).ok()?;
            gaps.push(at..start);
            at = end;
        }
        gaps.push(at..range.end);
        gaps.retain(|gap| !gap.is_empty());
        Some((bytes, gaps))
    }

    /// Finds a base blob and an offset for each chunk of the new blob.
    fn search(&mut self, store: &BlobStore, manifest: &Manifest) -> HashMap<ChunkId, Option<(usize, u64)>> {
        let mut places: HashMap<_, _> = manifest.chunks().map(|(chunk, _)| (chunk, None)).collect();
        if places.is_empty() {
            return places;
        }
        let mut budget = manifest.size().min(SEARCHED_LEN_MAX);
        for (path, metadata) in newest_first(&store.folder(MANIFESTS)) {
            let Some(left) = budget.checked_sub(metadata.len()) else { continue };
            budget = left;
            let Some((hash, size)) = parse_name(&path) else { continue };
            let Some(base) = store.stored_manifest(&hash, size) else { continue };
            let Ok(file) = File::open(store.path(WHOLE, &hash, size)) else { continue };
            let mut is_used = false;
            for (chunk, offset) in base.chunks() {
                if let Some(place @ None) = places.get_mut(&chunk) {
                    (*place, is_used) = (Some((self.bases.len(), offset)), true);
                }
            }
            self.bases.extend(is_used.then_some((hash, file)));
            if self.bases.len() == BASES_MAX {
                break;
            }
        }
        places
    }
}

impl SharedChunks {
    /// Maps an offset in the new blob to an offset in the base.
    fn offset_of(&self, target: u64) -> u64 {
        self.offset + (target - self.target.start)
    }
}
