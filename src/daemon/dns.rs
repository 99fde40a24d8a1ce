//! A small DNS server for service discovery (RFC 1035, RFC 2782). Shell.
//!
//! | name | answer |
//! |---|---|
//! | `web.narun` | the addresses of the nodes with ready instances of `web` |
//! | `http.web.narun`, `_http._tcp.web.narun` | those addresses; for SRV, with the port named `http` |
//! | `n1.node.narun` | the addresses of the node `n1` |

use std::net::{IpAddr, SocketAddr};

use simple_dns::rdata::{A, AAAA, OPT, RData, SRV};
use simple_dns::{CLASS, Name, OPCODE, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use tokio::net::UdpSocket;

use narun_core::confinement::Network;
use narun_engine::view::{InstanceView, NodeView, View};
use narun_node::handle::NodeHandle;

/// The zone of all names.
const ZONE: &str = "narun";

/// The TTL of answers, in seconds. It is short because instances change often.
const TTL_SECONDS: u32 = 1;

/// The size limit of a query, in bytes.
const QUESTION_LEN_MAX: usize = 512;

/// The size limits of a response, in bytes: without EDNS, and with EDNS (small enough to avoid fragmentation).
const ANSWER_LEN_MAX: (usize, usize) = (512, 1232);

/// Serves queries until the node stops.
pub(crate) async fn serve(socket: UdpSocket, node: NodeHandle) {
    let mut buffer = [0; QUESTION_LEN_MAX];
    loop {
        // Ignore receive and send errors: the client retries.
        let Ok((len, client)) = socket.recv_from(&mut buffer).await else { continue };
        if let Some(reply) = answer(&node.view(), &buffer[..len]) {
            let _ = socket.send_to(&reply, client).await;
        }
    }
}

/// Builds the response to a query. `None` if the packet is not a query.
fn answer(view: &View, question: &[u8]) -> Option<Vec<u8>> {
    let asked = Packet::parse(question).ok().filter(|packet| !packet.has_flags(PacketFlag::RESPONSE))?;
    let mut reply = Packet::new_reply(asked.id());
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | asked_flags(&asked));
    *reply.opcode_mut() = asked.opcode();
    let len_max = match asked.opt() {
        Some(opt) => {
            let len = usize::from(opt.udp_packet_size).clamp(ANSWER_LEN_MAX.0, ANSWER_LEN_MAX.1);
            let udp_packet_size = u16::try_from(ANSWER_LEN_MAX.1).unwrap_or(u16::MAX);
            *reply.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size, version: 0 });
            len
        }
        None => ANSWER_LEN_MAX.0,
    };
    let name = match (&asked.questions[..], asked.opcode()) {
        ([question], OPCODE::StandardQuery) => {
            reply.questions.push(question.clone());
            question.qname.to_string().to_ascii_lowercase()
        }
        _ => {
            *reply.rcode_mut() = RCODE::NotImplemented;
            return reply.build_bytes_vec_compressed().ok();
        }
    };
    let kind = asked.questions[0].qtype;
    match find(view, name.trim_end_matches('.')) {
        Found::Elsewhere => *reply.rcode_mut() = RCODE::Refused,
        Found::Nothing => *reply.rcode_mut() = RCODE::NameError,
        Found::Hosts(mut hosts) => {
            // Rotate the hosts, because clients use the first one.
            let first = usize::from(asked.id()) % hosts.len().max(1);
            hosts.rotate_left(first);
            records(&hosts, kind, &asked.questions[0].qname, &mut reply);
        }
    }
    loop {
        let bytes = reply.build_bytes_vec_compressed().ok()?;
        if bytes.len() <= len_max {
            return Some(bytes);
        }
        // Drop records until the response fits. Any host is as good as another.
        reply.additional_records.pop().or_else(|| reply.answers.pop())?;
    }
}

fn asked_flags(asked: &Packet<'_>) -> PacketFlag {
    if asked.has_flags(PacketFlag::RECURSION_DESIRED) { PacketFlag::RECURSION_DESIRED } else { PacketFlag::empty() }
}

/// The result of looking up a name.
enum Found {
    Hosts(Vec<Host>),
    /// There is no such service or node.
    Nothing,
    /// The name is in another zone.
    Elsewhere,
}

