//! Settings at run time.

use serde_json::json;

use crate::cluster::{Cluster, eventually};
use crate::host::is_root;
use crate::skip::skip;

#[test]
fn settings_apply_without_a_restart_and_survive_one() {
    let mut cluster = Cluster::start_with(2, &["--http", "off", "--slots", "0"]);
    let node = &cluster[0];
    node.run(&["settings", "set", "slots", "1"]).refused(1, &["`jobs.slots`"]);
    node.run(&["settings", "set", "jobs.slots", "many"]).refused(1, &["`many`", "a number"]);
    node.run(&["settings", "set", "jobs.slots", "1", "--node", "n9"]).refused(1, &["`n9`"]);
    assert_eq!(node.ok(&["settings", "get", "placement.replace-after"]), "10s\n");

    // No node has a slot, so the job waits for the setting.
    let job = node.ok(&["job", "submit", "--", "/bin/true"]).trim().to_owned();
    node.ok(&["settings", "set", "jobs.slots", "1", "--node", "n2"]);
    eventually("the job to run on n2", || (node.json(&["job", "info", &job])["node"] == "n2").then_some(()));

    node.feed(&["settings", "set", "store.limit", "-"], "\u{feff}2 MiB\r\n").done();
    let large = cluster.file("large", vec![7; 3 << 20]);
    eventually("the limit to apply", || node.ok(&["image", "usage"]).contains("2.0 MiB").then_some(()));
    node.run(&["files", "add", "large", &large]).refused(1, &["2.0 MiB"]);
    node.ok(&["settings", "unset", "store.limit"]);
    eventually("the limit to end", || (node.run(&["files", "add", "large", &large]).code == 0).then_some(()));

    node.feed(&["settings", "set", "otlp.headers", "-"], "Authorization=hunter2").done();
    let shown = node.ok(&["settings", "list"]) + &node.ok(&["settings", "list", "-o", "json"]) + &node.ok(&["audit"]);
    assert!(shown.contains("(secret)") && shown.contains("1 on n2") && !shown.contains("hunter2"), "{shown}");

    node.ok(&["settings", "set", "node.log-level", "debug", "--node", "n2"]);
    eventually("debug lines", || cluster[1].log().contains("DEBUG").then_some(()));
    assert!(!cluster[0].log().contains("DEBUG"));
    cluster[1].crash();
    cluster[1].start();
    eventually("debug lines after a restart", || cluster[1].log().contains("DEBUG").then_some(()));
    assert_eq!(cluster[1].json(&["settings", "get", "jobs.slots"])["nodes"]["n2"]["value"], json!("1"));
}

#[test]
fn a_cluster_can_refuse_to_run_programs_as_root() {
    if !is_root() {
        return skip("programs.allow-root", "needs root");
    }
    let cluster = Cluster::start_with(1, &["--http", "off"]);
    let (node, sleeper) = (&cluster[0], cluster.sleeper());
    let deploy = |tag| node.ok(&["deploy", "--name", "web", "--tag", tag, &sleeper, "--wait"]);
    deploy("v1");
    node.run(&["settings", "set", "programs.allow-root", "false"]).refused(1, &["`web`"]);
    node.ok(&["settings", "set", "programs.user", "nobody"]);
    deploy("v2");
    node.ok(&["settings", "set", "programs.allow-root", "false"]);
    assert_eq!(node.ok(&["job", "run", "--", "/usr/bin/id", "-un"]), "nobody\n");
    node.run(&["job", "run", "--user", "root", "--", "/bin/true"]).refused(125, &["programs.allow-root"]);
    node.ok(&["workflow", "deploy", &cluster.file("who.yaml", "name: who\nsteps:\n  - run: test $(id -u) -ne 0\n")]);
    node.ok(&["workflow", "run", "who", "--wait"]);

    node.ok(&["settings", "set", "programs.mode", "landlock"]);
    node.ok(&["workflow", "run", "who", "--wait"]);
    let confined = node.run(&["job", "run", "--", "/bin/ls", "/var"]);
    assert!(confined.code != 0 && (confined.stdout + &confined.stderr).contains("Permission denied"));

    // A rollback brings the old revision back without a deploy, so the keeper has to refuse it.
    node.ok(&["service", "rollback", "web"]);
    eventually("the refusal", || node.ok(&["status"]).contains("cannot run as root").then_some(()));
}
