//! Runs that the keeper prepares ahead of their claim.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use narun_core::confinement::{Group, Landlock, Modes, PathRule};
use narun_core::ids::RunId;
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_core::time::Mono;
use narun_exec::logs::Stream;
use narun_node::shells::Processes;

use crate::host::{self, Host, Node, eventually, lives};
use crate::sandbox::landlock_abi;
use crate::skip::skip;

/// A deadline that no test reaches.
const NEVER: Mono = Mono(u64::MAX / 2);

const NONE: Option<&str> = None;

/// Prints the fence, and leaves a file.
const STAMP: &str = "echo $NARUN_FENCE; : > ran";

/// The plan of a run before its claim.
fn expected(host: &mut Host, script: &str) -> LaunchPlan {
    let mut plan = host.script("tick", script);
    plan.is_ledger_run = true;
    plan.env.push(("NARUN_FENCE".to_owned(), "0".to_owned()));
    plan
}

/// The plan of the same run after its claim.
fn claimed(expected: &LaunchPlan) -> LaunchPlan {
    let mut plan = LaunchPlan { run: RunId(expected.run.0.map(|byte| !byte)), ..expected.clone() };
    plan.set_run_variables(vec![("NARUN_FENCE".to_owned(), "42".to_owned())]);
    plan
}

/// The descendants of a process.
fn descendants(pid: i32) -> Vec<i32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let children = children.split_whitespace().filter_map(|child| child.parse().ok());
    children.flat_map(|child| descendants(child).into_iter().chain([child])).collect()
}

/// Prepares a run, and returns the PID of its process once that has closed its other file descriptors. It keeps the
/// standard streams, the report socket and the binary.
async fn park(host: &Host, node: &mut Node, plan: &LaunchPlan, until: Mono) -> i32 {
    node.client.prepare(plan.clone(), until);
    let keeper = host.keeper_pid().expect("a keeper");
    let is_parked = |pid: &i32| fs::read_dir(format!("/proc/{pid}/fd")).is_ok_and(|open| open.count() == 5);
    eventually("a parked process", || descendants(keeper).into_iter().find(is_parked)).await
}

/// Only root can list the file descriptors of a process that is not dumpable. This also gives the calling thread and
/// its keepers their own mounts, because the mounts of other tests would discard the prepared runs.
fn can_inspect(test: &str) -> bool {
    if !nix::unistd::geteuid().is_root() {
        skip(test, "requires root");
        return false;
    }
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
    // The removal of a mount point affects every namespace.
    let mounts = fs::read_to_string("/proc/thread-self/mounts").unwrap();
    let is_temporary = |path: &&Path| {
        path.parent().is_some_and(|parent| parent.starts_with(std::env::temp_dir()) || parent.ends_with("run/netns"))
    };
    for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new).filter(is_temporary) {
        // This fails if the mount has gone with its parent.
        let _ = umount2(path, MntFlags::MNT_DETACH);
    }
    true
}

#[tokio::test]
async fn a_prepared_process_runs_only_after_its_launch_and_with_its_fence() {
    if !can_inspect("a_prepared_process_runs_only_after_its_launch_and_with_its_fence") {
        return;
    }
    let mut host = Host::new();
    let mut node = host.node().await;
    let plan = expected(&mut host, STAMP);
    let parked = park(&host, &mut node, &plan, NEVER).await;
    // The exit of another run makes the keeper look for processes that it does not know.
    let other = host.script("other", "exit 0");
    node.run(&other).await;
    assert!(!plan.work_dir.join("ran").exists() && host.log(&plan).is_empty());

    let plan = claimed(&plan);
    assert_eq!(node.launch(&plan).await, parked);
    assert_eq!(node.exit(&plan).await.code, Some(0));
    assert_eq!(host.text(&plan, Stream::Stdout), ["42"]);
    assert_eq!(node.count(|event| matches!(event, ProcessEvent::Launched { .. })), 2);
}

