//! What tokens with limits can do and see, with real nodes: scopes, actions, revocation, the audit log and OIDC.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::api::{Beside, Client};
use crate::cluster::{Cluster, Node, eventually, free_port, narun_by, program, text};
use crate::skip::skip;

/// A client with a new token, which the node at `url` knows already.
pub(crate) fn client(node: &Node, url: &str, options: &str) -> Client<'static> {
    let words: Vec<&str> = "token create".split(' ').chain(options.split(' ')).collect();
    let client = Client { url: url.to_owned(), token: node.ok(&words).trim().to_owned(), authority: None };
    eventually("the token to be known", || (!client.run(&["node", "list"]).stderr.contains("not known")).then_some(()));
    client
}

/// Whether nodes can run programs as `nobody`, and `curl` is installed.
fn is_ready(test: &str) -> bool {
    let is_ready = nix::unistd::geteuid().is_root() && program("curl").is_some();
    if !is_ready {
        skip(test, "needs root and curl");
    }
    is_ready
}

impl Client<'_> {
    fn curl(&self, path: &str, options: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args([
            "-sk",
            "--noproxy",
            "*",
            "--max-time",
            "60",
            "-H",
            &format!("Authorization: Bearer {}", self.token),
        ]);
        String::from_utf8_lossy(&curl.args(options).arg(format!("{}{path}", self.url)).output().unwrap().stdout).into()
    }

    pub(crate) fn spawn(&self, words: &[&str]) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_narun"));
        command.args(words).env("NARUN_API", &self.url).env("NARUN_TOKEN", &self.token);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }
}

pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Creates a service, a failing service, a schedule, a job, a queue, a workflow run, a secret and a file, each with a
/// name that starts with `app`. Returns the IDs of the job and of the run.
fn populate(cluster: &Cluster, app: &str) -> (String, String) {
    let node = &cluster[0];
    node.feed(&["secret", "set", &format!("{app}-key")], "a value").done();
    node.ok(&["files", "add", &format!("{app}-file"), &cluster.file(app, app)]);
    let program = cluster.script(&format!("{app}.sh"), &format!("echo {app} speaks; exec sleep 1000"));
    let spec = format!("{{name: {app}-web, tag: v1, user: nobody, volumes: [{{name: data, path: data}}]}}");
    node.feed(&["deploy", "--config", "-", &program, "--wait"], &spec).done();
    for fields in ["-bad, restart: never", "-cron, runMode: cron, cronSchedule: '@yearly'"] {
        node.feed(&["deploy", "--config", "-"], &format!("{{name: {app}{fields}, tag: v1, command: /bin/false}}"))
            .done();
    }
    node.run(&["cron", "run", &format!("{app}-cron"), "--wait"]);
    let job = node.ok(&words(&format!("job submit --name {app}-job --queue {app}-queue -- /bin/echo {app}")));
    node.ok(&["job", "logs", job.trim(), "-f"]);
    node.feed(&["workflow", "deploy", "-"], &format!("{{name: {app}-flow, steps: [{{run: echo {app}}}]}}")).done();
    (job.trim().to_owned(), text(&node.json(&["workflow", "run", &format!("{app}-flow"), "--wait"])["run_id"]))
}

