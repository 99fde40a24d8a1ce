//! Updates without downtime: sockets that outlive instances, start-first updates, and shutdown drains.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cluster::{Cluster, eventually, free_port};
use crate::skip::skip;

/// A typical systemd-style server: it inherits its socket, reports readiness, and finishes its requests before it
/// exits.
pub(crate) const SERVER: &str = r#"
import http.server, os, signal, socket, sys, threading, time
assert os.environ["LISTEN_PID"] == str(os.getpid()) and os.environ["LISTEN_FDNAMES"] == "http", os.environ

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.02)
        body = sys.argv[1].encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_):
        pass

class Server(http.server.ThreadingHTTPServer):
    daemon_threads = False

if sys.argv[1] == "short":
    threading.Timer(1.5, os._exit, [3]).start()
server = Server(("", 0), Handler, bind_and_activate=False)
server.socket = socket.socket(fileno=3)
server.socket.setblocking(False)
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
time.sleep(0.3)
if "NOTIFY_SOCKET" in os.environ:
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"STATUS=up\nREADY=1", os.environ["NOTIFY_SOCKET"])
server.serve_forever()
server.server_close()
"#;

pub(crate) fn get(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") && !body.is_empty() => Ok(body.to_owned()),
        _ => Err(std::io::Error::other(format!("{answer:?}"))),
    }
}

/// Clients that send requests continuously.
pub(crate) struct Load {
    is_over: Arc<AtomicBool>,
    answered: Arc<AtomicU32>,
    clients: Vec<JoinHandle<Vec<String>>>,
}

