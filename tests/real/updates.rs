//! Updates to a revision that cannot start: the target nodes report the problem, and the old instances keep running
//! until it is fixed.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, Node, eventually, stays};
use crate::host::is_root;
use crate::skip::skip;

/// Returns the PID of a service's only instance, whatever its revision.
fn pid(node: &Node, service: &str) -> i32 {
    eventually("an instance that runs", || node.instances(service).pop().filter(|one| one.runs())?.pid)
}

/// Returns why the current revision has not replaced a service's only instance.
fn pending(node: &Node, service: &str) -> Option<Value> {
    let info = node.json(&["service", "info", service]);
    info["instances"][0].get("pending").cloned()
}

#[test]
fn an_unstartable_revision_is_reported_and_replaces_nothing_until_it_can_start() {
    let cluster = Cluster::start(2);
    let node = &cluster[0];
    let (interpreter, sleeper) = (cluster.dir().join("interpreter"), cluster.sleeper());
    let good = cluster.file("good.yaml", "name: web\ntag: v1\nnodes: [{name: n2, replicas: 1}]\n");
    node.ok(&["deploy", "--config", &good, &sleeper, "--wait"]);
    let before = pid(node, "web");

    let reason = "cannot run the interpreter";
    let text = format!("name: web\ntag: v2\nnodes: [{{name: n2, replicas: 1}}]\ncommand: {}\n", interpreter.display());
    let bad = cluster.file("bad.yaml", text);
    node.run(&["deploy", "--config", &bad, &sleeper, "--dry-run"]).refused(1, &["on node `n2`", reason]);
    assert_eq!(node.json(&["service", "info", "web"])["revision"]["revision"], 1, "a dry run stores nothing");
    let stored = node.run(&["deploy", "--config", &bad, &sleeper]);
    assert!(stored.code == 0 && stored.stderr.contains("on node `n2`") && stored.stderr.contains(reason), "{stored:?}");
    node.run(&["deploy", "--config", &bad, &sleeper, "--wait"]).refused(1, &["revision 2 cannot start", reason]);
    let told = eventually("the reason", || pending(node, "web").filter(|pending| pending["cannot_start"] == true));
    assert!(told["revision"] == 2 && told["reason"].as_str().unwrap().contains(reason), "{told}");
    assert!(node.ok(&["why", "web"]).contains(reason));
    assert!(node.ok(&["status"]).contains(reason));
    stays("the old instance", Duration::from_secs(1), || pid(node, "web") == before);

    // Once the interpreter exists, the update proceeds automatically.
    symlink("/bin/sh", &interpreter).unwrap();
    eventually("the new revision", || {
        let one = node.instances("web").pop()?;
        (one.runs() && one.pid() != before).then_some(())
    });
    eventually("all to be well", || node.ok(&["status"]).contains("No problems").then_some(()));
}

#[test]
fn whatever_a_host_cannot_give_is_found_before_an_instance_is_stopped() {
    if !is_root() {
        return skip("whatever_a_host_cannot_give_is_found_before_an_instance_is_stopped", "root alone changes users");
    }
    let mut cluster = Cluster::start(1);
    let node = &cluster[0];
    let sleeper = cluster.sleeper();
    node.ok(&["deploy", "--name", "web", "--tag", "v1", &sleeper, "--wait"]);
    let before = pid(node, "web");
    let no_interpreter = cluster.file("script", "#!/no/such/interpreter\n");
    let not_in_path = cluster.file("python", "#!/usr/bin/env no-such-python\n");
    for (spec, program, reason) in [
        ("user: nosuch", &sleeper, "no such user"),
        ("command: no-such-python", &sleeper, "`no-such-python`: not found in PATH"),
        ("networkNamespacePath: /run/netns/no-such", &sleeper, "/run/netns/no-such"),
        ("tag: v3", &no_interpreter, "/no/such/interpreter"),
        ("tag: v3", &not_in_path, "`no-such-python`: not found in PATH"),
        // No rule allows reading or executing the shell.
        ("mode: landlock", &sleeper, "denied by Landlock"),
    ] {
        let tag = if spec.starts_with("tag") { "" } else { "tag: v2\n" };
        let config = cluster.file("spec.yaml", format!("name: web\n{tag}{spec}\n"));
        node.run(&["deploy", "--config", &config, program, "--dry-run"]).refused(1, &[reason]);
        node.run(&["deploy", "--config", &config, program, "--wait"]).refused(1, &["cannot start", reason]);
        assert_eq!(pid(node, "web"), before, "{spec}");
    }
    // The checks leave nothing behind, and the old revision can still restart.
    let folders = fs::read_dir(node.layout.instances()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(folders.collect::<Vec<_>>(), ["web-0"]);
    let runs_again = |node: &Node, before: i32| {
        eventually("the good revision to run again", || {
            let one = node.instances("web").pop()?;
            (one.runs() && one.pid() != before && one.revision == 1).then(|| one.pid())
        })
    };
    // SAFETY: an instance of this test's own node.
    unsafe { libc::kill(before, libc::SIGKILL) };
    let before = runs_again(node, before);
    cluster[0].die();
    cluster[0].start();
    runs_again(&cluster[0], before);
}

#[test]
fn the_node_decides_what_a_deploy_keeps_and_whether_a_name_is_free() {
    let cluster = Cluster::start(1);
    let (node, sleeper) = (&cluster[0], cluster.sleeper());
    let spec = |tag: &str| cluster.file("web.yaml", format!("name: web\ntag: {tag}\n"));
    node.ok(&["deploy", "--config", &spec("v1"), &sleeper]);
    node.ok(&["service", "scale", "web", "2"]);
    let planned = node.json(&["deploy", "--config", &spec("v2"), &sleeper, "--diff"]);
    assert_eq!(planned["changes"], serde_json::json!([{ "field": "tag", "before": "v1", "after": "v2" }]));
    let deployed = node.run(&["deploy", "--config", &spec("v2"), &sleeper]);
    assert!(deployed.code == 0 && deployed.stderr.contains("keeps 2 instances"), "{deployed:?}");
    node.running("web", 2);

    let create = |name| node.run(&["job", "create", "periodic", "-r", "3600", "-i", name, "--", "/bin/true"]);
    create("web").refused(1, &["`web` already exists"]);
    assert!(create("tick").stdout.contains("`narun service info tick`"));
    create("tick").done();
    assert_eq!(node.json(&["service", "history", "tick"]).as_array().map(Vec::len), Some(1));
}
