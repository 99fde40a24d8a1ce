//! `narun upgrade`, `narun node restart` and `narun node poweroff`.
//!
//! The new version is a copy of this build with another version in its stamp.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use narun_core::ids::BlobHash;
use narun_core::version::{STAMP_MARKER, find_stamp, own};

use crate::cluster::{Answer, Cluster, Node, WAIT_MAX, eventually, program, text, within};
use crate::host::{exe, is_root, keepers_of};
use crate::skip::skip;
use crate::traffic::fixture::{cluster as cluster_with_ingress, deploy_backend};

const NEW: &str = "90.100.100";

/// Returns the path of the new binary, and its digest.
fn new_binary(cluster: &Cluster) -> (String, String) {
    let path = cluster.file("narun", "");
    // Without its symbols, the binary is half as large.
    if !Command::new("strip").args(["-o", &path]).arg(exe()).status().is_ok_and(|status| status.success()) {
        fs::copy(exe(), &path).unwrap();
    }
    let (at, _) = find_stamp(&fs::read(&path).unwrap()).expect("the binary has a stamp");
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(format!("{NEW:\0<32}").as_bytes(), (at + STAMP_MARKER.len()) as u64).unwrap();
    let digest = format!("blake3:{}", BlobHash::of(&fs::read(&path).unwrap()));
    (path, digest)
}

fn versions(node: &Node) -> Vec<String> {
    node.json(&["node", "list"]).as_array().unwrap().iter().map(|node| text(&node["version"])).collect()
}

fn pids(node: &Node, service: &str, count: usize) -> Vec<i32> {
    node.running(service, count).iter().map(|instance| instance.pid()).collect()
}

/// Signs a file with a new key, and returns the public key.
fn sign(file: &str) -> String {
    let [public, secret] = ["pub", "key"].map(|extension| format!("{file}.{extension}"));
    for words in [&["-G", "-W", "-f", "-p", &public, "-s", &secret][..], &["-S", "-s", &secret, "-m", file]] {
        assert!(Command::new("minisign").args(words).stdout(Stdio::null()).status().unwrap().success());
    }
    fs::read_to_string(public).unwrap().lines().last().unwrap().to_owned()
}

#[test]
fn a_signed_binary_replaces_all_nodes_without_a_failed_request() {
    if program("minisign").is_none() {
        return skip("a_signed_binary_replaces_all_nodes_without_a_failed_request", "minisign is not installed");
    }
    let (mut cluster, ingresses) = cluster_with_ingress(4, 1);
    eventually("three voters", || (cluster[0].json(&["status"])["ledger"]["quorum"].as_u64() >= Some(2)).then_some(()));
    cluster[3].ok(&["stop"]);
    cluster[3].ends();
    deploy_backend(&cluster, "web", "replicas: 3, routes: [{host: a.test, tls: off}]").done();
    ingresses[0].responds("a.test", "/", 200);
    let before = pids(&cluster[0], "web", 3);

    let (binary, _) = new_binary(&cluster);
    cluster[1].run(&["upgrade", &binary]).refused(1, &["cannot read the signature", "--digest"]);
    let key = sign(&binary);
    cluster[1].run(&["upgrade", &binary]).refused(1, &["not in the setting `upgrade.keys`"]);
    cluster[1].ok(&["settings", "set", "upgrade.keys", &key]);
    let other = cluster.file("other", "other content");
    cluster[1].run(&["upgrade", &other, "--signature", &format!("{binary}.minisig")]).refused(1, &["does not match"]);

    let is_over = AtomicBool::new(false);
    let upgraded = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(ingresses[0].get("a.test", "/").status, 200);
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        });
        let upgraded = cluster[1].run(&["upgrade", &binary]);
        is_over.store(true, Ordering::Relaxed);
        upgraded
    });
    assert!(upgraded.done().contains("3 of 4 nodes"));
    assert_eq!(versions(&cluster[1]), [NEW, NEW, NEW, own()]);
    assert_eq!(pids(&cluster[0], "web", 3), before);
    assert!(cluster.nodes[..3].iter_mut().all(Node::is_up), "the processes are the same");

    cluster[3].start();
    // An unoptimized build takes long to transfer and to hash itself.
    within(5 * WAIT_MAX, || (versions(&cluster[0]) == [NEW; 4]).then_some(())).expect("n4 catches up");
    // The installed binary hands over to the newer one, which starts steps and instances under a keeper of its own.
    cluster[2].crash();
    cluster[2].start();
    assert_eq!(cluster[2].json(&["status"])["version"], NEW);
    cluster[0].ok(&["service", "restart", "web", "--wait"]);
    ingresses[0].responds("a.test", "/", 200);
    let user = if is_root() { "user: nobody, " } else { "" };
    let workflow = cluster.file("flow.yaml", format!("{{name: flow, steps: [{{name: one, {user}run: 'true'}}]}}"));
    cluster[0].ok(&["workflow", "deploy", &workflow]);
    cluster[0].ok(&["workflow", "run", "flow", "--wait"]);
}

/// Serves a file at `/narun`, behind a redirect from any other path.
fn serve(file: &str) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, content) = (format!("http://{}/latest", listener.local_addr().unwrap()), fs::read(file).unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().take(2) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head[0].starts_with("GET /narun ") {
                true => ("200 OK", &content[..]),
                false => ("302 Found\r\nLocation: /narun", &[][..]),
            };
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len()).unwrap();
            stream.write_all(body).unwrap();
        }
    });
    url
}

