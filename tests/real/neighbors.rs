//! A cluster that is too large for a full mesh.

use std::collections::BTreeSet;

use narun_gossip::neighbors::FULL_MESH_MAX;

use crate::cluster::{Cluster, eventually};

#[test]
fn a_node_that_keeps_only_its_neighbors_uses_all_members_and_learns_of_every_failure() {
    let count = FULL_MESH_MAX + 2;
    let mut cluster = Cluster::empty();
    cluster.admit(cluster.host("n10"));
    let ticket = cluster[0].ok(&["ticket", "create", "--uses", &count.to_string()]);
    for number in 1..count {
        let mut node = cluster.host(&format!("n{}", 10 + number));
        node.join(ticket.trim());
        cluster.nodes.push(node);
    }
    cluster.settled();

    // The last node has never been part of a full mesh. It logs the connections that it keeps.
    let last = &cluster[count - 1];
    let log = last.log();
    let connected = log.lines().filter(|line| line.contains(" connected"));
    let kept: BTreeSet<_> = connected.filter_map(|line| line.split_whitespace().last()).collect();
    assert!((1..count - 1).contains(&kept.len()), "{log}");

    let program = cluster.script("talks", "echo hello; exec sleep 600");
    last.ok(&["deploy", "--name", "talks", "--tag", "v1", "--node", "all", "--acks", &count.to_string(), &program]);
    last.running("talks", count);
    eventually("the output of all nodes", || (last.messages(&["talks"]).len() == count).then_some(()));
    let status = last.json(&["status"]).to_string();
    assert!(!status.contains("not-connected") && !status.contains("cannot-connect"), "{status}");

    cluster[8].crash();
    for node in cluster.nodes.iter().filter(|node| node.name != "n18") {
        eventually("n18 to be down", || node.members().contains(&("n18".to_owned(), "down".to_owned())).then_some(()));
    }
    cluster[8].start();
    cluster.settled();
}
