//! Snapshots in an S3 bucket. Shell.
//!
//! ```text
//! keys/KEY.age                 the bucket's key, encrypted with the passphrase
//! snapshots/SERIES/ID          a `Label`, encrypted with the bucket's key; written last
//! packs/SERIES/HASH            a pack or root
//! packs/SERIES/HASH.damaged    a check found this object damaged, so no new snapshot may use it
//! locks/SERIES/RANDOM.SIDE     see `lock_rules`
//! ```
//!
//! A *series* is the snapshots of one volume. They share packs only with each other. `SERIES` is a keyed hash of the
//! series' name.
//!
//! A server or a gateway may report that something is absent although it exists. Nothing is deleted because of one such
//! response: labels and locks are looked for twice, and pruning compares the labels with the catalog.
//!
//! An object with a `.damaged` marker counts as absent. The next snapshot uploads it again if a node has it, and
//! otherwise starts without a parent.
//!
//! An interrupted upload leaves only unused packs. A node that dies between writing a label and recording it in the
//! catalog leaves a snapshot that retention does not know; `backup-target snapshots` lists it, and `backup-target
//! forget` deletes it.

mod client;
mod lock;
pub mod lock_rules;
mod responses;
mod series;

#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use zeroize::Zeroizing;

use narun_core::ids::BlobHash;
use narun_core::secret_value::SecretValue;
use narun_core::time::Wall;
use narun_crdt::target::Location;
use narun_secrets::export;

use self::client::Client;
pub use self::client::Credentials;
pub use self::series::{Pruned, Series, Upload};
use crate::{Error, Key, Object, Progress, parallel};

/// An open bucket. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    client: Client,
    key: Key,
}

/// Describes a complete snapshot, and has the key to read it.
#[derive(Clone, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Label {
    #[n(0)]
    pub series: String,
    #[n(1)]
    pub id: String,
    #[n(2)]
    pub taken_at: Wall,
    /// The total size of the files.
    #[n(3)]
    pub bytes: u64,
    /// The writer's own description.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub record: Vec<u8>,
    #[n(5)]
    root: Object,
    #[n(6)]
    key: SecretValue,
    /// In a list, the IDs of the series whose labels are damaged. Any of them may be newer than this one.
    #[cbor(skip)]
    pub damaged_peers: Vec<String>,
}

impl Label {
    /// The public name of the key that encrypts the snapshot.
    pub fn key_name(&self) -> String {
        Key::from_bytes(self.key.expose()).map(|key| key.name()).unwrap_or_default()
    }
}

/// The result of checking one snapshot.
#[derive(Debug)]
pub struct Checked {
    pub id: String,
    /// Unknown if the label is damaged.
    pub series: Option<String>,
    pub damage: Option<String>,
}

impl Bucket {
    /// Opens a bucket whose key is known, without any request. Must be called inside a Tokio runtime.
    pub fn new(location: &Location, credentials: &Credentials, key: Key) -> Result<Self, Error> {
        Ok(Self { client: Client::new(location, credentials)?, key })
    }

    /// Opens a bucket that contains backups, with their passphrase.
    pub fn unlock(location: &Location, credentials: &Credentials, passphrase: &str) -> Result<Self, Error> {
        let client = Client::new(location, credentials)?;
        let key = read_key(&client, passphrase)?.ok_or_else(|| Error::NoBackups(client.name.clone()))?;
        Ok(Self { client, key })
    }

    /// Like [`unlock`](Self::unlock), but gives a new bucket a key. Also returns whether the bucket was new.
    pub fn unlock_or_create(
        location: &Location,
        credentials: &Credentials,
        passphrase: &str,
    ) -> Result<(Self, bool), Error> {
        let client = Client::new(location, credentials)?;
        if let Some(key) = read_key(&client, passphrase)? {
            return Ok((Self { client, key }, false));
        }
        let bucket = Self { client, key: Key::generate() };
        let client = &bucket.client;
        bucket.write_key(passphrase)?;
        if client.list("keys")?.iter().filter(|file| file.name.ends_with(".age")).count() > 1 {
            client.delete(&bucket.key_path())?;
            return Err(bucket.key_failure("another client created one at the same time; try again"));
        }
        bucket.check_key().map(|()| (bucket, true))
    }

