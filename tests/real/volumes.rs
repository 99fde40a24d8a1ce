//! Volumes: data that outlives programs, revisions and, for a day, services.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use narun_core::ids::{VolumeId, VolumeName};
use narun_core::plan::GivenVolume;
use narun_exec::logs::Stream;

use crate::cluster::{Cluster, Node, eventually};
use crate::host::{Host, is_root};
use crate::skip::skip;

/// Appends its argument to a file in its volume, and prints the file.
const SCRIPT: &str = "#!/bin/sh\necho $1 >>$2/log; echo $(cat $2/log); exec sleep 600\n";

fn deploy(cluster: &Cluster, node: &Node, word: &str, path: &str, more: &str) {
    let script = cluster.file("db.sh", SCRIPT);
    let volumes = format!("volumes: [{{name: data, path: {path}}}]");
    let spec = cluster.file("db.yaml", format!("name: db\ntag: v1\nargs: [{word}, {path}]\n{volumes}\n{more}\n"));
    node.ok(&["deploy", "--config", &spec, &script, "--wait"]);
}

fn says(node: &Node, wanted: &str) {
    eventually(&format!("`db` to say `{wanted}`"), || {
        node.messages(&["--app", "db"]).iter().any(|line| line == wanted).then_some(())
    });
}

fn states(node: &Node) -> Vec<Value> {
    let volumes = node.json(&["volume", "list"]);
    volumes.as_array().unwrap().iter().map(|volume| volume["state"].clone()).collect()
}

#[test]
fn each_scale_up_warns_that_instances_share_no_data() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    deploy(&cluster, node, "one", "data", "");
    for (count, warns) in [("2", true), ("2", false), ("1", false), ("2", true)] {
        let answer = node.run(&["service", "scale", "db", count, "--wait"]);
        assert_eq!((answer.code, answer.stderr.contains("warning")), (0, warns), "{count}: {}", answer.stderr);
        eventually("two volumes", || (states(node).len() == 2).then_some(()));
    }
}

#[test]
fn data_outlives_programs_revisions_and_services() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    deploy(&cluster, node, "one", "data", "");
    says(node, "one");
    deploy(&cluster, node, "two", "data", "");
    says(node, "one two");
    let volumes = node.json(&["volume", "list", "db"]);
    assert_eq!((&volumes[0]["instance"], &volumes[0]["state"]), (&json!("db-0"), &json!("used")));
    node.run(&["volume", "delete", "db", "-y"]).refused(1, &["uses the volume `data`", "narun service stop db"]);

    // A new service with the same name gets a new volume, and the old service can be restored with its data.
    node.ok(&["service", "delete", "db", "-y"]);
    deploy(&cluster, node, "three", "data", "");
    says(node, "three");
    node.run(&["service", "restore", "db"]).refused(1, &["service `db` already exists"]);
    node.ok(&["service", "delete", "db", "-y"]);
    eventually("both volumes to be orphaned", || (states(node) == ["orphaned", "orphaned"]).then_some(()));
    node.ok(&["service", "restore", "db", "--revision", "2", "--wait"]);
    says(node, "one two two");

    node.ok(&["service", "stop", "db", "--wait"]);
    let deleted = node.ok(&["volume", "delete", "db-0/data", "-y"]);
    assert_eq!(deleted.lines().count(), 2, "{deleted}");
    assert_eq!(states(node), Vec::<Value>::new());
    assert_eq!(node.run(&["volume", "delete", "db", "-y"]).done(), "");
    node.ok(&["service", "start", "db", "--wait"]);
    says(node, "two");
}

#[test]
fn what_was_kept_in_the_working_directory_becomes_the_volume() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let script = cluster.file("db.sh", "#!/bin/sh\nmkdir -p data; echo before >>data/log; exec sleep 600\n");
    node.ok(&["deploy", "--name", "db", "--tag", "v0", "--node", "any", &script, "--wait"]);
    let log = node.layout.instances().join("db-0/data/log");
    eventually("the program to write", || log.exists().then_some(()));
    deploy(&cluster, node, "after", "data", "");
    says(node, "before after");
    assert_eq!(fs::read_to_string(node.layout.volumes().join("db-0/data/log")).unwrap(), "before\nafter\n");
}

