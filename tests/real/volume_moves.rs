//! Restores, moves and failovers of volumes, and copies of their files.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::PathBuf;

use serde_json::Value;

use crate::cluster::{Cluster, Node, eventually, text};
use crate::host::is_root;
use crate::skip::skip;

/// Appends consecutive numbers to `data/log`, and records in `data/starts` how many it has found at each start.
const COUNTER: &str = r#"#!/bin/sh
touch data/log; n=$(wc -l <data/log); echo $n >>data/starts
trap 'echo $n >data/stopped; exit' TERM
while :; do n=$((n + 1)); echo $n >>data/log; sleep 0.05; done
"#;

fn deploy(cluster: &Cluster, name: &str, more: &str) {
    let schedule = if more.contains("failover") { "0 0 29 2 *" } else { "" };
    let volumes =
        format!("volumes: [{{name: data, path: data, backup: {{consistency: none, schedule: '{schedule}'}}}}]");
    let spec = cluster.file("spec.yaml", format!("name: {name}\ntag: v1\n{volumes}\n{more}\n"));
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.file("counter.sh", COUNTER), "--wait"]);
    for node in 0..cluster.nodes.len() {
        eventually("the volume to be known", || (states(&cluster[node], name) == ["used"]).then_some(()));
        if !schedule.is_empty() {
            let is_own = |it: &Value| it["service"] == name && it["readable"] == true;
            let all = || cluster[node].json(&["volume", "snapshots", "list"]);
            eventually("the first snapshot", || all().as_array().unwrap().iter().any(is_own).then_some(()));
        }
    }
}

fn states(node: &Node, service: &str) -> Vec<String> {
    let volumes = node.json(&["volume", "list", service, "--deleted"]);
    let mut states: Vec<String> = volumes.as_array().unwrap().iter().map(|volume| text(&volume["state"])).collect();
    states.sort();
    states
}

fn file(node: &Node, service: &str, name: &str) -> PathBuf {
    node.layout.volumes().join(format!("{service}-0/data/{name}"))
}

fn read(node: &Node, service: &str, name: &str) -> String {
    fs::read_to_string(file(node, service, name)).unwrap_or_default()
}

/// Waits until the only running instance has started for the `count`th time on its data, and returns its node's index.
fn started(cluster: &Cluster, asked: usize, service: &str, count: usize) -> usize {
    eventually(&format!("start {count} of `{service}`"), || {
        let running: Vec<_> = cluster[asked].instances(service).into_iter().filter(|one| one.runs()).collect();
        let [one] = &running[..] else { return None };
        let at = (0..cluster.nodes.len()).find(|at| cluster[*at].name == one.node)?;
        (read(&cluster[at], service, "starts").lines().count() == count).then_some(at)
    })
}

/// Takes a snapshot, and waits until every node knows it.
fn snapshot(cluster: &Cluster, service: &str) -> String {
    let ids = |node: &Node| -> Vec<String> {
        let all = node.json(&["volume", "snapshots", "list"]);
        all.as_array().unwrap().iter().filter(|it| it["readable"] == true).map(|it| text(&it["id"])).collect()
    };
    let before = ids(&cluster[0]);
    cluster[0].ok(&["volume", "snapshot", service]);
    let id = eventually("the snapshot", || ids(&cluster[0]).into_iter().find(|id| !before.contains(id)));
    (0..cluster.nodes.len())
        .for_each(|at| eventually("the snapshot to be known", || ids(&cluster[at]).contains(&id).then_some(())));
    id
}

fn problem(node: &Node, code: &str) -> Value {
    eventually(&format!("the problem `{code}`"), || {
        let status: Value = serde_json::from_str(&node.run(&["status", "-o", "json"]).stdout).ok()?;
        status["problems"].as_array()?.iter().find(|problem| problem["code"] == code).cloned()
    })
}

