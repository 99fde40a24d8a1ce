//! Cron slots, each of which has exactly one run.

mod apps;
mod capacity;
mod clocks;
mod handovers;
mod jobs;
mod large;
mod members;
mod notifications;
mod one_of_many;
mod outages;
mod plans;
mod policies;
mod prepared;
mod restores;
mod returns;
mod singletons;
mod takeovers;
mod time_limits;
mod triggers;
mod upgrades;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use narun_core::ids::NodeKey;
use narun_core::time::Wall;
use narun_engine::bugs::{Bug, Switch};
use narun_ledger::command::CronKey;
use narun_ledger::question::{Account, LedgerStatus};
use narun_ledger::run::RunStatus;
use narun_ledger::time::Slot;

use super::*;
use crate::clock::EPOCH_MS;
use crate::invariants::slots::{Spec, Tally, account, audit};
use crate::operations::anywhere;
use crate::program::Program;
use crate::stamps::Stamp;

/// Exits well within one second.
const QUICK: Program = Program::Ends { code: 0, after_ms: 200 };

/// How long the voter set may take to reach its target size.
const SETTLE: Duration = Duration::from_secs(30);

/// Runs `story` in a world of `hosts` hosts with a ledger and a stable voter set. `name` is the name of the test.
fn scenario_with_ledger<F: Future<Output = ()>>(name: &str, hosts: usize, story: impl Fn(World) -> F) {
    // A world with a ledger takes ten times as long as one without.
    for seed in seeds(1) {
        with_ledger(name, seed, hosts, |mut world| {
            let story = &story;
            async move {
                world.assemble().await;
                let voters = [1, 1, 1, 3, 3].get(hosts).copied().unwrap_or(5);
                until_voters(&mut world, voters).await;
                story(world).await;
            }
        });
    }
}

/// Runs `story` in a world with a ledger and `hosts` hosts, none of which is started.
fn with_ledger<F: Future<Output = ()>>(name: &str, seed: u64, hosts: usize, story: impl FnOnce(World) -> F) {
    let replay = format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim {name} -- --nocapture");
    simulate(Plan { seed, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: true }, &replay, story);
}

/// The voters and the leader according to a node's ledger.
fn standing(world: &World, host: usize) -> LedgerStatus {
    let ledger = world.hosts[host].running.as_ref().and_then(|running| running.ledger.as_ref());
    ledger.expect("it runs, with a ledger").status().borrow().clone()
}

/// Waits until there are `count` voters, and all running voters agree on the voter set and the leader.
async fn until_voters(world: &mut World, count: usize) {
    world
        .until(SETTLE, "voters", |world| {
            let standings: Vec<(NodeKey, LedgerStatus)> =
                world.up().iter().map(|host| (world.hosts[*host].key, standing(world, *host))).collect();
            let voters: BTreeSet<NodeKey> = standings.iter().flat_map(|(_, it)| it.voters.clone()).collect();
            let group: Vec<&LedgerStatus> =
                standings.iter().filter(|(key, _)| voters.contains(key)).map(|(_, it)| it).collect();
            let is_settled =
                |it: &&LedgerStatus| it.voters.len() == count && it.leader.is_some() && it.learners.is_empty();
            let leaders: BTreeSet<_> = group.iter().map(|it| it.leader).collect();
            match voters.len() == count && leaders.len() == 1 && group.iter().all(is_settled) {
                true => Ok(()),
                false => Err(format!("{standings:?}")),
            }
        })
        .await;
}

fn host_of(world: &World, key: NodeKey) -> usize {
    world.hosts.iter().position(|host| host.key == key).expect("only hosts are members")
}

/// The leader according to the node with the highest term.
fn leader(world: &World) -> Option<usize> {
    let newest = world.up().into_iter().map(|host| standing(world, host)).max_by_key(|it| it.term)?;
    newest.leader.map(|leader| host_of(world, leader))
}

/// The ledger's history of a cron job.
async fn told(world: &mut World, name: &str) -> Account {
    let job = CronKey { is_workflow: false, name: service_name(name), node: None };
    let host = *world.up().first().expect("a node runs");
    account(world, host, job).await.expect("the ledger knows it")
}

/// The host that holds a spec's lease.
async fn holder(world: &mut World, name: &str) -> usize {
    let holder = told(world, name).await.holder.expect("a node holds it");
    host_of(world, holder)
}

/// A cron spec that runs a short program every second.
fn each_second(name: &str) -> Deployment {
    Deployment::new(name, &format!("first-{name}"), anywhere(1)).program(QUICK).every(1)
}

/// Deploys a cron spec with a slot every `every` seconds, and returns it for a later audit.
async fn deployed_cron(world: &mut World, host: usize, every: u64, deployment: Deployment) -> Spec {
    let asked = world.hosts[host].clock.wall();
    deployed(world, host, deployment.clone()).await;
    let answered = world.hosts[host].clock.wall();
    Spec { deployment, every, taken: (asked, answered), is_suspended: false, had_drains: false, leavers: [].into() }
}

fn stamps(world: &World, name: &str) -> Vec<Stamp> {
    world.stamps.of(&service_name(name))
}

/// When a slot is due by an accurate clock, measured from the start of the world.
fn due(slot: Slot) -> Duration {
    let Wall(ms) = slot.wall();
    Duration::from_millis(ms.saturating_sub(EPOCH_MS as u64))
}

/// For the slots due between `from` and `until`, returns the worst start delay of a first attempt and the number of
/// slots without an attempt.
fn lateness(world: &World, name: &str, from: Duration, until: Duration) -> (Duration, usize) {
    let stamps = stamps(world, name);
    let slots = (from.as_secs() + 1..until.as_secs()).map(|second| Slot(EPOCH_MS as u64 / 1_000 + second));
    let (mut worst, mut none) = (Duration::ZERO, 0);
    for slot in slots {
        match stamps.iter().find(|stamp| stamp.slot == slot) {
            Some(stamp) => worst = worst.max(stamp.began.saturating_sub(due(slot))),
            None => none += 1,
        }
    }
    (worst, none)
}

fn count(account: &Account, status: RunStatus) -> usize {
    account.runs.iter().filter(|run| run.end.as_ref().is_some_and(|end| end.status == status)).count()
}

#[test]
fn every_second_has_its_run_on_three_nodes() {
    scenario_with_ledger("every_second_has_its_run_on_three_nodes", 3, async |mut world| {
        let spec = deployed_cron(&mut world, 1, 1, each_second("tick")).await;
        let from = world.stamps.now() + Duration::from_secs(3);
        world.run_for(Duration::from_secs(60)).await;
        let (worst, none) = lateness(&world, "tick", from, world.stamps.now() - Duration::from_secs(1));
        eprintln!("three nodes, no faults: the latest run is {worst:?} late");
        assert!(none == 0 && worst < Duration::from_millis(500), "{none} slots without a run, {worst:?} late");
        let Tally { slots, ran, .. } = audit(&mut world, &[spec]).await;
        assert!(slots == ran && slots >= 59, "{ran} of {slots}");
    });
}

/// Asserts that `test` fails with a message that contains `complaint` while the engine has `bug`.
fn assert_caught(bug: Bug, test: fn(), complaint: &str) {
    let _switch = Switch::on(bug);
    let failure = catch_unwind(AssertUnwindSafe(test)).expect_err("the bug is not caught");
    assert!(failure.downcast_ref::<String>().is_some_and(|text| text.contains(complaint)));
}
