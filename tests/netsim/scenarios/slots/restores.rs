//! Disks that are rolled back: restored copies of a data directory, and snapshots of whole machines.

use rand::RngExt;

use super::*;
use crate::host::{Picture, Rollback};
use crate::random;

/// How long a rolled-back voter may take to vote again, once a majority is reachable without it.
const BACK_WITHIN: Duration = Duration::from_secs(30);

async fn put_back(world: &mut World, host: usize, picture: &Picture, how: Rollback) {
    if world.runs(host) {
        world.kill(host).await;
    }
    world.hosts[host].put_back(picture, how);
}

/// Waits until five more slots have run.
async fn fires(world: &mut World, name: &str) {
    let from = stamps(world, name).len();
    let fired = |world: &World| match stamps(world, name).len() {
        now if now >= from + 5 => Ok(()),
        now => Err(format!("{now} runs, {from} before")),
    };
    world.until(BACK_WITHIN, "slots are run", fired).await;
}

/// Every attempt checks at its start that no slot has two runs.
#[test]
fn a_voter_restored_from_a_copy_helps_nobody_to_run_a_slot_again() {
    scenario_with_ledger("a_voter_restored_from_a_copy_helps_nobody_to_run_a_slot_again", 3, async |mut world| {
        deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(5)).await;
        let copy = world.hosts[1].picture();
        world.kill(2).await;
        world.run_for(Duration::from_secs(12)).await;
        world.kill(0).await;
        put_back(&mut world, 1, &copy, Rollback::OfDirectory).await;
        for host in [1, 2] {
            world.start(host).await;
        }
        let before = stamps(&world, "tick").len();
        world.run_for(Duration::from_secs(15)).await;
        assert_eq!(stamps(&world, "tick").len(), before, "nobody who is left knows which slots were run");
        world.start(0).await;
        until_voters(&mut world, 3).await;
        fires(&mut world, "tick").await;
    });
}

#[test]
fn members_detect_a_disk_that_was_restored_from_a_copy() {
    scenario_with_ledger("members_detect_a_disk_that_was_restored_from_a_copy", 3, async |mut world| {
        deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(5)).await;
        let snapshots: Vec<Picture> = world.hosts.iter().map(|host| host.picture()).collect();
        for (host, snapshot) in snapshots.iter().enumerate() {
            world.run_for(Duration::from_secs(15)).await;
            put_back(&mut world, host, snapshot, Rollback::OfMachine).await;
            world.run_for(Duration::from_secs(3)).await;
            world.start(host).await;
            until_voters(&mut world, 3).await;
            fires(&mut world, "tick").await;
        }
    });
}

#[test]
fn a_cluster_of_one_continues_from_its_copy_with_greater_fences() {
    scenario_with_ledger("a_cluster_of_one_continues_from_its_copy_with_greater_fences", 1, async |mut world| {
        deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        world.run_for(Duration::from_secs(5)).await;
        let copy = world.hosts[0].picture();
        world.run_for(Duration::from_secs(15)).await;
        put_back(&mut world, 0, &copy, Rollback::OfDirectory).await;
        let fence = stamps(&world, "tick").iter().map(|stamp| stamp.fence).max().expect("it ran");
        world.start(0).await;
        fires(&mut world, "tick").await;
        let last = stamps(&world, "tick").last().expect("it runs").clone();
        assert!(last.fence > fence + (1 << 31), "{last:?} after {fence}");
        let account = told(&mut world, "tick").await;
        assert!(account.gaps.iter().any(|gap| gap.count == 0), "what is not known is recorded: {:?}", account.gaps);
    });
}

#[test]
fn directories_that_go_back_at_any_moment_run_no_slot_twice() {
    scenario_with_ledger("directories_that_go_back_at_any_moment_run_no_slot_twice", 3, async |mut world| {
        deployed_cron(&mut world, 0, 1, each_second("tick")).await;
        let mut stream = random::stream(world.plan.seed, "setbacks");
        for _ in 0..8 {
            world.run_for(Duration::from_millis(stream.random_range(500..8_000))).await;
            // Roll back any subset of the hosts, each to a different time.
            let chosen: Vec<usize> = (0..3).filter(|_| stream.random_bool(0.5)).collect();
            let mut copies = Vec::new();
            for host in chosen {
                copies.push((host, world.hosts[host].picture()));
                world.run_for(Duration::from_millis(stream.random_range(10..6_000))).await;
            }
            for (host, copy) in &copies {
                put_back(&mut world, *host, copy, Rollback::OfDirectory).await;
            }
            for (host, _) in &copies {
                world.run_for(Duration::from_millis(stream.random_range(10..2_000))).await;
                world.start(*host).await;
            }
        }
        until_voters(&mut world, 3).await;
        fires(&mut world, "tick").await;
    });
}
