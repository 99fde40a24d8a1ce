//! Certificates from Pebble, the test CA of Let's Encrypt, and from secrets.
//!
//! Each test runs in a network namespace that has only loopback, where every name resolves to 127.0.0.1.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};

use serde_json::{Value, json};

use super::fixture::{self, Ingress, deploy_backend};
use crate::buckets::Server;
use crate::cluster::{Cluster, Node, WAIT_MAX, eventually, program, text, within};
use crate::netns::{Namespace, Network};
use crate::skip::skip;

const HOST: &str = "shop.example.com";
const DIRECTORY: &str = "https://127.0.0.1:12000/dir";
const MAC_KEY: &str = "bmFydW4tdGVzdHMtaGF2ZS10aGVpci1vd24tbWFjLWtleS0xMjM0NTY3OA";

/// The port to which Pebble sends HTTP-01 requests. No proxy listens on it.
const HTTP_PORT: u16 = 5002;

fn isolated(programs: &[&str], test: impl FnOnce() + Send) {
    let missing = programs.iter().find(|name| program(name).is_none()).map(|name| format!("there is no `{name}`"));
    if let Some(why) = missing.or_else(Network::missing) {
        return skip("certificates with real peers", &why);
    }
    let namespace = Namespace::new().expect("`missing` has made one");
    namespace.ip("link set lo up\n");
    namespace.inside(test);
}

