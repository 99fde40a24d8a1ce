//! Responses to queries, read with an independent DNS library.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use proptest::prelude::*;
use simple_dns::rdata::RData;
use simple_dns::{Packet, PacketFlag, RCODE, ResourceRecord};

use narun_core::ids::{BlobHash, NodeKey, NodeName, ServiceName};
use narun_core::ports::GivenPort;
use narun_core::time::Wall;
use narun_crdt::admission::Role;
use narun_engine::endpoints;
use narun_engine::view::{
    InstanceState, InstanceView, Me, NodeStatus, NodeView, RevisionStatus, RevisionView, ServiceView, View,
};
use narun_spec::ServiceSpec;

use super::message::kind::{A, AAAA, ANY, AXFR, NS, SOA, SRV};
use super::{Transport, respond};

const KEY: NodeKey = NodeKey([1; 32]);

/// The node `n1` with these addresses, and `replicas` ready instances of one service. Their `ports` count from 20000.
fn view(addresses: &[&str], name: &str, fields: &str, replicas: u16) -> View {
    let node = NodeView {
        key: KEY,
        name: NodeName::new("n1").unwrap(),
        status: NodeStatus::Alive,
        since: Wall(0),
        is_me: true,
        role: Role::MEMBER,
        os: None,
        arch: None,
        version: None,
        addresses: addresses.iter().map(|host| format!("{host}:7470")).collect(),
        labels: Vec::new(),
        joined_at: Wall(0),
        started_at: None,
        instances: 0,
        capacity: None,
        drain: None,
        set_addresses: Vec::new(),
        zones: None,
        clock_ahead_ms: None,
        programs: [].into(),
        proxy: None,
        http: None,
    };
    let spec = Arc::new(ServiceSpec::parse(&format!("{{name: {name}, tag: v1, {fields}}}")).unwrap());
    let name = ServiceName::new(name).unwrap();
    let instance = |index: u16| InstanceView {
        service: name.clone(),
        index: index.into(),
        node_key: KEY,
        node: node.name.clone(),
        node_status: NodeStatus::Alive,
        state: InstanceState::Running,
        ready: true,
        revision: 1,
        current: true,
        wanted: true,
        run: None,
        pid: None,
        started_at: None,
        restarts: 0,
        exit: None,
        error: None,
        retry_at: None,
        pending: None,
        enforced: Default::default(),
        ports: Vec::from_iter(spec.ports.iter().map(|port| GivenPort {
            name: port.name.clone(),
            wanted: None,
            port: Some(20_000 + index),
            published: None,
        })),
        unhealthy: None,
        replaced: false,
        superseded: false,
    };
    let instances = Arc::new((0..replicas).map(instance).collect());
    let current = RevisionView {
        number: 1,
        id: String::new(),
        spec,
        images: Vec::new(),
        is_released: false,
        stopped: false,
        author: String::new(),
        by: None,
        files: Vec::new(),
        at: Wall(0),
        cause: String::new(),
        reason: None,
        like: None,
        origin: 0,
        placed: Vec::new(),
        status: RevisionStatus::Current,
        launch_hash: BlobHash::of(b""),
        health: None,
        was_complete: false,
        failure: None,
    };
    let service = ServiceView { name, current, history: Vec::new(), wanted: Vec::new() };
    View {
        me: Arc::new(Me { name: Some(node.name.clone()), ..Me::default() }),
        nodes: Arc::new(vec![Arc::new(node)]),
        services: Arc::new(vec![Arc::new(service)]),
        instances,
        ..View::default()
    }
}

fn web(replicas: u16) -> View {
    view(&["10.0.0.1"], "web", "ports: [{name: http}]", replicas)
}

/// A query with the ID 0, for the class IN.
fn query(name: &str, kind: u16) -> Vec<u8> {
    let mut bytes = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        bytes.push(label.len().try_into().unwrap());
        bytes.extend(label.bytes());
    }
    [&bytes[..], &[0], &kind.to_be_bytes(), &[0, 1]].concat()
}

