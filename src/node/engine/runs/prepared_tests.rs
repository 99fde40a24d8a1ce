//! Tests of the preparation of runs ahead of their slots.

use std::time::Duration;

use narun_core::ids::{NodeName, SecretName};
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_ledger_core::runner::{EXPECTED_AFTER, EXPECTED_BEFORE};

use crate::effect::{Effect, Response};
use crate::input::{Input, NewSecret, Request, SealedSecret};
use crate::settings::{self, Setting};
use crate::solo_cluster::{STEP, SoloCluster, name};
use crate::tests::Node;

const TICK: &str = "{name: tick, tag: v1, runMode: cron, cronSchedule: '*/20 * * * * *', replicas: 1}";

/// Takes the requests to the keeper: a plan to prepare, or `None` to discard.
fn requests(solo: &mut SoloCluster) -> Vec<Option<LaunchPlan>> {
    solo.settle();
    solo.node.take(|effect| match effect {
        Effect::Prepare { plan, .. } => Some(Some(LaunchPlan::clone(plan))),
        Effect::Discard { .. } => Some(None),
        _ => None,
    })
}

/// Waits for the next preparation.
fn prepared(solo: &mut SoloCluster) -> LaunchPlan {
    for _ in 0..1_000 {
        solo.wait(STEP);
        if let Some(plan) = requests(solo).pop().flatten() {
            return plan;
        }
    }
    panic!("nothing was prepared")
}

fn store_secret(node: &mut Node) {
    let new = NewSecret::unchanged(SecretName::new("db").unwrap());
    let Ok(Response::ToSeal { version, readers, .. }) = node.request(Request::SealFor(Box::new(new.clone()))) else {
        panic!("no readers")
    };
    let readers = readers.into_iter().map(|(reader, _)| reader).collect();
    let sealed = SealedSecret { new, version, readers, sealed: format!("v{version}").into() };
    node.request(Request::PutSecret(Box::new(sealed))).unwrap();
}

#[test]
fn a_run_is_prepared_shortly_before_its_slot_and_launched_with_the_same_plan() {
    let mut solo = SoloCluster::with(TICK);
    let plan = prepared(&mut solo);
    solo.wait(EXPECTED_BEFORE - 2 * STEP);
    assert_eq!(solo.launched, []);
    assert_eq!(solo.account("tick").runs, []);
    solo.wait(4 * STEP);
    assert!(solo.launched[0].is_prepared_by(&plan), "{:?} after {plan:?}", solo.launched);
    solo.wait(Duration::from_secs(30));
    assert_eq!(requests(&mut solo), [], "nothing is prepared beside a run");
    solo.end(solo.launched[0].run, 0);
    assert_ne!(prepared(&mut solo).run.0[..4], plan.run.0[..4]);
}

#[test]
fn a_prepared_run_is_discarded_if_its_slot_will_not_be_claimed() {
    let changes: [fn(&mut SoloCluster); 6] = [
        |solo| drop(solo.node.request(Request::DrainNode { node: NodeName::new("n1").unwrap() }).unwrap()),
        |solo| drop(solo.node.request(Request::Suspend { service: name("tick"), suspended: true }).unwrap()),
        |solo| drop(solo.node.request(Request::Delete { service: name("tick"), keep_data: false }).unwrap()),
        |solo| solo.node.input(Input::Process(ProcessEvent::KeeperLost)),
        |solo| {
            solo.node.engine.cluster.runs.stop_claiming();
            solo.wait(STEP);
        },
        |solo| {
            solo.is_dark = true;
            solo.wait(EXPECTED_BEFORE + EXPECTED_AFTER + STEP);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut solo = SoloCluster::with(TICK);
        prepared(&mut solo);
        change(&mut solo);
        assert_eq!(requests(&mut solo), [None], "change {number}");
        assert_eq!(solo.launched, [], "change {number}");
    }
}

#[test]
fn a_new_revision_secret_or_setting_replaces_the_prepared_run() {
    let yaml = TICK.replace("replicas", "env: [{name: PW, valueFromSecret: db}], replicas");
    let mut solo = SoloCluster::new(Node::founder());
    store_secret(&mut solo.node);
    solo.node.deploy(&yaml).unwrap();
    assert_eq!(prepared(&mut solo).secrets[0].version, 1);
    store_secret(&mut solo.node);
    assert_eq!(requests(&mut solo).pop().flatten().unwrap().secrets[0].version, 2);
    solo.node.deploy(&yaml.replace("replicas", "args: [new], replicas")).unwrap();
    assert_eq!(requests(&mut solo).pop().flatten().unwrap().args, ["new"]);
    let change = settings::Request::Change { setting: Setting::NatsValues, node: None, value: Some("true".to_owned()) };
    solo.node.request(Request::Settings(Box::new(change))).unwrap();
    let plan = requests(&mut solo).pop().flatten().unwrap();
    solo.wait(EXPECTED_BEFORE + STEP);
    assert!(solo.launched[0].is_prepared_by(&plan));
}

#[test]
fn a_small_host_prepares_fewer_runs_and_launches_all() {
    let mut solo = SoloCluster::with(TICK);
    solo.node.engine.cluster.config.capacity.memory_bytes = 16 << 20;
    for other in ["tock", "tack"] {
        solo.node.deploy(&TICK.replace("tick", other)).unwrap();
    }
    solo.wait(Duration::from_secs(42));
    assert_eq!((solo.launched.len(), requests(&mut solo).into_iter().flatten().count()), (3, 2));
}

#[test]
fn a_run_with_a_command_before_its_program_is_not_prepared() {
    let mut solo = SoloCluster::with(&TICK.replace("replicas", "preStart: [/bin/true], replicas"));
    solo.wait(Duration::from_secs(42));
    assert_eq!((solo.launched.len(), requests(&mut solo)), (1, Vec::new()));
}
