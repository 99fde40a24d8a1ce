//! Updates: an instance is stopped only when its successor's binary has arrived and can start.

use narun_engine::view::InstanceView;

use super::*;
use crate::operations::{anywhere, on};
use crate::program::Program;

/// A size that takes three seconds to transfer between two hosts.
const LARGE: u64 = 40_000_000;

/// Longer than failure detection, failover and a fetch retry together.
const LONG: Duration = Duration::from_secs(120);

fn instances(world: &World, host: usize, service: &str) -> Vec<InstanceView> {
    let view = world.view(host);
    view.instances.iter().filter(|instance| instance.service == service_name(service)).cloned().collect()
}

#[test]
fn an_instance_runs_until_its_successor_has_arrived() {
    scenario("an_instance_runs_until_its_successor_has_arrived", 3, async |mut world| {
        deployed(&mut world, 2, Deployment::new("web", "m1", on(&[2], 1))).await;
        at_rest(&mut world, &[]).await;
        let old = living(&world, "web");
        let large = Deployment::new("web", "m2", on(&[2], 1)).size(LARGE);
        let blob = large.blob;
        deployed(&mut world, 0, large).await;
        watch(&mut world, Duration::from_secs(10), |world| {
            let is_here = world.hosts[2].shelf.holds(&blob);
            assert!(is_here || living(world, "web") == old, "stopped before the binary was there");
        })
        .await;
        at_rest(&mut world, &[]).await;
        assert_ne!(living(&world, "web"), old);
    });
}

#[test]
fn an_uploader_that_dies_costs_no_instance() {
    scenario("an_uploader_that_dies_costs_no_instance", 3, async |mut world| {
        deployed(&mut world, 2, Deployment::new("web", "m1", on(&[1, 2], 2))).await;
        at_rest(&mut world, &[]).await;
        let old = living(&world, "web");
        deployed(&mut world, 0, Deployment::new("web", "m2", on(&[1, 2], 2)).size(LARGE)).await;
        world.run_for(Duration::from_secs(1)).await;
        world.kill(0).await;
        watch(&mut world, LONG, |world| assert_eq!(living(world, "web"), old)).await;
        let first = instances(&world, 1, "web").remove(0);
        assert!(first.pending.is_some_and(|pending| pending.revision == 2 && !pending.cannot_start), "it is reported");

        // Instances that die in the meantime restart with the old revision, even after a host reboot.
        world.kill(2).await;
        world.start(2).await;
        world
            .until(Duration::from_secs(60), "all four to live again", |world| {
                let all = living(world, "web");
                if all.values().map(Vec::len).sum::<usize>() == 4 { Ok(()) } else { Err(format!("{all:?}")) }
            })
            .await;

        world.start(0).await;
        at_rest(&mut world, &[]).await;
        assert!(instances(&world, 1, "web").iter().all(|one| one.current && one.pending.is_none()));
    });
}

#[test]
fn a_node_that_dies_during_a_bad_update_is_replaced_by_the_good_revision() {
    scenario("a_node_that_dies_during_a_bad_update_is_replaced_by_the_good_revision", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "good", anywhere(3))).await;
        at_rest(&mut world, &[]).await;
        deployed(&mut world, 1, Deployment::new("web", "bad", anywhere(3)).program(Program::Fails)).await;
        world.run_for(Duration::from_secs(10)).await;
        world.kill(2).await;
        world
            .until(LONG, "all three to live again", |world| {
                let all = living(world, "web");
                if all.len() == 3 { Ok(()) } else { Err(format!("{all:?}")) }
            })
            .await;
        deployed(&mut world, 1, Deployment::new("web", "fixed", anywhere(3))).await;
        at_rest(&mut world, &[2]).await;
        world.start(2).await;
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn a_change_back_to_the_good_revision_replaces_nothing() {
    scenario("a_change_back_to_the_good_revision_replaces_nothing", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "good", anywhere(3))).await;
        at_rest(&mut world, &[]).await;
        let old = living(&world, "web");
        let bad = Deployment::new("web", "bad", anywhere(3)).program(Program::Fails);
        deployed(&mut world, 1, bad).await;
        watch(&mut world, Duration::from_secs(30), |world| assert_eq!(living(world, "web"), old)).await;
        let reasons: Vec<_> = instances(&world, 0, "web").into_iter().filter_map(|one| one.pending?.reason).collect();
        assert_eq!(reasons, ["cannot run the program: exec format error"], "the first in the order says why");
        deployed(&mut world, 2, Deployment::new("web", "good", anywhere(3))).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(living(&world, "web"), old);
        assert!(instances(&world, 0, "web").iter().all(|one| one.pending.is_none()));
    });
}

/// The marks of a service's live runs.
fn marks(world: &World, service: &str) -> Vec<String> {
    let service = service_name(service);
    let living = world.hosts.iter().flat_map(|it| it.keeper.living());
    let mut marks: Vec<String> = living
        .filter(|kept| kept.plan.instance.service == service)
        .filter_map(|kept| kept.plan.args.last().cloned())
        .collect();
    marks.sort();
    marks
}

