//! Joining a cluster, remaining a member, and rejected joins.

use std::fs::{self, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, Node, WAIT_MAX, eventually, stays, text, within};
use crate::host::lives;

/// Creates a ticket on a node.
fn ticket(node: &Node, words: &[&str]) -> String {
    node.ok(&[&["ticket", "create"], words].concat()).trim().to_owned()
}

/// Asserts that joining with a ticket fails, and returns the error output.
fn cannot_join(cluster: &Cluster, name: &str, ticket: &str, told: &[&str]) -> String {
    let mut outsider = cluster.host(name);
    let answer = outsider.fails(&["join", ticket, "--name", name, "--listen", "127.0.0.1:0"]);
    answer.refused(1, told)
}

/// Returns the address on which a node listens for peers.
fn address(node: &Node) -> String {
    let list = node.json(&["node", "list"]);
    let me = list.as_array().unwrap().iter().find(|row| row["is_me"] == true).expect("its own row");
    text(&me["addresses"][0])
}

#[test]
fn members_learn_one_another_and_remember() {
    let mut cluster = Cluster::start(3);
    // Every node reports the same cluster state.
    let clusters: Vec<Value> = cluster.nodes.iter().map(|node| node.json(&["status"])["cluster"].clone()).collect();
    assert!(clusters.iter().all(|id| *id == clusters[0]), "{clusters:?}");
    for node in &cluster.nodes {
        let status = node.ok(&["status"]);
        assert!(status.contains("3 members, 3 alive"), "{status}");
        let info = node.json(&["node", "info", "n2"]);
        assert_eq!(info["platform"], "linux/amd64");
        assert_eq!(info["version"], env!("CARGO_PKG_VERSION"));
    }
    cluster[1].run(&["node", "info", "n9"]).refused(1, &["`n9`"]);

    // The other nodes notice a crash, and then the recovery.
    cluster[1].crash();
    eventually("n2 to be seen as down", || {
        cluster[0].members().contains(&("n2".to_owned(), "down".to_owned())).then_some(())
    });
    cluster[1].start();
    cluster.settled();

    // Restart all nodes at once, so that none can learn the membership from a peer.
    let before: Vec<_> = cluster.nodes.iter().map(address).collect();
    for node in &mut cluster.nodes {
        node.signal(libc::SIGTERM);
    }
    for node in &mut cluster.nodes {
        node.ends();
    }
    for node in &mut cluster.nodes {
        node.spawn(&["start"]);
    }
    for node in &mut cluster.nodes {
        node.serves();
    }
    cluster.settled();
    assert_eq!(cluster.nodes.iter().map(address).collect::<Vec<_>>(), before, "they listen where they did");
    assert_eq!(cluster[0].printed(), "", "the cluster is created only once");
}

#[test]
fn a_member_is_found_again_where_a_join_found_it() {
    let mut cluster = Cluster::empty();
    let (mut maker, mut joiner) = (cluster.host("n1"), cluster.host("n2"));
    // Both nodes advertise an unreachable address, as they would behind port forwarding.
    let elsewhere = ["--listen", "127.0.0.1:0", "--advertise", "127.0.0.1:9"];
    maker.launch(&[&["start", "--name", "n1"][..], &elsewhere].concat());
    let log = maker.log();
    let forwarded =
        log.split_once("is listening on ").and_then(|(_, rest)| rest.split_once(';')).expect("a logged address").0;
    let token = ticket(&maker, &[]);
    joiner.launch(&[&["join", forwarded, "--token", &token, "--name", "n2"][..], &elsewhere].concat());
    cluster.nodes.extend([maker, joiner]);
    cluster.settled();
    for restarted in 0..2 {
        cluster[restarted].crash();
        cluster[restarted].start();
        cluster.settled();
    }

    // A user can override a member's advertised address, for both existing and joining nodes.
    cluster[1].ok(&["node", "address", "n1", forwarded]);
    eventually("n1 to hear of it", || {
        (text(&cluster[0].json(&["node", "info", "n1"])["set_addresses"][0]) == forwarded).then_some(())
    });
    let mut third = cluster.host("n3");
    third.join(&ticket(&cluster[0], &[]));
    cluster.nodes.push(third);
    cluster.settled();
    cluster[0].run(&["node", "address", "n1", "10.0.0.1"]).refused(1, &["`10.0.0.1`", "HOST:PORT"]);
    cluster[0].ok(&["node", "address", "n1", "--clear"]);
}

#[test]
fn the_first_response_of_a_new_member_shows_the_catalog() {
    let cluster = Cluster::start(1);
    cluster[0].ok(&["secret", "set", "password", "value"]);
    let mut joiner = cluster.host("n2");
    joiner.join(&ticket(&cluster[0], &[]));
    assert!(joiner.ok(&["secret", "list"]).contains("password"));
}