#[test]
fn a_token_with_a_scope_sees_nothing_else_on_any_route() {
    if !is_ready("scopes") {
        return;
    }
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let (own, other) = (populate(&cluster, "shop"), populate(&cluster, "zebra"));
    let scoped = client(&cluster[0], &url, "--for ci --role operate --run-as nobody --scope shop-*");
    let admin = client(&cluster[0], &url, "--for adam --role admin");
    eventually("the problems", || admin.curl("/v1/status", &[]).contains("zebra-bad-0").then_some(()));
    let hash = text(&cluster[0].json(&["service", "info", "zebra-web"])["revision"]["images"][0]["hash"]);

    let description: Value = serde_json::from_str(&scoped.curl("/openapi.json", &[])).unwrap();
    let paths = description["paths"].as_object().unwrap().iter().filter(|(_, methods)| methods.get("get").is_some());
    let mut hidden = 0;
    for path in paths.map(|(path, _)| path).filter(|path| !path.ends_with("/wait") && !path.starts_with("/ui/")) {
        let kinds = [("cron", "zebra-cron"), ("workflows", "zebra-flow"), ("files", "zebra-file"), ("nodes", "n1")];
        let name = kinds.iter().find(|(kind, _)| path.contains(kind)).map_or("zebra-web", |(_, name)| name);
        let id = if path.contains("workflow") { &other.1 } else { &other.0 };
        let fills =
            [("{name}", name), ("{thing}", name), ("{instance}", "zebra-web-0"), ("{id}", id), ("{hash}", &hash)];
        let path = fills.iter().fold(path.clone(), |path, (key, value)| path.replace(key, value));
        let seen = scoped.curl(&path, &[]);
        // A refusal may repeat what the request named.
        let is_refusal = seen.starts_with("{\"error\"") && (path.contains("zebra") || path.contains(id));
        assert!(
            is_refusal || !(seen.contains("zebra") || seen.contains(&other.0) || seen.contains("adam")),
            "{path}: {seen}"
        );
        hidden += usize::from(admin.curl(&path, &[]).contains("zebra"));
    }
    assert!(hidden >= 30, "an administrator sees the other names on only {hidden} routes");
    for (path, expected) in [
        ("/v1/status", "shop-bad-0"),
        ("/v1/logs", "shop speaks"),
        ("/v1/events", &own.0),
        ("/v1/jobs?limit=1", "shop-flow"),
        ("/v1/workflow-runs?limit=1", &own.1),
        ("/v1/volumes", "shop-web"),
        ("/v1/blobs", "shop-file"),
        ("/metrics", "service=\"shop-web\""),
    ] {
        assert!(scoped.curl(path, &[]).contains(expected), "{path}");
    }
    assert!(!scoped.curl(&format!("/v1/logs?run={}", other.0), &[]).contains("zebra"));
    assert!(scoped.curl(&format!("/v1/logs?run={}", own.0), &[]).contains("shop"));
    for line in ["service stop zebra-web", "queue pause zebra-queue", "node label n1 a=b", "image gc -y"] {
        scoped.run(&words(line)).refused(1, &["scope"]);
    }
    scoped.run(&["job", "cancel", &other.0]).refused(1, &["no job"]);

    // A workflow's triggers get only the events that its deployer may see.
    let watch = "{name: shop-watch, inputs: {of: {}}, on: {events: {types: [secret], inputs: {of: '${{ event.subject }}'}}}, \
                 steps: [{approve: Go?}]}";
    scoped.ok(&["workflow", "deploy", &cluster.file("watch.yaml", watch)]);
    let anna = client(&cluster[0], &url, "--for anna --role operate --run-as nobody");
    for secret in ["zebra-new", "shop-new"] {
        anna.ok(&["secret", "set", secret, "--from-file", &cluster.file("value", "a value")]);
    }
    let runs = || cluster[0].json(&words("workflow runs shop-watch"));
    let run = eventually("a run", || Some(runs()[0].clone()).filter(|run| run["state"] == "waiting"));
    assert_eq!((runs().as_array().unwrap().len(), &run["inputs"]["of"]), (1, &Value::from("shop-new")));
    let approve = ["workflow", "approve", run["run_id"].as_str().unwrap()];
    client(&cluster[0], &url, "--for anna --role approve").run(&approve).refused(1, &["that you caused"]);
    client(&cluster[0], &url, "--for bob --allow workflow.approve").ok(&approve);
}

