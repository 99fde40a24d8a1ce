//! The snapshots of one volume in a bucket: uploading, opening, checking and pruning. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use narun_core::ids::BlobHash;
use narun_core::secret_value::SecretValue;
use narun_core::time::Wall;

use super::client::Client;
use super::lock::Lock;
use super::lock_rules::{ABANDONED_AFTER, Side};
use super::{Bucket, Label, labels_of};
use crate::keys::Purpose;
use crate::read::read_root;
use crate::store::{from_any_copy, get_verified, hash_of};
use crate::{Error, Key, Keys, Object, Progress, Snapshot, Store, Written, parallel};

/// How often a waiting upload looks whether pruning has finished.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The suffix of the marker of a damaged object.
const DAMAGED: &str = ".damaged";

/// The snapshots of one volume. Cheap to clone.
#[derive(Clone)]
pub struct Series {
    bucket: Bucket,
    name: String,
    packs: Arc<Packs>,
}

/// The objects of a series. Writing to it requires a lock.
struct Packs {
    client: Client,
    /// The series' component of paths.
    directory: String,
}

/// A snapshot that is being written. No pruning of its series starts until it is committed or dropped.
pub struct Upload {
    series: Series,
    id: String,
    lock: Lock,
    /// Whether the series had a pruning lock at the start. Any later pruning gives up.
    is_beside_pruning: bool,
}

/// The result of pruning.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pruned {
    /// The size of the deleted objects.
    pub bytes: u64,
    /// The number of series that were left alone because of an upload.
    pub deferred: usize,
}

impl Series {
    pub(super) fn new(bucket: Bucket, name: String, directory: String) -> Self {
        Self { packs: Arc::new(Packs { client: bucket.client.clone(), directory }), bucket, name }
    }

    fn client(&self) -> &Client {
        &self.bucket.client
    }

    fn lock(&self, side: Side) -> Result<Lock, Error> {
        Lock::take(self.client(), format!("locks/{}", self.packs.directory), side)
    }

    pub(super) fn label_path(&self, id: &str) -> String {
        format!("snapshots/{}/{id}", self.packs.directory)
    }

    /// Starts a snapshot. Waits if a node of 0.13.0 is pruning the series.
    pub fn begin(&self, id: &str) -> Result<Arc<Upload>, Error> {
        let lock = self.lock(Side::Upload)?;
        self.bucket.check_key()?;
        let is_beside_pruning = self.wait_for(&lock, Side::ExclusivePrune)?.contains(&Side::Prune);
        Ok(Arc::new(Upload { series: self.clone(), id: id.to_owned(), lock, is_beside_pruning }))
    }

