//! Settings at run time.

use serde_json::json;

use crate::cluster::{Cluster, Node, eventually};
use crate::host::{exe, is_root};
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

    let warned = node.run(&["settings", "set", "programs.user", "no-such-user"]);
    assert!(warned.code == 0 && warned.stderr.contains("has no such user"), "{}", warned.stderr);
    let reports = || node.run(&["status"]).stdout.matches("invalid `programs.user`").count();
    eventually("both nodes to report the user", || (reports() == 2).then_some(()));
    node.ok(&["settings", "unset", "programs.user"]);
    eventually("the problems to end", || (reports() == 0).then_some(()));

    let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    node.ok(&["notify", "add", "chat", "--url", &format!("http://{}/", receiver.local_addr().unwrap())]);
    let archive = cluster.dir().join("export.tar").display().to_string();
    let omitted = node.run(&["export", &archive, "--no-secrets"]).stderr;
    for what in ["the setting `jobs.slots on n2`", "the setting `otlp.headers`", "the notification target `chat`"] {
        assert!(omitted.contains(what) && !omitted.contains("store.limit"), "{omitted}");
    }
    node.ok(&["notify", "delete", "chat"]);

    node.ok(&["settings", "set", "node.log-level", "debug", "--node", "n2"]);
    // An idle node has nothing to log, but each response is a line.
    let debugs = |node: &Node| {
        node.ok(&["node", "list"]);
        node.log().contains("DEBUG")
    };
    eventually("debug lines", || debugs(&cluster[1]).then_some(()));
    assert!(!debugs(&cluster[0]));
    cluster[1].crash();
    cluster[1].start();
    eventually("debug lines after a restart", || debugs(&cluster[1]).then_some(()));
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
    node.ok(&["deploy", "--name", "old", "--tag", "v1", &sleeper, "--wait"]);
    node.ok(&["service", "delete", "old", "--yes"]);
    let inner = cluster.file("inner.yaml", "name: inner\nsteps:\n  - {user: root, run: 'true'}\n");
    node.ok(&["workflow", "deploy", &inner]);
    node.ok(&["workflow", "deploy", &cluster.file("outer.yaml", "name: outer\nsteps:\n  - uses: inner\n")]);
    node.run(&["settings", "set", "programs.allow-root", "false"]).refused(1, &["`web`"]);
    node.ok(&["settings", "set", "programs.user", "nobody"]);
    deploy("v2");
    node.ok(&["settings", "set", "programs.allow-root", "false"]);
    assert_eq!(node.ok(&["job", "run", "--", "/usr/bin/id", "-un"]), "nobody\n");
    node.run(&["job", "run", "--user", "root", "--", "/bin/true"]).refused(125, &["programs.allow-root"]);
    node.ok(&["workflow", "deploy", &cluster.file("who.yaml", "name: who\nsteps:\n  - run: test $(id -u) -ne 0\n")]);
    node.ok(&["workflow", "run", "who", "--wait"]);
    node.run(&["workflow", "run", "outer", "--wait"]).refused(1, &["programs.allow-root"]);

    node.ok(&["settings", "set", "programs.mode", "landlock"]);
    node.ok(&["workflow", "run", "who", "--wait"]);
    let confined = node.run(&["job", "run", "--", "/bin/ls", "/var"]);
    assert!(confined.code != 0 && (confined.stdout + &confined.stderr).contains("Permission denied"));

    // These bring an old revision back without a deploy, so the keeper has to refuse it.
    for (verb, service) in [("restore", "old"), ("rollback", "web")] {
        node.ok(&["service", verb, service]);
        let is_refusal = |line: &str| line.contains(service) && line.contains("cannot run as root");
        eventually("the refusal", || node.ok(&["status"]).lines().any(is_refusal).then_some(()));
    }
}

#[test]
fn programs_stay_in_the_chroot_of_their_node() {
    if !is_root() {
        return skip("programs_stay_in_the_chroot_of_their_node", "needs root");
    }
    // The chroot shows the host's files, and one more. Its mounts exist only in the node's mount namespace.
    let mut cluster = Cluster::empty();
    let enter = "mount --rbind / /mnt; mount -t tmpfs none /mnt/mnt; touch /mnt/mnt/inside; exec chroot /mnt \"$@\"";
    let line = format!(
        "PATH=/usr/sbin:/usr/bin:/sbin:/bin exec unshare --mount sh -ec '{enter}' sh {} \"$@\"",
        exe().display()
    );
    let mut node = cluster.host("n1");
    node.install(cluster.script("in-chroot", &line).into());
    cluster.admit(node);
    cluster[0].install(exe());

    cluster[0].ok(&["job", "run", "--", "/bin/ls", "/mnt/inside"]);
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", &cluster.sleeper(), "--wait"]);
    cluster[0].ok(&["exec", "web-0", "--", "/bin/ls", "/mnt/inside"]);
}
