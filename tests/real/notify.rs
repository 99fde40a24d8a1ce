//! sd_notify(3), with systemd's own client.

use std::fs;

use crate::cluster::{Cluster, Node, eventually, program};
use crate::host::is_root;
use crate::skip::skip;

/// A shell function that waits until the test creates a file in the working directory.
const AWAIT: &str = "await() { until [ -e $1 ]; do sleep 0.05; done; }";

fn cluster(test: &str) -> Option<Cluster> {
    if program("systemd-notify").is_none() {
        skip(test, "needs systemd-notify");
        return None;
    }
    Some(Cluster::start(1))
}

fn deploy(cluster: &Cluster, name: &str, fields: &str, script: &str) {
    let spec = cluster.file("spec.yaml", format!("name: {name}\ntag: v1\n{fields}\n"));
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.script("program", &format!("{AWAIT}\n{script}"))]);
}

fn create(node: &Node, service: &str, file: &str) {
    fs::write(node.layout.instances().join(format!("{service}-0/{file}")), "").unwrap();
}

fn reaches(node: &Node, service: &str, state: &str, ready: bool) {
    eventually(&format!("{service} to be {state}"), || {
        node.instances(service).iter().any(|one| one.state == state && one.ready == ready).then_some(())
    });
}

fn logs(node: &Node, service: &str, stream: &str, part: &str) {
    eventually(&format!("{service} to log `{part}`"), || {
        node.messages(&["--app", service, "--stream", stream]).iter().any(|line| line.contains(part)).then_some(())
    });
}

#[test]
fn a_program_that_reports_stopping_finishes_undisturbed() {
    let Some(mut cluster) = cluster("a_program_that_reports_stopping_finishes_undisturbed") else { return };
    let script = "systemd-notify --ready; await save; systemd-notify STOPPING=1; await saved; echo saved";
    let fields = "restart: on-failure\nhealth: {notify: {}, intervalSeconds: 1, retries: 1, startSeconds: 60}";
    deploy(&cluster, "saves", &format!("{fields}\nstopGraceSeconds: 600"), script);
    deploy(&cluster, "hangs", &format!("{fields}\nstopGraceSeconds: 1"), script);
    for name in ["saves", "hangs"] {
        reaches(&cluster[0], name, "running", true);
        create(&cluster[0], name, "save");
    }
    reaches(&cluster[0], "saves", "stopping", false);
    logs(&cluster[0], "hangs", "narun", "killed: it had sent STOPPING=1");

    cluster[0].crash();
    cluster[0].start();
    let node = &cluster[0];
    reaches(node, "saves", "stopping", false);
    create(node, "saves", "saved");
    reaches(node, "saves", "finished", true);
    assert_eq!(node.messages(&["--app", "saves", "--stream", "stdout"]), ["saved"]);
    assert_eq!(node.instances("saves")[0].restarts, 0);
}

#[test]
fn a_program_extends_its_start_its_watchdog_and_its_stop() {
    let Some(mut cluster) = cluster("a_program_extends_its_start_its_watchdog_and_its_stop") else { return };
    // Each pause is the input of this test: it is longer than the timeout that the program extends.
    let more = "systemd-notify EXTEND_TIMEOUT_USEC=60000000; sleep 4";
    let slow = format!("{more}; systemd-notify --ready; exec sleep 600");
    deploy(&cluster, "slow", "health: {notify: {}, intervalSeconds: 1, retries: 2}", &slow);
    let busy = "systemd-notify --ready WATCHDOG_USEC=60000000; sleep 4; [ $WATCHDOG_PID = $$ ] && echo worked
                systemd-notify --status='lost the disk' WATCHDOG=trigger; exec sleep 600";
    deploy(&cluster, "busy", "restart: never\nhealth: {notify: {watchdogSeconds: 1}}", busy);
    for name in ["by-node", "by-keeper"] {
        let flush = format!("trap '{more}; touch flushed; exit' TERM; systemd-notify --ready; await never");
        deploy(&cluster, name, "stopGraceSeconds: 2\nhealth: {notify: {}}", &flush);
        reaches(&cluster[0], name, "running", true);
    }
    let node = &cluster[0];
    node.ok(&["service", "stop", "by-node", "--wait"]);
    reaches(node, "slow", "running", true);
    assert_eq!(node.instances("slow")[0].restarts, 0);
    logs(node, "busy", "narun", "(WATCHDOG=trigger); it says: lost the disk");
    assert_eq!(node.messages(&["--app", "busy", "--stream", "stdout"]), ["worked"]);

    node.ok(&["stop"]);
    cluster[0].ends();
    for name in ["by-node", "by-keeper"] {
        assert!(cluster[0].layout.instances().join(format!("{name}-0/flushed")).exists(), "{name}");
    }
}

#[test]
fn the_watchdog_is_enabled_in_the_child_of_a_wrapper() {
    let cluster = Cluster::start(1);
    // Prints whether sd_watchdog_enabled(3) would be true, and whether it has the variable.
    let program = cluster.script("inner", r#"[ "${WATCHDOG_PID:-$$}" = $$ ]; echo $? ${WATCHDOG_PID:+set}; sleep 600"#);
    let check = |name: &str, start: &str, expected: &str| {
        deploy(&cluster, name, "reach: host\nhealth: {notify: {watchdogSeconds: 60}}", &format!("{start} {program}"));
        let output = eventually("output", || cluster[0].messages(&["--app", name, "--stream", "stdout"]).pop());
        assert_eq!(output, expected, "{name}");
    };
    check("wrapper", "", "0");
    check("replaced", "exec", "0 set");
    check("known-parent", "exec timeout 600", "0");
    check("other-parent", "exec env timeout 600", "1 set");
    cluster[0].ok(&["settings", "set", "compat.release", "0.12"]);
    check("as-released", "exec env timeout 600", "0");
}

#[test]
fn a_program_that_drops_root_still_reaches_its_private_socket() {
    const NAME: &str = "a_program_that_drops_root_still_reaches_its_private_socket";
    if !is_root() || program("setpriv").is_none() {
        return skip(NAME, "needs root and setpriv");
    }
    let Some(cluster) = cluster(NAME) else { return };
    let script = "echo $NOTIFY_SOCKET
                  exec setpriv --reuid 65534 --regid 65534 --clear-groups \
                  sh -c 'systemd-notify --ready; exec sleep 600'";
    let sandboxes = [
        ("plain", ""),
        ("mounts", "namespaces: [mount, pid]"),
        (
            "landlock",
            "mode: landlock\nlandlock: {shared: true, stdio: true, \
             paths: [{path: /usr, modes: rx}, {path: /proc, modes: r}]}",
        ),
    ];
    for (name, sandbox) in sandboxes {
        deploy(&cluster, name, &format!("health: {{notify: {{}}}}\n{sandbox}"), script);
    }
    for (name, _) in sandboxes {
        reaches(&cluster[0], name, "running", true);
        let socket = &cluster[0].messages(&["--app", name, "--stream", "stdout"])[0];
        assert!(socket.starts_with('/') && !fs::exists(socket).unwrap(), "the host's users can reach {socket}");
    }
}
