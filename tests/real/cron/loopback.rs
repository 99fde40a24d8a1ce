//! A schedule on three nodes that share the loopback interface, which needs no root.

use std::fs;

use chrono::DateTime;

use crate::cluster::{Cluster, eventually, text};

/// The runs to wait for before and after the failure.
const RUNS: usize = 3;

fn unix_time(time: &str) -> i64 {
    DateTime::parse_from_rfc3339(time).unwrap().timestamp()
}

#[test]
fn each_slot_runs_once_when_the_lease_holder_dies() {
    let mut cluster = Cluster::start(3);
    let record = cluster.file("runs", "");
    let program = cluster.script("tick", &format!("echo $NARUN_JOB_SCHEDULED_TIME $NARUN_NODE_ID >>{record}"));
    let spec =
        "name: tick\ntag: v1\ncronSchedule: '@every 1s'\nconcurrencyPolicy: allow\ncatchUp: all\nhistoryLimit: 100";
    cluster[0].ok(&["deploy", "--config", &cluster.file("tick.yaml", spec), &program]);
    let runs = || -> Vec<(i64, String)> {
        let lines = fs::read_to_string(&record).unwrap();
        lines
            .lines()
            .filter_map(|line| line.split_once(' '))
            .map(|(slot, node)| (unix_time(slot), node.into()))
            .collect()
    };
    let (_, holder) = eventually("the first runs", || runs().get(RUNS - 1).cloned());

    cluster.named(&holder).die();
    let before = runs().len();
    let (last, _) = eventually("runs on another node", || runs().get(before + RUNS).cloned());

    let survivor = cluster.nodes.iter().find(|node| node.name != holder).unwrap();
    for slot in runs()[0].0..=last {
        // A run that the holder had claimed when it died may or may not have started.
        let row = eventually(&format!("the outcome of slot {slot}"), || {
            let history = survivor.json(&["cron", "history", "tick"]);
            let row = history.as_array()?.iter().find(|row| unix_time(&text(&row["scheduled_at"])) == slot)?;
            (row["status"] == "success" || row["node"] == holder).then(|| row.clone())
        });
        let count = runs().iter().filter(|(ran, _)| *ran == slot).count();
        assert!(count == 1 || (count == 0 && row["status"] != "success"), "{count} runs of {row}");
    }
}