#[test]
fn a_snapshot_is_restored_in_place_into_another_service_and_to_a_folder() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    deploy(&cluster, "db", "");
    started(&cluster, 0, "db", 1);
    node.run(&["volume", "restore", "db-0", "-y"]).refused(1, &["has no snapshot"]);
    fs::create_dir(file(node, "db", "deep")).unwrap();
    fs::write(file(node, "db", "deep/note"), "before").unwrap();
    if crate::host::is_root() {
        chown(file(node, "db", "deep/note"), Some(1_234), None).unwrap();
    }
    let owner_and_time = || fs::metadata(file(node, "db", "deep/note")).map(|it| (it.uid(), it.mtime_nsec())).unwrap();
    let original = owner_and_time();
    let id = snapshot(&cluster, "db");
    fs::write(file(node, "db", "deep/note"), "after").unwrap();

    let folder = cluster.dir().join("copy");
    node.ok(&["volume", "restore", "db-0", "--to", folder.to_str().unwrap()]);
    assert_eq!(fs::read_to_string(folder.join("deep/note")).unwrap(), "before");
    node.run(&["volume", "restore", "db-0", "--to", folder.to_str().unwrap()]).refused(1, &["is not empty"]);
    assert_eq!(node.json(&["volume", "files", &id, "deep"])[0]["name"], "note");
    node.run(&["volume", "restore", "db-0", "--path", "missing"]).refused(1, &["missing"]);
    node.ok(&["volume", "restore", "db-0", "--path", "deep/note"]);
    assert_eq!(owner_and_time(), original);
    assert_eq!(["deep/note", "deep/note.before"].map(|name| read(node, "db", name)), ["before", "after"]);

    node.run(&["volume", "restore", "db-0"]).refused(1, &["confirmation is required"]);
    node.ok(&["volume", "restore", "db", "-y"]);
    started(&cluster, 0, "db", 2);
    assert!(!file(node, "db", "deep/note.before").exists());
    assert_eq!(states(node, "db"), ["deleted", "used"]);

    // A stopped service without volumes gets them from the restore.
    let spec = cluster.file("copy.yaml", "name: copy\ntag: v1\nvolumes: [{name: data, path: data}]");
    node.ok(&["deploy", "--config", &spec, &cluster.file("counter.sh", COUNTER), "--wait"]);
    node.ok(&["service", "stop", "copy", "--wait"]);
    node.ok(&["volume", "delete", "copy", "-y", "--now"]);
    node.ok(&["volume", "restore", "copy-0", "--snapshot", &id, "-y"]);
    node.ok(&["service", "start", "copy", "--wait"]);
    started(&cluster, 0, "copy", 2);
    assert_eq!(read(node, "copy", "deep/note"), "before");
}

#[test]
fn a_damaged_snapshot_leaves_the_volume_as_it_is() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    deploy(&cluster, "db", "");
    started(&cluster, 0, "db", 1);
    let mut noise = vec![0; 3 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    fs::write(file(node, "db", "large"), &noise).unwrap();
    snapshot(&cluster, "db");
    for path in fs::read_dir(node.layout.blobs().join("whole")).unwrap().map(|entry| entry.unwrap().path()) {
        let mut blob = fs::read(&path).unwrap();
        if let Some(byte) = blob.get_mut(1 << 19) {
            *byte ^= 1;
            fs::write(&path, blob).unwrap();
        }
    }
    node.run(&["volume", "restore", "db-0", "-y"]).refused(1, &["did not finish", "its volumes are unchanged"]);
    problem(node, "volume-transfer-failed");
    node.running("db", 1);
    assert!(fs::read(file(node, "db", "large")).unwrap() == noise);
    assert_eq!(node.json(&["volume", "cancel", "db-0"])["cancelled"], true);
}

