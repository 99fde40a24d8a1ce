//! The behavior, timing and traffic of large clusters. The tests print their measurements.

use tokio::time::Instant;

use narun_crdt::admission::Role;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_gossip::event::Admit;

use super::*;
use crate::host::Host;
use crate::operations::{anywhere, on};
use crate::workload::submit;

/// Overrides the number of nodes in large worlds. 300 or more need an optimized build.
const NODES_VARIABLE: &str = "NARUN_SIM_NODES";

/// The default number of nodes: as many as an unoptimized build simulates in real time.
const NODES: usize = 60;

/// The number of nodes in each half of a partitioned cluster.
const HALF: usize = 20;

/// The number of services that each half deploys during the partition.
const DEPLOYS: usize = 50;

/// The limit on bytes that one node sends in the minute after healing: a few times the other half's changes and their
/// reports, plus normal traffic.
const HEALING_BYTES_PER_NODE_MAX: u64 = 4 << 20;

/// The time limit for all nodes to know each other when all join at once.
const JOINED_WITHIN: Duration = Duration::from_secs(30);

/// Polling interval for a large world. Inspecting hundreds of views costs more than simulating the nodes.
const LOOK: Duration = Duration::from_secs(1);

pub(super) fn nodes() -> usize {
    size(NODES_VARIABLE, NODES)
}

pub(super) fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable}=`{text}` is not a number")))
}

/// Runs `story` in one world of `hosts` hosts, none of which is started.
pub(super) fn large<F: Future<Output = ()>>(name: &str, hosts: usize, mode: Mode, story: impl FnOnce(World) -> F) {
    let replay = format!("{NODES_VARIABLE}={hosts} scripts/test.sh --test netsim {name} -- --nocapture");
    simulate(Plan { seed: 1, hosts, mode, skew_minutes: 0, has_ledger: false }, &replay, story);
}

/// Waits up to `limit` until `holds` succeeds. Returns the elapsed time.
pub(super) async fn until(
    world: &mut World,
    limit: Duration,
    what: &str,
    holds: impl Fn(&World) -> Result<(), String>,
) -> Duration {
    let begun = Instant::now();
    while let Err(complaint) = holds(world) {
        assert!(begun.elapsed() < limit, "after {limit:?} not yet so: {what}: {complaint}");
        world.run_for(LOOK).await;
    }
    begun.elapsed()
}

pub(super) async fn rests(world: &mut World) -> Duration {
    until(world, REST, "at rest", |world| invariants::at_rest(world, &[])).await
}

/// Founds a cluster, and lets all other hosts join it at the same time.
pub(super) async fn join_at_once(world: &mut World) {
    world.found(1).await;
    let secret = [9; 32];
    let uses = world.hosts.len() as u32;
    let ticket = Request::CreateTicket { ttl: Duration::from_secs(600), uses, role: Role::MEMBER, secret };
    assert!(matches!(world.ask(0, ticket).await, Some(Ok(Response::Ticket(_)))));
    let request_join = |joiner: &Host| {
        world.journal.admit(joiner.key);
        let admit = Admit {
            key: joiner.key,
            name: joiner.name.clone(),
            addresses: joiner.addresses(),
            secret,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        let server = world.handle(0);
        tokio::spawn(async move { server.request(Request::Admit(admit)).await })
    };
    let requests: Vec<_> = world.hosts[1..].iter().map(request_join).collect();
    for (joiner, request) in (1..).zip(requests) {
        match world.answer(request).await {
            Ok(Response::Admitted(welcome)) => world.hosts[joiner].belong(&welcome.founding, Some(&welcome)),
            other => panic!("n{joiner} was not admitted: {other:?}"),
        }
        world.hosts[joiner].start().await;
    }
    until(world, JOINED_WITHIN, "everybody alive", |world| {
        invariants::convergence::members_see_one_another(world, &[])
    })
    .await;
}

#[test]
fn a_large_cluster_stands_after_a_power_cut_and_carries_out_what_it_is_asked() {
    let name = "a_large_cluster_stands_after_a_power_cut_and_carries_out_what_it_is_asked";
    large(name, nodes(), Mode::Streams, async |mut world| {
        let hosts = world.hosts.len() as u64;
        world.assemble().await;
        let stood = rests(&mut world).await;

        // Measure the idle traffic.
        world.run_for(Duration::from_secs(10)).await;
        let (before, span) = (world.fabric.bytes(), Duration::from_secs(10));
        world.run_for(span).await;
        let idle = (world.fabric.bytes() - before) / hosts / span.as_secs();

        for number in 0..5 {
            let deployment = Deployment::new(&format!("s{number}"), &format!("m{number}"), anywhere(5));
            deployed(&mut world, number, deployment).await;
        }
        let carried_out = rests(&mut world).await;
        eprintln!(
            "{hosts} nodes: all at rest {stood:?} after their start, 5 deploys carried out within {carried_out:?}; idle, a node sends {idle} B/s"
        );
    });
}

#[test]
fn all_join_at_once_and_everybody_knows_everybody() {
    let name = "all_join_at_once_and_everybody_knows_everybody";
    large(name, nodes(), Mode::Streams, async |mut world| {
        let (begun, before) = (Instant::now(), world.fabric.bytes());
        join_at_once(&mut world).await;
        until(&mut world, JOINED_WITHIN, "equal rosters", invariants::convergence::rosters_agree).await;
        let (took, hosts) = (begun.elapsed(), world.hosts.len() as u64);
        let bytes = (world.fabric.bytes() - before) / hosts;
        eprintln!("{hosts} nodes that join at once: everybody knows everybody after {took:?}; a node sent {bytes} B");
        assert!(took <= JOINED_WITHIN);
    });
}

#[test]
fn two_halves_that_both_wrote_meet_without_a_storm() {
    large("two_halves_that_both_wrote_meet_without_a_storm", 2 * HALF, Mode::Streams, async |mut world| {
        world.assemble().await;
        rests(&mut world).await;
        let side: Vec<_> = world.hosts[..HALF].iter().map(|host| host.key).collect();
        world.fabric.partition(&side);
        world.run_for(Duration::from_secs(20)).await;
        for number in 0..DEPLOYS {
            for (half, host) in [("left", number % HALF), ("right", HALF + number % HALF)] {
                let name = format!("{half}{number}");
                submit(&world, host, Operation::Deploy(Deployment::new(&name, &name, on(&[host], 1))), 1);
            }
            world.run_for(Duration::from_millis(200)).await;
        }
        world.run_for(Duration::from_secs(5)).await;
        let before = world.fabric.bytes();
        world.fabric.heal_all();
        let took = rests(&mut world).await;
        world.run_for(Duration::from_secs(60).saturating_sub(took)).await;
        let bytes = (world.fabric.bytes() - before) / (2 * HALF) as u64;
        eprintln!(
            "two halves of {HALF} nodes with {DEPLOYS} deploys each: at rest {took:?} after healing; a node sent {bytes} B in the \
             minute from then on"
        );
        assert_eq!(world.journal.acknowledged(), 2 * DEPLOYS);
        assert!(bytes <= HEALING_BYTES_PER_NODE_MAX, "{bytes} bytes a node");
    });
}
