//! Tests of claims, `connect`, maintenance mode and the table, on nodes that are driven by hand.

use std::time::Duration;

use proptest::prelude::*;

use narun_core::refusal::RefusalCode;
use narun_core::traffic::{Action, Place, Port};
use narun_crdt::doc_kind::DocKind;
use narun_crdt::traffic::ApiRoute;

use super::view::RouteState;
use super::*;
use crate::effect::Response;
use crate::impact::{Fate, Operation};
use crate::input::{Input, Request};
use crate::requests::Answer;
use crate::solo_cluster::name;
use crate::tests::Node;
use crate::view::ProblemCode;

const HTTP: &str = "ports: [{name: http, port: 8080}]";

fn ingress() -> Node {
    let mut node = Node::founder();
    node.engine.cluster.config.proxy.facts.http = Some(([127, 0, 0, 1], 80).into());
    node.engine.cluster.config.proxy.connect_port = 7000;
    node.input(Input::Host(Default::default()));
    node
}

/// Deploys a service with plain routes, each written as `HOST/PATH`.
fn deploy(node: &mut Node, service: &str, routes: &[&str]) -> Answer {
    let route = |text: &&str| {
        let (host, path) = text.split_once('/').unwrap_or((text, ""));
        format!("{{host: {host}, path: /{path}, tls: off}}")
    };
    let routes: Vec<String> = routes.iter().map(route).collect();
    node.deploy(&format!("{{name: {service}, tag: v1, {HTTP}, routes: [{}]}}", routes.join(", ")))
}

fn is_conflict(answer: Answer) -> bool {
    answer.is_err_and(|refusal| refusal.code == RefusalCode::Conflict)
}

fn problems(node: &Node) -> Vec<(String, ProblemCode)> {
    node.engine.view().problems.iter().map(|problem| (problem.subject.clone(), problem.code.clone())).collect()
}

fn delete(node: &mut Node, service: &str) {
    node.request(Request::Delete { service: name(service), keep_data: false }).unwrap();
}

#[test]
fn a_second_claim_is_refused_in_a_deploy_a_rollback_and_a_restore() {
    let mut node = ingress();
    deploy(&mut node, "a", &["shop.test"]).unwrap();
    assert!(is_conflict(deploy(&mut node, "b", &["Shop.Test."])));
    deploy(&mut node, "b", &["shop.test/api"]).unwrap();
    deploy(&mut node, "a", &["other.test"]).unwrap();
    deploy(&mut node, "c", &["shop.test"]).unwrap();
    assert!(is_conflict(node.request(Request::RollBack { service: name("a"), revision: Some(1) })));
    delete(&mut node, "c");
    deploy(&mut node, "d", &["shop.test"]).unwrap();
    assert!(is_conflict(node.request(Request::Restore { service: name("c"), revision: None })));
    assert!(is_conflict(deploy(&mut node, "narun.proxy", &[])));
}

#[test]
fn a_claim_keeps_its_age_beyond_the_retained_revisions_and_a_restart() {
    let mut node = ingress();
    deploy(&mut node, "a", &["shop.test"]).unwrap();
    let claims = node.engine.cluster.traffic.claims["shop.test"].clone();
    for number in 0..25 {
        node.wait(Duration::from_secs(1));
        deploy(&mut node, "a", &[&format!("h{number}.test"), "shop.test"]).unwrap();
    }
    let restarted = Node::start(1, None, node.stored.clone(), 100_000);
    assert_eq!(restarted.engine.cluster.traffic.claims["shop.test"], claims);
}

