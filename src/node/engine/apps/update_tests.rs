//! Tests of the volumes that an earlier revision needs during an update, on two nodes that are driven by hand.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{BlobHash, InstanceId};
use narun_core::plan::{Ended, ProcessEvent};
use narun_core::refusal::RefusalCode;
use narun_crdt::snapshot::SnapshotId;
use narun_crdt::transfer::{Kind, Source, Stage, Transfer};
use narun_gossip_core::event::NetworkEvent;

use super::tests::{request, up};
use super::volume_tests::{Host, Hosts};
use crate::effect::{Effect, Response};
use crate::input::{Input, Request, WhichVolumes};
use crate::solo_cluster::name;
use crate::tests::{BINARY, Node, connect, exchange};
use crate::transfers::{Places, TransferRequest};
use crate::view::VolumeState::{self, Deleting, Idle, Unused, Used};

const X: &str = "{name: x, path: x}";
const BOTH: &str = "{name: x, path: x}, {name: y, path: y}";
const RENAMED: &str = "{name: z, path: x, renamedFrom: x}";

/// These nodes have no ledger, so the command never runs.
const WAITS: &str = "preDeploy: [migrate],";

/// A revision with this field fails the check before its start.
const CANNOT_START: &str = "user: unknown,";

/// A check that these nodes never pass.
const FAILS: &str = "health: {tcp: {port: 80}}, rollback: never,";

/// A check that these nodes never pass, with a rollback after 10 s.
const CHECK: &str = "health: {tcp: {port: 80}, retries: 1},";

impl Host {
    /// Lets the first instance fail, and waits until it may restart.
    fn crash(&mut self) {
        let run = self.node.engine.view().instances[0].run.unwrap();
        let ended = Ended { code: Some(1), at: self.node.now.wall, ..Ended::default() };
        self.node.input(Input::Process(ProcessEvent::Exited { run, ended }));
        self.node.wait(Duration::from_secs(5));
    }
}

impl Hosts {
    fn with(volumes: &str) -> Self {
        let mut hosts = Self::new();
        hosts.update("", volumes);
        hosts
    }

    /// Deploys `db` on the first node, and returns what has started.
    fn update(&mut self, fields: &str, volumes: &str) -> Vec<String> {
        let spec = format!("{{name: db, tag: v1, nodes: [{{name: n1}}], {fields} volumes: [{volumes}]}}");
        self.0[0].node.deploy(&spec).unwrap();
        self.run()
    }

    /// The states of all volumes, as the second node sees them.
    fn states(&self) -> Vec<VolumeState> {
        self.0[1].node.engine.view().volumes.iter().map(|volume| volume.state).collect()
    }

    /// Waits until an update of `db` with [`CHECK`] has had its time.
    fn is_rolled_back(&mut self) -> bool {
        (0..6).for_each(|_| drop(self.run()));
        self.0[0].node.engine.view().service("db").unwrap().current.spec.health.is_none()
    }

    fn pids(&self) -> Vec<u32> {
        self.0[1].node.engine.view().instances.iter().filter_map(|instance| instance.pid).collect()
    }

    /// The number of volumes that `volume delete --unused --now` selects.
    fn delete_unused(&mut self, service: &str) -> usize {
        let which = WhichVolumes { unused: true, ..all_of(service) };
        let answer = self.0[1].node.request(Request::DeleteVolumes { which, now: true });
        let Ok(Response::VolumesChanged(volumes)) = answer else { panic!("{answer:?}") };
        volumes.len()
    }

    fn transfer_refusal(&mut self, request: TransferRequest) -> Option<RefusalCode> {
        self.0[1].node.request(Request::Transfer(Box::new(request))).err().map(|refusal| refusal.code)
    }

    fn move_refusal(&mut self, service: &str) -> Option<RefusalCode> {
        self.transfer_refusal(TransferRequest::Move { places: first_of(service), dry_run: true })
    }

    fn pre_deploy_succeeds(&mut self, service: &str) {
        let engine = &mut self.0[0].node.engine;
        engine.cluster.pre_deploys.pretend_done(&engine.cluster.services.get(&name(service)).unwrap().current);
        engine.dirty.services.insert(name(service));
    }
}

