//! Writes a snapshot. Shell.
//!
//! `scan` walks the directory and skips files with unchanged stamps. `compare` finds the changed parts of the other
//! files, `chunker` cuts those parts into chunks, and `packer` compresses, encrypts and stores the new chunks.
//!
//! A writer holds two packs in memory, about 3 MiB for each GiB of the volume, and about 200 bytes for each file.

mod chunker;
mod compare;
mod packer;
mod scan;

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use narun_crdt::snapshot::Omitted;
use narun_folders::beneath::Folder;

use self::chunker::Chunker;
use self::compare::Spool;
use self::scan::Scan;
use crate::error::failed;
use crate::format::listing::{Body, Entry, Listing};
use crate::format::{Pack, Root, locate};
use crate::keys::Purpose;
use crate::{Error, Key, Object, Progress, Snapshot, Store};

/// A snapshot in progress. Dropping it stops all writes to the store.
pub struct Writer {
    store: Arc<dyn Store>,
    key: Key,
    progress: Arc<Progress>,
    chunker: Chunker,
    /// The result of the previous pass, or the parent's listing.
    listing: Arc<Listing>,
    spool: Option<Spool>,
    /// What the previous pass has left out.
    omitted: Omitted,
}

/// A finished snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    pub root: Object,
    /// All packs that the snapshot uses, including those that it shares with its parent.
    pub packs: Vec<Object>,
    /// The number of entries below the directory.
    pub files: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The size of the new objects.
    pub added: u64,
    pub omitted: Omitted,
}

impl Written {
    /// The packs and the root.
    pub fn objects(&self) -> Vec<Object> {
        self.packs.iter().copied().chain([self.root]).collect()
    }
}

impl Writer {
    /// Starts a snapshot that may share packs with `parent`. A parent that is damaged or has another key is ignored.
    pub fn new(
        store: Arc<dyn Store>,
        key: &Key,
        parent: Option<&Snapshot>,
        progress: Arc<Progress>,
    ) -> Result<Self, Error> {
        let parent = match parent.filter(|parent| parent.key() == key).map(|parent| (parent, parent.packs.load_all())) {
            Some((parent, Ok(()))) => Some(parent),
            Some((_, Err(error))) if !error.is_damage() => return Err(error),
            _ => None,
        };
        Ok(Self {
            chunker: Chunker::new(store.clone(), key, parent.map(|parent| parent.packs.clone()), progress.clone())?,
            listing: parent.map(|parent| parent.listing.clone()).unwrap_or_default(),
            key: key.clone(),
            spool: None,
            omitted: Omitted::default(),
            store,
            progress,
        })
    }

    /// Stores what has changed in the directory. Programs may write meanwhile. A pass can be repeated.
    pub fn pass(&mut self, folder: &Folder) -> Result<(), Error> {
        self.spool = None;
        self.scan(folder)
    }

    /// Like [`pass`](Self::pass), for a directory that no program writes to until this returns. To keep that time
    /// short, it only reads and hashes, and copies the changed parts to a temporary file in `spool_dir`. It never waits
    /// for the store.
    pub fn last_pass(&mut self, folder: &Folder, spool_dir: &Path) -> Result<(), Error> {
        self.spool = Some(Spool::create(spool_dir).map_err(failed("create a temporary file in", spool_dir))?);
        self.scan(folder)
    }

    fn scan(&mut self, folder: &Folder) -> Result<(), Error> {
        let scan = Scan::new(&self.listing, &mut self.chunker, self.spool.as_mut(), &self.progress);
        let (listing, omitted) = scan.run(folder)?;
        (self.listing, self.omitted) = (Arc::new(listing), omitted);
        Ok(())
    }

    /// Instead of a pass: makes the snapshot a directory of private files, with the content of the readers.
    pub fn streams(&mut self, mut files: Vec<(&str, &mut dyn Read)>) -> Result<(), Error> {
        let entry = |name: &str, body, mode| Entry {
            path: name.as_bytes().to_vec().into(),
            body,
            mode,
            owner: (0, 0),
            modified: (0, 0),
            extended: Vec::new(),
            stamp: (0, (0, 0)),
            is_settled: false,
            is_linked: false,
        };
        let mut listing = Listing::default();
        listing.push(&entry("", Body::Folder, 0o700));
        files.sort_by_key(|(name, _)| *name);
        for (name, content) in files {
            let mut extents = Vec::new();
            self.chunker.cut(content, Path::new(name), &mut extents)?;
            listing.push(&entry(name, Body::File(extents), 0o600));
        }
        self.listing = Arc::new(listing);
        Ok(())
    }

    /// Stores the rest. The snapshot is durable when this returns.
    pub fn finish(mut self) -> Result<Written, Error> {
        if let Some(spool) = self.spool.take() {
            let mut listing = Listing::default();
            for mut entry in self.listing.entries() {
                if matches!(entry.body, Body::File(_)) {
                    entry.body = Body::File(self.chunker.cut_rest(entry.extents(), spool.file(), entry.path())?);
                }
                listing.push(&entry);
            }
            self.listing = Arc::new(listing);
        }
        let mut extents = Vec::new();
        self.chunker.cut(&mut self.listing.bytes(), Path::new(""), &mut extents)?;
        let (old, new) = self.chunker.finish()?;
        let first_new = new.first().map_or(u64::MAX, |pack| pack.first);
        let of_files = self.listing.entries().flat_map(|entry| entry.extents().to_vec());
        let serials = of_files.chain(extents.iter().copied()).flat_map(|extent| extent.serials());
        let root = Root { packs: in_use([old, new].concat(), serials), listing: extents };

        let sealed = self.key.seal(Purpose::Root, &minicbor::to_vec(&root).expect("writing to a vector cannot fail"));
        let size = sealed.len() as u64;
        let added = root.packs.iter().filter(|pack| pack.first >= first_new).map(|pack| pack.object.size).sum::<u64>();
        let sizes = self.listing.entries().skip(1).map(|entry| entry.size());
        let (files, bytes) = sizes.fold((0, 0_u64), |(files, bytes), size| (files + 1, bytes.saturating_add(size)));
        Ok(Written {
            root: Object { hash: self.store.put(sealed.into())?, size },
            packs: root.packs.iter().map(|pack| pack.object).collect(),
            added: added + size,
            omitted: self.omitted,
            files,
            bytes,
        })
    }
}

/// Counts the used chunks of each pack, and drops the packs without any.
fn in_use(mut packs: Vec<Pack>, serials: impl Iterator<Item = u64>) -> Vec<Pack> {
    let mut marks: Vec<Vec<bool>> = packs.iter().map(|pack| vec![false; pack.count as usize]).collect();
    for serial in serials {
        let (pack, chunk) = locate(&packs, serial).expect("the writer refers only to chunks that it knows");
        marks[pack][chunk] = true;
    }
    for (pack, marks) in packs.iter_mut().zip(marks) {
        pack.used = marks.into_iter().map(u32::from).sum();
    }
    packs.retain(|pack| pack.used > 0);
    packs
}
