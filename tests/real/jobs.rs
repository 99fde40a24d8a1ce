//! Jobs: a job submitted on any node runs once, and every node knows its result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, narun_at, text};

/// Waits until the job is in `state`, and returns the job.
fn job_is(node: &Node, id: &str, state: &str) -> Value {
    eventually(&format!("the job to be {state}"), || {
        let job = node.json(&["job", "info", id]);
        (job["state"] == state).then_some(job)
    })
}

fn submitted(node: &Node, words: &[&str]) -> String {
    node.ok(&[&["job", "submit"], words].concat()).trim().to_owned()
}

#[test]
fn a_job_hands_on_its_output_and_its_exit_code() {
    let cluster = Cluster::start(3);
    let [first, second] = [&cluster[0], &cluster[1]];
    let done = first.run(&["job", "run", "--", "/bin/sh", "-c", "echo out; echo err >&2; exit 7"]);
    assert_eq!((done.code, done.stdout.as_str(), done.stderr.as_str()), (7, "out\n", "err\n"));
    for (signal, code) in [("TERM", 143), ("KILL", 137), ("SEGV", 139)] {
        let ended = second.run(&["job", "run", "--", "/bin/sh", "-c", &format!("kill -{signal} $$")]);
        assert_eq!(ended.code, code, "{}", ended.stderr);
    }
    let late = first.run(&["job", "run", "--timeout-seconds", "1", "--", "/bin/sleep", "60"]);
    assert_eq!(late.code, 124, "{}", late.stderr);

    // A file is uploaded, and a script can be piped in. Neither leaves files behind.
    let script = cluster.file("up.sh", "#!/bin/sh\necho \"$@\" >kept; cat kept\n");
    let folder = std::path::Path::new(&script).parent().unwrap().to_owned();
    let mut uploads = second.command(&["job", "run", "--node", "n3", "./up.sh", "--flag", "x y"]);
    let done = uploads.current_dir(folder).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&done.stdout), "--flag x y\n", "{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(first.feed(&["job", "run", "--script", "-", "a"], "echo got $1").done(), "got a\n");
    // Without root, only a node that has run a job has this directory.
    assert!(cluster[2].layout.instances().exists());
    let parents = || cluster.nodes.iter().map(|node| node.layout.instances()).filter(|parent| parent.exists());
    let left = || parents().flat_map(|parent| std::fs::read_dir(parent).unwrap()).count();
    eventually("the working directories to be removed", || (left() == 0).then_some(()));
    assert!(first.run(&["job", "run", "--", "nosuchprogram"]).stderr.contains("program `nosuchprogram` was not found"));
}

#[test]
fn jobs_are_retried_cancelled_and_deleted_from_any_node() {
    let cluster = Cluster::start(3);
    let [first, second, third] = [&cluster[0], &cluster[1], &cluster[2]];
    let retried =
        ["job", "run", "--retries", "2", "--", "/bin/sh", "-c", "echo $NARUN_JOB_ATTEMPT; test $NARUN_JOB_ATTEMPT = 2"];
    assert_eq!(first.ok(&retried), "1\n2\n");

    let sleeps = submitted(first, &["--owner", "me", "--metadata", "build=7", "--", "/bin/sleep", "600"]);
    job_is(second, &sleeps, "running");
    second.run(&["job", "delete", &sleeps]).refused(1, &["is running", "narun job cancel"]);
    third.ok(&["job", "cancel", &sleeps]);
    let ended = job_is(first, &sleeps[..8], "cancelled");
    assert_eq!(
        (&ended["signal"], &ended["owner"], &ended["metadata"]),
        (&json!(15), &json!("me"), &json!({ "build": "7" }))
    );
    let again = second.ok(&["job", "retry", &sleeps]).trim().to_owned();
    assert_eq!(job_is(first, &again, "running")["retry_of"], json!(sleeps));
    first.ok(&["job", "cancel", &again]);

    // A paused queue keeps its jobs.
    first.ok(&["queue", "pause", "builds"]);
    let [low, high] = ["1", "9"].map(|priority| {
        submitted(second, &["--queue", "builds", "--priority", priority, "--node", "n2", "--", "/bin/true"])
    });
    assert_eq!(second.json(&["job", "info", &low])["state"], "queued");
    third.ok(&["queue", "resume", "builds"]);
    [low, high].iter().for_each(|id| drop(job_is(third, id, "succeeded")));

    // One request ID creates one job, whichever nodes receive it.
    let twice = [first, second].map(|node| submitted(node, &["--request-id", "import-1", "--", "/bin/true"]));
    assert_eq!(twice[0], twice[1]);
    job_is(first, &twice[0], "succeeded");
    second.ok(&["job", "delete", &twice[0]]);
    first.run(&["job", "info", &twice[0]]).refused(1, &["no job"]);
}

