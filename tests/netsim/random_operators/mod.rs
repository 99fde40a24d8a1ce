//! Random worlds in which operators run jobs and workflows under faults, and carry out planned operations in between.
//!
//! `work` is what the operators run, and `planned` has the operations. A world with odd seed has one node, which is
//! backed up and restored. The others start with three nodes, and replace every one of them.

mod planned;
mod work;

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rand::RngExt;

use narun_engine::bugs as engine_bugs;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_ledger::bugs as ledger_bugs;

use crate::invariants::work::SlotRuns;
use crate::invariants::{last_copies, work as once};
use crate::network::Mode;
use crate::operator::Operator;
use crate::random::{self, Stream};
use crate::random_seeds::{REST, SEED_VARIABLE, seeds, variable};
use crate::world::{Plan, World, simulate};

/// The number of worlds by default.
const SEEDS: u64 = 6;

/// How many times an operator tries a request that must succeed, a second apart.
const TRIES_MAX: usize = 90;

/// Counts of what has happened, by name.
type Totals = BTreeMap<&'static str, u64>;

/// A world with its operators.
struct Story {
    world: World,
    stream: Stream,
    /// The first host that has not joined yet.
    spare: usize,
    /// Makes names unique.
    serial: u64,
    slots: SlotRuns,
    totals: Totals,
}

impl Story {
    /// The running members.
    fn members(&self) -> Vec<usize> {
        self.world.up().into_iter().filter(|host| self.world.is_member(*host)).collect()
    }

    fn any_member(&mut self) -> usize {
        let members = self.members();
        *random::pick(&mut self.stream, &members)
    }

    fn any_operator(&mut self) -> Operator {
        let host = self.any_member();
        Operator::at(&self.world, host)
    }

    fn name(&mut self, prefix: &str) -> String {
        self.serial += 1;
        format!("{prefix}{}", self.serial)
    }

    fn count(&mut self, what: &'static str, count: impl TryInto<u64>) {
        *self.totals.entry(what).or_default() += count.try_into().unwrap_or_default();
    }

    /// Runs the world until `future` has finished.
    async fn wait<T: Send + 'static>(&mut self, future: impl Future<Output = T> + Send + 'static) -> T {
        self.world.answer(tokio::spawn(future)).await
    }

    /// Repeats a request at random members until it succeeds.
    async fn insist<T: Send + 'static, F>(&mut self, what: &str, request: impl Fn(Operator) -> F) -> T
    where
        F: Future<Output = Option<T>> + Send + 'static,
    {
        for _ in 0..TRIES_MAX {
            let operator = self.any_operator();
            if let Some(result) = self.wait(request(operator)).await {
                return result;
            }
            self.world.run_for(Duration::from_secs(1)).await;
        }
        panic!("although all is well, not yet so: {what}");
    }

    /// Waits until all members run and see each other.
    async fn settle(&mut self) {
        let is_settled = |world: &World| {
            let members: Vec<usize> = (0..world.hosts.len()).filter(|host| world.is_member(*host)).collect();
            let agrees = |host: &usize| {
                let view = world.view(*host);
                let are_up = view.nodes.iter().all(|node| node.status == narun_engine::view::NodeStatus::Alive);
                view.is_ledger_upgraded && are_up && view.nodes.len() == members.len()
            };
            members
                .iter()
                .find(|host| !world.runs(**host) || !agrees(host))
                .map_or(Ok(()), |host| Err(format!("n{host}")))
        };
        self.world.until(REST, "the members see each other", is_settled).await;
    }

    fn check(&self) {
        let stamps = self.world.stamps.all();
        let checked = once::steps_run_once(&stamps)
            .and_then(|()| once::slots_run_once(&stamps, &self.slots))
            .and_then(|()| once::plans_are_fresh(&stamps))
            .and_then(|()| last_copies::are_with_members(&self.world));
        assert_eq!(checked, Ok(()));
    }

    /// Checks that no member reports lost data.
    async fn check_problems(&mut self) {
        for host in self.members() {
            let Some(Ok(Response::Problems(problems))) = self.world.ask(host, Request::Problems).await else {
                panic!("n{host} does not list its problems");
            };
            let is_loss = |code: &str| ["blob-lost", "secret-unreadable", "missed-change"].contains(&code);
            assert!(!problems.iter().any(|problem| is_loss(problem.code.words().0)), "n{host}: {problems:#?}");
        }
    }
}