#[test]
fn each_action_is_enough_for_its_command_and_for_no_other() {
    if !is_ready("actions") {
        return;
    }
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let (job, run) = populate(&cluster, "shop");
    let (sleeper, flow) = (cluster.sleeper(), cluster.file("flow.yaml", "{name: shop-own, steps: [{approve: Go?}]}"));
    let quick = cluster.script("quick.sh", "exit 0");
    let commands = [
        ("service.deploy", format!("deploy --name shop-web --tag v2 --user nobody {sleeper} --wait")),
        ("service.deploy", "service rollback shop-web --wait".to_owned()),
        ("service.deploy", format!("deploy --name shop-web --tag v3 --user nobody {sleeper} --diff")),
        ("service.deploy", format!("deploy --name shop-tick --tag v1 --user nobody --cron-schedule @yearly {quick}")),
        ("job.run", "job run --name shop-again --user nobody --image shop-tick".to_owned()),
        ("workflow.read", "workflow run shop-flow --dry-run".to_owned()),
        ("service.control", "service restart shop-web --wait".to_owned()),
        ("program.exec", "exec shop-web-0 -- /bin/true".to_owned()),
        ("job.run", "job run --name shop-once --user nobody -- /bin/true".to_owned()),
        ("logs.read", format!("job logs {job}")),
        ("logs.read", format!("workflow logs {run}")),
        ("logs.read", "logs shop-web".to_owned()),
        ("workflow.deploy", format!("workflow deploy {flow}")),
        ("workflow.run", "workflow run shop-flow --wait".to_owned()),
        ("workflow.delete", "workflow delete shop-own -y".to_owned()),
        ("secret.write", format!("secret set shop-key --from-file {flow}")),
        ("secret.delete", "secret delete shop-key -y".to_owned()),
        ("file.write", format!("files add shop-file {flow}")),
        ("file.download", format!("files get shop-file {}", cluster.dir().join("got").display())),
        ("file.delete", "files delete shop-file -y".to_owned()),
        ("service.delete", "service delete shop-web -y".to_owned()),
    ];
    let with = |action: &str| {
        client(&cluster[0], &url, &format!("--for ci --role operate --run-as nobody --scope shop-* --allow {action}"))
    };
    let (other, mut failed) = (with("metrics.read"), Vec::new());
    for (action, line) in &commands {
        other.run(&words(line));
        let answer = with(action).run(&words(line));
        failed.extend((answer.code != 0).then(|| format!("{action}: {line}: {}", answer.stderr)));
    }
    assert!(failed.is_empty(), "{failed:#?}");
    let mut entries = cluster[0].json(&words("audit --holder ci"));
    entries.as_array_mut().unwrap().retain(|entry| entry["action"] != "refused");
    let other_id = text(&serde_json::from_str::<Value>(&other.curl("/v1/session", &[])).unwrap()["id"]);
    assert!(entries.as_array().unwrap().len() >= 14 && !entries.to_string().contains(&other_id), "{entries}");

    // A request that is refused has no effect.
    let command = cluster[0].ok(&words("job submit --name command -- /bin/sleep 1000"));
    let plain = client(&cluster[0], &url, "--for otto --role operate");
    assert!(plain.curl(&format!("/api/jobs/{}/restart", command.trim()), &["-XPOST"]).contains("not_allowed"));
    let info = cluster[0].json(&["job", "info", command.trim()]);
    assert_eq!((&info["cancelled"], &info["submitted_by"]), (&Value::from(false), &Value::from("root")));

    // The node reads metrics only from a port of the instance's user.
    let port = url.rsplit_once(':').unwrap().1;
    let spec = format!("{{name: spy, tag: v1, user: nobody, metrics: {{port: {port}, path: /health}}}}");
    cluster[0].feed(&["deploy", "--config", "-", &sleeper, "--wait"], &spec).done();
    assert!(plain.curl("/v1/instances/spy-0/metrics", &[]).contains("no program of its user listens"));

    let hash = text(&serde_json::from_str::<Value>(&plain.curl("/v1/blobs", &["-d", "hello"])).unwrap()["hash"]);
    let file = format!("{{\"name\": \"f\", \"hash\": \"{hash}\", \"size\": 6}}");
    assert!(plain.curl("/v1/files", &["-d", &file]).contains("has 5 bytes"));
    let secret = format!("{{\"name\": \"s\", \"value\": \"abcdefg\", \"description\": \"{}\"}}", "x".repeat(5_000));
    assert!(plain.curl("/v1/secrets", &["-d", &secret]).contains("the limit is"));
}

#[test]
fn a_token_that_ends_loses_its_shell_and_its_streams_on_every_node() {
    let mut cluster = Cluster::start(2);
    let url = cluster[1].answer_at("127.0.0.1:0");
    let talker = cluster.script("talker", "echo hello; exec sleep 1000");
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--node", "n1", &talker, "--wait"]);
    let job = cluster[0].ok(&["job", "submit", "--", &talker]);
    cluster[1].running("web", 1);
    for expires in [false, true] {
        let bob = client(
            &cluster[0],
            &url,
            if expires { "--for bob --role admin --ttl 15s" } else { "--for bob --role admin" },
        );
        let lines = ["exec web-0 -- /bin/sh", "logs web -f", "events -f", &format!("job attach {}", job.trim())];
        let mut open: Vec<Child> = lines.iter().map(|line| bob.spawn(&words(line))).collect();
        writeln!(open[0].stdin.as_mut().unwrap(), "echo $$").unwrap();
        let first_line =
            |child: &mut Child| BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let shell = open.iter_mut().map(first_line).collect::<Vec<_>>().remove(0);
        if !expires {
            cluster[0].ok(&["token", "revoke", &bob.token]);
        }
        for (mut child, line) in open.into_iter().zip(lines) {
            let status = eventually(line, || child.try_wait().unwrap());
            let error = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
            assert!(!status.success() && error.contains("the token `"), "{line}: {error}");
            assert!(!error.contains("closed the connection"), "{line}: {error}");
        }
        eventually("the shell to be stopped", || (!Path::new("/proc").join(&shell).exists()).then_some(()));
        assert!(!cluster[0].ok(&["audit"]).contains(&bob.token), "the audit log has only the token's ID");
    }
    let entry = &cluster[1].json(&words("audit --action program.exec --name web --holder bob"))[0];
    assert_eq!((&entry["subject"], &entry["detail"]), (&Value::from("web-0"), &Value::from("/bin/sh")));
}

