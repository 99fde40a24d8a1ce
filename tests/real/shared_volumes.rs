//! Volumes that several parts of an app mount, and volumes that change their names.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually};
use crate::host::is_root;

/// A part that writes a file named after its instance and release, reports whether it could, and keeps running.
fn part(release: &str, more: &Value) -> Value {
    let script = format!(
        "if touch data/$NARUN_INSTANCE_ID-{release}; then echo wrote; else echo refused; fi; \
         exec sleep 600"
    );
    let mut part = json!({ "source": "none", "command": "/bin/sh", "args": ["-c", script] });
    part.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    part
}

fn app_file(cluster: &Cluster, shared: &Value, services: &Value) -> String {
    cluster
        .file("shop/narun.yaml", json!({ "name": "shop", "sharedVolumes": shared, "services": services }).to_string())
}

fn folder(node: &Node, volume: &str) -> PathBuf {
    node.layout.volumes().join(volume)
}

fn has_files(node: &Node, volume: &str, expected: &[&str]) {
    eventually(&format!("{expected:?} in `{volume}`"), || {
        let names = fs::read_dir(folder(node, volume)).ok()?.map(|it| it.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        (names == expected).then_some(())
    });
}

fn readable_snapshots(node: &Node, service: &str) {
    eventually(&format!("a snapshot of `{service}`"), || {
        let all = node.json(&["volume", "snapshots", "list"]);
        all.as_array()?.iter().any(|it| it["service"] == service && it["readable"] == true).then_some(())
    });
}

#[test]
fn a_renamed_part_keeps_its_data_and_its_snapshots() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let file = |key: &str, volume: &str, former: Value| {
        let volumes = json!([{ "name": volume, "path": "data", "renamedFrom": former }]);
        app_file(&cluster, &json!({}), &json!({ key: part("a", &json!({ "volumes": volumes })) }))
    };
    node.ok(&["up", &file("db", "data", Value::Null)]);
    has_files(node, "shop-db-0/data", &["shop-db-0-a"]);
    node.ok(&["volume", "snapshot", "shop-db", "--consistency", "none"]);
    fs::write(folder(node, "shop-db-0/data/later"), "").unwrap();

    node.run(&["up", "-y", &file("pg", "main", Value::Null)]).refused(1, &["renamedFrom: db/data", "--empty-volumes"]);
    node.ok(&["up", &file("pg", "main", json!("db/data"))]);
    has_files(node, "shop-pg-0/main", &["later", "shop-db-0-a", "shop-pg-0-a"]);
    readable_snapshots(node, "shop-pg");
    node.ok(&["volume", "restore", "shop-pg-0", "-y"]);
    has_files(node, "shop-pg-0/main", &["shop-db-0-a", "shop-pg-0-a"]);

    node.ok(&["app", "rollback", "shop", "1"]);
    has_files(node, "shop-db-0/data", &["shop-db-0-a", "shop-pg-0-a"]);
    node.ok(&["volume", "reset", "shop-db-0", "-y"]);
    has_files(node, "shop-db-0/data", &["shop-db-0-a"]);
    node.ok(&["up", "-y", "--empty-volumes", &file("cache", "data", Value::Null)]);
    has_files(node, "shop-cache-0/data", &["shop-cache-0-a"]);
}

#[test]
fn parts_that_share_a_volume_are_updated_moved_and_restored_with_it() {
    const VOLUME: &str = "shop-shared-0/uploads";
    let cluster = Cluster::start(2);
    let file = |release: &str| {
        let mount = |is_read_only| json!([{ "name": "uploads", "path": "data", "readOnly": is_read_only }]);
        let web = part(release, &json!({ "replicas": 2, "order": "start-first", "sharedVolumes": mount(false) }));
        let reader = part("a", &json!({ "sharedVolumes": mount(true) }));
        let services = if is_root() { json!({ "web": web, "reader": reader }) } else { json!({ "web": web }) };
        app_file(&cluster, &json!({ "uploads": { "backup": { "consistency": "stop" } } }), &services)
    };
    let runs_on = |node: &Node| {
        eventually("the instances to run with their volume", || {
            let instances = node.instances("shop-web");
            (instances.len() == 2 && instances.iter().all(|it| it.runs() && it.node == node.name)).then_some(())
        });
    };
    cluster[0].ok(&["up", &file("a")]);
    let home = usize::from(folder(&cluster[1], VOLUME).exists());
    let (first, second) = (&cluster[home], &cluster[1 - home]);
    runs_on(first);
    if is_root() {
        eventually("the reader to fail", || {
            first.messages(&["--app", "shop-reader"]).contains(&"refused".to_owned()).then_some(())
        });
    }
    cluster[0].ok(&["up", &file("b")]);
    let all = ["shop-web-0-a", "shop-web-0-b", "shop-web-1-a", "shop-web-1-b"];
    has_files(first, VOLUME, &all);

    first.ok(&["volume", "snapshot", "shop-shared"]);
    runs_on(first);
    if is_root() {
        first.ok(&["volume", "snapshot", "shop-shared", "--consistency", "freeze"]);
    }
    fs::write(folder(first, VOLUME).join("a-later"), "").unwrap();
    let drained = first.json(&["node", "drain", &first.name, "--move-volumes"]);
    assert_eq!(drained["changed"], true, "no instance stops, so there is no question");
    runs_on(second);
    has_files(second, VOLUME, &[&["a-later"], &all[..]].concat());
    assert_eq!(second.json(&["up", &file("b"), "--diff"])["changed"], false);

    readable_snapshots(second, "shop-shared");
    second.ok(&["volume", "restore", "shop-shared-0", "-y"]);
    runs_on(second);
    has_files(second, VOLUME, &all);
}