fn all_of(service: &str) -> WhichVolumes {
    WhichVolumes { service: name(service), index: None, name: None, node: None, unused: false }
}

fn first_of(service: &str) -> Places {
    Places { instance: InstanceId { service: name(service), index: 0 }, from: None, to: None }
}

/// An app whose only part mounts these shared volumes.
fn sharing(fields: &str, names: &[&str]) -> String {
    let list = |item: fn(&&str) -> String| names.iter().map(item).collect::<Vec<_>>().join(", ");
    let (declared, mounts) = (list(|it| format!("{it}: {{}}")), list(|it| format!("{{name: {it}, path: {it}}}")));
    let web = format!("{fields} sharedVolumes: [{mounts}]");
    format!("sharedVolumes: {{{declared}}}, services: {{web: {{{web}}}}}")
}

#[test]
fn a_volume_of_the_revision_that_runs_is_not_unused_while_its_node_is_down() {
    let mut hosts = Hosts::with(BOTH);
    hosts.update(WAITS, X);
    assert_eq!(hosts.states(), [Used, Used]);
    let first = hosts.0[0].node.engine.cluster.me;
    hosts.0[1].node.input(Input::Network(NetworkEvent::Broken(first)));
    hosts.0[1].node.wait(Duration::from_secs(100));
    assert_eq!((hosts.states(), hosts.delete_unused("db")), (vec![Idle, Idle], 0));
}

#[test]
fn a_dropped_volume_is_unused_only_once_the_update_has_worked() {
    let mut hosts = Hosts::with(BOTH);
    hosts.update(FAILS, X);
    assert_eq!((hosts.states(), hosts.delete_unused("db")), (vec![Used, Idle], 0));
    hosts.update("", X);
    assert_eq!((hosts.states(), hosts.delete_unused("db")), (vec![Used, Unused], 1));
}

#[test]
fn a_shared_volume_is_used_while_a_part_runs_an_earlier_revision_with_it() {
    let mut hosts = Hosts::new();
    hosts.up(&sharing("", &["x", "y"])).unwrap();
    hosts.up(&sharing(WAITS, &["x"])).unwrap();
    assert_eq!((hosts.states(), hosts.delete_unused("shop-shared")), (vec![Used, Used], 0));
    assert_eq!(hosts.move_refusal("shop-shared"), Some(RefusalCode::Conflict));
}

#[test]
fn a_shared_volume_is_used_until_the_replaced_process_has_exited() {
    let mut hosts = Hosts::new();
    hosts.0[0].node.request(Request::DrainNode { node: "n2".parse().unwrap() }).unwrap();
    hosts.up(&sharing("order: start-first,", &["x", "y"])).unwrap();
    let [first, second] = &mut hosts.0;
    up(&mut first.node, request("v1", &sharing("order: start-first,", &["x"]))).unwrap();
    for _ in 0..20 {
        first.node.obey_keeping(|it| matches!(it, Effect::Signal { .. } | Effect::Kill { .. } | Effect::ListVolumes));
        first.node.wait(Duration::from_millis(300));
    }
    exchange(&mut first.node, &mut second.node);
    assert_eq!(hosts.states(), [Used, Used]);
}

#[test]
fn an_immediate_deletion_can_be_withdrawn_while_the_volume_is_in_use() {
    let mut hosts = Hosts::with(X);
    hosts.0[0].node.request(Request::Stop { service: name("db") }).unwrap();
    hosts.run();
    hosts.0[1].node.request(Request::DeleteVolumes { which: all_of("db"), now: true }).unwrap();
    hosts.0[0].node.request(Request::Start { service: name("db") }).unwrap();
    hosts.0[0].obey();
    hosts.run();
    assert_eq!(hosts.states(), [Deleting]);
    hosts.0[1].node.request(Request::UndeleteVolumes(all_of("db"))).unwrap();
    hosts.0[1].node.request(Request::Stop { service: name("db") }).unwrap();
    hosts.run();
    assert_eq!((hosts.states(), hosts.volumes()), (vec![Idle], vec!["db-0/x".to_owned()]));
}

