//! Formats nodes as tables and JSON. Pure.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use serde::Serialize;

use narun_client::wire;
use narun_client::wire::operations::{DepartedNode, Host, HostUsage};

use super::node_top::glance;
use crate::console::escape::{fields, one_line};
use crate::console::table::table;
use crate::console::words;

/// The JSON form of a `node list` row, and of `node info`.
#[derive(Serialize)]
pub(crate) struct Row<'a> {
    name: &'a str,
    status: &'a str,
    platform: Option<String>,
    version: Option<&'a str>,
    instances: u32,
    labels: &'a BTreeMap<String, String>,
    age: u64,
    key: &'a str,
    is_me: bool,
    addresses: &'a [String],
    since: &'a str,
    joined_at: &'a str,
    started_at: Option<&'a str>,
    role: &'a str,
    capacity: Option<&'a wire::Capacity>,
    drain: Option<&'a wire::Drain>,
    set_addresses: &'a [String],
    ingress_http: Option<&'a str>,
    ingress_https: Option<&'a str>,
    tunnel_port: Option<u16>,
    usage: Option<&'a HostUsage>,
}

/// An element of the JSON of `node list`.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Listed<'a> {
    Member(Box<Row<'a>>),
    Departed(&'a DepartedNode),
}

fn usage<'a>(node: &wire::Node, hosts: &'a [Host]) -> Option<&'a HostUsage> {
    hosts.iter().find(|host| host.node == node.name)?.usage.as_ref()
}

impl<'a> Row<'a> {
    pub(crate) fn new(node: &'a wire::Node, hosts: &'a [Host], now: DateTime<Utc>) -> Self {
        Self {
            name: &node.name,
            status: node.status.as_str(),
            platform: platform(node),
            version: node.version.as_deref(),
            instances: node.instances,
            labels: &node.labels,
            age: words::since(&node.joined_at, now).as_secs(),
            key: &node.key,
            is_me: node.is_me,
            addresses: &node.addresses,
            since: &node.since,
            joined_at: &node.joined_at,
            started_at: node.started_at.as_deref(),
            role: &node.role,
            capacity: node.capacity.as_ref(),
            drain: node.drain.as_ref(),
            set_addresses: &node.set_addresses,
            ingress_http: node.ingress_http.as_deref(),
            ingress_https: node.ingress_https.as_deref(),
            tunnel_port: node.tunnel_port,
            usage: usage(node, hosts),
        }
    }
}

fn platform(node: &wire::Node) -> Option<String> {
    Some(format!("{}/{}", node.os.as_ref()?, node.arch.as_ref()?))
}

