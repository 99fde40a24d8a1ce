//! The blobs that services refer to. Tracked per service, so that one change does not rescan ten thousand services.
//! Pure.

use std::collections::BTreeMap;

use narun_core::ids::{BlobHash, NodeKey, ServiceName};
use narun_core::image::Image;
use narun_core::release::Blob;
use narun_crdt::catalog::DocKey;
use narun_ledger_core::job::{BlobChanges, JobBlob};

/// A reference to a blob from one retained revision of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Use {
    pub(crate) hash: BlobHash,
    /// Size in bytes.
    pub(crate) size: u64,
    /// The node that received the upload.
    pub(crate) author: NodeKey,
    /// Whether this node runs the blob or is about to.
    pub(crate) to_run: bool,
    /// For the index of a release or container image that this node runs, the blobs that are unpacked with it.
    pub(crate) parts: Vec<Blob>,
}

impl Use {
    /// The references of a binary, a release or a container image.
    pub(crate) fn of_image(image: &Image, author: NodeKey, to_run: bool) -> Vec<Self> {
        let of = |Blob { hash, size }| Self { hash, size, author, to_run: false, parts: Vec::new() };
        let run = image.executables().filter(|_| to_run).map(|(blob, parts)| Self { to_run, parts, ..of(blob) });
        image.blobs().map(of).chain(run).collect()
    }
}

/// All references to one blob.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    size: u64,
    count: usize,
    to_run: usize,
    parts: Vec<Blob>,
    authors: BTreeMap<NodeKey, usize>,
}

/// The blob references of all services and jobs.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    services: BTreeMap<ServiceName, Vec<Use>>,
    /// Those of workflows and named images.
    documents: BTreeMap<DocKey, Vec<Use>>,
    jobs: BTreeMap<BlobHash, Use>,
    blobs: BTreeMap<BlobHash, Uses>,
    knows_jobs: bool,
}

impl Demand {
    /// Replaces a service's references. Returns the blobs whose references may have changed.
    pub(crate) fn set(&mut self, name: &ServiceName, uses: Vec<Use>) -> Vec<BlobHash> {
        if self.services.get(name).map_or(&[][..], Vec::as_slice) == uses {
            return Vec::new();
        }
        let before = self.services.remove(name).unwrap_or_default();
        let changed = self.replace(&before, &uses);
        if !uses.is_empty() {
            self.services.insert(name.clone(), uses);
        }
        changed
    }

    /// Like [`Demand::set`], for a workflow or a named image.
    pub(crate) fn set_document(&mut self, key: &DocKey, uses: Vec<Use>) -> Vec<BlobHash> {
        let before = self.documents.remove(key).unwrap_or_default();
        let changed = self.replace(&before, &uses);
        if !uses.is_empty() {
            self.documents.insert(key.clone(), uses);
        }
        changed
    }

    fn replace(&mut self, before: &[Use], after: &[Use]) -> Vec<BlobHash> {
        before.iter().for_each(|gone| self.remove(gone));
        after.iter().for_each(|new| self.blobs.entry(new.hash).or_default().add(new));
        before.iter().chain(after).map(|one| one.hash).collect()
    }

    /// Changes the references of jobs. Returns the blobs whose references may have changed.
    pub(crate) fn change_jobs(&mut self, BlobChanges { is_whole, mut blobs }: BlobChanges) -> Vec<BlobHash> {
        self.knows_jobs |= is_whole;
        for hash in self.jobs.keys().take_while(|_| is_whole) {
            blobs.entry(*hash).or_default();
        }
        for (hash, blob) in &blobs {
            if let Some(gone) = self.jobs.remove(hash) {
                self.remove(&gone);
            }
            if let Some(JobBlob { hash, size, author }) = *blob {
                let new = Use { hash, size, author, to_run: false, parts: Vec::new() };
                self.blobs.entry(hash).or_default().add(&new);
                self.jobs.insert(hash, new);
            }
        }
        blobs.into_keys().collect()
    }

    /// Whether the ledger has reported the blobs that jobs refer to.
    pub(crate) fn knows_jobs(&self) -> bool {
        self.knows_jobs
    }

