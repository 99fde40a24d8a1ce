//! Secrets reach the programs that request them and appear nowhere else.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::capture::{self, Capture};
use crate::cluster::{Cluster, Node, eventually};
use crate::host::is_root;
use crate::skip::skip;

/// Contains a character that JSON escapes.
const CANARY: &str = "canary\"7f3c9e/b1d8+x";

fn says(node: &Node, service: &str, wanted: &str) {
    eventually(&format!("`{service}` to say `{wanted}`"), || {
        node.messages(&["--app", service]).iter().any(|line| line == wanted).then_some(())
    });
}

/// Returns the encodings in which the canary could leak.
fn forms() -> Vec<Vec<u8>> {
    let hex: String = CANARY.bytes().map(|byte| format!("{byte:02x}")).collect();
    let quoted = json!(CANARY).to_string();
    // The Base64 encoding, without the trailing digits that depend on what follows the value.
    let base64 = "Y2FuYXJ5IjdmM2M5ZS9iMWQ4K3";
    [CANARY, &quoted[1..quoted.len() - 1], &hex, &hex.to_uppercase(), base64]
        .map(|form| form.as_bytes().to_vec())
        .into()
}

/// Returns the files under a directory that contain the canary.
fn found_in(folder: &Path, forms: &[Vec<u8>]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(found_in(&path, forms)),
            Ok(kind) if kind.is_file() => {
                let content = fs::read(&path).unwrap_or_default();
                if forms.iter().any(|form| content.windows(form.len()).any(|part| part == form)) {
                    found.push(path.display().to_string());
                }
            }
            _ => {}
        }
    }
    found
}

/// Returns whether the canary is in any process's command line, or in the environment of `processes`.
fn is_shown(processes: &[i32], forms: &[Vec<u8>]) -> bool {
    let holds = |path: String| {
        let content = fs::read(path).unwrap_or_default();
        forms.iter().any(|form| content.windows(form.len()).any(|part| part == form))
    };
    let all = fs::read_dir("/proc").expect("it is mounted").flatten();
    let mut numbers = all.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    numbers.any(|pid| holds(format!("/proc/{pid}/cmdline")))
        || processes.iter().any(|pid| holds(format!("/proc/{pid}/environ")))
}

#[test]
fn a_secret_is_found_only_in_the_programs_that_asked_for_it() {
    // The last pattern is a control that proves that the capture works.
    let sent = b"4f1d0c sent in clear".to_vec();
    let looked_for = || forms().into_iter().chain([sent.clone()]).collect();
    let capture = is_root().then(|| Capture::start(looked_for()).expect("root may see what passes"));
    let mut cluster = Cluster::start(3);
    let answer = cluster[0].feed(&["secret", "set", "db", "--description", "of the shop"], &format!("{CANARY}\n"));
    assert_eq!(answer.done(), "secret `db` stored: version 1\n");
    let script =
        "#!/bin/sh\nprintf '%s' \"$PW\" | wc -c\necho \"<$PW>\"\nprintf '%s' \"$PW\" | base64\nenv\nexec sleep 600\n";
    let script = cluster.file("web.sh", script);
    let spec = "name: web\ntag: v1\nnodes: [{name: n2}]\nenv: [{name: PW, valueFromSecret: db}]\n";
    let spec = cluster.file("web.yaml", spec);
    eventually("the secret to be known", || cluster[1].ok(&["secret", "list"]).contains("of the shop").then_some(()));
    cluster[1].ok(&["deploy", "--config", &spec, &script, "--wait"]);
    says(&cluster[2], "web", &CANARY.len().to_string());
    says(&cluster[2], "web", "<[secret db]>");
    says(&cluster[2], "web", "PW=[secret db]");

    // Restart the node under the instance, abort the instance (which must leave no core dump), and remove a member.
    let pid = cluster[1].running("web", 1)[0].pid();
    cluster.named("n2").crash();
    cluster.named("n2").start();
    // SAFETY: it is an instance of this test.
    unsafe { libc::kill(pid, libc::SIGABRT) };
    eventually("another one", || {
        cluster[1].instances("web").iter().any(|one| one.runs() && one.pid() != pid).then_some(())
    });
    cluster[0].ok(&["secret", "rotate", "db"]);
    cluster.named("n3").die();
    let removed = cluster[0].run(&["node", "remove", "n3", "-y"]);
    assert!(removed.stderr.contains("could read these secrets: `db`"), "{}", removed.stderr);

    let forms = forms();
    if let Some(capture) = capture {
        eventually("the packets to have been looked at", || {
            capture::send(&sent).unwrap();
            capture.found().last().copied()?.then_some(())
        });
        assert_eq!(capture.found().iter().filter(|found| **found).count(), 1, "the secret was sent in clear");
    }
    assert_eq!(found_in(cluster.dir(), &forms), [""; 0]);
    let own: Vec<i32> =
        [&cluster[0], &cluster[1]].iter().flat_map(|node| [Some(node.pid()), node.keeper_pid()]).flatten().collect();
    assert!(own.len() == 4 && !is_shown(&own, &forms));
    let listed = cluster[0].json(&["secret", "list"]);
    assert_eq!((&listed[0]["used_by"], &listed[0]["version"]), (&json!(["web"]), &json!(1)));
}

