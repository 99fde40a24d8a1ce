//! Chooses the proxy of a request from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`. Pure.

use std::net::IpAddr;

use hyper::Uri;
use hyper::http::uri::Authority;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// A variable that would decide a request's route, but is no URL of a proxy. Its value may contain a password.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is invalid: expected `http://[USER:PASSWORD@]HOST:PORT`, with special characters percent-encoded")]
pub(crate) struct InvalidProxy(&'static str);

pub(crate) struct Proxies {
    http: Option<(&'static str, String)>,
    https: Option<(&'static str, String)>,
    /// In the syntax of [`Matcher`].
    direct: String,
}

impl Proxies {
    /// Each variable can also be in lower case.
    pub(crate) fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        let get = |name: &'static str| {
            let values = [variable(name), variable(&name.to_lowercase())].into_iter().flatten();
            values.map(|value| (name, value.trim().to_owned())).find(|(_, value)| !value.is_empty())
        };
        let listed = get("NO_PROXY").unwrap_or_default().1;
        let direct = listed.split([',', ' ']).map(|entry| match entry.parse::<Authority>() {
            // The matcher applies `*` to names only.
            _ if entry == "*" => "*,0.0.0.0/0,::/0".to_owned(),
            Ok(authority) => unbracketed(authority.host()).to_owned(),
            Err(_) => entry.to_owned(),
        });
        let [http, https] = ["HTTP_PROXY", "HTTPS_PROXY"].map(|name| get(name).or_else(|| get("ALL_PROXY")));
        Self { http, https, direct: direct.collect::<Vec<_>>().join(",") }
    }

    /// A proxy on another host could not reach this host's loopback interface. SOCKS proxies are ignored.
    pub(crate) fn choose(&self, uri: &Uri) -> Result<Option<Intercept>, InvalidProxy> {
        let host = unbracketed(uri.host().unwrap_or_default());
        let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        let through = |proxy: &str| Matcher::builder().all(proxy).no(&self.direct).build().intercept(uri);
        let variable = if uri.scheme_str() == Some("https") { &self.https } else { &self.http };
        let Some((name, value)) = variable.as_ref().filter(|_| !is_loopback && through("any.invalid").is_some()) else {
            return Ok(None);
        };
        match through(value) {
            Some(proxy) if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) => Ok(None),
            // A `/` or `#` in the password would make the user's name the host.
            Some(proxy) if proxy.basic_auth().is_some() == value.contains('@') => Ok(Some(proxy)),
            _ => Err(InvalidProxy(name)),
        }
    }
}

pub(crate) fn unbracketed(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_proxied(proxy: &str, direct: &str, url: &str) -> Result<bool, InvalidProxy> {
        let variable = |name: &str| match name {
            "https_proxy" => Some(proxy.to_owned()),
            "NO_PROXY" => Some(direct.to_owned()),
            _ => None,
        };
        Proxies::new(variable).choose(&url.parse().unwrap()).map(|proxy| proxy.is_some())
    }

    #[test]
    fn loopback_and_listed_hosts_bypass_the_proxy() {
        for (direct, host) in [
            ("", "localhost:4318"),
            ("", "127.0.0.1"),
            ("", "[::1]"),
            ("a.invalid, direct.invalid", "www.direct.invalid"),
            ("a.invalid .direct.invalid", "www.direct.invalid"),
            ("*", "ca.invalid"),
            ("*", "192.0.2.1"),
            ("*", "[2001:db8::1]"),
            ("192.0.2.0/24", "192.0.2.1"),
            ("192.0.2.1:8081", "192.0.2.1:8081"),
            ("2001:db8::1", "[2001:db8::1]"),
        ] {
            assert_eq!(is_proxied("proxy.invalid:3128", direct, &format!("https://{host}/")), Ok(false), "{direct}");
        }
        assert_eq!(is_proxied("proxy.invalid:3128", "direct.invalid", "https://ca.invalid/"), Ok(true));
        assert_eq!(is_proxied("proxy.invalid:3128", "", "http://ca.invalid/"), Ok(false));
    }

    #[test]
    fn a_mistyped_proxy_is_an_error_instead_of_a_direct_connection() {
        let of = |proxy| is_proxied(proxy, "", "https://ca.invalid/");
        assert_eq!(["http://p.invalid:3128 ", "http://u:p%2F@p.invalid"].map(of), [Ok(true), Ok(true)]);
        assert_eq!(["", "socks5://p.invalid"].map(of), [Ok(false), Ok(false)]);
        for proxy in ["htp://p.invalid", "http://u:1/2@p.invalid", "http://u:1#2@p.invalid", "a b"] {
            assert_eq!(of(proxy), Err(InvalidProxy("HTTPS_PROXY")), "{proxy}");
        }
        assert_eq!(is_proxied("htp://p.invalid", "ca.invalid", "https://ca.invalid/"), Ok(false));
    }
}
