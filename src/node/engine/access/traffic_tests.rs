//! Tests of which hosts, services and certificates a token can reach with `routes` and `connect`.

use narun_core::refusal::RefusalCode;
use narun_core::route_options::USER_HEADER;
use narun_crdt::node_settings::IngressPorts;
use narun_crdt::traffic::DEFAULT_PAGE;

use super::tests::{By, PLAIN, World};
use crate::certificates::SettingsChange;
use crate::input::Request;
use crate::requests::Answer;
use crate::solo_cluster::name;

const APP: By = Some(1);
const SCOPED: By = Some(2);

fn is_allowed(answer: Answer) -> bool {
    answer.inspect_err(|refusal| assert_eq!(refusal.code, RefusalCode::NotAllowed, "{refusal:?}")).is_ok()
}

/// The fields of a service that runs as `app` and has this route.
fn routed(route: &str) -> String {
    format!("user: app, ports: [{{name: http}}], routes: [{{{route}}}]")
}

#[test]
fn a_new_route_needs_rights_over_the_services_on_its_host() {
    let mut world = World::new();
    assert!(!is_allowed(world.deploy(APP, "b1", &routed("host: '*.b.test', tls: off"))));
    world.deploy(None, "b1", &routed("host: '*.b.test', tls: off")).unwrap();
    world.deploy(APP, "b2", &routed("host: shop.test, tls: off")).unwrap();
    for taken in ["host: shop.test, path: /a", "host: shop.test", "host: www.b.test"] {
        let refusal = world.deploy(SCOPED, "a1", &routed(&format!("{taken}, tls: off"))).unwrap_err();
        assert!(refusal.message.ends_with("is used outside this token's scope"), "{refusal:?}");
    }
    let own = routed("host: a.test, tls: off");
    assert!(is_allowed(world.deploy(SCOPED, "a1", &own)));
    world.deploy(None, "b3", &routed("host: a.test, path: /b, tls: off")).unwrap();
    assert!(is_allowed(world.deploy(SCOPED, "a1", &format!("{own}, replicas: 2"))), "it keeps its route");
    assert!(!is_allowed(world.ask(APP, Request::SetApiRoute(None))));
}

#[test]
fn a_new_target_needs_rights_over_it() {
    let mut world = World::new();
    world.deploy(None, "a-root", "ports: [{name: sql}]").unwrap();
    world.deploy(APP, "b1", "user: app, ports: [{name: sql}]").unwrap();
    for target in ["a-root", "b1", "b-later"] {
        assert!(!is_allowed(world.deploy(SCOPED, "a1", &format!("user: app, connect: [{target}]"))), "{target}");
    }
    world.deploy(None, "a1", "user: app, connect: [b1]").unwrap();
    assert!(is_allowed(world.deploy(SCOPED, "a1", "user: app, connect: [b1, a2]")));
}

#[test]
fn a_certificate_and_a_page_need_rights_over_their_service() {
    let mut world = World::new();
    for secret in ["a-tls", "b-tls"] {
        world.set_secret(None, secret, None).unwrap();
    }
    assert!(!is_allowed(world.deploy(SCOPED, "a1", &routed("host: a.test, tls: {secret: b-tls}"))));
    world.deploy(None, "b1", &routed("host: b.test, tls: {secret: a-tls}")).unwrap();
    assert!(!is_allowed(world.set_secret(SCOPED, "a-tls", None)));
    let page = |page: &str| Request::SetMaintenance { service: name("b1"), page: Some(page.to_owned()) };
    assert!(is_allowed(world.ask(PLAIN, page(DEFAULT_PAGE))) && !is_allowed(world.ask(SCOPED, page(DEFAULT_PAGE))));
    assert!(is_allowed(world.ask(APP, page("own"))) && !is_allowed(world.ask(PLAIN, page("own"))));
}

#[test]
fn the_passwords_of_a_route_and_the_key_of_an_external_account_are_protected() {
    let mut world = World::new();
    for secret in ["a-staff", "a-eab"] {
        assert!(is_allowed(world.set_secret(SCOPED, secret, None)));
    }
    world.deploy(None, "b1", &routed("host: b.test, tls: off, basicAuth: {secret: a-staff}")).unwrap();
    assert!(!is_allowed(world.set_secret(SCOPED, "a-staff", None)));
    let (external_id, external_secret) = (Some("id".to_owned()), Some("a-eab".to_owned()));
    let change = SettingsChange { external_id, external_secret, ..Default::default() };
    world.ask(None, Request::ChangeAcme(Box::new(change))).unwrap();
    assert!(!is_allowed(world.set_secret(APP, "a-eab", None)));
}

#[test]
fn no_route_of_a_service_with_passwords_forwards_a_claimed_user() {
    let mut world = World::new();
    let ports = Some(IngressPorts { http: Some(([127, 0, 0, 1], 80).into()), https: None });
    world.ask(None, Request::SetIngress { node: "n1".parse().unwrap(), ports }).unwrap();
    world.set_secret(None, "staff", None).unwrap();
    let routes = "host: a.test, tls: off}, {host: a.test, tls: off, path: /admin, basicAuth: {secret: staff}";
    world.deploy(None, "web", &routed(routes)).unwrap();
    let routes = world.solo.node.engine.cluster.proxy_table().routes;
    let removals = routes.iter().map(|it| (it.path.as_str(), it.options.request_headers.contains_key(USER_HEADER)));
    assert_eq!(Vec::from_iter(removals), [("/", true), ("/admin", false)]);
}
