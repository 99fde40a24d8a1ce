//! Serves HTTP/1.1 and HTTP/2, and keeps the pages of other sites out. A shell.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use narun_core::permanent;
use narun_core::shell_error::ShellError;

use crate::listener::{self, Permit, REQUEST_LEN_MAX, REQUEST_WITHIN};

/// The first byte of a TLS connection (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// Maximum number of concurrent requests on an HTTP/2 connection.
const STREAMS_MAX: u32 = 16;

/// An HTTP/2 connection accepts no new requests after this time, so that an idle client releases its place.
const HTTP2_AGE_MAX: Duration = Duration::from_secs(60);

/// The whole body of a request, or why it could not be read.
pub(crate) type Received = Result<Bytes, String>;

pub(crate) type Response = hyper::Response<UnsyncBoxBody<Bytes, io::Error>>;

/// The HTTP API of one tool.
pub(crate) trait Handler: Send + Sync + 'static {
    fn handle(&self, request: Request<Received>, permit: Permit) -> impl Future<Output = Response> + Send;

    /// The tool's form of the error for a request from another site.
    fn forbidden(message: &str) -> Response;
}

/// The names under which a listener may be reached, besides `localhost` and IP addresses. Each is a host, with or
/// without a scheme and a port.
#[derive(Clone, Debug, Default)]
pub struct Hostnames(pub Vec<String>);

impl Hostnames {
    /// Refuses requests that a browser sends for a foreign page, directly or by a name that was rebound to this host.
    fn check(&self, host: &str, origin: Option<&str>) -> Result<(), &'static str> {
        let authority = |url: &str| url.rsplit("://").next()?.trim_end_matches('/').parse::<Authority>().ok();
        let mut listed = self.0.iter().filter_map(|name| authority(name));
        let host = authority(host).ok_or("the request has no valid `Host` header")?;
        let name = host.host().trim_matches(['[', ']']);
        let is_own = name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok();
        if !is_own && !listed.clone().any(|listed| listed.host().eq_ignore_ascii_case(host.host())) {
            return Err("unknown `Host`; the listener's option `--hostname` allows it");
        }
        match origin.map(authority) {
            None => Ok(()),
            Some(Some(origin)) if origin == host || listed.any(|listed| listed == origin) => Ok(()),
            Some(_) => Err("foreign `Origin`; the listener's option `--hostname` allows it"),
        }
    }
}

/// A certificate and its key.
#[derive(Clone)]
pub struct Tls(TlsAcceptor);

impl Tls {
    /// Reads PEM files.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, ShellError> {
        let wrong = |path: &Path, error| permanent!("cannot read `{}`: {error}", path.display());
        let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
        let chain = chain.map_err(|error| wrong(certificate, error))?;
        Self::new(chain, PrivateKeyDer::from_pem_file(key).map_err(|error| wrong(key, error))?)
    }

    /// Generates a self-signed certificate for this host's loopback.
    pub fn generate() -> Result<Self, ShellError> {
        let made = rcgen::generate_simple_self_signed(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        let made = made.map_err(|error| permanent!("cannot generate a certificate: {error}"))?;
        Self::new(vec![made.cert.der().clone()], PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into()))
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, ShellError> {
        let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| permanent!("cannot use the certificate: {error}"))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self(Arc::new(config).into()))
    }
}

struct Server<H> {
    handler: H,
    hostnames: Hostnames,
    tls: Option<Tls>,
}

/// Serves forever. With `tls`, only loopback clients may use plain HTTP.
pub(crate) async fn serve(listener: TcpListener, tls: Option<Tls>, hostnames: Hostnames, handler: impl Handler) {
    let server = Arc::new(Server { handler, hostnames, tls });
    listener::accept(listener, |stream, permit| {
        let server = server.clone();
        // A failed connection concerns only its client.
        async move { drop(server.connection(stream, permit).await) }
    })
    .await;
}

