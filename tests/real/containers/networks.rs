//! A network per instance. Every node that runs as root is in a network namespace that its test made.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::fixture::{Layer, TestImage};
use crate::cluster::{Answer, Cluster, Node, WAIT_MAX, eventually, free_port, text};
use crate::host::{again_unprivileged, hang, is_root, kill};
use crate::netns::{Namespace, Network};
use crate::skip::skip;
use crate::traffic::fixture::Ingress;

const IMAGE: &str = "localhost:1/web:1";

/// How long a packet that must not arrive is waited for. Others take microseconds.
const SILENCE: Duration = Duration::from_millis(200);

/// Responds with the variable `WHO` and the client's address.
const PAGE: &str = "#!/bin/sh\necho\necho $WHO $REMOTE_ADDR\n";

/// An image with a web server on port 80.
fn image() -> Option<TestImage> {
    let files = Layer::default().dir("www", 0o755).dir("www/cgi-bin", 0o755).file("www/cgi-bin/who", 0o755, PAGE);
    let command = ["httpd", "-f", "-p", "0.0.0.0:80", "-h", "/www"];
    Some(TestImage::busybox()?.layer(files).config(serde_json::json!({ "Cmd": command, "StopSignal": "SIGKILL" })))
}

/// Hosts without nodes, and the image.
fn hosts(count: u8) -> Option<(Network, TestImage)> {
    if let Some(why) = Network::missing() {
        skip("a network per instance", &why);
        return None;
    }
    Some((Network::star(count), image()?))
}

fn node_on(cluster: &Cluster, name: &str, network: &Network, host: usize) -> Node {
    let mut node = cluster.host(name);
    node.put_on(network.namespace(host), format!("{}:0", network.address(host)));
    node
}

fn deploy(cluster: &Cluster, name: &str, who: &str, fields: &str) -> Answer {
    let env = format!("env: [{{name: WHO, value: {who}}}]");
    let spec = format!("{{name: {name}, tag: {who}, image: '{IMAGE}', {env}, {fields}}}");
    cluster[0].run(&["deploy", "--config", &cluster.file("spec.yaml", spec), "--wait"])
}

/// The page at this address, as seen from a namespace.
fn page(from: &Namespace, address: impl Into<SocketAddr>) -> Option<String> {
    let address = address.into();
    read_page(from.inside(|| TcpStream::connect_timeout(&address, SILENCE)).ok()?)
}

fn read_page(mut stream: TcpStream) -> Option<String> {
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    stream.write_all(b"GET /cgi-bin/who HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.lines().last().map(str::to_owned)
}

/// Waits until a page starts with `who`, and returns the client's address on it.
fn serves(from: &Namespace, address: (Ipv4Addr, u16), who: &str) -> String {
    let client = || Some(page(from, address)?.strip_prefix(who)?.trim().to_owned());
    eventually(&format!("`{who}` at {address:?}"), client)
}

fn udp(at: &Namespace, address: (Ipv4Addr, u16)) -> UdpSocket {
    let socket = at.inside(|| UdpSocket::bind(address)).unwrap();
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    socket
}

/// Sends a datagram, and returns its source if it arrives at `receiver`.
fn arrives(sender: &UdpSocket, to: (Ipv4Addr, u16), receiver: &UdpSocket) -> Option<SocketAddr> {
    sender.send_to(b"x", to).ok()?;
    receiver.recv_from(&mut [0; 8]).ok().map(|(_, from)| from)
}

fn shell(node: &Node, instance: &str, line: &str) -> Answer {
    node.run(&["exec", instance, "--", "sh", "-c", line])
}

/// The namespace and the address of a service's only instance.
fn inside(node: &Node, service: &str) -> (Namespace, Ipv4Addr) {
    let namespace = Namespace::of(node.running(service, 1)[0].pid());
    let listed = namespace.tell("ip", &["-4", "-brief", "address", "show", "eth0"], "");
    let address = listed.split_whitespace().find_map(|word| word.strip_suffix("/32")?.parse().ok());
    (namespace, address.unwrap())
}

fn tables(host: &Namespace) -> String {
    host.tell("nft", &["list", "tables"], "")
}

fn forwards(host: &Namespace) -> bool {
    host.inside(|| fs::read_to_string("/proc/sys/net/ipv4/conf/eth0/forwarding")).unwrap().trim() != "0"
}

const ANY: (Ipv4Addr, u16) = (Ipv4Addr::UNSPECIFIED, 0);
const LOCAL: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// Runs a test whose processes see this `/etc/resolv.conf`.
fn with_resolver(text: &str, test: impl FnOnce() + Send) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let none = None::<&str>;
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
            mount(Some(file.path()), "/etc/resolv.conf", none, MsFlags::MS_BIND, none).unwrap();
            test();
        });
    });
}

