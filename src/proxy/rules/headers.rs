//! The headers that concern only one connection, and the translation between HTTP/1.1 and HTTP/2. Pure.
//!
//! No `Via` header is added, although RFC 9110 asks for one: by default, nginx stops compressing when it sees one.

use hyper::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, Entry, HeaderMap, HeaderName, HeaderValue, TE, TRANSFER_ENCODING,
    UPGRADE,
};
use narun_core::traffic::Protocol;

/// Removes the hop-by-hop headers (RFC 9110, section 7.6.1), including those that `Connection` names.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if let Entry::Occupied(entry) = headers.entry(CONNECTION) {
        // Most messages have a single value, which this keeps off the heap.
        let more: Vec<HeaderValue> = entry.iter().skip(1).cloned().collect();
        let first = entry.remove();
        for name in std::iter::once(&first).chain(&more).flat_map(tokens) {
            headers.remove(name);
        }
    }
    if headers.remove(TRANSFER_ENCODING).is_some() {
        headers.remove(CONTENT_LENGTH);
    }
    remove_all(headers, |name| matches!(name, "keep-alive" | "proxy-connection" | "te" | "upgrade"));
}

pub(crate) fn remove_all(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted: Vec<HeaderName> = headers.keys().filter(|name| is_unwanted(name.as_str())).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// The protocol to which an HTTP/1.1 request wants to switch. A switch to HTTP/2 is ignored: it would carry further
/// requests past the routes.
pub(crate) fn requested_upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE).filter(|_| has_token(headers, CONNECTION, "upgrade"))?;
    let is_http = |token: &str| ["h2", "http", "tls"].iter().any(|name| token.to_ascii_lowercase().starts_with(name));
    (protocol.to_str().is_ok() && !tokens(protocol).any(is_http)).then(|| protocol.clone())
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Replaces the client's hop-by-hop headers by those for the connection to the instance.
pub(crate) fn for_instance(headers: &mut HeaderMap, is_http2: bool) {
    let accepts_trailers = has_token(headers, TE, "trailers");
    remove_hop_by_hop(headers);
    // CGI would turn `Proxy` into the variable HTTP_PROXY.
    remove_all(headers, |name| matches!(name, "expect" | "proxy" | "http2-settings"));
    if is_http2 && accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if !is_http2 {
        join(headers, COOKIE, b"; ");
    }
}

/// Replaces several headers of one name by one.
pub(crate) fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    if headers.get_all(&name).iter().nth(1).is_some() {
        let values: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&values.join(separator)) {
            headers.insert(name, joined);
        }
    }
}

/// Whether the request goes to the instance as HTTP/2. gRPC-Web is ordinary HTTP.
pub(crate) fn needs_http2(protocol: Protocol, headers: &HeaderMap) -> bool {
    match protocol {
        Protocol::Http1 => false,
        Protocol::Http2 => true,
        Protocol::Auto => is_grpc(headers),
    }
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

pub(crate) fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    headers.get_all(name).iter().flat_map(tokens).any(|found| found.eq_ignore_ascii_case(token))
}

/// Each element is decoded by itself, so that a client's invalid byte cannot hide what a load balancer has appended.
pub(crate) fn tokens(value: &HeaderValue) -> impl DoubleEndedIterator<Item = &str> {
    value.as_bytes().split(|byte| *byte == b',').map(|token| str::from_utf8(token).unwrap_or_default().trim())
}
