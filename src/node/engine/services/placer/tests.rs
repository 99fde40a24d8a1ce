//! Placement across services, with two engines. Each node has 8192 MiB.

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::NodeName;
use narun_core::image::Image;
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_core::platform::Platform;
use narun_core::refusal::RefusalCode;
use narun_spec::ServiceSpec;

use super::*;
use crate::effect::{Effect, Response};
use crate::input::{Deploy, FilesEvent, Input, Request};
use crate::services::placement::score;
use crate::services::rebalance::Rebalanced;
use crate::tests::{BINARY, Node, exchange, two_nodes};
use crate::view::ProblemCode;

const STEP: Duration = Duration::from_millis(100);

struct Pair(Node, Node);

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).unwrap()
}

fn deploy(yaml: &str, dry_run: bool) -> Request {
    let spec = ServiceSpec::parse(yaml).unwrap();
    let image = Image {
        platform: Platform::new("linux", "amd64"),
        hash: BINARY,
        size: 100,
        file_name: "app".into(),
        release: None,
        container: None,
    };
    Request::Deploy(Box::new(Deploy {
        images: spec.command.is_none().then_some(image).into_iter().collect(),
        spec,
        acks: 1,
        acks_timeout: Duration::from_secs(1),
        dry_run,
        first_lines: BTreeMap::new(),
        files: vec![],
        stopped: false,
        rules: Default::default(),
    }))
}

/// Responds that the node has all host programs.
fn find_programs(node: &mut Node) {
    for programs in node.take(|effect| if let Effect::LookFor(all) = effect { Some(all.clone()) } else { None }) {
        node.input(Input::Files(FilesEvent::Programs(programs.into_iter().map(|path| (path, true)).collect())));
    }
}

impl Pair {
    fn new() -> Self {
        let (mut a, mut b) = two_nodes();
        for node in [&mut a, &mut b] {
            node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        }
        exchange(&mut a, &mut b);
        Self(a, b)
    }

    /// Two nodes, of which only the first has instances of these services.
    fn lopsided(specs: &[&str]) -> Self {
        let (mut pair, node) = (Self::new(), NodeName::new("n2").unwrap());
        pair.0.request(Request::DrainNode { node: node.clone() }).unwrap();
        for spec in specs {
            pair.0.deploy(spec).unwrap();
        }
        pair.run(Duration::from_secs(2));
        pair.0.request(Request::UncordonNode { node }).unwrap();
        assert_eq!(pair.run(Duration::from_secs(2)), [], "a node that returns takes nothing");
        pair
    }

    /// Runs both nodes, and returns their launches.
    fn run(&mut self, span: Duration) -> Vec<LaunchPlan> {
        let mut launched = Vec::new();
        for _ in 0..span.as_millis() / STEP.as_millis() {
            exchange(&mut self.0, &mut self.1);
            for node in [&mut self.0, &mut self.1] {
                launched.extend(node.obey_keeping(|effect| matches!(effect, Effect::LookFor(_))));
                node.wait(STEP);
            }
        }
        exchange(&mut self.0, &mut self.1);
        launched
    }

    /// How many processes each node has, on which both nodes agree.
    fn counts(&self) -> [usize; 2] {
        let (one, other) = (self.0.engine.view(), self.1.engine.view());
        assert_eq!(self.0.engine.cluster.assignments, self.1.engine.cluster.assignments);
        assert_eq!((one.overlooked, other.overlooked), (0, 0));
        ["n1", "n2"].map(|node| one.instances.iter().filter(|it| it.node.as_str() == node && it.pid.is_some()).count())
    }