/// Responds to a query for an IPv4 address with this one, and to all other queries with no record.
fn answer(query: &[u8], address: Ipv4Addr) -> Vec<u8> {
    let mut response = query.to_vec();
    response[2..4].copy_from_slice(&[0x81, 0x80]);
    if query.ends_with(&[0, 1, 0, 1]) {
        response[7] = 1;
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4].into_iter().chain(address.octets()));
    }
    response
}

#[test]
fn two_images_listen_on_one_port_and_reach_the_outside() {
    let Some((network, image)) = hosts(2) else { return };
    with_resolver("nameserver 127.0.0.53\n", || {
        let (host, outside, public) = (network.namespace(0), network.namespace(1), network.address(0));
        let mut cluster = Cluster::empty();
        cluster.admit(node_on(&cluster, "n1", &network, 0));
        let node = &cluster[0];
        image.load(node, IMAGE);
        let ports =
            "ports: [{name: http, port: 8080, target: 80}, {name: log, port: 5140, target: 514, protocol: udp}]";
        deploy(&cluster, "a", "a1", &format!("{ports}, health: {{tcp: {{}}}}")).done();
        deploy(&cluster, "b", "b1", "user: app, ports: [{name: http, port: 8081, target: 80, address: 127.0.0.1}]")
            .done();
        let (in_a, _) = inside(node, "a");

        // Published ports.
        assert_eq!(serves(&outside, (public, 8080), "a1"), network.address(1).to_string());
        for (from, address) in [(&host, LOCAL), (&host, public), (&in_a, public)] {
            serves(from, (address, 8080), "a1");
        }
        serves(&host, (LOCAL, 8081), "b1");
        assert_eq!(page(&outside, (public, 8081)), None);
        assert!(host.inside(|| TcpListener::bind((public, 8080))).is_err());
        let endpoints = [0, 1].map(|at| text(&node.json(&["service", "endpoints", "a"])[at]["address"]));
        assert_eq!(endpoints, [8080, 5140].map(|port| format!("{public}:{port}")));
        let conflict = deploy(&cluster, "c", "c1", "ports: [{name: http, port: 8080, target: 80}]");
        assert!(conflict.code != 0 && conflict.stderr.contains("port 8080 (`http`) is in use"), "{conflict:?}");

        // A UDP client that keeps its port follows a restart.
        let client = udp(&outside, ANY);
        assert!(arrives(&client, (public, 5140), &udp(&in_a, (ANY.0, 514))).is_some());
        deploy(&cluster, "a", "a2", ports).done();
        let server = udp(&inside(node, "a").0, (ANY.0, 514));
        let from = arrives(&client, (public, 5140), &server).unwrap();
        server.send_to(b"y", from).unwrap();
        assert_eq!(client.recv_from(&mut [0; 8]).unwrap().1, (public, 5140).into());

        // Outbound connections, with a resolver on the host's loopback interface.
        let resolver = udp(&host, (Ipv4Addr::new(127, 0, 0, 53), 53));
        let listener = outside.inside(|| TcpListener::bind((network.address(1), 7000))).unwrap();
        listener.set_nonblocking(true).unwrap();
        let client = node.command(&["exec", "b-0", "--", "sh", "-c", "nc far.test 7000 </dev/null"]).spawn();
        let from = eventually("a connection from the instance", || {
            let mut query = [0; 512];
            if let Ok((len, from)) = resolver.recv_from(&mut query) {
                assert!(from.ip().is_loopback());
                resolver.send_to(&answer(&query[..len], network.address(1)), from).unwrap();
            }
            listener.accept().ok().map(|(_, from)| from.ip())
        });
        assert_eq!(from, public);
        client.unwrap().wait().unwrap();
    });
}

