//! Tests of `preDeploy` on a node with its own ledger.

use narun_core::plan::ProcessEvent;

use super::*;
use crate::input::{Input, Request as UserRequest};
use crate::solo_cluster::{SoloCluster, name};
use crate::tests::{exchange, two_nodes};

const WEB: &str = "{name: web, tag: v1, args: [a], preDeploy: [./app, migrate]}";

impl PreDeploys {
    /// Records that the command of a revision has succeeded, for a node without a ledger.
    pub(crate) fn pretend_done(&mut self, rev: &Rev) {
        let (request, state) = (request(rev), State::Done);
        let done = TrackedPreDeploy { request, state, missing: None, question: None, due: None };
        self.known.insert(rev.spec.name.clone(), done);
    }
}

/// The commands and programs started since the last call.
fn started(cluster: &mut SoloCluster) -> Vec<(Vec<String>, narun_core::ids::RunId)> {
    cluster.launched.drain(..).map(|plan| (plan.instead, plan.run)).collect()
}

#[test]
fn a_command_runs_once_before_anything_of_its_revision() {
    let mut cluster = SoloCluster::with(WEB);
    cluster.wait(Duration::from_secs(3));
    let first = started(&mut cluster);
    let [(command, run)] = &first[..] else { panic!("{first:?}") };
    assert_eq!(command[..], ["./app", "migrate"]);
    cluster.end(*run, 0);
    cluster.wait(Duration::from_secs(3));
    let next = started(&mut cluster);
    assert!(matches!(&next[..], [(instead, _)] if instead.is_empty()), "{next:?}");

    // A restart replaces the instance and runs no command.
    let service = ServiceName::new("web").unwrap();
    cluster.node.request(crate::input::Request::Restart { service }).unwrap();
    cluster.wait(Duration::from_secs(3));
    assert!(started(&mut cluster).iter().all(|(instead, _)| instead.is_empty()));

    // A failed command is reported, replaces nothing, and runs again with the next deploy.
    let second = WEB.replace("[a]", "[b]");
    for _ in 0..2 {
        cluster.node.deploy(&second).unwrap();
        cluster.wait(Duration::from_secs(3));
        let again = started(&mut cluster);
        let [(command, run)] = &again[..] else { panic!("{again:?}") };
        assert_eq!(command.len(), 2);
        cluster.end(*run, 3);
        cluster.wait(Duration::from_secs(10));
        assert!(started(&mut cluster).is_empty());
        let pending = cluster.node.engine.view().instances[0].pending.clone().unwrap();
        assert!(pending.cannot_start && pending.reason.unwrap().contains("exited with code 3"));
    }
}

#[test]
fn a_failure_is_known_from_reports_alone() {
    let has_failed = |cluster: &mut SoloCluster| {
        // A node without an instance of the service never polls the ledger.
        let engine = &mut cluster.node.engine;
        let polled = std::mem::take(&mut engine.cluster.pre_deploys);
        let has_failed = engine
            .cluster
            .has_pre_deploy_failed(engine.cluster.services.get(&ServiceName::new("web").unwrap()).unwrap());
        engine.cluster.pre_deploys = polled;
        has_failed
    };
    let mut cluster = SoloCluster::with(WEB);
    cluster.wait(Duration::from_secs(3));
    assert!(!has_failed(&mut cluster));
    let run = started(&mut cluster)[0].1;
    cluster.end(run, 3);
    cluster.wait(Duration::from_secs(3));
    assert!(has_failed(&mut cluster));
}

/// The programs and commands started within a few seconds. Start checks succeed, and stopped programs exit.
fn settled(cluster: &mut SoloCluster) -> Vec<(Vec<String>, narun_core::ids::RunId)> {
    for _ in 0..8 {
        cluster.wait(Duration::from_millis(500));
        for run in cluster.node.take(|effect| if let Effect::Check(plan) = effect { Some(plan.run) } else { None }) {
            cluster.node.input(Input::Process(ProcessEvent::Checked { run, error: None }));
        }
        for (run, _) in std::mem::take(&mut cluster.signals) {
            cluster.end(run, 0);
        }
    }
    started(cluster)
}

/// Lets every command succeed until none is left. Returns the last word of each.
fn commands(cluster: &mut SoloCluster) -> Vec<String> {
    let mut all = Vec::new();
    while let Some((command, run)) = settled(cluster).into_iter().find(|(command, _)| !command.is_empty()) {
        all.extend(command.last().cloned());
        cluster.end(run, 0);
    }
    all
}

fn version(tag: &str) -> String {
    format!("{{name: web, tag: {tag}, preDeploy: [migrate, {tag}]}}")
}

/// Queues the request of a node on which this revision is current.
fn request_run(cluster: &mut SoloCluster, request: Request) {
    let (cron_job, at) = (CronKey { is_workflow: false, name: name("web"), node: None }, cluster.node.now.wall);
    cluster.apply(Command::RequestRun { cron_job, request, at });
}

fn current_request(cluster: &SoloCluster) -> Request {
    request(&cluster.node.engine.cluster.services.get(&name("web")).unwrap().current)
}

#[test]
fn the_request_of_a_deploy_that_lost_runs_nothing_until_it_is_deployed_again() {
    let mut cluster = SoloCluster::with(&version("v1"));
    assert_eq!(commands(&mut cluster), ["v1"]);
    cluster.node.deploy(&version("loser")).unwrap();
    let lost = current_request(&cluster);
    request_run(&mut cluster, lost);
    cluster.node.deploy(&version("winner")).unwrap();
    assert_eq!(commands(&mut cluster), ["winner"]);
    cluster.node.deploy(&version("loser")).unwrap();
    assert_eq!(commands(&mut cluster), ["loser"]);
}

