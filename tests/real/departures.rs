//! Planned operations: each says what it affects, and loses nothing that another node can take over.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use serde_json::Value;

use crate::cluster::{Cluster, Node, eventually, text};

fn problem_codes(node: &Node) -> Vec<String> {
    node.json(&["status"])["problems"].as_array().unwrap().iter().map(|problem| text(&problem["code"])).collect()
}

#[test]
fn replacing_every_node_keeps_files_secrets_and_running_jobs() {
    let mut cluster = Cluster::start(1);
    let content = "0123456789abcdef".repeat(1 << 18);
    let file = cluster.file("model.bin", &content);
    cluster[0].ok(&["files", "add", "model", &file]);
    cluster[0].feed(&["secret", "set", "password"], "hunter2").done();
    let gate = cluster.dir().join("gate");
    let script = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    let job = cluster[0].ok(&["job", "submit", "--", "/bin/sh", "-c", &script]).trim().to_owned();
    let state = |node: &Node| node.json(&["job", "info", &job])["state"].clone();
    eventually("the job to run", || (state(&cluster[0]) == "running").then_some(()));

    cluster.add();
    let preview = cluster[0].ok(&["leave", "--dry-run"]);
    assert!(preview.contains("job"), "{preview}");
    let refusal = cluster[0].run(&["leave", "-y", "--timeout", "3s"]);
    assert_eq!(refusal.code, 1, "the job is still running");
    cluster[1].sees(&["n1", "n2"]);

    std::fs::write(&gate, "").unwrap();
    cluster[0].ok(&["leave", "-y"]);
    cluster.nodes.remove(0).ends();
    let mut third = cluster.host("n3");
    third.join(cluster[0].ok(&["ticket", "create"]).trim());
    cluster.nodes.push(third);
    cluster[0].ok(&["leave", "-y"]);
    cluster.nodes.remove(0).ends();

    let last = &cluster[0];
    assert_eq!(state(last), "succeeded");
    let copy = cluster.dir().join("copy");
    last.ok(&["files", "get", "model", copy.to_str().unwrap()]);
    assert!(std::fs::read_to_string(copy).unwrap() == content);
    let length = last.ok(&["job", "run", "--secret", "V=password", "--", "/bin/sh", "-c", r#"printf %s "$V" | wc -c"#]);
    assert_eq!(length, "7\n");
    assert_eq!(problem_codes(last), Vec::<String>::new());
}

#[test]
fn a_deleted_volume_comes_back_with_its_data() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let script = cluster.file("db.sh", "#!/bin/sh\necho x >>data/log; wc -l <data/log; exec sleep 600\n");
    let spec = cluster.file("db.yaml", "name: db\ntag: v1\nvolumes: [{name: data, path: data}]\n");
    let starts = |wanted: &[&str]| {
        eventually("`db` to count its starts", || (node.messages(&["--app", "db"]) == wanted).then_some(()));
    };
    node.ok(&["deploy", "--config", &spec, &script, "--wait"]);
    starts(&["1"]);
    node.ok(&["service", "stop", "db", "--wait"]);
    node.ok(&["volume", "delete", "db", "-y"]);
    let count = |words: &[&str]| node.json(words).as_array().unwrap().len();
    eventually("the volume to be listed as deleted", || (count(&["volume", "list", "--deleted"]) == 1).then_some(()));
    assert_eq!(count(&["volume", "list"]), 0);

    // The service gets a new volume in the meantime. Discarding it, as the hint says, keeps the deleted one.
    node.ok(&["service", "start", "db", "--wait"]);
    starts(&["1", "1"]);
    node.ok(&["service", "stop", "db", "--wait"]);
    node.run(&["volume", "undelete", "db"]).refused(1, &["narun volume delete db-0/data --node n1 --now"]);
    node.ok(&["volume", "delete", "db-0/data", "--node", "n1", "--now", "-y"]);

    node.ok(&["volume", "undelete", "db"]);
    node.ok(&["service", "start", "db", "--wait"]);
    starts(&["1", "1", "2"]);
}

#[test]
fn work_that_names_a_leaving_node_is_listed_before_and_explained_after() {
    let mut cluster = Cluster::start(2);
    let file = cluster.file("w.yaml", "name: bound\nsteps: [{run: 'true', nodes: [{name: n2}]}]\n");
    cluster[1].ok(&["workflow", "deploy", "--config", &file]);
    cluster[1].ok(&["queue", "pause", "default"]);
    let job = cluster[1].ok(&["job", "submit", "--node", "n2", "--", "true"]).trim().to_owned();
    let preview = cluster[1].ok(&["leave", "--dry-run"]);
    assert!(["workflow `bound`", &job[..10], "narun job logs"].iter().all(|it| preview.contains(it)), "{preview}");

    cluster[1].ok(&["leave", "-y"]);
    cluster.nodes.remove(1).ends();
    cluster[0].ok(&["queue", "resume", "default"]);
    eventually("the reason", || cluster[0].ok(&["status"]).contains("no node that it names is a member").then_some(()));
}

#[test]
fn a_secret_of_a_workflow_is_in_use() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.feed(&["secret", "set", "token"], "value").done();
    let file = cluster.file("w.yaml", "name: release\nsteps: [{run: 'true', secrets: {TOKEN: token}}]\n");
    node.ok(&["workflow", "deploy", "--config", &file]);
    node.run(&["secret", "delete", "token", "-y"]).refused(1, &["release"]);
}

#[test]
fn a_failing_scheduled_workflow_is_a_problem_with_a_history_and_a_metric() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let file = cluster.file("w.yaml", "name: nightly\non: {cron: '* * * * * *'}\nsteps: [{run: 'exit 3'}]\n");
    node.ok(&["workflow", "deploy", "--config", &file]);
    eventually("the problem", || problem_codes(node).contains(&"workflow-failed".to_owned()).then_some(()));
    assert_eq!(node.run(&["status", "--check"]).code, 1);
    assert!(node.ok(&["why", "nightly"]).contains("failed"));
    let (mut socket, mut metrics) = (UnixStream::connect(node.data_dir().join("narun.sock")).unwrap(), String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    socket.read_to_string(&mut metrics).unwrap();
    let line = metrics.lines().find(|line| line.starts_with("narun_problem{")).expect("a metric");
    assert!(line.contains("workflow-failed") && line.contains("nightly"), "{line}");

    let slots: Vec<Value> = node.json(&["workflow", "history", "nightly"]).as_array().unwrap().clone();
    let failed = slots.iter().find(|slot| slot["status"] == "failure").expect("a failed slot");
    let run = node.json(&["workflow", "info", &text(&failed["run_id"])]);
    assert_eq!(run["state"], "failed");
}
