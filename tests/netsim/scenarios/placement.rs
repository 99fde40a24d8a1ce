//! Placement over nodes, labels and memory, and moves. Every host has 8192 MiB.

use std::collections::BTreeSet;

use narun_engine::input::Request;
use narun_engine::instances::supervisor::READY_AFTER;
use narun_engine::view::ProblemCode;

use super::*;
use crate::operations::{anywhere, on};

/// Longer than it takes to fetch a binary, start it and stop the instance that it replaces.
const MOVED_WITHIN: Duration = Duration::from_secs(20);

/// The number of live runs of these services on each host.
fn counts(world: &World, services: &[String]) -> Vec<usize> {
    let runs = services.iter().flat_map(|service| living(world, service).into_values().flatten());
    let hosts: Vec<usize> = runs.map(|(host, _)| host).collect();
    (0..world.hosts.len()).map(|host| hosts.iter().filter(|it| **it == host).count()).collect()
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("s{number}")).collect()
}

fn reserving(service: &str, memory_mb: u64, deployment: impl FnOnce(&str) -> Deployment) -> Deployment {
    Deployment { memory_mb, ..deployment(service) }
}

fn single(service: &str) -> Deployment {
    Deployment::new(service, service, anywhere(1))
}

/// No index runs on two hosts.
fn assert_nothing_doubled(world: &World, services: &[String]) {
    for service in services {
        let runs = living(world, service);
        assert!(runs.values().all(|runs| runs.len() == 1), "`{service}` runs twice: {runs:?}");
    }
}

/// Every index has a run that is old enough to be ready.
fn assert_no_gap(world: &World, service: &str, replicas: u32) {
    let ready = world.hosts.iter().flat_map(|host| {
        let (now, living) = (host.clock.wall(), host.keeper.living().into_iter());
        let own = living.filter(|kept| kept.plan.instance.service.as_str() == service);
        own.filter(move |kept| now.since(kept.started_at) >= READY_AFTER).map(|kept| kept.plan.instance.index)
    });
    assert_eq!(ready.collect::<BTreeSet<_>>(), (0..replicas).collect::<BTreeSet<_>>(), "`{service}` has a gap");
}

fn assert_all_agree(world: &World) {
    let wanted = |host: usize| world.view(host).services.iter().map(|it| it.wanted.clone()).collect::<Vec<_>>();
    let up = world.up();
    assert!(up.iter().all(|host| wanted(*host) == wanted(up[0])), "the nodes place instances differently");
}

/// Deploys to the first host alone, and then makes the others available again.
async fn crowded(world: &mut World, deployments: Vec<Deployment>) {
    let others: Vec<_> = world.hosts[1..].iter().map(|host| host.name.clone()).collect();
    for node in others.clone() {
        assert!(matches!(world.ask(0, Request::DrainNode { node }).await, Some(Ok(_))));
    }
    at_rest(world, &[]).await;
    for deployment in deployments {
        deployed(world, 0, deployment).await;
    }
    // Drained hosts take no copies of binaries, so the cluster is not at rest.
    let runs = |world: &World| world.view(0).instances.iter().all(|one| one.ready);
    world.until(REST, "started", |world| runs(world).then_some(()).ok_or_else(String::new)).await;
    for node in others {
        assert!(matches!(world.ask(0, Request::UncordonNode { node }).await, Some(Ok(_))));
    }
    at_rest(world, &[]).await;
    world.run_for(Duration::from_secs(3)).await;
}

/// Rebalances all services, and returns the number of moves.
async fn rebalance(world: &mut World, host: usize) -> usize {
    let services = world.view(host).services.iter().map(|service| service.name.clone()).collect();
    match world.ask(host, Request::Rebalance { services, dry_run: false }).await {
        Some(Ok(Response::Rebalanced(results))) => results.iter().map(|result| result.moves.len()).sum(),
        other => panic!("not rebalanced: {other:?}"),
    }
}