/// Appends an OPT record with the DO flag and an unknown option.
fn with_edns(mut query: Vec<u8>, payload_len: u16, version: u8) -> Vec<u8> {
    query[11] += 1;
    [&query[..], &[0, 0, 41], &payload_len.to_be_bytes(), &[0, version, 0x80, 0, 0, 4, 0xfd, 0xe9, 0, 0]].concat()
}

fn text(record: &ResourceRecord<'_>) -> String {
    match &record.rdata {
        RData::A(a) => Ipv4Addr::from(a.address).to_string(),
        RData::AAAA(aaaa) => Ipv6Addr::from(aaaa.address).to_string(),
        RData::SRV(srv) => format!("{}:{}", srv.target, srv.port),
        RData::NS(server) => server.0.to_string(),
        RData::SOA(soa) => format!("{} SOA {} {}", record.name, soa.mname, soa.minimum),
        other => panic!("unexpected record: {other:?}"),
    }
}

/// The answers to a query, or `None` for NXDOMAIN. Checks that exactly the negative responses have the SOA record.
#[track_caller]
fn ask(view: &View, name: &str, kind: u16) -> Option<Vec<String>> {
    let bytes = respond(view, &query(name, kind), Transport::Tcp).unwrap();
    let response = Packet::parse(&bytes).unwrap();
    assert!(response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_DESIRED), "{name}");
    let authority: Vec<String> = response.name_servers.iter().map(text).collect();
    assert_eq!(authority, Vec::from_iter(response.answers.is_empty().then_some("narun SOA n1.node.narun 1")), "{name}");
    (response.rcode() != RCODE::NameError).then(|| response.answers.iter().map(text).collect())
}

#[test]
fn a_truncated_response_is_flagged_and_always_has_the_same_instances() {
    let view = web(2_000);
    for (transport, payload_len, len_max, count) in [
        (Transport::Udp, None, 512, 14),
        (Transport::Udp, Some(0), 512, 14),
        (Transport::Udp, Some(4096), 1232, 35),
        (Transport::LoopbackUdp, Some(u16::MAX), 8192, 246),
        (Transport::Tcp, Some(512), 65_535, 1_984),
    ] {
        let mut firsts = BTreeSet::new();
        for id in 0..3 {
            let mut query = query("_http._tcp.web.narun", SRV);
            query[1] = id;
            let query = payload_len.map_or(query.clone(), |len| with_edns(query, len, 0));
            let bytes = respond(&view, &query, transport).unwrap();
            assert!(bytes.len() <= len_max);
            let response = Packet::parse(&bytes).unwrap();
            assert!(response.has_flags(PacketFlag::TRUNCATION));
            assert_eq!((response.id(), response.opt().is_some()), (id.into(), payload_len.is_some()));
            let wanted: BTreeSet<String> =
                (0..count).map(|index| format!("n1.node.narun:{}", 20_000 + index)).collect();
            assert_eq!(response.answers.iter().map(text).collect::<BTreeSet<_>>(), wanted, "{transport:?}");
            firsts.insert(text(&response.answers[0]));
        }
        assert_eq!(firsts.len(), 3);
    }
}

#[test]
fn each_srv_record_gets_an_address_while_there_is_space() {
    for (replicas, addresses) in [(3, 3), (12, 2), (14, 0)] {
        let bytes = respond(&web(replicas), &query("_http._tcp.web.narun", SRV), Transport::Udp).unwrap();
        let response = Packet::parse(&bytes).unwrap();
        assert!(!response.has_flags(PacketFlag::TRUNCATION));
        let additional = response.additional_records.iter().map(|record| format!("{} {}", record.name, text(record)));
        assert_eq!(additional.collect::<Vec<_>>(), vec!["n1.node.narun 10.0.0.1"; addresses]);
    }
}

