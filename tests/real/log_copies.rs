//! Copies of logs on other nodes.

use std::fs;
use std::path::PathBuf;

use narun_exec::logs::LogReader;

use crate::cluster::{Cluster, Node, eventually, text};

/// The directories of a node's copies whose names start with `prefix`.
fn copies_on(node: &Node, prefix: &str) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let copies = entries(node.layout.log_copies()).flat_map(|source| entries(source.path()));
    copies.filter(|copy| copy.file_name().to_string_lossy().starts_with(prefix)).map(|copy| copy.path()).collect()
}

/// Waits until a node has copied a line.
fn has_copied(node: &Node, prefix: &str, line: &str) {
    eventually(&format!("`{line}` in a copy on {}", node.name), || {
        let lines = copies_on(node, prefix).into_iter().flat_map(|dir| LogReader::open(&dir).read_all().ok()).flatten();
        lines.into_iter().find(|found| found.bytes == line.as_bytes()).map(drop)
    });
}

fn deploy(cluster: &Cluster, name: &str, node: &str, more: &str, script: &str) {
    let spec = cluster.file("spec.yaml", format!("name: {name}\ntag: v1\nnodes: [{{name: {node}}}]\n{more}"));
    cluster[0].ok(&[
        "deploy",
        "--config",
        &spec,
        &cluster.script(name, &format!("{script}; exec sleep 600")),
        "--wait",
    ]);
}

fn is_down(seen_by: &Node, name: &str) {
    let down = (name.to_owned(), "down".to_owned());
    eventually(&format!("{name} to be down"), || seen_by.members().contains(&down).then_some(()));
}

fn submit(node: &Node, on: &str, script: &str) -> String {
    node.ok(&["job", "submit", "--node", on, "--", "/bin/sh", "-c", script]).trim().to_owned()
}

#[test]
fn output_outlives_its_node_and_the_nodes_that_copied_it() {
    let mut cluster = Cluster::start(3);
    deploy(&cluster, "talks", "n3", "", "seq 1 500");
    deploy(&cluster, "private", "n3", "logs: {copyMB: 0}", "echo private");
    let finished = submit(&cluster[0], "n3", "echo out; echo err >&2; echo finished");
    let unfinished = submit(&cluster[0], "n3", "echo started; sleep 600");
    let workflow = cluster.file("w.yaml", "name: w\nsteps: [{name: a, run: echo stepped, nodes: [{name: n3}]}]");
    cluster[0].ok(&["workflow", "deploy", "--config", &workflow]);
    let run = cluster[0].ok(&["workflow", "run", "w"]).trim().to_owned();
    eventually("the run to end", || {
        (cluster[0].json(&["workflow", "info", &run])["state"] == "succeeded").then_some(())
    });
    cluster[0].ok(&["job", "logs", "-f", &finished]);
    // Jobs are copied in the order of their IDs, so a later line proves that their exits have been copied too.
    has_copied(&cluster[1], "job-", "stepped");
    deploy(&cluster, "witness", "n3", "", "echo last");
    for line in [("talks", "500"), ("job-", "finished"), ("job-", "started"), ("witness", "last")] {
        has_copied(&cluster[1], line.0, line.1);
    }

    cluster[2].die();
    is_down(&cluster[0], "n3");

    let numbers: Vec<String> = (1..=500).map(|number| number.to_string()).collect();
    assert_eq!(cluster[0].messages(&["talks", "--stream", "stdout"]), numbers);
    assert_eq!(cluster[1].messages(&["talks", "--tail", "2", "--grep", "49"]), ["498", "499"]);
    let shown = cluster[0].run(&["logs", "talks", "--tail", "1"]);
    assert!(shown.stderr.contains("node `n3` is down: showing the copies of its logs; any lines after"), "{shown:?}");
    let private = cluster[0].run(&["logs", "private"]);
    assert!(
        private.code == 1 && private.stdout.is_empty() && private.stderr.contains("its lines are missing"),
        "{private:?}"
    );
    let job = eventually("a ledger", || Some(cluster[0].run(&["job", "logs", &finished])).filter(|job| job.code == 0));
    assert_eq!((job.stdout.as_str(), job.stderr.as_str()), ("out\nfinished\n", "err\n"));
    assert!(cluster[1].ok(&["workflow", "logs", &run]).contains("stepped"));
    let cut = cluster[0].run(&["job", "logs", &unfinished]);
    assert!(cut.code == 1 && cut.stdout == "started\n" && cut.stderr.contains("has not copied it"), "{cut:?}");

    cluster[0].ok(&["node", "remove", "n3", "-y", "--force"]);
    let ticket = cluster[0].ok(&["ticket", "create"]);
    let mut newcomer = cluster.host("n4");
    newcomer.join(ticket.trim());
    cluster[0].die();
    has_copied(&newcomer, "talks", "500");
    cluster[1].die();
    is_down(&newcomer, "n1");
    is_down(&newcomer, "n2");

    assert_eq!(newcomer.messages(&["talks", "--stream", "stdout"]), numbers);
    let shown = newcomer.run(&["logs", "--node", "n3", "--tail", "1", "--raw"]);
    assert!(shown.stderr.contains("node `n3` is no longer a member"), "{shown:?}");
    let first = serde_json::from_str::<serde_json::Value>(shown.stdout.lines().next().unwrap()).unwrap();
    assert_eq!(text(&first["node_id"]), "n3");
}

#[test]
fn copies_follow_their_budget_and_get_the_last_lines_of_a_node_that_stops() {
    let mut cluster = Cluster::start(2);
    deploy(&cluster, "noisy", "n2", "logs: {copyMB: 1}", "head -c 3000000 /dev/urandom | base64; echo end");
    deploy(&cluster, "shy", "n2", "", "echo hello");
    has_copied(&cluster[0], "shy", "hello");
    has_copied(&cluster[0], "noisy", "end");
    deploy(&cluster, "shy-and-deleted", "n2", "", "echo bye");
    has_copied(&cluster[0], "shy-and-deleted", "bye");
    cluster[0].ok(&["service", "delete", "shy-and-deleted", "-y"]);
    cluster[0].ok(&["settings", "set", "logs.copy-mb", "0"]);
    eventually("the copies to be removed", || copies_on(&cluster[0], "shy").is_empty().then_some(()));
    let secret = ["job", "run", "--node", "n2", "--config"];
    let unredacted = cluster.file("job.yaml", "name: shows\nshowSecrets: true\ncommand: /bin/echo\nargs: [raw]");
    assert_eq!(cluster[0].ok(&[&secret[..], &[&unredacted]].concat()), "raw\n");
    cluster[0].ok(&["job", "run", "--node", "n2", "--", "/bin/echo", "just in time"]);

    cluster[1].ok(&["stop"]);
    cluster[1].ends();

    has_copied(&cluster[0], "job-", "just in time");
    assert_eq!(copies_on(&cluster[0], "job-").len(), 1, "the unredacted log has no copy");
    let segments = fs::read_dir(&copies_on(&cluster[0], "noisy")[0]).unwrap();
    assert!(segments.map(|segment| segment.unwrap().metadata().unwrap().len()).sum::<u64>() <= 1 << 20);
    let shown = cluster[0].run(&["logs", "noisy", "--grep", "end"]);
    assert!(shown.stdout.ends_with("end\n") && shown.stderr.contains("lost to log rotation"), "{shown:?}");
}
