//! Blob storage: incremental uploads, `narun image`, the size limit, and the repair of lost replicas.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use serde_json::{Value, json};

use narun_blobs::plan::{Holders, replica_nodes};
use narun_core::ids::{BlobHash, NodeKey};

use crate::blobs::{MIB, program_of, receives_some, size_of, usage};
use crate::cluster::{Cluster, Node, eventually, text};

/// Deploys a 2 MiB version of `web` to all nodes.
fn deploy(cluster: &Cluster, version: u8) {
    let program = cluster.file("web", program_of(2 * MIB, version));
    cluster[0].ok(&["deploy", "--name", "web", "--tag", &format!("v{version}"), "--node", "all", &program, "--wait"]);
}

fn column(rows: &Value, key: &str) -> Vec<String> {
    rows.as_array().unwrap().iter().map(|row| text(&row[key])).collect()
}

/// Waits until the nodes that store `image` report these states.
fn is_kept_as(node: &Node, image: &str, states: &[&str]) {
    eventually(&format!("`{image}` to be kept as {states:?}"), || {
        let mut found = column(&node.json(&["image", "info", image])[0]["nodes"], "state");
        found.sort();
        (found == states).then_some(())
    });
}

fn on_disk(node: &Node) -> usize {
    (size_of(&node.layout.blobs().join("whole")) + size_of(&node.layout.executables())) as usize / MIB
}

#[test]
fn only_what_nothing_needs_is_removed() {
    let mut cluster = Cluster::start(4);
    (1..=4).for_each(|version| deploy(&cluster, version));
    let node = &cluster[1];
    is_kept_as(node, "web:v4", &["in-use"; 4]);
    is_kept_as(node, "web:v3", &["cached", "replica", "replica", "replica"]);
    node.run(&["image", "delete", "web:v4", "--force", "-y"]).refused(1, &["current revision 4 of `web`"]);
    node.run(&["image", "delete", "web", "--force", "-y"]).refused(1, &["nothing was deleted"]);
    node.run(&["image", "delete", "web:v1"]).refused(1, &["rollback to revision 1", "--force"]);
    node.run(&["image", "delete", "web:v1", "--force"]).refused(1, &["-y"]);
    node.run(&["image", "delete", "web:v9"]).refused(1, &["no image is named `web:v9`"]);

    let total = |cluster: &Cluster| cluster.nodes.iter().map(on_disk).sum::<usize>();
    let planned = node.json(&["image", "gc", "--dry-run"]);
    assert_eq!(total(&cluster), 4 * 4 * 4);
    assert_eq!(node.json(&["image", "gc"]), planned);
    eventually("three copies of each old version", || (total(&cluster) == 4 * 4 + 3 * 3 * 2).then_some(()));

    assert!(node.ok(&["image", "delete", "web:v2", "--force", "-y"]).contains("discarded a rollback to revision 2"));
    assert!(node.ok(&["image", "gc", "--keep", "1", "-y"]).contains("discarded a rollback to revision 1"));
    eventually("one old version", || (total(&cluster) == 4 * 4 + 3 * 2).then_some(()));
    cluster[1].crash();
    cluster[1].start();
    assert_eq!(column(&cluster[1].json(&["list-images"]), "tag"), ["v3", "v4"]);
    cluster[1].run(&["service", "rollback", "web", "2"]).refused(1, &["was released"]);
    cluster[1].ok(&["service", "rollback", "web", "--wait"]);
    is_kept_as(&cluster[0], "web:v3", &["in-use"; 4]);

    cluster[0].ok(&["service", "delete", "web", "-y"]);
    assert_eq!(
        cluster[0].json(&["image", "info", "web:v4"])[0]["kept_for"][0]["kind"],
        "restore",
        "not the last alone"
    );
    cluster[0].run(&["image", "delete", "web"]).refused(1, &["restore of the deleted service"]);
    cluster[0].ok(&["image", "delete", "web", "--force", "-y"]);
    cluster[0].run(&["service", "restore", "web"]).refused(1, &["was released"]);
    eventually("empty stores", || {
        cluster[0].ok(&["image", "gc"]);
        (total(&cluster) == 0).then_some(())
    });
}

