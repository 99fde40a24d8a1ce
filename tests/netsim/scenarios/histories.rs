//! Documents that change indefinitely, and deletions that conflict with concurrent changes.

use narun_crdt::document::{DOCUMENT_LEN_MAX, KEPT_LEN_MAX};
use narun_engine::effect::Table;
use narun_engine::view::ServiceView;
use narun_spec::ARGS_AND_ENV_LEN_MAX;

use super::*;
use crate::operations::anywhere;
use crate::seeds::variable;

/// Overrides the number of changes to the largest spec.
const CHANGES_VARIABLE: &str = "NARUN_SIM_CHANGES";

/// The default number of changes: enough to compact the history several times.
const CHANGES: u64 = 20;

/// The size in bytes of a spec whose history is compacted after seven changes.
const LONG: usize = 190_000;

fn web(world: &World, host: usize) -> Option<std::sync::Arc<ServiceView>> {
    world.view(host).services.iter().find(|service| service.name == service_name("web")).cloned()
}

fn scale(replicas: u32) -> Operation {
    Operation::Scale { service: service_name("web"), node: None, replicas }
}

/// The total bytes on a node's disk.
fn on_disk(world: &World, host: usize) -> usize {
    world.hosts[host].platter().rows().values().map(Vec::len).sum()
}

/// The resident memory of this process, which holds all simulated nodes, in MiB.
fn resident() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").ok();
    let pages = pages.and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
    pages.map_or(0, |pages| pages * 4 / 1024)
}

/// Runs a single seed, because these tests measure only sizes.
fn one_world<F: Future<Output = ()>>(name: &str, hosts: usize, story: impl FnOnce(World) -> F) {
    let plan = Plan { seed: 1, hosts, mode: Mode::Streams, skew_minutes: 0, has_ledger: false };
    simulate(plan, &format!("scripts/test.sh --test netsim {name} -- --nocapture"), |mut world| async move {
        world.found(hosts).await;
        at_rest(&mut world, &[]).await;
        story(world).await;
    });
}

#[test]
fn the_largest_specification_is_changed_for_ever_with_flat_memory_and_disk() {
    let name = "the_largest_specification_is_changed_for_ever_with_flat_memory_and_disk";
    let changes = variable(CHANGES_VARIABLE).unwrap_or(CHANGES);
    one_world(name, 3, async move |mut world| {
        // Leave space for the program's other arguments and variables.
        let largest = Deployment::new("web", "m", anywhere(1)).ballast(ARGS_AND_ENV_LEN_MAX - 512);
        deployed(&mut world, 0, largest).await;
        at_rest(&mut world, &[]).await;
        let mut most = 0;
        for number in 1..=changes {
            done(&mut world, (number % 3) as usize, scale((number % 2) as u32 + 1)).await;
            // Let the change reach the next node, as when one user contacts the nodes in turn.
            world.run_for(Duration::from_millis(300)).await;
            let sizes: Vec<usize> = (0..3).map(|host| on_disk(&world, host)).collect();
            most = most.max(*sizes.iter().max().expect("there are three"));
            if number % (changes / 10).max(1) == 0 {
                eprintln!("{number} changes: {sizes:?} bytes on the disks, {} MiB resident", resident());
            }
        }
        assert!(most < 3 * KEPT_LEN_MAX, "{most} bytes on a disk");
        at_rest(&mut world, &[]).await;
        let web = web(&world, 1).expect("it is there");
        assert_eq!(u64::from(web.current.number), changes + 1, "no change was lost");
        // Every node can still load its disk.
        for host in 0..3 {
            world.kill(host).await;
            world.start(host).await;
        }
        at_rest(&mut world, &[]).await;
    });
}

#[test]
fn two_sides_end_their_histories_and_lose_nothing() {
    one_world("two_sides_end_their_histories_and_lose_nothing", 5, async |mut world| {
        let (left, right, away) = (0, 2, 4);
        let long = |mark: &str, replicas| Deployment::new("web", mark, anywhere(replicas)).ballast(LONG);
        deployed(&mut world, left, long("base", 1)).await;
        at_rest(&mut world, &[]).await;
        world.kill(away).await;
        split(&world, &[left, 1]);
        world.run_for(Duration::from_secs(15)).await;
        deployed(&mut world, right, long("right", 1)).await;
        for number in 0..12 {
            done(&mut world, left, scale(number % 2 + 2)).await;
            if number < 7 {
                done(&mut world, right, scale(number % 2 + 2)).await;
            }
        }
        // This node missed all of the changes, and meets one side first.
        world.start(away).await;
        world.run_for(Duration::from_secs(15)).await;
        deployed(&mut world, away, long("away", 2)).await;
        world.fabric.heal_all();
        at_rest(&mut world, &[]).await;
        for host in 0..5 {
            let web = web(&world, host).expect("it is there");
            for mark in ["base", "right", "away"] {
                assert!(web.history.iter().any(|revision| revision.spec.tag == mark), "n{host} has lost {mark}");
            }
            for (key, row) in world.hosts[host].platter().table(Table::Catalog) {
                assert!(row.len() <= DOCUMENT_LEN_MAX, "{}: {} bytes", String::from_utf8_lossy(&key), row.len());
            }
        }
    });
}