/// Founds a cluster with spare hosts, and lets `tell` operate it.
fn story(seed: u64, founders: usize, hosts: usize, tell: impl AsyncFnOnce(&mut Story)) -> Totals {
    let replay = format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim random_operators -- --nocapture");
    let mut totals = Totals::new();
    let plan = Plan { seed, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: true };
    let (_, events) = simulate(plan, &replay, async |mut world| {
        world.found(founders).await;
        let (stream, slots) = (random::stream(seed, "operators"), SlotRuns::new());
        let mut story = Story { world, stream, spare: founders, serial: 0, slots, totals: Totals::new() };
        story.settle().await;
        tell(&mut story).await;
        story.check();
        story.check_problems().await;
        totals = story.totals;
    });
    totals.insert("events", events);
    totals
}

fn live(seed: u64) -> Totals {
    let is_alone = seed % 2 == 1;
    let (founders, hosts) = if is_alone { (1, 1) } else { (3, 10) };
    story(seed, founders, hosts, async |story| {
        story.deploy_workflows().await;
        if is_alone {
            for _ in 0..2 {
                story.work_under_faults().await;
                story.back_up_and_restore().await;
            }
        } else {
            story.work_under_faults().await;
            story.replace_every_node().await;
            story.work_under_faults().await;
            match story.stream.random_bool(0.5) {
                true => story.remove_one_and_two_leave().await,
                false => story.two_leave_at_once().await,
            }
        }
        story.delete_and_undelete_volume().await;
        story.race().await;
        story.finish_work().await;
    })
}

fn two_members_without_a_vote_leave(seed: u64) -> Totals {
    story(seed, 6, 7, async |story| story.two_leave_at_once().await)
}

#[test]
fn one_of_two_members_without_a_vote_stays_for_their_secret() {
    for seed in seeds(2) {
        assert_eq!(two_members_without_a_vote_leave(seed)["departures"], 1);
    }
}

#[test]
fn a_seed_with_operators_replays() {
    assert_eq!(live(0), live(0));
}

#[test]
fn nothing_is_lost_and_nothing_runs_twice() {
    let mut totals = Totals::new();
    for seed in seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS)) {
        for (what, count) in live(seed).into_iter().chain([("worlds", 1)]) {
            *totals.entry(what).or_default() += count;
        }
    }
    eprintln!("{totals:?}");
    assert!(["jobs", "steps", "applies", "workflow slots"].iter().all(|what| totals[what] > 0), "{totals:?}");
}

/// Asserts that one of a few worlds of the same shape as `seed` fails with a message that contains `complaint`.
fn catches(seed: u64, complaint: &str) {
    catches_in(live, seed, complaint);
}

fn catches_in(live: fn(u64) -> Totals, seed: u64, complaint: &str) {
    let failures = (seed..).step_by(2).take(6).filter_map(|seed| catch_unwind(AssertUnwindSafe(|| live(seed))).err());
    // A bug can break a world in another way first.
    let mut messages = failures.filter_map(|failure| {
        failure.downcast_ref::<String>().cloned().or(failure.downcast_ref::<&str>().map(ToString::to_string))
    });
    assert!(messages.any(|message| message.contains(complaint)), "the deliberate bug was not found");
}

#[test]
fn a_departure_before_the_blobs_are_copied_is_caught() {
    let _bug = engine_bugs::Switch::on(engine_bugs::Bug::BlobsNotHandedOver);
    catches(0, "the last copy of the file");
}

#[test]
fn departures_that_rely_on_each_other_are_caught() {
    let _bug = engine_bugs::Switch::on(engine_bugs::Bug::DeparturesNotOrdered);
    catches_in(two_members_without_a_vote_leave, 0, "the last reader of the secret");
}

#[test]
fn a_plan_that_no_member_can_read_is_caught() {
    let _bug = engine_bugs::Switch::on(engine_bugs::Bug::PlansNotResealed);
    catches(0, "the waiting plan is lost");
}

#[test]
fn a_deleted_volume_that_is_not_kept_is_caught() {
    let _bug = engine_bugs::Switch::on(engine_bugs::Bug::DeletedVolumeWiped);
    catches(1, "the deleted volume is kept");
}

#[test]
fn work_that_runs_again_after_a_restore_is_caught() {
    let _bug = ledger_bugs::Switch::on(Some(ledger_bugs::Bug::RestoredWorkRuns));
    catches(1, "an earlier attempt was made later");
}

#[test]
fn slots_that_run_again_after_a_restore_are_caught() {
    let _bug = ledger_bugs::Switch::on(Some(ledger_bugs::Bug::RestoredSlotsRun));
    catches(1, "of a workflow has run twice");
}

#[test]
fn a_stale_plan_is_caught() {
    let _bug = ledger_bugs::Switch::on(Some(ledger_bugs::Bug::AppliesOverlap));
    catches(1, "a stale plan was applied");
}

#[test]
fn two_retries_at_once_are_caught() {
    let _bug = ledger_bugs::Switch::on(Some(ledger_bugs::Bug::RetriedTwice));
    catches(1, "one retry wins");
}