impl<H: Handler> Server<H> {
    async fn connection(self: Arc<Self>, stream: TcpStream, permit: Permit) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut first = [0; 3];
        timeout(REQUEST_WITHIN, stream.peek(&mut first)).await??;
        match &self.tls {
            Some(Tls(tls)) if first[0] == TLS_HANDSHAKE => {
                let stream = timeout(REQUEST_WITHIN, tls.accept(stream)).await??;
                let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
                self.requests(stream, is_http2, permit).await
            }
            Some(_) if !stream.peer_addr()?.ip().to_canonical().is_loopback() => Ok(()),
            // The start of HTTP/2's connection preface (RFC 9113, 3.4).
            _ => self.requests(stream, &first == b"PRI", permit).await,
        }
    }

    async fn requests(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        is_http2: bool,
        permit: Permit,
    ) -> io::Result<()> {
        let service = service_fn(move |request| self.clone().request(request, permit.clone()));
        if !is_http2 {
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).header_read_timeout(REQUEST_WITHIN);
            let served = server.serve_connection(TokioIo::new(stream), service).with_upgrades();
            return served.await.map_err(io::Error::other);
        }
        let mut server = http2::Builder::new(TokioExecutor::new());
        server.timer(TokioTimer::new()).keep_alive_interval(REQUEST_WITHIN).max_concurrent_streams(STREAMS_MAX);
        let mut served = pin!(server.serve_connection(TokioIo::new(stream), service));
        if let Ok(done) = timeout(HTTP2_AGE_MAX, &mut served).await {
            return done.map_err(io::Error::other);
        }
        served.as_mut().graceful_shutdown();
        served.await.map_err(io::Error::other)
    }

    async fn request(self: Arc<Self>, request: Request<Incoming>, permit: Permit) -> Result<Response, Infallible> {
        // Responding before the end of the body would reset the stream or connection, and the client could see that
        // instead of the response.
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, receive(body).await);
        let text = |name| request.headers().get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default());
        let host = request.uri().authority().map(Authority::as_str).or(text(header::HOST)).unwrap_or_default();
        if let Err(message) = self.hostnames.check(host, text(header::ORIGIN)) {
            return Ok(H::forbidden(message));
        }
        let allowed = [
            (header::ORIGIN, header::ACCESS_CONTROL_ALLOW_ORIGIN),
            (header::ACCESS_CONTROL_REQUEST_METHOD, header::ACCESS_CONTROL_ALLOW_METHODS),
            (header::ACCESS_CONTROL_REQUEST_HEADERS, header::ACCESS_CONTROL_ALLOW_HEADERS),
        ];
        let allowed = allowed.map(|(asked, granted)| Some((granted, request.headers().get(asked)?.clone())));
        let mut response = match *request.method() {
            Method::OPTIONS => whole(StatusCode::NO_CONTENT, "text/plain", Vec::new()),
            _ => self.handler.handle(request, permit).await,
        };
        response.headers_mut().extend(allowed.into_iter().flatten());
        Ok(response)
    }
}

/// Reads a body to its end, within the limit on its time. A body that is too long is discarded.
async fn receive(mut body: Incoming) -> Received {
    let read = async {
        let collected = Limited::new(&mut body, REQUEST_LEN_MAX).collect().await;
        while collected.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
        collected
    };
    match timeout(REQUEST_WITHIN, read).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err(format!("cannot read the request, which may have {REQUEST_LEN_MAX} bytes: {error}")),
        Err(_) => Err("the request is incomplete".to_owned()),
    }
}

pub(crate) fn whole(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Response {
    let mut response = Response::new(Full::from(body).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn json(status: StatusCode, value: &serde_json::Value) -> Response {
    whole(status, "application/json", value.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_and_listed_sites_are_served() {
        let hostnames = Hostnames(vec!["run.example.com".into(), "http://localhost:5173/".into()]);
        for (host, origin, is_served) in [
            ("localhost:8000", None, true),
            ("[::1]:8000", Some("http://[::1]:8000"), true),
            ("RUN.example.com:443", Some("https://run.example.com"), true),
            ("127.0.0.1:8000", Some("http://localhost:5173"), true),
            ("127.0.0.1:8000", Some("http://127.0.0.1:9000"), false),
            ("127.0.0.1:8000", Some("null"), false),
            ("127.0.0.1:8000", Some(""), false),
            ("other.example:8000", Some("http://other.example:8000"), false),
            ("", None, false),
        ] {
            assert_eq!(hostnames.check(host, origin).is_ok(), is_served, "{host} {origin:?}");
        }
    }
}
