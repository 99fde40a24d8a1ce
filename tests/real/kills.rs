//! Kills a node at random times while its instances run, crash and are redeployed. The instances write their own
//! stamps, bypassing narun, which show that no instance was started, stopped or forgotten without a reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use crate::cluster::{Cluster, Instance, Node, eventually, narun_at, text};
use crate::host::lives;

/// Number of times the node is killed. `NARUN_KILLS` overrides it.
const KILLS: u32 = 30;

/// Maximum time before the next kill, measured from the node's start or from when it became ready.
const LIFE_MAX_MS: u64 = 700;

/// Number of instances of each kind, 100 in total.
const STEADY: usize = 60;
const CRASHING: usize = 20;
const REDEPLOYED: usize = 20;

/// Appends stamps to a per-instance file: `start RUN TAG PID`, `line RUN N` after printing N, and `exit RUN CODE` just
/// before exiting. A crashing instance exits after a few seconds, depending on its index, until the file `calm` exists.
/// It crashes fewer times than its restart budget allows.
const PROGRAM: &str = r#"
    mine="STAMPS/$NARUN_INSTANCE_ID"
    echo "start $NARUN_RUN_ID $TAG $$" >> "$mine"
    n=0
    while :; do
        n=$((n + 1))
        echo "$n"
        echo "line $NARUN_RUN_ID $n" >> "$mine"
        if [ "$KIND" = crashing ] && [ $n -ge $((2 + NARUN_REPLICA_INDEX % 5)) ] && [ ! -e STAMPS/calm ]; then
            echo "exit $NARUN_RUN_ID $((1 + n))" >> "$mine"
            exit $((1 + n))
        fi
        sleep 1
    done
"#;

/// The stamps that one instance wrote.
#[derive(Debug, Default)]
struct Stamps {
    /// Run ID, tag and PID of each start, in order.
    starts: Vec<(String, u64, i32)>,
    /// Run ID and exit code of each voluntary exit, in order.
    exits: Vec<(String, u64)>,
    /// Lower bound on the number of lines that each run printed.
    lines: BTreeMap<String, u64>,
}

impl Stamps {
    fn read(folder: &Path, instance: &str) -> Self {
        let mut stamps = Self::default();
        for line in fs::read_to_string(folder.join(instance)).unwrap_or_default().lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let number = |at: usize| words.get(at).and_then(|word| word.parse::<u64>().ok());
            match (words[0], number(2)) {
                ("start", Some(tag)) => {
                    let pid = i32::try_from(number(3).unwrap_or_default()).unwrap_or_default();
                    stamps.starts.push((words[1].to_owned(), tag, pid));
                }
                ("exit", Some(code)) => stamps.exits.push((words[1].to_owned(), code)),
                ("line", Some(n)) => drop(stamps.lines.insert(words[1].to_owned(), n)),
                // The line was truncated when its writer exited.
                _ => {}
            }
        }
        stamps
    }
}

/// Returns the arguments that deploy one of the three services.
fn words<'a>(service: &'a str, replicas: &'a str, env: &'a [String; 2], program: &'a str) -> Vec<&'a str> {
    let [kind, tag] = env;
    vec!["deploy", "--name", service, "--tag", "v1", "--replicas", replicas, "--env", kind, "--env", tag, program]
}

fn env(kind: &str, tag: u64) -> [String; 2] {
    [format!("KIND={kind}"), format!("TAG={tag}")]
}

/// Redeploys one service repeatedly with increasing tags, and returns the first unused tag.
fn redeploy(data_dir: &Path, program: &str, over: &AtomicBool) -> u64 {
    let mut tag = 1;
    while !over.load(Ordering::Relaxed) {
        let env = env("redeployed", tag);
        tag += 1;
        if narun_at(data_dir, &words("redeployed", &REDEPLOYED.to_string(), &env, program)).code == 0 {
            // Let the update make progress: it replaces one index per second.
            std::thread::sleep(Duration::from_secs(3));
        }
    }
    tag
}

