//! Health checks, automatic rollbacks, and ports.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use crate::cluster::{Cluster, eventually};
use crate::host::is_root;
use crate::skip::skip;

/// Starts an HTTP server that responds with 200 or 503. Its thread runs until the tests exit.
fn page(is_well: Arc<AtomicBool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 1024]);
            let status = if is_well.load(Ordering::Relaxed) { "200 OK" } else { "503 Service Unavailable" };
            let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        }
    });
    port
}

#[test]
fn an_update_that_is_not_healthy_is_undone_and_says_why() {
    let cluster = Cluster::start(2);
    let node = &cluster[0];
    let is_well = Arc::new(AtomicBool::new(true));
    let port = page(is_well.clone());
    // A port that nothing listens on.
    let closed = crate::cluster::free_port();
    // While this file exists, the program delays its exit, so the reason for stopping it stays visible.
    let hold = cluster.dir().join("hold");
    let on_stop = format!("while [ -e {} ]; do sleep 0.05; done; kill $!; exit", hold.display());
    let program = cluster.script("web", &format!("trap '{on_stop}' TERM; sleep 600 & wait"));
    let spec = |tag: &str, port: u16| {
        let health = format!("health: {{http: {{port: {port}, path: /up}}, intervalSeconds: 1}}");
        cluster.file("web.yaml", format!("name: web\ntag: {tag}\nreplicas: 2\nstopGraceSeconds: 60\n{health}\n"))
    };
    node.ok(&["deploy", "--config", &spec("v1", port), &program, "--wait"]);
    let before = node.running("web", 2);

    let dry = node.ok(&["deploy", "--config", &spec("v2", closed), &program, "--diff"]);
    assert!(dry.contains(&format!("health.http.port: {port} -> {closed}")) && dry.contains("tag: v1 -> v2"), "{dry}");
    let bad = node.run(&["deploy", "--config", &spec("v2", closed), &program, "--wait"]);
    bad.refused(1, &["revision 2 of `web` was rolled back, revision 3 restores revision 1", "connection refused"]);
    eventually("both to run as before", || {
        let all = node.running("web", 2);
        (all.iter().all(|one| one.ready)
            && all.iter().filter(|one| before.iter().any(|old| old.run == one.run)).count() == 1)
            .then_some(())
    });
    let history = node.json(&["service", "history", "web"]);
    assert_eq!(
        (&history[0]["cause"], &history[0]["like"], &history[0]["tag"]),
        (&json!("rollback"), &json!(1), &json!("v1"))
    );
    assert!(
        node.run(&["why", "web"]).stdout.contains("the update to revision 2 failed and was rolled back to revision 1")
    );

    // A revision that was rolled back is not a rollback target.
    node.run(&["service", "rollback", "web"]).refused(1, &["no earlier retained revision"]);

    // A manual update and rollback.
    node.ok(&["deploy", "--config", &spec("v3", port), &program, "--wait"]);
    node.ok(&["service", "rollback", "web", "--wait"]);
    assert_eq!(node.json(&["service", "history", "web"])[0]["tag"], "v1");

    // An instance that becomes unhealthy is restarted.
    fs::write(&hold, "").unwrap();
    is_well.store(false, Ordering::Relaxed);
    eventually("the reason to be reported", || {
        node.ok(&["service", "info", "web"]).contains("its health check failed: `/up` on port").then_some(())
    });
    is_well.store(true, Ordering::Relaxed);
    fs::remove_file(hold).unwrap();
    eventually("both to be ready", || node.running("web", 2).iter().all(|one| one.ready).then_some(()));
}

#[test]
fn a_command_asks_from_where_the_instance_is() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let script = cluster.script("web", "readlink /proc/self/ns/net >net; sleep 1; id -u >well; exec sleep 600");
    // The check runs with the instance's user, directory, network and environment.
    let test =
        "test \"$(cat well)\" = \"$(id -u)\" && test \"$(readlink /proc/self/ns/net)\" = \"$(cat net)\" && test $A = b";
    let namespaces = "nonet: true\nnamespaces: [pid, mount]\n";
    let more = if is_root() { format!("user: nobody\n{namespaces}") } else { namespaces.to_owned() };
    let health = format!("health: {{exec: {{command: [sh, -c, '{test}']}}, intervalSeconds: 1, startSeconds: 4}}");
    let spec = cluster.file("web.yaml", format!("name: web\ntag: v1\nenv: [{{name: A, value: b}}]\n{more}{health}\n"));
    node.ok(&["deploy", "--config", &spec, &script, "--wait"]);
    let work_dir = node.layout.instances().join("web-0");
    let run = node.running("web", 1)[0].run.clone();
    fs::write(work_dir.join("well"), "no").unwrap();
    eventually("another start", || node.running("web", 1).iter().any(|one| one.run != run).then_some(()));
    let info = node.json(&["service", "info", "web"]);
    assert_eq!(info["instances"][0]["restarts"], 1, "{info}");
}