#[test]
fn volumes_are_mounted_where_programs_look_for_them() {
    if !is_root() {
        return skip("volumes_are_mounted_where_programs_look_for_them", "only root may mount");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let text = path.to_str().unwrap();
    let spec = format!("name: db\ntag: v1\nvolumes: [{{name: data, path: {text}}}]\n");
    let (spec, script) = (cluster.file("db.yaml", spec), cluster.file("db.sh", SCRIPT));
    node.run(&["deploy", "--config", &spec, &script, "--dry-run"])
        .refused(1, &["the path does not exist on this host"]);
    fs::create_dir(&path).unwrap();
    deploy(&cluster, node, "one", text, "");
    says(node, "one");
    // The data stays accessible after a change of user, and under Landlock.
    deploy(&cluster, node, "two", text, "user: nobody");
    says(node, "one two");
    let rules = "mode: landlock\nlandlock: {shared: true, stdio: true, paths: [{path: /bin, modes: rx}, {path: /usr/bin, modes: rx}]}";
    deploy(&cluster, node, "three", text, &format!("user: nobody\n{rules}"));
    says(node, "one two three");
    assert_eq!(fs::read_dir(&path).unwrap().count(), 0, "nothing of it is seen on the host");
    // Size limits need a file system with project quotas.
    let spec = format!("name: db\ntag: v1\nvolumes: [{{name: data, path: {text}, sizeMB: 5}}]\n");
    let limited = cluster.file("db.yaml", &spec);
    let refused = node.run(&["deploy", "--config", &limited, &script, "--dry-run"]);
    if refused.code == 0 {
        return skip("volumes_are_mounted_where_programs_look_for_them", "this file system has project quotas");
    }
    refused.refused(1, &["cannot limit the volume `data` to 5 MiB", "prjquota"]);
    let best = cluster.file("db.yaml", format!("{spec}enforce: best-effort\nargs: [four, {text}]\n"));
    node.ok(&["deploy", "--config", &best, &script, "--wait"]);
    says(node, "one two three four");
}

#[tokio::test]
#[ignore = "needs folders on file systems with project quotas: scripts/vm-tests.sh has ext4 and XFS"]
async fn folders_hold_no_more_than_they_may() {
    let folders = std::env::var_os("NARUN_TEST_QUOTAS").expect("the folders");
    for quotas in std::env::split_paths(&folders).collect::<Vec<_>>() {
        limits_hold_in(quotas).await;
    }
}

async fn limits_hold_in(quotas: PathBuf) {
    const MEBIBYTE: u64 = 1 << 20;
    let mut host = Host::new();
    let mut node = host.node().await;
    let write =
        |name: &str, count: u32| format!("dd if=/dev/zero of={name} bs=1024k count={count} 2>/dev/null; echo $?");
    let script = [
        write("data/a", 3),
        write("data/b", 3),
        write("c", 3),
        write("d", 3),
        "rm data/a c".into(),
        write("data/b", 3),
    ];
    let mut plan = host.script("db", &script.join("\n"));
    let id = VolumeId { instance: plan.instance.clone(), origin: 0, name: VolumeName::new("data").unwrap() };
    let volume = |len_max| GivenVolume {
        id: id.clone(),
        path: "data".into(),
        folder: quotas.join("db"),
        len_max,
        must_exist: false,
        is_shared: false,
        is_read_only: false,
        subpath: None,
        upload: None,
        binds_when_written: false,
    };
    plan.work_dir = quotas.join("work");
    plan.volumes = vec![volume(Some(4 * MEBIBYTE))];
    plan.confinement.limits.disk_max = 4 * MEBIBYTE;
    assert_eq!(node.run(&plan).await, (Some(0), None));
    assert_eq!(host.text(&plan, Stream::Stdout), ["0", "1", "0", "1", "0"]);
    // Without the limits, the writes succeed.
    let script = [write("data/big", 6), write("big", 6)].join("\n");
    let mut free = host.script("db", &script);
    (free.work_dir, free.volumes) = (plan.work_dir, vec![volume(None)]);
    assert_eq!(node.run(&free).await, (Some(0), None));
    assert_eq!(host.text(&free, Stream::Stdout).last_chunk::<2>().unwrap(), &["0", "0"]);
}
