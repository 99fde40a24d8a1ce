//! How the keeper creates a process: in its own memory where possible, otherwise by forking. Neither method may leak
//! anything in the keeper.

use std::fs;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use narun_core::confinement::{Confinement, Group, Landlock, Limits, Modes, Namespaces, PathRule, Reach};
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_node::shells::Processes;

use crate::host::{self, Host, Node, eventually};
use crate::sandbox::landlock_abi;
use crate::skip::skip;

/// A binary that needs no script interpreter.
const TRUE: &str = "/bin/true";

/// The keeper's log messages for a start in its own memory, and for the fallback when that fails.
const BORROWED: &str = "started in borrowed memory";
const FORKED_THEN: &str = "falling back to fork";

/// Starts a keeper with debug logging, and its node. Returns `None` if the keeper cannot create children directly in
/// cgroups.
async fn talkative() -> Option<(Host, Talkative, Node)> {
    let host = Host::new();
    let keeper = Talkative(host.start_keeper(&["--log", "debug"]));
    host.listens().await;
    let node = host.node().await;
    told(&host).contains("by_birth=true").then_some((host, keeper, node))
}

/// A keeper that is this test's child. Killed on drop.
struct Talkative(Child);

impl Drop for Talkative {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn told(host: &Host) -> String {
    fs::read_to_string(host.layout.keeper_log()).expect("the keeper's log")
}

fn times(host: &Host, words: &str) -> usize {
    told(host).matches(words).count()
}

fn rule(path: impl Into<PathBuf>) -> PathRule {
    let path = path.into().into_os_string().into_string().expect("a path that is text");
    PathRule { path, modes: Modes { read: true, write: false, execute: false, create: false } }
}

/// Rules for a program that needs the system's libraries.
fn landlock(paths: Vec<PathRule>) -> Confinement {
    let landlock = Landlock { groups: vec![Group::Shared], paths, ..Landlock::default() };
    Confinement { landlock: Some(landlock), ..Confinement::default() }
}

#[tokio::test]
async fn the_keepers_memory_is_borrowed_where_nothing_can_hold_it_up() {
    let Some((mut host, _keeper, mut node)) = talkative().await else {
        return skip(
            "the_keepers_memory_is_borrowed_where_nothing_can_hold_it_up",
            "no group can be made in which children are born",
        );
    };
    let limited = |cpu_millicores| {
        let limits = Limits { cpu_millicores, ..Limits::default() };
        Confinement { limits, ..Confinement::default() }
    };
    let with_an_init =
        Confinement { namespaces: Namespaces { pid: true, ipc: false, mount: false }, ..Confinement::default() };
    let cases: [(&str, Confinement, bool); 4] = [
        ("plain", Confinement::default(), true),
        ("half-a-cpu", limited(500), true),
        ("a-hundredth-of-one", limited(10), false),
        ("with-an-init", with_an_init, false),
    ];
    let mut borrowed = 0;
    for (name, confinement, borrows) in cases {
        let plan = LaunchPlan { confinement, ..host.plan(name, TRUE) };
        assert_eq!(node.run(&plan).await, (Some(0), None), "{name}");
        borrowed += usize::from(borrows);
        assert_eq!(times(&host, BORROWED), borrowed, "{name}");
    }
    let plan = host.script("script", "exit 3");
    assert_eq!(node.run(&plan).await, (Some(3), None));
    assert_eq!((times(&host, BORROWED), times(&host, FORKED_THEN)), (borrowed, 0), "a script");
}

#[tokio::test]
async fn a_spawner_that_dies_or_hangs_is_replaced_and_its_children_keep_running() {
    let mut host = Host::new();
    let mut node = host.node().await;
    let first = node.launch(&host.script("first", "exec sleep 600")).await;
    let keeper = host.keeper_pid().unwrap();
    let spawner = || host::spawner_of(keeper).expect("a spawner");

    let killed = spawner();
    host::kill(killed);
    eventually("the spawner to exit", || (!host::lives(killed)).then_some(())).await;
    assert_eq!(node.run(&host.script("after-a-kill", "exit 3")).await, (Some(3), None));

    let hung = spawner();
    host::hang(hung);
    let plan = host.script("during-a-hang", ": > ran");
    assert!(node.try_run(&plan).await.is_err());
    assert_eq!(node.run(&host.script("after-a-hang", "exit 4")).await, (Some(4), None));
    assert!(host::lives(first) && !plan.work_dir.join("ran").exists());
    eventually("the hung spawner to exit", || (!host::lives(hung)).then_some(())).await;

    let last = spawner();
    host.kill_keeper();
    eventually("the spawner to exit with its keeper", || (!host::lives(last)).then_some(())).await;
}

/// The keeper's resources and process attributes.
#[derive(PartialEq, Eq, Debug)]
struct State {
    descriptors: usize,
    /// The status lines for blocked, ignored and handled signals, and for privileges.
    status: Vec<String>,
    umask_and_directory: (String, PathBuf),
    /// The owner of its files in /proc: root if the process is not dumpable (proc(5)), otherwise its user.
    owner: u32,
}

impl State {
    fn of(pid: i32) -> Self {
        use std::os::unix::fs::MetadataExt;
        let file = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
        let status = fs::read_to_string(file("status")).expect("a living keeper");
        let keep = |words: &[&str]| -> Vec<String> {
            let lines = status.lines().filter(|line| words.iter().any(|word| line.starts_with(word)));
            lines.map(str::to_owned).collect()
        };
        Self {
            descriptors: fs::read_dir(file("fd")).map_or(0, Iterator::count),
            status: keep(&["SigBlk", "SigIgn", "SigCgt", "Cap", "NoNewPrivs", "Seccomp:", "Uid", "Gid", "Threads"]),
            umask_and_directory: (keep(&["Umask"]).concat(), fs::read_link(file("cwd")).unwrap_or_default()),
            owner: fs::metadata(file("status")).map_or(u32::MAX, |metadata| metadata.uid()),
        }
    }
}

/// Returns the resident anonymous memory of a process, in KiB.
fn own_memory_kib(pid: i32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("a living keeper");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a kernel that counts");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

/// Returns plans with their expected errors. The first succeeds, and each of the others fails at a different step.
fn ways_to_start(host: &mut Host, round: usize) -> Vec<(LaunchPlan, Option<&'static str>)> {
    // Large enough that leaking it on every start is detectable.
    let env = vec![("PATH".to_owned(), "/usr/bin:/bin".to_owned()), ("LONG".to_owned(), "x".repeat(16 * 1024))];
    let confinement = landlock(vec![rule("/usr"), rule("/etc")]);
    let garbage = host.file(&format!("garbage{round}"), "neither a program nor a script");
    let linked = host.plan("linked", TRUE);
    fs::create_dir_all(linked.work_dir.parent().expect("a folder above")).expect("a folder in a temporary directory");
    let _ = std::os::unix::fs::symlink("/", &linked.work_dir);
    let missing = landlock(vec![rule("/usr"), rule("/nowhere/to/be/found")]);
    let ways = [
        (host.plan("well", TRUE), confinement.clone(), None),
        (linked, confinement.clone(), Some("it is a symbolic link")),
        (
            host.plan("garbage", garbage),
            Confinement::default(),
            Some("neither an executable for this machine nor a script"),
        ),
        (host.plan("absent", "/nowhere/program"), confinement, Some("cannot open the binary `/nowhere/program`")),
        (host.plan("missing", TRUE), missing, Some("cannot add a Landlock rule for `/nowhere/to/be/found`")),
    ];
    ways.into_iter()
        .map(|(plan, confinement, error)| (LaunchPlan { confinement, env: env.clone(), ..plan }, error))
        .collect()
}

async fn start_in_all_ways(host: &mut Host, node: &mut Node, rounds: usize) {
    for round in 0..rounds {
        for (plan, error) in ways_to_start(host, round) {
            match error {
                None => {
                    assert_eq!(node.run(&plan).await, (Some(0), None));
                    node.client.acknowledge(plan.run);
                }
                Some(error) => {
                    let said = node.launch_failing(&plan).await;
                    assert!(said.contains(error), "{said}");
                }
            }
        }
    }
}

#[tokio::test]
async fn starts_leave_nothing_in_the_keeper_whether_they_succeed_or_fail() {
    /// A leak would cost 5 × 16 KiB per round, in total ten times the growth allowed below.
    const ROUNDS: usize = 40;
    const GROWTH_MAX_KIB: u64 = 320;
    if landlock_abi().is_none() {
        return skip("starts_leave_nothing_in_the_keeper_whether_they_succeed_or_fail", "the kernel has no Landlock");
    }
    let Some((mut host, _keeper, mut node)) = talkative().await else {
        return skip(
            "starts_leave_nothing_in_the_keeper_whether_they_succeed_or_fail",
            "no group can be made in which children are born",
        );
    };
    let keeper = host.keeper_pid().expect("a keeper");
    start_in_all_ways(&mut host, &mut node, 10).await;
    let (before, memory) = (State::of(keeper), own_memory_kib(keeper));
    assert_eq!(before.owner, 0, "it is not dumpable");
    let borrowed = times(&host, BORROWED);
    start_in_all_ways(&mut host, &mut node, ROUNDS).await;
    // A look-up that must not block fails while any process on the machine mounts something, and the start then forks.
    for _ in 0..ROUNDS {
        let missing = (borrowed + ROUNDS).saturating_sub(times(&host, BORROWED));
        start_in_all_ways(&mut host, &mut node, missing.min(1)).await;
    }
    assert!(times(&host, BORROWED) >= borrowed + ROUNDS, "those that succeed do so in borrowed memory");
    assert!(times(&host, FORKED_THEN) > 0, "those that fail have been tried there");
    eventually("the keeper to be as it was", || (State::of(keeper) == before).then_some(())).await;
    let grown = own_memory_kib(keeper).saturating_sub(memory);
    assert!(grown <= GROWTH_MAX_KIB, "{grown} KiB");
}

#[tokio::test]
async fn a_start_that_hangs_in_a_file_system_holds_up_nobody_else() {
    if !host::is_root() || landlock_abi().is_none() || !PathBuf::from("/dev/fuse").exists() {
        return skip("a_start_that_hangs_in_a_file_system_holds_up_nobody_else", "it needs root, Landlock and FUSE");
    }
    let mut host = Host::new();
    let far = host.layout.root().join("far");
    fs::create_dir(&far).expect("a folder in a temporary directory");
    // A FUSE file system whose server never responds: lookups block until the file descriptor is closed.
    let script = format!(
        "exec 9<>/dev/fuse && mount -i -t fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 none {}",
        far.display()
    );
    let _keeper = Talkative(host.start_keeper_among_mounts(&script));
    host.listens().await;
    let mut node = host.node().await;
    // The path is in the data directory, which instances do not see by default.
    let confinement = Confinement { reach: Some(Reach::Host), ..landlock(vec![rule(far.join("file"))]) };
    let hanging = LaunchPlan { confinement, ..host.plan("hanging", TRUE) };
    node.client.launch(hanging.clone());
    let other = LaunchPlan { confinement: landlock(vec![rule("/usr")]), ..host.plan("other", TRUE) };
    assert_eq!(node.run(&other).await, (Some(0), None));
    let is_hanging = |event: &ProcessEvent| match event {
        ProcessEvent::LaunchFailed { run, .. } | ProcessEvent::Launched { run, .. } => *run == hanging.run,
        _ => false,
    };
    assert_eq!(node.count(is_hanging), 0, "it hangs indeed");
    node.client.kill(hanging.run);
    // Reported as an exit, or as a failed launch if the keeper had not yet noticed that the start was slow.
    let is_over = node.when(|event| match event {
        ProcessEvent::Exited { run, ended } if *run == hanging.run => Some(ended.signal == Some(libc::SIGKILL)),
        ProcessEvent::LaunchFailed { run, error } if *run == hanging.run => Some(error.contains("it was killed")),
        _ => None,
    });
    assert!(is_over.await, "by the kill");
    node.client.shutdown(Duration::from_secs(1)).await;
}
