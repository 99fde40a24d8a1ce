//! Volumes: an instance never starts without its data, unless the user deletes the volume.

use std::collections::BTreeSet;

use narun_core::ids::InstanceId;
use narun_core::refusal::Refusal;
use narun_crdt::snapshot::{Cause, SnapshotId};
use narun_crdt::transfer::{Kind, Stage};
use narun_engine::endpoints;
use narun_engine::input::{Departing, Request, WhichVolumes};
use narun_engine::snapshots::{self, Take};
use narun_engine::transfers::{Places, TransferRequest, TransferView};
use narun_engine::view::NodeStatus;
use narun_spec::backup::{Backup, Consistency, Failover, Retention};

use super::*;
use crate::operations::{anywhere, on};
use crate::program::Program;

/// The hosts that run instances of `db`.
fn hosts(world: &World) -> Vec<usize> {
    living(world, "db").into_values().flatten().map(|(host, _)| host).collect()
}

/// Gives `db` the new volume `data`, and cuts its node off before it has created that. No other node may start `db`.
async fn stays_with_its_node(world: &mut World, first: Deployment) {
    deployed(world, 0, first.program(Program::Stubborn)).await;
    at_rest(world, &[]).await;
    let home = hosts(world)[0];
    let volumes = world.hosts[home].keeper.volumes().len();
    let second = Deployment::new("db", "m2", anywhere(1)).volume("data");
    deployed(world, home, Deployment { allows_empty_volumes: true, ..second }).await;
    // The old program ignores its signal, so the node is still waiting for it.
    world.run_for(Duration::from_secs(1)).await;
    world.fabric.partition(&[world.hosts[home].key]);
    watch(world, Duration::from_secs(60), |world| assert!(hosts(world).iter().all(|host| *host == home))).await;
    assert_eq!(world.hosts[home].keeper.volumes().len(), volumes + 1);
    world.fabric.heal_all();
    at_rest(world, &[]).await;
}

#[test]
fn an_instance_that_gains_a_volume_stays_with_a_node_that_is_cut_off() {
    scenario("an_instance_that_gains_a_volume_stays_with_a_node_that_is_cut_off", 3, async |mut world| {
        stays_with_its_node(&mut world, Deployment::new("db", "m1", anywhere(1))).await;
    });
}

#[test]
fn an_instance_whose_volume_is_replaced_stays_with_a_node_that_is_cut_off() {
    scenario("an_instance_whose_volume_is_replaced_stays_with_a_node_that_is_cut_off", 3, async |mut world| {
        stays_with_its_node(&mut world, Deployment::new("db", "m1", anywhere(1)).volume("old")).await;
    });
}

