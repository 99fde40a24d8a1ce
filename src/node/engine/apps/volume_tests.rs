//! Tests of renamed and shared volumes, on two nodes that are driven by hand.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{NodeName, VolumeId};
use narun_core::plan::ProcessEvent;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::roster::HeldVolume;
use narun_gossip_core::event::NetworkEvent;

use super::Up;
use super::tests::{request, roll_back, up};
use crate::effect::{Effect, Response, VolumeChange};
use crate::impact::{Fate, Operation};
use crate::input::{Departing, FilesEvent, Input, Request, WhichVolumes};
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::{BINARY, Node, exchange, two_nodes};
use crate::view::{ProblemCode, VolumeState};

/// A node and its volumes. The content of a volume is the name under which it was created.
pub(super) struct Host {
    pub(super) node: Node,
    pub(super) disk: BTreeMap<VolumeId, String>,
    /// The contents that a program has written to.
    pub(super) written: BTreeSet<String>,
}

pub(super) struct Hosts(pub(super) [Host; 2]);

impl Host {
    /// Carries out the pending effects, and returns what has started with which content. No port is open, and no
    /// user is called `unknown`.
    pub(super) fn obey(&mut self) -> Vec<String> {
        let mut started = Vec::new();
        let failing = |effect: &Effect| match effect {
            Effect::Probe(probe) => Some(probe.name),
            Effect::Check(plan) if plan.confinement.user.as_deref() == Some("unknown") => Some(plan.run),
            _ => None,
        };
        loop {
            for run in self.node.take(failing) {
                self.node.input(Input::Process(ProcessEvent::Checked { run, error: Some("refused".to_owned()) }));
            }
            let is_kept =
                |it: &Effect| matches!(it, Effect::ListVolumes | Effect::ChangeVolumes(_)) || failing(it).is_some();
            for plan in self.node.obey_keeping(is_kept) {
                for volume in &plan.volumes {
                    let content = self.disk.entry(volume.id.clone()).or_insert_with(|| volume.id.to_string());
                    let mode = if volume.is_read_only { " read-only" } else { "" };
                    started.push(format!("{}: {content}{mode}", plan.instance));
                }
            }
            let asked = self.node.take(|effect| match effect {
                Effect::ListVolumes => Some(Vec::new()),
                Effect::ChangeVolumes(changes) => Some(changes.clone()),
                _ => None,
            });
            if asked.is_empty() {
                return started;
            }
            for (id, change) in asked.into_iter().flatten() {
                if let (Some(content), VolumeChange::Rename(new)) = (self.disk.remove(&id), change) {
                    assert_eq!(self.disk.insert(new, content), None);
                }
            }
            self.scan();
        }
    }

    pub(super) fn scan(&mut self) {
        let present = self.disk.keys().cloned().collect();
        let written = self.disk.iter().filter(|(_, content)| self.written.contains(*content));
        let marks = written.map(|(id, _)| (id.clone(), narun_core::time::Wall(1))).collect();
        self.node.input(Input::Files(FilesEvent::Volumes { present, marks, deleted: BTreeSet::new() }));
    }
}

impl Hosts {
    pub(super) fn new() -> Self {
        let (a, b) = two_nodes();
        Self([a, b].map(|mut node| {
            node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
            Host { node, disk: BTreeMap::new(), written: BTreeSet::new() }
        }))
    }

    /// Runs the cluster until it is steady, and returns what has started, sorted.
    pub(super) fn run(&mut self) -> Vec<String> {
        let ([a, b], mut started) = (&mut self.0, Vec::new());
        for _ in 0..16 {
            exchange(&mut a.node, &mut b.node);
            for host in [&mut *a, &mut *b] {
                started.extend(host.obey());
                host.node.wait(Duration::from_millis(400));
            }
        }
        started.sort();
        started
    }

    pub(super) fn up(&mut self, fields: &str) -> Result<Vec<String>, Refusal> {
        up(&mut self.0[0].node, request("v1", fields))?;
        Ok(self.run())
    }

    /// The notes of a dry run, one on each line.
    fn notes(&mut self, fields: &str) -> String {
        let answer = up(&mut self.0[0].node, Up { dry_run: true, ..removing(fields) });
        let Ok(Response::AppRevised(revised)) = answer else { panic!("{answer:?}") };
        revised.parts.into_iter().flat_map(|part| part.notes).collect::<Vec<_>>().join("\n")
    }

