//! Changes of a schedule, as users see them.

use std::fs::File;
use std::io::Write;
use std::process::Stdio;

use nix::pty::openpty;

use crate::cluster::{Cluster, eventually};

#[test]
fn a_deploy_asks_on_a_terminal_before_it_resumes_a_schedule() {
    let cluster = Cluster::start(1);
    let (node, program) = (&cluster[0], cluster.sleeper());
    let deploy = ["deploy", "--name", "yearly", "--tag", "v1", "--cron-schedule", "0 0 1 1 *", &program];
    // Pausing a paused schedule changes nothing.
    let was_paused = || node.json(&["cron", "pause", "yearly"])["changed"] == false;
    let on_terminal = |option: &[&str], input: &str| {
        let terminal = openpty(None, None).unwrap();
        let mut master = File::from(terminal.master);
        master.write_all(input.as_bytes()).unwrap();
        let mut command = node.command(&[&deploy, option].concat());
        command.stdin(terminal.slave.try_clone().unwrap()).stderr(terminal.slave).stdout(Stdio::null());
        command.status().unwrap().code().unwrap()
    };
    node.ok(&deploy);
    assert!(!was_paused());
    assert_eq!((on_terminal(&[], "no\n"), was_paused()), (1, true));
    assert_eq!((on_terminal(&[], "yes\n"), was_paused()), (0, false));
    assert_eq!((on_terminal(&["--yes"], "no\n"), was_paused()), (0, false));
    node.ok(&deploy);
    assert!(!was_paused(), "a script is not asked");
}

#[test]
fn the_history_keeps_the_runs_of_a_former_scope() {
    let cluster = Cluster::start(1);
    let deploy = |scope: &str, schedule: &str| {
        let spec =
            format!("{{name: tick, tag: v1, command: /bin/true, cronScope: {scope}, cronSchedule: '{schedule}'}}");
        cluster[0].ok(&["deploy", "--config", &cluster.file("tick.yaml", spec)]);
    };
    let has_run = || cluster[0].ok(&["cron", "history", "tick"]).contains("success");
    deploy("node", "* * * * * *");
    eventually("a run", || has_run().then_some(()));
    deploy("cluster", "0 0 1 1 *");
    assert!(has_run());
}
