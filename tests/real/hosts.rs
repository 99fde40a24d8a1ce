//! Hosts with their own addresses on a faulty network: partitions, packet loss, one-way cuts, unplugged cables, and
//! address changes.
//!
//! Requires root, `ip` and `nft` (see `netns`). The command line reaches each node through its Unix socket, which no
//! fault affects.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::process::Stdio;
use std::time::{Duration, Instant};

use chrono::{DateTime, Utc};
use serde_json::Value;

use crate::blobs::{MIB, program_of, usage};
use crate::cluster::{Cluster, Node, WAIT_MAX, eventually, stays, text, within};
use crate::netns::{Namespace, Network};
use crate::skip::skip;

/// The port of every node. Each node has its own address.
const PORT: u16 = 7470;

/// How long a host loses packets: long enough for at least a dozen probes of each member, and for many retransmissions.
const LOSS_TIME: Duration = Duration::from_secs(60);

/// How many deploys are made in that time.
const LOSS_ROUNDS: u32 = 6;

/// How often every node is asked which members it considers down.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum time that a live member may be considered down.
const REFUTED_MAX: Duration = Duration::from_secs(10);

/// Twice the time after which a member that cannot refute a suspicion is marked down.
const ACCUSED_LONG: Duration = Duration::from_secs(10);

/// Members on separate hosts of a star network.
pub(crate) struct Hosts {
    cluster: Cluster,
    network: Network,
}

impl Hosts {
    /// Starts `count` members that all see one another. Returns `None` if this machine cannot create the network.
    pub(crate) fn start(count: u8) -> Option<Self> {
        if let Some(why) = Network::missing() {
            skip("hosts with addresses of their own", &why);
            return None;
        }
        let mut hosts = Self { cluster: Cluster::empty(), network: Network::star(count) };
        for host in 0..count.into() {
            let mut node = hosts.cluster.host(&format!("n{}", host + 1));
            node.put_on(hosts.network.namespace(host), hosts.listen(host));
            hosts.cluster.admit(node);
        }
        hosts.cluster.settled();
        Some(hosts)
    }

    pub(crate) fn node(&mut self, host: usize) -> &mut Node {
        &mut self.cluster[host]
    }

    pub(crate) fn namespace(&self, host: usize) -> Namespace {
        self.network.namespace(host)
    }

    /// Creates a file and returns its path.
    pub(crate) fn file(&self, name: &str, content: &str) -> String {
        self.cluster.file(name, content)
    }

    fn listen(&self, host: usize) -> String {
        format!("{}:{PORT}", self.network.address(host))
    }

    /// Waits until all nodes know `address` as the host's self-reported address.
    fn reports(&self, host: usize, address: &str) {
        let name = &self.cluster[host].name;
        for node in &self.cluster.nodes {
            eventually(&format!("{} to hear that {name} is at {address}", node.name), || {
                (text(&node.json(&["node", "info", name])["addresses"][0]) == address).then_some(())
            });
        }
    }

    /// Waits until the members in `at` consider exactly the members in `down` to be down.
    fn see_down(&self, at: &[usize], down: &[usize]) {
        let down: BTreeSet<_> = down.iter().map(|host| self.cluster[*host].name.clone()).collect();
        for host in at {
            eventually(&format!("n{} to see {down:?} down", host + 1), || {
                (self.cluster[*host].with_status("down") == down).then_some(())
            });
        }
    }

    /// Waits until no node reports a problem and every service has its desired instances.
    fn are_well(&self) {
        for node in &self.cluster.nodes {
            let mut last = Value::Null;
            let well = within(WAIT_MAX, || {
                last = node.json(&["status"]);
                let problems = last["problems"].as_array().expect("a list");
                let services = last["services"].as_array().expect("a list");
                let as_wanted = services
                    .iter()
                    .all(|service| service["running"] == service["desired"] && service["ready"] == service["desired"]);
                (problems.is_empty() && as_wanted).then_some(())
            });
            assert!(well.is_some(), "{} is not healthy: {last:#}", node.name);
        }
    }
}

impl Node {
    /// Returns the members that this node sees with this status.
    fn with_status(&self, wanted: &str) -> BTreeSet<String> {
        self.members().into_iter().filter(|(_, status)| status == wanted).map(|(name, _)| name).collect()
    }

