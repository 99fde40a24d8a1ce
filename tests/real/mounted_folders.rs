//! Mounted directories across updates: each revision's own files, rollbacks, links and unchanged files.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use crate::cluster::{Answer, Cluster, eventually, text};
use crate::host::is_root;
use crate::skip::skip;

/// Creates or replaces a file in the test's directory, and returns its path.
fn write(cluster: &Cluster, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = cluster.dir().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::rename(cluster.file("new", content), &path).unwrap();
    path.display().to_string()
}

/// Deploys `web` with the directory `app` and the file `conf`, after writing `version` to both.
fn deploy(cluster: &Cluster, version: &str, fields: &str) -> Answer {
    write(cluster, "app/code", format!("{version}\n"));
    let (app, conf) = (format!("{}/app", cluster.dir().display()), write(cluster, "conf", format!("{version}\n")));
    let script = write(cluster, "web.sh", "#!/bin/sh\ngrep -q broken app/code && exit 1\nexec sleep 600\n");
    let spec = cluster.file("web.yaml", format!("{{name: web, tag: v1, {fields}}}"));
    cluster[0].run(&["deploy", "--config", &spec, "--file", &app, "--file", &conf, &script, "--wait"])
}

/// What a shell command prints beside the instance.
fn inside(cluster: &Cluster, script: &str) -> String {
    cluster[0].feed(&["exec", "web-0", "--", "sh", "-c", script], "").done()
}

#[test]
fn a_broken_update_leaves_the_files_of_the_serving_instance_alone() {
    if !is_root() {
        return skip("a_broken_update_leaves_the_files_of_the_serving_instance_alone", "only root may mount");
    }
    let cluster = Cluster::start(1);
    cluster[0].feed(&["secret", "set", "key"], "sesame").done();
    let fields = "order: start-first, rollback: auto, restart: on-failure, mounts: [{path: app/key, source: {secret: key}}], \
                  health: {exec: {command: [grep, -qv, broken, app/code]}, intervalSeconds: 1, retries: 2}";
    // The serving instance is first in slot 0, then in slot 1.
    for good in ["one", "two"] {
        deploy(&cluster, good, fields).done();
        inside(&cluster, &format!("mkdir -p app/uploads; echo {good} >app/uploads/{good}"));
        let pid = cluster[0].running("web", 1)[0].pid();
        assert_eq!(deploy(&cluster, "broken", fields).code, 1);
        eventually("the rollback", || {
            (cluster[0].json(&["service", "history", "web"])[0]["cause"] == "rollback").then_some(())
        });
        assert_eq!(cluster[0].running("web", 1)[0].pid(), pid);
        assert_eq!(
            inside(&cluster, "cat app/code conf app/uploads/one app/key"),
            format!("{good}\n{good}\none\nsesame")
        );
    }
    deploy(&cluster, "three", fields).done();
    assert_eq!(inside(&cluster, "cat app/code conf app/uploads/*"), "three\nthree\none\ntwo\n");
}

#[test]
fn a_reload_reaches_the_files_of_the_second_slot() {
    if !is_root() {
        return skip("a_reload_reaches_the_files_of_the_second_slot", "only root may mount");
    }
    let cluster = Cluster::start(1);
    // `sleep` ignores this signal.
    for number in [1, 2] {
        deploy(&cluster, "old", &format!("order: start-first, onChange: 'signal:WINCH', args: ['{number}']")).done();
    }
    write(&cluster, "app/code", "new\n");
    cluster[0].ok(&["files", "add", "web.app", &format!("{}/app", cluster.dir().display())]);
    cluster[0].ok(&["files", "add", "web.conf", &write(&cluster, "conf", "new\n")]);
    eventually("the new files", || (inside(&cluster, "cat app/code conf") == "new\nnew\n").then_some(()));
}

#[test]
fn a_change_of_one_setting_after_a_rollback_keeps_the_old_files() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    for version in ["good", "withdrawn"] {
        deploy(&cluster, version, "").done();
    }
    node.ok(&["service", "rollback", "web", "--wait"]);
    let shown = text(&node.json(&["service", "history", "web"])[0]["spec"]);
    let edited = cluster.file("edited.yaml", format!("{shown}\nenv: [{{name: LEVEL, value: debug}}]\n"));
    node.ok(&["deploy", "--config", &edited, &format!("{}/web.sh", cluster.dir().display()), "--wait"]);
    assert_eq!(inside(&cluster, "echo $LEVEL; cat app/code conf"), "debug\ngood\ngood\n");
}

#[test]
fn an_update_keeps_links_and_unchanged_files_and_leaves_out_private_ones() {
    let cluster = Cluster::start(1);
    write(&cluster, "app/tool/lib", "works");
    write(&cluster, "app/.env", "PASSWORD=example");
    symlink("tool/lib", cluster.dir().join("app/link")).unwrap();
    let first = deploy(&cluster, "one", "");
    assert!(first.stderr.contains("left out `.env`"), "{first:?}");
    first.done();
    let placed = cluster[0].layout.instances().join("web-0/app");
    assert!(!placed.join(".env").exists());
    let state = || fs::metadata(placed.join("link")).map(|file| (file.ino(), file.modified().unwrap())).unwrap();
    let before = state();
    deploy(&cluster, "two", "").done();
    assert_eq!(state(), before);
    assert_eq!(inside(&cluster, "readlink app/link; cat app/code app/link"), "tool/lib\ntwo\nworks");
}
