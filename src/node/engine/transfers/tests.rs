//! The fence of singletons. Whole transfers are tested in `tests/netsim/` and with real processes.

use std::time::Duration;

use super::*;
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::Node;

const DB: &str = "{name: db, tag: v1, singleton: true, volumes: [{name: data, path: data}]}";

/// The number of launches after a deploy, if the ledger has seen a start with this generation.
fn launches_after(generation: u64) -> (usize, Vec<String>) {
    let mut cluster = SoloCluster::new(Node::founder());
    cluster.apply(Command::Upgrade);
    let instance = InstanceId { service: name("db"), index: 0 };
    cluster.apply(Command::Generation(GenerationCommand { instance, known: generation, purpose: Purpose::Start }));
    cluster.wait(Duration::from_secs(5));
    cluster.node.deploy(DB).unwrap();
    cluster.wait(Duration::from_secs(10));
    (cluster.launched.len(), cluster.problems())
}

#[test]
fn a_singleton_does_not_start_once_a_later_generation_has_started() {
    assert_eq!(launches_after(0), (1, Vec::new()));
    let (launches, problems) = launches_after(1);
    assert_eq!(launches, 0);
    assert!(problems.iter().any(|problem| problem.contains("a later generation of its volumes")), "{problems:?}");
}
