//! The usage of hosts.

use serde_json::json;

use crate::cluster::{Cluster, eventually};

#[test]
fn hosts_are_shown_with_their_usage_and_stay_listed_after_they_leave() {
    let mut cluster = Cluster::start_with(2, &["--http", "off"]);
    let hosts = eventually("both hosts to respond", || {
        let hosts = cluster[0].json(&["node", "top"]).as_array()?.clone();
        hosts.iter().all(|host| host["error"].is_null()).then_some(hosts)
    });
    let memory = &cluster[0].json(&["node", "info", "n2"])["capacity"]["memory_bytes"];
    let usage = &hosts[1]["usage"];
    assert_eq!((&hosts[1]["node"], &usage["memory_bytes"]), (&json!("n2"), memory));
    for (part, whole) in [("memory_used_bytes", "memory_bytes"), ("disk_used_bytes", "disk_bytes")] {
        assert!(usage[part].as_u64() > Some(0) && usage[part].as_u64() <= usage[whole].as_u64(), "{usage}");
    }
    assert!((0.0..=100.0).contains(&usage["cpu_percent"].as_f64().unwrap()), "{usage}");
    eventually("usage in the list", || (cluster[0].ok(&["node", "list"]).matches('%').count() == 6).then_some(()));

    cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", &cluster.sleeper(), "--wait"]);
    let info = cluster[0].json(&["service", "info", "web"]);
    assert!(info["usage"]["instances"][0]["memory_peak"].as_u64() > Some(0), "{info}");

    cluster[1].ok(&["leave", "--yes"]);
    let is_left = |line: &str| line.split_whitespace().take(2).eq(["n2", "left"]);
    eventually("n2 to have left", || cluster[0].ok(&["node", "list"]).lines().any(is_left).then_some(()));
    assert_eq!(cluster[0].members().len(), 1);
    assert_eq!(cluster[0].json(&["node", "list", "--all"])[1]["status"], "left");
    cluster[0].run(&["node", "info", "n2"]).refused(1, &["left the cluster"]);
    cluster[0].run(&["why", "n2"]).refused(1, &["left the cluster"]);
    cluster[1].ends();
}
