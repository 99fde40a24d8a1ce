//! Compose projects on two hosts. `tests/compose/` compares those on one host with Docker.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::compose::put;
use super::fixture::TestImage;
use crate::cluster::{Answer, Cluster, Node, eventually};
use crate::netns::Network;
use crate::skip::skip;

/// Hosts with nodes that have the image `localhost:1/a`, which has `VOLUME /data`.
fn cluster(count: u8) -> Option<(Network, Cluster)> {
    if let Some(why) = Network::missing() {
        skip("Compose projects", &why);
        return None;
    }
    let image = TestImage::busybox()?
        .config(json!({ "Cmd": ["httpd", "-f", "-h", "/etc"], "StopSignal": "SIGKILL", "Volumes": { "/data": {} } }));
    let (network, mut cluster) = (Network::star(count), Cluster::empty());
    for host in 0..usize::from(count) {
        let mut node = cluster.host(&format!("n{}", host + 1));
        node.put_on(network.namespace(host), format!("{}:0", network.address(host)));
        cluster.admit(node);
    }
    cluster.settled();
    image.load(&cluster[0], "localhost:1/a");
    Some((network, cluster))
}

/// Deploys a project in which `A` stands for the image.
fn up(cluster: &Cluster, through: usize, text: &str) -> Answer {
    let file = put(cluster, "shop/compose.yaml", text.replace("{A", "{image: 'localhost:1/a'"));
    cluster[through].run(&["up", &file])
}

fn shell(node: &Node, part: &str, line: &str) -> Answer {
    node.run(&["exec", &format!("shop-{part}-0"), "--", "sh", "-c", line])
}

#[test]
fn no_later_deploy_changes_the_data_that_a_mount_shows() {
    let Some((_network, cluster)) = cluster(2) else { return };
    let (node, key) = (&cluster[0], put(&cluster, "shop/conf/key", "1"));
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let settings = put(&cluster, "shop/conf/settings", "1");
    let text = "{volumes: {files: }, services: {db: {A, volumes: ['./conf:/conf', './media:/media']},
        app: {A, volumes: ['files:/files']}, web: {A, volumes: ['files:/files:ro']}}}";
    up(&cluster, 0, text).done();
    let write = "chown -R 7 /conf && for path in /conf/key /data/a /media/a; do echo own >$path; done";
    shell(node, "db", write).done();
    shell(node, "app", "echo own >/files/a && echo own >/data/a").done();
    shell(node, "web", "echo own >/files/a").refused(1, &[]);

    [&key, &settings, &put(&cluster, "shop/media/b", "")].iter().for_each(|path| fs::write(path, "2").unwrap());
    let said = up(&cluster, 1, text);
    assert!(said.code == 0 && said.stderr.contains("`/conf/key`"), "{said:?}");
    let has_data = || {
        let seen = shell(node, "db", "stat -c '%a %u' /conf/*; cat /conf/key /data/a /media/* /conf/settings").done();
        assert_eq!(seen, "600 7\n644 7\nown\nown\nown\n2");
        assert_eq!([shell(node, "app", "cat /data/a").done(), shell(node, "web", "cat /files/a").done()], ["own\n"; 2]);
    };
    has_data();
    assert!(node.ok(&["service", "info", "shop-db"]).contains("`/conf/key`"));
    node.ok(&["down", "shop", "--yes"]);
    up(&cluster, 1, text).done();
    has_data();
}

#[test]
fn names_lead_to_services_that_are_not_healthy_yet_on_any_host() {
    let Some((_network, cluster)) = cluster(2) else { return };
    let part = |other: &str, node: &str| {
        let check = format!("healthcheck: {{test: 'wget -qO- {other}/hostname', interval: 1s, start_period: 60s}}");
        format!("{{A, {check}, networks: [back], x-narun: {{nodes: [{{name: {node}}}]}}}}")
    };
    let services = format!("left: {}, right: {}, other: {{A}}", part("right", "n1"), part("left", "n2"));
    up(&cluster, 0, &format!("{{networks: {{back: {{internal: true}}}}, services: {{{services}}}}}")).done();
    let node = &cluster[0];
    assert!(shell(node, "left", "nslookup -type=a right 127.0.0.11").done().contains("Address: 24"));
    assert_eq!(shell(node, "left", "nslookup -type=a other").code, 1);
    assert_eq!(node.ok(&["exec", "--user", "7:8", "shop-right-0", "--", "sh", "-c", "id -u; id -G"]), "7\n8\n");
}

#[test]
fn a_closed_tunnel_port_between_the_services_of_a_project_is_a_problem() {
    let Some((network, cluster)) = cluster(2) else { return };
    for (host, name) in ["n1", "n2"].into_iter().enumerate() {
        let port = cluster[0].json(&["node", "info", name])["tunnel_port"].take();
        let closed = format!("chain input {{\ntype filter hook input priority 0; tcp dport {port} drop\n}}");
        network.namespace(host).tell("nft", &["-f", "-"], &format!("table inet own {{\n{closed}\n}}\n"));
    }
    let [left, right] = ["n1", "n2"].map(|node| format!("{{A, x-narun: {{nodes: [{{name: {node}}}]}}}}"));
    up(&cluster, 0, &format!("services: {{left: {left}, right: {right}}}")).done();
    let has_problem = || cluster[0].json(&["status"])["problems"].to_string().contains("tunnel-unreachable");
    eventually("the closed port to be a problem", || has_problem().then_some(()));
}

#[test]
fn a_firewall_is_a_problem_until_it_accepts_the_traffic_of_instances() {
    let Some((network, cluster)) = cluster(1) else { return };
    let (node, host) = (&cluster[0], network.namespace(0));
    // Neither chain drops by its policy.
    let chain =
        |hook| format!("chain {hook} {{\ntype filter hook {hook} priority 0; ct state new iifname != lo reject\n}}");
    host.tell("nft", &["-f", "-"], &format!("table inet own {{\n{}\n{}\n}}\n", chain("forward"), chain("input")));
    let said = up(&cluster, 0, "services: {web: {A, ports: ['8080:80']}, db: {A}}");
    assert!(said.stderr.contains(&SocketAddr::from((network.address(0), 8080)).to_string()), "{said:?}");
    let blocks = |traffic: &[&str]| {
        let problems = || node.json(&["status"])["problems"].take();
        let listed = || problems()[0]["message"].as_str().map(|text| text.split(", ").count()).unwrap_or_default();
        eventually(&format!("{traffic:?} to be blocked"), || (listed() == traffic.len()).then_some(()));
        assert!(traffic.iter().all(|word| problems().to_string().contains(word)), "{}", problems());
    };
    blocks(&["published", "outbound", "names"]);
    assert!(up(&cluster, 0, "services: {web: {A, ports: ['8080:80']}, db: {A}}").stderr.contains("firewall"));
    host.tell("nft", &["insert rule inet own forward iifname narun* accept"], "");
    host.tell("nft", &["insert rule inet own input iifname narun* ip daddr 127.0.0.1 accept"], "");
    blocks(&["published"]);
    host.tell("nft", &["insert rule inet own forward oifname narun* accept"], "");
    blocks(&[]);
}
