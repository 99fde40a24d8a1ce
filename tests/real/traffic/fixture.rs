//! Clusters with ingress nodes, a backend that echoes requests, and a plain HTTP client.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::cluster::{Answer, Cluster, Node, WAIT_MAX, eventually, free_port};

const BACKEND: &str = concat!("#!/usr/bin/python3\n", include_str!("backend.py"));

/// The loopback ports of an ingress node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ingress {
    pub(crate) http: u16,
    pub(crate) https: u16,
}

impl Ingress {
    /// Adds the options for ingress on free ports to a node that has not been started yet.
    pub(crate) fn on(node: &mut Node) -> Self {
        let ingress = Self { http: free_port(), https: free_port() };
        let address = |port: u16| &*format!("127.0.0.1:{port}").leak();
        node.options.extend(["--ingress-http", address(ingress.http), "--ingress-https", address(ingress.https)]);
        ingress
    }

    /// Sends one plain HTTP request on a new connection. `headers` are lines such as `Accept: */*`.
    pub(crate) fn request(self, method: &str, host: &str, path: &str, headers: &[&str]) -> io::Result<Reply> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.http))?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
        let headers: String = headers.iter().flat_map(|header| [*header, "\r\n"]).collect();
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
        stream.write_all(request.as_bytes())?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        let invalid = || io::Error::other(format!("invalid response {text:?}"));
        let (head, body) = text.split_once("\r\n\r\n").ok_or_else(invalid)?;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).ok_or_else(invalid)?;
        Ok(Reply { status, head: head.to_owned(), body: body.to_owned() })
    }

    #[track_caller]
    pub(crate) fn get(self, host: &str, path: &str) -> Reply {
        self.request("GET", host, path, &[]).expect("a response from the proxy")
    }

    /// Waits until a request gets this status.
    pub(crate) fn responds(self, host: &str, path: &str, status: u16) -> Reply {
        let reply = || self.request("GET", host, path, &[]).ok().filter(|reply| reply.status == status);
        eventually(&format!("status {status} for {host}{path}"), reply)
    }
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("not JSON: {self:?}"))
    }
}

/// Starts `count` members, of which the first `with_ingress` have ingress.
pub(crate) fn cluster(count: usize, with_ingress: usize) -> (Cluster, Vec<Ingress>) {
    let (mut cluster, mut ingresses) = (Cluster::empty(), Vec::new());
    for number in 1..=count {
        let mut node = cluster.host(&format!("n{number}"));
        ingresses.extend((number <= with_ingress).then(|| Ingress::on(&mut node)));
        cluster.admit(node);
    }
    cluster.settled();
    (cluster, ingresses)
}

/// Deploys `backend.py` with the port `http` through the first node, and waits until it is ready. `fields` are further
/// fields of the specification in flow style, such as `routes: [{host: a.test, tls: off}]`.
pub(crate) fn deploy_backend(cluster: &Cluster, name: &str, fields: &str) -> Answer {
    let spec = format!("{{name: {name}, tag: v1, ports: [{{name: http}}], health: {{tcp: {{}}}}, {fields}}}");
    let (spec, program) = (cluster.file("spec.yaml", spec), cluster.file("backend", BACKEND));
    cluster[0].run(&["deploy", "--config", &spec, "--wait", &program])
}