#[test]
fn only_names_without_records_and_descendants_are_missing() {
    let mut view = view(&["10.0.0.1"], "api.shop", "ports: [{name: http}]", 0);
    Arc::make_mut(&mut Arc::make_mut(&mut view.nodes)[0]).name = NodeName::new("n1.rack").unwrap();
    for name in ["", "node.", "rack.node.", "shop.", "api.shop.", "_tcp.api.shop.", "_http._tcp.api.shop."] {
        assert_eq!(ask(&view, &format!("{name}narun"), A), Some(Vec::new()), "{name}");
    }
    for name in ["api", "hop", "n1.node", "_tcp.shop", "_ftp._tcp.api.shop", "_http._sctp.api.shop", "*"] {
        assert_eq!(ask(&view, &format!("{name}.narun"), A), None, "{name}");
    }
    assert_eq!(ask(&view, "N1.Rack.node.NARUN", ANY).unwrap(), ["10.0.0.1"]);
    assert_eq!(ask(&view, "narun", SOA).unwrap(), ["narun SOA n1.node.narun 1"]);
    assert_eq!(ask(&view, "narun", NS).unwrap(), ["n1.node.narun"]);
}

#[test]
fn a_service_may_be_named_node() {
    let view = view(&["10.0.0.1"], "node", "ports: [{name: http}]", 1);
    assert_eq!(ask(&view, "_http._tcp.node.narun", SRV).unwrap(), ["n1.node.narun:20000"]);
    assert_eq!(ask(&view, "n1.node.narun", A).unwrap(), ["10.0.0.1"]);
}

#[test]
fn the_protocol_label_selects_sockets() {
    let fields =
        "ports: [{name: game}], sockets: [{name: http, address: '80'}, {name: log, address: '514', protocol: udp}]";
    let view = view(&["10.0.0.1"], "web", fields, 2);
    for (name, count) in [
        ("_http._tcp", Some(1)),
        ("_http._udp", None),
        ("_log._udp", Some(1)),
        ("_log._tcp", None),
        ("_game._udp", Some(2)),
    ] {
        assert_eq!(ask(&view, &format!("{name}.web.narun"), SRV).map(|records| records.len()), count, "{name}");
    }
}

#[test]
fn srv_records_lead_to_the_addresses_of_the_endpoints() {
    let fields = "ports: [{name: http}], metrics: {port: 9100}, sockets: [{name: one, address: '10.0.9.9:81'}, \
                  {name: four, address: '0.0.0.0:82'}, {name: six, address: '[::1]:83'}]";
    for addresses in [&["10.0.0.1"][..], &["10.0.0.1", "[fd00::1]"], &["[fd00::1]", "10.0.0.1", "10.0.0.2"]] {
        let view = view(addresses, "web", fields, 1);
        let all: Vec<_> = endpoints::of(&view.services[0], &view.instances[0]).collect();
        assert_eq!(all.len(), 5);
        for endpoint in all {
            let ip = endpoint.binding.hosts(&view.nodes[0]).next().unwrap().ip().unwrap().to_string();
            let both = |name: &str| [A, AAAA].map(|kind| ask(&view, name, kind).unwrap()).concat();
            let name = format!("_{}._tcp.web.narun", endpoint.name);
            let records = ask(&view, &name, SRV).unwrap();
            let (target, port) = records[0].split_once(':').unwrap();
            assert_eq!((both(target), port.parse()), (vec![ip.clone()], Ok(endpoint.port)), "{name} {addresses:?}");
            assert_eq!(both(&name), [ip]);
        }
        assert_eq!(ask(&view, "192-0-2-1.n1.node.narun", A), None);
    }
}

#[test]
fn a_service_has_the_addresses_on_which_it_listens() {
    let addresses = ["10.0.0.1", "[fd00::1]"];
    for (fields, wanted) in [
        ("args: []", "10.0.0.1"),
        ("sockets: [{name: a, address: '10.0.9.9:80'}]", "10.0.9.9"),
        ("sockets: [{name: a, address: '127.0.0.1:81'}, {name: b, address: '80'}]", "10.0.0.1"),
    ] {
        let view = view(&addresses, "web", fields, 2);
        assert_eq!(ask(&view, "web.narun", A).unwrap(), [wanted], "{fields}");
        assert_eq!(ask(&view, "web.narun", AAAA), Some(Vec::new()));
        assert_eq!(ask(&view, "n1.node.narun", AAAA).unwrap(), ["fd00::1"]);
    }
}

