//! The options of a route, and its targets other than instances and redirects. Pure.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use narun_core::cidr::Cidr;
use narun_core::ids::SecretName;
use narun_core::route_options::{RouteOptions, Server};

use super::address;
use crate::check::joined;
use crate::http_check::header_value;
use crate::tree::{self, Fields, Node, shortened};

/// The maximum number of networks in `allow`. A large CDN publishes about two hundred.
pub(super) const ALLOW_MAX: usize = 1_000;

/// The maximum number of headers in each direction. A strict site sets about ten.
const HEADERS_MAX: usize = 64;

/// Reads the options. Values that the table of fields has reported as invalid count as omitted.
pub(super) fn read(given: &Fields, wrong: &mut impl FnMut(&str, String)) -> RouteOptions {
    let is_set = |name| tree::flag(given, name) == Some(true);
    let secret = tree::field(given, "basicAuth").and_then(Node::fields).and_then(|it| tree::text(it, "secret"));
    // An unset variable in a template must not leave a route open.
    if secret == Some("") {
        wrong("basicAuth", "the name of the secret is empty".to_owned());
    }
    for (key, node) in given.iter().filter(|(key, _)| matches!(key.as_str(), "allow" | "basicAuth")) {
        if *node == Node::Null || (key == "allow" && matches!(node, Node::List(items) if items.is_empty())) {
            wrong(key, "it is empty; omit it for a route that is open to all clients".to_owned());
        }
    }
    RouteOptions {
        basic_auth: secret.and_then(|name| SecretName::new(name).ok()),
        allow: tree::list(given, "allow").iter().filter_map(|node| node.text()?.parse().ok()).collect(),
        request_headers: headers(given, "requestHeaders", wrong),
        response_headers: headers(given, "responseHeaders", wrong),
        compresses: is_set("compress"),
        has_request_id: is_set("requestId"),
        buffers_requests: is_set("bufferRequests"),
        is_sticky: is_set("sticky"),
    }
}

fn headers(given: &Fields, key: &str, wrong: &mut impl FnMut(&str, String)) -> BTreeMap<String, String> {
    let mut headers: BTreeMap<String, String> = BTreeMap::new();
    match tree::field(given, key) {
        None => {}
        Some(Node::Map(fields)) if fields.len() <= HEADERS_MAX => {
            for (name, node) in fields {
                let is_repeated = headers.keys().any(|other| other.eq_ignore_ascii_case(name));
                let value = match node {
                    _ if is_repeated => Err("given twice".to_owned()),
                    Node::Null => {
                        Err("no value; `\"\"` removes a header, and a value with a comma needs quotes".to_owned())
                    }
                    _ => header_value(name, node),
                };
                match value.map(str::trim) {
                    Ok("") if name.eq_ignore_ascii_case("host") => wrong(key, "`Host` cannot be removed".to_owned()),
                    Ok(value) => drop(headers.insert(name.clone(), value.to_owned())),
                    Err(message) => wrong(&joined(key, &shortened(name)), message),
                }
            }
        }
        Some(Node::Map(fields)) => {
            wrong(key, format!("found {} headers, expected at most {HEADERS_MAX}", fields.len()));
        }
        Some(other) => {
            wrong(key, format!("found {}, expected a map, as in `{{Cache-Control: no-store}}`", other.described()));
        }
    }
    headers
}

pub(super) fn write(options: &RouteOptions) -> Map<String, Value> {
    let RouteOptions {
        basic_auth,
        allow,
        request_headers,
        response_headers,
        compresses,
        has_request_id,
        buffers_requests,
        is_sticky,
    } = options;
    let headers = |headers: &BTreeMap<String, String>| (!headers.is_empty()).then(|| json!(headers));
    tree::present([
        ("basicAuth", basic_auth.as_ref().map(|name| json!({ "secret": name.as_str() }))),
        ("allow", (!allow.is_empty()).then(|| allow.iter().map(Cidr::to_string).collect())),
        ("requestHeaders", headers(request_headers)),
        ("responseHeaders", headers(response_headers)),
        ("compress", compresses.then_some(json!(true))),
        ("requestId", has_request_id.then_some(json!(true))),
        ("bufferRequests", buffers_requests.then_some(json!(true))),
        ("sticky", is_sticky.then_some(json!(true))),
    ])
}

/// Normalizes a path in a release. The release itself is `.`.
pub(crate) fn relative(text: &str) -> Result<String, String> {
    let segments: Vec<&str> = text.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect();
    if text.starts_with('/') || segments.contains(&"..") {
        return Err(format!("invalid path `{}`; expected a relative path without `..`", shortened(text)));
    }
    Ok(if segments.is_empty() { ".".to_owned() } else { segments.join("/") })
}

/// Parses the value of `upstream`.
pub(crate) fn server(text: &str) -> Result<Server, String> {
    let invalid =
        || format!("invalid upstream `{}`; expected `http://HOST[:PORT]` or `https://HOST[:PORT]`", shortened(text));
    let (is_tls, rest) = match text.trim().split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
        _ => return Err(invalid()),
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0).ok_or_else(invalid)?),
        None => (authority, if is_tls { 443 } else { 80 }),
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().ok().map(|address| address.to_string()),
        None => address::host(host).ok().filter(|host| !host.starts_with('*')),
    };
    Ok(Server { host: host.ok_or_else(invalid)?, port, is_tls })
}
