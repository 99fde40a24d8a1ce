//! `narun export` and `narun import`: moving the desired state from one cluster to another.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually};

fn changes(answer: &Value) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    answer.as_array().unwrap().iter().map(|one| (text(&one["name"]), text(&one["change"]))).collect()
}

fn says(node: &Node, service: &str, wanted: &str) {
    eventually(&format!("`{service}` to print `{wanted}`"), || {
        node.messages(&["--app", service]).iter().any(|line| line == wanted).then_some(())
    });
}

#[test]
fn a_cluster_moves_in_one_file() {
    // Three nodes store a secret, so the fourth node has to fetch it.
    let (old, new) = (Cluster::start(4), Cluster::start(1));
    let (first, last, there) = (&old[0], &old[3], &new[0]);
    first.feed(&["secret", "set", "token", "--description", "of the shop"], "hunter2-and-more\n").done();
    let conf = old.file("app.conf", "hello");
    first.ok(&["files", "add", "conf", &conf]);
    let script =
        old.file("web.sh", "#!/bin/sh\ncat conf own; echo; test ${#TOKEN} = 16 && echo known; exec sleep 600\n");
    let env = "env: [{name: TOKEN, valueFromSecret: token}]\nmounts: [{path: conf, source: {objectStore: conf}}]\n";
    let spec = old.file("web.yaml", format!("name: web\ntag: v1\n{env}"));
    let own = old.file("own", " world");
    first.ok(&["deploy", "--config", &spec, &script, "--file", &own, "--wait"]);
    first.ok(&["deploy", "--name", "nightly", "--tag", "v1", "--cron-schedule", "0 2 * * *", &script]);
    first.ok(&["deploy", "--name", "off", "--tag", "v1", "--node", "n2", &script, "--wait"]);
    eventually("the last node to know all", || {
        let services = last.json(&["service", "list"]);
        (services.as_array().unwrap().len() == 3 && last.ok(&["files", "list"]).contains("conf")).then_some(())
    });

    let (passphrase, wrong) = (old.file("passphrase", "correct horse\n"), old.file("wrong", "battery"));
    let file = old.file("cluster.tar", "");
    last.run(&["export", &file, "--passphrase-file", &passphrase]).refused(1, &["already exists", "--force"]);
    let said = last.ok(&["export", &file, "-f", "--passphrase-file", &passphrase]);
    assert!(said.starts_with("exported 3 services, 2 shared files and 1 secret"), "{said}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(&file).unwrap();
    assert!(!bytes.windows(7).any(|window| window == b"hunter2"), "the file contains the plaintext value");

    let dry_run = |more: &[&str]| {
        let said = there.run(&[&["-o", "json", "import", &file, "--dry-run"][..], more].concat());
        (serde_json::from_str::<Value>(&said.stdout).unwrap(), said.stderr)
    };
    let dry = dry_run(&[]);
    let all = ["conf", "web.own", "token", "nightly", "off", "web"].map(|name| (name.to_owned(), "new".to_owned()));
    assert_eq!(changes(&dry.0), all);
    assert!(dry.1.contains("service `off`: there is no node `n2` in this cluster; use `--node n2=NEW`"), "{}", dry.1);
    assert_eq!(there.json(&["service", "list"]), json!([]));
    there.run(&["import", &file, "-y", "--passphrase-file", &wrong]).refused(1, &["the passphrase is wrong"]);
    let missing = there.run(&["import", &file, "-y", "--passphrase-file", &passphrase]);
    assert_eq!(missing.code, 1);
    assert!(missing.stderr.contains("service `off`: there is no node `n2`"), "{missing:?}");
    says(there, "web", "hello world");
    says(there, "web", "known");
    assert_eq!(there.json(&["secret", "list"])[0]["description"], json!("of the shop"));
    let (again, _) = dry_run(&[]);
    let count = |word: &str| changes(&again).iter().filter(|(_, change)| change == word).count();
    assert_eq!((count("unchanged"), count("unknown"), count("new")), (4, 1, 1), "{again:?}");

    // Map the missing node to another. `--stopped` applies only to new services; running services continue.
    there.run(&["import", &file, "--node", "n2"]).refused(2, &["--node old=new"]);
    let moved =
        ["-o", "json", "import", &file, "-y", "--stopped", "--node", "n2=any", "--passphrase-file", &passphrase];
    let moved = changes(&serde_json::from_str(&there.run(&moved).done()).unwrap());
    assert!(moved.contains(&("token".into(), "unchanged".into())) && moved.contains(&("off".into(), "new".into())));
    assert_eq!((there.running("web", 1).len(), there.instances("off").len()), (1, 0));
    // An imported file still belongs to its service and is deleted with it.
    there.ok(&["service", "delete", "web", "-y"]);
    assert!(!there.ok(&["files", "list"]).contains("web.own"));

    let damaged = old.file("damaged.tar", "");
    for len in [bytes.len() / 2, bytes.len() - 2_000] {
        fs::write(&damaged, &bytes[..len]).unwrap();
        there.run(&["import", &damaged, "--dry-run"]).refused(1, &["is truncated: nothing was imported"]);
    }
    let at = bytes.windows(8).position(|window| window == b"of the s").unwrap();
    fs::write(&damaged, [&bytes[..at], b"OF", &bytes[at + 2..]].concat()).unwrap();
    there.run(&["import", &damaged, "--dry-run"]).refused(1, &["was modified or corrupted"]);
    there.run(&["import", &script, "--dry-run"]).refused(1, &["not a narun export"]);
}

#[test]
fn what_is_paused_or_imported_with_stopped_begins_no_runs() {
    let (old, new) = (Cluster::start(1), Cluster::start(1));
    let due = "name: due\non: {cron: '@every 1s'}\nsteps: [{name: a, run: 'true'}]\n";
    old[0].ok(&["workflow", "deploy", &old.file("due.yaml", due)]);
    let file = old.file("cluster.tar", "");
    let paused = || new[0].json(&["workflow", "list"])[0]["paused"].clone();
    for (before, option) in [("resume", &["--stopped"][..]), ("pause", &[])] {
        old[0].ok(&["workflow", before, "due"]);
        old[0].ok(&["export", &file, "-f"]);
        let said = new[0].run(&[&["-o", "json", "import", &file, "-y"], option].concat()).done();
        assert_eq!(changes(&serde_json::from_str(&said).unwrap()), [("due".to_owned(), "new".to_owned())]);
        assert_eq!(paused(), true, "{before}");
        if before == "resume" {
            new[0].ok(&["workflow", "delete", "due", "-y"]);
        }
    }
    new[0].ok(&["workflow", "resume", "due"]);
    eventually("its first run", || (new[0].json(&["workflow", "runs"]) != json!([])).then_some(()));
    // An existing workflow is not paused.
    new[0].run(&["import", &file, "-y", "--stopped"]).done();
    assert_eq!(paused(), false);
}