    /// The volumes on all disks, sorted.
    pub(super) fn volumes(&self) -> Vec<String> {
        let all: BTreeSet<&VolumeId> = self.0.iter().flat_map(|host| host.disk.keys()).collect();
        all.into_iter().map(ToString::to_string).collect()
    }

    /// The index of the only host with volumes.
    pub(super) fn home(&self) -> usize {
        assert!(self.0.iter().any(|host| host.disk.is_empty()));
        usize::from(self.0[0].disk.is_empty())
    }
}

pub(super) fn database(key: &str, of_part: &str, volume: &str) -> String {
    format!("services: {{{key}: {{{of_part} volumes: [{{path: data, name: {volume}}}]}}}}")
}

/// A request that confirms the removal of the parts that it lacks.
fn removing(fields: &str) -> Up {
    Up { remove: ["shop-shared", "shop-db"].map(name).into(), ..request("v1", fields) }
}

pub(super) fn hint(refused: Result<Vec<String>, Refusal>) -> String {
    let refusal = refused.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Conflict);
    refusal.hint.unwrap()
}

#[test]
fn data_follows_renames_of_its_part_and_its_volume_and_returns_with_a_rollback() {
    let mut hosts = Hosts::new();
    assert_eq!(hosts.up(&database("db", "", "data")).unwrap(), ["shop-db-0: shop-db-0/data"]);
    assert!(hint(hosts.up(&database("pg", "", "data"))).contains("`renamedFrom: db`"));
    assert!(hint(hosts.up(&database("pg", "renamedFrom: typo,", "data"))).contains("`renamedFrom: db`"));
    assert_eq!(hosts.up(&database("pg", "renamedFrom: db,", "data")).unwrap(), ["shop-pg-0: shop-db-0/data"]);

    assert!(hint(hosts.up(&database("pg", "renamedFrom: db,", "main"))).contains("`renamedFrom: data`"));
    let both = database("pg", "renamedFrom: db,", "main, renamedFrom: data");
    assert_eq!(hosts.up(&both).unwrap(), ["shop-pg-0: shop-db-0/data"]);
    assert_eq!(hosts.up(&database("pg", "", "main")).unwrap(), [""; 0], "the fields can be removed");
    assert_eq!(hosts.volumes(), ["shop-pg-0/main"]);

    roll_back(&mut hosts.0[1].node, Some(1), &[]).unwrap();
    assert_eq!(hosts.run(), ["shop-db-0: shop-db-0/data"]);
    assert_eq!(hosts.volumes(), ["shop-db-0/data"]);
}

#[test]
fn a_part_is_not_renamed_while_the_node_that_may_have_created_its_volume_is_down() {
    let Hosts([Host { mut node, .. }, Host { node: mut other, .. }]) = Hosts::new();
    exchange(&mut node, &mut other);
    let [first, second] = ["n1", "n2"].map(|it| NodeName::new(it).unwrap());
    node.request(Request::DrainNode { node: first.clone() }).unwrap();
    up(&mut node, request("v1", &database("db", "", "data"))).unwrap();
    node.request(Request::UncordonNode { node: first }).unwrap();
    node.wait(Duration::from_secs(60));

    let renamed = || request("v2", &database("pg", "renamedFrom: db,", "data"));
    assert_eq!(up(&mut node, renamed()).unwrap_err().code, RefusalCode::Conflict);
    node.request(Request::DrainNode { node: second }).unwrap();
    up(&mut node, renamed()).unwrap();
}

#[test]
fn a_renamed_part_gets_its_data_although_it_drops_another_volume() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data}, {path: cache, name: cache")).unwrap();
    assert!(hosts.notes(&database("pg", "renamedFrom: db,", "data")).contains("`cache`"));
    let renamed = Up { remove: [name("shop-db")].into(), ..request("v1", &database("pg", "renamedFrom: db,", "data")) };
    up(&mut hosts.0[0].node, renamed).unwrap();
    assert_eq!(hosts.run(), ["shop-pg-0: shop-db-0/data"]);
}

#[test]
fn a_part_takes_over_a_volume_that_a_running_part_has_dropped() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    let db = format!("db: {{nodes: [{{name: n{}}}]}}", hosts.home() + 1);
    hosts.up(&format!("services: {{{db}}}")).unwrap();
    let both = format!("services: {{{db}, pg: {{volumes: [{{path: data, name: data, renamedFrom: db/data}}]}}}}");
    assert_eq!(hosts.up(&both).unwrap(), ["shop-pg-0: shop-db-0/data"]);
}