#[test]
fn instances_are_isolated_and_the_host_is_no_router() {
    let Some((network, image)) = hosts(2) else { return };
    let (host, outside, far) = (network.namespace(0), network.namespace(1), network.address(1));
    // A neighbor whose default route is the host.
    let (neighbor, near) = (Namespace::new().unwrap(), Ipv4Addr::new(192, 0, 2, 1));
    host.ip(&format!("link add name side type veth peer name eth0 netns {}\n", neighbor.path()));
    host.ip("addr add 192.0.2.1/24 dev side\nlink set side up\nroute add 10.87.0.0/24 dev side\n");
    neighbor.ip("addr add 192.0.2.2/24 dev eth0\nlink set eth0 up\nroute add default via 192.0.2.1\n");
    let mut clusters = [Cluster::empty(), Cluster::empty()];
    for cluster in &mut clusters {
        cluster.admit(node_on(cluster, "n1", &network, 0));
        image.load(&cluster[0], IMAGE);
        deploy(cluster, "a", "a1", "").done();
    }
    let ports = "ports: [{name: a, port: 900, protocol: udp}, {name: b, port: 901, protocol: udp, address: 127.0.0.1}]";
    deploy(&clusters[0], "b", "b1", ports).done();
    let [(in_a, a), (in_b, b), (in_other, other)] =
        [(0, "a"), (0, "b"), (1, "a")].map(|(cluster, service)| inside(&clusters[cluster][0], service));
    assert_eq!([a, other].map(|address| address.octets()[2]), [16, 32], "each node avoids the routes and the other");

    // No other program removes the table.
    host.tell("nft", &["flush", "ruleset"], "");
    let (from_a, from_neighbor, at_far) = (udp(&in_a, ANY), udp(&neighbor, ANY), udp(&outside, (far, 900)));
    let at_b = udp(&in_b, (b, 900));
    eventually("the neighbor's link", || arrives(&from_neighbor, (near, 900), &at_b));
    assert!(arrives(&from_a, (far, 900), &at_far).is_some());
    assert_eq!(arrives(&from_neighbor, (far, 900), &at_far), None);
    for sender in [&from_a, &from_neighbor, &udp(&in_other, ANY)] {
        assert_eq!(arrives(sender, (b, 900), &at_b), None);
    }

    // An instance that can configure its network still has only its own address.
    let at_host = udp(&host, (near, 902));
    assert!(arrives(&from_a, (near, 902), &at_host).is_some());
    in_a.ip(&format!("addr add {b}/32 dev eth0\n"));
    assert_eq!(arrives(&udp(&in_a, (b, 0)), (near, 902), &at_host), None);

    // Only the host reaches its loopback addresses.
    let (at_loopback, behind_loopback) = (udp(&host, (LOCAL, 902)), udp(&in_b, (b, 901)));
    in_a.ip("addr flush dev lo\n");
    for (namespace, sender) in [(&in_a, &from_a), (&neighbor, &from_neighbor)] {
        namespace.inside(|| fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "1")).unwrap();
        assert_eq!(arrives(sender, (LOCAL, 902), &at_loopback), None);
        assert_eq!(arrives(sender, (LOCAL, 901), &behind_loopback), None);
    }
    assert!(arrives(&at_loopback, (LOCAL, 901), &behind_loopback).is_some());

    // The last node restores the host's settings, even if its namespaces are still open.
    clusters[1][0].ok(&["stop"]);
    assert!(forwards(&host));
    clusters[0][0].ok(&["stop"]);
    eventually("the host to be restored", || (!forwards(&host) && tables(&host).is_empty()).then_some(()));
    assert!(!host.tell("ip", &["link"], "").contains("narun"));
}