#[test]
fn a_host_joins_and_leaves_the_start_to_its_service() {
    let mut cluster = Cluster::start(1);
    let ticket = ticket(&cluster[0], &[]);
    let mut joiner = cluster.host("n2");
    joiner.spawn(&["join", &ticket, "--name", "n2", "--listen", "127.0.0.1:0", "--no-start"]);
    joiner.ends();
    joiner.start();
    cluster.nodes.push(joiner);
    cluster.settled();

    let checked = |cluster: &Cluster, code: i32| {
        eventually(&format!("`status --check` to exit with {code}"), || {
            let answer = cluster[0].run(&["status", "--check"]);
            assert!(answer.stdout.contains("2 members"), "{answer:?}");
            (answer.code == code).then_some(answer)
        })
    };
    checked(&cluster, 0);
    cluster[1].crash();
    assert!(checked(&cluster, 1).stderr.contains("1 problem"));
}

#[test]
fn a_host_joins_by_name_while_the_member_is_slow() {
    let mut cluster = Cluster::start(1);
    let once = ticket(&cluster[0], &["--uses", "1"]);
    let mut joiner = cluster.host("n2");
    cluster[0].signal(libc::SIGSTOP);
    joiner.spawn(&["join", "localhost", "--token", &once, "--name", "n2", "--listen", "127.0.0.1:0", "--http", "off"]);
    let is_reported = within(WAIT_MAX, || joiner.log().contains("firewall").then_some(())).is_some();
    cluster[0].signal(libc::SIGCONT);
    assert!(is_reported, "{}", joiner.log());
    joiner.serves();
    cluster.nodes.push(joiner);
    cluster.settled();
}

#[test]
fn a_node_that_was_started_alone_joins_if_it_holds_nothing() {
    let mut cluster = Cluster::start(1);
    let good = ticket(&cluster[0], &["--uses", "1"]);
    let revoked = cluster[0].json(&["ticket", "create"]);
    cluster[0].ok(&["ticket", "revoke", &text(&revoked["id"])]);
    let mut lone = cluster.host("n2");
    lone.launch(&["start", "--name", "n2", "--listen", "127.0.0.1:0", "--http", "off", "--label", "zone=a"]);
    let own = lone.json(&["status"])["cluster"].clone();
    lone.ok(&["deploy", "--name", "web", "--tag", "v1", &cluster.sleeper(), "--wait"]);
    let stop = |node: &mut Node| {
        node.ok(&["stop"]);
        node.ends();
    };
    stop(&mut lone);
    lone.fails(&["join", &good]).refused(1, &["the service `web`"]);

    lone.start();
    lone.ok(&["service", "delete", "web", "--yes"]);
    stop(&mut lone);
    lone.fails(&["join", &text(&revoked["ticket"])]).refused(1, &["revoked"]);
    lone.start();
    assert_eq!(lone.json(&["status"])["cluster"], own, "a join that fails changes nothing");

    stop(&mut lone);
    lone.launch(&["join", &good]);
    cluster.nodes.push(lone);
    cluster.settled();
    cluster[1].crash();
    cluster[1].start();
    cluster.settled();
    eventually("its label", || (cluster[0].json(&["node", "info", "n2"])["labels"]["zone"] == "a").then_some(()));
}

#[test]
fn stop_ends_instances_keeper_and_node() {
    for by_signal in [false, true] {
        let mut cluster = Cluster::start(1);
        let program = cluster.script("stubborn", "setsid sleep 600 &\nsleep 600 & wait");
        cluster[0].ok(&["deploy", "--name", "some", "--tag", "v1", &program, "--wait"]);
        let pid = cluster[0].running("some", 1)[0].pid();
        let keeper = cluster[0].keeper_pid().expect("a keeper");
        if by_signal {
            cluster[0].signal(libc::SIGINT);
        } else {
            assert_eq!(cluster[0].ok(&["stop"]), "the node has stopped\n");
        }
        cluster[0].ends();
        assert!(!lives(pid), "the instance ended with the node");
        eventually("the keeper to be gone", || (!lives(keeper)).then_some(()));
        cluster[0].run(&["node", "list"]).refused(3, &["narun start"]);
        // The desired state is unchanged.
        cluster[0].start();
        assert_ne!(cluster[0].running("some", 1)[0].pid(), pid);
    }
}