#[test]
fn a_part_gets_its_data_back_while_a_later_part_with_its_other_name_runs() {
    let mut hosts = Hosts::new();
    let on_first = |key, fields: &str| database(key, &format!("{fields} nodes: [{{name: n1}}],"), "data");
    hosts.up(&on_first("db", "")).unwrap();
    hosts.up(&on_first("pg", "renamedFrom: db,")).unwrap();
    hosts.0[0].node.request(Request::Delete { service: name("shop-pg"), keep_data: false }).unwrap();
    hosts.run();
    assert_eq!(hosts.up(&on_first("pg", "")).unwrap(), ["shop-pg-0: shop-pg-0/data"]);

    // The second `pg` runs until `db` is healthy.
    let back = Up { allows_empty_volumes: true, ..request("v1", &on_first("db", "")) };
    up(&mut hosts.0[0].node, Up { remove: [name("shop-pg")].into(), ..back }).unwrap();
    assert_eq!(hosts.run(), ["shop-db-0: shop-db-0/data"]);
}

#[test]
fn a_part_takes_a_shared_volume_back_while_another_one_is_in_use() {
    let mut hosts = Hosts::new();
    let app = |shared: &str, web: &str| {
        let worker = "sharedVolumes: [{name: tmp, path: tmp}]";
        let web = format!("{web}: [{{name: uploads, path: uploads}}]");
        format!("sharedVolumes: {{tmp: {{}}, {shared}}}, services: {{worker: {{{worker}}}, web: {{{web}}}}}")
    };
    hosts.0[0].node.request(Request::DrainNode { node: NodeName::new("n2").unwrap() }).unwrap();
    hosts.up(&app("", "volumes")).unwrap();
    hosts.up(&app("uploads: {renamedFrom: web/uploads}", "sharedVolumes")).unwrap();
    assert_eq!(hosts.volumes(), ["shop-shared-0/tmp", "shop-shared-0/uploads"]);

    roll_back(&mut hosts.0[0].node, Some(1), &[]).unwrap();
    assert!(hosts.run().contains(&"shop-web-0: shop-web-0/uploads".to_owned()));
}

#[test]
fn a_volume_that_a_running_part_has_dropped_can_be_deleted() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data}, {path: cache, name: cache")).unwrap();
    hosts.up(&database("db", "", "data")).unwrap();
    let which = WhichVolumes { service: name("shop-db"), index: None, name: None, node: None, unused: true };
    hosts.0[0].node.request(Request::DeleteVolumes { which, now: true }).unwrap();
    assert_eq!((hosts.run(), hosts.volumes()), (vec![], vec!["shop-db-0/data".to_owned()]));
}

#[test]
fn a_replacement_starts_empty_only_on_request() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    let replaced = Up { allows_empty_volumes: true, ..request("v1", &database("db", "", "main")) };
    up(&mut hosts.0[0].node, replaced).unwrap();
    assert_eq!(hosts.run(), ["shop-db-0: shop-db-0/main"]);
    assert!(hint(hosts.up(&database("db", "", "data, renamedFrom: main"))).contains("volume delete"));
}

#[test]
fn a_part_that_changes_its_key_and_its_volume_at_once_looks_like_a_rename() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    assert!(hint(hosts.up("services: {pg: {volumes: [{path: pgdata, name: pgdata}]}}")).contains("renamedFrom"));
}

#[test]
fn the_former_key_of_a_part_can_name_a_new_one_but_that_of_a_volume_cannot() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    hosts.up(&database("old", "renamedFrom: db,", "data")).unwrap();
    let part = "{volumes: [{name: data, path: data}]}";
    assert_eq!(hosts.up(&format!("services: {{old: {part}, db: {part}}}")).unwrap().len(), 1);
    assert_eq!(hosts.volumes(), ["shop-db-0/data", "shop-old-0/data"]);
    let refusal = roll_back(&mut hosts.0[0].node, Some(1), &["shop-old"]).unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Conflict, "`db` would have the data of its successor");

    let renamed = |more| {
        format!("services: {{db: {part}, old: {{volumes: [{{name: main, path: data, renamedFrom: data}}{more}]}}}}")
    };
    hosts.up(&renamed("")).unwrap();
    assert!(hint(hosts.up(&renamed(", {name: data, path: other}"))).contains("former name"));
}

