//! Tests of singletons on a single node with its own ledger.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{InstanceId, NodeName, VolumeId};
use narun_core::plan::Kept;
use narun_ledger_core::leader::SINGLETON_TTL;

use super::*;
use crate::input::{FilesEvent, Input, Request};
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::{BINARY, Node};
use crate::view::VolumeState;

const ONE: &str = "{name: one, tag: v1, singleton: true, replicas: 1}";

fn lease() -> LeaseKey {
    LeaseKey::Singleton(name("one"))
}

/// A node that runs a singleton.
fn running() -> SoloCluster {
    let mut solo = SoloCluster::with(ONE);
    solo.wait(Duration::from_secs(2));
    assert_eq!(solo.launched.len(), 1);
    solo
}

#[test]
fn it_runs_under_a_lease_that_is_put_off_with_each_renewal() {
    let mut solo = running();
    let plan = solo.launched[0].clone();
    let until = plan.lease_until.expect("it has one");
    assert!(plan.env.iter().any(|(name, _)| name == "NARUN_FENCE"), "{plan:?}");
    assert!(!plan.is_ledger_run);
    solo.wait(Duration::from_secs(3));
    assert!(solo.extended.iter().all(|(run, _)| *run == plan.run));
    let last = solo.extended.last().expect("renewals go on").1;
    assert!(last > until && last > solo.node.now.mono, "{last:?} at {:?}", solo.node.now.mono);
    let of_session = last.since(solo.node.now.mono);
    assert!(of_session < SINGLETON_TTL - Duration::from_millis(500), "{of_session:?}");
}

#[test]
fn nothing_is_started_without_a_ledger_and_nothing_is_put_off() {
    let mut solo = SoloCluster::with(ONE);
    solo.is_dark = true;
    solo.wait(Duration::from_secs(20));
    assert!(solo.launched.is_empty());
    solo.is_dark = false;
    solo.wait(Duration::from_secs(3));
    let run = solo.launched[0].run;
    solo.is_dark = true;
    let before = solo.extended.len();
    solo.wait(SINGLETON_TTL);
    assert!(solo.extended.len() <= before + 1, "what was asked for before may still have been answered");
    assert_eq!(solo.signals, [(run, 15)], "it is stopped here too");
    solo.end(run, 0);
    assert_eq!(solo.launched.len(), 1);
    solo.is_dark = false;
    solo.wait(Duration::from_secs(4));
    assert_eq!(solo.launched.len(), 2);
}

#[test]
fn its_lease_is_let_go_of_once_nothing_runs_here() {
    let mut solo = running();
    let run = solo.launched[0].run;
    solo.node.request(Request::DrainNode { node: NodeName::new("n1").unwrap() }).unwrap();
    solo.wait(Duration::from_secs(2));
    assert_eq!(solo.signals, [(run, 15)]);
    assert!(solo.machine.holder(&lease()).is_some(), "it still runs");
    solo.end(run, 0);
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.machine.holder(&lease()), None);
    solo.node.request(Request::UncordonNode { node: NodeName::new("n1").unwrap() }).unwrap();
    solo.wait(Duration::from_secs(3));
    assert_eq!(solo.launched.len(), 2);
    solo.node.request(Request::Delete { service: name("one"), keep_data: false }).unwrap();
    solo.wait(Duration::from_secs(1));
    solo.end(solo.launched[1].run, 0);
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.machine.holder(&lease()), None);
}

#[test]
fn it_does_not_start_under_a_lease_whose_release_may_have_been_applied() {
    let mut solo = running();
    let node = NodeName::new("n1").unwrap();
    solo.node.request(Request::DrainNode { node: node.clone() }).unwrap();
    solo.wait(Duration::from_secs(2));
    solo.is_dark = true;
    solo.end(solo.launched[0].run, 0);
    solo.node.request(Request::UncordonNode { node }).unwrap();
    solo.wait(Duration::from_millis(300));
    assert_eq!(solo.launched.len(), 1);
    solo.is_dark = false;
    solo.wait(Duration::from_secs(3));
    assert_eq!(solo.launched.len(), 2);
}

#[test]
fn a_leaving_node_keeps_its_session_while_a_singleton_runs() {
    let mut solo = running();
    let mut out = Out::default();
    solo.node.engine.close_session(&mut out);
    assert!(out.is_empty() && solo.node.engine.cluster.lease_of(&name("one")).is_some());
}

#[test]
fn its_volume_is_not_unused_while_nobody_holds_the_lease() {
    let mut solo = SoloCluster::with("{name: one, tag: v1, singleton: true, volumes: [{name: data, path: data}]}");
    solo.is_dark = true;
    solo.wait(Duration::from_secs(20));
    let instance = InstanceId { service: name("one"), index: 0 };
    let present = [VolumeId { instance, origin: 0, name: "data".parse().unwrap() }].into();
    solo.node.input(Input::Files(FilesEvent::Volumes { present, marks: [].into(), deleted: BTreeSet::new() }));
    assert_eq!(solo.node.engine.view().volumes[0].state, VolumeState::Idle);
}

#[test]
fn what_an_earlier_boot_started_ends_before_this_one_has_a_session() {
    let mut solo = running();
    let plan = solo.launched[0].clone();
    let started_at = solo.node.now.wall;
    let kept = Kept {
        plan: plan.clone(),
        pid: 7,
        started_at,
        ended: None,
        enforced: Default::default(),
        report: None,
        is_starting: false,
    };
    let session = solo.machine.session_of(&solo.node.engine.cluster.me);
    solo.node = Node::start_with(1, None, solo.node.stored.clone(), solo.node.now.mono.0, vec![kept]);
    solo.node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    solo.wait(Duration::from_secs(1));
    assert_eq!(solo.killed, [plan.run]);
    assert_eq!(solo.machine.session_of(&solo.node.engine.cluster.me), session, "the old one stands until it is missed");
    solo.end(plan.run, 137);
    solo.wait(Duration::from_secs(4));
    assert_ne!(solo.machine.session_of(&solo.node.engine.cluster.me), session);
    assert_eq!(solo.launched.len(), 2);
}
