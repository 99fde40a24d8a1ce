//! The ledger in a cluster that is too large for a full mesh, where most nodes are not voters.

use narun_gossip::neighbors::{FULL_MESH_MAX, NEIGHBORS_MAX};
use narun_gossip::transport::IDLE_CHECK_EVERY;
use narun_ledger::job::JobState;
use narun_ledger::raft::AWAITED_WITHIN;
use narun_spec::{Concurrency, CronPolicy, OnNodeLoss};

use super::super::neighbors::connected;
use super::super::scale::until;
use super::jobs::{settled, submit};
use super::*;

const HOSTS: usize = FULL_MESH_MAX + 8;

/// The maximum delay of a slot if its holder is killed together with the leader.
const LATE_MAX: Duration = Duration::from_secs(4);

/// The nodes that are not voters, each with the other such nodes that it is connected to.
fn connections_outside(world: &World, voters: &[NodeKey]) -> BTreeMap<usize, Vec<usize>> {
    let is_outside = |host: &usize| !voters.contains(&world.hosts[*host].key);
    let outside = world.up().into_iter().filter(is_outside);
    outside.map(|host| (host, connected(world, host).into_iter().filter(is_outside).collect())).collect()
}

fn only_neighbors(world: &World, voters: &[NodeKey]) -> Result<(), String> {
    let crowded = connections_outside(world, voters).into_iter().find(|(_, others)| others.len() > NEIGHBORS_MAX);
    crowded.map_or(Ok(()), |(host, others)| Err(format!("n{host} is connected to {others:?}")))
}

#[test]
fn nodes_outside_the_group_contact_only_voters_and_still_get_their_work() {
    let name = "nodes_outside_the_group_contact_only_voters_and_still_get_their_work";
    scenario_with_ledger(name, HOSTS, async |mut world| {
        let first = leader(&world).expect("one leads");
        let voters = standing(&world, first).voters;
        until(&mut world, 5 * IDLE_CHECK_EVERY, "idle connections close", |world| only_neighbors(world, &voters)).await;
        world.run_for(AWAITED_WITHIN + Duration::from_secs(15)).await;
        only_neighbors(&world, &voters).unwrap();

        let allow = |policy: &mut CronPolicy| policy.concurrency = Concurrency::Allow;
        let spec = deployed_cron(&mut world, first, 1, each_second("tick").policy(allow)).await;
        let mut ids = Vec::new();
        for number in 0..8 {
            ids.push(submit(&mut world, 0, number, OnNodeLoss::Fail).await);
        }
        assert_eq!(settled(&mut world, &ids).await, BTreeMap::from([(JobState::Succeeded, ids.len())]));

        let (holder, from) = (holder(&mut world, "tick").await, world.stamps.now());
        let before = connections_outside(&world, &voters);
        for host in BTreeSet::from([first, holder]) {
            world.crash(host).await;
        }
        world.run_for(Duration::from_secs(12)).await;
        let (worst, none) = lateness(&world, "tick", from, from + Duration::from_secs(10));
        assert!(worst <= LATE_MAX && none <= 1, "{worst:?} late, {none} slots without a run");
        // The rings close around the dead, and the next candidate fetches the binary.
        let after = connections_outside(&world, &voters);
        let dialed: usize = after.iter().map(|(host, now)| now.len().saturating_sub(before[host].len())).sum();
        eprintln!("{HOSTS} nodes lose the leader and a holder: {worst:?} late, {dialed} new connections");
        assert!(dialed <= 3 * NEIGHBORS_MAX, "{before:?} {after:?}");
        assert_eq!(audit(&mut world, &[spec]).await.missed, 0);
    });
}
