//! Time limits while a node's process is down or hangs, and a keeper that stops responding.

use std::fs;

use crate::cluster::{Cluster, eventually, text};
use crate::host::{hang, lives};

#[test]
fn the_keeper_stops_a_job_at_its_timeout_while_the_node_is_down() {
    let mut cluster = Cluster::start(1);
    let spec = "{name: slow, tag: v1, runMode: job, command: /bin/sh, args: [-c, 'echo $$; exec sleep 600'], \
                jobTimeoutSeconds: 5}";
    let job = text(&cluster[0].json(&["job", "submit", "--config", &cluster.file("job.yaml", spec)])["job_id"]);
    let pid: i32 = eventually("the job to start", || cluster[0].run(&["job", "logs", &job]).stdout.trim().parse().ok());
    cluster[0].crash();
    eventually("the program to be stopped", || (!lives(pid)).then_some(()));
    cluster[0].start();
    eventually("its result", || (cluster[0].json(&["job", "info", &job])["state"] == "timed-out").then_some(()));
}

#[test]
fn the_keeper_kills_a_singleton_before_its_hung_node_loses_the_lease() {
    let cluster = Cluster::start(3);
    let starts = cluster.file("starts", "");
    // The lock is free only if no process of an earlier instance is left.
    let script = format!("exec 9>>{starts}\nflock -n 9 && echo alone >&9 || echo beside >&9\nexec sleep 600");
    let spec = cluster.file("db.yaml", "{name: db, tag: v1, singleton: true}");
    cluster[0].ok(&["deploy", "--config", &spec, "--wait", &cluster.script("db", &script)]);
    let first = cluster[0].running("db", 1).remove(0);
    let holder = (0..3).map(|at| &cluster[at]).find(|node| node.name == first.node).unwrap();
    let recorded = || fs::read_to_string(&starts).unwrap();
    let before = eventually("the first start", || Some(recorded()).filter(|text| !text.is_empty()));

    holder.signal(libc::SIGSTOP);
    let after = eventually("a start on another node", || Some(recorded()).filter(|text| *text != before));
    assert!(after.lines().all(|start| start == "alone"), "{after}");
    assert!(!lives(first.pid()));

    holder.signal(libc::SIGCONT);
    eventually("no problem", || (holder.run(&["status", "--check"]).code == 0).then_some(()));
    holder.running("db", 1);
    assert!(recorded().lines().all(|start| start == "alone"), "{}", recorded());
}

#[test]
fn a_keeper_that_hangs_is_reported_and_replaced() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.ok(&["deploy", "--name", "web", "--tag", "v1", "--wait", &cluster.sleeper()]);
    let (keeper, program) = (node.keeper_pid().unwrap(), node.running("web", 1)[0].pid());
    hang(keeper);
    eventually("a problem", || (node.json(&["status"])["problems"][0]["code"] == "host").then_some(()));
    eventually("the keeper and its program to be killed", || (!lives(keeper) && !lives(program)).then_some(()));
    eventually("a new instance", || node.instances("web").iter().find(|it| it.runs() && it.pid() != program).map(drop));
    assert_eq!(node.ok(&["job", "run", "--", "/bin/echo", "again"]), "again\n");
    eventually("no problem", || (node.run(&["status", "--check"]).code == 0).then_some(()));
}

#[test]
fn stop_kills_a_keeper_that_hangs_while_the_node_is_down() {
    let mut cluster = Cluster::start(1);
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--wait", &cluster.sleeper()]);
    let node = &mut cluster[0];
    let (keeper, program) = (node.keeper_pid().unwrap(), node.running("web", 1)[0].pid());
    hang(keeper);
    node.crash();
    node.ok(&["stop"]);
    assert!(!lives(keeper) && !lives(program));
}

#[test]
fn a_node_replaces_a_keeper_that_hangs_when_the_node_starts() {
    let mut cluster = Cluster::start(1);
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--wait", &cluster.sleeper()]);
    let node = &mut cluster[0];
    let (keeper, program) = (node.keeper_pid().unwrap(), node.running("web", 1)[0].pid());
    hang(keeper);
    node.crash();
    node.start();
    assert!(!lives(keeper) && !lives(program));
    eventually("a new instance", || node.instances("web").iter().find(|it| it.runs() && it.pid() != program).map(drop));
}