/// Formats labels as `key=value`, separated by commas.
pub(crate) fn labels(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// A node's health and drain state, such as `alive, draining`.
pub(crate) fn status(node: &wire::Node) -> String {
    match &node.drain {
        Some(drain) => format!("{}, {}", node.status, drain.state),
        None => node.status.to_string(),
    }
}

pub(crate) fn list_text(nodes: &[wire::Node], hosts: &[Host], departed: &[DepartedNode], now: DateTime<Utc>) -> String {
    let row = |node: &wire::Node| {
        let [cpu, memory, disk, load] = glance(usage(node, hosts));
        [
            node.name.clone(),
            status(node),
            platform(node).unwrap_or_default(),
            node.version.clone().unwrap_or_default(),
            node.instances.to_string(),
            labels(&node.labels),
            words::age(words::since(&node.joined_at, now)),
            cpu,
            memory,
            disk,
            load,
        ]
    };
    let headings =
        ["NAME", "STATUS", "PLATFORM", "VERSION", "INSTANCES", "LABELS", "AGE", "CPU", "MEMORY", "DISK", "LOAD"];
    let left = |node: &DepartedNode| {
        headings.map(|heading| match heading {
            "NAME" => node.name.clone(),
            "STATUS" => node.status.clone(),
            "AGE" => words::age(words::since(&node.since, now)),
            _ => String::new(),
        })
    };
    table(headings, nodes.iter().map(row).chain(departed.iter().map(left)))
}

/// The text of `node info`.
pub(crate) fn info_text(node: &wire::Node, hosts: &[Host], now: DateTime<Utc>) -> String {
    let node = &fields(node);
    let ago = |moment: &str| format!("{} ({} ago)", words::seconds(moment), words::age(words::since(moment, now)));
    let mut lines = vec![
        ("Name", format!("{}{}", node.name, if node.is_me { " (the responding node)" } else { "" })),
        ("Status", format!("{} since {}", node.status, words::seconds(&node.since))),
    ];
    if let Some(drain) = &node.drain {
        let since = words::seconds(&drain.since);
        lines.push(("Drain", format!("{}, requested on {} at {since}", drain.state, drain.asked_at)));
        lines.extend(drain.left.iter().map(|left| ("", left_text(left))));
    }
    lines.extend([
        ("Role", node.role.clone()),
        ("Key", node.key.clone()),
        ("Platform", platform(node).unwrap_or_else(|| "not yet known".into())),
        ("Version", node.version.clone().unwrap_or_else(|| "not yet known".into())),
        ("Addresses", node.addresses.join(", ")),
    ]);
    if !node.set_addresses.is_empty() {
        lines.push(("", format!("{}, as set by `narun node address`", node.set_addresses.join(", "))));
    }
    let ingress = [("http", &node.ingress_http), ("https", &node.ingress_https)];
    let ingress: Vec<_> =
        ingress.iter().filter_map(|(scheme, at)| Some(format!("{scheme}://{}", at.as_ref()?))).collect();
    lines.extend((!ingress.is_empty()).then(|| ("Ingress", ingress.join(", "))));
    lines.extend(node.tunnel_port.map(|port| ("Tunnel", format!("port {port}"))));
    lines.extend([
        ("Labels", labels(&node.labels)),
        ("Instances", node.instances.to_string()),
        ("Joined", ago(&node.joined_at)),
    ]);
    lines.extend(node.started_at.as_ref().map(|at| ("Started", ago(at))));
    lines.extend(node.capacity.iter().flat_map(capacity));
    lines.extend(usage(node, hosts).map(|usage| {
        let [cpu, memory, disk, load] = glance(Some(usage)).map(|it| if it.is_empty() { "-".to_owned() } else { it });
        ("In use", format!("CPU {cpu}, memory {memory}, disk {disk}, load {load}"))
    }));
    lines.iter().map(|(name, value)| format!("{name:<10} {}\n", if value.is_empty() { "-" } else { value })).collect()
}

/// An instance that remains on a drained node, with the reason.
pub(crate) fn left_text(left: &wire::Left) -> String {
    format!("{}: {}", left.instance, one_line(&left.reason))
}

fn capacity(capacity: &wire::Capacity) -> [(&'static str, String); 6] {
    let landlock = match capacity.landlock_abi {
        0 => "none".to_owned(),
        version => format!("version {version}"),
    };
    let cgroups = match &capacity.cgroup_controllers[..] {
        [] => format!("{}; no usable controllers", capacity.cgroup),
        usable => format!("{}; the node can use {}", capacity.cgroup, usable.join(", ")),
    };
    [
        ("Cores", capacity.cores.to_string()),
        ("Memory", words::size(capacity.memory_bytes)),
        ("Kernel", capacity.kernel.clone()),
        ("Landlock", landlock),
        ("Cgroups", cgroups),
        ("Runs as", if capacity.is_root { "root" } else { "an ordinary user" }.to_owned()),
    ]
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn node(name: &str, status: &str) -> wire::Node {
        wire::Node {
            name: name.into(),
            key: "ab".repeat(32),
            status: status.into(),
            since: "2026-11-21T10:00:00.000Z".into(),
            is_me: name == "n1",
            os: Some("linux".into()),
            arch: Some("amd64".into()),
            version: Some("0.1.0".into()),
            addresses: vec!["10.0.0.1:7470".into()],
            labels: BTreeMap::from([("zone".into(), "a".into()), ("disk".into(), "ssd".into())]),
            joined_at: "2026-11-20T10:30:00.000Z".into(),
            started_at: Some("2026-11-21T10:29:00.000Z".into()),
            instances: 3,
            role: "member".into(),
            capacity: Some(wire::Capacity {
                cores: 4,
                memory_bytes: 8 << 30,
                kernel: "6.12.0".into(),
                landlock_abi: 6,
                cgroup: "hybrid".into(),
                cgroup_controllers: vec!["cpu".into(), "memory".into()],
                is_root: true,
            }),
            drain: None,
            set_addresses: Vec::new(),
            http: None,
            ingress_http: None,
            ingress_https: None,
            tunnel_port: None,
        }
    }

    pub(crate) fn now() -> DateTime<Utc> {
        DateTime::parse_from_rfc3339("2026-11-21T10:30:00Z").unwrap().to_utc()
    }

    #[test]
    fn members_are_shown_in_a_table() {
        let silent = wire::Node { os: None, version: None, labels: BTreeMap::new(), ..node("n2", "unknown") };
        let usage = HostUsage { cpu_percent: Some(7.0), memory_used_bytes: 1, memory_bytes: 4, ..HostUsage::default() };
        let host = Host { node: "n1".into(), usage: Some(usage), error: None };
        let since = "2026-11-21T10:25:00.000Z".into();
        let left =
            DepartedNode { name: "n3".into(), key: String::new(), status: "left".into(), since, removed_by: None };
        assert_eq!(
            list_text(&[node("n1", "alive"), silent], &[host], &[left], now()),
            "\
NAME  STATUS   PLATFORM     VERSION  INSTANCES  LABELS           AGE   CPU  MEMORY  DISK  LOAD
n1    alive    linux/amd64  0.1.0    3          disk=ssd,zone=a  1d0h  7%   25%     -     0.00
n2    unknown  -            -        3          -                1d0h  -    -       -     -
n3    left     -            -        -          -                5m    -    -       -     -
"
        );
    }

    #[test]
    fn a_drain_is_shown_beside_what_is_thought_of_the_member() {
        let left = wire::Left { instance: "web-0".into(), reason: "no other node can take it".into() };
        let drain = |state: &str, left| wire::Drain {
            state: state.into(),
            since: "2026-11-21T10:20:00.000Z".into(),
            asked_at: "n2".into(),
            left,
        };
        let draining = wire::Node { drain: Some(drain("draining", vec![left])), ..node("n1", "alive") };
        let drained = wire::Node { drain: Some(drain("drained", vec![])), ..node("n3", "down") };
        let list = list_text(&[draining.clone(), drained], &[], &[], now());
        assert!(
            list.contains("n1    alive, draining  linux/amd64") && list.contains("n3    down, drained    linux"),
            "{list}"
        );
        let info = info_text(&draining, &[], now());
        let told = "Drain      draining, requested on n2 at 2026-11-21T10:20:00Z\n           web-0: no other node can take it\n";
        assert!(info.contains(told), "{info}");
    }

    #[test]
    fn one_member_is_shown_in_full() {
        let text = info_text(&node("n1", "alive"), &[], now());
        assert!(text.contains("Name       n1 (the responding node)\n"), "{text}");
        assert!(text.contains("Started    2026-11-21T10:29:00Z (1m ago)\n"), "{text}");
        assert!(text.contains("Memory     8.0 GiB\n") && text.contains("Landlock   version 6\n"), "{text}");
        assert!(text.contains("Cgroups    hybrid; the node can use cpu, memory\n"), "{text}");
    }

    #[test]
    fn the_keys_are_a_contract() {
        let node = node("n1", "alive");
        let row = serde_json::to_value(Row::new(&node, &[], now())).unwrap();
        let keys: Vec<_> = row.as_object().unwrap().keys().cloned().collect();
        assert_eq!(
            keys,
            [
                "name",
                "status",
                "platform",
                "version",
                "instances",
                "labels",
                "age",
                "key",
                "is_me",
                "addresses",
                "since",
                "joined_at",
                "started_at",
                "role",
                "capacity",
                "drain",
                "set_addresses",
                "ingress_http",
                "ingress_https",
                "tunnel_port",
                "usage"
            ]
        );
        assert_eq!(row["age"], 86_400);
    }
}