#[test]
fn a_restart_while_the_command_runs_does_not_repeat_it() {
    let mut cluster = SoloCluster::with(&version("v1"));
    let run = settled(&mut cluster)[0].1;
    cluster.node.request(UserRequest::Restart { service: name("web") }).unwrap();
    // Another node has not seen the first run.
    let again = current_request(&cluster);
    request_run(&mut cluster, again);
    cluster.end(run, 0);
    assert_eq!(commands(&mut cluster), [""; 0]);
    assert!(cluster.node.engine.view().instances[0].ready);
}

#[test]
fn a_hanging_command_delays_a_deploy_until_the_service_is_stopped_or_deleted() {
    let service = || name("web");
    for removal in
        [UserRequest::Stop { service: service() }, UserRequest::Delete { service: service(), keep_data: false }]
    {
        let mut cluster = SoloCluster::with(&version("hangs"));
        settled(&mut cluster);
        cluster.node.deploy(&version("v2")).unwrap();
        assert_eq!(commands(&mut cluster), [""; 0]);
        assert_eq!(cluster.node.engine.view().instances[0].error, Some(Reason::PreDeployBehind.to_string()));
        cluster.node.request(removal).unwrap();
        cluster.node.deploy(&version("v2")).unwrap();
        assert_eq!(commands(&mut cluster), ["v2"]);
    }
}

#[test]
fn a_running_command_is_not_taken_for_the_first_instance() {
    let mut cluster = SoloCluster::with(&version("v1"));
    assert_eq!(settled(&mut cluster).len(), 1);
    let first = narun_core::ids::InstanceId { service: name("web"), index: 0 };
    assert_eq!(cluster.node.engine.cluster.runs.running_attempt(&first), None);
}

#[test]
fn restarts_and_rollbacks_need_no_ledger() {
    let mut cluster = SoloCluster::with(&version("v1"));
    assert_eq!(commands(&mut cluster), ["v1"]);
    cluster.node.deploy(&version("v2")).unwrap();
    assert_eq!(commands(&mut cluster), ["v2"]);
    // The ledger's history is limited, so it cannot be the only record.
    cluster.is_dark = true;
    let service = name("web");
    for request in
        [UserRequest::Restart { service: service.clone() }, UserRequest::RollBack { service, revision: None }]
    {
        cluster.node.request(request).unwrap();
        let next = settled(&mut cluster);
        assert!(matches!(&next[..], [(command, _)] if command.is_empty()), "{next:?}");
    }
}

#[test]
fn a_failed_command_runs_again_if_it_is_deployed_after_a_rollback() {
    let mut cluster = SoloCluster::with(&version("v1"));
    assert_eq!(commands(&mut cluster), ["v1"]);
    cluster.node.deploy(&version("v2")).unwrap();
    let run = settled(&mut cluster)[0].1;
    cluster.end(run, 1);
    assert_eq!(commands(&mut cluster), [""; 0]);
    cluster.node.request(UserRequest::RollBack { service: name("web"), revision: None }).unwrap();
    assert_eq!(commands(&mut cluster), [""; 0]);
    cluster.node.deploy(&version("v2")).unwrap();
    assert_eq!(commands(&mut cluster), ["v2"]);
}

#[test]
fn a_failed_command_runs_again_in_a_rollback_to_its_revision() {
    let mut cluster = SoloCluster::with(&version("v1"));
    let run = settled(&mut cluster)[0].1;
    cluster.end(run, 1);
    assert_eq!(commands(&mut cluster), [""; 0]);
    cluster.node.deploy(&version("v2")).unwrap();
    assert_eq!(commands(&mut cluster), ["v2"]);
    cluster.node.request(UserRequest::RollBack { service: name("web"), revision: Some(1) }).unwrap();
    let run = settled(&mut cluster)[0].1;
    cluster.end(run, 1);
    assert_eq!(commands(&mut cluster), [""; 0]);
    cluster.node.request(UserRequest::RollBack { service: name("web"), revision: Some(1) }).unwrap();
    assert_eq!(commands(&mut cluster), ["v1"]);
}

#[test]
fn a_rollback_runs_the_command_of_a_revision_that_only_shares_its_number_with_a_healthy_one() {
    let version = |tag: &str| format!("{{name: web, tag: {tag}, nodes: [{{name: n1}}], preDeploy: [migrate, {tag}]}}");
    let (here, mut cut_off) = two_nodes();
    cut_off.deploy(&version("unmigrated")).unwrap();
    cut_off.deploy(&version("latest")).unwrap();
    let mut cluster = SoloCluster::new(here);
    cluster.node.deploy(&version("healthy")).unwrap();
    assert_eq!(commands(&mut cluster), ["healthy"]);

    exchange(&mut cluster.node, &mut cut_off);
    cluster.node.request(UserRequest::RollBack { service: name("web"), revision: Some(1) }).unwrap();
    assert_eq!(commands(&mut cluster), ["unmigrated"]);
}

#[test]
fn a_node_without_a_keeper_does_not_spin_on_its_polling_deadline() {
    let mut cluster = SoloCluster::with(&version("v1"));
    settled(&mut cluster);
    cluster.node.input(Input::Process(ProcessEvent::KeeperLost));
    cluster.node.jump(ANSWERED_WITHIN);
    assert_eq!(cluster.node.engine.cluster.pre_deploys.next_deadline(), None);
}