/// Stops the deploying thread, even if the test panics.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_node_killed_at_random_moments_disturbs_and_forgets_nothing() {
    let kills = std::env::var("NARUN_KILLS").ok().map_or(KILLS, |kills| kills.parse().expect("a number of kills"));
    let mut cluster = Cluster::start_with(1, &["--http", "off"]);
    let stamps = cluster.dir().join("stamps");
    fs::create_dir(&stamps).unwrap();
    let program = cluster.script("stamps", &PROGRAM.replace("STAMPS", stamps.to_str().unwrap()));
    for (kind, count) in [("steady", STEADY), ("crashing", CRASHING), ("redeployed", REDEPLOYED)] {
        cluster[0].ok(&words(kind, &count.to_string(), &env(kind, 0), &program));
    }
    cluster[0].running("steady", STEADY);
    let begun = Instant::now();
    let mut random = ChaCha8Rng::seed_from_u64(u64::from(kills));
    let over = AtomicBool::new(false);
    let data_dir = cluster[0].data_dir().to_owned();
    let tag = std::thread::scope(|scope| {
        let deploys = scope.spawn(|| redeploy(&data_dir, &program, &over));
        let over = Over(&over);
        let killed = &mut cluster[0];
        for kill in 0..kills {
            // On every other round, wait until the node is ready, however long that takes on a busy machine.
            if kill % 2 == 0 {
                killed.serves();
            }
            std::thread::sleep(Duration::from_millis(random.random_range(0..LIFE_MAX_MS)));
            assert!(killed.is_up(), "the node exited unexpectedly: {}", killed.log());
            killed.crash();
            killed.spawn(&["start"]);
            // Stop the crashes before the restart budget runs out.
            if kill == kills.min(KILLS) * 3 / 4 {
                fs::write(stamps.join("calm"), "").unwrap();
            }
        }
        killed.serves();
        drop(over);
        deploys.join().expect("it did not panic")
    });
    eprintln!("{kills} kills in {:.1} s; {tag} deploys", begun.elapsed().as_secs_f64());

    // A deploy whose response was lost may still have been accepted, so finish with an unused tag.
    let node = &cluster[0];
    node.ok(&words("redeployed", &REDEPLOYED.to_string(), &env("redeployed", tag), &program));
    let all: Vec<Instance> = ["steady", "crashing", "redeployed"]
        .into_iter()
        .zip([STEADY, CRASHING, REDEPLOYED])
        .flat_map(|(service, count)| node.running(service, count))
        .collect();
    let (mut exits, mut replaced) = (0, 0);
    for one in &all {
        // An instance is reported as running before its script has written the first stamp.
        let said = eventually(&format!("the start stamp of {}", one.name), || {
            let said = Stamps::read(&stamps, &one.name);
            said.starts.iter().any(|(run, ..)| *run == one.run).then_some(said)
        });
        let told = format!("{one:#?}\n{said:#?}");
        match one.name.split('-').next() {
            Some("steady") => {
                assert_eq!((said.starts.len(), one.restarts), (1, 0), "unexpected start: {told}");
            }
            Some("crashing") => {
                assert_eq!(said.starts.len(), said.exits.len() + 1, "unexpected start: {told}");
                assert_eq!(one.restarts, said.exits.len() as u64, "each exit is counted: {told}");
                let last = said.exits.last().map(|(_, code)| *code);
                assert_eq!(one.exit["code"].as_u64(), last, "the last exit code: {told}");
                exits += said.exits.len();
            }
            _ => {
                let tags: Vec<u64> = said.starts.iter().map(|(_, tag, _)| *tag).collect();
                assert!(tags.is_sorted_by(|one, next| one < next), "started twice at one revision: {told}");
                assert_eq!(tags.last(), Some(&tag), "{told}");
                replaced += tags.len() - 1;
            }
        }
        assert_eq!(said.starts.last().map(|(_, _, pid)| *pid), one.pid, "{told}");
    }
    eprintln!("{exits} exits, {replaced} replacements");
    assert!(exits > 0 && replaced > 0, "nothing happened");
    let alive: BTreeSet<i32> = all.iter().map(Instance::pid).collect();
    let started = all.iter().flat_map(|one| Stamps::read(&stamps, &one.name).starts);
    let orphans: Vec<i32> = started.map(|(_, _, pid)| pid).filter(|pid| lives(*pid) && !alive.contains(pid)).collect();
    assert_eq!(orphans, [0; 0], "left behind");
    for service in ["steady", "crashing", "redeployed"] {
        no_line_is_lost(node, service, &stamps);
    }
}

#[test]
fn a_launch_in_progress_survives_a_node_crash() {
    let mut cluster = Cluster::start_with(1, &["--http", "off"]);
    let (stamps, gate) = (cluster.dir().join("stamps"), cluster.dir().join("gate"));
    // `preStart` keeps the launch in progress until the gate file exists.
    let spec = format!(
        "name: app\ntag: v1\nports: [{{name: http}}]\n\
         preStart: [sh, -c, 'echo $NARUN_RUN_ID >> {}; until [ -e {} ]; do sleep 0.02; done']\n",
        stamps.display(),
        gate.display()
    );
    cluster[0].ok(&["deploy", "--config", &cluster.file("app.yaml", spec), &cluster.sleeper()]);
    let launches = || fs::read_to_string(&stamps).unwrap_or_default();
    let first = eventually("`preStart` to run", || launches().strip_suffix('\n').map(str::to_owned));

    cluster[0].crash();
    cluster[0].start();
    let node = &cluster[0];
    eventually("the instance to be starting", || {
        node.instances("app").iter().any(|one| one.state == "starting").then_some(())
    });
    fs::write(&gate, "").unwrap();

    let instance = node.running("app", 1).remove(0);
    assert_eq!(launches(), format!("{first}\n"), "the instance was launched again");
    assert_eq!((instance.run, instance.restarts), (first, 0));
    let info = node.json(&["service", "info", "app"]);
    assert!(info["instances"][0]["ports"]["http"].is_u64(), "{info}");
}

/// Asserts that the log has every line of each run exactly once and in order.
fn no_line_is_lost(node: &Node, service: &str, folder: &Path) {
    // Every line stamped so far must reach the log, because the keeper reads output as soon as it can.
    let said = |instance: &Instance| Stamps::read(folder, &instance.name).lines;
    let said: BTreeMap<String, u64> = node.instances(service).iter().flat_map(said).collect();
    eventually(&format!("every line of {service}"), || {
        let mut kept: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for line in node.ok(&["logs", "--raw", "--app", service]).lines() {
            let line: Value = serde_json::from_str(line).expect("JSON on each line");
            let n = text(&line["message"]).parse().unwrap_or_else(|_| panic!("unexpected line: {line}"));
            kept.entry(text(&line["run_id"])).or_default().push(n);
        }
        for (run, lines) in &kept {
            let expected: Vec<u64> = (1..=lines.len() as u64).collect();
            assert_eq!(*lines, expected, "lines of run {run} of {service} are missing, double or out of order");
        }
        said.iter().all(|(run, n)| kept.get(run).is_some_and(|lines| lines.len() as u64 >= *n)).then_some(())
    });
}