    /// The references of all jobs.
    pub(crate) fn of_jobs(&self) -> impl Iterator<Item = &Use> {
        self.jobs.values()
    }

    /// The references to one blob.
    pub(crate) fn uses(&self, hash: &BlobHash) -> Option<&Uses> {
        self.blobs.get(hash)
    }

    /// All referenced blobs.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = (&BlobHash, &Uses)> {
        self.blobs.iter()
    }

    fn remove(&mut self, gone: &Use) {
        let Some(uses) = self.blobs.get_mut(&gone.hash) else { return };
        uses.count -= 1;
        uses.to_run -= usize::from(gone.to_run);
        if let Some(count) = uses.authors.get_mut(&gone.author) {
            *count -= 1;
        }
        uses.authors.retain(|_, count| *count > 0);
        if uses.count == 0 {
            self.blobs.remove(&gone.hash);
        }
    }
}

impl Uses {
    fn add(&mut self, new: &Use) {
        self.size = new.size;
        self.count += 1;
        if !new.parts.is_empty() {
            self.parts.clone_from(&new.parts);
        }
        self.to_run += usize::from(new.to_run);
        *self.authors.entry(new.author).or_default() += 1;
    }

    /// Size in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Whether this node runs the blob or is about to.
    pub(crate) fn is_to_run(&self) -> bool {
        self.to_run > 0
    }

    /// The parts of the release, if this node runs it.
    pub(crate) fn parts(&self) -> &[Blob] {
        if self.is_to_run() { &self.parts } else { &[] }
    }

    /// The nodes that received the upload.
    pub(crate) fn authors(&self) -> impl Iterator<Item = &NodeKey> {
        self.authors.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ServiceName {
        ServiceName::new(text).unwrap()
    }

    fn of(blob: u8, author: u8, to_run: bool) -> Use {
        Use {
            hash: BlobHash([blob; 32]),
            size: u64::from(blob),
            author: NodeKey([author; 32]),
            to_run,
            parts: Vec::new(),
        }
    }

    fn shown(demand: &Demand) -> Vec<(u8, bool, Vec<u8>)> {
        let blobs = demand.blobs();
        blobs
            .map(|(hash, uses)| (hash.0[0], uses.is_to_run(), uses.authors().map(|author| author.0[0]).collect()))
            .collect()
    }

    #[test]
    fn a_blob_is_asked_for_as_long_as_one_service_asks_for_it() {
        let mut demand = Demand::default();
        demand.set(&name("a"), vec![of(1, 7, true), of(2, 7, false)]);
        demand.set(&name("b"), vec![of(1, 8, false), of(1, 7, false)]);
        assert_eq!(shown(&demand), [(1, true, vec![7, 8]), (2, false, vec![7])]);
        demand.set(&name("a"), vec![]);
        assert_eq!(shown(&demand), [(1, false, vec![7, 8])]);
        demand.set(&name("b"), vec![of(1, 7, false)]);
        assert_eq!(shown(&demand), [(1, false, vec![7])]);
        demand.set(&name("b"), vec![]);
        assert_eq!((shown(&demand).len(), demand.services.len()), (0, 0));
    }

    #[test]
    fn a_whole_list_of_job_blobs_replaces_earlier_changes() {
        let changes = |is_whole, blobs: &[(u8, bool)]| {
            let blob = |hash| JobBlob { hash, size: 1, author: NodeKey([7; 32]) };
            let entry = |(n, is_needed): &(u8, bool)| (BlobHash([*n; 32]), is_needed.then(|| blob(BlobHash([*n; 32]))));
            BlobChanges { is_whole, blobs: blobs.iter().map(entry).collect() }
        };
        let numbers = |demand: &Demand| demand.blobs().map(|(hash, _)| hash.0[0]).collect::<Vec<_>>();
        let mut demand = Demand::default();
        demand.change_jobs(changes(true, &[(1, true), (2, true)]));
        assert_eq!(demand.change_jobs(changes(false, &[(1, false), (3, true)])).len(), 2);
        assert_eq!(numbers(&demand), [2, 3]);
        demand.change_jobs(changes(true, &[(3, true), (4, true)]));
        assert_eq!(numbers(&demand), [3, 4]);
    }
}
