//! Tests of readiness and draining, with a node whose proxy is played by the test.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::confinement::Enforced;
use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::{Ended, Kept, LaunchPlan, ProcessEvent};
use narun_core::reason::Reason;
use narun_core::time::Wall;
use narun_core::traffic::{Status, Table};

use crate::effect::{Effect, ProxyControl};
use crate::input::{Input, Request};
use crate::tests::{BINARY, Node, exchange, two_nodes};

pub(super) const ROUTED: &str = "ports: [{name: http}], routes: [{host: a.test, tls: off}]";

const STEP: Duration = Duration::from_millis(100);

impl Node {
    /// Runs for 1.5 s, which makes instances ready. Launches get ports and probes succeed. Stops and effects on the
    /// proxy stay queued. Returns the launches.
    pub(crate) fn serve(&mut self) -> Vec<LaunchPlan> {
        self.serve_with(None)
    }

    /// Like `serve`, with this result for every probe.
    pub(super) fn serve_with(&mut self, error: Option<&str>) -> Vec<LaunchPlan> {
        let mut launched: Vec<LaunchPlan> = Vec::new();
        for _ in 0..15 {
            self.obey_keeping(|effect| !matches!(effect, Effect::MakeExecutable(_) | Effect::Check(_)));
            let plans = self.take(|effect| if let Effect::Launch(plan) = effect { Some(plan.clone()) } else { None });
            for mut plan in plans {
                let pid = 100 + launched.len() as u32;
                for (port, number) in plan.ports.iter_mut().zip(20_000..) {
                    port.port = port.wanted.or(Some(number));
                }
                let (run, at, ports) = (plan.run, self.now.wall, plan.ports.clone());
                self.input(ProcessEvent::Launched { run, pid, at, enforced: Enforced::default(), ports }.into());
                launched.push(*plan);
            }
            for run in self.take(|effect| if let Effect::Probe(probe) = effect { Some(probe.name) } else { None }) {
                self.input(ProcessEvent::Checked { run, error: error.map(str::to_owned) }.into());
            }
            self.wait(STEP);
        }
        launched
    }

    /// Removes and returns the runs that were signalled or killed.
    pub(super) fn stopped(&mut self) -> Vec<RunId> {
        self.take(|effect| match effect {
            Effect::Signal { run, .. } | Effect::Kill { run } => Some(*run),
            _ => None,
        })
    }

    /// Removes the tables that were sent, and returns the newest.
    pub(super) fn sent_table(&mut self) -> Option<Table> {
        let mut tables = self.take(|effect| match effect {
            Effect::Proxy(ProxyControl::Table(table)) => Some(Table::clone(table)),
            _ => None,
        });
        tables.pop()
    }

    pub(super) fn exits(&mut self, run: RunId) {
        self.input(ProcessEvent::Exited { run, ended: Ended::default() }.into());
    }

    fn draining(&mut self) -> Vec<RunId> {
        let backends = self.sent_table().into_iter().flat_map(|table| table.services).flat_map(|(_, it)| it.backends);
        backends.filter(|backend| backend.is_draining).map(|backend| backend.run).collect()
    }

    fn reports_drained(&mut self, proxy: &LaunchPlan, plan: &LaunchPlan) {
        let drained = [(plan.instance.clone(), plan.run)].into();
        self.input(Input::Proxy(proxy.run, Status { drained, ..Status::default() }));
    }

    fn is_ready(&self) -> bool {
        self.engine.view().instances.iter().any(|one| one.ready)
    }
}

pub(super) fn kept(plan: &LaunchPlan, started_at: u64) -> Kept {
    let (plan, started_at, enforced) = (plan.clone(), Wall(started_at), Enforced::default());
    Kept { plan, pid: 100, started_at, ended: None, enforced, report: None, is_starting: false }
}

fn web() -> ServiceName {
    ServiceName::new("web").unwrap()
}

fn spec(tag: &str, more: &str) -> String {
    format!("{{name: web, tag: {tag}, {ROUTED}, {more}}}")
}

/// A node with one ready instance. Returns the launches of the proxy and of the instance.
pub(super) fn serving(more: &str) -> (Node, LaunchPlan, LaunchPlan) {
    let mut node = Node::founder();
    node.deploy(&spec("v1", more)).unwrap();
    let [proxy, instance] = node.serve().try_into().unwrap();
    assert!(proxy.is_proxy() && node.is_ready());
    node.input(Input::Proxy(proxy.run, Status::default()));
    (node, proxy, instance)
}

#[test]
fn every_planned_stop_waits_for_open_requests() {
    let stops: [fn(&mut Node, &LaunchPlan); 6] = [
        |node, _| drop(node.deploy(&spec("v2", "holdSeconds: 60, order: stop-first")).unwrap()),
        |node, _| drop(node.deploy("{name: web, tag: v2}").unwrap()),
        |node, _| drop(node.request(Request::Restart { service: web() }).unwrap()),
        |node, plan| drop(node.request(Request::RestartInstance(plan.instance.clone())).unwrap()),
        |node, _| drop(node.request(Request::Stop { service: web() }).unwrap()),
        |node, _| drop(node.request(Request::Delete { service: web(), keep_data: false }).unwrap()),
    ];
    for stop in stops {
        let (mut node, proxy, instance) = serving("holdSeconds: 60, order: stop-first");
        stop(&mut node, &instance);
        node.serve();
        node.wait(Duration::from_secs(20));
        assert_eq!((node.draining(), node.stopped(), node.is_ready()), (vec![instance.run], vec![], false));
        node.reports_drained(&proxy, &instance);
        assert_eq!(node.stopped(), [instance.run]);
    }
}

