//! Connects to the `upstream` of a route. Shell.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use narun_core::route_options::Server;
use narun_core::traffic::FailureCause;
use narun_sys::cause::why;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::dial::Failed;
use crate::stream::Stream;

/// The time for the lookup, the connection and the handshake. It covers three retransmitted SYNs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Made at its first use, because it loads the host's root certificates.
static CONNECTOR: OnceCell<TlsConnector> = OnceCell::const_new();

/// A server that is given by its IP address needs a certificate for `host`, the name that the client has requested.
pub(crate) async fn open(server: &Server, host: &str) -> Result<Stream, Failed> {
    let open = async {
        let socket = narun_sys::dial::connect(&server.host, server.port).await?;
        socket.set_nodelay(true)?;
        if !server.is_tls {
            return Ok(Stream::tcp(socket));
        }
        let name = if server.host.parse::<IpAddr>().is_ok() { host } else { &server.host };
        let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        let connector = CONNECTOR.get_or_try_init(|| narun_sys::blocking(connector)).await?;
        connector.connect(name, socket).await.map(Stream::new)
    };
    let opened = timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    opened.map_err(|error| {
        Failed::new(FailureCause::Refused, format!("cannot connect to the upstream {server}: {}", why(&error)))
    })
}

fn connector() -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config =
        ClientConfig::builder_with_provider(Arc::new(default_provider())).with_safe_default_protocol_versions();
    Ok(Arc::new(config.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth()).into())
}