#[test]
fn no_transfer_stops_an_instance_whose_successor_cannot_start() {
    for fields in [WAITS, CANNOT_START] {
        let mut hosts = Hosts::with(X);
        assert_eq!(hosts.move_refusal("db"), None);
        hosts.update(fields, X);
        assert_eq!(hosts.move_refusal("db"), Some(RefusalCode::Conflict), "{fields}");
        let restore = TransferRequest::Restore { places: first_of("db"), volume: None, snapshot: None, dry_run: true };
        assert_eq!(hosts.transfer_refusal(restore), Some(RefusalCode::Conflict), "{fields}");
        hosts.0[0].node.request(Request::Stop { service: name("db") }).unwrap();
        hosts.run();
        assert_eq!(hosts.move_refusal("db"), None, "{fields}");
    }
}

#[test]
fn no_transfer_stops_an_instance_that_waits_for_its_turn() {
    let mut hosts = Hosts::new();
    for fields in ["", CANNOT_START] {
        hosts.0[0].node.deploy(&format!("{{name: db, tag: v1, replicas: 2, {fields} volumes: [{X}]}}")).unwrap();
        hosts.run();
    }
    let places = Places { instance: InstanceId { service: name("db"), index: 1 }, ..first_of("db") };
    assert_eq!(hosts.transfer_refusal(TransferRequest::Move { places, dry_run: true }), Some(RefusalCode::Conflict));
}

#[test]
fn a_restore_replaces_a_volume_that_still_has_its_former_name() {
    let mut hosts = Hosts::with(X);
    hosts.update(CANNOT_START, RENAMED);
    let (cluster, id) = (&hosts.0[0].node.engine.cluster, SnapshotId(Default::default()));
    let source = Source { volume: "z".parse().unwrap(), snapshot: id, taken_from: "x".parse().unwrap() };
    let restore = Transfer {
        generation: 1,
        id,
        stage: Stage::Loading,
        kind: Kind::Restore,
        origin: 0,
        from: Some(cluster.me),
        from_name: None,
        to: cluster.me,
        started: cluster.now.wall,
        sources: vec![source],
        boot: 0,
        displaced: Vec::new(),
        reason: None,
        lost: Vec::new(),
        unreadable: Vec::new(),
        data_at: None,
        may_return: false,
    };
    let displaced = cluster.displaced_by(&first_of("db").instance, &restore);
    assert_eq!(displaced.iter().map(|held| held.id.to_string()).collect::<Vec<_>>(), ["db-0/x"]);
}

#[test]
fn no_move_prevents_the_rollback_of_an_update() {
    let rolls_back = FAILS.replace("never", "auto");
    for (fields, volumes, is_refused) in [(FAILS, BOTH, false), (FAILS, X, true), (&rolls_back, BOTH, true)] {
        let mut hosts = Hosts::with(BOTH);
        hosts.update(fields, volumes);
        assert_eq!(hosts.move_refusal("db"), is_refused.then_some(RefusalCode::Conflict), "{fields} {volumes}");
    }
}

#[test]
fn a_failed_update_is_rolled_back_although_its_instance_has_waited_for_a_rename() {
    let part = |fields, volume| format!("services: {{db: {{nodes: [{{name: n1}}], {fields} volumes: [{volume}]}}}}");
    for (service, volume) in [("db", X), ("db", RENAMED), ("shop-db", RENAMED)] {
        let mut hosts = Hosts::new();
        for (fields, volume) in [("", X), (CHECK, volume)] {
            let _ =
                if service == "db" { hosts.update(fields, volume) } else { hosts.up(&part(fields, volume)).unwrap() };
        }
        let started: Vec<String> = (0..4).flat_map(|_| hosts.run()).collect();
        let view = hosts.0[0].node.engine.view();
        assert_eq!(view.service(service).unwrap().current.spec.health, None, "{service} {volume}");
        assert_eq!(started.last(), Some(&format!("{service}-0: {service}-0/x")));
        assert_eq!(hosts.volumes(), [format!("{service}-0/x")]);
    }
}

