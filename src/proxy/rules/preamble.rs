//! What can precede the first request of a connection: a PROXY protocol header, and the HTTP/2 preface. Pure.

use std::net::IpAddr;

use ppp::{PartialResult, v1, v2};

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

const V1_PREFIX: &[u8] = b"PROXY ";

/// The limit that the PROXY protocol sets for a header of version 1.
const V1_LEN_MAX: usize = 107;

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum ProxyHeader {
    Incomplete,
    Absent,
    Invalid,
    /// A header without a source is the balancer's own connection, such as a health check.
    Present {
        len: usize,
        source: Option<IpAddr>,
    },
}

/// Reads a header of version 1 or 2. Neither can be mistaken for a request or for a TLS record.
pub(crate) fn proxy_header(bytes: &[u8]) -> ProxyHeader {
    match (starts_with(bytes, V1_PREFIX), starts_with(bytes, v2::PROTOCOL_PREFIX)) {
        (Some(true), _) => version_1(bytes),
        (_, Some(true)) => version_2(bytes),
        (Some(false), Some(false)) => ProxyHeader::Absent,
        _ => ProxyHeader::Incomplete,
    }
}

/// Whether a client speaks HTTP/2 with prior knowledge; `None` if more bytes are needed.
pub(crate) fn is_http2(bytes: &[u8]) -> Option<bool> {
    starts_with(bytes, HTTP2_PREFACE)
}

fn starts_with(bytes: &[u8], prefix: &[u8]) -> Option<bool> {
    if bytes.starts_with(prefix) { Some(true) } else { (!prefix.starts_with(bytes)).then_some(false) }
}

fn version_1(bytes: &[u8]) -> ProxyHeader {
    let Some(end) = bytes.iter().take(V1_LEN_MAX).position(|&byte| byte == b'\n') else {
        return if bytes.len() < V1_LEN_MAX { ProxyHeader::Incomplete } else { ProxyHeader::Invalid };
    };
    let source = match v1::Header::try_from(&bytes[..=end]).map(|header| header.addresses) {
        Ok(v1::Addresses::Tcp4(addresses)) => Some(addresses.source_address.into()),
        Ok(v1::Addresses::Tcp6(addresses)) => Some(addresses.source_address.into()),
        Ok(v1::Addresses::Unknown) => None,
        Err(_) => return ProxyHeader::Invalid,
    };
    ProxyHeader::Present { len: end + 1, source }
}

fn version_2(bytes: &[u8]) -> ProxyHeader {
    let header = match v2::Header::try_from(bytes) {
        Ok(header) => header,
        Err(error) if error.is_incomplete() => return ProxyHeader::Incomplete,
        Err(_) => return ProxyHeader::Invalid,
    };
    let source = match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.into()),
        _ => None,
    };
    ProxyHeader::Present { len: header.len(), source }
}