#[test]
fn a_node_without_an_ip_address_is_a_target_by_its_host_name() {
    for (addresses, wanted) in
        [(&["a.example"][..], "a.example:20000"), (&["a.example", "10.0.0.1"], "n1.node.narun:20000")]
    {
        assert_eq!(ask(&view(addresses, "web", "ports: [{name: http}]", 1), "web.narun", SRV).unwrap(), [wanted]);
    }
}

#[test]
fn a_finished_instance_has_no_records() {
    let mut view = web(2);
    Arc::make_mut(&mut view.instances)[0].state = InstanceState::Finished;
    assert_eq!(ask(&view, "web.narun", SRV).unwrap(), ["n1.node.narun:20001"]);
}

#[test]
fn every_query_gets_a_response_with_the_right_code() {
    let plain = query("Web.narun", A);
    let changed = |at: usize, byte: u8| {
        let mut query = plain.clone();
        query[at] = byte;
        query
    };
    let long = ["a".repeat(63), "a".repeat(63), "a".repeat(63), "a".repeat(56)].join(".");
    for (what, query, code) in [
        ("an unknown type", query("Web.narun", 65_280), 0),
        ("the reserved flag", changed(3, 0x40), 0),
        ("no question", changed(5, 0), 1),
        ("a missing question", changed(5, 2), 1),
        ("a pointer in the question", changed(12, 0xc0), 1),
        ("two OPT records", with_edns(with_edns(plain.clone(), 512, 0), 512, 0), 1),
        ("a name of 256 bytes", query(&format!("{long}.narun"), A), 1),
        ("a name of 255 bytes", query(&format!("{}.narun", &long[1..]), A), 3),
        ("an update", changed(2, 5 << 3), 4),
        ("the class CH", changed(plain.len() - 1, 3), 5),
        ("another zone", query("web.xnarun", A), 5),
        ("a dot within a label", [&plain[..12], b"\x09web.narun\0\0\x01\0\x01"].concat(), 5),
        ("a transfer", query("narun", AXFR), 5),
    ] {
        let response = respond(&web(1), &query, Transport::Udp).unwrap();
        assert_eq!((response[3] & 0x7f, response[2] & 0x04 != 0), (code, matches!(code, 0 | 3)), "{what}");
        assert!(code == 1 || response[12..].starts_with(&query[12..]), "{what}");
    }
    assert_eq!(respond(&web(1), &changed(2, 0x80), Transport::Udp), None);
    assert_eq!(respond(&web(1), &plain[..11], Transport::Udp), None);
}

#[test]
fn only_version_0_of_edns_is_spoken() {
    for (version, extended_code, answers) in [(0, 0, 1), (1, 1, 0)] {
        let response = respond(&web(1), &with_edns(query("web.narun", A), 4096, version), Transport::Udp).unwrap();
        assert_eq!((response[3], response[7]), (0, answers));
        assert!(response.ends_with(&[0, 0, 41, 0x04, 0xd0, extended_code, 0, 0x80, 0, 0, 0]), "{response:?}");
    }
}

proptest! {
    #[test]
    fn a_damaged_query_gets_a_response_that_fits(damage in proptest::collection::vec((0..53_usize, any::<u8>()), 1..4)) {
        let mut query = with_edns(query("_http._tcp.web.narun", SRV), 4096, 0);
        for (at, byte) in damage {
            query[at] = byte;
        }
        let response = respond(&web(40), &query, Transport::Udp);
        prop_assert_eq!(response.is_some(), query[2] < 0x80);
        prop_assert!(response.is_none_or(|response| response.len() <= 1232));
    }
}