#[test]
fn a_published_port_survives_updates_and_failures() {
    let Some((network, image)) = hosts(1) else { return };
    let (host, port) = (network.namespace(0), (LOCAL, 8080));
    let mut cluster = Cluster::empty();
    cluster.admit(node_on(&cluster, "n1", &network, 0));
    image.load(&cluster[0], IMAGE);
    let fields = "ports: [{name: http, port: 8080, target: 80}], order: start-first, health: {tcp: {}}";
    deploy(&cluster, "web", "v1", fields).done();
    std::thread::scope(|scope| {
        // The new run listens only after a second.
        let slow = format!("{fields}, preStart: [sleep, '1']");
        let cluster = &cluster;
        scope.spawn(move || deploy(cluster, "web", "v2", &slow).done());
        // A gap would be short, so the requests follow each other at once. The image's stop signal, SIGKILL, may reset
        // one that is in progress.
        let request = || match host.inside(|| TcpStream::connect(port)) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => None,
            connected => read_page(connected.expect("a connection")),
        };
        let began = Instant::now();
        while !request().is_some_and(|page| page.starts_with("v2")) {
            assert!(began.elapsed() < WAIT_MAX, "the new run does not get the port");
        }
    });

    let run = cluster[0].running("web", 1).remove(0).run;
    cluster[0].crash();
    serves(&host, port, "v2");
    cluster[0].start();
    assert_eq!(cluster[0].running("web", 1)[0].run, run);

    let node = &cluster[0];
    let worker = || {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", node.keeper_pid().unwrap())).unwrap();
        let is_worker =
            |pid: &&str| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it == "narun-network\n");
        children.split_whitespace().find(is_worker).unwrap().parse::<i32>().unwrap()
    };
    for fault in [&|| kill(worker()), &|| hang(worker()), &|| kill(node.keeper_pid().unwrap())] as [&dyn Fn(); 3] {
        let old = node.running("web", 1).remove(0).run;
        fault();
        eventually("another run", || node.instances("web").iter().find(|one| one.runs() && one.run != old).map(drop));
        serves(&host, port, "v2");
        assert_eq!(tables(&host).matches("narun-").count(), 1);
    }

    node.ok(&["service", "stop", "web"]);
    eventually("the port to be free", || host.inside(|| TcpListener::bind(port)).ok());
    assert!(!host.tell("nft", &["list", "ruleset"], "").contains("8080"));
}

