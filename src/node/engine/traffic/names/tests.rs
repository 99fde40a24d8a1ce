//! Tests of the names in own networks, on nodes that are driven by hand.

use proptest::prelude::*;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::BlobHash;
use narun_core::image::Image;
use narun_core::oci::{Config, Container, Digest, Layer};
use narun_core::platform::Platform;
use narun_core::release::Blob;
use narun_spec::app::{App, Part};

use super::*;
use crate::apps::{NewPart, Up};
use crate::input::{HostState, Input, Request};
use crate::solo_cluster::name;
use crate::tests::{Node, exchange, two_nodes};

/// Deploys an app whose parts all run in one image. Each part is a key and its further fields.
fn up(node: &mut Node, app: &str, parts: &[(&str, &str)]) {
    let layer = Layer { blob: Blob { hash: BlobHash([1; 32]), size: 1 }, diff_id: Digest([1; 32]) };
    let config = Config { cmd: vec!["serve".to_owned()], ..Config::default() };
    let container = Container::new("app:1".parse().unwrap(), Digest([0; 32]), vec![layer], config).unwrap();
    container.blobs().for_each(|blob| node.input(Input::Blob(BlobEvent::Stored(blob.hash, blob.size))));
    let image = Image::of_container(Platform::new("linux", "amd64"), container);
    let parts: Vec<String> = parts.iter().map(|(key, fields)| format!("{key}: {{image: 'app:1', {fields}}}")).collect();
    let app = App::parse(&format!("{{name: {app}, services: {{{}}}}}", parts.join(", "))).unwrap();
    let part = |part: &Part| NewPart {
        name: part.name.clone(),
        spec: ServiceSpec { tag: "v1".to_owned(), ..part.spec.clone() },
        images: vec![image.clone()],
        files: Vec::new(),
        depends_on: Default::default(),
        has_pre_deploy: false,
        stopped: false,
        given: part.given,
    };
    let before = node.engine.cluster.services.iter().filter(|service| app_of(&service.current) == Some(&app.name));
    let is_left_out = |name: &ServiceName| app.parts.iter().all(|part| part.spec.name != *name);
    let remove = before.map(|service| service.name.clone()).filter(is_left_out).collect();
    let (parts, tag) = (app.parts.iter().map(part).collect(), "v1".to_owned());
    let up = Up {
        app: app.name,
        tag,
        commit: None,
        message: None,
        stamp: None,
        parts,
        secrets: BTreeMap::new(),
        remove,
        allows_empty_volumes: false,
        dry_run: false,
    };
    node.request(Request::Up(Box::new(up))).unwrap();
}

/// The names of other services that an instance of this service resolves, each with the service that it leads to.
fn resolved(node: &Node, service: &str) -> Vec<String> {
    let (directory, instance) = (&node.engine.cluster.names.directory, InstanceId { service: name(service), index: 0 });
    let network =
        own_network(&node.engine.cluster.services.get(&instance.service).unwrap().current, &instance).unwrap();
    let owner = |address| directory.addresses.iter().find(|(_, own)| **own == address).unwrap().0;
    let others = directory.names(&instance.service, &network).others;
    others.into_iter().map(|(name, address)| format!("{name}={}", owner(address))).collect()
}

fn emitted(node: &mut Node) -> Vec<Arc<Directory>> {
    node.take(|effect| if let Effect::Names(directory) = effect { Some(Arc::clone(directory)) } else { None })
}

#[test]
fn an_instance_resolves_its_app_and_its_targets_and_nothing_else() {
    let mut node = Node::founder();
    node.deploy("{name: mail, tag: v1, ports: [{name: smtp}]}").unwrap();
    up(&mut node, "blog", &[("web", ""), ("db", "")]);
    up(&mut node, "shop", &[("web", "connect: [mail]"), ("db", "aliases: [postgres, shop-web]")]);
    assert_eq!(resolved(&node, "shop-web"), ["db=shop-db", "mail=mail", "postgres=shop-db", "shop-db=shop-db"]);
    assert_eq!(resolved(&node, "shop-db"), ["shop-web=shop-web", "web=shop-web"], "a full name overrides an alias");
    assert_eq!(resolved(&node, "blog-web"), ["blog-db=blog-db", "db=blog-db"]);
}

