//! The protocols of the proxy, between real clients and real servers.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::fixture::{self, Ingress, deploy_backend};
use crate::cluster::{Cluster, eventually, free_port, program};
use crate::skip::skip;

/// Clients connect to this address, which the certificate names.
const HOST: &str = "127.0.0.1";

/// Larger than all buffers and flow control windows together.
const LARGE_LEN: usize = 8 << 20;

const NGINX: &str = r#"
cat >nginx.conf <<END
pid nginx.pid;
daemon off;
master_process off;
events {}
http {
  access_log off;
  client_max_body_size 0;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  server { listen 127.0.0.1:$NARUN_PORT_HTTP; root .; dav_methods PUT; location = / { return 200 ok; } }
}
END
exec PROGRAM -e stderr -p . -c nginx.conf"#;

/// Sends one event and keeps the stream open, and returns each short WebSocket message.
const NODE_SERVER: &str = r#"
const server = require("http").createServer((_, response) => {
  response.writeHead(200, { "content-type": "text/event-stream" }).write("data: first\n\n");
});
server.on("upgrade", (request, socket) => {
  const key = request.headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
  const accept = require("crypto").createHash("sha1").update(key).digest("base64");
  socket.write("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n");
  socket.write(`Sec-WebSocket-Accept: ${accept}\r\n\r\n`);
  socket.on("error", () => {}).on("data", (frame) => {
    const payload = frame.subarray(6).map((byte, index) => byte ^ frame[2 + (index % 4)]);
    socket.write(Buffer.from([frame[0], payload.length, ...payload]));
  });
});
server.listen(process.env.NARUN_PORT_HTTP, "127.0.0.1");"#;

const NODE_CLIENT: &str = r#"
const socket = new WebSocket(process.argv[1]);
socket.onopen = () => socket.send("hello");
socket.onmessage = (message) => { console.log(message.data); process.exit(); };"#;

/// An ingress node `n1`, and a service with a TLS route on the last node.
struct Site {
    cluster: Cluster,
    ingress: Ingress,
    certificate: String,
}

impl Site {
    /// `script` starts the server; `PROGRAM` in it is replaced by the path of `programs[0]`.
    fn start(nodes: usize, programs: &[&str], script: &str) -> Option<Self> {
        if !has(programs) || !has(&["openssl", "curl"]) {
            return None;
        }
        let (cluster, ingresses) = fixture::cluster(nodes, 1);
        let certificate = cluster.file("certificate.pem", "");
        let key = output(Command::new("openssl").args(["req", "-x509", "-newkey", "rsa:2048", "-nodes"]).args([
            "-subj=/CN=test",
            "-addext=subjectAltName=IP:127.0.0.1",
            "-keyout=-",
            "-out",
            &certificate,
        ]));
        let pem = std::fs::read_to_string(&certificate).unwrap() + &key;
        cluster[0].feed(&["secret", "set", "site"], &pem).done();
        let spec = format!(
            "{{name: web, tag: v1, nodes: [{{name: n{nodes}}}], ports: [{{name: http}}, {{name: peer}}], \
             health: {{tcp: {{}}}}, routes: [{{host: {HOST}, port: http, tls: {{secret: site}}}}]}}"
        );
        let server = cluster.script("server", &script.replace("PROGRAM", &program(programs[0])?));
        cluster[0].run(&["deploy", "--config", &cluster.file("spec.yaml", spec), "--wait", &server]).done();
        ingresses[0].responds(HOST, "/", 308);
        Some(Self { cluster, ingress: ingresses[0], certificate })
    }

    fn url(&self, scheme: &str, path: &str) -> String {
        format!("{scheme}://{HOST}:{}{path}", self.ingress.https)
    }

    fn curl(&self, path: &str) -> Command {
        let mut command = curl(&self.url("https", path));
        command.args(["--cacert", &self.certificate]);
        command
    }
}

fn has(programs: &[&str]) -> bool {
    programs.iter().find(|name| program(name).is_none()).inspect(|name| skip(name, "it is not installed")).is_none()
}