#[test]
fn services_of_an_app_resolve_by_name_on_any_host() {
    let Some((network, image)) = hosts(2) else { return };
    let mut cluster = Cluster::empty();
    let mut first = node_on(&cluster, "n1", &network, 0);
    let ingress = Ingress::on(&mut first);
    cluster.admit(first);
    cluster.admit(node_on(&cluster, "n2", &network, 1));
    cluster.settled();
    let node = &cluster[0];
    image.load(node, IMAGE);
    deploy(&cluster, "mail", "mail", "ports: [{name: http, target: 80}], nodes: [{name: n2}]").done();
    let part = |who: &str, on: &str, fields: &str| {
        format!(
            "  {who}: {{image: '{IMAGE}', env: [{{name: WHO, value: {who}}}], nodes: [{{name: {on}}}], {fields}}}\n"
        )
    };
    let fetch = "wget -qO- http://db/cgi-bin/who && wget -qO- http://$NARUN_CONNECT_MAIL_ADDRESS/cgi-bin/who";
    let web =
        format!("connect: [mail], dependsOn: [db], preStart: [sh, -c, '{fetch}'], preDeploy: [sh, -c, '{fetch}']");
    let db = "aliases: [store.internal], health: {tcp: {port: 80}}, routes: [{host: db.test, port: 80, tls: off}]";
    let mut app = format!("name: shop\nservices:\n{}{}", part("web", "n1", &web), part("db", "n2", db));
    node.ok(&["up", &cluster.file("shop/narun.yaml", &app)]);
    let who = |instance: &str, name: &str| {
        let page = shell(node, instance, &format!("wget -qO- http://{name}/cgi-bin/who"));
        page.stdout.split(' ').next().unwrap_or_default().to_owned()
    };
    for (name, wanted) in [("db", "db"), ("shop-db", "db"), ("store.internal", "db"), ("mail", "mail"), ("web", "web")]
    {
        assert_eq!(who("shop-web-0", name), wanted, "{name}");
    }
    eventually("`db` to reach `web`", || (who("shop-db-0", "web") == "web").then_some(()));
    assert!(network.namespace(0).inside(|| ingress.responds("db.test", "/cgi-bin/who", 200)).body.contains("db "));

    // Knowing a virtual address is not enough.
    let address = shell(node, "shop-web-0", "grep -w mail /etc/hosts | cut -f1").done();
    assert_eq!([who("shop-web-0", address.trim()), who("shop-db-0", address.trim())], ["mail", ""]);

    // A new service becomes resolvable in instances that started before their node did.
    let run = node.running("shop-web", 1).remove(0).run;
    app += &part("cache", "n1", "");
    let file = cluster.file("shop/narun.yaml", &app);
    cluster[0].crash();
    cluster[0].start();
    let node = &cluster[0];
    node.ok(&["up", &file]);
    eventually("`cache` to resolve", || {
        shell(node, "shop-web-0", "wget -qO- http://cache/cgi-bin/who").stdout.starts_with("cache").then_some(())
    });
    assert_eq!(node.running("shop-web", 1)[0].run, run);
}

#[test]
fn without_root_an_image_uses_the_hosts_network() {
    if is_root() {
        let name = "containers::networks::without_root_an_image_uses_the_hosts_network";
        return again_unprivileged(name, name);
    }
    let Some(image) = image() else { return };
    let (cluster, port) = (Cluster::start(1), free_port());
    image.load(&cluster[0], IMAGE);
    let command = "command: httpd, args: [-f, -p, '127.0.0.1:${NARUN_PORT_HTTP}'], health: {tcp: {}}";
    deploy(&cluster, "web", "v1", &format!("{command}, ports: [{{name: http, port: 1, target: {port}}}]")).done();
    let info = cluster[0].ok(&["service", "info", "web"]);
    assert!(info.contains("uses the host's network") && info.contains(&format!("ports: http {port}")), "{info}");
}

#[test]
fn steps_and_builds_have_their_own_networks_and_reach_the_outside() {
    let Some((network, image)) = hosts(2) else { return };
    let mut cluster = Cluster::empty();
    cluster.admit(node_on(&cluster, "n1", &network, 0));
    let node = &cluster[0];
    image.load(node, IMAGE);
    // The host's port is taken, and the listener's backlog accepts the connections.
    let _taken = network.namespace(0).inside(|| TcpListener::bind((ANY.0, 7000))).unwrap();
    let outside = network.namespace(1).inside(|| TcpListener::bind((network.address(1), 7000))).unwrap();
    let line = format!("httpd -p 7000 && nc {} 7000 -e true", network.address(1));

    let workflow = format!("{{name: ci, steps: [{{image: 'docker://{IMAGE}', run: '{line}'}}]}}");
    node.ok(&["workflow", "deploy", &cluster.file("ci.yaml", workflow)]);
    node.ok(&["workflow", "run", "ci", "--wait"]);
    let source = cluster.file("code/source", "");
    node.ok(&["deploy", "--name", "web", "--image", IMAGE, "--build", &line, source.trim_end_matches("/source")]);
    outside.set_nonblocking(true).unwrap();
    for _ in 0..2 {
        assert_eq!(eventually("a connection", || outside.accept().ok()).1.ip(), network.address(0));
    }
}
