//! The web UI in a real browser, driven by the scripts in `tests/page/`. This module starts the clusters, and stops and
//! starts nodes when a script requests it.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::api::Beside;
use crate::cluster::{Cluster, eventually, free_port, program};
use crate::skip::skip;
use crate::traffic::fixture::deploy_backend;

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Runs a script against the cluster. Each node serves HTTP on a port that is stable across restarts.
pub(crate) fn drive(cluster: &mut Cluster, script: &str, mut more: Value) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/page");
    if !folder.join("node_modules").is_dir() || !BROWSERS.iter().any(|name| program(name).is_some()) {
        return skip(script, "needs chromium, and `npm ci` in tests/page");
    }
    let mut nodes = Vec::new();
    for node in &mut cluster.nodes {
        let url = node.answer_at(&format!("127.0.0.1:{}", free_port()));
        let url = url.replace("https:", "http:");
        nodes.push(json!({ "name": node.name, "data": node.data_dir(), "url": format!("{url}/") }));
    }
    cluster.settled();
    let _proxy = program("caddy").map(|caddy| {
        let (port, home) = (free_port(), cluster.dir().join("caddy"));
        let node = nodes[0]["url"].as_str().unwrap().trim_start_matches("http://").trim_end_matches('/').to_owned();
        let config = format!(
            "{{\nadmin off\nauto_https off\n}}\nhttp://127.0.0.1:{port} {{\nbind 127.0.0.1\nhandle_path /narun/* {{\nreverse_proxy {node}\n}}\n}}\n"
        );
        more["proxy"] = json!(format!("http://127.0.0.1:{port}/narun/"));
        let mut command = Command::new(caddy);
        command.args(["run", "--config", &cluster.file("Caddyfile", config), "--adapter", "caddyfile"]);
        Beside::start(command.env("HOME", &home).env("XDG_DATA_HOME", &home).stderr(Stdio::null()))
    });
    let told = json!({ "narun": env!("CARGO_BIN_EXE_narun"), "nodes": nodes, "more": more });
    let mut running = Command::new("node")
        .arg(folder.join(script))
        .env("NARUN_TEST_CLUSTER", told.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("node is installed");
    let (mut entries, mut answers) =
        (running.stdout.take().map(BufReader::new).unwrap(), running.stdin.take().unwrap());
    let mut line = String::new();
    while entries.read_line(&mut line).expect("lines of text") > 0 {
        match line.trim_start_matches("> ").split_whitespace().collect::<Vec<_>>()[..] {
            ["die", name] => cluster.named(name).die(),
            ["crash", name] => cluster.named(name).crash(),
            ["start", name] => cluster.named(name).start(),
            _ => panic!("{script} says: {line}"),
        }
        writeln!(answers, "done").expect("the script listens");
        line.clear();
    }
    let status = running.wait().expect("it is this test's child");
    assert!(status.success(), "{script}: {status}");
}

fn sleeper(cluster: &Cluster) -> String {
    cluster.file("sleeper.yaml", "name: sleeper\ntag: v1\ncommand: /bin/sleep\nargs: ['600']\n")
}

#[test]
fn every_part_of_the_page_is_complete_and_accessible() {
    let mut cluster = Cluster::start(3);
    let (web, bad) = (
        cluster.script("web", "while :; do echo '<b>GET</b> /'; sleep 1; done"),
        cluster.script("bad", "echo 'no <b>such</b> thing' >&2; exit 3"),
    );
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--replicas", "3", "--node", "any", &web, "--wait"]);
    cluster[0].ok(&["deploy", "--name", "bad", "--tag", "v1", &bad]);
    cluster[0].ok(&[
        "deploy",
        "--name",
        "tick",
        "--tag",
        "v1",
        "--cron-schedule",
        "@every 2s",
        &web,
        "--timeout",
        "30s",
    ]);
    cluster[0].run(&["job", "run", "--", "/bin/sh", "-c", "echo done"]).done();
    let more = json!({ "sleeper": sleeper(&cluster) });
    drive(&mut cluster, "pages.mjs", more);
}

#[test]
fn everything_can_be_done_on_the_page() {
    let mut cluster = Cluster::start_with(2, &["--http", "off"]);
    let tick = cluster.script("tick", "echo ticked");
    cluster[0].ok(&["deploy", "--name", "tick", "--tag", "v1", "--cron-schedule", "@every 2s", &tick]);
    drive(&mut cluster, "actions.mjs", json!({ "user": "nobody" }));
}

#[test]
fn modules_that_are_loaded_later_may_be_slow_or_fail() {
    drive(&mut Cluster::start(1), "loading.mjs", json!({}));
}

