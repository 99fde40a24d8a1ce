//! `narun run`: a job with the release and the settings of a part.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::{Value, json};

use crate::api::Beside;
use crate::cluster::{Answer, Cluster, Node, eventually, text};
use crate::containers::fixture::TestImage;
use crate::rights::{client, words};
use crate::upgrade::in_own_network;

/// Deploys a version of an app whose part `web` connects to a server on the first node, and has no instance elsewhere.
fn up(cluster: &Cluster, version: &str) {
    cluster[0].ok(&["up", &write(cluster, version, "")]);
}

fn write(cluster: &Cluster, version: &str, more: &str) -> String {
    let app = "
name: shop
secretsFile: .env
env: {COLOR: red}
services:
  db: {command: 'exec busybox httpd -f -p $PORT', ports: [{name: http}], nodes: [{name: n1}], health: {tcp: {}}}
  web:
    command: exec sleep 600
    connect: [db]
    env: {DB: 'http://${NARUN_CONNECT_DB_ADDRESS}/version'}
    volumes: [{name: media, path: media}]
";
    let folder = cluster.dir().join("shop");
    std::fs::create_dir_all(&folder).unwrap();
    for (name, text) in [
        ("narun.yaml", &format!("{app}{more}")),
        (".env", &format!("KEY=secret-of-{version}")),
        ("version", &format!("{version}\n")),
    ] {
        std::fs::write(folder.join(name), text).unwrap();
    }
    folder.to_str().unwrap().to_owned()
}

fn ended(node: &Node, id: &str) -> Value {
    eventually("the job to end", || Some(node.json(&["job", "info", id])).filter(|job| !job["ended_at"].is_null()))
}

#[test]
fn a_command_has_the_settings_of_its_part_and_outlives_deploys_and_its_node() {
    in_own_network(&["busybox"], || {
        let mut cluster = Cluster::start(1);
        up(&cluster, "v1");
        cluster.add();
        cluster.settled();
        eventually("the app", || (cluster[1].run(&words("app info shop")).code == 0).then_some(()));
        let shell = |line: &'static str| ["run", "--node", "n2", "-e", "MORE=1", "shop", "--", "sh", "-c", line];
        let seen = cluster[0].run(&shell("echo $COLOR $MORE ${KEY#*-} $(cat version); busybox wget -qO- $DB; exit 7"));
        assert_eq!((seen.code, seen.stdout.as_str()), (7, "red 1 of-v1 v1\nv1\n"), "{seen:?}");
        assert!(seen.stderr.contains("media"), "{seen:?}");
        let job = cluster[0].json(&["job", "list"])[0].clone();
        assert_eq!([&job["name"], &job["kind"], &job["node"]], ["shop-web", "run", "n2"]);
        cluster[0].run(&words("run shop-web -- no-such-program")).refused(125, &["no-such-program"]);
        cluster[0].run(&words("run nothing -- true")).refused(125, &[]);
        cluster[0].run(&words("run -- true")).refused(2, &[]);
        assert_eq!(cluster[0].run(&words("run --timeout-seconds 1 shop -- sleep 60")).code, 124);

        let many = "0123456789abcde\n".repeat(1 << 18);
        assert_eq!(cluster[0].feed(&shell("wc -c"), &many).done().trim(), many.len().to_string());
        assert_eq!(cluster[0].feed(&shell("head -n 1"), &many).done(), "0123456789abcde\n");
        assert_eq!(cluster[0].feed(&shell("cat"), "").done(), "");

        let gate = cluster.dir().join("gate");
        let line = format!(
            "until [ -e {} ]; do sleep 0.1; done; echo ${{KEY#*-}} $(cat version); busybox wget -qO- $DB",
            gate.display()
        );
        let id = cluster[0].ok(&["run", "-d", "--node", "n2", "shop-web", "--", "sh", "-c", &line]).trim().to_owned();
        eventually("the start", || cluster[0].json(&["job", "info", &id])["started_at"].as_str().map(drop));
        up(&cluster, "v2");
        cluster[1].crash();
        cluster[1].start();
        cluster.settled();
        // The proxy has a table of the new node once a later job has used it.
        assert_eq!(cluster[0].ok(&shell("cat version")), "v2\n");
        std::fs::write(gate, "").unwrap();
        assert_eq!(cluster[0].ok(&["job", "attach", &id]), "of-v1 v1\nv2\n");

        // A revision whose migration has not finished is not used.
        let _up = Beside::start(&mut cluster[0].command(&["up", &write(&cluster, "v3", "preDeploy: sleep 600")]));
        eventually("the rollout", || {
            (cluster[0].json(&words("app info shop"))["revision"]["revision"] == 3).then_some(())
        });
        assert_eq!(cluster[0].ok(&shell("echo ${KEY#*-} $(cat version)")), "of-v2 v2\n");
    });
}

