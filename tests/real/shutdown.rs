//! SIGTERM, also under a stand-in for systemd. `tests/packages.sh` tests a shutdown under the real one.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;

use crate::cluster::{Cluster, Node, eventually};
use crate::host::lives;

/// A part that does not stop keeps its database open, and delays every restart until a timeout.
#[test]
fn a_node_that_stops_closes_its_databases() {
    let hosts = Cluster::empty();
    let mut node = Node::new(hosts.dir(), "n1");
    node.found();
    node.ok(&["job", "run", "--", "true"]);
    node.signal(libc::SIGTERM);
    node.ends();
    for path in [node.layout.database(), node.layout.ledger()] {
        // This fails for a database that needs recovery.
        redb::ReadOnlyDatabase::open(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

#[test]
fn sigterm_stops_the_instances_only_while_the_host_shuts_down() {
    let hosts = Cluster::empty();
    let (systemctl, notify) = (hosts.dir().join("systemctl"), hosts.dir().join("notify"));
    let set_state = |state: &str| {
        fs::write(&systemctl, format!("#!/bin/sh\necho {state}\n")).unwrap();
        fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).unwrap();
    };
    let manager = UnixDatagram::bind(&notify).unwrap();
    manager.set_nonblocking(true).unwrap();
    let notifications = || {
        let mut buffer = [0; 64];
        let next = || manager.recv(&mut buffer).ok().map(|len| String::from_utf8_lossy(&buffer[..len]).into_owned());
        std::iter::from_fn(next).collect::<Vec<_>>()
    };
    let mut node = Node::new(hosts.dir(), "n1");
    node.env = vec![("PATH", hosts.dir().to_owned()), ("NOTIFY_SOCKET", notify)];
    set_state("running");
    node.found();
    let db = hosts.script("db", "trap 'echo saved; exit' USR1; echo started; sleep 1000 & wait");
    node.ok(&["deploy", "--config", &hosts.file("db.yaml", "name: db\ntag: v1\nstopSignal: SIGUSR1\n"), &db, "--wait"]);
    let pid = node.running("db", 1)[0].pid();

    node.signal(libc::SIGTERM);
    node.ends();
    assert!(lives(pid));
    assert_eq!(notifications(), ["READY=1"]);

    set_state("stopping");
    node.start();
    node.signal(libc::SIGTERM);
    node.ends();
    assert!(!lives(pid));
    assert_eq!(notifications(), ["READY=1", "EXTEND_TIMEOUT_USEC=120000000", "EXTEND_TIMEOUT_USEC=7260000000"]);

    node.start();
    let output = || node.messages(&["--app", "db", "--stream", "stdout"]);
    eventually("the instance to start again", || (output() == ["started", "saved", "started"]).then_some(()));
}