#[test]
fn a_lost_node_loses_its_jobs_or_gives_them_back() {
    let mut cluster = Cluster::start(3);
    let on_third = ["--label", "zone=c"];
    cluster[0].ok(&["node", "label", "n3", "zone=c"]);
    let alone = submitted(&cluster[0], &[&on_third[..], &["--", "/bin/sleep", "600"]].concat());
    let again =
        submitted(&cluster[0], &[&on_third[..], &["--on-node-loss", "rerun", "--", "/bin/sleep", "600"]].concat());
    for id in [&alone, &again] {
        assert_eq!(job_is(&cluster[0], id, "running")["node"], "n3");
    }
    // A crash of only the node process loses no job.
    cluster.named("n3").crash();
    cluster.named("n3").start();
    for id in [&alone, &again] {
        assert_eq!(job_is(&cluster[0], id, "running")["attempt"], 1);
    }
    cluster[0].ok(&["node", "label", "n2", "zone=c"]);
    cluster.named("n3").die();
    job_is(&cluster[0], &alone, "lost");
    let moved = eventually("the other job to run elsewhere", || {
        let job = cluster[1].json(&["job", "info", &again]);
        (job["node"] == "n2").then_some(job)
    });
    assert_eq!(moved["attempt"], 2);
    cluster[0].ok(&["job", "cancel", &again]);
    job_is(&cluster[1], &again, "cancelled");
}

#[test]
fn every_exit_code_and_signal_is_reported() {
    let cluster = Cluster::start(2);
    // The signals whose default action terminates a process.
    let fatal = (1..=64).filter(|signal| !matches!(signal, 17..=23 | 28 | 32 | 33));
    let ends = (0..=255).map(|code| (format!("exit {code}"), Some(code), None));
    let ends = ends.chain(fatal.map(|signal| (format!("ulimit -c 0; kill -{signal} $$"), None, Some(signal))));
    let jobs: Vec<_> = ends
        .enumerate()
        .map(|(at, (script, code, signal))| {
            let id = submitted(&cluster[at % 2], &["--", "/bin/sh", "-c", &script]);
            (id, json!([code, signal]), script)
        })
        .collect();
    for (id, told, script) in jobs {
        let job = eventually("the job to end", || {
            let job = cluster[0].json(&["job", "info", &id]);
            (!job["ended_at"].is_null()).then_some(job)
        });
        assert_eq!(json!([job["exit_code"], job["signal"]]), told, "{script}");
        assert_eq!(job["state"], if script == "exit 0" { "succeeded" } else { "failed" }, "{script}");
    }
}

/// Number of jobs submitted while nodes are killed. `NARUN_JOBS` overrides it.
const JOBS: usize = 300;

/// Interval between kills, in milliseconds.
const KILL_EVERY_MS: std::ops::Range<u64> = 200..2_000;