    /// Waits until a side has no lock. Returns the sides that have one.
    fn wait_for(&self, lock: &Lock, side: Side) -> Result<BTreeSet<Side>, Error> {
        let started = Instant::now();
        loop {
            let sides = lock.sides()?;
            if !sides.contains(&side) {
                return Ok(sides);
            }
            if started.elapsed() > 2 * ABANDONED_AFTER {
                return Err(Error::Locked(self.client().name.clone()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether the bucket has one of these objects although no snapshot uses it, so that pruning may have selected it.
    pub(super) fn has_unused(&self, objects: &[Object]) -> Result<bool, Error> {
        let list = || self.client().list(&self.packs.path(""));
        // One listing may omit an object.
        let stored: BTreeSet<String> = list()?.into_iter().chain(list()?).map(|found| found.name).collect();
        let mut unused: BTreeSet<BlobHash> =
            objects.iter().map(|object| object.hash).filter(|hash| stored.contains(&hash.to_string())).collect();
        for id in self.ids()? {
            if unused.is_empty() {
                break;
            }
            for object in self.objects(&id).unwrap_or_default() {
                unused.remove(&object.hash);
            }
        }
        Ok(!unused.is_empty())
    }

    /// The IDs of the complete snapshots.
    pub fn ids(&self) -> Result<Vec<String>, Error> {
        Ok(self.client().list(&self.label_path(""))?.into_iter().map(|found| found.name).collect())
    }

    /// The snapshots with an intact label, oldest first.
    pub fn snapshots(&self) -> Result<Vec<Label>, Error> {
        // One listing may omit a label.
        let ids: BTreeSet<String> = self.ids()?.into_iter().chain(self.ids()?).collect();
        labels_of(&ids.into_iter().map(|id| (self.clone(), id)).collect::<Vec<_>>())
    }

    /// A label counts as absent or damaged only after a second read.
    pub(super) fn label(&self, id: &str) -> Result<Label, Error> {
        match self.read_label(id) {
            Err(Error::NoSnapshot { .. } | Error::Label { .. }) => self.read_label(id),
            label => label,
        }
    }

    fn read_label(&self, id: &str) -> Result<Label, Error> {
        let (bucket, id) = (self.client().name.clone(), id.to_owned());
        let Some(sealed) = self.client().get(&self.label_path(&id))? else {
            return Err(Error::NoSnapshot { bucket, id });
        };
        let label = self.bucket.key.open(Purpose::Label, &sealed).and_then(|plain| minicbor::decode(&plain).ok());
        let is_here = |label: &Label| label.id == id && self.bucket.key.hide(&label.series) == self.packs.directory;
        label.filter(is_here).ok_or(Error::Label { bucket, id })
    }

    /// Opens a snapshot. It needs no key but the bucket's.
    pub fn open(&self, id: &str) -> Result<Snapshot, Error> {
        let label = self.label(id)?;
        Snapshot::open(self.packs.clone(), &keys_of(&label)?, label.root)
    }

    /// The objects of the series, for [`Snapshot::with_copies`].
    pub fn store(&self) -> Arc<dyn Store> {
        self.packs.clone()
    }

    /// Checks that the bucket has all objects of the snapshots `ids`, and reads those that `is_read` selects. Returns
    /// the damage by ID.
    pub fn verify(
        &self,
        ids: &[String],
        is_read: impl Fn(&BlobHash) -> bool,
    ) -> Result<BTreeMap<String, String>, Error> {
        let found = parallel::map(ids, parallel::REQUESTS, |id| match self.objects(id) {
            Err(error) if error.is_damage() || matches!(error, Error::NoSnapshot { .. }) => Ok(Err(error)),
            objects => objects.map(Ok),
        })?;
        let by_hash: BTreeMap<_, _> = found.iter().flatten().flatten().map(|object| (object.hash, *object)).collect();
        let all: Vec<Object> = by_hash.into_values().collect();
        let mut lacking = self.packs.lacking(&all)?;
        if !lacking.is_empty() {
            // One listing may omit an object.
            lacking = self.packs.lacking(&lacking.iter().map(|(object, _)| *object).collect::<Vec<_>>())?;
        }
        let mut damaged: BTreeSet<BlobHash> = lacking.iter().map(|(object, _)| object.hash).collect();
        let share: Vec<Object> =
            all.into_iter().filter(|it| is_read(&it.hash) && !damaged.contains(&it.hash)).collect();
        let read = parallel::map(&share, parallel::TRANSFERS, |object| {
            let read = || get_verified(&*self.packs, *object).map(drop);
            match read().or_else(|_| read()) {
                Err(error) if error.is_damage() => {
                    self.packs.discard(*object);
                    Ok(Some(object.hash))
                }
                read => read.map(|()| None),
            }
        })?;
        damaged.extend(read.into_iter().flatten());
        let damage = |objects: Result<Vec<Object>, Error>| match objects {
            Ok(objects) => {
                let first = objects.iter().find(|object| damaged.contains(&object.hash))?;
                Some(format!("pack {} is missing or damaged", first.hash.short()))
            }
            Err(error) => Some(error.to_string()),
        };
        Ok(ids.iter().zip(found).filter_map(|(id, objects)| Some((id.clone(), damage(objects)?))).collect())
    }

    /// Stores what the bucket lacks of a snapshot again, from another copy. `bytes` is the total size of its files.
    pub fn repair(
        &self,
        id: &str,
        from: &Snapshot,
        (taken_at, bytes): (Wall, u64),
        record: Vec<u8>,
    ) -> Result<(), Error> {
        let (upload, mut packs) = (self.begin(id)?, from.objects());
        upload.copy_from(from.packs.store(), &packs, &Progress::default())?;
        let root = packs.pop().ok_or(Error::Format)?;
        upload.commit(
            from.key(),
            &Written { root, packs, files: 0, bytes, added: 0, omitted: Default::default() },
            taken_at,
            record,
        )
    }

    /// The packs and the root of a snapshot.
    fn objects(&self, id: &str) -> Result<Vec<Object>, Error> {
        let label = self.label(id)?;
        let (_, root) = read_root(&*self.packs, &keys_of(&label)?, label.root)?;
        Ok(root.packs.iter().map(|pack| pack.object).chain([label.root]).collect())
    }

    /// Deletes a snapshot. Its packs stay until the series is pruned.
    pub fn forget(&self, id: &str) -> Result<(), Error> {
        self.client().delete(&self.label_path(id))
    }

    /// Like [`forget`](Self::forget), but leaves a snapshot of another cluster alone, which may still need it. Returns
    /// false in that case.
    pub fn forget_own(&self, id: &str, keys: &Keys) -> Result<bool, Error> {
        match self.label(id) {
            Ok(label) if keys.iter().all(|key| key.expose() != label.key.expose()) => Ok(false),
            Err(Error::NoSnapshot { .. }) => Ok(true),
            Ok(_) | Err(Error::Label { .. }) => self.forget(id).map(|()| true),
            Err(error) => Err(error),
        }
    }

    /// Deletes the objects that no snapshot uses, unless an upload is running. It deletes nothing unless it has read
    /// the list of packs of every snapshot that the bucket lists or that `kept` returns.
    ///
    /// `kept` returns the IDs that the catalog has in this series. It is called after the labels were read, so that a
    /// concurrent deletion is no failure.
    pub fn prune(&self, kept: impl FnOnce() -> BTreeSet<String>) -> Result<Pruned, Error> {
        let lock = self.lock(Side::Prune)?;
        let pruned = self.sweep(&lock, kept);
        lock.release();
        pruned
    }

    fn sweep(&self, lock: &Lock, kept: impl FnOnce() -> BTreeSet<String>) -> Result<Pruned, Error> {
        let deferred = Pruned { bytes: 0, deferred: 1 };
        if lock.sides()?.contains(&Side::Upload) {
            return Ok(deferred);
        }
        let not_pruned = |id: &str| Error::NotPruned { bucket: self.client().name.clone(), id: id.to_owned() };
        let read = |ids: &[String]| {
            let found = parallel::map(ids, parallel::REQUESTS, |id| match self.objects(id) {
                Err(Error::NoSnapshot { .. }) => Ok(None),
                Err(error) if error.is_damage() => Err(not_pruned(id)),
                objects => Ok(Some((id.clone(), objects?))),
            });
            found.map(|found| found.into_iter().flatten())
        };
        let mut snapshots: BTreeMap<String, Vec<Object>> = read(&self.ids()?)?.collect();
        let mut unused = self.client().list(&self.packs.path(""))?;
        if lock.sides()?.contains(&Side::Upload) {
            return Ok(deferred);
        }
        // An upload may have ended since the first listing, and that listing may have omitted a label.
        let others: Vec<String> =
            self.ids()?.into_iter().chain(kept()).filter(|id| !snapshots.contains_key(id)).collect();
        snapshots.extend(read(&others)?);
        if let Some(id) = others.into_iter().find(|id| !snapshots.contains_key(id)) {
            return Err(not_pruned(&id));
        }
        let used: BTreeSet<BlobHash> = snapshots.values().flatten().map(|object| object.hash).collect();
        unused.retain(|found| found.name.trim_end_matches(DAMAGED).parse().is_ok_and(|hash| !used.contains(&hash)));
        parallel::map(&unused, parallel::REQUESTS, |found| {
            lock.check()?;
            self.client().delete(&self.packs.path(&found.name))
        })?;
        Ok(Pruned { bytes: unused.iter().map(|found| found.size).sum(), deferred: 0 })
    }

    /// Checks the packs of a snapshot that have no verdict yet. Returns the first damage.
    pub(super) fn check(
        &self,
        label: &Label,
        verdicts: &mut BTreeMap<BlobHash, Option<String>>,
        progress: &Progress,
    ) -> Result<Option<String>, Error> {
        let snapshot = Snapshot::open(self.packs.clone(), &keys_of(label)?, label.root)?;
        let hashes = || snapshot.packs.all().iter().map(|pack| pack.object.hash);
        let new: Vec<_> = hashes().enumerate().filter(|(_, hash)| !verdicts.contains_key(hash)).collect();
        verdicts.extend(parallel::map(&new, parallel::TRANSFERS, |(index, hash)| {
            match snapshot.packs.check(*index, progress) {
                Err(error) if error.is_damage() => Ok((*hash, Some(error.to_string()))),
                checked => checked.map(|()| (*hash, None)),
            }
        })?);
        match hashes().find_map(|hash| verdicts[&hash].clone()) {
            None => snapshot.check_listing().map(|()| None),
            damage => Ok(damage),
        }
    }
}

impl Upload {
    /// Returns whether the bucket has all of an earlier snapshot, so that it can be this snapshot's parent.
    pub fn is_sound(&self, id: &str) -> Result<bool, Error> {
        match self.series.objects(id) {
            Err(error) if error.is_damage() || matches!(error, Error::NoSnapshot { .. }) => Ok(false),
            objects => Ok(self.series.packs.lacking(&objects?)?.is_empty()),
        }
    }

    /// Copies the objects that the bucket lacks or that are damaged there.
    pub fn copy_from(&self, source: &dyn Store, objects: &[Object], progress: &Progress) -> Result<(), Error> {
        if self.is_beside_pruning && self.series.has_unused(objects)? {
            self.series.wait_for(&self.lock, Side::Prune)?;
        }
        let packs = &self.series.packs;
        let copy = |(object, is_marked): &(Object, bool)| {
            self.put(from_any_copy(source, *object, || get_verified(source, *object))?)?;
            if *is_marked {
                packs.client.delete(&packs.path(format!("{}{DAMAGED}", object.hash)))?;
            }
            progress.add_bytes(object.size)
        };
        parallel::map(&packs.lacking(objects)?, parallel::TRANSFERS, copy).map(drop)
    }

    /// Makes the snapshot visible, after confirming that the bucket has all of it. `key` is the writer's key.
    pub fn commit(&self, key: &Key, written: &Written, taken_at: Wall, record: Vec<u8>) -> Result<(), Error> {
        let Self { series, id, lock, .. } = self;
        if let Some((object, is_marked)) = series.packs.lacking(&written.objects())?.first() {
            return Err(if *is_marked { Error::Damaged(object.hash) } else { Error::Missing(object.hash) });
        }
        let (key, &Written { root, bytes, .. }) = (SecretValue::new(key.expose().to_vec()), written);
        let (name, damaged_peers) = (series.name.clone(), Vec::new());
        let label = Label { series: name, id: id.clone(), taken_at, bytes, record, root, key, damaged_peers };
        let plain = SecretValue::new(minicbor::to_vec(&label).expect("writing to a vector cannot fail"));
        lock.check()?;
        series.client().put(&series.label_path(id), series.bucket.key.seal(Purpose::Label, plain.expose()).into())?;
        // A gateway may acknowledge an upload that it has not stored.
        series.label(id)?;
        lock.release();
        Ok(())
    }
}

impl Store for Upload {
    fn put(&self, bytes: Bytes) -> Result<BlobHash, Error> {
        self.lock.check()?;
        self.series.packs.put(bytes)
    }

    fn get(&self, object: Object, range: Range<u64>) -> Result<Bytes, Error> {
        self.series.packs.get(object, range)
    }
}

impl Packs {
    fn path(&self, name: impl std::fmt::Display) -> String {
        format!("packs/{}/{name}", self.directory)
    }

    fn is_bucket_readable(&self) -> bool {
        let key = self.client.list("keys").unwrap_or_default().pop();
        key.is_some_and(|key| self.client.get(&format!("keys/{}", key.name)).is_ok())
    }

    /// The objects that are absent, have the wrong size or are marked as damaged, each with whether it is marked.
    fn lacking(&self, objects: &[Object]) -> Result<Vec<(Object, bool)>, Error> {
        let sizes: BTreeMap<_, _> =
            self.client.list(&self.path(""))?.into_iter().map(|it| (it.name, it.size)).collect();
        let lacks = |object: &Object| {
            let is_marked = sizes.contains_key(&format!("{}{DAMAGED}", object.hash));
            (is_marked || sizes.get(&object.hash.to_string()) != Some(&object.size)).then_some((*object, is_marked))
        };
        Ok(objects.iter().filter_map(lacks).collect())
    }
}

impl Store for Packs {
    fn put(&self, bytes: Bytes) -> Result<BlobHash, Error> {
        let hash = hash_of(&bytes);
        self.client.put(&self.path(hash), bytes).map(|()| hash)
    }

    fn get(&self, object: Object, range: Range<u64>) -> Result<Bytes, Error> {
        let read = || self.client.get_range(&self.path(object.hash), range.clone());
        // A server that detects damage breaks off its response, which looks like a network fault. The object is to
        // blame if it fails both before and after a successful read of another one.
        let found = match read() {
            Err(Error::Bucket { is_explained: false, .. }) if self.is_bucket_readable() => match read() {
                Err(Error::Bucket { is_explained: false, .. }) if self.is_bucket_readable() => {
                    Err(Error::Damaged(object.hash))
                }
                second => second,
            },
            first => first,
        };
        found?.ok_or(Error::Missing(object.hash))
    }

    fn discard(&self, object: Object) -> bool {
        // The keys may permit only reading.
        let _ = self.client.put(&self.path(format!("{}{DAMAGED}", object.hash)), "damaged".into());
        false
    }
}

fn keys_of(label: &Label) -> Result<Keys, Error> {
    Key::from_bytes(label.key.expose()).map(Keys::from).ok_or(Error::Format)
}