#[test]
fn instances_on_one_node_have_ports_of_their_own() {
    if !Path::new("/usr/bin/python3").exists() {
        return skip("instances_on_one_node_have_ports_of_their_own", "it needs Python");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let server = "import http.server, os, sys\n\
                  assert sys.argv[1] == os.environ['NARUN_PORT_HTTP'] == os.environ['COPY'], sys.argv\n\
                  http.server.test(http.server.SimpleHTTPRequestHandler, bind='127.0.0.1', port=int(sys.argv[1]))\n";
    let server = cluster.file("server.py", server);
    let spec = "name: web\ntag: v1\nreplicas: 3\ncommand: python3\nargs: ['${NARUN_PORT_HTTP}']\n\
                env: [{name: COPY, value: '${NARUN_PORT_HTTP}'}]\nports: [{name: http}]\nhealth: {http: {}}\n";
    node.ok(&["deploy", "--config", &cluster.file("web.yaml", spec), &server, "--wait"]);
    let endpoints = node.json(&["service", "endpoints", "web"]);
    let addresses: BTreeSet<String> =
        endpoints.as_array().unwrap().iter().map(|one| one["address"].as_str().unwrap().to_owned()).collect();
    assert_eq!(addresses.len(), 3, "{endpoints}");
    for address in &addresses {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains("200 OK"), "{answer}");
    }
    // Ports are stable across restarts of the node and of the instances.
    node.ok(&["service", "restart", "web", "--wait"]);
    assert_eq!(node.json(&["service", "endpoints", "web"]), endpoints);
}

#[test]
fn a_program_starts_in_its_directory_with_its_file_limit() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let folder = cluster.file("app/file", "");
    let folder = Path::new(&folder).parent().unwrap().to_str().unwrap();
    let script =
        cluster.script("web", "pwd; ulimit -n; cd \"$NARUN_INSTANCE_ROOT\" && basename \"$PWD\"; exec sleep 600");
    let spec = |folder: &str| {
        cluster.file("web.yaml", format!("name: web\ntag: v1\nworkingDirectory: {folder}\nopenFilesMax: 123\n"))
    };
    node.ok(&["deploy", "--config", &spec(folder), &script, "--wait"]);
    eventually("its output", || (node.messages(&["--app", "web"]) == [folder, "123", "web-0"]).then_some(()));
    node.run(&["deploy", "--config", &spec("/no/such"), &script, "--dry-run"]).refused(1, &["`/no/such`"]);
}

/// A server that responds on its port unless its argument selects a failure.
const MOODS: &str = r#"
import os, sys, time
mood, port = sys.argv[1], int(os.environ["NARUN_PORT_HTTP"])
if mood == "exits": sys.exit(1)
if mood == "hangs": time.sleep(600)
if mood == "is late": time.sleep(30)
if mood == "listens elsewhere": port += 1
if mood == "eats memory": held = b"x" * (1 << 30)
if mood == "is killed": os.kill(os.getpid(), 9)
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if mood == "is slow": time.sleep(5)
        self.send_response(500 if mood == "fails" else 200)
        self.end_headers()
        if mood == "dies of it": os._exit(2)
# Without threads, "dies of it" cannot answer a second probe before it exits.
Server = http.server.HTTPServer if mood == "dies of it" else http.server.ThreadingHTTPServer
Server(("127.0.0.1", port), Handler).serve_forever()
"#;

#[test]
fn bad_updates_of_all_kinds_are_undone() {
    if !Path::new("/usr/bin/python3").exists() {
        return skip("bad_updates_of_all_kinds_are_undone", "it needs Python");
    }
    let cluster = Cluster::start_with(1, &["--http", "off"]);
    let node = &cluster[0];
    let server = cluster.file("server.py", MOODS);
    // An update is rolled back after `startSeconds + intervalSeconds * retries`. All ten programs must reach their own
    // failure by then, or the reported reason is a refused connection.
    let deploy = |number: usize, mood: &str, more: &str| {
        let text = format!(
            "name: web-{number}\ntag: v1\ncommand: python3\nargs: [{mood}]\nports: [{{name: http}}]\nmemoryMaxMB: 48\n\
             health: {{http: {{}}, intervalSeconds: 2, timeoutSeconds: 1, retries: 2, startSeconds: 8}}\n\
             enforce: best-effort\n{more}"
        );
        node.run(&["deploy", "--config", &cluster.file("web.yaml", text), &server, "--wait"])
    };
    let moods = [
        ("exits", "", "exited with code 1"),
        ("hangs", "", "connection refused"),
        ("is late", "", "connection refused"),
        ("listens elsewhere", "", "connection refused"),
        ("eats memory", "", if is_root() { "memory" } else { "" }),
        ("is killed", "", "signal 9"),
        ("is slow", "", "did not respond within 1 s"),
        ("fails", "", "500"),
        ("dies of it", "", "exited with code 2"),
        ("is well", "preStart: [sh, -c, 'exit 5']\n", "exited with code 5"),
    ];
    std::thread::scope(|scope| {
        for (number, (mood, more, why)) in moods.into_iter().enumerate() {
            let deploy = &deploy;
            scope.spawn(move || {
                deploy(number, "is well", "").done();
                let told = deploy(number, mood, more).refused(1, &["revision 2 of", "was rolled back"]);
                assert!(told.contains(why), "{mood}: {told}");
                eventually("the service to recover", || {
                    let all = node.running(&format!("web-{number}"), 1);
                    (all[0].ready && all[0].revision == 3).then_some(())
                });
            });
        }
    });
}
