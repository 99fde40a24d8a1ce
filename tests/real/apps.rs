//! Apps: a folder and one file, deployed, updated and rolled back as a whole.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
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
fn a_manual_rollback_that_fails_stays_and_recovers() {
    let cluster = Cluster::start(1);
    let (node, broken) = (&cluster[0], cluster.dir().join("broken").display().to_string());
    for script in [format!("test ! -e {broken} && exec sleep 600"), "exec sleep 600".to_owned()] {
        let part = json!({ "source": "none", "command": "/bin/sh", "args": ["-c", script] });
        let app = json!({ "name": "shop", "services": { "a": part } });
        node.ok(&["up", &cluster.file("shop/narun.yaml", app.to_string())]);
    }
    fs::write(&broken, "").unwrap();
    node.run(&["app", "rollback", "shop", "1"]).refused(1, &["itself a rollback", "continues"]);

    fs::remove_file(broken).unwrap();
    let revision = eventually("the rollback to become healthy", || {
        Some(node.json(&["app", "info", "shop"])["revision"].clone()).filter(|it| it["outcome"] == "healthy")
    });
    assert_eq!((&revision["revision"], &revision["like"]), (&json!(3), &json!(1)));
}

#[test]
fn a_procfile_works_as_it_is() {
    let cluster = Cluster::start(1);
    let web = "web: echo \"port $PORT, key ${#KEY}\"; exec python3 -m http.server -b 127.0.0.1 $PORT\r\n";
    let file = cluster.file("My Blog/Procfile", web);
    fs::write(Path::new(&file).with_file_name(".env"), "export KEY='a secret value'\nPORT=1\n").unwrap();
    let (node, folder) = (&cluster[0], file.strip_suffix("/Procfile").unwrap());
    assert!(node.ok(&["up", folder, "--print"]).starts_with("name: my-blog\nsecretsFile: .env\n"));
    node.ok(&["up", folder]);
    let info = node.json(&["service", "info", "my-blog-web"]);
    says(node, "my-blog-web", &format!("port {}, key 14", info["instances"][0]["ports"]["http"]));
    assert!(!info.to_string().contains("a secret value"));
}

#[test]
fn another_checkout_of_a_procfile_does_not_silently_lose_variables() {
    let cluster = Cluster::start(1);
    let checkout = |place: &str, env: Option<&str>| {
        let procfile = cluster.file(&format!("{place}/blog/Procfile"), "worker: exec sleep 600\n");
        if let Some(env) = env {
            fs::write(Path::new(&procfile).with_file_name(".env"), env).unwrap();
        }
        procfile
    };
    let node = &cluster[0];
    node.ok(&["up", &checkout("first", Some("KEY=production\n"))]);
    node.ok(&["down", "blog", "-y"]);
    node.ok(&["up", &checkout("fresh", None)]);
    assert_eq!(variable(node, "blog-worker", "KEY"), "production");
    let warnings = node.run(&["up", &checkout("local", Some("DEBUG=1\n"))]).stderr;
    assert!(warnings.lines().any(|line| line.starts_with("warning") && line.contains("`blog.KEY`")), "{warnings}");
}

#[test]
fn a_mounted_file_of_variables_is_delivered_as_a_secret() {
    let cluster = Cluster::start(1);
    let app = "name: shop\nservices: {web: {source: none, command: /bin/sleep, args: ['600'], files: [prod.env]}}";
    let app = cluster.file("shop/narun.yaml", app);
    fs::write(Path::new(&app).with_file_name("prod.env"), "KEY=production\n").unwrap();
    cluster[0].ok(&["up", &app]);
    assert_eq!(cluster[0].json(&["files", "list"]), serde_json::json!([]));
    assert_eq!(cluster[0].ok(&["exec", "shop-web-0", "--", "wc", "-c", "prod.env"]), "15 prod.env\n");
}

/// The value of a variable in the first instance of a service, read with spaces so that it is not redacted.
fn variable(node: &Node, service: &str, name: &str) -> String {
    let line = format!("printenv {name} | sed 's/./& /g'");
    node.ok(&["exec", &format!("{service}-0"), "--", "sh", "-c", &line]).split_whitespace().collect()
}

