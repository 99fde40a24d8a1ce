//! Finds the token among the credentials of a request. Pure.
//!
//! A proxy with its own sign-in makes browsers send its `Authorization` header with every request, or adds that header
//! itself. Such a header must not hide a session, or the token in a webhook's URL.

use axum::http::header::{ACCEPT, AUTHORIZATION, COOKIE, SEC_WEBSOCKET_PROTOCOL};
use axum::http::{HeaderMap, Method, Request, Uri};
use data_encoding::HEXLOWER;

use narun_core::ids::ClusterId;
use narun_crdt::access::{Bearer, TokenError};

/// The prefix of the WebSocket subprotocol that carries a token, because a browser cannot set other headers.
const TOKEN_PROTOCOL: &str = "narun-token.";

/// Why a request has no token.
#[derive(PartialEq, Debug)]
pub(super) enum Absent {
    NoCredentials,
    /// The only credentials have another scheme, such as `Basic`.
    OtherScheme,
    /// The text in the place of a token is not one.
    Malformed(String),
}

/// The token from the `Authorization` header, a WebSocket subprotocol or a webhook's query, else from the session.
pub(super) fn token<B>(request: &Request<B>, is_webhook: bool, cluster: ClusterId) -> Result<Bearer, Absent> {
    let headers = request.headers().get_all(AUTHORIZATION).iter();
    let in_headers = headers.map(|value| {
        let header = value.to_str().unwrap_or_default().trim();
        // Prometheus 2.42 omits the scheme in service discovery requests.
        let (scheme, text) = header.split_once(' ').unwrap_or(("bearer", header));
        if scheme.eq_ignore_ascii_case("bearer") {
            return parse(text);
        }
        // OpenTofu and Terraform send only `Basic`. Any other password is for a proxy.
        let password = basic_password(header).filter(|_| request.uri().path().starts_with("/v1/states/"));
        password.and_then(|password| parse(&password).ok()).ok_or(Absent::OtherScheme)
    });
    // Most webhook senders can be configured with a URL, but not with a header.
    let in_query = parameter(request.uri(), "token").filter(|_| is_webhook).map(parse);
    let mut absent = Absent::NoCredentials;
    let protocols = request.headers().get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let protocols = protocols.flat_map(|list| list.split(','));
    let in_protocols = protocols.filter_map(|protocol| protocol.trim().strip_prefix(TOKEN_PROTOCOL)).map(parse);
    for found in in_headers.chain(in_protocols).chain(in_query) {
        match found {
            Ok(bearer) => return Ok(bearer),
            Err(reason) => absent = reason,
        }
    }
    bearer_of(request.headers(), key_in_query(request), cluster).ok_or(absent)
}

/// The password in an `Authorization` header with the scheme `Basic` (RFC 7617).
pub(super) fn basic_password(header: &str) -> Option<String> {
    let (_, encoded) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = String::from_utf8(data_encoding::BASE64.decode(encoded.trim().as_bytes()).ok()?).ok()?;
    Some(decoded.split_once(':')?.1.to_owned())
}

fn parse(text: &str) -> Result<Bearer, Absent> {
    text.parse().map_err(|error: TokenError| Absent::Malformed(error.to_string()))
}

/// The key of a session in the request of an `EventSource`, which can set no header.
fn key_in_query<B>(request: &Request<B>) -> Option<&str> {
    let accepted = request.headers().get(ACCEPT)?.to_str().ok()?;
    let is_event_source = request.method() == Method::GET && accepted.contains("text/event-stream");
    parameter(request.uri(), KEY_HEADER).filter(|_| is_event_source)
}

/// Removes the key of a session from the query, because handlers reject parameters that they do not know.
pub(super) fn remove_key<B>(request: &mut Request<B>) {
    if key_in_query(request).is_none() {
        return;
    }
    let pairs = request.uri().query().unwrap_or_default().split('&');
    let others: Vec<&str> = pairs.filter(|pair| pair.split('=').next() != Some(KEY_HEADER)).collect();
    if let Ok(uri) = format!("{}?{}", request.uri().path(), others.join("&")).parse() {
        *request.uri_mut() = uri;
    }
}

fn parameter<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// The header that carries the web UI's half of a session, and the query parameter for an `EventSource`.
pub(crate) const KEY_HEADER: &str = "narun-key";

/// The WebSocket subprotocol that nodes accept.
pub(crate) const PROTOCOL: &str = "narun";