/// Runs a program, and returns its output if it succeeds.
fn output(name: &str, words: &str) -> Option<String> {
    let output = Command::new(name).args(words.split(' ')).output().expect("the program starts");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Creates a self-signed certificate, and returns the paths of the certificate and the key.
fn self_signed(cluster: &Cluster, key_type: &str, name: &str) -> (String, String) {
    let (certificate, key) = (cluster.file("cert.pem", ""), cluster.file("key.pem", ""));
    let extensions = format!("-addext subjectAltName={name} -addext basicConstraints=critical,CA:FALSE");
    let files = format!("-out {certificate} -keyout {key}");
    output("openssl", &format!("req -x509 -nodes -subj /CN=own -newkey {key_type} {extensions} {files}")).unwrap();
    (certificate, key)
}

/// The serial number of the certificate with which a proxy serves the backend, if the certificate is from `root`.
fn serial(ingress: Ingress, root: &str) -> Option<String> {
    let port = ingress.https;
    let target = format!("--resolve {HOST}:{port}:127.0.0.1 https://{HOST}:{port}/");
    let text =
        output("curl", &format!("-q -sf -m 10 --noproxy * --cacert {root} -o /dev/null -w %{{certs}} {target}"))?;
    let serial = text.lines().find_map(|line| line.strip_prefix("Serial Number:"))?;
    Some(serial.replace(':', "").trim_start_matches('0').to_owned())
}

/// Waits until the proxies serve the certificate that a node lists, unless it is `old`. Returns its serial number.
fn served(node: &Node, ingresses: &[Ingress], root: &str, old: &str) -> String {
    eventually("all proxies to serve the listed certificate", || {
        let listed = text(&row(node)["serial"]).trim_start_matches('0').to_owned();
        let is_served = |ingress: &Ingress| serial(*ingress, root).as_ref() == Some(&listed);
        (listed != old && ingresses.iter().all(is_served)).then_some(listed)
    })
}

fn row(node: &Node) -> Value {
    node.json(&["certificate", "list"])[0].clone()
}

fn problem(node: &Node, code: &str) -> Option<String> {
    let status = node.json(&["status"]);
    status["problems"].as_array()?.iter().find(|problem| problem["code"] == code).map(|it| text(&it["message"]))
}

/// Pebble with its DNS server.
struct Pebble {
    processes: Vec<Child>,
    log: PathBuf,
    /// The certificate of its API.
    own: String,
    /// The root of the certificates that it issues.
    root: String,
}

impl Pebble {
    fn start(cluster: &Cluster, seconds: u32, tls_port: u16, requires_account: bool) -> Self {
        let (own, key) = self_signed(cluster, "ec -pkeyopt ec_paramgen_curve:P-256", "IP:127.0.0.1");
        // Version 2.4 reads `certificateValidityPeriod`, and later ones read `profiles`.
        // Its ports are below those that tests reserve for nodes.
        let config = json!({ "pebble": {
            "listenAddress": "127.0.0.1:12000", "managementListenAddress": "127.0.0.1:12001",
            "certificate": own, "privateKey": key, "httpPort": HTTP_PORT, "tlsPort": tls_port,
            "certificateValidityPeriod": seconds, "profiles": { "default": { "validityPeriod": seconds } },
            "externalAccountBindingRequired": requires_account, "externalAccountMACKeys": { "kid": MAC_KEY },
            "retryAfter": { "authz": 1, "order": 1 },
        }});
        let log = cluster.dir().join("pebble.log");
        let mut pebble = Self { processes: Vec::new(), log, own, root: cluster.file("root.pem", "") };
        let log = File::create(&pebble.log).unwrap();
        let mut spawn = |command: &mut Command| {
            let command = command.stdout(log.try_clone().unwrap()).stderr(log.try_clone().unwrap());
            pebble.processes.push(command.spawn().expect("the program starts"));
        };
        spawn(Command::new("pebble-challtestsrv").args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]));
        let mut command = Command::new("pebble");
        command.args(["-config", &cluster.file("pebble.json", config.to_string()), "-dnsserver", "127.0.0.1:8053"]);
        spawn(command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_AUTHZREUSE", "100"));
        let fetch =
            format!("-q -sf --noproxy * --cacert {} -o {} https://127.0.0.1:12001/roots/0", pebble.own, pebble.root);
        eventually("Pebble to start", || {
            let status = pebble.processes[1].try_wait().unwrap();
            assert_eq!(status, None, "Pebble has exited: {}", pebble.log());
            output("curl", &fetch)
        });
        eventually("its DNS server to start", || TcpStream::connect("127.0.0.1:8053").ok());
        pebble
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Accepts a request of the CA, and returns its connection and its path.
fn validation(listener: &TcpListener) -> (TcpStream, String) {
    let (stream, _) = eventually("a request from the CA", || listener.accept().ok());
    let head: Vec<String> =
        BufReader::new(&stream).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
    let path = head[0].split(' ').nth(1).unwrap().to_owned();
    (stream, path)
}

#[test]
fn an_order_survives_its_issuer_and_a_short_certificate_is_renewed() {
    isolated(&["pebble", "pebble-challtestsrv", "curl", "openssl"], || {
        let (mut cluster, mut ingresses) = fixture::cluster(3, 3);
        eventually("three voters", || (cluster[0].json(&["status"])["ledger"]["quorum"] == 2).then_some(()));
        let pebble = Pebble::start(&cluster, 20, 1, false);
        let balancer = TcpListener::bind(("127.0.0.1", HTTP_PORT)).unwrap();
        balancer.set_nonblocking(true).unwrap();
        cluster[0].ok(&["certificate", "settings", "--directory", DIRECTORY, "--root", &pebble.own]);
        deploy_backend(&cluster, "web", &format!("replicas: 3, routes: [{{host: {HOST}}}]")).done();

        // Pebble validates three times at once. The issuer dies while the CA waits for the responses.
        let requests = [(); 3].map(|()| validation(&balancer));
        let answers: Vec<String> = ingresses.iter().map(|ingress| ingress.get(HOST, &requests[0].1).body).collect();
        assert!(answers.iter().all(|answer| *answer == answers[0]), "every proxy answers: {answers:?}");
        let issuers: Vec<usize> = (0..3).filter(|at| cluster[*at].log().contains("ordering a certificate")).collect();
        let [issuer] = issuers[..] else { panic!("the issuers are {issuers:?}") };
        cluster[issuer].die();
        for (mut stream, _) in requests {
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{}", answers[0].len(), answers[0]).unwrap();
        }
        let (survivor, dead) = ((issuer + 1) % 3, ingresses.remove(issuer));
        let first = served(&cluster[survivor], &ingresses, &pebble.root, "");
        let log = pebble.log();
        let (before, _) = log.split_once("Issued certificate").expect("Pebble logs its certificates");
        assert_eq!(before.matches("Added order").count(), 1, "the order is resumed: {log}");

        cluster[issuer].start();
        ingresses.push(dead);
        served(&cluster[issuer], &ingresses, &pebble.root, &first);
        assert_eq!(cluster[issuer].json(&["secret", "list"]), json!([]));
    });
}

#[test]
fn a_failure_names_its_reason_and_keys_outlive_their_node_and_their_cluster() {
    isolated(&["pebble", "pebble-challtestsrv", "curl", "openssl", "rclone"], || {
        let (mut cluster, ingresses) = fixture::cluster(1, 1);
        let pebble = Pebble::start(&cluster, 90 * 86_400, ingresses[0].https, true);
        let settings = ["certificate", "settings", "--directory", DIRECTORY, "--root", &pebble.own];
        cluster[0].ok(&[&settings[..], &["--email", "ops@example.com"]].concat());
        deploy_backend(&cluster, "web", &format!("routes: [{{host: {HOST}}}]")).done();
        let is_about_account = |message: &String| message.contains("externalAccountRequired");
        eventually("the CA's reason", || problem(&cluster[0], "certificate-failing").filter(is_about_account));

        // Nothing listens for HTTP-01, so this takes TLS-ALPN-01.
        cluster[0].feed(&["secret", "set", "mac", "--from-file", "-"], &format!("{MAC_KEY}==\r\n")).done();
        cluster[0].ok(&["certificate", "settings", "--eab-id", "kid", "--eab-secret", "mac"]);
        let first = served(&cluster[0], &ingresses, &pebble.root, "");
        assert_eq!(problem(&cluster[0], "certificate-failing"), None);
        cluster[0].ok(&["certificate", "renew", "Shop.Example.COM."]);
        let second = served(&cluster[0], &ingresses, &pebble.root, &first);
        cluster[0].run(&["secret", "delete", "acme/account", "-y"]).refused(1, &["not allowed in a name"]);

        let (archive, backup) = (cluster.file("export", ""), cluster.dir().join("backup").display().to_string());
        let passphrase = cluster.file("passphrase", "a long passphrase");
        cluster[0].ok(&["export", &archive, "-f", "--passphrase-file", &passphrase]);
        let other = Cluster::start(1);
        other[0].ok(&["import", &archive, "--passphrase-file", &passphrase, "--stopped", "-y"]);
        assert_eq!(other[0].json(&settings[..2]), cluster[0].json(&settings[..2]));

        // From here on, no new certificate can hide a lost key.
        let root = pebble.root.clone();
        drop(pebble);
        cluster[0].ok(&["backup", &backup]);
        cluster[0].die();
        fs::rename(cluster[0].data_dir(), cluster.dir().join("aside")).unwrap();
        cluster[0].ok(&["restore", &backup]);
        cluster[0].start();
        assert_eq!(served(&cluster[0], &ingresses, &root, ""), second);

        let bucket = Server::start("rclone");
        bucket.add_to(&cluster[0]);
        cluster[0].ok(&["backup", "--target", "offsite"]);
        let (rebuilt, new_ingresses) = fixture::cluster(1, 1);
        bucket.add_to(&rebuilt[0]);
        rebuilt[0].ok(&["restore", "--target", "offsite", "-y"]);
        assert_eq!(served(&rebuilt[0], &new_ingresses, &root, ""), second);
        drop((rebuilt, bucket));

        let mut node = cluster.host("n2");
        let later = Ingress::on(&mut node);
        node.join(&text(&cluster[0].json(&["ticket", "create"])["ticket"]));
        cluster.nodes.push(node);
        cluster.settled();
        cluster[0].ok(&["leave", "-y"]);
        assert_eq!(served(&cluster[1], &[later], &root, ""), second);
    });
}

#[test]
fn a_rotation_revokes_and_closes_and_a_closed_account_is_replaced() {
    isolated(&["pebble", "pebble-challtestsrv", "curl", "openssl"], || {
        let (mut cluster, ingresses) = fixture::cluster(1, 1);
        let pebble = Pebble::start(&cluster, 90 * 86_400, ingresses[0].https, false);
        cluster[0].ok(&["certificate", "settings", "--directory", DIRECTORY, "--root", &pebble.own]);
        deploy_backend(&cluster, "web", &format!("routes: [{{host: {HOST}}}]")).done();
        let first = served(&cluster[0], &ingresses, &pebble.root, "");
        let backup = cluster.dir().join("backup").display().to_string();
        cluster[0].ok(&["backup", &backup]);

        cluster[0].ok(&["certificate", "rotate"]);
        served(&cluster[0], &ingresses, &pebble.root, &first);
        let is_closed = || cluster[0].log().contains("agreed to close").then_some(());
        within(2 * WAIT_MAX, is_closed).expect("the account is closed a minute later");
        let url = format!("https://127.0.0.1:12001/cert-status-by-serial/{first:0>16}");
        let status = output("curl", &format!("-q -sf --noproxy * --cacert {} {url}", pebble.own));
        assert!(status.as_ref().is_some_and(|it| it.contains("Revoked")), "{status:?}");

        // The backup has the closed account.
        cluster[0].die();
        fs::rename(cluster[0].data_dir(), cluster.dir().join("aside")).unwrap();
        cluster[0].ok(&["restore", &backup]);
        cluster[0].start();
        assert_eq!(served(&cluster[0], &ingresses, &pebble.root, ""), first);
        cluster[0].ok(&["certificate", "renew", HOST]);
        served(&cluster[0], &ingresses, &pebble.root, &first);
        assert_eq!(pebble.log().matches("accounts in memory").count(), 3, "{}", pebble.log());
    });
}

#[test]
fn an_own_certificate_is_checked_and_follows_its_secret() {
    isolated(&["curl", "openssl"], || {
        let (cluster, ingresses) = fixture::cluster(1, 1);
        let (node, read) = (&cluster[0], |path: &String| fs::read_to_string(path).unwrap());
        let set = |value: String| node.run(&["secret", "set", "own", "--from-file", &cluster.file("own.pem", value)]);
        let (rsa, rsa_key) = self_signed(&cluster, "rsa:2048", "DNS:*.example.com");
        let pkcs1 = output("openssl", &format!("pkey -traditional -in {rsa_key}")).unwrap();
        set(format!("\u{feff}{pkcs1}{}", read(&rsa)).replace('\n', "\r\n")).done();
        deploy_backend(&cluster, "web", &format!("routes: [{{host: {HOST}, tls: {{secret: own}}}}]")).done();
        let first = served(node, &ingresses, &rsa, "");
        assert_eq!((text(&row(node)["state"]), text(&row(node)["issuer"])), ("valid".into(), "own".into()));
        assert_eq!(node.json(&["secret", "list"])[0]["used_by"], json!(["web"]));
        node.run(&["secret", "delete", "own", "-y"]).refused(1, &[HOST]);

        let ec = |name: &str| self_signed(&cluster, "ec -pkeyopt ec_paramgen_curve:P-384", name);
        let (other, other_key) = ec("DNS:example.com");
        set(read(&other) + &read(&rsa_key)).refused(1, &["does not belong to the certificate"]);
        set(read(&other) + &read(&other_key)).done();
        let message = eventually("a problem", || problem(node, "certificate-failing"));
        assert!(message.contains("not among the certificate's") && message.contains("still in use"), "{message}");
        assert!(node.run(&["why", "web"]).stdout.contains("not among the certificate's"));
        assert_eq!(serial(ingresses[0], &rsa), Some(first.clone()));

        let (new, new_key) = ec(&format!("DNS:{HOST}"));
        set(read(&new) + &output("openssl", &format!("ec -in {new_key}")).unwrap()).done();
        served(node, &ingresses, &new, &first);
        node.ok(&["secret", "rotate", "own"]);
        assert_eq!(problem(node, "certificate-failing"), None);
        assert!(!node.log().contains("PRIVATE KEY"));
    });
}
