//! Rolling upgrades, restarts and power-offs.

use rand::RngExt;

use narun_core::ids::BlobHash;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::release::Blob;
use narun_core::version::Version;
use narun_crdt::upgrade::Action;
use narun_engine::bugs::{Bug, Switch};
use narun_engine::input::Request;
use narun_engine::upgrades::{NewUpgrade, NodeState, UpgradeRequest, UpgradeResponse, UpgradeState, UpgradeStatus};
use narun_ledger::job::{JobQuery, JobState};
use narun_ledger::question::{Answer, Question};
use narun_spec::{Concurrency, CronPolicy};

use super::*;
use crate::binaries::Flaw;
use crate::operator::Operator;
use crate::random;

const NEW: &str = "9.0.0";

/// Enough for every node's turn, and for one trial that runs out of time.
const UPGRADED_WITHIN: Duration = Duration::from_secs(180);

async fn ask(world: &mut World, host: usize, request: UpgradeRequest) -> Result<UpgradeResponse, Refusal> {
    match world.ask(host, Request::Upgrades(Box::new(request))).await.expect("a response")? {
        Response::Upgrades(response) => Ok(response),
        other => panic!("{other:?}"),
    }
}

/// Requests an upgrade, and returns whether that changed anything.
async fn upgrade(world: &mut World, host: usize, version: &str, arch: &str) -> Result<bool, RefusalCode> {
    let blob = Blob { hash: BlobHash::of(version.as_bytes()), size: 1 << 20 };
    let binary = Image::of_binary(Platform::new("linux", arch), blob, "narun");
    world.hosts[host].shelf.import(binary.hash, binary.size).await;
    let new = NewUpgrade { binaries: vec![(version.parse().unwrap(), binary)], dry_run: false };
    match ask(world, host, UpgradeRequest::Start(new)).await.map_err(|refusal| refusal.code)? {
        UpgradeResponse::Started { changed, .. } => Ok(changed),
        other => panic!("{other:?}"),
    }
}

fn upgraded(world: &World) -> Vec<usize> {
    (0..world.hosts.len()).filter(|host| world.hosts[*host].binaries.state().confirmed.is_some()).collect()
}

fn on_trial(world: &World) -> Vec<usize> {
    world.up().into_iter().filter(|host| world.hosts[*host].binaries.state().trial.is_some()).collect()
}

fn switches(world: &World) -> u32 {
    world.hosts.iter().map(|host| host.binaries.state().switches).sum()
}

/// Runs the world until `is_over`, and returns the hosts in the order of their trials. Asserts that there is one trial
/// at a time, and that no node sees a version that could still be taken back.
async fn follow(world: &mut World, mut is_over: impl FnMut(&World) -> bool) -> Vec<usize> {
    let mut order = Vec::new();
    let look = |world: &World| {
        let trials = on_trial(world);
        assert!(trials.len() <= 1, "{trials:?} are on trial at once");
        order.extend(trials.first().filter(|host| order.last() != Some(*host)));
        for node in world.up().into_iter().flat_map(|host| world.view(host).nodes.to_vec()) {
            assert!(node.version.as_deref() != Some(NEW) || upgraded(world).contains(&host_of(world, node.key)));
        }
        if is_over(world) { Ok(()) } else { Err(format!("upgraded: {:?}", upgraded(world))) }
    };
    world.until(UPGRADED_WITHIN, "the upgrade has got that far", look).await;
    order
}

/// Lets the cluster come to rest, and returns the status as a running node sees it.
async fn status(world: &mut World) -> UpgradeStatus {
    world.run_for(Duration::from_secs(30)).await;
    match ask(world, world.up()[0], UpgradeRequest::Status).await {
        Ok(UpgradeResponse::Status(Some(status))) => status,
        other => panic!("{other:?}"),
    }
}

fn has_problem(world: &World, host: usize, code: &str) -> bool {
    world.view(host).problems.iter().any(|problem| problem.code.words().0 == code)
}

#[test]
fn an_upgrade_interrupts_nothing_and_ends_with_the_leader() {
    scenario_with_ledger("an_upgrade_interrupts_nothing_and_ends_with_the_leader", 6, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "m1", anywhere(6))).await;
        let mut specs = Vec::new();
        for number in 0..6 {
            let allow = |policy: &mut CronPolicy| policy.concurrency = Concurrency::Allow;
            specs.push(deployed_cron(&mut world, 0, 1, each_second(&format!("tick-{number}")).policy(allow)).await);
        }
        world.run_for(Duration::from_secs(8)).await;
        let (before, leader) = (living(&world, "web"), leader(&world).unwrap());
        let voters = standing(&world, leader).voters;
        assert_eq!(upgrade(&mut world, 2, NEW, "amd64").await, Ok(true));
        let order = follow(&mut world, |world| upgraded(world).len() == 6).await;
        assert_eq!((order.len(), order.last()), (6, Some(&leader)));
        assert!(!voters.contains(&world.hosts[order[0]].key));
        assert_eq!(status(&mut world).await.state, UpgradeState::Complete);
        assert_eq!(living(&world, "web"), before);
        let Tally { missed, lost, .. } = audit(&mut world, &specs).await;
        assert_eq!((missed, lost), (0, 0));
        assert_eq!(upgrade(&mut world, 3, NEW, "amd64").await, Ok(false));
        assert_eq!(upgrade(&mut world, 3, "8.0.0", "amd64").await, Err(RefusalCode::Conflict));
        assert_eq!(upgrade(&mut world, 3, "10.0.0", "arm64").await, Err(RefusalCode::Invalid));
    });
}

