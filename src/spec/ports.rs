//! Ports that narun assigns to programs, so that instances on one node do not clash. Pure.

use std::net::IpAddr;

use serde_json::{Map, Value, json};

use narun_core::confinement::Protocol;

use crate::ServiceSpec;
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node};

/// Maximum number of ports of one program.
pub(crate) const PORTS_MAX: usize = 32;

/// A port for each instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Port {
    /// Lower-case letters, digits and `-`; unique.
    pub name: String,
    /// `None` means any free port on the node.
    pub port: Option<u16>,
    /// The port in the instance's own network. `None` means the same number as on the node.
    pub target: Option<u16>,
    pub protocol: Protocol,
    /// The node's IPv4 address on which the port of an own network is published. `None` means all addresses.
    pub address: Option<IpAddr>,
}

impl Port {
    /// A TCP port with the same number on the node and in the instance.
    pub fn new(name: &str, port: Option<u16>) -> Self {
        Self { name: name.to_owned(), port, target: None, protocol: Protocol::Tcp, address: None }
    }
}

/// An HTTP metrics endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metrics {
    pub port: u16,
    pub path: String,
}

/// The default path.
const METRICS: &str = "/metrics";

pub(crate) fn metrics(top: &Fields) -> Option<Metrics> {
    let Some(Node::Map(given)) = tree::field(top, "metrics") else { return None };
    let Some(Node::Whole(port, _)) = tree::field(given, "port") else { return None };
    let path = tree::field(given, "path").and_then(Node::text).filter(|path| !path.is_empty());
    Some(Metrics { port: u16::try_from(*port).ok()?, path: path.unwrap_or(METRICS).to_owned() })
}

/// Validates the name of a port, which becomes part of a variable's name.
pub(crate) fn check_name(text: &str) -> Result<(), String> {
    let is_made_of = text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    match is_made_of && !text.is_empty() && !text.starts_with('-') && !text.ends_with('-') {
        true => Ok(()),
        false => Err(format!(
            "invalid port name `{}`; expected a-z and digits, with `-` only between them",
            tree::shortened(text)
        )),
    }
}

/// Parses the address on which a port is published. `None` means all addresses.
pub(crate) fn address(text: &str) -> Result<Option<IpAddr>, String> {
    match text.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Ok(None),
        Ok(address) if address.is_ipv4() => Ok(Some(address)),
        _ => Err(format!("found `{}`, expected an IPv4 address", tree::shortened(text))),
    }
}

pub(crate) fn ports(list: &[Node], mistakes: &mut Vec<Mistake>) -> Vec<Port> {
    let mut ports: Vec<Port> = Vec::new();
    for (position, node) in list.iter().enumerate() {
        let Node::Map(given) = node else { continue };
        let Some(name) = tree::field(given, "name").and_then(Node::text).filter(|name| check_name(name).is_ok()) else {
            continue;
        };
        let number = |key| tree::whole(given, key).and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0);
        let (port, target) = (number("port"), number("target"));
        let protocol = if tree::text(given, "protocol") == Some("udp") { Protocol::Udp } else { Protocol::Tcp };
        let address = tree::text(given, "address").and_then(|text| address(text).ok()?);
        let clashes = |other: &Port| {
            let shares_address = address.zip(other.address).is_none_or(|(one, other)| one == other);
            (other.port, other.protocol) == (port, protocol) && shares_address
        };
        let mut wrong = |key: &str, message: String| {
            mistakes.push(Mistake::new(format!("ports[{position}].{key}"), message));
        };
        if ports.iter().any(|other| other.name == name) {
            wrong("name", format!("`{name}` is listed more than once"));
        } else if let Some(port) = port.filter(|_| ports.iter().any(clashes)) {
            wrong("port", format!("`{port}` is listed more than once"));
        } else {
            ports.push(Port { name: name.to_owned(), port, target, protocol, address });
        }
    }
    ports
}

/// Finds an undeclared port that an argument or variable refers to, as in `${NARUN_PORT_HTTP}`.
pub(crate) fn unknown(spec: &ServiceSpec) -> Option<Mistake> {
    let args = spec.args.iter().enumerate().map(|(at, text)| (format!("args[{at}]"), text));
    let env = spec.env.iter().enumerate().map(|(at, variable)| (format!("env[{at}].value"), &variable.value));
    args.chain(env).find_map(|(path, text)| {
        let (before, rest) = text.split_once("${NARUN_PORT_")?;
        let name = rest.split_once('}')?.0.to_lowercase().replace('_', "-");
        let is_known =
            before.ends_with('$') || check_name(&name).is_err() || spec.ports.iter().any(|port| port.name == name);
        let message = || format!("refers to an undeclared port; add `ports: [{{name: {name}}}]`");
        (!is_known).then(|| Mistake::new(path, message()))
    })
}

/// Writes the fields that differ from their defaults.
pub(crate) fn write(ports: &[Port], metrics: Option<&Metrics>) -> Map<String, Value> {
    let written = |Port { name, port, target, protocol, address }: &Port| {
        tree::present([
            ("name", Some(json!(name))),
            ("port", port.map(|port| json!(port))),
            ("target", target.map(|target| json!(target))),
            ("protocol", (*protocol != Protocol::Tcp).then(|| json!(protocol.word()))),
            ("address", address.map(|address| json!(address.to_string()))),
        ])
    };
    let mut fields = Map::new();
    if !ports.is_empty() {
        fields.insert("ports".to_owned(), ports.iter().map(written).collect());
    }
    if let Some(Metrics { port, path }) = metrics {
        let written = if path == METRICS { json!({ "port": port }) } else { json!({ "port": port, "path": path }) };
        fields.insert("metrics".to_owned(), written);
    }
    fields
}