#[test]
fn routes_and_maintenance_change_the_table_and_replace_no_instance() {
    let mut node = ingress();
    deploy(&mut node, "a", &["shop.test"]).unwrap();
    node.serve();
    let table = node.engine.cluster.proxy_table();
    let http = Port::Named("http".into());
    assert!(matches!(&table.routes[0].action, Action::Forward { port, .. } if *port == http));
    let [backend] = &table.services[&name("a")].backends[..] else { panic!("{table:?}") };
    let Place::Local(ports) = &backend.place else { panic!("{backend:?}") };
    assert_eq!(ports.address(&http).map(|address| address.ip()), Some([127, 0, 0, 1].into()));
    assert_eq!(ports.address(&Port::Number(22)), None, "a port of the host");

    let set = |node: &mut Node, page: Option<&str>| {
        node.request(Request::SetMaintenance { service: name("a"), page: page.map(str::to_owned) })
    };
    assert_eq!(set(&mut node, Some("soon")), Ok(Response::TrafficSet { changed: true }));
    assert_eq!(set(&mut node, Some("soon")), Ok(Response::TrafficSet { changed: false }));
    deploy(&mut node, "a", &["new.test"]).unwrap();
    assert!(node.obey().iter().all(|plan| plan.is_proxy()));
    let table = node.engine.cluster.proxy_table();
    assert_eq!((table.routes[0].host.as_str(), &table.routes[0].action), ("new.test", &Action::Maintenance));
    assert_eq!(Node::start(1, None, node.stored.clone(), 100_000).engine.cluster.traffic.pages, table.pages);
    delete(&mut node, "a");
    deploy(&mut node, "a", &["shop.test"]).unwrap();
    assert_eq!(node.engine.view().routes[0].state, RouteState::Active);
}

#[test]
fn old_runs_keep_their_routes_while_a_rollout_renames_the_port() {
    let address_after = |ports: &str, route: &str| {
        let mut node = ingress();
        let deploy = |node: &mut Node, ports: &str, route: &str| {
            let fields = format!("order: start-first, ports: [{ports}], routes: [{{tls: off, {route}}}]");
            node.deploy(&format!("{{name: a, tag: v1, {fields}}}")).unwrap();
        };
        deploy(&mut node, "{name: http}", "host: shop.test");
        node.serve();
        deploy(&mut node, ports, route);
        let table = node.engine.cluster.proxy_table();
        let Action::Forward { port, .. } = &table.routes[0].action else { panic!("{table:?}") };
        let Place::Local(ports) = &table.services[&name("a")].backends[0].place else { panic!("{table:?}") };
        ports.address(port)
    };
    assert!(address_after("{name: web}", "host: shop.test").is_some());
    assert!(address_after("{name: http}, {name: web}", "host: shop.test, port: web").is_some());
    assert_eq!(address_after("{name: web}", "host: new.test"), None, "a new route publishes no old port");
}

#[test]
fn the_departure_of_the_only_ingress_node_stops_all_routes() {
    let mut node = ingress();
    deploy(&mut node, "a", &["shop.test"]).unwrap();
    let leave = Request::Impact(Operation::Leave(node.engine.cluster.config.name.clone()));
    let Ok(Response::Impact(impact)) = node.request(leave) else { panic!("no impact") };
    assert!(impact.iter().any(|one| one.subject == "a" && one.fate == Fate::Stops), "{impact:?}");
}

#[test]
fn the_api_has_its_host_alone() {
    let mut node = ingress();
    let set = |node: &mut Node, host: &str| {
        node.request(Request::SetApiRoute(Some(ApiRoute { host: host.into(), is_plain: true, secret: None })))
    };
    deploy(&mut node, "a", &["shop.test/a"]).unwrap();
    assert!(is_conflict(set(&mut node, "shop.test")) && set(&mut node, "*.shop.test").is_err());
    set(&mut node, "Narun.Test").unwrap();
    assert!(is_conflict(deploy(&mut node, "b", &["narun.test/b"])));
    assert!(problems(&node).contains(&("n1".into(), ProblemCode::ApiNotRouted)));
    node.request(Request::SetApiRoute(None)).unwrap();
    deploy(&mut node, "b", &["narun.test/b"]).unwrap();
}

