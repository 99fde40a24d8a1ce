//! A newer node with an older keeper that supports only protocol version 1.

use std::os::fd::AsRawFd;

use nix::sys::socket::{self, MsgFlags};

use narun_core::confinement::{Confinement, Limits};
use narun_core::plan::LaunchPlan;
use narun_node::shells::Processes;

use crate::host::{Host, eventually, lives};

/// Requests a launch using protocol version 1, then disconnects.
async fn launch_as_an_older_node(host: &Host, plan: &LaunchPlan) {
    host.listens().await;
    let fd = host.connect().expect("the keeper listens");
    let send = |message: Vec<u8>| {
        // The packet format, and the flag for an inline message.
        let packet = [vec![1, 0], message].concat();
        socket::send(fd.as_raw_fd(), &packet, MsgFlags::empty()).expect("the keeper reads");
    };
    let mut hello = Vec::new();
    let mut e = minicbor::Encoder::new(&mut hello);
    e.array(2).unwrap().u8(0).unwrap().map(2).unwrap().u8(0).unwrap().u8(1).unwrap().u8(1).unwrap().u8(1).unwrap();
    send(hello);
    let mut launch = Vec::new();
    let mut e = minicbor::Encoder::new(&mut launch);
    e.array(2).unwrap().u8(1).unwrap().map(1).unwrap().u8(0).unwrap().encode(plan).unwrap();
    send(launch);
    // Wait for the launch: closing a connection with an unread response discards the requests in flight.
    let mut answer = [0; 4096];
    loop {
        let len = socket::recv(fd.as_raw_fd(), &mut answer, MsgFlags::empty()).expect("the keeper answers");
        assert!(len > 0, "the keeper hung up");
        if answer[..len].windows(plan.run.0.len()).any(|part| part == plan.run.0) {
            return;
        }
    }
}

/// Adds limits that an older keeper would ignore. A newer keeper must report them if it is unprivileged.
fn limited(plan: &LaunchPlan) -> LaunchPlan {
    let limits = Limits { pids_max: 100, ..Limits::default() };
    LaunchPlan { confinement: Confinement { limits, best_effort: true, ..Confinement::default() }, ..plan.clone() }
}

#[tokio::test]
async fn an_older_keeper_is_used_while_it_holds_something_and_then_replaced() {
    let mut host = Host::new();
    let keeper = OwnedProcess(host.start_keeper(&["--speak-at-most", "1"]));
    let old = keeper.0.id().cast_signed();
    let held = host.script("held", "touch up; while [ ! -e go ]; do sleep 0.02; done; exit 6");
    launch_as_an_older_node(&host, &held).await;
    eventually("it to run", || held.work_dir.join("up").exists().then_some(())).await;

    let mut node = host.node().await;
    assert_eq!(host.keeper_pid(), Some(old), "a keeper with instances keeps running");
    // Only plans that the older keeper supports are sent to it.
    let plain = host.script("plain", "exit 7");
    assert_eq!(node.run(&plain).await, (Some(7), None));
    let plan = host.script("limited", "exec sleep 600");
    let error = node.launch_failing(&limited(&plan)).await;
    assert!(error.contains("older version of narun") && error.contains("`narun stop`"), "{error}");

    // Once the keeper is empty it is replaced, and no loss is reported.
    std::fs::write(held.work_dir.join("go"), "").unwrap();
    let ended = node.exit(&held).await;
    assert_eq!(ended.code, Some(6));
    assert_eq!(host.keeper_pid(), Some(old), "until its exits were acknowledged");
    node.client.acknowledge(plain.run);
    node.client.acknowledge(held.run);
    let again = LaunchPlan { run: narun_core::ids::RunId([99; 16]), ..limited(&plan) };
    let pid = node.launch(&again).await;
    assert!(lives(pid) && !lives(old));
    assert_ne!(host.keeper_pid(), Some(old));
    assert_eq!(node.count(|event| *event == narun_core::plan::ProcessEvent::KeeperLost), 0);
}

#[tokio::test]
async fn an_older_keeper_that_holds_nothing_is_replaced_when_it_is_met() {
    let mut host = Host::new();
    let keeper = OwnedProcess(host.start_keeper(&["--speak-at-most", "1"]));
    let old = keeper.0.id().cast_signed();
    host.listens().await;
    let mut node = host.node().await;
    let plan = limited(&host.script("limited", "exec sleep 600"));
    assert!(lives(node.launch(&plan).await));
    assert!(!lives(old));
}

#[tokio::test]
async fn an_older_keeper_ends_when_it_is_told_to() {
    let mut host = Host::new();
    let keeper = OwnedProcess(host.start_keeper(&["--speak-at-most", "1"]));
    let held = host.script("held", "exec sleep 600");
    launch_as_an_older_node(&host, &held).await;
    let node = host.node().await;
    node.client.shutdown(narun_exec::keeper::SHUTDOWN_GRACE_MAX).await;
    let pid = keeper.0.id().cast_signed();
    eventually("its end", || (!lives(pid)).then_some(())).await;
}

/// A child process that is killed and reaped on drop.
struct OwnedProcess(std::process::Child);

impl Drop for OwnedProcess {
    fn drop(&mut self) {
        // The child may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