    /// Returns the time of each member's last status change, as this node sees it.
    fn since(&self) -> BTreeMap<String, String> {
        let list = self.json(&["node", "list"]);
        list.as_array().expect("a list").iter().map(|row| (text(&row["name"]), text(&row["since"]))).collect()
    }

    /// Deploys a service that runs anywhere.
    #[track_caller]
    fn deploys(&self, service: &str, replicas: &str, program: &str) {
        self.ok(&["deploy", "--name", service, "--tag", "v1", "--node", "any", "--replicas", replicas, program]);
    }

    /// Whether this node knows of a service.
    fn knows(&self, service: &str) -> bool {
        self.run(&["service", "info", service]).code == 0
    }

    /// Counts the service's ready instances on these nodes.
    fn running_among(&self, service: &str, nodes: &[&str]) -> usize {
        let here = self.instances(service).into_iter().filter(|one| nodes.contains(&one.node.as_str()));
        here.filter(|one| one.runs() && one.ready && one.wanted).count()
    }
}

/// Returns an incompressible program of about this size.
fn large_program(hosts: &Hosts, bytes: usize) -> String {
    let path = hosts.cluster.dir().join("large");
    let mut program = b"#!/bin/sh\nexec sleep 1000\n".to_vec();
    let begin = program.len();
    program.resize(begin + bytes, 0);
    blake3::Hasher::new().finalize_xof().fill(&mut program[begin..]);
    std::fs::write(&path, program).expect("a file in a temporary directory");
    path.to_str().expect("a path that is text").to_owned()
}

/// Prints the elapsed time.
fn tell(what: &str, since: Instant) {
    eprintln!("{what} {:.1} s", since.elapsed().as_secs_f64());
}

#[test]
fn both_sides_of_a_partition_go_on_and_are_one_again_when_it_heals() {
    let Some(mut hosts) = Hosts::start(5) else { return };
    let program = hosts.cluster.sleeper();
    hosts.cluster[0].deploys("web", "5", &program);
    for node in &hosts.cluster.nodes {
        node.running("web", 5);
    }

    let (one, other) = ([0, 1], [2, 3, 4]);
    let (cut, cut_at) = (Instant::now(), Utc::now());
    hosts.network.cut(&one, &other);
    hosts.see_down(&one, &other);
    hosts.see_down(&other, &one);
    tell("a partition was noticed by all after", cut);
    for (side, beyond) in [(&one[..], &other[..]), (&other, &one)] {
        for host in side {
            let told = problems(&hosts.cluster[*host]);
            for name in beyond.iter().map(|host| &hosts.cluster[*host].name) {
                let told = told.get(name).unwrap_or_else(|| panic!("{name} is not reported: {told:?}"));
                let since = told.strip_prefix("out of reach since ").unwrap_or_else(|| panic!("{told}"));
                let since: DateTime<Utc> = since.parse().expect("a time");
                assert!(cut_at <= since && since <= Utc::now(), "cut at {cut_at}, reported: {since}");
            }
        }
    }

    // Each side accepts deploys, takes over the other side's instances, and changes the same service.
    let cluster = &hosts.cluster;
    cluster[1].deploys("left", "2", &program);
    cluster[3].deploys("right", "2", &program);
    cluster[0].ok(&["service", "scale", "web", "4"]);
    cluster[4].ok(&["service", "scale", "web", "6"]);
    for (at, service, count, side) in [
        (0, "left", 2, &["n1", "n2"][..]),
        (2, "right", 2, &["n3", "n4", "n5"]),
        (1, "web", 4, &["n1", "n2"]),
        (3, "web", 6, &["n3", "n4", "n5"]),
    ] {
        eventually(&format!("{service} to run {count} times on {side:?}"), || {
            (cluster[at].running_among(service, side) == count).then_some(())
        });
    }
    assert!(!cluster[0].knows("right") && !cluster[2].knows("left"), "nothing passes");

    let healed = Instant::now();
    hosts.network.heal();
    hosts.cluster.settled();
    tell("its healing was noticed by all after", healed);
    let cluster = &hosts.cluster;
    for node in &cluster.nodes {
        eventually("both sides' deploys", || (node.knows("left") && node.knows("right")).then_some(()));
    }
    let agreed = eventually("the histories to converge", || {
        let all: Vec<_> = cluster.nodes.iter().map(|node| node.json(&["service", "history", "web"])).collect();
        all.iter().all(|history| *history == all[0] && scales(history).len() == 2).then(|| all[0].clone())
    });
    tell("the changes of both sides were everywhere after", healed);
    // One of the two scale operations wins. The other is shown as superseded.
    let statuses: BTreeSet<_> = scales(&agreed).iter().map(|scale| text(&scale["status"])).collect();
    assert_eq!(statuses, BTreeSet::from(["current".to_owned(), "superseded".to_owned()]), "{agreed:#}");
    let current = scales(&agreed).into_iter().find(|scale| scale["status"] == "current").expect("one");
    let wanted = if current["author"] == "n1" { 4 } else { 6 };
    for node in &cluster.nodes {
        node.running("web", wanted);
        node.running("left", 2);
        node.running("right", 2);
    }
    hosts.are_well();
    tell("all ran as wanted after", healed);
}