#[test]
fn a_secret_file_is_in_memory_and_private_to_its_owner() {
    if !is_root() {
        return skip("a_secret_file_is_in_memory_and_private_to_its_owner", "only root may mount");
    }
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let pem = "-----BEGIN KEY-----\nMIIEvQIBADANBgkq\n-----END KEY-----\n";
    node.feed(&["secret", "set", "tls", "--for", "web"], pem).done();
    let script = "#!/bin/sh\nwc -l <tls/key.pem\nstat -c '%a %U %s' tls/key.pem\nstat -f -c %T tls/key.pem\n\
                  echo x 2>/dev/null >tls/key.pem || echo closed\nls -A .. | wc -l\ncat tls/key.pem\nexec sleep 600\n";
    let script = cluster.file("web.sh", script);
    let spec = |name: &str| {
        let mount = "mounts: [{path: tls/key.pem, source: {secret: tls}}]";
        cluster.file("web.yaml", format!("name: {name}\ntag: v1\nuser: nobody\n{mount}\n"))
    };
    node.run(&["deploy", "--config", &spec("api"), &script])
        .refused(1, &["the secret `tls` is restricted to other services than `api`"]);
    node.ok(&["deploy", "--config", &spec("web"), &script, "--wait"]);
    for wanted in ["3", "400 nobody 55", "ramfs", "closed", "[secret tls]"] {
        says(node, "web", wanted);
    }
    // The mount point on disk is empty.
    let place = node.layout.instances().join("web-0/tls/key.pem");
    assert_eq!(fs::metadata(&place).unwrap().len(), 0);
    assert!(found_in(cluster.dir(), &[b"MIIEvQIBADANBgkq".to_vec()]).is_empty());

    node.run(&["secret", "delete", "tls", "-y"]).refused(1, &["`web`", "--force"]);
    node.ok(&["secret", "delete", "tls", "-y", "--force"]);
    node.ok(&["service", "restart", "web"]);
    eventually("the reason to be reported", || {
        node.run(&["why", "web"]).stdout.contains("no secret `tls`").then_some(())
    });
    node.feed(&["secret", "set", "tls"], pem).done();
    node.running("web", 1);
}

#[test]
fn ordinary_mistakes_with_secrets_are_explained() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.feed(&["secret", "set", "db"], "").refused(1, &["the value of `db` is empty"]);
    node.feed(&["secret", "set", "a/b"], "x").refused(1, &["`a/b` contains `/`"]);
    node.feed(&["secret", "set", "db"], &"x".repeat(200_000)).refused(1, &["longer than 128"]);
    node.run(&["secret", "set", "db", "--from-file", "/no/such"]).refused(1, &["`/no/such`"]);
    node.run(&["secret", "set", "db", "--nodes", "n9"]).refused(1, &["empty"]);
    node.feed(&["secret", "set", "db", "--nodes", "n9"], "x").refused(1, &["n9"]);
    // The command line syntax of the earlier narun.
    let old = node.run(&["secret", "set", "-nats", "nats://h:1", "-master-key", "x", "db", "hunter22", "-desc", "old"]);
    assert!(
        old.stderr.contains("warning: a value on the command line") && old.stderr.contains("`--master-key` is ignored"),
        "{}",
        old.stderr
    );
    assert_eq!(node.json(&["secret", "list"])[0]["description"], "old");
    let script = cluster.script("web", "exec sleep 600");
    let spec = cluster.file("web.yaml", "name: web\ntag: v1\nenv: [{name: PW, valueFromSecret: other}]\n");
    node.run(&["deploy", "--config", &spec, &script])
        .refused(1, &["there is no secret `other`", "narun secret set 'other'"]);
    node.run(&["secret", "rotate", "other"]).refused(1, &["no secret `other`"]);
    assert_eq!(node.run(&["secret", "delete", "other", "-y"]).done(), "");
}