    fn rebalance(&mut self, dry_run: bool) -> Vec<Rebalanced> {
        let services = self.0.engine.cluster.services.iter().map(|service| service.name.clone()).collect();
        match self.0.request(Request::Rebalance { services, dry_run }) {
            Ok(Response::Rebalanced(results)) => results,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn the_first_node_to_find_a_host_program_does_not_take_all_replicas() {
    let mut pair = Pair::new();
    pair.0.request(deploy("{name: web, tag: v1, command: /opt/web, replicas: 4}", false)).unwrap();
    find_programs(&mut pair.0);
    pair.run(Duration::from_secs(1));
    assert_eq!(pair.counts(), [2, 0]);
    find_programs(&mut pair.1);
    pair.run(Duration::from_secs(1));
    assert_eq!(pair.counts(), [2, 2]);
}

#[test]
fn a_node_that_never_reports_on_a_host_program_delays_placement_only_briefly() {
    let mut pair = Pair::new();
    pair.0.request(deploy("{name: web, tag: v1, command: /opt/web, replicas: 4}", false)).unwrap();
    find_programs(&mut pair.0);
    pair.run(PROGRAM_REPORTED_WITHIN + Duration::from_secs(1));
    assert_eq!(pair.counts(), [4, 0]);
}

#[test]
fn services_that_are_deployed_in_one_turn_share_the_nodes() {
    for memory in [0, 100] {
        let mut pair = Pair::new();
        let request = |id: u64| Input::Request {
            id: 100 + id,
            request: deploy(&format!("{{name: s{id}, tag: v1, memoryMB: {memory}}}"), false),
        };
        pair.0.inputs((0..10).map(request).collect());
        assert_eq!(pair.run(Duration::from_secs(2)).len(), 10);
        assert_eq!(pair.counts(), [5, 5], "memoryMB: {memory}");
    }
}

#[test]
fn new_instances_go_to_the_node_with_the_most_unreserved_memory() {
    let mut pair = Pair::new();
    pair.0.deploy("{name: db, tag: v1, memoryMB: 6000, nodes: [{name: n1}]}").unwrap();
    for service in 0..4 {
        pair.0.deploy(&format!("{{name: s{service}, tag: v1, memoryMB: 1000}}")).unwrap();
    }
    pair.run(Duration::from_secs(2));
    assert_eq!(pair.counts(), [1, 4]);
    pair.0.deploy("{name: web, tag: v1, memoryMB: 100, replicas: 2}").unwrap();
    pair.run(Duration::from_secs(2));
    assert_eq!(pair.counts(), [2, 5], "the spread comes first");
}

#[test]
fn a_service_that_fits_nowhere_runs_and_has_a_problem() {
    let (mut node, spec) = (Node::founder(), "{name: big, tag: v1, memoryMB: 6000}");
    node.deploy("{name: db, tag: v1, memoryMB: 4000}").unwrap();
    node.obey();
    node.wait(STEP);
    let expected = "`memoryMB: 6000` fits on no node: it needs 6000 MiB on `n1`, which has 4192 MiB unreserved";
    node.input(Input::Request { id: 99, request: deploy(spec, true) });
    node.obey_keeping(|effect| matches!(effect, Effect::Reply { .. }));
    let notes = node.take(|effect| match effect {
        Effect::Reply { response: Ok(Response::Checked { notes, .. }), .. } => Some(notes.join("\n")),
        _ => None,
    });
    assert!(notes[0].starts_with(expected), "{notes:?}");
    node.deploy(spec).unwrap();
    assert_eq!(node.obey().len(), 1);
    let problems = |node: &Node| {
        let view = node.engine.view();
        let own = view.problems.iter().filter(|problem| problem.code == ProblemCode::NotEnoughMemory);
        own.map(|problem| format!("{}: {}", problem.subject, problem.message)).collect::<Vec<_>>()
    };
    assert_eq!(problems(&node), [format!("big: {expected}")]);
    node.request(Request::Stop { service: name("db") }).unwrap();
    assert_eq!(problems(&node), [""; 0]);
}

#[test]
fn a_restart_spreads_the_instances_again() {
    let mut pair = Pair::lopsided(&["{name: web, tag: v1, replicas: 4}", "{name: one, tag: v1}"]);
    for service in ["web", "one"] {
        pair.0.request(Request::Restart { service: name(service) }).unwrap();
    }
    assert_eq!(pair.run(Duration::from_secs(8)).len(), 5, "each instance starts once");
    assert_eq!(pair.counts(), [3, 2]);
}

#[test]
fn a_rebalance_moves_only_what_must_move_and_never_volumes() {
    let db = "{name: db, tag: v1, replicas: 2, volumes: [{name: data, path: data}]}";
    let mut pair = Pair::lopsided(&["{name: web, tag: v1, replicas: 4}", db]);
    let planned = pair.rebalance(true);
    assert_eq!((planned[0].bound.is_some(), planned[1].moves.len(), planned[1].revision), (true, 2, None));
    assert_eq!(pair.run(Duration::from_secs(1)), []);
    let done = pair.rebalance(false);
    assert_eq!((&done[1].moves, done[1].revision), (&planned[1].moves, Some(2)));
    assert!(pair.rebalance(false).iter().all(|again| again.revision.is_none()));
    assert_eq!(pair.run(Duration::from_millis(500)).len(), 2);
    // A revision during the move does not disturb it.
    pair.0.request(Request::Scale { service: name("web"), node: None, replicas: 5 }).unwrap();
    assert_eq!(pair.run(STEP * 2).len(), 1);
    assert_eq!(pair.counts(), [6, 3], "the old instances run until the new ones are ready");
    assert_eq!(pair.run(Duration::from_secs(2)), []);
    assert_eq!(pair.counts(), [4, 3]);
}

#[test]
fn a_move_is_abandoned_if_the_new_instance_fails() {
    let mut pair = Pair::lopsided(&["{name: web, tag: v1, replicas: 2}"]);
    let before = pair.0.engine.view().instances.iter().map(|one| one.run).collect::<Vec<_>>();
    pair.rebalance(false);
    exchange(&mut pair.0, &mut pair.1);
    pair.1.obey_keeping(|effect| matches!(effect, Effect::Launch(_)));
    let [run] = pair.1.take(|effect| if let Effect::Launch(plan) = effect { Some(plan.run) } else { None })[..] else {
        panic!("one instance moves")
    };
    pair.1.input(Input::Process(ProcessEvent::LaunchFailed { run, error: "no such user".into() }));
    assert_eq!(pair.run(Duration::from_secs(5)), []);
    assert_eq!(pair.counts(), [2, 0]);
    assert_eq!(pair.0.engine.view().instances.iter().map(|one| one.run).collect::<Vec<_>>(), before);
}

/// Makes a node report a version, as if it had been started with it.
fn report_version(node: &mut Node, version: &str) {
    node.engine.cluster.version = version.to_owned();
    node.engine.dirty.cluster = true;
    node.input(Input::Tick);
}

#[test]
fn the_old_rule_holds_while_an_older_member_exists_and_the_switch_moves_nothing() {
    let mut pair = Pair::new();
    report_version(&mut pair.1, "0.12.1");
    pair.run(STEP);
    let (a, nodes) = (&mut pair.0, [NodeKey([1; 32]), NodeKey([2; 32])]);
    a.deploy("{name: db, tag: v1, memoryMB: 8000, nodes: [{name: n2}]}").unwrap();
    for service in (0..8).map(|number| name(&format!("s{number}"))) {
        a.deploy(&format!("{{name: {service}, tag: v1, memoryMB: 500}}")).unwrap();
        assert_eq!(a.engine.cluster.services.get(&service).unwrap().current.revision.places, None);
        let by_score = nodes.into_iter().max_by_key(|node| score(&service, 0, node));
        assert_eq!(a.engine.cluster.assignments[&service][0].node, by_score);
    }
    let refused = a.request(Request::Rebalance { services: [name("s0")].into(), dry_run: true }).unwrap_err();
    assert!(refused.code == RefusalCode::Unavailable && refused.message.contains("`n2`"), "{refused:?}");
    assert_eq!(a.deploy("{name: web, tag: v1, spread: zone}").unwrap_err().code, RefusalCode::Unavailable);
    assert_eq!(pair.run(Duration::from_secs(2)).len(), 9);
    let before = (pair.counts(), pair.0.engine.view().instances.clone());
    assert!(before.0[1] > 1, "the new rule would have avoided the full node");

    report_version(&mut pair.1, env!("CARGO_PKG_VERSION"));
    assert_eq!(pair.run(Duration::from_secs(3)), []);
    assert_eq!((pair.counts(), pair.0.engine.view().instances.clone()), before);
    pair.rebalance(false);
    pair.run(Duration::from_secs(3));
    assert_eq!(pair.counts(), [8, 1]);
}