#[test]
fn a_drain_ends_after_drain_seconds_or_with_the_proxy() {
    let (mut node, _, instance) = serving("drainSeconds: 5");
    node.request(Request::Stop { service: web() }).unwrap();
    node.wait(Duration::from_millis(4_900));
    assert_eq!(node.stopped(), []);
    node.wait(STEP);
    assert_eq!(node.stopped(), [instance.run]);

    let (mut node, proxy, instance) = serving("");
    node.request(Request::Stop { service: web() }).unwrap();
    node.exits(proxy.run);
    assert_eq!(node.stopped(), [instance.run]);
}

#[test]
fn the_only_instance_drains_for_half_of_hold_seconds_and_reports_the_drain() {
    let (mut node, _, instance) = serving("");
    let reason = |node: &Node| node.engine.view().instances.iter().find_map(|one| one.error.clone());
    node.request(Request::RestartInstance(instance.instance.clone())).unwrap();
    node.wait(Duration::from_millis(4_900));
    assert_eq!((node.stopped(), reason(&node)), (vec![], Some(Reason::Draining.to_string())));
    assert!(node.engine.view().problems.iter().all(|problem| !problem.subject.starts_with("web-0")));
    node.wait(STEP);
    assert_eq!((node.stopped(), reason(&node)), (vec![instance.run], None));
}

#[test]
fn a_drain_is_not_shortened_unless_requests_wait_for_it() {
    let keeps_draining = |node: &mut Node, instance: &LaunchPlan| {
        node.wait(Duration::from_secs(6));
        assert_eq!((node.draining(), node.stopped()), (vec![instance.run], vec![]));
    };
    let (mut node, _, instance) = serving("");
    node.request(Request::Stop { service: web() }).unwrap();
    keeps_draining(&mut node, &instance);

    for placement in ["replicas: 2", "nodes: [{name: n1, replicas: 2}]"] {
        let (mut a, mut b) = two_nodes();
        b.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        a.deploy(&spec("v1", placement)).unwrap();
        let mut launched = Vec::new();
        for _ in 0..3 {
            exchange(&mut a, &mut b);
            launched.extend(a.serve());
            b.serve();
        }
        exchange(&mut a, &mut b);
        assert_eq!(a.engine.view().instances.iter().filter(|one| one.ready).count(), 2, "{placement}");
        let instance = launched.iter().find(|plan| !plan.is_proxy()).unwrap();
        a.request(Request::RestartInstance(instance.instance.clone())).unwrap();
        keeps_draining(&mut a, instance);
    }
}

#[test]
fn a_service_without_traffic_is_stopped_at_once() {
    let (mut node, ..) = serving("");
    node.deploy("{name: plain, tag: v1, ports: [{name: http}]}").unwrap();
    let plain = node.serve().remove(0);
    node.request(Request::Stop { service: plain.instance.service }).unwrap();
    assert_eq!(node.stopped(), [plain.run]);
}

#[test]
fn a_routed_program_is_ready_once_it_listens_however_long_that_takes() {
    let mut node = Node::founder();
    node.deploy(&spec("v1", "")).unwrap();
    for _ in 0..40 {
        node.serve_with(Some("connection refused"));
    }
    assert_eq!((node.is_ready(), node.stopped()), (false, vec![]));
    node.serve();
    assert!(node.is_ready());
    node.wait(Duration::from_secs(60));
    assert!(!node.effects.iter().any(|effect| matches!(effect, Effect::Probe(_))), "a ready program is not probed");
}

#[test]
fn a_restarted_node_drains_the_run_that_was_being_replaced() {
    // The old run is kept for clients that know its address, and then drains.
    for waited in [Duration::ZERO, Duration::from_secs(3)] {
        let (mut node, proxy, old) = serving("order: start-first");
        node.deploy(&spec("v2", "order: start-first")).unwrap();
        let new = node.serve().remove(0);
        node.wait(waited);
        assert_eq!((node.draining(), node.stopped()), (vec![old.run], vec![]));

        let held = vec![kept(&proxy, 1), kept(&old, 2), kept(&new, 3)];
        let mut node = Node::start_with(1, None, node.stored.clone(), 100_000, held);
        node.serve();
        assert_eq!((node.draining(), node.stopped()), (vec![old.run], vec![]));
        node.reports_drained(&proxy, &old);
        assert_eq!(node.stopped(), [old.run]);
    }
}

#[test]
fn a_shutdown_waits_for_open_requests_and_signals_nothing_meanwhile() {
    let (mut node, proxy, instance) = serving("");
    let is_answered = |node: &Node| node.effects.iter().any(|effect| matches!(effect, Effect::Reply { id: 99, .. }));
    node.input(Input::Request { id: 99, request: Request::End });
    node.wait(Duration::from_secs(20));
    assert_eq!((node.draining(), is_answered(&node)), (vec![instance.run], false));
    node.reports_drained(&proxy, &instance);
    assert_eq!((node.stopped(), is_answered(&node)), (vec![], true));
}
