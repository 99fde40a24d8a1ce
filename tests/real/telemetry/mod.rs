//! The export by OTLP, to a receiver with the official message classes and to rotel.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, program, text};
use crate::netns::{Namespace, Network};
use crate::skip::skip;

/// A receiver's process, which is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// `otlp_receiver.py`.
struct Receiver {
    dir: PathBuf,
    _process: Process,
}

/// What a line of Python prints, if it succeeds.
fn python(line: &str) -> Option<String> {
    let done = Command::new(program("python3")?).args(["-c", line]).output().ok()?;
    done.status.success().then(|| String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

fn has_classes(test: &str) -> bool {
    let has = python("import opentelemetry.proto.logs.v1.logs_pb2").is_some();
    if !has {
        skip(test, "python3 lacks the package `opentelemetry-proto`");
    }
    has
}

impl Receiver {
    /// Starts the receiver, and makes it the cluster's.
    fn of(cluster: &Cluster) -> Self {
        let (dir, script) = (cluster.dir().join("receiver"), cluster.file("r.py", include_str!("otlp_receiver.py")));
        fs::create_dir(&dir).unwrap();
        let process = Process(Command::new("python3").arg(script).arg(&dir).stdin(Stdio::null()).spawn().unwrap());
        let port = eventually("the port", || fs::read_to_string(dir.join("port")).ok().filter(|it| it.ends_with('\n')));
        cluster[0].feed(&["settings", "set", "otlp.headers", "-"], "Authorization=Bearer%20hunter2\n").done();
        cluster[0].ok(&["settings", "set", "otlp.metrics-interval", "1s"]);
        cluster[0].ok(&["settings", "set", "otlp.endpoint", &format!("http://127.0.0.1:{}/base/", port.trim())]);
        for node in &cluster.nodes {
            eventually("the export to start", || node.layout.telemetry().join("traces").exists().then_some(()));
        }
        Self { dir, _process: process }
    }

    fn items(&self, signal: &str) -> Vec<Value> {
        let lines = fs::read_to_string(self.dir.join("items")).unwrap_or_default();
        let items = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        items.filter(|item| item["signal"] == signal).collect()
    }

    fn find(&self, signal: &str, what: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        eventually(what, || self.items(signal).into_iter().find(&is_it))
    }

    fn line(&self, line: &str) -> Value {
        self.find("logs", line, |record| record["body"]["string_value"] == line)
    }

    fn span(&self, name: &str) -> Value {
        self.find("trace", name, |span| span["name"] == name)
    }

    /// Makes every request fail with a status, or ends that.
    fn fail_with(&self, status: Option<u16>) {
        fs::write(self.dir.join("status"), status.map(|status| status.to_string()).unwrap_or_default()).unwrap();
    }
}

fn deploy(cluster: &Cluster, name: &str, more: &str, script: &str) {
    let spec = cluster.file("spec.yaml", format!("name: {name}\ntag: v1\n{more}"));
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.script(name, script), "--wait"]);
}

fn traceparent(span: &Value) -> String {
    format!("00-{}-{}-01", text(&span["trace_id"]), text(&span["span_id"]))
}

fn problem(node: &Node, part: &str) -> Option<String> {
    let status = node.json(&["status"]);
    status["problems"].as_array()?.iter().map(Value::to_string).find(|problem| problem.contains(part))
}

