//! Clusters that are too large for a full mesh. The tests print their measurements.

use std::collections::BTreeSet;

use tokio::time::Instant;

use narun_engine::view::{NodeStatus, ProblemCode};
use narun_gossip::neighbors::{FULL_MESH_MAX, NEIGHBORS_MAX};
use narun_gossip::transport::IDLE_CHECK_EVERY;

use super::scale::{large, nodes, rests, until};
use super::*;
use crate::invariants::convergence::members_see_one_another;
use crate::operations::{anywhere, on};

/// Enough nodes that most pairs are not neighbors, and that a report needs several hops.
const HOSTS: usize = 32;

/// The time limit for all nodes to know that a process was killed.
const CRASH_KNOWN_WITHIN: Duration = Duration::from_millis(2_900);

/// The same for a host that lost power: one round of its neighbors' probes, and the time to refute.
const SILENCE_KNOWN_WITHIN: Duration = Duration::from_secs(11);

/// The limit on the bytes of messages that an idle node sends per second.
const IDLE_BYTES_MAX: u64 = 40;

/// Runs `story` in worlds of [`HOSTS`] hosts that have formed a cluster.
fn among_neighbors<F: Future<Output = ()>>(name: &str, modes: &[Mode], story: impl Fn(World) -> F) {
    for (seed, mode) in seeds(1).into_iter().flat_map(|seed| modes.iter().map(move |mode| (seed, *mode))) {
        let replay = format!("{SEED_VARIABLE}={seed} scripts/test.sh --test netsim {name} -- --nocapture");
        simulate(Plan { seed, hosts: HOSTS, mode, skew_minutes: 0, has_ledger: false }, &replay, async |mut world| {
            world.assemble().await;
            rests(&mut world).await;
            story(world).await;
        });
    }
}

/// The hosts that a host is connected to.
pub(super) fn connected(world: &World, host: usize) -> Vec<usize> {
    let keys = world.fabric.connected_to(world.hosts[host].key);
    (0..world.hosts.len()).filter(|other| keys.contains(&world.hosts[*other].key)).collect()
}

/// Waits until the idle connections are closed.
async fn only_neighbors(world: &mut World) {
    until(world, 4 * IDLE_CHECK_EVERY, "only neighbors are connected", |world| {
        let crowded = world.up().into_iter().find(|host| connected(world, *host).len() > NEIGHBORS_MAX);
        crowded.map_or(Ok(()), |host| Err(format!("n{host} is connected to {:?}", connected(world, host))))
    })
    .await;
}

/// Asserts that none of `hosts` shows another of them with one of these statuses.
fn none_shown_as(world: &World, hosts: &[usize], statuses: &[NodeStatus]) {
    let keys: BTreeSet<_> = hosts.iter().map(|host| world.hosts[*host].key).collect();
    for host in hosts {
        for node in world.view(*host).nodes.iter().filter(|node| statuses.contains(&node.status)) {
            assert!(!keys.contains(&node.key), "n{host} shows {} {}", node.name, node.status.word());
        }
    }
}

/// Waits until all nodes agree that exactly the `dead` are down, and no running node is ever shown as down.
async fn noticed(world: &mut World, limit: Duration, dead: &[usize]) -> Duration {
    let begun = Instant::now();
    let condition = |world: &World| {
        none_shown_as(world, &world.up(), &[NodeStatus::Down]);
        members_see_one_another(world, dead)
    };
    world.until(limit, "the dead are known", condition).await;
    begun.elapsed()
}

fn reports_a_missing_connection(world: &World, host: usize) -> bool {
    world.view(host).problems.iter().any(|problem| problem.code == ProblemCode::NotConnected)
}