#[test]
fn a_failed_update_is_rolled_back_although_its_node_was_stopped() {
    let mut hosts = Hosts::with(X);
    hosts.update(CHECK, X);
    hosts.0[0].node.request(Request::DrainForShutdown).unwrap();
    hosts.run();
    assert_eq!(hosts.pids(), [0; 0]);
    let [stopped, other] = &mut hosts.0;
    stopped.node = Node::start(1, None, stopped.node.stored.clone(), stopped.node.now.mono.0);
    stopped.node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    connect(&mut stopped.node, &mut other.node);
    assert!(hosts.is_rolled_back());
    assert_eq!(hosts.pids().len(), 1);
}

#[test]
fn a_failed_update_is_rolled_back_by_the_node_that_takes_over_its_instance() {
    let mut hosts = Hosts::new();
    for fields in ["", CHECK] {
        hosts.0[0].node.deploy(&format!("{{name: db, {fields} tag: v1}}")).unwrap();
        hosts.run();
    }
    let node = hosts.0[0].node.engine.view().instances[0].node.clone();
    hosts.0[0].node.request(Request::DrainNode { node }).unwrap();
    assert!(hosts.is_rolled_back());
}

#[test]
fn a_rename_replaces_one_instance_at_a_time() {
    for places in ["replicas: 3", "nodes: [{name: n1, replicas: 3}]", "nodes: [{name: n1}, {name: n2, replicas: 2}]"] {
        let mut hosts = Hosts::new();
        let deploy = |hosts: &mut Hosts, fields: &str, volume: &str| {
            hosts.0[0].node.deploy(&format!("{{name: db, tag: v1, {places}, {fields} volumes: [{volume}]}}")).unwrap();
            hosts.run()
        };
        let all = deploy(&mut hosts, "", X);
        assert_eq!(deploy(&mut hosts, CHECK, RENAMED), all[..1], "{places}");
        assert_eq!(hosts.0[0].node.engine.view().instances.iter().filter(|it| it.ready).count(), 2, "{places}");
        let (reports, db) = (&hosts.0[0].node.engine.cluster.reports, name("db"));
        let is_delayed = reports.reports(&db).flat_map(|(_, it)| &it.instances).any(|it| it.pending.is_some());
        assert!(!is_delayed, "the others wait only for their turn");
        assert!(hosts.is_rolled_back(), "{places}");
        let mut started = deploy(&mut hosts, "", RENAMED);
        started.extend(hosts.run());
        started.sort();
        assert_eq!((started, hosts.pids().len()), (all, 3), "{places}");
        assert!(hosts.volumes().iter().all(|id| id.ends_with("/z")), "{places}");
    }
}

#[test]
fn a_rename_waits_for_the_binary_of_its_revision() {
    let (mut hosts, binary) = (Hosts::with(X), BlobHash([8; 32]));
    let spec = format!("{{name: db, tag: v2, nodes: [{{name: n1}}], volumes: [{RENAMED}]}}");
    hosts.0[1].node.deploy_binary(&spec, binary).unwrap();
    assert_eq!((hosts.run(), hosts.pids().len(), hosts.volumes()), (vec![], 1, vec!["db-0/x".to_owned()]));
    hosts.0[0].crash();
    assert_eq!((hosts.run(), hosts.pids().len()), (vec!["db-0: db-0/x".to_owned()], 1));
    hosts.0[0].node.input(Input::Blob(BlobEvent::Stored(binary, 100)));
    assert_eq!((hosts.run(), hosts.volumes()), (vec!["db-0: db-0/x".to_owned()], vec!["db-0/z".to_owned()]));
    assert_eq!(hosts.0[1].node.engine.view().instances[0].revision, 2);
}