    /// Writes the key file that a bucket has lost. Fails unless the bucket has a snapshot that this key opens, or
    /// `may_be_empty` is set.
    pub fn restore_key(&self, passphrase: &str, may_be_empty: bool) -> Result<(), Error> {
        if !may_be_empty && self.snapshots()?.is_empty() {
            return Err(Error::NoBackups(self.client.name.clone()));
        }
        self.write_key(passphrase).and_then(|()| self.check_key())
    }

    fn write_key(&self, passphrase: &str) -> Result<(), Error> {
        let lock = export::Lock::Passphrase(passphrase.to_owned().into());
        let file = export::lock(self.key.expose(), &lock).map_err(|error| self.key_failure(error))?;
        self.client.put(&self.key_path(), file.into())
    }

    fn key_failure(&self, cause: impl ToString) -> Error {
        Error::of_bucket("create the key of", self.client.name.clone(), cause.to_string())
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    fn key_path(&self) -> String {
        format!("keys/{}.age", self.key.name())
    }

    /// Fails unless the bucket still has its key. Without that file, the passphrase is useless.
    pub fn check_key(&self) -> Result<(), Error> {
        let file = self.client.get(&self.key_path())?;
        file.map(drop).ok_or_else(|| Error::KeyReplaced(self.client.name.clone()))
    }

    pub fn series(&self, name: &str) -> Series {
        Series::new(self.clone(), name.to_owned(), self.key.hide(name))
    }

    /// Every snapshot's series, without its name, and ID.
    fn find_all(&self) -> Result<Vec<(Series, String)>, Error> {
        let found = self.client.list("snapshots")?;
        let parts = found.iter().filter_map(|found| found.name.split_once('/'));
        Ok(parts.map(|(hidden, id)| (self.series_in(hidden), id.to_owned())).collect())
    }

    fn series_in(&self, directory: &str) -> Series {
        Series::new(self.clone(), String::new(), directory.to_owned())
    }

    /// The snapshots of all series, oldest first. Those with a damaged label are left out; `check` reports them.
    pub fn snapshots(&self) -> Result<Vec<Label>, Error> {
        labels_of(&self.find_all()?)
    }

    /// The series that have a snapshot with this ID, as a user has typed it. There is at least one.
    fn with_id(&self, id: &str) -> Result<Vec<(Series, String)>, Error> {
        let found: Vec<_> = self.find_all()?.into_iter().filter(|(_, it)| it.eq_ignore_ascii_case(id.trim())).collect();
        let none = || Error::NoSnapshot { bucket: self.client.name.clone(), id: id.escape_debug().to_string() };
        if found.is_empty() { Err(none()) } else { Ok(found) }
    }

    /// The snapshots with an ID: one for each volume of an instance.
    pub fn find(&self, id: &str) -> Result<Vec<Label>, Error> {
        self.with_id(id)?.iter().map(|(series, id)| series.label(id)).collect()
    }

    /// Deletes the snapshots with an ID, even damaged ones. Their packs stay until the bucket is pruned.
    pub fn forget(&self, id: &str) -> Result<(), Error> {
        self.with_id(id)?.iter().try_for_each(|(series, id)| series.forget(id))
    }

    /// Reads everything back, each pack once. Fails only if the bucket cannot be read.
    pub fn check(&self, progress: &Progress) -> Result<Vec<Checked>, Error> {
        self.check_key()?;
        let (mut verdicts, mut results) = (BTreeMap::<BlobHash, Option<String>>::new(), Vec::new());
        for (series, id) in self.find_all()? {
            let label = series.label(&id);
            let name = label.as_ref().ok().map(|label| label.series.clone());
            let damage = match label.and_then(|label| series.check(&label, &mut verdicts, progress)) {
                Err(Error::NoSnapshot { .. }) => continue,
                Err(error) if error.is_damage() => Some(error.to_string()),
                damage => damage?,
            };
            // Retention may have deleted the snapshot in the meantime.
            if damage.is_none() || series.ids()?.contains(&id) {
                results.push(Checked { id, series: name, damage });
            }
            progress.add_file()?;
        }
        Ok(results)
    }

    /// Of the `expected` snapshots, each a series and an ID, those whose label the bucket does not list.
    pub fn absent<'a>(&self, expected: &'a [(String, String)]) -> Result<Vec<&'a (String, String)>, Error> {
        let mut absent: Vec<_> = expected.iter().collect();
        // One listing may omit a label.
        for _ in 0..2 {
            if !absent.is_empty() {
                let listed: BTreeSet<String> = self.client.list("snapshots")?.into_iter().map(|it| it.name).collect();
                absent.retain(|(series, id)| !listed.contains(&format!("{}/{id}", self.key.hide(series))));
            }
        }
        Ok(absent)
    }

    /// Prunes every series, even after one has failed. `kept` has the IDs for [`Series::prune`] by the name of a
    /// series.
    pub fn prune(&self, kept: impl Fn() -> BTreeMap<String, BTreeSet<String>>) -> Result<Pruned, Error> {
        let packs = self.client.list("packs")?;
        let directories: BTreeSet<&str> = packs.iter().filter_map(|pack| Some(pack.name.split_once('/')?.0)).collect();
        let mut all = Ok(Pruned::default());
        for directory in directories {
            let of_series = || kept().into_iter().find(|(name, _)| self.key.hide(name) == directory);
            let pruned = match self.series_in(directory).prune(|| of_series().unwrap_or_default().1) {
                // The other series would wait for the same server.
                Err(error @ (Error::Bucket { .. } | Error::Cancelled)) => return Err(error),
                pruned => pruned,
            };
            all = all.and_then(|all| {
                pruned.map(|one| Pruned { bytes: all.bytes + one.bytes, deferred: all.deferred + one.deferred })
            });
        }
        all
    }
}

