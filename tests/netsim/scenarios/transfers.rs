//! Transfers of binaries.

use super::*;
use crate::operations::{everywhere, on};

/// A size that takes seconds to transfer between two hosts.
const LARGE: u64 = 40_000_000;

#[test]
fn a_source_that_dies_in_the_middle_is_replaced_by_another() {
    scenario("a_source_that_dies_in_the_middle_is_replaced_by_another", 4, async |mut world| {
        let deployment = Deployment::new("web", "m1", on(&[3], 1)).size(LARGE);
        world.hosts[1].shelf.put(deployment.blob, LARGE);
        deployed(&mut world, 0, deployment).await;
        world.run_for(Duration::from_secs(1)).await;
        world.kill(0).await;
        at_rest(&mut world, &[0]).await;
        assert_eq!(living(&world, "web").len(), 1);
        world.start(0).await;
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn the_only_source_dies_and_returns_and_the_transfer_ends_well() {
    scenario("the_only_source_dies_and_returns_and_the_transfer_ends_well", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "m1", everywhere(1)).size(LARGE)).await;
        world.run_for(Duration::from_secs(1)).await;
        world.kill(0).await;
        world.run_for(Duration::from_secs(30)).await;
        world.start(0).await;
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn wrong_bytes_are_never_run_and_another_source_is_found() {
    scenario("wrong_bytes_are_never_run_and_another_source_is_found", 4, async |mut world| {
        let deployment = Deployment::new("web", "m1", everywhere(1));
        world.hosts[2].shelf.put(deployment.blob, deployment.size);
        world.hosts[0].shelf.set_corrupts(true);
        deployed(&mut world, 0, deployment).await;
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn a_node_that_ends_in_the_middle_of_a_transfer_continues_with_it() {
    scenario("a_node_that_ends_in_the_middle_of_a_transfer_continues_with_it", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "m1", on(&[2], 1)).size(LARGE)).await;
        world.run_for(Duration::from_secs(1)).await;
        world.crash(2).await;
        world.run_for(Duration::from_secs(1)).await;
        world.start(2).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(living(&world, "web").len(), 1);
    });
}

#[test]
fn a_binary_is_fetched_from_a_node_that_is_met_after_its_holdings_were_heard_of() {
    scenario("a_binary_is_fetched_from_a_node_that_is_met_after_its_holdings_were_heard_of", 5, async |mut world| {
        let keys: Vec<_> = world.hosts.iter().map(|host| host.key).collect();
        for host in 0..3 {
            world.fabric.cut(keys[host], keys[4]);
            world.fabric.cut(keys[4], keys[host]);
        }
        world.run_for(Duration::from_secs(20)).await;
        for number in 0..6 {
            deployed(&mut world, 0, Deployment::new(&format!("s{number}"), &format!("m{number}"), on(&[4], 1))).await;
        }
        world.run_for(Duration::from_secs(40)).await;
        let running = world.hosts[4].keeper.living().len();
        assert!(running < 6, "not every binary has a copy on the one node that n4 meets");
        world.fabric.heal_all();
        at_rest(&mut world, &[]).await;
        assert_eq!(world.hosts[4].keeper.living().len(), 6);
    });
}
