//! Tests of how a deploy treats an existing service.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{ServiceName, WorkflowName};
use narun_core::refusal::RefusalCode;
use narun_crdt::document::REVISIONS_MAX;
use narun_spec::inherit::Given;
use narun_spec::{Placement, ServiceSpec};

use crate::input::{Deploy, DeployRules, Request};
use crate::requests::Answer;
use crate::tests::{Node, hear_version, two_nodes};

fn deploy(node: &mut Node, fields: &str, must_be_new: bool) -> Answer {
    let text = format!("{{name: web, command: /bin/true, {fields}}}");
    node.request(Request::Deploy(Box::new(Deploy {
        spec: ServiceSpec::parse(&text).unwrap(),
        images: Vec::new(),
        acks: 1,
        acks_timeout: Duration::ZERO,
        dry_run: false,
        first_lines: BTreeMap::new(),
        files: Vec::new(),
        stopped: false,
        rules: DeployRules { given: Some(Given::in_file(&text)), must_be_new, allows_empty_volumes: false },
    })))
}

fn web() -> ServiceName {
    ServiceName::new("web").unwrap()
}

#[test]
fn a_scaled_count_is_kept_until_a_deploy_specifies_another() {
    let mut node = Node::founder();
    let placement = |node: &Node| node.engine.view().services[0].current.spec.placement.clone();
    deploy(&mut node, "tag: v0", false).unwrap();
    node.request(Request::Scale { service: web(), node: None, replicas: 3 }).unwrap();
    // The count outlives the revision that set it.
    for number in 1..=REVISIONS_MAX + 2 {
        deploy(&mut node, &format!("tag: v{number}"), false).unwrap();
        assert_eq!(placement(&node), Placement::Cluster { replicas: 3 }, "{number}");
    }
    deploy(&mut node, "tag: a, replicas: 2", false).unwrap();
    assert_eq!(placement(&node), Placement::Cluster { replicas: 2 });
    deploy(&mut node, "tag: b", false).unwrap();
    assert_eq!(placement(&node), Placement::Cluster { replicas: 1 });
}

#[test]
fn a_creation_is_refused_while_the_name_is_in_use() {
    let mut node = Node::founder();
    deploy(&mut node, "tag: v1", true).unwrap();
    for fields in ["tag: v1", "tag: v2, cronSchedule: '@daily'"] {
        assert_eq!(deploy(&mut node, fields, true).unwrap_err().code, RefusalCode::Conflict);
    }
    assert_eq!(node.engine.view().services[0].history.len(), 1);
    node.request(Request::Delete { service: web(), keep_data: false }).unwrap();
    deploy(&mut node, "tag: v2", true).unwrap();
}

#[test]
fn neither_scaling_nor_a_rollback_stores_an_invalid_specification() {
    let mut node = Node::founder();
    let scale = |node: &mut Node| node.request(Request::Scale { service: web(), node: None, replicas: 2 });
    deploy(&mut node, "tag: v1, singleton: true", false).unwrap();
    assert_eq!(scale(&mut node).unwrap_err().code, RefusalCode::Invalid);
    deploy(&mut node, "tag: v2, replicas: 1", false).unwrap();
    scale(&mut node).unwrap();
    node.request(Request::RollBack { service: web(), revision: Some(1) }).unwrap();
    assert!(node.engine.cluster.services.get(&web()).unwrap().current.spec.singleton);
}

#[test]
fn settings_that_an_older_member_cannot_read_are_refused_in_services_and_steps() {
    let (mut a, b) = two_nodes();
    hear_version(&mut a, &b, "0.12.1");
    let assert_refused = |answer: Answer, what: &str| {
        let message = answer.unwrap_err().message;
        assert!(message.contains(what) && message.contains("earlier version of narun runs on `n2`"), "{message}");
    };
    assert_refused(deploy(&mut a, "tag: v1, description: shop", false), "`description`");
    assert_refused(deploy(&mut a, "tag: v1, health: {http: {port: 80, host: shop}}", false), "`health.http.host`");
    deploy(&mut a, "tag: v1, env: {A: b}, health: {http: {port: 80}}", false).unwrap();

    let mut put = |fields: &str| {
        let (name, text) = (WorkflowName::new("w").unwrap(), format!("{{name: w, steps: [{{run: x, {fields}}}]}}"));
        a.request(Request::PutWorkflow {
            name,
            text,
            by: String::new(),
            images: Vec::new(),
            is_paused: None,
            imported: None,
        })
    };
    assert_refused(put("umask: '027'"), "`umask`");
    assert_refused(put("env: [A=b]"), "`NAME=value`");
    put("description: builds, env: {A: b}").unwrap();

    for schedule in ["0 0 12 ? * 2 *", "cron(0 12 ? * 2 *)"] {
        assert_refused(deploy(&mut a, &format!("tag: v1, cronSchedule: '{schedule}'"), false), "Quartz and AWS");
        let text = format!("{{name: w, on: {{cron: '{schedule}'}}, steps: [{{run: x}}]}}");
        let name = WorkflowName::new("w").unwrap();
        let put =
            Request::PutWorkflow { name, text, by: String::new(), images: Vec::new(), is_paused: None, imported: None };
        assert_refused(a.request(put), "Quartz and AWS");
    }
}