/// Reads the labels that are intact and still there, oldest first.
fn labels_of(snapshots: &[(Series, String)]) -> Result<Vec<Label>, Error> {
    let read = parallel::map(snapshots, parallel::REQUESTS, |(series, id)| match series.label(id) {
        Err(error @ (Error::Label { .. } | Error::NoSnapshot { .. })) => Ok(Err(error)),
        label => label.map(Ok),
    })?;
    let mut damaged: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for ((series, id), _) in snapshots.iter().zip(&read).filter(|(_, it)| matches!(it, Err(Error::Label { .. }))) {
        damaged.entry(series.label_path("")).or_default().push(id.clone());
    }
    let intact = snapshots.iter().zip(read).filter_map(|((series, _), label)| {
        Some(Label { damaged_peers: damaged.get(&series.label_path("")).cloned().unwrap_or_default(), ..label.ok()? })
    });
    let mut labels: Vec<Label> = intact.collect();
    labels.sort_by_key(|label| label.taken_at);
    Ok(labels)
}

/// Returns `None` if the bucket is new. A second key would hide the backups of a lost one.
fn read_key(client: &Client, passphrase: &str) -> Result<Option<Key>, Error> {
    let Some(file) = client.list("keys")?.into_iter().find(|file| file.name.ends_with(".age")) else {
        return if client.list("snapshots")?.is_empty() { Ok(None) } else { Err(Error::KeyLost(client.name.clone())) };
    };
    let sealed = client.get(&format!("keys/{}", file.name))?.unwrap_or_default();
    let failed = |cause| Error::Passphrase { bucket: client.name.clone(), cause };
    let plain = export::unlock(&sealed, &export::Key::Passphrase(Zeroizing::new(passphrase.to_owned())));
    Key::from_bytes(&plain.map_err(|error| failed(error.to_string()))?)
        .map(Some)
        .ok_or_else(|| failed("the key file is invalid".to_owned()))
}
