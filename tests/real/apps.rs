//! Apps: a folder and one file, deployed, updated and rolled back as a whole.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually};

const SHOP: &str = "
name: shop
secretsFile: secrets.txt
preDeploy: sh app.sh migrate
services:
  db: {source: none, command: /bin/sleep, args: ['600']}
  web: {command: exec sh app.sh web, dependsOn: [db]}
  worker: {command: exec sh app.sh worker, restart: never}
";

/// A program that prints its role and version. `preDeploy` then exits, and the others run `rest`.
fn program(version: &str, rest: &str) -> String {
    format!("echo \"$1 {version} ${{#GREETING}}\"\n[ $1 = migrate ] && exit 0\n{rest}\nexec sleep 600\n")
}

fn says(node: &Node, service: &str, wanted: &str) {
    eventually(&format!("`{service}` to say `{wanted}`"), || {
        node.messages(&["--app", service]).iter().any(|line| line == wanted).then_some(())
    });
}

/// One value of each object in an array.
fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().expect("an array").iter().map(|row| row[key].clone()).collect()
}

#[test]
fn an_app_is_updated_and_rolled_back_as_a_whole() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    // A worker that runs once is ready when it has exited, and fails at its first error.
    let done = "[ $1 = worker ] && exit 0";
    let file = cluster.file("shop/narun.yaml", SHOP);
    let write = |name: &str, text: &str| fs::write(Path::new(&file).with_file_name(name), text).unwrap();
    write("secrets.txt", "GREETING=hello-there\n");
    write("app.sh", &program("v1", done));
    let first = node.json(&["up", &file, "--tag", "v1"]);
    assert_eq!(
        (column(&first["parts"], "change"), &first["secrets"]),
        (json!(["new", "new", "new"]), &json!(["shop.GREETING"]))
    );
    says(node, "shop-web", "migrate v1 11");
    says(node, "shop-worker", "worker v1 11");
    let db = node.running("shop-db", 1)[0].pid();
    let why = node.ok(&["why", "shop"]);
    assert!(why.contains("shop-web") && why.contains("shop-db"), "{why}");
    node.run(&["service", "rollback", "shop-web"]).refused(1, &["is a part of the app `shop`"]);

    // Neither the app's file nor its secrets are in the release.
    write("narun.yaml", &format!("{SHOP}# a comment\n"));
    write("secrets.txt", "# a comment\nGREETING=hello-there\n");
    let same = node.json(&["up", &file, "--tag", "v1b"]);
    assert_eq!(column(&same["parts"], "change"), json!(["unchanged", "unchanged", "unchanged"]));

    write("app.sh", &program("v2", "[ $1 = worker ] && exit 3"));
    let diff = node.json(&["up", &file, "--diff"]);
    assert_eq!(column(&diff["parts"], "replaces"), json!([false, true, true]));
    let told = ["revision 3 of the app `shop` failed and was rolled back", "`shop-worker-0`", "exited with code 3"];
    node.run(&["up", &file, "--tag", "v2"]).refused(1, &told);
    let info = node.json(&["app", "info", "shop"]);
    assert_eq!(column(&info["parts"], "tag"), json!(["v1", "v1", "v1"]));
    assert_eq!((&info["revision"]["like"], &info["history"][1]["outcome"]), (&json!(2), &json!("rolled-back")));
    assert_eq!(node.running("shop-db", 1)[0].pid(), db);

    write("narun.yaml", &SHOP.replace("  worker:", "# worker:"));
    node.run(&["up", &file]).refused(1, &["confirmation is required", "`shop-worker`"]);

    let (archive, other) = (cluster.dir().join("export.tar").display().to_string(), Cluster::start(1));
    node.ok(&["export", &archive, "--no-secrets"]);
    other[0].feed(&["secret", "set", "shop.GREETING"], "hi").done();
    other[0].ok(&["import", &archive, "--no-secrets", "-y"]);
    says(&other[0], "shop-web", "web v1 2");
    assert_eq!(column(&other[0].json(&["app", "info", "shop"])["parts"], "depends_on"), json!([[], ["db"], []]));

    node.ok(&["down", "shop", "-y"]);
    assert_eq!((node.json(&["app", "list"]), node.json(&["service", "list"])), (json!([]), json!([])));
}

#[test]
fn up_reports_a_rollback_that_fails() {
    let cluster = Cluster::start(1);
    let broken = cluster.dir().join("broken").display().to_string();
    let up = |script: &str| {
        let once = json!({ "source": "none", "command": "/bin/sh", "args": ["-c", script], "restart": "never" });
        let file = cluster.file("shop/narun.yaml", json!({ "name": "shop", "services": { "a": once } }).to_string());
        cluster[0].run(&["up", &file])
    };
    up(&format!("test ! -e {broken} || exit 4")).done();
    fs::write(broken, "").unwrap();
    up("exit 3").refused(1, &["failed, and so did its rollback", "exited with code 3", "exited with code 4"]);
}

#[test]
fn a_procfile_works_as_it_is() {
    let cluster = Cluster::start(1);
    let file = cluster.file("My Blog/Procfile", "web: echo \"port $PORT, key ${#KEY}\"; exec sleep 600\r\n");
    fs::write(Path::new(&file).with_file_name(".env"), "export KEY='a secret value'\nPORT=1\n").unwrap();
    let (node, folder) = (&cluster[0], file.strip_suffix("/Procfile").unwrap());
    assert!(node.ok(&["up", folder, "--print"]).starts_with("name: my-blog\nsecretsFile: .env\n"));
    node.ok(&["up", folder]);
    let info = node.json(&["service", "info", "my-blog-web"]);
    says(node, "my-blog-web", &format!("port {}, key 14", info["instances"][0]["ports"]["http"]));
    assert!(!info.to_string().contains("a secret value"));
}
