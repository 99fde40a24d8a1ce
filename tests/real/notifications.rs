//! Notifications, with real receivers.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use narun_sys::testing::skip_even_in_ci;

use crate::api::Beside;
use crate::cluster::{Cluster, Node, eventually, http_get, program, text};
use crate::netns::Namespace;
use crate::skip::skip;

const PYTHON: &str = "/usr/bin/python3";

/// A service that no node can run.
const UNPLACEABLE: &str = "name: web\ntag: v1\ncommand: /bin/sleep\nreplicas: 1\nconstraints: {labels: {zone: none}}\n";

/// `notification_receiver.py`.
struct Receiver {
    folder: PathBuf,
    ports: Value,
    _process: Beside,
}

impl Receiver {
    fn start(cluster: &Cluster) -> Option<Self> {
        let succeeds = |command: &mut Command| command.stderr(Stdio::null()).status().is_ok_and(|it| it.success());
        let folder = cluster.dir().join("receiver");
        fs::create_dir(&folder).unwrap();
        let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
            -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";
        if !succeeds(Command::new(PYTHON).args(["-c", "import aiosmtpd"]))
            || !succeeds(Command::new("openssl").args(certificate.split(' ')).current_dir(&folder))
        {
            skip("notifications", "needs the packages python3-aiosmtpd and openssl");
            return None;
        }
        fs::write(folder.join("secret"), format!("whsec_{}\r\n", "AbCd".repeat(8))).unwrap();
        let mut command = Command::new(PYTHON);
        command.args(["-c", include_str!("notification_receiver.py")]).arg(&folder);
        let process = Beside::start(command.stdout(File::create(folder.join("received")).unwrap()));
        let receiver = Self { folder, ports: Value::Null, _process: process };
        let ports = eventually("the receiver to listen", || receiver.lines().into_iter().next());
        Some(Self { ports, ..receiver })
    }

    fn lines(&self) -> Vec<Value> {
        let lines = fs::read_to_string(self.folder.join("received")).unwrap();
        lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn file(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.ports["http"])
    }

    fn add_webhook(&self, node: &Node, name: &str, more: &[&str]) {
        let (url, secret) = (self.url(&format!("/{name}")), self.file("secret"));
        node.ok(&[&["notify", "add", name, "--url", &url, "--signing-secret-file", &secret], more].concat());
    }

    /// Waits for an accepted request whose body contains `words`.
    fn gets(&self, path: &str, words: &str) -> Value {
        let is_it = |line: &Value| line["path"] == path && line["status"] == 204 && text(&line["body"]).contains(words);
        eventually(&format!("`{words}` at {path}"), || self.lines().into_iter().find(is_it))
    }

    /// The name, code and state of the notices that a webhook has accepted, without repeated messages.
    fn notices(&self, path: &str) -> Vec<String> {
        let mut accepted = self.lines();
        accepted.retain(|line| line["path"] == path && line["status"] == 204);
        accepted.dedup_by_key(|line| line["headers"]["webhook-id"].clone());
        let bodies = accepted.iter().map(|line| serde_json::from_str::<Value>(&text(&line["body"])).unwrap());
        let notices = bodies.flat_map(|body| body["data"]["notices"].as_array().unwrap().clone());
        notices.map(|notice| ["name", "code", "state"].map(|key| text(&notice[key])).join(" ")).collect()
    }

    fn is_reported(&self, path: &str, notice: &str) {
        eventually(&format!("`{notice}` at {path}"), || self.notices(path).iter().any(|it| it == notice).then_some(()));
    }
}

