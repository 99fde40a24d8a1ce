//! Time limits that apply whatever has happened to a run's node, keeper or schedule.

use super::returns::{AWAY, until_started};
use super::*;
use crate::operations::Operation;

/// A schedule whose runs last until their timeout.
fn endless(timeout_seconds: u64) -> Deployment {
    Deployment::new("sync", "sync", anywhere(1)).every(20).policy(|policy| policy.timeout_seconds = timeout_seconds)
}

#[test]
fn a_run_times_out_while_its_node_is_down() {
    scenario_with_ledger("a_run_times_out_while_its_node_is_down", 3, async |mut world| {
        deployed(&mut world, 0, endless(5)).await;
        let host = until_started(&mut world, 1).await;
        world.crash(host).await;
        world.run_for(AWAY).await;
        assert!(stamps(&world, "sync")[0].ended.is_some());
        world.start(host).await;
        world.run_for(Duration::from_secs(3)).await;
        let first = told(&mut world, "sync").await.runs.pop().unwrap();
        assert_eq!(first.end.map(|end| end.status), Some(RunStatus::Timeout));
    });
}

#[test]
fn a_run_of_a_deleted_schedule_is_shown_until_it_times_out() {
    scenario_with_ledger("a_run_of_a_deleted_schedule_is_shown_until_it_times_out", 3, async |mut world| {
        deployed(&mut world, 0, endless(30)).await;
        let other = (until_started(&mut world, 1).await + 1) % 3;
        done(&mut world, 0, Operation::Delete(service_name("sync"))).await;
        world.run_for(Duration::from_secs(20)).await;
        let shown: Vec<String> = world.view(other).leftover_runs.iter().map(|run| run.run.to_string()).collect();
        assert_eq!(shown, [stamps(&world, "sync")[0].run.clone()]);
        world.run_for(Duration::from_secs(15)).await;
        assert!(stamps(&world, "sync")[0].ended.is_some());
        assert_eq!(*world.view(other).leftover_runs, []);
    });
}

#[test]
fn a_hung_keeper_is_a_problem_and_its_schedule_moves() {
    scenario_with_ledger("a_hung_keeper_is_a_problem_and_its_schedule_moves", 3, async |mut world| {
        deployed(&mut world, 0, each_second("tick")).await;
        let host = until_started(&mut world, 1).await;
        let (other, hung) = ((host + 1) % 3, world.stamps.now());
        world.hosts[host].keeper.hang();
        world.run_for(Duration::from_secs(15)).await;
        assert_eq!(world.view(other).problems.len(), 1, "{:?}", world.view(other).problems);
        world.run_for(Duration::from_secs(22)).await;
        let moved = stamps(&world, "tick").into_iter().find(|stamp| stamp.began > hung + Duration::from_secs(1));
        assert!(moved.is_some_and(|stamp| stamp.host != world.hosts[host].name.as_str()));
        world.run_for(Duration::from_secs(15)).await;
        assert_eq!(*world.view(other).problems, []);
        let now = world.stamps.now();
        assert_eq!(lateness(&world, "tick", now - Duration::from_secs(6), now - Duration::from_secs(1)).1, 0);
    });
}
