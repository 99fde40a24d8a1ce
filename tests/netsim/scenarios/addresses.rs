//! Hosts whose addresses change.

use narun_engine::input::Request;
use narun_engine::view::NodeStatus;

use super::*;
use crate::host::Host;

/// Longer than any node takes to declare its peers down.
const APART: Duration = Duration::from_secs(60);

fn moves(world: &World, host: usize) {
    let Host { key, name, .. } = &world.hosts[host];
    world.fabric.move_host(*key, &format!("{name}-moved:7000"));
}

/// The number of peers that a node considers alive.
fn sees(world: &World, host: usize) -> usize {
    world.view(host).nodes.iter().filter(|node| !node.is_me && node.status == NodeStatus::Alive).count()
}

/// Checks that every node knows a host's current address.
fn all_know(world: &World, host: usize) -> Result<(), String> {
    let Host { key, name, .. } = &world.hosts[host];
    let knows = |at: &usize| {
        let view = world.view(*at);
        view.nodes.iter().any(|node| node.key == *key && node.addresses == world.hosts[host].addresses())
    };
    match (0..world.hosts.len()).find(|at| !knows(at)) {
        Some(at) => Err(format!("n{at} does not know where {name} is")),
        None => Ok(()),
    }
}

/// Gives node `at` the address of node `of`.
async fn tell(world: &mut World, at: usize, of: usize) {
    let (node, addresses) = (world.hosts[of].name.clone(), world.hosts[of].addresses());
    match world.ask(at, Request::AddressNode { node, addresses }).await {
        Some(Ok(Response::NodeSet { changed: true })) => {}
        other => panic!("{other:?}"),
    }
}

#[test]
fn hosts_that_move_one_after_another_find_one_another() {
    scenario("hosts_that_move_one_after_another_find_one_another", 4, async |mut world| {
        for host in 0..4 {
            moves(&world, host);
            world.until(APART, "all know where it is", |world| all_know(world, host)).await;
        }
        at_rest(&mut world, &[]).await;
        // The learned addresses survive a restart.
        for host in 0..4 {
            world.crash(host).await;
        }
        for host in 0..4 {
            world.start(host).await;
        }
        at_rest(&mut world, &[]).await;
        assert!((0..4).all(|host| sees(&world, host) == 3));
    });
}

#[test]
fn hosts_that_all_move_at_once_reconnect_once_one_gets_the_new_addresses() {
    let name = "hosts_that_all_move_at_once_reconnect_once_one_gets_the_new_addresses";
    scenario(name, 4, async |mut world| {
        for host in 0..4 {
            moves(&world, host);
        }
        world.run_for(APART).await;
        assert_eq!((0..4).map(|host| sees(&world, host)).sum::<usize>(), 0, "nobody knows where anybody is");
        // Form two pairs, then link them with one request. Gossip spreads the remaining addresses.
        tell(&mut world, 0, 1).await;
        tell(&mut world, 2, 3).await;
        world
            .until(APART, "two pairs", |world| match (0..4).all(|host| sees(world, host) == 1) {
                true => Ok(()),
                false => Err("not yet".to_owned()),
            })
            .await;
        tell(&mut world, 1, 2).await;
        at_rest(&mut world, &[]).await;
    });
}
