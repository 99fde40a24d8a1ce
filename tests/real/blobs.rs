//! Binaries: where they are stored, and how they reach the nodes that run them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::runtime::Runtime;

use narun_blobs::manifest::Manifest;
use narun_client::Client;

use crate::cluster::{Cluster, Node, WAIT_MAX, eventually, text};

pub(crate) const MIB: usize = 1 << 20;

/// Returns a long-running script, padded to `len` with bytes that depend on `seed` and are never executed.
pub(crate) fn program_of(len: usize, seed: u8) -> Vec<u8> {
    let (head, mut content) = (b"#!/bin/sh\nexec sleep 600\n", vec![0; len]);
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut content);
    content[..head.len()].copy_from_slice(head);
    content
}

/// Returns a value from the node's own row in `narun image usage`.
pub(crate) fn usage(node: &Node, key: &str) -> usize {
    let rows = node.json(&["image", "usage"]);
    rows.as_array().unwrap().iter().find(|row| row["node"] == node.name).unwrap()[key].as_u64().unwrap() as usize
}

/// Waits until a node has received the start of a blob. The whole transfer can be shorter than the poll interval of
/// `eventually`.
pub(crate) fn receives_some(node: &Node) {
    let (blobs, began) = (node.layout.blobs(), Instant::now());
    while size_of(&blobs) < 2 * MIB as u64 {
        assert!(began.elapsed() < WAIT_MAX, "nothing arrives at {}", node.name);
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The image of a service, as a node lists it.
fn image(node: &Node, service: &str) -> Option<Value> {
    let images = node.json(&["list-images"]);
    let used = |image: &&Value| image["used_by"].as_array().unwrap().iter().any(|by| by == service);
    images.as_array().unwrap().iter().find(used).cloned()
}

/// Returns the nodes that store the service's image.
fn holders(node: &Node, service: &str) -> Vec<String> {
    let image = image(node, service);
    image.map(|image| image["nodes"].as_array().unwrap().iter().map(text).collect()).unwrap_or_default()
}

#[test]
fn binaries_are_kept_on_three_nodes_and_run_on_all() {
    let mut cluster = Cluster::start(5);
    let content = format!("#!/bin/sh\n# {}\nexec sleep 600\n", "x".repeat(300_000));
    let program = cluster.file("tool", &content);
    cluster[0].ok(&["deploy", "--name", "kept", "--tag", "v7", "--node", "n1", &program, "--wait"]);
    for node in &cluster.nodes {
        // The node that runs the binary may have a copy in addition to the three chosen replicas.
        let kept = || holders(node, "kept").len();
        eventually("three copies, as reported by each node", || (3..=4).contains(&kept()).then_some(()));
    }
    let image = image(&cluster[3], "kept").unwrap();
    assert_eq!((text(&image["object_name"]).contains("kept"), &image["tag"]), (true, &"v7".into()), "{image}");
    assert_eq!(image["size"], content.len());
    assert_eq!(image["digest"], format!("blake3:{}", blake3::hash(content.as_bytes()).to_hex()));
    let table = cluster[0].ok(&["list-images"]);
    let header = "OBJECT_NAME SIZE MODIFIED TAG OS ARCH DIGEST NODES USED_BY";
    assert_eq!(table.lines().next().unwrap().split_whitespace().collect::<Vec<_>>().join(" "), header);

    // A node without a copy can run the binary, whichever node accepts the deploy.
    let holding = holders(&cluster[0], "kept");
    let is_without = |name: &&str| !holding.iter().any(|held| held == name);
    let without = ["n1", "n2", "n3", "n4", "n5"].into_iter().find(is_without).expect("a node without a copy");
    cluster[0].ok(&["deploy", "--name", "there", "--tag", "v7", "--node", without, &program, "--wait"]);
    assert_eq!(cluster[0].running("there", 1)[0].node, without);

    // A node that joins later fetches the binary from any holder, although the node that accepted the deploy is down.
    cluster.add();
    cluster.settled();
    cluster[0].crash();
    cluster[1].ok(&["deploy", "--name", "late", "--tag", "v7", "--node", "n6", &program, "--wait"]);
    let instance = cluster[1].running("late", 1).remove(0);
    let executable = fs::read(format!("/proc/{}/cmdline", instance.pid())).unwrap();
    assert!(String::from_utf8_lossy(&executable).contains("sleep"), "it runs what it should");
    let folder = cluster.named("n6").layout.executables();
    let files: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files.len(), 1);
    assert_eq!(fs::read(&files[0]).unwrap(), content.as_bytes());
}

#[test]
fn a_transfer_continues_elsewhere_when_its_source_dies() {
    // The limit makes the transfer slow enough to interrupt.
    let mut cluster = Cluster::start_with(3, &["--upload-limit", "4MiB/s"]);
    let (content, deployed) = (program_of(24 * MIB, 1), Instant::now());
    let program = cluster.file("large", &content);
    cluster[0].ok(&["deploy", "--name", "large", "--tag", "v1", "--node", "n1", &program, "--wait", "--timeout", "3m"]);
    assert_eq!(holders(&cluster[1], "large").len(), 3);
    assert!(deployed.elapsed() > Duration::from_millis(5_900), "faster than the limit allows");
    cluster.add();
    cluster.settled();
    // Deploy through the node that survives. The new node may already be fetching the blob as a replica before it
    // learns of this deploy.
    cluster[0].ok(&["deploy", "--name", "goes-on", "--tag", "v1", "--node", "n4", &program]);
    // Wait for a partial transfer.
    let blobs = cluster[3].layout.blobs();
    let came = || size_of(&blobs);
    eventually("the transfer to be under way", || (came() > 4 << 20).then_some(()));
    // Kill two of the three holders, so that the current source is probably one of them.
    cluster[1].die();
    cluster[2].die();
    eventually("it to run", || {
        cluster[0].instances("goes-on").into_iter().find(|instance| instance.runs() && instance.node == "n4")
    });
    let files: Vec<_> = fs::read_dir(cluster[3].layout.executables()).unwrap().map(|e| e.unwrap().path()).collect();
    assert_eq!(files.len(), 1);
    assert!(fs::read(&files[0]).unwrap() == content, "every byte is right");
}

#[test]
fn a_node_that_will_run_a_binary_begins_to_fetch_it_with_the_upload() {
    let cluster = Cluster::start(2);
    let content = program_of(4 * MIB, 1);
    let program = cluster.file("large", &content);
    let deploy = |option| cluster[0].ok(&["deploy", "--name", "web", "--tag", "v1", "--node", "n2", &program, option]);
    let (client, runtime) = (Client::new(cluster[0].data_dir().join("narun.sock"), WAIT_MAX), Runtime::new().unwrap());
    let parts = || fs::read_dir(cluster[1].layout.blobs().join("parts")).unwrap().count();
    // Repeated until n1 knows the version of n2.
    eventually("n2 to wait for the first piece", || {
        deploy("--dry-run");
        runtime.block_on(client.begin_upload(Manifest::of(&content[..]).unwrap().encode())).unwrap();
        (parts() == 1).then_some(())
    });
    deploy("--wait");
    assert_eq!((cluster[0].running("web", 1)[0].node.as_str(), parts()), ("n2", 0));
    assert!(usage(&cluster[1], "received") < 5 * MIB);
}

/// Returns the total size of the files under `folder`.
pub(crate) fn size_of(folder: &std::path::Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => size_of(&entry.path()),
        // Partial files are sparse.
        Ok(data) => data.len().min(data.blocks() * 512),
        // The file was removed after it was listed.
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}
