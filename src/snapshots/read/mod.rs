//! Reads a snapshot. Shell.
//!
//! `packs` fetches and decrypts chunks. `restore` writes a directory pack by pack, so that each pack is read once.
//! `stream` delivers files one after the other instead. Both create files with `tree`. `replace` puts a path
//! from a stream into a directory that is in use.

mod packs;
mod replace;
mod restore;
mod stream;
mod tree;

use std::io::Read;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use narun_core::time::Wall;

pub(crate) use self::packs::Packs;
pub use self::replace::receive_over;
pub use self::restore::Restore;
pub use self::stream::receive;
use self::stream::{Content, InOrder};
use crate::copies::Copies;
use crate::format::Root;
use crate::format::listing::{Body, Entry, Extent, Listing};
use crate::keys::Purpose;
use crate::store::{from_any_copy, get_verified};
use crate::{Error, Key, Keys, Object, Progress, Store, parallel};

/// An open snapshot. Cheap to clone.
#[derive(Clone)]
pub struct Snapshot {
    root: Object,
    pub(crate) packs: Arc<Packs>,
    pub(crate) listing: Arc<Listing>,
}

/// A file in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The last component of the path.
    pub name: PathBuf,
    pub kind: Kind,
    pub size: u64,
    pub mode: u32,
    pub modified: Wall,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    File,
    Folder,
    Link,
    Fifo,
}

/// What a restore has written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// The number of entries below the directory.
    pub files: u64,
    /// The total size of the files.
    pub bytes: u64,
}

impl Snapshot {
    /// Reads the root and the listing.
    pub fn open(store: Arc<dyn Store>, keys: &Keys, root: Object) -> Result<Self, Error> {
        let (key, Root { packs, listing }) = read_root(&*store, keys, root)?;
        let packs = Arc::new(Packs::new(store, key, packs));
        let mut bytes = Vec::with_capacity(listing.iter().map(Extent::len).sum::<u64>() as usize);
        let mut chunks = InOrder::new(&packs, listing.iter().copied());
        Content::new(&listing, &mut chunks).read_to_end(&mut bytes).map_err(Error::of_stream)?;
        drop(chunks);
        Ok(Self { root, listing: Arc::new(Listing::parse(bytes).ok_or(Error::Format)?), packs })
    }

    /// Makes reads continue in `others` if a pack is missing, damaged or unreachable.
    #[must_use]
    pub fn with_copies(self, others: Vec<Arc<dyn Store>>) -> Self {
        if others.is_empty() {
            return self;
        }
        let store = Copies::new([vec![self.packs.store.clone()], others].concat());
        let packs = Packs::new(Arc::new(store), self.key().clone(), self.packs.all().to_vec());
        Self { packs: Arc::new(packs), ..self }
    }

    pub fn key(&self) -> &Key {
        self.packs.key()
    }

    /// The packs and the root.
    pub fn objects(&self) -> Vec<Object> {
        self.packs.all().iter().map(|pack| pack.object).chain([self.root]).collect()
    }

    /// Reads every pack, verifies every chunk, and checks that the files consist of these chunks.
    pub fn check(&self, progress: &Progress) -> Result<(), Error> {
        let all: Vec<usize> = (0..self.packs.all().len()).collect();
        parallel::map(&all, parallel::TRANSFERS, |pack| self.packs.check(*pack, progress))?;
        self.check_listing()
    }

    pub(crate) fn check_listing(&self) -> Result<(), Error> {
        for extent in self.listing.entries().flat_map(|entry| entry.extents().to_vec()) {
            let lens = extent.serials().map(|serial| self.packs.chunk(serial).map(|chunk| u64::from(chunk.len)));
            match extent {
                Extent::Chunks { len, .. } if lens.sum::<Result<u64, Error>>()? == len => {}
                Extent::Hole(_) | Extent::Zeros(_) => {}
                Extent::Chunks { .. } | Extent::Uncut { .. } => return Err(Error::Format),
            }
        }
        Ok(())
    }

    /// Describes one file. Paths are relative to the volume.
    pub fn stat(&self, path: &Path) -> Result<Listed, Error> {
        self.entry(path).map(|entry| listed(&entry))
    }

    /// The user ID that owned the volume.
    pub fn owner(&self) -> Result<u32, Error> {
        self.entry(Path::new("")).map(|top| top.owner.0)
    }

    /// The content of a directory, or the one file at the path.
    pub fn list(&self, path: &Path) -> Result<Vec<Listed>, Error> {
        let top = self.entry(path)?;
        if top.body != Body::Folder {
            return Ok(vec![listed(&top)]);
        }
        let inside = self.listing.entries().filter(|entry| entry.path().parent() == Some(top.path()));
        Ok(inside.map(|entry| listed(&entry)).collect())
    }

    /// Finds the entry of a path as users write it, with `./` or a slash in front.
    fn entry(&self, path: &Path) -> Result<Entry, Error> {
        let parts = path.components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir));
        self.listing.cursor().find(&parts.collect::<PathBuf>()).ok_or_else(|| Error::NoSuchPath(path.to_owned()))
    }

    fn select(&self, paths: &[PathBuf]) -> Result<Selection<'_>, Error> {
        let paths = paths.iter().map(|path| Ok(self.entry(path)?.path().to_owned()));
        Ok(Selection { listing: &self.listing, paths: paths.collect::<Result<_, Error>>()? })
    }
}

/// Some paths of a snapshot. No paths means all.
struct Selection<'a> {
    listing: &'a Listing,
    paths: Vec<PathBuf>,
}

impl Selection<'_> {
    /// The entries at and below the paths, and the directories that lead to them except the top.
    fn entries(&self) -> impl Iterator<Item = Entry> {
        self.listing.entries().filter(|entry| {
            let leads_to = |path: &Path| !entry.path.is_empty() && path.starts_with(entry.path());
            self.paths.is_empty() || self.paths.iter().any(|path| entry.path().starts_with(path) || leads_to(path))
        })
    }
}

/// Decrypts a root, and returns it with its key.
pub(crate) fn read_root(store: &dyn Store, keys: &Keys, root: Object) -> Result<(Key, Root), Error> {
    let sealed = from_any_copy(store, root, || get_verified(store, root))?;
    let opened = keys.iter().find_map(|key| Some((key, key.open(Purpose::Root, &sealed)?)));
    let (key, plain) = opened.ok_or(Error::UnknownKey)?;
    Ok((key.clone(), minicbor::decode(&plain).map_err(|_| Error::Format)?))
}

fn listed(entry: &Entry) -> Listed {
    let (seconds, nanoseconds) = entry.modified;
    Listed {
        name: entry.path().file_name().unwrap_or_default().into(),
        kind: match entry.body {
            Body::Folder => Kind::Folder,
            Body::File(_) => Kind::File,
            Body::Link(_) => Kind::Link,
            Body::Fifo => Kind::Fifo,
        },
        size: entry.size(),
        mode: entry.mode,
        modified: Wall(seconds.saturating_mul(1_000).saturating_add(nanoseconds / 1_000_000).max(0).cast_unsigned()),
    }
}