#[test]
fn what_waiting_jobs_and_files_need_survives_a_collection() {
    let mut cluster = Cluster::start(1);
    cluster[0].ok(&["queue", "pause", "default"]);
    let job = cluster[0].ok(&["job", "submit", "--script", &cluster.script("job.sh", "echo done")]);
    cluster[0].ok(&["files", "add", "notes", &cluster.file("notes", "text")]);
    // After a restart, only the ledger knows of the job.
    cluster[0].crash();
    cluster[0].start();
    assert_eq!(cluster[0].ok(&["image", "gc", "--keep", "0"]), "freed nothing\n");
    eventually("the job to be known", || cluster[0].ok(&["image", "list", "--all"]).contains(" job ").then_some(()));
    let digests = column(&cluster[0].json(&["image", "list", "--all"]), "digest");
    cluster[0].run(&["image", "delete", &digests[0], "--force", "-y"]).refused(1, &["a job"]);
    cluster[0].run(&["image", "delete", "notes", "--force", "-y"]).refused(1, &["narun files delete notes"]);
    cluster[0].ok(&["queue", "resume", "default"]);
    eventually("it to succeed", || {
        (cluster[0].json(&["job", "info", job.trim()])["state"] == "succeeded").then_some(())
    });
}

#[test]
fn a_store_keeps_to_its_limit_or_says_why_not() {
    let mut cluster = Cluster::start_with(1, &["--store-limit", "9MiB"]);
    (1..=3).for_each(|version| deploy(&cluster, version));
    eventually("old executables to go", || (on_disk(&cluster[0]) == 8).then_some(()));
    let next = cluster.file("next", program_of(2 * MIB, 4));
    cluster[0].run(&["files", "add", "next", &next]).refused(1, &["`--store-limit` is 9.0 MiB", "image gc --keep"]);
    cluster[0].run(&["deploy", "--name", "web", "--tag", "v4", &next, "--dry-run"]).refused(1, &["`--store-limit`"]);

    cluster[0].crash();
    let config = cluster.file("node.yaml", "store_limit: 7 MiB\nupload_limit: off\n");
    cluster[0].launch(&["start", "--config", &config]);
    let is_reported = || cluster[0].run(&["status"]).stdout.contains("over `--store-limit`");
    eventually("the problem to show", || is_reported().then_some(()));
    assert_eq!(on_disk(&cluster[0]), 8, "every blob is referenced");
    cluster[0].ok(&["image", "gc", "--keep", "0", "-y"]);
    let start = |seed: u8| {
        let mut add =
            cluster[0].command(&["files", "add", &format!("f{seed}"), &cluster.file("f", program_of(2 * MIB, seed))]);
        add.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let taken = [5, 6, 7, 8].map(start).map(|mut upload| usize::from(upload.wait().unwrap().success()));
    assert_eq!(taken.iter().sum::<usize>(), 1, "concurrent uploads share the free space");
    eventually("the problem to go", || (!is_reported()).then_some(()));
}

#[test]
fn an_upload_sends_only_what_the_node_lacks() {
    let cluster = Cluster::start(2);
    let mut content = program_of(96 * MIB, 1);
    let large = cluster.file("large", &content);
    let mut upload = cluster[0].command(&["files", "add", "large", &large]).stderr(Stdio::null()).spawn().unwrap();
    receives_some(&cluster[0]);
    upload.kill().unwrap();
    upload.wait().unwrap();
    assert_eq!(cluster[0].json(&["files", "list"]), json!([]));
    let add = |name: &str, path: &str| {
        let answer = cluster[0].run(&["files", "add", name, path]);
        assert_eq!(answer.code, 0, "{answer:?}");
        is_kept_as(&cluster[0], name, &["replica"; 2]);
        answer.stderr
    };
    assert!(add("large", &large).contains("MiB of 96.0 MiB, the node has the rest"));

    // A modified copy inside a directory.
    let (folder, before) = (cluster.dir().join("folder"), usage(&cluster[1], "received"));
    content.splice(40 * MIB..40 * MIB, *b"one more line\n");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("changed"), &content).unwrap();
    assert!(add("folder", folder.to_str().unwrap()).contains("KiB of 96.0 MiB"));
    assert!(usage(&cluster[1], "received") - before < MIB / 2);
}