#[test]
fn replicas_of_a_host_program_run_on_different_nodes() {
    scenario("replicas_of_a_host_program_run_on_different_nodes", 3, async |mut world| {
        let services = names(5);
        for service in &services {
            deployed(&mut world, 0, Deployment { is_of_host: true, ..Deployment::new(service, service, anywhere(2)) })
                .await;
        }
        at_rest(&mut world, &[]).await;
        for service in &services {
            let counts = counts(&world, std::slice::from_ref(service));
            assert_eq!(counts.iter().max(), Some(&1), "`{service}` runs as {counts:?}");
        }
    });
}

#[test]
fn instances_are_spread_over_a_label_also_after_a_failure() {
    scenario("instances_are_spread_over_a_label_also_after_a_failure", 5, async |mut world| {
        for (host, zone) in ["a", "a", "a", "b", "b"].into_iter().enumerate() {
            let (node, set) = (world.hosts[host].name.clone(), [("zone".to_owned(), zone.to_owned())].into());
            let labelled = world.ask(0, Request::LabelNode { node, set, remove: BTreeSet::new() }).await;
            assert!(matches!(labelled, Some(Ok(_))));
        }
        let is_labelled = |world: &World| world.view(0).nodes.iter().all(|node| !node.labels.is_empty());
        world.until(REST, "labelled", |world| is_labelled(world).then_some(()).ok_or_else(String::new)).await;
        let (web, spread) = (["web".to_owned()], Some("zone".to_owned()));
        deployed(&mut world, 0, Deployment { spread, ..Deployment::new("web", "m1", anywhere(6)) }).await;
        at_rest(&mut world, &[]).await;
        let before = counts(&world, &web);
        assert_eq!((&before[..3], before[3] + before[4]), (&[1, 1, 1][..], 3));
        world.kill(4).await;
        at_rest(&mut world, &[4]).await;
        assert_eq!(counts(&world, &web), [1, 1, 1, 3, 0]);
    });
}

#[test]
fn concurrent_deploys_and_a_failover_use_unreserved_memory() {
    scenario("concurrent_deploys_and_a_failover_use_unreserved_memory", 4, async |mut world| {
        // A member is shown as alive a moment before its memory is known.
        let is_measured = |world: &World| world.view(0).nodes.iter().all(|node| node.capacity.is_some());
        world
            .until(REST, "the memory of all nodes", |world| is_measured(world).then_some(()).ok_or_else(String::new))
            .await;
        deployed(&mut world, 0, reserving("db", 8_000, |name| Deployment::new(name, name, on(&[0], 1)))).await;
        let services = names(6);
        for service in &services {
            workload::submit(&world, 0, Operation::Deploy(reserving(service, 2_500, single)), 1);
        }
        watch(&mut world, Duration::from_secs(10), |world| assert_nothing_doubled(world, &services)).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(counts(&world, &services), [0, 2, 2, 2]);

        // Each of the two other nodes has room for exactly one more.
        world.kill(3).await;
        watch(&mut world, Duration::from_secs(40), |world| assert_nothing_doubled(world, &services)).await;
        at_rest(&mut world, &[3]).await;
        assert_eq!(counts(&world, &services), [0, 3, 3, 0]);
        assert_all_agree(&world);
        let short = |world: &World, host: usize| {
            let view = world.view(host);
            let own = view.problems.iter().filter(|problem| problem.code == ProblemCode::NotEnoughMemory);
            own.map(|problem| problem.subject.clone()).collect::<Vec<_>>()
        };
        assert_eq!(short(&world, 0), [""; 0]);

        deployed(&mut world, 0, reserving("big", 4_000, single)).await;
        at_rest(&mut world, &[3]).await;
        world.up().into_iter().for_each(|host| assert_eq!(short(&world, host), ["big"]));
    });
}

