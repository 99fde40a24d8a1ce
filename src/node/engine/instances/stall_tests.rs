//! Tests of verdicts after the node was stalled while its programs kept running.

use std::time::Duration;

use narun_core::confinement::Enforced;
use narun_core::ids::RunId;
use narun_core::plan::{Ended, ProcessEvent};
use narun_ledger_core::run::RunStatus;

use crate::effect::Effect;
use crate::input::Input;
use crate::solo_cluster::{STEP, SoloCluster};
use crate::tests::Node;

/// Longer than any deadline in these tests.
const STALL: Duration = Duration::from_secs(60);

const CHECKED: &str = "health: {tcp: {port: 80}, intervalSeconds: 1, retries: 1, startSeconds: 3}";

fn probes(node: &mut Node) -> Vec<RunId> {
    node.take(|effect| if let Effect::Probe(probe) = effect { Some(probe.name) } else { None })
}

fn answer(node: &mut Node, probes: Vec<RunId>, error: Option<&str>) {
    for run in probes {
        node.input(Input::Process(ProcessEvent::Checked { run, error: error.map(str::to_owned) }));
    }
}

/// Answers all probes for one second.
fn probed(node: &mut Node, error: Option<&str>) {
    for _ in 0..10 {
        let asked = probes(node);
        answer(node, asked, error);
        node.wait(Duration::from_millis(100));
    }
}

fn stops(node: &mut Node) -> usize {
    node.take(|effect| matches!(effect, Effect::Signal { .. }).then_some(())).len()
}

fn revision(node: &Node) -> u32 {
    node.engine.view().services[0].current.number
}

/// A node whose first revision is ready, and that has just accepted the second.
fn updating(fields: &str) -> Node {
    let mut node = Node::founder();
    node.deploy(&format!("{{name: web, tag: v1, {fields}}}")).unwrap();
    node.obey();
    probed(&mut node, None);
    probed(&mut node, None);
    node.deploy(&format!("{{name: web, tag: v2, {fields}}}")).unwrap();
    node
}

#[test]
fn a_healthy_update_survives_a_stall_between_or_during_probes() {
    for (is_during_probe, error) in [(false, Some("refused")), (true, Some("refused")), (true, None)] {
        let mut node = updating(CHECKED);
        node.obey();
        let mut open = probes(&mut node);
        if !is_during_probe {
            answer(&mut node, std::mem::take(&mut open), error);
        }
        // Shorter than the time after which a probe counts as lost.
        node.jump(Duration::from_secs(10));
        answer(&mut node, open, error);
        probed(&mut node, None);
        assert_eq!((revision(&node), stops(&mut node)), (2, 0), "{is_during_probe} {error:?}");
        assert!(node.engine.view().instances[0].ready);
    }
}

#[test]
fn an_unhealthy_update_is_rolled_back_right_after_a_stall() {
    let mut node = updating(CHECKED);
    node.obey();
    node.jump(STALL);
    probed(&mut node, Some("refused"));
    assert_eq!(revision(&node), 3);
}

#[test]
fn an_update_survives_a_stall_during_its_launch() {
    for fields in [CHECKED, "rollback: auto"] {
        let mut node = updating(fields);
        node.obey_keeping(|effect| matches!(effect, Effect::Launch(_)));
        let run = node.take(|effect| if let Effect::Launch(plan) = effect { Some(plan.run) } else { None })[0];
        node.jump(STALL);
        let (at, enforced) = (node.now.wall, Enforced::default());
        node.input(Input::Process(ProcessEvent::Launched { run, pid: 7, at, enforced, ports: Vec::new() }));
        probed(&mut node, Some("still starting"));
        probed(&mut node, None);
        assert_eq!((revision(&node), stops(&mut node)), (2, 0), "{fields}");
    }
}

#[test]
fn a_launch_that_never_completes_is_rolled_back() {
    let mut node = updating(CHECKED);
    node.obey_keeping(|effect| matches!(effect, Effect::Launch(_)));
    node.wait(Duration::from_secs(7));
    assert_eq!(revision(&node), 3);
}

#[test]
fn a_probe_that_a_stall_timed_out_does_not_stop_a_ready_instance() {
    let mut node = Node::founder();
    node.deploy("{name: web, tag: v1, health: {tcp: {port: 80}, intervalSeconds: 1, retries: 1}}").unwrap();
    node.obey();
    probed(&mut node, None);
    node.wait(Duration::from_secs(1));
    for stopped in [0, 1] {
        let open = probes(&mut node);
        node.jump(Duration::from_secs(5));
        answer(&mut node, open, Some("timed out"));
        assert_eq!(stops(&mut node), stopped, "only the first overdue result is discarded");
    }
}

#[test]
fn a_successor_that_exited_during_a_stall_does_not_replace_its_predecessor() {
    let mut node = updating("order: start-first");
    let run = node.obey()[0].run;
    node.exited_unnoticed.push(run);
    node.jump(STALL);
    node.input(Input::Process(ProcessEvent::Exited { run, ended: Ended { code: Some(3), ..Ended::default() } }));
    assert_eq!(stops(&mut node), 0);
}

#[test]
fn a_program_whose_exit_the_keeper_does_not_report_is_never_ready() {
    let mut node = updating("order: start-first");
    let run = node.obey()[0].run;
    node.exited_unnoticed.push(run);
    node.wait(Duration::from_secs(5));
    assert_eq!(stops(&mut node), 0);
    assert!(!node.engine.view().instances.iter().any(|one| one.run == Some(run) && one.ready));
}

#[test]
fn a_run_that_finished_in_time_during_a_stall_has_not_timed_out() {
    let mut cluster = SoloCluster::with("{name: tick, tag: v1, cronSchedule: '@every 10s', jobTimeoutSeconds: 1}");
    while cluster.launched.is_empty() {
        cluster.wait(STEP);
    }
    let (run, at) = (cluster.launched[0].run, cluster.node.now.wall.plus(STEP));
    cluster.node.jump(Duration::from_millis(1_100));
    assert_eq!(stops(&mut cluster.node), 1);
    let ended = Ended { code: Some(0), at, ..Ended::default() };
    cluster.node.input(Input::Process(ProcessEvent::Exited { run, ended }));
    cluster.wait(Duration::from_secs(2));
    assert_eq!(cluster.account("tick").runs[0].end.as_ref().unwrap().status, RunStatus::Success);
}
