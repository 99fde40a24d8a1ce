//! Compatibility with the released versions: their data opens whole, and their nodes share a cluster with new ones.
//!
//! `NARUN_TEST_RELEASES` names a directory with their binaries and data directories (see CONTRIBUTING.md).

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use tempfile::TempDir;

use narun_sys::testing::skip_even_in_ci;

use crate::api::Beside;
use crate::blobs::{MIB, program_of};
use crate::cluster::{Cluster, Node, eventually, free_port, program, text};
use crate::containers::fixture::{Layer, TestImage};
use crate::handover::{Load, SERVER, get};
use crate::host::{exe, is_root, keepers_of, kill, lives};
use crate::netns::Namespace;
use crate::skip::skip;

const RELEASES_VARIABLE: &str = "NARUN_TEST_RELEASES";

/// The commits of the releases, which name their files.
const V0_4_0: &str = "47d9444";
pub(crate) const V0_12_1: &str = "103e1cc";
pub(crate) const V0_13_0: &str = "e1a1781";

/// The first token in the released data expires on 2027-12-25, and a node later forgets it.
const TOKEN_EXPIRY: Duration = Duration::from_secs(1_829_692_800);

/// Unpacks a released file with a shell command, which gets it as `$1`. Returns `None` if there are no releases.
fn unpack(dir: &Path, file: &str, command: &str) -> Option<()> {
    let Some(releases) = std::env::var_os(RELEASES_VARIABLE).map(PathBuf::from) else {
        skip_even_in_ci(&format!("{RELEASES_VARIABLE} does not name a directory with the released versions"));
        return None;
    };
    let mut shell = Command::new("sh");
    shell.args(["-c", command, "sh"]).arg(releases.join(file)).current_dir(dir);
    assert!(shell.status().expect("a shell").success(), "cannot unpack {file}");
    Some(())
}

