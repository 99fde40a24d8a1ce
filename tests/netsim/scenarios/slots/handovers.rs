//! Members that depart or are drained together, and hand over what only they have.

use narun_blobs::inventory::Cleanup;
use narun_core::refusal::Refusal;
use narun_engine::input::{Departing, Request};
use narun_spec::backup::Backup;
use narun_spec::workflow::graph::Outcome;

use super::*;
use crate::invariants::snapshots::{Reported, is_whole_on};
use crate::invariants::{Check, last_copies};
use crate::operator::Operator;

const PLAN_AND_APPLY: &str = "steps:
  - {name: plan, run: ends 0 300, plan: {file: p, text: t}}
  - {name: sure, approve: Apply it?}
  - {name: apply, apply: plan, run: ends 0 3000}";

async fn wait<T: Send + 'static>(world: &mut World, task: impl Future<Output = T> + Send + 'static) -> T {
    world.answer(tokio::spawn(task)).await
}

/// Lets hosts leave at the same time, and returns the refusals.
async fn leave(world: &mut World, hosts: &[usize]) -> Vec<Refusal> {
    let how = Departing { force: false, waits_for_work: true, within: Duration::from_secs(100) };
    let begin = |host: &usize| {
        let at = Operator::at(world, *host);
        (*host, tokio::spawn(async move { at.request(Request::Leave(how)).await }))
    };
    let mut refusals = Vec::new();
    for (host, leaving) in hosts.iter().map(begin).collect::<Vec<_>>() {
        match world.answer(leaving).await.err().filter(|_| world.hosts[host].belongs()) {
            Some(refusal) => refusals.push(refusal),
            None => world.journal.strike(world.hosts[host].key),
        }
    }
    refusals
}

/// Voters give up their votes one after the other, but nothing else separates two members without a vote.
fn two_members_without_a_vote_leave(seed: u64) {
    with_ledger("one_of_two_members", seed, 7, |mut world| async move {
        world.found(7).await;
        until_voters(&mut world, 5).await;
        world.run_for(Duration::from_secs(10)).await;
        let voters = standing(&world, 0).voters;
        let hosts: Vec<usize> = (0..7).filter(|host| !voters.contains(&world.hosts[*host].key)).collect();
        let (at, nodes) = (Operator::at(&world, 0), hosts.iter().map(|host| world.hosts[*host].name.clone()).collect());
        wait(&mut world, async move { at.set_secret("of-two", nodes).await }).await.unwrap();
        let knows = |world: &World, host: &usize| !world.view(*host).secrets.is_empty();
        let is_known =
            |world: &World| hosts.iter().all(|host| knows(world, host)).then_some(()).ok_or_else(String::new);
        world.until(REST, "both know the secret", is_known).await;
        let refusals = leave(&mut world, &hosts).await;
        world.run_for(Duration::from_secs(5)).await;
        assert_eq!(last_copies::are_with_members(&world), Ok(()));
        assert!(matches!(&refusals[..], [only] if only.message.contains("of-two")), "{refusals:?}");
    });
}

#[test]
fn one_of_two_members_without_a_vote_stays_for_their_secret() {
    seeds(2).into_iter().for_each(two_members_without_a_vote_leave);
}

#[test]
fn departures_that_rely_on_each_other_are_caught() {
    let test = || (0..64).for_each(two_members_without_a_vote_leave);
    assert_caught(Bug::DeparturesNotOrdered, test, "the last reader of the secret");
}

#[test]
fn a_file_and_a_waiting_plan_survive_the_replacement_of_every_node() {
    with_ledger("the_replacement_of_every_node", 0, 6, |mut world| async move {
        world.found(3).await;
        until_voters(&mut world, 3).await;
        world.run_for(Duration::from_secs(5)).await;
        let at = Operator::at(&world, 0);
        let run = wait(&mut world, async move {
            at.deploy_workflow("infra", PLAN_AND_APPLY).await.unwrap();
            let run = at.run_workflow("infra").await.unwrap();
            while at.workflow_run(run).await.is_none_or(|run| run.brief().state != "waiting") {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            // A copy takes longer than a change of voters.
            at.add_file("large", 100 << 20).await.unwrap();
            run
        })
        .await;
        for old in [&[0, 1][..], &[2]] {
            for host in old {
                world.join(host + 3, 2).await;
            }
            assert_eq!(leave(&mut world, old).await, []);
        }
        world.run_for(Duration::from_secs(10)).await;
        assert_eq!(last_copies::are_with_members(&world), Ok(()));
        let at = Operator::at(&world, 3);
        let outcome = wait(&mut world, async move {
            at.decide(run, true).await.unwrap();
            tokio::time::sleep(Duration::from_secs(90)).await;
            at.workflow_run(run).await.unwrap().end.map(|end| end.outcome)
        });
        assert_eq!(outcome.await, Some(Outcome::Succeeded), "the waiting plan is lost");
    });
}

#[test]
fn a_departure_before_the_blobs_are_copied_is_caught() {
    let test = a_file_and_a_waiting_plan_survive_the_replacement_of_every_node;
    assert_caught(Bug::BlobsNotHandedOver, test, "the last copy of the file");
}

#[test]
fn a_plan_that_no_member_can_read_is_caught() {
    let test = a_file_and_a_waiting_plan_survive_the_replacement_of_every_node;
    assert_caught(Bug::PlansNotResealed, test, "the waiting plan is lost");
}

/// Drains both holders at once, while every store removes what it does not need as soon as it can.
#[test]
fn drained_holders_hand_their_snapshots_over() {
    scenario_with_ledger("drained_holders", 5, |mut world| async move {
        let mut database = Deployment::new("db", "m1", anywhere(1)).volume("data");
        database.volumes[0].backup = Some(Backup { schedule: Some("*/10 * * * * *".to_owned()), ..Backup::default() });
        deployed(&mut world, 0, database).await;
        world.run_for(Duration::from_secs(35)).await;
        let mut reported = Reported::default();
        reported.check(&world);
        let snapshot = reported.living.values().next().expect("there is a snapshot").clone();
        let is_home = |host: &usize| world.hosts[*host].keeper.volumes().contains(&snapshot.volume);
        let holders: Vec<usize> =
            (0..5).filter(|host| !is_home(host) && is_whole_on(&world, *host, &snapshot)).collect();
        let send = |world: &World, host: usize, request| {
            let handle = world.handle(host);
            tokio::spawn(async move { handle.request(request).await });
        };
        holders.iter().for_each(|host| send(&world, 0, Request::DrainNode { node: world.hosts[*host].name.clone() }));
        let have_left = |world: &World| {
            (0..5).for_each(|host| send(world, host, Request::CleanStore(Cleanup { all: true, ..Cleanup::default() })));
            reported.check(world);
            let is_held = reported.living.values().any(|it| holders.iter().any(|host| is_whole_on(world, *host, it)));
            if is_held { Err(format!("{holders:?} hold snapshots")) } else { Ok(()) }
        };
        world.until(REST, "the snapshots have left", have_left).await;
        world.run_for(Duration::from_millis(50)).await;
    });
}

#[test]
fn a_holder_that_lets_go_too_early_is_caught() {
    assert_caught(
        Bug::SnapshotsNotHandedOver,
        drained_holders_hand_their_snapshots_over,
        Check::SnapshotsAreWhole.text(),
    );
}