#[test]
fn a_move_loses_no_write_and_files_are_copied_through_any_node() {
    let mut cluster = Cluster::start(2);
    deploy(&cluster, "db", "nodes: [{name: n1}]");
    started(&cluster, 0, "db", 1);
    let (first, second) = (&cluster[0], &cluster[1]);

    let (site, back) = (cluster.dir().join("site"), cluster.dir().join("back"));
    fs::create_dir_all(site.join("deep")).unwrap();
    fs::write(site.join("deep/page"), vec![7; 3 << 20]).unwrap();
    symlink(&site, site.join("link")).unwrap();
    second.ok(&["volume", "cp", site.to_str().unwrap(), "db-0/data:"]);
    second.ok(&["volume", "cp", "db-0:site", back.to_str().unwrap()]);
    assert!(fs::read(back.join("deep/page")).unwrap() == vec![7; 3 << 20] && back.join("link").is_symlink());
    second.run(&["volume", "cp", "db-0:site/link/deep", back.to_str().unwrap()]).refused(1, &["symbolic link"]);
    second.run(&["volume", "cp", site.to_str().unwrap(), "db-0:site/link/"]).refused(1, &["symbolic link"]);
    second.run(&["volume", "cp", "db-0:nothing", back.to_str().unwrap()]).refused(1, &["nothing"]);

    second.run(&["volume", "move", "db-0", "--node", "n1"]).refused(1, &["already on `n1`"]);
    second.ok(&["volume", "move", "db-0"]);
    assert_eq!(started(&cluster, 1, "db", 2), 1);
    assert_eq!(read(second, "db", "starts").lines().last(), read(second, "db", "stopped").lines().next());
    eventually("the old volume to be set aside", || (states(first, "db") == ["deleted", "used"]).then_some(()));
    let old = fs::read_dir(first.layout.deleted_volumes()).unwrap().next().unwrap().unwrap().path();
    assert!(read(second, "db", "log").starts_with(&fs::read_to_string(old.join("log")).unwrap()));

    // A departure offers the move, which returns the instance.
    let offered = second.run(&["leave"]).refused(1, &["--move-volumes"]);
    assert!(offered.contains("lost: the volume `db-0/data`"), "{offered}");
    second.ok(&["leave", "-y", "--move-volumes"]);
    cluster.named("n2").ends();
    assert_eq!(started(&cluster, 0, "db", 3), 0);
    assert!(file(&cluster[0], "db", "site/deep/page").exists());
}

#[test]
fn the_instance_of_a_lost_node_starts_from_a_snapshot_and_the_node_keeps_its_data_aside() {
    let mut cluster = Cluster::start(3);
    deploy(&cluster, "db", "nodes: [{name: n3}]");
    cluster[0].ok(&["node", "drain", "n1", "-y"]);
    cluster[0].ok(&["node", "drain", "n2", "-y"]);
    deploy(&cluster, "auto", "singleton: true\nfailover: {afterSeconds: 10}");
    for node in ["n1", "n2"] {
        cluster[0].ok(&["node", "uncordon", node]);
    }
    let services = ["db", "auto"];
    assert_eq!(services.map(|service| started(&cluster, 0, service, 1)), [2, 2]);
    let [id, _] = services.map(|service| snapshot(&cluster, service));
    services.into_iter().for_each(|service| fs::write(file(&cluster[2], service, "newer"), "").unwrap());
    cluster.named("n3").die();

    eventually("the status to name the snapshot and the command", || {
        let status = cluster[0].run(&["status"]).stdout;
        (status.contains(&id) && status.contains("narun volume restore db-0")).then_some(())
    });
    cluster[0].run(&["volume", "move", "db-0"]).refused(1, &["which is down"]);
    let restored = cluster[0].run(&["volume", "restore", "db-0", "--from", "n3", "-y"]);
    assert!(restored.stderr.contains("warning: `n3` is down"), "{}", restored.stderr);
    restored.done();
    let homes = services.map(|service| started(&cluster, 0, service, 2));
    assert!(!homes.contains(&2));

    cluster.named("n3").start();
    for service in services {
        eventually("the data to be set aside", || (states(&cluster[2], service) == ["deleted", "used"]).then_some(()));
    }
    assert!(text(&problem(&cluster[0], "volume-kept-aside")["message"]).contains("`n3` has returned"));
    for kept in fs::read_dir(cluster[2].layout.deleted_volumes()).unwrap().map(|entry| entry.unwrap().path()) {
        assert!(kept.join("newer").exists());
        assert_eq!(fs::read_to_string(kept.join("starts")).unwrap().lines().count(), 1, "it has not run there again");
    }
    assert_eq!(services.map(|service| started(&cluster, 2, service, 2)), homes);
}