#[test]
fn tickets_are_good_for_what_they_say() {
    let mut cluster = Cluster::start(2);
    let before = cluster[0].members();

    // Used up.
    let once = ticket(&cluster[0], &["--uses", "1"]);
    let mut third = cluster.host("n3");
    third.join(&once);
    cannot_join(&cluster, "n4", &once, &["used up", "narun ticket create"]);
    cluster.nodes.push(third);
    cluster.settled();

    // Revoked, which only the issuing node can do.
    let made = cluster[1].json(&["ticket", "create", "--uses", "2"]);
    let listed = cluster[1].json(&["ticket", "list"]);
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed[0]["id"], made["id"]);
    assert_eq!(listed[0].get("ticket"), None, "the secret is shown once");
    let id = text(&made["id"]);
    cluster[0].run(&["ticket", "revoke", &id]).refused(1, &[&id, "the node that issued it"]);
    cluster[1].ok(&["ticket", "revoke", &id]);
    cannot_join(&cluster, "n4", &text(&made["ticket"]), &["revoked"]);
    assert_eq!(cluster[1].json(&["ticket", "list"]), serde_json::json!([]));

    // Expired, according to the issuer's clock.
    let short = ticket(&cluster[0], &["--ttl", "1s"]);
    let listed = |id: &str| {
        let list = cluster[0].json(&["ticket", "list"]);
        list.as_array().unwrap().iter().any(|ticket| ticket["id"] == id)
    };
    let short_id = cluster[0].json(&["ticket", "list"]);
    let short_id = short_id.as_array().unwrap().iter().min_by_key(|ticket| text(&ticket["expires"])).unwrap();
    let short_id = text(&short_id["id"]);
    eventually("the ticket to expire", || (!listed(&short_id)).then_some(()));
    cannot_join(&cluster, "n4", &short, &["expired"]);

    // Garbage, a truncated ticket and a mistyped ticket.
    let good = ticket(&cluster[0], &[]);
    let middle = good.len() / 2;
    let other = if good.as_bytes()[middle] == b'a' { "b" } else { "a" };
    let damaged = "truncated or mistyped";
    let mistyped = format!("{}{other}{}", &good[..middle], &good[middle + 1..]);
    for (wrong, told) in
        [("garbage", "invalid ticket"), ("narun1", damaged), (&good[..middle], damaged), (&mistyped, damaged)]
    {
        let mut outsider = cluster.host("n4");
        let answer = outsider.fails(&["join", wrong, "--name", "n4", "--listen", "127.0.0.1:0"]);
        answer.refused(2, &[told]);
    }

    // A name conflict does not consume the ticket: another node can still join with it.
    cannot_join(&cluster, "n1", &good, &["`n1` has been a member since", "--name"]);
    let mut fourth = cluster.host("n4");
    fourth.join(&good);
    fourth.sees(&["n1", "n2", "n3", "n4"]);

    // The node is already a member.
    fourth.crash();
    let answer = fourth.fails(&["join", &good, "--listen", "127.0.0.1:0"]);
    answer.refused(1, &["already belongs to a member of a cluster", "narun start"]);
    fourth.start();
    assert_eq!(before.len() + 2, fourth.members().len(), "no other node joined");
    for wrong in [["--uses", "0"], ["--ttl", "0s"], ["--ttl", "400d"], ["--uses", "-1"], ["--ttl", "soon"]] {
        let answer = cluster[0].run(&["ticket", "create", wrong[0], wrong[1]]);
        assert!([1, 2].contains(&answer.code) && answer.stdout.is_empty(), "{wrong:?}: {answer:?}");
    }
}

#[test]
fn a_ticket_is_used_up_for_good() {
    let mut cluster = Cluster::start(1);
    let once = ticket(&cluster[0], &["--uses", "1"]);
    let mut second = cluster.host("n2");
    second.join(&once);
    // Neither a crash nor a restart of the issuer restores the use.
    cluster[0].crash();
    cluster[0].start();
    cannot_join(&cluster, "n3", &once, &["used up"]);
    cluster.nodes.push(second);
    cluster.settled();
}