#[test]
fn routes_are_shown_and_put_into_maintenance_on_the_page() {
    let port = free_port();
    let address = &*format!("127.0.0.1:{port}").leak();
    let mut cluster = Cluster::start_with(1, &["--ingress-http", address, "--ingress-https", "off"]);
    deploy_backend(&cluster, "web", "routes: [{host: shop.test, tls: off}, {host: secure.test}]").done();
    drive(&mut cluster, "routes.mjs", json!({ "port": port }));
}

#[test]
fn a_run_of_a_deleted_schedule_is_shown_on_the_page() {
    let mut cluster = Cluster::start(1);
    cluster[0].ok(&["deploy", "--name", "sync", "--tag", "v1", "--cron-schedule", "* * * * * *", &cluster.sleeper()]);
    eventually("a run", || cluster[0].ok(&["cron", "history", "sync"]).contains("running").then_some(()));
    cluster[0].ok(&["service", "delete", "sync", "--yes"]);
    drive(&mut cluster, "leftovers.mjs", json!({}));
}

#[test]
fn apps_and_revisions_are_shown_and_rolled_back_on_the_page() {
    let mut cluster = Cluster::start_with(2, &["--http", "off"]);
    let more = json!({ "folder": cluster.dir().join("sources") });
    drive(&mut cluster, "apps.mjs", more);
}

#[test]
fn the_daily_work_with_an_app_takes_two_clicks() {
    let (mut cluster, ingresses) = crate::traffic::fixture::cluster(2, 1);
    let more = json!({ "folder": cluster.dir().join("shop"), "port": ingresses[0].http });
    drive(&mut cluster, "daily.mjs", more);
}

#[test]
fn the_web_ui_changes_settings_and_targets_and_shows_hosts() {
    drive(&mut Cluster::start_with(2, &["--http", "off"]), "settings.mjs", json!({}));
}

#[test]
fn workflows_are_run_and_answered_on_the_page() {
    drive(&mut Cluster::start(1), "workflows.mjs", json!({}));
}

#[test]
fn the_web_ui_creates_limited_tokens_and_hides_what_they_forbid() {
    drive(&mut Cluster::start(1), "tokens.mjs", json!({}));
}

#[test]
fn the_web_ui_takes_checks_and_deletes_snapshots() {
    let mut cluster = Cluster::start(1);
    let volumes = "volumes: [{name: data, path: data, backup: {consistency: none}}]";
    let spec = cluster.file("db.yaml", format!("name: db\ntag: v1\ncommand: /bin/sleep\nargs: ['600']\n{volumes}\n"));
    cluster[0].ok(&["deploy", "--config", &spec, "--wait"]);
    drive(&mut cluster, "snapshots.mjs", json!({}));
}

#[test]
fn the_web_ui_restores_downloads_and_moves_volumes() {
    let mut cluster = Cluster::start(2);
    let volumes = "volumes: [{name: data, path: data, backup: {consistency: none}}]";
    let spec = cluster.file("db.yaml", format!("name: db\ntag: v1\nnodes: [{{name: n1}}]\n{volumes}\n"));
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.sleeper(), "--wait"]);
    let note = cluster.file("note", "content of the volume");
    crate::cluster::eventually("the volume", || {
        (cluster[0].run(&["volume", "cp", &note, "db-0:"]).code == 0).then_some(())
    });
    drive(&mut cluster, "transfers.mjs", json!({}));
}

#[test]
fn the_web_ui_pushes_restores_and_deletes_states() {
    drive(&mut Cluster::start(1), "states.mjs", json!({}));
}

#[test]
fn the_page_outlives_floods_and_lost_nodes() {
    let mut cluster = Cluster::start_with(3, &["--http", "off"]);
    // 100 MB.
    let flood =
        cluster.script("flood", "yes \"$(printf '%099d' 7)\" | head -n 1000000; echo 'the last line'; sleep 600");
    cluster[0].ok(&["deploy", "--name", "flood", "--tag", "v1", "--node", "n1", &flood]);
    let roams = cluster.script("roams", "while :; do echo here I am; sleep 1; done");
    let spec = cluster.file("roams.yaml", "name: roams\ntag: v1\nconstraints: {labels: {name: other}}\n");
    for name in ["n2", "n3"] {
        cluster[0].ok(&["node", "label", name, "name=other"]);
    }
    cluster[0].ok(&["deploy", "--config", &spec, &roams, "--wait"]);
    let more = json!({ "sleeper": sleeper(&cluster) });
    drive(&mut cluster, "faults.mjs", more);
}