#[test]
fn all_signals_arrive_as_the_official_classes_read_them() {
    if !has_classes("all_signals_arrive_as_the_official_classes_read_them") {
        return;
    }
    let cluster = Cluster::start(2);
    let show = ["job", "run", "--name", "shows", "--", "/bin/sh", "-c", "echo \"job $TRACEPARENT\"; exit 3"];
    assert_eq!(cluster[0].run(&["job", "run", "--", "/bin/sh", "-c", "echo \"[$TRACEPARENT]\""]).done(), "[]\n");
    let receiver = Receiver::of(&cluster);
    deploy(&cluster, "private", "nodes: [{name: n2}]\nlogs: {export: false}", "echo private; exec sleep 600");
    deploy(
        &cluster,
        "web",
        "nodes: [{name: n2}]",
        "printf '\\377\\n\\n'; echo \"err[$TRACEPARENT]\" >&2; exec sleep 600",
    );
    deploy(&cluster, "tick", "runMode: cron\ncronSchedule: '* * * * * *'", "echo \"tick $TRACEPARENT\"");
    let job = cluster[0].run(&show);
    let steps =
        "name: w\nsteps: [{name: a, run: echo \"step $TRACEPARENT\"}, {name: b, run: exit 4}, {name: c, run: ls}]";
    cluster[0].ok(&["workflow", "deploy", "--config", &cluster.file("w.yaml", steps)]);
    let run = cluster[0].ok(&["workflow", "run", "w"]);

    let record = receiver.line("err[]");
    let resource = ["service.name", "service.instance.id", "host.name"].map(|key| text(&record["resource"][key]));
    assert_eq!(
        (resource, &record["attributes"]["log.iostream"]),
        (["web", "web-0", "n2"].map(str::to_owned), &json!("stderr"))
    );
    receiver.find("logs", "bytes", |record| record["body"]["bytes_value"] == "/w==");
    receiver.line("");

    let span = receiver.span("job shows");
    assert_eq!(job.stdout, format!("job {}\n", traceparent(&span)));
    assert_eq!(
        (&span["status"]["code"], &span["attributes"]["process.exit.code"]),
        (&json!("STATUS_CODE_ERROR"), &json!(3))
    );
    assert_eq!(receiver.line(job.stdout.trim())["attributes"]["narun.run.id"], span["attributes"]["narun.run.id"]);
    let (whole, step) = (receiver.span("workflow w"), receiver.span("step a"));
    assert_eq!((text(&step["trace_id"]).as_str(), &step["parent_span_id"]), (run.trim(), &whole["span_id"]));
    receiver.line(&format!("step {}", traceparent(&step)));
    assert_eq!(receiver.span("step b")["attributes"]["narun.state"], "failed");
    receiver.line(&format!("tick {}", traceparent(&receiver.span("run tick"))));
    let (deployed, start) = (receiver.span("deploy web"), receiver.span("start web-0"));
    assert_eq!(
        (&start["parent_span_id"], &deployed["attributes"]["narun.state"]),
        (&deployed["span_id"], &json!("healthy"))
    );

    let metric = |name: &str| receiver.find("metrics", name, |metric| metric["name"] == name);
    assert_eq!(metric("narun_instance_up")["resource"]["service.instance.id"], "n2");
    assert_eq!(
        metric("narun_node_cpu_seconds")["sum"]["aggregation_temporality"],
        "AGGREGATION_TEMPORALITY_CUMULATIVE"
    );
    let delays = &metric("narun_schedule_delay_seconds")["histogram"]["data_points"][0];
    assert_eq!(
        delays["bucket_counts"].as_array().unwrap().len(),
        delays["explicit_bounds"].as_array().unwrap().len() + 1
    );

    assert!(receiver.items("logs").iter().all(|record| record["resource"]["service.name"] != "private"));
    assert!(receiver.items("trace").iter().all(|span| span["name"] != "step c"), "a skipped step has no span");
    cluster[0].ok(&["settings", "unset", "otlp.endpoint"]);
    eventually("the outbox to be removed", || (!cluster[1].layout.telemetry().join("logs").exists()).then_some(()));
}

#[test]
fn an_outage_of_the_receiver_and_a_crash_of_the_node_lose_nothing() {
    if !has_classes("an_outage_of_the_receiver_and_a_crash_of_the_node_lose_nothing") {
        return;
    }
    let mut cluster = Cluster::start(1);
    let receiver = Receiver::of(&cluster);
    let stop = cluster.dir().join("stop");
    let counts =
        format!("n=0; until [ -e {stop:?} ]; do n=$((n+1)); echo $n; sleep 0.02; done; echo last $n; sleep 600");
    deploy(&cluster, "counts", "", &counts);
    receiver.line("1");

    receiver.fail_with(Some(503));
    cluster[0].ok(&["job", "run", "--name", "meanwhile", "--", "/bin/true"]);
    let outbox = cluster[0].layout.telemetry().join("logs/outbox");
    eventually("requests to queue up", || (fs::read_dir(&outbox).ok()?.count() >= 2).then_some(()));
    cluster[0].crash();
    receiver.fail_with(Some(401));
    cluster[0].start();
    let reported = eventually("a problem", || problem(&cluster[0], "cannot export logs by OTLP"));
    assert!(reported.contains("401") && reported.contains("otlp.headers"), "{reported}");
    fs::write(&stop, "").unwrap();
    receiver.fail_with(None);
    // A change of the settings ends the pause before the next attempt.
    cluster[0].ok(&["settings", "set", "otlp.metrics-interval", "2s"]);

    let last =
        receiver.find("logs", "the last line", |record| text(&record["body"]["string_value"]).starts_with("last"));
    let count: u64 = text(&last["body"]["string_value"])["last ".len()..].parse().unwrap();
    let numbers = receiver.items("logs").into_iter().filter_map(|it| text(&it["body"]["string_value"]).parse().ok());
    assert_eq!(numbers.collect::<BTreeSet<u64>>(), (1..=count).collect());
    receiver.span("job meanwhile");
    eventually("the problem to end", || problem(&cluster[0], "cannot export logs").is_none().then_some(()));

    cluster[0].ok(&["job", "run", "--", "/bin/echo", "poison"]);
    eventually("a report of the loss", || problem(&cluster[0], "the OTLP receiver rejected logs: HTTP status 400"));
    cluster[0].ok(&["job", "run", "--", "/bin/echo", "afterwards"]);
    receiver.line("afterwards");
    let shown = [cluster[0].log(), cluster[0].ok(&["settings", "list"]), cluster[0].ok(&["audit"]), reported];
    assert!(shown.iter().all(|text| !text.contains("hunter2")), "{shown:?}");
}