#[test]
fn a_concurrent_revision_that_wins_takes_renamed_data_back() {
    let mut hosts = Hosts::new();
    let spec =
        |volume| format!("{{name: db, tag: v1, nodes: [{{name: n1}}], volumes: [{{path: data, name: {volume}}}]}}");
    hosts.0[0].node.deploy(&spec("data")).unwrap();
    hosts.run();
    hosts.0[0].node.deploy(&spec("main, renamedFrom: data")).unwrap();
    assert_eq!(hosts.0[0].obey(), ["db-0: db-0/data"]);
    hosts.0[1].node.wait(Duration::from_secs(1));
    for _ in 0..3 {
        hosts.0[1].node.request(Request::Restart { service: name("db") }).unwrap();
    }
    assert!(hosts.run().iter().all(|it| it == "db-0: db-0/data"));
    let current = hosts.0[0].node.engine.view().services[0].current.spec.volumes[0].name.clone();
    assert_eq!(hosts.volumes(), [format!("db-0/{current}")]);
}

#[test]
fn a_former_part_is_not_restored_beside_the_part_that_has_its_data() {
    let mut hosts = Hosts::new();
    let on_first = |key, fields: &str| database(key, &format!("{fields} nodes: [{{name: n1}}],"), "data");
    let restore = || Request::Restore { service: name("shop-db"), revision: None };
    hosts.up(&on_first("db", "")).unwrap();
    hosts.0[0].node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: Some(true) }).unwrap();
    hosts.run();
    up(&mut hosts.0[0].node, request("v1", &on_first("pg", "renamedFrom: db,"))).unwrap();
    assert_eq!(hosts.0[0].obey(), ["shop-pg-0: shop-db-0/data"]);
    assert_eq!(hosts.0[0].node.request(restore()).unwrap_err().code, RefusalCode::Conflict);

    // The second node has not learned of the rename.
    hosts.0[1].node.request(restore()).unwrap();
    assert_eq!(hosts.run(), [""; 0]);
    let problems = hosts.0[0].node.problems();
    assert!(problems.iter().any(|it| it.subject == "shop-db-0" && it.code == ProblemCode::VolumesOutOfReach));
    hosts.0[0].node.request(Request::Delete { service: name("shop-db"), keep_data: false }).unwrap();
    hosts.run();
    assert_eq!((hosts.volumes(), hosts.0[0].node.problems()), (vec!["shop-pg-0/data".to_owned()], vec![]));
}

#[test]
fn a_renamed_part_waits_for_data_that_is_missing() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    let home = hosts.home();
    let unmounted = std::mem::take(&mut hosts.0[home].disk);
    hosts.0[home].scan();
    assert_eq!(hosts.up(&database("pg", "renamedFrom: db,", "data")).unwrap(), [""; 0]);
    assert!(hosts.0[0].node.problems().iter().any(|it| it.code.words().0 == "volume-missing"));
    hosts.0[home].disk = unmounted;
    assert_eq!(hosts.run(), ["shop-pg-0: shop-db-0/data"]);
}

const SHARED: &str = "sharedVolumes: {uploads: {}}, services: {
    web: {replicas: 2, order: start-first, sharedVolumes: [{name: uploads, path: uploads}]},
    thumbs: {sharedVolumes: [{name: uploads, path: in, readOnly: true}]}}";

fn sharers(content: &str) -> [String; 3] {
    [format!("shop-thumbs-0: {content} read-only"), format!("shop-web-0: {content}"), format!("shop-web-1: {content}")]
}

