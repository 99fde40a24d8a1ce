//! The specifications, options and values of the NATS-based narun.

use std::fs;

use serde_json::{Value, json};

use super::{curl, is_ready};
use crate::cluster::{Cluster, eventually, narun};
use crate::rights::{client, words};

#[test]
fn both_uses_of_command_run() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let tool = cluster.file("backup-tool", fs::read("/bin/echo").unwrap());
    let script = cluster.file("script.sh", "./backup-tool script got \"$@\"");
    for (name, fields, expected) in [
        ("own", "command: backup-tool, args: [hello]".to_owned(), "hello"),
        ("script", format!("command: /bin/sh, args: [{script}, --all]"), "script got --all"),
        ("by-name", format!("command: sh, args: [{script}]"), "script got"),
    ] {
        let spec = cluster.file("spec.yaml", format!("{{name: {name}, tag: v1, restart: never, {fields}}}"));
        node.ok(&["deploy", "-config", &spec, &tool, "--wait"]);
        eventually(expected, || node.messages(&["--app", name]).contains(&expected.to_owned()).then_some(()));
    }
}

#[test]
fn the_api_rewrites_command_as_the_cli_does() {
    if !is_ready("command by the API", &["curl"]) {
        return;
    }
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let node = &cluster[0];
    let bearer = format!("Authorization: Bearer {}", client(node, &url, "--for me --role admin").token);
    let tool = cluster.file("backup-tool", fs::read("/bin/echo").unwrap());
    let uploaded = node.json(&["deploy", "--name", "upload", "--tag", "v1", "--cron-schedule", "@yearly", &tool]);
    for (name, fields, expected) in [
        ("own", "command: backup-tool, args: [hello]", "hello"),
        ("script", "command: sh, args: [-c, ./backup-tool from a script]", "from a script"),
    ] {
        let spec = format!("{{name: {name}, tag: v1, restart: never, {fields}}}");
        let request = json!({ "spec": spec, "images": uploaded["images"] }).to_string();
        let (status, body) = curl(&format!("{url}/v1/services"), &["-H", &bearer, "-d", &request]);
        assert_eq!(status, 200, "{body}");
        eventually(expected, || node.messages(&["--app", name]).contains(&expected.to_owned()).then_some(()));
        assert_eq!(node.json(&["deploy", "--config", &cluster.file("spec.yaml", spec), &tool])["changed"], false);
    }
}

#[test]
fn options_beside_a_file_are_ignored_with_a_note() {
    let cluster = Cluster::start(1);
    let spec = cluster.file("spec.yaml", "name: web\ntag: v1\n");
    let done = cluster[0].run(&["deploy", "-config", &spec, "-name", "other", "-replicas", "3", &cluster.sleeper()]);
    assert!(done.stderr.contains("ignores `--name`, `--replicas`"), "{done:?}");
    assert!(done.done().contains("service `web` deployed"));
    cluster[0].running("web", 1);
}

#[test]
fn a_failed_run_has_its_exit_code_its_error_and_on_request_the_earlier_values() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let program = cluster.script("fails", "exit $((3 + NARUN_JOB_ATTEMPT))");
    node.ok(&["deploy", "--name", "night", "--tag", "v1", "--cron-schedule", "@yearly", &program]);
    let unstartable = "{name: gone, tag: v1, cronSchedule: '@yearly', workingDirectory: /nonexistent}";
    node.feed(&["deploy", "--config", "-", &program], unstartable).done();
    assert_eq!(node.run(&words("cron run night --wait")).code, 1);
    assert_eq!(node.run(&words("cron run night --wait --exit-code")).code, 4);
    assert_eq!(node.run(&words("cron run gone --wait --exit-code")).code, 125);
    let table = node.ok(&words("cron history night"));
    assert!(table.contains("1/1") && table.contains("exited with code 4"), "{table}");
    assert!(node.ok(&words("cron history gone")).contains("failure-to-start"));

    node.ok(&words("settings set compat.nats-values true"));
    assert_eq!(node.run(&words("cron run night --wait --exit-code")).code, 3);
    assert!(node.ok(&words("cron history night")).contains("0/0"));
    assert!(node.ok(&words("cron history gone")).contains("failure_to_start"));
}

#[test]
fn discovery_has_the_earlier_labels() {
    if !is_ready("discovery", &["curl"]) {
        return;
    }
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let spec = "{name: web, tag: v7, metrics: {port: 9464}}";
    cluster[0].feed(&["deploy", "--config", "-", &cluster.sleeper(), "--wait"], spec).done();
    let header = format!("Authorization: Bearer {}", client(&cluster[0], &url, "--for prometheus --role read").token);
    let groups: Value = serde_json::from_str(&curl(&format!("{url}/discovery"), &["-H", &header]).1).unwrap();
    let labels = json!({
        "__metrics_path__": "/v1/instances/web-0/metrics", "__scheme__": "https", "job": "narun-workload",
        "narun_app": "web", "narun_instance_id": "web-0", "narun_node_id": "n1", "narun_tag": "v7",
    });
    assert_eq!(groups, json!([{ "targets": [url.trim_start_matches("https://")], "labels": labels }]));
    assert_eq!(curl(&format!("{url}/discovery"), &[]).0, 401);
}

#[test]
fn a_converted_route_file_can_be_deployed() {
    let cluster = Cluster::start(1);
    let file = "nats_url: \"nats://localhost:4222\"\nroutes:\n  - path: \"/hello/\"\n    methods: [\"POST\"]\n    service: hello\n";
    let yaml = narun(&["convert", &cluster.file("config.yaml", file), "--host", "api.example.com"]).done();
    cluster[0].feed(&["deploy", "--config", "-", &cluster.sleeper()], &yaml).done();
    let routes = cluster[0].ok(&["route", "list"]);
    assert!(routes.contains("api.example.com") && routes.contains("/hello"), "{routes}");
}
