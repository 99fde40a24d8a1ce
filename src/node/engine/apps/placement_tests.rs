//! Tests of changes to the placement of parts with volumes.

use narun_core::ids::NodeName;
use narun_core::refusal::RefusalCode;

use super::tests::{outcomes, roll_back};
use super::view::AppOutcome;
use super::volume_tests::{Hosts, database, hint};
use crate::input::{Request, WhichVolumes};
use crate::solo_cluster::name;

const FIRST: &str = "nodes: [{name: n1}],";
const SECOND: &str = "nodes: [{name: n2}],";
const BOTH: &str = "nodes: [{name: n1}, {name: n2}],";
const SCHEDULE: &str = "cronSchedule: '* * * * *',";

fn placed(placement: &str) -> String {
    database("db", placement, "data")
}

/// Hosts on which the database has had these placements in turn.
fn after(placements: &[&str]) -> Hosts {
    let mut hosts = Hosts::new();
    for placement in placements {
        hosts.up(&placed(placement)).unwrap();
    }
    hosts
}

fn down(hosts: &mut Hosts, keep_data: bool) {
    hosts.0[0].node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: Some(keep_data) }).unwrap();
    hosts.run();
}

/// The nodes that should run an instance.
fn nodes(hosts: &Hosts) -> Vec<String> {
    let view = hosts.0[0].node.engine.view();
    view.instances.iter().filter(|it| it.wanted).map(|it| it.node.to_string()).collect()
}

/// Hosts that have their names in the label `disk`.
fn labeled() -> Hosts {
    let mut hosts = Hosts::new();
    for node in ["n1", "n2"] {
        let set = [("disk".to_owned(), node.to_owned())].into();
        let request = Request::LabelNode { node: NodeName::new(node).unwrap(), set, remove: Default::default() };
        hosts.0[0].node.request(request).unwrap();
    }
    hosts.run();
    hosts
}

fn unlabel(hosts: &mut Hosts, node: &str) {
    let (node, remove) = (NodeName::new(node).unwrap(), ["disk".to_owned()].into());
    hosts.0[0].node.request(Request::LabelNode { node, set: [].into(), remove }).unwrap();
    hosts.run();
}

fn on_disk(disk: &str) -> String {
    format!("constraints: {{labels: {{disk: {disk}}}}},")
}

#[test]
fn a_rollback_does_not_return_a_part_to_a_node_with_older_data() {
    for is_deleted in [false, true] {
        let mut hosts = after(&[FIRST, BOTH, SECOND]);
        if is_deleted {
            down(&mut hosts, false);
        }
        assert_eq!(roll_back(&mut hosts.0[0].node, Some(1), &[]).unwrap_err().code, RefusalCode::Conflict);
        roll_back(&mut hosts.0[0].node, Some(3), &[]).unwrap();
    }
}

#[test]
fn kept_data_is_not_replaced_by_an_empty_or_older_volume() {
    for placements in [&[SECOND][..], &[FIRST, BOTH, SECOND]] {
        let mut hosts = after(placements);
        down(&mut hosts, true);
        assert!(hint(hosts.up(&placed(FIRST))).contains("--from n2"));
        assert_eq!(hosts.up(&placed(SECOND)).unwrap(), ["shop-db-0: shop-db-0/data"]);
    }
}

#[test]
fn a_part_without_nodes_gets_one_of_several_copies_only_by_a_choice() {
    let mut hosts = after(&[FIRST, BOTH]);
    hint(hosts.up(&placed("")));
    hint(hosts.up(&placed(&format!("{BOTH} {SCHEDULE}"))));
    // After a stop, the instance would start on the newer copy.
    hosts.up(&placed(FIRST)).unwrap();
    hint(hosts.up(&placed("")));
    let node = NodeName::new("n2").ok();
    let which = WhichVolumes { service: name("shop-db"), index: None, name: None, node, unused: false };
    hosts.0[0].node.request(Request::DeleteVolumes { which, now: true }).unwrap();
    hosts.up(&placed("")).unwrap();
    assert_eq!(nodes(&hosts), ["n1"]);
}

#[test]
fn an_automatic_rollback_does_not_choose_among_copies() {
    let mut hosts = labeled();
    hosts.up(&placed(&on_disk("n1"))).unwrap();
    hosts.up(&placed(&format!("{BOTH} health: {{tcp: {{port: 80}}, retries: 1}},"))).unwrap();
    for _ in 0..4 {
        hosts.run();
    }
    let outcomes = outcomes(&hosts.0[0].node);
    assert!(matches!(outcomes[..], [_, AppOutcome::RolledBack(_), AppOutcome::Healthy]), "{outcomes:?}");
    assert_eq!(nodes(&hosts), ["n1", "n2"]);
}

#[test]
fn constraints_cannot_exclude_the_node_of_a_volume() {
    let mut hosts = labeled();
    hosts.up(&placed(&on_disk("n1"))).unwrap();
    for fields in [on_disk("n2"), on_disk("none"), on_disk("n2") + SCHEDULE] {
        assert!(hint(hosts.up(&placed(&fields))).contains("volume move shop-db-0"));
    }
    hosts.up(&placed("")).unwrap();

    unlabel(&mut hosts, "n1");
    assert_eq!(roll_back(&mut hosts.0[0].node, Some(1), &[]).unwrap_err().code, RefusalCode::Conflict);
}

#[test]
fn a_part_for_all_nodes_keeps_a_node_with_its_data() {
    for all in ["nodes: [{name: all}],".to_owned(), format!("{SCHEDULE} cronScope: node,")] {
        for first in [FIRST.to_owned(), "nodes: [{name: all}],".to_owned() + &on_disk("n1")] {
            let mut hosts = labeled();
            hosts.up(&placed(&first)).unwrap();
            hint(hosts.up(&placed(&(on_disk("n2") + &all))));
            hosts.up(&placed(&all)).unwrap();
            hosts.up(&placed(&(on_disk("n1") + &all))).unwrap();
        }
    }
}

#[test]
fn constraints_can_change_if_the_node_of_a_volume_is_excluded_already() {
    let mut hosts = labeled();
    hosts.up(&placed(&on_disk("n1"))).unwrap();
    unlabel(&mut hosts, "n1");
    let problems = hosts.0[0].node.problems();
    assert!(problems.iter().any(|it| it.hint.contains("volume move")), "{problems:?}");
    hosts.up(&placed(&on_disk("n2"))).unwrap();
}

#[test]
fn a_rollback_does_not_exclude_the_node_of_a_shared_volume() {
    let shared = |fields: &str| {
        format!("sharedVolumes: {{up: {{}}}}, services: {{web: {{{fields} sharedVolumes: [{{name: up, path: up}}]}}}}")
    };
    let mut hosts = labeled();
    hosts.up(&shared(&on_disk("n1"))).unwrap();
    hosts.up(&shared("")).unwrap();
    unlabel(&mut hosts, "n1");
    assert_eq!(roll_back(&mut hosts.0[0].node, Some(1), &[]).unwrap_err().code, RefusalCode::Conflict);
    down(&mut hosts, false);
    assert_eq!(roll_back(&mut hosts.0[0].node, Some(1), &[]).unwrap_err().code, RefusalCode::Conflict);
}