#[test]
fn parts_that_share_a_volume_run_stop_and_wait_together() {
    let mut hosts = Hosts::new();
    assert_eq!(hosts.up(SHARED).unwrap(), sharers("shop-shared-0/uploads"));
    assert_eq!(hosts.up(SHARED).unwrap(), [""; 0]);
    let (home, owner) = (hosts.home(), || name("shop-shared"));
    let states = |hosts: &Hosts| hosts.0[0].node.engine.view().volumes.iter().map(|it| it.state).collect::<Vec<_>>();
    assert_eq!(states(&hosts), [VolumeState::Used]);

    hosts.0[0].node.request(Request::Stop { service: owner() }).unwrap();
    hosts.run();
    assert_eq!(states(&hosts), [VolumeState::Idle]);
    hosts.0[0].node.request(Request::Start { service: owner() }).unwrap();
    assert_eq!(hosts.run(), sharers("shop-shared-0/uploads"));

    let unmounted = std::mem::take(&mut hosts.0[home].disk);
    hosts.0[home].scan();
    assert_eq!((hosts.run(), states(&hosts)), (vec![], vec![VolumeState::Idle]));
    hosts.0[home].disk = unmounted;
    assert_eq!(hosts.run(), sharers("shop-shared-0/uploads"));
}

#[test]
fn the_volume_of_a_part_becomes_a_shared_one_on_its_node() {
    for node in ["n1", "n2"] {
        let mut hosts = Hosts::new();
        hosts.up(&database("web", &format!("nodes: [{{name: {node}}}],"), "uploads")).unwrap();
        assert!(hint(hosts.up(SHARED)).contains("`renamedFrom: web/uploads`"));
        let renamed = SHARED.replace("uploads: {}", "uploads: {renamedFrom: web/uploads}");
        assert_eq!(hosts.up(&renamed).unwrap(), sharers("shop-web-0/uploads"));
        assert_eq!(hosts.volumes(), ["shop-shared-0/uploads"]);
    }
}

#[test]
fn shared_volumes_of_a_removed_node_start_empty_only_on_request() {
    let mut hosts = Hosts::new();
    hosts.up(&database("web", "nodes: [{name: n2}],", "uploads")).unwrap();
    let renamed = SHARED.replace("uploads: {}", "uploads: {renamedFrom: web/uploads}");
    hosts.up(&renamed).unwrap();
    let [a, _] = &mut hosts.0;
    a.node.request(Request::RemoveNode { node: "n2".parse().unwrap(), how: Departing::forced(true) }).unwrap();
    assert_eq!(a.obey(), [""; 0]);
    assert!(a.node.problems().iter().any(|it| it.code.words().0 == "volume-unreachable"));
    assert_eq!(up(&mut a.node, request("v1", &renamed)).unwrap_err().code, RefusalCode::Conflict);
    up(&mut a.node, Up { allows_empty_volumes: true, ..request("v1", &renamed) }).unwrap();
    assert_eq!(a.obey().len(), 3);
}

#[test]
fn a_renamed_part_cannot_name_a_node_without_its_data() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "nodes: [{name: n2}],", "data")).unwrap();
    let on = |node| database("pg", &format!("renamedFrom: db, nodes: [{{name: {node}}}],"), "data");
    assert!(hint(hosts.up(&on("n1"))).contains("volume move shop-db-0"));
    assert_eq!(hosts.up(&on("n2")).unwrap(), ["shop-pg-0: shop-db-0/data"]);
}

#[test]
fn a_move_is_suggested_only_for_a_volume_that_is_declared() {
    let on = |node: &str| format!("nodes: [{{name: {node}}}],");
    let mut hosts = Hosts::new();
    hosts.up(&database("db", &on("n1"), "data")).unwrap();
    let renamed = |node| database("db", &on(node), "main, renamedFrom: data");
    assert!(hint(hosts.up(&renamed("n2"))).contains("`narun volume move"));
    hosts.up("services: {db: {nodes: [{name: n2}]}}").unwrap();
    assert!(!hint(hosts.up(&renamed("n2"))).contains("`narun volume move"));
    assert_eq!(hosts.up(&renamed("n1")).unwrap(), ["shop-db-0: shop-db-0/data"]);
}

#[test]
fn a_new_volume_names_the_data_that_an_earlier_deploy_has_dropped() {
    let own = database("db", "", "data");
    let shared = "sharedVolumes: {data: {}}, services: {db: {sharedVolumes: [{name: data, path: data}]}}";
    for (first, old, key, volume, former) in [
        (shared, "shop-shared-0/data", "db", "data", "shared/data"),
        (&own, "shop-db-0/data", "db", "other", "data"),
        (&own, "shop-db-0/data", "pg", "data", "db/data"),
    ] {
        let mut hosts = Hosts::new();
        hosts.up(first).unwrap();
        up(&mut hosts.0[0].node, removing("services: {db: {}}")).unwrap();
        hosts.run();
        let remedy = format!("`renamedFrom: {former}`");
        assert!(hosts.notes(&database(key, "", volume)).contains(&remedy), "{old} {key} {volume}");
        assert!(!hosts.notes(first).contains("renamedFrom"));
        let renamed = database(key, "", &format!("{volume}, renamedFrom: {former}"));
        assert!(!hosts.notes(&renamed).contains(&remedy));
        up(&mut hosts.0[0].node, removing(&renamed)).unwrap();
        assert_eq!(hosts.run(), [format!("shop-{key}-0: {old}")]);
    }
}