#[test]
fn a_non_member_gets_nothing() {
    let mut cluster = Cluster::start(2);
    let mut other = Cluster::start(1);
    let door = address(&cluster[0]);

    // A client that does not speak the protocol is disconnected soon, and other clients are served meanwhile.
    let mut garbage = TcpStream::connect(&door).expect("the port is open");
    garbage.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
    garbage.write_all(&[0xff; 4096]).unwrap();
    let mut silent: Vec<_> = (0..20).map(|_| TcpStream::connect(&door).expect("the port is open")).collect();
    let mut http = TcpStream::connect(&door).expect("the port is open");
    http.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
    http.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    cluster[0].ok(&["status"]);
    for stream in [&mut garbage, &mut http] {
        let mut said = Vec::new();
        // A reset also counts as closing the connection.
        let ended = stream.read_to_end(&mut said);
        let over = ended.as_ref().map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |_| true);
        assert!(over, "{ended:?}");
        assert!(said.len() < 64, "data was sent to a non-member: {said:?}");
    }
    for stream in &mut silent {
        stream.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
        let mut said = Vec::new();
        let ended = stream.read_to_end(&mut said);
        assert!(ended.is_ok() || ended.unwrap_err().kind() == std::io::ErrorKind::ConnectionReset);
    }

    // A ticket is bound to its issuer. The joining node detects another cluster's listener and sends it nothing.
    let theirs = ticket(&other[0], &[]);
    let mut outsider = cluster.host("n9");
    let words = ["join", &door, "--token", &theirs, "--name", "n9", "--listen", "127.0.0.1:0"];
    // The ticket also contains the issuer's address, so stop the issuer to leave only the wrong listener.
    other[0].crash();
    outsider.fails(&words).refused(1, &[]);
    assert_eq!(cluster[0].members().len(), 2);

    // A member of another cluster that connects to the same address does not become a member.
    other[0].start();
    stays("two members", Duration::from_secs(2), || cluster[0].members().len() == 2 && other[0].members().len() == 1);

    // A ticket whose issuer is down.
    let orphan = ticket(&cluster[1], &[]);
    cluster[1].crash();
    cannot_join(&cluster, "n9", &orphan, &["127.0.0.1"]);
    // A failed join leaves no state: the same directory can create a new cluster.
    outsider.found();
    assert_eq!(outsider.members().len(), 1);
}

#[test]
fn a_node_that_cannot_start_says_why_and_harms_nothing() {
    let mut cluster = Cluster::start(1);
    let door = address(&cluster[0]);
    let data = cluster[0].data_dir().to_str().unwrap().to_owned();

    // The data directory is in use.
    let mut second = cluster.host("second");
    let pid = cluster[0].pid().to_string();
    let in_use = crate::cluster::narun(&["start", "--data-dir", &data, "--listen", "127.0.0.1:0"]);
    in_use.refused(1, &["is in use", &data, &pid, "narun stop"]);

    // The port is in use.
    second.fails(&["start", "--name", "second", "--listen", &door]).refused(1, &[&door]);
    // The directory is still usable afterwards.
    second.found();

    // The name differs from the one that the node joined with.
    second.crash();
    second.fails(&["start", "--name", "third"]).refused(1, &["`second`", "`third`"]);
    for wrong in ["a b", "a/b", "", "local", &"x".repeat(300)] {
        cluster.host("x").fails(&["start", "--name", wrong, "--listen", "127.0.0.1:0"]).refused(2, &["--name"]);
    }
    for wrong in ["nowhere", "127.0.0.1:99999", "127.0.0.1"] {
        cluster.host("x").fails(&["start", "--listen", wrong]).refused(2, &[wrong, "HOST:PORT"]);
    }

    // The key is readable by other users.
    let key = second.layout.identity();
    fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    second.fails(&["start"]).refused(1, &[key.to_str().unwrap(), "chmod 600"]);
    fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();

    // The database is corrupt: its header, all of it, or everything after the header.
    let database = second.layout.database();
    let good = fs::read(&database).unwrap();
    let spoil = |from: usize, len: usize| {
        fs::write(&database, &good).unwrap();
        let mut file = OpenOptions::new().write(true).open(&database).unwrap();
        file.seek(SeekFrom::Start(from as u64)).unwrap();
        file.write_all(&vec![0x5a; len]).unwrap();
    };
    for (from, len) in [(0, 512), (0, good.len()), (512, good.len() - 512)] {
        spoil(from, len);
        let spoilt = fs::read(&database).unwrap();
        let told = second.fails(&["start"]).refused(1, &[database.to_str().unwrap(), "damaged"]);
        assert!(told.contains("move the data directory away"), "{told}");
        assert_eq!(fs::read(&database).unwrap(), spoilt, "nothing was changed");
    }
    fs::write(&database, &good[..good.len() / 3]).unwrap();
    second.fails(&["start"]).refused(1, &["damaged"]);

    // An empty or missing database must not be mistaken for a node that never joined a cluster.
    fs::write(&database, b"").unwrap();
    second.fails(&["start"]).refused(1, &[database.to_str().unwrap(), "is missing"]);
    fs::remove_file(&database).unwrap();
    second.fails(&["start"]).refused(1, &[database.to_str().unwrap(), "is missing"]);
    assert!(!database.exists(), "nothing was made in its place");
    fs::write(&database, &good).unwrap();
    second.start();
    assert_eq!(second.members(), [("second".to_owned(), "alive".to_owned())]);

    assert_eq!(cluster[0].members().len(), 1);
    cluster[0].crash();
}