#[test]
fn services_that_no_own_network_can_reach_have_no_name() {
    let mut node = Node::founder();
    node.deploy("{name: mail, tag: v1, ports: [{name: smtp}]}").unwrap();
    up(&mut node, "plain", &[("web", "network: host, connect: [mail]"), ("db", "network: host")]);
    assert!(emitted(&mut node).is_empty());
    up(&mut node, "alone", &[("web", "")]);
    assert!(node.engine.cluster.services.iter().all(|service| !node.engine.cluster.is_named(&service.name)));
}

#[test]
fn the_names_precede_the_first_launch_and_a_new_one_replaces_no_instance() {
    let mut node = Node::founder();
    up(&mut node, "shop", &[("web", ""), ("db", "")]);
    assert_eq!(emitted(&mut node).last().unwrap().addresses.len(), 2);
    assert_eq!(node.obey().iter().filter(|plan| plan.network.is_some()).count(), 2);
    up(&mut node, "shop", &[("web", ""), ("db", "aliases: [postgres]")]);
    assert!(emitted(&mut node).last().unwrap().apps[&"shop".parse().unwrap()].contains_key("postgres"));
    assert!(node.obey().is_empty());
}

fn set_root(node: &mut Node, is_root: bool) {
    node.engine.cluster.config.capacity.is_root = is_root;
    // A change of the host's state makes the node publish its facts.
    node.input(Input::Host(HostState { is_disk_full: true, ..HostState::default() }));
    node.input(Input::Host(HostState::default()));
}

/// How many instances of a service are assigned to the node itself.
fn assigned_here(node: &Node, service: &str) -> usize {
    node.engine.cluster.assignments[&name(service)]
        .iter()
        .filter(|one| one.node == Some(node.engine.cluster.me))
        .count()
}

fn has_note(node: &Node, service: &str) -> bool {
    let current = &node.engine.cluster.services.get(&name(service)).unwrap().current;
    node.engine.cluster.host_network_note(&current.spec, &current.revision.images, true).is_some()
}

#[test]
fn parts_avoid_a_node_without_root_unless_they_name_it() {
    let (mut a, mut b) = two_nodes();
    set_root(&mut b, false);
    exchange(&mut a, &mut b);
    let parts = [("web", "replicas: 4"), ("host", "replicas: 4, network: host"), ("named", "nodes: [{name: n2}]")];
    up(&mut a, "shop", &parts);
    exchange(&mut a, &mut b);
    let services = ["shop-web", "shop-host", "shop-named"];
    assert_eq!(services.map(|service| assigned_here(&a, service)), [4, 2, 0]);
    assert_eq!(services.map(|service| assigned_here(&b, service)), [0, 2, 1]);
    assert_eq!(services.map(|service| has_note(&a, service)), [false, false, true]);
}

#[test]
fn parts_run_without_root_if_no_node_has_it_and_stay_when_one_does() {
    let (mut a, mut b) = two_nodes();
    set_root(&mut a, false);
    set_root(&mut b, false);
    exchange(&mut a, &mut b);
    up(&mut a, "shop", &[("web", "replicas: 2"), ("db", "")]);
    a.obey();
    exchange(&mut a, &mut b);
    assert!(assigned_here(&a, "shop-web") == 1 && has_note(&a, "shop-web"));
    set_root(&mut b, true);
    exchange(&mut a, &mut b);
    assert_eq!(assigned_here(&a, "shop-web"), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Each step gives one of two apps up to three parts, each in its own network or in the host's.
    #[test]
    fn every_node_emits_the_directory_that_a_restart_derives(
        steps in prop::collection::vec((any::<bool>(), any::<[Option<bool>; 3]>()), 1..6),
    ) {
        let (mut a, mut b) = two_nodes();
        let mut told = [Arc::default(), Arc::default()];
        for (is_shop, parts) in steps {
            let fields = parts.map(|is_own| Some(if is_own? { "" } else { "network: host" }));
            let parts = ["web", "db", "cache"].into_iter().zip(fields);
            let parts: Vec<_> = parts.filter_map(|(key, fields)| Some((key, fields?))).collect();
            if parts.is_empty() {
                continue;
            }
            up(&mut a, if is_shop { "shop" } else { "blog" }, &parts);
            exchange(&mut a, &mut b);
            let derived = Node::start(1, None, a.stored.clone(), 100_000).engine.cluster.names.directory;
            for (node, told) in [&mut a, &mut b].into_iter().zip(&mut told) {
                *told = emitted(node).pop().unwrap_or_else(|| Arc::clone(told));
                prop_assert_eq!(&*told, &derived);
            }
        }
    }
}