#[test]
fn dropped_data_is_named_only_where_it_fits_and_with_a_remedy_that_works() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    hosts.up("services: {db: {}}").unwrap();
    assert!(!hosts.notes("services: {db: {volumes: [{name: logs, path: logs}]}}").contains("renamedFrom"));
    let beside = hosts.notes("services: {db: {}, pg: {volumes: [{name: data, path: data}]}}");
    assert!(beside.contains("`renamedFrom: db/data`") && !beside.contains("`renamedFrom: db`"), "{beside}");

    hosts.up(&database("db", "", "orders")).unwrap();
    let renamed = database("db", "", "orders, renamedFrom: data");
    assert!(hosts.notes(&renamed).contains("`narun volume delete shop-db/orders`"));
    hosts.up("services: {db: {}}").unwrap();
    let (service, name) = (name("shop-db"), Some("orders".parse().unwrap()));
    let which = WhichVolumes { service, index: Some(0), name, node: None, unused: false };
    hosts.0[0].node.request(Request::DeleteVolumes { which, now: false }).unwrap();
    hosts.run();
    assert_eq!(hosts.up(&renamed).unwrap(), ["shop-db-0: shop-db-0/data"]);
    assert!(!hosts.notes(&renamed).contains("renamedFrom"));
}

#[test]
fn a_deploy_names_the_data_that_it_leaves_on_a_node_and_the_way_back_to_it() {
    let on = |nodes: &str| database("db", &format!("nodes: [{nodes}],"), "data");
    let (first, second, both) = (on("{name: n1}"), on("{name: n2}"), on("{name: n1}, {name: n2}"));
    let mut hosts = Hosts::new();
    hosts.up(&second).unwrap();
    assert!(!hosts.notes(&both).contains("`n2`"));
    hosts.up(&both).unwrap();
    assert!(hosts.notes(&first).contains("`n2`"));
    hosts.up(&first).unwrap();
    assert!(hint(hosts.up(&second)).contains("both nodes"));
    hosts.up(&both).unwrap();
    hosts.up(&second).unwrap();
}

#[test]
fn an_instance_that_was_scaled_away_does_not_return_on_a_node_without_its_data() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "replicas: 2,", "data")).unwrap();
    let first = hosts.0[0].node.engine.view().instances[0].node.clone();
    let on_first = |replicas| database("db", &format!("nodes: [{{name: {first}, replicas: {replicas}}}],"), "data");
    hosts.up(&on_first(1)).unwrap();
    let scale = Request::Scale { service: name("shop-db"), node: None, replicas: 2 };
    assert_eq!(hosts.0[0].node.request(scale).unwrap_err().code, RefusalCode::Conflict);
    assert!(hint(hosts.up(&on_first(2))).contains("`replicas`"));
    hosts.up(&database("db", "replicas: 2,", "data")).unwrap();
    assert_eq!((hosts.0[0].disk.len(), hosts.0[1].disk.len()), (1, 1));
    assert_eq!(hosts.0[0].node.engine.view().instances.iter().filter(|it| it.pid.is_some()).count(), 2);
}

#[test]
fn a_rename_is_noticed_while_the_app_is_down() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "", "data")).unwrap();
    hosts.0[0].node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: Some(true) }).unwrap();
    hosts.run();
    assert!(hint(hosts.up(&database("pg", "", "data"))).contains("`renamedFrom: db`"));
    assert_eq!(hosts.up(&database("pg", "renamedFrom: db,", "data")).unwrap(), ["shop-pg-0: shop-db-0/data"]);
}

#[test]
fn the_volumes_of_several_replicas_do_not_become_one() {
    let mut hosts = Hosts::new();
    hosts.up(&database("web", "nodes: [{name: n1, replicas: 2}],", "uploads")).unwrap();
    let renamed = SHARED.replace("uploads: {}", "uploads: {renamedFrom: web/uploads}");
    assert!(hint(hosts.up(&renamed)).contains("volume delete shop-web-1/uploads"));
}