#[test]
fn every_format_gets_the_start_and_the_end_of_a_problem() {
    let cluster = Cluster::start_with(1, &["--http", "off"]);
    let (node, Some(receiver)) = (&cluster[0], Receiver::start(&cluster)) else { return };
    node.ok(&["settings", "set", "node.log-level", "debug"]);
    node.ok(&["settings", "set", "notify.title", "größe"]);
    let added = node.json(&["notify", "add", "hook", "--url", &receiver.url("/hunter2")]);
    node.run(&["notify", "test", "hook"]).refused(1, &["`n1`", "401"]);
    fs::write(receiver.file("secret"), text(&added["signing_secret"])).unwrap();
    node.ok(&["notify", "test", "hook"]);
    node.run(&["notify", "add", "hook", "--url", &receiver.url("/")]).refused(1, &["--replace"]);
    node.run(&["notify", "add", "x", "--url", &receiver.url("/"), "--kind", "crash"])
        .refused(1, &["`crash`", "service"]);
    for format in ["slack", "discord", "ntfy"] {
        let url = receiver.url(&format!("/{format}\r\n"));
        node.feed(&["notify", "add", format, "--url-file", "-", "--format", format], &url).done();
    }
    node.ok(&["notify", "add", "beat", "--url", &receiver.url("/beat"), "--heartbeat", "1s"]);
    let add_mail = |password: &str, more: &[&str]| {
        let url = format!("smtp://narun:{password}@127.0.0.1:{}", receiver.ports["smtp"]);
        let words = ["notify", "add", "mail", "--replace", "--url", &url, "--from", "n@a.test", "--to", "ops@a.test"];
        node.ok(&[&words, more].concat());
        node.run(&["notify", "test", "mail"])
    };
    add_mail("hunter2%2F%40", &[]).refused(1, &["certificate"]);
    add_mail("wrong", &["--root", &receiver.file("cert.pem")]).refused(1, &["535"]);
    add_mail("hunter2%2F%40", &["--root", &receiver.file("cert.pem")]).done();

    node.ok(&["deploy", "--config", &cluster.file("web.yaml", UNPLACEABLE)]);
    let mail = receiver.gets("mail", "no node can run 1 instance");
    assert!(text(&mail["subject"]).starts_with("[größe] ") && mail["to"] == json!(["ops@a.test"]), "{mail}");
    assert_eq!(receiver.gets("/ntfy", "PROBLEM web")["headers"]["priority"], "high");
    node.ok(&["service", "delete", "web", "-y"]);
    for path in ["/slack", "/discord", "/ntfy", "mail"] {
        receiver.gets(path, "RESOLVED web");
    }
    receiver.is_reported("/hunter2", "web no-node-fits resolved");
    let mut notices = receiver.notices("/hunter2");
    notices.retain(|notice| notice.starts_with("web "));
    assert_eq!(notices, ["web no-node-fits started", "web no-node-fits resolved"]);
    assert_eq!(receiver.gets("/beat", "")["method"], "GET");

    let shown =
        [&["notify", "list", "-o", "json"][..], &["audit"], &["events"], &["secret", "list"]].map(|it| node.ok(it));
    assert!(shown[1].contains("add-notification-target") && !shown[3].contains("hook"), "{shown:?}");
    let database = String::from_utf8_lossy(&fs::read(node.data_dir().join("catalog.redb")).unwrap()).into_owned();
    assert!(shown.iter().chain([&node.log(), &database]).all(|shown| !shown.contains("hunter2")));
}

