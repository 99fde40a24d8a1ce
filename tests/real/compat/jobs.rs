//! What jobs have for the users of other tools: checkouts, nodes for queues, chosen IDs and a limit on restarts.

use super::{is_ready, path, repository};
use crate::cluster::{Cluster, eventually, text};
use crate::rights::words;
use crate::sandbox::landlock_abi;

#[test]
fn a_job_runs_in_its_checkout() {
    if !is_ready("checkouts", &["git"]) {
        return;
    }
    let (cluster, repository) = (Cluster::start(1), repository("root"));
    let (node, url) = (&cluster[0], path(repository.path()));
    let run = |rest: &[&str]| node.run(&[&["job", "run", "--checkout", url], rest].concat());
    assert_eq!(run(&["--", "./sub/say", "${{ a }}"]).done(), "first ${{ a }}\n");
    assert_eq!(run(&["--ref", "dev", "--", "sh", "sub/say"]).done(), "second\n");
    let script = cluster.file("uploaded", "./sub/say \"$1\"; test \"$NARUN_COMMIT\" = \"$(git rev-parse HEAD)\"");
    assert_eq!(run(&["--script", &script, "--", "x"]).done(), "first x\n");
    assert_eq!(run(&["--script", &cluster.script("direct", "./sub/say")]).done(), "first\n");
    if landlock_abi().is_some() {
        let sandbox =
            format!("{{mode: landlock, enforce: best-effort, landlock: {{paths: [{{path: {url}, modes: r}}]}}}}");
        let config = cluster.file("job.yaml", sandbox);
        assert_eq!(run(&["--config", &config, "--script", &cluster.script("inside", "sh sub/say")]).done(), "first\n");
    }
    // The program is the job's process: its signals are not blocked, and its terminal is its own.
    assert_eq!(run(&["--", "sh", "-c", "kill $$; sleep 600"]).code, 143);
    assert!(run(&["--tty", "--", "sh", "-c", "stty size </dev/tty"]).done().contains("24 80"));
    let failed = run(&["--ref", "missing", "--", "true"]);
    assert!(failed.code != 0 && failed.stderr.contains("missing"), "{failed:?}");
    let newest = text(&node.json(&["job", "list"])[0]["job_id"]);
    assert_eq!(node.json(&["job", "info", &newest])["checkout"], format!("{url} at missing"));
}

#[test]
fn a_limited_node_runs_only_its_queues() {
    let cluster = Cluster::start(2);
    let node = &cluster[0];
    node.ok(&words("queue limit n1 mail"));
    node.ok(&words("queue limit n2 builds"));
    let waiting = eventually("both nodes to report their queues", || {
        let id = node.ok(&words("job submit -- /bin/true")).trim().to_owned();
        let why = node.json(&["job", "info", &id])["waits_for"].to_string();
        why.contains("queue: default").then_some(id)
    });
    for (queue, name) in [("builds", "n2"), ("mail", "n1"), ("builds", "n2")] {
        assert_eq!(node.ok(&["job", "run", "--queue", queue, "--", "printenv", "NARUN_NODE_ID"]).trim(), name);
    }
    assert_eq!(node.json(&["job", "info", &waiting])["state"], "queued");
    node.ok(&words("queue limit n2 --all"));
    node.ok(&["job", "attach", &waiting]);
}

#[test]
fn created_jobs_have_their_id_their_hint_and_their_retries() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let id = node.ok(&words("job create one-time -i hello -- /bin/echo hi"));
    assert_eq!(node.ok(&words("job logs hello -f")), "hi\n");
    assert_eq!(node.json(&words("job info hello"))["job_id"], id.trim());
    node.run(&words("job info other")).refused(1, &["no job `other`"]);

    let said = node.ok(&words("job create periodic -r 60 -i tick -- /bin/echo hi"));
    let hint = said.split('`').find_map(|quoted| quoted.strip_prefix("narun ")).unwrap();
    node.ok(&words(hint));

    node.ok(&words("job create continuous -m 1 -i bad -- /bin/false"));
    let instance = || node.json(&words("service info bad"))["instances"][0].clone();
    eventually("the service to be given up", || (instance()["state"] == "finished").then_some(()));
    assert_eq!(instance()["restarts"], 1);
    eventually("the problem", || node.run(&["status"]).stdout.contains("bad-0").then_some(()));
}
