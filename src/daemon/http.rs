//! Opens the API's HTTPS listener. Wiring.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpListener;

use narun_api::server::https::HttpsListener;
use narun_api::server::https::proxies::{Proxies, Proxy};
use narun_api::server::https::tls::{Files, Tls, TlsError};
use narun_core::ids::NodeName;
use narun_core::layout::Layout;
use narun_sys::cause::why;

use crate::options::KeptHttp;

/// Why the HTTPS listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The address cannot be used.
    #[error("cannot serve the API on {address}: {}", why(cause))]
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
pub(crate) async fn open(
    wanted: &KeptHttp,
    layout: &Layout,
    name: &NodeName,
) -> Result<Option<HttpsListener>, HttpError> {
    let Some(address) = wanted.address else { return Ok(None) };
    let listener = match TcpListener::bind(address).await {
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
            let names = [name.as_str(), "localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter();
            let own = (!address.ip().is_unspecified()).then(|| address.ip().to_string());
            let files = Files { certificate: layout.certificate(), key: layout.certificate_key() };
            Tls::own(files, names.chain(own).collect())?
        }
    };
    let proxies = wanted.proxies.iter().map(|proxy| proxy.parse::<Proxy>()).collect::<Result<_, _>>();
    let proxies = Proxies(proxies.map_err(HttpError::Proxy)?);
    Ok(Some(HttpsListener { listener, tls, allows_plain: wanted.allows_plain, proxies }))
}

/// The listener's port, if other hosts can reach it.
pub(crate) fn port_for_others(https: &HttpsListener) -> Option<u16> {
    let address = https.listener.local_addr().ok()?;
    (!address.ip().to_canonical().is_loopback()).then_some(address.port())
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