#[test]
fn an_upgrade_loses_no_job() {
    scenario_with_ledger("an_upgrade_loses_no_job", 4, async |mut world| {
        // The leader restarts last, so it can accept jobs until then.
        let leader = leader(&world).unwrap();
        let (operator, mut count) = (Operator::at(&world, leader), 0);
        assert_eq!(upgrade(&mut world, leader, NEW, "amd64").await, Ok(true));
        while upgraded(&world).len() < 3 {
            let (operator, job) = (operator.clone(), Deployment::new("job", "job", anywhere(1)).program(QUICK));
            count += usize::from(world.answer(tokio::spawn(async move { operator.submit_job(job).await })).await);
            // All jobs must fit into one page of the list.
            world.run_for(Duration::from_millis(100)).await;
        }
        assert_eq!(status(&mut world).await.state, UpgradeState::Complete);
        let (operator, query) = (Operator::at(&world, 0), JobQuery { limit: 200, ..JobQuery::default() });
        let answer = world.answer(tokio::spawn(async move { operator.ask(Question::Jobs(query)).await })).await;
        let Answer::Jobs(page) = answer else { panic!("{answer:?}") };
        let states: Vec<JobState> = page.jobs.iter().map(|job| job.state()).collect();
        assert!(count > 20, "{count}");
        assert_eq!(states, vec![JobState::Succeeded; count]);
    });
}

#[test]
fn an_upgrade_stops_at_the_first_failure_and_continues_on_request() {
    for flaw in [Flaw::FailsSelfTest, Flaw::CrashesAtStart, Flaw::TakesHostDown] {
        scenario_with_ledger("an_upgrade_stops_at_the_first_failure", 4, async |mut world| {
            world.hosts.iter().for_each(|host| host.binaries.state().flaw = flaw);
            assert_eq!(upgrade(&mut world, 0, NEW, "amd64").await, Ok(true));
            assert_eq!(status(&mut world).await.state, UpgradeState::Stopped, "{flaw:?}");
            assert_eq!((upgraded(&world), switches(&world)), (vec![], u32::from(flaw != Flaw::FailsSelfTest)));
            assert!(has_problem(&world, world.up()[0], "upgrade-stopped"));

            world.hosts.iter().for_each(|host| host.binaries.state().flaw = Flaw::None);
            let host = world.up()[0];
            assert_eq!(upgrade(&mut world, host, NEW, "amd64").await, Ok(true));
            world.heal(&[]).await;
            follow(&mut world, |world| upgraded(world).len() == 4).await;
            assert_eq!(status(&mut world).await.state, UpgradeState::Complete);
            assert!(!has_problem(&world, 0, "upgrade-stopped"));
        });
    }
}

#[test]
fn a_node_that_is_not_healthy_on_trial_returns_to_its_old_binary() {
    scenario_with_ledger("a_node_that_is_not_healthy_on_trial_returns_to_its_old_binary", 3, async |mut world| {
        assert_eq!(upgrade(&mut world, 0, NEW, "amd64").await, Ok(true));
        let host = follow(&mut world, |world| !on_trial(world).is_empty()).await[0];
        split(&world, &[host]);
        follow(&mut world, |world| on_trial(world).is_empty()).await;
        world.heal(&[]).await;
        let failed = &status(&mut world).await.nodes[host];
        assert_eq!((failed.state, failed.version.clone()), (NodeState::Failed, Some(Version::own().to_string())));
        assert!(failed.reason.as_ref().unwrap().contains("not healthy"), "{failed:?}");
        assert_eq!(switches(&world), 1);
    });
}

