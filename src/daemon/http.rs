//! Opens the API's HTTPS listener. Wiring.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::socket::SockType;
use tokio::net::TcpListener;

use narun_api::server::https::HttpsListener;
use narun_api::server::https::proxies::Proxies;
use narun_api::server::https::tls::{Files, Tls, TlsError};
use narun_core::cidr::Cidr;
use narun_sys::cause::{why, why_not_bound};
use narun_sys::inet::{self, Versions};

use crate::interfaces::{self, Local, Reach};
use crate::run::Context;

/// Why the HTTPS listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The address cannot be used.
    #[error("cannot serve the API on {address}: {}", why_not_bound(address.port(), cause))]
    Bind { address: SocketAddr, cause: io::Error },
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A stored proxy setting is not a valid address.
    #[error("`--http-proxy`: {0}")]
    Proxy(String),
}

/// Returns `None` if the listener is disabled, or if the default address is unavailable, for example because another
/// node on this host uses it.
pub(crate) async fn open(cx: Context<'_>) -> Result<Option<HttpsListener>, HttpError> {
    let wanted = &cx.kept.http;
    let Some(address) = wanted.address else { return Ok(None) };
    let listener = match bind(address) {
        Ok(listener) => listener,
        Err(cause) if wanted.is_chosen => return Err(HttpError::Bind { address, cause }),
        Err(cause) => {
            tracing::info!(
                "the HTTPS API is disabled: {address}: {}; use `--http` to choose another address",
                why(&cause)
            );
            return Ok(None);
        }
    };
    let tls = match &wanted.certificate {
        Some(path) => {
            let certificate = PathBuf::from(path);
            let key = wanted.key.as_ref().map_or_else(|| certificate.clone(), PathBuf::from);
            Tls::given(Files { certificate, key })?
        }
        None => {
            let files = Files { certificate: cx.layout.certificate(), key: cx.layout.certificate_key() };
            let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
            let mut names = names(address.ip(), host, &cx.kept.advertise, &interfaces::addresses());
            names.push(cx.name.to_string());
            Tls::own(files, names)?
        }
    };
    let proxies = wanted.proxies.iter().map(|proxy| proxy.parse::<Cidr>()).collect::<Result<_, _>>();
    let proxies = Proxies(proxies.map_err(HttpError::Proxy)?);
    Ok(Some(HttpsListener { listener, tls, allows_plain: wanted.allows_plain, proxies }))
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::from(inet::bind(address, SockType::Stream, Versions::Both)?);
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// The names and addresses at which clients reach a listener on `bound`.
fn names(bound: IpAddr, host: Option<String>, advertise: &[String], locals: &[Local]) -> Vec<String> {
    let mut names = Vec::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    let bound = bound.to_canonical();
    if bound.is_unspecified() {
        // Bridges come and go, and each new name invalidates the clients' copies of the certificate.
        let is_served = |local: &&Local| local.reach <= Reach::Network && (bound.is_ipv6() || local.ip.is_ipv4());
        names.extend(locals.iter().filter(is_served).map(|local| local.ip.to_string()).chain(host));
    } else {
        names.push(bound.to_string());
    }
    if !bound.is_loopback() {
        let hosts = advertise.iter().filter_map(|address| Some(address.rsplit_once(':')?.0));
        names.extend(hosts.map(|host| host.trim_matches(['[', ']']).to_owned()));
    }
    names
}

/// The URL of the web UI for a browser on this host.
pub(crate) fn page_url(https: &HttpsListener) -> Option<Arc<str>> {
    let address = https.listener.local_addr().ok()?;
    let ip = match address.ip().to_canonical() {
        ip if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        ip => ip,
    };
    let scheme = if ip.is_loopback() || https.allows_plain { "http" } else { "https" };
    Some(format!("{scheme}://{}/", SocketAddr::new(ip, address.port())).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_names_where_the_listener_is_reached() {
        let locals = [("10.0.0.1", Reach::DefaultRoute), ("fd00::1", Reach::Network), ("172.17.0.1", Reach::Bridge)]
            .map(|(ip, reach)| Local { ip: ip.parse().unwrap(), interface: String::new(), reach });
        let advertise = ["n1.example:7470", "[fd00::9]:7470"].map(str::to_owned);
        let further = |bound: &str| names(bound.parse().unwrap(), Some("box".into()), &advertise, &locals).split_off(3);
        assert_eq!(further("127.0.0.9"), ["127.0.0.9"]);
        assert_eq!(further("10.0.0.1"), ["10.0.0.1", "n1.example", "fd00::9"]);
        assert_eq!(further("0.0.0.0"), ["10.0.0.1", "box", "n1.example", "fd00::9"]);
        assert_eq!(further("::"), ["10.0.0.1", "fd00::1", "box", "n1.example", "fd00::9"]);
    }
}
