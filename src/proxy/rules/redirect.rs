//! The targets of redirects. Pure.

use super::router::Authority;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The same resource over TLS. A client that used the default port is sent to the default port, whatever this node
/// listens on, because a port mapping or another balancer can be in between.
pub(crate) fn to_https(authority: &Authority<'_>, https_port: Option<u16>, path: &str, query: Option<&str>) -> String {
    let is_direct = authority.port.is_some_and(|port| port != HTTP_PORT);
    let port = https_port.filter(|&port| is_direct && port != HTTPS_PORT);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    with_query(format!("https://{}{port}{path}", authority.host), query)
}

/// The target of a route's `redirect`. `rest` is the part of the path after the route's path.
pub(crate) fn to_target(to: &str, is_secure: bool, rest: &str, query: Option<&str>) -> String {
    let scheme = match (to.starts_with("http://") || to.starts_with("https://"), is_secure) {
        (true, _) => "",
        (false, true) => "https://",
        (false, false) => "http://",
    };
    with_query(format!("{scheme}{to}{rest}"), query)
}

pub(crate) fn with_query(mut text: String, query: Option<&str>) -> String {
    text.extend(query.into_iter().flat_map(|query| ["?", query]));
    text
}