/// Returns the problems that a node reports, by subject.
fn problems(node: &Node) -> BTreeMap<String, String> {
    let status = node.json(&["status"]);
    let problems = status["problems"].as_array().expect("a list").iter();
    problems.map(|problem| (text(&problem["subject"]), text(&problem["message"]))).collect()
}

fn scales(history: &Value) -> Vec<Value> {
    let revisions = history.as_array().expect("a list").iter();
    revisions.filter(|revision| revision["cause"] == "scale").cloned().collect()
}

/// Live members that polling found to be marked down.
#[derive(Debug, Default)]
struct Deaths {
    /// Maps the observer and the member to the time first seen.
    standing: BTreeMap<(String, String), Instant>,
    longest: Duration,
}

impl Deaths {
    fn look(&mut self, nodes: &[Node]) {
        for node in nodes {
            let down = node.with_status("down");
            for name in &down {
                self.standing.entry((node.name.clone(), name.clone())).or_insert_with(Instant::now);
            }
            self.standing.retain(|(by, name), since| {
                self.longest = self.longest.max(since.elapsed());
                *by != node.name || down.contains(name)
            });
        }
    }
}

#[test]
fn who_loses_a_fifth_of_what_it_sends_is_not_held_for_dead() {
    let Some(mut hosts) = Hosts::start(5) else { return };
    let program = hosts.cluster.sleeper();
    let before: Vec<_> = hosts.cluster.nodes.iter().map(Node::since).collect();
    hosts.network.lose(2, 20);
    let begun = Instant::now();
    let mut deaths = Deaths::default();
    for round in 1..=LOSS_ROUNDS {
        // Updates keep propagating, both from and to the lossy host.
        let service = format!("news-{round}");
        hosts.cluster[if round % 2 == 0 { 2 } else { 0 }].deploys(&service, "1", &program);
        while begun.elapsed() < LOSS_TIME * round / LOSS_ROUNDS || !deaths.standing.is_empty() {
            deaths.look(&hosts.cluster.nodes);
            assert!(deaths.longest < REFUTED_MAX, "not refuted: {deaths:?}");
            std::thread::sleep(LOOK_INTERVAL);
        }
        for node in &hosts.cluster.nodes {
            eventually("the update", || node.knows(&service).then_some(()));
        }
    }
    let dropped = hosts.network.dropped();
    assert!(dropped > 100, "only {dropped} packets were lost");
    hosts.network.heal();
    hosts.cluster.settled();
    // A false positive between two polls still shows, because it resets the member's `since`.
    let after: Vec<_> = hosts.cluster.nodes.iter().map(Node::since).collect();
    let marked: usize =
        before.iter().zip(&after).map(|(a, b)| a.iter().filter(|(name, at)| b[*name] != **at).count()).sum();
    eprintln!(
        "with 20 % of one host's packets lost for {LOSS_TIME:?}: {marked} of 20 views had a false death, of {:?} at most",
        deaths.longest
    );
    hosts.are_well();
}

#[test]
fn two_that_cannot_reach_one_another_hear_of_everything_through_others() {
    let Some(mut hosts) = Hosts::start(4) else { return };
    let program = hosts.cluster.sleeper();
    let before: Vec<_> = hosts.cluster.nodes.iter().map(Node::since).collect();
    hosts.network.cut_one_way(0, 1);
    // The cut breaks the connection on both sides.
    for node in &hosts.cluster.nodes[..2] {
        eventually("the silence to be noticed", || node.log().contains("disconnected").then_some(()));
    }
    stays("no member is marked down", ACCUSED_LONG, || {
        hosts.cluster.nodes.iter().all(|node| node.with_status("down").is_empty())
    });
    let begun = Instant::now();
    hosts.cluster[0].deploys("of-n1", "2", &program);
    hosts.cluster[1].deploys("of-n2", "2", &program);
    for node in &hosts.cluster.nodes {
        eventually("both updates", || (node.knows("of-n1") && node.knows("of-n2")).then_some(()));
    }
    tell("over a one-way cut updates passed within", begun);
    let after: Vec<_> = hosts.cluster.nodes.iter().map(Node::since).collect();
    assert_eq!(before, after, "no member was ever marked down");
    hosts.network.heal();
    hosts.cluster.settled();
    hosts.are_well();
}