#[test]
fn no_instance_stops_for_the_rename_of_a_revision_that_cannot_start() {
    let mut hosts = Hosts::with(X);
    let started = hosts.update(CANNOT_START, RENAMED);
    assert_eq!((started, hosts.pids().len(), hosts.volumes()), (vec![], 1, vec!["db-0/x".to_owned()]));
    assert!(hosts.0[1].node.engine.view().instances[0].pending.as_ref().is_some_and(|it| it.cannot_start));
    assert_eq!((hosts.update("", RENAMED), hosts.volumes()), (vec!["db-0: db-0/x".to_owned()], vec!["db-0/z".into()]));
}

#[test]
fn the_rollback_of_a_rename_that_never_started_stops_nothing() {
    let mut hosts = Hosts::with(X);
    hosts.update(CANNOT_START, RENAMED);
    hosts.0[0].crash();
    assert_eq!((hosts.run().len(), hosts.volumes()), (1, vec!["db-0/x".to_owned()]));
    assert_eq!((hosts.update("", X), hosts.pids().len()), (vec![], 1));
}

#[test]
fn a_node_that_hears_of_an_update_before_its_instances_creates_no_volume() {
    let mut hosts = Hosts::new();
    hosts.0[0].node.deploy("{name: web, tag: v1, nodes: [{name: n1}, {name: n2}]}").unwrap();
    hosts.run();
    let [first, second] = &mut hosts.0;
    let keys = [&*second, &*first].map(|host| host.node.engine.cluster.me);
    for (host, other) in [&mut *first, &mut *second].into_iter().zip(keys) {
        host.node.input(Input::Network(NetworkEvent::Broken(other)));
        host.node.wait(Duration::from_secs(100));
    }
    for tag in ["v1", "v2"] {
        first.node.deploy(&format!("{{name: db, tag: {tag}, replicas: 4, volumes: [{X}]}}")).unwrap();
        for _ in 0..30 {
            first.obey();
            first.node.wait(Duration::from_secs(1));
        }
    }
    assert_eq!(first.disk.len(), 4);
    [&mut *first, &mut *second].into_iter().for_each(|host| host.node.effects.clear());
    connect(&mut first.node, &mut second.node);
    hosts.run();
    assert_eq!(hosts.0[1].disk.len(), 0);
}

#[test]
fn a_rename_waits_for_pre_deploy() {
    let mut hosts = Hosts::with(X);
    assert_eq!(hosts.update(WAITS, RENAMED), [""; 0]);
    assert_eq!((hosts.pids().len(), hosts.volumes()), (1, vec!["db-0/x".to_owned()]));
    hosts.pre_deploy_succeeds("db");
    assert_eq!((hosts.run(), hosts.volumes()), (vec!["db-0: db-0/x".to_owned()], vec!["db-0/z".to_owned()]));
}

#[test]
fn a_rename_waits_for_the_pre_deploy_of_another_part() {
    let app = |fields: &str, volume: &str| {
        let node = "nodes: [{name: n1}]";
        format!("{fields} services: {{web: {{{node}}}, worker: {{{node}, volumes: [{volume}]}}}}")
    };
    let mut hosts = Hosts::new();
    hosts.up(&app("", X)).unwrap();
    assert_eq!(hosts.up(&app(WAITS, RENAMED)).unwrap(), [""; 0]);
    assert_eq!((hosts.pids().len(), hosts.volumes()), (2, vec!["shop-worker-0/x".to_owned()]));
    hosts.pre_deploy_succeeds("shop-web");
    assert_eq!(hosts.run(), ["shop-worker-0: shop-worker-0/x"]);
    assert_eq!(hosts.volumes(), ["shop-worker-0/z"]);
}

#[test]
fn an_instance_that_crashes_while_a_rename_waits_keeps_its_data() {
    for is_scanning in [false, true] {
        let mut hosts = Hosts::with(X);
        hosts.update(WAITS, RENAMED);
        if is_scanning {
            // No volume is renamed during a scan.
            hosts.0[0].node.engine.cluster.volumes.look();
        }
        hosts.0[0].crash();
        assert_eq!((hosts.run(), hosts.volumes().len()), (vec!["db-0: db-0/x".to_owned()], 1));
    }
}
