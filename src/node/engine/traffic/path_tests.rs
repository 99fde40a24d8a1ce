//! Tests of what the engine does with the paths that proxies report.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{NodeKey, NodeName, RunId, ServiceName};
use narun_core::paths::{Paths, RouteKey, RunPort, Symptom};
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_core::traffic::{Port, Status, Withdrawal};
use narun_crdt::admission::Role;
use narun_crdt::node_settings::IngressPorts;
use narun_gossip_core::event::Admit;

use super::drain_tests::{ROUTED, serving};
use super::view::RouteState;
use crate::effect::{Effect, Response};
use crate::input::{Input, Request};
use crate::tests::{BINARY, Node, exchange, two_nodes};
use crate::view::ProblemCode;

fn web() -> ServiceName {
    ServiceName::new("web").unwrap()
}

fn name(node: &str) -> NodeName {
    NodeName::new(node).unwrap()
}

fn status(paths: Paths) -> Status {
    Status { paths: Some(Box::new(paths)), ..Status::default() }
}

fn reaching(node: &str) -> Status {
    status(Paths { reached: [name(node)].into(), ..Paths::default() })
}

fn missing(node: &str) -> Status {
    status(Paths { unreached: [(name(node), "timed out".into())].into(), stranded: [web()].into(), ..Paths::default() })
}

fn closed(instance: &LaunchPlan, port: &str) -> Paths {
    let port = RunPort { instance: instance.instance.clone(), run: instance.run, port: Port::Named(port.into()) };
    Paths { closed: [(port, "connection refused".into())].into(), ..Paths::default() }
}

impl Node {
    /// Turns ingress on, and returns the run of the proxy.
    fn open_ingress(&mut self) -> RunId {
        let ports = Some(IngressPorts { http: Some(([127, 0, 0, 1], 80).into()), https: None });
        self.request(Request::SetIngress { node: self.engine.cluster.config.name.clone(), ports }).unwrap();
        let proxy = self.serve().into_iter().find(LaunchPlan::is_proxy).unwrap().run;
        self.input(Input::Proxy(proxy, status(Paths::default())));
        proxy
    }

    fn codes(&mut self) -> Vec<(String, ProblemCode)> {
        self.problems().into_iter().map(|problem| (problem.subject, problem.code)).collect()
    }

    fn withdrawal(&mut self) -> Option<Withdrawal> {
        self.sent_table().and_then(|table| table.withdrawal)
    }

    /// Runs for 1.5 s, in which only the probes of this port fail. Returns the launches.
    fn serve_without(&mut self, port: u16) -> Vec<LaunchPlan> {
        let launched = self.serve_with(Some("starting"));
        for _ in 0..30 {
            for probe in self.take(|effect| if let Effect::Probe(it) = effect { Some(it.clone()) } else { None }) {
                let error = (probe.port == port && probe.address.is_some()).then(|| "refused".to_owned());
                self.input(ProcessEvent::Checked { run: probe.name, error }.into());
            }
            self.wait(Duration::from_millis(100));
        }
        launched
    }
}

/// Two ingress nodes and their proxies, and an instance on `home`.
fn two_ingress_nodes(home: &str) -> ([Node; 2], [RunId; 2], RunId) {
    let (mut a, mut b) = two_nodes();
    b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    let proxies = [a.open_ingress(), b.open_ingress()];
    a.deploy(&format!("{{name: web, tag: v1, {ROUTED}, drainSeconds: 0, nodes: [{{name: {home}}}]}}")).unwrap();
    exchange(&mut a, &mut b);
    let instance = [a.serve(), b.serve()].concat().remove(0).run;
    exchange(&mut a, &mut b);
    ([a, b], proxies, instance)
}

/// Lets time pass while the nodes stay in touch.
fn wait(a: &mut Node, b: &mut Node, seconds: u32) {
    for _ in 0..seconds * 10 {
        a.wait(Duration::from_millis(100));
        b.wait(Duration::from_millis(100));
        exchange(a, b);
    }
}