#[test]
fn logs_exec_and_forward_work_between_two_hosts_that_accept_no_connections() {
    let Some(mut hosts) = Hosts::start(3) else { return };
    let program = hosts.cluster.script("talks", "echo hello\nexec sleep 600");
    (1..3).for_each(|host| hosts.network.drop_inbound(host));
    hosts.cluster[2].crash();
    hosts.cluster[2].start();
    hosts.cluster.settled();
    hosts.cluster[1].ok(&["deploy", "--name", "talks", "--tag", "v1", "--node", "n3", &program, "--wait"]);
    assert_eq!(hosts.cluster[1].ok(&["exec", "talks-0", "--", "echo", "inside"]), "inside\n");
    let logs = hosts.cluster[1].run(&["logs", "talks", "--stream", "stdout"]);
    assert!(logs.stdout.ends_with("hello\n") && !logs.stderr.contains("`n3`"), "{logs:?}");

    // The test listens in place of the program.
    let (near, far) = (hosts.network.namespace(1), hosts.network.namespace(2));
    let spec =
        hosts.cluster.file("db.yaml", "{name: db, tag: v1, ports: [{name: a, port: 5432}], nodes: [{name: n3}]}");
    hosts.cluster[1].ok(&["deploy", "--config", &spec, &program, "--wait"]);
    let server = far.inside(|| TcpListener::bind("127.0.0.1:5432").unwrap());
    server.set_nonblocking(true).unwrap();
    let mut command = hosts.cluster[1].command(&["forward", "db"]);
    near.enter(&mut command);
    let (_forward, address) = crate::forward::listening(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut client = near.inside(|| TcpStream::connect(&address).unwrap());
    client.set_read_timeout(Some(WAIT_MAX)).unwrap();
    eventually("the forwarded connection", || server.accept().ok()).0.write_all(b"hello").unwrap();
    assert_eq!(std::io::read_to_string(&mut client).unwrap(), "hello");
}

#[test]
fn a_host_whose_cable_is_pulled_is_missed_and_comes_back() {
    let Some(hosts) = Hosts::start(3) else { return };
    let program = hosts.cluster.sleeper();
    hosts.cluster[0].deploys("web", "3", &program);
    for node in &hosts.cluster.nodes {
        node.running("web", 3);
    }
    let pulled = hosts.cluster[2].instances("web").into_iter().find(|one| one.node == "n3").expect("one on each").pid();
    let unplugged = Instant::now();
    hosts.network.unplug(2);
    hosts.see_down(&[0, 1], &[2]);
    tell("a pulled cable was noticed by the others after", unplugged);
    hosts.see_down(&[2], &[0, 1]);
    tell("and by the lone one after", unplugged);
    hosts.cluster[0].deploys("meanwhile", "1", &program);
    // The isolated node keeps its instances running and accepts changes.
    assert_eq!(hosts.cluster[2].ok(&["node", "label", "n3", "alone=yes"]), "alone=yes\n");
    assert!(crate::host::lives(pulled));
    let plugged = Instant::now();
    hosts.network.plug(2);
    hosts.cluster.settled();
    tell("its return was noticed by all after", plugged);
    eventually("what it missed", || hosts.cluster[2].knows("meanwhile").then_some(()));
    eventually("what it did", || {
        (hosts.cluster[0].json(&["node", "info", "n3"])["labels"]["alone"] == "yes").then_some(())
    });
    hosts.are_well();
}

#[test]
fn a_node_removed_during_a_partition_learns_of_it_afterwards() {
    let Some(mut hosts) = Hosts::start(5) else { return };
    let (one, other) = ([0, 1, 2], [3, 4]);
    hosts.network.cut(&one, &other);
    hosts.see_down(&one, &other);
    hosts.see_down(&other, &one);
    hosts.cluster[0].ok(&["node", "remove", "n5", "-y"]);
    // The other side does not know of the removal, and both of its nodes continue.
    assert_eq!(hosts.cluster[3].with_status("alive"), BTreeSet::from(["n4".to_owned(), "n5".to_owned()]));
    hosts.cluster[4].ok(&["node", "label", "n4", "by=n5"]);
    let healed = Instant::now();
    hosts.network.heal();
    let mut removed = hosts.cluster.nodes.pop().expect("n5");
    removed.ends_with(1);
    tell("one removed beyond a partition ended after its healing by", healed);
    assert!(removed.log().contains("`n5` was removed from the cluster by `n1`"), "{}", removed.log());
    hosts.cluster.settled();
    tell("the others agreed on that after", healed);
    hosts.are_well();
}

#[test]
fn a_host_with_a_new_address_is_found_by_all() {
    let Some(mut hosts) = Hosts::start(3) else { return };
    let at = |hosts: &Hosts, host: usize| text(&hosts.cluster[host].json(&["node", "info", "n3"])["addresses"][0]);
    hosts.cluster[2].signal(libc::SIGTERM);
    hosts.cluster[2].ends();
    hosts.network.move_host(2, Ipv4Addr::new(10, 77, 3, 3));
    let listen = hosts.listen(2);
    let moved = Instant::now();
    hosts.cluster[2].launch(&["start", "--listen", "0.0.0.0:7470", "--advertise", &listen]);
    hosts.cluster.settled();
    tell("a host that moved was seen by all after", moved);
    for host in 0..3 {
        eventually("its new address", || (at(&hosts, host) == listen).then_some(()));
    }

    // From here on the host cannot dial. Any connection to it shows that the peer, even a restarted one, dialled its
    // new address.
    hosts.network.keep_from_dialling(2);
    hosts.cluster[2].crash();
    hosts.see_down(&[0, 1], &[2]);
    hosts.cluster[0].crash();
    hosts.cluster[0].start();
    let back = Instant::now();
    hosts.cluster[2].start();
    hosts.cluster.settled();
    tell("one that cannot dial was found by all after", back);
    assert_eq!(at(&hosts, 0), listen);
    hosts.are_well();
}

#[test]
fn hosts_that_boot_before_their_network_or_all_move_at_once_meet_again() {
    let Some(mut hosts) = Hosts::start(2) else { return };
    for host in 0..2 {
        hosts.cluster[host].signal(libc::SIGTERM);
        hosts.cluster[host].ends();
        hosts.network.take_address(host);
    }
    // One node listens on all addresses; the other listens on its own address, which is not assigned yet.
    hosts.cluster[0].launch(&["start", "--listen", "[::]:7470"]);
    hosts.cluster[1].start();
    assert!(problems(&hosts.cluster[1])["n2"].contains("does not have that address yet"));
    (0..2).for_each(|host| hosts.network.give_address(host));
    let given = Instant::now();
    hosts.cluster.settled();
    tell("hosts that booted before their network met after", given);
    hosts.reports(0, "10.77.0.1:7470");
    hosts.are_well();

    hosts.cluster[1].crash();
    hosts.cluster[1].launch(&["start", "--listen", "[::]:7470"]);
    hosts.cluster.settled();
    hosts.network.move_host(0, Ipv4Addr::new(10, 77, 1, 1));
    hosts.network.move_host(1, Ipv4Addr::new(10, 77, 1, 2));
    // The nodes can find each other only through an address that the operator provides.
    let told = Instant::now();
    hosts.cluster[0].ok(&["node", "address", "n2", "10.77.1.2:7470"]);
    hosts.reports(0, "10.77.1.1:7470");
    hosts.reports(1, "10.77.1.2:7470");
    hosts.cluster.settled();
    tell("hosts that all moved at once met after", told);
    hosts.are_well();
}

#[test]
fn the_ipv6_wildcard_takes_both_families_whatever_the_host_says_of_it() {
    if let Some(why) = Network::missing() {
        return skip("a host that parts the families", &why);
    }
    let (network, mut cluster) = (Network::star(1), Cluster::empty());
    let host = network.namespace(0);
    host.inside(|| std::fs::write("/proc/sys/net/ipv6/bindv6only", "1")).expect("the namespace is this test's own");
    let mut node = cluster.host("n1");
    node.put_on(host.clone(), format!("[::]:{PORT}"));
    node.found();
    cluster.nodes.push(node);
    for to in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into(), network.address(0).into()] {
        host.inside(|| TcpStream::connect((to, PORT))).unwrap_or_else(|error| panic!("{to}: {error}"));
    }
    let told = text(&cluster[0].json(&["node", "info", "n1"])["addresses"][0]);
    assert_eq!(told, format!("{}:{PORT}", network.address(0)));
    // A second node cannot bind the same port through the other address family.
    let mut second = cluster.host("n2");
    second.put_on(host, format!("0.0.0.0:{PORT}"));
    second.fails(&["start", "--listen", &format!("0.0.0.0:{PORT}")]).refused(1, &["0.0.0.0:7470"]);
}

