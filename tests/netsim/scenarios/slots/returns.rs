//! Nodes that return after the ledger has given up their jobs, steps and runs.

use narun_core::ids::WorkflowRunId;
use narun_engine::input::Request;
use narun_engine::settings::{self, Setting};
use narun_ledger::job::JobState;
use narun_ledger::machine::ORPHAN_GRACE;
use narun_spec::workflow::graph::Outcome;
use narun_spec::{CatchUp, OnNodeLoss};

use super::jobs::{settled, submit_program};
use super::*;
use crate::operator::Operator;

/// Long enough for the ledger to give up a node's attempts.
pub(super) const AWAY: Duration = Duration::from_secs(18);

const LONG: Program = Program::Ends { code: 0, after_ms: 40_000 };

/// Waits until `count` attempts have started, and returns the host of the last one.
pub(super) async fn until_started(world: &mut World, count: usize) -> usize {
    let has_started = |world: &World| if world.stamps.all().len() >= count { Ok(()) } else { Err(String::new()) };
    world.until(SETTLE, "a start", has_started).await;
    world.run_for(Duration::from_secs(1)).await;
    let host = world.stamps.all()[count - 1].host.clone();
    world.hosts.iter().position(|known| known.name.as_str() == host).expect("it is a host")
}

/// Waits until a workflow run has finished.
pub(super) async fn outcome(world: &mut World, id: WorkflowRunId) -> Outcome {
    for _ in 0..120 {
        let at = Operator::at(world, world.up()[0]);
        let run = world.answer(tokio::spawn(async move { at.workflow_run(id).await })).await;
        if let Some(end) = run.and_then(|run| run.end) {
            return end.outcome;
        }
        world.run_for(Duration::from_secs(1)).await;
    }
    panic!("workflow run {id} does not finish");
}

async fn restart(world: &mut World, host: usize, after: Duration) {
    world.crash(host).await;
    world.run_for(after).await;
    world.start(host).await;
    world.run_for(Duration::from_secs(3)).await;
}

#[test]
fn a_job_survives_a_restart_of_its_node_and_has_its_true_result() {
    scenario_with_ledger("a_job_survives_a_restart_of_its_node_and_has_its_true_result", 3, async |mut world| {
        let mut ids = Vec::new();
        for (number, program) in [LONG, Program::Ends { code: 3, after_ms: 5_000 }].into_iter().enumerate() {
            ids.push(submit_program(&mut world, 0, number as u64, program, OnNodeLoss::Fail).await);
            let host = until_started(&mut world, number + 1).await;
            restart(&mut world, host, AWAY).await;
        }
        assert_eq!(settled(&mut world, &ids).await, [(JobState::Succeeded, 1), (JobState::Failed, 1)].into());
    });
}

#[test]
fn a_job_that_was_retried_elsewhere_is_stopped_unless_the_grace_covers_the_outage() {
    let name = "a_job_that_was_retried_elsewhere_is_stopped_unless_the_grace_covers_the_outage";
    scenario_with_ledger(name, 3, async |mut world| {
        let mut ids = vec![submit_program(&mut world, 0, 0, LONG, OnNodeLoss::Rerun).await];
        let (host, crashed) = (until_started(&mut world, 1).await, world.stamps.now());
        restart(&mut world, host, AWAY).await;
        let [first, second] = &world.stamps.all()[..] else { panic!("the job has two attempts") };
        assert!(second.began < crashed + ORPHAN_GRACE + Duration::from_secs(5), "{second:?}");
        assert_eq!((first.ended.is_some(), second.ended), (true, None));

        let change = settings::Request::Change { setting: Setting::LostAfter, node: None, value: Some("1m".into()) };
        world.ask(0, Request::Settings(Box::new(change))).await.unwrap().unwrap();
        ids.push(submit_program(&mut world, 0, 1, LONG, OnNodeLoss::Rerun).await);
        let host = until_started(&mut world, 3).await;
        restart(&mut world, host, AWAY).await;
        assert_eq!(settled(&mut world, &ids).await, [(JobState::Succeeded, 2)].into());
        assert_eq!(world.stamps.all().len(), 3);
    });
}