#[test]
fn a_command_whose_input_is_cut_off_never_sees_its_end() {
    let mut cluster = Cluster::start(3);
    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--node", "n2", &cluster.sleeper(), "--wait"]);
    let mut endless = cluster[0].command(&["run", "web", "--", "sh", "-c", "while echo a; do sleep 0.1; done"]);
    let mut endless = Beside::start(endless.stdout(Stdio::piped()));
    drop(endless.0.stdout.take());
    assert_eq!(eventually("the command to exit", || endless.0.try_wait().unwrap()).code(), Some(141));
    assert_eq!(cluster[0].json(&["job", "list"])[0]["cancelled"], true);

    for fault in ["client", "node", "interrupt"] {
        let mut command = cluster[0].command(&["run", "web", "--", "sh", "-c", "trap '' TERM; cat; echo committed"]);
        let mut run = Beside(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        writeln!(run.0.stdin.as_mut().unwrap(), "begin").unwrap();
        assert_eq!(BufReader::new(run.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(), "begin");
        let id = text(&cluster[0].json(&["job", "list"])[0]["job_id"]);
        if fault == "client" {
            run.0.kill().unwrap();
        } else if fault == "interrupt" {
            // Ctrl-C reaches the writer of the pipe too.
            nix::sys::signal::kill(nix::unistd::Pid::from_raw(run.0.id().cast_signed()), nix::sys::signal::SIGINT)
                .unwrap();
            drop(run.0.stdin.take());
        } else {
            cluster[1].crash();
            cluster[1].start();
            assert_eq!(eventually("the command to exit", || run.0.try_wait().unwrap()).code(), Some(137));
        }
        assert_eq!(ended(&cluster[0], &id)["signal"], 9, "{fault}");
        assert_eq!(cluster[0].ok(&["job", "logs", &id]), "begin\n");
        cluster[0].run(&["job", "retry", &id]).refused(1, &[]);
    }
}

#[test]
fn a_command_runs_in_the_image_of_its_part_and_needs_the_rights_of_exec() {
    in_own_network(&["busybox", "nft"], || {
        let mut cluster = Cluster::start(1);
        let url = cluster[0].answer_at("127.0.0.1:0");
        let (node, serve) = (&cluster[0], ["httpd", "-f", "-p", "80", "-h", "/etc"]);
        let config =
            json!({ "Entrypoint": serve, "StopSignal": "SIGKILL", "Env": ["OF_IMAGE=yes"], "Volumes": {"/data": {}} });
        TestImage::busybox().unwrap().config(config).load(node, "localhost:1/app");
        let app =
            "{name: shop, services: {db: {image: 'localhost:1/app'}, web: {image: 'localhost:1/app', user: '1'}}}";
        let file = cluster.file("shop/narun.yaml", app);
        node.ok(&["up", &file]);
        let line = "echo $OF_IMAGE $(busybox id -u) $(busybox wget -qO- http://db/hostname)";
        let run = ["run", "shop-web", "--", "sh", "-c", line];
        assert_eq!(node.ok(&run), "yes 1 shop-db-0\n");

        let team = client(node, &url, "--for team --role operate --run-as 1 --scope shop");
        assert_eq!(team.ok(&run), "yes 1 shop-db-0\n");
        let id = text(&node.json(&["job", "list"])[0]["job_id"]);
        team.ok(&["job", "retry", &id]);
        team.run(&words("run shop-db -- true")).refused(125, &[]);
        for options in ["--run-as 1 --scope bank", "--run-as 1 --allow job.* --allow service.read", "--run-as 2"] {
            let other = client(node, &url, &format!("--for other --role operate {options}"));
            other.run(&run).refused(125, &[]);
            other.run(&["job", "retry", &id]).refused(1, &[]);
        }
        let entry = &node.json(&words("audit --holder team --action submit-service-job"))[0];
        assert!(text(&entry["subject"]).starts_with("shop-web ") && text(&entry["detail"]).contains("OF_IMAGE"));

        // In the folder of an app, `--` stands for its part `web`.
        for command in ["run", "exec"] {
            let mut command = node.command(&[command, "--", "busybox", "id", "-u"]);
            assert_eq!(Answer::of(command.current_dir(std::path::Path::new(&file).parent().unwrap())).done(), "1\n");
        }
    });
}
