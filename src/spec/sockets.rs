//! Listening sockets that outlive the instances that they are passed to. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_json::{Map, Value, json};

use narun_core::confinement::Protocol;

use crate::mistake::Mistake;
use crate::tree::{self, Node, shortened};

/// Maximum number of sockets of one service. The keeper reserves this many file descriptors for them.
pub const SOCKETS_MAX: usize = 16;

/// A socket that all instances of a service on a node share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenSocket {
    /// The name in `LISTEN_FDNAMES`; unique.
    pub name: String,
    pub address: SocketAddr,
    pub protocol: Protocol,
}

/// Parses `HOST:PORT`. The host is an IP address, `localhost`, or `*` or empty for all addresses. A bare port also
/// means all addresses.
pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    let wrong = || {
        let text = shortened(text);
        format!(
            "invalid listen address `{text}`; expected a form such as `0.0.0.0:80`, `[::]:80`, `127.0.0.1:80` or `*:80`"
        )
    };
    let address = match text.parse::<SocketAddr>() {
        Ok(address) => address,
        Err(_) => {
            let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
            let host: IpAddr = match host {
                "" | "*" => Ipv6Addr::UNSPECIFIED.into(),
                "localhost" => Ipv4Addr::LOCALHOST.into(),
                _ => return Err(wrong()),
            };
            SocketAddr::new(host, port.parse().map_err(|_| wrong())?)
        }
    };
    if address.port() == 0 { Err(wrong()) } else { Ok(address) }
}

/// Reads the sockets. Values that were already reported as invalid count as omitted.
pub(crate) fn sockets(list: &[Node], mistakes: &mut Vec<Mistake>) -> Vec<ListenSocket> {
    let mut sockets: Vec<ListenSocket> = Vec::new();
    for (position, node) in list.iter().enumerate() {
        let Node::Map(given) = node else { continue };
        let text = |name| tree::field(given, name).and_then(Node::text);
        let (Some(name), Some(Ok(address))) = (text("name"), text("address").map(address)) else { continue };
        let protocol = if text("protocol") == Some("udp") { Protocol::Udp } else { Protocol::Tcp };
        let mut wrong = |key: &str, value: &str| {
            let message = format!("`{}` is listed more than once", shortened(value));
            mistakes.push(Mistake::new(format!("sockets[{position}].{key}"), message));
        };
        if sockets.iter().any(|other| other.name == name) {
            wrong("name", name);
        } else if sockets.iter().any(|other| (other.address, other.protocol) == (address, protocol)) {
            wrong("address", &address.to_string());
        } else {
            sockets.push(ListenSocket { name: name.to_owned(), address, protocol });
        }
    }
    sockets
}

/// Writes the `sockets` field, unless it is empty.
pub(crate) fn write(sockets: &[ListenSocket]) -> Map<String, Value> {
    let written = |socket: &ListenSocket| {
        let mut fields = Map::new();
        fields.insert("name".to_owned(), json!(socket.name));
        fields.insert("address".to_owned(), json!(socket.address.to_string()));
        if socket.protocol == Protocol::Udp {
            fields.insert("protocol".to_owned(), json!(socket.protocol.word()));
        }
        Value::Object(fields)
    };
    let mut fields = Map::new();
    if !sockets.is_empty() {
        fields.insert("sockets".to_owned(), sockets.iter().map(written).collect());
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_accepted_as_people_write_them() {
        for (text, wanted) in [
            ("0.0.0.0:80", Some("0.0.0.0:80")),
            ("[::1]:8080", Some("[::1]:8080")),
            ("localhost:80", Some("127.0.0.1:80")),
            ("*:80", Some("[::]:80")),
            (":80", Some("[::]:80")),
            ("8080", Some("[::]:8080")),
            ("example.org:80", None),
            ("::1:80", None),
            ("0.0.0.0:0", None),
            ("0.0.0.0", None),
            ("127.0.0.1:99999", None),
            ("/run/app.sock", None),
        ] {
            assert_eq!(address(text).ok().map(|address| address.to_string()).as_deref(), wanted, "{text}");
        }
    }
}