#[test]
fn each_broken_part_of_a_path_is_a_problem_until_it_works_or_the_service_is_in_maintenance() {
    let (mut node, _, instance) = serving("");
    let proxy = node.open_ingress();
    let route = RouteKey { service: web(), host: "a.test".into(), path: "/".into() };
    let failing = ("web".to_owned(), ProblemCode::RouteFailing);
    let cases = [
        (closed(&instance, "http"), failing.clone()),
        (Paths { vacant: [web()].into(), ..Paths::default() }, failing.clone()),
        (Paths { failing: [(route, Symptom::ServerError)].into(), ..Paths::default() }, failing),
        (Paths { listener: Some("timed out".into()), ..Paths::default() }, ("n1".into(), ProblemCode::IngressFailing)),
    ];
    for (paths, problem) in cases {
        node.input(Input::Proxy(proxy, status(paths)));
        assert_eq!(node.engine.view().routes[0].state == RouteState::Failing, problem.0 == "web");
        assert_eq!(node.codes(), [problem]);
        node.input(Input::Proxy(proxy, status(Paths::default())));
        assert_eq!(node.codes(), []);
    }
    node.request(Request::SetMaintenance { service: web(), page: Some(String::new()) }).unwrap();
    node.input(Input::Proxy(proxy, status(closed(&instance, "http"))));
    assert_eq!(node.codes(), []);
}

#[test]
fn a_closed_port_of_connect_is_a_problem_of_its_target() {
    let mut node = Node::founder();
    node.deploy("{name: db, tag: v1, ports: [{name: sql}]}").unwrap();
    let db = node.serve().remove(0);
    node.deploy("{name: web, tag: v1, connect: [db]}").unwrap();
    let proxy = node.serve().into_iter().find(LaunchPlan::is_proxy).unwrap().run;
    assert_eq!(
        node.sent_table().unwrap().services[&db.instance.service].checked,
        Some(vec![Port::Named("sql".into())])
    );
    node.input(Input::Proxy(proxy, status(closed(&db, "sql"))));
    assert_eq!(node.codes(), [("db".to_owned(), ProblemCode::ConnectFailing)]);
}

#[test]
fn an_ingress_node_withdraws_for_a_closed_tunnel_but_not_for_a_route_that_fails_everywhere() {
    let ([mut a, mut b], [near, far], _) = two_ingress_nodes("n2");
    a.input(Input::Proxy(near, missing("n2")));
    wait(&mut a, &mut b, 6);
    assert_eq!((a.withdrawal(), b.withdrawal()), (Some(Withdrawal::CutOff), None));
    let problems = [("n2".to_owned(), ProblemCode::TunnelUnreachable), ("web".to_owned(), ProblemCode::RouteFailing)];
    assert_eq!(b.codes(), problems);

    b.input(Input::Proxy(far, status(Paths { stranded: [web()].into(), ..Paths::default() })));
    wait(&mut a, &mut b, 6);
    assert_eq!((a.sent_table().unwrap().withdrawal, b.withdrawal()), (None, None));
}

#[test]
fn a_minority_withdraws_when_it_has_lost_a_singleton_that_it_calls() {
    let ([mut a, mut b], [near, _], _) = two_ingress_nodes("n1");
    // As after a reboot, the proxy has never seen an instance of it.
    a.deploy(&format!("{{name: db, tag: v1, singleton: true, {}}}", ROUTED.replace("a.test", "db.test"))).unwrap();
    wait(&mut a, &mut b, 6);
    assert_eq!(a.withdrawal(), None);

    let (ttl, secret, role) = (Duration::from_secs(60), [6; 32], Role::MEMBER);
    let Ok(Response::Ticket(ticket)) = a.request(Request::CreateTicket { ttl, uses: 1, role, secret }) else {
        panic!()
    };
    let (key, addresses, version) = (NodeKey([3; 32]), vec!["10.0.0.3:7000".into()], env!("CARGO_PKG_VERSION").into());
    a.request(Request::Admit(Admit { key, name: name("n3"), addresses, secret: ticket.secret, version })).unwrap();
    (0..600).for_each(|_| a.wait(Duration::from_millis(100)));
    assert_eq!(a.withdrawal(), Some(Withdrawal::CutOff));

    // Another service is vacant for a cause that the majority would have too.
    a.request(Request::Stop { service: ServiceName::new("db").unwrap() }).unwrap();
    a.input(Input::Proxy(near, status(Paths { vacant: [web()].into(), ..Paths::default() })));
    assert_eq!(a.sent_table().unwrap().withdrawal, None);
}

#[test]
fn an_ingress_node_withdraws_for_a_broken_port_unless_all_have_one() {
    let ([mut a, mut b], [near, far], _) = two_ingress_nodes("n2");
    let broken = || status(Paths { listener: Some("timed out".into()), ..Paths::default() });
    a.input(Input::Proxy(near, broken()));
    wait(&mut a, &mut b, 6);
    assert_eq!((a.withdrawal(), b.withdrawal()), (Some(Withdrawal::CutOff), None));
    b.input(Input::Proxy(far, broken()));
    wait(&mut a, &mut b, 6);
    assert_eq!((a.sent_table().unwrap().withdrawal, b.withdrawal()), (None, None));
}

