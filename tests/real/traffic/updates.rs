//! No request is lost in updates, drains and restarts, with a program that does nothing to help. All requests are POSTs
//! with a body, which the proxy never repeats.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use narun_core::proxy::proxy_instance;
use narun_core::traffic::HEALTH_PATH;

use super::fixture::{self, Ingress};
use crate::cluster::{Cluster, Node, WAIT_MAX, eventually, stays, text};
use crate::host::{hang, is_root, kill, lives};

const PROGRAM: &str = concat!("#!/usr/bin/python3\n", include_str!("abrupt.py"));

const CLIENTS: usize = 4;

/// Deploys the program without a health check. It listens `delay` seconds after its start.
fn deploy(cluster: &Cluster, tag: &str, delay: f32, fields: &str) {
    let route = "ports: [{name: http}], routes: [{host: a.test, tls: off}], holdSeconds: 60";
    let spec = cluster.file("spec.yaml", format!("{{name: web, tag: {tag}, args: ['{delay}'], {route}, {fields}}}"));
    cluster[0].ok(&["deploy", "--config", &spec, "--wait", &cluster.file("abrupt", PROGRAM)]);
}

/// A request that has reached an instance, and stays open until its body is sent.
struct OpenRequest(BufReader<TcpStream>);

impl OpenRequest {
    fn start(port: u16) -> io::Result<Self> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
        stream.set_nodelay(true)?;
        stream.write_all(b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 2\r\n\r\no")?;
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head)? > "\r\n".len() {}
        if head.starts_with("HTTP/1.1 200") { Ok(Self(reader)) } else { Err(io::Error::other(format!("{head:?}"))) }
    }

    fn finish(mut self) -> io::Result<()> {
        self.0.get_mut().write_all(b"k")?;
        let mut body = [0; 2];
        self.0.read_exact(&mut body)?;
        if &body == b"ok" { Ok(()) } else { Err(io::Error::other(format!("{body:?}"))) }
    }
}

/// Runs `operation` under load, and asserts that no request fails.
fn loses_nothing(what: &str, ingress: Ingress, operation: impl FnOnce()) {
    struct Done<'a>(&'a AtomicBool);
    impl Drop for Done<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    let client = || loop {
        let is_last = is_done.load(Ordering::Relaxed);
        OpenRequest::start(ingress.http)?.finish()?;
        if is_last {
            return io::Result::Ok(());
        }
    };
    thread::scope(|scope| {
        let done = Done(&is_done);
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(client)).collect();
        operation();
        drop(done);
        for client in clients {
            client.join().unwrap().unwrap_or_else(|error| panic!("{what}: a request failed: {error}"));
        }
    });
}

fn serves(port: u16) {
    eventually("a response", || OpenRequest::start(port).and_then(OpenRequest::finish).ok());
}

/// The PIDs of a node's proxies, found by the names of their control sockets.
fn proxies(node: &Node) -> Vec<i32> {
    let files = fs::read_dir(node.layout.work_dir(&proxy_instance(), 0)).into_iter().flatten().flatten();
    let endings: Vec<String> = files.map(|file| format!("\0{}\0", file.file_name().to_string_lossy())).collect();
    let is_proxy = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| endings.iter().any(|it| line.ends_with(it)))
    };
    let pids = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(is_proxy).collect()
}

fn proxy(node: &Node) -> i32 {
    eventually("one proxy", || <[i32; 1]>::try_from(proxies(node)).ok())[0]
}

#[test]
fn updates_rollbacks_and_scaling_lose_no_request() {
    let (cluster, ingress) = fixture::cluster(2, 1);
    let (node, ingress) = (&cluster[0], ingress[0]);
    deploy(&cluster, "v1", 0.0, "replicas: 2");
    serves(ingress.http);
    loses_nothing("stop-first", ingress, || deploy(&cluster, "v2", 1.5, "replicas: 2"));
    loses_nothing("rollback", ingress, || drop(node.ok(&["service", "rollback", "web", "--wait"])));
    loses_nothing("scale-down", ingress, || {
        node.ok(&["service", "scale", "web", "1"]);
        eventually("one instance", || (node.instances("web").len() == 1).then_some(()));
    });
    loses_nothing("a single instance", ingress, || drop(node.ok(&["service", "restart", "web", "--wait"])));
    loses_nothing("start-first", ingress, || {
        let old = node.instances("web")[0].pid();
        deploy(&cluster, "v3", 0.0, "replicas: 1, order: start-first");
        eventually("the old run to exit", || (!lives(old)).then_some(()));
    });
}

#[test]
fn a_proxy_that_hangs_is_replaced() {
    let (cluster, ingress) = fixture::cluster(1, 1);
    deploy(&cluster, "v1", 0.0, "replicas: 1");
    serves(ingress[0].http);
    let hung = proxy(&cluster[0]);
    hang(hung);
    eventually("the proxy to be killed", || (!lives(hung)).then_some(()));
    serves(ingress[0].http);
}

