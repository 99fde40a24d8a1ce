//! Snapshots generated from seeds. Under random faults, schedules and users take snapshots, and operators delete them,
//! drain nodes and clean stores. `invariants::snapshots` must hold throughout. Once the faults are healed, retention
//! must hold, and two hosts without the volume must have every snapshot.

use std::panic::catch_unwind;
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_blobs::inventory::Cleanup;
use narun_crdt::snapshot::Cause;
use narun_engine::bugs::{Bug, Switch};
use narun_engine::input::{Request, WhichVolumes};
use narun_engine::snapshots::{self, Take};
use narun_spec::backup::{Backup, Consistency, Retention};

use crate::invariants::snapshots::{RESTORABLE, Reported, is_whole_on};
use crate::network::Mode;
use crate::operations::{Deployment, Operation, anywhere, service_name};
use crate::random::{self, Stream};
use crate::random_seeds::{REST, SEED_VARIABLE, heal_all, seeds, variable};
use crate::world::{Plan, World, simulate};
use crate::{faults, workload};

/// The default number of seeds.
const SEEDS: u64 = 6;

/// How often the invariant is checked.
const STEP: Duration = Duration::from_millis(50);

const KEEP: usize = 3;

fn database() -> Deployment {
    let mut deployment = Deployment::new("db", "m1", anywhere(1)).volume("data").volume("wal").healthy_within(4);
    let keep = Retention { last: KEEP as u32, daily: 0, weekly: 0, monthly: 0 };
    let backup = Backup { schedule: Some("*/10 * * * * *".to_owned()), keep, ..Backup::default() };
    deployment.volumes.iter_mut().for_each(|volume| volume.backup = Some(backup.clone()));
    deployment
}

fn act(world: &World, stream: &mut Stream, reported: &Reported) {
    let up = world.up();
    if up.is_empty() {
        return;
    }
    let (host, node) = (*random::pick(stream, &up), world.hosts[*random::pick(stream, &up)].name.clone());
    let known: Vec<_> = reported.living.values().map(|snapshot| snapshot.id).collect();
    let request = match stream.random_range(0..16) {
        0 => Request::Snapshots(snapshots::Request::Take(Box::new(Take {
            which: WhichVolumes { service: service_name("db"), index: None, name: None, node: None, unused: false },
            to: Vec::new(),
            consistency: Some(*random::pick(stream, &[Consistency::None, Consistency::Freeze, Consistency::Stop])),
            is_full: stream.random_bool(0.2),
            cause: Cause::Request,
        }))),
        1 if !known.is_empty() => {
            Request::Snapshots(snapshots::Request::Delete { id: *random::pick(stream, &known), volume: None })
        }
        2 => Request::DrainNode { node },
        3 => Request::UncordonNode { node },
        _ => clean(),
    };
    ask(world, host, request);
}

/// Removes at once what the node would remove a quarter of an hour later.
fn clean() -> Request {
    Request::CleanStore(Cleanup { all: true, ..Cleanup::default() })
}

fn ask(world: &World, host: usize, request: Request) {
    world.trace.record(world.hosts[host].name.as_str(), &format!("asked for {request:?}"), &[]);
    let handle = world.handle(host);
    tokio::spawn(async move { handle.request(request).await });
}

/// Checks that the schedule works, retention holds, and two hosts other than the volume's have each snapshot.
fn is_settled(world: &World, reported: &Reported, since: narun_core::time::Wall) -> Result<(), String> {
    let scheduled = reported.living.values().filter(|it| matches!(it.cause, Cause::Slot(_)));
    let (count, new) = (scheduled.clone().count(), scheduled.filter(|it| it.at > since).count());
    if count != 2 * KEEP || new == 0 {
        return Err(format!("there are {count} scheduled snapshots, of which {new} are new"));
    }
    for snapshot in reported.living.values() {
        let others =
            (0..world.hosts.len()).filter(|host| !world.hosts[*host].keeper.volumes().contains(&snapshot.volume));
        let holders = others.filter(|host| is_whole_on(world, *host, snapshot)).count();
        if holders < 2 {
            return Err(format!("{} has {holders} holders", snapshot.id));
        }
    }
    Ok(())
}

async fn start(world: &mut World) {
    world.found(world.hosts.len()).await;
    world.run_for(Duration::from_secs(5)).await;
    let deployed = workload::demand(world, 0, Operation::Deploy(database()), 1).await;
    assert!(matches!(deployed, Some(Ok(_))), "{deployed:?}");
    world.run_for(Duration::from_secs(15)).await;
}