#[test]
fn a_large_request_is_split_and_one_that_always_fails_blocks_no_other() {
    if !has_classes("a_large_request_is_split_and_one_that_always_fails_blocks_no_other") {
        return;
    }
    let cluster = Cluster::start(1);
    let receiver = Receiver::of(&cluster);
    let responses = || fs::read_to_string(receiver.dir.join("responses")).unwrap_or_default();
    fs::rename(cluster.file("limit", "16384"), receiver.dir.join("limit")).unwrap();
    deploy(&cluster, "counts", "", "seq 2000; exec sleep 600");
    receiver.line("2000");
    let numbers = receiver.items("logs").into_iter().filter_map(|it| text(&it["body"]["string_value"]).parse().ok());
    assert_eq!(numbers.collect::<Vec<u64>>(), Vec::from_iter(1..=2000));
    assert!(responses().contains("logs 413"));

    cluster[0].ok(&["job", "run", "--", "/bin/echo", "crash"]);
    eventually("the request to fail", || responses().contains("logs 500").then_some(()));
    cluster[0].ok(&["job", "run", "--", "/bin/echo", "crash"]);
    eventually("it to fail again", || (responses().matches("logs 500").count() > 2).then_some(()));
    cluster[0].ok(&["job", "run", "--", "/bin/echo", "afterwards"]);
    receiver.line("afterwards");
    eventually("a report of the loss", || problem(&cluster[0], "the OTLP receiver rejected logs: HTTP status 500"));
}

#[test]
fn rotel_accepts_all_signals() {
    let package = python("import importlib.util as util; print(util.find_spec('rotel').origin)");
    let Some(agent) = package.map(|init| Path::new(&init).with_file_name("rotel-agent")) else {
        return skip("rotel_accepts_all_signals", "python3 lacks the package `rotel`");
    };
    if let Some(why) = Network::missing() {
        return skip("rotel_accepts_all_signals", &why);
    }
    let (mut cluster, network) = (Cluster::empty(), Namespace::new().unwrap());
    network.ip("link set lo up");
    let printed = cluster.dir().join("rotel.log");
    let mut command = Command::new(agent);
    command.args(["start", "--otlp-http-endpoint", "127.0.0.1:4318", "--otlp-grpc-endpoint", "127.0.0.1:4317"]);
    command.args(["--exporter", "blackhole", "--debug-log-verbosity", "detailed"]);
    command.args(["logs", "metrics", "traces"].into_iter().flat_map(|signal| ["--debug-log", signal]));
    let output = fs::File::create(&printed).unwrap();
    network.enter(command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output));
    let _rotel = Process(command.spawn().unwrap());
    let mut node = cluster.host("n1");
    node.put_on(network, "127.0.0.1:0".to_owned());
    node.found();
    cluster.nodes.push(node);
    cluster[0].ok(&["settings", "set", "otlp.metrics-interval", "1s"]);
    cluster[0].ok(&["settings", "set", "otlp.endpoint", "http://127.0.0.1:4318"]);

    cluster[0].ok(&["job", "run", "--name", "greets", "--", "/bin/echo", "hello, rotel"]);

    for part in ["hello, rotel", "job greets", "narun_node_info"] {
        eventually(part, || fs::read_to_string(&printed).ok()?.contains(part).then_some(()));
    }
}

#[test]
fn an_operator_only_node_exports_with_the_secret_headers() {
    if !has_classes("an_operator_only_node_exports_with_the_secret_headers") {
        return;
    }
    let mut cluster = Cluster::start(1);
    let receiver = Receiver::of(&cluster);
    let mut desk = cluster.host("desk");
    desk.join(&text(&cluster[0].json(&["ticket", "create", "--role", "operator-only"])["ticket"]));
    cluster.nodes.push(desk);
    receiver.find("metrics", "the metrics of that node", |metric| metric["resource"]["service.instance.id"] == "desk");
}
