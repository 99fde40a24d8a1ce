//! Two teams with a token each in one cluster.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::api::Client;
use crate::cluster::{Answer, Cluster, Node, eventually, program, text};
use crate::containers::fixture::TestImage;
use crate::upgrade::in_own_network;

/// The users of the teams `shop` and `bank`. Every host has them.
const USERS: [&str; 2] = ["1", "2"];

fn clients(node: &mut Node, limits: &[&str]) -> [Client<'static>; 2] {
    let url = node.answer_at("127.0.0.1:0");
    [("shop", USERS[0]), ("bank", USERS[1])].map(|(team, user)| {
        let scope = format!("{team},{team}-*");
        let create = ["token", "create", "--for", team, "--role", "operate", "--run-as", user, "--scope", &scope];
        Client { url: url.clone(), token: node.ok(&[&create, limits].concat()).trim().to_owned(), authority: None }
    })
}

fn entries(node: &Node, filter: &[&str]) -> Vec<Value> {
    node.json(&[&["audit"], filter].concat()).as_array().unwrap().clone()
}

#[test]
fn the_unpublished_ports_of_a_team_are_private() {
    in_own_network(&["busybox", "nft"], || {
        let (mut cluster, busybox) = (Cluster::start(1), program("busybox").unwrap());
        let [shop, bank] = clients(&mut cluster[0], &[]);
        let (node, serve) = (&cluster[0], ["httpd", "-f", "-p", "6379", "-h", "/etc"]);
        let image = TestImage::busybox().unwrap().config(json!({ "Cmd": serve, "StopSignal": "SIGKILL" }));
        image.load(node, "localhost:1/db");
        let idle = format!("source: none, command: [{busybox}, sleep, '999'], stopSignal: SIGKILL");
        for (client, team, user) in [(&shop, "shop", USERS[0]), (&bank, "bank", USERS[1])] {
            let parts = format!("db: {{image: 'localhost:1/db'}}, web: {{{idle}, connect: ['db:6379']}}");
            let app = format!("{{name: {team}, user: '{user}', services: {{{parts}}}}}");
            client.ok(&["up", &cluster.file(&format!("{team}/narun.yaml"), app)]);
        }
        let addresses = |team: &str| {
            let own = node.ok(&["exec", &format!("{team}-db-0"), "--", "busybox", "hostname", "-i"]);
            let connect = node.ok(&[
                "exec",
                &format!("{team}-web-0"),
                "--",
                &busybox,
                "sh",
                "-c",
                "echo $NARUN_CONNECT_DB_ADDRESS",
            ]);
            [format!("{}:6379", own.trim()), connect.trim().to_owned()]
        };
        let gets = |run: &dyn Fn(&[&str]) -> Answer, how: &[&str], address: &str| {
            let url = format!("http://{address}/hostname");
            let answer = run(&[how, &["--", &busybox, "wget", "-Y", "off", "-O-", &url]].concat());
            assert!(answer.code == 0 || answer.stderr.contains("refused"), "{answer:?}");
            answer.code == 0
        };
        let (as_shop, as_admin) = (|words: &[&str]| shop.run(words), |words: &[&str]| node.run(words));
        let (exec, job) = (["exec", "shop-web-0"], ["job", "run", "--name", "shop-job", "--user", USERS[0]]);
        for address in addresses("bank") {
            assert!(!gets(&as_shop, &exec, &address) && !gets(&as_shop, &job, &address), "{address}");
            assert!(gets(&as_admin, &["job", "run", "--name", "monitor", "--user", USERS[0]], &address), "{address}");
        }
        let [instance, connect] = addresses("shop");
        assert!([instance, connect].iter().all(|own| gets(&as_shop, &exec, own) && gets(&as_shop, &job, own)));

        // An instance is filtered like the commands beside it.
        let [instance, connect] = addresses("bank");
        let line = format!("for a in {instance} {connect}; do {busybox} wget -Y off -O- $a/hostname; done; echo tried");
        let spy = format!("{{name: shop-spy, tag: v1, user: '{}', command: [{busybox}, sh, -c, '{line}']}}", USERS[0]);
        shop.ok(&["deploy", "--config", &cluster.file("spy.yaml", spy)]);
        let output = || Some(node.messages(&["--app", "shop-spy", "--stream", "stdout"])).filter(|it| !it.is_empty());
        assert_eq!(eventually("its output", output)[0], "tried");
        let rules = Answer::of(std::process::Command::new("nft").args(["list", "ruleset"])).done();
        assert!(rules.contains("socket cgroupv2"), "{rules}");
    });
}

