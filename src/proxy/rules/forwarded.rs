//! Who the client is, and the headers that tell the instance. Pure.

use std::net::{IpAddr, SocketAddr};

use hyper::header::{FORWARDED, HeaderMap, HeaderName, HeaderValue};

use super::headers::{join, remove_all, tokens};

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The other end of a connection, or the source in its PROXY protocol header.
pub(crate) struct Peer {
    pub(crate) address: IpAddr,
    text: HeaderValue,
    is_tls: bool,
}

/// Where a request comes from.
pub(crate) struct Origin {
    /// The client's address.
    pub(crate) client: HeaderValue,
    pub(crate) address: IpAddr,
    /// Whether the client used TLS, with this proxy or with a trusted one in front.
    pub(crate) is_secure: bool,
    /// Whether the peer is a trusted proxy.
    pub(crate) is_trusted: bool,
}

pub(crate) fn is_trusted(networks: &[(IpAddr, u8)], address: IpAddr) -> bool {
    networks.iter().any(|&(network, prefix_len)| {
        let common = match (network, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(address)) => (network.to_bits() ^ address.to_bits()).leading_zeros(),
            (IpAddr::V6(network), IpAddr::V6(address)) => (network.to_bits() ^ address.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= prefix_len.into()
    })
}

fn text(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is visible ASCII")
}

impl Peer {
    pub(crate) fn new(address: IpAddr, is_tls: bool) -> Self {
        let address = address.to_canonical();
        Self { address, text: text(address), is_tls }
    }

    /// Behind trusted proxies, the client is the last address in `X-Forwarded-For` that is not one of theirs. The
    /// client itself wrote whatever precedes that address. Each of them may also have added to `X-Forwarded-Proto`.
    pub(crate) fn origin(&self, headers: &HeaderMap, networks: &[(IpAddr, u8)]) -> Origin {
        let mut origin =
            Origin { client: self.text.clone(), address: self.address, is_secure: self.is_tls, is_trusted: false };
        if !is_trusted(networks, self.address) {
            return origin;
        }
        origin.is_trusted = true;
        let parse = |text: &str| text.parse().or_else(|_| text.parse().map(|both: SocketAddr| both.ip())).ok();
        let mut trusted_hops = 1;
        for address in headers.get_all(FOR).iter().flat_map(tokens).rev().map_while(parse) {
            (origin.client, origin.address) = (text(address), address);
            if !is_trusted(networks, address) {
                break;
            }
            trusted_hops += 1;
        }
        let trusted_hops = if headers.contains_key(FOR) { trusted_hops } else { usize::MAX };
        if let Some(proto) = headers.get_all(PROTO).iter().flat_map(tokens).rev().take(trusted_hops).last() {
            origin.is_secure = proto.eq_ignore_ascii_case("https") || proto.eq_ignore_ascii_case("wss");
        }
        origin
    }

    /// Sets the forwarded headers. Those of an untrusted peer are removed first.
    pub(crate) fn describe(&self, headers: &mut HeaderMap, origin: &Origin, host: &HeaderValue, prefix: Option<&str>) {
        remove_all(headers, |name| is_forwarded(name) && (!origin.is_trusted || name.contains('_')));
        if headers.append(FOR, self.text.clone()) {
            join(headers, FOR, b", ");
        }
        headers.insert(REAL_IP, origin.client.clone());
        headers.insert(PROTO, HeaderValue::from_static(if origin.is_secure { "https" } else { "http" }));
        headers.entry(HOST).or_insert_with(|| host.clone());
        if let Some(prefix) = prefix {
            let outer = headers.get(PREFIX).map_or(&[][..], HeaderValue::as_bytes);
            if let Ok(both) = HeaderValue::from_bytes(&[outer, prefix.as_bytes()].concat()) {
                headers.insert(PREFIX, both);
            }
        }
        if origin.is_trusted && headers.contains_key(FORWARDED) {
            let element = match self.address {
                IpAddr::V4(address) => format!("for={address}"),
                IpAddr::V6(address) => format!("for=\"[{address}]\""),
            };
            headers.append(FORWARDED, HeaderValue::try_from(element).expect("an address is visible ASCII"));
            join(headers, FORWARDED, b", ");
        }
    }
}

/// CGI and WSGI do not distinguish `_` from `-`, so neither does this.
fn is_forwarded(name: &str) -> bool {
    let dashed = || name.bytes().map(|byte| if byte == b'_' { b'-' } else { byte });
    let starts_with = |prefix: &str| dashed().take(prefix.len()).eq(prefix.bytes());
    name == "forwarded" || starts_with("x-forwarded-") || dashed().eq("x-real-ip".bytes())
}