#[test]
fn deleted_shared_volumes_start_empty_only_on_request() {
    let mut hosts = Hosts::new();
    hosts.up(SHARED).unwrap();
    hosts.0[0].node.request(Request::Delete { service: name("shop-shared"), keep_data: false }).unwrap();
    assert!(hosts.0[0].node.problems().iter().any(|it| it.code.words().0 == "volume-unreachable"));
    assert!(hint(hosts.up(SHARED)).contains("--empty-volumes"));
    up(&mut hosts.0[0].node, Up { allows_empty_volumes: true, ..request("v1", SHARED) }).unwrap();
    assert_eq!(hosts.run().len(), 3);
}

#[test]
fn a_shared_volume_that_left_the_file_can_be_deleted_while_the_others_are_in_use() {
    let mut hosts = Hosts::new();
    let two = SHARED.replace("uploads: {}", "uploads: {}, tmp: {}");
    hosts.up(&two.replace("readOnly: true}", "readOnly: true}, {name: tmp, path: tmp}")).unwrap();
    hosts.up(SHARED).unwrap();
    let which = WhichVolumes { service: name("shop-shared"), index: None, name: None, node: None, unused: true };
    hosts.0[0].node.request(Request::DeleteVolumes { which, now: true }).unwrap();
    assert_eq!((hosts.run(), hosts.volumes()), (vec![], vec!["shop-shared-0/uploads".to_owned()]));
}

#[test]
fn the_shared_volume_of_a_deleted_app_stays_until_its_programs_have_exited() {
    let mut hosts = Hosts::new();
    hosts.up(SHARED).unwrap();
    let (home, old) = (hosts.home(), "shop-shared-0/uploads".to_owned());
    let node = &mut hosts.0[home].node;
    node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None }).unwrap();
    // The programs ignore their signals, while the app is created again.
    assert_eq!(node.take(|effect| matches!(effect, Effect::Signal { .. }).then_some(())).len(), 3);
    up(node, Up { allows_empty_volumes: true, ..request("v1", SHARED) }).unwrap();
    let which = WhichVolumes { service: name("shop-shared"), index: None, name: None, node: None, unused: true };
    node.request(Request::DeleteVolumes { which, now: true }).unwrap();
    let has_old = |hosts: &Hosts| hosts.0[home].disk.keys().any(|id| id.origin == 0 && id.to_string() == old);
    hosts.run();
    assert!(has_old(&hosts));
    // Their grace period ends.
    hosts.run();
    assert!(!has_old(&hosts));
}

#[test]
fn the_shared_volume_of_a_deleted_app_stays_until_its_scheduled_run_has_exited() {
    let app = "sharedVolumes: {uploads: {}}, services: {
        sweep: {cronSchedule: '* * * * *', sharedVolumes: [{name: uploads, path: uploads}]}}";
    let mut cluster = SoloCluster::new(Node::founder());
    up(&mut cluster.node, request("v1", app)).unwrap();
    cluster.wait(Duration::from_secs(70));
    let plan = cluster.launched.pop().unwrap();
    cluster.node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None }).unwrap();
    up(&mut cluster.node, Up { allows_empty_volumes: true, ..request("v1", app) }).unwrap();
    let is_used = |cluster: &SoloCluster| cluster.node.engine.cluster.is_volume_used_here(&plan.volumes[0].id);
    assert!(is_used(&cluster));
    cluster.end(plan.run, 0);
    cluster.wait(Duration::from_secs(1));
    assert!(!is_used(&cluster));
}

#[test]
fn of_two_copies_the_one_that_the_instance_does_not_use_is_named_for_deletion() {
    let mut hosts = Hosts::new();
    hosts.up(&database("db", "nodes: [{name: n1}],", "data")).unwrap();
    let other = 1 - hosts.home();
    hosts.0[other].disk = hosts.0[1 - other].disk.clone();
    hosts.0[other].scan();
    let since = |host: usize| {
        let cluster = &hosts.0[host].node.engine.cluster;
        cluster.reports.volumes_on(&cluster.me)[0].since
    };
    assert!(since(other) > since(1 - other), "the unused copy is the newer one");
    for is_stopped in [false, true] {
        if is_stopped {
            hosts.0[0].node.request(Request::Stop { service: name("shop-db") }).unwrap();
        }
        hosts.run();
        let problems = hosts.0[0].node.problems();
        let split = problems.iter().find(|it| it.code == ProblemCode::VolumeSplit).unwrap();
        assert!(split.hint.contains("--node n2"), "{is_stopped}: {split:?}");
    }
}

