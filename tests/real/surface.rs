//! The interface that scripts depend on: exit codes, JSON keys, columns and help.

use std::io::Write;
use std::process::Stdio;

use serde_json::Value;

use crate::cluster::{Cluster, narun};

/// The keys of a JSON object, sorted.
fn keys(value: &Value) -> Vec<&str> {
    let mut keys: Vec<&str> = value.as_object().expect("an object").keys().map(String::as_str).collect();
    keys.sort_unstable();
    keys
}

/// Every command that a user may type.
const COMMANDS: [&str; 28] = [
    "start",
    "join",
    "stop",
    "ticket create",
    "ticket list",
    "ticket revoke",
    "node list",
    "node info",
    "status",
    "deploy",
    "service list",
    "service info",
    "service history",
    "service delete",
    "service start",
    "service stop",
    "service restart",
    "service reload",
    "service scale",
    "list-images",
    "image list",
    "logs",
    "spec check",
    "spec schema",
    "completion",
    "man",
    "",
    "service",
];

#[test]
fn every_command_explains_itself() {
    for command in COMMANDS {
        let words: Vec<&str> = command.split_whitespace().collect();
        let long = narun(&[&words[..], &["--help"]].concat()).done();
        assert!(long.contains("Usage:"), "{command}: {long}");
        // A command group has its examples in its subcommands.
        if command != "service" {
            assert!(long.contains("Example"), "{command}: {long}");
        }
        let short = narun(&[&words[..], &["-h"]].concat()).done();
        assert!(short.len() <= long.len(), "{command}");
        let page = narun(&[&["man"], &words[..]].concat()).done();
        assert!(page.contains(".TH") && page.contains("SYNOPSIS"), "{command}: {page}");
    }
    assert_eq!(narun(&["--version"]).done(), format!("narun {}\n", env!("CARGO_PKG_VERSION")));
    for shell in ["bash", "zsh", "fish", "powershell"] {
        assert!(narun(&["completion", shell]).done().contains("narun complete"), "{shell}");
    }
    let folder = tempfile::tempdir().unwrap();
    narun(&["man", "--dir", folder.path().to_str().unwrap()]).done();
    assert!(folder.path().join("narun-service-list.1").exists());
}

#[test]
fn invalid_arguments_are_reported_before_any_request() {
    for (words, told) in [
        (&["frobnicate"][..], "frobnicate"),
        (&["service", "lst"], "list"),
        (&["service", "scale", "web"], "<N>"),
        (&["service", "scale", "web", "many"], "many"),
        (&["node", "list", "-o", "xml"], "xml"),
        (&["node", "list", "--timeout", "soon"], "soon"),
        (&["deploy", "-name", "web", "./x"], "--tag"),
        (&["deploy", "--name", "web", "--tag", "v1", "./x", "--", "--port"], "`--arg --port`"),
        (&["--api", "https://host:1", "status"], "https://"),
        (&["--api", "host:1", "status"], "unix:PATH"),
        (&["completion", "ksh"], "ksh"),
        (&["join"], "TICKET"),
        (&["join", "127.0.0.1:1"], "--token"),
    ] {
        narun(words).refused(2, &[told]);
    }
    assert_eq!(narun::<&str>(&[]).code, 2);
    let nowhere = tempfile::tempdir().unwrap();
    let socket = format!("unix:{}/none.sock", nowhere.path().display());
    narun(&["-nats", "nats://x", "--api", &socket, "status"]).refused(3, &["`--nats` is ignored", "none.sock"]);
    for words in [&["status"][..], &["node", "list"], &["service", "list"], &["stop"], &["logs"], &["list-images"]] {
        narun(&[words, &["--data-dir", nowhere.path().to_str().unwrap()]].concat()).refused(3, &["narun start"]);
        narun(&[words, &["--api", &socket]].concat()).refused(3, &["none.sock"]);
    }
    // Checking a specification needs no node.
    let good = nowhere.path().join("good.yaml");
    std::fs::write(&good, "name: web\ntag: v1\n").unwrap();
    narun(&["spec", "check", good.to_str().unwrap()]).done();
    std::fs::write(&good, "name: web\ntga: v1\n").unwrap();
    narun(&["spec", "check", good.to_str().unwrap()]).refused(1, &["`tga`", "`tag`"]);
    let schema: Value = serde_json::from_str(&narun(&["spec", "schema"]).done()).unwrap();
    assert!(schema["properties"]["replicas"].is_object(), "{schema}");
}

#[test]
fn a_specification_may_come_through_a_pipe() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let mut command = node.command(&["deploy", "-config", "-", "--wait", &cluster.sleeper()]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    let spec = b"{\"name\": \"web\", // of two\n \"tag\": \"v1\", \"replicas\": 2}";
    child.stdin.take().expect("a pipe").write_all(spec).expect("it reads");
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    node.running("web", 2);
}

