//! Backups are taken or are a problem, listed snapshots can be restored, and failovers use them.

use std::time::Duration;

use narun_core::ids::{TargetName, VolumeId};
use narun_crdt::snapshot::{Cause, Snapshot};
use narun_engine::view::ServiceView;
use narun_spec::backup::Backup;

use super::services::works;
use super::{Scene, Verdicts, verdict};
use crate::invariants::Check;
use crate::invariants::snapshots::is_whole_on;
use crate::search::faults::Fault;
use crate::search::names::BUCKETS;
use crate::search::operations::Kind;

/// How old the newest snapshot of a working backup can be: a few slots, because attempts fail at random.
const AGE_MAX: Duration = Duration::from_secs(40);

fn listed<'a>(scene: &'a Scene, volume: &'a VolumeId) -> impl Iterator<Item = &'a Snapshot> + Clone {
    scene.view.snapshots.all.iter().map(|it| &*it.source.snapshot).filter(move |it| it.volume == *volume)
}

fn is_readable(scene: &Scene, snapshot: &Snapshot) -> bool {
    let serves =
        |it: &TargetName| scene.view.backup_targets.contains_key(it) && scene.world.buckets.serves(it, snapshot);
    (snapshot.on_nodes && scene.well.iter().any(|host| is_whole_on(scene.world, *host, snapshot)))
        || snapshot.buckets.iter().any(serves)
}

pub(super) fn judge(scene: &Scene, service: &ServiceView, verdicts: &mut Verdicts) {
    judge_failover(scene, service, verdicts);
    if works(scene, service) != Some(true) || scene.history.had_wrong_clock() {
        return;
    }
    let runs = scene.runs.instances(&service.name).filter(|run| scene.well.contains(&run.host));
    for (host, id) in runs.flat_map(|run| run.plan.volumes.iter().map(|volume| (run.host, &volume.id))) {
        let volume = service.current.spec.volumes.iter().find(|volume| volume.name == id.name);
        if let Some(backup) = volume.and_then(|volume| volume.backup.as_ref()).filter(|it| it.schedule.is_some()) {
            judge_targets(scene, service, (host, id), backup, verdicts);
            judge_retention(scene, (host, id), backup, verdicts);
        }
    }
}

fn judge_targets(
    scene: &Scene,
    service: &ServiceView,
    (host, id): (usize, &VolumeId),
    backup: &Backup,
    verdicts: &mut Verdicts,
) {
    let (world, now) = (scene.world, scene.world.hosts[host].clock.wall());
    let fresh = listed(scene, id).filter(|snapshot| now.since(snapshot.at) < AGE_MAX);
    let is_up =
        |bucket: &TargetName| world.buckets.reach(bucket).is_ok() && scene.view.backup_targets.contains_key(bucket);
    let has_commands = !(backup.before.is_empty() && backup.after.is_empty());
    let do_commands_hang = world.hosts[host].keeper.do_commands_hang();
    let can_read = scene.is_whole
        && scene.has_means_for(service)
        && !(has_commands && do_commands_hang)
        && !scene.has_problem("volume-deletion-pending");
    let nodes = backup.to.nodes.then(|| ("nodes", true, fresh.clone().any(|snapshot| snapshot.on_nodes)));
    let buckets = backup.to.buckets.iter().map(|bucket| {
        (bucket.as_str(), is_up(bucket), fresh.clone().any(|snapshot| world.buckets.has(bucket, snapshot)))
    });
    for (target, is_up, is_fresh) in nodes.into_iter().chain(buckets) {
        let what = || {
            let mut others = backup.to.buckets.iter().filter(|bucket| bucket.as_str() != target);
            let attempts = scene.view.snapshots.attempts.iter().filter(|(node, _)| *node == world.hosts[host].name);
            let open: Vec<_> = attempts
                .filter(|(_, it)| it.state.is_open())
                .map(|(_, it)| format!("{} {}", it.instance, it.state.word()))
                .collect();
            let cause = match () {
                () if do_commands_hang => "commands hang on its host",
                () if others.any(|bucket| world.buckets.reach(bucket).is_err()) => "another of its buckets is down",
                () if !scene.has_majority => "the ledger has no majority",
                () if BUCKETS.iter().any(|it| world.buckets.reach(&it.parse().unwrap()).is_err()) => "a bucket is down",
                () => "all is well",
            };
            let failure = scene.problems.iter().find(|it| it.subject == id.instance.to_string()).map(|it| &it.message);
            format!(
                "{id} has no new snapshot in `{target}` while {cause}; open are {open:?}; {}: {failure:?}",
                scene.status()
            )
        };
        if can_read && is_up {
            verdicts.push(verdict(Check::BackupsAreTaken, is_fresh, what));
        } else if !is_fresh {
            let is_explained = scene.is_reported(&service.name) || scene.has_problem("ledger-unavailable");
            verdicts.push(verdict(Check::BackupFailuresAreReported, is_explained, what));
        }
    }
}