#[test]
fn a_minority_takes_over_only_what_fits() {
    scenario("a_minority_takes_over_only_what_fits", 4, async |mut world| {
        let web = ["web".to_owned()];
        until_facts(&mut world).await;
        deployed(&mut world, 0, reserving("web", 2_000, |name| Deployment::new(name, name, anywhere(8)))).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(counts(&world, &web), [2, 2, 2, 2]);
        let has_problem = |world: &World, code| world.view(3).problems.iter().any(|problem| problem.code == code);

        split(&world, &[3]);
        watch(&mut world, Duration::from_secs(40), |world| assert!(counts(world, &web)[3] <= 4)).await;
        let during = counts(&world, &web);
        assert_eq!((during[..3].iter().sum::<usize>(), during[3]), (8, 4));
        assert!(has_problem(&world, ProblemCode::NoNodeFits) && !has_problem(&world, ProblemCode::NotEnoughMemory));

        world.fabric.heal_all();
        at_rest(&mut world, &[]).await;
        assert_eq!(counts(&world, &web).iter().sum::<usize>(), 8);
        assert!(!has_problem(&world, ProblemCode::NoNodeFits));
    });
}

#[test]
fn half_of_the_members_take_over_more_than_fits() {
    scenario("half_of_the_members_take_over_more_than_fits", 2, async |mut world| {
        deployed(&mut world, 0, reserving("web", 4_000, |name| Deployment::new(name, name, anywhere(4)))).await;
        at_rest(&mut world, &[]).await;
        world.kill(1).await;
        at_rest(&mut world, &[1]).await;
        assert_eq!(counts(&world, &["web".to_owned()]), [4, 0]);
    });
}

#[test]
fn a_rebalance_leaves_no_gap_and_happens_once() {
    scenario("a_rebalance_leaves_no_gap_and_happens_once", 3, async |mut world| {
        let db = Deployment::new("db", "m2", anywhere(2)).volume("data");
        crowded(&mut world, vec![Deployment::new("web", "m1", anywhere(6)), db]).await;
        let (web, before, db) = (["web".to_owned()], living(&world, "web"), living(&world, "db"));
        assert_eq!(rebalance(&mut world, 1).await, 4);
        watch(&mut world, MOVED_WITHIN, |world| assert_no_gap(world, "web", 6)).await;
        at_rest(&mut world, &[]).await;
        assert_eq!((counts(&world, &web), living(&world, "db")), (vec![2, 2, 2], db));
        assert_eq!(living(&world, "web").iter().filter(|(index, runs)| before[*index] == **runs).count(), 2);
        assert_eq!(rebalance(&mut world, 2).await, 0);
        assert_all_agree(&world);

        // The revision still names the moves, but a node that returns takes nothing.
        world.kill(2).await;
        at_rest(&mut world, &[2]).await;
        let after = living(&world, "web");
        world.start(2).await;
        watch(&mut world, MOVED_WITHIN, |world| assert_eq!(living(world, "web"), after)).await;
    });
}

#[test]
fn a_rebalance_to_a_node_that_dies_leaves_no_gap() {
    scenario("a_rebalance_to_a_node_that_dies_leaves_no_gap", 3, async |mut world| {
        crowded(&mut world, vec![Deployment::new("web", "m1", anywhere(3))]).await;
        assert_eq!(rebalance(&mut world, 0).await, 2);
        world.run_for(READY_AFTER / 2).await;
        world.kill(2).await;
        watch(&mut world, Duration::from_secs(60), |world| assert_no_gap(world, "web", 3)).await;
        at_rest(&mut world, &[2]).await;
        assert_eq!(counts(&world, &["web".to_owned()]), [2, 1, 0]);
    });
}

#[test]
fn a_restart_spreads_instances_again() {
    scenario("a_restart_spreads_instances_again", 3, async |mut world| {
        crowded(&mut world, vec![Deployment::new("web", "m1", anywhere(3)).start_first()]).await;
        done(&mut world, 1, Operation::Restart(service_name("web"))).await;
        watch(&mut world, MOVED_WITHIN, |world| assert_no_gap(world, "web", 3)).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(counts(&world, &["web".to_owned()]), [1, 1, 1]);
        assert_all_agree(&world);
    });
}