#[test]
fn jobs_run_once_while_nodes_are_killed() {
    let jobs = std::env::var("NARUN_JOBS").ok().map_or(JOBS, |jobs| jobs.parse().expect("a number of jobs"));
    let mut cluster = Cluster::start(3);
    let stamps = cluster.dir().join("stamps");
    let script = format!(
        "echo $NARUN_RUN_ID begins >>{0}; sleep 0.$(($$ % 10)); echo $NARUN_RUN_ID ends >>{0}",
        stamps.display()
    );
    let folders: Vec<_> = cluster.nodes.iter().map(|node| node.data_dir().to_owned()).collect();
    let is_over = AtomicBool::new(false);
    let ids = std::thread::scope(|scope| {
        let (script, folders, is_over) = (&script, &folders, &is_over);
        let submits = scope.spawn(move || {
            let _over = Over(is_over);
            let submit = |number: usize| {
                // The request ID makes this the same job on every node.
                eventually("a node that takes the job", || {
                    folders.iter().cycle().skip(number).take(folders.len()).find_map(|folder| {
                        let request = format!("job-{number}");
                        let words = ["job", "submit", "--request-id", &request, "--", "/bin/sh", "-c", script];
                        let answer = narun_at(folder, &words);
                        (answer.code == 0).then(|| answer.stdout.trim().to_owned())
                    })
                })
            };
            (0..jobs).map(submit).collect::<Vec<_>>()
        });
        let mut random = ChaCha8Rng::seed_from_u64(jobs as u64);
        while !is_over.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(random.random_range(KILL_EVERY_MS)));
            let killed = &mut cluster.nodes[random.random_range(0..3)];
            // One time in four, the whole host dies with its running jobs.
            if random.random_range(0..4) == 0 {
                killed.die();
            } else {
                killed.crash();
            }
            killed.start();
        }
        submits.join().expect("all jobs were submitted")
    });

    let mut states = BTreeMap::<String, usize>::new();
    let told: Vec<(String, Value)> = ids
        .iter()
        .map(|id| {
            let job = eventually("the job to end", || {
                let job = cluster[0].json(&["job", "info", id]);
                (!job["ended_at"].is_null()).then_some(job)
            });
            *states.entry(text(&job["state"])).or_default() += 1;
            (id.clone(), job)
        })
        .collect();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), jobs, "a request was taken for another");
    let stamps = std::fs::read_to_string(&stamps).unwrap();
    let count = |id: &str, word: &str| stamps.lines().filter(|line| *line == format!("{id} {word}")).count();
    for (id, job) in told {
        let (begun, ended) = (count(&id, "begins"), count(&id, "ends"));
        match job["state"].as_str() {
            Some("succeeded") => assert_eq!((begun, ended), (1, 1), "{job:#}"),
            // The host died, either before or after the program started.
            Some("lost") => assert!(begun <= 1, "it ran twice: {job:#}"),
            _ => panic!("no job fails or is forgotten: {states:?} {job:#}"),
        }
    }
    assert!(states["succeeded"] > jobs / 2, "{states:?}");
}

/// Stops the kill loop, even if a submission panics.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn the_whole_output_of_a_job_arrives_and_its_log_stays_bounded() {
    let cluster = Cluster::start(2);
    let megabytes = std::env::var("NARUN_JOB_OUTPUT_MB").unwrap_or_else(|_| "64".to_owned());
    let script = format!("yes 0123456789abcde | head -c {megabytes}M");
    let mut run = cluster[0].command(&["job", "run", "--node", "n2", "--", "/bin/sh", "-c", &script]);
    let done = run.output().unwrap();
    let told = String::from_utf8_lossy(&done.stderr);
    // A reader that is slower than the program misses the oldest output, and the command then fails.
    let is_whole = done.stdout.len() == megabytes.parse::<usize>().unwrap() << 20;
    assert_eq!(done.status.code(), Some(if is_whole { 0 } else { 125 }), "{told}");
    assert!(is_whole || told.contains("the log was full"), "{told}");
    assert!(done.stdout.ends_with(b"\n0123456789abcde\n"));
    let logs = cluster[1].layout.logs();
    let kept: u64 = walked(&logs).iter().map(|file| std::fs::metadata(file).map_or(0, |file| file.len())).sum();
    assert!(kept < 100 << 20, "{kept} bytes are kept");
}

/// Lists all files under a directory, recursively.
fn walked(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { walked(&path) } else { vec![path] }).collect()
}
