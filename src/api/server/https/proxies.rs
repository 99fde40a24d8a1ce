//! Trusted reverse proxies, which report the client's address and their path prefix. Pure.

use std::net::IpAddr;
use std::str::FromStr;

use axum::http::{HeaderMap, Request, Uri};

/// `X-Forwarded-For` and `X-Forwarded-Prefix`, as nginx, Caddy, HAProxy and Traefik send them.
const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PREFIX: &str = "x-forwarded-prefix";

/// An IP address or a CIDR network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Proxy {
    #[n(0)]
    address: IpAddr,
    /// The prefix length.
    #[n(1)]
    bits: u8,
}

impl Proxy {
    fn contains(&self, address: IpAddr) -> bool {
        let bits = |address: IpAddr| match address {
            IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, false),
            IpAddr::V6(address) => (address.to_bits(), true),
        };
        let ((own, kind), (other, other_kind)) = (bits(self.address), bits(address));
        let rest = 128 - u32::from(self.bits);
        kind == other_kind && own.checked_shr(rest) == other.checked_shr(rest)
    }
}

impl FromStr for Proxy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong =
            || format!("invalid address or network `{text}`: expected a form such as `10.0.0.1` or `10.0.0.0/8`");
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.trim().parse().map_err(|_| wrong())?;
        let most = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Ok(most), |bits| bits.trim().parse().map_err(|_| wrong()))?;
        if bits > most { Err(wrong()) } else { Ok(Self { address, bits }) }
    }
}

/// The trusted proxies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Proxies(pub Vec<Proxy>);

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
        let told = request.headers().get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let addresses: Vec<&str> = told.flat_map(|value| value.split(',')).map(str::trim).collect();
        let mut nearest = peer;
        for text in addresses.into_iter().rev() {
            let Ok(address) = text.parse::<IpAddr>() else { break };
            nearest = address.to_canonical();
            if !self.trust(nearest) {
                break;
            }
        }
        nearest
    }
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
            let network: Proxy = network.parse().unwrap();
            assert!(network.contains(address(inside)) && !network.contains(address(outside)), "{network:?}");
        }
        for wrong in ["", "10.0.0.0/33", "host", "10.0.0.0/x", "10.0.0.0/-1"] {
            assert!(wrong.parse::<Proxy>().is_err(), "{wrong}");
        }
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