#[test]
fn a_new_volume_does_not_wait_for_the_lost_node_of_the_one_that_it_replaces() {
    scenario("a_new_volume_does_not_wait_for_the_lost_node_of_the_one_that_it_replaces", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("db", "m1", anywhere(1)).volume("old")).await;
        at_rest(&mut world, &[]).await;
        let home = hosts(&world)[0];
        world.run_for(Duration::from_secs(180)).await;
        world.fabric.partition(&[world.hosts[home].key]);
        world.run_for(Duration::from_secs(60)).await;
        let second = Deployment::new("db", "m2", anywhere(1)).volume("data");
        deployed(&mut world, (home + 1) % 3, Deployment { allows_empty_volumes: true, ..second }).await;
        world.run_for(Duration::from_secs(30)).await;
        assert!(hosts(&world).iter().any(|host| *host != home));
        world.fabric.heal_all();
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn an_instance_waits_for_the_node_with_its_volume() {
    scenario("an_instance_waits_for_the_node_with_its_volume", 5, async |mut world| {
        deployed(&mut world, 0, Deployment::new("db", "m1", anywhere(1)).volume("data")).await;
        deployed(&mut world, 0, Deployment::new("web", "m2", anywhere(2))).await;
        world.until(REST, "db is up", |world| if hosts(world).len() == 1 { Ok(()) } else { Err("no".into()) }).await;
        let home = hosts(&world)[0];
        let knows = |world: &World, host: usize| match world.view(host).volumes.len() {
            1 => Ok(()),
            count => Err(format!("n{host} knows {count} volumes")),
        };
        world.until(REST, "the volume known", |world| (0..5).try_for_each(|host| knows(world, host))).await;

        // The instance does not move, however long its node is down.
        world.kill(home).await;
        let other = (home + 1) % 5;
        watch(&mut world, Duration::from_secs(60), |world| {
            assert!(hosts(world).is_empty(), "it was started without its data");
        })
        .await;
        let view = world.view(other);
        assert!(
            view.problems.iter().any(|problem| problem.message.contains("its volumes are on")),
            "{:?}",
            view.problems
        );
        world.start(home).await;
        world
            .until(REST, "db with its data", |world| match hosts(world)[..] {
                [host] if host == home => Ok(()),
                _ => Err(format!("{:?}", hosts(world))),
            })
            .await;

        // The user deletes the volume while the node is down.
        world.kill(home).await;
        world.run_for(Duration::from_secs(30)).await;
        let which = WhichVolumes { service: service_name("db"), index: None, name: None, node: None, unused: false };
        let answer = world.ask(other, Request::DeleteVolumes { which, now: false }).await;
        assert!(matches!(&answer, Some(Ok(Response::VolumesChanged(volumes))) if volumes.len() == 1), "{answer:?}");
        world
            .until(REST, "db elsewhere", |world| match hosts(world)[..] {
                [host] if host != home => Ok(()),
                _ => Err(format!("{:?}", hosts(world))),
            })
            .await;
        world.start(home).await;
        world
            .until(REST, "the old volume deleted", |world| match world.hosts[home].keeper.volumes().len() {
                0 => Ok(()),
                count => Err(format!("{count} are there")),
            })
            .await;
        at_rest(&mut world, &[]).await;
    });
}

/// Runs `story` with a ledger, and passes it the host of `db`, whose volume has this schedule, and another host.
fn with_backups(name: &str, schedule: &str, failover: Option<Failover>, story: impl AsyncFn(&mut World, usize, usize)) {
    with_backups_among(4, name, schedule, failover, story);
}

fn with_backups_among(
    size: usize,
    name: &str,
    schedule: &str,
    failover: Option<Failover>,
    story: impl AsyncFn(&mut World, usize, usize),
) {
    for seed in seeds(1) {
        let replay = format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim {name} -- --nocapture");
        let story = &story;
        let plan = Plan { seed, hosts: size, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
        simulate(plan, &replay, |mut world| async move {
            world.found(size).await;
            world.run_for(Duration::from_secs(15)).await;
            let mut deployment = Deployment::new("db", "m1", anywhere(1)).volume("data");
            let keep = Retention { last: 2, daily: 0, weekly: 0, monthly: 0 };
            deployment.volumes[0].backup =
                Some(Backup { schedule: Some(schedule.to_owned()), keep, ..Backup::default() });
            deployed(&mut world, 0, Deployment { failover, ..deployment }).await;
            world.run_for(Duration::from_secs(15)).await;
            let home = hosts(&world)[0];
            story(&mut world, home, (home + 1) % size).await;
        });
    }
}

/// The IDs of the snapshots that a host knows, oldest first.
fn snapshot_ids(world: &World, host: usize) -> Vec<SnapshotId> {
    world.view(host).snapshots.all.iter().map(|it| it.source.snapshot.id).collect()
}

fn places() -> Places {
    Places { instance: InstanceId { service: service_name("db"), index: 0 }, from: None, to: None }
}

async fn transfers(world: &mut World, host: usize, request: TransferRequest) -> Result<Vec<TransferView>, Refusal> {
    match world.ask(host, Request::Transfer(Box::new(request))).await.expect("the node runs")? {
        Response::Transfers(transfers) => Ok(transfers),
        other => panic!("{other:?}"),
    }
}

/// Deletes the unused volumes of `db`, and asserts that this starts no instance.
async fn keeps_what_is_awaited(world: &mut World, host: usize) {
    let which = WhichVolumes { service: service_name("db"), index: None, name: None, node: None, unused: true };
    let deleted = world.ask(host, Request::DeleteVolumes { which, now: false }).await.expect("the node runs");
    assert_eq!(deleted, Ok(Response::VolumesChanged(Vec::new())));
    watch(world, Duration::from_secs(10), |world| assert!(hosts(world).is_empty())).await;
}

/// Repeats a transfer until no simulated disk makes it fail.
async fn transferred(world: &mut World, host: usize, request: TransferRequest) {
    for _ in 0..5 {
        transfers(world, host, request.clone()).await.unwrap();
        world.run_for(Duration::from_secs(30)).await;
        if transfers(world, host, TransferRequest::List).await.unwrap()[0].stage == Stage::Done {
            return;
        }
    }
    panic!("{request:?} does not finish");
}

#[test]
fn a_restore_whose_snapshot_has_expired_stops_the_instance_briefly() {
    with_backups("a_restore_whose_snapshot_has_expired", "*/10 * * * * *", None, async |world, home, other| {
        let has_two = |world: &World| (snapshot_ids(world, other).len() >= 2).then_some(()).ok_or("too few".into());
        world.until(REST, "two snapshots", has_two).await;
        let then = snapshot_ids(world, other);
        world.fabric.partition(&[world.hosts[other].key]);
        let restore = TransferRequest::Restore { places: places(), volume: None, snapshot: None, dry_run: false };
        transfers(world, other, restore).await.unwrap();
        let is_gone = |world: &World| snapshot_ids(world, home).iter().all(|id| !then.contains(id));
        world.until(REST, "the snapshots expired", |world| is_gone(world).then_some(()).ok_or("kept".into())).await;
        world.fabric.heal_all();
        let runs_on = |wanted: Vec<usize>| {
            move |world: &World| (hosts(world) == wanted).then_some(()).ok_or(format!("{:?}", hosts(world)))
        };
        world.until(REST, "db stopped", runs_on(Vec::new())).await;
        world.until(Duration::from_secs(40), "db running", runs_on(vec![home])).await;
        assert_eq!(transfers(world, home, TransferRequest::List).await.unwrap()[0].stage, Stage::Failed);
    });
}

#[test]
fn the_snapshots_of_an_empty_replacement_do_not_displace_those_of_the_lost_data() {
    with_backups("the_snapshots_of_an_empty_replacement", "*/10 * * * * *", None, async |world, home, other| {
        let has_two = |world: &World| (snapshot_ids(world, other).len() >= 2).then_some(()).ok_or("too few".into());
        world.until(REST, "two snapshots", has_two).await;
        world.kill(home).await;
        world.run_for(Duration::from_secs(30)).await;
        let lost = snapshot_ids(world, other);
        let node = world.hosts[home].name.clone();
        world.ask(other, Request::RemoveNode { node, how: Departing::forced(true) }).await.unwrap().unwrap();
        let mut later = BTreeSet::new();
        let has_expired = |world: &World| {
            later.extend(snapshot_ids(world, other).into_iter().filter(|id| !lost.contains(id)));
            (later.len() > 4).then_some(()).ok_or(format!("{later:?}"))
        };
        world.until(REST, "snapshots of the empty volume", has_expired).await;
        assert!(snapshot_ids(world, other).starts_with(&lost));
        let restore =
            |snapshot, dry_run| TransferRequest::Restore { places: places(), volume: None, snapshot, dry_run };
        let planned = transfers(world, other, restore(None, true)).await.unwrap();
        assert_eq!(planned[0].sources[0].snapshot.map(|(id, _)| id), lost.last().copied());

        transferred(world, other, TransferRequest::Move { places: places(), dry_run: false }).await;
        assert!(snapshot_ids(world, other).starts_with(&lost));
        let refusal = transfers(world, other, restore(None, true)).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::Conflict, "{refusal:?}");

        transferred(world, other, restore(lost.last().copied(), false)).await;
        let is_expired =
            |world: &World| (!snapshot_ids(world, other).contains(&lost[0])).then_some(()).ok_or("no".into());
        world.until(REST, "retention applies again", is_expired).await;
    });
}

#[test]
fn an_instance_that_outlives_its_node_gets_no_requests_after_a_restore_elsewhere() {
    // The first is seen running after its node has returned. The report of the second's exit may arrive after that of
    // its volumes being set aside.
    outlives_its_node(Program::Stubborn);
    outlives_its_node(Program::Runs);
}

fn outlives_its_node(program: Program) {
    with_backups("an_instance_that_outlives_its_node", "*/10 * * * * *", None, async |world, home, other| {
        world.hosts[other].has_ingress = true;
        world.crash(other).await;
        world.start(other).await;
        let volumes = world.view(other).service("db").unwrap().current.spec.volumes.clone();
        let routed = |mark| {
            Deployment { volumes: volumes.clone(), ..Deployment::new("db", mark, anywhere(1)) }.routed("db.test")
        };
        let backends = |world: &World| {
            let (table, _) = world.hosts[other].keeper.proxies().serving().unwrap();
            table.services[&service_name("db")].backends.len()
        };
        deployed(world, other, routed("m2").program(program)).await;
        world.run_for(Duration::from_secs(60)).await;
        world.crash(home).await;
        world.run_for(Duration::from_secs(30)).await;
        // The restored instance never becomes ready.
        deployed(world, other, routed("m3").program(Program::Sick).healthy_within(600)).await;
        assert_eq!(backends(world), 1);
        let restore = TransferRequest::Restore { places: places(), volume: None, snapshot: None, dry_run: false };
        transferred(world, other, restore).await;
        assert_eq!(backends(world), 0);
        assert!(transfers(world, other, TransferRequest::List).await.unwrap()[0].warning.is_some());
        // Its last report says that it is ready.
        world.start(home).await;
        let mut was_back = false;
        watch(world, Duration::from_secs(30), |world| {
            let view = world.view(other);
            let old = view.instances_of(&service_name("db")).iter().find(|one| one.node == world.hosts[home].name);
            was_back |= hosts(world).contains(&home) && old.is_some_and(|one| one.node_status == NodeStatus::Alive);
            assert!(old.is_none_or(|one| one.superseded), "{old:?}");
            assert!(endpoints::serving(&view, view.service("db").unwrap()).is_empty());
            assert_eq!(backends(world), 0);
        })
        .await;
        assert!(was_back || program != Program::Stubborn, "the instance has stopped before its node was seen again");
        assert_eq!(transfers(world, other, TransferRequest::List).await.unwrap()[0].warning, None);
    });
}

#[test]
fn a_failover_skips_a_snapshot_that_was_taken_without_the_declared_pause() {
    let failover = Some(Failover { after_seconds: 10, max_age_seconds: None });
    with_backups("a_failover_skips_a_snapshot", "0 0 29 2 *", failover, async |world, home, other| {
        for (count, consistency) in [(1, None), (2, Some(Consistency::None))] {
            // A simulated last pass may fail.
            while snapshot_ids(world, other).len() < count {
                let which =
                    WhichVolumes { service: service_name("db"), index: None, name: None, node: None, unused: false };
                let take = Take { which, to: Vec::new(), consistency, is_full: false, cause: Cause::Request };
                world.ask(other, Request::Snapshots(snapshots::Request::Take(Box::new(take)))).await.unwrap().unwrap();
                world.run_for(Duration::from_secs(15)).await;
            }
        }
        let frozen = snapshot_ids(world, other)[0];
        world.kill(home).await;
        world.until(REST, "db elsewhere", |world| (hosts(world).len() == 1).then_some(()).ok_or("no".into())).await;
        let done = transfers(world, other, TransferRequest::List).await.unwrap().remove(0);
        assert_eq!((done.kind, done.sources[0].snapshot.map(|(id, _)| id)), (Kind::Failover, Some(frozen)));
        assert_eq!(world.view(other).snapshots.failovers.len(), 1);
    });
}

#[test]
fn a_volume_that_is_declared_again_during_a_failover_does_not_start_empty() {
    let failover = Some(Failover { after_seconds: 10, max_age_seconds: None });
    with_backups("a_volume_that_is_declared_again", "*/10 * * * * *", failover, async |world, home, other| {
        let volumes = world.view(other).service("db").unwrap().current.spec.volumes.clone();
        let without = || Deployment { failover, volumes: volumes.clone(), ..Deployment::new("db", "m2", anywhere(1)) };
        let with = || {
            let mut with = without().volume("wal");
            with.volumes[1].backup.clone_from(&volumes[0].backup);
            with
        };
        for deployment in [with(), without()] {
            deployed(world, other, deployment).await;
            world.run_for(Duration::from_secs(30)).await;
        }
        world.kill(home).await;
        while transfers(world, other, TransferRequest::List).await.unwrap().is_empty() {
            world.run_for(Duration::from_millis(20)).await;
        }
        deployed(world, other, with()).await;
        watch(world, Duration::from_secs(30), |world| assert!(hosts(world).is_empty())).await;
        let problems = world.view(other).problems.clone();
        assert!(problems.iter().any(|it| it.code == narun_engine::view::ProblemCode::VolumeMissing), "{problems:?}");
    });
}

#[test]
fn a_volume_that_is_dropped_and_declared_again_during_a_move_keeps_its_data() {
    with_backups("a_volume_that_is_dropped_and_declared_again", "0 0 1 1 *", None, async |world, home, other| {
        let volumes = world.view(other).service("db").unwrap().current.spec.volumes.clone();
        let without = || Deployment { volumes: volumes.clone(), ..Deployment::new("db", "m2", anywhere(1)) };
        deployed(world, other, without().volume("wal")).await;
        at_rest(world, &[]).await;
        let wal = world.hosts[home].keeper.volumes().into_iter().find(|id| id.name.as_str() == "wal").unwrap();
        world.hosts.iter().for_each(|host| *host.staging_delay.lock().unwrap() = Duration::from_secs(5));
        transfers(world, other, TransferRequest::Move { places: places(), dry_run: false }).await.unwrap();
        // The last pass begins between the two deploys, and so omits `wal`.
        for (stage, deployment) in [(Stage::Preloading, without()), (Stage::Loading, without().volume("wal"))] {
            while transfers(world, other, TransferRequest::List).await.unwrap()[0].stage < stage {
                world.run_for(Duration::from_millis(20)).await;
            }
            deployed(world, other, deployment).await;
        }
        watch(world, Duration::from_secs(30), |world| assert!(hosts(world).is_empty())).await;
        assert_eq!(transfers(world, other, TransferRequest::List).await.unwrap()[0].stage, Stage::Done);
        assert!(world.hosts[home].keeper.volumes().contains(&wal));
        let problems = world.view(other).problems.clone();
        assert!(problems.iter().any(|it| it.code == narun_engine::view::ProblemCode::VolumeMissing), "{problems:?}");
        keeps_what_is_awaited(world, other).await;

        let rows =
            |world: &World| world.hosts[home].keeper.with_volumes(|it| it.present.get(&wal).map(|it| it.rows.clone()));
        world.hosts[home].keeper.with_volumes(|it| it.present.get_mut(&wal).unwrap().rows.insert(7));
        let back = Places { to: Some(world.hosts[home].name.clone()), ..places() };
        transfers(world, other, TransferRequest::Move { places: back, dry_run: false }).await.unwrap();
        world.run_for(Duration::from_secs(30)).await;
        at_rest(world, &[]).await;
        assert_eq!((hosts(world), rows(world)), (vec![home], Some([7].into())));
    });
}

#[test]
fn a_moved_volume_stays_awaited_if_a_concurrent_deploy_names_its_old_node() {
    with_backups("a_moved_volume_is_not_unused", "0 0 1 1 *", None, async |world, home, other| {
        let at_home = |mark| Deployment::new("db", mark, on(&[home], 1)).volume("data");
        deployed(world, other, at_home("m2")).await;
        at_rest(world, &[]).await;
        let far = (home + 2) % 4;
        world.fabric.partition(&[world.hosts[far].key]);
        world.run_for(Duration::from_secs(30)).await;
        let places = Places { to: Some(world.hosts[other].name.clone()), ..places() };
        transferred(world, other, TransferRequest::Move { places, dry_run: false }).await;
        for mark in ["m3", "m4"] {
            deployed(world, far, at_home(mark)).await;
        }
        world.fabric.heal_all();
        world.until(REST, "db held", |world| hosts(world).is_empty().then_some(()).ok_or("it runs".into())).await;
        world.run_for(Duration::from_secs(10)).await;
        let onward = TransferRequest::Move { places: self::places(), dry_run: false };
        let refusal = world.ask(other, Request::Transfer(Box::new(onward))).await.expect("the node runs").unwrap_err();
        assert_eq!(refusal.code, narun_core::refusal::RefusalCode::Conflict, "{refusal}");
        keeps_what_is_awaited(world, other).await;
    });
}

#[test]
fn a_failover_is_cancelled_if_an_earlier_one_has_finished_behind_a_partition() {
    let failover = Some(Failover { after_seconds: 10, max_age_seconds: None });
    with_backups_among(5, "a_failover_is_cancelled", "*/10 * * * * *", failover, async |world, home, other| {
        world.run_for(Duration::from_secs(30)).await;
        let delay = |world: &World, seconds| {
            world.hosts.iter().for_each(|host| *host.staging_delay.lock().unwrap() = Duration::from_secs(seconds));
        };
        delay(world, 5);
        world.kill(home).await;
        let first = destination(world, other, None).await;
        world.run_for(Duration::from_secs(1)).await;
        world.fabric.partition(&[world.hosts[first].key]);
        delay(world, 30);
        let witness = (0..world.hosts.len()).find(|host| ![home, first].contains(host)).unwrap();
        destination(world, witness, Some(first)).await;
        world.fabric.heal_all();
        world.run_for(Duration::from_secs(90)).await;
        let latest = transfers(world, witness, TransferRequest::List).await.unwrap().remove(0);
        assert_eq!((latest.stage, hosts(world)), (Stage::Cancelled, vec![first]), "{latest:?}");
    });
}

/// Waits until `host` knows of a transfer to a host other than `except`, and returns that destination.
async fn destination(world: &mut World, host: usize, except: Option<usize>) -> usize {
    for _ in 0..600 {
        let listed = transfers(world, host, TransferRequest::List).await.unwrap();
        let to = listed.first().and_then(|it| world.hosts.iter().position(|host| host.name.as_str() == it.to));
        if let Some(to) = to.filter(|to| Some(*to) != except) {
            return to;
        }
        world.run_for(Duration::from_millis(100)).await;
    }
    panic!("no transfer has started");
}

#[test]
fn a_singleton_that_no_node_can_run_after_its_failover_is_a_problem() {
    let failover = Some(Failover { after_seconds: 10, max_age_seconds: None });
    with_backups("a_singleton_that_no_node_can_run", "*/10 * * * * *", failover, async |world, home, other| {
        let volumes = world.view(other).service("db").unwrap().current.spec.volumes.clone();
        let mut unmet = Deployment { failover, volumes, ..Deployment::new("db", "m2", anywhere(1)) };
        unmet.constraints.cores_min = 1_000;
        world.run_for(Duration::from_secs(30)).await;
        world.hosts.iter().for_each(|host| *host.staging_delay.lock().unwrap() = Duration::from_secs(5));
        world.kill(home).await;
        destination(world, other, None).await;
        deployed(world, other, unmet).await;
        watch(world, Duration::from_secs(60), |world| assert!(hosts(world).is_empty())).await;
        let problems = world.view(other).problems.clone();
        assert!(problems.iter().any(|it| it.code == narun_engine::view::ProblemCode::NoNodeFits), "{problems:?}");
    });
}

#[test]
fn a_failover_waits_if_its_snapshot_is_too_old() {
    let failover = Some(Failover { after_seconds: 10, max_age_seconds: Some(40) });
    with_backups("a_failover_waits_if", "0 0 29 2 *", failover, async |world, home, other| {
        let has_first = |world: &World| (snapshot_ids(world, other).len() == 1).then_some(()).ok_or("none".into());
        world.until(Duration::from_secs(1_500), "the first snapshot", has_first).await;
        world.run_for(Duration::from_secs(45)).await;
        world.kill(home).await;
        watch(world, Duration::from_secs(60), |world| assert!(hosts(world).is_empty())).await;
        let problems = world.view(other).problems.clone();
        assert!(problems.iter().any(|it| it.message.contains("`maxAgeSeconds`")), "{problems:?}");
    });
}
