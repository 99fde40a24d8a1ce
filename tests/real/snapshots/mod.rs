//! Snapshots of what users and older releases depend on: help, tables, JSON keys and stored specifications.
//!
//! `NARUN_UPDATE_SNAPSHOTS=1` rewrites the files beside this one. Prose may change; a name, flag, default, column or
//! key may only be added, and `specifications.txt` must never change for an existing specification.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use narun_spec::ServiceSpec;

use crate::cluster::{Cluster, eventually, narun};

const UPDATE_VARIABLE: &str = "NARUN_UPDATE_SNAPSHOTS";

#[track_caller]
fn assert_snapshot(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/real/snapshots").join(name);
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        fs::write(&path, actual).unwrap();
    }
    if fs::read_to_string(&path).unwrap() != actual {
        let new = tempfile::NamedTempFile::new().unwrap();
        fs::write(&new, actual).unwrap();
        let diff = Command::new("diff").arg("-u").arg(&path).arg(new.path()).output().unwrap().stdout;
        panic!("{name} has changed; set {UPDATE_VARIABLE}=1 to accept:\n{}", String::from_utf8_lossy(&diff));
    }
}

/// Appends the help of a command and of all its subcommands.
fn append_help(command: &[&str], text: &mut String) {
    let help = narun(&[command, &["--help"]].concat()).done();
    writeln!(text, "$ narun {}", [command, &["--help"]].concat().join(" ")).unwrap();
    help.lines().for_each(|line| writeln!(text, "{}", line.trim_end()).unwrap());
    text.push('\n');
    let (first, end) = if command.is_empty() { ("Get started:", "Options:") } else { ("Commands:", "") };
    let section = help.lines().skip_while(|line| *line != first).skip(1).take_while(|line| *line != end);
    let names = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for name in names.filter(|name| !["", "help"].contains(name)) {
        append_help(&[command, &[name]].concat(), text);
    }
}

#[test]
fn help_of_every_command() {
    let mut text = String::new();
    append_help(&[], &mut text);
    assert_snapshot("help.txt", &text);
}

#[test]
fn stored_bytes_and_launch_hash_input_of_full_specifications() {
    let mut text = String::new();
    for yaml in include_str!("specifications.yaml").split("\n---\n") {
        let spec = ServiceSpec::parse(yaml).unwrap_or_else(|mistakes| panic!("{mistakes}"));
        let stored = spec.to_stored();
        assert_eq!(ServiceSpec::from_stored(&stored).unwrap(), spec);
        let job = spec.one_off(Default::default(), narun_spec::Placement::Cluster { replicas: 1 });
        assert_eq!(job.unwrap().privileges().user, spec.privileges().user, "`narun run` works for every service");
        writeln!(text, "stored {}", String::from_utf8(stored).unwrap()).unwrap();
        writeln!(text, "launch {}\n", String::from_utf8(spec.launch_hash_input()).unwrap()).unwrap();
    }
    assert_snapshot("specifications.txt", &text);
}

/// Collects the paths of all keys, such as `[].instances[].state`.
fn key_paths(value: &Value, path: &str, paths: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| {
            let path = format!("{path}.{key}");
            key_paths(value, &path, paths);
            paths.insert(path);
        }),
        Value::Array(items) => items.iter().for_each(|item| key_paths(item, &format!("{path}[]"), paths)),
        _ => {}
    }
}

#[test]
fn columns_and_json_keys_of_the_usual_tables() {
    let mut cluster = Cluster::start_with(1, &["--http", "off"]);
    let (sleeper, quick) = (cluster.sleeper(), cluster.script("quick", "true"));
    let web = cluster.file("web.yaml", "{name: web, tag: v1, volumes: [{name: data, path: data}]}");
    let workflow = cluster.file("build.yaml", "name: build\nsteps:\n  - name: one\n    run: 'true'\n");
    let node = cluster.named("n1");
    node.ok(&["deploy", "--config", &web, &sleeper, "--wait"]);
    node.ok(&["deploy", "--name", "yearly", "--tag", "v1", "--cron-schedule", "0 0 29 2 *", &quick]);
    node.ok(&["cron", "run", "yearly", "--wait"]);
    node.ok(&["job", "run", &quick]);
    node.ok(&["workflow", "deploy", &workflow]);
    node.ok(&["workflow", "run", "build", "--wait"]);
    node.ok(&["files", "add", "quick", &quick]);
    node.feed(&["secret", "set", "password"], "correct horse").done();
    node.ok(&["token", "create", "--for", "ci"]);

    let mut text = String::new();
    for command in [
        "node list",
        "service list",
        "service history web",
        "cron list",
        "cron history yearly",
        "job list",
        "queue list",
        "workflow list",
        "workflow runs",
        "list-images",
        "image list",
        "files list",
        "secret list",
        "volume list",
        "ticket list",
        "token list",
        "audit",
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        let json = eventually(command, || Some(node.json(&words)).filter(|json| json.as_array() != Some(&Vec::new())));
        let mut paths = BTreeSet::new();
        key_paths(&json, "", &mut paths);
        let table = node.ok(&words);
        let columns: Vec<&str> = table.lines().next().unwrap().split("  ").map(str::trim).collect();
        let columns: Vec<&str> = columns.into_iter().filter(|column| !column.is_empty()).collect();
        writeln!(text, "$ narun {command}\n{}", columns.join("  ")).unwrap();
        paths.iter().for_each(|path| writeln!(text, "    {path}").unwrap());
    }
    assert_snapshot("tables.txt", &text);
}
