//! Tests of the volumes of images and of the node of host paths, on two nodes that are driven by hand.

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::InstanceId;
use narun_core::image::Image;
use narun_core::oci::{Config, Container, Digest, Layer};
use narun_core::platform::Platform;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::release::Blob;

use super::tests::{changes, request, up};
use super::volume_tests::Hosts;
use crate::effect::Response;
use crate::input::{Input, Request};
use crate::requests::Answer;
use crate::solo_cluster::name;
use crate::tests::BINARY;
use crate::transfers::{Places, TransferRequest};
use crate::view::ProblemCode;

const DB: &str = "services: {db: {image: 'db:1'}}";

const IMPLICIT: &str = "shop-db-0: shop-db-0/image.data";

impl Hosts {
    /// Deploys through a node, with an image that has this `VOLUME`. Returns what has changed, and what has started.
    fn deploy(&mut self, through: usize, volume: &str, fields: &str) -> Result<(Vec<String>, Vec<String>), Refusal> {
        let changed = changes(Ok(self.send(through, volume, fields)?));
        Ok((changed, self.run()))
    }

    fn send(&mut self, through: usize, volume: &str, fields: &str) -> Answer {
        let layer = Layer { blob: Blob { hash: BINARY, size: 100 }, diff_id: Digest([1; 32]) };
        let config = Config { cmd: vec!["serve".to_owned()], volumes: vec![volume.to_owned()], ..Config::default() };
        let container = Container::new("db:1".parse().unwrap(), Digest([0; 32]), vec![layer], config).unwrap();
        for host in &mut self.0 {
            container.blobs().for_each(|blob| host.node.input(Input::Blob(BlobEvent::Stored(blob.hash, blob.size))));
        }
        let mut new = request("v1", fields);
        for part in new.parts.iter_mut().filter(|part| part.spec.container.image.is_some()) {
            part.images = vec![Image::of_container(Platform::new("linux", "amd64"), container.clone())];
        }
        new.remove = [name("shop-shared"), name("shop-old")].into();
        up(&mut self.0[through].node, new)
    }

    /// The started instances with the content of their volumes, after a deploy whose image has `VOLUME /data`.
    fn started(&mut self, fields: &str) -> Vec<String> {
        self.deploy(0, "/data", fields).unwrap().1
    }

    /// Lets the programs write to all volumes.
    fn write(&mut self) {
        for host in &mut self.0 {
            host.written = host.disk.values().cloned().collect();
            host.scan();
        }
        self.run();
    }

    fn is_movable(&self) -> bool {
        let cluster = &self.0[0].node.engine.cluster;
        cluster.is_movable(cluster.services.get(&name("shop-db")).unwrap())
    }

    fn node_of(&self, service: &str) -> String {
        let view = self.0[0].node.engine.view();
        view.service(service).unwrap().current.spec.placement.only_node().unwrap().to_string()
    }
}

#[test]
fn the_volume_of_an_image_binds_its_instance_once_it_has_data() {
    let mut hosts = Hosts::new();
    assert_eq!(hosts.started(DB), [IMPLICIT]);
    assert!(hosts.is_movable() && hosts.0[hosts.home()].node.engine.cluster.volumes.again_at.is_some());
    hosts.write();
    assert!(!hosts.is_movable());
    assert_eq!(hosts.deploy(1, "/data", DB), Ok((vec![], vec![])));
}

#[test]
fn a_vanished_volume_is_reported_although_no_write_to_it_was_seen() {
    let mut hosts = Hosts::new();
    hosts.started(DB);
    let home = hosts.home();
    hosts.0[home].disk.clear();
    hosts.0[home].scan();
    assert_eq!(hosts.run(), [""; 0]);
    let problems = hosts.0[0].node.problems();
    assert!(problems.iter().any(|it| it.code == ProblemCode::VolumeMissing), "{problems:?}");
}

#[test]
fn the_data_below_a_volume_of_an_image_stays_at_its_path() {
    let mut hosts = Hosts::new();
    hosts.started(DB);
    hosts.write();
    let named = "services: {db: {image: 'db:1', volumes: [{name: rows, path: /data}]}}";
    assert_eq!(hosts.started(named), [IMPLICIT]);
    assert_eq!(
        (hosts.deploy(0, "/data", named), hosts.volumes()),
        (Ok((vec![], vec![])), vec!["shop-db-0/rows".into()])
    );
    assert_eq!(hosts.started(DB), [IMPLICIT]);

    let sharer = "sharedVolumes: {a: {}}, services: {db: {image: 'db:1', sharedVolumes: [{name: a, path: /a}]}}";
    assert_eq!(hosts.started(sharer), [IMPLICIT, "shop-db-0: shop-shared-0/a"]);
    assert_eq!(hosts.volumes(), ["shop-shared-0/a", "shop-shared-0/image.db.data"]);
}

#[test]
fn more_instances_keep_the_data_of_the_first_but_get_no_volumes_without_any() {
    for is_written in [false, true] {
        let mut hosts = Hosts::new();
        hosts.started(DB);
        if is_written {
            hosts.write();
        }
        hosts.0[0].node.request(Request::Scale { service: name("shop-db"), node: None, replicas: 2 }).unwrap();
        let both = [IMPLICIT, "shop-db-1: shop-db-1/image.data"];
        assert_eq!(hosts.run(), both[..2 * usize::from(is_written)]);
        assert_eq!(hosts.started("services: {db: {image: 'db:1', replicas: 2}}"), [""; 0]);
        assert_eq!(hosts.is_movable(), !is_written);
    }
}

