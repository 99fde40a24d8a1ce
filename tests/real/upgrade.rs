//! What an earlier release stored and runs: its data opens whole, and its nodes and ours form one cluster during an upgrade.
//!
//! `NARUN_TEST_RELEASES` names a folder with released binaries and data directories, packed by xz.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::blobs::{MIB, program_of};
use crate::cluster::{Node, eventually, text};
use crate::host::exe;
use crate::skip::skip;

/// The folder of the released files.
const RELEASES_VARIABLE: &str = "NARUN_TEST_RELEASES";

/// Version 0.4.0, the first one whose data and wire formats are kept.
const FIRST_KEPT: &str = "47d9444";

/// Unpacks a released file with this shell command, which finds it as `$1`. None where there are no releases.
fn unpack(dir: &Path, file: &str, command: &str) -> Option<()> {
    let Some(releases) = std::env::var_os(RELEASES_VARIABLE).map(PathBuf::from) else {
        skip("an upgrade", &format!("{RELEASES_VARIABLE} names no folder with released versions"));
        return None;
    };
    let mut shell = Command::new("sh");
    shell.args(["-c", command, "sh"]).arg(releases.join(file)).current_dir(dir);
    assert!(shell.status().expect("a shell").success(), "{file} cannot be unpacked");
    Some(())
}

/// The program of the earlier release.
fn released_program(dir: &Path) -> Option<PathBuf> {
    unpack(dir, &format!("narun-{FIRST_KEPT}.xz"), r#"xz -dc "$1" > narun-released"#)?;
    let program = dir.join("narun-released");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("its mode");
    Some(program)
}

#[test]
fn data_of_the_first_kept_release_opens_whole() {
    let dir = TempDir::new().expect("a temporary directory");
    let mut node = Node::new(dir.path(), "keep");
    let host = node.data_dir().parent().expect("the host's folder").to_owned();
    let unpacking = r#"tar xJf "$1" && rmdir data && mv d data"#;
    if unpack(&host, &format!("data-{FIRST_KEPT}.tar.xz"), unpacking).is_none() {
        return;
    }
    node.launch(&["start", "--listen", "127.0.0.1:0"]);

    assert_eq!(node.running("busybox-web", 3).len(), 3);
    let history = node.json(&["service", "history", "busybox-web"]);
    let causes: Vec<_> = history.as_array().expect("a list").iter().map(|revision| text(&revision["cause"])).collect();
    assert_eq!(causes, ["scale", "deploy", "deploy"]);
    let names: Vec<_> =
        node.json(&["service", "list"]).as_array().expect("a list").iter().map(|row| text(&row["service"])).collect();
    for name in ["busybox-nightly", "busybox-tick", "busybox-web"] {
        assert!(names.iter().any(|found| found == name), "{name} is missing: {names:?}");
    }
    assert!(!names.iter().any(|found| found == "busybox-gone"), "what was deleted stays deleted");
    // The ledger's account of runs, and their output.
    let runs = node.json(&["cron", "history", "busybox-tick", "-n", "100"]);
    let runs = runs.as_array().expect("a list");
    assert!(runs.iter().filter(|run| run["status"] == "success").count() >= 5, "{runs:#?}");
    assert!(node.messages(&["--app", "busybox-tick"]).iter().any(|line| line == "tick 2026-12-17T18:34:11.000Z"));
    // Paused as it was; it goes on where it is told to.
    node.ok(&["cron", "resume", "busybox-tick"]);
    let before = runs.iter().map(|run| text(&run["scheduled_at"])).max().expect("runs");
    eventually("the schedule to go on", || {
        let runs = node.json(&["cron", "history", "busybox-tick", "-n", "5"]);
        let is_new = |run: &serde_json::Value| run["status"] == "success" && text(&run["scheduled_at"]) > before;
        runs.as_array().expect("a list").iter().any(is_new).then_some(())
    });
}

#[test]
fn a_cluster_works_through_a_rolling_upgrade() {
    let dir = TempDir::new().expect("a temporary directory");
    let Some(released) = released_program(dir.path()) else { return };
    let mut nodes = ["n1", "n2", "n3"].map(|name| Node::new(dir.path(), name));
    let names = ["n1", "n2", "n3"];
    for node in &mut nodes {
        node.install(released.clone());
    }
    nodes[0].found();
    let ticket = nodes[0].first_ticket();
    nodes[1].join(&ticket);
    nodes[2].join(&ticket);
    nodes[0].sees(&names);

    // A service on each node, and a schedule whose runs write down their slot where no version of narun has a say.
    let stamps = dir.path().join("stamps");
    let file = |name: &str, script: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("a file in a temporary directory");
        path.to_str().expect("a path that is text").to_owned()
    };
    let web = file("web.sh", "exec sleep 1000");
    let job = file("job.sh", &format!("echo $NARUN_JOB_SCHEDULED_TIME $NARUN_FENCE >> {}", stamps.display()));
    nodes[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--node", "all", &web, "--wait"]);
    nodes[1].ok(&["deploy", "--name", "job", "--tag", "v1", "--cron-schedule", "* * * * * *", &job]);
    let read = || std::fs::read_to_string(&stamps).unwrap_or_default();
    let more_runs = |what: &str| {
        let before = read().lines().count();
        eventually(what, || (read().lines().count() >= before + 3).then_some(()));
    };
    more_runs("runs before the upgrade");

    for turn in 0..nodes.len() {
        let pids = |node: &Node| node.running("web", 3).iter().map(|instance| instance.pid()).collect::<Vec<_>>();
        let before = pids(&nodes[turn]);
        // As a package does it: the program is replaced, and the node's process restarted.
        nodes[turn].signal(libc::SIGTERM);
        nodes[turn].ends();
        nodes[turn].install(exe());
        nodes[turn].start();
        for node in &nodes {
            node.sees(&names);
        }
        assert_eq!(pids(&nodes[turn]), before, "an upgrade restarts no instance");
        more_runs("runs during the upgrade");
        // Each version takes what the other one wrote.
        for (author, node) in nodes.iter().enumerate() {
            let tag = format!("v{turn}{author}");
            // Earlier versions ask for 16 MiB at a time.
            let (size, program) = (if turn == 0 { 17 * MIB } else { 100_000 }, dir.path().join("program"));
            std::fs::write(&program, program_of(size, (3 * turn + author) as u8)).expect("a file");
            node.ok(&[
                "deploy",
                "--name",
                &format!("by-{}", node.name),
                "--tag",
                &tag,
                "--node",
                "all",
                program.to_str().expect("a path that is text"),
                "--wait",
            ]);
            for reader in &nodes {
                reader.running(&format!("by-{}", node.name), 3);
            }
        }
    }

    let mut slots = BTreeMap::new();
    for line in read().lines() {
        *slots.entry(line.split(' ').next().unwrap_or_default().to_owned()).or_insert(0) += 1;
    }
    let doubled: Vec<_> = slots.iter().filter(|(_, runs)| **runs != 1).collect();
    assert!(doubled.is_empty(), "slots that ran more than once: {doubled:?}");
}
