//! Measures the simulator's speed on one fixed world with a steady workload and no faults.

use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use crate::network::Mode;
use crate::world::{Plan, World, simulate};
use crate::{random, workload};

/// The size of the real cluster in the benchmarks.
const HOSTS: usize = 10;

/// Long enough that the cost of founding the cluster is negligible.
const SPAN: Duration = Duration::from_secs(300);

const SEED: u64 = 1;

/// The same workload as in the random worlds.
async fn operations(mut world: World) {
    world.found(HOSTS).await;
    let mut stream = random::stream(SEED, "workload");
    let start = Instant::now();
    while start.elapsed() < SPAN {
        workload::random_operation(&world, &mut stream);
        world.run_for(Duration::from_millis(stream.random_range(50..4_000))).await;
    }
}

#[test]
#[ignore = "a measurement"]
fn speed() {
    let plan = Plan { seed: SEED, hosts: HOSTS, mode: Mode::Streams, skew_minutes: 0, has_ledger: false };
    let began = std::time::Instant::now();
    simulate(plan, "scripts/test.sh --test netsim speed -- --ignored --nocapture", operations);
    let node_seconds = SPAN.as_secs_f64() * HOSTS as f64;
    let rate = node_seconds / began.elapsed().as_secs_f64();
    eprintln!("simulated node-seconds per second: {rate:.0}");
    assert!(rate > 1.0, "the simulator is slower than the world: {rate}");
}
