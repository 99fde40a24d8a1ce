//! Named scenarios: designed cases, and regressions that random seeds found. Each runs with several seeds and both
//! network modes.

mod absences;
mod addresses;
mod backups;
mod belonging;
mod clocks;
mod copies;
mod crashes;
mod deploys;
mod drains;
mod failures;
mod histories;
mod hosts;
mod later_versions;
mod neighbors;
mod numbers;
mod partitions;
mod placement;
mod routes;
mod scale;
mod secrets;
mod slots;
mod transfers;
mod trust;
mod updates;
mod volumes;

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use narun_core::ids::RunId;
use narun_core::refusal::RefusalCode;
use narun_engine::effect::Response;

use crate::network::Mode;
use crate::operations::{Deployment, Operation, service_name};
use crate::seeds::{SEED_VARIABLE, seeds};
use crate::world::{Plan, REST, World, simulate};
use crate::{invariants, workload};

/// Partitions some hosts from all others.
fn split(world: &World, side: &[usize]) {
    let side: Vec<_> = side.iter().map(|host| world.hosts[*host].key).collect();
    world.fabric.partition(&side);
}

/// The number of seeds per scenario. Seeds vary latencies and sync times, but not the scenario's steps.
const SEEDS: u64 = 3;

/// Runs `story` in worlds where `hosts` hosts have formed a cluster. `name` is the name of the test.
fn scenario<F: Future<Output = ()>>(name: &str, hosts: usize, story: impl Fn(World) -> F) {
    scenario_with_skew(name, hosts, 0, story);
}

fn scenario_with_skew<F: Future<Output = ()>>(name: &str, hosts: usize, skew_minutes: i64, story: impl Fn(World) -> F) {
    for seed in seeds(SEEDS) {
        for mode in [Mode::Streams, Mode::Datagrams] {
            let replay = format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim {name} -- --nocapture");
            simulate(Plan { seed, hosts, mode, skew_minutes, has_ledger: false }, &replay, |mut world| {
                let story = &story;
                async move {
                    world.found(hosts).await;
                    at_rest(&mut world, &[]).await;
                    story(world).await;
                }
            });
        }
    }
}

/// Waits until the first host has the facts of all others, so that it considers them for programs.
async fn until_facts(world: &mut World) {
    let known = |world: &World| world.view(0).nodes.iter().filter(|node| node.capacity.is_some()).count();
    let has_all =
        |world: &World| if known(world) == world.hosts.len() { Ok(()) } else { Err(known(world).to_string()) };
    world.until(REST, "the facts of all nodes", has_all).await;
}

/// Waits until the cluster has converged, without healing anything first.
async fn at_rest(world: &mut World, dead: &[usize]) {
    world.until(REST, "at rest", |world| invariants::at_rest(world, dead)).await;
}

/// Submits an operation that must succeed.
async fn done(world: &mut World, host: usize, operation: Operation) -> Response {
    let text = operation.to_string();
    match workload::demand(world, host, operation, 1).await {
        Some(Ok(response)) => response,
        other => panic!("n{host} did not {text}: {other:?}"),
    }
}

/// Submits a deploy that must succeed.
async fn deployed(world: &mut World, host: usize, deployment: Deployment) -> u32 {
    match done(world, host, Operation::Deploy(deployment)).await {
        Response::Revised { revision, .. } => revision,
        other => panic!("a deploy was answered with {other:?}"),
    }
}

/// Submits an operation that must be refused, and returns the refusal code.
async fn refused(world: &mut World, host: usize, operation: Operation) -> RefusalCode {
    match workload::demand(world, host, operation, 1).await {
        Some(Err(refusal)) => refusal.code,
        other => panic!("not refused: {other:?}"),
    }
}

/// The host and run ID of a service's live runs, by index.
fn living(world: &World, service: &str) -> BTreeMap<u32, Vec<(usize, RunId)>> {
    let service = service_name(service);
    let mut living: BTreeMap<u32, Vec<(usize, RunId)>> = BTreeMap::new();
    for (host, it) in world.hosts.iter().enumerate() {
        for kept in it.keeper.living() {
            if kept.plan.instance.service == service {
                living.entry(kept.plan.instance.index).or_default().push((host, kept.plan.run));
            }
        }
    }
    living
}

/// Runs the world for `span`, calling `look` frequently.
async fn watch(world: &mut World, span: Duration, mut look: impl FnMut(&World)) {
    let end = tokio::time::Instant::now() + span;
    while tokio::time::Instant::now() < end {
        look(world);
        world.run_for(Duration::from_millis(20)).await;
    }
}