impl Load {
    pub(crate) fn on(port: u16) -> Self {
        let (is_over, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let client = |_| {
            let (is_over, answered) = (is_over.clone(), answered.clone());
            std::thread::spawn(move || {
                let mut failed = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    match get(port) {
                        Ok(_) => drop(answered.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => failed.push(error.to_string()),
                    }
                }
                failed
            })
        };
        let clients = (0..4).map(client).collect();
        Self { is_over, answered, clients }
    }

    /// Stops the clients and returns the number of responses. Panics if any request failed.
    pub(crate) fn end(self) -> u32 {
        self.is_over.store(true, Ordering::Relaxed);
        let failed: Vec<String> = self.clients.into_iter().flat_map(|client| client.join().unwrap()).collect();
        assert!(failed.is_empty(), "{} failed requests: {:?}", failed.len(), &failed[..failed.len().min(3)]);
        self.answered.load(Ordering::Relaxed)
    }
}

#[test]
fn an_update_under_load_loses_no_request() {
    if !Path::new("/usr/bin/python3").exists() {
        return skip("an_update_under_load_loses_no_request", "it needs Python");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let port = free_port();
    let server = cluster.file("server.py", SERVER);
    let spec = |tag: &str, more: &str| {
        let text = format!(
            "name: web\ntag: {tag}\nreplicas: 2\ncommand: python3\nargs: [{tag}]\norder: start-first\n\
             sockets: [{{name: http, address: '127.0.0.1:{port}'}}]\nhealth: {{notify: {{}}, intervalSeconds: 1}}\n\
             preDeploy: [test, {tag}]\n{more}"
        );
        cluster.file("web.yaml", text)
    };
    node.ok(&["deploy", "--config", &spec("v1", ""), &server, "--wait"]);
    assert_eq!(get(port).unwrap(), "v1");
    let load = Load::on(port);
    node.ok(&["deploy", "--config", &spec("v2", ""), &server, "--wait"]);
    node.ok(&["service", "restart", "web", "--wait"]);
    // A revision that never becomes ready replaces no instance.
    let before = node.running("web", 2);
    let bad = node.run(&[
        "deploy",
        "--config",
        &spec("v3", "env: [{name: LISTEN_FDNAMES, value: x}]\npreStart: [sh, -c, 'exit 3']"),
        &server,
        "--wait",
    ]);
    bad.refused(1, &["revision 4 of `web` was rolled back", "`preStart` failed: `sh` exited with code 3"]);
    let after = node.running("web", 2);
    assert!(before.iter().zip(&after).all(|(before, after)| before.run == after.run), "{before:?} {after:?}");
    assert!(load.end() > 100);
    assert_eq!(get(port).unwrap(), "v2");

    // Connections queue while no instance runs. A stopped service refuses them.
    for one in node.running("web", 2) {
        // SAFETY: signals a process that this test started.
        unsafe { libc::kill(one.pid(), libc::SIGKILL) };
    }
    assert_eq!(get(port).unwrap(), "v2");
    node.ok(&["service", "stop", "web", "--wait"]);
    eventually("the socket to be closed", || TcpStream::connect(("127.0.0.1", port)).err());
}

#[test]
fn a_service_gets_a_socket_for_the_port_that_it_had_itself() {
    if !Path::new("/usr/bin/python3").exists() {
        return skip("a_service_gets_a_socket_for_the_port_that_it_had_itself", "it needs Python");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let port = free_port();
    let own = "import http.server, sys\nhttp.server.test(http.server.SimpleHTTPRequestHandler, port=int(sys.argv[1]), bind='127.0.0.1')\n";
    let spec = |more: &str| cluster.file("web.yaml", format!("name: web\ntag: v1\ncommand: python3\n{more}"));
    node.ok(&["deploy", "--config", &spec(&format!("args: ['{port}']\n")), &cluster.file("own.py", own), "--wait"]);
    eventually("an answer", || get(port).ok());
    let server = cluster.file("server.py", SERVER);
    let held = format!("sockets: [{{name: http, address: '127.0.0.1:{port}'}}]\n");
    let answered = format!("{held}health: {{http: {{port: {port}}}, intervalSeconds: 1}}\norder: start-first\n");
    node.ok(&["deploy", "--config", &spec(&format!("args: [good]\n{held}")), &server, "--wait"]);
    assert_eq!(get(port).unwrap(), "good");
    node.ok(&["deploy", "--config", &spec(&format!("args: [better]\n{answered}")), &server, "--wait"]);

    // The old instance answers the new instance's health check. The new instance exits after the old one is gone, and
    // the update is rolled back.
    node.run(&["deploy", "--config", &spec(&format!("args: [short]\n{answered}")), &server, "--wait"]);
    eventually("the rollback", || (node.json(&["service", "history", "web"])[0]["cause"] == "rollback").then_some(()));
    assert_eq!(get(port).unwrap(), "better");
    let other = format!("name: other\ntag: v1\ncommand: python3\nargs: [good]\n{held}");
    let refused = node.run(&["deploy", "--config", &cluster.file("other.yaml", other), &server, "--dry-run"]);
    refused.refused(1, &["the port is used by the service `web`"]);
}

#[test]
fn a_program_that_falls_silent_is_started_again() {
    if !Path::new("/usr/bin/python3").exists() {
        return skip("a_program_that_falls_silent_is_started_again", "it needs Python");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let program = cluster.file(
        "quiet.py",
        "import os, socket, time\nassert os.environ['WATCHDOG_USEC'] == '1000000'\n\
         socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'READY=1', os.environ['NOTIFY_SOCKET'])\ntime.sleep(600)\n",
    );
    let spec = "name: web\ntag: v1\ncommand: python3\n\
                health: {notify: {watchdogSeconds: 1}, intervalSeconds: 1, retries: 1}\n";
    node.ok(&["deploy", "--config", &cluster.file("web.yaml", spec), &program, "--wait"]);
    eventually("the reason", || {
        node.messages(&["--app", "web", "--stream", "narun"])
            .iter()
            .any(|line| line.contains("WATCHDOG=1"))
            .then_some(())
    });
    // The notify socket of each run is removed with the run.
    eventually("one socket", || {
        let files = fs::read_dir(node.layout.instances().join("web-0")).unwrap().flatten();
        (files.filter(|file| file.file_name().to_string_lossy().starts_with(".notify-")).count() <= 1).then_some(())
    });
}

#[test]
fn commands_run_before_an_update_and_before_each_start() {
    let cluster = Cluster::start(2);
    let node = &cluster[1];
    cluster.settled();
    let log = cluster.file("migrations", "");
    let program = cluster.script("web", "[ \"$1\" != migrate ] || exec sh -c \"$2\"; cat started; exec sleep 600");
    let spec = |tag: &str, migrate: &str| {
        let text = format!(
            "name: web\ntag: {tag}\nreplicas: 2\npreDeploy: [web, migrate, '{migrate}']\n\
             preStart: [sh, -c, 'echo $NARUN_REPLICA_INDEX >started']\n"
        );
        cluster.file("web.yaml", text)
    };
    let name = Path::new(&program).file_name().unwrap().to_str().unwrap().to_owned();
    assert_eq!(name, "web");
    node.ok(&["deploy", "--config", &spec("v1", &format!("echo v1 >>{log}")), &program, "--wait"]);
    node.running("web", 2);
    assert_eq!(fs::read_to_string(&log).unwrap(), "v1\n");
    let mut said = node.messages(&["--app", "web"]);
    said.sort();
    assert_eq!(said, ["0", "1"]);
    node.ok(&["service", "restart", "web", "--wait"]);
    assert_eq!(fs::read_to_string(&log).unwrap(), "v1\n", "once");

    let before = node.running("web", 2);
    for _ in 0..2 {
        let failing = format!("echo bad >>{log}; exit 4");
        let bad = node.run(&["deploy", "--config", &spec("v2", &failing), &program, "--wait"]);
        bad.refused(1, &["`preDeploy` failed: exited with code 4"]);
    }
    assert_eq!(fs::read_to_string(&log).unwrap(), "v1\nbad\nbad\n");
    let after = node.instances("web");
    assert!(before.iter().zip(&after).all(|(before, after)| before.run == after.run), "{before:?} {after:?}");
}

#[test]
fn a_command_tells_programs_of_new_files() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let program = cluster.script("web", "while [ ! -e told ]; do sleep 0.1; done; cat told; exec sleep 600");
    node.ok(&["files", "add", "conf", &cluster.file("conf", "one\n")]);
    let spec = "name: web\ntag: v1\nmounts: [{path: conf, source: {objectStore: conf}}]\nreload: [sh, -c, 'cp conf new && mv new told']\n";
    node.ok(&["deploy", "--config", &cluster.file("web.yaml", spec), &program, "--wait"]);
    node.ok(&["files", "add", "conf", &cluster.file("conf", "two\n")]);
    eventually("its output", || (node.messages(&["--app", "web"]) == ["two"]).then_some(()));

    // Reloading also works while a later revision that cannot start is pending.
    fs::remove_file(node.layout.instances().join("web-0/told")).unwrap();
    let bad = cluster.file("web.yaml", format!("{spec}command: /no/such/shell\n"));
    node.ok(&["deploy", "--config", &bad, &program]);
    node.ok(&["files", "add", "conf", &cluster.file("conf", "three\n")]);
    let told = node.layout.instances().join("web-0/told");
    eventually("the third", || (fs::read_to_string(&told).ok()? == "three\n").then_some(()));
}

#[test]
fn a_node_that_stops_hands_over_first() {
    let mut cluster = Cluster::start(2);
    cluster.settled();
    let program = cluster.script("web", "echo up; exec sleep 600");
    let spec = cluster.file("web.yaml", "name: web\ntag: v1\n");
    cluster[0].ok(&["deploy", "--config", &spec, &program, "--wait"]);
    let first = cluster[0].running("web", 1)[0].node.clone();
    let other = if first == "n1" { "n2" } else { "n1" };
    cluster.named(&first).ok(&["stop"]);
    cluster.named(&first).ends();
    // The instance is already running on the other node.
    let all = cluster.named(other).instances("web");
    assert!(all.iter().any(|one| one.node == other && one.ready && one.runs()), "{all:?}");
}

/// Sends a DNS query for an A record and returns the first address.
fn resolve(server: &str, name: &str) -> Option<[u8; 4]> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let labels: Vec<u8> = name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat()).collect();
    let question = [&[7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], &labels[..], &[0, 0, 1, 0, 1]].concat();
    socket.send_to(&question, server).unwrap();
    let mut answer = [0; 512];
    let len = socket.recv(&mut answer).ok()?;
    assert_eq!(answer[..2], [7, 7]);
    // The address is at the end of the only record.
    (answer[7] > 0).then(|| *answer[..len].last_chunk().unwrap())
}

#[test]
fn names_of_services_are_resolved() {
    let mut cluster = Cluster::empty();
    let mut node = cluster.host("n1");
    let server = format!("127.0.0.1:{}", free_port());
    node.launch(&["start", "--name", "n1", "--listen", "127.0.0.1:0", "--dns", &server]);
    cluster.nodes.push(node);
    let node = &cluster[0];
    assert_eq!(resolve(&server, "web.narun"), None);
    node.ok(&["deploy", "--name", "web", "--tag", "v1", &cluster.sleeper(), "--wait"]);
    assert_eq!(resolve(&server, "Web.narun"), Some([127, 0, 0, 1]));
    assert_eq!(resolve(&server, "n1.node.narun"), Some([127, 0, 0, 1]));
    for name in ["example.org", "no.narun", "http.web.narun"] {
        assert_eq!(resolve(&server, name), None, "{name}");
    }
    node.ok(&["service", "stop", "web", "--wait"]);
    eventually("no address", || resolve(&server, "web.narun").is_none().then_some(()));
}