/// No more scheduled snapshots are kept than `keep`, and two hosts without the volume have each.
fn judge_retention(scene: &Scene, (home, id): (usize, &VolumeId), backup: &Backup, verdicts: &mut Verdicts) {
    let (history, service) = (scene.history, &id.instance.service);
    let is_simple = history.releases_of(service).count() == 1
        && history.was_always_plain(service)
        && backup.to.buckets.is_empty()
        && !history.has(service, &[Kind::Transfer, Kind::Delete, Kind::DeleteVolumes, Kind::Scale])
        && !history.has_any(&[Kind::Settings, Kind::Leave, Kind::RemoveNode]);
    if !scene.is_whole || !is_simple || scene.open_hosts().count() < scene.well.len() {
        return;
    }
    let scheduled = listed(scene, id).filter(|snapshot| matches!(snapshot.cause, Cause::Slot(_)));
    let holders = |it| scene.well.iter().filter(|host| **host != home && is_whole_on(scene.world, **host, it)).count();
    let others = scene.well.iter().filter(|host| !scene.world.hosts[**host].keeper.volumes().contains(id));
    let (count, wanted) = (scheduled.clone().count(), others.count().min(2));
    // The newest snapshot is listed a moment before the oldest is deleted.
    let holds = count <= backup.keep.last as usize + 1 && scheduled.clone().all(|it| holders(it) >= wanted);
    let what =
        || format!("the snapshots of {id} have {:?} holders", scheduled.clone().map(holders).collect::<Vec<_>>());
    verdicts.push(verdict(Check::RetentionHolds, holds, what));
}

/// A singleton whose host is lost runs again if each of its volumes has a snapshot that the group can read.
fn judge_failover(scene: &Scene, service: &ServiceView, verdicts: &mut Verdicts) {
    let (name, spec, history) = (&service.name, &service.current.spec, scene.history);
    let is_eligible = spec.failover.is_some_and(|it| it.max_age_seconds.is_none())
        && !scene.is_whole
        && scene.has_majority
        && scene.has_means_for(service)
        && scene.release(service).program.serves()
        && !scene.release(service).is_part
        && history.releases_of(name).count() == 1
        && !history.has(name, &[Kind::Delete, Kind::DeleteVolumes])
        && !history.rewound.contains(name);
    let of_service =
        |host: usize| scene.world.hosts[host].keeper.volumes().into_iter().filter(|id| id.instance.service == *name);
    let lost: Vec<VolumeId> =
        (0..scene.world.hosts.len()).filter(|host| !scene.well.contains(host)).flat_map(of_service).collect();
    let is_usable = |snapshot: &Snapshot| !snapshot.is_unpaused && is_readable(scene, snapshot);
    let is_drained = scene.open_hosts().count() < scene.well.len();
    if is_eligible && !is_drained && !lost.is_empty() && lost.iter().all(|id| listed(scene, id).any(is_usable)) {
        let is_newest_usable = lost.iter().all(|id| listed(scene, id).last().is_some_and(is_usable));
        let cause = if is_newest_usable { "" } else { ", and only an older snapshot is readable" };
        let what = || format!("{name} does not run{cause}; {}", scene.status());
        verdicts.push(verdict(Check::FailoversHappen, works(scene, service) == Some(true), what));
    }
}

/// Every listed snapshot is somewhere, or there is a problem about its volume.
pub(super) fn judge_listed(scene: &Scene, verdicts: &mut Verdicts) {
    let world = scene.world;
    // A node that is cut off can delete a snapshot without the others hearing of it.
    if !scene.is_whole && !scene.history.had_fault(|fault| matches!(fault, Fault::BucketEmptied(_))) {
        return;
    }
    for snapshot in scene.view.snapshots.all.iter().map(|it| &it.source.snapshot) {
        let is_on_nodes = snapshot.on_nodes && (0..world.hosts.len()).any(|host| is_whole_on(world, host, snapshot));
        let exists = is_on_nodes || snapshot.buckets.iter().any(|bucket| world.buckets.has(bucket, snapshot));
        // An outage hides the loss, and is itself a problem only after longer than a world lasts.
        if snapshot.buckets.iter().any(|bucket| world.buckets.reach(bucket).is_err()) {
            continue;
        }
        let what = || {
            format!("{} of {} is in none of {:?}; {}", snapshot.id, snapshot.volume, snapshot.buckets, scene.status())
        };
        verdicts.push(verdict(
            Check::DamageIsReported,
            exists || scene.is_reported(&snapshot.volume.instance.service),
            what,
        ));
    }
}