#[test]
fn nodes_that_were_down_catch_up_one_at_a_time_unless_the_upgrade_is_cancelled() {
    scenario_with_ledger("nodes_that_were_down_catch_up_one_at_a_time", 7, async |mut world| {
        let voters = standing(&world, leader(&world).unwrap()).voters;
        let mut down: Vec<usize> = (1..7).collect();
        down.sort_by_key(|host| voters.contains(&world.hosts[*host].key));
        for host in &down[..3] {
            world.kill(*host).await;
        }
        assert_eq!(upgrade(&mut world, 0, NEW, "amd64").await, Ok(true));
        assert_eq!(upgrade(&mut world, 0, "9.1.0", "amd64").await, Err(RefusalCode::Conflict));
        follow(&mut world, |world| upgraded(world).len() == 4).await;
        assert_eq!(status(&mut world).await.state, UpgradeState::Waiting);
        world.heal(&down[..1]).await;
        follow(&mut world, |world| upgraded(world).len() == 6).await;
        assert_eq!(ask(&mut world, 0, UpgradeRequest::Cancel).await, Ok(UpgradeResponse::Cancelled { existed: true }));
        world.heal(&[]).await;
        world.run_for(Duration::from_secs(30)).await;
        assert_eq!(switches(&world), 6);
    });
}

#[test]
fn crashes_during_an_upgrade_never_put_two_nodes_on_trial() {
    for seed in seeds(4) {
        with_ledger("crashes_during_an_upgrade_never_put_two_nodes_on_trial", seed, 5, async |mut world| {
            world.assemble().await;
            until_voters(&mut world, 5).await;
            let mut stream = random::stream(seed, "crashes");
            for _ in 0..6 {
                // A crash on trial stops the upgrade, and this retries it.
                let host = stream.random_range(0..5);
                assert!(upgrade(&mut world, host, NEW, "amd64").await.is_ok());
                let until = world.stamps.now() + random::millis(&mut stream, 0, 3_000);
                follow(&mut world, |world| world.stamps.now() >= until).await;
                let victim = leader(&world).filter(|_| stream.random()).unwrap_or(host);
                world.crash(victim).await;
                let until = world.stamps.now() + random::millis(&mut stream, 0, 8_000);
                follow(&mut world, |world| world.stamps.now() >= until).await;
                world.heal(&[]).await;
            }
            world.run_for(Duration::from_secs(5)).await;
            assert!(upgrade(&mut world, 0, NEW, "amd64").await.is_ok());
            follow(&mut world, |world| upgraded(world).len() == 5).await;
        });
    }
}

/// The leader grants a turn on its side of a partition, and its successor grants others.
fn cut_off_the_leader(name: &str) {
    scenario_with_ledger(name, 5, async |mut world| {
        let leader = leader(&world).unwrap();
        let first = usize::from(leader == 0);
        world.hosts[first].binaries.state().is_test_slow = true;
        assert_eq!(upgrade(&mut world, leader, NEW, "amd64").await, Ok(true));
        world.run_for(Duration::from_secs(10)).await;
        split(&world, &[leader, first]);
        world.hosts[first].binaries.finish_test();
        follow(&mut world, |world| upgraded(world).len() == 3).await;
        world.heal(&[]).await;
        follow(&mut world, |world| upgraded(world).len() == 5).await;
        assert_eq!(switches(&world), 5);
    });
}

#[test]
fn the_turn_of_a_leader_that_is_cut_off_waits_for_the_others() {
    cut_off_the_leader("the_turn_of_a_leader_that_is_cut_off_waits_for_the_others");
}

#[test]
#[should_panic(expected = "are on trial at once")]
fn turns_outside_the_ledger_are_caught() {
    let _bug = Switch::on(Bug::TurnsNotOrdered);
    cut_off_the_leader("turns_outside_the_ledger_are_caught");
}

#[test]
fn an_order_is_carried_out_once_and_a_power_off_waits_for_the_drain() {
    scenario_with_ledger("an_order_is_carried_out_once", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "m1", anywhere(3))).await;
        at_rest(&mut world, &[]).await;
        let (node, before, boots) = (world.hosts[1].name.clone(), living(&world, "web"), world.hosts[1].boots);
        let order = |action| UpgradeRequest::Order { node: node.clone(), action };
        ask(&mut world, 0, order(Action::Restart)).await.unwrap();
        world.run_for(Duration::from_secs(30)).await;
        assert_eq!((world.hosts[1].boots, living(&world, "web")), (boots + 1, before));

        assert_eq!(ask(&mut world, 0, order(Action::PowerOff)).await.unwrap_err().code, RefusalCode::Conflict);
        world.ask(0, Request::DrainNode { node: node.clone() }).await.unwrap().unwrap();
        ask(&mut world, 0, order(Action::PowerOff)).await.unwrap();
        follow(&mut world, |world| world.hosts[1].binaries.state().power_offs == 1).await;
        assert!(living(&world, "web").values().flatten().all(|(host, _)| *host != 1));
        world.kill(1).await;
        world.heal(&[]).await;
        world.run_for(Duration::from_secs(30)).await;
        assert_eq!(world.hosts[1].binaries.state().power_offs, 1);
    });
}