/// Whether the writable memory of a process contains a text.
fn memory_has(pid: i32, text: &str) -> bool {
    let memory = fs::File::open(format!("/proc/{pid}/mem")).unwrap();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    maps.lines().filter(|line| line.contains(" rw")).any(|line| {
        let (start, end) = line.split_once(' ').and_then(|(range, _)| range.split_once('-')).unwrap();
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap());
        let mut bytes = vec![0; usize::try_from(end - start).unwrap()];
        memory.read_exact_at(&mut bytes, start).unwrap();
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    })
}

#[tokio::test]
async fn a_child_and_the_spawner_hold_nothing_of_other_runs() {
    if !can_inspect("a_child_and_the_spawner_hold_nothing_of_other_runs") {
        return;
    }
    let mut host = Host::new();
    let mut node = host.node().await;
    let mut other = host.script("other", "exec sleep 600");
    other.env.push(("PASSWORD".to_owned(), "value-of-the-other-run".to_owned()));
    node.launch(&other).await;
    let mut plan = expected(&mut host, STAMP);
    plan.env.push(("PASSWORD".to_owned(), "value-of-this-run".to_owned()));
    let parked = park(&host, &mut node, &plan, NEVER).await;

    let keeper = host.keeper_pid().unwrap();
    let holds = |pid| ["value-of-this-run", "value-of-the-other-run"].map(|value| memory_has(pid, value));
    assert_eq!(holds(keeper), [true, true]);
    assert_eq!(holds(parked), [true, false]);
    assert_eq!(holds(host::spawner_of(keeper).unwrap()), [false, false]);
}

#[tokio::test]
async fn many_exits_behind_one_signal_are_all_reported_while_a_prepared_process_waits() {
    if !can_inspect("many_exits_behind_one_signal_are_all_reported_while_a_prepared_process_waits") {
        return;
    }
    let mut host = Host::new();
    let mut node = host.node().await;
    let others: Vec<_> = (0..30).map(|number| host.script(&format!("other{number}"), "exec sleep 600")).collect();
    let mut pids = Vec::new();
    for other in &others {
        pids.push(node.launch(other).await);
    }
    let plan = expected(&mut host, STAMP);
    let parked = park(&host, &mut node, &plan, NEVER).await;

    let keeper = Pid::from_raw(host.keeper_pid().unwrap());
    kill(keeper, Signal::SIGSTOP).unwrap();
    pids.iter().copied().for_each(host::kill);
    eventually("the runs to exit", || (!pids.iter().copied().any(lives)).then_some(())).await;
    kill(keeper, Signal::SIGCONT).unwrap();
    for other in &others {
        assert_eq!(node.exit(other).await.signal, Some(libc::SIGKILL));
    }
    assert_eq!(node.launch(&claimed(&plan)).await, parked);
}

#[tokio::test]
async fn a_prepared_process_ends_on_request_at_its_deadline_and_with_its_node() {
    if !can_inspect("a_prepared_process_ends_on_request_at_its_deadline_and_with_its_node") {
        return;
    }
    let mut host = Host::new();
    let mut node = host.node().await;
    let keeper = host.keeper_pid().unwrap();
    let is_gone = || descendants(keeper).into_iter().eq(host::spawner_of(keeper)).then_some(());

    let plan = expected(&mut host, STAMP);
    park(&host, &mut node, &plan, NEVER).await;
    node.client.discard(plan.instance.clone());
    eventually("the discarded process to exit", is_gone).await;

    let plan = expected(&mut host, STAMP);
    let now = Duration::from(nix::time::ClockId::CLOCK_BOOTTIME.now().unwrap());
    park(&host, &mut node, &plan, Mono(0) + now + Duration::from_secs(3)).await;
    eventually("the expired process to exit", is_gone).await;

    let plan = expected(&mut host, STAMP);
    park(&host, &mut node, &plan, NEVER).await;
    node.vanish().await;
    eventually("the process of a dead node to exit", is_gone).await;

    let mut node = host.node().await;
    assert_eq!(node.held, []);
    let plan = expected(&mut host, STAMP);
    let parked = park(&host, &mut node, &plan, NEVER).await;
    node.client.shutdown(Duration::from_secs(1)).await;
    assert!(!lives(parked) && !plan.work_dir.join("ran").exists() && host.log(&plan).is_empty());
}