#[test]
fn data_is_not_left_to_compete_with_an_unwritten_copy_that_is_in_use() {
    let mut hosts = Hosts::new();
    hosts.started(DB);
    hosts.write();
    let home = hosts.0[hosts.home()].node.engine.cluster.config.name.clone();
    hosts.started("services: {db: {image: 'db:1', nodes: [{name: all}]}}");
    assert_eq!(hosts.deploy(0, "/data", DB).unwrap_err().code, RefusalCode::Conflict);
    hosts.started(&format!("services: {{db: {{image: 'db:1', nodes: [{{name: {home}}}]}}}}"));
    hosts.started(DB);
}

#[test]
fn scaling_an_image_with_data_needs_no_second_pre_deploy() {
    let mut hosts = Hosts::new();
    hosts.started(DB);
    hosts.write();
    hosts.started("services: {db: {image: 'db:1', preDeploy: [migrate]}}");
    let (node, service) = (&mut hosts.0[0].node, name("shop-db"));
    node.engine.cluster.pre_deploys.pretend_done(&node.engine.cluster.services.get(&service).unwrap().current);
    node.request(Request::Scale { service: service.clone(), node: None, replicas: 2 }).unwrap();
    let cluster = &node.engine.cluster;
    assert!(cluster.is_pre_deployed(cluster.services.get(&service).unwrap()));
}

#[test]
fn an_image_with_another_volume_is_refused_only_if_data_would_be_left_behind() {
    let mut hosts = Hosts::new();
    hosts.started(DB);
    hosts.deploy(0, "/second", DB).unwrap();
    hosts.write();
    assert_eq!(hosts.deploy(0, "/third", DB).unwrap_err().code, RefusalCode::Conflict);
}

#[test]
fn a_deploy_names_the_volume_that_it_leaves_before_a_write_was_seen() {
    const OLD: &str = "services: {old: {image: 'db:1'}}";
    for (volume, fields, expected) in [("/data", OLD, 0), ("/second", OLD, 1), ("/data", DB, 1)] {
        let mut hosts = Hosts::new();
        hosts.started(OLD);
        let Ok(Response::AppRevised(revised)) = hosts.send(0, volume, fields) else { panic!("{volume} {fields}") };
        let notes = revised.parts.iter().flat_map(|part| &part.notes);
        assert_eq!(notes.filter(|note| note.contains("`image.data`")).count(), expected, "{revised:?}");
    }
}

#[test]
fn a_node_notices_the_first_write_to_a_shared_volume_of_an_image() {
    let file = |part: &str| {
        let fields = "image: 'db:1', sharedVolumes: [{name: a, path: /a}]";
        format!("sharedVolumes: {{a: {{}}}}, services: {{{part}: {{{fields}}}}}")
    };
    let mut hosts = Hosts::new();
    hosts.started(&file("db"));
    assert!(hosts.0[hosts.home()].node.engine.cluster.volumes.again_at.is_some());
    hosts.0.iter_mut().for_each(|host| host.written = host.disk.values().cloned().collect());
    hosts.run();
    assert_eq!(hosts.deploy(0, "/data", &file("pg")).unwrap_err().code, RefusalCode::Conflict);
}

#[test]
fn temporary_storage_replaces_the_data_of_an_image_only_on_request() {
    let mut hosts = Hosts::new();
    let first = "services: {db: {image: 'db:1', order: start-first}}";
    hosts.started(DB);
    hosts.started(first);
    hosts.started(DB);
    hosts.write();
    assert_eq!(hosts.deploy(0, "/data", first).unwrap_err().code, RefusalCode::Conflict);
    hosts.started("services: {db: {image: 'db:1', order: start-first, imageVolumes: false}}");
}

#[test]
fn a_volume_keeps_its_data_when_a_second_part_mounts_it_and_when_that_ends() {
    let mut hosts = Hosts::new();
    let alone =
        "services: {db: {image: 'db:1', volumes: [{name: v, path: /data}]}, web: {image: 'db:1', imageVolumes: false}}";
    hosts.started(alone);
    hosts.write();
    let mount = "{image: 'db:1', sharedVolumes: [{name: v, path: /data}]}";
    let shared = format!("sharedVolumes: {{v: {{}}}}, services: {{db: {mount}, web: {mount}}}");
    assert_eq!(hosts.started(&shared), ["shop-db-0: shop-db-0/v", "shop-web-0: shop-db-0/v"]);
    assert_eq!(hosts.started(alone), ["shop-db-0: shop-db-0/v"]);
}

#[test]
fn parts_with_host_paths_stay_on_one_node_through_any_other() {
    let part = |fields: &str| format!("{{image: 'db:1', hostMounts: [{{path: /data, source: /srv/a}}], {fields}}}");
    let (mut hosts, local) = (Hosts::new(), part("nodes: [{name: local}]"));
    hosts.deploy(1, "/data", &format!("services: {{db: {local}}}")).unwrap();
    let sharer = part("sharedVolumes: [{name: v, path: /v}]");
    let all = format!("sharedVolumes: {{v: {{}}}}, services: {{db: {local}, web: {local}, job: {sharer}}}");
    let nodes = |hosts: &Hosts| ["shop-db", "shop-web", "shop-shared"].map(|service| hosts.node_of(service));
    hosts.started(&all);
    assert_eq!(nodes(&hosts), ["n2"; 3]);
    let places =
        Places { instance: InstanceId { service: name("shop-shared"), index: 0 }, from: None, to: "n1".parse().ok() };
    let refusal = hosts.0[0]
        .node
        .request(Request::Transfer(Box::new(TransferRequest::Move { places, dry_run: true })))
        .unwrap_err();
    assert!(refusal.message.contains("/srv/a"), "{refusal:?}");

    hosts.0[0].node.request(Request::DeleteApp { app: "shop".parse().unwrap(), keep_data: None }).unwrap();
    hosts.run();
    hosts.started(&all);
    assert_eq!(nodes(&hosts), ["n2"; 3]);
}