#[test]
fn a_large_binary_on_a_slow_line_leaves_leases_alone() {
    let Some(hosts) = Hosts::start(2) else { return };
    let (small, large) = (hosts.cluster.sleeper(), large_program(&hosts, 8 << 20));
    let specification = hosts.cluster.dir().join("one.yaml");
    let text = "name: one\ntag: v1\nsingleton: true\nnodes: [{name: n2}]\n";
    std::fs::write(&specification, text).expect("a file in a temporary directory");
    let specification = specification.to_str().expect("a path that is text");
    hosts.cluster[0].ok(&["deploy", "--config", specification, &small]);
    let before = hosts.cluster[0].running("one", 1).remove(0);

    hosts.network.slow_down(1, "10mbit");
    let begun = Instant::now();
    hosts.cluster[0].ok(&["deploy", "--name", "large", "--tag", "v1", "--node", "n2", &large]);
    hosts.cluster[0].running("large", 1);
    tell("eight megabytes over 10 Mbit/s took", begun);
    assert!(hosts.network.delayed(1) > 1_000, "the line is not slow");
    let after = hosts.cluster[1].running("one", 1).remove(0);
    assert_eq!((after.run, after.restarts), (before.run, before.restarts), "its lease ran out");
}

#[test]
fn hosts_on_limited_links_pass_a_binary_on_while_they_fetch_it() {
    let Some(hosts) = Hosts::start(6) else { return };
    (0..6).for_each(|host| hosts.network.slow_down(host, "30mbit"));
    let (size, origin) = (16 * MIB, &hosts.cluster[0]);
    origin.ok(&[
        "deploy",
        "--name",
        "app",
        "--tag",
        "v1",
        "--node",
        "all",
        &hosts.cluster.file("app", program_of(size, 1)),
    ]);
    origin.running("app", 6);
    let sent = usage(origin, "sent");
    assert!((size..2 * size).contains(&sent), "the origin sent {sent} bytes for five copies of {size}");
}

