//! Tests of the proxy's runs.

use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_core::proxy::proxy_instance;
use narun_core::traffic::Status;

use super::drain_tests::{ROUTED, kept, serving};
use crate::effect::Effect;
use crate::input::{HostState, Input, Request};
use crate::tests::{Node, exchange, two_nodes};

fn launches(node: &mut Node) -> Vec<LaunchPlan> {
    node.take(|effect| if let Effect::Launch(plan) = effect { Some(LaunchPlan::clone(plan)) } else { None })
}

/// Whether each instruction to the keeper keeps the proxy's sockets.
fn sockets_kept(node: &mut Node) -> Vec<bool> {
    node.take(|effect| match effect {
        Effect::KeepSockets { services } => Some(services.contains(&proxy_instance().service)),
        _ => None,
    })
}

fn set_ingress(node: &mut Node, address: &str) {
    node.engine.cluster.config.proxy.facts.http = Some(address.parse().unwrap());
    node.engine.dirty.traffic = true;
    node.input(Input::Host(HostState::default()));
}

#[test]
fn a_proxy_runs_only_while_it_is_needed() {
    let mut node = Node::founder();
    node.deploy("{name: plain, tag: v1}").unwrap();
    assert_eq!((node.serve().len(), node.sent_table()), (1, None));

    let (mut node, proxy, instance) = serving("drainSeconds: 0");
    node.request(Request::Delete { service: ServiceName::new("web").unwrap(), keep_data: false }).unwrap();
    assert_eq!(node.stopped(), [instance.run]);
    node.exits(instance.run);
    node.wait(Duration::from_secs(11));
    assert_eq!((node.stopped(), sockets_kept(&mut node).pop()), (vec![proxy.run], Some(false)));
    node.exits(proxy.run);
    assert_eq!(node.serve(), []);
}

#[test]
fn a_crashed_proxy_is_back_within_a_second_and_its_sockets_stay_open() {
    let (mut node, mut proxy, _) = serving("");
    sockets_kept(&mut node);
    for _ in 0..20 {
        node.exits(proxy.run);
        node.wait(Duration::from_millis(500));
        [proxy] = launches(&mut node).try_into().unwrap();
    }
    assert_eq!(sockets_kept(&mut node), [false; 0]);
    assert!(node.engine.facts().host_problems[0].message.starts_with("the proxy keeps exiting"));
    node.input(Input::Proxy(proxy.run, Status::default()));
    assert_eq!(node.engine.facts().host_problems, []);
}

#[test]
fn a_restarted_node_adopts_its_proxy_unless_that_is_stopping() {
    let (node, proxy, instance) = serving("");
    let mut node = Node::start_with(1, None, node.stored, 100_000, vec![kept(&proxy, 1), kept(&instance, 2)]);
    node.input(Input::Proxy(proxy.run, Status::default()));
    assert_eq!((node.serve(), node.stopped(), sockets_kept(&mut node)), (vec![], vec![], vec![true]));
    assert_eq!(node.sent_table().unwrap().services[&instance.instance.service].backends.len(), 1);
    node.input(Input::Proxy(proxy.run, Status { is_stopping: true, ..Status::default() }));
    assert_eq!(launches(&mut node).len(), 1);
}

#[test]
fn a_restarted_node_sends_no_table_before_it_has_heard_its_peers() {
    let (mut a, mut b) = two_nodes();
    a.deploy(&format!("{{name: web, tag: v1, nodes: [{{name: n1}}], {ROUTED}}}")).unwrap();
    exchange(&mut a, &mut b);
    let held = a.serve().iter().map(|plan| kept(plan, 1)).collect();
    let mut a = Node::start_with(1, None, a.stored, 100_000, held);
    a.serve();
    assert_eq!((a.sent_table(), sockets_kept(&mut a)), (None, vec![true]));
    a.wait(Duration::from_secs(20));
    assert!(a.sent_table().is_some());
}

#[test]
fn an_upgraded_node_retires_the_old_proxy_only_once_the_new_one_serves() {
    let (mut node, old, _) = serving("");
    node.engine.cluster.version = "99.0.0".to_owned();
    node.input(Input::Host(HostState::default()));
    let [failed] = launches(&mut node).try_into().unwrap();
    node.input(ProcessEvent::LaunchFailed { run: failed.run, error: "no memory".to_owned() }.into());
    assert_eq!(node.engine.facts().host_problems[0].message, "the proxy cannot start: no memory");

    let [new] = node.serve().try_into().unwrap();
    assert_eq!(node.stopped(), []);
    node.input(Input::Proxy(new.run, Status::default()));
    assert_eq!((node.stopped(), node.engine.facts().host_problems), (vec![old.run], vec![]));
    node.wait(Duration::from_secs(3_600));
    assert_eq!(node.stopped(), [], "the old proxy lives as long as its connections");
}

/// Runs for 15 s, in which launches with a `busy` socket fail. `serving` is the newest run that has started.
fn run_with_busy(node: &mut Node, busy: &[&str], serving: &mut Option<LaunchPlan>) {
    for _ in 0..150 {
        while let Some(plan) = launches(node).pop() {
            let mut held = serving.iter().flat_map(|serving| &serving.sockets);
            assert!(held.all(|socket| plan.sockets.contains(socket)), "the keeper would close a socket in use");
            if let Some(socket) = plan.sockets.iter().find(|socket| busy.contains(&socket.name.as_str())) {
                node.input(ProcessEvent::LaunchFailed { run: plan.run, error: socket.name.clone() }.into());
                assert_eq!(node.stopped(), []);
            } else {
                node.input(Input::Proxy(plan.run, Status::default()));
                assert_eq!(node.stopped(), Vec::from_iter(serving.replace(plan).map(|old| old.run)));
            }
        }
        node.wait(Duration::from_millis(100));
    }
}

#[test]
fn a_busy_ingress_port_is_a_problem_and_closes_no_other_socket() {
    let stories: [&[&[&str]]; 3] = [&[&["http"], &[]], &[&["https"], &[]], &[&["http", "https"], &["http"], &[]]];
    for story in stories {
        let (mut node, mut serving) = (Node::founder(), None);
        node.engine.cluster.config.proxy.facts.https = Some("0.0.0.0:443".parse().unwrap());
        set_ingress(&mut node, "0.0.0.0:80");
        for busy in story {
            run_with_busy(&mut node, busy, &mut serving);
            for name in ["http", "https", "tunnel", "connect"] {
                let is_open = serving.iter().flat_map(|plan| &plan.sockets).any(|socket| socket.name == name);
                assert_eq!(is_open, !busy.contains(&name), "{name} while {busy:?} is busy");
            }
            let problem = node.engine.facts().host_problems.pop().map(|problem| problem.message);
            assert_eq!(problem, busy.first().map(|name| format!("the proxy runs without some of its ports: {name}")));
        }
    }
}

#[test]
fn a_proxy_that_holds_a_port_at_another_address_is_retired_first() {
    let mut node = Node::founder();
    set_ingress(&mut node, "0.0.0.0:80");
    let [old] = node.serve().try_into().unwrap();
    set_ingress(&mut node, "10.0.0.1:80");
    assert_eq!((launches(&mut node).len(), node.stopped()), (1, vec![old.run]));
}
