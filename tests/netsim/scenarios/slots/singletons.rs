//! A singleton changes its node: by a stop, a drain, a deploy or a removal.

use narun_core::ids::InstanceId;
use narun_engine::input::{Departing, Request, WhichVolumes};
use narun_engine::transfers::{Places, TransferRequest};
use narun_engine::view::ProblemCode;
use narun_spec::backup::{Backup, Failover};

use super::*;
use crate::operations::on;

fn singleton(mark: &str) -> Deployment {
    let mut singleton = Deployment::new("db", mark, anywhere(1)).volume("data");
    singleton.volumes[0].backup = Some(Backup { schedule: Some("0 0 29 2 *".to_owned()), ..Backup::default() });
    singleton.failover = Some(Failover { after_seconds: 10, max_age_seconds: None });
    singleton
}

fn runs(world: &World) -> Vec<(usize, RunId)> {
    living(world, "db").into_values().flatten().collect()
}

/// Waits until exactly one instance runs, and returns it.
async fn only_run(world: &mut World) -> (usize, RunId) {
    world.run_for(Duration::from_secs(30)).await;
    let [run] = runs(world)[..] else { panic!("{:?}", runs(world)) };
    run
}

#[test]
fn a_singleton_gets_its_grace_period_when_its_lease_is_no_longer_wanted() {
    for is_drain in [false, true] {
        scenario_with_ledger("a_singleton_gets_its_grace_period", 3, async |mut world| {
            let stubborn = singleton("a").program(Program::Stubborn);
            let grace = Duration::from_secs(stubborn.spec().supervision.stop_grace_seconds);
            deployed(&mut world, 0, stubborn).await;
            let run = only_run(&mut world).await;
            let request = match is_drain {
                true => Request::DrainNode { node: world.hosts[run.0].name.clone() },
                false => Request::Stop { service: service_name("db") },
            };
            assert!(matches!(world.ask(0, request).await, Some(Ok(_))));
            watch(&mut world, grace - Duration::from_secs(1), |world| assert_eq!(runs(world), [run])).await;
            world.run_for(Duration::from_secs(3)).await;
            assert!(!runs(&world).contains(&run));
        });
    }
}

#[test]
fn a_singleton_keeps_running_when_the_leader_on_another_host_falls_silent() {
    for is_cut_off in [false, true] {
        scenario_with_ledger("a_singleton_outlasts_a_silent_leader", 3, async |mut world| {
            world.run_for(Duration::from_secs(10)).await;
            let leader = leader(&world).expect("one leads");
            deployed(&mut world, 0, Deployment { placement: on(&[(leader + 1) % 3], 1), ..singleton("a") }).await;
            let run = only_run(&mut world).await;
            match is_cut_off {
                true => world.fabric.partition(&[world.hosts[leader].key]),
                false => world.kill(leader).await,
            }
            watch(&mut world, Duration::from_secs(15), |world| assert_eq!(runs(world), [run])).await;
        });
    }
}

#[test]
fn a_singleton_starts_after_the_instances_of_its_earlier_revision_have_exited() {
    scenario_with_ledger("a_singleton_starts_after_earlier_instances", 3, async |mut world| {
        // The volumes of the first instance bind the singleton to a node on which nothing has to stop.
        deployed(&mut world, 0, Deployment::new("db", "a", on(&[0], 1)).volume("data")).await;
        only_run(&mut world).await;
        deployed(&mut world, 0, Deployment::new("db", "b", on(&[1], 1)).program(Program::Stubborn)).await;
        assert_eq!(only_run(&mut world).await.0, 1);
        deployed(&mut world, 0, Deployment { placement: on(&[0], 1), ..singleton("c") }).await;
        watch(&mut world, Duration::from_secs(30), |world| assert!(runs(world).len() <= 1)).await;
        assert_eq!(only_run(&mut world).await.0, 0);
    });
}

#[test]
fn status_names_the_earlier_copy_after_the_destination_of_a_move_was_removed() {
    scenario_with_ledger("status_names_the_earlier_copy", 4, async |mut world| {
        // Such a volume gets no first snapshot, so there is no failover.
        let mut db = singleton("a");
        db.volumes[0].backup.as_mut().unwrap().consistency = narun_spec::backup::Consistency::Stop;
        deployed(&mut world, 0, db).await;
        let (source, _) = only_run(&mut world).await;
        let places = Places { instance: InstanceId { service: service_name("db"), index: 0 }, from: None, to: None };
        let request = Request::Transfer(Box::new(TransferRequest::Move { places, dry_run: false }));
        assert!(matches!(world.ask(source, request).await, Some(Ok(_))));
        let (lost, _) = only_run(&mut world).await;
        assert_ne!(lost, source);
        world.kill(lost).await;
        let node = world.hosts[lost].name.clone();
        let request = Request::RemoveNode { node: node.clone(), how: Departing::forced(true) };
        assert!(matches!(world.ask(source, request).await, Some(Ok(_))));
        world.journal.strike(world.hosts[lost].key);
        world.run_for(Duration::from_secs(30)).await;

        let view = world.view(source);
        let problem = view.problems.iter().find(|it| it.code == ProblemCode::VolumesOutOfReach).expect("a problem");
        assert!(problem.message.contains(&format!("`{node}`")), "{problem:?}");
        let command = format!("`narun volume undelete db-0 --node {}`", world.hosts[source].name);
        assert!(problem.hint.contains(&command), "{problem:?}");

        let node = Some(world.hosts[source].name.clone());
        let which = WhichVolumes { service: service_name("db"), index: Some(0), name: None, node, unused: false };
        assert!(matches!(world.ask(source, Request::UndeleteVolumes(which)).await, Some(Ok(_))));
        assert_eq!(only_run(&mut world).await.0, source);
    });
}
