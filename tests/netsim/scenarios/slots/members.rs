//! The voter set as members join, die and leave.

use narun_engine::input::Request;

use super::*;
use narun_engine::input::Departing;

#[test]
fn voters_grow_with_the_cluster_and_a_dead_one_is_replaced_after_a_minute() {
    let name = "voters_grow_with_the_cluster_and_a_dead_one_is_replaced_after_a_minute";
    with_ledger(name, 0, 6, async |mut world| {
        world.found(1).await;
        until_voters(&mut world, 1).await;
        let spec = deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.join(1, 0).await;
        world.run_for(Duration::from_secs(5)).await;
        until_voters(&mut world, 1).await;
        world.join(2, 1).await;
        until_voters(&mut world, 3).await;
        for joiner in 3..6 {
            world.join(joiner, joiner - 1).await;
        }
        until_voters(&mut world, 5).await;
        let voters: BTreeSet<NodeKey> = standing(&world, 0).voters.into_iter().collect();
        let dead = (0..6).rev().find(|host| voters.contains(&world.hosts[*host].key)).expect("five of six vote");
        let spare = (0..6).find(|host| !voters.contains(&world.hosts[*host].key)).expect("five of six vote");
        world.kill(dead).await;
        world.run_for(Duration::from_secs(50)).await;
        let asked = (0..6).find(|host| *host != dead && *host != spare).expect("there are four");
        assert!(standing(&world, asked).voters.contains(&world.hosts[dead].key), "not before a minute");
        world.run_for(Duration::from_secs(35)).await;
        let now: BTreeSet<NodeKey> = standing(&world, asked).voters.into_iter().collect();
        assert!(now.len() == 5 && now.contains(&world.hosts[spare].key) && !now.contains(&world.hosts[dead].key));
        world.heal(&[]).await;
        world.run_for(Duration::from_secs(10)).await;
        assert_eq!(audit(&mut world, &[spec]).await.missed, 0);
    });
}

#[test]
fn the_only_voter_leaves_and_hands_the_ledger_on() {
    scenario_with_ledger("the_only_voter_leaves_and_hands_the_ledger_on", 2, async |mut world| {
        let spec = deployed_cron(&mut world, 1, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(6)).await;
        assert_eq!(leader(&world), Some(0), "the founder");
        let left = world.ask(0, Request::Leave(Departing::forced(false))).await;
        assert!(matches!(left, Some(Ok(Response::Left))), "{left:?}");
        world.journal.strike(world.hosts[0].key);
        let from = world.stamps.now() + Duration::from_secs(5);
        world.run_for(Duration::from_secs(25)).await;
        assert_eq!((standing(&world, 1).voters, leader(&world)), (vec![world.hosts[1].key], Some(1)));
        let (worst, none) = lateness(&world, "tick", from, from + Duration::from_secs(15));
        assert!(none == 0 && worst < Duration::from_secs(1), "{none} slots without a run, {worst:?} late");
        assert_eq!(audit(&mut world, &[spec]).await.missed, 0);
    });
}

/// Takes a node out of the cluster: it leaves if `by` is the same host, and is removed otherwise.
async fn depart(world: &mut World, host: usize, by: usize) {
    let node = world.hosts[host].name.clone();
    let request = if host == by {
        Request::Leave(Departing::forced(false))
    } else {
        Request::RemoveNode { node, how: Departing::forced(false) }
    };
    let answer = world.ask(by, request).await;
    assert!(matches!(answer, Some(Ok(Response::Left | Response::Removed { existed: true }))), "{answer:?}");
    world.journal.strike(world.hosts[host].key);
}

/// Asserts that every slot fires again soon after a departure.
async fn continues(world: &mut World, name: &str) {
    let from = world.stamps.now() + Duration::from_secs(5);
    world.run_for(Duration::from_secs(15)).await;
    let (worst, none) = lateness(world, name, from, from + Duration::from_secs(8));
    assert!(none == 0 && worst < Duration::from_secs(1), "{none} slots without a run, {worst:?} late");
}

#[test]
fn two_of_three_voters_leave_one_after_the_other() {
    scenario_with_ledger("two_of_three_voters_leave_one_after_the_other", 3, async |mut world| {
        deployed_cron(&mut world, 1, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(4)).await;
        depart(&mut world, 0, 0).await;
        depart(&mut world, 1, 1).await;
        continues(&mut world, "tick").await;
        assert_eq!(standing(&world, 2).voters, [world.hosts[2].key]);
    });
}

#[test]
fn the_only_voter_is_removed_by_the_other_member() {
    scenario_with_ledger("the_only_voter_is_removed_by_the_other_member", 2, async |mut world| {
        deployed_cron(&mut world, 1, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(4)).await;
        depart(&mut world, 0, 1).await;
        continues(&mut world, "tick").await;
        assert_eq!(standing(&world, 1).voters, [world.hosts[1].key]);
    });
}

#[test]
fn a_dead_voter_is_removed_and_then_a_living_one() {
    scenario_with_ledger("a_dead_voter_is_removed_and_then_a_living_one", 3, async |mut world| {
        deployed_cron(&mut world, 1, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(4)).await;
        world.kill(2).await;
        world.run_for(Duration::from_secs(8)).await;
        depart(&mut world, 2, 0).await;
        depart(&mut world, 0, 1).await;
        continues(&mut world, "tick").await;
    });
}

#[test]
fn a_vote_that_nobody_can_take_over_keeps_its_node_in_the_cluster() {
    scenario_with_ledger("a_vote_that_nobody_can_take_over_keeps_its_node_in_the_cluster", 3, async |mut world| {
        deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.kill(1).await;
        world.kill(2).await;
        let down = |world: &World| world.view(0).nodes.iter().filter(|node| node.status.word() == "down").count();
        world.until(REST, "both down", |world| (down(world) == 2).then_some(()).ok_or("not yet".into())).await;
        let node = world.hosts[1].name.clone();
        let answer = world.ask(0, Request::RemoveNode { node, how: Departing::forced(false) }).await;
        let refusal = answer.expect("it answers").expect_err("the ledger would be lost");
        assert!(refusal.message.contains("1 are reachable, and 2 are needed"), "{refusal:?}");
        world.heal(&[]).await;
        // Two voters have just started. Before they vote, they ask the others what state they last saw of them.
        world.run_for(Duration::from_secs(10)).await;
        continues(&mut world, "tick").await;
    });
}
