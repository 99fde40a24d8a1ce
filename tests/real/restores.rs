//! Restored and missing data directories.

use std::fs;
use std::path::Path;

use crate::cluster::{Cluster, Node, eventually, narun_at};

/// Returns the slots that ran and their fences, in start order.
fn stamps(file: &Path) -> Vec<(String, u64)> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let stamp = |line: &str| Some((line.split_once(' ')?.0.to_owned(), line.split_once(' ')?.1.parse().ok()?));
    text.lines().filter_map(stamp).collect()
}

fn put_aside(node: &Node) -> std::path::PathBuf {
    let aside = node.data_dir().with_file_name("aside");
    fs::rename(node.data_dir(), &aside).expect("nobody uses it");
    aside
}

#[test]
fn a_node_restored_from_its_backup_runs_no_slot_again() {
    let mut cluster = Cluster::start(1);
    let file = cluster.dir().join("stamps");
    let job = format!("#!/bin/sh\necho $NARUN_JOB_SCHEDULED_TIME $NARUN_FENCE >> {}\n", file.display());
    let job = cluster.script("job.sh", &job);
    cluster[0].ok(&["deploy", "--name", "tick", "--tag", "v1", "--cron-schedule", "@every 1s", &job]);
    let runs = |count: usize| eventually("runs", || (stamps(&file).len() >= count).then(|| stamps(&file)));
    runs(2);
    let backup = cluster.dir().join("backup");
    let backup = backup.to_str().expect("a plain path");
    assert!(cluster[0].ok(&["backup", backup]).contains("1 binary "));
    cluster[0].run(&["backup", backup]).refused(1, &["is not empty"]);
    let before = runs(6);
    cluster[0].run(&["restore", backup]).refused(1, &["in use by another node"]);
    cluster[0].die();
    cluster[0].run(&["restore", backup]).refused(1, &["already contains a node", "move the directory away first"]);
    put_aside(&cluster[0]);
    cluster[0].ok(&["restore", backup]);
    cluster[0].start();
    let all = runs(before.len() + 2);
    let mut slots: Vec<&String> = all.iter().map(|(slot, _)| slot).collect();
    slots.sort();
    slots.dedup();
    assert_eq!(slots.len(), all.len(), "a slot has run twice: {all:?}");
    assert!(all.windows(2).all(|pair| pair[0].1 < pair[1].1), "a fence went back: {all:?}");
}

#[test]
fn a_copy_of_a_node_that_was_removed_comes_with_a_warning() {
    let mut cluster = Cluster::start(2);
    cluster[0].ok(&["node", "remove", "n2", "-y"]);
    cluster[1].ends_with(1);
    let backup = cluster.dir().join("backup");
    let backup = backup.to_str().expect("a plain path");
    let why = "`n2` was removed from the cluster by `n1`";
    let answer = cluster[1].run(&["backup", backup]);
    assert!(answer.code == 0 && answer.stderr.contains(why), "{answer:?}");
    put_aside(&cluster[1]);
    let answer = cluster[1].run(&["restore", backup]);
    assert!(answer.code == 0 && answer.stderr.contains(why), "{answer:?}");
    assert!(!answer.stdout.contains("narun start"), "it would be refused: {answer:?}");
    cluster[1].fails(&["start"]).refused(1, &[why]);
}

#[test]
fn a_data_directory_whose_disk_is_missing_begins_no_cluster() {
    let mut cluster = Cluster::start(1);
    cluster[0].ok(&["stop"]);
    cluster[0].ends();
    let disk = put_aside(&cluster[0]);
    fs::create_dir(cluster[0].data_dir()).unwrap();
    let words = ["start", "--name", "n1", "--listen", "127.0.0.1:0"];
    cluster[0].fails(&words).refused(1, &["previously held a node", "is not mounted", "--new-cluster"]);
    assert_eq!(fs::read_dir(cluster[0].data_dir()).unwrap().count(), 0, "nothing is left in the mount point");
    fs::remove_dir(cluster[0].data_dir()).unwrap();
    fs::rename(&disk, cluster[0].data_dir()).unwrap();
    cluster[0].start();
    cluster[0].sees(&["n1"]);
    cluster[0].ok(&["stop"]);
    cluster[0].ends();
    put_aside(&cluster[0]);
    fs::create_dir(cluster[0].data_dir()).unwrap();
    cluster[0].launch(&["start", "--new-cluster", "--name", "n1", "--listen", "127.0.0.1:0"]);
    assert!(narun_at(cluster[0].data_dir(), &["status"]).stdout.contains("No problems"));
}