#[test]
fn an_instance_waits_for_its_disk_and_starts_empty_only_on_request() {
    let mut cluster = Cluster::start(1);
    let starts = cluster.file("starts", "");
    let script = cluster.script("db", &format!("echo \"[$(cat data/rows)]\" >>{starts}; exec sleep 600"));
    let spec = cluster.file("db.yaml", "{name: db, tag: v1, volumes: [{name: data, path: data}]}");
    cluster[0].ok(&["deploy", "--config", &spec, &script, "--wait"]);
    let (volumes, away) = (cluster[0].layout.volumes(), cluster.dir().join("away"));
    fs::write(volumes.join("db-0/data/rows"), "rows").unwrap();
    snapshot(&cluster, "db");
    let has_starts =
        |expected: &str| eventually(expected, || (fs::read_to_string(&starts).unwrap() == expected).then_some(()));
    let reboot = |cluster: &mut Cluster, remedy: &dyn Fn(&Node)| {
        cluster.named("n1").die();
        let _ = fs::remove_dir_all(&away);
        fs::rename(&volumes, &away).unwrap();
        cluster.named("n1").start();
        problem(&cluster[0], "volume-missing");
        remedy(&cluster[0]);
    };

    reboot(&mut cluster, &|_| fs::rename(&away, &volumes).unwrap());
    has_starts("[]\n[rows]\n");
    reboot(&mut cluster, &|node| drop(node.ok(&["volume", "restore", "db-0/data", "--yes"])));
    has_starts("[]\n[rows]\n[rows]\n");
    reboot(&mut cluster, &|node| drop(node.ok(&["volume", "reset", "db-0/data", "--yes"])));
    has_starts("[]\n[rows]\n[rows]\n[]\n");
}

#[test]
fn an_instance_waits_for_a_disk_that_is_mounted_at_its_volume() {
    if !is_root() {
        return skip(std::thread::current().name().unwrap_or_default(), "needs root");
    }
    // The nodes inherit the mounts of this thread, which end with the test.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    let system =
        |words: &[&str]| assert!(std::process::Command::new(words[0]).args(&words[1..]).status().unwrap().success());
    system(&["mount", "--make-rprivate", "/"]);
    let cluster = Cluster::start(1);
    let (volume, disk) = (cluster[0].layout.volumes().join("db-0/data"), cluster.dir().join("disk"));
    [&volume, &disk].into_iter().for_each(|folder| fs::create_dir_all(folder).unwrap());
    fs::write(disk.join("rows"), "rows").unwrap();
    let (volume, disk, starts) = (volume.to_str().unwrap(), disk.to_str().unwrap(), cluster.file("starts", ""));
    system(&["mount", "--bind", disk, volume]);
    let script = cluster.script("db", &format!("echo \"[$(cat data/rows)]\" >>{starts}; exec sleep 600"));
    let spec = cluster.file("db.yaml", "{name: db, tag: v1, volumes: [{name: data, path: data}]}");
    cluster[0].ok(&["deploy", "--config", &spec, &script, "--wait"]);
    let has_state = |state: &str| eventually(state, || (states(&cluster[0], "db") == [state]).then_some(()));
    has_state("used");
    cluster[0].ok(&["service", "stop", "db"]);
    has_state("idle");

    system(&["umount", volume]);
    assert_eq!(cluster[0].run(&["volume", "snapshot", "db-0", "--consistency", "none"]).code, 1);
    cluster[0].ok(&["service", "start", "db"]);
    has_state("missing");
    system(&["mount", "--bind", disk, volume]);
    eventually("the second start", || (fs::read_to_string(&starts).unwrap() == "[rows]\n[rows]\n").then_some(()));
    system(&["umount", "--lazy", volume]);
}