#[test]
fn an_idle_node_sends_the_same_in_a_cluster_of_any_size() {
    let mut rates = Vec::new();
    for hosts in [FULL_MESH_MAX + 9, nodes()] {
        large("an_idle_node_sends_the_same_in_a_cluster_of_any_size", hosts, Mode::Streams, async |mut world| {
            world.assemble().await;
            rests(&mut world).await;
            only_neighbors(&mut world).await;
            // Every node reports its catalog once, in its first minutes.
            world.run_for(Duration::from_secs(65)).await;
            let (before, span) = (world.fabric.bytes(), Duration::from_secs(20));
            world.run_for(span).await;
            rates.push((world.fabric.bytes() - before) / hosts as u64 / span.as_secs());
            assert!(!reports_a_missing_connection(&world, 0));
            eprintln!("{hosts} nodes: idle, a node sends {} B/s", rates[rates.len() - 1]);
        });
    }
    assert!(rates[0].abs_diff(rates[1]) <= 2 && rates[1] <= IDLE_BYTES_MAX, "{rates:?}");
}

#[test]
fn failures_are_known_beyond_the_neighbors_as_fast_as_in_a_full_mesh() {
    let name = "failures_are_known_beyond_the_neighbors_as_fast_as_in_a_full_mesh";
    large(name, nodes(), Mode::Streams, async |mut world| {
        world.assemble().await;
        rests(&mut world).await;
        world.crash(3).await;
        let crash = noticed(&mut world, CRASH_KNOWN_WITHIN, &[3]).await;
        world.kill(7).await;
        let silence = noticed(&mut world, SILENCE_KNOWN_WITHIN, &[3, 7]).await;
        world.heal(&[]).await;
        let back = rests(&mut world).await;
        eprintln!("{} nodes know of a crash in {crash:?}, a power cut in {silence:?}, a return in {back:?}", nodes());
    });
}

#[test]
fn survivors_of_a_mass_failure_find_each_other_and_all_of_the_dead() {
    let name = "survivors_of_a_mass_failure_find_each_other_and_all_of_the_dead";
    among_neighbors(name, &[Mode::Streams, Mode::Datagrams], async |mut world| {
        // Host 0 loses all its neighbors, and host 1 fails together with all of its own.
        let mut dead: BTreeSet<usize> = (1..HOSTS).step_by(2).collect();
        dead.extend([0, 1].into_iter().flat_map(|host| connected(&world, host)).filter(|host| *host != 0));
        let dead: Vec<usize> = dead.into_iter().collect();
        for host in &dead {
            if host % 3 == 0 { world.kill(*host).await } else { world.crash(*host).await }
        }
        let took = noticed(&mut world, Duration::from_secs(45), &dead).await;
        eprintln!("{} of {HOSTS} nodes fail: known to all in {took:?}", dead.len());
        deployed(&mut world, 0, Deployment::new("web", "m1", anywhere(3))).await;
        at_rest(&mut world, &dead).await;
        world.heal(&[]).await;
        rests(&mut world).await;
        only_neighbors(&mut world).await;
    });
}

#[test]
fn a_healed_partition_makes_no_side_suspect_its_own_members() {
    let name = "a_healed_partition_makes_no_side_suspect_its_own_members";
    among_neighbors(name, &[Mode::Streams], async |mut world| {
        for (round, size) in [1, 10].into_iter().enumerate() {
            let sides: [Vec<usize>; 2] = [(0..size).collect(), (size..HOSTS).collect()];
            split(&world, &sides[0]);
            until(&mut world, Duration::from_secs(120), "each side shows the other as down", |world| {
                let wrong = (0..HOSTS).find(|host| {
                    let down = world.view(*host).nodes.iter().filter(|node| node.status == NodeStatus::Down).count();
                    down != sides[usize::from(*host < size)].len()
                });
                wrong.map_or(Ok(()), |host| Err(format!("n{host} does not")))
            })
            .await;
            for host in [0, size] {
                let name = format!("s{round}x{host}");
                deployed(&mut world, host, Deployment::new(&name, &name, on(&[host], 1))).await;
            }
            world.fabric.heal_all();
            watch(&mut world, Duration::from_secs(8), |world| {
                sides.iter().for_each(|side| none_shown_as(world, side, &[NodeStatus::Suspect, NodeStatus::Down]));
            })
            .await;
            members_see_one_another(&world, &[]).unwrap();
            rests(&mut world).await;
            only_neighbors(&mut world).await;
        }
    });
}

