//! Operations on snapshots and backup targets.

use narun_core::ids::TargetName;
use narun_crdt::snapshot::Cause;
use narun_crdt::target::{Location, secret_of};
use narun_engine::backups;
use narun_engine::input::Request;
use narun_engine::snapshots::{self, Take};
use narun_spec::backup::Consistency;

use super::secrets::seal;
use super::volumes::any_volumes;
use crate::search::names::BUCKETS;
use crate::search::script::Area;
use crate::search::user::User;

/// Takes a snapshot of some volumes, or now and then of all of them as a backup of the cluster.
pub(super) async fn take_snapshot(mut user: User) -> Option<()> {
    if user.setup.has(Area::Buckets) && user.dares(0.25) {
        let target = TargetName::new(user.pick(&BUCKETS)).unwrap();
        return user.ask(Request::BackupTargets(Box::new(backups::Request::BackUp(target)))).await;
    }
    let which = any_volumes(&mut user)?;
    let to = (user.setup.has(Area::Buckets) && user.dares(0.5)).then(|| TargetName::new(user.pick(&BUCKETS)).unwrap());
    let consistency = user.pick(&[None, None, Some(Consistency::None), Some(Consistency::Stop)]);
    let take =
        Take { which, to: to.into_iter().collect(), consistency, is_full: user.dares(0.2), cause: Cause::Request };
    user.ask(Request::Snapshots(snapshots::Request::Take(Box::new(take)))).await
}

pub(super) async fn delete_snapshot(mut user: User) -> Option<()> {
    let view = user.view();
    let snapshot = (!view.snapshots.all.is_empty()).then(|| user.pick(&view.snapshots.all).source.snapshot)?;
    user.ask(Request::Snapshots(snapshots::Request::Delete { id: snapshot.id, volume: None })).await
}

pub(in crate::search) async fn add_bucket(mut user: User) -> Option<()> {
    let bucket = user.careful.map_or_else(|| user.pick(&BUCKETS), |number| BUCKETS[number]);
    let (name, location) =
        (TargetName::new(bucket).unwrap(), Location::parse(&format!("s3://{bucket}"), None, None).ok()?);
    let recovery = Some(narun_crdt::target::RecoveryKey { recipient: bucket.to_owned(), locked: Vec::new() });
    let sealed = seal(&user, secret_of(&name), "keys").await?;
    let sealed = Some(Box::new(backups::NewTarget { location, key_name: bucket.to_owned(), recovery, sealed }));
    user.ask(Request::BackupTargets(Box::new(backups::Request::Put { name, may_replace: true, sealed }))).await
}

pub(super) async fn delete_bucket(mut user: User) -> Option<()> {
    let (bucket, force) = (user.pick(&BUCKETS), user.dares(0.3));
    user.disturb(bucket);
    user.ask(Request::BackupTargets(Box::new(backups::Request::Delete { name: bucket.parse().unwrap(), force }))).await
}