#[test]
fn json_has_the_documented_keys_and_tables_their_columns() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    assert_eq!(node.json(&["service", "list"]), serde_json::json!([]));
    assert_eq!(node.json(&["list-images"]), serde_json::json!([]));
    node.ok(&["deploy", "--name", "web", "--tag", "v1", &cluster.sleeper(), "--wait"]);

    let first = |words: &[&str]| node.json(words).as_array().expect("a list")[0].clone();
    for (words, expected) in [
        (
            &["service", "list"][..],
            "cron_schedule desired in_spec instance_ids mode node node_platform node_status running running_tags service stopped tag",
        ),
        (
            &["node", "list"],
            "addresses age capacity drain ingress_http ingress_https instances is_me joined_at key labels name platform role set_addresses since started_at status tunnel_port usage version",
        ),
        (&["ticket", "list"], "expires id role uses_left"),
    ] {
        assert_eq!(keys(&first(words)).join(" "), expected, "{words:?}");
    }
    let image = first(&["list-images"]);
    for key in ["object_name", "size", "modified", "tag", "os", "arch", "digest", "nodes", "used_by"] {
        assert!(!image[key].is_null(), "{key}: {image}");
    }
    assert!(image["size"].is_u64());
    let status = node.json(&["status"]);
    assert_eq!(
        keys(&status).join(" "),
        "boot cluster cron_fires key ledger leftover_runs network node nodes problems services version"
    );
    let made = node.json(&["ticket", "create"]);
    assert_eq!(keys(&made).join(" "), "expires id ticket uses");
    let row = first(&["service", "list"]);
    assert_eq!((&row["desired"], &row["running"], &row["instance_ids"]), (&1.into(), &1.into(), &vec!["web-0"].into()));

    for (words, header) in [
        (
            &["service", "list"][..],
            "SERVICE TAG MODE CRON_SCHEDULE NODE NODE_STATUS NODE_PLATFORM DESIRED RUNNING INSTANCE_IDS",
        ),
        (&["node", "list"], "NAME STATUS PLATFORM VERSION INSTANCES LABELS AGE CPU MEMORY DISK LOAD"),
        (&["image", "list"], "OBJECT_NAME SIZE MODIFIED TAG OS ARCH DIGEST NODES USED_BY"),
    ] {
        let table = node.ok(words);
        let columns: Vec<&str> = table.lines().next().unwrap().split_whitespace().collect();
        assert_eq!(columns.join(" "), header);
        assert!(!table.contains('\x1b'), "no colour but on a terminal");
    }

    // Names are completed live.
    assert_eq!(node.ok(&["complete", "service", "info", "w"]), "web\n");
    assert_eq!(node.ok(&["complete", "node", "info", ""]), "n1\n");
    assert!(node.ok(&["complete", "serv"]).contains("service"));

    // Without a terminal, the prompt is never confirmed, whatever standard input contains.
    for (answer, code) in [("no\n", 1), ("", 1), ("yes\n", 1)] {
        let mut command = node.command(&["service", "delete", "web"]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
        // The command may exit before reading its input.
        let _ = child.stdin.take().expect("a pipe").write_all(answer.as_bytes());
        assert_eq!(child.wait().unwrap().code(), Some(code), "without a terminal: {answer:?}");
    }
    node.running("web", 1);
    // A closed standard output is not an error.
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let child = node.command(&["status"]).stdout(writer).stderr(Stdio::piped()).spawn().expect("it starts");
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.len()), (Some(0), 0), "{output:?}");
}

#[test]
fn what_runs_once_is_waited_for_and_hands_on_its_result() {
    let cluster = Cluster::start(1);
    let specification = |tag: &str| cluster.file("once.yaml", format!("name: once\ntag: {tag}\nrestart: never\n"));
    let finished = cluster.dir().join("finished");
    let done = cluster.script("done", &format!("sleep 2; touch {}", finished.display()));
    let failed = cluster.script("failed", "sleep 2; exit 3");
    cluster[0].ok(&["deploy", "--config", &specification("v1"), &done, "--wait"]);
    assert!(finished.exists());
    let answer = cluster[0].run(&["deploy", "--config", &specification("v2"), &failed, "--wait"]);
    answer.refused(1, &["revision 2 of `once` failed", "exited with code 3", "narun logs once"]);
}

#[test]
fn many_commands_at_once_are_all_answered() {
    let cluster = Cluster::start(1);
    let ask = |_| cluster[0].command(&["node", "list"]).stdout(Stdio::null()).spawn().expect("the binary starts");
    let asking: Vec<_> = (0..150).map(ask).collect();
    let codes: Vec<_> = asking.into_iter().map(|mut child| child.wait().unwrap().code()).collect();
    assert!(codes.iter().all(|code| *code == Some(0)), "{codes:?}");
}