#[test]
fn secrets_follow_the_revision_and_builds_follow_their_inputs() {
    const APP: &str = "
name: shop
secretsFile: .env
preDeploy: echo migrating; test $KEY != wrong-key
env: {BANNER: one}
services:
  web:
    build: echo $BANNER ${#TOKEN} ${#KEY} $NARUN_RUN_ID >built
    buildSecrets: [TOKEN]
    command: exec sleep 600
    env: {URL: 'db://app:${KEY}@host/'}
  db: {source: none, command: /bin/sleep, args: ['600'], sharedSecrets: [], sharedEnv: []}
";
    let cluster = Cluster::start(1);
    let (node, file) = (&cluster[0], cluster.file("shop/narun.yaml", APP));
    let write = |name: &str, text: &str| fs::write(Path::new(&file).with_file_name(name), text).unwrap();
    let built = || node.ok(&["exec", "shop-web-0", "--", "cat", "built"]);
    write(".env", "KEY=first/key\nTOKEN=1234567\n");
    let answer = node.run(&["up", &file]);
    assert!(answer.stderr.contains("preDeploy | migrating"), "{}", answer.stderr);
    let (first, db) = (built(), node.running("shop-db", 1)[0].pid());
    assert!(first.starts_with("one 7 0 "), "{first}");
    assert_eq!(variable(node, "shop-web", "URL"), "db://app:first%2Fkey@host/");

    write(".env", "KEY=wrong-key\nTOKEN=12345678\n");
    node.run(&["up", &file]).refused(1, &["`shop.KEY`", "rolled back to revision 1", "shop-web: 1 ready"]);
    node.ok(&["service", "restart", "shop-web", "--wait"]);
    assert_eq!((variable(node, "shop-web", "KEY"), built()), ("first/key".to_owned(), first.clone()));

    // The build of the failed revision is reused.
    write(".env", "KEY=second-key\nTOKEN=12345678\n");
    let answer = node.run(&["up", &file]);
    assert!(!answer.stderr.contains("building") && built().starts_with("one 8 0 "), "{}", answer.stderr);
    node.ok(&["secret", "set", "shop.KEY", "rotated-key"]);
    assert!(node.run(&["up", &file]).stderr.contains("warning: this replaces or removes values"));

    fs::remove_file(Path::new(&file).with_file_name(".env")).unwrap();
    assert_eq!(node.json(&["up", &file])["changed"], false);
    write("narun.yaml", &APP.replace("BANNER: one", "BANNER: two"));
    node.ok(&["up", &file]);
    let second = built();
    node.ok(&["up", &file, "--rebuild"]);
    assert!(second.starts_with("two 8 0 ") && built() != second, "{second}");

    node.ok(&["app", "rollback", "shop", "1", "--with-secrets"]);
    assert_eq!((variable(node, "shop-web", "KEY"), built()), ("first/key".to_owned(), first));
    assert_eq!(node.running("shop-db", 1)[0].pid(), db);
}

#[test]
fn a_checkout_without_secrets_gets_the_variables_that_a_rollback_has_removed() {
    const APP: &str = "{name: shop, secretsFile: .env, services: {web: {command: exec sleep 600}}}";
    let cluster = Cluster::start(1);
    let (node, file) = (&cluster[0], cluster.file("shop/narun.yaml", APP));
    let path = |name: &str| Path::new(&file).parent().unwrap().join(name);
    let write = |name: &str, text: &str| fs::write(path(name), text).unwrap();
    fs::create_dir(path("deploy")).unwrap();
    write("deploy/staging.yaml", "{name: staging, secretsFile: staging.txt, services: {}}");
    write("deploy/staging.txt", "KEY=of-staging");
    for values in ["KEY=first-key", "KEY=first-key\nEXTRA=second-key"] {
        write(".env", values);
        node.ok(&["up", &file]);
    }
    assert_eq!(node.ok(&["exec", "shop-web-0", "--", "ls", "deploy"]).trim(), "staging.yaml");
    node.ok(&["app", "rollback", "shop"]);
    fs::remove_file(path(".env")).unwrap();
    node.ok(&["up", &file]);
    assert_eq!(variable(node, "shop-web", "EXTRA"), "second-key");

    write("narun.yaml", &APP.replace("web: {", "new: {command: 'echo $((6 * 7)) errors; exit 3'}, web: {"));
    node.run(&["up", &file]).refused(1, &["| 42 errors"]);
}

#[test]
fn up_follows_its_revision_through_a_crash_of_the_node() {
    let mut cluster = Cluster::start(1);
    let gate = cluster.dir().join("gate");
    let migration = format!("echo waiting; until [ -e {} ]; do sleep 0.1; done", gate.display());
    let app = json!({"name": "shop", "preDeploy": migration, "services": {"web": {"command": "exec sleep 600"}}});
    let file = cluster.file("shop/narun.yaml", app.to_string());
    let node = cluster.named("n1");
    let mut up = node.command(&["up", &file]).spawn().unwrap();
    eventually("the migration to start", || node.run(&["logs", "shop-web"]).stdout.contains("waiting").then_some(()));
    node.crash();
    node.start();
    fs::write(gate, "").unwrap();
    assert_eq!(up.wait().unwrap().code(), Some(0));
    assert_eq!(column(&node.json(&["app", "info", "shop"])["history"], "outcome"), json!(["healthy"]));
}

#[test]
fn only_the_instances_of_a_release_can_read_its_private_files() {
    if !nix::unistd::geteuid().is_root() {
        return crate::skip::skip("private files", "it needs root");
    }
    let cluster = Cluster::start(1);
    let app = "{name: shop, user: nobody, build: test -r master.key, services: {web: {command: exec sleep 600}}}";
    let (node, file) = (&cluster[0], cluster.file("shop/narun.yaml", app));
    let key = Path::new(&file).with_file_name("master.key");
    fs::write(&key, "private").unwrap();
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(node.run(&["up", &file]).stderr.contains("seem private: `master.key`"));
    assert_eq!(node.ok(&["exec", "shop-web-0", "--", "cat", "master.key"]).trim(), "private");
    let release = node.ok(&["exec", "shop-web-0", "--", "pwd"]);
    let mut outsider = std::process::Command::new("head");
    outsider.args(["master.key"]).current_dir(release.trim()).uid(65_534).gid(65_534);
    assert!(!outsider.output().unwrap().status.success());
}