#[test]
fn an_update_whose_program_is_slow_to_listen_is_no_problem() {
    let (mut node, ..) = serving("");
    node.open_ingress();
    node.deploy(&format!("{{name: web, tag: v2, {ROUTED}}}")).unwrap();
    node.serve_without(20_000);
    assert!(node.engine.view().instances[0].pending.as_ref().is_some_and(|pending| pending.reason.is_some()));
    assert_eq!(node.codes(), []);
}

#[test]
fn a_first_revision_that_never_listens_is_overdue_once_it_has_failed() {
    let mut node = Node::founder();
    node.open_ingress();
    node.deploy(&format!("{{name: web, tag: v1, {ROUTED}}}")).unwrap();
    node.serve_without(20_000);
    assert!(!node.sent_table().unwrap().services[&web()].is_overdue);
    node.wait(Duration::from_secs(310));
    node.serve_without(20_000);
    assert!(node.sent_table().unwrap().services[&web()].is_overdue);
}

#[test]
fn a_deploy_moves_a_service_only_along_the_paths_that_worked() {
    for has_worked in [true, false] {
        let ([mut a, mut b], [near, _], old) = two_ingress_nodes("n1");
        if !has_worked {
            a.request(Request::SetIngress { node: name("n1"), ports: Some(IngressPorts::default()) }).unwrap();
        }
        a.deploy(&format!("{{name: web, tag: v2, {ROUTED}, drainSeconds: 0, nodes: [{{name: n2}}]}}")).unwrap();
        exchange(&mut a, &mut b);
        b.serve();
        a.input(Input::Proxy(near, missing("n2")));
        wait(&mut a, &mut b, 5);
        assert_eq!(a.stopped().contains(&old), !has_worked);
        a.input(Input::Proxy(near, reaching("n2")));
        wait(&mut a, &mut b, 5);
        assert_eq!(a.stopped().contains(&old), has_worked);
    }
}

#[test]
fn an_update_waits_for_a_second_port_only_if_that_has_worked() {
    let routes = "routes: [{host: a.test, tls: off}, {host: b.test, tls: off, port: admin}], drainSeconds: 0";
    let spec = |tag| format!("{{name: web, tag: {tag}, ports: [{{name: http}}, {{name: admin}}], {routes}}}");
    let mut node = Node::founder();
    let proxy = node.open_ingress();
    node.deploy(&spec("v1")).unwrap();
    let old = node.serve().remove(0);
    node.deploy(&spec("v2")).unwrap();
    node.serve_without(20_001);
    assert_eq!(node.stopped(), []);
    node.input(Input::Proxy(proxy, status(closed(&old, "admin"))));
    node.serve_without(20_001);
    assert_eq!(node.stopped(), [old.run]);
}

#[test]
fn a_health_check_that_passes_at_another_address_makes_no_instance_ready() {
    let mut node = Node::founder();
    node.deploy(&format!("{{name: web, tag: v1, {ROUTED}, health: {{http: {{path: /}}}}}}")).unwrap();
    node.serve_without(20_000);
    assert!(!node.engine.view().instances[0].ready);
    node.serve();
    assert!(node.engine.view().instances[0].ready);
}

#[test]
fn a_node_leaves_its_load_balancer_before_it_drains_and_then_waits_for_remote_requests() {
    let (mut a, mut b) = two_nodes();
    b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    let proxy = a.open_ingress();
    a.deploy(&format!("{{name: web, tag: v1, {ROUTED}, nodes: [{{name: n2}}]}}")).unwrap();
    exchange(&mut a, &mut b);
    b.serve();
    exchange(&mut a, &mut b);
    a.request(Request::DrainNode { node: name("n1") }).unwrap();
    assert_eq!(a.withdrawal(), Some(Withdrawal::Drained));

    a.input(Input::Proxy(proxy, Status { is_balanced: true, ..reaching("n2") }));
    a.input(Input::Request { id: 99, request: Request::End });
    wait(&mut a, &mut b, 5);
    assert_eq!(a.withdrawal(), Some(Withdrawal::Stopping));
    a.input(Input::Proxy(proxy, reaching("n2")));
    assert_eq!(a.withdrawal(), Some(Withdrawal::Closing));
    a.input(Input::Proxy(proxy, Status { unfinished: Some([web()].into()), ..reaching("n2") }));
    wait(&mut a, &mut b, 20);
    let has_ended = |node: &Node| node.effects.iter().any(|effect| matches!(effect, Effect::Reply { id: 99, .. }));
    assert!(!has_ended(&a));
    a.input(Input::Proxy(proxy, Status { unfinished: Some([].into()), ..reaching("n2") }));
    assert!(has_ended(&a));
}