#[test]
fn each_team_keeps_its_own_login_for_a_registry() {
    let mut cluster = Cluster::start(1);
    let [shop, bank] = clients(&mut cluster[0], &[]);
    let node = &cluster[0];
    let logins = || {
        let all = node.json(&["registry", "list"]);
        all.as_array().unwrap().iter().map(|it| format!("{} {}", text(&it["registry"]), it["for"])).collect::<Vec<_>>()
    };
    node.ok(&["registry", "login", "r.test", "--plain-http", "--for", "blog"]);
    node.ok(&["registry", "login", "r.test", "--plain-http", "--for", "wiki"]);
    for _ in 0..2 {
        shop.ok(&["registry", "login", "r.test/shop", "--plain-http"]);
        bank.ok(&["registry", "login", "r.test", "--plain-http"]);
    }
    assert_eq!(logins(), [r#"r.test ["bank"]"#, r#"r.test ["blog"]"#, r#"r.test/shop ["shop"]"#, r#"r.test ["wiki"]"#]);
    shop.run(&["registry", "login", "r.test", "--plain-http", "--for", "bank"]).refused(1, &["scope"]);
    bank.ok(&["registry", "logout", "r.test"]);
    node.ok(&["registry", "logout", "r.test", "--for", "wiki"]);
    assert_eq!(logins(), [r#"r.test ["blog"]"#, r#"r.test/shop ["shop"]"#]);
}

#[test]
fn a_checkout_without_the_value_of_a_secret_variable_keeps_the_stored_one() {
    let Some(image) = TestImage::busybox().filter(|_| crate::host::is_root()) else { return };
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    image.config(json!({ "Cmd": ["sleep", "999"], "StopSignal": "SIGKILL" })).load(node, "localhost:1/db");
    let db = "image: 'localhost:1/db', network_mode: none, environment: {KEY: '${GIVEN}'}, x-narun: {secretEnv: [KEY]}";
    let file = cluster.file("shop/compose.yaml", format!("services: {{db: {{{db}}}}}"));
    node.run(&["up", &file]).refused(1, &["shop.db-KEY"]);
    Answer::of(node.command(&["up", &file]).env("GIVEN", "hunter2")).done();
    node.ok(&["up", &file]);
    assert_eq!(node.ok(&["exec", "shop-db-0", "--", "sh", "-c", "echo $KEY"]), "hunter2\n");
    assert!(!node.json(&["service", "history", "shop-db"]).to_string().contains("hunter2"));
    node.ok(&["job", "run", "--secret", "A=shop.db-KEY", "--name", "shop-db", "--", "/bin/echo", "hunter2"]);
    assert!(!node.ok(&["audit"]).contains("hunter2"));
}

#[test]
fn the_audit_log_has_changes_and_refusals() {
    let mut cluster = Cluster::start(1);
    let [shop, bank] = clients(&mut cluster[0], &["--hosts", "*.Shop.test", "--max-memory", "1G"]);
    let (node, sleeper) = (&cluster[0], cluster.sleeper());
    let token = node.json(&["token", "list"])[0].take();
    assert_eq!((&token["hosts"], &token["max_memory_mb"]), (&json!(["*.shop.test"]), &json!(1_024)));
    node.ok(&["deploy", "--name", "bank-db", "--tag", "v1", &sleeper, "--wait"]);
    for _ in 0..2 {
        shop.run(&["service", "stop", "bank-db"]).refused(1, &["scope"]);
        shop.run(&["deploy", "--name", "bank-web", "--tag", "v1", &sleeper]).refused(1, &["scope"]);
    }
    node.ok(&["token", "revoke", &bank.token]);
    bank.run(&["status"]).refused(1, &[]);
    assert_eq!(entries(node, &["--action", "refused", "--name", "token"]).len(), 1);
    let refused = entries(node, &["--action", "refused", "--holder", "shop", "--name", "bank-*"]);
    let stops = refused.iter().filter(|it| text(&it["detail"]).starts_with("stop-service: ")).count();
    assert!(stops == 1 && refused.iter().any(|it| it["subject"] == "bank-web"), "{refused:?}");

    node.ok(&["node", "label", "n1", "disk=ssd"]);
    node.ok(&["notify", "add", "chat", "--url", "http://127.0.0.1:1/hook/key"]);
    for (action, word) in [("label-node", "ssd"), ("add-notification-target", "127.0.0.1:1")] {
        let detail = text(&entries(node, &["--action", action])[0]["detail"]);
        assert!(detail.contains(word) && !detail.contains("key"), "{detail}");
    }
}

/// Collects what is sent to a port, and responds to each request with 204.
fn receiver() -> (String, Arc<Mutex<Vec<u8>>>) {
    let (listener, received) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Vec<u8>>>::default());
    let (address, all) = (listener.local_addr().unwrap().to_string(), received.clone());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A client rejects a response that arrives before it has sent its request.
            let (mut reader, mut head, mut body) = (BufReader::new(&stream), String::new(), Vec::new());
            while reader.read_line(&mut head).is_ok_and(|len| len > "\r\n".len()) {}
            let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = reader.take(len.unwrap_or(0)).read_to_end(&mut body);
            all.lock().unwrap().extend(body);
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
        }
    });
    (address, received)
}

fn files_with(folder: &Path, mark: &[u8], found: &mut Vec<String>) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let (path, kind) = (entry.path(), entry.file_type().unwrap());
        if kind.is_dir() {
            files_with(&path, mark, found);
        } else if kind.is_file() && fs::read(&path).is_ok_and(|it| it.windows(mark.len()).any(|it| it == mark)) {
            found.push(path.display().to_string());
        }
    }
}

