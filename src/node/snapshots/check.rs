//! Compares a bucket with the catalog, and repairs it from other copies. Checks this node's copies. Shell.

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_blobs::exchange::Exchange;
use narun_core::ids::BlobHash;
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::target::series_of;
use narun_engine::snapshots::Source;
use narun_engine::snapshots::task::{Check, is_in_share};
use narun_snapshots::{Bucket, Error};
use narun_sys::blocking;

use super::Reader;
use crate::targets;

/// The damage of a snapshot that the catalog has and the bucket does not list.
pub const ABSENT: &str = "the bucket does not have it";

/// The damage by series and ID.
type Damage = BTreeMap<(String, String), String>;

impl Reader {
    /// Returns the damage that could not be repaired.
    pub(super) async fn check(&self, check: Arc<Check>) -> Result<BTreeMap<SnapshotId, String>, Refusal> {
        let bucket = targets::bucket(&self.node, &self.vault, check.bucket.as_str()).await?;
        let (own, opened, wanted) = (series_of(&self.node.view().me.cluster), bucket.clone(), check.clone());
        let mut damage = blocking(move || find_damage(&opened, &wanted, &own)).await?;
        for source in check.snapshots.iter().filter(|source| source.is_readable()) {
            let (id, name) = (source.snapshot.id, source.snapshot.series());
            let key = (name, id.to_string());
            // Retention may have deleted it since the check started.
            if damage.contains_key(&key) && self.node.view().snapshots.with_id(id).next().is_some() {
                match self.repair(&bucket, source).await {
                    Ok(()) => {
                        tracing::warn!(%id, bucket = %check.bucket, damage = damage[&key], "repaired a snapshot");
                        damage.remove(&key);
                    }
                    Err(refusal) => tracing::warn!(%id, error = refusal.message, "cannot repair a snapshot"),
                }
            }
        }
        Ok(damage.into_iter().filter_map(|((_, id), why)| Some((id.parse().ok()?, why))).collect())
    }

    async fn repair(&self, bucket: &Bucket, source: &Source) -> Result<(), Refusal> {
        let (intact, snapshot) = (self.open(source).await?, source.snapshot.clone());
        let series = bucket.series(&snapshot.series());
        let record = minicbor::to_vec(&*snapshot).expect("encoding into memory cannot fail");
        let (id, described) = (snapshot.id.to_string(), (snapshot.at, snapshot.content.size));
        Ok(blocking(move || series.repair(&id, &intact, described, record)).await?)
    }
}

/// `own` is the series of the cluster's backups. Blocks.
fn find_damage(bucket: &Bucket, check: &Check, own: &str) -> Result<Damage, Error> {
    // Without the key file, nothing can be restored on new hosts.
    bucket.check_key()?;
    let snapshots = check.snapshots.iter().map(|it| (it.snapshot.series(), it.snapshot.id));
    let all: Vec<_> = snapshots.chain(check.backups.iter().map(|id| (own.to_owned(), *id))).collect();
    let expected: Vec<_> = all.iter().map(|(series, id)| (series.clone(), id.to_string())).collect();
    let mut damage: Damage = bucket.absent(&expected)?.into_iter().map(|it| (it.clone(), ABSENT.to_owned())).collect();
    let mut thorough = BTreeMap::<&str, Vec<String>>::new();
    for ((_, id), key) in all.iter().zip(&expected) {
        if check.thorough.contains(id) && !damage.contains_key(key) {
            thorough.entry(&key.0).or_default().push(key.1.clone());
        }
    }
    for (name, ids) in thorough {
        let found = bucket.series(name).verify(&ids, |pack| check.reads(pack))?;
        damage.extend(found.into_iter().map(|(id, why)| ((name.to_owned(), id), why)));
    }
    Ok(damage)
}

/// Has the store drop the blobs that are absent, or are in the share and damaged.
pub(super) async fn scrub(exchange: &Exchange, blobs: Vec<BlobHash>, share: u64) {
    for hash in blobs {
        if is_in_share(&hash, share) || exchange.store().read(hash).await.is_err() {
            exchange.is_sound(hash).await;
        }
    }
}
