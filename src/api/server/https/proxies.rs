//! Trusted reverse proxies, which report the client's address and their path prefix. Pure.

use std::net::IpAddr;

use axum::http::header::FORWARDED;
use axum::http::{HeaderMap, Request, Uri};

use narun_core::cidr::Cidr;

/// `X-Forwarded-For` and `X-Forwarded-Prefix`, as nginx, Caddy, HAProxy and Traefik send them.
const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PREFIX: &str = "x-forwarded-prefix";

/// The trusted proxies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Proxies(pub Vec<Cidr>);

impl Proxies {
    fn trust(&self, address: IpAddr) -> bool {
        self.0.iter().any(|proxy| proxy.contains(address))
    }

    /// Returns the client's address, and strips a trusted proxy's prefix from the request path.
    pub(super) fn take_word<B>(&self, peer: IpAddr, request: &mut Request<B>) -> IpAddr {
        if !self.trust(peer) {
            return peer;
        }
        if let Some(uri) = without_prefix(request.uri(), request.headers()) {
            *request.uri_mut() = uri;
        }
        // Each proxy appends its client's address. Entries left of the last untrusted address may be forged.
        let mut nearest = peer;
        for address in clients(request.headers()) {
            let Some(address) = address else { break };
            nearest = address.to_canonical();
            if !self.trust(nearest) {
                break;
            }
        }
        nearest
    }
}

/// The clients that proxies have reported, nearest first. `None` stands for an entry without an address.
///
/// `Forwarded` (RFC 7239) counts only without `X-Forwarded-For`, because most proxies pass on a client's `Forwarded`.
fn clients(headers: &HeaderMap) -> Vec<Option<IpAddr>> {
    let joined = |name: &str| {
        let values = headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        values.collect::<Vec<_>>().join(",")
    };
    if headers.contains_key(FORWARDED_FOR) {
        return joined(FORWARDED_FOR).rsplit(',').map(address_of).collect();
    }
    let client = |element: &str| {
        let mut pairs = from_the_right(element, ';').filter_map(|pair| pair.split_once('='));
        pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("for")).and_then(|(_, node)| address_of(node))
    };
    from_the_right(&joined(FORWARDED.as_str()), ',').map(client).collect()
}

/// Splits outside quotes, last part first, so that a client's unbalanced quote cannot affect what a proxy appended.
fn from_the_right(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.rsplit(move |one: char| {
        is_quoted ^= one == '"';
        one == separator && !is_quoted
    })
}

/// The address in an entry such as `10.0.0.1`, `10.0.0.1:4711` or `"[fd00::1]:4711"`.
fn address_of(entry: &str) -> Option<IpAddr> {
    let entry = entry.trim().trim_matches('"');
    let without_port = || match entry.strip_prefix('[') {
        Some(rest) => rest.split_once(']'),
        None => entry.split_once(':'),
    };
    entry.parse().ok().or_else(|| without_port()?.0.parse().ok())
}

/// Strips the proxy's prefix from the path, if the proxy has not done so.
fn without_prefix(uri: &Uri, headers: &HeaderMap) -> Option<Uri> {
    let prefix = headers.get(FORWARDED_PREFIX)?.to_str().ok()?.trim_end_matches('/');
    let rest = uri.path().strip_prefix(prefix).filter(|rest| !prefix.is_empty() && rest.starts_with('/'))?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{rest}{query}").parse().ok()
}

#[cfg(test)]
mod tests {
    use axum::http::request::Builder;

    use super::*;

    fn proxies(words: &[&str]) -> Proxies {
        Proxies(words.iter().map(|word| word.parse().unwrap()).collect())
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn networks_contain_their_addresses() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("10.0.0.1", "10.0.0.1", "10.0.0.2"),
            ("0.0.0.0/0", "1.2.3.4", "::1"),
            ("fd00::/8", "fd12::1", "fe80::1"),
            ("::/0", "::1", "1.2.3.4"),
        ] {
            let network: Cidr = network.parse().unwrap();
            assert!(network.contains(address(inside)) && !network.contains(address(outside)), "{network:?}");
        }
        for wrong in ["", "10.0.0.0/33", "host", "10.0.0.0/x", "10.0.0.0/-1"] {
            assert!(wrong.parse::<Cidr>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn both_headers_are_read_with_ports() {
        let from = |headers: &[(&str, &str)]| {
            let add = |request: Builder, (name, value): &(&str, &str)| request.header(*name, value.as_bytes());
            let mut request = headers.iter().fold(Request::builder(), add).body(()).unwrap();
            proxies(&["10.0.0.0/8"]).take_word(address("10.0.0.1"), &mut request).to_string()
        };
        for (name, value, client) in [
            (FORWARDED_FOR, "1.2.3.4:4711, 10.0.0.9:80", "1.2.3.4"),
            (FORWARDED_FOR, "[fd00::1]:4711", "fd00::1"),
            (FORWARDED_FOR, "fd00::1:4711", "fd00::1:4711"),
            (FORWARDED_FOR, "ü, 1.2.3.4", "1.2.3.4"),
            ("forwarded", "for=6.6.6.6, proto=https;For=1.2.3.4, for=10.0.0.9", "1.2.3.4"),
            ("forwarded", r#"for="[fd00::1]:_port";by=10.0.0.1"#, "fd00::1"),
            ("forwarded", r#"for="6.6.6.6, for=1.2.3.4;host="a,for=6.6.6.6;b""#, "1.2.3.4"),
            ("forwarded", "for=6.6.6.6, for=unknown", "10.0.0.1"),
            ("forwarded", "for=6.6.6.6, proto=https", "10.0.0.1"),
        ] {
            assert_eq!(from(&[(name, value)]), client, "{name}: {value}");
        }
        assert_eq!(from(&[("forwarded", "for=6.6.6.6"), (FORWARDED_FOR, "1.2.3.4")]), "1.2.3.4");
    }

    #[test]
    fn only_trusted_proxies_are_believed() {
        let trusted = proxies(&["127.0.0.1", "10.0.0.0/8"]);
        let ask = |peer: &str, told: &str, prefix: &str, path: &str| {
            let request = Request::builder().uri(path).header(FORWARDED_FOR, told).header(FORWARDED_PREFIX, prefix);
            let mut request = request.body(()).unwrap();
            let from = trusted.take_word(address(peer), &mut request);
            (from.to_string(), request.uri().to_string())
        };
        let is = |from: &str, path: &str| (from.to_owned(), path.to_owned());
        assert_eq!(
            ask("127.0.0.1", "6.6.6.6, 1.2.3.4, 10.0.0.9", "/narun", "/narun/v1/status?a=b"),
            is("1.2.3.4", "/v1/status?a=b")
        );
        assert_eq!(ask("127.0.0.1", "nonsense", "/narun/", "/v1/status"), is("127.0.0.1", "/v1/status"));
        assert_eq!(ask("127.0.0.1", "1.2.3.4", "/nar", "/narun/v1"), is("1.2.3.4", "/narun/v1"));
        assert_eq!(ask("9.9.9.9", "1.2.3.4", "/narun", "/narun/v1"), is("9.9.9.9", "/narun/v1"));
    }
}
