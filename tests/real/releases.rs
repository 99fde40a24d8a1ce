//! Deployed folders and their builds.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;

use crate::cluster::{Answer, Cluster, Node, eventually, text};
use crate::host::{self, is_root};

/// A project folder.
struct App(PathBuf);

impl App {
    fn new(cluster: &Cluster) -> Self {
        let app = Self(cluster.dir().join("app"));
        app.write("version", "one");
        app
    }

    fn write(&self, path: &str, content: &str) {
        let path = self.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        let mode = if content.starts_with("#!") { 0o750 } else { 0o640 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn deploy(&self, node: &Node, fields: &str, options: &[&str]) -> Answer {
        let user = if is_root() && !fields.contains("user:") { "user: nobody\n" } else { "" };
        let words = [&["deploy", "--config", "-", self.0.to_str().unwrap()], options].concat();
        node.feed(&words, &format!("name: web\n{user}{fields}\n"))
    }
}

fn inside(node: &Node, script: &str) -> String {
    node.ok(&["exec", "web-0", "--", "sh", "-c", script]).trim().to_owned()
}

fn tag(node: &Node) -> String {
    text(&node.json(&["service", "history", "web"])[0]["tag"])
}

#[test]
fn a_folder_runs_on_another_node_and_comes_back_with_a_rollback() {
    let cluster = Cluster::start(2);
    let (app, node) = (App::new(&cluster), &cluster[0]);
    app.write("modules/tool/cli", "#!/bin/sh\ncat \"$(dirname \"$(readlink -f \"$0\")\")/lib\"\n");
    app.write("modules/tool/lib", "works");
    app.write("serve", "#!/bin/sh\necho \"$1 $PORT\" > \"$HOME/port\"\nexec sleep 600\n");
    app.write(".env", "PASSWORD=never-uploaded");
    app.write("notes.log", "");
    app.write(".narunignore", "*.log\n.narunignore\n");
    fs::create_dir_all(app.0.join("modules/.bin/empty")).unwrap();
    symlink("../tool/cli", app.0.join("modules/.bin/tool")).unwrap();
    let git = |args: &[&str]| {
        let identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
        String::from_utf8(Command::new("git").args(identity).args(args).current_dir(&app.0).output().unwrap().stdout)
            .unwrap()
    };
    for args in [&["init"][..], &["add", "."], &["commit", "-m", "first"]] {
        git(args);
    }
    let fields =
        "command: [./serve, '${PORT}']\nports: [{name: http}]\nnodes: [{name: n2}]\npreDeploy: [./modules/.bin/tool]";
    let answer = app.deploy(node, fields, &["--wait"]);
    assert!(answer.code == 0 && answer.stderr.contains("left out `.env`, `.git`"), "{answer:?}");
    let (commit, first) = (git(&["rev-parse", "HEAD"]), node.json(&["service", "history", "web"])[0].clone());
    assert_eq!((text(&first["commit"]), tag(node)), (commit.trim().to_owned(), commit[..10].to_owned()));
    assert!(first["by"].is_string(), "{first}");
    assert_eq!(inside(node, "ls -A . modules/.bin | xargs"), ".: modules serve version modules/.bin: empty tool");
    assert_eq!(inside(node, "modules/.bin/tool; test \"$(pwd -P)\" = \"$NARUN_RELEASE\""), "works");
    inside(node, "test \"$(cat \"$HOME/port\")\" = \"$NARUN_PORT_HTTP $NARUN_PORT_HTTP\" && ! touch new version");
    let inode = inside(node, "stat -c %i serve");

    app.write("version", "two");
    let diff = app.deploy(node, fields, &["--diff"]).done();
    assert!(diff.contains("changed  version") && !diff.contains("serve"), "{diff}");
    app.deploy(node, fields, &["--wait", "--tag", "v2"]).done();
    assert_eq!((inside(node, "cat version"), tag(node)), ("two".to_owned(), "v2".to_owned()));
    assert_eq!(inside(node, "stat -c %i serve"), inode, "an unchanged file is shared");
    node.ok(&["service", "rollback", "web", "--wait"]);
    assert_eq!(inside(node, "cat version"), "one");

    let package = cluster.dir().join("package.tar");
    node.ok(&["export", package.to_str().unwrap()]);
    assert!(!String::from_utf8_lossy(&fs::read(&package).unwrap()).contains("never-uploaded"));
    let other = Cluster::start(2);
    other[0].ok(&["import", package.to_str().unwrap(), "-y"]);
    other[0].running("web", 1);
    assert_eq!(inside(&other[0], "cat version"), "one");
}

#[test]
fn a_build_becomes_the_release_and_a_failed_one_changes_nothing() {
    let cluster = Cluster::start(2);
    let (app, node) = (App::new(&cluster), &cluster[0]);
    app.write("make", "#!/bin/sh -e\necho compiling; grep -v broken version > built\necho run >> \"$NARUN_BUILD_CACHE/runs\"\ncp \"$NARUN_BUILD_CACHE/runs\" .\nln -s \"$PWD/built\" link\n");
    let fields = "command: exec sleep 600\nbuild: ./make\nnodes: [{name: n2}]";
    let answer = app.deploy(node, fields, &["--wait"]);
    assert!(answer.code == 0 && answer.stderr.contains("compiling"), "{answer:?}");
    assert_eq!(inside(node, "cat link runs | xargs"), "one run");
    let answer = app.deploy(node, &format!("{fields}\nrestart: on-failure"), &["--wait"]);
    assert!(answer.code == 0 && !answer.stderr.contains("compiling"), "{answer:?}");

    app.write("version", "broken");
    app.deploy(node, fields, &["--wait"]).refused(1, &["compiling", "exited with code 1", "nothing was changed"]);
    assert_eq!(node.json(&["service", "history", "web"])[0]["revision"], 2);
    app.write("version", "two");
    app.deploy(node, fields, &["--wait"]).done();
    assert_eq!(inside(node, "cat link runs | xargs"), "two run run");
}

#[test]
fn only_a_writable_release_can_be_changed_and_only_for_its_instance() {
    let mut cluster = Cluster::start(1);
    let app = App::new(&cluster);
    let run = "command: echo mine >> version; exec sleep 600";
    app.deploy(&cluster[0], &format!("{run}\nwritable: true"), &["--wait"]).done();
    assert_eq!(inside(&cluster[0], "cat version"), "onemine");
    let sandbox = "mode: landlock\nlandlock: {shared: true, stdio: true, paths: [{path: /usr/bin, modes: rx}]}\nenforce: best-effort";
    let root = if is_root() { "user: root" } else { "" };
    for fields in [root, sandbox] {
        app.deploy(&cluster[0], &format!("{run}\n{fields}"), &["--wait"]).done();
        assert_eq!(inside(&cluster[0], "mktemp >/dev/null && cat version"), "one", "{fields}");
    }

    // A power failure can leave an unpacked file incomplete.
    let version = PathBuf::from(inside(&cluster[0], "echo $NARUN_RELEASE")).join("version");
    cluster[0].die();
    fs::set_permissions(&version, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(&version, "").unwrap();
    cluster[0].start();
    eventually("the repair", || (fs::read_to_string(&version).ok()? == "one").then_some(()));
}

#[test]
fn a_built_release_is_read_only_with_and_without_root() {
    let cluster = Cluster::start(1);
    let (app, node) = (App::new(&cluster), &cluster[0]);
    node.run(&["deploy", "--name", "web", &cluster.sleeper()]).refused(2, &["--tag"]);
    let fields =
        "build: cp version built\ncommand: echo mine >> built; touch new; echo $(ls) $(cat built); exec sleep 600";
    for version in ["one", "two"] {
        app.write("version", version);
        app.deploy(node, fields, &["--wait"]).done();
        let line = format!("built version {version}\n");
        eventually("its output", || node.ok(&["logs", "web"]).contains(&line).then_some(()));
    }
    let name = "releases::a_built_release_is_read_only_with_and_without_root";
    host::again_unprivileged(name, name);
}

#[test]
fn the_program_of_a_command_line_gets_the_stop_signal() {
    let cluster = Cluster::start(1);
    let (app, node) = (App::new(&cluster), &cluster[0]);
    app.write("serve", "#!/bin/sh\ntrap 'echo clean exit; exit' INT\necho serving\nwhile :; do sleep 1 & wait; done\n");
    let answer = app.deploy(node, "command: test -e version && A=b ./serve\nstopSignal: SIGINT", &["--wait"]);
    assert_eq!(answer.code, 0, "{answer:?}");
    let logged = |line| eventually(line, || node.ok(&["logs", "web"]).contains(line).then_some(()));
    logged("serving");
    node.ok(&["service", "stop", "web", "--wait"]);
    logged("clean exit");
}

#[test]
fn a_build_whose_result_is_too_large_fails_without_reading_it() {
    let cluster = Cluster::start(1);
    let answer = App::new(&cluster).deploy(&cluster[0], "command: sleep 600\nbuild: truncate -s 1T hole", &[]);
    assert!(answer.code == 1 && answer.stderr.contains("8 GiB"), "{answer:?}");
}