pub(crate) fn released_program(dir: &Path, release: &str) -> Option<PathBuf> {
    let name = format!("narun-{release}");
    unpack(dir, &format!("{name}.xz"), &format!(r#"xz -dc "$1" > {name}"#))?;
    let program = dir.join(name);
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("its mode");
    Some(program)
}

/// Runs a test in a network that has only loopback, so that it can use fixed ports.
pub(crate) fn in_own_network(programs: &[&str], test: impl FnOnce() + Send) {
    if !is_root() || ["ip"].iter().chain(programs).any(|name| program(name).is_none()) {
        return skip(std::thread::current().name().unwrap_or_default(), &format!("needs root, ip and {programs:?}"));
    }
    let network = Namespace::new().expect("a network namespace");
    network.ip("link set lo up\n");
    network.inside(test);
}

/// Serves the buckets in a directory, at the address and with the keys that the data of 0.13.0 has.
pub(crate) fn serve_s3(dir: &Path) -> Beside {
    const ADDRESS: &str = "127.0.0.1:9000";
    let mut rclone = Command::new("rclone");
    rclone.args(["serve", "s3", ".", "--config", "", "--addr", ADDRESS, "--auth-key", "test,testtest"]);
    let server = Beside::start(rclone.current_dir(dir).env("HOME", dir).stderr(Stdio::null()));
    eventually("the S3 server to listen", || TcpStream::connect(ADDRESS).ok());
    server
}

/// Starts the current version on the data directory of a release.
fn node_with_data_of(dir: &Path, release: &str) -> Option<Node> {
    let mut node = Node::new(dir, "keep");
    let host = node.data_dir().parent().expect("the host's directory").to_owned();
    unpack(&host, &format!("data-{release}.tar.xz"), r#"tar xJf "$1" && rmdir data && mv d data"#)?;
    node.launch(&["start", "--listen", "127.0.0.1:0", "--http", "off"]);
    Some(node)
}

/// One key of every row that a command lists.
fn column(node: &Node, command: &str, key: &str) -> Vec<String> {
    let rows = node.json(&command.split(' ').collect::<Vec<_>>());
    rows.as_array().expect("a list").iter().map(|row| text(&row[key])).collect()
}

/// Resumes a paused schedule, and waits for a run that is later than all stored runs.
fn schedule_continues(node: &Node, name: &str) {
    let before = column(node, &format!("cron history {name} -n 100"), "scheduled_at").into_iter().max().expect("runs");
    node.ok(&["cron", "resume", name]);
    eventually("the schedule to continue", || {
        let runs = node.json(&["cron", "history", name, "-n", "5"]);
        let is_new = |run: &Value| run["status"] == "success" && text(&run["scheduled_at"]) > before;
        runs.as_array().expect("a list").iter().any(is_new).then_some(())
    });
}

#[test]
fn data_of_0_4_0_opens_whole() {
    let dir = TempDir::new().expect("a temporary directory");
    let Some(node) = node_with_data_of(dir.path(), V0_4_0) else { return };

    assert_eq!(node.running("busybox-web", 3).len(), 3);
    assert_eq!(column(&node, "service history busybox-web", "cause"), ["scale", "deploy", "deploy"]);
    let names = column(&node, "service list", "service");
    for name in ["busybox-nightly", "busybox-tick", "busybox-web"] {
        assert!(names.iter().any(|found| found == name), "{name} is missing: {names:?}");
    }
    assert!(!names.iter().any(|found| found == "busybox-gone"), "a deleted service stays deleted");
    let runs = column(&node, "cron history busybox-tick -n 100", "status");
    assert!(runs.iter().filter(|status| *status == "success").count() >= 5, "{runs:?}");
    assert!(node.messages(&["--app", "busybox-tick"]).iter().any(|line| line == "tick 2026-12-17T18:34:11.000Z"));
    schedule_continues(&node, "busybox-tick");
}

#[test]
fn data_of_0_12_1_opens_whole() {
    let dir = TempDir::new().expect("a temporary directory");
    let Some(node) = node_with_data_of(dir.path(), V0_12_1) else { return };
    has_the_objects_of_0_12_1(
        &node,
        &Ids { ended_job: "2e73f7c846", queued_job: "08015db675", waiting_run: "67e5abc6dd" },
    );
}

/// The IDs that differ between the data of 0.12.1 and 0.13.0.
struct Ids {
    ended_job: &'static str,
    queued_job: &'static str,
    waiting_run: &'static str,
}

fn has_the_objects_of_0_12_1(node: &Node, ids: &Ids) {
    // The program prints its tag, the length of its secret, its file, its folder, and the starts noted in its volume.
    let line = |tag: &str, starts: u32| format!("{tag} pw=21 colour = green <h1>hi</h1> starts={starts}");
    let output = eventually("a third start", || Some(node.messages(&["--app", "web"])).filter(|all| all.len() >= 3));
    assert_eq!(output, [line("v1", 1), line("v2", 2), line("v2", 3)]);
    assert_eq!(column(node, "service history web", "tag"), ["v2", "v1"]);
    assert_eq!(column(node, "files list", "name"), ["app.conf", "site"]);
    assert_eq!(column(node, "secret list", "name")[0], "db-password");
    if SystemTime::now() < UNIX_EPOCH + TOKEN_EXPIRY {
        assert_eq!(column(node, "token list", "holder"), ["ci"]);
    }
    assert_eq!(column(node, "audit", "action")[..4], ["set-secret", "add-file", "add-file", "deploy"]);
    assert!(
        node.ok(&["events", "--since", "2026-01-01T00:00:00Z", "--type", "secret-changed"]).contains("db-password")
    );

    let runs = column(node, "cron history tick -n 100", "status");
    assert_eq!(runs.iter().filter(|status| *status == "success").count(), 5, "{runs:?}");
    schedule_continues(node, "tick");

    // The builds of an app are jobs too.
    let states = column(node, "job list", "state");
    assert_eq!(states[states.len() - 5..], ["succeeded", "succeeded", "queued", "failed", "succeeded"]);
    assert_eq!(node.ok(&["job", "logs", ids.ended_job]), "job output\n");
    node.ok(&["queue", "resume", "later"]);
    let succeeds = |noun: &str, id: &str| {
        eventually(id, || (node.json(&[noun, "info", id])["state"] == "succeeded").then_some(()));
    };
    succeeds("job", ids.queued_job);
    assert_eq!(node.ok(&["job", "logs", ids.queued_job]), "ran later\n");

    // The waiting run still has its encrypted plan and the outputs of its first step.
    assert_eq!(column(node, "workflow runs", "state"), ["waiting", "succeeded"]);
    // An unpacked directory may be a backup, so the user is warned that the run may have continued since.
    eventually("a warning", || node.ok(&["status"]).contains(ids.waiting_run).then_some(()));
    node.ok(&["workflow", "approve", ids.waiting_run, "--plan", "a7a649cd77"]);
    succeeds("workflow", ids.waiting_run);
    assert!(node.ok(&["workflow", "logs", ids.waiting_run]).contains("v=1"));
}

#[test]
fn data_of_0_13_0_opens_whole() {
    in_own_network(&["rclone"], || {
        let dir = TempDir::new().expect("a temporary directory");
        let Some(node) = node_with_data_of(dir.path(), V0_13_0) else { return };
        let _bucket = serve_s3(&dir.path().join("keep/s3"));
        let ids = Ids { ended_job: "af6c0d7ff9", queued_job: "b8bd8538fc", waiting_run: "6dce1f7a96" };
        has_the_objects_of_0_12_1(&node, &ids);

        // The image counts its starts in its volume.
        let output = || node.messages(&["--app", "stack-db", "--stream", "stdout"]);
        assert_eq!(eventually("a second start", || output().get(1).cloned()), "image starts=2");
        assert_eq!(column(&node, "app list", "app"), ["shop", "stack"]);
        shop_serves("shop v2");
        node.ok(&["app", "rollback", "shop", "--yes"]);
        shop_serves("shop v1");
        assert_eq!(node.json(&["state", "pull", "production"])["serial"], 7);
        assert_eq!(node.ok(&["settings", "get", "notify.title"]).trim(), "baseline");
        assert_eq!(column(&node, "notify list", "name"), ["ops"]);

        // One snapshot is on the node, and the others are in the bucket.
        assert_eq!(column(&node, "volume snapshots list", "id").len(), 3);
        node.ok(&["volume", "snapshots", "check"]);
        node.ok(&["backup-target", "check", "offsite"]);
        node.ok(&["volume", "restore", "stack-db-0", "--snapshot", "b72f1777adff", "--yes"]);
        assert_eq!(eventually("a start from the snapshot", || output().get(2).cloned()), "image starts=2");
        node.ok(&["stop"]);
        drop(node);

        // The cluster's backup needs only the bucket and the passphrase.
        let hosts = Cluster::start(1);
        let (secret, passphrase) = (hosts.file("secret", "testtest"), hosts.file("phrase", "correct horse battery"));
        let add = "backup-target add offsite s3://backups/narun --endpoint http://127.0.0.1:9000 --access-key test";
        let files = ["--secret-key-file", &secret, "--passphrase-file", &passphrase];
        hosts[0].ok(&add.split(' ').chain(files).collect::<Vec<_>>());
        hosts[0].ok(&["restore", "--target", "offsite", "--node", "keep=n1", "--yes"]);
        let started =
            eventually("the restored service", || hosts[0].messages(&["--app", "web", "--stream", "stdout"]).pop());
        assert_eq!(started, "v2 pw=21 colour = green <h1>hi</h1> starts=3");
    });
}

/// Waits until the route in the data of 0.13.0 serves this page.
fn shop_serves(page: &str) {
    eventually(page, || {
        let (mut stream, mut response) = (TcpStream::connect("127.0.0.1:8080").ok()?, String::new());
        stream.write_all(b"GET / HTTP/1.0\r\nhost: shop.test\r\n\r\n").ok()?;
        stream.read_to_string(&mut response).ok()?;
        response.contains(page).then_some(())
    });
}

/// Founds a single-node cluster with a released version.
fn node_of(hosts: &Cluster, release: &str) -> Option<Node> {
    let mut node = Node::new(hosts.dir(), "n1");
    node.install(released_program(hosts.dir(), release)?);
    node.found();
    Some(node)
}

/// Like a package upgrade: replaces the binary and restarts the node.
fn upgrade(node: &mut Node, program: PathBuf) {
    node.signal(libc::SIGTERM);
    node.ends();
    node.install(program);
    node.launch(&["start", "--http", "off"]);
}

#[test]
fn new_features_work_beside_the_keeper_of_0_4_0() {
    let hosts = Cluster::empty();
    let Some(mut node) = node_of(&hosts, V0_4_0) else { return };
    let web = hosts.script("web", "trap 'echo stopped; exit' TERM; echo started; sleep 1000 & wait");
    node.ok(&["deploy", "--name", "web", "--tag", "v1", &web, "--wait"]);
    let (old_keeper, before) = (node.keeper_pid().expect("a keeper"), node.running("web", 1)[0].pid());
    upgrade(&mut node, exe());

    let limit = hosts.file("limit.yaml", "name: limit\ntag: v1\nopenFilesMax: 77\n");
    node.ok(&["deploy", "--config", &limit, &hosts.script("limit", "ulimit -n; exec sleep 1000"), "--wait"]);
    assert_eq!(node.messages(&["--app", "limit"]), ["77"]);
    assert_eq!(node.ok(&["job", "run", "--", "/bin/echo", "ran"]), "ran\n");
    node.ok(&["status", "--check"]);

    // The death of the new keeper ends its job, and does not affect the old keeper's instance.
    let mark = hosts.dir().join("job started");
    std::thread::scope(|scope| {
        let script = format!("touch '{}'; sleep 1000", mark.display());
        let node = &node;
        let job = scope.spawn(move || node.run(&["job", "run", "--", "/bin/sh", "-c", &script]));
        eventually("the job to start", || mark.exists().then_some(()));
        kill(keepers_of(node.data_dir())[1]);
        let lost = job.join().expect("no panic");
        assert!(lost.stderr.contains("its keeper process was lost"), "{lost:?}");
    });
    node.running("limit", 1);

    let remedy = "run `narun service restart web`";
    let refused = node.run(&["exec", "web-0", "--", "/bin/true"]);
    assert!(refused.code != 0 && refused.stderr.contains(remedy), "{refused:?}");
    let live = hosts.file("web.yaml", "name: web\ntag: v1\nonChange: signal:HUP\n");
    node.ok(&["deploy", "--config", &live, &web, "--wait"]);
    assert!(node.run(&["service", "reload", "web"]).stderr.contains(remedy));
    assert_eq!(node.running("web", 1)[0].pid(), before);

    node.ok(&["service", "restart", "web", "--wait"]);
    eventually("the old keeper to exit", || (!lives(old_keeper)).then_some(()));
    node.ok(&["exec", "web-0", "--", "/bin/true"]);
    assert_eq!(node.messages(&["--app", "web", "--stream", "stdout"]), ["started", "stopped", "started"]);
    node.ok(&["stop"]);
    assert_eq!(keepers_of(node.data_dir()), [0; 0]);
}

#[test]
fn an_instance_of_0_13_0_keeps_the_data_below_the_volume_of_its_image() {
    let hosts = Cluster::empty();
    let Some(image) = TestImage::busybox().filter(|_| is_root()) else { return };
    let Some(mut node) = node_of(&hosts, V0_13_0) else { return };
    let files =
        Layer::default().dir("data", 0o755).file("data/kept", 0o644, "image ").file("data/removed", 0o644, "no");
    let config = serde_json::json!({ "Cmd": ["sleep", "999"], "StopSignal": "SIGKILL", "Volumes": { "/data": {} } });
    image.layer(files).config(config).load(&node, "localhost:1/db");
    let parts = ["restarted", "scaled", "sharing", "stopped", "crashed", "unwritten"];
    let up = |node: &Node, more: &dyn Fn(&str) -> &'static str| {
        let part =
            |name| format!("{name}: {{image: 'localhost:1/db', network_mode: none, restart: always, {}}}", more(name));
        let text = format!("{{volumes: {{files: }}, services: {{{}}}}}", parts.map(part).join(", "));
        node.ok(&["up", &hosts.file("shop/compose.yaml", text)]);
    };
    let shell = |node: &Node, part: &str, line| node.ok(&["exec", &format!("shop-{part}-0"), "--", "sh", "-c", line]);
    let has_row = |node: &Node, part: &str| assert_eq!(shell(node, part, "cat /data/*"), "image row\n", "{part}");
    up(&node, &|_| "");
    for part in &parts[..4] {
        shell(&node, part, "rm /data/removed; echo row >/data/table");
    }
    let before = node.running("shop-restarted", 1)[0].pid();
    upgrade(&mut node, exe());
    up(&node, &|_| "");
    assert_eq!(node.running("shop-restarted", 1)[0].pid(), before);
    shell(&node, "crashed", "rm /data/removed; echo row >/data/table");
    let is_bound = |part: &str| node.data_dir().join(format!("volumes/shop-{part}-0/.image.data.mark")).exists();
    eventually("the data to bind the instances", || parts[..5].iter().all(|it| is_bound(it)).then_some(()));
    assert!(!is_bound("unwritten"));
    node.run(&["volume", "snapshot", "shop-restarted"]).refused(1, &["narun service restart shop-restarted"]);

    for _ in 0..2 {
        node.ok(&["service", "restart", "shop-restarted", "--wait"]);
        has_row(&node, "restarted");
    }
    up(&node, &|part| match part {
        "scaled" => "scale: 2",
        "sharing" => "volumes: ['files:/files']",
        "restarted" => "volumes: ['files:/files']",
        _ => "",
    });
    node.ok(&["service", "stop", "shop-stopped", "--wait"]);
    // Like a host that loses its power.
    node.crash();
    keepers_of(node.data_dir()).into_iter().for_each(kill);
    node.start();
    node.ok(&["service", "start", "shop-stopped"]);
    for part in parts {
        let is_up = || node.run(&["exec", &format!("shop-{part}-0"), "--", "true"]).code == 0;
        eventually(part, || is_up().then_some(()));
    }
    parts[..5].iter().for_each(|part| has_row(&node, part));
    assert_eq!(shell(&node, "unwritten", "cat /data/*"), "image no");
    let layers = || std::fs::read_dir(node.data_dir().join("former-layers")).unwrap().count();
    eventually("the former layers to be removed", || (layers() == 0).then_some(()));
}

#[test]
fn a_field_that_the_keeper_of_0_4_0_ignored_is_a_problem() {
    let hosts = Cluster::empty();
    let Some(mut node) = node_of(&hosts, V0_4_0) else { return };
    let sleeper = hosts.sleeper();
    node.ok(&["deploy", "--name", "plain", "--tag", "v1", &sleeper, "--wait"]);
    upgrade(&mut node, released_program(hosts.dir(), V0_12_1).expect("both releases"));
    node.ok(&[
        "deploy",
        "--config",
        &hosts.file("web.yaml", "name: web\ntag: v1\nopenFilesMax: 77\n"),
        &sleeper,
        "--wait",
    ]);
    upgrade(&mut node, exe());

    let status = || node.run(&["status"]).stdout;
    let problem = eventually("the problem", || Some(status()).filter(|text| text.contains("ignores `openFilesMax`")));
    assert!(problem.contains("narun service restart web") && !problem.contains("`plain`"), "{problem}");
    node.ok(&["service", "restart", "web", "--wait"]);
    eventually("no problems", || status().contains("No problems").then_some(()));

    // Without a node, `narun stop` stops the instances of both keepers.
    let pids = ["plain", "web"].map(|name| node.running(name, 1)[0].pid());
    node.crash();
    assert_eq!(keepers_of(node.data_dir()).len(), 2);
    node.ok(&["stop"]);
    assert!(!pids.into_iter().any(lives));
}

#[test]
fn an_update_from_the_keeper_of_0_12_1_loses_no_request_and_no_output() {
    if !Path::new("/usr/bin/python3").exists() {
        return skip("an_update_from_the_keeper_of_0_12_1_loses_no_request_and_no_output", "it needs Python");
    }
    let hosts = Cluster::empty();
    let Some(mut node) = node_of(&hosts, V0_12_1) else { return };
    let port = free_port();
    let program =
        format!("import sys\nprint(sys.argv[1], 'starts', flush=True)\n{SERVER}print(sys.argv[1], 'stops')\n");
    let server = hosts.file("server.py", program);
    let spec = |tag: &str, more: &str| {
        let text = format!(
            "name: web\ntag: {tag}\ncommand: python3\nargs: [{tag}]\norder: start-first\n{more}\n\
             sockets: [{{name: http, address: '127.0.0.1:{port}'}}]\nhealth: {{notify: {{}}, intervalSeconds: 1}}\n"
        );
        hosts.file("web.yaml", text)
    };
    node.ok(&["deploy", "--config", &spec("v1", ""), &server, "--wait"]);
    let old_keeper = node.keeper_pid().expect("a keeper");
    let load = Load::on(port);
    upgrade(&mut node, exe());
    node.crash();
    node.start();
    assert_eq!(node.ok(&["exec", "web-0", "--", "/bin/echo", "inside"]), "inside\n");
    node.ok(&["status", "--check"]);

    // The old instance outlives a failed update, whose output is readable nevertheless.
    let failing = spec("v2", "preDeploy: [sh, -c, 'echo v2 fails; exit 3']");
    assert_ne!(node.run(&["deploy", "--config", &failing, &server, "--wait"]).code, 0);
    let output = || node.messages(&["--app", "web", "--stream", "stdout"]);
    assert_eq!(output(), ["v1 starts", "v2 fails"]);

    node.ok(&["deploy", "--config", &spec("v3", ""), &server, "--wait"]);
    eventually("the old keeper to exit", || (!lives(old_keeper)).then_some(()));
    assert!(load.end() > 0);
    assert_eq!(get(port).expect("a response"), "v3");
    node.ok(&["service", "stop", "web", "--wait"]);
    let mut all = output();
    all.sort();
    assert_eq!(all, ["v1 starts", "v1 stops", "v2 fails", "v3 starts", "v3 stops"]);
    eventually("the socket to be closed", || TcpStream::connect(("127.0.0.1", port)).err());
}

#[test]
fn logs_of_0_12_1_that_may_show_secrets_are_marked() {
    let hosts = Cluster::empty();
    let Some(mut node) = node_of(&hosts, V0_12_1) else { return };
    let sleeper = hosts.sleeper();
    for (name, tag, shows) in [("plain", 1, false), ("shows", 1, true), ("showed", 1, true), ("showed", 2, false)] {
        let spec = hosts.file("spec.yaml", format!("{{name: {name}, tag: v{tag}, showSecrets: {shows}}}"));
        node.ok(&["deploy", "--config", &spec, &sleeper, "--wait"]);
    }

    upgrade(&mut node, crate::host::exe());

    let is_marked = |log: &str| narun_exec::logs::is_unredacted(&node.layout.logs().join(log));
    assert!(is_marked("shows-0"));
    eventually("the older logs to be marked", || node.layout.logs_marked().exists().then_some(()));
    assert!(is_marked("showed-0") && !is_marked("plain-0"));
}

#[test]
fn a_cluster_of_0_4_0_works_through_a_rolling_upgrade() {
    rolling_upgrade(V0_4_0);
}

#[test]
fn a_cluster_of_0_12_1_works_through_a_rolling_upgrade() {
    rolling_upgrade(V0_12_1);
}

#[test]
fn a_cluster_of_0_13_0_works_through_a_rolling_upgrade() {
    rolling_upgrade(V0_13_0);
}

fn rolling_upgrade(release: &str) {
    let dir = TempDir::new().expect("a temporary directory");
    let Some(released) = released_program(dir.path(), release) else { return };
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

    // A service on each node, and a schedule whose runs record their slot outside of narun.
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
    if release != V0_4_0 {
        let workflow = dir.path().join("tick.yaml");
        std::fs::write(&workflow, "name: tick\non: {cron: '* * * * * *'}\nsteps: [{run: 'true'}]\n").expect("a file");
        nodes[2].ok(&["workflow", "deploy", "--config", workflow.to_str().expect("a path that is text")]);
        eventually("a run of the workflow", || column(&nodes[2], "workflow runs tick", "run_id").pop());
    }

    for turn in 0..nodes.len() {
        let pids = |node: &Node| node.running("web", 3).iter().map(|instance| instance.pid()).collect::<Vec<_>>();
        let before = pids(&nodes[turn]);
        upgrade(&mut nodes[turn], exe());
        for node in &nodes {
            node.sees(&names);
        }
        assert_eq!(pids(&nodes[turn]), before, "an upgrade restarts no instance");
        more_runs("runs during the upgrade");
        if release != V0_4_0 {
            // Each version submits a job that needs a secret, and the cluster runs it on any node.
            for node in &nodes {
                let value = format!("value-of-{}-in-turn-{turn}", node.name);
                node.feed(&["secret", "set", &value], &value).done();
                let (secret, script) = (format!("V={value}"), r#"printf %s "$V" | wc -c"#);
                let output = node.ok(&["job", "run", "--secret", &secret, "--", "/bin/sh", "-c", script]);
                assert_eq!(output, format!("{}\n", value.len()));
            }
        }
        if release == V0_13_0 {
            let set = nodes[turn].run(&["settings", "set", "compat.release", "0.12"]);
            assert!(set.code == 1 || turn == nodes.len() - 1, "0.13.0 would ignore the setting: {set:?}");
        }
        // Each version accepts what the other wrote.
        for (author, node) in nodes.iter().enumerate() {
            let tag = format!("v{turn}{author}");
            // 0.4.0 requests 16 MiB at a time.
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

    if release != V0_4_0 {
        eventually("the cron scheduler to take over the workflow", || {
            let history = nodes[0].json(&["workflow", "history", "tick"]);
            history.as_array()?.iter().any(|row| row["status"] == "success").then_some(())
        });
    }
    let mut slots = BTreeMap::new();
    for line in read().lines() {
        *slots.entry(line.split(' ').next().unwrap_or_default().to_owned()).or_insert(0) += 1;
    }
    let doubled: Vec<_> = slots.iter().filter(|(_, runs)| **runs != 1).collect();
    assert!(doubled.is_empty(), "slots that ran more than once: {doubled:?}");
}