#[test]
fn a_node_returns_from_a_binary_that_fails_crashes_or_hangs() {
    // The installed binary is removed while the node runs.
    let mut cluster = Cluster::empty();
    let (mut node, installed) = (cluster.host("n1"), cluster.dir().join("installed"));
    assert!(Command::new("cp").arg(exe()).arg(&installed).status().unwrap().success());
    node.install(installed.clone());
    cluster.admit(node);
    cluster[0].install(exe());
    fs::remove_file(installed).unwrap();
    let node = &cluster[0];
    node.ok(&["deploy", "--name", "web", "--tag", "v1", "--wait", &cluster.sleeper()]);
    let (before, (binary, digest)) = (pids(node, "web", 1), new_binary(&cluster));
    node.run(&["upgrade", &binary, "--digest", &"0".repeat(64)]).refused(1, &["does not have the given digest"]);
    assert!(node.ok(&["upgrade", &binary, "--digest", &digest, "--dry-run"]).contains("nothing was changed"));
    assert_eq!(node.json(&["upgrade", "--status"])["state"], "none");
    let has_returned = |answer: Answer, reason: &str| {
        answer.refused(1, &["has stopped after 0 of 1 nodes", reason]);
        assert_eq!((versions(node), pids(node, "web", 1)), (vec![own().to_owned()], before.clone()));
        assert!(node.run(&["status"]).stdout.contains("has stopped the upgrade"));
    };

    // Only the new version needs the directory of a second keeper.
    let keepers = node.data_dir().join("keepers");
    fs::write(&keepers, "").unwrap();
    has_returned(node.run(&["upgrade", &serve(&binary), "--digest", &digest]), "keepers");

    // Opening this log blocks, which holds the new binary on trial. SIGALRM is its time limit.
    fs::remove_file(&keepers).unwrap();
    fs::create_dir_all(keepers.join("1")).unwrap();
    nix::unistd::mkfifo(&keepers.join("1/keeper.log"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for (signal, reason) in [(libc::SIGSEGV, "it crashed with SIGSEGV"), (libc::SIGALRM, "did not finish its trial")] {
        let trials = || node.log().matches("running a new binary on trial").count();
        let earlier = trials();
        std::thread::scope(|scope| {
            let upgrade = scope.spawn(|| node.run(&["upgrade", &binary, "--digest", &digest]));
            within(5 * WAIT_MAX, || (trials() > earlier).then_some(())).expect("the trial begins");
            node.signal(signal);
            has_returned(upgrade.join().unwrap(), reason);
        });
    }

    // A singleton starts again with the node, and this one is not ready again within the trial.
    let slow = cluster.dir().join("slow");
    let program = cluster.script("db", &format!("[ ! -e {} ] && exec sleep 600", slow.display()));
    node.ok(&[
        "deploy",
        "--config",
        &cluster.file("db.yaml", "{name: db, tag: v1, singleton: true}"),
        "--wait",
        &program,
    ]);
    fs::write(slow, "").unwrap();

    fs::remove_dir_all(&keepers).unwrap();
    assert_eq!(node.ok(&["upgrade", &binary, "--digest", &digest]), format!("all nodes run narun {NEW}\n"));
    assert_eq!((pids(node, "web", 1), keepers_of(node.data_dir()).len()), (before, 2));
}

#[test]
fn a_node_restarts_and_powers_off_on_request() {
    let mut cluster = Cluster::empty();
    // The nodes' PATH has only this stand-in, so they cannot reach the real `poweroff`.
    let placeholder =
        cluster.script("poweroff", "[ -e \"$0.allowed\" ] || { echo 'access denied' >&2; exit 1; }\nkill -INT $PPID");
    for name in ["n1", "n2"] {
        let mut node = cluster.host(name);
        node.env.push(("PATH", Path::new(&placeholder).parent().unwrap().to_owned()));
        cluster.admit(node);
    }
    cluster.settled();
    let sleeper = cluster.script("sleeper", "exec /bin/sleep 600");
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--replicas", "2", "--wait", &sleeper]);
    let before = pids(&cluster[0], "web", 2);
    for name in ["n2", "n1"] {
        assert_eq!(cluster[0].ok(&["node", "restart", name]), format!("node `{name}` has restarted\n"));
        cluster.settled();
    }
    assert!(cluster.nodes.iter_mut().all(Node::is_up), "the processes are the same");
    assert_eq!(pids(&cluster[0], "web", 2), before);

    cluster[0].run(&["node", "poweroff", "n2"]).refused(1, &["confirmation is required"]);
    cluster[0].run(&["node", "poweroff", "n2", "-y"]).refused(1, &["stays on", "access denied"]);
    assert!(cluster[0].running("web", 2).iter().all(|instance| instance.node == "n1"));
    fs::write(format!("{placeholder}.allowed"), "").unwrap();
    assert!(cluster[0].ok(&["node", "poweroff", "n2", "-y"]).contains("is down"));
    cluster[1].ends();
    cluster[0].run(&["node", "restart", "n2"]).refused(1, &["is not reachable"]);
}