#[test]
fn what_is_changed_after_it_was_deleted_elsewhere_lives_on_and_says_so() {
    let name = "what_is_changed_after_it_was_deleted_elsewhere_lives_on_and_says_so";
    // The clocks are up to two hours off, which must not affect the outcome.
    scenario_with_skew(name, 4, 120, async |mut world| {
        let web_ = || service_name("web");
        let late = Deployment::new("web", "late", anywhere(2));
        let changes = [
            Operation::Deploy(late),
            scale(3),
            Operation::Restart(web_()),
            Operation::Stop(web_()),
            Operation::Start(web_()),
        ];
        for (round, change) in changes.into_iter().enumerate() {
            let mark = format!("base{round}");
            deployed(&mut world, 0, Deployment::new("web", &mark, anywhere(2))).await;
            if matches!(change, Operation::Start(_)) {
                done(&mut world, 0, Operation::Stop(web_())).await;
            }
            at_rest(&mut world, &[]).await;
            split(&world, &[0, 1]);
            world.run_for(Duration::from_secs(15)).await;
            done(&mut world, 0, Operation::Delete(web_())).await;
            world.run_for(Duration::from_secs(5)).await;
            let text = change.to_string();
            done(&mut world, 3, change).await;
            let changed = web(&world, 3).expect("it is there").current.id.clone();
            world.run_for(Duration::from_secs(5)).await;
            world.fabric.heal_all();
            at_rest(&mut world, &[]).await;
            for host in 0..4 {
                // A node on the side of the change has the right revisions even before it hears of the deletion.
                let has_heard = |world: &World| world.view(host).problems.iter().any(|it| it.subject == "web");
                world.until(REST, "reported", |world| has_heard(world).then_some(()).ok_or(format!("n{host}"))).await;
                let web = web(&world, host).unwrap_or_else(|| panic!("n{host} has lost what came of: {text}"));
                assert_eq!(web.current.id, changed, "{text}");
                assert!(web.history.iter().any(|revision| revision.spec.tag == mark), "the history stays");
                let view = world.view(host);
                let told = view.problems.iter().find(|problem| problem.subject == "web");
                let told = told.unwrap_or_else(|| panic!("n{host} does not report the deletion"));
                assert!(told.message.starts_with("was deleted on `n0` at "), "{told:?}");
                assert!(told.message.contains("created on `n3`"), "{told:?}");
            }
        }
        // This deletion has seen all changes.
        done(&mut world, 1, Operation::Delete(web_())).await;
        at_rest(&mut world, &[]).await;
        for host in 0..4 {
            assert!(web(&world, host).is_none(), "n{host} still has it");
            let told = world.view(host).problems.iter().find(|problem| problem.subject == "web").cloned();
            assert_eq!(told, None, "n{host}");
        }
    });
}

#[test]
fn a_deletion_and_the_end_of_a_history_on_two_sides_end_the_same_everywhere() {
    let name = "a_deletion_and_the_end_of_a_history_on_two_sides_end_the_same_everywhere";
    one_world(name, 4, async |mut world| {
        for (round, deletes_last) in [(0, true), (1, false)] {
            let mark = format!("base{round}");
            deployed(&mut world, 0, Deployment::new("web", &mark, anywhere(1)).ballast(LONG)).await;
            at_rest(&mut world, &[]).await;
            split(&world, &[0, 1]);
            world.run_for(Duration::from_secs(15)).await;
            if deletes_last {
                for number in 0..9 {
                    done(&mut world, 0, scale(number % 2 + 2)).await;
                }
                done(&mut world, 0, Operation::Delete(service_name("web"))).await;
            } else {
                done(&mut world, 0, Operation::Delete(service_name("web"))).await;
                for number in 0..9 {
                    done(&mut world, 3, scale(number % 2 + 2)).await;
                }
            }
            world.fabric.heal_all();
            at_rest(&mut world, &[]).await;
            assert!((0..4).all(|host| web(&world, host).is_none() == deletes_last), "deleted last: {deletes_last}");
        }
    });
}