/// A node on which an instance is ready.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Host {
    node: String,
    addresses: Vec<IpAddr>,
    port: Option<u16>,
}

fn find(view: &View, name: &str) -> Found {
    let Some(name) = name.strip_suffix(ZONE) else { return Found::Elsewhere };
    let Some(name) = name.strip_suffix('.') else {
        return if name.is_empty() { Found::Hosts(Vec::new()) } else { Found::Elsewhere };
    };
    if let Some(hosts) = ready(view, name, None) {
        return Found::Hosts(hosts);
    }
    if let Some(node) = name.strip_suffix(".node") {
        let node = view.nodes.iter().find(|known| known.name.as_str() == node);
        return node.map_or(Found::Nothing, |node| Found::Hosts(vec![host(node, None)]));
    }
    let Some((port, service)) = name.split_once('.') else { return Found::Nothing };
    let port = port.trim_start_matches('_');
    let service = service.strip_prefix("_tcp.").or(service.strip_prefix("_udp.")).unwrap_or(service);
    ready(view, service, Some(port)).filter(|_| !port.is_empty()).map_or(Found::Nothing, Found::Hosts)
}

/// The nodes with ready instances of a service, each with the named port or else the first port. `None` if the service
/// does not exist.
fn ready(view: &View, service: &str, port: Option<&str>) -> Option<Vec<Host>> {
    let service = view.services.iter().find(|known| known.name.as_str() == service)?;
    // An instance without the host's network is unreachable from outside.
    let is_open = service.current.spec.confinement.network == Network::Host;
    let instances = view.instances.iter().filter(|one| one.service == service.name && one.ready && is_open);
    let of = |instance: &InstanceView| {
        let node = view.nodes.iter().find(|node| node.key == instance.node_key)?;
        let given = instance.ports.iter().find(|given| port.is_none_or(|port| given.name == port));
        let held = service.current.spec.sockets.iter().find(|socket| port.is_none_or(|port| socket.name == port));
        let number = given.and_then(|given| given.port).or(held.map(|socket| socket.address.port()));
        (port.is_none() || number.is_some()).then(|| host(node, number))
    };
    let mut hosts: Vec<Host> = instances.filter_map(of).collect();
    hosts.sort();
    hosts.dedup();
    Some(hosts)
}

fn host(node: &NodeView, port: Option<u16>) -> Host {
    // A configured address may be a host name, which cannot be returned.
    let addresses = node.set_addresses.iter().chain(&node.addresses);
    let mut addresses: Vec<IpAddr> =
        addresses.filter_map(|address| Some(address.parse::<SocketAddr>().ok()?.ip())).collect();
    // Keep only the preferred address of each IP version.
    let mut kinds = Vec::new();
    addresses.retain(|address| {
        !kinds.contains(&address.is_ipv4()) && {
            kinds.push(address.is_ipv4());
            true
        }
    });
    Host { node: node.name.to_string(), addresses, port }
}

fn records<'a>(hosts: &[Host], kind: QTYPE, name: &Name<'a>, reply: &mut Packet<'a>) {
    let record = |name: Name<'a>, data| ResourceRecord::new(name, CLASS::IN, TTL_SECONDS, data);
    let address = |address: &IpAddr| match address {
        IpAddr::V4(address) => RData::A(A { address: (*address).into() }),
        IpAddr::V6(address) => RData::AAAA(AAAA { address: (*address).into() }),
    };
    let wants = |of: TYPE| kind == QTYPE::ANY || kind == QTYPE::TYPE(of);
    let mut seen = Vec::new();
    for host in hosts {
        for ip in &host.addresses {
            if wants(if ip.is_ipv4() { TYPE::A } else { TYPE::AAAA }) && !seen.contains(ip) {
                seen.push(*ip);
                reply.answers.push(record(name.clone(), address(ip)));
            }
        }
        let target = format!("{}.node.{ZONE}", host.node);
        if let (true, Some(port), Ok(target)) = (wants(TYPE::SRV), host.port, Name::new(&target)) {
            let target = target.into_owned();
            let srv = SRV { priority: 0, weight: 1, port, target: target.clone() };
            reply.answers.push(record(name.clone(), RData::SRV(srv)));
            let addresses = host.addresses.iter().map(|ip| record(target.clone(), address(ip)));
            reply.additional_records.extend(addresses);
        }
    }
}
