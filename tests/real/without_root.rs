//! Nodes of an ordinary user who has no cgroup. Root runs these tests as itself, and again as `nobody`.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use crate::cluster::{Cluster, eventually};
use crate::host::{again_unprivileged, has_groups, lives};

/// Reports each SIGHUP.
const SERVER: &str = "trap 'echo reloaded' HUP; touch ready; while :; do sleep 0.05; done";

/// Deploys [`SERVER`] with an `exec` health check, and waits until that check passes.
fn deploy(cluster: &Cluster, fields: &str) {
    let spec = format!("name: web\ntag: v1\nhealth: {{exec: {{command: [test, -e, ready]}}}}\n{fields}");
    let spec = cluster.file("web.yaml", spec);
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.script("web", SERVER), "--wait"]);
}

fn wait_for_line(cluster: &Cluster, line: &str) {
    eventually(line, || cluster[0].messages(&["web"]).iter().any(|message| message == line).then_some(()));
}

/// Whether a process has this argument. PIDs that a command reports may belong to another namespace.
fn is_running(argument: &str) -> bool {
    let pids = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid| lives(*pid))
        .any(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(argument)))
}

#[test]
fn commands_run_beside_an_instance() {
    let cluster = Cluster::start(1);
    // Without cgroups, every instance has a PID namespace.
    let namespaces = if has_groups() { "namespaces: [pid]" } else { "" };
    deploy(&cluster, &format!("onChange: reload\nreload: [sh, -c, 'kill -HUP $MAINPID']\n{namespaces}"));
    assert_eq!(cluster[0].feed(&["exec", "web-0", "--", "timeout", "60", "wc", "-c"], "input").done(), "5\n");
    let signal_node = format!("kill -0 {}", cluster[0].pid());
    assert_eq!(cluster[0].run(&["exec", "web-0", "--", "sh", "-c", &signal_node]).code, 1);
    let exec = cluster[0].run(&["exec", "web-0", "--", "sh", "-c", "ls ready; exit 7"]);
    assert_eq!((exec.code, exec.stdout.as_str()), (7, "ready\n"), "{exec:?}");
    cluster[0].ok(&["service", "reload", "web"]);
    wait_for_line(&cluster, "reloaded");
}

#[test]
fn a_command_leaves_no_background_process() {
    let cluster = Cluster::start(1);
    deploy(&cluster, "");
    let background = cluster.script("background", "touch started; while :; do sleep 1; done");
    // `timeout` starts a new process group.
    let command = format!("timeout 600 {background} >/dev/null 2>&1 & until [ -e started ]; do sleep 0.05; done");
    cluster[0].ok(&["exec", "web-0", "--", "sh", "-c", &command]);
    eventually("the background process to be killed", || (!is_running(&background)).then_some(()));
    assert_eq!(cluster[0].running("web", 1)[0].restarts, 0);
}

#[test]
fn a_command_ends_when_its_output_has_no_reader() {
    let cluster = Cluster::start(1);
    deploy(&cluster, "");
    let mut exec = cluster[0].command(&["exec", "web-0", "--", "timeout", "60", "yes"]);
    let mut exec = exec.stdout(Stdio::piped()).spawn().unwrap();
    drop(exec.stdout.take());
    assert_eq!(exec.wait().unwrap().code(), Some(128 + libc::SIGPIPE));
}

#[test]
fn a_mounted_secret_is_reloaded() {
    let cluster = Cluster::start(1);
    cluster[0].feed(&["secret", "set", "key"], "first value").done();
    deploy(&cluster, "onChange: signal:HUP\nmounts: [{path: key, source: {secret: key}}]");
    cluster[0].feed(&["secret", "set", "key"], "the second value").done();
    let size = || cluster[0].ok(&["exec", "web-0", "--", "wc", "-c", "key"]);
    eventually("the new value", || (size() == "16 key\n").then_some(()));
    assert_eq!(cluster[0].running("web", 1)[0].restarts, 0);
}

#[test]
fn a_snapshot_runs_its_command_first() {
    let cluster = Cluster::start(1);
    deploy(&cluster, "volumes: [{name: data, path: data, backup: {consistency: none, before: [touch, data/dump]}}]");
    cluster[0].ok(&["volume", "snapshot", "web-0"]);
    cluster[0].ok(&["exec", "web-0", "--", "test", "-e", "data/dump"]);
}

#[test]
fn the_command_of_a_snapshot_ends_with_its_instance() {
    let cluster = Cluster::start(1);
    let seconds = format!("600.{}", std::process::id());
    let backup = format!("{{consistency: none, before: [sleep, '{seconds}']}}");
    deploy(&cluster, &format!("volumes: [{{name: data, path: data, backup: {backup}}}]"));
    std::thread::scope(|scope| {
        let snapshot = scope.spawn(|| cluster[0].run(&["volume", "snapshot", "web-0"]));
        eventually("the command to start", || is_running(&seconds).then_some(()));
        cluster[0].ok(&["service", "restart", "web"]);
        eventually("the command to end", || (!is_running(&seconds)).then_some(()));
        snapshot.join().unwrap().refused(1, &["`before` failed", "its instance ends"]);
    });
}

#[test]
fn a_deploy_warns_of_snapshots_that_cannot_freeze() {
    let cluster = Cluster::start(1);
    let spec = "name: db\ntag: v1\nvolumes: [{name: data, path: data, backup: {consistency: freeze}}]";
    let deploy = cluster[0].run(&[
        "deploy",
        "--config",
        &cluster.file("db.yaml", spec),
        &cluster.script("db", SERVER),
        "--wait",
    ]);
    let snapshot = cluster[0].run(&["volume", "snapshot", "db-0"]);
    assert_eq!(deploy.stderr.contains("`consistency: stop`"), snapshot.code != 0, "{deploy:?} {snapshot:?}");
}

#[test]
fn dev_runs_an_app_with_limits() {
    let files = Cluster::empty();
    let started = files.dir().join("started");
    let part = format!("{{command: 'touch {}; exec sleep 600', memoryMaxMB: 64}}", started.display());
    let app = files.file("narun.yaml", format!("name: site\nservices: {{web: {part}}}"));
    let mut command = files.host("unused").command(&["dev", "--no-open", "--nodes", "1", "--ingress", "127.0.0.1:0"]);
    let mut dev = crate::dev::Dev(command.arg(Path::new(&app).parent().unwrap()).spawn().unwrap());
    eventually("the program to start", || started.exists().then_some(()));
    assert!(dev.interrupt().success());
}

#[test]
fn all_of_this_holds_for_an_unprivileged_user() {
    again_unprivileged("without_root::", "without_root::commands_run_beside_an_instance");
}