#[test]
fn a_dropped_volume_keeps_its_data_while_the_instance_moves_away_and_back() {
    let cluster = Cluster::start(2);
    let deploy = |volumes: &str| {
        let spec =
            format!("{{name: db, tag: v1, nodes: [{{name: n1}}], volumes: [{{name: data, path: data}}, {volumes}]}}");
        cluster[0].ok(&["deploy", "--config", &cluster.file("db.yaml", spec), &cluster.sleeper(), "--wait"]);
    };
    deploy("{name: old, path: old}");
    let rows = cluster[0].layout.volumes().join("db-0/old/rows");
    fs::write(&rows, "rows").unwrap();
    deploy("");
    let move_to = |node| {
        eventually("the move", || {
            (cluster[0].run(&["volume", "move", "db-0", "--node", node]).code == 0).then_some(())
        });
    };
    move_to("n2");
    eventually("the revision for n2", || cluster[0].instances("db").iter().all(|it| it.node == "n2").then_some(()));
    assert_eq!(cluster[0].run(&["service", "rollback", "db", "1"]).code, 1, "`old` would be empty");
    move_to("n1");
    assert_eq!(fs::read_to_string(rows).unwrap(), "rows");
}

#[test]
fn a_deploy_does_not_name_only_the_node_that_a_volume_has_left() {
    let cluster = Cluster::start(2);
    let deploy_on = |node: &str| {
        let spec = format!("{{name: db, tag: v1, nodes: [{{name: {node}}}], volumes: [{{name: data, path: data}}]}}");
        cluster[0].run(&["deploy", "--config", &cluster.file("db.yaml", spec), &cluster.sleeper(), "--wait"])
    };
    let has_volumes = |expected: &[&str]| {
        eventually("the volumes", || (states(&cluster[0], "db") == expected).then_some(()));
    };
    assert_eq!(deploy_on("n1").code, 0);
    has_volumes(&["used"]);
    cluster[0].ok(&["volume", "move", "db-0", "--node", "n2"]);
    has_volumes(&["deleted", "used"]);
    assert_eq!(deploy_on("all").code, 0);
    has_volumes(&["deleted", "used", "used"]);
    deploy_on("n1").refused(1, &["`n2`", "`narun volume delete db-0 --node n2`"]);

    cluster[0].ok(&["service", "stop", "db"]);
    has_volumes(&["deleted", "idle", "idle"]);
    cluster[0].ok(&["volume", "delete", "db-0", "--node", "n2", "-y"]);
    has_volumes(&["deleted", "deleted", "idle"]);
    assert_eq!(deploy_on("n1").code, 0);
    assert_eq!(cluster[0].running("db", 1)[0].node, "n1");
}

#[test]
fn a_stop_takes_a_last_snapshot_for_the_failover() {
    fails_over_with_all_writes(|node| drop(node.ok(&["stop"])));
}

#[test]
fn ctrl_c_takes_a_last_snapshot_for_the_failover() {
    fails_over_with_all_writes(|node| node.signal(libc::SIGINT));
}

fn fails_over_with_all_writes(stop: impl FnOnce(&Node)) {
    let cluster = Cluster::start(3);
    deploy(&cluster, "auto", "singleton: true\nfailover: {afterSeconds: 1}");
    let home = started(&cluster, 0, "auto", 1);
    fs::write(file(&cluster[home], "auto", "last"), "written after the first snapshot").unwrap();
    stop(&cluster[home]);
    let other = (home + 1) % 3;
    let new = started(&cluster, other, "auto", 2);
    assert_eq!(read(&cluster[new], "auto", "last"), "written after the first snapshot");
}
