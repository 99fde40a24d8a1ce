//! Tests the whole ledger in simulated time: real [`Runner`](super::runner::Runner)s and a real Raft group on simulated
//! hosts, disks, keepers and networks, with faults from one seed.
//!
//! `cluster` has the hosts, `faults` and `bias` decide what is done to them, `history` records what really happened,
//! and `checker` compares that with the guarantees. The same seed gives the same simulation, down to the last message.
//! A simulation starts the nodes, deploys cron jobs, injects faults, lets everything recover, and then checks.
//!
//! A failing seed prints how to repeat it with `NARUN_SIM_SEED`. `NARUN_SIM_TRACE` prints each fault, and
//! `NARUN_SIM_SLOTS` sets how many slots to simulate.

// The numbers are shown when the tests run with `--nocapture`.
#![allow(clippy::print_stdout)]

mod bias;
mod catalog;
mod checker;
mod cluster;
mod faults;
mod history;
mod host;
mod jobs;
mod keeper;
mod tests;
mod workflow_runs;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;
use narun_ledger::bugs::{Bug, Switch};
use narun_ledger::raft::runtime::scope;

use self::bias::Bias;
use self::checker::{CheckReport, Evidence};
use self::cluster::SimCluster;
use self::history::Moment;

/// The wall clock time at the start of every simulation, in milliseconds.
const EPOCH: Wall = Wall(1_800_000_000_000);

/// The longest pause of a disk without faults, in microseconds.
const DISK_PAUSE_US: u64 = 2_000;

/// How long a user's change may take to reach a host, in milliseconds.
const VIEW_LAG: Moment = 15_000;

/// The key of a host's node.
fn node(number: usize) -> NodeKey {
    NodeKey([u8::try_from(number + 1).expect("a small cluster"); 32])
}

/// The settings of a simulation.
#[derive(Clone, Copy, Debug)]
struct Setup {
    seed: u64,
    members: usize,
    cron_jobs: usize,
    /// How long faults are injected, in milliseconds.
    lasts: Moment,
    /// The fault-free period at the end, in milliseconds: longer than any deadline and any effect of a fault.
    calm_at_end: Moment,
    /// The interval between two faults, in milliseconds.
    calm_ms: (Moment, Moment),
    snapshot_every: u64,
    bias: Bias,
    /// Whether users submit jobs.
    has_jobs: bool,
    /// Whether users start workflow runs.
    has_workflow_runs: bool,
}

impl Setup {
    fn of(seed: u64) -> Self {
        let place = |of: u64| usize::try_from(seed / of).expect("a small number");
        let members = [3, 3, 5, 5, 5, 6][place(1) % 6];
        let calm_ms = [(200, 6_000), (1_000, 12_000), (5_000, 25_000)][place(6) % 3];
        Self {
            seed,
            members,
            cron_jobs: 40,
            lasts: 180_000,
            calm_at_end: 60_000,
            calm_ms,
            snapshot_every: 300 + 100 * (seed % 5),
            bias: Bias::Nowhere,
            has_jobs: false,
            has_workflow_runs: false,
        }
        .biased(Bias::of(seed))
    }

    /// A shorter and smaller simulation with as many failures as possible.
    fn brief(seed: u64, bias: Bias) -> Self {
        let members = if seed % 3 == 2 { 5 } else { 3 };
        // A bias needs enough cron jobs for its faults to hit.
        let cron_jobs = if bias == Bias::Nowhere { 10 } else { 20 };
        let (lasts, calm_ms) = (bias.lasts(), (200, 4_000));
        Self { members, cron_jobs, lasts, calm_at_end: 45_000, calm_ms, ..Self::of(seed) }.biased(bias)
    }

    /// A brief simulation with jobs and few cron jobs.
    fn with_jobs(seed: u64, bias: Bias) -> Self {
        Self { cron_jobs: 2, has_jobs: true, ..Self::brief(seed, bias) }
    }

    /// A brief simulation with jobs and workflow runs.
    fn with_workflow_runs(seed: u64, bias: Bias) -> Self {
        Self { has_workflow_runs: true, ..Self::with_jobs(seed, bias) }
    }

    fn biased(self, bias: Bias) -> Self {
        Self { bias, calm_ms: bias.calm_ms().unwrap_or(self.calm_ms), ..self }
    }
}

struct Outcome {
    verdict: CheckReport,
    /// A hash of all messages, starts and ends.
    trace: String,
    faults: std::collections::BTreeMap<&'static str, u64>,
    /// Milliseconds of simulated time.
    lasted: Moment,
}

/// Runs one simulation, with or without a deliberate bug.
fn live(setup: Setup, bug: Option<Bug>) -> Outcome {
    let _switch = Switch::on(bug);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without threads");
    runtime.block_on(scope(setup.seed, async {
        let mut cluster = SimCluster::found(setup).await;
        cluster.live_until(setup.lasts).await;
        cluster.calm_down().await;
        cluster.live_until(setup.lasts + setup.calm_at_end).await;
        let machines = cluster.settled_machines().await;
        let (trace, lasted) = (cluster.trace(), cluster.now());
        let (verdict, faults) = {
            let history = cluster.lock();
            let (catalog, hosts) = (&cluster.catalog, cluster.hosts.len());
            let evidence = Evidence { history: &history, catalog, machines: &machines, hosts, end: lasted };
            (checker::check(&evidence), history.faults.clone())
        };
        cluster.end().await;
        Outcome { verdict, trace, faults, lasted }
    }))
}