#[test]
fn a_workflow_run_continues_after_a_restart_during_a_step() {
    scenario_with_ledger("a_workflow_run_continues_after_a_restart_during_a_step", 3, async |mut world| {
        until_facts(&mut world).await;
        let at = Operator::at(&world, 0);
        let start = tokio::spawn(async move {
            let steps = "steps:
  - {run: ends 0 30000, workspace: w, nodes: [{name: n2}]}
  - {run: ends 0 100, workspace: w, nodes: [{name: n2}]}
  - {run: ends 0 100, always: true, nodes: [{name: n2}]}";
            at.deploy_workflow("build", steps).await.unwrap();
            at.run_workflow("build").await.unwrap()
        });
        let id = world.answer(start).await;
        let host = until_started(&mut world, 1).await;
        restart(&mut world, host, AWAY).await;
        assert_eq!(outcome(&mut world, id).await, Outcome::Succeeded);
        let stamps = world.stamps.all();
        assert!(stamps.len() == 3 && stamps.windows(2).all(|pair| pair[0].ended <= Some(pair[1].began)), "{stamps:?}");
    });
}

#[test]
fn a_run_whose_node_was_cut_off_is_adopted_and_has_no_second_run_beside_it() {
    let name = "a_run_whose_node_was_cut_off_is_adopted_and_has_no_second_run_beside_it";
    scenario_with_ledger(name, 3, async |mut world| {
        let deployment = Deployment::new("sync", "sync", crate::operations::on(&[2], 1)).program(LONG).every(5);
        deployed(&mut world, 0, deployment).await;
        until_started(&mut world, 1).await;
        split(&world, &[2]);
        world.run_for(AWAY).await;
        world.heal(&[]).await;
        until_started(&mut world, 2).await;
        let [first, second] = &stamps(&world, "sync")[..] else { panic!("there are two runs") };
        assert!(first.ended.is_some_and(|ended| ended <= second.began), "{first:?} {second:?}");
        let account = told(&mut world, "sync").await;
        assert_eq!([RunStatus::Success, RunStatus::Lost].map(|status| count(&account, status)), [1, 0]);
    });
}

#[test]
fn a_slot_is_not_skipped_for_a_run_that_ended_during_a_restart() {
    scenario_with_ledger("a_slot_is_not_skipped_for_a_run_that_ended_during_a_restart", 3, async |mut world| {
        let program = Program::Ends { code: 0, after_ms: 7_500 };
        deployed(&mut world, 0, Deployment::new("sync", "sync", anywhere(1)).program(program).every(10)).await;
        let host = until_started(&mut world, 1).await;
        world.run_for(Duration::from_secs(5)).await;
        restart(&mut world, host, Duration::from_secs(6)).await;
        let slots: Vec<u64> = stamps(&world, "sync").iter().map(|stamp| stamp.slot.0).collect();
        assert_eq!(slots, [slots[0], slots[0] + 10]);
    });
}

#[test]
fn slots_from_before_a_change_of_scope_run_when_their_node_returns() {
    scenario_with_ledger("slots_from_before_a_change_of_scope_run_when_their_node_returns", 3, async |mut world| {
        let program = Program::Ends { code: 0, after_ms: 2_000 };
        let of_cluster = Deployment::new("sync", "sync", anywhere(1)).program(program).every(5);
        let of_cluster = of_cluster.policy(|policy| policy.catch_up = CatchUp::All { window_seconds: 600 });
        deployed(&mut world, 0, of_cluster.clone().on_each_node()).await;
        until_started(&mut world, 3).await;
        let first = world.stamps.all()[0].slot;
        world.run_for(Duration::from_secs(2)).await;
        world.crash(2).await;
        world.run_for(Duration::from_secs(14)).await;
        // This node is the only one that can run the new scope, so both scopes have a backlog there.
        deployed(&mut world, 0, Deployment { placement: crate::operations::on(&[2], 1), ..of_cluster }).await;
        world.run_for(Duration::from_secs(30)).await;
        world.start(2).await;
        world.run_for(Duration::from_secs(40)).await;
        let slots = stamps(&world, "sync").into_iter().filter(|stamp| stamp.host == "n2").map(|stamp| stamp.slot.0);
        let slots: BTreeSet<u64> = slots.map(|slot| (slot - first.0) / 5).collect();
        assert!(slots.is_superset(&(0..10).collect()), "{slots:?}");
    });
}