#[test]
fn the_audit_log_is_whole_after_a_burst_an_outage_and_the_departure_of_its_node() {
    if program("curl").is_none() {
        return skip("the audit log", "needs curl");
    }
    let mut cluster = Cluster::start(3);
    let url = cluster[2].answer_at(&format!("127.0.0.1:{}", free_port()));
    let otto = client(&cluster[0], &url, "--for otto --role operate");
    cluster[1].crash();
    otto.curl("/v1/secrets/none-[1-1500]", &["-XDELETE", "--parallel", "--parallel-max", "16"]);
    cluster[2].crash();
    cluster[2].start();
    cluster[1].start();
    cluster.settled();
    cluster[2].ok(&["leave", "-y"]);
    cluster[2].ends();
    cluster.nodes.pop();
    cluster.admit(cluster.host("late"));
    for node in &cluster.nodes {
        eventually("the whole log", || {
            let entries = node.json(&words("audit --limit 10000"));
            let of_n3: Vec<&Value> = entries.as_array()?.iter().filter(|entry| entry["node"] == "n3").collect();
            let count = |action: &str| of_n3.iter().filter(|entry| entry["action"] == action).count();
            ((count("delete-secret"), count("leave"), count("missing")) == (1_500, 1, 0)).then_some(())
        });
    }
    assert_eq!(cluster[2].json(&words("audit --holder otto --name none-7")).as_array().unwrap().len(), 1);
}

#[test]
fn a_ci_job_exchanges_the_token_of_a_real_issuer() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/page");
    if !folder.join("node_modules/oidc-provider").is_dir() || program("curl").is_none() {
        return skip("token rules", "needs curl, and `npm ci` in tests/page");
    }
    let mut server = Command::new("node");
    let server =
        server.arg(folder.join("issuer.mjs")).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut server = Beside(server.spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    let issuer = lines.find(|line| line.starts_with("http")).unwrap();
    let id_token = |repository: &str, audience: &str, scope: &str| {
        let form = format!("grant_type=client_credentials&resource={audience}&scope={scope}");
        let options =
            ["-s", "--noproxy", "*", "-u", &format!("{repository}:secret"), "-d", &form, &format!("{issuer}/token")];
        let answer: Value =
            serde_json::from_slice(&Command::new("curl").args(options).output().unwrap().stdout).unwrap();
        answer["access_token"].as_str().unwrap_or_else(|| panic!("{answer}")).to_owned()
    };

    let mut cluster = Cluster::start(2);
    let url = cluster[1].answer_at("127.0.0.1:0");
    let add =
        format!("token rule add shop-ci --issuer {issuer} --allow secret.* --scope shop-* --claim ref=refs/heads/*");
    cluster[0].run(&words(&add)).refused(1, &["identifies your project"]);
    let audience = text(&cluster[0].json(&words(&format!("{add} --claim repository_id=74211")))["audience"]);
    let exchange =
        |id_token: &str| narun_by(&[("NARUN_API", &url), ("NARUN_ID_TOKEN", id_token)], &["token", "exchange"]);
    let good = id_token("shop", &audience, "");
    eventually("the rule to be known", || (exchange(&good).code == 0).then_some(()));

    let ci = Client {
        url: url.clone(),
        token: exchange(&id_token("shop", &audience, "ec")).done().trim().into(),
        authority: None,
    };
    let value = cluster.file("value", "a value");
    ci.ok(&["secret", "set", "shop-key", "--from-file", &value]);
    ci.run(&["secret", "set", "blog-key", "--from-file", &value]).refused(1, &["scope"]);
    assert!(cluster[1].ok(&words("audit --action exchange-token --holder shop-ci")).contains("run_id=42"));

    let fork = id_token("fork", &audience, "");
    exchange(&fork).refused(1, &["`repository_id` is `99`"]);
    let forged = format!("{}.{}", good.rsplit_once('.').unwrap().0, fork.rsplit_once('.').unwrap().1);
    exchange(&forged).refused(1, &["not signed by"]);
    // The CLI sends a token only to the cluster that it is for, and a node accepts only its own audience.
    let elsewhere = id_token("shop", &format!("narun:{}", "ab".repeat(32)), "");
    exchange(&elsewhere).refused(1, &["audience"]);
    cluster[1].feed(&words("token exchange --from-file -"), &elsewhere).refused(1, &["`aud` is"]);

    cluster[0].ok(&words("token rule delete shop-ci"));
    eventually("its tokens to be revoked", || ci.run(&["secret", "list"]).stderr.contains("was revoked").then_some(()));
    exchange(&good).refused(1, &["no token rule"]);
}