#[test]
fn undelete_does_not_bring_back_a_second_copy_unless_its_node_is_named() {
    let mut hosts = Hosts::new();
    hosts.0[0].node.deploy("{name: db, tag: v1, volumes: [{name: data, path: data}]}").unwrap();
    hosts.run();
    hosts.0[0].node.request(Request::Stop { service: name("db") }).unwrap();
    hosts.run();
    let home = hosts.home();
    let (id, other) = (hosts.0[home].disk.keys().next().unwrap().clone(), &mut hosts.0[1 - home].node);
    // What a move leaves on its source.
    let deleted = [HeldVolume { id, since: other.now.wall }].into();
    other.input(Input::Files(FilesEvent::Volumes { present: BTreeSet::new(), marks: BTreeMap::new(), deleted }));
    let [first, second] = &mut hosts.0;
    exchange(&mut first.node, &mut second.node);

    let node = &mut hosts.0[home].node;
    let all = WhichVolumes { service: name("db"), index: None, name: None, node: None, unused: false };
    let refusal = |node: &mut Node, which| node.request(Request::UndeleteVolumes(which)).err().map(|it| it.code);
    assert_eq!(refusal(node, all.clone()), Some(RefusalCode::Conflict), "beside the current copy");
    node.request(Request::DeleteVolumes { which: all.clone(), now: false }).unwrap();
    assert_eq!(refusal(node, all.clone()), Some(RefusalCode::Conflict), "beside another deleted copy");
    let own = Some(node.engine.cluster.config.name.clone());
    assert_eq!(refusal(node, WhichVolumes { node: own, ..all }), None);
}

#[test]
fn removing_a_lost_node_does_not_stop_an_instance_that_has_left_it() {
    let mut hosts = Hosts::new();
    hosts.0[0].node.deploy("{name: db, tag: v1, volumes: [{name: data, path: data}]}").unwrap();
    hosts.run();
    let lost = &hosts.0[hosts.home()].node.engine.cluster;
    let (key, lost) = (lost.me, lost.config.name.clone());
    let other = &mut hosts.0[1 - hosts.home()];
    other.node.input(Input::Network(NetworkEvent::Broken(key)));
    other.node.wait(Duration::from_secs(100));
    let stops = |node: &mut Node| {
        let answer = node.request(Request::Impact(Operation::Remove(lost.clone())));
        let Ok(Response::Impact(impact)) = answer else { panic!("{answer:?}") };
        impact.iter().any(|it| it.subject == "db-0" && it.fate == Fate::Stops)
    };
    assert!(stops(&mut other.node));
    let which = WhichVolumes { service: name("db"), index: None, name: None, node: None, unused: false };
    other.node.request(Request::DeleteVolumes { which, now: false }).unwrap();
    other.node.wait(Duration::from_secs(5));
    assert_eq!((other.obey().len(), stops(&mut other.node)), (1, false));
}

#[test]
fn the_removal_of_a_node_names_the_copy_on_which_its_instance_would_start() {
    let mut hosts = Hosts::new();
    hosts.0[0].node.deploy("{name: db, tag: v1, volumes: [{name: data, path: data}]}").unwrap();
    hosts.run();
    let home = hosts.home();
    let [lost, spare] = [home, 1 - home].map(|host| hosts.0[host].node.engine.cluster.config.name.clone());
    let names_spare = |hosts: &mut Hosts| {
        let answer = hosts.0[1 - home].node.request(Request::Impact(Operation::Remove(lost.clone())));
        let Ok(Response::Impact(impact)) = answer else { panic!("{answer:?}") };
        let volume = impact.iter().find(|it| it.subject.contains("db-0/data")).unwrap();
        volume.message.contains(&format!("`{spare}`"))
    };
    assert!(!names_spare(&mut hosts));
    hosts.0[1 - home].disk = hosts.0[home].disk.clone();
    hosts.0[1 - home].scan();
    hosts.run();
    assert!(names_spare(&mut hosts));
}