/// `PLANTED` starts each value that narun must keep secret everywhere. `SHOWN` is in those that a user has put into a
/// specification, or has asked to see in one log.
#[test]
fn a_planted_secret_appears_in_no_output_file_or_message() {
    let (mut cluster, (address, received)) = (Cluster::start(1), receiver());
    let url = cluster[0].answer_at("127.0.0.1:0");
    let (node, mut outputs) = (&cluster[0], Vec::new());
    let reader = Client { url, token: node.ok(&["token", "create", "--for", "a"]).trim().to_owned(), authority: None };
    let mut plant = |words: &[&str], input: &str| {
        let answer = node.feed(words, input);
        outputs.push((words[..2].join(" "), format!("{}{}", answer.stdout, answer.stderr)));
        answer
    };
    plant(&["notify", "add", "chat", "--url", &format!("http://a:PLANTED1@{address}/PLANTED2?k=PLANTED3")], "").done();
    plant(&["settings", "set", "otlp.headers", "-"], "Authorization=PLANTED4").done();
    plant(&["settings", "set", "otlp.endpoint", &format!("http://{address}")], "").done();
    plant(&["secret", "set", "password"], "PLANTED5").done();
    plant(&["secret", "set", "shown"], "SHOWN-1").done();
    plant(&["secret", "import", &cluster.file("more.env", "MORE=PLANTED6\n")], "").done();
    plant(&["registry", "login", "localhost:1", "--username", "a"], "PLANTED7").done();
    plant(&["image", "pull", "localhost:1/a:1"], "");
    let bucket = ["backup-target", "add", "off", "s3://a", "--endpoint", "http://127.0.0.1:1"];
    let keys =
        [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "PLANTED8"), ("NARUN_PASSPHRASE", "PLANTED9-long")];
    let refused = Answer::of(node.command(&bucket).envs(keys));

    let prints = "[/bin/sh, -c, 'echo $A $B; exec sleep 600']";
    let app = |plain: &str| {
        let web = format!("{{source: ., command: {prints}, env: {{B: {{secret: password}}, DB_PASSWORD: {plain}}}}}");
        let file = format!("{{name: shop, secretsFile: prod.env, services: {{web: {web}}}}}");
        let file = cluster.file("shop/narun.yaml", file);
        fs::write(Path::new(&file).with_file_name("prod.env"), "A=PLANTED10\n").unwrap();
        file
    };
    plant(&["up", &app("SHOWN-2")], "").done();
    plant(&["up", "--diff", &app("SHOWN-3")], "").done();
    plant(&["exec", "shop-web-0", "--", "/bin/true", "password 'PLANTED5'", "PLANTED6"], "").done();
    let check = "{exec: {command: [sh, -c, 'echo cannot use $A; exit 1']}, intervalSeconds: 1, retries: 1}";
    let sick = format!("showSecrets: true, env: {{A: {{secret: shown}}}}, health: {check}");
    let sick = cluster.file("sick.yaml", format!("{{name: sick, tag: v1, command: [/bin/sleep, '600'], {sick}}}"));
    plant(&["deploy", "--config", &sick], "").done();
    plant(&["job", "run", "--checkout", "http://a:SHOWN-4@127.0.0.1:1/a.git", "--", "true"], "");
    let job = text(&node.json(&["job", "list"])[0]["job_id"]);
    let steps = "[{run: 'echo $A; echo out=$A >>$NARUN_OUTPUT; exit 1', env: {A: {secret: password}}}]";
    plant(&["workflow", "deploy", "-"], &format!("{{name: flow, steps: {steps}}}")).done();
    plant(&["workflow", "run", "flow"], "");
    let messages = || String::from_utf8_lossy(&received.lock().unwrap()).into_owned();
    eventually("a notification about the check", || messages().contains("cannot use").then_some(()));

    outputs.extend([("bucket".into(), refused.stderr), ("messages".into(), messages()), ("log".into(), node.log())]);
    let lists = "status|why sick|service info sick|events|audit|secret list|registry list|notify list|settings list|\
                 job list|workflow runs|logs shop-web|app info shop";
    for line in lists.split('|').map(str::to_owned).chain([format!("job info {job}"), format!("job logs {job}")]) {
        let words: Vec<&str> = line.split(' ').collect();
        outputs.extend(
            [node.ok(&words), node.ok(&[&words[..], &["-o", "json"]].concat())].map(|shown| (line.clone(), shown)),
        );
    }
    let (spec, bearer) =
        (format!("{}/v1/jobs/{job}/spec", reader.url), format!("Authorization: Bearer {}", reader.token));
    let spec = Answer::of(std::process::Command::new("curl").args(["-fsk", "--noproxy", "*", "-H", &bearer, &spec]));
    outputs.push(("spec".into(), spec.done()));
    outputs.retain(|(_, text)| text.contains("PLANTED") || text.contains("SHOWN"));
    assert_eq!(outputs, []);
    let mut files = Vec::new();
    files_with(node.data_dir(), b"PLANTED", &mut files);
    assert_eq!(files, [""; 0]);
}