#[tokio::test]
async fn a_launch_starts_from_scratch_if_the_plan_differs_or_the_process_is_dead() {
    if !can_inspect("a_launch_starts_from_scratch_if_the_plan_differs_or_the_process_is_dead") {
        return;
    }
    let mut host = Host::new();
    let mut node = host.node().await;
    let plan = expected(&mut host, "echo $NARUN_FENCE $1");
    let parked = park(&host, &mut node, &plan, NEVER).await;
    let changed = LaunchPlan { args: vec!["new".to_owned()], ..claimed(&plan) };
    assert_eq!(node.run(&changed).await, (Some(0), None));
    assert_eq!(host.text(&changed, Stream::Stdout), ["42 new"]);
    eventually("the outdated process to exit", || (!lives(parked)).then_some(())).await;

    let plan = expected(&mut host, STAMP);
    host::kill(park(&host, &mut node, &plan, NEVER).await);
    let plan = claimed(&plan);
    assert_eq!(node.run(&plan).await, (Some(0), None));
    assert_eq!(host.text(&plan, Stream::Stdout), ["42"]);
}

#[tokio::test]
async fn a_run_sees_what_was_mounted_after_its_preparation() {
    if !can_inspect("a_run_sees_what_was_mounted_after_its_preparation") {
        return;
    }
    let (mut host, disk) = (Host::new(), tempfile::tempdir().unwrap());
    let mut node = host.node().await;
    let plan = expected(&mut host, &format!("cat {}/label", disk.path().display()));
    park(&host, &mut node, &plan, NEVER).await;
    mount(Some("tmpfs"), disk.path(), Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
    fs::write(disk.path().join("label"), "mounted\n").unwrap();
    let plan = claimed(&plan);
    node.run(&plan).await;
    umount2(disk.path(), MntFlags::MNT_DETACH).unwrap();
    assert_eq!(host.text(&plan, Stream::Stdout), ["mounted"]);
}

#[tokio::test]
async fn only_the_launch_reports_why_a_run_cannot_start() {
    let mut host = Host::new();
    let mut node = host.node().await;
    let plan = LaunchPlan { interpreter: Some("no-such-interpreter".to_owned()), ..expected(&mut host, STAMP) };
    node.client.prepare(plan.clone(), NEVER);
    eventually("the preparation", || plan.work_dir.exists().then_some(())).await;
    let error = node.launch_failing(&claimed(&plan)).await;
    assert!(error.contains("no-such-interpreter"), "{error}");
    assert_eq!(node.count(|event| matches!(event, ProcessEvent::LaunchFailed { .. })), 1);
}

#[tokio::test]
async fn a_file_that_is_replaced_after_the_preparation_is_accessible() {
    const TEST: &str = "a_file_that_is_replaced_after_the_preparation_is_accessible";
    if landlock_abi().is_none() {
        return skip(TEST, "requires Landlock");
    }
    if !can_inspect(TEST) {
        return;
    }
    let (mut host, outside) = (Host::new(), tempfile::tempdir().unwrap());
    let mut node = host.node().await;
    let input = outside.path().join("input");
    let replace = |path: &Path, text: &str| {
        fs::write(path.with_extension("new"), text).unwrap();
        fs::rename(path.with_extension("new"), path).unwrap();
    };
    replace(&input, "old\n");
    for (is_replaced, text) in [(false, "old"), (true, "new")] {
        let mut plan = expected(&mut host, &format!("read line < {}; echo $line", input.display()));
        let paths = vec![PathRule { path: input.display().to_string(), modes: Modes::of_letters("r") }];
        plan.confinement.landlock = Some(Landlock { groups: vec![Group::Shared], paths, ..Landlock::default() });
        let parked = park(&host, &mut node, &plan, NEVER).await;
        if is_replaced {
            replace(&input, "new\n");
        }
        let plan = claimed(&plan);
        assert_eq!(node.launch(&plan).await != parked, is_replaced);
        node.exit(&plan).await;
        assert_eq!(host.text(&plan, Stream::Stdout), [text]);
    }
}