async fn story(mut world: World) {
    let (seed, hosts) = (world.plan.seed, world.hosts.len());
    let (mut stream, mut reported) = (random::stream(seed, "users of snapshots"), Reported::default());
    start(&mut world).await;
    let mut fate = random::stream(seed, "faults of snapshots");
    let span = random::millis(&mut fate, 80_000, 120_000);
    let mut schedule = faults::schedule(&mut fate, hosts, span).into_iter().peekable();
    let (began, mut next_operation) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < span {
        while let Some((_, fault)) = schedule.next_if(|(at, _)| *at <= began.elapsed()) {
            faults::strike(&mut world, fault).await;
        }
        if next_operation <= began.elapsed() {
            act(&world, &mut stream, &reported);
            next_operation += random::millis(&mut stream, 50, 1_000);
        }
        world.run_for(STEP).await;
        reported.check(&world);
    }
    world.hosts.iter().for_each(|host| host.clock.set_skew(0));
    let (healed, since) = (Instant::now(), world.hosts[0].clock.wall());
    let mut is_uncordoned = false;
    loop {
        // A fault that was pending when the world was healed can still stop a node.
        if healed.elapsed().is_zero() || world.up().len() < hosts {
            heal_all(&mut world, &[]).await;
        }
        if !is_uncordoned && healed.elapsed() > Duration::from_secs(15) {
            for node in world.hosts.iter().map(|host| host.name.clone()) {
                ask(&world, 0, Request::UncordonNode { node });
            }
            is_uncordoned = true;
        }
        world.run_for(STEP).await;
        reported.check(&world);
        match is_settled(&world, &reported, since) {
            Ok(()) if is_uncordoned => break,
            _ if healed.elapsed() < 2 * REST => {}
            settled => panic!("the snapshots do not settle: {settled:?}; {:#?}", world.view(0).snapshots.attempts),
        }
    }
    world.run_for(STEP).await;
    assert!(!reported.deleted.is_empty(), "a world with retention");
}

fn run(seed: u64) {
    let hosts = random::stream(seed, "plan of snapshots").random_range(3..=5);
    let plan = Plan { seed, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
    let replay = format!(
        "{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_snapshots::random_snapshots -- --exact --nocapture"
    );
    simulate(plan, &replay, story);
}

#[test]
fn random_snapshots() {
    let mut failed = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    failed.retain(|seed| catch_unwind(|| run(*seed)).is_err());
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

/// Drains both holders at once, while every store removes what it does not need as soon as it can.
async fn both_holders_are_drained(mut world: World) {
    let (hosts, mut reported) = (world.hosts.len(), Reported::default());
    start(&mut world).await;
    let (since, began) = (world.hosts[0].clock.wall(), Instant::now());
    let mut drained = Vec::new();
    loop {
        (0..hosts).for_each(|host| ask(&world, host, clean()));
        world.run_for(STEP).await;
        reported.check(&world);
        if is_settled(&world, &reported, since).is_ok() {
            if drained.is_empty() {
                let snapshot = reported.living.values().next().unwrap();
                let is_home = |host: &usize| world.hosts[*host].keeper.volumes().contains(&snapshot.volume);
                drained.extend((0..hosts).filter(|host| !is_home(host) && is_whole_on(&world, *host, snapshot)));
                for host in &drained {
                    ask(&world, 0, Request::DrainNode { node: world.hosts[*host].name.clone() });
                }
            } else if reported.living.values().all(|it| drained.iter().all(|host| !is_whole_on(&world, *host, it))) {
                return;
            }
        }
        assert!(began.elapsed() < REST, "the snapshots do not leave {drained:?}");
    }
}

fn drain_holders(seed: u64) {
    let plan = Plan { seed, hosts: 5, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
    simulate(plan, "scripts/test.sh --test netsim drained_holders", both_holders_are_drained);
}

#[test]
fn drained_holders_hand_their_snapshots_over() {
    drain_holders(0);
}

fn is_found(bug: Bug, run: fn(u64)) -> bool {
    let _switch = Switch::on(bug);
    (0..4 * SEEDS).any(|seed| {
        let panic = catch_unwind(|| run(seed)).err();
        panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(RESTORABLE)))
    })
}

#[test]
fn a_snapshot_that_is_complete_before_its_copies_is_found() {
    assert!(is_found(Bug::SnapshotCompleteEarly, run), "no seed finds the bug");
}

#[test]
fn a_holder_that_lets_go_too_early_is_found() {
    assert!(is_found(Bug::SnapshotsNotHandedOver, drain_holders), "no seed finds the bug");
}