/// Reassembles a session's token from its two halves. `in_query` is the key, if the query has it.
pub(crate) fn bearer_of(headers: &HeaderMap, in_query: Option<&str>, cluster: ClusterId) -> Option<Bearer> {
    if is_from_another_site(headers) {
        return None;
    }
    let bytes = |text: &str| <[u8; 32]>::try_from(HEXLOWER.decode(text.trim().as_bytes()).ok()?).ok();
    let name = cookie_name(cluster);
    // The cookies of other programs on this host can contain any bytes.
    let cookies: Vec<_> =
        headers.get_all(COOKIE).iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
    let mut pairs = cookies.iter().flat_map(|text| text.split(';')).filter_map(|pair| pair.trim().split_once('='));
    let cookie = pairs.find_map(|(key, value)| if key == name { bytes(value) } else { None })?;
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let protocols =
        || text(SEC_WEBSOCKET_PROTOCOL.as_str())?.split(',').find_map(|one| one.trim().strip_prefix(KEY_PROTOCOL));
    let key = bytes(text(KEY_HEADER).or_else(protocols).or(in_query)?)?;
    Some(Bearer { cluster, secret: joined(&cookie, &key) })
}

/// Prefix of the subprotocol that carries that half for a WebSocket, on which browsers can set no other header.
pub(crate) const KEY_PROTOCOL: &str = "narun-key.";

/// Browsers send a host's cookies to all its ports, so the name includes the cluster.
pub(crate) fn cookie_name(cluster: ClusterId) -> String {
    format!("narun-{}", cluster.short())
}

/// Whether the browser reports that another site initiated the request (Fetch Metadata Request Headers, 2.1).
pub(crate) fn is_from_another_site(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| ["cross-site", "same-site"].iter().any(|other| site == other))
}

pub(crate) fn joined(one: &[u8; 32], other: &[u8; 32]) -> [u8; 32] {
    std::array::from_fn(|at| one[at] ^ other[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([0xab; 32]);
    const BASIC: (&str, &str) = ("authorization", "Basic YW5uYTpwcm94eQ==");
    const FOREIGN: (&str, &str) = ("authorization", "Bearer eyJ.of.a-proxy");

    fn get(uri: &str, headers: &[(&str, &str)]) -> Request<()> {
        let request = Request::get(uri);
        headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes())).body(()).unwrap()
    }

    fn secret(uri: &str, headers: &[(&str, &str)]) -> Result<u8, Absent> {
        token(&get(uri, headers), uri.starts_with("/hook"), CLUSTER).map(|bearer| bearer.secret[0])
    }

    /// The cookie and the key of a session for the secret 3.
    fn session() -> (String, String) {
        (format!("city=Zürich; narun-{}={}", CLUSTER.short(), "01".repeat(32)), "02".repeat(32))
    }

    #[test]
    fn the_headers_of_others_hide_no_token() {
        let (cookie, key) = session();
        let own = Bearer { cluster: CLUSTER, secret: [7; 32] };
        let (header, hook) = (format!("Bearer {own}"), format!("/hook?a=b&token={own}"));
        for other in [BASIC, FOREIGN, ("authorization", "")] {
            assert_eq!(secret("/", &[other, ("cookie", &cookie), (KEY_HEADER, &key)]), Ok(3), "{other:?}");
            assert_eq!(secret("/", &[other, ("authorization", &header)]), Ok(7), "{other:?}");
            assert_eq!(secret(&hook, &[other]), Ok(7), "{other:?}");
        }
        assert_eq!(secret("/", &[("authorization", &header), ("cookie", &cookie), (KEY_HEADER, &key)]), Ok(7));
        assert_eq!(secret(&format!("/v1/status?token={own}"), &[]), Err(Absent::NoCredentials));
        assert_eq!(secret("/", &[BASIC]), Err(Absent::OtherScheme));
        assert!(matches!(secret("/", &[FOREIGN]), Err(Absent::Malformed(_))));
    }

    #[test]
    fn only_an_event_source_sends_its_key_in_the_query() {
        let (cookie, key) = session();
        let (uri, accept) = (format!("/v1/events?narun-key={key}&follow=true"), ("accept", "text/event-stream"));
        assert_eq!(secret(&uri, &[accept, ("cookie", &cookie)]), Ok(3));
        assert_eq!(secret(&uri, &[("cookie", &cookie)]), Err(Absent::NoCredentials));
        assert_eq!(secret(&uri, &[accept]), Err(Absent::NoCredentials));
        let mut request = get(&uri, &[accept]);
        remove_key(&mut request);
        assert_eq!(request.uri(), "/v1/events?follow=true");
    }
}