#[test]
fn a_node_needs_a_proxy_only_for_traffic() {
    let mut node = Node::founder();
    deploy(&mut node, "a", &[]).unwrap();
    node.serve();
    assert!(!node.engine.cluster.needs_proxy());
    deploy(&mut node, "a", &["shop.test"]).unwrap();
    assert!(node.engine.cluster.needs_proxy() && node.engine.cluster.proxy_table().routes.is_empty());
    assert!(problems(&node).contains(&("a".into(), ProblemCode::NoIngress)));
}

#[test]
fn connect_gives_a_program_an_address_that_leads_to_its_target() {
    let mut node = ingress();
    let fields = "args: ['${NARUN_CONNECT_DB_ADDRESS}'], env: {HOST: '${NARUN_CONNECT_DB_HOST}'}, connect: [db]";
    node.deploy(&format!("{{name: web, tag: v1, {fields}, mode: landlock, landlock: {{connectPorts: [443]}}}}"))
        .unwrap();
    assert!(problems(&node).contains(&("web".into(), ProblemCode::NoConnectTarget)));
    deploy(&mut node, "db", &[]).unwrap();
    let plan = node.serve().into_iter().find(|plan| plan.instance.service == name("web")).unwrap();
    let table = node.engine.cluster.proxy_table();
    let (address, target) = table.addresses.first_key_value().unwrap();
    assert_eq!((&target.service, &target.port), (&name("db"), &Port::Named("http".into())));
    assert_eq!(plan.args, [format!("{address}:7000")]);
    assert!(plan.env.contains(&("HOST".into(), address.to_string())));
    assert_eq!(plan.confinement.landlock.unwrap().connect_ports, Some(vec![443, 7000]));

    let Ok(Response::Impact(impact)) = node.request(Request::Impact(Operation::Delete(DocKind::Service(name("db")))))
    else {
        panic!("no impact")
    };
    assert!(impact.iter().any(|one| one.subject == "web" && one.fate == Fate::Stops), "{impact:?}");
    node.deploy("{name: web, tag: v2}").unwrap();
    assert!(node.engine.cluster.is_proxied(&name("db")), "the old instance still connects");
    node.serve();
    node.obey();
    node.serve();
    assert!(!node.engine.cluster.is_proxied(&name("db")));
}

#[test]
fn two_targets_never_share_an_address() {
    let mut seen = BTreeMap::new();
    let collision = (0..).map(|number| name(&format!("s{number}"))).find_map(|service| {
        let entry = narun_spec::traffic::Connect { service: service.clone(), name: service.clone(), port: None };
        Some((seen.insert(connect::address(&entry), service.clone())?, service))
    });
    let (mut node, (one, other)) = (Node::founder(), collision.unwrap());
    node.deploy(&format!("{{name: a, tag: v1, connect: [{one}]}}")).unwrap();
    assert!(is_conflict(node.deploy(&format!("{{name: b, tag: v1, connect: [{other}]}}"))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Whatever users request on one node, no route loses its claim, and the index forgets deleted services.
    #[test]
    fn requests_on_one_node_never_create_a_conflict(
        steps in prop::collection::vec((0_u8..5, "[a-c]", prop::collection::btree_set("[xy]\\.test/p?", 0..3)), 1..16),
    ) {
        let mut node = ingress();
        for (number, (kind, service, routes)) in (0..).zip(steps) {
            let request = match kind {
                0 => Request::Delete { service: name(&service), keep_data: false },
                1 => Request::Restore { service: name(&service), revision: None },
                2 => Request::RollBack { service: name(&service), revision: Some(1 + number % 3) },
                _ => {
                    drop(deploy(&mut node, &service, &routes.iter().map(String::as_str).collect::<Vec<_>>()));
                    Request::Problems
                }
            };
            drop(node.request(request));
            prop_assert!(node.engine.view().routes.iter().all(|route| route.state == RouteState::Active));
        }
        ["a", "b", "c"].into_iter().for_each(|service| delete(&mut node, service));
        prop_assert!(node.engine.cluster.traffic.claims.is_empty() && node.engine.cluster.traffic.routed.is_empty());
    }
}
