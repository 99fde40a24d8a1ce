//! Failovers generated from seeds. Under random faults, a singleton's host is cut off again and again, while users move
//! and restore its volumes. `invariants::writers` must hold throughout. Once the faults are healed, the singleton must
//! run.

use std::panic::catch_unwind;
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use narun_core::ids::InstanceId;
use narun_engine::bugs::{Bug, Switch};
use narun_engine::input::Request;
use narun_engine::transfers::{Places, TransferRequest};
use narun_spec::backup::{Backup, Failover};

use crate::faults::{self, Fault};
use crate::invariants::writers::{NO_RETURN, Writers, hosts_of};
use crate::network::Mode;
use crate::operations::{Deployment, Operation, anywhere, service_name};
use crate::random::{self, Stream};
use crate::random_seeds::{REST, SEED_VARIABLE, heal_all, seeds, variable};
use crate::workload;
use crate::world::{Plan, World, simulate};

/// The default number of seeds.
const SEEDS: u64 = 4;

/// How often the invariant is checked: more often than a program can start or stop.
const STEP: Duration = Duration::from_millis(20);

/// How long the singleton's host is lost: enough for failure detection, the lease and the failover.
const LOST_FOR: Duration = Duration::from_secs(45);

fn database() -> Deployment {
    let mut deployment = Deployment::new("db", "m1", anywhere(1)).volume("data").volume("wal");
    let backup = Backup { schedule: Some("*/10 * * * * *".to_owned()), ..Backup::default() };
    deployment.volumes.iter_mut().for_each(|volume| volume.backup = Some(backup.clone()));
    Deployment { failover: Some(Failover { after_seconds: 10 }), ..deployment }
}

fn act(world: &World, stream: &mut Stream) {
    let up = world.up();
    if up.is_empty() {
        return;
    }
    let (host, to) = (*random::pick(stream, &up), world.hosts[*random::pick(stream, &up)].name.clone());
    let instance = InstanceId { service: service_name("db"), index: 0 };
    let places = Places { instance: instance.clone(), from: None, to: stream.random_bool(0.5).then_some(to) };
    let request = match stream.random_range(0..5) {
        0 | 1 => TransferRequest::Move { places, dry_run: false },
        2 | 3 => TransferRequest::Restore { places, volume: None, snapshot: None, dry_run: false },
        _ => TransferRequest::Cancel(instance),
    };
    world.trace.record(world.hosts[host].name.as_str(), &format!("asked for {request:?}"), &[]);
    let handle = world.handle(host);
    tokio::spawn(async move { handle.request(Request::Transfer(Box::new(request))).await });
}

async fn watch(world: &mut World, writers: &mut Writers, span: Duration) {
    let end = Instant::now() + span;
    while Instant::now() < end {
        world.run_for(STEP).await;
        writers.check(world, &service_name("db"));
    }
}

/// Heals the world, and waits until the singleton runs. Returns its host.
async fn settled(world: &mut World, writers: &mut Writers) -> usize {
    world.hosts.iter().for_each(|host| host.clock.set_skew(0));
    heal_all(world, &[]).await;
    let healed = Instant::now();
    loop {
        watch(world, writers, Duration::from_secs(1)).await;
        // A fault that was pending when the world was healed can still stop a node.
        if world.up().len() < world.hosts.len() {
            heal_all(world, &[]).await;
        }
        match hosts_of(world, &service_name("db"))[..] {
            [host] => return host,
            _ => assert!(healed.elapsed() < 2 * REST, "it does not run: {:?}", world.view(0).problems),
        }
    }
}

async fn story(mut world: World) {
    let (seed, hosts) = (world.plan.seed, world.hosts.len());
    let (mut stream, mut writers) = (random::stream(seed, "users of volumes"), Writers::default());
    world.found(hosts).await;
    world.run_for(Duration::from_secs(15)).await;
    let deployed = workload::demand(&mut world, 0, Operation::Deploy(database()), 1).await;
    assert!(matches!(deployed, Some(Ok(_))), "{deployed:?}");
    world.until(REST, "a snapshot", |world| world.view(0).snapshots.all.first().map(drop).ok_or("none".into())).await;

    // Without other faults, a failover succeeds, and the host keeps its data aside when it returns.
    let first = settled(&mut world, &mut writers).await;
    faults::strike(&mut world, Fault::Partition(vec![first])).await;
    let lost = Instant::now();
    while writers.0.len() < 2 {
        watch(&mut world, &mut writers, Duration::from_secs(1)).await;
        assert!(lost.elapsed() < 5 * LOST_FOR, "no failover: {:?}", world.view((first + 1) % hosts).problems);
    }
    faults::strike(&mut world, Fault::Heal).await;
    if world.plan.seed.is_multiple_of(2) {
        assert_ne!(settled(&mut world, &mut writers).await, first);
        let is_said =
            |world: &World| world.view(first).problems.iter().any(|it| it.code.words().0 == "volume-kept-aside");
        world.until(REST, "a problem", |world| is_said(world).then_some(()).ok_or("none".into())).await;
    }

    let mut fate = random::stream(seed, "faults of volumes");
    let span = random::millis(&mut fate, 100_000, 160_000);
    let mut schedule = faults::schedule(&mut fate, hosts, span);
    // Leave calm periods, in which transfers can finish. Repairs without their faults change nothing.
    schedule.retain(|(at, fault)| !fault.breaks() || at.as_secs() % 60 < 25);
    let (start, mut next_operation, mut next_loss) = (Instant::now(), Duration::ZERO, Duration::from_secs(20));
    while start.elapsed() < span {
        while schedule.first().is_some_and(|(at, _)| *at <= start.elapsed()) {
            faults::strike(&mut world, schedule.remove(0).1).await;
        }
        if next_operation <= start.elapsed() {
            act(&world, &mut stream);
            next_operation += random::millis(&mut stream, 200, 15_000);
        }
        if let Some(host) = hosts_of(&world, &service_name("db")).pop().filter(|_| next_loss <= start.elapsed()) {
            let (fault, repair) = match stream.random_range(0..3) {
                0 => (Fault::Kill(host), Fault::Start(host)),
                1 => (Fault::Stall(host), Fault::GoOn(host)),
                _ => (Fault::Partition(vec![host]), Fault::Heal),
            };
            faults::strike(&mut world, fault).await;
            let back = start.elapsed() + random::millis(&mut stream, 10_000, LOST_FOR.as_millis() as u64);
            schedule.insert(schedule.partition_point(|(at, _)| *at <= back), (back, repair));
            next_loss = back + random::millis(&mut stream, 0, 20_000);
        }
        watch(&mut world, &mut writers, STEP).await;
    }
    settled(&mut world, &mut writers).await;
}

fn run(seed: u64) {
    let hosts = random::stream(seed, "plan of failovers").random_range(3..=5);
    let plan = Plan { seed, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
    let replay = format!(
        "{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_failovers::random_failovers -- --exact --nocapture"
    );
    simulate(plan, &replay, story);
}

#[test]
fn random_failovers() {
    let mut failed = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    failed.retain(|seed| catch_unwind(|| run(*seed)).is_err());
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

#[test]
fn a_return_to_replaced_data_is_found() {
    let _switch = Switch::on(Bug::GenerationIgnored);
    let is_found = |seed: u64| {
        // Only odd seeds continue although the first host has kept its volumes in place.
        let panic = catch_unwind(|| run(2 * seed + 1)).err();
        panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(NO_RETURN)))
    };
    assert!((0..4 * SEEDS).any(is_found), "no seed finds the bug");
}