#[test]
fn lost_copies_are_replaced_at_a_limited_rate() {
    let mut cluster = Cluster::start_with(4, &["--repair-limit", "1MiB/s"]);
    let keys = cluster[0].json(&["node", "list"]);
    let keys: Vec<NodeKey> = column(&keys, "key").iter().map(|key| key.parse().unwrap()).collect();
    let nodes = Holders { open: keys.iter().copied().collect(), ..Holders::default() };
    let keepers = replica_nodes(&BlobHash::of(&program_of(6 * MIB, 1)), &nodes);
    let spare = keys.iter().position(|key| !keepers.contains(key)).unwrap();
    let lost = (spare + 1) % keys.len();
    cluster[lost].ok(&["files", "add", "data", &cluster.file("data", program_of(6 * MIB, 1))]);
    is_kept_as(&cluster[spare], "data", &["replica"; 3]);
    cluster[lost].die();
    let log = eventually("a new copy", || Some(cluster[spare].log()).filter(|log| log.contains(" fetched ")));
    let millis = log.split(" ms=").nth(1).unwrap().split_whitespace().next().unwrap();
    assert!(millis.parse::<u64>().unwrap() > 5_500, "faster than its limit allows: {millis} ms");
    assert_eq!(on_disk(&cluster[spare]), 6);
}

#[test]
fn removed_files_are_detected_and_replaced() {
    let cluster = Cluster::start(4);
    (1..=2).for_each(|version| deploy(&cluster, version));
    is_kept_as(&cluster[0], "web:v1", &["cached", "replica", "replica", "replica"]);
    let states = column(&cluster[0].json(&["image", "info", "web:v1"])[0]["nodes"], "state");
    let mode = || fs::metadata(cluster[0].layout.executables()).unwrap().permissions().mode();
    let mode_before = mode();
    for (node, state) in cluster.nodes.iter().zip(states) {
        fs::remove_dir_all(node.layout.executables()).unwrap();
        if state == "replica" {
            fs::remove_dir_all(node.layout.blobs()).unwrap();
        }
    }
    // The cached copy is the last one.
    cluster[0].ok(&["image", "gc"]);
    let has_executable = |node: &Node| size_of(&node.layout.executables()) > 0;
    eventually("the executables to be back", || cluster.nodes.iter().all(has_executable).then_some(()));
    assert!(mode() & mode_before == mode_before, "instances of other users are locked out");
    cluster[0].ok(&["service", "rollback", "web", "--wait"]);

    cluster.nodes.iter().for_each(|node| fs::remove_dir_all(node.layout.blobs()).unwrap());
    cluster[0].ok(&["image", "usage"]);
    eventually("the loss to show", || {
        cluster[0].run(&["status"]).stdout.contains("no node has its binary").then_some(())
    });
}

#[test]
fn a_transfer_ends_when_nothing_refers_to_its_blob() {
    let cluster = Cluster::start_with(2, &["--upload-limit", "64KiB/s"]);
    cluster[0].ok(&["files", "add", "slow", &cluster.file("slow", program_of(16 * MIB, 1))]);
    eventually("it to be under way", || (usage(&cluster[1], "partial") > 0).then_some(()));
    let percent = || cluster[0].json(&["image", "info", "slow"])[0]["fetching"][0]["percent"].as_u64();
    eventually("its progress to show", || percent().filter(|percent| (1..100).contains(percent)));
    assert!(cluster[0].ok(&["image", "info", "slow"]).contains("(fetching, "));
    cluster[0].ok(&["files", "delete", "slow", "-y"]);
    eventually("its part to be given up", || {
        cluster[0].ok(&["image", "gc"]);
        (size_of(&cluster[1].layout.blobs()) == 0).then_some(())
    });
}

#[test]
fn a_schedule_continues_after_its_executable_was_altered() {
    let cluster = Cluster::start(1);
    let (node, stamp) = (&cluster[0], cluster.dir().join("stamp"));
    let script = cluster.script("tick.sh", &format!("touch {}", stamp.display()));
    node.ok(&[
        "deploy",
        "--name",
        "tick",
        "--tag",
        "v1",
        "--run-mode",
        "cron",
        "--cron-schedule",
        "* * * * * *",
        &script,
    ]);
    eventually("a run", || fs::remove_file(&stamp).ok());
    let content = fs::read(script).unwrap();
    let executable = node.layout.executable(&BlobHash::of(&content));
    fs::rename(cluster.script("other.sh", "true"), &executable).unwrap();
    eventually("it to be made again", || (fs::read(&executable).ok()? == content).then_some(()));
    eventually("another run", || fs::remove_file(&stamp).ok());
}