#[test]
fn nodes_that_are_drained_stopped_or_leave_lose_no_request() {
    let (mut cluster, ingress) = fixture::cluster(4, 1);
    let ingress = ingress[0];
    deploy(&cluster, "v1", 0.0, "nodes: [{name: n1}, {name: n3}, {name: n4}]");
    serves(ingress.http);
    loses_nothing("stop", ingress, || drop(cluster[3].ok(&["stop"])));
    cluster[3].ends();
    cluster[3].start();
    cluster.settled();
    loses_nothing("leave", ingress, || drop(cluster[2].ok(&["leave", "-y", "--now"])));
    assert_eq!(proxies(&cluster[2]), [0; 0]);
    deploy(&cluster, "v2", 0.0, "replicas: 3");
    loses_nothing("drain", ingress, || {
        cluster[0].ok(&["node", "drain", "n2", "-y"]);
        eventually("the last run on n2 to exit", || {
            cluster[1].instances("web").iter().all(|one| one.node != "n2").then_some(())
        });
    });
}

#[test]
fn an_ingress_node_that_stops_tells_its_load_balancer_and_finishes_its_requests() {
    let (cluster, ingress) = fixture::cluster(2, 1);
    deploy(&cluster, "v1", 0.0, "nodes: [{name: n2}]");
    serves(ingress[0].http);
    let open = OpenRequest::start(ingress[0].http).unwrap();
    let health = || ingress[0].request("GET", "a.test", HEALTH_PATH, &[]).ok().map(|reply| reply.status);
    thread::scope(|scope| {
        let stop = scope.spawn(|| cluster[0].ok(&["stop"]));
        eventually("the health path to fail", || (health() == Some(503)).then_some(()));
        // The keeper would cut the request after five seconds.
        stays("the proxy to serve", Duration::from_secs(7), || health() == Some(503) && !stop.is_finished());
        open.finish().unwrap();
    });
}

#[test]
fn connections_outlive_nodes_and_the_replacement_of_a_proxy() {
    let (mut cluster, ingress) = fixture::cluster(2, 1);
    let ingress = ingress[0];
    deploy(&cluster, "v1", 0.0, "nodes: [{name: n2}]");
    serves(ingress.http);
    let (before, open) = ([proxy(&cluster[0]), proxy(&cluster[1])], OpenRequest::start(ingress.http).unwrap());
    for number in [0, 1] {
        loses_nothing("a killed node", ingress, || {
            cluster[number].crash();
            OpenRequest::start(ingress.http).unwrap().finish().unwrap();
            cluster[number].start();
            cluster.settled();
        });
    }
    assert_eq!([proxy(&cluster[0]), proxy(&cluster[1])], before);

    loses_nothing("a change of sockets", ingress, || {
        cluster[0].crash();
        cluster[0].launch(&["start", "--ingress-https", "off"]);
        eventually("the old socket to close", || TcpStream::connect(("127.0.0.1", ingress.https)).err());
    });
    assert_eq!(proxies(&cluster[0]).len(), 2);
    open.finish().unwrap();
    assert_ne!(proxy(&cluster[0]), before[0]);

    // Open requests die with a proxy, but new clients only wait, with or without the node.
    for has_node in [true, false] {
        if !has_node {
            cluster[0].crash();
        }
        let killed = proxy(&cluster[0]);
        kill(killed);
        eventually("the proxy to exit", || (!lives(killed)).then_some(()));
        OpenRequest::start(ingress.http).unwrap().finish().unwrap();
    }
    let restarted = proxy(&cluster[0]);
    cluster[0].start();
    cluster.settled();
    assert_eq!(proxy(&cluster[0]), restarted);
}

#[test]
fn a_proxy_runs_only_where_needed_reports_a_taken_port_and_stops_last() {
    let mut cluster = Cluster::start(1);
    assert!(!cluster[0].layout.work_dir(&proxy_instance(), 0).exists());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    cluster[0].crash();
    cluster[0].launch(&["start", "--ingress-http", &address.to_string(), "--ingress-https", "127.0.0.1:0"]);
    let node = &cluster[0];
    let has_problem = || node.run(&["status"]).stdout.contains("without some of its ports: cannot listen on tcp");
    eventually("the problem", || has_problem().then_some(()));
    let mut https = TcpStream::connect(text(&node.json(&["node", "info", "n1"])["ingress_https"])).unwrap();
    https.set_read_timeout(Some(WAIT_MAX)).unwrap();
    https.write_all(b"this is not TLS\r\n\r\n").unwrap();
    let answer = https.read(&mut [0]).map_err(|error| error.kind());
    assert_ne!(answer, Err(io::ErrorKind::WouldBlock), "the free port is served");
    drop(https);
    drop(taken);
    eventually("the problem to end", || (!has_problem()).then_some(()));
    let info = node.json(&["node", "info", "n1"]);
    assert_eq!(text(&info["ingress_http"]), address.to_string());
    TcpStream::connect(text(&info["ingress_https"])).unwrap();
    let pid = proxy(node);
    assert!(!is_root() || fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("Uid:\t65534"));

    deploy(&cluster, "v1", 0.0, "");
    let open = OpenRequest::start(address.port()).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| node.ok(&["stop"]));
        let is_draining = || node.json(&["service", "info", "web"])["instances"][0]["state"] == "stopping";
        eventually("the drain", || is_draining().then_some(()));
        assert!(node.run(&["why", "web"]).stdout.contains("is draining"));
        open.finish().unwrap();
    });
    assert!(!lives(pid) && TcpStream::connect(address).is_err());
}