#[test]
fn a_member_behind_a_link_with_a_small_mtu_gets_the_catalog() {
    if let Some(why) = Network::missing() {
        return skip("hosts with addresses of their own", &why);
    }
    let mut hosts = Hosts { cluster: Cluster::empty(), network: Network::star(2) };
    hosts.network.narrow(1, 1_280);
    let program = hosts.cluster.sleeper();
    for host in 0..2 {
        let mut node = hosts.cluster.host(&format!("n{}", host + 1));
        node.put_on(hosts.network.namespace(host), hosts.listen(host));
        hosts.cluster.admit(node);
        if host == 0 {
            // More data than fits into one packet.
            for service in 1..=5 {
                hosts.cluster[0].deploys(&format!("web{service}"), "1", &program);
            }
        }
    }
    eventually("the catalog to arrive", || {
        (1..=5).all(|one| hosts.cluster[1].knows(&format!("web{one}"))).then_some(())
    });
    hosts.cluster.settled();
    hosts.are_well();
}

#[test]
fn members_meet_again_at_once_when_a_firewall_has_forgotten_their_connections() {
    let Some(mut hosts) = Hosts::start(2) else { return };
    let program = hosts.cluster.sleeper();
    // The firewall also tracks connections that predate the rule, and forgets them with the others.
    hosts.network.watch_connections();
    hosts.network.forget_connections();
    let forgotten = Instant::now();
    hosts.cluster[0].deploys("of-n1", "1", &program);
    hosts.cluster[1].deploys("of-n2", "1", &program);
    for node in &hosts.cluster.nodes {
        eventually("both updates", || (node.knows("of-n1") && node.knows("of-n2")).then_some(()));
    }
    tell("after a firewall had forgotten all, updates passed both ways within", forgotten);
    hosts.cluster.settled();
}
