//! A node with a full disk, and a node whose log has no reader: nothing exits, and the problem is reported.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use narun_exec::logs::Stream;
use narun_node::shells::Processes;

use crate::cluster::{Cluster, eventually};
use crate::host::{self, Host, is_root};
use crate::skip::skip;

/// A small file system mounted over a directory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn at(folder: &Path, options: &str) -> Self {
        fs::create_dir_all(folder).unwrap();
        let none = None::<&str>;
        mount(none, folder, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
        Self(folder.to_owned())
    }

    /// Uses up all free space.
    fn fill(&self) {
        let mut filler = File::create(self.0.join("filler")).unwrap();
        for len in [1 << 20, 4096, 1] {
            while filler.write_all(&vec![1; len]).is_ok() {}
        }
    }

    fn clear(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// More 100 KB secrets than fit into the free space of a new database file.
const SECRETS_MAX: usize = 200;

/// Logs continuously. If the file `BURST` exists, also writes 1 MB and then removes the file.
const APP: &str = r#"
    i=0
    while :; do
        i=$((i+1))
        echo line $i
        if [ -e BURST ]; then
            yes "$(printf '%099d' 0)" | head -n 10000
            rm BURST
        fi
        sleep 0.02
    done
"#;

#[test]
fn a_full_disk_ends_nothing_and_is_reported() {
    if !is_root() {
        return skip("a_full_disk_ends_nothing_and_is_reported", "only root can mount a small disk");
    }
    let hosts = Cluster::empty();
    let mut node = hosts.host("n1");
    node.options = vec!["--http", "off"];
    let disk = SmallDisk::at(node.data_dir(), "size=48m");
    // Declared after the disk, so that the node stops before the disk is unmounted.
    let mut cluster = hosts;
    cluster.admit(node);
    let node = &cluster[0];
    let burst = cluster.dir().join("burst");
    let app = cluster.script("app", &APP.replace("BURST", burst.to_str().unwrap()));
    node.ok(&["deploy", "--name", "app", "--tag", "v1", &app, "--wait"]);
    let tick = cluster.script("tick", "exit 0");
    let cron = ["--run-mode", "cron", "--cron-schedule", "* * * * * *"];
    node.ok(&[&["deploy", "--name", "tick", "--tag", "v1"][..], &cron, &[&tick]].concat());
    let (pid, keeper) = (node.running("app", 1)[0].pid(), node.keeper_pid().unwrap());

    disk.fill();
    eventually("the status to report it", || node.ok(&["status"]).contains("n1: no space on the disk").then_some(()));
    let other = cluster.script("other", "exec sleep 600");
    node.run(&["deploy", "--name", "other", "--tag", "v1", &other]).refused(1, &["is full"]);
    let conf = cluster.file("conf", "x".repeat(100_000));
    node.run(&["files", "add", "conf", &conf]).refused(1, &["is full"]);
    // The database file has some free space of its own, which is used first.
    let long = "x".repeat(100_000);
    let refused = (0..SECRETS_MAX).find_map(|number| {
        let answer = node.feed(&["secret", "set", &format!("long-{number}")], &long);
        (answer.code != 0).then_some(answer)
    });
    refused.expect("a full disk refuses writes").refused(1, &["free up space on its disk"]);
    // The last page of the log file still has free space, so output is lost only after that page is full.
    fs::write(&burst, "").unwrap();
    eventually("the app to write more than its log can hold", || (!burst.exists()).then_some(()));
    // An instance that exits while the disk is full is restarted.
    // SAFETY: an instance of this test's node.
    unsafe { libc::kill(pid, libc::SIGKILL) };
    eventually("another start", || node.running("app", 1).iter().any(|one| one.pid() != pid).then_some(()));
    assert_eq!(node.keeper_pid(), Some(keeper));

    disk.clear();
    eventually("the status to recover", || (!node.ok(&["status"]).contains("no space on the disk")).then_some(()));
    eventually("the log to report the lost output", || {
        let said = node.messages(&["--app", "app", "--stream", "narun"]);
        said.iter().any(|line| line.contains("bytes of output lost: no space left on device")).then_some(())
    });
    node.ok(&["deploy", "--name", "other", "--tag", "v1", &other, "--wait"]);
    node.ok(&["files", "add", "conf", &conf]);
    node.feed(&["secret", "set", "password"], "hunter2").done();
    assert_eq!(node.keeper_pid(), Some(keeper));
}

#[test]
fn a_log_without_a_reader_holds_nothing_up() {
    let mut cluster = Cluster::empty();
    let mut node = cluster.host("n1");
    node.found_unread();
    let program = cluster.sleeper();
    node.ok(&["deploy", "--name", "app", "--tag", "v1", &program, "--wait"]);
    eventually("the status to report it", || {
        node.ok(&["status"]).contains("the node's own log cannot be written: broken pipe").then_some(())
    });
    let mut other = cluster.host("n2");
    other.join(node.ok(&["ticket", "create"]).trim());
    cluster.nodes.extend([node, other]);
    cluster.settled();
    cluster[0].ok(&["stop"]);
    cluster[0].ends();
}

#[tokio::test]
async fn a_keeper_bounds_its_own_log() {
    let mut host = Host::new();
    let log = host.layout.keeper_log();
    File::create(&log).unwrap().set_len(1 << 20).unwrap();
    let mut node = host.node().await;
    let plan = host.script("app", "exit 0");
    node.run(&plan).await;
    assert!(fs::metadata(&log).unwrap().len() < 10_000);
    assert_eq!(fs::metadata(log.with_added_extension("old")).unwrap().len(), 1 << 20);
    assert!(fs::read_to_string(&log).unwrap().contains("exited"));
}

#[tokio::test]
async fn a_keeper_lives_without_its_log() {
    let mut host = Host::new();
    // Every write to `/dev/full` fails with `ENOSPC`; see full(4).
    std::os::unix::fs::symlink("/dev/full", host.layout.keeper_log()).unwrap();
    let mut node = host.node().await;
    let plan = host.script("app", "echo here; exit 7");
    assert_eq!(node.run(&plan).await, (Some(7), None));
    assert_eq!(host.text(&plan, Stream::Stdout), ["here"]);
}

#[tokio::test]
async fn a_low_limit_of_open_files_is_no_limit_of_instances() {
    const SOFT: u64 = 64;
    let mut host = Host::new();
    let mut keeper = host.start_keeper_with_open_files(SOFT);
    host::eventually("the keeper's socket", || host.layout.keeper_socket().exists().then_some(())).await;
    let mut node = host.node().await;
    let mut plans = Vec::new();
    for _ in 0..40 {
        let mut plan = host.script("app", "ulimit -Sn; exec sleep 600");
        plan.instance.index = plans.len() as u32;
        plan.log_dir = host.layout.log_dir(&plan.instance);
        plan.work_dir = host.layout.work_dir(&plan.instance, 0);
        node.launch(&plan).await;
        plans.push(plan);
    }
    let last = plans.last().unwrap();
    host::eventually("its limit", || (host.text(last, Stream::Stdout) == [SOFT.to_string()]).then_some(())).await;
    for plan in &plans {
        node.client.kill(plan.run);
    }
    host.kill_keeper();
    keeper.wait().unwrap();
}