#[test]
fn failed_runs_rollbacks_and_approvals_are_reported() {
    let cluster = Cluster::start_with(1, &["--http", "off"]);
    let (node, Some(receiver)) = (&cluster[0], Receiver::start(&cluster)) else { return };
    receiver.add_webhook(node, "all", &["--kind", "run,approval,rollback"]);
    receiver.add_webhook(node, "jobs", &["--kind", "job", "--only", "import-*"]);
    let (good, bad) = (cluster.sleeper(), cluster.script("bad", "exit 3"));
    node.ok(&["deploy", "--name", "nightly", "--tag", "v1", "--cron-schedule", "@every 1s", &bad]);
    node.ok(&["workflow", "deploy", &cluster.file("ship.yaml", "name: ship\nsteps:\n  - approve: Ship it?\n")]);
    node.ok(&["workflow", "run", "ship"]);
    node.ok(&["workflow", "deploy", &cluster.file("check.yaml", "name: check\nsteps:\n  - run: exit 3\n")]);
    node.ok(&["workflow", "run", "check"]);
    for name in ["other", "import-1"] {
        assert_eq!(node.run(&["job", "run", "--name", name, "--", "/bin/false"]).code, 1);
    }
    node.ok(&["deploy", "--name", "web", "--tag", "v1", &good, "--wait"]);
    let update = cluster.file("web.yaml", "name: web\ntag: v2\nhealth: {exec: {command: [/bin/false]}, startSeconds: 1, intervalSeconds: 1, retries: 1}\n");
    node.ok(&["deploy", "--config", &update, &bad]);
    let expected = ["nightly run-failed started", "ship approval-waiting occurred", "web update-rolled-back occurred"];
    expected.into_iter().for_each(|notice| receiver.is_reported("/all", notice));
    receiver.is_reported("/all", "check workflow-run-failed occurred");
    receiver.is_reported("/jobs", "import-1 job-failed occurred");
    assert_eq!((receiver.notices("/all").len(), receiver.notices("/jobs").len()), (4, 1));
}

#[test]
fn a_message_survives_an_outage_of_the_receiver_and_the_loss_of_the_sender() {
    let mut cluster = Cluster::start_with(3, &["--http", "off"]);
    let Some(receiver) = Receiver::start(&cluster) else { return };
    eventually("three voters", || (cluster[0].json(&["status"])["ledger"]["in_reach"] == 3).then_some(()));
    fs::write(receiver.file("down"), "").unwrap();
    receiver.add_webhook(&cluster[0], "ops", &[]);
    cluster[0].ok(&["deploy", "--config", &cluster.file("web.yaml", UNPLACEABLE)]);
    for node in &cluster.nodes {
        eventually("the target to fail", || node.ok(&["status"]).contains("HTTP status 503").then_some(()));
    }
    let sender = text(&cluster[0].json(&["notify", "list"])[0]["sender"]);
    cluster.named(&sender).die();
    fs::remove_file(receiver.file("down")).unwrap();
    receiver.is_reported("/ops", "web no-node-fits started");
    receiver.is_reported("/ops", &format!("{sender} node-down started"));
    let (refused, accepted) = (&receiver.lines()[1], receiver.gets("/ops", ""));
    assert_eq!(
        (&refused["status"], &refused["headers"]["webhook-id"]),
        (&json!(503), &accepted["headers"]["webhook-id"])
    );
}

#[test]
fn ntfy_shows_the_title_and_the_text() {
    let (Some(ntfy), Ok(namespace)) = (program("ntfy"), Namespace::new()) else {
        return skip_even_in_ci("needs ntfy, which Debian 12 lacks, and a network namespace");
    };
    namespace.ip("link set lo up");
    let mut cluster = Cluster::empty();
    let mut command = Command::new(ntfy);
    command.args(["serve", "--config", &cluster.file("ntfy.yml", "listen-http: 127.0.0.1:8080\n")]);
    namespace.enter(command.stderr(Stdio::null()));
    let _server = Beside::start(&mut command);
    let mut node = cluster.host("n1");
    node.put_on(namespace.clone(), "127.0.0.1:7470".to_owned());
    cluster.admit(node);
    let messages = || namespace.inside(|| http_get(8080, "/ops/json?poll=1"));
    eventually("ntfy to listen", messages);
    cluster[0].ok(&["settings", "set", "notify.title", "größe"]);
    cluster[0].ok(&["notify", "add", "ops", "--format", "ntfy", "--url", "http://127.0.0.1:8080/ops"]);
    cluster[0].ok(&["notify", "test", "ops"]);
    eventually("the message", || {
        messages().filter(|it| it.contains("[größe] ops: test") && it.contains("a test message"))
    });
}
