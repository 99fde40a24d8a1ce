//! Tests of values that are set on two nodes at once. The stand-in for a ciphertext is the value itself.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::plan::{LaunchPlan, ProcessEvent};

use super::*;
use crate::input::{Input, Request};
use crate::tests::{BINARY, Node, exchange, two_nodes};

fn set(node: &mut Node, name: &str, value: &str) {
    let new = NewSecret::unchanged(SecretName::new(name).unwrap());
    let Ok(Response::ToSeal { version, readers, .. }) = node.request(Request::SealFor(Box::new(new.clone()))) else {
        panic!("the secret is refused")
    };
    let readers = readers.into_iter().map(|(reader, _)| reader).collect();
    node.request(Request::PutSecret(Box::new(SealedSecret { new, version, readers, sealed: value.into() }))).unwrap();
}

fn sealings(node: &mut Node) -> Vec<Sealing> {
    node.take(|effect| if let Effect::Seal(sealing) = effect { Some(Sealing::clone(sealing)) } else { None })
}

fn seal(node: &mut Node, sealings: Vec<Sealing>) {
    for Sealing { name, id, new_version: version, sealed, readers, .. } in sealings {
        let readers = readers.into_iter().map(|(reader, _)| reader).collect();
        node.input(Input::Secret(SecretEvent::Sealed { name, id, version, readers, sealed }));
    }
}

/// Runs a node for a second, and updates `value` to the last one that its instance was given.
fn run(node: &mut Node, value: &mut Vec<u8>) {
    let asked = sealings(node);
    seal(node, asked);
    let refreshes = node.take(|effect| match effect {
        Effect::Check(plan) if plan.refresh().is_some() => Some(LaunchPlan::clone(plan)),
        _ => None,
    });
    for plan in &refreshes {
        node.input(Input::Process(ProcessEvent::Checked { run: plan.run, error: None }));
    }
    let is_kept = |effect: &Effect| matches!(effect, Effect::Check(plan) if plan.refresh().is_some());
    for plan in refreshes.into_iter().chain(node.obey_keeping(is_kept)) {
        value.clone_from(&plan.secrets[0].sealed);
    }
    node.wait(Duration::from_secs(1));
}

#[test]
fn instances_converge_on_the_winner_of_two_values() {
    for on_change in ["restart", "'signal:HUP'"] {
        let (mut a, mut b) = two_nodes();
        let mut values = [Vec::new(), Vec::new()];
        let mut converge = |a: &mut Node, b: &mut Node| {
            for _ in 0..8 {
                exchange(a, b);
                run(a, &mut values[0]);
                run(b, &mut values[1]);
            }
            values.clone()
        };
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        set(&mut a, "db", "first");
        let mounts = "mounts: [{path: pw, source: {secret: db}}]";
        a.deploy(&format!("{{name: web, tag: v1, nodes: [{{name: all}}], onChange: {on_change}, {mounts}}}")).unwrap();
        assert_eq!(converge(&mut a, &mut b), [b"first"; 2]);

        // The first node gives its value to its instance before it hears of the later one.
        set(&mut a, "db", "loser");
        let mut lost = Vec::new();
        (0..3).for_each(|_| run(&mut a, &mut lost));
        assert_eq!(lost, b"loser");
        b.wait(Duration::from_secs(4));
        set(&mut b, "db", "winner");
        assert_eq!(converge(&mut a, &mut b), [b"winner"; 2], "{on_change}");
        assert_eq!((a.engine.view().secrets[0].version, b.engine.view().secrets[0].version), (3, 3));
    }
}

#[test]
fn a_late_encryption_of_the_losing_value_is_discarded() {
    let (mut a, mut b) = two_nodes();
    let name = SecretName::new("db").unwrap();
    // The loser is the node that re-encrypts this secret.
    let is_first = score(&name, &a.engine.cluster.me) < score(&name, &b.engine.cluster.me);
    let (loser, winner) = if is_first { (&mut a, &mut b) } else { (&mut b, &mut a) };
    set(loser, "db", "loser");
    loser.request(Request::RenewSecret { name: name.clone() }).unwrap();
    let late = sealings(loser);
    assert_eq!(late.len(), 1);
    winner.wait(Duration::from_millis(10));
    set(winner, "db", "winner");
    exchange(&mut a, &mut b);
    let loser = if is_first { &mut a } else { &mut b };
    let next = sealings(loser);
    seal(loser, late.into_iter().chain(next).collect());
    assert_eq!(loser.engine.cluster.secrets.of[&name].sealed, b"winner");
}

#[test]
fn a_change_of_one_secret_rebuilds_only_its_row() {
    let mut node = Node::founder();
    set(&mut node, "a", "value");
    set(&mut node, "b", "value");
    let before = node.engine.view().secrets.clone();
    node.request(Request::RenewSecret { name: SecretName::new("b").unwrap() }).unwrap();
    let asked = sealings(&mut node);
    seal(&mut node, asked);
    let after = node.engine.view().secrets.clone();
    assert!(Arc::ptr_eq(&before[0], &after[0]));
    assert_eq!((before[1].sealing, after[1].sealing), (0, 1));
}