fn curl(url: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["--disable", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "-m", "60", url]);
    command
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A process that is killed at the end of the test.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::piped()).spawn().unwrap())
    }

    fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.0.stdout.take().unwrap()).lines().map(Result::unwrap)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn large_bodies_and_many_requests_reach_nginx_on_another_node() {
    let Some(site) = Site::start(2, &["nginx", "h2load"], NGINX) else { return };
    let content = narun_sys::testing::noise(LARGE_LEN, 1);
    let (upload, download) = (site.cluster.file("upload", &content), site.cluster.file("download", ""));
    for version in ["1.1", "2"] {
        let (path, option) = (format!("/file-{version}"), format!("--http{version}"));
        output(site.curl(&path).args([&option, "--upload-file", &upload]));
        assert_eq!(output(site.curl(&path).args([&option, "-o", &download, "-w", "%{http_version}"])), version);
        assert!(std::fs::read(&download).unwrap() == content);
    }
    for options in [&["--h1"][..], &["-m", "8"]] {
        let report =
            output(Command::new("h2load").args(["-n", "500", "-c", "4", &site.url("https", "/")]).args(options));
        assert!(report.contains("status codes: 500 2xx"), "{report}");
    }
}

#[test]
fn websockets_and_events_of_node_js_pass_at_once() {
    let Some(site) = Site::start(1, &["node"], &format!("exec PROGRAM - <<'END'{NODE_SERVER}\nEND")) else { return };
    for version in ["--http1.1", "--http2"] {
        let mut events = Running::start(site.curl("/").args([version, "--no-buffer"]));
        assert_eq!(events.lines().next().as_deref(), Some("data: first"));
    }
    let node = |script: &str| {
        let mut command = Command::new("node");
        command.args(["--experimental-websocket", "-e", script]).env("NODE_EXTRA_CA_CERTS", &site.certificate);
        command
    };
    if !node("WebSocket").output().unwrap().status.success() {
        return skip("WebSocket", "Node.js has a client from version 20.10");
    }
    assert_eq!(output(node(NODE_CLIENT).arg(site.url("wss", "/"))), "hello\n");
}

#[test]
fn etcd_streams_grpc_from_another_node() {
    let script = "url=http://127.0.0.1; exec PROGRAM --data-dir data --listen-peer-urls $url:$NARUN_PORT_PEER \
                  --initial-advertise-peer-urls $url:$NARUN_PORT_PEER --initial-cluster default=$url:$NARUN_PORT_PEER \
                  --listen-client-urls $url:$NARUN_PORT_HTTP --advertise-client-urls $url:$NARUN_PORT_HTTP";
    let Some(site) = Site::start(2, &["etcd", "etcdctl"], script) else { return };
    let etcdctl = |words: &[&str]| {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &site.url("https", ""), "--cacert", &site.certificate, "--command-timeout=60s"]);
        command.args(words).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command
    };
    output(&mut etcdctl(&["put", "key", "one"]));
    let mut watch = Running::start(&mut etcdctl(&["watch", "key", "--rev=1"]));
    let mut lines = watch.lines();
    assert!(lines.any(|line| line == "one"));
    output(&mut etcdctl(&["put", "key", "two"]));
    assert!(lines.any(|line| line == "two"));

    // The message of a gRPC error is in the trailers.
    let refused = etcdctl(&["get", "key", "--rev=99"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("future revision"), "{refused:?}");
}

#[test]
fn haproxy_in_front_passes_the_clients_address() {
    if !has(&["haproxy", "curl", "python3"]) {
        return;
    }
    let mut cluster = Cluster::empty();
    let mut node = cluster.host("n1");
    let ingress = Ingress::on(&mut node);
    node.options.extend(["--ingress-trust", "127.0.0.1/32"]);
    cluster.admit(node);
    deploy_backend(&cluster, "web", "routes: [{host: a.test, tls: off}]").done();
    ingress.responds("a.test", "/", 200);

    let ways = ["tcp send-proxy", "tcp send-proxy-v2", "http proto h2"].map(|way| (way, free_port()));
    let mut config = "defaults\n timeout connect 60s\n timeout client 60s\n timeout server 60s\n".to_owned();
    for (way, port) in ways {
        let (mode, option) = way.split_once(' ').unwrap();
        let forwarded = if mode == "http" { " option forwardfor\n" } else { "" };
        config += &format!("listen p{port}\n mode {mode}\n bind {HOST}:{port}\n{forwarded}");
        config += &format!(" server narun {HOST}:{} {option}\n", ingress.http);
    }
    let _haproxy = Running::start(Command::new("haproxy").args(["-db", "-f", &cluster.file("haproxy.cfg", config)]));
    for (way, port) in ways {
        eventually("HAProxy to listen", || std::net::TcpStream::connect((HOST, port)).ok());
        let mut request = curl(&format!("http://{HOST}:{port}/"));
        request.args(["--interface", "127.0.0.9", "-H", "Host: a.test", "-H", "X-Forwarded-For: 192.0.2.1"]);
        let echo: Value = serde_json::from_str(&output(&mut request)).unwrap();
        assert_eq!(echo["headers"]["x-real-ip"], "127.0.0.9", "{way}");
    }
}