#[test]
fn an_update_that_is_never_healthy_costs_one_instance_and_is_undone() {
    scenario("an_update_that_is_never_healthy_costs_one_instance_and_is_undone", 3, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "good", anywhere(3)).healthy_within(10)).await;
        at_rest(&mut world, &[]).await;
        let old = living(&world, "web");
        let sick = Deployment::new("web", "sick", anywhere(3)).healthy_within(10).program(Program::Sick);
        deployed(&mut world, 1, sick).await;
        watch(&mut world, Duration::from_secs(20), |world| {
            let untouched =
                living(world, "web").into_iter().filter(|(index, runs)| old.get(index) == Some(runs)).count();
            assert!(untouched >= 2, "{:?}", living(world, "web"));
        })
        .await;
        at_rest(&mut world, &[]).await;
        assert_eq!(marks(&world, "web"), ["mark=good"; 3]);
        for host in 0..3 {
            let current = world.view(host).services[0].current.clone();
            assert_eq!((current.number, current.cause.as_str(), current.like), (3, "rollback", Some(1)));
            assert!(current.reason.is_some_and(|reason| reason.contains("port 80: connection refused")));
        }
        // A fixed revision rolls out.
        deployed(&mut world, 2, Deployment::new("web", "fixed", anywhere(3)).healthy_within(10)).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(marks(&world, "web"), ["mark=fixed"; 3]);
    });
}

#[test]
fn a_bad_update_is_undone_though_its_first_node_dies() {
    scenario("a_bad_update_is_undone_though_its_first_node_dies", 4, async |mut world| {
        deployed(&mut world, 0, Deployment::new("web", "good", anywhere(3)).healthy_within(10)).await;
        at_rest(&mut world, &[]).await;
        let sick = Deployment::new("web", "sick", anywhere(3)).healthy_within(10).program(Program::Sick);
        deployed(&mut world, 1, sick).await;
        world.run_for(Duration::from_secs(4)).await;
        let first = living(&world, "web")[&0][0].0;
        world.kill(first).await;
        world
            .until(LONG, "three good ones", |world| {
                let marks = marks(world, "web");
                if marks == ["mark=good"; 3] { Ok(()) } else { Err(format!("{marks:?}")) }
            })
            .await;
        world.start(first).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(marks(&world, "web"), ["mark=good"; 3]);
    });
}

#[test]
fn as_many_instances_are_replaced_at_once_as_may_be_missing() {
    scenario("as_many_instances_are_replaced_at_once_as_may_be_missing", 3, async |mut world| {
        let deployment = |mark: &str| Deployment::new("web", mark, anywhere(6)).healthy_within(10).max_unavailable(2);
        deployed(&mut world, 0, deployment("one")).await;
        at_rest(&mut world, &[]).await;
        deployed(&mut world, 1, deployment("two").program(Program::Sick)).await;
        let mut most = 0;
        watch(&mut world, Duration::from_secs(9), |world| {
            let new = marks(world, "web").iter().filter(|mark| *mark == "mark=two").count();
            most = most.max(new);
        })
        .await;
        assert_eq!(most, 2);
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn an_instance_continues_until_its_successor_is_ready() {
    scenario("an_instance_continues_until_its_successor_is_ready", 3, async |mut world| {
        let deployment = |mark: &str| Deployment::new("web", mark, anywhere(3)).healthy_within(4).start_first();
        deployed(&mut world, 0, deployment("one")).await;
        at_rest(&mut world, &[]).await;
        // Another process could respond to the health check, so it counts only after its start period.
        world.run_for(Duration::from_secs(3)).await;
        let old = living(&world, "web");
        let count = |world: &World, mark: &str| {
            marks(world, "web").iter().filter(|one| **one == format!("mark={mark}")).count()
        };

        // A bad revision replaces nothing, even if its node crashes.
        deployed(&mut world, 1, deployment("sick").program(Program::Sick)).await;
        watch(&mut world, Duration::from_secs(2), |world| assert_eq!(count(world, "one"), 3)).await;
        assert_eq!(count(&world, "sick"), 1);
        let first =
            living(&world, "web").into_iter().find(|(_, runs)| runs.len() == 2).expect("two in one place").1[0].0;
        world.crash(first).await;
        world.start(first).await;
        watch(&mut world, Duration::from_secs(30), |world| assert_eq!(count(world, "one"), 3)).await;
        at_rest(&mut world, &[]).await;
        assert_eq!(living(&world, "web"), old, "it was undone");

        // Two concurrent deploys, while two nodes cannot reach each other.
        deployed(&mut world, 0, deployment("two")).await;
        let (one, other) = (world.hosts[0].key, world.hosts[1].key);
        world.fabric.cut(one, other);
        world.fabric.cut(other, one);
        deployed(&mut world, 2, deployment("three")).await;
        watch(&mut world, Duration::from_secs(60), |world| {
            let ready = living(world, "web").len();
            assert_eq!(ready, 3, "{:?}", living(world, "web"));
        })
        .await;
        world.fabric.heal_all();
        at_rest(&mut world, &[]).await;
        assert_eq!(marks(&world, "web"), ["mark=three"; 3]);
    });
}

#[test]
fn the_last_lines_of_a_failed_update_outlive_its_node() {
    scenario("the_last_lines_of_a_failed_update_outlive_its_node", 3, async |mut world| {
        let web = |mark| Deployment::new("web", mark, on(&[2], 1)).healthy_within(10).start_first();
        deployed(&mut world, 0, web("m1")).await;
        at_rest(&mut world, &[]).await;
        world.run_for(Duration::from_secs(10)).await;
        let healthy = living(&world, "web")[&0][0].1;
        deployed(&mut world, 0, web("m2").program(Program::Sick)).await;
        let is_undone = |world: &World| world.view(0).services[0].current.reason.is_some();
        world.until(LONG, "rolled back", |world| is_undone(world).then_some(()).ok_or_else(String::new)).await;
        world.kill(2).await;
        at_rest(&mut world, &[2]).await;
        for host in [0, 1] {
            let view = world.view(host);
            let failures: Vec<_> = view.services[0].history.iter().map(|revision| &revision.failure).collect();
            let [None, Some(failure), None] = failures[..] else { panic!("n{host} shows {failures:?}") };
            assert!(failure.run != healthy && failure.lines == [format!("output of {}", failure.run)], "{failure:?}");
        }
    });
}