#[test]
fn neither_loss_nor_a_cut_link_nor_a_stall_makes_another_node_down() {
    let name = "neither_loss_nor_a_cut_link_nor_a_stall_makes_another_node_down";
    among_neighbors(name, &[Mode::Streams, Mode::Datagrams], async |mut world| {
        let (one, other) = (world.hosts[1].key, world.hosts[connected(&world, 1)[0]].key);
        world.fabric.cut(one, other);
        world.fabric.cut(other, one);
        world.fabric.set_weather(crate::network::Weather { lost_per_mille: 50, ..crate::network::Weather::FOUL });
        let others: Vec<usize> = (1..HOSTS).collect();
        for is_stalled in [true, false] {
            world.stall(0, is_stalled);
            watch(&mut world, Duration::from_secs(20), |world| none_shown_as(world, &others, &[NodeStatus::Down]))
                .await;
        }
        assert!(reports_a_missing_connection(&world, 2), "the cut link is reported everywhere");
        world.heal(&[]).await;
        rests(&mut world).await;
    });
}

#[test]
fn other_members_are_dialed_on_demand_and_disconnected_without_suspicion() {
    let name = "other_members_are_dialed_on_demand_and_disconnected_without_suspicion";
    among_neighbors(name, &[Mode::Streams], async |mut world| {
        only_neighbors(&mut world).await;
        // The binary is on host 0 alone, and all hosts must confirm the write.
        let far = (1..HOSTS).find(|host| !connected(&world, 0).contains(host)).unwrap();
        deployed(&mut world, 0, Deployment::new("far", "m1", on(&[far], 1))).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(living(&world, "far")[&0][0].0, far);
        let deploy = Operation::Deploy(Deployment::new("web", "m2", anywhere(1)));
        assert!(matches!(workload::demand(&mut world, 0, deploy, HOSTS as u32).await, Some(Ok(_))));
        assert_eq!(connected(&world, 0).len(), HOSTS - 1);
        let all = world.up();
        let closed = |world: &World| {
            none_shown_as(world, &all, &[NodeStatus::Suspect, NodeStatus::Down]);
            assert!(!reports_a_missing_connection(world, 0));
            if connected(world, 0).len() <= NEIGHBORS_MAX { Ok(()) } else { Err("still open".to_owned()) }
        };
        world.until(4 * IDLE_CHECK_EVERY, "idle connections are closed", closed).await;
        watch(&mut world, Duration::from_secs(3), |world| closed(world).unwrap()).await;
    });
}

#[test]
fn a_member_that_cannot_be_dialed_dials_the_node_that_needs_it() {
    let name = "a_member_that_cannot_be_dialed_dials_the_node_that_needs_it";
    among_neighbors(name, &[Mode::Streams], async |mut world| {
        only_neighbors(&mut world).await;
        let far = (1..HOSTS).find(|host| !connected(&world, 0).contains(host)).unwrap();
        let (caller, hidden) = (world.hosts[0].key, world.hosts[far].key);
        world.fabric.refuse_inbound(hidden);
        assert!(world.fabric.request(caller, hidden, Vec::new()).is_err());
        let is_connected = |world: &World| connected(world, 0).contains(&far);
        until(&mut world, Duration::from_secs(12), "it dials", |world| {
            is_connected(world).then_some(()).ok_or_else(String::new)
        })
        .await;
        watch(&mut world, 3 * IDLE_CHECK_EVERY, |world| assert!(is_connected(world))).await;
        assert!(!reports_a_missing_connection(&world, 0));
    });
}
